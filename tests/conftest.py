"""Fixtures for `writ dev`, the selection and order of tests, and clean-up after a failure."""

import contextlib
import os
import random
import shutil
import signal
import threading

import pytest

pytest.register_assert_rewrite("testkit")

from testkit import log_scan, scheduling, tools
from testkit.dev import COMPUTES_ON_MASKS, CREATES_TABLES, ON_MAIN_LOGIN, WritDev, until
from testkit.leftovers import Leftovers
from testkit.paths import DEBUG_BINARY

WORKERS_MAX = 6
UNBLOCK_AFTER_TIMEOUT_SECONDS = 5

INSTANCES = pytest.StashKey[list]()
LEFTOVERS = pytest.StashKey[Leftovers]()
WATCHDOG = pytest.StashKey[threading.Timer]()
FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser):
    parser.addoption("--gate", action="store_true", help="run only the tests in tests/gate.tsv, with the two-administrator rule on")
    parser.addoption("--cases", default="", metavar="REGEX", help="in a data-driven test, run only the matching cases")
    parser.addoption("--seed", type=int, default=os.environ.get("WRIT_FUZZ_SEED"), help="seed of the generated cases (default: fixed)")


def pytest_configure(config):
    # A background job inherits an ignored SIGINT, and would pass that on to the clients that tests interrupt.
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGINT, signal.default_int_handler)

    config.stash[INSTANCES] = []


# ---- fixtures ------------------------------------------------------------------------------------------------------

@pytest.fixture(scope="session")
def writ_binary():
    """The path of the binary under test."""
    path = os.path.abspath(os.environ.get("WRIT_BINARY", DEBUG_BINARY))
    if not os.access(path, os.X_OK):
        pytest.fail(f"no writ binary at {path}; run deploy/build, or pass --writ PATH to tests/run", pytrace=False)
    return path


@contextlib.contextmanager
def instance(config, binary):
    """Creates an instance, and registers it so that a failed test can show its logs."""
    created = WritDev(binary, two_administrators=config.getoption("gate"))
    config.stash[INSTANCES].append(created)
    try:
        yield created
        log_scan.assert_no_refused_node_command(created)
    finally:
        config.stash[INSTANCES].remove(created)
        created.close()


@pytest.fixture(scope="module")
def new_dev(pytestconfig, writ_binary):
    """A factory of instances. The caller starts an instance; it is stopped after the module's last test."""
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(instance(pytestconfig, writ_binary))


@pytest.fixture(scope="module")
def dev(new_dev):
    """The module's instance: traced, with each plane in its own process. Its logs and spans are searched at the end.

    A module that needs other options overrides this fixture, using `new_dev`.
    """
    started = new_dev().start("--separate", traced=True)
    yield started
    log_scan.assert_no_data_or_secrets(started)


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


def pytest_ignore_collect(collection_path, config):
    if config.getoption("gate") and collection_path.match("test_*.py") and not scheduling.is_gate_module(collection_path):
        return True
    return None


def module_timeout(item):
    marker = item.getparent(pytest.Module).get_closest_marker("timeout")
    return marker.args[0] if marker else 0


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Selects the gate. The longest modules start first, so that no worker is left with one of them at the end."""
    if config.getoption("gate"):
        items[:] = scheduling.select_gate(items, is_complete=config.args_source != pytest.Config.ArgsSource.ARGS)
    items.sort(key=module_timeout, reverse=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    random.seed(f"{item.config.getoption('seed')} {item.nodeid}")
    with scheduling.turn(is_alone=bool(item.get_closest_marker("alone"))):
        return (yield)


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
    # The rotation reports such a test as not run. The gate must run completely.
    if call.excinfo and call.excinfo.errisinstance(tools.MissingTool) and not item.config.getoption("gate"):
        report.outcome = "skipped"
        report.longrepr = (str(item.path), item.location[1], str(call.excinfo.value))

    if report.failed:
        for running in item.config.stash[INSTANCES]:
            running.keep_files = True
            report.sections += [(f"end of {path}", tail) for path, tail in running.log_tails().items() if tail]
        if call.when == "call":
            item.stash[FAILED] = True
            item.stash[LEFTOVERS].end()
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item):
    """Ends the module's fixtures after a failed test, so that the next test gets new instances. pytest has no public way to do that."""
    if item.stash.get(FAILED, False):
        item.session._setupstate.teardown_exact(item.session)
