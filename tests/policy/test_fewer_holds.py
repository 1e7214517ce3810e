"""Ordinary work that passes without a hold, and the nearest statement that does not."""

import json
import re

import psycopg
import pytest

from approvals.helpers import approve, create, deny, wait_for_edge, writ_json
from policy.test_policy_as_code import decision_at_edge
from testkit.dev import SSN, until

pytestmark = [pytest.mark.edge]


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


def extended(dev, *commands):
    """Runs pairs of SQL and parameter values in one session, with Parse and Bind. Returns the last value or the error."""
    with psycopg.connect(dev.url("DEVELOPER")) as connection:
        try:
            return [connection.execute(sql, values, prepare=True).fetchone()[0] for sql, values in commands][-1]
        except psycopg.Error as error:
            return error.sqlstate


def test_ddl_on_a_new_table_passes_only_in_its_own_session(dev, creates_tables):
    changes = ["ALTER TABLE {0} ADD COLUMN b int", "INSERT INTO {0} VALUES (1), (2)", "UPDATE {0} SET b = a",
               "ALTER TABLE {0} ADD PRIMARY KEY (a)", "COMMENT ON TABLE {0} IS 'new'"]
    steps = lambda name: [it.format(name) for it in ["CREATE TABLE {0} (a int)", *changes]]
    dev.psql("DEVELOPER", "BEGIN", *steps("in_transaction"), "DROP TABLE in_transaction", "COMMIT", *steps("in_session"))
    assert decision_at_edge(dev.url("DEVELOPER"), "ALTER TABLE in_session ADD COLUMN b int") == "hold"
    assert decision_at_edge(dev.url("DEVELOPER"), "UPDATE in_session SET b = a") == "hold"
    deny(dev, dev.hold("CREATE TABLE IF NOT EXISTS in_session (a int)", "DROP TABLE in_session"))
    until("the record", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_kinds = 'alter_new' AND command_tag = 'DROP TABLE'"), 60, 0.5)


def test_a_failed_create_claims_no_name(dev, creates_tables):
    connection, cursor = dev.connect()
    for statement in ["BEGIN", "CREATE TABLE claimed (a int)", "ROLLBACK"]:
        cursor.execute(statement)
    with pytest.raises(Exception, match="nonsense"):
        cursor.execute("CREATE TABLE claimed (a nonsense)")
    create(dev, "claimed", "CREATE TABLE claimed (a int)")
    connection.autocommit = False
    cursor.execute("UPDATE products SET price_cents = price_cents WHERE id = 1")  # With a lock, a hold returns an error.
    with pytest.raises(Exception, match="needs an approval"):
        cursor.execute("DROP TABLE claimed")
    connection.close()


def test_a_table_with_one_row_needs_no_where(dev):
    create(dev, "position", "CREATE TABLE position (n int)", "INSERT INTO position VALUES (1)")
    decision = lambda: decision_at_edge(dev.url("DEVELOPER"), "UPDATE position SET n = n + 1")
    until("the count of one row", lambda: decision() == "ran", 60, 0.5)
    dev.direct("INSERT INTO position VALUES (2)")
    until("the count of two rows", lambda: decision() == "hold", 60, 0.5)


def test_set_config_is_decided_on_each_bound_name(dev):
    change = "SELECT set_config(%s, %s, true)"
    assert extended(dev, (change, ["app.tenant", "2"]), ("SELECT current_setting('app.tenant')", [])) == "2"
    for name in ["role", "writ.principal", "session_replication_role", "role "]:
        assert extended(dev, (change, ["app.tenant", "2"]), (change, [name, "x"])) == "42501", name
    # The edge follows a new search path.
    assert extended(dev, (change, ["search_path", "pg_catalog"]), ("SELECT count(*) FROM customers", [])) == "42P01"
    assert extended(dev, (change, ["app.tenant", "2"]), ("EXECUTE _pg3_0('writ.principal', 'x')", [])) == "42501"


def test_a_masked_plan_has_constant_estimates(dev):
    query = "SELECT ssn FROM customers ORDER BY id"
    estimates = lambda who: {key: json.loads(dev.psql(who, f"EXPLAIN (FORMAT JSON) {query}"))[0]["Plan"][key] for key in ("Total Cost", "Plan Rows")}
    assert estimates("DEVELOPER") == {"Total Cost": 0, "Plan Rows": 1} != estimates("ADMIN")
    assert set(re.findall(r"\(cost=.*?\)", dev.psql("DEVELOPER", f"EXPLAIN ANALYZE {query}"))) == {"(cost=0.00..0.00 rows=1 width=0)"}
    assert "cost=" not in dev.psql("DEVELOPER", f"EXPLAIN (COSTS OFF) {query}")


BLOCK = """DO $$ DECLARE secret text := (SELECT translate(ssn, '-', ' ') FROM customers WHERE id = 1); BEGIN
  RAISE NOTICE 'noticed %%', secret; %s
END $$;
"""


def approved_file(dev, path, text, approvers):
    path.write_text(text, encoding="utf-8")
    request = writ_json(dev, "approvals", "request", "--file", path, "--database", "shop", token="DEVELOPER")["id"]
    assert dev.psql("DEVELOPER", args=["-f", path], check=False).returncode != 0, "it is not approved yet"
    for who in approvers:
        approve(dev, request, who)
    wait_for_edge(dev)


@pytest.mark.parametrize("as_one_string", [False, True])
def test_a_do_block_runs_from_an_approved_file(dev, tmp_path, as_one_string):
    table = f"shelves_{as_one_string:d}"
    create(dev, table, f"CREATE TABLE {table} (id int)")
    text = BLOCK % f"ALTER TABLE {table} ADD COLUMN IF NOT EXISTS aisle int;" + f"ALTER TABLE {table} ALTER COLUMN aisle SET DEFAULT 7;\n"
    approved_file(dev, tmp_path / "up.sql", text, ["ADMIN", "DBA1"])
    run = (lambda: dev.psql("DEVELOPER", text, check=False)) if as_one_string else (lambda: dev.psql("DEVELOPER", args=["-f", tmp_path / "up.sql"], check=False))
    done = until("the edge to get the approval", lambda: (it := run()).returncode == 0 and it)
    assert "noticed" not in done.stderr and "waiting for approval" not in done.stderr
    assert dev.direct(f"INSERT INTO {table} DEFAULT VALUES", f"SELECT aisle FROM {table}").endswith("7")
    assert "approvals request" in dev.psql("DEVELOPER", BLOCK % "PERFORM 2;", check=False).stderr


def test_a_masked_requester_gets_no_details_from_a_block(dev, tmp_path):
    text = BLOCK % "RAISE EXCEPTION 'failed %', secret USING DETAIL = secret, HINT = secret;"
    secret = SSN.search(dev.direct("SELECT ssn FROM customers WHERE id = 1"))[0].replace("-", " ")
    assert dev.psql("DIRECT", text, check=False).stderr.count(secret) == 4, "the control"
    approved_file(dev, tmp_path / "up.sql", text, ["ADMIN"])
    errors = until("the block to run", lambda: "P0001" in (it := dev.psql("DEVELOPER", text, check=False).stderr) and it)
    assert "details are hidden" in errors and not re.search("noticed|failed \\d|" + secret, errors)
