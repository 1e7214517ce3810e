"""The MCP tools and the policy tools on a MySQL database."""

import json

import pytest

from agents.delegation import Delegation
from testkit.dev import SSN, until

from .servers import connect, direct

DATABASE = "shop-mysql"


@pytest.fixture
def agent(dev):
    return Delegation(dev, "check the shop")


def propose(agent, sql):
    return agent.call("propose_change", database=DATABASE, sql=sql)


def test_an_agent_finds_tables_and_reads_masks(agent):
    assert agent.call("databases")["databases"] == ["shop", DATABASE]
    described = agent.call("describe", database=DATABASE, search="customers")
    columns = {it["name"]: it for it in described["tables"][0]["columns"]}
    assert described["engine"] == "mysql" and columns["ssn"]["masked"] and "masked" not in columns["id"]
    assert agent.call("query", database=DATABASE, sql="SELECT id, ssn, NULL FROM customers WHERE id = 1")["rows"] == [[1, "***-**-****", None]]
    before = agent.call("databases")["budget_left"]["rows"]
    assert agent.call("query", database=DATABASE, sql="SELECT order_id FROM order_items")["truncated"]
    assert before - agent.call("databases")["budget_left"]["rows"] == 501


@pytest.mark.parametrize("sql, rule", [("UPDATE orders SET total_cents = 1 WHERE id = 1", "mcp.read-only"), ("USE mysql", "mcp.no-session-state"),
                                       ("LOCK TABLES orders READ", "mcp.no-session-state"), ("SELECT GET_LOCK('a', 0)", "mcp.no-session-state"),
                                       ("SET @a = 1", "mcp.no-session-state"), ("SELECT nothing FROM orders", "")])
def test_a_query_cannot_write_or_keep_state(agent, sql, rule):
    assert agent.refusal("query", database=DATABASE, sql=sql)["rule"] == rule


def test_a_change_runs_at_once_or_after_its_approval(dev, agent):
    assert propose(agent, "UPDATE products SET stock = 41 WHERE id = 9")["status"] == "done"
    assert direct(dev, "SELECT stock FROM products WHERE id = 9") == [("41",)]
    for sql, decision, status in [("DELETE FROM order_items", "deny", "not_run"), ("UPDATE products SET stock = 42", "approve", "done"),
                                  ("UPDATE orders SET total_cents = 43 WHERE id < 300", "approve", "done")]:
        change = propose(agent, sql)
        assert change["status"] == "waiting", change
        dev.writ("approvals", "confirm", change["request"], token="DEVELOPER")
        if dev.pending():
            dev.writ("approvals", decision, change["request"], "--reason", "checked", token="DBA1")
        assert agent.outcome(change)["status"] == status
    assert direct(dev, "SELECT (SELECT count(*) > 0 FROM order_items), (SELECT min(stock) FROM products), sum(total_cents = 43) FROM orders") == [("1", "42", "299")]


def test_explain_agrees_with_the_edge(dev):
    def explain(sql):
        return json.loads(dev.writ("policy", "explain", "user:dana", DATABASE, sql, "--json", token="ADMIN", check=False).stdout)

    masked = explain("SELECT `id`, ssn FROM customers ORDER BY id LIMIT 0, 2")
    assert masked["decision"] == "mask" and masked["masks"][0]["column"] == "shop.customers.ssn"
    with connect(dev) as dana:
        assert direct(dev, masked["rewritten_sql"]) == dana.rows("SELECT id, ssn FROM customers ORDER BY id LIMIT 2")
    cases = {"SELECT id FROM orders": "allow", "DELETE FROM order_items": "hold", "CALL anything()": "deny"}
    assert {sql: explain(sql)["decision"] for sql in cases} == cases


def test_policy_tests_run_against_a_snapshot(dev):
    directory = dev.work / "policies"
    directory.mkdir()
    dev.writ("policy", "snapshot", directory, token="ADMIN")
    assert not SSN.search((directory / f"{DATABASE}.prod.snapshot.json").read_text(encoding="utf-8"))
    dev.writ("policy", "snapshot", "--check", directory, token="ADMIN")
    (directory / "shop.test.yaml").write_text(f'''database: {DATABASE}
cases:
  - {{who: "user:dana", sql: "SELECT `ssn` FROM customers LIMIT 0, 1", expect: mask, masked: [ssn]}}
  - {{who: "user:dana", sql: "SELECT id FROM payments", expect: deny, rule: no-payments}}
''', encoding="utf-8")
    (directory / "rules.cedar").write_text("// no rules yet\n", encoding="utf-8")
    assert dev.writ("policy", "test", directory, check=False).returncode == 1, "control"
    rule = f'@id("no-payments") forbid (principal, action == Action::"Read", resource == Table::"{DATABASE}/shop/payments");'
    (directory / "rules.cedar").write_text(rule, encoding="utf-8")
    dev.writ("policy", "test", directory)


def test_a_plan_replays_mysql_statements(dev):
    with connect(dev) as dana:
        dana.rows("SELECT id AS planned FROM `products` LIMIT 1")
    until("the record", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%AS planned%'"), interval=0.3)
    path = dev.work / "proposed.cedar"
    path.write_text('''@id("no-mysql-products") forbid (principal == User::"dana", action == Action::"Read", resource)
                       when { context.engine == "mysql" };''', encoding="utf-8")
    assert "no-mysql-products" in dev.writ("policy", "plan", path, token="ADMIN", check=False).stdout
