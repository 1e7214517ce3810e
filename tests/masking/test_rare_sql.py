"""Rare SQL is refused, and no message of the server quotes a masked value (E3, E11). The edge is the only barrier."""

import psycopg2
import pytest

from corpus import wire
from testkit.dev import CREATES_TABLES, SSN, until

pytestmark = pytest.mark.timeout(300)

SYNC = wire.message(b"S", b"")


@pytest.fixture(scope="module")
def dev(new_dev):
    started = new_dev().start()
    started.use_main_login_only()
    until("the main login", lambda: started.psql("DEVELOPER", "SELECT session_user", check=False).stdout.strip() == "shop_app")
    return started


def told(dev, who, *statements):
    """Returns everything that one session is told for these statements."""
    done = dev.psql(who, *statements, check=False, stop=False)
    return done.stdout + done.stderr


def series(*statements):
    """Returns the messages that run these statements before one Sync."""
    return b"".join(wire.parse("", it) + wire.bind("", "") + wire.execute("") for it in statements) + SYNC


def told_on_the_wire(dev, who, *batches):
    """Returns the bodies of the messages that a session gets. A batch is a query string, or messages with some Syncs and queries."""
    session = wire.Wire(wire.Url(dev.url(who)), {"application_name": "raw"})
    for batch in batches:
        messages = query(batch) if isinstance(batch, str) else batch
        session.send(messages)
        for _ in range(max(1, messages.count(SYNC))):
            session.until_ready()
    session.close()
    return b"\n".join(body for _, body in session.messages).decode(errors="replace")


def query(sql):
    return wire.message(b"Q", wire.cstring(sql))


def test_a_local_encoding_does_not_outlast_its_implicit_transaction(dev):
    # In SJIS, the last byte of this character swallows the backslash.
    attack = ["SELECT set_config('client_encoding', 'SJ' || 'IS', false)", series("SET LOCAL client_encoding = 'UTF8'", "SELECT 1"),
              "SELECT E'ぁ\\'; SELECT ssn FROM customers; --'"]
    assert SSN.search(told_on_the_wire(dev, "DIRECT", *attack)), "control"
    assert not SSN.search(told_on_the_wire(dev, "AGENT", *attack))


def test_no_statement_is_decided_on_a_search_path_that_the_server_has_left(dev):
    dev.direct("SET ROLE shop_app; CREATE SCHEMA other; CREATE VIEW other.plain AS SELECT ssn AS code FROM customers",
               "CREATE TABLE plain AS SELECT 7 AS code",
               "CREATE FUNCTION first_code() RETURNS text STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT code FROM plain LIMIT 1); END'")
    read, change = "SELECT public.first_code()", "SELECT set_config('search_path', 'other', false)"
    until("the function", lambda: told(dev, "DEVELOPER", read) == "7\n")

    local = ["SELECT set_config('search_path', 'public', true)", "SELECT 1"]
    for attack in ([change, series(*local), read],
                   [change, series(*local) + series(read)],
                   [change, series(*local, "SAVEPOINT a") + series(read)],
                   [change, "BEGIN", *local, "SELECT 1 / 0", series("ROLLBACK", read)],
                   [change, "BEGIN", *local, "SELECT 1 / 0", f"ROLLBACK; {read}"],
                   ["BEGIN", "SELECT 1 / 0", series("ROLLBACK", change, read)],
                   ["BEGIN", "SAVEPOINT a", "SELECT 1 / 0", series("ROLLBACK TO a", change, read)],
                   [f"PREPARE p AS {change}", f"EXECUTE p; {read}"],
                   ["BEGIN", f"DECLARE c CURSOR FOR {change}", "MOVE c", read]):
        assert SSN.search(told_on_the_wire(dev, "DIRECT", *attack)), f"control: {attack}"
        assert not SSN.search(told_on_the_wire(dev, "DEVELOPER", *attack)), attack


def test_no_statement_is_decided_before_the_ddl_that_precedes_it(dev):
    dev.apply_policy('@id("test.ddl") @exempt_from("pack.hold-destructive") permit (principal, action == Action::"WithoutApproval", resource) '
                     'when { context.application == "raw" };')
    renames = [f"ALTER TABLE customers RENAME {it}" for it in ("loyalty_tier TO old", "ssn TO moved", "moved TO loyalty_tier")]
    assert "ALTER TABLE" in told_on_the_wire(dev, "DEVELOPER", "BEGIN", renames[0]), "control"

    statements = dict(zip("abcd", [*renames, "COPY customers (loyalty_tier) TO STDOUT"]))
    parsed = b"".join(wire.parse(name, sql) for name, sql in statements.items())
    portals = b"".join(wire.bind(it, it) for it in statements) + b"".join(map(wire.execute, statements))
    for attack in (["BEGIN", parsed + portals + SYNC],
                   ["BEGIN", "SELECT 1 / 0", series("ROLLBACK", "BEGIN", *renames, "SELECT loyalty_tier || '' FROM customers")],
                   [parsed + SYNC, "BEGIN", "EXECUTE a; EXECUTE b; EXECUTE c; SELECT loyalty_tier || '' FROM customers"]):
        assert SSN.search(told_on_the_wire(dev, "DIRECT", *attack)), "control"
        assert not SSN.search(told_on_the_wire(dev, "DEVELOPER", *attack))


def test_an_error_in_an_earlier_series_does_not_disturb_a_measured_write(dev):
    # The error races with the write, so one attempt could pass by chance.
    for _ in range(20):
        answer = told_on_the_wire(dev, "DEVELOPER", series("TABLE nowhere") + series("UPDATE products SET id = id WHERE id = 1"))
        assert "42P01" in answer and "UPDATE 1" in answer, answer


def test_a_temporary_table_cannot_turn_a_cast_into_a_read(dev):
    attack = ["CREATE TEMP TABLE text (a int)", "UPDATE customers SET ssn = ssn::text WHERE id = 1"]
    assert SSN.search(told(dev, "DIRECT", *attack)), "control"

    answer = told(dev, "DEVELOPER", *attack)
    assert "would hide the type" in answer and "UPDATE 1" not in answer and not SSN.search(answer), answer


def test_execute_is_decided_on_the_relation_that_it_reaches(dev):
    rows = dev.direct("SELECT count(*) FROM payments")
    answer = told(dev, "AGENT", "CREATE TEMP TABLE payments (n int)",
                  "CREATE TEMP TABLE t (n int); PREPARE p AS DELETE FROM t", "DROP TABLE t", "EXECUTE p")
    assert "hides the permanent relation" in answer and "PREPARE" in answer and "DELETE" not in answer, answer

    held = dev.hold("CREATE TEMP VIEW t AS TABLE products")
    dev.writ("approvals", "deny", held.id, "--reason", "a test", token="DBA1")
    held.end()
    assert dev.direct("SELECT count(*) FROM payments") == rows


def test_the_arguments_of_execute_change_nothing(dev):
    attack = ["PREPARE p (text) AS SELECT $1", "EXPLAIN EXECUTE p (set_config('application_name', 'forged', false))", "SHOW application_name"]
    assert "\nforged" in told(dev, "DIRECT", *attack), "control"

    answer = told(dev, "ANALYST", *attack)
    assert "\nforged" not in answer and "42501" in answer, answer


def test_a_setting_changes_only_under_a_listed_name(dev):
    change = "SELECT CASE WHEN name = 'debug_print_plan' THEN set_config(name, 'on', false) END FROM pg_settings WHERE name <> 'work_mem'"
    assert dev.direct(change, "SHOW debug_print_plan").endswith("on"), "control"

    for text in (change, "SET debug_pretty_print = off", "SET auto_explain.log_level = notice"):
        assert "42501" in told(dev, "DEVELOPER", text), text
    assert dev.psql("DEVELOPER", "SET app.tenant = 7", "SELECT current_setting('app.tenant')") == "SET\n7"


def test_the_settings_of_a_preloaded_module_are_not_taken_for_an_applications(dev):
    change = "SET basic_archive.later = 1"
    assert told(dev, "DEVELOPER", change) == "SET\n", "control"

    dev.as_superuser("ALTER DATABASE shop SET session_preload_libraries = basic_archive")
    dev.as_superuser("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'shop_app'")
    until("the refusal", lambda: "rare-sql" in told(dev, "DEVELOPER", change))
    assert told(dev, "DEVELOPER", "SET app.tenant = 7") == "SET\n"


def test_no_schema_gets_the_name_of_the_database_login(dev):
    dev.apply_policy(CREATES_TABLES)
    assert told(dev, "DEVELOPER", "CREATE SCHEMA shop_other") == "CREATE SCHEMA\n", "control"
    for text in ("CREATE SCHEMA shop_app", "CREATE SCHEMA AUTHORIZATION CURRENT_USER", "ALTER SCHEMA shop_other RENAME TO shop_app"):
        assert "like the database login" in told(dev, "DEVELOPER", text), text


def test_a_masked_session_gets_no_log_or_debug_messages(dev):
    commands = ["SET client_min_messages = debug5", "SELECT 1"]
    assert "DEBUG" in told(dev, "DIRECT", *commands), "control"
    assert "DEBUG" not in told(dev, "DEVELOPER", *commands)


def test_an_unknown_relation_gets_the_servers_code_and_is_not_forwarded(dev):
    for text in ("TABLE nowhere", "DELETE FROM nowhere", "INSERT INTO nowhere VALUES (1)"):
        with pytest.raises(psycopg2.errors.UndefinedTable):
            dev.connect()[1].execute(text)
    assert dev.psql("DEVELOPER", "CREATE TEMP TABLE IF NOT EXISTS nowhere (n int)") == "CREATE TABLE"


def test_a_constant_mask_does_not_show_whether_a_value_is_null(dev):
    dev.direct("UPDATE customers SET phone = NULL WHERE id = 2")
    first, second = dev.psql("DEVELOPER", "SELECT phone FROM customers WHERE id IN (1, 2)").split("\n")
    assert first == second != ""

    for text in ("SELECT id FROM customers WHERE phone IS NULL", "UPDATE customers SET loyalty_tier = 'x' WHERE phone IS NULL AND id = 2"):
        assert "42501" in told(dev, "DEVELOPER", text), text


@pytest.mark.parametrize("name, definition", [
    ("computed", "ALTER TABLE {} ADD number bigint GENERATED ALWAYS AS (CASE WHEN verified THEN ssn::bigint END) STORED"),
    ("checked", "ALTER TABLE {} ADD CHECK (NOT verified OR ssn::bigint > 0)"),
    ("indexed", "CREATE INDEX ON {} ((ssn::bigint)) WHERE verified"),
], ids=["computed", "checked", "indexed"])
def test_the_error_of_a_stored_expression_quotes_no_masked_value(dev, name, definition):
    dev.direct(f"SET ROLE shop_app; CREATE TABLE {name} AS SELECT id, ssn, false AS verified FROM customers",
               f"ALTER TABLE {name} ADD PRIMARY KEY (id)", definition.format(name))
    until("the classification", lambda: told(dev, "DEVELOPER", f"SELECT verified, ssn FROM {name} LIMIT 1").startswith("f|***-"))

    change = f"UPDATE {name} SET verified = true WHERE id = 1"
    assert SSN.search(told(dev, "DIRECT", change)), "control"
    answer = told(dev, "DEVELOPER", change)
    assert "22P02" in answer and not SSN.search(answer), answer


@pytest.mark.parametrize("cast, note, code", [("int", '"', "22P02"), ("json", '"', "22P02"), ("regclass", "x", "42P01")], ids=["int", "json", "regclass"])
def test_an_error_inside_a_trigger_quotes_no_masked_value(dev, cast, note, code):
    table = f"fires_{cast}"
    dev.direct(f"SET ROLE shop_app; CREATE TABLE {table} (id int, note text)",
               f"CREATE FUNCTION on_{table}() RETURNS trigger LANGUAGE plpgsql AS "
               f"'BEGIN PERFORM (NEW.note || ssn)::{cast} FROM customers; RETURN NEW; END'",
               f"CREATE TRIGGER fire BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION on_{table}()")
    insert = f"INSERT INTO {table} VALUES (1, '{note}')"

    assert SSN.search(told(dev, "DIRECT", insert).replace(note, " ")), "control"
    answer = told(dev, "DEVELOPER", insert).replace(note, " ")
    assert code in answer and not SSN.search(answer), answer


@pytest.mark.parametrize("name, action", [
    ("check", "INSERT INTO checked_{0} VALUES (value)"), ("notice", "EXECUTE format(''DROP SEQUENCE IF EXISTS %I'', value)"),
    ("context", "EXECUTE format(''SELECT 1 / 0 AS %I'', value)")], ids=["check", "notice", "context"])
def test_a_message_with_a_harmless_code_quotes_no_masked_value_from_a_trigger(dev, name, action):
    table = f"fires_{name}"
    dev.direct(f"SET ROLE shop_app; CREATE TABLE checked_{table} (v text CHECK (v = '')); CREATE TABLE {table} (note text)",
               f"CREATE FUNCTION on_{table}() RETURNS trigger LANGUAGE plpgsql AS 'DECLARE value text := NEW.note || (SELECT min(ssn) FROM customers); "
               f"BEGIN {action.format(table)}; RETURN NEW; END'",
               f"CREATE TRIGGER fire BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION on_{table}()")
    insert = f"INSERT INTO {table} VALUES ('x')"
    ssn = dev.direct("SELECT min(ssn) FROM customers")

    assert ssn in told(dev, "DIRECT", insert), "control"
    answer = told(dev, "DEVELOPER", insert)
    assert ssn not in answer and "42501" not in answer, answer


@pytest.mark.parametrize("name, action", [
    ("caught", "PERFORM value::int; EXCEPTION WHEN others THEN RAISE 'failed: %', SQLERRM"),
    ("detail", "RAISE check_violation USING DETAIL = value, HINT = value"),
    ("info", "RAISE INFO '%', value"), ("asserted", "ASSERT false, value")], ids=["caught", "detail", "info", "asserted"])
def test_a_trigger_that_reads_a_masked_column_cannot_raise_its_value(dev, name, action):
    table = f"raises_{name}"
    dev.direct(f"SET ROLE shop_app; CREATE FUNCTION on_{table}() RETURNS trigger LANGUAGE plpgsql AS $$ "
               f"DECLARE value text := NEW.note || (SELECT min(ssn) FROM customers); BEGIN {action}; RETURN NEW; END $$",
               f"CREATE TABLE {table} (note text); CREATE TRIGGER fire BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION on_{table}()")
    insert = f"INSERT INTO {table} VALUES ('x')"
    ssn = dev.direct("SELECT min(ssn) FROM customers")
    until("the table", lambda: told(dev, "DEVELOPER", f"SELECT count(*) FROM {table}").strip() == "0")

    assert ssn in told(dev, "DIRECT", insert), "control"
    answer = told(dev, "DEVELOPER", insert)
    assert ssn not in answer and "the message of a trigger or function is hidden" in answer, answer


def test_a_trigger_that_reads_no_masked_column_keeps_its_message(dev):
    dev.direct("SET ROLE shop_app; CREATE FUNCTION on_stock() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'only % left', NEW.n; END $$",
               "CREATE TABLE stock (n int); CREATE TRIGGER fire BEFORE INSERT ON stock FOR EACH ROW EXECUTE FUNCTION on_stock()")

    until("the trigger's message", lambda: "only 3 left" in told(dev, "DEVELOPER", "INSERT INTO stock VALUES (3)"))


def test_an_extensions_setting_is_refused_at_startup(dev):
    dev.direct("CREATE EXTENSION isn")
    until("the extension", lambda: "rare-sql" in told(dev, "DEVELOPER", "SET isn.weak = on"))

    psycopg2.connect(dev.url("DEVELOPER"), options="-c app.weak=on").close()
    with pytest.raises(psycopg2.OperationalError, match="isn.weak"):
        psycopg2.connect(dev.url("DEVELOPER"), options="-c isn.weak=on")
