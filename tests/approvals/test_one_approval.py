"""One approval is enough, whatever the client sends around the statement and however the table changes meanwhile."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from testkit.dev import until

from .helpers import approve, approved_script, create, deny, psql, run_script, show, wait_for_edge

STARTUP = [
    "SET DateStyle=ISO; SET client_min_messages=notice; "
    "SELECT set_config('bytea_output','hex',false) FROM pg_show_all_settings() WHERE name = 'bytea_output'; SET client_encoding='utf-8'",
    "SELECT set_config('TimeZone', 'Europe/Berlin', false)",
    "SET standard_conforming_strings=on; SET intervalstyle = iso_8601; SET lock_timeout = 30000; SET application_name = 'tool'",
]


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


def run_unheld(dev, *statements):
    """Runs the statements in one session, and fails at once if one is held."""
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: "waiting for" in notice.message_primary and connection.cancel())
        for statement in statements:
            print(statement)
            connection.execute(statement)


@pytest.mark.parametrize("settings", [STARTUP, ["SET DateStyle = 'ISO, DMY'", "SET app.tenant = 7"]], ids=["drivers", "own"])
def test_a_held_transaction_runs_under_the_settings_that_were_approved(dev, settings):
    work = "BEGIN", "UPDATE products SET stock = 1 WHERE id = 1", f"UPDATE products SET stock = {len(settings)}", "COMMIT"
    attempt = lambda *more: re.search(r"once (apr-\w+) is approved", dev.psql("DEVELOPER", *settings, *more, *work, check=False).stderr)[1]
    request = attempt()
    assert attempt() == request
    assert re.search(f"{request}.* UPDATE products", dev.writ("approvals", "list", token="DBA1").stdout)
    approve(dev, request)
    assert attempt("SET transform_null_equals = on") != request
    if settings != STARTUP:
        assert attempt("BEGIN", settings[-1], "ROLLBACK") != request
    run_unheld(dev, *settings, *work)


def test_concurrent_ddl_reveals_nothing_to_an_approved_script(dev):
    create(dev, "raced", "CREATE TABLE raced AS SELECT ssn, 'x' AS kind FROM customers LIMIT 5")
    until("the classification", lambda: dev.psql("DEVELOPER", "SELECT kind FROM raced LIMIT 1") == "x")
    request = approved_script(dev, ["CREATE TABLE public.excuse ()", "SELECT pg_sleep(4)", "SELECT kind || '' FROM public.raced"])

    with ThreadPoolExecutor(1) as threads:
        run = threads.submit(run_script, dev, request)
        until("the statement", lambda: dev.direct("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1")
        dev.direct("ALTER TABLE raced RENAME kind TO was; ALTER TABLE raced RENAME ssn TO kind")
        output = json.dumps(run.result())
    assert "CREATE TABLE" in output and dev.direct("SELECT kind FROM raced LIMIT 1") not in output, output


@pytest.mark.parametrize("way", ["each", "transaction"])
def test_a_long_migration_needs_one_approval_with_or_without_a_transaction(dev, way):
    create(dev, f"t_{way}", f"CREATE TABLE t_{way} AS SELECT n AS id, now() AS at FROM generate_series(1, 300000) n",
           f"CREATE UNIQUE INDEX key_{way} ON t_{way} (id)")
    file = ["SET lock_timeout = '30s'", f"DROP INDEX key_{way}", f"ALTER TABLE t_{way} ADD currency text", f"UPDATE t_{way} SET currency = 'EUR'",
            f"UPDATE t_{way} SET at = now() WHERE id < 5", f"ALTER TABLE t_{way} ADD CHECK (id > 0)", f"ALTER TABLE t_{way} ALTER currency SET NOT NULL",
            f"CREATE TABLE new_{way} (id serial)", f"ALTER TABLE new_{way} ADD PRIMARY KEY (id)", f"ALTER TABLE t_{way} RENAME TO old_{way}",
            f"ALTER TABLE old_{way} ADD last int"]
    result = run_script(dev, approved_script(dev, file, *(["--no-transaction"] if way == "each" else [])))
    assert result["status"] == "succeeded", result["outcome"]
    assert dev.direct(f"SELECT count(currency), count(last) FROM old_{way}") == "300000|0"


def test_approved_ddl_with_a_trigger_and_a_query_is_not_reported_as_an_error(dev):
    create(dev, "stamped", "CREATE TABLE stamped AS SELECT 1 AS a, 2 AS b; CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS "
           "$$ BEGIN PERFORM pg_sleep(1); RETURN NEW; END $$; CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp()")
    result = run_script(dev, approved_script(dev, ["UPDATE stamped SET a = b", "SELECT b FROM stamped", "ALTER TABLE stamped DROP b"]))
    assert [it["command"] for it in result["statements"]] == ["UPDATE 1", "SELECT 1", "ALTER TABLE"] and result["status"] == "succeeded", result


def test_a_slow_change_that_needs_no_approval_is_not_reported_as_an_error(dev):
    create(dev, "slow", "CREATE TABLE slow AS SELECT 1 AS n")
    dev.apply_policy('@exempt_from("pack.hold-destructive, pack.hold-unbounded") permit (principal is Service, action == Action::"WithoutApproval", resource);')
    dev.writ("identities", "add", "service:app", token="ADMIN")
    token = dev.writ("token", "issue", "service:app", token="ADMIN").stdout.strip()
    wait_for_edge(dev)
    with psycopg.connect(dev.url("DEVELOPER"), user="app", password=token, autocommit=True) as connection:
        connection.execute("ALTER TABLE slow ADD m int; UPDATE slow SET m = (SELECT 1 FROM pg_sleep(1))")
    dev.apply_policy("")


def test_an_approval_allows_for_rows_that_arrive_meanwhile(dev):
    create(dev, "jobs", "CREATE TABLE jobs AS SELECT generate_series(1, 500) AS n")
    held = dev.hold("UPDATE jobs SET n = 0")
    assert re.search(r"Dry run +jobs: 500 rows updated\nLimit +jobs: 550 rows", dev.writ("approvals", "show", held.id, token="DBA1").stdout)
    dev.direct("INSERT INTO jobs SELECT generate_series(1, 50)")
    approve(dev, held.id)
    assert "UPDATE 550" in held.end()[0]
    held = dev.hold("BEGIN", "DELETE FROM jobs")
    assert show(dev, held.id)["summary"].endswith("with no row limit")
    deny(dev, held)


def test_only_a_trigger_that_can_fire_prevents_a_dry_run(dev):
    create(dev, "history", "CREATE TABLE history (j jsonb); CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER "
           "SET search_path = public AS $$ BEGIN INSERT INTO history VALUES (to_jsonb(OLD)); PERFORM nextval('orders_id_seq'); RETURN NEW; END $$;"
           "CREATE TRIGGER keep AFTER UPDATE OF customer_id ON support_tickets FOR EACH ROW EXECUTE FUNCTION keep()")
    for statement, fires in [("DELETE FROM support_tickets", False), ("UPDATE support_tickets SET id = id", False),
                             ("UPDATE support_tickets SET customer_id = 1", True)]:
        held = dev.hold(statement)
        impact = show(dev, held.id)["impact"]
        assert (impact["dry_run"]["status"] != "measured", "history" in json.dumps(impact["writes"])) == (fires, fires), impact
        deny(dev, held)


def test_a_row_that_moves_to_another_partition_can_fire_a_delete_trigger(dev):
    create(dev, "part_child", "CREATE TABLE part (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE part_1 PARTITION OF part FOR VALUES IN (1);"
           "CREATE TABLE part_n PARTITION OF part DEFAULT; CREATE TABLE part_child (id int REFERENCES part_1 ON DELETE CASCADE); CREATE SEQUENCE fired;"
           "CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('fired'); RETURN NULL; END $$;"
           "CREATE TRIGGER fire AFTER DELETE ON part_child FOR EACH ROW EXECUTE FUNCTION fire(); INSERT INTO part VALUES (1), (2); INSERT INTO part_child VALUES (1)")
    deny(dev, dev.hold("UPDATE part SET id = id + 10"))
    assert dev.direct("SELECT is_called FROM fired") == "f"
    assert dev.direct("UPDATE part SET id = id + 10", "SELECT is_called FROM fired").endswith("t")


def test_an_unverified_function_can_be_approved(dev):
    dev.as_superuser("CREATE EXTENSION tablefunc")
    query = "SELECT * FROM crosstab('SELECT 1, 2, 3') AS t (a int, b int)"
    asking = f"{query} /* writ:request-approval */"
    until("the way forward", lambda: "/* writ:request-approval */" in dev.psql("DEVELOPER", query, check=False).stderr)
    assert "42501" in dev.psql("AGENT", asking, check=False).stderr
    assert "42501" in dev.psql("DEVELOPER", "SELECT pg_read_file('x') /* writ:request-approval */", check=False).stderr
    held = dev.hold(asking)
    approve(dev, held.id, "ADMIN")
    assert "3" in held.end()[0]
    request = approved_script(dev, [asking, "SELECT 1"], approvers=["ADMIN"])
    assert run_script(dev, request)["statements"][0]["rows"] == [["1", "3"]]

    dev.as_superuser("CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1'; END $$;"
                     "CREATE EVENT TRIGGER on_ddl ON ddl_command_end EXECUTE FUNCTION on_ddl()")
    create(dev, "watched", "CREATE TABLE watched ()")
    held = dev.hold("ALTER TABLE watched ADD n int")
    approve(dev, held.id)
    assert "ALTER TABLE" in held.end()[0]
    dev.as_superuser("DROP EVENT TRIGGER on_ddl")


def test_wrappers_print_the_request_of_a_held_statement(dev):
    variables = {"WRIT_TOKEN": dev.env["WRIT_TOKEN_DEVELOPER"], "XDG_CONFIG_HOME": str(dev.work)}
    printed = lambda name, pattern: until(f"the output of {name}", lambda: re.search(pattern, (dev.work / f"{name}.log").read_text()), 60)[1]
    dev.spawn("listen", dev.binary, "connect", "shop", "--listen", dev.spare_port(0), **variables)
    password = printed("listen", r"password +(\w+)")
    dev.spawn("tool", *psql("DROP TABLE orders"), f"postgresql://dana:{password}@127.0.0.1:{dev.spare_port(0)}/shop?sslmode=disable")
    dev.spawn("agent", dev.binary, "agent", "run", "--purpose", "a test", "--", *psql("CREATE TABLE notes ()"), **variables)
    for name in ("listen", "agent"):
        dev.writ("approvals", "deny", printed(name, r"/approvals/(apr-\w+)"), "--reason", "not today", token="DBA1")
        printed(name, "writ: .* is denied: .*(not today)")
