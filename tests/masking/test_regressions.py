"""Regression tests for security findings in masking, approvals and administration that need a running gateway."""

import json
import os
import subprocess
import threading
import time

import psycopg2
import pytest

from testkit import tools
from testkit.cluster import ThreeNodeCluster
from testkit.dev import SSN, until

TABLES = 10_000


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.debian("pgbouncer")
    return new_dev().start("--separate", traced=True)


def connect(dev, who, database="shop"):
    connection = psycopg2.connect(dev.url(who).replace("/shop?", f"/{database}?"))
    connection.autocommit = True
    return connection


def rows(connection, text):
    """Returns the rows of a statement, or its error message."""
    cursor = connection.cursor()
    try:
        cursor.execute(text)
        return cursor.fetchall() if cursor.description else []
    except psycopg2.Error as error:
        return str(error)


def as_json(dev, *args, token):
    return json.loads(dev.writ(*args, "--json", token=token).stdout)


def secret(dev, name):
    return os.path.join(dev.dir, "secrets", f"{name}.password")


def shop(dev):
    return next(d for d in as_json(dev, "databases", "list", token="ADMIN") if d["name"] == "shop")


def add_database(dev, name, *options, port=None):
    return dev.writ("databases", "add", name, "--environment", "prod", "--owner", "dba", "--host", "127.0.0.1",
                    "--port", str(port or shop(dev)["port"]), "--username", "shop_app", "--password-file", secret(dev, "shop_app"),
                    "--tls", "disable", "--no-roles", *options, token="ADMIN", check=False)


def define(dev, table, *statements):
    """Runs DDL past the gateway, and waits until the edge knows `table`."""
    dev.psql("DIRECT", *statements)
    until(table, lambda: dev.psql("DEVELOPER", f"SELECT FROM {table}", check=False).returncode == 0)


def deny(dev, held):
    dev.writ("approvals", "deny", held.id, "--reason", "a test", token="DBA1")
    held.end()


def test_computing_on_a_masked_column_gives_one_notice(dev, computes_on_masks):
    session = connect(dev, "DEVELOPER")
    for text, expected in [("SELECT ssn FROM customers", 0), ("SELECT max(ssn) FROM customers", 1),
                           ("SELECT id FROM customers WHERE ssn = 'x'", 1), ("SELECT count(DISTINCT email) FROM customers", 2)]:
        rows(session, text)
        assert len(session.notices) == expected, (text, session.notices)
    assert "customers.ssn" in session.notices[0] and "customers.email" in session.notices[1], session.notices


def test_a_row_estimate_does_not_depend_on_masked_values(dev, computes_on_masks):
    dev.psql("DIRECT", "ANALYZE customers")
    texts = [f"DELETE FROM order_items USING customers c WHERE c.ssn ~ '{pattern}'" for pattern in ("[0-9]$", "[x-y]$")]
    plans = [dev.psql("DIRECT", f"EXPLAIN {text}") for text in texts]
    assert len({plan.splitlines()[1].split("rows=")[1] for plan in plans}) == 2, f"control: {plans}"
    estimates = []
    for text in texts:
        held = dev.hold(text)
        estimates.append(as_json(dev, "approvals", "show", held.id, token="DEVELOPER")["rows_estimate"])
        deny(dev, held)
    assert estimates[0] is not None and estimates[0] == estimates[1], estimates


def test_a_column_swap_during_a_result_is_detected_despite_a_slow_catalog_read(dev):
    define(dev, "swapped", "CREATE TABLE swapped AS SELECT loyalty_tier AS label, ssn FROM customers")
    session = connect(dev, "DEVELOPER")
    until("the classification", lambda: rows(session, "SELECT 1 FROM swapped WHERE label = 'gold'"))
    # The long rows make PostgreSQL send the start of the answer before it looks the column up.
    body = "BEGIN IF i = 3 THEN RETURN (SELECT reverse(label) FROM swapped LIMIT 1); END IF; RETURN repeat('x', 9000); END"
    dev.direct(f"CREATE FUNCTION late(i int) RETURNS text LANGUAGE plpgsql AS $${body}$$")
    assert rows(session, "SELECT length(late(1))") == [(9000,)]  # waits for the edge to read the whole catalog
    query = "SELECT late(i), pg_sleep(CASE i WHEN 2 THEN 0.8 ELSE 0 END) FROM generate_series(1, 3) i"
    direct, answers = connect(dev, "DIRECT"), []
    reader = threading.Thread(target=lambda: answers.append(rows(session, query)))
    reader.start()
    until("the query to sleep", lambda: rows(direct, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
    rows(direct, "ALTER TABLE swapped RENAME label TO was; ALTER TABLE swapped RENAME ssn TO label")
    reader.join()
    assert not SSN.search(str(answers)[::-1]), str(answers)[-200:]
    assert SSN.search(rows(direct, "SELECT late(3)")[0][0][::-1]), "control: the function reads the masked column now"


def test_writes_of_triggers_are_recorded(dev):
    define(dev, "child", "CREATE TABLE trail (n int)", "CREATE TABLE parent (id int PRIMARY KEY)",
           "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO trail VALUES (1); RETURN NULL; END'",
           "CREATE TABLE child (id int REFERENCES parent ON DELETE CASCADE); "
           "CREATE TRIGGER note AFTER DELETE ON child FOR EACH ROW EXECUTE FUNCTION note()")
    for text, is_recorded in [("DELETE FROM child WHERE id = 1", True), ("DELETE FROM parent WHERE id = 1", True),
                              ("INSERT INTO parent VALUES (1)", False)]:
        dev.psql("ADMIN", text)
        written = until("the record", lambda: dev.lake(
            "SELECT a.relation_name FROM access a JOIN statements s USING (statement_id) "
            f"WHERE s.statement_text = '{text}' AND a.operation = 'write'"))
        assert ({"relation_name": "trail"} in written) == is_recorded, (text, written)


def test_a_dba_can_call_pg_terminate_backend_and_an_agent_cannot(dev):
    victim = connect(dev, "DEVELOPER")
    [(pid,)] = rows(victim, "SELECT pid FROM pg_stat_activity WHERE pid = pg_backend_pid()")
    assert "42501" in dev.psql("AGENT", f"SELECT pg_terminate_backend({pid})", check=False).stderr
    assert rows(victim, "SELECT 1") == [(1,)]
    assert dev.psql("DBA1", f"SELECT pg_terminate_backend({pid}, 5000)") == "t"
    assert isinstance(rows(victim, "SELECT 1"), str)
    assert dev.psql("DBA1", f"SELECT pg_cancel_backend({pid})") == "f"


def test_a_service_in_admins_cannot_issue_credentials_or_grant_admin_membership(dev):
    dev.writ("identities", "add", "service:worker", token="ADMIN")
    dev.writ("identities", "add", "service:proxy", "--group", "admins", token="ADMIN")
    service = dev.writ("token", "issue", "service:proxy", "--for", "control-plane", token="ADMIN").stdout.strip()
    for command in (["identities", "password", "set", "service:worker"], ["identities", "groups", "service:worker", "admins"],
                    ["identities", "add", "service:third", "--group", "admins"], ["join-token", "edge", "--environment", "prod"]):
        refused = dev.writ(*command, env={"WRIT_TOKEN": service}, check=False)
        assert refused.returncode == 1 and "as a user, not as a service or agent" in refused.stderr, refused
        dev.writ(*command, token="ADMIN")
    dev.writ("identities", "add", "service:plain", env={"WRIT_TOKEN": service})


def test_one_principal_cannot_hold_a_whole_pool(dev):
    assert add_database(dev, "pooled", "--dbname", "shop", "--pooling", "transaction", "--connections-max", "4").returncode == 0
    sessions = [connect(dev, "DEVELOPER", "pooled") for _ in range(4)]
    for session in sessions[:3]:
        rows(session, "BEGIN; SELECT 1")
    fourth = threading.Thread(target=rows, args=(sessions[3], "BEGIN; SELECT 1"), daemon=True)
    fourth.start()
    until("the fourth to wait", lambda: "\nwrit_edge_pool_waiting_sessions 1" in dev.edge_page("/metrics"))
    assert rows(connect(dev, "DBA1", "pooled"), "SELECT 1") == [(1,)] and fourth.is_alive()
    rows(sessions[0], "COMMIT")
    fourth.join()
    for session in sessions:
        session.close()
    dev.writ("databases", "remove", "pooled", token="ADMIN")


def test_a_pooler_is_refused_and_keeps_no_settings(dev):
    port = dev.spare_port(0)
    with open(secret(dev, "shop_app"), encoding="utf-8") as file:
        server = f"host=127.0.0.1 port={shop(dev)['port']} user=shop_app password={file.read().strip()}"
    # The second configuration accepts the edge's startup parameters, and drops them.
    dropped = "search_path,default_transaction_read_only,statement_timeout,lock_timeout,jit,writ.edge"
    for ignored in ("extra_float_digits", dropped):
        settings = (f"[databases]\nshop = {server}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
                    f"auth_type = any\npool_mode = transaction\ndefault_pool_size = 1\nignore_startup_parameters = {ignored}\n")
        path = os.path.join(dev.dir, "pgbouncer.ini")
        with open(path, "w", encoding="utf-8") as file:
            file.write(settings)
        pooler = subprocess.Popen(["/usr/sbin/pgbouncer", "-q", *(["-u", "postgres"] if os.geteuid() == 0 else []), path])
        try:
            ask = ["psql", f"host=127.0.0.1 port={port} user=shop_app dbname=shop", "-XAt",
                   "-c", "SHOW search_path", "-c", "SHOW default_transaction_read_only"]
            before = until("PgBouncer", lambda: dev.run(ask, check=False).stdout)
            added = add_database(dev, "bounced", "--dbname", "shop", port=port)
            assert added.returncode == 1 and "pooler" in added.stderr, added
            assert dev.run(ask).stdout == before
        finally:
            dev.writ("databases", "remove", "bounced", token="ADMIN", check=False)
            pooler.terminate()
            pooler.wait()


def test_removing_a_voter_cannot_end_the_majority(dev):
    with ThreeNodeCluster(dev, "quorum", planes=()) as three:
        living, stopped = three.others
        stopped.end()
        until("the node to be missed", lambda: any(m["state"] == "silent" for m in three.status()["members"]))
        refused = dev.writ("cluster", "remove", str(living.id), token="ADMIN", check=False)
        assert refused.returncode == 1 and "no majority" in refused.stderr, refused
        three.add()
        stopped.start()
        three.are_well()


def test_a_database_with_ten_thousand_tables_works(dev, creates_tables):
    with open(secret(dev, "postgres"), encoding="utf-8") as file:
        superuser = psycopg2.connect(host="127.0.0.1", port=shop(dev)["port"], user="postgres", password=file.read().strip())
    superuser.autocommit = True
    assert rows(superuser, "CREATE DATABASE large OWNER shop_app") == []
    direct = psycopg2.connect(dev.url("DIRECT"), dbname="large")
    direct.autocommit = True
    for first in range(0, TABLES, 100):
        assert rows(direct, "".join(f"CREATE TABLE t{n} (id serial PRIMARY KEY, email varchar(80), state varchar(9), amount int);"
                                    for n in range(first, first + 100))) == []
    rows(direct, "INSERT INTO t7 (email, state) SELECT 'ann' || n || '@example.org', 'new' FROM generate_series(1, 200) n; ANALYZE t7")
    began = time.monotonic()
    add_database(dev, "large")

    def reads():
        try:
            with connect(dev, "DEVELOPER", "large") as session:
                return rows(session, "SELECT state, email FROM t7 WHERE id = 1") == [("new", "***@***.***")]
        except psycopg2.OperationalError:
            return False
    until("a masked row", reads, 180.0)
    print(f"{TABLES} tables: readable after {time.monotonic() - began:.0f} s")
    session = connect(dev, "DEVELOPER", "large")
    assert rows(session, "CREATE TABLE fresh (n int)") == [] and rows(session, "SELECT count(*) FROM fresh") == [(0,)]
