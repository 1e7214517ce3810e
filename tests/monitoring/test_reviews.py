"""Access reviews: when a membership was last needed, who decides, and what a removal does."""

import pytest

from agents.delegation import Delegation
from approvals.helpers import Deployment, approve, psql, refusal, wait_for_edge, writ_json
from console.browsing import open_console, shows, violations
from console.receivers import Receiver, channels
from mysql.servers import connect, install_mariadb
from sso.people import Employee
from sso.provisioning import principal
from testkit import tools
from testkit.dev import until

from .helpers import as_json, wait_for_lake

pytestmark = pytest.mark.timeout(600)

EMAIL = "SELECT email FROM customers WHERE id = 1"
POLICY = """
@id("test.support") permit (principal in Group::"support", action == Action::"Unmasked", resource);
@id("test.billing") permit (principal in Group::"billing", action == Action::"Unmasked", resource);
@id("test.contractors") forbid (principal in Group::"contractors", action == Action::"Read", resource == Table::"shop/public/products");
"""


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.nodejs()
    dev = new_dev().start("--separate", "--oidc")
    dev.apply_policy(POLICY)
    return dev


def items(dev, token="ADMIN"):
    return {(it["principal"], it["group"]): it for it in as_json(dev, "reviews", "list", "--all", token=token)}


def set_groups(dev, who, *groups):
    dev.writ("identities", "groups", who, *groups, token="ADMIN")
    wait_for_edge(dev)


def test_a_review_finds_an_unused_membership_and_its_removal_changes_no_decision(dev):
    webhook = Receiver()
    channels(dev, "add", "hook", "--webhook", webhook.url, "--allow-private", "--event", "review.started")
    # Anna never reads personal data. Dana does, and so does Dboris, through either of two groups.
    set_groups(dev, "user:anna", "analysts", "pii-readers", "contractors")
    set_groups(dev, "user:dana", "developers", "pii-readers")
    set_groups(dev, "user:dboris", "dba", "support", "billing")
    annas = ["SELECT count(*) FROM orders", "SELECT count(*) FROM products", "SELECT id FROM customers WHERE id = 1", "DROP TABLE orders"]

    def run_annas():
        return [dev.psql("ANALYST", it, check=False).stdout for it in annas]

    before = run_annas()
    assert [bool(it) for it in before] == [True, False, True, False]
    assert dev.psql("DEVELOPER", EMAIL) == dev.psql("DBA2", EMAIL) == dev.direct(EMAIL)
    held = dev.hold("UPDATE products SET stock = stock")
    approve(dev, held.id)
    held.end()
    wait_for_lake(dev)

    dev.writ("reviews", "start", token="ADMIN")
    assert until("the notification", webhook.accepted)[0]["type"] == "review.started"
    found = until("the findings", lambda: (it := items(dev))["user:dana", "pii-readers"]["need"] and it)
    expected = {("user:anna", "pii-readers"): "unused", ("user:anna", "contractors"): "restricting", ("user:dana", "pii-readers"): "needed",
                ("user:dboris", "support"): "redundant", ("user:dboris", "billing"): "redundant", ("user:dbora", "dba"): "needed"}
    assert {it: found[it]["need"] for it in expected} == expected
    assert "customers.email masked" in found["user:dana", "pii-readers"]["need_reason"]
    assert found["user:dana", "developers"]["need"] == "needed", "open groups are reviewed too"

    assert "is removed" in dev.writ("reviews", "remove", "pii-readers", "user:anna", "user:dana", "--note", "unused", token="ADMIN").stdout
    wait_for_edge(dev)
    assert run_annas() == before
    assert "***" in dev.psql("DEVELOPER", EMAIL), "control: the removal of a needed membership changes a decision"
    logged = "SELECT payload FROM control_events WHERE kind = 'membership_reviewed' AND payload LIKE '%user:anna%'"
    assert '"need":"unused"' in until("the decision", lambda: dev.lake(logged), interval=0.5)[0]["payload"]

    # Of two groups that grant the same right, the second is needed once the first is gone.
    dev.writ("reviews", "remove", "support", "user:dboris", token="ADMIN")
    until("the new finding", lambda: items(dev)["user:dboris", "billing"]["need"] == "needed", interval=0.5)


def test_a_reviewer_decides_in_the_console_and_nobody_reviews_themselves(dev, chromium):
    assert "own access" in refusal(dev, "reviews", "keep", "admins", "user:ada", token="ADMIN")
    assert items(dev, "DBA1") == items(dev, "DEVELOPER") == {}
    assert "admins" in refusal(dev, "reviews", "keep", "billing", "user:dboris", token="DBA1")
    dev.writ("reviews", "settings", "--reviewer", "billing=dba", "--reviewer", "contractors=dba", token="ADMIN")
    assert "own access" in refusal(dev, "reviews", "keep", "billing", "user:dboris", token="DBA2")
    assert [it for it, item in items(dev, "DBA2").items() if item["is_in_inbox"]] == [("user:anna", "contractors")]
    page = open_console(dev, chromium, "DBA1", "/inbox")
    page.get_by_role("link", name="Review 2 memberships").click()
    shows(page, "Restricts the member")
    assert violations(page) == []
    page.get_by_label("anna").check()
    page.get_by_label("Note").fill("still a contractor")
    page.get_by_role("button", name="Keep selected").click()
    shows(page, "still a contractor")
    page.get_by_label("dboris").check()
    page.get_by_role("button", name="Remove selected").click()
    shows(page, "No membership is waiting for you")
    assert principal(dev, "user:dboris")["groups"] == ["dba"]


def test_a_removal_stays_open_until_the_identity_provider_has_done_it(dev):
    user = Employee(dev, groups=("Engineering", "Database Team"))
    user.log_in()
    assert "dba" in principal(dev, user.id)["groups"]
    dev.writ("reviews", "start", token="ADMIN")
    assert "Remove the user from Database Team" in dev.writ("reviews", "remove", "dba", user.id, token="ADMIN").stdout
    user.log_in()
    assert items(dev)[user.id, "dba"]["status"] == "awaiting_provider" and "dba" in principal(dev, user.id)["groups"]
    user.set_account({"name": user.name, "email": user.email, "groups": ["Engineering"]})
    user.log_in()
    assert items(dev)[user.id, "dba"]["status"] == "removed" and "dba" not in principal(dev, user.id)["groups"]


def test_reviews_recur_and_work_without_the_lake(dev):
    dev.writ("reviews", "keep", "dba", "user:dbora", token="ADMIN")
    waiting = items(dev)["user:dboris", "dba"]
    dev.kill("LAKE")
    dev.writ("reviews", "settings", "--every", "10s", token="ADMIN")
    until("the next review", lambda: items(dev)["user:dbora", "dba"]["status"] == "waiting", interval=0.5)
    dev.writ("reviews", "settings", "--no-schedule", token="ADMIN")
    assert items(dev)["user:dboris", "dba"]["due_at"] == waiting["due_at"]
    listed = dev.writ("reviews", "list", token="ADMIN")
    assert "the last use is not known" in listed.stderr and "not since" not in listed.stdout
    dev.bring_back("lake")
    until("the findings", lambda: items(dev)["user:dbora", "dba"]["need"] == "needed", interval=0.5)


def test_rights_that_do_not_change_a_statements_verdict_count_too(new_dev):
    dev = new_dev().start()
    dev.apply_policy("""
        @id("test.match") permit (principal in Group::"matchers", action == Action::"Match", resource);
        @id("test.compute") permit (principal in Group::"counters", action == Action::"ComputeOnMask", resource);
        @id("test.short") @max_session("1h") permit (principal in Group::"brief", action == Action::"Connect", resource);
        @id("test.login") permit (principal in Group::"logins", action == Action::"Connect", resource);
        @id("test.release") @approvers("admins") permit (principal in Group::"releasers", action == Action::"RequestDeployment", resource);
        @id("test.ask") @approvers("privacy") permit (principal == User::"dana", action == Action::"RequestAccess", resource == Group::"support");""")
    set_groups(dev, "user:dana", "developers", "dba", "matchers", "brief")
    set_groups(dev, "user:anna", "analysts", "counters")
    set_groups(dev, "user:dbora", "developers", "dba")
    set_groups(dev, "user:audrey", "auditors", "privacy", "logins", "releasers")
    ssn = dev.direct("SELECT ssn FROM customers WHERE id = 1")
    assert dev.psql("DEVELOPER", f"SELECT id FROM customers WHERE ssn = '{ssn}'") == "1"
    dev.psql("DEVELOPER", "SELECT query FROM pg_stat_activity")
    dev.psql("DBA1", "\\d customers", "SELECT count(*) FROM orders")
    dev.psql("ANALYST", "SELECT count(*) FROM customers WHERE email LIKE '%a%'")
    Deployment(dev, *psql("SELECT 1"), WRIT_TOKEN=dev.env["WRIT_TOKEN_AUDITOR"]).end()
    request = writ_json(dev, "access", "request", "--group", "support", "--for", "1h", "--reason", "test", token="DEVELOPER")["id"]
    dev.writ("approvals", "revoke", request, "--reason", "test", token="AUDITOR")
    agent = Delegation(dev, "a ticket", who="ADMIN")
    agent.rows("SELECT subject FROM support_tickets LIMIT 1")
    assert "pack.agents-no-unbounded" in agent.psql("DELETE FROM orders").stderr
    wait_for_lake(dev)

    dev.writ("reviews", "start", token="ADMIN")
    found = until("the findings", lambda: (it := items(dev))["user:dana", "dba"]["need"] and it)
    expected = {("user:dana", "dba"): "needed", ("user:dbora", "dba"): "redundant", ("user:dana", "matchers"): "unknown", ("user:dana", "brief"): "restricting",
                ("user:anna", "counters"): "unknown", ("user:audrey", "logins"): "needed", ("user:audrey", "releasers"): "needed",
                ("user:audrey", "privacy"): "needed"}
    assert {it: found[it]["need"] for it in expected} == expected
    assert found["agent:copilot", "agents"]["need"] != "unknown", "a refusal after untrusted text can be replayed"
    assert "acts for you" in refusal(dev, "reviews", "keep", "agents", "agent:copilot", token="ADMIN")


def test_reads_of_mysqls_server_activity_count(new_dev):
    install_mariadb()
    dev = new_dev().start("--mysql")
    statements = {("DEVELOPER", "user:dana"): "SHOW PROCESSLIST", ("ANALYST", "user:anna"): "SHOW STATUS",
                  ("AUDITOR", "user:audrey"): "SELECT trx_state FROM information_schema.innodb_trx",
                  ("DBA1", "user:dbora"): "SELECT table_name FROM information_schema.tables"}
    for (who, name), sql in statements.items():
        set_groups(dev, name, "developers", "dba", "auditors")
        with connect(dev, who) as session:
            # The sample's database account lacks the privilege for InnoDB's tables. Writ has allowed the statement by then.
            reply = session.query(sql)
            assert not reply.error or "PROCESS privilege" in str(reply.error)
    wait_for_lake(dev)
    dev.writ("reviews", "start", token="ADMIN")
    found = until("the findings", lambda: (it := items(dev))["user:dana", "dba"]["need"] and it)
    assert [found[name, "dba"]["need"] for _, name in statements] == ["needed", "needed", "needed", "redundant"]
