"""Approved templates, and the Rules page that suggests them."""

import json

import pytest

from agents.delegation import Delegation, from_lake, post
from console.browsing import hold_rule, open_console, shows
from testkit.dev import pgbench, until

from .helpers import approve, create, deny, refusal, show, wait_for_edge, writ_json

SQL = "UPDATE {} SET state = $1 WHERE batch = $2"


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    dev.apply_policy(hold_rule("test.hold-updates", "", "update") + hold_rule("test.hold-merges", "", "merge"))
    return dev


@pytest.fixture
def table(dev, request):
    """A table of the test's own, in which batch N has N rows."""
    name = "jobs_" + request.node.name[5:25]
    create(dev, name, f"CREATE TABLE {name} AS SELECT batch, 'new' AS state FROM generate_series(1, 9) batch, generate_series(1, batch)",
           f"GRANT SELECT, UPDATE ON {name} TO shop_restricted")
    return name


def write(dev, table, **changes):
    path = dev.work / f"{table}.yaml"
    terms = {"name": table, "description": "Sets the state of a batch", "database": "shop", "sql": SQL.format(table),
             "parameters": ["state", "batch"], "max_rows": 5, "runs_per_hour": 200, "expires_in": "30d", "groups": ["developers"]}
    path.write_text(json.dumps(terms | changes))
    return path


def approved(dev, table, **changes):
    """Returns the request of a template that the edge has received."""
    request = writ_json(dev, "templates", "propose", write(dev, table, **changes), token="DEVELOPER")["id"]
    refusal(dev, "approvals", "approve", request, token="DEVELOPER")
    approve(dev, request)
    wait_for_edge(dev)
    return request


def tools(dev, token):
    return [it["name"] for it in post(dev, token, "tools/list", {})[1]["result"]["tools"]]


def statement(table, batch=1):
    return f"UPDATE {table} SET state = 'done' WHERE batch = {batch}"


def status(dev, table):
    return next(it["status"] for it in writ_json(dev, "templates", "list", "--all", token="DBA1") if it["name"] == table)


def test_100_runs_of_an_approved_template_cause_no_hold(dev, table):
    request = approved(dev, table)
    script = dev.work / "run.sql"
    script.write_text(f"\\set batch random(1, 5)\nupdate {table}  set state = 'done' where batch = :batch;\n")
    for protocol, runs in ("simple", 40), ("extended", 30), ("prepared", 30):
        done = dev.run([pgbench(), "-n", "-M", protocol, "-t", str(runs), "-f", script, dev.url("DEVELOPER")])
        assert f"processed: {runs}/{runs}" in done.stdout
    assert dev.pending() == []
    assert from_lake(dev, f"SELECT 1 FROM statements WHERE approval_id = '{request}' AND rules LIKE '%template.{table}%' HAVING count(*) = 100")


def test_another_statement_or_principal_is_held(dev, table):
    approved(dev, table)
    for text in [
        statement(table, "1 OR true"),
        statement(table, "batch"),
        statement(table, "(SELECT 1)"),
        statement(table) + " RETURNING state",
        statement(table) + "; " + statement(table),
        statement(table).replace("= 1", ">= 1"),
    ]:
        deny(dev, dev.hold(text))
    deny(dev, dev.hold(statement(table), who="DBA2"))
    assert dev.psql("DEVELOPER", statement(table).replace("'done'", "'x'' OR true --'")) == "UPDATE 1"


def test_row_and_rate_limits_of_a_template_are_enforced(dev, table):
    approved(dev, table, runs_per_hour=2)
    assert "more rows than the 5" in dev.psql("DEVELOPER", statement(table, 6), check=False).stderr
    assert dev.direct(f"SELECT count(*) FROM {table} WHERE state = 'done'") == "0"
    assert dev.psql("DEVELOPER", statement(table, 5)) == "UPDATE 5"
    deny(dev, dev.hold(statement(table)))


def with_trigger(dev, table, kind, action):
    """Gives the table a trigger that runs `action`, in which `{}` is a second, empty table."""
    create(dev, f"{table}_log", f"CREATE FUNCTION {table}() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {action.format(table + '_log')}; RETURN NULL; END$$;"
           f"CREATE {kind.format(table)} FOR EACH ROW EXECUTE FUNCTION {table}(); CREATE TABLE {table}_log (n int)")


def test_deferred_triggers_count_towards_the_limit(dev, table):
    with_trigger(dev, table, "CONSTRAINT TRIGGER late AFTER UPDATE ON {} INITIALLY DEFERRED", "INSERT INTO {} VALUES (1), (2), (3)")
    approved(dev, table)
    assert dev.psql("DEVELOPER", "BEGIN", statement(table, 1), "COMMIT").split("\n") == ["BEGIN", "UPDATE 1", "COMMIT"]
    for commands in [statement(table, 2)], ["BEGIN", statement(table, 2), "COMMIT"]:
        assert "54000" in dev.psql("DEVELOPER", *commands, check=False).stderr
    assert dev.direct(f"SELECT count(*) FROM {table}_log") == "3"


def test_hidden_counts_of_a_run_do_not_reach_the_next_request(dev, table):
    with_trigger(dev, table, "TRIGGER probe AFTER UPDATE ON {}", "INSERT INTO {} SELECT 1 FROM public.customers WHERE ssn < NEW.state")
    dev.direct("DO $$ BEGIN EXECUTE format('ALTER FUNCTION %s SECURITY DEFINER', (SELECT tgfoid::regproc FROM pg_trigger WHERE tgname = 'probe')); END $$")
    create(dev, f"decoy.{table}", f"CREATE SCHEMA decoy; CREATE TABLE decoy.{table} (batch int, state text)")
    approved(dev, table)
    held = dev.hold(statement(table), "SET search_path = decoy", statement(table))
    assert show(dev, held.id, "DEVELOPER")["impact"]["dry_run"] == {"status": "measured", "tables": {}}
    dev.writ("approvals", "deny", held.id, "--reason", "only a test", token="DBA1")
    assert "54000" in held.end()[1]


def test_only_a_template_with_dates_depends_on_the_time_zone(dev, table):
    dated = f"UPDATE {table} SET state = current_date WHERE batch = 1"
    approved(dev, table)
    approved(dev, table, name="dated", sql=dated, parameters=[])
    assert dev.psql("DEVELOPER", "SET timezone = 'UTC-167'", statement(table)) == "SET\nUPDATE 1"
    assert dev.psql("DEVELOPER", "SET timezone = 'UTC'", dated) == "SET\nUPDATE 1"
    for commands, variables in (["SET timezone = 'UTC-167'", dated], {}), ([dated], {"PGTZ": "UTC-167"}):
        client = dev.spawn("dated", "psql", dev.url("DEVELOPER"), *(f"--command={it}" for it in commands), **variables)
        dev.writ("approvals", "deny", until("a request", dev.pending)[0]["id"], "--reason", "only a test", token="DBA1")
        assert client.wait(30) == 1


def test_a_proposal_names_the_template_that_it_replaces(dev, table):
    old = approved(dev, table)
    new = writ_json(dev, "templates", "propose", write(dev, table, max_rows=6), token="DEVELOPER")["id"]
    assert f"replacing the template of that name ({old})" in show(dev, new)["summary"]
    approve(dev, new)


def test_changed_objects_suspend_a_template(dev, table):
    approved(dev, table)
    assert dev.psql("DEVELOPER", statement(table)) == "UPDATE 1"
    dev.direct(f"CREATE TRIGGER skip BEFORE UPDATE ON {table} FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()")
    # The statement is held if the edge has seen the change already, and fails otherwise.
    first = dev.spawn("first", "psql", dev.url("DEVELOPER"), "-c", statement(table, 2))
    until("a hold or an error", lambda: dev.pending() or first.poll() == 1)
    first.kill()
    until("the suspension", lambda: status(dev, table) == "suspended" and not dev.pending(), 60, 0.2)
    deny(dev, dev.hold(statement(table, 2)))
    assert dev.direct(f"SELECT DISTINCT state FROM {table} WHERE batch = 2") == "new"


def test_revoked_templates_stop_matching(dev, table):
    approved(dev, table)
    dev.writ("templates", "revoke", table, token="DBA1")
    deny(dev, dev.hold(statement(table)))


def test_a_template_is_an_mcp_tool(dev, table):
    approved(dev, table, principals=["agent:copilot"])
    agent = Delegation(dev, "finish a batch")
    assert table in tools(dev, agent.token)
    assert agent.call(table, state="'; DROP TABLE orders; --", batch=2)["command"] == "UPDATE 2"
    assert dev.direct(f"SELECT DISTINCT state FROM {table} WHERE batch = 2") == "'; DROP TABLE orders; --"
    assert agent.refusal(table, state="done")


@pytest.mark.parametrize("changes, message", [
    ({"max_row": 5}, "max_row"),
    ({"parameters": ["state"]}, "parameter"),
    ({"sql": "UPDATE $1 SET state = $2"}, "syntax"),
    ({"sql": "DROP TABLE orders", "parameters": []}, "one query or row change"),
    ({"groups": []}, "groups"),
    ({"name": "query"}, "query"),
])
def test_a_bad_template_is_refused(dev, changes, message):
    assert message in refusal(dev, "templates", "propose", write(dev, "products", **{"sql": "UPDATE products SET title = $1 WHERE id = $2"} | changes), token="DEVELOPER")
    assert dev.pending() == []


def test_the_rules_page_offers_a_template_for_a_routine_statement(dev, table, chromium):
    merge = f"MERGE INTO {table} USING (SELECT 1) one ON batch = {{}} WHEN MATCHED THEN UPDATE SET state = 'done'"
    for batch in 1, 2, 3:
        held = dev.hold(merge.format(batch))
        approve(dev, held.id)
        assert held.end()[0] == f"MERGE {batch}"
    from_lake(dev, "SELECT 1 FROM approvals WHERE statement_text LIKE 'MERGE%' AND granted_at IS NOT NULL HAVING count(*) = 3")
    page = open_console(dev, chromium, "DBA1")
    page.goto("/rules")
    assert "100% of 3" in (row := page.locator("tr", has_text="test.hold-merges").inner_text()) and "Always approved within seconds" in row
    assert "No match in your records" in page.locator("tr", has_text="pack.hold-destructive").inner_text()
    shows(page, "approved 3 times and never denied")
    (dev.work / "suggested.yaml").write_text(page.locator(".suggestion pre").inner_text())
    page.context.close()
    approve(dev, writ_json(dev, "templates", "propose", dev.work / "suggested.yaml", token="DEVELOPER")["id"])
    wait_for_edge(dev)
    assert dev.psql("DEVELOPER", merge.format(4)) == "MERGE 4"
