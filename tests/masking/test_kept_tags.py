"""A column keeps its tag after the cause of the tag has gone, because it still has the data (E3)."""

import json

import psycopg
import pytest

from masking.test_right_answers import outcome
from testkit.dev import until

pytestmark = pytest.mark.timeout(240)

SALARY = "50001"
SCHEMA = """
    CREATE TABLE staff (id int PRIMARY KEY, salary int, floor int);
    CREATE TABLE history (id int, n int, m int);
    CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO history VALUES (NEW.id, NEW.salary, NEW.floor); RETURN NEW; END';
    CREATE TRIGGER keep AFTER INSERT ON staff FOR EACH ROW EXECUTE FUNCTION keep();
    INSERT INTO staff SELECT n, 50000 + n, 3 FROM generate_series(1, 200) n"""


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    dev.direct(SCHEMA)
    until("the copy's mask", lambda: outcome(dev, "SELECT n, m FROM history WHERE id = 1") == "|3", interval=0.2)
    return dev


def classification(dev, column):
    rows = json.loads(dev.writ("databases", "classify", "shop", "--all", "--json", token="ADMIN").stdout)
    return next((row["holds"] for row in rows if row["column"] == column), None)


def test_a_copy_stays_masked_in_the_transaction_that_drops_its_trigger(dev):
    dev.writ("environments", "add", "prod", "--protected", "false", token="ADMIN")
    until("the main login", lambda: outcome(dev, "SELECT current_user", "DEVELOPER") == "shop_app")

    with psycopg.connect(dev.url("DEVELOPER")) as developer:
        developer.execute("DROP TRIGGER keep ON staff")
        assert developer.execute("SELECT n, m FROM history WHERE id = 1").fetchall() == [(0, 3)]
        developer.rollback()


def test_tags_outlast_a_dropped_trigger_a_rename_and_a_restart(dev):
    dev.direct("DROP TRIGGER keep ON staff; ALTER TABLE staff RENAME salary TO n; CREATE TABLE unrelated AS TABLE history")
    reads = [f"SELECT n FROM {table} WHERE id = 1" for table in ("history", "staff", "unrelated")]

    # `unrelated` is the control: the classifier does not recognize these values.
    until("the report", lambda: classification(dev, "public.unrelated.n") == "harmless", interval=0.3)
    assert [outcome(dev, sql) for sql in reads] == ["", "", SALARY]

    dev.stop()
    dev.start()
    dev.direct("CREATE TABLE later AS SELECT 1 AS id")
    until("the next report", lambda: classification(dev, "public.later.id") == "harmless", interval=0.3)
    assert [outcome(dev, sql) for sql in reads] == ["", "", SALARY]

    dev.direct("TRUNCATE staff; ALTER TABLE staff DROP floor")
    until("the empty table's report", lambda: classification(dev, "public.staff.floor") is None, interval=0.3)
    dev.direct("INSERT INTO staff SELECT id, n FROM history; CREATE TABLE reloaded AS SELECT 1 AS id")
    until("the next report", lambda: classification(dev, "public.reloaded.id") == "harmless", interval=0.3)
    assert outcome(dev, reads[1]) == ""

    dev.writ("databases", "classify", "shop", "public.history.n", "--harmless", token="ADMIN")
    until("the override", lambda: outcome(dev, reads[0]) == SALARY)


def test_tags_outlast_changes_that_no_edge_has_seen(new_dev):
    dev = new_dev().start("--separate")
    dev.direct(SCHEMA + """; CREATE TABLE bonuses AS SELECT id, salary, floor FROM staff; CREATE TABLE interns AS SELECT id, 900 AS salary FROM staff;
        CREATE TABLE leavers AS SELECT id, salary, floor AS desk FROM staff""")
    dev.writ("databases", "classify", "shop", "public.leavers.planned", "--set", "pii.name", "--ahead", token="ADMIN")
    until("the report", lambda: classification(dev, "public.bonuses.salary") not in (None, "harmless"), interval=0.3)

    dev.kill("EDGE")
    dev.direct("""
        DROP TRIGGER keep ON staff; ALTER TABLE staff RENAME salary TO n; ALTER TABLE staff ADD fresh int DEFAULT 7;
        ALTER TABLE bonuses RENAME TO extras; ALTER TABLE extras RENAME salary TO n; CREATE TABLE unrelated AS SELECT id, n FROM history;
        ALTER TABLE interns RENAME salary TO n; ALTER TABLE interns ADD fresh int;
        ALTER TABLE leavers DROP salary, ADD shift text; UPDATE leavers SET shift = (ARRAY['early', 'late'])[id % 2 + 1]""")
    dev.bring_back("edge")

    # `unrelated` is the control: the classifier does not recognize these values.
    until("the next report", lambda: classification(dev, "public.unrelated.n") == "harmless", interval=0.3)
    reads = [f"SELECT n FROM {table} WHERE id = 1" for table in ("history", "staff", "extras", "interns", "unrelated")]
    assert [outcome(dev, sql) for sql in reads] == ["", "", "", "", SALARY]
    assert outcome(dev, "SELECT shift FROM leavers WHERE id = 1") == "late"
    assert outcome(dev, "SELECT m, s.floor, fresh, e.floor FROM history JOIN staff s USING (id) JOIN extras e USING (id) WHERE id = 1") == "3|3|7|3"


MIGRATIONS = {
    "swapped": "CREATE TABLE copy AS TABLE {0}; DROP TABLE {0}; ALTER TABLE copy RENAME TO {0}",
    "retyped": "ALTER TABLE {0} ADD wide bigint; UPDATE {0} SET wide = n; ALTER TABLE {0} DROP n; ALTER TABLE {0} RENAME wide TO n",
    "rotated_2026": "ALTER TABLE rotated RENAME TO {0}; CREATE TABLE rotated (LIKE {0})",
    "detached": "ALTER TABLE whole DETACH PARTITION {0}",
}


@pytest.mark.parametrize("is_edge_down", [False, True])
def test_tags_outlast_swaps_rotations_and_detached_partitions(new_dev, is_edge_down):
    dev = new_dev().start("--separate")
    dev.direct("CREATE TABLE whole (id int, n int) PARTITION BY RANGE (id); CREATE TABLE detached PARTITION OF whole DEFAULT",
               "INSERT INTO whole SELECT n, 50000 + n FROM generate_series(1, 200) n",
               *[f"CREATE TABLE {table} AS TABLE whole" for table in ("swapped (id, salary)", "retyped (id, salary)", "rotated", "control")])
    until("the report", lambda: classification(dev, "public.control.n") == "harmless", interval=0.3)

    # A manual tag stays with its name, so the tables that keep their names get their tags from a former one.
    for table in "whole", "rotated":
        dev.writ("databases", "classify", "shop", f"public.{table}.n", "--set", "pii.name", token="ADMIN")
    dev.direct(*[f"ALTER TABLE {table} RENAME salary TO n" for table in ("swapped", "retyped")])
    until("the rename", lambda: classification(dev, "public.retyped.n") is not None, interval=0.3)
    until("the mask", lambda: outcome(dev, "SELECT n FROM rotated WHERE id = 1") == "")

    if is_edge_down:
        dev.kill("EDGE")
    dev.direct(*[sql.format(table) for table, sql in MIGRATIONS.items()], "CREATE TABLE later AS SELECT 1 AS id")
    if is_edge_down:
        dev.bring_back("edge")

    until("the next report", lambda: classification(dev, "public.later.id") == "harmless", interval=0.3)
    found = {table: outcome(dev, f"SELECT id, n FROM {table} WHERE id = 1") for table in [*MIGRATIONS, "control"]}
    assert found == {**dict.fromkeys(MIGRATIONS, "1|"), "control": f"1|{SALARY}"}


def test_a_tag_outlasts_a_swap_in_several_steps(dev):
    dev.direct("CREATE TABLE roster AS SELECT n AS id, 50000 + n AS salary FROM generate_series(1, 200) n")
    until("the report", lambda: classification(dev, "public.roster.salary") not in (None, "harmless"), interval=0.3)

    for sql, column, is_reported in [
        ("ALTER TABLE roster RENAME salary TO n", "roster.n", True),
        ("CREATE TABLE draft AS SELECT *, 1 AS version FROM roster; CREATE TABLE spare AS TABLE draft", "spare.n", True),
        ("DROP TABLE roster", "roster.n", False),
        ("ALTER TABLE draft RENAME TO roster", "draft.n", False),
    ]:
        dev.direct(sql)
        until(sql, lambda: (classification(dev, f"public.{column}") is not None) == is_reported, interval=0.3)

    # `spare` is the control: it has the same values, but has not taken the name.
    until("the control", lambda: outcome(dev, "SELECT n FROM spare WHERE id = 1") == SALARY)
    assert outcome(dev, "SELECT id, n FROM roster WHERE id = 1") == "1|"

    dev.direct("ALTER TABLE roster ADD wide bigint; UPDATE roster SET wide = n")
    until("the copy", lambda: classification(dev, "public.roster.wide") == "harmless", interval=0.3)
    dev.direct("ALTER TABLE roster RENAME n TO n_old; ALTER TABLE roster RENAME wide TO n")
    until("the swap", lambda: classification(dev, "public.roster.n_old") is not None, interval=0.3)
    assert outcome(dev, "SELECT id, n, n_old FROM roster WHERE id = 1") == "1||"


def test_a_tag_outlasts_a_rename_while_its_table_is_empty(dev):
    fill = "INSERT INTO crew SELECT n, 50000 + n FROM generate_series(1, 200) n"
    dev.direct(f"CREATE TABLE crew (id int, salary int, floor int); {fill}")
    until("the report", lambda: classification(dev, "public.crew.salary") not in (None, "harmless"), interval=0.3)

    dev.direct("TRUNCATE crew; ALTER TABLE crew DROP floor")
    until("the empty table", lambda: classification(dev, "public.crew.floor") is None, interval=0.3)
    dev.direct("ALTER TABLE crew RENAME salary TO n")
    until("the rename", lambda: classification(dev, "public.crew.n") is not None, interval=0.3)
    dev.direct(fill)
    assert outcome(dev, "SELECT id, n FROM crew WHERE id = 1") == "1|"

    # The control: the classifier does not recognize these values under that name.
    dev.direct("CREATE TABLE strangers AS SELECT n AS id, 50000 + n AS n FROM generate_series(1, 200) n")
    until("the control", lambda: outcome(dev, "SELECT n FROM strangers WHERE id = 1") == SALARY)


def test_the_first_rows_correct_a_guess_about_an_empty_table(dev):
    dev.direct("CREATE TABLE jobs (mobile text); CREATE TABLE drafts (mobile text); CREATE TABLE devices AS SELECT id, phone AS mobile FROM customers")
    until("the guess", lambda: classification(dev, "public.drafts.mobile") == "pii.phone", interval=0.3)
    dev.stop()
    dev.start()
    until("the edge", lambda: outcome(dev, "SELECT id FROM devices WHERE id = 1") == "1")
    dev.direct("ALTER TABLE drafts RENAME TO tasks; ALTER TABLE devices DROP mobile, ADD mobile boolean DEFAULT false")
    until("the name's new column", lambda: classification(dev, "public.devices.mobile") == "harmless", interval=0.3)
    until("the rename", lambda: classification(dev, "public.tasks.mobile") == "pii.phone", interval=0.3)

    for table in "jobs", "tasks":
        dev.direct(f"INSERT INTO {table} SELECT (ARRAY['android', 'tablet', 'none'])[n % 3 + 1] FROM generate_series(1, 200) n")
        until(table, lambda: classification(dev, f"public.{table}.mobile") == "harmless", 90, 0.3)


def test_a_rebuilt_table_keeps_the_harmless_keys_of_its_documents(dev):
    dev.direct("CREATE TABLE scores AS SELECT id, jsonb_build_object('risk', id % 9, 'email', email, 'ssn', ssn) AS body FROM customers")
    until("the key", lambda: outcome(dev, "SELECT body->>'risk' FROM scores WHERE id = 1") == "1", interval=0.3)

    dev.direct("CREATE TABLE clean AS SELECT id, body - 'ssn' AS body, 1 AS version FROM scores; DROP TABLE scores; ALTER TABLE clean RENAME TO scores")
    until("the report", lambda: classification(dev, "public.scores.version") == "harmless", interval=0.3)
    until("the key", lambda: outcome(dev, "SELECT body->>'risk' FROM scores WHERE id = 1") == "1", interval=0.3)


def test_a_copy_keeps_its_tag_when_its_source_is_emptied(dev):
    dev.direct("""
        CREATE TABLE inbox (id int, c text, floor int);
        CREATE TABLE sizes (id int, n int, m int);
        CREATE FUNCTION measure() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO sizes VALUES (NEW.id, length(NEW.c), NEW.id); RETURN NEW; END';
        CREATE TRIGGER measure AFTER INSERT ON inbox FOR EACH ROW EXECUTE FUNCTION measure();
        INSERT INTO inbox SELECT id, email, 3 FROM customers""")
    until("the report", lambda: classification(dev, "public.inbox.c") == "pii.email", interval=0.3)

    dev.direct("TRUNCATE inbox; ALTER TABLE inbox DROP floor")
    until("the empty table to lose its tag", lambda: classification(dev, "public.inbox.c") == "harmless", interval=0.3)
    assert outcome(dev, "SELECT n, m FROM sizes WHERE id = 1") == "|1"


def test_new_columns_and_tables_of_another_kind_stay_readable(dev):
    dev.direct("""CREATE TABLE model AS SELECT n AS id, 50000 + n AS salary, 3 AS floor FROM generate_series(1, 200) n;
                  CREATE TABLE authors AS SELECT id, full_name AS name FROM customers""")
    until("the report", lambda: classification(dev, "public.authors.name") == "pii.name", interval=0.3)

    dev.direct("""CREATE TABLE rebuilt AS SELECT id, floor, id * 2 AS tasks FROM model; DROP TABLE model; ALTER TABLE rebuilt RENAME TO model;
                  CREATE TABLE authors_types AS SELECT n AS id, (ARRAY['retail', 'wholesale'])[n % 2 + 1] AS name FROM generate_series(1, 200) n""")
    until("both to be readable", lambda: outcome(dev, "SELECT tasks, name FROM model JOIN authors_types USING (id) WHERE id = 1") == "2|wholesale")
