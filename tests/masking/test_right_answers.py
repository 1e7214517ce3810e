"""A statement on masked columns gives the right answer, a visible mask or an error (E10)."""

import contextlib
import re

import psycopg
import pytest

from agents.delegation import Delegation
from approvals.helpers import wait_for_edge
from masking.test_extended_roles import mask_rule, permit_rule
from testkit.dev import COMPUTES_ON_MASKS, until

pytestmark = pytest.mark.timeout(240)

HASHED_EMAILS = mask_rule("hash", "pii.email")

EXACT = [
    "SELECT count(DISTINCT email), count(email) FROM customers",
    "SELECT count(*) FROM customers c JOIN signups s ON c.email = s.email",
    "SELECT count(*) FROM customers JOIN signups USING (email)",
    "SELECT count(*) FROM customers c JOIN signups s ON lower(c.email)::varchar = s.email::text",
    "SELECT count(*) FROM customers c JOIN signups s ON c.email::varchar(60) = s.email",
    "SELECT count(*) FROM customers WHERE email IN (SELECT email FROM signups)",
    "SELECT count(*) FROM customers c WHERE NOT EXISTS (SELECT FROM signups s WHERE s.email = c.email)",
    "SELECT count(*) FROM (SELECT email FROM customers INTERSECT SELECT email FROM signups) both_tables",
    "SELECT count(DISTINCT email) FROM (SELECT email FROM customers UNION ALL SELECT email FROM signups) e",
    "SELECT count(*) FROM (SELECT lower(email) FROM signups GROUP BY 1 HAVING count(*) > 1) repeated",
    "SELECT max(n) FROM (SELECT count(*) OVER (PARTITION BY email) n FROM signups) counted",
    "SELECT count(*) FILTER (WHERE email IS NULL), sum(CASE WHEN email IS NOT NULL THEN 1 ELSE 0 END) FROM signups",
    "SELECT count(*) FROM customers WHERE (id, email) IN (SELECT id, email FROM signups)",
    "SELECT count(*) FROM customers c, signups s WHERE (c.id, c.email) = (s.id, s.email)",
    "WITH list (e) AS (SELECT email FROM signups) SELECT count(*) FROM customers JOIN list ON e = email",
    "SELECT count(*) FROM customers, generate_series(1, 2) n WHERE email IN (SELECT email FROM signups)",
    "SELECT count(*) FROM customers CROSS JOIN generate_series(1, 2) n JOIN signups USING (email)",
    "SELECT count(*) FROM customers c JOIN signups s ON coalesce(c.email, '') = coalesce(s.email, '')",
    "SELECT count(*) FROM customers c JOIN signups s ON CASE WHEN c.id > 3 THEN c.email END = s.email",
    "SELECT count(*) FROM (SELECT email = lag(email, 1) OVER (ORDER BY id) AS again FROM signups) s WHERE again",
    "SELECT count(*) FROM (SELECT email FROM signups UNION SELECT NULL::text) s WHERE email IS DISTINCT FROM NULL",
]

WRONG = {
    "SELECT count(*) FROM customers WHERE email LIKE '%.org'": "this computation",
    "SELECT split_part(email, '@', 2), count(*) FROM customers GROUP BY 1": "this computation",
    "SELECT avg(length(email)) FROM customers": "this computation",
    "SELECT count(*) FROM shouted_signups WHERE email <> lower(email)": "this computation",
    "SELECT count(*) FROM shouted_signups WHERE email::text <> lower(email::text)": "this computation",
    "SELECT min(email) FROM customers": "this computation",
    "SELECT count(*) FROM customers WHERE email > 'm'": "this computation",
    "SELECT count(DISTINCT left(email, 1)) FROM customers": "this computation",
    "WITH parts AS (SELECT substr(email, 1, 3) AS part FROM customers) SELECT count(DISTINCT part) FROM parts": "this computation",
    "SELECT count(*) FROM customers c JOIN signups s ON c.email::varchar(29) = s.email": "this computation",
    "SELECT count(*) FROM mail_domains": "this computation",
    "SELECT count(*) FROM customers WHERE email = 'ann@example.com'": "never equals a real value",
    "SELECT count(*) FROM customers WHERE lower(email) IN ('ann@example.com')": "never equals a real value",
    "SELECT count(*) FROM customers WHERE lower(email) = lower('Ann@example.com')": "never equals a real value",
    "SELECT count(*) FROM customers WHERE email = ANY (ARRAY['ann@example.com'])": "never equals a real value",
    "SELECT count(*) FROM customers WHERE email = ANY ('{ann@example.com}')": "never equals a real value",
    "SELECT count(*) FROM customers WHERE email IN (VALUES ('ann@example.com'))": "never equals a real value",
    "SELECT count(*) FROM orders o WHERE NOT EXISTS (SELECT FROM customers c WHERE c.email = o.status::text)": "never equals a real value",
    "SELECT id FROM customers JOIN (VALUES ('ann@example.com')) v (e) ON e = email": "never equals a real value",
    "SELECT id FROM customers JOIN (VALUES ('ann@example.com')) v (email) USING (email)": "never equals a real value",
    "SELECT id FROM customers JOIN unnest(ARRAY['ann@example.com']) v (e) ON e = email": "never equals a real value",
    "SELECT e = email FROM customers, unnest(ARRAY['ann@example.com']) v (e)": "never equals a real value",
    "WITH list (e) AS (SELECT 'ann@example.com') SELECT id FROM customers JOIN list ON e = email": "never equals a real value",
    "SELECT id FROM customers WHERE email IN (SELECT unnest('{ann@example.com}'::text[]))": "never equals a real value",
    "SELECT id FROM customers WHERE email IN (SELECT email FROM signups UNION ALL SELECT 'ann@example.com')": "never equals a real value",
    "SELECT id FROM customers WHERE email = 'ann' || '@example.com'": "never equals a real value",
    "SELECT id FROM customers WHERE (id, email) = (8, 'ann@example.com')": "never equals a real value",
    "SELECT id FROM customers WHERE (id, email) IN ((8, 'ann@example.com'), (9, NULL))": "never equals a real value",
    "SELECT 'ann@example.com' IN (SELECT email FROM customers)": "never equals a real value",
    "SELECT email::text FROM customers INTERSECT SELECT 'ann@example.com'": "never equals a real value",
    "SELECT rank() OVER w FROM customers WINDOW w AS (ORDER BY email)": "this computation",
    "SELECT count(*) FROM customers, unnest(ARRAY[email]) e WHERE e LIKE 'a%'": "this computation",
    "SELECT count(*) FROM customers c, lower(c.email) e WHERE e LIKE '%.org'": "this computation",
    "SELECT count(*) FROM (SELECT regexp_matches(email, 'org') FROM customers) m": "this computation",
    "SELECT count(*) FROM customers c JOIN short_signups s ON c.email = s.email": "never equal",
    "SELECT count(*) FROM customers JOIN short_signups USING (email)": "never equal",
    "SELECT count(*) FROM customers WHERE email IN (SELECT email FROM short_signups)": "never equal",
    "SELECT email FROM customers EXCEPT SELECT email FROM short_signups": "never equal",
    "SELECT count(DISTINCT email) FROM (SELECT email FROM customers UNION ALL SELECT email FROM short_signups) e": "never equal",
}


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    dev.direct("CREATE TABLE signups AS SELECT id, email::text FROM customers WHERE id <= 40",
               "INSERT INTO signups SELECT id, email FROM signups WHERE id <= 5", "INSERT INTO signups VALUES (0, NULL)",
               "CREATE TABLE short_signups AS SELECT id, email::varchar(24) FROM customers WHERE id <= 40",
               "CREATE TABLE shouted_signups AS SELECT id, upper(email) AS email FROM customers WHERE id <= 40",
               "CREATE VIEW mail_domains AS SELECT DISTINCT split_part(email, '@', 2) FROM customers")
    for table in ("signups", "short_signups", "shouted_signups"):
        dev.writ("databases", "classify", "shop", f"public.{table}.email", "--set", "pii.email", "--ahead", token="ADMIN")
    use_policy(dev, HASHED_EMAILS)
    until("the new tables to be hashed", lambda: len(outcome(dev, "SELECT email FROM shouted_signups WHERE id = 1")) == 30)
    return dev


def use_policy(dev, text):
    dev.apply_policy(text)
    wait_for_edge(dev)


def outcome(dev, sql, who="ANALYST"):
    """Returns the rows of a statement, or its error."""
    done = dev.run(["psql", dev.url(who), "-XAt", "-c", sql], check=False)
    return (done.stderr if done.returncode else done.stdout).strip()


def test_a_hash_gives_the_real_answer_or_an_error(dev):
    assert {sql: outcome(dev, sql) for sql in EXACT} == {sql: dev.direct(sql) for sql in EXACT}
    known_hash = outcome(dev, "SELECT email FROM customers WHERE id = 7")
    assert outcome(dev, f"SELECT id FROM customers WHERE email = '{known_hash}'") == "7"

    # The first of these has the same shape as the statement that has just been allowed.
    assert "never equals a real value" in outcome(dev, "SELECT id FROM customers WHERE email = 'ann@example.com'")
    assert {sql: found for sql, problem in WRONG.items() if problem not in (found := outcome(dev, sql))} == {}

    # Negative control: without the refusal, the answer is wrong.
    sql = "SELECT count(*) FROM customers WHERE email LIKE '%@%'"
    use_policy(dev, HASHED_EMAILS + COMPUTES_ON_MASKS)
    try:
        assert outcome(dev, sql) == "0" != dev.direct(sql)
    finally:
        use_policy(dev, HASHED_EMAILS)


@pytest.mark.parametrize("condition, wrap", [("email = %s", str), ("lower(email) IN (lower(%s))", str),
                                             ("email = ANY (%t)", lambda it: [it]), ("email = ANY (%b)", lambda it: [it, None])])
def test_a_bound_value_must_be_a_hash(dev, condition, wrap):
    sql = f"SELECT id FROM customers WHERE {condition}"
    with psycopg.connect(dev.url("ANALYST"), autocommit=True, prepare_threshold=0) as analyst:
        [(known_hash,)] = analyst.execute("SELECT email FROM customers WHERE id = 7")
        assert analyst.execute(sql, [wrap(known_hash)]).fetchall() == [(7,)]

        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="never equals the real value of"):
            analyst.execute(sql, [wrap(dev.direct("SELECT email FROM customers WHERE id = 7"))])


@pytest.fixture
def hashed_for_developer(dev):
    use_policy(dev, mask_rule("hash", "pii.email", '== User::"dana"'))
    yield
    use_policy(dev, HASHED_EMAILS)


def test_a_hash_is_not_compared_with_real_values_in_a_temporary_table_or_a_list(dev, hashed_for_developer):
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as developer:
        developer.execute("CREATE TEMP TABLE wanted (id int, email text)")
        for sql in ("SELECT c.id FROM customers c JOIN wanted w ON w.email = c.email",
                    "SELECT c.id FROM customers c JOIN (SELECT * FROM wanted) w ON w.email = c.email",
                    "SELECT count(*) FROM customers JOIN wanted USING (email)",
                    "SELECT id, email FROM signups EXCEPT SELECT * FROM wanted"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="never equals a real value"):
                developer.execute(sql)
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="never equals a real value"):
            developer.execute("SELECT id FROM customers WHERE email IN (SELECT unnest(%s::text[]))", [["ann@example.com"]])

        assert developer.execute("SELECT email FROM (SELECT id FROM wanted) w JOIN customers USING (id)").fetchall() == []


@pytest.mark.parametrize("copy", [
    "CREATE TEMP TABLE kept AS SELECT * FROM customers",
    "SELECT * INTO pg_temp.kept FROM customers",
    "SELECT * INTO TEMP kept FROM customers WHERE id < 5 UNION ALL SELECT * FROM customers WHERE id >= 5",
    "CREATE TEMP TABLE kept AS TABLE customers WITH NO DATA; INSERT INTO kept SELECT * FROM customers",
    "CREATE TEMP TABLE kept (id int, email text, birth_date date); INSERT INTO kept (id) SELECT id FROM customers WHERE id < 9; "
    "UPDATE kept SET email = c.email, birth_date = c.birth_date FROM customers c WHERE c.id = kept.id",
    "CREATE TEMP TABLE first (n int); CREATE TEMP TABLE kept AS TABLE customers",
    "CREATE TEMP TABLE kept (id int, email text, birth_date date); INSERT INTO kept SELECT id, email AS a, birth_date AS b FROM customers",
    "CREATE TEMP TABLE kept (id int, email text, birth_date date); MERGE INTO kept USING customers c ON false "
    "WHEN NOT MATCHED THEN INSERT VALUES (c.id, c.email, c.birth_date)",
    "CREATE TEMP TABLE first AS SELECT id, email, birth_date AS b FROM customers; ALTER TABLE first RENAME b TO birth_date; "
    "ALTER TABLE first RENAME TO kept",
    "CREATE TEMP TABLE first (a, b, c) AS SELECT id, email, birth_date FROM customers; "
    "CREATE TEMP TABLE kept (birth_date date, email text, id int); INSERT INTO kept (id, email, birth_date) TABLE first",
    "CREATE TEMP TABLE kept (id int, n int, email text); ALTER TABLE kept DROP n, ADD birth_date date; "
    "INSERT INTO kept SELECT id, email AS a, birth_date AS b FROM customers",
    "CREATE TEMP TABLE kept (id int PRIMARY KEY, a text, b date, email text, birth_date date); INSERT INTO kept SELECT id FROM customers; "
    "INSERT INTO kept SELECT id, email, birth_date FROM customers ON CONFLICT (id) DO UPDATE SET email = excluded.a, birth_date = excluded.b",
])
def test_a_copy_in_a_temporary_table_has_the_rules_of_its_masks(dev, hashed_for_developer, copy):
    oldest = "SELECT min(birth_date) FROM kept"
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as developer, psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as other:
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="customers.birth_date is masked"):
            developer.execute(f"{copy}; {oldest}")
        for statement in copy.split("; "):
            developer.execute(statement)

        # Statements without an effect change nothing.
        for statement in "BEGIN", "DROP TABLE kept", "SELECT 1", "ROLLBACK", "CREATE TEMP TABLE IF NOT EXISTS kept (birth_date date)":
            developer.execute(statement)

        for sql in oldest, "SELECT count(*) FROM kept WHERE email LIKE '%.org'":
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="wrong answer"):
                developer.execute(sql)
        (joined,) = developer.execute("SELECT count(*) FROM kept JOIN customers USING (email) WHERE kept.id < 9").fetchone()
        assert joined == 8

        # The same name has other data in another session, and after the table is replaced.
        developer.execute("DROP TABLE kept")
        for session in other, developer:
            session.execute("CREATE TEMP TABLE kept AS SELECT DATE '2001-02-03' AS birth_date")
            assert str(session.execute(oldest).fetchone()[0]) == "2001-02-03"


@pytest.mark.parametrize("undone", [
    "BEGIN; DROP TABLE kept; CREATE TEMP TABLE kept (birth_date date); ROLLBACK",
    "BEGIN; SAVEPOINT s; ALTER TABLE kept RENAME birth_date TO day; ROLLBACK TO s; COMMIT",
    "BEGIN; ALTER TABLE kept DROP birth_date; SELECT 1 / 0; COMMIT",
    "ALTER TABLE kept RENAME birth_date TO id",
])
def test_a_temporary_table_keeps_the_rules_of_its_masks_after_a_rollback(dev, undone):
    oldest = "SELECT min(birth_date) FROM kept"
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as developer:
        developer.execute("CREATE TEMP TABLE kept AS SELECT id, birth_date FROM customers")
        for statement in undone.split("; "):
            with contextlib.suppress(psycopg.errors.DivisionByZero, psycopg.errors.DuplicateColumn):
                developer.execute(statement)
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="wrong answer"):
            developer.execute(oldest)

        # Negative control: a committed replacement has no masks, whatever fails later.
        for statement in "BEGIN", "DROP TABLE kept", "CREATE TEMP TABLE kept (birth_date date)", "COMMIT", "BEGIN", "ROLLBACK":
            developer.execute(statement)
        assert developer.execute(oldest).fetchall() == [(None,)]


def test_a_temporary_table_computes_no_column_from_a_mask(dev):
    generated = "year numeric GENERATED ALWAYS AS (extract(year FROM birth_date)) STORED"
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as developer:
        developer.execute("CREATE TEMP TABLE kept AS SELECT id, birth_date FROM customers")
        developer.execute(f"CREATE TEMP TABLE years (id int, birth_date date, {generated})")
        developer.execute("CREATE TEMP TABLE alike (LIKE years INCLUDING ALL)")
        for sql in (f"ALTER TABLE kept ADD {generated}", "ALTER TABLE kept ALTER id TYPE numeric USING extract(year FROM birth_date)",
                    "INSERT INTO years TABLE kept", "INSERT INTO alike TABLE kept"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="customers.birth_date is masked"):
                developer.execute(sql)

        developer.execute("ALTER TABLE kept ALTER id TYPE bigint USING id::bigint")
        for statement in ("BEGIN", "CREATE TEMP TABLE grown (id int)", "ALTER TABLE grown ADD birth_date date", "SAVEPOINT s", "ROLLBACK TO s",
                          "INSERT INTO grown TABLE kept", "COMMIT"):
            developer.execute(statement)
        assert developer.execute("INSERT INTO years SELECT id, '2001-02-03' FROM kept LIMIT 0").rowcount == 0


def test_a_copied_mask_does_not_replace_the_real_value(dev):
    dev.direct("CREATE TABLE payroll (id int PRIMARY KEY, salary int, floor int); INSERT INTO payroll SELECT n, 50000 + n, 3 FROM generate_series(1, 50) n")
    until("the mask", lambda: outcome(dev, "SELECT salary, floor FROM payroll WHERE id = 1", "DEVELOPER") == "0|3", interval=0.2)

    restore = "UPDATE payroll p SET salary = k.salary FROM (TABLE payroll) k WHERE k.id = p.id AND p.id = 1"
    for sql in (restore, "UPDATE payroll SET (floor, salary) = (4, (SELECT salary FROM payroll WHERE id = 2)) WHERE id = 1",
                "WITH moved AS (DELETE FROM payroll WHERE id = 1 RETURNING *) INSERT INTO payroll TABLE moved",
                "WITH moved AS (DELETE FROM payroll WHERE id = 1 RETURNING *) INSERT INTO payroll SELECT (moved).* FROM moved",
                "INSERT INTO payroll (id, floor) SELECT id + 100, salary FROM payroll WHERE id = 1",
                "CREATE TEMP TABLE kept AS TABLE payroll; DELETE FROM payroll WHERE id = 1; INSERT INTO payroll SELECT * FROM kept WHERE id = 1"):
        assert "would store its mask" in outcome(dev, sql, "DEVELOPER"), sql
    assert outcome(dev, "UPDATE payroll SET (floor, salary) = (4, salary) WHERE id = 1", "DEVELOPER") == "UPDATE 1"
    assert dev.direct("SELECT salary FROM payroll WHERE id = 1") == "50001"

    # An empty staging table has no masks.
    for empty in "LIMIT 0", "WHERE false", "WHERE 1 = 0":
        staged = f"CREATE TEMP TABLE staged AS SELECT * FROM payroll {empty}; INSERT INTO staged VALUES (1, 7); SELECT sum(salary) FROM staged"
        assert outcome(dev, staged, "DEVELOPER").endswith("\n7"), empty

    # Negative control: without the refusal, the value is lost.
    use_policy(dev, HASHED_EMAILS + COMPUTES_ON_MASKS)
    try:
        outcome(dev, restore, "DEVELOPER")
        assert dev.direct("SELECT salary FROM payroll WHERE id = 1") == "0"
    finally:
        use_policy(dev, HASHED_EMAILS)


def test_masks_do_not_reach_a_new_table_through_execute(dev):
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as developer:
        developer.execute("PREPARE everybody AS TABLE customers")
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="write the query itself"):
            developer.execute("CREATE TEMP TABLE kept AS EXECUTE everybody")


@pytest.mark.parametrize("cursor", [psycopg.Cursor, psycopg.ClientCursor])
def test_a_number_that_was_computed_from_a_mask_is_not_stored(dev, cursor):
    table = f"wages_{cursor.__name__.lower()}"
    dev.direct(f"CREATE TABLE {table} (id int PRIMARY KEY, salary int, floor int); INSERT INTO {table} SELECT n, 50000 + n, 3 FROM generate_series(1, 50) n",
               f"CREATE VIEW {table}_view AS SELECT id, salary AS pay FROM {table}")
    until("the view", lambda: outcome(dev, f"SELECT pay FROM {table}_view WHERE id = 1", "DEVELOPER") == "0", interval=0.2)
    until("the mask", lambda: outcome(dev, f"SELECT salary, floor FROM {table} WHERE id = 1", "DEVELOPER") == "0|3", interval=0.2)
    save_salary = f"UPDATE {table} SET salary = %s WHERE id = 1"
    save_row = f"UPDATE {table} SET salary = %s, floor = 4 WHERE id = 1"
    save_rows = f"UPDATE {table} t SET salary = v.s FROM (VALUES (1, %s)) v (id, s) WHERE t.id = v.id AND t.id = 1"

    def real():
        return dev.direct(f"SELECT salary, floor FROM {table} WHERE id = 1")

    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True, cursor_factory=cursor) as developer:
        # Control: a session that has not read the mask means its value.
        developer.execute(f"SELECT floor FROM {table}")
        developer.execute(save_salary, [70000])
        assert real() == "70000|3"

        (salary,) = developer.execute(f"SELECT salary FROM {table} WHERE id = 1").fetchone()
        for sql in save_salary, save_row, save_rows, f"UPDATE {table}_view SET pay = %s WHERE id = 1":
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="as the mask 0"):
                developer.execute(sql, [salary + 500])
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="as the mask 0"):
            developer.execute(save_salary, [salary * 2])
        developer.execute(save_row, [salary])
        assert real() == "70000|4"

        developer.execute(f"{save_salary} /* writ:verbatim */", [500])
        assert real() == "500|4"


def test_a_ranking_by_a_redacted_date_is_an_error_even_if_it_shows_the_mask(dev):
    by_age = "SELECT * FROM customers ORDER BY birth_date"
    for sql in f"{by_age} LIMIT 1", f"SELECT * FROM ({by_age}) c LIMIT 1", f"SELECT id FROM ({by_age}) c":
        assert "sorting by it" in outcome(dev, sql), sql
    for column in "email", "ssn":
        assert "ERROR" not in outcome(dev, f"SELECT * FROM customers ORDER BY {column} LIMIT 3 OFFSET 3")


@pytest.mark.parametrize("column", ["ssn", "email"])
def test_a_mask_chooses_rows_only_if_the_result_shows_it(dev, column):
    top = f"SELECT id FROM customers ORDER BY {column} DESC, id LIMIT 3"
    for sql in (top, f"SELECT id FROM customers ORDER BY {column} OFFSET 3", f"SELECT id FROM customers ORDER BY {column}",
                f"SELECT * FROM (SELECT id FROM customers ORDER BY {column}) ranked LIMIT 3",
                f"SELECT id FROM customers ORDER BY {column} FETCH FIRST 3 ROWS ONLY",
                f"SELECT DISTINCT ON (id % 2) id FROM customers ORDER BY id % 2, {column} DESC",
                f"SELECT id FROM (SELECT * FROM customers ORDER BY {column} LIMIT 3) top",
                f"SELECT id, row_number() OVER () FROM (SELECT id FROM customers ORDER BY {column}) ranked",
                f"SELECT ARRAY(SELECT id FROM customers ORDER BY {column})",
                f"SELECT array_agg(id ORDER BY {column} DESC) FROM customers"):
        assert re.search(rf"customers.{column} is \w+ for you.*wrong answer", outcome(dev, sql)), sql

    for sql in (f"SELECT * FROM customers ORDER BY {column}", f"SELECT * FROM customers ORDER BY {column} LIMIT 3 OFFSET 3",
                f"SELECT c.id, c.{column} AS shown FROM customers c ORDER BY c.{column} LIMIT 3",
                f"SELECT id AS {column} FROM customers ORDER BY {column} LIMIT 3",
                f"SELECT count(*) FROM (SELECT id FROM customers ORDER BY {column}) counted LIMIT 5",
                f"SELECT json_agg(c ORDER BY {column}) FROM customers c WHERE id < 3"):
        assert "ERROR" not in outcome(dev, sql), sql

    # Negative control: without the refusal, the answer is wrong.
    use_policy(dev, HASHED_EMAILS + COMPUTES_ON_MASKS)
    try:
        found = outcome(dev, top)
        assert len(found.split()) == 3 and found != dev.direct(top)
    finally:
        use_policy(dev, HASHED_EMAILS)


EXACT_BY_YEAR = [
    "SELECT extract(decade FROM birth_date), count(*) FROM customers GROUP BY 1 ORDER BY 1",
    "SELECT date_trunc('year', birth_date), to_char(birth_date, 'YYYY') FROM customers WHERE id = 7",
    "SELECT avg(2027 - date_part('year', birth_date)) FROM (SELECT * FROM customers) c",
    "SELECT count(*) FROM customers WHERE birth_date >= '1980-01-01'",
    "SELECT count(*) FROM customers WHERE birth_date BETWEEN '1980-01-01' AND DATE '1989-12-31'",
    "SELECT count(*) FROM customers WHERE '1980-01-01' <= birth_date AND '1989-12-31' >= birth_date",
    "SELECT extract(year FROM min(birth_date)) FROM customers",
    "SELECT extract(year FROM at AT TIME ZONE 'UTC'), count(*) FROM births GROUP BY 1 ORDER BY 1",
]
WRONG_BY_YEAR = [
    "SELECT count(*) FROM customers WHERE birth_date >= '1980-06-01'",
    "SELECT count(*) FROM customers WHERE birth_date > '1980-01-01'",
    "SELECT count(*) FROM customers WHERE birth_date BETWEEN '1980-03-01' AND '1980-09-30'",
    "SELECT count(*) FROM customers WHERE extract(month FROM birth_date) = 5",
    "SELECT count(*) FROM customers WHERE '1980-01-01' < birth_date",
    "SELECT to_char(birth_date, 'YYYY-MM') FROM customers WHERE id < 9 ORDER BY id",
    "SELECT substr(birth_date::text, 6, 2) FROM customers WHERE id < 9 ORDER BY id",
    "SELECT count(DISTINCT birth_date) FROM customers",
    "SELECT avg(age('2027-01-01', birth_date)) FROM customers",
    "SELECT extract(year FROM later) FROM (SELECT id, birth_date + 200 AS later FROM customers) c ORDER BY id",
    "SET TIME ZONE 'America/New_York'; SELECT min(extract(year FROM at)) FROM births",
]


def test_a_date_that_is_masked_by_year_gives_the_real_answer_or_an_error(dev):
    dev.direct("CREATE TABLE births AS SELECT id, birth_date::timestamptz AS at FROM customers")
    dev.writ("databases", "classify", "shop", "public.births.at", "--set", "pii.birth_date", "--ahead", token="ADMIN")
    by_year = HASHED_EMAILS + mask_rule("bucket(year)", "pii.birth_date")
    use_policy(dev, by_year)
    try:
        until("the new table", lambda: outcome(dev, EXACT_BY_YEAR[-1]) == dev.direct(EXACT_BY_YEAR[-1]))
        assert {sql: outcome(dev, sql) for sql in EXACT_BY_YEAR} == {sql: dev.direct(sql) for sql in EXACT_BY_YEAR}
        assert outcome(dev, "SELECT min(birth_date) FROM customers").endswith("-01-01")
        assert "sorting by it" in outcome(dev, "SELECT id, birth_date FROM customers ORDER BY birth_date LIMIT 3")
        assert [sql for sql in WRONG_BY_YEAR if "except for its year" not in outcome(dev, sql)] == []

        # Negative control: without the refusal, each answer is wrong.
        use_policy(dev, by_year + COMPUTES_ON_MASKS)
        answers = {sql: outcome(dev, sql) for sql in WRONG_BY_YEAR}
        assert [sql for sql, found in answers.items() if "ERROR" in found or found == dev.direct(sql)] == []
    finally:
        use_policy(dev, HASHED_EMAILS)


def test_a_reader_finds_masked_columns_views_and_keys_in_the_information_schema(dev):
    for listing in ("columns", "tables", "table_constraints"):
        sql = f"SELECT count(*) FROM information_schema.{listing} WHERE table_name IN ('customers', 'mail_domains')"
        assert outcome(dev, sql) == dev.direct(sql), listing


def test_a_filter_that_cannot_match_real_values_is_an_error(dev):
    dev.direct("CREATE VIEW people AS SELECT id, ssn FROM customers")
    ssn = dev.direct("SELECT ssn FROM customers WHERE id = 7")
    use_policy(dev, HASHED_EMAILS + permit_rule("Match", 'resource.tag == "pii.national_id"'))
    try:
        assert outcome(dev, f"SELECT id FROM customers WHERE ssn = '{ssn}'") == "7"
        until("the view to be known", lambda: outcome(dev, "SELECT id FROM people WHERE id = 7") == "7")
        for source in ("people", "(SELECT * FROM customers) c", "orders o LEFT JOIN customers c ON c.id = o.customer_id"):
            assert "customers.ssn is masked for you" in outcome(dev, f"SELECT count(*) FROM {source} WHERE ssn = '{ssn}'"), source
    finally:
        use_policy(dev, HASHED_EMAILS)


def test_hashes_of_email_addresses_ignore_case(dev):
    sql = "SELECT count(*) FROM customers JOIN shouted_signups USING (email)"
    assert (outcome(dev, sql), dev.direct(sql)) == ("40", "0")


def test_a_reader_gets_null_for_a_redacted_date_and_a_developer_a_constant(dev):
    for expression in ("birth_date IS NULL", "coalesce(birth_date, '2000-01-01')", "concat_ws(',', id, birth_date)",
                       "(SELECT count(*) FROM (SELECT regexp_matches(phone, '5')) m)"):
        assert "is masked for you" in outcome(dev, f"SELECT {expression} FROM customers"), expression

    sql = "SELECT id, birth_date, ssn FROM customers WHERE id = 1"
    assert outcome(dev, sql) == "1||***-**-****"
    assert outcome(dev, sql, "DEVELOPER") == "1|1900-01-01|***-**-****"

    agent = Delegation(dev, "count birthdays")
    result = agent.call("query", sql=sql)
    assert result["rows"] == [[1, None, "***-**-****"]]
    assert sorted(result["masked_columns"]) == ["public.customers.birth_date", "public.customers.ssn"]
    assert "masked_columns" not in agent.call("query", sql="SELECT id FROM customers WHERE id = 1")


def test_a_key_of_a_redacted_document_is_an_error_and_not_null(dev):
    dev.direct("""CREATE TABLE responses AS SELECT 1 AS id, '{"decline_code": "expired"}'::jsonb AS body""")
    dev.writ("databases", "classify", "shop", "public.responses.body", "--set", "payment.card", "--ahead", token="ADMIN")
    until("the mask", lambda: "is masked for you" in outcome(dev, "SELECT body->>'decline_code' FROM responses"))

    assert "is masked for you" in outcome(dev, "SELECT body['decline_code'] FROM responses")
    assert outcome(dev, "SELECT to_jsonb(c)->>'id' FROM customers c WHERE id = 1", "DEVELOPER") == "1"


def test_computing_on_an_unclassified_column_says_who_can_classify_it(dev):
    dev.direct("CREATE TABLE scores (id int PRIMARY KEY, remark bytea)")
    sql = "SELECT count(DISTINCT remark) FROM scores"
    until("the new table to be known", lambda: "masked until it is classified" in outcome(dev, sql))
    assert "dba or admins can classify it, for example: writ databases classify shop public.scores.remark --harmless" in outcome(dev, sql)

    dev.writ("databases", "classify", "shop", "public.scores.remark", "--harmless", token="ADMIN")
    until("the column to be harmless", lambda: outcome(dev, sql) == "0")
