"""Impact reports, dry runs, approvals that are bound to their row counts, and routing to the owner."""

import subprocess
import threading
from unittest.mock import ANY

import pytest

from agents.delegation import Delegation, from_lake
from changes.helpers import Undo, changes, rows_of
from console.browsing import open_console, shows
from testkit.dev import COMPUTES_ON_MASKS, pgbench, until

from .helpers import approve, create, deny, refusal, show

# Without the first rule, storing a mask is refused before anybody is asked.
POLICY = COMPUTES_ON_MASKS + """
@id("test.hold-deletes") @approvers("dba") @expires("5m")
forbid (principal, action == Action::"WithoutApproval", resource) when { context.kinds.contains("delete") };

@id("test.hold-exports") @approvers("owner") @then_approvers("admins")
forbid (principal, action == Action::"WithoutApproval", resource) when { context.kinds.contains("insert") };
"""
SCHEMA = """
CREATE TABLE carts (id int PRIMARY KEY, state text NOT NULL);
CREATE TABLE cart_lines (cart int NOT NULL REFERENCES carts ON DELETE CASCADE, line int);
CREATE TABLE cart_log (cart int);
CREATE TABLE export (value text);
CREATE FUNCTION log_cart() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO cart_log VALUES (OLD.id); RETURN OLD; END$$;
CREATE TRIGGER log_cart AFTER DELETE ON carts FOR EACH ROW EXECUTE FUNCTION log_cart();
CREATE VIEW cart_sizes AS SELECT cart, count(*) FROM cart_lines GROUP BY cart;
"""
DELETE = "DELETE FROM carts WHERE state = 'old'"
MORE_ROWS = "INSERT INTO carts SELECT n, 'old' FROM generate_series(1001, 1500) n"
COUNTS = "SELECT (SELECT count(*) FROM carts), (SELECT count(*) FROM cart_lines), (SELECT count(*) FROM cart_log)"
MEASURED = {"status": "measured", "tables": {
    "public.carts": {"inserted": 0, "updated": 0, "deleted": 10},
    "public.cart_lines": {"inserted": 0, "updated": 0, "deleted": 50},
    "public.cart_log": {"inserted": 10, "updated": 0, "deleted": 0},
}}


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    create(dev, "cart_sizes", SCHEMA)
    dev.apply_policy(POLICY)
    return dev


@pytest.fixture(autouse=True)
def carts(dev):
    """Twenty carts with five lines each. Ten of them match DELETE."""
    dev.direct("TRUNCATE carts, cart_lines, cart_log",
               "INSERT INTO carts SELECT n, CASE WHEN n <= 10 THEN 'old' ELSE 'new' END FROM generate_series(1, 20) n",
               "INSERT INTO cart_lines SELECT id, n FROM carts, generate_series(1, 5) n")


def impact(dev, held):
    return show(dev, held.id)["impact"]


def next_request(dev, previous):
    return until("a new request", lambda: next((it["id"] for it in dev.pending() if it["id"] != previous), None))


@pytest.mark.alone
def test_a_request_shows_the_exact_counts_and_holds_no_lock(dev, chromium):
    """`writ approvals show` gives the lake three seconds to name the table's recent users."""
    dev.psql("DBA2", "SELECT count(*) FROM carts")
    reader = from_lake(dev, "SELECT actor_user FROM statements WHERE statement_text = 'SELECT count(*) FROM carts'")[0]["actor_user"]
    held = dev.hold(DELETE)
    report = impact(dev, held)
    assert report["dry_run"] == {**MEASURED, "sample": ANY}
    assert [(it["table"], it["cause"]) for it in report["writes"]] == [
        ("public.carts", "direct"), ("public.cart_lines", "foreign_key"), ("public.cart_log", "trigger")]
    assert report["views"] == [{"view": "public.cart_sizes", "reads": "public.cart_lines"}] and report["owner"]
    assert dev.direct(COUNTS) == "20|100|0"
    dev.direct("SET lock_timeout = '1ms'", "UPDATE carts SET state = state", "UPDATE cart_lines SET line = line")
    assert reader in [it["principal"] for it in report["recent_users"]]

    page = open_console(dev, chromium, "DBA1")
    page.goto(f"/approvals/{held.id}")
    shows(page, "50 rows deleted")
    assert page.locator(".lineage .name").all_text_contents() == ["carts", "cart_lines", "cart_log", "cart_sizes"]
    page.context.close()

    approve(dev, held.id)
    assert (held.end()[0], dev.direct(COUNTS)) == ("DELETE 10", "10|50|10")
    recorded = from_lake(dev, "SELECT rows, command_tag FROM statements WHERE effect = 'dry_run' AND ended_at IS NOT NULL ORDER BY time LIMIT 1")
    assert [(int(it["rows"]), it["command_tag"]) for it in recorded] == [(70, "ROLLBACK")]


def test_a_dry_run_counts_only_the_rows_that_row_security_shows_the_requester(dev):
    create(dev, "own_carts", "CREATE TABLE own_carts AS SELECT * FROM carts",
           "ALTER TABLE own_carts ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
           "CREATE POLICY own ON own_carts USING (id <= 3 OR current_setting('writ.principal', true) IS NULL)")
    assert dev.direct("SELECT count(*) FROM own_carts WHERE state = 'old'") == "10", "control: the login itself sees every row"
    held = dev.hold("DELETE FROM own_carts WHERE state = 'old'")
    assert impact(dev, held)["dry_run"]["tables"]["public.own_carts"]["deleted"] == 3
    deny(dev, held)


def test_exceeding_the_approved_row_count_needs_a_new_approval(dev):
    held = dev.hold(DELETE)
    dev.direct(MORE_ROWS)
    approve(dev, held.id)
    held.id = next_request(dev, held.id)
    assert impact(dev, held)["dry_run"]["tables"]["public.carts"]["deleted"] == 510
    assert dev.direct(COUNTS) == "520|100|0"
    approve(dev, held.id)
    assert held.end()[0] == "DELETE 510"


def test_an_approved_change_has_a_sample_and_can_be_undone(dev):
    before = rows_of(dev, "customers")
    held = dev.hold("UPDATE customers SET loyalty_tier = 'none', phone = NULL")
    sample = dev.writ("approvals", "show", held.id, "--sample", token="DBA1").stdout
    assert "→ none, phone: assigned" in sample and dev.direct("SELECT phone FROM customers WHERE id = 1") not in sample

    approve(dev, held.id)
    assert held.end()[0] == "UPDATE 500"

    # An undo may insert rows, for which this policy also asks an administrator.
    waiting = Undo(dev, str(changes(dev)[0]["number"])).approve()
    dev.writ("approvals", "approve", waiting.request["id"], token="ADMIN")
    assert waiting.end()[0] == 0
    assert rows_of(dev, "customers") == before


@pytest.mark.parametrize("protocol", ["simple", "extended"])
def test_rows_that_appear_while_the_statement_runs_roll_it_back(dev, protocol):
    """The cascade sees lines that are committed after the last dry run, so only the check in the transaction can notice them."""
    if protocol == "simple":
        held = dev.hold(DELETE)
        request, process = held.id, held.process
    else:
        (dev.work / "delete.sql").write_text(DELETE + ";\n")
        process = subprocess.Popen([pgbench(), "-n", "-M", "extended", "-t", "1", "-f", dev.work / "delete.sql", dev.url("DEVELOPER")],
                                   stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=dev.env)
        request = next_request(dev, None)
    blocker, cursor = dev.connect("DIRECT", autocommit=False)
    cursor.execute("INSERT INTO cart_lines SELECT 1, n FROM generate_series(1, 500) n")
    approve(dev, request)
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'DELETE FROM %carts%'"
    until("the statement to wait for the lock", lambda: dev.direct(waiting) == "1")
    blocker.commit()
    blocker.close()
    assert "more rows than were approved" in process.communicate(timeout=60)[1]
    assert dev.direct(COUNTS) == "20|600|0"


def test_fewer_rows_than_were_approved_commit(dev):
    held = dev.hold(DELETE)
    dev.direct("UPDATE carts SET state = 'new' WHERE id <= 4")
    approve(dev, held.id)
    assert (held.end()[0], dev.direct(COUNTS)) == ("DELETE 6", "14|70|6")


def test_an_open_transaction_skips_the_dry_run_and_reports_why(dev):
    connection, cursor = dev.connect(autocommit=False)
    thread = threading.Thread(target=cursor.execute, args=[DELETE], daemon=True)
    thread.start()
    request = next_request(dev, None)
    assert show(dev, request)["impact"]["dry_run"] == {"status": "not_measured", "reason": "the client has an open transaction"}
    approve(dev, request)
    thread.join(30)
    assert cursor.rowcount == 10
    connection.close()


@pytest.mark.parametrize("statement, reason", [
    ("DELETE FROM carts WHERE id = 1 / (id - id)", "failed with SQLSTATE 22012"),
    ("DELETE FROM carts WHERE id = nextval('cart_numbers')", "nextval"),
    ("DELETE FROM customers WHERE id < 5", "violated a constraint"),
])
def test_a_dry_run_that_fails_or_would_have_side_effects_reports_why(dev, statement, reason):
    dev.direct("CREATE SEQUENCE IF NOT EXISTS cart_numbers")
    held = dev.hold(statement)
    assert reason in impact(dev, held)["dry_run"]["reason"]
    assert dev.direct("SELECT is_called FROM cart_numbers") == "f"
    deny(dev, held)


@pytest.mark.parametrize("name, definition, reason", [
    ("serial", "ALTER TABLE {0} ADD n serial", "sequence"),
    ("identity", "ALTER TABLE {0} ADD n int GENERATED ALWAYS AS IDENTITY", "sequence"),
    ("check", "CREATE SEQUENCE {0}_n; ALTER TABLE {0} ADD n int CHECK (setval('{0}_n', 9) > 0)", "sequence"),
    ("domain", "ALTER TABLE {0} ADD n int; CREATE FUNCTION known(int) RETURNS bool LANGUAGE sql AS 'SELECT max(ssn) > $1::text FROM customers';"
               "CREATE DOMAIN guess AS int CHECK (known(VALUE));"
               "CREATE FUNCTION {0}() RETURNS trigger LANGUAGE plpgsql AS $$DECLARE v guess := 1; BEGIN RETURN NULL; END$$;"
               "CREATE TRIGGER t AFTER UPDATE ON {0} FOR EACH ROW EXECUTE FUNCTION {0}()", "cannot analyze"),
    ("plain", "ALTER TABLE {0} ADD n int", None),
])
def test_implicit_code_can_prevent_a_dry_run(dev, name, definition, reason):
    table = f"with_{name}"
    # A write to a table with one row would not be held.
    create(dev, table, f"CREATE TABLE {table} AS SELECT generate_series(1, 5) AS id; {definition.format(table)}")
    held = dev.hold(f"UPDATE {table} SET n = DEFAULT")
    dry_run = impact(dev, held)["dry_run"]
    assert reason in dry_run["reason"] if reason else dry_run["status"] == "measured"
    deny(dev, held)


def test_a_decoy_does_not_hide_that_a_trigger_reads_masked_rows(dev):
    create(dev, "changed", "CREATE TABLE changed (z int);"
           "CREATE FUNCTION sees() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO cart_log SELECT 1 FROM changed WHERE ssn > '2'; RETURN NULL; END$$;"
           "CREATE TRIGGER sees AFTER UPDATE ON customers REFERENCING NEW TABLE AS changed EXECUTE FUNCTION sees()")
    held = dev.hold("UPDATE customers SET loyalty_tier = 'gold'")
    assert "masked for the requester" in impact(dev, held)["dry_run"]["reason"]
    deny(dev, held)


def test_a_dry_run_is_abandoned_when_another_session_holds_a_lock(dev):
    blocker, cursor = dev.connect("DIRECT", autocommit=False)
    cursor.execute("SELECT FROM carts FOR UPDATE")
    held = dev.hold(DELETE)
    blocker.close()
    assert "holds a lock" in impact(dev, held)["dry_run"]["reason"]
    deny(dev, held)


@pytest.mark.parametrize("statement", [
    "ALTER TABLE carts ADD COLUMN note text DEFAULT 'none'",
    "ALTER TABLE carts ADD COLUMN luck float8 DEFAULT random()",
    "ALTER TABLE cart_log ALTER COLUMN cart TYPE bigint",
    "ALTER TABLE carts ALTER COLUMN state SET STATISTICS 50",
    "ALTER TABLE cart_log ADD FOREIGN KEY (cart) REFERENCES carts NOT VALID",
])
def test_the_reported_lock_is_the_one_that_postgresql_takes(dev, statement):
    held = dev.hold(statement)
    table = statement.split()[2]
    lock = next(it for it in impact(dev, held)["locks"] if it["table"] == f"public.{table}")
    deny(dev, held)
    connection, cursor = dev.connect("DIRECT", autocommit=False)
    file = f"SELECT pg_relation_filenode('{table}')"
    before = int(dev.direct(file))
    cursor.execute(f"{statement}; {file}")
    is_rewritten = cursor.fetchone()[0] != before
    cursor.execute(f"SELECT mode FROM pg_locks WHERE pid = pg_backend_pid() AND relation = '{table}'::regclass")
    taken = {mode for mode, in cursor}
    connection.close()
    strongest = next(it for it in ("AccessExclusive", "Exclusive", "ShareRowExclusive", "Share", "ShareUpdateExclusive") if it + "Lock" in taken)
    assert (lock["mode"].title().replace(" ", ""), lock["rewrites"]) == (strongest, is_rewritten)


def test_copying_sensitive_data_needs_approval_by_the_owner_then_by_admins(dev):
    held = dev.hold("INSERT INTO export SELECT ssn FROM customers WHERE id = 1")
    assert "copies customers.ssn (pii.national_id, masked) into export" in dev.writ("approvals", "show", held.id, token="DBA1").stdout
    assert "dba" in refusal(dev, "approvals", "approve", held.id, token="ADMIN")
    approve(dev, held.id, "DBA1")
    assert "admins" in refusal(dev, "approvals", "approve", held.id, token="DBA2")
    assert dev.direct("SELECT count(*) FROM export") == "0"
    approve(dev, held.id, "ADMIN")
    assert held.end()[0] == "INSERT 0 1"


def test_an_agent_sees_the_impact_of_its_proposal(dev):
    agent = Delegation(dev, "remove old carts")
    change = agent.held(DELETE)
    report = show(dev, change["request"])["impact"]
    assert report["dry_run"] == {**MEASURED, "sample": ANY}
    assert change["impact"] == {key: value for key, value in report.items() if not key.startswith("recent_users")}
    agent.call("cancel", handle=change["handle"])
