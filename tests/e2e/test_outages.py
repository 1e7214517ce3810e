"""Outages of the control plane, the lake, the edge and the database: statements continue or are refused, and no record is lost."""

import concurrent.futures
import threading
import time

import psycopg2

from testkit.dev import until


def test_queries_continue_while_the_control_plane_is_down(dev):
    with psycopg2.connect(dev.url("DEVELOPER")) as connection:
        dev.kill("CONTROL_PLANE")
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM orders")
            assert cursor.fetchone() == (2000,)
    connection.close()
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"
    assert dev.psql("DEVELOPER", "SELECT ssn FROM customers LIMIT 1") == "***-**-****"
    dev.kill("EDGE")
    dev.bring_back("edge")
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000", "started from the last known good configuration"
    done = dev.psql("DEVELOPER", "DELETE FROM order_items", check=False)
    assert done.returncode != 0 and "control plane" in done.stderr, done.stderr
    dev.bring_back("control-plane")
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"


def test_concurrent_logins_cannot_exceed_the_session_limit(dev):
    dev.kill("EDGE")
    dev.writ("dev", "start", "edge", "--data-dir", dev.dir, env={"WRIT_EDGE_SESSIONS_MAX": "5"})
    dev.read_env()

    def connect(_):
        try:
            return psycopg2.connect(dev.url("DEVELOPER"))
        except psycopg2.OperationalError as error:
            assert "its limit of 5 sessions" in str(error), error
            return None

    with concurrent.futures.ThreadPoolExecutor(40) as pool:
        open_now = [c for c in pool.map(connect, range(40)) if c]
    assert len(open_now) == 5, len(open_now)
    open_now[0].close()
    until("its place to be free", lambda: connect(None))
    dev.kill("EDGE")
    dev.bring_back("edge")


def test_queries_continue_while_the_lake_is_down_and_are_recorded_later(dev):
    dev.kill("LAKE")
    dev.psql("DEVELOPER", "SELECT 'while the lake is away'")
    dev.bring_back("lake")
    until("the record", lambda: dev.lake("SELECT * FROM statements WHERE statement_text LIKE '%while the lake is away%' "
                                         "AND actor_user = 'user:dana'"))


def test_an_unreachable_database_is_reported_on_add_and_on_connect(dev):
    add = dev.writ("databases", "add", "gone", "--environment", "prod", "--owner", "nobody", "--host", "127.0.0.1",
                   "--port", "1", "--dbname", "x", "--username", "x", token="ADMIN", check=False)
    assert add.returncode == 1 and "NOT reached" in add.stdout + add.stderr, add
    done = dev.run(["psql", dev.url("DEVELOPER").replace("/shop?", "/gone?"), "-X", "-c", "SELECT 1"], check=False)
    assert done.returncode == 2 and "gone cannot be reached" in done.stderr, done.stderr
    dev.writ("databases", "remove", "gone", token="ADMIN")


def test_every_statement_is_in_the_lake_once_after_a_kill(dev):
    dev.psql("DIRECT", "CREATE TABLE marks (n int)")
    until("the table", lambda: dev.psql("DEVELOPER", "SELECT count(*) FROM marks", check=False).returncode == 0)
    stop = threading.Event()

    def load(worker):
        n = worker * 1_000_000
        while not stop.is_set():
            try:
                connection = psycopg2.connect(dev.url("DEVELOPER"))
                connection.autocommit = True
                cursor = connection.cursor()
                while not stop.is_set():
                    n += 1
                    cursor.execute(f"INSERT INTO marks VALUES ({n})")
            except psycopg2.Error:
                time.sleep(0.05)

    workers = [threading.Thread(target=load, args=(w,), daemon=True) for w in range(1, 5)]
    for worker in workers:
        worker.start()
    for _ in range(3):
        goal = int(dev.psql("DIRECT", "SELECT count(*) FROM marks")) + 100
        until("load", lambda: int(dev.psql("DIRECT", "SELECT count(*) FROM marks")) >= goal)
        dev.kill("EDGE")
        dev.bring_back("edge")
    stop.set()
    for worker in workers:
        worker.join(30)
    reached = {int(n) for n in dev.psql("DIRECT", "SELECT n FROM marks").split()}

    def recorded():
        rows = dev.lake("SELECT statement_text FROM statements WHERE effect = 'forwarded' "
                        "AND statement_text LIKE 'INSERT INTO marks VALUES (%'")
        found = [int(r["statement_text"].split("(")[1].rstrip(")")) for r in rows]
        assert len(found) == len(set(found)), "a statement is in the lake twice"
        return reached <= set(found)

    until("all statements in the lake", recorded, 30.0)
    gaps = dev.lake("SELECT source, count(*) AS n, max(seq) - min(seq) + 1 AS span FROM records GROUP BY source")
    assert gaps and all(g["n"] == g["span"] for g in gaps), gaps
    print(f"{len(reached)} statements over 3 kills, each in the lake once")
    dev.psql("DIRECT", "DROP TABLE marks")


def test_a_full_spool_stops_statements_and_loses_nothing(dev):
    dev.kill("LAKE")
    dev.kill("EDGE")
    dev.writ("dev", "start", "edge", "--data-dir", dev.dir, env={"WRIT_EDGE_SPOOL_BYTES_MAX": str(100 * 1024 * 1024)})
    dev.read_env()
    connection = psycopg2.connect(dev.url("DEVELOPER"))
    connection.autocommit = True
    cursor = connection.cursor()
    padding = "x" * 900_000
    passed, refused = 0, None
    while refused is None:
        try:
            cursor.execute(f"SELECT 'spool {passed}', length('{padding}')")
            passed += 1
        except psycopg2.Error as error:
            refused = error
    assert refused.pgcode == "58000" and "audit spool is full" in str(refused), refused
    assert passed > 20, passed
    assert dev.psql("ADMIN", "SELECT 1") == "1", "who has not filled it goes on"
    dev.bring_back("lake")

    def works():
        try:
            cursor.execute("SELECT 'room again'")
            return True
        except psycopg2.Error:
            return False

    until("room in the spool", works, 60.0)
    count = "SELECT count(*) AS n FROM statements WHERE statement_text LIKE 'SELECT ''spool %' AND effect = 'forwarded'"
    until("all of them in the lake", lambda: int(dev.lake(count)[0]["n"]) == passed, 60.0)
    print(f"full after {passed} statements of 900 KB")
    connection.close()
    dev.kill("EDGE")
    dev.bring_back("edge")
