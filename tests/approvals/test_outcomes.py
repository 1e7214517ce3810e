"""A change that committed is never reported as an error, and one that is reported as an error has not committed (E10)."""

import contextlib
import select
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from testkit.dev import until

from .helpers import create, wait_for_edge

pytestmark = pytest.mark.timeout(180)

ASLEEP = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
BLOCKED = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%kind ||%'"


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    dev.apply_policy('@exempt_from("pack.hold-destructive, pack.hold-unbounded") permit (principal is Service, action == Action::"WithoutApproval", resource);')
    return dev


def service(dev, name):
    """Adds a masked service that needs no approvals, and returns a function that connects as it."""
    dev.writ("identities", "add", f"service:{name}", token="ADMIN")
    token = dev.writ("token", "issue", f"service:{name}", token="ADMIN").stdout.strip()
    wait_for_edge(dev)
    return lambda: psycopg.connect(dev.url("DEVELOPER"), user=name, password=token, autocommit=True)


def pipelined(connection, statements):
    """Sends statements with one Sync, and returns the first error's SQLSTATE."""
    raw, status = connection.pgconn, psycopg.pq.ExecStatus
    raw.enter_pipeline_mode()
    for statement in statements:
        raw.send_query_params(statement.encode(), None)
    raw.pipeline_sync()
    while True:
        while raw.is_busy():
            select.select([raw.socket], [], [], 60)
            raw.consume_input()
        result = raw.get_result()
        if result and result.status == status.FATAL_ERROR:
            return result.error_field(ord("C")).decode()
        if result and result.status == status.PIPELINE_SYNC:
            return raw.exit_pipeline_mode()


def test_a_revoked_session_reports_every_write_that_committed(dev):
    # One cancel request can interrupt twice, because PostgreSQL signals both the backend and its process group.
    create(dev, "counted", "CREATE TABLE counted (n int); CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS "
           "$$ BEGIN BEGIN PERFORM pg_sleep(60); EXCEPTION WHEN query_canceled THEN PERFORM pg_sleep(0.5); END;"
           "RETURN NULL; EXCEPTION WHEN query_canceled THEN RETURN NULL; END $$;"
           "CREATE CONSTRAINT TRIGGER linger AFTER INSERT ON counted INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION linger()")
    connect, insert = service(dev, "writer"), "INSERT INTO counted VALUES "

    def run(statements):
        with connect() as connection:
            for statement in statements:
                if isinstance(statement, tuple):
                    assert pipelined(connection, statement) is None
                else:
                    connection.execute(statement, [1] if "%s" in statement else None)
            with pytest.raises(psycopg.OperationalError):
                connection.execute(insert + "(2)")

    # Each commit waits for the cancel request, and then succeeds.
    ways = [[insert + "(1)"], [insert + "(%s)"], [insert + "(1) RETURNING n"], [insert + "(%s) RETURNING n"], ["BEGIN", insert + "(1)", "COMMIT"],
            [(insert + "(1) RETURNING n", "SELECT 1")], ["BEGIN", ("COMMIT", insert + "(1)")]]
    with ThreadPoolExecutor(len(ways)) as threads:
        runs = threads.map(run, ways)
        until("the commits", lambda: dev.direct(ASLEEP) == str(len(ways)))
        dev.writ("identities", "disable", "service:writer", token="ADMIN")
        list(runs)
    assert dev.direct("SELECT sum(n) FROM counted") == str(len(ways))


def test_a_write_that_does_not_answer_has_an_unknown_outcome(dev):
    create(dev, "stuck", "CREATE TABLE stuck (n int); CREATE FUNCTION resist() RETURNS trigger LANGUAGE plpgsql AS "
           "$$ BEGIN BEGIN PERFORM pg_sleep(60); EXCEPTION WHEN query_canceled THEN PERFORM pg_sleep(60); END;"
           "EXCEPTION WHEN query_canceled THEN PERFORM pg_sleep(60); END $$;"
           "CREATE TRIGGER resist AFTER INSERT ON stuck FOR EACH ROW EXECUTE FUNCTION resist()")
    connect = service(dev, "stubborn")
    with ThreadPoolExecutor(2) as threads:
        runs = [threads.submit(connect().execute, it) for it in ("INSERT INTO stuck VALUES (1)", "INSERT INTO stuck SELECT 1 FROM pg_sleep(60)")]
        until("the statements", lambda: dev.direct(ASLEEP) == "2")
        dev.writ("identities", "disable", "service:stubborn", token="ADMIN")
        assert [it.exception().sqlstate for it in runs] == ["08007", "57P01"]
    until("the backend's end", lambda: dev.direct(ASLEEP) == "0", 30)


@pytest.mark.parametrize("name, rows", [("revoked", "0"), ("cancelled", "1")])
def test_a_pipelined_write_starts_after_a_cancel_request_but_not_after_a_revocation(dev, name, rows):
    create(dev, name, f"CREATE TABLE {name} (n int PRIMARY KEY)")
    # PostgreSQL signals a cancel request twice, and the second signal can fail one later statement.
    writes = 2 * [f"INSERT INTO {name} VALUES (1) ON CONFLICT DO NOTHING"]
    with contextlib.closing(service(dev, name)()) as connection:
        connection.execute(f"INSERT INTO {name} VALUES (0)")
        connection.pgconn.enter_pipeline_mode()
        for statement in "SELECT pg_sleep(100)", *writes:
            connection.pgconn.send_query_params(statement.encode(), None)
            connection.pgconn.pipeline_sync()
        backend = until("the first statement", lambda: dev.direct(ASLEEP.replace("count(*)", "pid")))
        if name == "revoked":
            dev.writ("identities", "disable", f"service:{name}", token="ADMIN")
            until("the backend's end", lambda: not dev.direct(f"SELECT 1 FROM pg_stat_activity WHERE pid = {backend}"), 60)
        else:
            connection.cancel()
        until("the outcome", lambda: dev.direct(f"SELECT sum(n) FROM {name}") == rows)


@pytest.mark.parametrize("name, value", [("simple", "1"), ("extended", "%s")])
def test_a_write_whose_rows_lose_a_race_with_ddl_is_rolled_back(dev, name, value):
    create(dev, name, f"CREATE TABLE {name} AS SELECT id, 0 AS n, ssn, 'x' AS kind FROM customers WHERE id < 6; ALTER TABLE {name} ADD PRIMARY KEY (id)")
    until("the classification", lambda: dev.psql("DEVELOPER", f"SELECT kind FROM {name} LIMIT 1") == "x")
    update = f"UPDATE {name} SET n = n + {value} WHERE id = 1 RETURNING kind || ''", [1] if value == "%s" else None
    with service(dev, name)() as connection, psycopg.connect(dev.url("DIRECT")) as direct, ThreadPoolExecutor(1) as threads:
        assert connection.execute(*update).fetchall() == [("x",)]
        direct.execute(f"ALTER TABLE {name} RENAME kind TO was; ALTER TABLE {name} RENAME ssn TO kind; GRANT SELECT ON {name} TO PUBLIC")
        run = threads.submit(connection.execute, *update)
        until("the wait for the lock", lambda: dev.direct(BLOCKED + " AND query_start < now() - interval '1 s'") == "1")
        direct.commit()
        assert run.exception().sqlstate == "40001"
    assert dev.direct(f"REVOKE SELECT ON {name} FROM PUBLIC", f"SELECT sum(n) FROM {name}").endswith("1")


def test_a_pipeline_that_has_written_is_not_told_to_retry(dev):
    create(dev, "piped", "CREATE TABLE earlier (n int); CREATE TABLE piped AS SELECT ssn, 'x' AS kind FROM customers LIMIT 5")
    until("the classification", lambda: dev.psql("DEVELOPER", "SELECT kind FROM piped LIMIT 1") == "x")
    with contextlib.closing(service(dev, "piper")()) as connection, psycopg.connect(dev.url("DIRECT")) as direct, ThreadPoolExecutor(1) as threads:
        direct.execute("ALTER TABLE piped RENAME kind TO was; ALTER TABLE piped RENAME ssn TO kind")
        run = threads.submit(pipelined, connection, ["INSERT INTO earlier VALUES (1) RETURNING n", "SELECT kind || '' FROM piped"])
        until("the wait for the lock", lambda: dev.direct(BLOCKED + " AND query_start < now() - interval '1 s'") == "1")
        direct.commit()
        assert run.result() == "08007"


def test_a_query_string_that_redefines_what_it_reads_succeeds(dev):
    create(dev, "own", "CREATE TABLE own AS SELECT 1 AS a, 2 AS b, 3 AS c")
    text = "SELECT {0}, pg_sleep(1) FROM {1}; ALTER TABLE {1} RENAME {0} TO {0}2; ALTER TABLE {1} RENAME TO own_{0}"
    with service(dev, "owner")() as connection:
        assert connection.execute(text.format("b", "own")).fetchone()[0] == 2
        connection.execute(f"BEGIN; {text.format('c', 'own_b')}; COMMIT")
    assert dev.direct("SELECT b2, c2 FROM own_c") == "2|3"


def test_a_transaction_that_a_query_string_begins_can_be_rolled_back(dev):
    create(dev, "copied", "CREATE TABLE copied (n bigint)")
    with service(dev, "copier")() as connection:
        for end, expected in (("ROLLBACK", "0"), ("COMMIT", "1")):
            connection.execute("BEGIN; INSERT INTO copied SELECT id FROM products WHERE id = 1")
            connection.execute(end)
            assert dev.direct("SELECT count(*) FROM copied") == expected
