"""Fixtures for `writ dev`, the lane check, the order of tests, and clean-up after a failure."""

import contextlib
import os
import shutil
import threading

import pytest

pytest.register_assert_rewrite("testkit")

from testkit import tools
from testkit.dev import COMPUTES_ON_MASKS, CREATES_TABLES, ON_MAIN_LOGIN, WritDev, until
from testkit.leftovers import Leftovers
from testkit.paths import DEBUG_BINARY

LANES = {"edge", "mysql", "control", "lake", "evidence"}
# The modules that use the shared instance, in the order in which they run. The audit and tracing tests examine the
# records and logs of all earlier tests. The last two modules leave the instance unusable for the others.
SHARED_ORDER = """
    masking clients default_guardrails approvals policy_changes approval_binding guardrails result_screening indirect_leaks
    pooling shared_approvals edge_operations protocol_startup hostile_clients authentication credentials
    bad_input outages audit lake_robustness concurrent_ddl edge_takeover tracing disaster_recovery control_plane_failover
""".split()
WORKERS_MAX = 6
UNBLOCK_AFTER_TIMEOUT_SECONDS = 5

INSTANCES = pytest.StashKey[dict]()
LEFTOVERS = pytest.StashKey[Leftovers]()
WATCHDOG = pytest.StashKey[threading.Timer]()
FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser):
    parser.addoption("--cases", default="", metavar="REGEX", help="in a data-driven test, run only the matching cases")
    parser.addoption("--seed", type=int, help="seed of the generated lake queries")


def pytest_configure(config):
    config.stash[INSTANCES] = {"shared": [], "private": []}


# ---- fixtures ------------------------------------------------------------------------------------------------------

@pytest.fixture(scope="session")
def writ_binary():
    """The path of the binary under test."""
    path = os.path.abspath(os.environ.get("WRIT_BINARY", DEBUG_BINARY))
    if not os.access(path, os.X_OK):
        pytest.fail(f"no writ binary at {path}; run deploy/build, or pass --writ PATH to tests/run", pytrace=False)
    return path


@contextlib.contextmanager
def instance(config, kind, binary):
    """Creates an instance, and registers it so that a failed test can show its logs."""
    created = WritDev(binary)
    config.stash[INSTANCES][kind].append(created)
    try:
        yield created
    finally:
        config.stash[INSTANCES][kind].remove(created)
        created.close()


@pytest.fixture(scope="module")
def new_dev(pytestconfig, writ_binary):
    """A factory of private instances. The caller starts an instance; it is stopped after the module's last test."""
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(instance(pytestconfig, "private", writ_binary))


@pytest.fixture(scope="session")
def shared_dev(pytestconfig, writ_binary):
    """The instance behind `dev`: traced, with each plane in its own process."""
    with instance(pytestconfig, "shared", writ_binary) as shared:
        yield shared.start("--separate", traced=True)


@pytest.fixture
def dev(request, shared_dev):
    """The shared instance. A module that needs its own overrides this fixture, using `new_dev`."""
    yield shared_dev
    if request.node.stash.get(FAILED, False):
        shared_dev.recover()


@pytest.fixture
def creates_tables(dev):
    """Exempts everybody from the hold on new permanent objects, for a test that is about something else."""
    dev.apply_policy(CREATES_TABLES)
    yield
    dev.apply_policy("")


def main_login_with(dev, rules):
    """Moves the developer to the main login, and back. Unlike `apply_policy`, it leaves `payments` readable."""
    def apply(text, role):
        path = dev.dir / "guardrails.cedar"
        path.write_text(text, encoding="utf-8")
        dev.writ("policy", "apply", path, token="ADMIN")
        until("the policy", lambda: dev.psql("DEVELOPER", "SELECT current_user", check=False).stdout == f"{role}\n")

    apply(ON_MAIN_LOGIN + rules, "shop_app")
    yield
    apply("// nothing beside the default pack\n", "shop_writer")


@pytest.fixture
def on_main_login(dev):
    """Gives the developer the role of a direct connection, for a test that compares the two."""
    yield from main_login_with(dev, "")


@pytest.fixture
def computes_on_masks(dev):
    """Lets statements compute on masks, on the main login, for a test of the rewrite itself."""
    yield from main_login_with(dev, COMPUTES_ON_MASKS)


@pytest.fixture(scope="module")
def chromium():
    """Debian's Chromium, driven by Playwright. The headless shell opens a context in a seventh of the full browser's CPU time."""
    tools.debian("chromium-headless-shell")
    tools.importable("playwright", "playwright")
    from playwright.sync_api import sync_playwright
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium-headless-shell"), args=["--disable-quic"])


# ---- scheduling ----------------------------------------------------------------------------------------------------

def pytest_xdist_auto_num_workers(config):
    """One more worker than cores, because most tests wait more than they compute."""
    return min(len(os.sched_getaffinity(0)) + 1, WORKERS_MAX)


def position(item):
    """Sorts the longest groups first, so that no worker is left with one of them at the end."""
    if "shared_dev" not in item.fixturenames:
        timeout = item.getparent(pytest.Module).get_closest_marker("timeout")
        return 1, -timeout.args[0] if timeout else 0
    name = item.path.stem.removeprefix("test_")
    if name not in SHARED_ORDER:
        raise pytest.UsageError(f"{item.path} uses the shared instance; add {name!r} to SHARED_ORDER in tests/conftest.py")
    return 0, SHARED_ORDER.index(name)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Checks the lane markers. The tests of one instance form a group, which one worker runs in order."""
    for item in items:
        if not LANES & {marker.name for marker in item.iter_markers()}:
            raise pytest.UsageError(f"{item.nodeid} has no lane marker; add one of: {', '.join(sorted(LANES))}")
        item.add_marker(pytest.mark.xdist_group("shared" if "shared_dev" in item.fixturenames else item.module.__name__))
    items.sort(key=position)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item, nextitem):
    """Stops the shared instance after its last test. Its lake would otherwise take CPU time from the remaining tests."""
    try:
        return (yield)
    finally:
        if "shared_dev" in item.fixturenames and not (nextitem and "shared_dev" in nextitem.fixturenames):
            for shared in item.config.stash[INSTANCES]["shared"]:
                shared.stop(check=False)


# ---- failures ------------------------------------------------------------------------------------------------------

def pytest_timeout_set_timer(item, settings):
    """Backs up pytest-timeout's signal, which Python cannot handle while a test is blocked in libpq."""
    item.stash[WATCHDOG] = threading.Timer(settings.timeout + UNBLOCK_AFTER_TIMEOUT_SECONDS, Leftovers().end)
    item.stash[WATCHDOG].daemon = True
    item.stash[WATCHDOG].start()


def pytest_timeout_cancel_timer(item):
    if WATCHDOG in item.stash:
        item.stash[WATCHDOG].cancel()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item):
    item.stash[LEFTOVERS] = Leftovers()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """After a failure, shows the server logs, keeps the instance's files, and ends what the test left running."""
    report = yield
    if report.failed:
        item.stash[FAILED] = True
        for running in item.config.stash[INSTANCES]["shared" if "shared_dev" in item.fixturenames else "private"]:
            running.keep_files = True
            report.sections += [(f"end of {path}", tail) for path, tail in running.log_tails().items() if tail]
        if call.when == "call":
            item.stash[LEFTOVERS].end()
    return report
