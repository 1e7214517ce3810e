"""E6: a committed change has its audit record, even if the edge's disk loses everything that was not synced.

The lake is down while statements run, so the spool has the only copy and only sessions cause syncs.
"""

import contextlib
import itertools
import json
import random
import re
import subprocess
import threading

import psycopg2
import pytest

from corpus.wire import Url, Wire, bind, cstring, execute, first_error, message, parse
from mysql import servers as mysql
from testkit.dev import until
from testkit.paths import ROOT

POWER_FAILURES = 4
POLICY = '''@id("test.opaque") permit (principal, action == Action::"RunOpaque", resource);
@id("test.setval") @exempt_from("pack.hold-destructive") permit (principal, action == Action::"WithoutApproval", resource);
@id("test.code") @exempt_from("pack.hold-code, pack.hold-uncounted") permit (principal, action == Action::"WithoutApproval", resource);
@id("test.strict") @audit("strict") permit (principal, action == Action::"Write", resource == Table::"shop/public/watched");
'''
SCHEMA = """
CREATE TABLE changes (id serial, n int); CREATE TABLE pairs (n int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE watched (n int); CREATE TABLE near (n int); CREATE SEQUENCE counter;
CREATE FOREIGN TABLE far (n int) SERVER here OPTIONS (table_name 'near'); CREATE VIEW far_view AS TABLE far;
CREATE TABLE parts (n int) PARTITION BY LIST (n);
CREATE FOREIGN TABLE far_part PARTITION OF parts DEFAULT SERVER here OPTIONS (table_name 'near');
CREATE FUNCTION reset(int) RETURNS boolean LANGUAGE sql AS $$SELECT setval('public.counter', 5) > 0$$;
CREATE DOMAIN resetting AS int CHECK (reset(VALUE)); CREATE TABLE checked (n resetting); CREATE TABLE copied_checked (n int);
CREATE FUNCTION copy_checked() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.checked VALUES (1); RETURN NEW; END';
CREATE TRIGGER copy AFTER INSERT ON copied_checked FOR EACH ROW EXECUTE FUNCTION copy_checked();
CREATE EXTENSION "uuid-ossp"; CREATE TABLE copied_near (n int, id uuid DEFAULT uuid_generate_v4()); CREATE TABLE copied_far (n int);
CREATE FUNCTION copy_near() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.near VALUES (NEW.n); RETURN NEW; END';
CREATE FUNCTION copy_far() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.far VALUES (NEW.n); RETURN NEW; END';
CREATE TRIGGER copy AFTER INSERT ON copied_near FOR EACH ROW EXECUTE FUNCTION copy_near();
CREATE TRIGGER copy AFTER INSERT ON copied_far FOR EACH ROW EXECUTE FUNCTION copy_far();
"""

WRITE, SYNC = "INSERT INTO changes (n) VALUES ({n})", "Sync"
# Each client repeats one list of round trips. A string is a Query, and a list is a pipeline of extended-protocol statements.
WAYS_TO_COMMIT = {
    "autocommit": [WRITE],
    "COMMIT": ["BEGIN", WRITE, "SAVEPOINT s", WRITE, "RELEASE s", "COMMIT"],
    "END after ROLLBACK TO": ["BEGIN", "SAVEPOINT s", "ROLLBACK TO s", WRITE, "END"],
    "COMMIT AND CHAIN": ["BEGIN", WRITE, "COMMIT AND CHAIN"],
    "PREPARE TRANSACTION": ["BEGIN", WRITE, "PREPARE TRANSACTION '{n}'"],
    "string with a transaction": [f"BEGIN; {WRITE}; COMMIT"],
    "string that writes and commits": ["BEGIN", f"{WRITE}; COMMIT"],
    "string that only commits": ["BEGIN", WRITE, "SELECT 1; COMMIT; SELECT 2"],
    "string that writes after ROLLBACK": ["BEGIN", f"ROLLBACK; {WRITE}"],
    "pipeline with a transaction": [["BEGIN", WRITE, WRITE, "COMMIT", SYNC]],
    "pipeline that commits at Sync": [[WRITE, SYNC]],
    "pipeline that writes after COMMIT": ["BEGIN", ["COMMIT", WRITE, SYNC]],
    "pipeline whose BEGIN is skipped": [["SELECT 1 / 0", "BEGIN", SYNC, WRITE, SYNC]],
    "pipeline whose COMMIT fails": ["BEGIN", "INSERT INTO pairs VALUES (1), (1)", ["COMMIT", SYNC, WRITE, SYNC]],
}
NUMBERS = itertools.count(1)


def connect(dev):
    return Wire(Url(dev.url("ADMIN")))


class VolatileDisk:
    """Controls testkit/volatile_disk.c."""

    def __init__(self, dev):
        self.dev, self.dir = dev, dev.work / "disk"
        self.dir.mkdir()
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self.dir / "disk.so", ROOT / "tests/testkit/volatile_disk.c"], check=True)

    def start_edge(self):
        for mode in ("stall", "fail", "skip"):
            (self.dir / mode).unlink(missing_ok=True)
        self.dev.bring_back("edge", LD_PRELOAD=str(self.dir / "disk.so"), VOLATILE_DISK=str(self.dir))

    def set_mode(self, mode):
        (self.dir / mode).touch()

    def lose_power(self):
        self.dev.kill("EDGE")
        (segment,) = self.dev.dir.glob("edge/spool/**/*.seg")
        segment.write_bytes((self.dir / segment.name).read_bytes().ljust(segment.stat().st_size, b"\0"))
        self.start_edge()

    def syncs_of(self, wire, *statements):
        """Returns the number of syncs that each statement causes."""
        sizes = [(self.dir / "syncs").stat().st_size]
        for statement in statements:
            wire.query(statement, copy=b"1\n")
            sizes.append((self.dir / "syncs").stat().st_size)
        assert not first_error(wire.messages)
        return [after - before for before, after in itertools.pairwise(sizes)]


class Client(threading.Thread):
    """Commits in one way until its connection ends. `written` has the numbers that it has used."""

    def __init__(self, dev, way):
        super().__init__(daemon=True)
        self.wire, self.way, self.written, self.rounds = connect(dev), way, set(), 0
        self.direct = dev.connect("DIRECT")

    def numbered(self, sql):
        self.written.add(number := next(NUMBERS))
        return sql.format(n=number)

    def encode(self, sql):
        return message(b"S", b"") if sql == SYNC else parse("", self.numbered(sql)) + bind("", "") + execute("")

    def run(self):
        with contextlib.suppress(OSError), contextlib.closing(self.direct[0]):
            while True:
                for step in WAYS_TO_COMMIT[self.way]:
                    is_query = isinstance(step, str)
                    self.wire.send(message(b"Q", cstring(self.numbered(step))) if is_query else b"".join(map(self.encode, step)))
                    for _ in range(1 if is_query else step.count(SYNC)):
                        self.wire.until_ready()
                if self.way == "PREPARE TRANSACTION":
                    self.direct[1].execute(f"COMMIT PREPARED '{max(self.written)}'")
                self.rounds += 1


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start("--separate")
    direct = Url(dev.url("DIRECT"))
    dev.as_superuser("ALTER SYSTEM SET max_prepared_transactions = 8")
    dev.as_superuser(f"""CREATE EXTENSION postgres_fdw;
        CREATE SERVER here FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '{direct.host}', port '{direct.port}', dbname 'shop');
        CREATE USER MAPPING FOR PUBLIC SERVER here OPTIONS (user '{direct.user}', password '{direct.password}');
        GRANT USAGE ON FOREIGN SERVER here TO PUBLIC""")
    dev.direct(SCHEMA)
    dev.stop()
    dev.start("--separate").apply_policy(POLICY)
    dev.kill("LAKE")
    return dev


@pytest.fixture(scope="module")
def disk(dev):
    disk = VolatileDisk(dev)
    dev.kill("EDGE")
    disk.start_edge()
    return disk


def waiting_sessions(dev):
    listed = json.loads(dev.writ("edges", "top", "--json", token="ADMIN").stdout)["sessions"]
    return sum(session["state"] == "recording" for session in listed)


def start_load(dev, rounds):
    clients = [Client(dev, way) for way in WAYS_TO_COMMIT]
    for client in clients:
        client.start()
    until("every client to commit", lambda: all(client.rounds >= rounds for client in clients))
    return clients


def ways_that_lost_records(dev, clients):
    """Ships the spool to the lake, and compares the lake with the table."""
    dev.bring_back("lake")
    last = f"SELECT {next(NUMBERS)}"
    dev.psql("ADMIN", last)
    until("the last record", lambda: dev.lake(f"SELECT 1 FROM statements WHERE statement_text = '{last}'"))
    dev.writ("audit", "verify")
    texts = dev.psql_lake("SELECT statement_text FROM statements WHERE effect = 'forwarded'")
    dev.kill("LAKE")
    recorded = set(map(int, re.findall(r"changes \(n\) VALUES \((\d+)\)", texts)))
    committed = set(map(int, dev.direct("SELECT n FROM changes").split()))
    assert [client.way for client in clients if not client.written & committed] == []
    return {client.way for client in clients if client.written & committed - recorded}


@pytest.mark.alone
def test_transaction_of_ordinary_writes_syncs_once_at_commit(dev, disk):
    body = [WRITE.format(n=0), "SAVEPOINT s", "UPDATE orders SET status = status WHERE id = 1", "ROLLBACK TO s", "SELECT 1",
            "SET LOCAL lock_timeout = '5s'", "INSERT INTO copied_near VALUES (1)", "COPY near FROM STDIN"]
    assert disk.syncs_of(connect(dev), "BEGIN", *body, "COMMIT") == [0, *[0] * len(body), 1]


@pytest.mark.parametrize("write", [
    *(f"INSERT INTO {table} VALUES (1)" for table in ("far", "far_view", "parts", "copied_far", "copied_checked", "watched")),
    "INSERT INTO near VALUES (setval('counter', 7))", "CREATE TEMP TABLE scratch (n int)", "DO 'BEGIN END'",
])
def test_write_that_is_not_ordinary_syncs_before_it_runs(dev, disk, write):
    assert disk.syncs_of(connect(dev), "BEGIN", write, "ROLLBACK") == [0, 1, 0]


@pytest.mark.parametrize("create, drop", [
    ("CREATE TRIGGER copy AFTER INSERT ON near FOR EACH ROW WHEN (NEW.n = 2) EXECUTE FUNCTION copy_far()", "DROP TRIGGER copy ON near"),
    ("ALTER TABLE near ALTER n SET DEFAULT setval('counter', 5)", "ALTER TABLE near ALTER n DROP DEFAULT"),
    ("CREATE DOMAIN d AS bigint DEFAULT setval('counter', 5); ALTER TABLE near ADD m d", "DROP DOMAIN d CASCADE"),
])
def test_cached_write_syncs_first_while_stored_code_can_survive_a_rollback(dev, disk, create, drop):
    wire, statements = connect(dev), ("BEGIN", "INSERT INTO copied_near VALUES (1)", "COMMIT")
    assert disk.syncs_of(wire, *statements) == [0, 0, 1]
    for change, expected in ((create, [0, 1, 0]), (drop, [0, 0, 1])):
        dev.direct(change)
        until(change, lambda: disk.syncs_of(wire, *statements) == expected, interval=0.2)


def test_write_to_a_temporary_table_syncs_before_it_runs(dev, disk):
    wire = connect(dev)
    wire.query("CREATE TEMP TABLE scratch (n bigint DEFAULT setval('counter', 5))")
    assert disk.syncs_of(wire, "BEGIN", "INSERT INTO scratch DEFAULT VALUES", "ROLLBACK") == [0, 1, 0]
    wire.query("DROP TABLE scratch")


def test_cancel_ends_the_wait_for_a_stalled_disk_and_releases_locks(dev, disk):
    connection, cursor = dev.connect("ADMIN", autocommit=False)
    disk.set_mode("stall")
    cursor.execute(WRITE.format(n=-2))
    cursor.execute("SAVEPOINT keeps_locks")
    threading.Thread(target=lambda: (until("the wait", lambda: waiting_sessions(dev)), connection.cancel()), daemon=True).start()
    with pytest.raises(psycopg2.errors.QueryCanceled, match="audit disk"):
        connection.commit()
    until("the rollback", lambda: dev.direct("SELECT count(*) FROM pg_locks WHERE relation = 'changes'::regclass") == "0")
    assert dev.direct("SELECT count(*) FROM changes WHERE n = -2") == "0"
    disk.lose_power()


def test_failed_sync_rolls_the_transaction_back_with_58000(dev, disk):
    sessions = [dev.connect("ADMIN", autocommit=False) for _ in range(2)]
    disk.set_mode("fail")
    for _, cursor in sessions:
        cursor.execute(WRITE.format(n=-1))
        cursor.execute("SAVEPOINT keeps_locks")
    for connection, _ in sessions:
        with pytest.raises(psycopg2.Error) as failed:
            connection.commit()
        assert failed.value.pgcode == "58000"
    until("the rollbacks", lambda: dev.direct("SELECT count(*) FROM pg_locks WHERE relation = 'changes'::regclass") == "0")
    assert dev.direct("SELECT count(*) FROM changes WHERE n = -1") == "0"
    disk.lose_power()


def test_no_committed_change_loses_its_record_in_a_power_failure(dev, disk):
    clients = []
    for failure in range(POWER_FAILURES):
        clients += start_load(dev, random.randint(1, 6))
        if failure % 2:
            # Every client now gets as far as it can without a sync.
            disk.set_mode("stall")
            until("every client to wait for the disk", lambda: waiting_sessions(dev) == len(WAYS_TO_COMMIT))
        disk.lose_power()
        for name in dev.direct("SELECT gid FROM pg_prepared_xacts").split():
            dev.direct(f"COMMIT PREPARED '{name}'")
    assert ways_that_lost_records(dev, clients) == set()


def test_control_every_way_to_commit_loses_records_without_the_sync(dev, disk):
    disk.set_mode("skip")
    clients = start_load(dev, 1)
    disk.lose_power()
    assert ways_that_lost_records(dev, clients) == set(WAYS_TO_COMMIT)


@pytest.mark.alone
def test_a_change_on_mysql_does_not_commit_without_the_sync(new_dev):
    mysql.install_mariadb()
    dev = new_dev().start("--separate", "--mysql")
    disk = VolatileDisk(dev)
    dev.kill("EDGE")
    disk.start_edge()

    with mysql.connect(dev, "ADMIN") as session:
        session.rows("UPDATE products SET stock = 71 WHERE id = 1")
        disk.set_mode("fail")
        assert "audit" in session.query("UPDATE products SET stock = 72 WHERE id = 1").error.message
    with mysql.connect(dev, "DIRECT") as direct:
        assert direct.value("SELECT stock FROM products WHERE id = 1") == "71"
