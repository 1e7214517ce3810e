"""Each statement that a client had an answer to is in the lake once, whoever is killed and whatever becomes of the bucket's answers."""
import collections
import contextlib
import http.client
import http.server
import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time

import boto3
import deltalake
import duckdb
import psycopg2

WRIT, WORK, KILLS = os.path.abspath(sys.argv[1]), pathlib.Path(sys.argv[2]), int(sys.argv[3])
PORTS, SERVER_PORT, RELAY_PORT = 20460, 20470, 20471
DATA, BUCKET, MINIO = WORK / "dev", "s3://audit/lake", os.environ.get("MINIO")
KEYS = {"AWS_ACCESS_KEY_ID": "writ-test", "AWS_SECRET_ACCESS_KEY": "writ-test-secret", "AWS_REGION": "us-east-1", "AWS_ALLOW_HTTP": "true"}
DIRECT = {**KEYS, "AWS_ENDPOINT": f"http://127.0.0.1:{SERVER_PORT}"}
PATIENCE_SECONDS = 120
FAULTS = ["503", "answer lost", "twice", "slow"]
faults, dev = collections.Counter(), {}


class Relay(http.server.BaseHTTPRequestHandler):
    """Between the lake and the server. One write in four goes wrong, in each way in turn."""
    protocol_version, is_cut, writes = "HTTP/1.1", False, itertools.count()

    def handle(self):
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def ask(self, body):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", SERVER_PORT)) as server:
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


def until(what, attempt):
    """What `attempt` returns, once that is true."""
    end, last = time.monotonic() + PATIENCE_SECONDS, None
    while time.monotonic() < end:
        try:
            if last := attempt():
                return last
        except (OSError, psycopg2.Error, subprocess.CalledProcessError) as error:
            last = getattr(error, "stderr", error)
        time.sleep(0.1)
    sys.exit(f"bucket-test: {what}: not within {PATIENCE_SECONDS} s; last: {last}\n{(DATA / 'log/lake.log').read_text()[-3000:]}")


def writ(*arguments, check=True, **variables):
    lake = {**KEYS, "AWS_ENDPOINT": f"http://127.0.0.1:{RELAY_PORT}", "WRIT_LAKE_BUCKET": BUCKET}
    return subprocess.run([WRIT, *arguments], env={**os.environ, **lake, **variables}, capture_output=True, text=True, check=check)


def read_dev():
    shown = subprocess.run(["sh", "-c", f"set -a; . {DATA}/dev.env; env -0"], capture_output=True, text=True, check=True).stdout
    dev.update(pair.split("=", 1) for pair in shown.split("\0") if pair)


def kill(plane):
    with contextlib.suppress(ProcessLookupError):
        os.kill(int(dev[f"WRIT_PID_{plane.upper()}"]), signal.SIGKILL)


def start(plane):
    until(f"the {plane} starts", lambda: writ("dev", "start", plane, "--data-dir", str(DATA)))
    read_dev()


def start_server():
    command = [MINIO, "server", WORK / "objects", "--address", f"127.0.0.1:{SERVER_PORT}"] if MINIO else [
        sys.executable, "-m", "moto.server", "-p", str(SERVER_PORT)]
    users = {"MINIO_ROOT_USER": KEYS["AWS_ACCESS_KEY_ID"], "MINIO_ROOT_PASSWORD": KEYS["AWS_SECRET_ACCESS_KEY"], "MINIO_BROWSER": "off"}
    server = subprocess.Popen(command, env={**os.environ, **users}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    until("the S3 server listens", lambda: not socket.create_connection(("127.0.0.1", SERVER_PORT)).close())
    return server


def ask(url, sql):
    with contextlib.closing(psycopg2.connect(dev[url])) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(sql)
        return cursor.fetchall()


def work(answered, done):
    numbers = itertools.count()
    while not done.wait(0.05):
        with contextlib.suppress(psycopg2.Error), contextlib.closing(psycopg2.connect(dev["WRIT_URL_DEVELOPER"])) as connection:
            connection.autocommit = True
            while not done.wait(0.02):
                text = f"SELECT 1 AS numbered_{next(numbers)}"
                connection.cursor().execute(text)
                answered.append(text)


def kill_all_in_any_order(servers):
    victims = ["edge", "lake", "bucket"] * (KILLS // 3 + 1)
    random.shuffle(victims)
    for number, victim in enumerate(victims[:KILLS], 1):
        time.sleep(random.random())
        if victim != "bucket":
            kill(victim)
            start(victim)
        elif MINIO:
            servers[0].kill(), servers[0].wait()
            servers[0] = start_server()
        else:
            Relay.is_cut = True
            time.sleep(2 * random.random())
            Relay.is_cut = False
        if number % 100 == 0:
            print(f"bucket-test: {number} kills", flush=True)


def recorded():
    return collections.Counter(text for text, in ask("WRIT_LAKE_URL", "SELECT statement_text FROM statements WHERE statement_text LIKE '%numbered_%'"))


def read_by_others(s3, answered):
    """`deltalake` says which files the table has, and DuckDB reads them."""
    files = deltalake.DeltaTable(f"{BUCKET}/records", storage_options=DIRECT).file_uris()
    names = [uri.removeprefix("s3://audit/") for uri in files]
    copies = [str(WORK / f"copy-{number}.parquet") for number in range(len(names))]
    for name, copy in zip(names, copies):
        s3.download_file("audit", name, copy)
    table = duckdb.read_parquet(copies)
    holes = table.aggregate("source, max(seq) - count(*) AS holes, count(*) - count(DISTINCT seq) AS doubles").filter("holes <> 0 OR doubles <> 0")
    assert not holes.fetchall(), holes
    assert set(answered) <= {text for text, in table.project("statement_text").fetchall()}
    return names


def check(servers):
    s3 = boto3.client("s3", "us-east-1", endpoint_url=DIRECT["AWS_ENDPOINT"], aws_access_key_id=KEYS["AWS_ACCESS_KEY_ID"],
                      aws_secret_access_key=KEYS["AWS_SECRET_ACCESS_KEY"])
    s3.create_bucket(Bucket="audit")
    writ("dev", "--data-dir", str(DATA), "--port-base", str(PORTS), "--separate", "--detach")
    read_dev()
    answered, done = [], threading.Event()
    worker = threading.Thread(target=work, args=(answered, done), daemon=True)
    worker.start()
    kill_all_in_any_order(servers)
    before = len(answered)
    until("statements are answered", lambda: len(answered) > before)
    done.set(), worker.join()
    until("all statements are in the lake", lambda: set(answered) <= set(recorded()))
    kill("lake")
    until("the lake's disk is lost", lambda: not shutil.rmtree(DATA / "lake/tables"))
    start("lake")
    found = until("the lake answers", recorded)
    assert set(answered) <= set(found) and set(found.values()) == {1}, "a statement is missing, or there twice"
    writ("dev", "stop", "--data-dir", str(DATA))
    verify = ["--json", "audit", "verify", BUCKET, "--key", str(DATA / "lake/keys/checkpoint.pub")]
    report = json.loads(writ(*verify, check=False, **DIRECT).stdout)
    assert report["intact"] and not report["gaps"] and all(faults[fault] for fault in FAULTS), (report, faults)
    lost = read_by_others(s3, answered)[0]
    s3.delete_object(Bucket="audit", Key=lost)
    control = writ(*verify, check=False, **DIRECT)
    assert control.returncode == 1 and lost.rsplit("/", 1)[1] in control.stdout, control
    wrong = ", ".join(f"{faults[fault]} {fault}" for fault in FAULTS)
    print(f"bucket-test: {KILLS} kills, {len(answered)} statements, {report['records']} records: no gap, no double. Writes that went wrong: {wrong}")


def main():
    WORK.mkdir()
    # PostgreSQL runs as another user.
    for directory in (WORK, WORK.parent):
        directory.chmod(0o755)
    servers = [start_server()]
    threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", RELAY_PORT), Relay).serve_forever, daemon=True).start()
    try:
        check(servers)
    except subprocess.CalledProcessError as error:
        sys.exit(f"bucket-test: {error}\n{error.stderr}")
    finally:
        writ("dev", "stop", "--data-dir", str(DATA), check=False)
        servers[0].kill()


if __name__ == "__main__":
    main()
