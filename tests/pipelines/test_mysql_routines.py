"""Tags follow data through the stored functions and procedures of MySQL (E12)."""

import re

import pytest

from mysql.engines import NAMES
from testkit.dev import until

from .helpers import POLICY, PipelineShop, has_secret

pytestmark = pytest.mark.timeout(300)

HELPERS = [
    "CREATE FUNCTION pay_of(who int) RETURNS int READS SQL DATA RETURN (SELECT salary FROM staff WHERE id = who)",
    "CREATE PROCEDURE look_up(IN who int, OUT storey int, OUT pay int) SELECT floor, salary INTO storey, pay FROM staff WHERE id = who",
]
NEW_TABLE = "CREATE TABLE {t} (a int, b int)"

# Each body fills the table {t}, and lists the positions of its columns that must be masked.
BODIES = [
    ([1], "DROP TABLE IF EXISTS {t}; CREATE TABLE {t} AS SELECT id, salary * 2 AS b FROM staff"),
    ([], "CREATE TABLE {t} AS SELECT floor, count(salary) AS b FROM staff WHERE salary > 0 GROUP BY floor"),
    ([1], "CREATE TABLE {t} AS SELECT id, pay_of(id) AS b FROM staff"),
    ([0], "DECLARE x, y int; CALL look_up(1, y, x); " + NEW_TABLE + "; INSERT INTO {t} VALUES (x, y)"),
    ([1], "DECLARE x int DEFAULT (SELECT max(salary) FROM staff); DECLARE y int; SET y = x + 1; " + NEW_TABLE + "; INSERT INTO {t} SET a = 1, b = y"),
    ([1], "CREATE TEMPORARY TABLE {t}_tmp (k int, v int); INSERT INTO {t}_tmp SELECT id, salary FROM staff; "
          "CREATE TABLE {t} AS SELECT * FROM {t}_tmp; DROP TEMPORARY TABLE {t}_tmp"),
    ([1], "CREATE TABLE {t} AS SELECT id, floor AS b FROM staff; CREATE TABLE {t}_new AS SELECT id, salary AS b FROM staff; "
          "RENAME TABLE {t} TO {t}_old, {t}_new TO {t}"),
    ([1], "DECLARE k, v, done int DEFAULT 0; DECLARE c CURSOR FOR SELECT id, salary FROM staff; DECLARE CONTINUE HANDLER FOR NOT FOUND SET done = 1; "
          + NEW_TABLE + "; OPEN c; each_row: LOOP IF k > 0 THEN INSERT INTO {t} VALUES (k, v); END IF; FETCH c INTO k, v; "
          "IF done THEN LEAVE each_row; END IF; END LOOP; CLOSE c"),
    ([0], NEW_TABLE + "; FOR r IN (SELECT id, salary FROM staff) DO INSERT INTO {t} VALUES (r.salary, r.id); END FOR"),
    # The server lists these literals without their escapes.
    ([1], "SET @note = 'can''t; \\\\'; -- it's a comment\n CREATE TABLE {t} AS SELECT id, salary AS 'b' FROM staff; SET @note = 'won''t'"),
    ([2], "CREATE TABLE {t} AS SELECT id, 'the ''net'' employees'' pay' AS a, concat('=''', salary, ''' ok') AS b FROM staff"),
    ([1], "CREATE OR REPLACE VIEW {t}_view AS SELECT id, salary AS b FROM staff; CREATE TABLE {t} AS SELECT * FROM {t}_view"),
    ([1], "CREATE TABLE {t} AS SELECT id AS a FROM staff; ALTER TABLE {t} ADD b int; UPDATE {t} SET b = (SELECT max(salary) FROM staff)"),
    ([1], "SET STATEMENT max_statement_time = 60 FOR CREATE TABLE {t} AS SELECT id, salary AS b FROM staff"),
    ([1], "EXECUTE IMMEDIATE 'CREATE TABLE {t} AS SELECT id, concat(salary, '''') AS b FROM staff'"),
    ([1], "DECLARE v, band, n int; (SELECT salary FROM staff LIMIT 1) INTO v; IF v > 5 THEN SET band = 2; END IF; SET n = 1; "
          + NEW_TABLE + "; INSERT INTO {t} VALUES (n, band)"),
]


@pytest.fixture(scope="module")
def shop(dev):
    shop = PipelineShop(dev, "mysql")
    dev.apply_policy(POLICY + '@id("calls") permit (principal == Service::"etl", action in [Action::"Call", Action::"RunOpaque"], resource);')
    define(shop, *HELPERS)
    until("the rule", lambda: not shop.pipeline().run("CALL look_up(1, @a, @b)").error)
    yield shop
    shop.close()


def define(shop, *statements):
    """Runs `statements` on a direct connection, and waits until the edge has read what they define."""
    shop.direct(*statements)
    shop.create_table(1)
    shop.create_table(1)


def test_a_table_that_a_procedure_builds_is_masked(shop):
    # With the name or the columns of another, a table would count as its copy, and be masked even without the trace.
    cases = [(f"{next(NAMES)}_made", expected, re.sub(r"\b[ab]\b", r"{t}_\g<0>", body)) for expected, body in BODIES]
    define(shop, *(f"CREATE PROCEDURE fill_{table}() BEGIN {body.format(t=table)}; END" for table, _, body in cases))

    wrong = []
    for table, expected, body in cases:
        shop.run_pipeline(f"CALL fill_{table}()")
        masked = shop.masked_columns(table)
        if masked != expected:
            wrong.append(f"{body}: masked {masked}, expected {expected}")
    assert not wrong, "\n".join(wrong)


def test_results_and_output_arguments_keep_their_tags(shop):
    shop.run_pipeline("CALL look_up(1, @storey, @pay)", "CREATE TABLE looked_up AS SELECT @storey AS a, @pay AS b, shop.pay_of(2) AS c")
    assert shop.masked_columns("looked_up") == [1, 2]

    shop.direct("CREATE TABLE unseen AS SELECT 1 AS a, pay_of(2) AS c")
    assert has_secret(shop.analyst_reads("SELECT * FROM unseen")), "control"


def test_a_compound_statement_and_deep_nesting_are_refused(shop):
    block = "BEGIN NOT ATOMIC DECLARE v int DEFAULT pay_of(1); CREATE TABLE blocked AS SELECT 1 AS one, v AS two; END"
    assert shop.pipeline().run(block).error.startswith("1235")

    assert shop.pipeline().run("WITH a AS (SELECT 1) " * 190_000 + "SELECT @v := salary FROM staff").error
    shop.run_pipeline("SELECT 1")


def test_a_routine_that_fills_an_existing_column_is_held(shop):
    define(shop, "CREATE TABLE board (id int, n int)",
           "CREATE FUNCTION publish(who int, value int) RETURNS int BEGIN INSERT INTO board VALUES (who, value); RETURN 1; END",
           "CREATE PROCEDURE refill() BEGIN DELETE FROM board; INSERT INTO board SELECT id, salary FROM staff; END",
           "CREATE VIEW ranking AS SELECT id, n FROM board",
           "CREATE PROCEDURE rank_all() INSERT INTO ranking SELECT id, salary FROM staff",
           "CREATE PROCEDURE nightly() IF 1 > 0 THEN CALL refill; END IF")

    for call in "SELECT publish(id, salary) FROM staff", "SELECT id FROM staff WHERE publish(id, salary)", "CALL refill()", "CALL shop.nightly", "CALL rank_all()":
        error = shop.pipeline().run(call).error
        assert "staff.salary" in error and "board.n" in error, (call, error)
        shop.dev.writ("approvals", "deny", re.search(r"apr-\w+", error)[0], "--reason", "only a test", token="DBA1")

    shop.run_pipeline("SELECT publish(id, floor) FROM staff")
    assert shop.masked_columns("board") == []
