"""`writ cluster rotate-keys` under load, and what the disk of a removed node can do before and after it."""

import contextlib
import json
import pathlib
import re
import shutil
import socket
import ssl
import subprocess
import threading

import psycopg2
import pytest
from psycopg2.extensions import parse_dsn

from testkit.cluster import FirstNode, Node
from testkit.dev import until

# The client preface, and an empty SETTINGS frame (RFC 9113, section 3.4).
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


def query(login):
    with contextlib.closing(psycopg2.connect(**login)) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM orders")
        return cursor.fetchone() == (2000,)


@contextlib.contextmanager
def load(login):
    """Runs statements on new connections and on one open session. Fails if any of them does."""
    stop, results = threading.Event(), []

    def work():
        try:
            with contextlib.closing(psycopg2.connect(**login)) as session, session.cursor() as cursor:
                session.autocommit = True
                while not stop.wait(0.02):
                    cursor.execute("SELECT 1")
                    results.append(query(login))
        except psycopg2.Error as error:
            results.append(error)

    worker = threading.Thread(target=work, daemon=True)
    worker.start()
    until("the first statement", lambda: results)
    yield
    goal = len(results) + 5
    until("more statements", lambda: len(results) >= goal or not worker.is_alive())
    stop.set()
    worker.join(30)
    assert set(results) == {True}


def with_input(dev, text, *args, **variables):
    done = subprocess.run([dev.binary, *map(str, args)], input=text, env={**dev.env, **variables}, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done


def connect_to_lake(dev, disk):
    """Opens an HTTP/2 connection to the lake's ingest port as the control plane, with a certificate from the CA on `disk`."""
    key, certificate = dev.work / "thief.key", dev.work / "thief.pem"
    dev.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, "-out", certificate,
             "-subj", "/CN=thief", "-CA", disk / "keys/ca.pem", "-CAkey", disk / "keys/ca.key",
             "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=URI:writ://control-plane/1"])
    context = ssl.create_default_context(cafile=disk / "keys/ca.pem")
    context.load_cert_chain(certificate, key)
    context.set_alpn_protocols(["h2"])
    port = int(re.search(r'lake_ingest = ".*:(\d+)"', (dev.dir / "control-plane.toml").read_text())[1])
    connection = context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="localhost")
    connection.sendall(HTTP2_PREFACE)
    return connection


def is_open(connection):
    try:
        while connection.recv(4096):
            pass
    except OSError as error:
        return isinstance(error, TimeoutError)
    return False


def recover(dev, config, check=True):
    return dev.writ("cluster", "recover", "--config", config, "user:ada", "--json", check=check)


def test_a_rotation_fails_no_statement_and_invalidates_a_removed_nodes_keys(new_dev):
    dev = new_dev().start("--separate")
    first, config, ca = FirstNode(dev), dev.dir / "control-plane.toml", pathlib.Path(dev.env["WRIT_CA"])
    staying, leaving = Node(dev, "staying"), Node(dev, "leaving")
    with contextlib.ExitStack() as cleanup:
        for node in staying, leaving:
            node.join()
            cleanup.callback(node.end)
        assert "rotate-keys" in dev.writ("cluster", "remove", str(leaving.id), token="ADMIN").stdout
        leaving.end()
        # The removed node's keys, pointed at the cluster.
        stolen = dev.work / "stolen.toml"
        stolen.write_text(pathlib.Path(leaving.config).read_text().replace(f":{leaving.port}", f":{dev.port_base}"))
        recover(dev, stolen)

        dev.writ("identities", "add", "service:app", "--group", "developers", token="ADMIN")
        password = json.loads(dev.writ("identities", "password", "set", "service:app", "--json", token="ADMIN").stdout)["password"]
        old_ca = shutil.copy(ca, dev.work / "old-ca.pem")
        by_old_token = {**parse_dsn(dev.url("DEVELOPER")), "sslrootcert": old_ca}
        by_password = {**by_old_token, "user": "service:app", "password": password}
        until("the password", lambda: query(by_password), ignore=psycopg2.OperationalError)
        assert by_password["sslmode"] == "verify-full"

        # The edge reconnects through the follower, whose connections to the leader the rotation replaces.
        dev.kill("EDGE")
        dev.bring_back("edge", WRIT_EDGE_CONTROL_PLANE=staying.url)
        admin = {"XDG_CONFIG_HOME": str(dev.work / "admin")}
        with load(by_password), load({**by_password, "sslrootcert": ca}):
            held = dev.hold("DELETE FROM order_items")
            with load(by_old_token):
                rotated = json.loads(dev.writ("cluster", "rotate-keys", "--control-plane", staying.url, "--json", token="ADMIN").stdout)
            dev.writ("approvals", "approve", held.id, token="DBA1")
            assert held.end()[0].startswith("DELETE ")
            assert (rotated["outdated"], rotated["exposed_to"]) == ([], [])
            assert recover(dev, stolen, check=False).returncode == 1
            dev.writ("login", "--invitation", json.loads(recover(dev, config).stdout)["invitation"], env=admin)
            at_lake = cleanup.enter_context(connect_to_lake(dev, pathlib.Path(leaving.data)))
            new_token = dev.writ("token", "issue", env=admin).stdout.strip()
            exchanged = {**by_old_token, "user": "ada", "password": dev.writ("token", "issue", token="ADMIN").stdout.strip()}
            assert query(exchanged)
            at_lake.settimeout(0.5)
            assert is_open(at_lake)
            with load({**by_old_token, "user": "ada", "password": new_token}):
                assert json.loads(dev.writ("cluster", "rotate-keys", "--finish", "--json", env=admin).stdout)["outdated"] == []

        # Whatever the old token key signs is now refused, and the new ca.pem does not trust the old CA.
        assert "signature" in dev.writ("whoami", token="ADMIN", check=False).stderr
        for login in by_old_token, exchanged, parse_dsn(dev.env["WRIT_LAKE_URL"]):
            with pytest.raises(psycopg2.OperationalError, match="signature"):
                query(login)
        until("the lake to close the removed node's connection", lambda: not is_open(at_lake))
        assert old_ca.read_text() not in ca.read_text()
        dev.writ("cluster", "transfer", str(staying.id), env=admin)
        dev.writ("cluster", "transfer", "1", env=admin)
        dev.writ("cluster", "remove", str(staying.id), env=admin)

    # A backup from after the rotation restores, and `writ dev` issues new sample tokens.
    backup = dev.work / "after.backup"
    key = json.loads(dev.writ("cluster", "backup", backup, "--config", config, "--json").stdout)["recovery_key"]
    first.end()
    shutil.rmtree(dev.dir / "control-plane")
    with_input(dev, key, "cluster", "restore", backup, "--config", config)
    dev.stop()
    dev.start("--separate")
    assert query(by_password) and dev.psql("DEVELOPER", "SELECT 'after the rotation'")
    until("the record in the lake", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%after the rotation%'"), 60)
    assert len(dev.lake("SELECT 1 FROM control_events WHERE kind LIKE 'keys_%'")) == 3
