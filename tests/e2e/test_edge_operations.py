"""Operating an edge: listing and killing sessions, draining, shutting down, and removal from the fleet."""

import json
import os
import signal
import subprocess
import urllib.error

import psycopg2
import pytest

from testkit.dev import PATIENCE_SECONDS, is_alive, until


def connect(dev, who, name):
    connection = psycopg2.connect(dev.url(who), application_name=name)
    connection.autocommit = True
    return connection, connection.cursor()


def top(dev, who="ADMIN"):
    return json.loads(dev.writ("edges", "top", "--json", token=who).stdout)["sessions"]


def live(dev, name, who="ADMIN"):
    return next((s for s in top(dev, who) if s["application_name"] == name), None)


def running(dev, who, name, query):
    target = f"{dev.url(who)}&application_name={name}"
    return subprocess.Popen(["psql", target, "-X", "-A", "-t", "-v", "VERBOSITY=verbose", "-c", query],
                            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def test_a_transaction_with_ddl_is_not_blocked_by_locks_on_unrelated_tables(dev, creates_tables):
    # What the edge asks behind a definition in a block leaves out what others may have locked.
    owner = psycopg2.connect(dev.url("DIRECT"))
    with owner, owner.cursor() as cursor:
        cursor.execute("CREATE VIEW over_orders AS SELECT id FROM orders")
    # An administrator may read a view that the edge has not seen yet, and a developer may not.
    until("the view at the edge", lambda: dev.psql("DEVELOPER", "SELECT count(*) FROM over_orders", check=False).returncode == 0, 60, 0.2)
    client, cursor = connect(dev, "ADMIN", "defines")
    # What nobody has read before it is locked stays closed.
    cursor.execute("SELECT count(*) FROM over_orders")
    cursor.execute("BEGIN")
    cursor.execute("SET LOCAL lock_timeout = '300ms'")
    cursor.execute("CREATE TABLE made_meanwhile (i int)")
    # A later transaction changes the view's row in pg_class, as the edge's own grants do.
    dev.direct("GRANT SELECT ON over_orders TO PUBLIC")
    owner.cursor().execute("LOCK TABLE orders IN ACCESS EXCLUSIVE MODE")
    cursor.execute("SELECT count(*) FROM made_meanwhile")
    assert cursor.fetchone() == (0,)
    try:
        cursor.execute("SELECT count(*) FROM over_orders")
        raise AssertionError("the view's own table is locked")
    except psycopg2.errors.LockNotAvailable:
        owner.rollback()
    cursor.execute("ROLLBACK")
    with owner, owner.cursor() as cursor:
        cursor.execute("DROP VIEW over_orders")
    owner.close()
    client.close()


def test_top_shows_the_state_and_statement_of_each_session(dev):
    idle, _ = connect(dev, "DEVELOPER", "top-idle")
    busy, cursor = connect(dev, "DEVELOPER", "top-transaction")
    cursor.execute("BEGIN")
    cursor.execute("SELECT 1")
    agent, _ = connect(dev, "AGENT", "top-agent")
    held = dev.hold("DELETE FROM order_items")
    with running(dev, "DEVELOPER", "top-running", "SELECT pg_sleep(60), 'a long text'") as psql:
        seen = until("the statement to run", lambda: (lambda s: s if s and s["state"] == "running" else None)(
            live(dev, "top-running")))
        assert seen["principal"] == "user:dana" and seen["database"] == "shop", seen
        assert seen["edge"] == "edge-1" and seen["client"].startswith("127.0.0.1:"), seen
        assert seen["statement_text"] == "SELECT pg_sleep(60), 'a long text'" and seen["since"], seen
        assert live(dev, "top-idle")["state"] == "idle"
        transaction = live(dev, "top-transaction")
        assert (transaction["state"], transaction["statements"]) == ("in transaction", 2), transaction
        waiting = next(s for s in top(dev) if s["approval"] == held.id)
        assert waiting["state"] == "held" and waiting["statement_text"] == "DELETE FROM order_items", waiting
        assert live(dev, "top-agent")["on_behalf_of"] == ["user:dana"], live(dev, "top-agent")
        # A user who may list sessions but does not own the database sees the session without its SQL.
        assert live(dev, "top-running", "AUDITOR")["statement_text"] == ""
        shown = dev.writ("edges", "top", "edge-1", token="ADMIN").stdout
        assert held.id in shown and "agent:copilot for user:dana" in shown, shown
        refused = dev.writ("edges", "top", token="DEVELOPER", check=False)
        assert refused.returncode == 1 and "may not see sessions" in refused.stderr, refused
        unknown = dev.writ("edges", "top", "edge-9", token="ADMIN", check=False)
        assert unknown.returncode == 1 and "edge-9" in unknown.stderr, unknown
        # Cancelled, not killed: the server would go on sleeping, and later tests count sleeping sessions.
        psql.send_signal(signal.SIGINT)
        psql.wait(timeout=PATIENCE_SECONDS)
    held.process.kill()
    held.end()
    for connection in (idle, busy, agent):
        connection.close()


@pytest.mark.alone
def test_killing_a_session_rolls_it_back_and_tells_the_client_who_and_why(dev):
    asleep = ("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' "
              "AND query LIKE '%id = 2 AND pg_sleep(60)%'")
    read = "SELECT stock FROM products WHERE id = 2"
    before = dev.psql("ADMIN", read)
    update = "UPDATE products SET stock = stock + 1 WHERE id = 2 AND pg_sleep(60) IS NOT NULL"
    with running(dev, "DEVELOPER", "to-be-killed", update) as psql:
        until("the statement to run", lambda: dev.psql("DIRECT", asleep) == "1")
        session = live(dev, "to-be-killed")["session"]
        refused = dev.writ("edges", "kill", session, "--reason", "mine", token="AUDITOR", check=False)
        assert refused.returncode == 1 and psql.poll() is None, refused
        done = json.loads(dev.writ("edges", "kill", session, "--reason", "it blocks the shop", "--json",
                                   token="ADMIN").stdout)
        _, err = psql.communicate(timeout=10)
    assert "57P01" in err and "ended by user:ada: it blocks the shop" in err, err
    until("the server to stop", lambda: dev.psql("DIRECT", asleep) == "0", 10.0)
    assert dev.psql("ADMIN", read) == before, "the statement kept running after its connection closed"
    again = dev.writ("edges", "kill", session, "--reason", "again", token="ADMIN", check=False)
    assert again.returncode == 1 and "no session" in again.stderr, again
    rows = until("the record", lambda: dev.lake(
        f"SELECT end_reason FROM sessions WHERE session_id = '{session}' AND end_reason IS NOT NULL"))
    assert rows[0]["end_reason"] == "killed by user:ada: it blocks the shop", rows
    rows = dev.lake(f"SELECT sqlstate FROM statements WHERE session_id = '{session}'")
    assert [r["sqlstate"] for r in rows] == ["57P01"], rows
    rows = until("the event", lambda: dev.lake(
        f"SELECT kind, actor, payload FROM control_events WHERE event_seq = {done['event']}"))
    assert (rows[0]["kind"], rows[0]["actor"]) == ("session_killed", "user:ada"), rows
    assert session in rows[0]["payload"] and "it blocks the shop" in rows[0]["payload"], rows


def readyz(dev):
    try:
        return 200, dev.edge_page("/readyz")
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def listed(dev):
    edges = json.loads(dev.writ("edges", "list", "--json", token="ADMIN").stdout)
    return next(e for e in edges if e["id"] == "edge-1")


def ends(cursor, query):
    """The session is over. With libpq from 14 on this driver tells the last of two errors, that the connection is closed, and
    not the first one, why: of PostgreSQL's own connections too. psql tells both."""
    try:
        cursor.execute(query)
    except psycopg2.OperationalError as error:
        return "closed" in str(error) or error.pgcode == "57P01"
    return False


def in_transaction(dev, name):
    connection, cursor = connect(dev, "DEVELOPER", name)
    cursor.execute("BEGIN")
    cursor.execute("SELECT count(*) FROM orders")
    return connection, cursor


def refused_kindly(dev):
    done = dev.psql("DEVELOPER", "SELECT 1", check=False)
    assert done.returncode != 0 and "this edge is being drained" in done.stderr, done.stderr


@pytest.mark.alone
def test_a_drained_edge_ends_its_sessions_outside_of_transactions(dev):
    line = ["psql", dev.url("DEVELOPER"), "-X", "-A", "-t", "-v", "VERBOSITY=verbose"]
    idle = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    idle.stdin.write("SELECT 'here';\n")
    idle.stdin.flush()
    assert idle.stdout.readline() == "here\n"
    _, busy = in_transaction(dev, "drained-busy")
    dev.writ("edges", "drain", "edge-1", "--deadline", "60s", "--reason", "a new kernel", token="ADMIN")
    until("the drain", lambda: readyz(dev)[0] == 503, 2.0)
    assert "draining" in readyz(dev)[1] and dev.edge_page("/livez") == "ok\n", readyz(dev)
    refused_kindly(dev)
    out, err = idle.communicate("SELECT 'still here';\n", timeout=10)
    assert out == "" and "57P01: terminating connection because this edge is being drained" in err, (out, err)
    busy.execute("SELECT count(*) FROM orders")
    assert busy.fetchone() == (2000,), "what is in a transaction is finished"
    state = until("the number", lambda: (lambda s: s if "1 sessions left" in s else None)(listed(dev)["state"]))
    assert state.startswith("being drained by user:ada"), state
    busy.execute("COMMIT")
    assert ends(busy, "SELECT 1"), "outside of the transaction it goes on"
    until("the last session", lambda: listed(dev)["state"] == "drained by user:ada")
    # A process that comes back is as drained as it was, with or without its control plane.
    dev.kill("EDGE")
    dev.bring_back("edge")
    assert readyz(dev)[0] == 503, readyz(dev)
    refused_kindly(dev)
    dev.writ("edges", "resume", "edge-1", token="ADMIN")
    until("the edge to be back", lambda: readyz(dev) == (200, "ok\n"), 5.0)
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"
    again = dev.writ("edges", "resume", "edge-1", token="ADMIN")
    assert "was not drained" in again.stdout, again.stdout


def test_a_drain_ends_open_transactions_at_its_deadline(dev):
    _, busy = in_transaction(dev, "deadline")
    done = dev.writ("edges", "drain", "edge-1", "--deadline", "1s", "--wait", token="ADMIN")
    assert "is drained and has no sessions" in done.stdout, done.stdout
    assert ends(busy, "SELECT 1"), "it goes on behind its deadline"
    log = dev.writ("cluster", "events", "--json", token="ADMIN").stdout.splitlines()
    kinds = {json.loads(line)["kind"] for line in log}
    assert {"edge_drained", "edge_resumed"} <= kinds, kinds
    dev.writ("edges", "resume", "edge-1", token="ADMIN")
    until("the edge to be back", lambda: readyz(dev)[0] == 200)


@pytest.mark.alone
def test_sigterm_drains_the_edge_before_it_exits(dev):
    _, busy = in_transaction(dev, "terminated")
    os.kill(int(dev.env["WRIT_PID_EDGE"]), signal.SIGTERM)
    until("the drain", lambda: readyz(dev)[0] == 503, 2.0)
    done = dev.psql("DEVELOPER", "SELECT 1", check=False)
    assert done.returncode != 0 and "this edge is shutting down" in done.stderr, done.stderr
    busy.execute("SELECT count(*) FROM orders")
    assert busy.fetchone() == (2000,), "what is in a transaction is finished"
    busy.execute("COMMIT")
    assert ends(busy, "SELECT 1")
    until("the process to end", lambda: not is_alive(int(dev.env["WRIT_PID_EDGE"])), 5.0)
    dev.bring_back("edge")
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"


@pytest.mark.alone
def test_a_removed_edge_serves_nobody_until_it_joins_again(dev):
    line = ["psql", dev.url("DEVELOPER"), "-X", "-A", "-t", "-v", "VERBOSITY=verbose"]
    idle = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    idle.stdin.write("SELECT 'here';\n")
    idle.stdin.flush()
    assert idle.stdout.readline() == "here\n"
    # Control: an edge that was not removed goes on without its control plane, after a restart too.
    dev.kill("CONTROL_PLANE")
    dev.kill("LAKE")
    assert dev.psql("DEVELOPER", "SELECT 'not shipped before the removal'") == "not shipped before the removal"
    dev.bring_back("control-plane")
    until("the edge to be heard", lambda: listed(dev)["state"] == "up to date")
    dev.writ("edges", "remove", "edge-1", "--force", token="ADMIN")

    def is_out():
        status, text = readyz(dev)
        return status == 503 and "removed from the fleet" in text

    def refuses():
        done = dev.psql("DEVELOPER", "SELECT 1", check=False)
        return done.returncode != 0 and "removed from the fleet" in done.stderr

    until("the edge to hear it", is_out, 5.0)
    out, err = idle.communicate("SELECT 'still here';\n", timeout=10)
    assert out == "" and "57P01" in err and "removed from the fleet" in err, (out, err)
    assert refuses()
    with open(os.path.join(dev.dir, "log", "edge.log"), encoding="utf-8") as log:
        assert "writ join-token edge --environment prod" in log.read()
    dev.kill("CONTROL_PLANE")
    dev.kill("EDGE")
    dev.bring_back("edge")
    assert is_out() and refuses(), readyz(dev)
    dev.bring_back("control-plane")
    dev.bring_back("lake")
    dev.kill("EDGE")
    token = dev.writ("join-token", "edge", "--environment", "prod", token="ADMIN").stdout.strip()
    dev.writ("dev", "start", "edge", "--data-dir", dev.dir, env={"WRIT_EDGE_JOIN_TOKEN": token})
    dev.read_env()
    until("the edge to be back", lambda: readyz(dev) == (200, "ok\n"))
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"
    shipped = "SELECT seq FROM statements WHERE statement_text LIKE '%not shipped before the removal%'"
    assert len(until("what waited in its spool", lambda: dev.lake(shipped))) == 1


def test_the_cli_exits_cleanly_when_its_output_pipe_is_closed(dev):
    for arguments in (("edges", "list"), ("edges", "list", "--json"), ("cluster", "events", "--json")):
        reader, writer = os.pipe()
        os.close(reader)
        environment = dict(dev.env, WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"])
        done = subprocess.run([dev.binary, *arguments], env=environment, stdout=writer, stderr=subprocess.PIPE, text=True)
        os.close(writer)
        assert (done.returncode, done.stderr) == (0, ""), done
