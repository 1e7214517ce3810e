"""Many sessions that send the same held statement share one approval request, and each runs the statement once.

The first test registers the pooled database, and the second one removes it.
"""

import collections
import concurrent.futures
import json
import re
import threading
import time

import psycopg2
import pytest

from approvals.helpers import create
from testkit.dev import until
from .pooled_database import add_shared

CLIENTS = 50
STORM = 200
HOLD_UPDATES = """
@id("test.hold-updates") @approvers("dba") @expires("5m")
forbid (principal, action == Action::"WithoutApproval", resource) when { context.kinds.contains("update") };
"""


@pytest.fixture(scope="module", autouse=True)
def warehouse(dev):
    """A table with one row. Concurrent updates of several rows can deadlock in PostgreSQL."""
    create(dev, "warehouse", "CREATE TABLE warehouse AS SELECT 0 AS stock")
    dev.apply_policy(HOLD_UPDATES)


class Pool:
    """Clients of one principal, each in a session of its own, that send the same statement."""

    def __init__(self, dev, count, statement, database="shop"):
        self.dev = dev
        self.executor = concurrent.futures.ThreadPoolExecutor(STORM)
        self.connections = []
        self.lock = threading.Lock()
        self.statement = statement
        self.url = dev.url("DEVELOPER").replace("/shop?", f"/{database}?")
        self.known = {a["id"] for a in dev.pending()}
        self.running = []
        self.more(count)

    def more(self, count):
        self.running += [self.executor.submit(self.client) for _ in range(count)]

    def client(self):
        connection = psycopg2.connect(self.url)
        connection.autocommit = True
        with self.lock:
            self.connections.append(connection)
        try:
            cursor = connection.cursor()
            cursor.execute(self.statement)
            return cursor.rowcount, None
        except psycopg2.Error as error:
            # Of a session that was ended, psycopg2 tells that its connection is closed; psql tells why.
            return 0, error.pgcode or str(error)
        finally:
            connection.close()

    def requests(self):
        return [a for a in self.dev.pending() if a["id"] not in self.known]

    def waiting(self, count):
        def all_wait():
            new = self.requests()
            return new if sum(a["waiting"] for a in new) == count else None
        return until(f"{count} waiting sessions", all_wait, 60.0)

    def results(self):
        done = [future.result(timeout=90) for future in self.running]
        self.executor.shutdown()
        return done


def approve(dev, request, sessions):
    return dev.writ("approvals", "approve", request, "--sessions", str(sessions), token="DBA1")


def stock(dev):
    return int(dev.psql("DIRECT", "SELECT stock FROM warehouse"))


def storm(dev, count, statement):
    before = stock(dev)
    began = time.monotonic()
    pool = Pool(dev, count, statement, "shared")
    (request,) = pool.waiting(count)
    waited = time.monotonic()
    shown = dev.writ("approvals", "show", request["id"], token="DBA1").stdout
    assert re.search(rf"Waiting\s+{count}\b", shown), shown
    unsaid = dev.writ("approvals", "approve", request["id"], token="DBA1", check=False)
    assert unsaid.returncode == 1 and f"--sessions {count}" in unsaid.stderr, unsaid.stderr
    approve(dev, request["id"], count)
    done = pool.results()
    assert done == [(1, None)] * count, collections.Counter(done)
    assert stock(dev) == before + count, "exactly once each"
    print(f"{count} sessions waited in one request after {waited - began:.1f} s, "
          f"ran {time.monotonic() - waited:.1f} s later")


def test_one_approval_lets_a_whole_pool_run_once_each(dev):
    add_shared(dev)
    storm(dev, CLIENTS, "UPDATE warehouse SET stock = stock + 1")
    dev.writ("databases", "remove", "shared", token="ADMIN")


@pytest.mark.alone
def test_a_flood_of_identical_held_statements_makes_one_request(dev):
    """The last of the sessions must get a pooled connection within the pool's 30 seconds."""
    add_shared(dev)
    storm(dev, STORM, "UPDATE warehouse SET stock = stock + 1 /* a storm */")
    dev.writ("databases", "remove", "shared", token="ADMIN")


def test_an_approval_covers_only_the_sessions_that_the_approver_saw(dev):
    before = stock(dev)
    pool = Pool(dev, 3, "UPDATE warehouse SET stock = stock + 1 /* seen */")
    (request,) = pool.waiting(3)
    pool.more(7)
    pool.waiting(10)
    said = approve(dev, request["id"], 3).stdout
    (rest,) = pool.waiting(7)
    assert rest["id"] != request["id"] and rest["id"] in said, said
    until("the three that were seen", lambda: stock(dev) == before + 3)
    dev.writ("approvals", "deny", rest["id"], "--reason", "no more of these", token="DBA1")
    assert sorted(pool.results(), key=str) == [(0, "57014")] * 7 + [(1, None)] * 3
    assert stock(dev) == before + 3, "only those that were seen"


def test_one_client_that_gives_up_leaves_the_others_waiting(dev):
    pool = Pool(dev, 4, "UPDATE warehouse SET stock = stock + 1 /* leaving */")
    (request,) = pool.waiting(4)
    pool.connections[0].cancel()
    pool.waiting(3)
    before = stock(dev)
    approve(dev, request["id"], 3)
    assert sorted(pool.results(), key=str) == [(0, "57014")] + [(1, None)] * 3
    assert stock(dev) == before + 3
    pool = Pool(dev, 2, "UPDATE warehouse SET stock = stock + 1 /* all leave */")
    (request,) = pool.waiting(2)
    for connection in pool.connections:
        connection.cancel()
    assert pool.results() == [(0, "57014")] * 2
    # The edge answers its client before it tells the control plane.
    until("the request to be cancelled",
          lambda: json.loads(dev.writ("approvals", "show", request["id"], "--json", token="DBA1").stdout)["status"] == "cancelled")


@pytest.mark.alone
def test_revoking_an_approval_ends_every_statement_running_under_it(dev):
    before = stock(dev)
    pool = Pool(dev, 5, "UPDATE warehouse SET stock = stock + (SELECT 1 FROM pg_sleep(30))")
    (request,) = pool.waiting(5)
    approve(dev, request["id"], 5)
    runs = ("SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%pg_sleep(30)%' "
            "AND pid <> pg_backend_pid()")
    until("all five to run", lambda: dev.psql("DIRECT", runs) == "5")
    told = time.monotonic()
    dev.writ("approvals", "revoke", request["id"], "--reason", "the wrong table", token="DBA1")
    done = pool.results()
    over = [rows == 0 and ("closed" in said or said == "57P01") for rows, said in done]
    assert all(over), collections.Counter(done)
    print(f"{int((time.monotonic() - told) * 1000)} ms after the command began")
    until("the server to stop", lambda: dev.psql("DIRECT", runs) == "0", 5.0)
    assert stock(dev) == before
