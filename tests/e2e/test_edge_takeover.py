"""Zero-downtime upgrade: a new edge process takes over from the running one while clients connect."""

import json
import os
import signal
import subprocess
import threading
import time

import psycopg2
import psycopg2.extensions
import pytest

from testkit.dev import is_alive, until


class Clients:
    """Threads that connect for every query. What fails is kept."""

    WORKERS = 4

    def __init__(self, url, mark):
        self.url, self.mark = url, mark
        self.failed, self.done = [], []
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(w,), daemon=True) for w in range(self.WORKERS)]
        for thread in self._threads:
            thread.start()

    def _run(self, worker):
        n = 0
        while not self._stop.is_set():
            n += 1
            text = f"SELECT '{self.mark} {worker}-{n}'"
            try:
                connection = psycopg2.connect(self.url)
                connection.autocommit = True
                cursor = connection.cursor()
                cursor.execute(text)
                assert cursor.fetchone() == (f"{self.mark} {worker}-{n}",)
                connection.close()
                self.done.append(text)
            except psycopg2.Error as error:
                self.failed.append(str(error))

    def stop(self):
        self._stop.set()
        for thread in self._threads:
            thread.join(60)


def log(dev):
    return os.path.join(dev.dir, "log", "edge-taken-over.log")


def new_process(dev, **environment):
    with open(log(dev), "ab") as out:
        line = [dev.binary, "edge", "--config", os.path.join(dev.dir, "edge.toml"), "--take-over"]
        environment = {**dev.env, "WRIT_EDGE_DRAIN_SECONDS": "60", **environment}
        return subprocess.Popen(line, env=environment, stdout=out, stderr=out)


def ends(pid):
    until("the old process to end", lambda: not is_alive(pid), 40.0)


def serves(dev, process):
    """The socket for the next process is in its place once a process has taken over."""
    started = os.path.join(dev.dir, "edge", "control", f"edge-{process.pid}.sock")
    until("the new process to begin", lambda: os.path.exists(started) or process.poll() is not None)
    until("the new process to take over", lambda: not os.path.exists(started), 40.0)
    assert process.poll() is None, open(log(dev), encoding="utf-8").read()[-2000:]


def session(dev, who="DEVELOPER", name="takeover"):
    connection = psycopg2.connect(dev.url(who), application_name=name)
    connection.autocommit = True
    return connection, connection.cursor()


def open_sessions(dev):
    top = json.loads(dev.writ("edges", "top", "edge-1", "--json", token="ADMIN").stdout)
    assert not any(edge["problem"] for edge in top["edges"]), top["edges"]
    return {session["application_name"] for session in top["sessions"]}


def more(clients, count):
    goal = len(clients.done) + count
    until("clients", lambda: len(clients.done) >= goal or clients.failed, 60.0)


def recorded_once(dev, clients):
    """Each statement is in the lake once, in the streams of several processes, and no stream has a gap."""
    rows = dev.lake("SELECT statement_text, source, sqlstate FROM statements "
                    f"WHERE statement_text LIKE 'SELECT ''{clients.mark} %'")
    texts = [row["statement_text"] for row in rows]
    assert len(texts) == len(set(texts)), "a statement is in the lake twice"
    return {row["source"] for row in rows} if set(clients.done) <= set(texts) else None


def no_gaps(dev):
    gaps = dev.lake("SELECT source, count(*) AS n, max(seq) - min(seq) + 1 AS span FROM records GROUP BY source")
    assert all(gap["n"] == gap["span"] for gap in gaps), gaps
    key = os.path.join(dev.dir, "lake/keys/checkpoint.pub")
    dev.writ("audit", "verify", os.path.join(dev.dir, "lake"), "--key", key)


def back_to_normal(dev, process):
    process.send_signal(signal.SIGTERM)
    assert process.wait(30) == 0
    dev.bring_back("edge")


@pytest.mark.alone
def test_a_takeover_replaces_the_edge_without_failing_clients(dev):
    first = new_process(dev)
    serves(dev, first)
    ends(int(dev.env["WRIT_PID_EDGE"]))
    unused, _ = session(dev, name="unused")
    _, busy = session(dev, name="old-process")
    busy.execute("BEGIN")
    busy.execute("SELECT count(*) FROM orders")
    line = ["psql", dev.url("DEVELOPER"), "-X", "-A", "-t", "-v", "VERBOSITY=verbose"]
    idle = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    idle.stdin.write("BEGIN; SELECT 'here';\n")
    idle.stdin.flush()
    assert idle.stdout.readline() == "BEGIN\n" and idle.stdout.readline() == "here\n"
    clients = Clients(dev.url("DEVELOPER"), "replaced")
    more(clients, 20)
    second = new_process(dev)
    serves(dev, second)
    more(clients, 20)
    assert first.poll() is None and open_sessions(dev) >= {"old-process", "psql"}, open_sessions(dev)
    _, on_new = session(dev, "ADMIN", "new-process")
    assert open_sessions(dev) >= {"old-process", "new-process"}, "operators see both processes"
    on_new.connection.close()
    # The drain begins after a grace period, and first closes the sessions that are outside a transaction.
    until("the drain to begin", lambda: "unused" not in open_sessions(dev))
    unused.close()
    # What is in a transaction is finished where it began, and then its client is told.
    assert first.poll() is None
    busy.execute("SELECT count(*) FROM orders")
    assert busy.fetchone() == (2000,)
    # A cancel comes to the new process, and is for a session of the old one.
    cancel = threading.Timer(0.5, busy.connection.cancel)
    cancel.start()
    began = time.monotonic()
    try:
        busy.execute("SELECT pg_sleep(60)")
        raise AssertionError("it was not cancelled")
    except psycopg2.extensions.QueryCanceledError:
        assert time.monotonic() - began < 5.0
    cancel.join()
    out, err = idle.communicate("SELECT 'still here';\nCOMMIT;\nSELECT 'too late';\n", timeout=30)
    assert "still here" in out and "too late" not in out, (out, err)
    assert "57P01: terminating connection because this edge is being drained or is shutting down" in err, err
    busy.execute("ROLLBACK")
    assert first.wait(40) == 0, "the old process ends in order"
    third = new_process(dev)
    serves(dev, third)
    more(clients, 20)
    assert second.wait(40) == 0, "so does the next one"
    more(clients, 20)
    clients.stop()
    assert not clients.failed, (len(clients.failed), len(clients.done), clients.failed[:3])
    sources = until("all statements in the lake", lambda: recorded_once(dev, clients), 30.0)
    assert len(sources) > 1 and all(source.split("#")[0] == "edge-1" for source in sources), sources
    no_gaps(dev)
    print(f"{len(clients.done)} connections over two replacements, none refused")
    back_to_normal(dev, third)


def test_a_restart_without_takeover_refuses_connections(dev):
    """The control for the previous test: these clients do notice when the edge is down."""
    clients = Clients(dev.url("DEVELOPER"), "restarted")
    more(clients, 20)
    os.kill(int(dev.env["WRIT_PID_EDGE"]), signal.SIGTERM)
    ends(int(dev.env["WRIT_PID_EDGE"]))
    dev.bring_back("edge")
    clients.stop()
    assert any("refused" in failure for failure in clients.failed), clients.failed[:3]


@pytest.mark.alone
def test_a_failed_takeover_leaves_the_old_edge_serving(dev):
    first = int(dev.env["WRIT_PID_EDGE"])
    clients = Clients(dev.url("DEVELOPER"), "unready")
    stranger = new_process(dev, WRIT_EDGE_NAME="edge-9")
    assert stranger.wait(20) == 1
    assert "this is edge edge-1, not edge-9" in open(log(dev), encoding="utf-8").read()
    without = run_plain(dev)
    assert without.returncode == 1 and "replace it with --take-over" in without.stderr, without
    # It never hears the control plane, so it is not as far as the running one.
    stuck = new_process(dev, WRIT_EDGE_CONTROL_PLANE="https://localhost:1")
    begun = os.path.join(dev.dir, "edge", "control", f"edge-{stuck.pid}.sock")
    until("the new process to begin", lambda: os.path.exists(begun))
    more(clients, 50)
    stuck.kill()
    stuck.wait(10)
    more(clients, 20)
    clients.stop()
    assert is_alive(first) and not clients.failed, clients.failed[:3]
    until("all statements in the lake", lambda: recorded_once(dev, clients), 30.0)


def run_plain(dev):
    return dev.run([dev.binary, "edge", "--config", os.path.join(dev.dir, "edge.toml")], check=False)


def test_the_new_process_ships_the_audit_records_of_a_killed_predecessor(dev):
    _, busy = session(dev)
    busy.execute("BEGIN")
    dev.kill("LAKE")
    second = new_process(dev)
    serves(dev, second)
    busy.execute("SELECT 'left behind'")
    dev.kill("EDGE")
    dev.bring_back("lake")
    rows = until("the record", lambda: dev.lake(
        "SELECT source FROM statements WHERE statement_text = 'SELECT ''left behind'''"), 40.0)
    assert [row["source"] for row in rows] == ["edge-1"], rows
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"
    no_gaps(dev)
    back_to_normal(dev, second)
