"""Transaction pooling: many sessions share few connections, and no session sees the state of another.

The first test registers the pooled database, and the last one removes it.
"""

import concurrent.futures
import functools
import os
import random
import socket
import struct
import subprocess
import threading

import psycopg2
import pytest

from testkit.dev import PATIENCE_SECONDS, SSN, until
from .pooled_database import CONNECTIONS, add_shared, connect, shared

# What a session may leave in its connection, how it sees it itself, and what a session that has nothing of it sees.
STATES = {
    "a setting": ("SET work_mem = '77MB'", "SHOW work_mem", "77MB", "4MB"),
    "set_config": ("SELECT set_config('statement_timeout', '12345', false)", "SHOW statement_timeout", "12345ms", "0"),
    "what transactions begin with": ("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                                     "SHOW transaction_isolation", "serializable", "read committed"),
    "a temporary table": ("CREATE TEMP TABLE mine AS SELECT 1 AS n", "SELECT to_regclass('mine') IS NOT NULL", True, False),
    "an advisory lock": ("SELECT pg_advisory_lock(4711)",
                         "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()", 1, 0),
    "LISTEN": ("LISTEN news", "SELECT count(*) FROM pg_listening_channels()", 1, 0),
    "PREPARE": ("PREPARE mine AS SELECT 1", "SELECT count(*) FROM pg_prepared_statements WHERE name = 'mine'", 1, 0),
    "a cursor WITH HOLD": ("DECLARE mine CURSOR WITH HOLD FOR SELECT 1",
                           "SELECT count(*) FROM pg_cursors WHERE name = 'mine'", 1, 0),
}


@pytest.fixture(autouse=True)
def pooled_database(dev):
    if "shared" not in dev.writ("databases", "list", token="ADMIN").stdout.split():
        add_shared(dev)


def one(cursor, query):
    cursor.execute(query)
    return cursor.fetchone()[0]


def work(dev, _):
    connection, cursor = connect(dev)
    seen = set()
    for _ in range(10):
        seen.add(one(cursor, "SELECT pg_backend_pid()"))
        ssn = one(cursor, "SELECT ssn FROM customers LIMIT 1")
        assert not SSN.search(ssn), ssn
    connection.close()
    return seen


def test_many_sessions_share_few_connections(dev):
    with concurrent.futures.ThreadPoolExecutor(60) as pool:
        pids = set().union(*pool.map(functools.partial(work, dev), range(60)))
    assert 1 <= len(pids) <= CONNECTIONS, pids
    connection, cursor = connect(dev, "ADMIN")
    assert one(cursor, "SELECT current_setting('writ.principal')") == "user:ada"
    assert one(cursor, "SELECT pg_backend_pid()") not in pids, "a connection of another principal's"
    connection.close()


def test_session_state_does_not_leak_through_pooled_connections(dev):
    for what, (leave, look, own, other) in STATES.items():
        mine, cursor = connect(dev)
        cursor.execute(leave)
        others = [connect(dev) for _ in range(CONNECTIONS + 1)]
        for _ in range(2):
            assert one(cursor, look) == own, what
            seen = [one(c, look) for _, c in others]
            assert seen == [other] * len(seen), (what, seen)
        mine.close()
        seen = [one(c, look) for _, c in others]
        assert seen == [other] * len(seen), (what, seen)
        for connection, _ in others:
            connection.close()


def test_prepared_statements_work_in_shared_connections(dev):
    script = os.path.join(dev.dir, "shared.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("\\set n random(1, 100)\nSELECT id, full_name FROM customers WHERE id = :n;\n"
                   "BEGIN;\nSELECT count(*) FROM orders WHERE customer_id = :n;\nCOMMIT;\n")
    # A thread for each client: pgbench prepares without looking after the others of its thread.
    for mode in ("extended", "prepared"):
        done = dev.run(["pgbench", shared(dev, "DEVELOPER"), "-n", "-M", mode, "-c", "12", "-j", "12",
                        "-t", "40", "-f", script])
        assert "number of transactions actually processed: 480/480" in done.stdout, done.stdout + done.stderr


def test_a_cancel_request_never_affects_another_session(dev):
    stop = threading.Event()

    def bystander(_):
        connection, cursor = connect(dev)
        count = 0
        while not stop.is_set():
            one(cursor, "SELECT count(*) FROM orders")
            count += 1
        connection.close()
        return count

    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        counts = [pool.submit(bystander, n) for n in range(4)]
        victim, cursor = connect(dev)
        cancelled = 0
        for _ in range(40):
            timer = threading.Timer(0.02, victim.cancel)
            timer.start()
            try:
                cursor.execute("SELECT pg_sleep(0.02)")
            except psycopg2.errors.QueryCanceled:
                cancelled += 1
            timer.join()
        stop.set()
        assert all(c.result() > 0 for c in counts)
    assert 0 < cancelled, "no cancel came in time"


def hold_all(dev):
    holding = []
    for _ in range(CONNECTIONS):
        connection, cursor = connect(dev)
        cursor.execute("BEGIN")
        holding.append((connection, cursor))
    return holding


def waits(dev, count):
    return f"writ_edge_pool_waiting_sessions {count}\n" in dev.edge_page("/metrics")


@pytest.mark.alone
def test_a_cancel_ends_the_wait_for_a_connection(dev):
    # A first one of its kind logs in with a connection; what waits below is a statement.
    subprocess.run(["psql", shared(dev, "DEVELOPER"), "-X", "-q", "-c", "SELECT 1"], check=True, stdout=subprocess.DEVNULL)
    holding = hold_all(dev)
    waiting, cursor = connect(dev)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        answer = pool.submit(one, cursor, "SELECT 'cancelled in the line'")
        until("the wait", lambda: waits(dev, 1))
        waiting.cancel()
        error = answer.exception(timeout=5)
        assert error.pgcode == "57014" and "waited for a connection" in str(error), error
        until("its place", lambda: waits(dev, 0), 2.0)
        # Its client goes on, and this time another one goes away.
        answer = pool.submit(one, cursor, "SELECT 'served'")
        until("the wait", lambda: waits(dev, 1))
        leaving = subprocess.Popen(["psql", shared(dev, "DEVELOPER"), "-X", "-c", "SELECT 'left in the line'"])
        until("both", lambda: waits(dev, 2))
        leaving.kill()
        leaving.wait()
        until("one", lambda: waits(dev, 1))
        holding[0][1].execute("COMMIT")
        assert answer.result(timeout=10) == "served"
    for connection, _ in [*holding, (waiting, None)]:
        connection.close()
    for text, sqlstate in (("cancelled", "57014"), ("left", "08006")):
        look = f"SELECT effect, sqlstate FROM statements WHERE statement_text LIKE '%{text} in the line%' AND sqlstate IS NOT NULL"
        (row,) = until("the record", lambda look=look: dev.lake(look))
        assert (row["effect"], row["sqlstate"]) == ("withheld", sqlstate), row


@pytest.mark.alone
def test_an_abandoned_login_leaves_the_pool_queue(dev):
    holding = hold_all(dev)
    # No connection began with this setting yet: it waits for one to be greeted by.
    leaving = subprocess.Popen(["psql", shared(dev, "DEVELOPER") + "&options=-cstatement_timeout%3D54321", "-X", "-c", "SELECT 1"])
    until("the wait", lambda: waits(dev, 1))
    leaving.kill()
    leaving.wait()
    until("its place", lambda: waits(dev, 0), 2.0)
    for connection, _ in holding:
        connection.close()


@pytest.mark.alone
def test_a_waiting_session_gets_the_next_free_connection(dev):
    holding = hold_all(dev)
    waiting, cursor = connect(dev)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        answer = pool.submit(one, cursor, "SELECT 'served'")
        until("the wait", lambda: waits(dev, 1))
        assert not answer.done()
        holding[0][1].execute("COMMIT")
        assert answer.result(timeout=10) == "served"
    for connection, _ in [*holding, (waiting, None)]:
        connection.close()


def break_off(connection):
    """Ends a client's connection as a machine that is switched off does, without goodbye."""
    plain = socket.socket(fileno=os.dup(connection.fileno()))
    plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    plain.shutdown(socket.SHUT_RDWR)
    plain.close()


def locks(dev):
    query = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid BETWEEN 6000 AND 6099"
    return int(dev.psql("DIRECT", query))


def test_abrupt_disconnects_leave_no_state_in_pooled_connections(dev):
    for number in range(9):
        connection, cursor = connect(dev)
        cursor.execute("BEGIN")
        cursor.execute(f"SELECT pg_advisory_xact_lock({6000 + number})")
        assert locks(dev) >= 1, "control: the lock is seen"
        if number % 3 == 1:
            # In the middle of a statement, whose end nobody waits for.
            with concurrent.futures.ThreadPoolExecutor(1) as pool:
                running = pool.submit(cursor.execute, f"SELECT pg_sleep(1) /* left in {number} */")
                runs = f"SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%* left in {number} *%' AND wait_event = 'PgSleep'"
                until("the statement to run", lambda: dev.psql("DIRECT", runs) == "1")
                break_off(connection)
                assert running.exception(timeout=PATIENCE_SECONDS)
        elif number % 3 == 2:
            cursor.execute("DECLARE c CURSOR FOR SELECT * FROM orders")
            cursor.execute("FETCH 1 FROM c")
            break_off(connection)
        else:
            break_off(connection)
        other, cursor = connect(dev)
        cursor.execute("SELECT pg_current_xact_id_if_assigned() IS NULL, count(*) FROM pg_cursors GROUP BY 1")
        assert cursor.fetchall() in ([], [(True, 0)]), "a transaction of another client's"
        other.close()
    until("the locks", lambda: locks(dev) == 0)


@pytest.mark.alone
def test_a_flood_of_cancel_requests_with_wrong_keys_cancels_nothing(dev):
    connection, cursor = connect(dev)
    host, port = dev.env["WRIT_EDGE"].split(":")

    def cancel(_):
        with socket.create_connection((host, int(port)), timeout=15) as stream:
            key = random.randbytes(4)
            stream.sendall(struct.pack("!IHHI", 16, 1234, 5678, random.randrange(1, 200)) + key)
            while stream.recv(64):
                pass

    with concurrent.futures.ThreadPoolExecutor(33) as pool:
        answer = pool.submit(one, cursor, "SELECT 'there' FROM pg_sleep(2)")
        for done in [pool.submit(cancel, n) for n in range(400)]:
            done.result(timeout=60)
        assert answer.result(timeout=30) == "there"
        # Control: its own key does.
        slept = pool.submit(cursor.execute, "SELECT pg_sleep(60)")
        sleeps = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        until("the statement", lambda: dev.psql("DIRECT", sleeps) == "t")
        connection.cancel()
        assert isinstance(slept.exception(timeout=20), psycopg2.errors.QueryCanceled)
    connection.close()


def test_held_statements_take_no_shared_connection(dev):
    before = {a["id"] for a in dev.pending()}
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        held = [pool.submit(lambda: connect(dev)[1].execute("DELETE FROM order_items")) for _ in range(CONNECTIONS + 2)]
        (request,) = until("one request for all", lambda: (lambda new: new if sum(
            a["waiting"] for a in new) == len(held) else None)([a for a in dev.pending() if a["id"] not in before]))
        connection, cursor = connect(dev)
        assert one(cursor, "SELECT 'not in their way'") == "not in their way"
        connection.close()
        dev.writ("approvals", "deny", request["id"], "--reason", "no", token="DBA1")
        for one_held in held:
            assert one_held.exception(timeout=PATIENCE_SECONDS).pgcode == "57014", one_held.exception()
