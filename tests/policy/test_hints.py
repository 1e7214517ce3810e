"""Follows the hint of each refusal under the default pack, for each sample principal on both engines, until the work succeeds."""

import contextlib
import json
import re

import psycopg
import pytest

from agents.delegation import Delegation
from approvals.helpers import approve, wait_for_edge, writ_json
from mysql.servers import administrator_password, install_mariadb, url_of
from mysql.wire import Connection, ServerError
from testkit.dev import until

pytestmark = pytest.mark.timeout(900)

# Each principal's id, and the subject under which an administrator declares its access.
PRINCIPALS = {"DEVELOPER": ("user:dana", "developers"), "DBA1": ("user:dbora", "dba"), "ANALYST": ("user:anna", "analysts"),
              "AUDITOR": ("user:audrey", "auditors"), "ADMIN": ("user:ada", "admins"), "AGENT": ("agent:copilot", None),
              "SERVICE": ("service:app", "service:app")}
DATABASES = {"postgresql": "shop", "mysql": "shop-mysql"}
FILTERED_WRITE = "UPDATE customers SET loyalty_tier = loyalty_tier WHERE id = 1 AND email LIKE 'liam%'"
WORK = [
    "SELECT count(*) FROM customers WHERE email = 'liam.smith1@example.org'",
    "SELECT count(DISTINCT ssn) FROM customers",
    "SELECT count(*) FROM payments WHERE card_number LIKE '4%'",
    "UPDATE products SET stock = stock WHERE id = 1",
    "UPDATE products SET stock = stock",
    "UPDATE customers SET phone = phone WHERE id = 3",
    FILTERED_WRITE,
]
# A hint can lead to another refusal, as when an agent's person is masked too.
HINTS_MAX = 4


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    dev = new_dev().start("--mysql")
    dev.writ("identities", "add", "service:app", token="ADMIN")
    dev.env["SERVICE_TOKEN"] = dev.writ("token", "issue", "service:app", "--for", "edge/prod", token="ADMIN").stdout.strip()
    wait_for_edge(dev)
    return dev


class Follower:
    """Runs statements on one engine, and does what their errors say. `undo` restores the default configuration."""

    def __init__(self, dev, engine):
        self.dev, self.engine, self.undo, self.followed = dev, engine, contextlib.ExitStack(), []

    def run(self, who, sql):
        """Returns the error's text, or None. A held statement is approved by the group that its request names."""
        person = "DEVELOPER" if who == "SERVICE" else who
        url = self.dev.url(person) if self.engine == "postgresql" else url_of(self.dev, person)
        if who == "SERVICE":
            url = re.sub("//.*@", f"//app:{self.dev.env['SERVICE_TOKEN']}@", url)

        try:
            if self.engine == "mysql":
                with Connection(url) as session:
                    reply = session.query(sql)
                    if reply.error and "needs an approval" in reply.error.message:
                        self.approve_named_request(reply.error.message)
                        reply = session.query(sql)
                    reply.ok()
            else:
                with psycopg.connect(url, autocommit=True) as session:
                    session.add_notice_handler(lambda it: "waiting for" in it.message_primary and self.approve_named_request(it.message_primary))
                    session.execute(sql)
        except (psycopg.Error, ServerError) as error:
            return str(error)
        return None

    def approve_named_request(self, message):
        approve(self.dev, re.search(r"apr-\w+", message)[0], "DBA2" if " by dba" in message else "ADMIN")

    def finish(self, who, sql):
        for _ in range(HINTS_MAX):
            if not (error := self.run(who, sql)):
                return
            self.followed.append(error)

            if "propose_change" in error:
                return self.propose(sql)
            if "the person you act for" in error:
                who = "DEVELOPER"
            elif "ask someone with unmasked access" in error:
                who = "ADMIN"
            else:
                self.change_access(who, error)
                # Only a change that has no effect leaves the same error.
                until(f"the effect of the hint in {error!r}", lambda: self.run(who, sql) != error, 30, interval=0.3)
        raise AssertionError(f"{who} cannot run {sql}: {self.followed[-HINTS_MAX:]}")

    def change_access(self, who, error):
        principal, subject = PRINCIPALS[who]
        if command := re.search(r"writ (access request .* --reason) TEXT", error):
            request = writ_json(self.dev, *command[1].split(), "a test", token=who)["id"]
            approve(self.dev, request, "DBA2")
            self.undo.callback(self.dev.writ, "access", "revoke", request, token=who)
        elif re.search(f"ask an administrator (for access|to declare what {principal} sees)", error):
            self.declare({subject: {"sees": ["pii.*", "payment.*"]}})
            self.undo.callback(self.declare, {})
        elif "ask an administrator to add the principal to a group" in error or "ask an administrator to permit it" in error:
            self.dev.writ("identities", "groups", principal, subject, "developers", token="ADMIN")
            self.undo.callback(self.dev.writ, "identities", "groups", principal, subject, token="ADMIN")
        else:
            raise AssertionError(f"{who} got a hint that this test cannot follow: {error}")
        wait_for_edge(self.dev)

    def declare(self, access):
        path = self.dev.work / "writ.yaml"
        path.write_text(json.dumps({"access": access}), encoding="utf-8")
        self.dev.writ("apply", "-f", path, "--yes", token="ADMIN")
        if self.engine == "mysql":
            login = "--admin-username", "shop_admin", "--admin-password-variable", "WRIT_CREDENTIAL_ADMIN"
            self.dev.writ("databases", "harden", "shop-mysql", "--apply", *login, token="ADMIN", env={"WRIT_CREDENTIAL_ADMIN": administrator_password(self.dev)})

    def propose(self, sql):
        agent = Delegation(self.dev, "a test")
        change = agent.call("propose_change", sql=sql, database=DATABASES[self.engine])
        self.dev.writ("approvals", "confirm", change["request"], token="DEVELOPER")
        approve(self.dev, change["request"], "DBA2")
        assert agent.outcome(change)["status"] == "done"


@pytest.mark.parametrize("who", PRINCIPALS)
@pytest.mark.parametrize("engine", DATABASES)
def test_following_the_hints_gets_the_work_done(dev, engine, who):
    follower = Follower(dev, engine)
    for sql in WORK:
        with follower.undo:
            follower.finish(who, sql)
        wait_for_edge(dev)

    assert (len(follower.followed) >= 3) == (who != "ADMIN"), "control: everybody but the administrator was refused"
    assert not [error for error in follower.followed if re.search(r"pack\.(people|services|agents|no-approval-needed)[, )]", error)]


@pytest.mark.parametrize("engine", DATABASES)
def test_a_write_that_filters_on_a_mask_suggests_a_group_only_to_those_who_may_request_it(dev, engine):
    follower = Follower(dev, engine)
    assert "writ access request --group pii-readers" in follower.run("DEVELOPER", FILTERED_WRITE)
    for who in "ANALYST", "SERVICE":
        assert "writ access request" not in follower.run(who, FILTERED_WRITE)


def test_a_request_that_nobody_can_approve_says_so_at_once(dev):
    dev.apply_policy('@id("by-legal") @approvers("legal") @expires("3s") forbid (principal, action == Action::"WithoutApproval", resource)'
                     ' when { context.written.contains("orders") };\n')
    update, warning = "UPDATE orders SET status = status WHERE id = 1", "nobody can approve this request now: it needs legal"
    assert warning in dev.psql("DEVELOPER", update, check=False).stderr
    with Connection(url_of(dev, "DEVELOPER")) as session:
        assert warning in session.query(update).error.message

    dev.writ("identities", "add", "user:lena", "--group", "legal", token="ADMIN")
    assert "writ identities invite user:lena" in dev.psql("DEVELOPER", update, check=False).stderr
    dev.writ("identities", "invite", "user:lena", token="ADMIN")
    assert warning not in dev.psql("DEVELOPER", update, check=False).stderr

    migrate = dev.spawn("migrate", dev.binary, "migrate", "shop", "--reason", "alone", "--", "true", WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"])
    until("the warning", lambda: "it needs admins, independent of the requester" in (dev.work / "migrate.log").read_text(encoding="utf-8"))
    migrate.terminate()

    held = dev.hold("/* a comment of dbt */ DELETE FROM order_items", marker="dbt")
    assert held.request["missing_approvers"] == "", "control"
    assert "dbt" not in dev.writ("approvals", "list", token="DBA1").stdout
    dev.writ("approvals", "deny", held.id, "--reason", "a test", token="DBA1")
    assert "rule=pack.hold-unbounded request=" in held.end()[1]


def test_a_misspelt_group_gets_a_warning(dev):
    assert 'did you mean "developers"?' in dev.writ("identities", "add", "user:typo", "--group", "develpers", token="ADMIN").stdout
    assert "did you mean" not in dev.writ("identities", "add", "user:new", "--group", "support", "--group", "lookup", token="ADMIN").stdout
