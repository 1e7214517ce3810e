"""What the default pack gives to members of `dba`, and to nobody below them (docs/guides/dba.md)."""

import json
import re

import pytest

from console.browsing import open_console, recorded, shows
from mysql.servers import connect, install_mariadb
from testkit.dev import SSN, until

# Each statement has the value 4711 or the word "secret" in another lexical position. The second text is what a DBA sees.
SESSION_TEXTS = [
    ("SELECT 4711, -4711.5e3, 'secret', 'it''s a secret' AS c1", "SELECT ?, -?, '', '' AS c1"),
    ("""SELECT 1 AS "it's", 'secret' """, """SELECT ? AS "it's", '' """),
    (r"SELECT 'a', E'\' secret', 'secret'", "SELECT '', E'"),
    ("SELECT 'a'\n'secret', U&'secret', x'4711'", "SELECT ''\n'', U&'', x''"),
    ("SELECT $$ ' $$, 'secret', $x$secret$x$", "SELECT $"),
    ("/* it's secret */ SELECT/**/4711 -- it's secret\n, 'secret'", " SELECT? \n, ''"),
    ("SELECT 1 /* a /* ' */ secret */, 'secret'", "SELECT ? /*"),
    ("SELECT 1 /* a /*/ */ secret */", "SELECT ? /*"),
    ("SELECT '" + "secret '' " * 200 + "'", "SELECT '"),
]


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--mysql")


def test_a_dba_sees_statistics_and_a_developer_does_not(dev):
    read = "SELECT n_dead_tup IS NULL FROM pg_stat_user_tables WHERE relname = 'customers'"
    assert dev.psql("DBA1", read) == "f" and "Buffers" in dev.psql("DBA1", "EXPLAIN (ANALYZE, BUFFERS) SELECT * FROM customers")
    assert dev.psql("DEVELOPER", read.replace(" IS NULL", "")) == ""
    assert not SSN.search(dev.psql("DBA1", "SELECT * FROM customers", "SELECT * FROM pg_stats"))
    with connect(dev, "DBA1") as dba, connect(dev) as dana:
        for sql in "SHOW GLOBAL STATUS", "SHOW STATUS LIKE 'Com_sel%'":
            assert "Com_select" in dict(dba.rows(sql))
            assert not [name for name, _ in dana.rows(sql) if name.startswith(("Com_", "Handler_", "Innodb_", "Rows_"))]
        for sql in "SHOW ENGINE INNODB STATUS", "SELECT * FROM information_schema.global_status, information_schema.innodb_trx":
            assert dba.query(sql).error.number == 1227


def test_a_dba_cannot_measure_the_log_that_a_change_writes(dev):
    """The size of a log record reveals the masked bytes beside a changed column."""
    change = "EXPLAIN (ANALYZE, WAL) UPDATE support_tickets SET state = state WHERE id = 7"
    measures = [(change, "WAL:"), ("SELECT pg_current_wal_insert_lsn()", "/"), ("SELECT wal_bytes > 0 FROM pg_stat_wal", "t")]
    for sql, sign in measures:
        assert sign in dev.psql("ADMIN", sql), "control"
        assert sign not in dev.psql("DBA1", sql, check=False).stdout
    with connect(dev, "DBA1") as dba, connect(dev, "ADMIN") as admin:
        log = re.compile("lsn|log_|binlog|written|bytes_(sent|rec)", re.I)
        for sql in "SHOW GLOBAL STATUS", "SHOW STATUS LIKE 'Innodb%'":
            seen = [[name for name, _ in it.rows(sql) if log.search(name) and not name.startswith("Com_")] for it in (dba, admin)]
            assert not seen[0] and seen[1], seen
        for sql in "SHOW STATUS WHERE Value > 0", "SHOW MASTER STATUS", "SELECT * FROM information_schema.global_status":
            assert dba.query(sql).error.number == 1227


@pytest.mark.parametrize("sql, shown", SESSION_TEXTS, ids=range(len(SESSION_TEXTS)))
def test_a_dba_sees_the_sql_of_other_sessions_without_literals(dev, sql, shown):
    connection, cursor = dev.connect("DIRECT")
    cursor.execute(sql)

    def seen_by(who):
        own, reader = dev.connect(who)
        reader.execute(f"SELECT query FROM pg_stat_activity WHERE pid = {connection.get_backend_pid()}")
        [text] = reader.fetchone()
        own.close()
        return text

    assert (seen_by("DBA1"), seen_by("DEVELOPER")) == (shown, "***")
    assert sql.startswith(seen_by("ADMIN")) and "secret" in seen_by("ADMIN"), "control"
    assert dev.psql("DBA1", "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%secret%' OR query ~ '4711'") == "0"
    for call in "pg_stat_get_activity(NULL)", "pg_stat_get_backend_idset() id, pg_stat_get_backend_activity(id)":
        assert "42501" in dev.psql("DBA1", f"SELECT * FROM {call}", check=False).stderr
    connection.close()


def test_a_dba_sees_what_was_approved_and_the_policy(dev, chromium):
    for vote, who, marker in ("approve", "DBA1", "by_bora"), ("approve", "DBA2", "by_boris"):
        held = dev.hold(f"UPDATE products AS {marker} SET stock = stock")
        dev.writ("approvals", vote, held.id, token=who)
        held.end()
    recorded(dev, "of_nobody")
    page = open_console(dev, chromium, "DBA1", "/audit")
    until("the approval in the lake", lambda: "by_bora" in page.reload().text())
    assert "by_boris" not in page.content() and "of_nobody" not in page.content()
    page.get_by_role("link", name="by_bora").first.click()
    shows(page, "UPDATE products AS by_bora")
    texts = dev.writ("audit", "sql", "SELECT statement_text FROM approvals", token="DBA1", env={"WRIT_LAKE_URL": ""}).stdout
    assert "by_bora" in texts and "by_boris" not in texts
    for command in [("show",), ("sees", "user:dana", "shop"), *(("explain", "user:dana", it, "SELECT 1") for it in ("shop", "shop-mysql"))]:
        dev.writ("policy", *command, token="DBA1")
        assert dev.writ("policy", *command, token="ANALYST", check=False).returncode != 0


def test_a_dba_requests_personal_data_from_another_dba(dev):
    request = json.loads(dev.writ("access", "request", "--group", "pii-readers", "--for", "10m", "--reason", "INC-1", "--json", token="DBA2").stdout)["id"]
    assert dev.writ("approvals", "approve", request, token="DBA2", check=False).returncode != 0
    dev.writ("approvals", "approve", request, token="DBA1")
    until("real values", lambda: SSN.search(dev.psql("DBA2", "SELECT ssn FROM customers WHERE id = 1")))


def test_a_grant_by_a_dba_waits_for_an_administrator(dev):
    dev.as_superuser("CREATE ROLE reports")
    grant, is_granted = "GRANT SELECT ON customers TO reports", "SELECT has_table_privilege('reports', 'customers', 'SELECT')"
    assert "closed.administer" in dev.psql("DEVELOPER", grant, check=False).stderr
    for sql in "GRANT shop_app TO reports", "ALTER ROLE reports LOGIN", f"{grant}; SET ROLE shop_app":
        assert "closed.administer" in dev.psql("DBA1", sql, check=False).stderr
    held = dev.hold(grant, who="DBA1")
    assert dev.writ("approvals", "approve", held.id, token="DBA2", check=False).returncode != 0 and dev.direct(is_granted) == "f"
    dev.writ("approvals", "approve", held.id, token="ADMIN")
    assert held.end()[0] == "GRANT" and dev.direct(is_granted) == "t"
    with connect(dev, "DBA1") as dba:
        for grantee in "reports", "'reports'@'%', `a`@localhost WITH GRANT OPTION":
            assert re.search(r"apr-\w+", str(dba.query(f"GRANT SELECT ON shop.orders TO {grantee}").error))
        for sql in ("GRANT USAGE ON shop.orders TO CURRENT_USER IDENTIFIED BY 'pw'", "GRANT SELECT ON shop.orders TO a@b REQUIRE NONE",
                    "GRANT PROXY ON root TO reports", "GRANT clerks TO reports", "GRANT SELECT ON shop.orders TO a WITH MAX_USER_CONNECTIONS 1"):
            assert "apr-" not in str(refused := dba.query(sql).error) and refused.number == 1227, sql


@pytest.mark.parametrize("login", ["writer role", "main login"])
def test_a_dbas_estimates_do_not_depend_on_masked_values(dev, login):
    """Runs last, because it removes the limited roles."""
    if login == "main login":
        dev.use_main_login_only()
        until("the main login", lambda: dev.psql("DBA1", "SELECT current_user", check=False).stdout.strip() == "shop_app")
    table = login.replace(" ", "_")
    dev.direct(f"CREATE TABLE {table} AS SELECT id, 'x' AS ssn FROM generate_series(1, 200) id")
    dev.writ("databases", "classify", "shop", f"public.{table}.ssn", "--set", "pii.national_id", "--ahead", token="ADMIN")
    until("the table", lambda: dev.psql("DBA1", f"SELECT id, ssn FROM {table} LIMIT 1", check=False).stdout.strip() == "1|***-**-****")
    plans = [f"EXPLAIN SELECT * FROM {table} WHERE id < 50", f"EXPLAIN SELECT * FROM {table} a JOIN {table} b USING (id) ORDER BY id"]

    def observe(value):
        # Both versions fit into one page.
        dev.direct(f"TRUNCATE {table}", f"INSERT INTO {table} SELECT id, {value} FROM generate_series(1, 200) id", f"ANALYZE {table}")
        return dev.psql("DBA1", *plans), dev.direct(*plans)

    (first, first_direct), (second, second_direct) = observe("'a'"), observe("lpad(id::text, 3)")
    assert first == second and "rows=49" in first
    assert first_direct != second_direct, "control"
    no_estimates = "(cost=0.00..0.00 rows=1 width=0)"
    assert no_estimates in dev.psql("DEVELOPER", plans[0])
    assert no_estimates in dev.psql("DBA1", f"PREPARE p AS SELECT * FROM {table}", "EXPLAIN EXECUTE p")
