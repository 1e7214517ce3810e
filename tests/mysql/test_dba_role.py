"""The process list and the plans that a DBA gets on MySQL and MariaDB (docs/guides/dba.md)."""

import re

import pytest

from testkit.dev import until

from .corpus import EMAIL, HARMLESS, SCHEMA, TAGS, row_statements
from .servers import connect, direct
from .wire import QUERY, Connection

# Each text has the value 4711 or the word "secret" in another lexical position. The second text is what a DBA sees.
SESSION_TEXTS = [
    ("4711, -4711.5e3, .4711, 0x4711, x'4711', 'it''s a secret' AS c1", "?, -?, .?, ?, x'', '''' AS c1"),
    ("""'a " secret', "a ' secret", 1 AS `c 1'`, 'secret'""", """'', "", ? AS """),
    (r"'a' AS `c1`, '\' secret', 'secret'", "'' AS `c1`, ''"),
    ("/* it's secret */ 4711 /*/ ' */, 'secret'", " ? , ''"),
    ("1 /*! , '*/ secret' */", "? "),
    ("1 -- it's\n, 'secret'", "? "),
    ("1 # it's\n, 'secret'", "? "),
    ("'a\nsecret', _utf8mb4'secret'", "'', _utf8mb4''"),
]


@pytest.fixture(scope="module")
def dev(server):
    with Connection(server.url) as session:
        for statement in SCHEMA + row_statements(0):
            session.query(statement).ok()
    with Connection(server.root_url) as root:
        root.rows("GRANT PROCESS ON *.* TO app")
    dev = server.dev.start("--database-url", server.url)
    for column, choice in [*((name, ["--set", tag]) for name, tag in TAGS.items()), *((name, ["--harmless"]) for name in HARMLESS)]:
        dev.writ("databases", "classify", "app", f"app.{column}", *choice, "--reason", "test", token="ADMIN")
    with connect(dev, "DBA1") as dba:
        until("the tags at the edge", lambda: dba.query("SELECT remark, size FROM people, badges LIMIT 1").rows[0][1] != "***")
    return dev


@pytest.mark.parametrize("sql, shown", SESSION_TEXTS, ids=range(len(SESSION_TEXTS)))
def test_a_dba_sees_the_sql_of_other_sessions_without_literals(dev, sql, shown):
    with connect(dev, "DIRECT") as holder, connect(dev, "DIRECT") as other, connect(dev, "DBA1") as dba, connect(dev) as dana:
        holder.rows("SELECT get_lock('busy', 60)")
        [(number,)] = other.rows("SELECT connection_id()")
        other.send(QUERY, f"SELECT get_lock('busy', 60), {sql}")
        read = f"SELECT p.info FROM information_schema.processlist p WHERE id = {number}"
        until("the statement", lambda: re.search("secret|4711", str(holder.rows(read))))
        assert dba.rows(read) == [(f"SELECT get_lock('', ?), {shown}",)]
        for listing in "SHOW PROCESSLIST", "SHOW FULL PROCESSLIST", "SELECT * FROM information_schema.processlist":
            assert [row[7] for row in dba.rows(listing) if row[0] == number] == [f"SELECT get_lock('', ?), {shown}"]
            assert dana.query(listing).error.number == 1227
        assert dba.rows(f"{read} AND (info LIKE '%secret%' OR info LIKE '%4711%')") == []
        assert dba.query(read.replace("p.info", "p.info_binary")).error
        holder.rows("SELECT release_lock('busy')")


def test_a_dba_sees_which_session_waits_for_a_row_lock(dev):
    with connect(dev, "DIRECT") as holder, connect(dev, "DIRECT") as waiter, connect(dev, "DBA1") as dba, connect(dev) as dana:
        ids = tuple(it.rows("SELECT connection_id()")[0][0] for it in (waiter, holder))
        holder.rows("BEGIN")
        holder.rows("SELECT id FROM people WHERE id = 1 FOR UPDATE")
        waiter.send(QUERY, "SELECT 'secret' FROM people WHERE id = 1 FOR UPDATE")
        waiting = "SELECT trx_mysql_thread_id, trx_query FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"
        # InnoDB refreshes these tables only after 0.1 seconds without a read.
        until("the wait, with its literal", lambda: "secret" in str(holder.rows(waiting)), interval=0.3)
        assert dba.rows(waiting) == [(ids[0], "SELECT '' FROM people WHERE id = ? FOR UPDATE")]
        assert dana.query(waiting).error.number == 1227
        for closed in "trx_rows_locked FROM information_schema.innodb_trx", "* FROM information_schema.innodb_locks", "* FROM sys.innodb_lock_waits":
            assert dba.query(f"SELECT {closed}").error, closed
        if "MariaDB" in str(holder.rows("SELECT version()")):
            assert dba.rows("SELECT w.trx_mysql_thread_id, b.trx_mysql_thread_id FROM information_schema.innodb_lock_waits "
                            "JOIN information_schema.innodb_trx w ON w.trx_id = requesting_trx_id "
                            "JOIN information_schema.innodb_trx b ON b.trx_id = blocking_trx_id") == [ids]
            assert dba.rows("SHOW STATUS LIKE 'Slaves_connected'") == [("Slaves_connected", "0")]
        holder.rows("ROLLBACK")


def test_a_grant_on_all_databases_waits_for_an_administrator(dev):
    with connect(dev, "DBA1") as dba:
        assert "apr-" in str(dba.query("GRANT PROCESS ON *.* TO app").error)
        assert "syntax error" in str(dba.query("SELECT *.* FROM people").error)


def test_a_dbas_plans_have_estimates_and_do_not_depend_on_masked_values(dev):
    queries = ["SELECT * FROM people WHERE id = 1", "SELECT ssn, email FROM people WHERE city_id = 2 ORDER BY email", "SELECT id FROM people WHERE birth_date IS NULL",
               "SELECT p.ssn, v.page FROM people p JOIN visits v ON v.person_id = p.id WHERE p.id = 8", "SELECT id FROM people WHERE tier = 'gold'",
               f"SELECT id FROM people WHERE email = {EMAIL}", "SELECT (SELECT salary FROM people WHERE id = 1) FROM cities", "SELECT id FROM badges"]

    def plans(who):
        with connect(dev, who) as session:
            replies = [(session.query(f"EXPLAIN {form} {sql}"), session.query("SHOW WARNINGS").rows) for sql in queries for form in ("", "FORMAT=JSON", "EXTENDED")]
        return [reply.error.number if reply.error else (reply.rows, warnings) for reply, warnings in replies]

    results = []
    for version in 0, 1:
        direct(dev, *row_statements(version))
        results.append({who: plans(who) for who in ("DBA1", "DIRECT")})
    assert results[0]["DBA1"] == results[1]["DBA1"] and results[0]["DIRECT"] != results[1]["DIRECT"]
    assert "12" in results[0]["DBA1"][3][0][-1], "the estimate for one city"
    with connect(dev, "DBA1") as dba, connect(dev) as dana:
        assert dana.query(f"EXPLAIN {queries[0]}").error.number == dba.query("EXPLAIN UPDATE people SET score = 1 WHERE id = 1").error.number == 1227
