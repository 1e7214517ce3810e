"""Workers answer as the lake does, a SIEM gets each statement however long it is away, people read their own, and an erased text is gone."""
import contextlib
import http.server
import json
import os
import pathlib
import select
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
import urllib.parse

import jsonschema
import ocsf_json_schema
import psycopg2

WRIT, WORK = os.path.abspath(sys.argv[1]), pathlib.Path(sys.argv[2])
PORTS, WORKER_PORTS, HTTPS_PORT, SYSLOG_PORT = 20480, [20490, 20491, 20492], 20493, 20494
DATA, CERTIFICATE, KEY = WORK / "dev", WORK / "siem.crt", WORK / "siem.key"
PATIENCE_SECONDS = 120
JOIN = "SELECT a.source, count(*) FROM records a, records b, records c, records d, records e, records f " \
       "WHERE a.seq + b.seq + c.seq + d.seq + e.seq + f.seq = -1 GROUP BY 1"
# Each search looks at four thousand states for each of many letters.
SEARCH = "SELECT source, sum(regexp_count(repeat('ab', 20000 + (seq % 2)::int), '(?:.{200}){20}c')) FROM records GROUP BY 1"
BY_PERSON = "SELECT actor_user, decision, count(*), sum(count(*)) OVER (PARTITION BY actor_user) FROM statements GROUP BY 1, 2 ORDER BY 1, 2"
dev, started = {}, []


def until(what, attempt):
    """What `attempt` returns, once that is true."""
    end, last = time.monotonic() + PATIENCE_SECONDS, None
    while time.monotonic() < end:
        try:
            if last := attempt():
                return last
        except (OSError, psycopg2.Error) as error:
            last = error
        time.sleep(0.2)
    logs = "".join(f"\n{log}:\n{log.read_text()[-1500:]}" for log in [*WORK.glob("*.log"), DATA / "log/lake.log"])
    sys.exit(f"lake-test: {what}: not within {PATIENCE_SECONDS} s; last: {last}{logs}")


def writ(*arguments, check=True, **variables):
    return subprocess.run([WRIT, *map(str, arguments)], env={**os.environ, **dev, **variables}, capture_output=True, text=True, check=check)


def begin(name, *command):
    with open(WORK / f"{name}.log", "a") as log:
        started.append(subprocess.Popen(list(map(str, command)), env={**os.environ, **dev}, stdout=log, stderr=log))
    return started[-1]


def read_dev():
    shown = subprocess.run(["sh", "-c", f"set -a; . {DATA}/dev.env; env -0"], capture_output=True, text=True, check=True).stdout
    dev.update(pair.split("=", 1) for pair in shown.split("\0") if pair)


def stop_lake():
    os.kill(int(dev["WRIT_PID_LAKE"]), signal.SIGTERM)
    until("the lake ends", lambda: "in use" not in erase("--statement", "none").stderr)


def start_lake(**variables):
    writ("dev", "start", "lake", "--data-dir", DATA, **variables)
    read_dev()


def erase(*options):
    return writ("lake", "erase", "--config", DATA / "lake.toml", "--reason", "ticket 7", *options, check=False)


def ask(url, *statements):
    with contextlib.closing(psycopg2.connect(dev[url])) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        for sql in statements:
            cursor.execute(sql)
        return cursor.fetchall()


def recorded(url, sql):
    """Runs a statement, and returns its id once the lake has it."""
    ask(url, sql)
    name = sql.split()[-1]
    return until(name, lambda: ask("WRIT_LAKE_URL", f"SELECT statement_id FROM statements WHERE statement_text LIKE '%{name}'"))[0][0]


def people_read_their_own_and_owners_their_databases():
    recorded("WRIT_URL_DEVELOPER", "SELECT 1 AS of_dana")
    recorded("WRIT_URL_ADMIN", "SELECT 1 AS of_ada")
    recorded("WRIT_URL_ANALYST", "SELECT 1 AS of_anna")
    people = "SELECT DISTINCT actor_user FROM statements WHERE actor_kind = 'user' ORDER BY 1"
    for who, expected in {"DEVELOPER": ["user:dana"], "DBA1": ["user:ada", "user:anna", "user:dana"]}.items():
        login = {"WRIT_LAKE_URL": "", "WRIT_TOKEN": dev[f"WRIT_TOKEN_{who}"]}
        read = writ("--json", "audit", "sql", people, **login)
        assert [row["actor_user"] for row in json.loads(read.stdout)] == expected and "you read only" in read.stderr, (who, read)
        assert "members of `auditors` and `admins` may" in writ("evidence", "anchor", check=False, **login).stderr


def start_worker(name, port):
    token = writ("join-token", "lake", WRIT_TOKEN=dev["WRIT_TOKEN_ADMIN"]).stdout.strip()
    options = {"name": name, "data_dir": WORK / name, "listen": f"127.0.0.1:{port}", "tables": DATA / "lake/tables", "join_token": token,
               "control_plane": dev["WRIT_CONTROL_PLANE"], "ca_file": dev["WRIT_CA"]}
    (WORK / f"{name}.toml").write_text('host_names = ["localhost"]\n' + "".join(f'{key} = "{value}"\n' for key, value in options.items()))
    worker = begin(name, WRIT, "lake", "worker", "--config", WORK / f"{name}.toml")
    until(f"{name} serves", lambda: "the worker serves" in (WORK / f"{name}.log").read_text())
    return worker


def bytes_read(process):
    return int(pathlib.Path(f"/proc/{process.pid}/io").read_text().split()[1])


def busy(processes):
    """Their processor time so far, in hundredths of a second."""
    return sum(sum(map(int, pathlib.Path(f"/proc/{it.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13])) for it in processes)


def what_nobody_waits_for_ends_at(workers, endless):
    before = busy(workers)
    with contextlib.suppress(psycopg2.errors.QueryCanceled):
        sys.exit(f"lake-test: an answer that takes days came: {ask('WRIT_LAKE_URL', 'SET statement_timeout = 5000', endless)}")
    seen, ended = [busy(workers)], time.monotonic()
    assert seen[0] > before + 20, "the control: they have worked on it"
    until("the workers rest", lambda: seen.append(busy(workers)) or (len(seen) > 3 and seen[-1] - seen[-3] < 4))
    print(f"lake-test: the workers rest {time.monotonic() - ended - 0.4:.1f} s after a timeout")


def workers_answer_as_the_lake_does():
    alone = ask("WRIT_LAKE_URL", BY_PERSON)
    workers = [start_worker(f"worker-{number}", port) for number, port in enumerate(WORKER_PORTS, 1)]
    stop_lake()
    start_lake(WRIT_LAKE_WORKERS=json.dumps([f"localhost:{port}" for port in WORKER_PORTS]), WRIT_LAKE_WORKER_SHARE_BYTES="1")
    log = DATA / "log/lake.log"

    def answered_by(these):
        before = list(map(bytes_read, these))
        assert ask("WRIT_LAKE_URL", BY_PERSON) == alone
        return all(bytes_read(worker) > then + 10_000 for worker, then in zip(these, before))

    until("all three work", lambda: answered_by(workers))
    what_nobody_waits_for_ends_at(workers, JOIN)
    with contextlib.closing(psycopg2.connect(dev["WRIT_LAKE_URL"])) as beside:
        # It stays a question that they have.
        beside.cursor().execute("DECLARE c CURSOR FOR SELECT repeat(a.source, 500), b.seq FROM records a, records b, records c; FETCH c")
        what_nobody_waits_for_ends_at(workers, SEARCH)
    assert "begins anew" in "".join(file.read_text() for file in WORK.glob("worker-*.log")), "the control: it could not be interrupted"
    until("all three work again", lambda: answered_by(workers))
    workers.pop().kill()
    until("two work", lambda: answered_by(workers) and f"localhost:{WORKER_PORTS[2]}" in log.read_text())
    writ("edges", "remove", "worker-2", WRIT_TOKEN=dev["WRIT_TOKEN_ADMIN"])
    until("one that was removed gets no work", lambda: answered_by([]) and f"localhost:{WORKER_PORTS[1]}" in log.read_text())
    assert "could not answer" not in log.read_text(), log.read_text()
    for worker in workers:
        worker.terminate()
        assert worker.wait() == 0
    assert answered_by([])


class Collector(http.server.BaseHTTPRequestHandler):
    """Stands for a SIEM's collector: none of those can be installed here."""
    events, is_full, refusals = [], False, 0

    def do_POST(self):
        lines = self.rfile.read(int(self.headers["Content-Length"])).splitlines()
        takes = self.headers["Authorization"] == "Bearer let-me-in" and self.path == "/events?index=db" and not Collector.is_full
        takes = takes and int(self.headers["Content-Length"]) < 300_000
        Collector.events += map(json.loads, lines if takes else [])
        Collector.refusals += not takes
        self.send_response(200 if takes else 503)
        self.end_headers()

    def log_message(self, *_):
        pass


def start_rsyslog():
    (WORK / "rsyslog.conf").write_text(f"""global(maxMessageSize="64k" DefaultNetstreamDriverCAFile="{CERTIFICATE}"
  DefaultNetstreamDriverCertFile="{CERTIFICATE}" DefaultNetstreamDriverKeyFile="{KEY}")
module(load="imtcp" StreamDriver.Name="gtls" StreamDriver.Mode="1" StreamDriver.AuthMode="x509/certvalid")
input(type="imtcp" address="127.0.0.1" port="{SYSLOG_PORT}")
template(name="events" type="string" string="%msg%\\n")
if $app-name == "writ" and $syslogfacility == 13 then action(type="omfile" file="{WORK}/syslog.jsonl" template="events")
""")
    return begin("rsyslog", "/usr/sbin/rsyslogd", "-n", "-f", WORK / "rsyslog.conf", "-i", WORK / "rsyslog.pid")


def in_syslog():
    return [json.loads(line) for line in (WORK / "syslog.jsonl").read_text().split("\n")[:-1]]


def a_siem_gets_each_statement():
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost", "-addext",
                    "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE", "-keyout", KEY, "-out", CERTIFICATE], capture_output=True, check=True)
    (WORK / "own.pem").write_text(CERTIFICATE.read_text() + KEY.read_text())
    (WORK / "authorization").write_text("Bearer let-me-in\n")
    server, tls = http.server.HTTPServer(("127.0.0.1", HTTPS_PORT), Collector), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(CERTIFICATE, KEY)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    https = [f"https://localhost:{HTTPS_PORT}/events?index=db", "--authorization-file", WORK / "authorization"]
    syslog = [f"syslog+tls://localhost:{SYSLOG_PORT}", "--client-certificate", WORK / "own.pem"]

    def stream(name, to, trusted=CERTIFICATE):
        return begin(name, WRIT, "audit", "stream", "--all", "--cursor", WORK / f"{name}.cursor", "--receiver-ca", trusted, "--to", *to)

    stream("stranger", https, dev["WRIT_CA"])
    until("a receiver of another CA is refused", lambda: "certificate" in (WORK / "stranger.log").read_text())
    assert not Collector.events
    rsyslog, streams = start_rsyslog(), [stream("https", https), stream("syslog", syslog)]
    with contextlib.suppress(psycopg2.Error):
        ask("WRIT_URL_AGENT", "DROP TABLE customers")
    first = recorded("WRIT_URL_DEVELOPER", f"SELECT 'two\nlines, {'ü' * 100_000}' AS is_long")
    ids = lambda events: {event["metadata"]["uid"] for event in events}
    until("both have it", lambda: first in ids(Collector.events) & ids(in_syslog()))
    Collector.is_full = True
    rsyslog.terminate(), rsyslog.wait()
    meanwhile = recorded("WRIT_URL_DEVELOPER", "SELECT 1 AS while_away")
    until("it is tried", lambda: Collector.refusals)
    streams[0].kill()
    # More than the collector takes at once.
    for _ in range(20):
        ask("WRIT_URL_DEVELOPER", f"SELECT '{chr(1) * 4_100}'")
    recorded("WRIT_URL_DEVELOPER", "SELECT 1 AS the_last")
    assert meanwhile not in ids(Collector.events) | ids(in_syslog())
    Collector.is_full = False
    start_rsyslog(), stream("https", https)
    due = {id for id, in ask("WRIT_LAKE_URL", "SELECT statement_id FROM statements")}
    until("both have all", lambda: due == ids(Collector.events) == ids(in_syslog()))
    schemas = ocsf_json_schema.OcsfJsonSchemaEmbedded(ocsf_json_schema.get_ocsf_schema(version="1.3.0"))
    schema = jsonschema.Draft202012Validator(schemas.get_class_schema(class_name="datastore_activity", profiles=["security_control"]))
    in_sql = [json.loads(event) for event, in ask("WRIT_LAKE_URL", "SELECT event FROM ocsf_datastore_activity")]
    for event in Collector.events + in_syslog() + in_sql:
        schema.validate(event)
    # What was sent may have been without its outcome.
    begun = lambda events: {json.dumps([event[name] for name in ("time", "actor", "src_endpoint", "query_info", "metadata")]) for event in events}
    assert begun(in_sql) == begun(Collector.events)
    assert not schema.is_valid({**Collector.events[0], "actor": "user:dana"}), "the control"
    refused, = {json.dumps([event["actor"]["invoked_by"], event["activity_id"]]) for event in in_syslog() if event["action_id"] == 2}
    assert refused == '["user:dana", 7]' and abs(in_syslog()[-1]["time"] / 1000 - time.time()) < 3600, refused


def a_lake_goes_on_from_a_copy_and_so_does_the_siem():
    """The steps of docs/operations.md, while the streams of the step before run."""
    is_sent = lambda statement: any(event["metadata"]["uid"] == statement for event in Collector.events)
    place = lambda statement: ask("WRIT_LAKE_URL", f"SELECT lake_index FROM statements WHERE statement_id = '{statement}'")[0][0]
    stop_lake()
    subprocess.run(["cp", "-a", DATA / "lake", WORK / "copy"], check=True)
    start_lake()
    ask("WRIT_URL_DEVELOPER", *["SELECT 1"] * 200)
    lost = recorded("WRIT_URL_DEVELOPER", "SELECT 1 AS after_the_copy")
    last = until("it is sent", lambda: is_sent(lost) and place(lost))
    stop_lake()
    shutil.rmtree(DATA / "lake"), (WORK / "copy").rename(DATA / "lake")
    start_lake()
    until("the edge says it", lambda: "the lake was rolled back" in writ("edges", "list", check=False, WRIT_TOKEN=dev["WRIT_TOKEN_ADMIN"]).stdout)
    edge = os.pidfd_open(int(dev["WRIT_PID_EDGE"]))
    signal.pidfd_send_signal(edge, signal.SIGTERM), select.select([edge], [], [], PATIENCE_SECONDS)
    (DATA / "edge/spool").rename(WORK / "spool")
    writ("dev", "start", "edge", "--data-dir", DATA)
    new = recorded("WRIT_URL_DEVELOPER", "SELECT 1 AS after_the_restore")
    assert place(new) < last, "the control: the stream has been beyond its place"
    until("the SIEM has it", lambda: is_sent(new))
    until("the loss is named", lambda: "rolled back" in writ("--json", "audit", "verify", DATA / "lake", check=False).stdout)


def lake_token(valid):
    issued = writ("--json", "token", "issue", "service:follower", "--for", "lake", "--valid", valid, WRIT_TOKEN=dev["WRIT_TOKEN_ADMIN"])
    return json.loads(issued.stdout)["token"]


def a_session_ends_with_its_token_and_tail_goes_on_with_the_next():
    def tailed(name):
        return until(name, lambda: ask("WRIT_URL_DEVELOPER", f"SELECT 1 AS {name}") and name in (WORK / "tail.log").read_text())

    writ("identities", "add", "service:follower", "--group", "auditors", WRIT_TOKEN=dev["WRIT_TOKEN_ADMIN"])
    token, file = lake_token("15s"), WORK / "token"
    file.touch(0o600), file.write_text(token)
    address = urllib.parse.urlsplit(dev["WRIT_LAKE_URL"])
    tail = begin("tail", "env", "WRIT_LAKE_URL=", "WRIT_TOKEN=", f"WRIT_LAKE={address.hostname}:{address.port}", WRIT, "audit", "tail", "--token-file", file)
    with contextlib.closing(psycopg2.connect(dev["WRIT_LAKE_URL"], user="follower", password=token)) as connection:
        tailed("with_the_first")
        file.write_text(lake_token("1h"))
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute("SELECT count(*) FROM statements")
        until("the end of the session", lambda: connection.closed or cursor.execute("SELECT 1"))
    until("its reason", lambda: "the token expired" in (DATA / "log/lake.log").read_text())
    tailed("with_the_next")
    stop_lake(), start_lake()
    tailed("after_a_restart")
    tail.kill()


def an_erased_text_is_gone_and_the_lake_intact():
    statement = recorded("WRIT_URL_DEVELOPER", "SELECT 'hunter2' AS by_mistake")
    text = f"SELECT statement_text FROM statements WHERE statement_id = '{statement}'"
    assert "hunter2" in ask("WRIT_LAKE_URL", text)[0][0]
    assert "in use" in erase("--statement", statement, "--yes").stderr
    stop_lake()
    assert "1 record would be erased" in erase("--statement", statement).stdout
    assert "1 record are erased" in erase("--statement", statement, "--yes").stdout
    report = json.loads(writ("--json", "audit", "verify", DATA / "lake").stdout)
    assert report["intact"] and statement in report["erased"][0], report
    start_lake()
    assert ask("WRIT_LAKE_URL", text) == [("(redacted)",)] and "ticket 7" in ask("WRIT_LAKE_URL", "SELECT rule FROM erasures")[0][0]


def main():
    WORK.mkdir()
    # PostgreSQL runs as another user.
    for directory in (WORK, WORK.parent):
        directory.chmod(0o755)
    try:
        writ("dev", "--data-dir", DATA, "--port-base", PORTS, "--separate", "--detach")
        read_dev()
        for step in (people_read_their_own_and_owners_their_databases, workers_answer_as_the_lake_does, an_erased_text_is_gone_and_the_lake_intact,
                     a_session_ends_with_its_token_and_tail_goes_on_with_the_next, a_siem_gets_each_statement, a_lake_goes_on_from_a_copy_and_so_does_the_siem):
            step()
            print(f"lake-test: {step.__name__.replace('_', ' ')}", flush=True)
    except subprocess.CalledProcessError as error:
        sys.exit(f"lake-test: {error}\n{error.stderr}")
    finally:
        for process in started:
            process.kill()
        writ("dev", "stop", "--data-dir", DATA, check=False)


if __name__ == "__main__":
    main()
