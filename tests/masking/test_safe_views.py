"""Masked principals get the real result of a view that is declared safe, and nothing else (E3)."""

import psycopg
import pytest

from agents.delegation import Delegation
from approvals.helpers import wait_for_edge
from corpus.wire import Url, Wire, cstring, message
from masking.test_lookup import outcome
from testkit.dev import awaited_request, until

pytestmark = pytest.mark.timeout(240)

VIEWS = {
    "domains": "SELECT split_part(email, '@', 2) AS domain, count(*) AS n FROM customers GROUP BY 1",
    "signups": "SELECT joined_at::date AS day, count(*) AS n FROM members WHERE email NOT LIKE '%@acme.test' GROUP BY 1",
    "conversion": "SELECT count(m.id) AS members FROM customers c LEFT JOIN members m ON m.email = c.email::citext",
    "birth_years": "SELECT id, left(birth_date::text, 4) AS year FROM customers",
    "org_mail": "SELECT id, email FROM customers WHERE email LIKE '%.org'",
    "failing": "SELECT sum(ssn::int) AS total FROM customers",
}


@pytest.fixture(scope="module", params=["roles", "main login"])
def dev(request, new_dev):
    dev = new_dev().start()
    dev.has_roles = request.param == "roles"
    if not dev.has_roles:
        dev.use_main_login_only()

    dev.as_superuser("CREATE EXTENSION citext")
    dev.direct("CREATE TABLE members AS SELECT id, email::citext, '2026-01-01Z'::timestamptz + id * interval '1 hour' AS joined_at "
               "FROM customers WHERE id <= 60", "CREATE SCHEMA reporting",
               *(f"CREATE VIEW reporting.{name} AS {query}" for name, query in VIEWS.items()))

    # The edge's first report on the column would void an override that waits for the second administrator.
    until("the report", lambda: "public.members.email" in dev.writ("databases", "classify", "shop", "--json", token="ADMIN").stdout, interval=0.3)
    dev.writ("databases", "classify", "shop", "public.members.email", "--set", "pii.email", token="ADMIN")
    for name in VIEWS:
        declare(dev, name)
    return dev


def classify(dev, view, *options, token="ADMIN", check=True):
    """Runs the command that declares a view, once the edge knows the view."""
    known = f"SELECT FROM reporting.{view} LIMIT 0"
    until("the edge to know the view", lambda: "does not exist" not in outcome(dev, known, who="ADMIN"))
    return dev.writ("databases", "classify", "shop", f"reporting.{view}", "--safe-view", *options, token=token, check=check)


def declare(dev, view):
    classify(dev, view)
    wait_for_edge(dev)
    if dev.has_roles:
        until("the grant", lambda: is_granted(dev, view))


def is_granted(dev, view):
    return dev.direct(f"SELECT has_any_column_privilege('shop_restricted', 'reporting.{view}', 'SELECT')") == "t"


def test_masked_principals_get_the_real_result(dev):
    dev.direct(f"CREATE VIEW reporting.undeclared AS {VIEWS['domains']}", "CREATE VIEW reporting.big AS SELECT * FROM reporting.domains WHERE n > 1")
    until("the undeclared view to be refused", lambda: "wrong answer" in outcome(dev, "TABLE reporting.undeclared"))

    for sql in ("SELECT * FROM reporting.domains ORDER BY 1", "SELECT * FROM reporting.signups ORDER BY 1 LIMIT 7", "TABLE reporting.conversion",
                "SELECT * FROM reporting.big ORDER BY 1", "SELECT sum(n), count(*) FROM reporting.domains d WHERE d.domain LIKE '%.org'",
                "SELECT to_json(d) FROM reporting.domains d ORDER BY domain",
                "COPY (SELECT y FROM reporting.birth_years b (i, y) JOIN orders ON customer_id = i ORDER BY orders.id LIMIT 3) TO STDOUT"):
        for who in ("ANALYST", "DEVELOPER", "AGENT"):
            assert outcome(dev, sql, who=who) == dev.direct(sql) != "", (who, sql)

    # The table stays masked beside the view.
    assert outcome(dev, "SELECT c.email FROM customers c JOIN reporting.birth_years USING (id) WHERE id = 7") == "***@***.***"
    assert "wrong answer" in outcome(dev, "SELECT count(*) FROM customers c, reporting.domains WHERE c.email LIKE '%' || domain")


def test_no_condition_of_the_client_reaches_the_underlying_rows(dev):
    hidden = dev.direct("SELECT min(id) FROM customers WHERE email NOT LIKE '%.org'")
    probe = f"SELECT count(*) FROM reporting.cheap_last WHERE id = {hidden} AND email::bool"
    dev.direct("CREATE VIEW reporting.cheap_last AS SELECT id, email FROM customers WHERE lower(upper(lower(upper(email)))) LIKE '%.org'")
    declare(dev, "cheap_last")

    assert "invalid input" in outcome(dev, probe, who="DIRECT")
    assert outcome(dev, probe) == "0"


def test_the_session_cannot_change_the_result(dev):
    for setting, sql in [("DateStyle = 'SQL, DMY'", "SELECT year FROM reporting.birth_years ORDER BY id LIMIT 5"),
                         ("TimeZone = 'Asia/Tokyo'", "SELECT n FROM reporting.signups ORDER BY day")]:
        expected = "SET\n" + dev.direct(sql)
        assert dev.direct(f"SET {setting}", sql) != expected
        assert outcome(dev, f"SET {setting}", sql) == expected
        assert outcome(dev, "BEGIN", "CREATE TEMP TABLE own ()", f"SET {setting}", "CREATE TEMP TABLE more ()", sql).endswith(dev.direct(sql))

    cursor = ["BEGIN", "DECLARE c CURSOR FOR SELECT year FROM reporting.birth_years", "FETCH 1 c", "SET DateStyle = 'SQL, DMY'", "FETCH 20 c"]
    assert "/" in dev.direct(*cursor) and "/" not in outcome(dev, *cursor)

    # The rest of the statement and of the transaction has the session's settings.
    zones = outcome(dev, "BEGIN", "SET TimeZone = 'Asia/Tokyo'", "SELECT DISTINCT current_setting('TimeZone') FROM reporting.signups",
                    "SHOW TimeZone", "COMMIT", "SHOW TimeZone")
    assert zones.count("Asia/Tokyo") == 3, zones


def commit_cursor_by_simple_query(dev, who):
    """Declares a held cursor on the failing view without a Sync, sends a simple query, and returns all replies."""
    session = Wire(Url(dev.url(who)))
    declare_cursor = cstring("") + cstring("DECLARE c CURSOR WITH HOLD FOR TABLE reporting.failing") + bytes(2)
    session.send(message(b"P", declare_cursor) + message(b"B", bytes(8)) + message(b"E", bytes(5)) + message(b"Q", cstring("SELECT 1")))

    while session.receive()[0] != b"Z":
        pass
    session.socket.close()
    return str(session.messages)


def test_plans_errors_and_writes_reveal_nothing(dev):
    ssn = dev.direct("SELECT ssn FROM customers LIMIT 1")
    assert ssn in outcome(dev, "TABLE reporting.failing", who="DIRECT")
    for commands in (["TABLE reporting.failing"], ["BEGIN", "DECLARE c CURSOR FOR TABLE reporting.failing", "FETCH c"],
                     ["DECLARE c CURSOR WITH HOLD FOR TABLE reporting.failing"], ["PREPARE p AS TABLE reporting.failing", "EXECUTE p"]):
        error = outcome(dev, *commands)
        assert "22P02" in error and ssn not in error, error

    # A simple query commits the open series, and so computes the rows of its cursor.
    assert ssn in commit_cursor_by_simple_query(dev, "DIRECT"), "control"
    error = commit_cursor_by_simple_query(dev, "ANALYST")
    assert "22P02" in error and ssn not in error, error

    scans = "SELECT seq_scan IS NULL FROM pg_stat_xact_user_tables WHERE relname = 'customers'"
    assert outcome(dev, scans) == "t" and outcome(dev, scans, who="ADMIN") == "f"
    scans = "SELECT pg_stat_get_numscans('customers_pkey'::regclass)"
    assert "ERROR" in outcome(dev, scans) and outcome(dev, scans, who="ADMIN").isdigit()

    for commands in (["EXPLAIN TABLE reporting.signups"], ["EXPLAIN ANALYZE TABLE reporting.signups"],
                     ["PREPARE p AS TABLE reporting.signups", "EXPLAIN ANALYZE EXECUTE p"]):
        assert "the plan of the safe view" in outcome(dev, *commands)

    for sql in ("DELETE FROM reporting.org_mail WHERE id = 1", "UPDATE reporting.org_mail SET id = id WHERE id = 1 RETURNING email",
                "INSERT INTO reporting.org_mail (id) VALUES (0)"):
        assert "can only read" in outcome(dev, sql), sql
    assert "rows cannot be locked" in outcome(dev, "SELECT id FROM reporting.org_mail FOR UPDATE")


def test_the_time_zone_of_a_session_skips_no_partition(dev):
    # The only row is at noon on 2 January in UTC. In the session's time zone, that day has ended by then.
    query = "SELECT count(*) AS n FROM visits JOIN customers ON id = 1 WHERE at < {} AND email LIKE '%@%'"
    dev.direct("CREATE TABLE visits (at timestamptz) PARTITION BY RANGE (at)",
               "CREATE TABLE early_visits PARTITION OF visits FOR VALUES FROM (MINVALUE) TO ('2026-01-02 11:00Z')",
               "CREATE TABLE late_visits PARTITION OF visits FOR VALUES FROM ('2026-01-02 11:00Z') TO (MAXVALUE)",
               "INSERT INTO visits VALUES ('2026-01-02 12:00Z')",
               "CREATE VIEW reporting.plain_bound AS " + query.format("'2026-01-03'::date"),
               "CREATE VIEW reporting.late_bound AS " + query.format("(SELECT '2026-01-03'::date)"))

    assert "write that time as a subquery" in classify(dev, "plain_bound", check=False).stderr
    declare(dev, "late_bound")
    far_east = "SET TimeZone = 'Pacific/Kiritimati'"
    assert outcome(dev, far_east, "TABLE reporting.late_bound").split()[-1] == "1"
    assert outcome(dev, far_east, "TABLE reporting.late_bound", who="DIRECT").split()[-1] == "0", "control"


@pytest.mark.parametrize("change", [
    "CREATE OR REPLACE VIEW reporting.{0} AS SELECT * FROM reporting.{0}_inner WHERE true",
    "CREATE OR REPLACE VIEW reporting.{0}_inner AS SELECT email AS part FROM {0}",
    "CREATE OR REPLACE FUNCTION {0}_part(text) RETURNS text IMMUTABLE RETURN $1",
    "ALTER TABLE {0} ADD COLUMN more int",
], ids=["view", "inner_view", "function", "table"])
def test_a_declaration_lapses_when_anything_changes(dev, change, request):
    name = "lapse_" + request.node.name.rstrip("]").split("-")[-1]
    dev.direct(f"CREATE TABLE {name} AS SELECT email::text FROM customers WHERE id = 7",
               f"CREATE FUNCTION {name}_part(text) RETURNS text IMMUTABLE RETURN split_part($1, '@', 2)",
               f"CREATE VIEW reporting.{name}_inner AS SELECT {name}_part(email) AS part FROM {name}",
               f"CREATE VIEW reporting.{name} AS SELECT * FROM reporting.{name}_inner")
    dev.writ("databases", "classify", "shop", f"public.{name}.email", "--set", "pii.email", "--ahead", token="ADMIN")
    declare(dev, name)

    sql = f"SELECT part FROM reporting.{name}"
    with psycopg.connect(dev.url("ANALYST"), autocommit=True) as connection:
        assert connection.execute(sql, prepare=True).fetchone() == (dev.direct(sql),)
        dev.direct(change.format(name))
        until("the declaration to lapse", lambda: f"writ databases classify shop reporting.{name} --safe-view" in outcome(dev, sql))
        with pytest.raises(psycopg.Error):
            connection.execute(sql, prepare=True)
    if dev.has_roles:
        until("the grant to be revoked", lambda: not is_granted(dev, name))

    declare(dev, name)
    assert outcome(dev, sql) == dev.direct(sql)


def test_a_view_that_depends_on_the_session_cannot_be_declared(dev):
    dev.direct("CREATE TABLE tenants AS SELECT 1 AS id", "ALTER TABLE tenants ENABLE ROW LEVEL SECURITY",
               "CREATE FUNCTION by_path(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)'",
               "CREATE FUNCTION by_setting(text, text) RETURNS bool IMMUTABLE RETURN $1 > current_setting('application_name')",
               "CREATE OPERATOR === (LEFTARG = text, RIGHTARG = text, FUNCTION = by_setting)",
               "CREATE VIEW reporting.invoker WITH (security_invoker) AS SELECT id FROM customers")
    conditions = {
        "email > current_setting('application_name')": "current_setting", "random() < 0.5": "random", "email > current_user": "current role",
        "by_path(email) > 'm'": "by_path", "email === 'm'": "by_setting", "email::regclass IS NULL": "regclass",
        "id IN (TABLE tenants)": "row security", "email IN (SELECT setting FROM pg_settings)": "system catalog",
        "id IN (TABLE reporting.invoker)": "security_invoker", "id IN (SELECT id FROM orders TABLESAMPLE SYSTEM (50))": "TABLESAMPLE",
    }
    dev.direct(*(f"CREATE VIEW reporting.unsafe_{n} AS SELECT count(*) FROM customers WHERE {it}" for n, it in enumerate(conditions)))
    for number, cause in enumerate(conditions.values()):
        done = classify(dev, f"unsafe_{number}", check=False)
        assert done.returncode == 1 and "cannot be declared safe" in done.stderr and cause in done.stderr, done.stderr

    # The edge does not trust the command.
    dev.writ("databases", "classify", "shop", "reporting.unsafe_0.*", "--set", "safe_view.00", token="ADMIN")
    until("the refusal", lambda: "declare it again" in outcome(dev, "TABLE reporting.unsafe_0"))


def test_a_materialized_view_is_read_as_it_is_stored(dev):
    dev.direct("CREATE MATERIALIZED VIEW reporting.stored AS SELECT split_part(email, '@', 2) AS email, count(*) FROM customers GROUP BY 1")
    sql = "SELECT * FROM reporting.stored WHERE email LIKE '%.org' ORDER BY 1"
    classify(dev, "stored", "--reset")
    assert "42501" in outcome(dev, sql)

    declare(dev, "stored")
    assert outcome(dev, sql) == dev.direct(sql) != ""
    held = dev.hold("REFRESH MATERIALIZED VIEW reporting.stored")
    dev.writ("approvals", "deny", held.id, "--reason", "a test", token="DBA1")
    held.end()

    classify(dev, "stored", "--reset")
    until("the view to be masked again", lambda: "42501" in outcome(dev, sql))
    if dev.has_roles:
        until("the grant to be revoked", lambda: not is_granted(dev, "stored"))


def test_the_audit_log_has_the_columns_behind_the_view(dev):
    dev.psql("ANALYST", "SELECT max(year) AS audited FROM reporting.birth_years")
    query = ("SELECT a.column_name, a.masked FROM access a JOIN statements s USING (statement_id) "
             "WHERE s.statement_text LIKE '%AS audited%' AND a.relation_name = 'customers' AND a.column_name = 'birth_date'")
    assert until("the record", lambda: dev.lake(query)) == [{"column_name": "birth_date", "masked": "f"}]


def test_an_agent_has_read_the_columns_behind_the_view(dev):
    dev.apply_policy('@id("after-addresses") forbid (principal is Agent, action == Action::"Read", resource == Table::"shop/public/products") '
                     'when { context.has_read.contains("pii.email") };\n')
    agent = Delegation(dev, "a report")
    agent.rows("SELECT email FROM customers LIMIT 1")
    agent.rows("SELECT id FROM products LIMIT 1")

    agent.rows("SELECT email FROM reporting.org_mail LIMIT 1")
    agent.refusal("query", sql="SELECT id FROM products LIMIT 1")


def test_a_declaration_needs_two_administrators_and_its_withdrawal_one(dev):
    dev.direct(f"CREATE VIEW reporting.guarded AS {VIEWS['domains']}")
    if not dev.two_administrators:
        dev.require_two_administrators()

    # Replacing a "harmless" override with a tag needs no second administrator for any other tag.
    dev.writ("databases", "classify", "shop", "reporting.guarded.*", "--harmless", "--ahead", token="ADMIN")
    assert classify(dev, "guarded", token="DBA1", check=False).returncode == 1
    request = awaited_request(classify(dev, "guarded", check=False))
    assert "declare the view" in dev.writ("approvals", "show", request, token="ADMIN").stdout
    assert "wrong answer" in outcome(dev, "TABLE reporting.guarded")

    dev.approve_as_second_administrator(request)
    until("the real result", lambda: "ERROR" not in outcome(dev, "TABLE reporting.guarded"))
    assert classify(dev, "guarded", "--reset", check=False).returncode == 0
    until("the refusal", lambda: "wrong answer" in outcome(dev, "TABLE reporting.guarded"))
