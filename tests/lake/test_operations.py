"""Operating a lake: read permissions, erasure, token expiry, SIEM streams, and restore from a copy."""

import contextlib
import http.server
import json
import os
import select
import shutil
import signal
import ssl
import subprocess
import threading
import time
import urllib.parse

import psycopg2
import pytest

from testkit import tools
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)

PATIENCE_SECONDS = 120
# Numbers of spare ports.
HTTPS, SYSLOG = 3, 4


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.debian("rsyslog", "rsyslog-gnutls")
    tools.importable("ocsf", "ocsf-json-schema")
    return new_dev().start("--separate")


def eventually(what, attempt):
    return until(what, attempt, PATIENCE_SECONDS, interval=0.2, ignore=(OSError, psycopg2.Error))


def writ(dev, *arguments, check=True, **variables):
    return dev.writ(*arguments, check=check, env=variables)


def stop_lake(dev):
    os.kill(int(dev.env["WRIT_PID_LAKE"]), signal.SIGTERM)
    eventually("the lake ends", lambda: "in use" not in erase(dev, "--statement", "none").stderr)


def erase(dev, *options):
    return writ(dev, "lake", "erase", "--config", dev.dir / "lake.toml", "--reason", "ticket 7", *options, check=False)


def ask(dev, url, *statements):
    with contextlib.closing(psycopg2.connect(dev.env[url])) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        for sql in statements:
            cursor.execute(sql)
        return cursor.fetchall()


def recorded(dev, url, sql):
    """Runs a statement, and returns its id once the lake has it."""
    ask(dev, url, sql)
    name = sql.split()[-1]
    return eventually(name, lambda: ask(dev, "WRIT_LAKE_URL", f"SELECT statement_id FROM statements WHERE statement_text LIKE '%{name}'"))[0][0]


def test_users_read_their_own_records_and_owners_those_of_their_databases(dev):
    recorded(dev, "WRIT_URL_DEVELOPER", "SELECT 1 AS of_dana")
    recorded(dev, "WRIT_URL_ADMIN", "SELECT 1 AS of_ada")
    recorded(dev, "WRIT_URL_ANALYST", "SELECT 1 AS of_anna")
    people = "SELECT DISTINCT actor_user FROM statements WHERE actor_kind = 'user' ORDER BY 1"
    for who, expected in {"DEVELOPER": ["user:dana"], "DBA1": ["user:ada", "user:anna", "user:dana"]}.items():
        login = {"WRIT_LAKE_URL": "", "WRIT_TOKEN": dev.env[f"WRIT_TOKEN_{who}"]}
        read = writ(dev, "--json", "audit", "sql", people, **login)
        assert [row["actor_user"] for row in json.loads(read.stdout)] == expected and "you can read only" in read.stderr, (who, read)
        assert "members of `auditors` and `admins` may" in writ(dev, "evidence", "anchor", check=False, **login).stderr


def test_erasure_redacts_the_sql_text_and_the_lake_still_verifies(dev):
    statement = recorded(dev, "WRIT_URL_DEVELOPER", "SELECT 'hunter2' AS by_mistake")
    text = f"SELECT statement_text FROM statements WHERE statement_id = '{statement}'"
    assert "hunter2" in ask(dev, "WRIT_LAKE_URL", text)[0][0]
    assert "in use" in erase(dev, "--statement", statement, "--yes").stderr
    stop_lake(dev)
    assert "1 record would be erased" in erase(dev, "--statement", statement).stdout
    assert "values of 1 record;" in erase(dev, "--statement", statement, "--yes").stdout
    report = json.loads(writ(dev, "--json", "audit", "verify", dev.dir / "lake").stdout)
    assert report["intact"] and statement in report["erased"][0], report
    dev.bring_back("lake")
    assert ask(dev, "WRIT_LAKE_URL", text) == [("(redacted)",)] and "ticket 7" in ask(dev, "WRIT_LAKE_URL", "SELECT rule FROM erasures")[0][0]


def lake_token(dev, valid):
    issued = writ(dev, "--json", "token", "issue", "service:follower", "--for", "lake", "--valid", valid, WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"])
    return json.loads(issued.stdout)["token"]


def test_token_expiry_ends_a_session_and_tail_resumes_with_the_rotated_token(dev):
    def tailed(name):
        return eventually(name, lambda: ask(dev, "WRIT_URL_DEVELOPER", f"SELECT 1 AS {name}") and name in (dev.work / "tail.log").read_text())

    writ(dev, "identities", "add", "service:follower", "--group", "auditors", WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"])
    token, file = lake_token(dev, "15s"), dev.work / "token"
    file.touch(0o600), file.write_text(token)
    address = urllib.parse.urlsplit(dev.env["WRIT_LAKE_URL"])
    tail = dev.spawn("tail", "env", "WRIT_LAKE_URL=", "WRIT_TOKEN=", f"WRIT_LAKE={address.hostname}:{address.port}", dev.binary, "audit", "tail", "--token-file", file)
    with contextlib.closing(psycopg2.connect(dev.env["WRIT_LAKE_URL"], user="follower", password=token)) as connection:
        tailed("with_the_first")
        file.write_text(lake_token(dev, "1h"))
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute("SELECT count(*) FROM statements")
        eventually("the end of the session", lambda: connection.closed or cursor.execute("SELECT 1"))
    eventually("its reason", lambda: "the token expired" in (dev.dir / "log/lake.log").read_text())
    tailed("with_the_next")
    stop_lake(dev), dev.bring_back("lake")
    tailed("after_a_restart")
    tail.kill()


class Collector(http.server.BaseHTTPRequestHandler):
    """A stand-in for a SIEM's HTTP collector."""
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


def siem_certificate(dev):
    return dev.work / "siem.crt", dev.work / "siem.key"


def start_rsyslog(dev):
    certificate, key = siem_certificate(dev)
    (dev.work / "rsyslog.conf").write_text(f"""global(maxMessageSize="64k" DefaultNetstreamDriverCAFile="{certificate}"
  DefaultNetstreamDriverCertFile="{certificate}" DefaultNetstreamDriverKeyFile="{key}")
module(load="imtcp" StreamDriver.Name="gtls" StreamDriver.Mode="1" StreamDriver.AuthMode="x509/certvalid")
input(type="imtcp" address="127.0.0.1" port="{dev.spare_port(SYSLOG)}")
template(name="events" type="string" string="%msg%\\n")
if $app-name == "writ" and $syslogfacility == 13 then action(type="omfile" file="{dev.work}/syslog.jsonl" template="events")
""")
    return dev.spawn("rsyslog", "/usr/sbin/rsyslogd", "-n", "-f", dev.work / "rsyslog.conf", "-i", dev.work / "rsyslog.pid")


def in_syslog(dev):
    return [json.loads(line) for line in (dev.work / "syslog.jsonl").read_text().split("\n")[:-1]]


def test_a_siem_gets_each_statement(dev):
    import jsonschema
    import ocsf_json_schema  # installed by the fixture

    certificate, key = siem_certificate(dev)
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost", "-addext",
                    "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE", "-keyout", key, "-out", certificate], capture_output=True, check=True)
    (dev.work / "own.pem").write_text(certificate.read_text() + key.read_text())
    (dev.work / "authorization").write_text("Bearer let-me-in\n")
    server, tls = http.server.HTTPServer(("127.0.0.1", dev.spare_port(HTTPS)), Collector), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    https = [f"https://localhost:{dev.spare_port(HTTPS)}/events?index=db", "--authorization-file", dev.work / "authorization"]
    syslog = [f"syslog+tls://localhost:{dev.spare_port(SYSLOG)}", "--client-certificate", dev.work / "own.pem"]

    def stream(name, to, trusted=certificate):
        return dev.spawn(name, dev.binary, "audit", "stream", "--all", "--cursor", dev.work / f"{name}.cursor", "--receiver-ca", trusted, "--to", *to)

    stream("stranger", https, dev.env["WRIT_CA"])
    eventually("a receiver of another CA is refused", lambda: "certificate" in (dev.work / "stranger.log").read_text())
    assert not Collector.events
    rsyslog, streams = start_rsyslog(dev), [stream("https", https), stream("syslog", syslog)]
    with contextlib.suppress(psycopg2.Error):
        ask(dev, "WRIT_URL_AGENT", "DROP TABLE customers")
    first = recorded(dev, "WRIT_URL_DEVELOPER", f"SELECT 'two\nlines, {'ü' * 100_000}' AS is_long")
    ids = lambda events: {event["metadata"]["uid"] for event in events}
    eventually("both have it", lambda: first in ids(Collector.events) & ids(in_syslog(dev)))
    Collector.is_full = True
    rsyslog.terminate(), rsyslog.wait()
    meanwhile = recorded(dev, "WRIT_URL_DEVELOPER", "SELECT 1 AS while_away")
    eventually("it is tried", lambda: Collector.refusals)
    streams[0].kill()
    # More than the collector takes at once.
    for _ in range(20):
        ask(dev, "WRIT_URL_DEVELOPER", f"SELECT '{chr(1) * 4_100}'")
    recorded(dev, "WRIT_URL_DEVELOPER", "SELECT 1 AS the_last")
    assert meanwhile not in ids(Collector.events) | ids(in_syslog(dev))
    Collector.is_full = False
    start_rsyslog(dev), stream("https", https)
    due = {id for id, in ask(dev, "WRIT_LAKE_URL", "SELECT statement_id FROM statements")}
    eventually("both have all", lambda: due == ids(Collector.events) == ids(in_syslog(dev)))
    schemas = ocsf_json_schema.OcsfJsonSchemaEmbedded(ocsf_json_schema.get_ocsf_schema(version="1.3.0"))
    schema = jsonschema.Draft202012Validator(schemas.get_class_schema(class_name="datastore_activity", profiles=["security_control"]))
    in_sql = [json.loads(event) for event, in ask(dev, "WRIT_LAKE_URL", "SELECT event FROM ocsf_datastore_activity")]
    for event in Collector.events + in_syslog(dev) + in_sql:
        schema.validate(event)
    # What was sent may have been without its outcome.
    begun = lambda events: {json.dumps([event[name] for name in ("time", "actor", "src_endpoint", "query_info", "metadata")]) for event in events}
    assert begun(in_sql) == begun(Collector.events)
    assert not schema.is_valid({**Collector.events[0], "actor": "user:dana"}), "the control"
    refused, = {json.dumps([event["actor"]["invoked_by"], event["activity_id"]]) for event in in_syslog(dev) if event["action_id"] == 2}
    assert refused == '["user:dana", 7]' and abs(in_syslog(dev)[-1]["time"] / 1000 - time.time()) < 3600, refused


def test_ingest_and_siem_streams_resume_after_restoring_the_lake_from_a_copy(dev):
    """Follows the restore procedure of docs/guides/operations.md. Uses the streams that the previous test started."""
    is_sent = lambda statement: any(event["metadata"]["uid"] == statement for event in Collector.events)
    place = lambda statement: ask(dev, "WRIT_LAKE_URL", f"SELECT lake_index FROM statements WHERE statement_id = '{statement}'")[0][0]
    stop_lake(dev)
    subprocess.run(["cp", "-a", dev.dir / "lake", dev.work / "copy"], check=True)
    dev.bring_back("lake")
    ask(dev, "WRIT_URL_DEVELOPER", *["SELECT 1"] * 200)
    lost = recorded(dev, "WRIT_URL_DEVELOPER", "SELECT 1 AS after_the_copy")
    last = eventually("it is sent", lambda: is_sent(lost) and place(lost))
    stop_lake(dev)
    shutil.rmtree(dev.dir / "lake"), (dev.work / "copy").rename(dev.dir / "lake")
    dev.bring_back("lake")
    eventually("the edge says it", lambda: "the lake was rolled back" in writ(dev, "edges", "list", check=False, WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"]).stdout)
    edge = os.pidfd_open(int(dev.env["WRIT_PID_EDGE"]))
    signal.pidfd_send_signal(edge, signal.SIGTERM), select.select([edge], [], [], PATIENCE_SECONDS)
    (dev.dir / "edge/spool").rename(dev.work / "spool")
    writ(dev, "dev", "start", "edge", "--data-dir", dev.dir)
    new = recorded(dev, "WRIT_URL_DEVELOPER", "SELECT 1 AS after_the_restore")
    assert place(new) < last, "the control: the stream has been beyond its place"
    eventually("the SIEM has it", lambda: is_sent(new))
    eventually("the loss is named", lambda: "rolled back" in writ(dev, "--json", "audit", "verify", dev.dir / "lake", check=False).stdout)
