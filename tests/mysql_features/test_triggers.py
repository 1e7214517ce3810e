"""Triggers are trusted, and the columns that they fill inherit the tags of their sources (E9, E12)."""

import pytest

from mysql.servers import apply_policy, connect, direct
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)

# Every salary, and everything that is computed from one, starts with these digits.
SECRET = "7000"
# Each leaves something about the salaries in @kept.
KEEPING_BODIES = [
    "DO @kept := (SELECT max(salary) FROM staff)",
    "DELETE FROM history WHERE a < 0 OR (@kept := (SELECT max(salary) FROM staff)) IS NULL",
    "SELECT count(*) INTO @kept FROM staff WHERE salary > 700010",
    "IF (SELECT max(salary) FROM staff) > 700010 THEN SET @other = 0, @kept = 1; END IF",
    "SET NEW.a = add_keeper()",
]
SCHEMA = [
    "CREATE TABLE staff (id int PRIMARY KEY, floor int, salary int, f1 int, updated_at datetime)",
    "INSERT INTO staff VALUES " + ", ".join(f"({number}, 1, {700_000 + number}, 0, NULL)" for number in range(1, 21)),
    *(f"CREATE TABLE {name} (a int, b int)" for name in ("history", "second", "called", "viewed", "keeper")),
    "CREATE VIEW entries AS SELECT a, b FROM viewed",
    "CREATE PROCEDURE keep(who int, amount int) INSERT INTO called VALUES (who, amount)",
    "CREATE TRIGGER touch BEFORE UPDATE ON staff FOR EACH ROW SET NEW.updated_at = now(), NEW.f1 = OLD.salary + 1, NEW.floor = NEW.floor + 0",
    """CREATE TRIGGER remember AFTER UPDATE ON staff FOR EACH ROW BEGIN
         IF NEW.salary > 0 THEN INSERT INTO history VALUES (NEW.id, OLD.salary); END IF;
       END""",
    "CREATE TRIGGER pass_on AFTER INSERT ON history FOR EACH ROW INSERT INTO second SET a = NEW.a, b = NEW.b",
    "CREATE TRIGGER calls AFTER DELETE ON staff FOR EACH ROW BEGIN CALL keep(OLD.id, OLD.salary); INSERT INTO entries VALUES (OLD.id, OLD.salary); END",
    "CREATE TRIGGER keeps AFTER INSERT ON keeper FOR EACH ROW SET @kept = (SELECT max(salary) FROM staff)",
    "CREATE TABLE desks (id int PRIMARY KEY, n int)",
    "INSERT INTO desks VALUES (1, 0)",
    "CREATE TRIGGER counts AFTER UPDATE ON desks FOR EACH ROW BEGIN CALL keep(NEW.id + 100, 0); UPDATE entries SET a = 0 WHERE a < 0; END",
    "CREATE FUNCTION add_keeper() RETURNS int MODIFIES SQL DATA BEGIN INSERT INTO keeper VALUES (0, 0); RETURN 1; END",
    *(f"CREATE TABLE keeper{number} (a int)" for number in range(len(KEEPING_BODIES))),
    *(f"CREATE TRIGGER keeps{number} BEFORE INSERT ON keeper{number} FOR EACH ROW {body}" for number, body in enumerate(KEEPING_BODIES)),
    "CREATE TRIGGER signs BEFORE INSERT ON staff FOR EACH ROW SET NEW.floor = coalesce(@floor, 0), NEW.f1 = NEW.salary",
]


@pytest.fixture(scope="module")
def dev(server):
    return server.serve_with_accounts(SCHEMA, "app.staff.salary")


def test_a_trigger_needs_no_rule_and_its_copies_are_masked(dev):
    with connect(dev) as dana:
        assert dana.query("UPDATE staff SET floor = 2 WHERE id = 1").ok().changed_rows == 1
        direct(dev, "DELETE FROM staff WHERE id = 2")

        for table in "history", "second", "called", "viewed":
            [(key, value)] = dana.rows(f"SELECT * FROM {table}")
            assert key in "12" and SECRET not in str(value), table
            assert SECRET in direct(dev, f"SELECT b FROM {table}")[0][0], "control"

        [(floor, copy, updated_at)] = dana.rows("SELECT floor, f1, updated_at FROM staff WHERE id = 1")
        assert floor == "2" and SECRET not in copy
        assert [(updated_at,)] == direct(dev, "SELECT updated_at FROM staff WHERE id = 1")

    assert "filled from app.staff." in dev.writ("databases", "classify", "app", "app.history.b", token="ADMIN").stdout


def test_a_copy_keeps_its_tag_after_the_trigger_is_dropped(dev):
    direct(dev, "DROP TRIGGER pass_on", "CREATE TABLE later (id int)")
    with connect(dev) as dana:
        until("the new catalog", lambda: not dana.query("SELECT * FROM later").error)
        assert SECRET not in str(dana.rows("SELECT * FROM second"))


def test_every_way_into_a_variable_is_recognized(dev):
    for number, body in enumerate(KEEPING_BODIES):
        with connect(dev, "ADMIN") as admin, connect(dev) as dana:
            admin.rows(f"INSERT INTO keeper{number} VALUES (1)")
            assert admin.value("SELECT @kept"), f"control: {body}"
            assert f"app.keeps{number}" in str(dana.query(f"INSERT INTO keeper{number} VALUES (1)").error), body

    with connect(dev) as dana:
        dana.rows("INSERT INTO staff (id) VALUES (99)")


def test_a_trigger_that_leaves_a_masked_value_in_the_session_needs_a_rule(dev):
    insert = "INSERT INTO keeper VALUES (1, 1)"
    with connect(dev, "ADMIN") as admin:
        admin.rows(insert)
        assert SECRET in admin.value("SELECT @kept"), "control"

    with connect(dev) as dana:
        assert "app.keeps" in str(dana.query(insert).error) and dana.value("SELECT @kept") is None

    apply_policy(dev, '@id("keeps") permit (principal, action == Action::"Call", resource == Function::"app/app/keeps");')
    with connect(dev) as dana:
        dana.rows(insert)


def test_a_trigger_that_uses_a_procedure_or_a_view_holds_no_write(dev):
    for who in "ADMIN", "DEVELOPER":
        with connect(dev, who) as session:
            assert session.query("UPDATE desks SET n = n + 1 WHERE id = 1").ok().changed_rows == 1
    assert direct(dev, "DELETE FROM called WHERE a = 101", "SELECT row_count()") == [("2",)]
