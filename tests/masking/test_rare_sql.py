"""Rare SQL is refused, and no message of the server quotes a masked value (E3, E11). The edge is the only barrier."""

import psycopg2
import pytest

from testkit.dev import SSN, until

pytestmark = pytest.mark.timeout(300)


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

    held = dev.hold("CREATE TEMP VIEW t AS TABLE payments")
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
