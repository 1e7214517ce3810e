"""The control plane keeps asking the provider about logins whose clients do not renew them (ADR 37)."""

import contextlib
import os
import re
import shutil
import signal
import urllib.parse

import psycopg2
import pytest

from approvals.helpers import writ_json
from console.test_sign_on import signed_in
from monitoring.helpers import alerts, wait_for_alert
from monitoring.test_long_life import restart_control_plane
from testkit import tools
from testkit.cluster import Node
from testkit.dev import until

from .people import Employee, Machine, connect, events, is_closed, logged_in

TOKEN_SECONDS = 12
GRACE_SECONDS = 40
ALERT_RULE = "(single sign-on)"

pytestmark = pytest.mark.timeout(600)


def start(new_dev):
    tools.nodejs()
    dev = new_dev()
    dev.env["WRIT_CONTROL_PLANE_SSO_TOKEN_VALID_SECONDS"] = str(TOKEN_SECONDS)
    dev.env["WRIT_CONTROL_PLANE_SSO_GRACE_SECONDS"] = str(GRACE_SECONDS)
    return dev.start("--oidc", "--separate")


@pytest.fixture(scope="module")
def dev(new_dev):
    return start(new_dev)


class PlainSession:
    """A new employee's session with a token as its password. No `writ` process renews the login."""

    def __init__(self, dev):
        self.user = logged_in(dev, "Engineering")
        login = f"{urllib.parse.quote(self.user.email)}:{self.user.writ('token', 'issue').stdout.strip()}"
        self.settings = {"dsn": re.sub("//[^@]*@", f"//{login}@", dev.url("DEVELOPER"))}
        self.connection = connect(self.settings)

    def has_ended(self):
        return is_closed(self.connection)

    def has_expired_token(self):
        try:
            connect(self.settings).close()
        except psycopg2.OperationalError as error:
            return "expired" in str(error)
        return False

    def ends_when_the_provider_removes_the_user(self):
        assert not self.has_ended()
        self.user.set_account(None)
        return until("the session to end", self.has_ended, interval=0.2)


@contextlib.contextmanager
def provider_outage(dev):
    provider = int(dev.env["WRIT_PID_OIDC"])
    os.kill(provider, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(provider, signal.SIGCONT)


def refusals(dev, *texts):
    return [event for event in events(dev, "command_refused") if all(text in event for text in texts)]


def renew(machine, check=True):
    machine.expire_token()
    return machine.writ("whoami", check=check)


def test_a_plain_session_ends_with_the_account_and_not_before(dev):
    colleague, leaver = PlainSession(dev), PlainSession(dev)
    events_before = len(dev.writ("cluster", "events", "--json", token="ADMIN").stdout.splitlines())
    until("the tokens to expire", leaver.has_expired_token, interval=0.5)
    since = dev.writ("cluster", "events", "--json", "--from", str(events_before + 1), token="ADMIN").stdout
    assert "login-" not in since and colleague.user.id not in since, "a check adds nothing to the log"

    assert leaver.ends_when_the_provider_removes_the_user()
    assert refusals(dev, leaver.user.id, "invalid_grant") and "writ login" in leaver.user.writ("whoami", check=False).stderr
    assert not colleague.has_ended()
    # The provider has replaced its refresh token at each check.
    assert colleague.user.query("SELECT 1") == "1"


def test_sessions_outlast_an_outage_for_the_grace_period(dev, chromium):
    page, session = signed_in(dev, chromium, Employee(dev)), PlainSession(dev)
    is_signed_in = lambda: "/login" not in page.goto("/inbox").url
    assert not alerts(dev, ALERT_RULE)
    with provider_outage(dev):
        wait_for_alert(dev, ALERT_RULE, "sample")
        until("the token to expire", session.has_expired_token, interval=0.5)
        assert is_signed_in() and not session.has_ended()
    assert session.ends_when_the_provider_removes_the_user() and refusals(dev, session.user.id, "invalid_grant")
    assert is_signed_in()

    session = PlainSession(dev)
    with provider_outage(dev):
        until("the end of the grace period", session.has_ended, GRACE_SECONDS + 60, 0.5)
        until("the console's session to end", lambda: not is_signed_in(), interval=0.5)
    assert refusals(dev, session.user.id, "grace period")


def test_an_unknown_refresh_token_is_recorded(dev):
    user = logged_in(dev, "Engineering")
    renew(user)
    assert not refusals(dev, "an unknown refresh token"), "control"

    [path] = user.config.rglob("login.toml")
    path.write_text(re.sub(r'refresh_token = "', 'refresh_token = "AAAA', path.read_text()))
    assert "writ login" in renew(user, check=False).stderr
    assert len(refusals(dev, "log in with an unknown refresh token")) == 1


def test_a_copy_of_a_login_ends_it(dev):
    user, thief = logged_in(dev, "Engineering"), Machine(dev)
    shutil.copytree(user.config, thief.config)
    renew(thief)
    renew(thief)
    assert "was copied" in renew(user, check=False).stderr
    assert "writ login" in renew(thief, check=False).stderr


def test_a_login_cannot_be_renewed_after_the_clock_steps_back(dev):
    user = logged_in(dev, "Engineering")
    restart_control_plane(dev, "+2m")
    dev.writ("identities", "add", "service:ahead", token="ADMIN")
    assert renew(user), "control: a restart and a step forward do not end it"

    restart_control_plane(dev)
    until("the step to be logged", lambda: events(dev, "clock_set_back"))
    assert "your login has ended" in renew(user, check=False).stderr
    assert renew(logged_in(dev, "Engineering")), "control: a later login"


def test_a_new_leader_continues_the_checks(new_dev):
    dev = start(new_dev)
    leaver, colleague = PlainSession(dev), PlainSession(dev)
    idle = logged_in(dev, "Engineering")
    # The new node gets the logins with its snapshot, and their rotated tokens with later entries.
    node = Node(dev, "second")
    try:
        node.join()
        until("the tokens to expire", colleague.has_expired_token, interval=0.5)
        dev.writ("cluster", "transfer", str(node.id), token="ADMIN")
        until("the new leader", lambda: writ_json(dev, "cluster", "status", token="ADMIN")["leader"] == node.id)

        assert leaver.ends_when_the_provider_removes_the_user()
        assert not colleague.has_ended() and renew(idle)
    finally:
        if node.process:
            node.end()
