"""A lake on S3 keeps each answered statement exactly once, despite faulty S3 responses, killed processes and a lost disk.

The S3 server is moto, which keeps objects in memory, so the test cuts the connection to it instead of killing it. With
MINIO=/path/to/minio the test uses and kills MinIO. BUCKET_KILLS sets the number of kills.
"""

import collections
import contextlib
import functools
import http.client
import http.server
import itertools
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import threading
import time

import psycopg2
import pytest

from testkit import tools
from testkit.dev import until

from .buckets import BUCKET, KEYS, install_tools

KILLS = int(os.environ.get("BUCKET_KILLS", "9"))
MINIO = os.environ.get("MINIO")
# Numbers of spare ports.
SERVER, RELAY = 0, 1
PATIENCE_SECONDS = 120
FAULTS = ["503", "answer lost", "twice", "slow"]
faults = collections.Counter()


class Relay(http.server.BaseHTTPRequestHandler):
    """A proxy between the lake and the S3 server. It injects a fault into every fourth write."""
    protocol_version, is_cut, writes = "HTTP/1.1", False, itertools.count()

    def handle(self):
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def ask(self, body):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.upstream_port)) as server:
            server.request(self.command, self.path, body, dict(self.headers))
            answer = server.getresponse()
            return answer.status, answer.getheaders(), answer.read()

    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        number = next(Relay.writes) if self.command == "PUT" else 1
        fault = "cut" if Relay.is_cut else None if number % 4 else FAULTS[number // 4 % len(FAULTS)]
        faults[fault] += 1
        time.sleep(random.random() if fault == "slow" else 0)
        for _ in range({"503": 0, "cut": 0, "twice": 2}.get(fault, 1)):
            status, headers, body_back = self.ask(body)
        if fault in ("cut", "answer lost"):
            raise OSError(fault)
        if fault == "503":
            status, headers, body_back = 503, [], b"<Error><Code>SlowDown</Code></Error>"
        lines = [f"{name}: {value}" for name, value in headers if name.lower() not in ("content-length", "transfer-encoding", "connection")]
        self.wfile.write("\r\n".join([f"HTTP/1.1 {status} -", *lines, f"Content-Length: {len(body_back)}", "", ""]).encode() + body_back)

    do_GET = do_PUT = do_POST = do_DELETE = relay


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance that is not started yet, because the bucket must exist first."""
    install_tools()
    return new_dev()


@pytest.fixture
def servers(dev):
    """Starts the S3 server and the relay. Returns a list that holds the server's current process."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", dev.spare_port(RELAY)), Relay) as relay:
        relay.upstream_port = dev.spare_port(SERVER)
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        yield [start_server(dev)]
        relay.shutdown()


def eventually(what, attempt, ignore=(OSError, psycopg2.Error)):
    return until(what, attempt, PATIENCE_SECONDS, interval=0.1, ignore=ignore)


def s3_variables(dev, port_number):
    return {**KEYS, "AWS_ENDPOINT": f"http://127.0.0.1:{dev.spare_port(port_number)}"}


def kill(dev, plane):
    faults[f"{plane} killed"] += 1
    with contextlib.suppress(ProcessLookupError):
        os.kill(int(dev.env[f"WRIT_PID_{plane.upper()}"]), signal.SIGKILL)


def start(dev, plane):
    # It fails until the killed process has released its ports and files.
    eventually(f"the {plane} starts", lambda: dev.bring_back(plane) or True, ignore=AssertionError)


def start_server(dev):
    command = [MINIO, "server", dev.work / "objects", "--address", f"127.0.0.1:{dev.spare_port(SERVER)}"] if MINIO else [
        tools.python_of("bucket"), "-m", "moto.server", "-p", str(dev.spare_port(SERVER))]
    users = {"MINIO_ROOT_USER": KEYS["AWS_ACCESS_KEY_ID"], "MINIO_ROOT_PASSWORD": KEYS["AWS_SECRET_ACCESS_KEY"], "MINIO_BROWSER": "off"}
    server = dev.spawn("s3", *command, **users)
    eventually("the S3 server listens", lambda: not socket.create_connection(("127.0.0.1", dev.spare_port(SERVER))).close())
    return server


def ask(dev, url, sql):
    with contextlib.closing(psycopg2.connect(dev.env[url])) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(sql)
        return cursor.fetchall()


def work(dev, answered, done):
    numbers = itertools.count()
    while not done.wait(0.05):
        with contextlib.suppress(psycopg2.Error), contextlib.closing(psycopg2.connect(dev.env["WRIT_URL_DEVELOPER"])) as connection:
            connection.autocommit = True
            while not done.wait(0.02):
                text = f"SELECT 1 AS numbered_{next(numbers)}"
                connection.cursor().execute(text)
                answered.append(text)


def kill_all_in_any_order(dev, servers):
    victims = ["edge", "lake", "bucket"] * (KILLS // 3 + 1)
    random.shuffle(victims)
    for number, victim in enumerate(victims[:KILLS], 1):
        time.sleep(random.random())
        if victim != "bucket":
            kill(dev, victim)
            start(dev, victim)
        elif MINIO:
            servers[0].kill(), servers[0].wait()
            servers[0] = start_server(dev)
        else:
            Relay.is_cut = True
            time.sleep(2 * random.random())
            Relay.is_cut = False
        if number % 100 == 0:
            print(f"{number} kills")


def restart_if_superseded(dev):
    """Restarts a lake that stopped because the last write of its killed predecessor arrived late, as systemd would."""
    if (dev.dir / "log/lake.log").read_text().splitlines()[-1].startswith("writ: another lake has written"):
        faults["superseded"] += 1
        assert faults["superseded"] <= faults["lake killed"], "only a killed lake can overtake its successor"
        start(dev, "lake")


def recorded(dev):
    restart_if_superseded(dev)
    return collections.Counter(text for text, in ask(dev, "WRIT_LAKE_URL", "SELECT statement_text FROM statements WHERE statement_text LIKE '%numbered_%'"))


def verify_bucket(dev):
    """Runs `writ audit verify` with access to the bucket, but without the variables of the instance."""
    command = [dev.binary, "--json", "audit", "verify", BUCKET, "--key", dev.dir / "lake/keys/checkpoint.pub"]
    return subprocess.run(command, env={**os.environ, **s3_variables(dev, SERVER)}, capture_output=True, text=True)


def read_by_others(dev, s3, answered):
    """`deltalake` says which files the table has, and DuckDB reads them."""
    import deltalake  # installed by the fixture
    import duckdb

    files = deltalake.DeltaTable(f"{BUCKET}/records", storage_options=s3_variables(dev, SERVER)).file_uris()
    names = [uri.removeprefix("s3://audit/") for uri in files]
    copies = [str(dev.work / f"copy-{number}.parquet") for number in range(len(names))]
    for name, copy in zip(names, copies):
        s3.download_file("audit", name, copy)
    table = duckdb.read_parquet(copies)
    holes = table.aggregate("source, max(seq) - count(*) AS holes, count(*) - count(DISTINCT seq) AS doubles").filter("holes <> 0 OR doubles <> 0")
    assert not holes.fetchall(), holes
    assert set(answered) <= {text for text, in table.project("statement_text").fetchall()}
    return names


@pytest.mark.timeout(600 + 30 * KILLS)
def test_each_answered_statement_is_in_the_bucket_once(dev, servers):
    import boto3  # installed by the fixture

    direct = s3_variables(dev, SERVER)
    s3 = boto3.client("s3", "us-east-1", endpoint_url=direct["AWS_ENDPOINT"], aws_access_key_id=KEYS["AWS_ACCESS_KEY_ID"],
                      aws_secret_access_key=KEYS["AWS_SECRET_ACCESS_KEY"])
    s3.create_bucket(Bucket="audit")
    s3.put_bucket_versioning(Bucket="audit", VersioningConfiguration={"Status": "Enabled"})
    dev.env.update(s3_variables(dev, RELAY), WRIT_LAKE_BUCKET=BUCKET)
    dev.start("--separate")
    answered, done = [], threading.Event()
    worker = threading.Thread(target=functools.partial(work, dev), args=(answered, done), daemon=True)
    worker.start()
    kill_all_in_any_order(dev, servers)
    before = len(answered)
    eventually("statements are answered", lambda: len(answered) > before)
    done.set(), worker.join()
    eventually("all statements are in the lake", lambda: set(answered) <= set(recorded(dev)))
    kill(dev, "lake")
    eventually("the lake's disk is lost", lambda: not shutil.rmtree(dev.dir / "lake/tables"))
    start(dev, "lake")
    found = eventually("the lake answers", lambda: recorded(dev))
    assert set(answered) <= set(found) and set(found.values()) == {1}, "a statement is missing, or there twice"
    dev.stop()
    report = json.loads(verify_bucket(dev).stdout)
    assert report["intact"] and not report["gaps"] and all(faults[fault] for fault in FAULTS), (report, faults)
    lost = read_by_others(dev, s3, answered)[0]
    s3.delete_object(Bucket="audit", Key=lost)
    s3.delete_object(Bucket="audit", Key=s3.list_objects_v2(Bucket="audit", Prefix="lake/checkpoints/")["Contents"][-1]["Key"])
    # moto leaves the first version out of a listing, so the second term is hidden.
    s3.put_object(Bucket="audit", Key=f"lake/writers/{2:020}.json")
    s3.delete_object(Bucket="audit", Key=f"lake/writers/{2:020}.json")
    control = verify_bucket(dev)
    assert f"writers/{2:020}.json in the bucket is hidden" in control.stdout, control
    assert control.returncode == 1 and lost.rsplit("/", 1)[1] in control.stdout and "hidden by a delete marker" in control.stdout, control
    wrong = ", ".join(f"{faults[fault]} {fault}" for fault in FAULTS)
    print(f"{KILLS} kills, {len(answered)} statements, {report['records']} records: no gap, no double. Writes that went wrong: {wrong}")
