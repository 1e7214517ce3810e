"""A query string that the edge splits behaves as it does on the server (E11)."""

import threading

import psycopg2
import pytest

from approvals.helpers import approved_script, run_script
from corpus.wire import Url, Wire, bind, cstring, execute, message, parse
from testkit.dev import SSN, until

pytestmark = pytest.mark.timeout(300)

CREATE = "CREATE TEMP TABLE t (n int PRIMARY KEY)"
# These show the state that a case leaves behind.
AFTERWARDS = ["SAVEPOINT is_open", "COMMIT", "SELECT 'rows', count(*) FROM pg_temp.t"]
CASES = [
    [f"{CREATE}; INSERT INTO t VALUES (1), (2); SELECT sum(n) FROM t"],
    [f";; /* one */ {CREATE};; -- two\nINSERT INTO t VALUES (1); -- three"],
    # The string is one transaction.
    [f"{CREATE}; INSERT INTO t VALUES (1); INSERT INTO t VALUES (1); SELECT 'not reached'"],
    [f"{CREATE} ON COMMIT DROP; INSERT INTO t VALUES (1); SELECT n FROM t"],
    [f"{CREATE}; SET LOCAL work_mem = '9MB'; SHOW work_mem", "SHOW work_mem"],
    # A deferred constraint fails in place of the last statement's result.
    ["CREATE TEMP TABLE t (n int UNIQUE DEFERRABLE INITIALLY DEFERRED); INSERT INTO t VALUES (1), (1)"],
    # The client's own transaction commands.
    [f"BEGIN; {CREATE}; INSERT INTO t VALUES (1); COMMIT"],
    [f"BEGIN; {CREATE}; INSERT INTO t VALUES (1)"],
    [f"BEGIN; {CREATE}; SELECT 1 / 0; COMMIT"],
    [f"{CREATE}; BEGIN; INSERT INTO t VALUES (1)"],
    [f"BEGIN; {CREATE}; COMMIT; INSERT INTO t VALUES (1); SELECT 1 / 0"],
    [f"BEGIN; {CREATE}; SAVEPOINT a; INSERT INTO t VALUES (1); ROLLBACK TO a; INSERT INTO t VALUES (2); COMMIT"],
    [f"{CREATE}; SAVEPOINT a; SELECT 1"],
    [f"{CREATE}; COMMIT AND CHAIN; SELECT 1 / 0"],
    [f"BEGIN; {CREATE}; COMMIT AND CHAIN; INSERT INTO t VALUES (1)"],
    ["BEGIN", f"{CREATE}; INSERT INTO t VALUES (1)"],
    ["BEGIN", "SELECT 1 / 0", f"{CREATE}; INSERT INTO t VALUES (1)"],
    ["BEGIN", "SELECT 1 / 0", f"ROLLBACK; {CREATE}; INSERT INTO t VALUES (1)"],
    # Other kinds of statement.
    [f"SELECT 'é'; {CREATE};\nSELECT n, 1 + true FROM t"],
    [f"{CREATE}; COPY (SELECT 1 UNION SELECT 2) TO STDOUT; SELECT 3"],
    ["PREPARE p (int) AS SELECT $1 + 1; EXECUTE p (1); DEALLOCATE p"],
    ["SET search_path = pg_catalog; SELECT count(*) > 0 FROM pg_class"],
]


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


def transcript(dev, who, commands):
    done = dev.psql(who, *commands, *AFTERWARDS, check=False, stop=False, args=["-v", "VERBOSITY=sqlstate"])
    return done.stdout, done.stderr


def test_results_errors_and_transactions_match_the_servers(dev):
    for commands in CASES:
        assert transcript(dev, "DEVELOPER", commands) == transcript(dev, "DIRECT", commands), commands


def test_an_error_has_its_position_in_the_query_string(dev):
    text = f"SELECT 'é'; {CREATE}; SELECT n + true FROM t, customers"
    with pytest.raises(psycopg2.Error) as raised:
        dev.connect()[1].execute(text)
    assert int(raised.value.diag.statement_position) == text.index("+") + 1


def test_copy_from_the_client_runs_between_two_parts(dev):
    command = ["psql", dev.url("DEVELOPER"), "-XAt", "-c", f"{CREATE}; COPY t FROM STDIN; SELECT sum(n) FROM t"]
    assert dev.run(command, input="1\n2\n").stdout.split("\n")[-2] == "3"


def test_each_part_is_decided_on_what_the_earlier_ones_did(dev):
    assert "***" in dev.psql("DEVELOPER", "CREATE TEMP TABLE t AS SELECT ssn FROM customers; TABLE t LIMIT 1")
    assert not SSN.search(dev.psql("DEVELOPER", "SET search_path = pg_catalog, public; SELECT ssn FROM customers"))

    stock = "SELECT stock FROM products WHERE id = 1"
    before = dev.direct(stock)
    refused = dev.psql("AGENT", f"UPDATE products SET stock = stock + 1 WHERE id = 1; {CREATE}; DELETE FROM payments", check=False)
    assert "UPDATE 1" in refused.stdout and "42501" in refused.stderr, refused
    assert dev.direct(stock) == before, "a refused part rolls the earlier ones back"


def test_a_query_string_with_held_ddl_is_refused_at_once_and_runs_as_a_script(dev):
    statements = ["CREATE TABLE notes (n int)", "INSERT INTO notes VALUES (1)", "ALTER TABLE notes ADD m int", "SELECT count(*) FROM notes"]
    before = dev.pending()
    assert "writ approvals request --file" in dev.psql("DEVELOPER", "; ".join(statements), check=False).stderr
    assert dev.pending() == before and dev.direct("SELECT to_regclass('notes') IS NULL") == "t"

    result = run_script(dev, approved_script(dev, statements))
    assert [it["command"] for it in result["statements"]] == ["CREATE TABLE", "INSERT 0 1", "ALTER TABLE", "SELECT 1"]


def test_a_query_string_is_split_only_once_the_state_of_its_transaction_is_known(dev):
    change = "UPDATE products SET stock = stock + 1 WHERE id = 2"
    stock = "SELECT stock FROM products WHERE id = 2"
    before = dev.direct(stock)

    def query(text):
        return message(b"Q", cstring(text))

    without_sync = parse("", "BEGIN") + bind("", "") + execute("")
    for first, expected in [(query("BEGIN"), b"UPDATE 1"), (without_sync, b"send each statement by itself")]:
        session = Wire(Url(dev.url("DEVELOPER")))
        session.send(first + query(f"{change}; {CREATE}") + query("ROLLBACK") + query("SELECT 'the end'"))

        replies = b""
        while b"the end" not in replies:
            replies += session.receive()[1]
        assert expected in replies and dev.direct(stock) == before, replies


def test_a_cancel_request_ends_the_query_string(dev):
    connection, cursor = dev.connect()

    def cancel():
        until("the sleep", lambda: dev.direct("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1")
        connection.cancel()

    canceller = threading.Thread(target=cancel)
    canceller.start()
    with pytest.raises(psycopg2.errors.QueryCanceled):
        cursor.execute(f"{CREATE}; SELECT pg_sleep(100); INSERT INTO t VALUES (1)")
    canceller.join()

    assert connection.info.transaction_status == psycopg2.extensions.TRANSACTION_STATUS_IDLE
    cursor.execute(CREATE)
