"""Ordinary work that passes without a hold, and the nearest statement that does not."""

import json
import re

import psycopg
import pytest

from approvals.helpers import create, deny, refusal
from policy.test_policy_as_code import decision_at_edge
from testkit.dev import until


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


def test_ddl_on_a_new_table_passes_only_if_the_table_is_temporary(dev, creates_tables):
    changes = ["ALTER TABLE {0} ADD COLUMN b int", "UPDATE {0} SET a = 1", "TRUNCATE {0}", "DROP TABLE {0}"]
    dev.psql("DEVELOPER", "CREATE TEMP TABLE scratch (a int)", *(it.format("scratch") for it in changes))
    for number, change in enumerate(changes):
        deny(dev, dev.hold(f"CREATE TABLE new_{number} (a int)", f"INSERT INTO new_{number} VALUES (1), (2)", change.format(f"new_{number}")))


def test_a_new_table_gives_an_agent_no_way_to_older_objects(dev, creates_tables):
    create(dev, "numbered", "CREATE TABLE numbered (id serial)", "SELECT setval('numbered_id_seq', 500)")
    for table in ("TABLE", "TEMP TABLE"):
        done = dev.psql("AGENT", "BEGIN", f"CREATE {table} own AS SELECT 1 AS a", "UPDATE products SET stock = stock WHERE id = 1",
                        "ALTER TABLE own ALTER a TYPE bigint USING setval('numbered_id_seq', 1)", check=False)
        assert "UPDATE 1" in done.stdout and "42501" in done.stderr
    assert dev.direct("SELECT last_value FROM numbered_id_seq") == "500"


def test_a_temporary_table_gives_no_right_to_drop_a_table_of_the_same_name(dev, creates_tables):
    connection, cursor = dev.connect("AGENT")
    cursor.execute("CREATE TEMP TABLE claimed ()")
    create(dev, "claimed", "CREATE TABLE claimed (a int)")
    with pytest.raises(Exception, match="agents may not DROP"):
        cursor.execute("DROP TABLE public.claimed")
    connection.close()


def test_a_table_with_one_row_needs_no_where(dev):
    create(dev, "position", "CREATE TABLE position (n int)", "INSERT INTO position VALUES (1)")
    decision = lambda: decision_at_edge(dev.url("DEVELOPER"), "UPDATE position SET n = n + 1")
    until("the count of one row", lambda: decision() == "ran", 60, 0.5)
    dev.direct("INSERT INTO position VALUES (2)")
    until("the count of two rows", lambda: decision() == "hold", 60, 0.5)


def test_a_write_without_where_is_rolled_back_if_the_statistics_wrongly_show_one_row(dev):
    create(dev, "cursors", "CREATE TABLE cursors (n int)", "INSERT INTO cursors VALUES (1)")
    decision = lambda: decision_at_edge(dev.url("DEVELOPER"), "UPDATE cursors SET n = n + 1")
    until("the count of one row", lambda: decision() == "ran", 60, 0.5)

    dev.psql("DEVELOPER", "UPDATE cursors SET n = n + 1; UPDATE cursors SET n = n + 1; UPDATE products SET stock = stock WHERE id IN (1, 2, 3, 4)")

    dev.as_superuser("SET track_counts = off; INSERT INTO cursors VALUES (0), (0)")
    assert dev.direct("SELECT pg_stat_get_live_tuples('cursors'::regclass)") == "1", "control"
    done = dev.psql("DEVELOPER", "BEGIN", "UPDATE cursors SET n = n + 1", "COMMIT", check=False)
    assert "it changed more than one row" in done.stderr and "pack.hold-unbounded" in done.stderr
    assert dev.direct("SELECT count(*) FROM cursors WHERE n = 0") == "2"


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


def test_an_approval_request_for_a_file_with_a_do_block_is_refused(dev, tmp_path):
    (tmp_path / "up.sql").write_text("DO $$ BEGIN CREATE TABLE backup AS TABLE customers; END $$; DELETE FROM orders;", encoding="utf-8")
    assert "writ migrate" in refusal(dev, "approvals", "request", "--file", tmp_path / "up.sql", "--database", "shop", token="DEVELOPER")
