"""A new column that is filled from a sensitive one is masked, and no other column is (E12)."""

import pytest

from mysql.engines import NAMES
from testkit.dev import until

from .helpers import TAG, PipelineShop, flow_events, has_secret

pytestmark = pytest.mark.timeout(300)

# Each case fills the table {t}, and lists the positions of its columns that must be masked. {u} is another free name.
BOTH = [
    ([1], "CREATE TABLE {t} AS SELECT id, salary AS a FROM staff"),
    ([1, 2], "CREATE TABLE {t} AS SELECT id, salary * 12 a, CASE WHEN salary > 700020 THEN 1 ELSE 2 END b, floor + 1 c FROM staff"),
    ([2], "CREATE TABLE {t} AS SELECT floor + 1 AS a, count(salary) AS b, max(salary) AS c FROM staff GROUP BY floor"),
    ([], "CREATE TABLE {t} AS SELECT s.id, row_number() OVER (ORDER BY s.salary) AS a FROM staff s JOIN staff o ON o.salary = s.salary "
         "WHERE s.salary > 0 AND EXISTS (SELECT salary FROM staff) ORDER BY s.salary"),
    ([1], "CREATE TABLE {t} AS SELECT * FROM pay_view"),
    ([0], "CREATE TABLE {t} AS WITH c (a, b) AS (SELECT id, salary FROM staff), d AS (SELECT b AS e, a AS f FROM c) SELECT d.* FROM d"),
    ([1], "CREATE TABLE {t} AS SELECT id, floor + 1 AS a FROM staff UNION ALL SELECT floor, salary FROM staff"),
    ([1], "CREATE TABLE {t} AS SELECT id, (SELECT max(o.salary) FROM staff o WHERE o.floor = s.floor) AS a FROM staff s"),
    ([1], "CREATE TABLE {t} AS SELECT x.i, x.a FROM (SELECT id AS i, coalesce(salary, 0) AS a FROM staff) AS x"),
    ([1, 2], "CREATE TABLE {t} AS WITH RECURSIVE r (n, a, b) AS (SELECT 1, 1, salary FROM staff WHERE id = 1 "
             "UNION ALL SELECT n + 1, b, a FROM r WHERE n < 4) SELECT * FROM r"),
    ([1], "CREATE TEMPORARY TABLE {u} AS SELECT id, salary AS a FROM staff", "CREATE TABLE {t} AS SELECT * FROM {u}"),
    ([0], "CREATE TEMPORARY TABLE {u} (a int, b int)", "INSERT INTO {u} SELECT id, salary FROM staff", "CREATE TABLE {t} AS SELECT b, a FROM {u}"),
    ([1], "CREATE TABLE {u} AS SELECT id, salary AS a FROM staff", "ALTER TABLE {u} RENAME COLUMN a TO b", "ALTER TABLE {u} RENAME TO {t}"),
    ([1], "CREATE TABLE {u} AS SELECT id, salary AS a FROM staff", "CREATE TABLE {t} (LIKE {u})", "INSERT INTO {t} SELECT * FROM {u}"),
    ([1], "CREATE TEMPORARY TABLE {u} (i int, a int, b int GENERATED ALWAYS AS (a * 2) STORED)", "INSERT INTO {u} (i, a) SELECT id, salary FROM staff",
     "CREATE TABLE {t} AS SELECT i, b FROM {u}"),
]
POSTGRESQL = [
    ([1], "SELECT set_config('search_path', 'public, s' || max(salary), false) FROM staff",
     "CREATE TABLE {t} AS SELECT 1 AS a, right(setting, 6)::int AS b FROM pg_settings WHERE name = 'search_path'"),
    ([1], "BEGIN", "CREATE TABLE {u} (k int PRIMARY KEY)", "CREATE TABLE {t} (a int, b int REFERENCES {u} ON UPDATE CASCADE)",
     "INSERT INTO {u} VALUES (1)", "INSERT INTO {t} VALUES (1, 1)", "UPDATE {u} SET k = (SELECT max(salary) FROM staff) WHERE k = 1", "COMMIT"),
    ([1], "CREATE TABLE {t} AS SELECT id, CASE WHEN id > 0 THEN salary END FROM staff"),
    ([1], "CREATE TABLE {t} AS SELECT id, (s.to_jsonb ->> 'salary')::int AS a FROM staff s"),
    ([1], "CREATE TABLE {u} AS SELECT id, salary AS a FROM staff", "ALTER TABLE {u} ADD b int GENERATED ALWAYS AS (a * 2) STORED",
     "ALTER TABLE {u} ALTER b DROP EXPRESSION", "CREATE TABLE {t} AS SELECT id, b FROM {u}"),
    ([1], "CREATE TEMP TABLE {u} AS SELECT id, salary AS a FROM staff", "BEGIN", "DROP TABLE {u}", "CREATE TEMP TABLE {u} (z int)", "ROLLBACK",
     "CREATE TABLE {t} AS SELECT * FROM {u}"),
    ([1], "CREATE TABLE {u} (i int, a int, b int GENERATED ALWAYS AS (a * 2) STORED)", "CREATE TEMP TABLE {u}_like (LIKE {u} INCLUDING ALL)",
     "INSERT INTO {u}_like (i, a) SELECT id, salary FROM staff", "CREATE TABLE {t} AS SELECT i, b FROM {u}_like"),
    ([1], "SELECT id, salary + 1 INTO {t} FROM staff"),
    ([1], "CREATE MATERIALIZED VIEW {t} (a, b) AS SELECT id, salary FROM staff"),
    ([1], "BEGIN", "CREATE TABLE {t} (a int, b int)", "INSERT INTO {t} SELECT id, salary FROM staff", "COMMIT"),
    ([2], "BEGIN", "CREATE TABLE {t} (a int PRIMARY KEY, b int, c int)", "INSERT INTO {t} VALUES (1, 1, 1)",
     "UPDATE {t} SET (b, c) = (SELECT floor, salary FROM staff WHERE id = a)", "COMMIT"),
    ([1, 2], "BEGIN", "CREATE TABLE {t} (a int PRIMARY KEY, b int, c int)", "INSERT INTO {t} VALUES (1, 1, 1)",
     "INSERT INTO {t} (a, b) SELECT id, salary FROM staff ON CONFLICT (a) DO UPDATE SET c = excluded.b", "COMMIT"),
    ([1], "BEGIN", "CREATE TABLE {t} (a int, b int)",
     "MERGE INTO {t} USING staff s ON a = s.id AND s.salary > 0 WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.salary)", "COMMIT"),
    ([1], "CREATE TABLE {t} AS SELECT id FROM staff", "BEGIN", "ALTER TABLE {t} ADD a int",
     "WITH w AS (UPDATE staff SET floor = floor RETURNING id, salary) UPDATE {t} SET a = w.salary FROM w WHERE w.id = {t}.id", "COMMIT"),
    ([1], "CREATE TABLE {t} AS SELECT id, (to_jsonb(s) ->> 'salary')::int AS a FROM staff s"),
    ([1], "CREATE TABLE {t} AS SELECT id, n AS a FROM staff, unnest(ARRAY[salary]) AS n"),
    ([2], "CREATE TABLE {t} (a, b, c, d) AS SELECT * FROM staff JOIN (SELECT 1 AS d, 1 AS id) x USING (id)"),
    ([0, 1], "PREPARE {u} AS SELECT id, salary AS a FROM staff", "CREATE TABLE {t} AS EXECUTE {u}"),
    ([1], "BEGIN", "CREATE TABLE {t} (a int, b int)", "PREPARE {u} AS INSERT INTO {t} SELECT id, salary FROM staff", "EXECUTE {u}", "COMMIT"),
    ([1], "CREATE TABLE {t} AS SELECT id, floor AS a FROM staff", "CREATE TABLE {u} AS SELECT id, salary AS a FROM staff",
     "BEGIN", "DROP TABLE {t}", "ALTER TABLE {u} RENAME TO {t}", "COMMIT"),
]
MYSQL = [
    ([1], "SELECT last_insert_id(max(salary)) FROM staff", "CREATE TABLE {t} AS SELECT 1 AS a, @@identity AS b"),
    ([1, 2], "CREATE TEMPORARY TABLE {u} (a int, b int, c int)", "INSERT INTO {u} VALUES (1, (SELECT max(salary) FROM staff), b)",
     "CREATE TABLE {t} AS SELECT * FROM {u}"),
    ([1], "CREATE TABLE {t} AS SELECT id, salary + 0 AS ` b` FROM staff"),
    ([1], "SELECT last_insert_id(max(salary)) FROM staff", "CREATE TABLE {t} AS SELECT 1 AS a, last_insert_id() AS b"),
    ([1], "CREATE TABLE {u} AS SELECT id, salary AS a FROM staff", "ALTER TABLE {u} ADD b int AS (a * 2) STORED", "ALTER TABLE {u} MODIFY b int",
     "CREATE TABLE {t} AS SELECT id, b FROM {u}"),
    ([1], "CREATE TEMPORARY TABLE {u} (a int PRIMARY KEY, b int)", "INSERT INTO {u} VALUES (1, 1)",
     "INSERT INTO {u} (SELECT id, 1 FROM staff) ON DUPLICATE KEY UPDATE b = salary", "CREATE TABLE {t} AS SELECT * FROM {u}"),
    ([1], "CREATE TABLE {t} (a int, b int) SELECT id AS a, salary AS b FROM staff"),
    ([1], "SELECT max(id), max(salary) INTO @a, @B FROM staff", "SET @c = @b + 1", "CREATE TABLE {t} AS SELECT @a AS a, @c AS b"),
    ([1, 2], "CREATE TABLE {t} AS SELECT floor, MAX( `salary` ), min(salary)  + 1, count(*) FROM staff GROUP BY floor"),
    ([1], "CREATE TEMPORARY TABLE {u} (a int PRIMARY KEY, b int, c int)", "INSERT INTO {u} VALUES (1, 1, 1)",
     "INSERT INTO {u} (a, c) SELECT id, salary FROM staff ON DUPLICATE KEY UPDATE b = VALUES(c)", "CREATE TABLE {t} AS SELECT a, b FROM {u}"),
    ([1], "CREATE TEMPORARY TABLE {u} AS SELECT id AS a, floor AS b FROM staff", "UPDATE {u} u JOIN staff s ON s.id = a SET u.b = salary",
     "CREATE TABLE {t} AS SELECT * FROM {u}"),
    ([1], "CREATE TABLE {t} AS SELECT id, floor AS a FROM staff", "CREATE TABLE {u} AS SELECT id, salary AS a FROM staff",
     "RENAME TABLE {t} TO {u}_old, {u} TO {t}"),
    ([0], "CREATE TABLE {t} AS SELECT salary AS a, id AS b FROM staff", "ALTER TABLE {t} CHANGE a c int"),
]


def test_exactly_the_copied_columns_are_masked(shop):
    wrong = []
    for expected, *statements in BOTH + (MYSQL if shop.is_mysql else POSTGRESQL):
        names = {"t": next(NAMES), "u": next(NAMES)}
        shop.run_pipeline(*(statement.format(**names) for statement in statements))
        masked = shop.masked_columns(names["t"])
        if masked != expected:
            wrong.append(f"{statements}: masked {masked}, expected {expected}")
    assert not wrong, "\n".join(wrong)


def test_a_copy_of_salaries_is_masked_and_a_repeated_run_adds_no_event(shop):
    run = ["DROP TABLE IF EXISTS scores", "CREATE TABLE scores AS SELECT id, salary * 2 AS weight FROM staff"]
    shop.run_pipeline(*run)
    assert not has_secret(shop.analyst_reads("SELECT * FROM scores"))
    until("the listed tag", lambda: shop.tag_of("scores.weight") == TAG, interval=0.2)

    events = flow_events(shop.dev)
    shop.run_pipeline(*run)
    assert flow_events(shop.dev) == events and "flows_recorded" in events

    # The control: the classifier does not recognize such a column by itself.
    shop.direct("CREATE TABLE direct_scores AS SELECT id, salary * 2 AS weight FROM staff")
    assert has_secret(shop.analyst_reads("SELECT * FROM direct_scores"))


def test_a_column_that_alter_type_renames_keeps_its_tag(dev):
    shop = PipelineShop(dev, "postgresql")
    shop.run_pipeline("CREATE TABLE typed AS SELECT id, salary AS a FROM staff", "ALTER TYPE typed RENAME ATTRIBUTE a TO b")
    assert shop.masked_columns("typed") == [1]


def test_a_dba_can_unmask_a_copy_and_undo_that(shop):
    shop.run_pipeline("CREATE TABLE bands AS SELECT id, salary AS band FROM staff")
    classify = ["databases", "classify", shop.database, f"{shop.schema}.bands.band"]
    is_readable = lambda: has_secret(shop.analyst_reads("SELECT * FROM bands"))
    until("the column", lambda: shop.tag_of("bands.band") == TAG, interval=0.2)

    shop.dev.writ(*classify, "--harmless", token="ADMIN")
    until("the real values", is_readable)
    shop.run_pipeline("INSERT INTO bands SELECT id, salary FROM staff")

    shop.dev.writ(*classify, "--reset", token="ADMIN")
    until("the mask", lambda: not is_readable())
