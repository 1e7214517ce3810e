"""OpenTelemetry spans match the audit records, and neither spans nor logs contain data or secrets.

The last test searches the spans and logs of all earlier tests on the shared instance.
"""

import glob
import json
import os
import re
import subprocess

import psycopg2
import pytest

from testkit.dev import pgbench, until

pytestmark = [pytest.mark.edge, pytest.mark.control, pytest.mark.lake]

PARENT = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331")
# In texts, values, errors and names that clients give.
CANARY = "canary7731trace"
NUMBER = 730019283746


def statement_of(dev, text):
    """The row of the last statement whose text holds `text`, once it has ended."""
    query = f"SELECT * FROM statements WHERE statement_text LIKE '%{text}%' AND ended_at IS NOT NULL ORDER BY time DESC LIMIT 1"
    return until("a record", lambda: (dev.lake(query) or [None])[0])


def trace_of(dev, row):
    """The span of a statement, and those below it by name."""
    def found():
        return [s for s in dev.collector.spans() if s["attributes"].get("writ.statement.id") == row["statement_id"]]
    span = until("a span", found)
    assert len(span) == 1, span
    below = [s for s in dev.collector.spans() if s["parent"] == span[0]["id"]]
    assert all(s["trace"] == span[0]["trace"] for s in below), below
    return span[0], {s["name"]: s for s in below}


def run(dev, who, text, fails=None):
    connection = psycopg2.connect(dev.url(who), application_name=CANARY)
    connection.autocommit = True
    cursor = connection.cursor()
    try:
        cursor.execute(text)
        assert fails is None, "it was not refused"
    except psycopg2.Error as error:
        assert error.pgcode == fails, error
    connection.close()


def test_a_statement_span_matches_its_audit_record(dev):
    traceparent = f"00-{PARENT[0]}-{PARENT[1]}-01"
    run(dev, "AGENT", f"SELECT id, ssn AS {CANARY}a FROM customers WHERE id < 4 /*traceparent='{traceparent}'*/")
    row = statement_of(dev, f"{CANARY}a")
    span, below = trace_of(dev, row)
    assert (span["trace"], span["parent"]) == PARENT, "the text's trace"
    assert span["name"] == "SELECT shop" and "database" in below, (span["name"], list(below))
    server = json.loads(dev.writ("databases", "list", "--json", token="ADMIN").stdout)
    server = next(d for d in server if d["name"] == "shop")
    expected = {
        "db.system.name": "postgresql", "db.namespace": "shop", "db.operation.name": "SELECT",
        "server.address": server["host"], "server.port": server["port"], "client.address": "127.0.0.1",
        "writ.session.id": row["session_id"], "writ.principal": row["actor_user"], "writ.principal.kind": "agent",
        "writ.on_behalf_of": row["on_behalf_of"].split(","), "writ.decision": row["decision"],
        "writ.effect": row["effect"], "writ.protocol": row["protocol"], "writ.environment": row["environment"],
        "writ.epoch": int(row["epoch"]), "writ.rows": int(row["rows"]), "writ.bytes_out": int(row["bytes"]),
    }
    found = {key: span["attributes"].get(key) for key in expected}
    assert found == expected, (found, expected)
    assert row["decision"] == "mask" and int(row["rows"]) == 3, row
    assert below["database"]["kind"] == 3 and below["database"]["attributes"]["db.namespace"] == server["dbname"]
    resource = span["resource"]
    assert (resource["service.name"], resource["service.instance.id"]) == ("writ-edge", "edge-1"), resource
    assert resource["team"] == "smoke test", resource
    for one in below.values():
        assert span["from"] <= one["from"] <= one["to"] <= span["to"], (span, one)


def test_spans_of_denials_and_errors_carry_the_sqlstate(dev):
    run(dev, "AGENT", f"DROP TABLE IF EXISTS orders, {CANARY}b", fails="42501")
    span, below = trace_of(dev, statement_of(dev, f"{CANARY}b"))
    assert span["attributes"]["db.response.status_code"] == "42501" and span["status"] == 2, span
    assert span["attributes"]["writ.decision"] == "deny" and "database" not in below, (span, list(below))
    run(dev, "DEVELOPER", f"SELECT '{CANARY}c'::int", fails="22P02")
    span, below = trace_of(dev, statement_of(dev, f"{CANARY}c"))
    assert span["attributes"]["error.type"] == "22P02" and "database" in below, (span, list(below))
    try:
        psycopg2.connect(dev.url("DEVELOPER").replace(dev.password("DEVELOPER"), CANARY))
        raise AssertionError("logged in")
    except psycopg2.OperationalError:
        pass

    def logins(code):
        return [s for s in dev.collector.spans()
                if s["name"] == "login" and s["attributes"].get("db.response.status_code") == code]
    refused = until("a login that was refused", lambda: logins("28P01"))[-1]
    assert "writ.principal" not in refused["attributes"], refused
    fine = logins(None)[-1]
    assert fine["attributes"]["writ.authentication"] == "token" and fine["attributes"]["writ.tls"] is True, fine
    below = {s["name"] for s in dev.collector.spans() if s["parent"] == fine["id"]}
    assert {"tls", "authenticate", "wait for connection"} <= below, below


def test_a_held_statement_has_a_wait_for_approval_span(dev):
    held = dev.hold(f"ALTER TABLE support_tickets ADD {CANARY}d int")
    dev.writ("approvals", "deny", held.id, "--reason", "no", token="DBA1")
    held.end()
    span, below = trace_of(dev, statement_of(dev, f"{CANARY}d"))
    assert span["attributes"]["writ.decision"] == "hold", span
    wait = below["wait for approval"]
    assert wait["to"] - wait["from"] > (span["to"] - span["from"]) / 2, (span, wait)
    assert "database" not in below, list(below)


def test_a_collector_outage_drops_spans_but_fails_no_statement(dev):
    def counted(name):
        return int(re.search(rf"writ_edge_spans_{name}_total (\d+)", dev.edge_page("/metrics")).group(1))
    assert counted("exported") > 0, "control"
    dropped, exported = counted("dropped"), counted("exported")
    dev.collector.stop()
    for _ in range(20):
        run(dev, "DEVELOPER", "SELECT count(*) FROM orders")
    until("spans given up", lambda: counted("dropped") > dropped, seconds=60)
    dev.collector.start()
    run(dev, "DEVELOPER", "SELECT count(*) FROM orders")
    until("spans that arrive again", lambda: counted("exported") > exported, seconds=60)


def occurrences(values, text, directory):
    """Returns the values that occur in the text. grep needs one pass for all of them."""
    patterns = directory / "patterns"
    patterns.write_text("".join(f"{line}\n" for value in values for line in value.splitlines() if line), encoding="utf-8")
    found = subprocess.run(["grep", "--text", "--fixed-strings", "--only-matching", f"--file={patterns}"], input=text, capture_output=True, text=True)
    assert found.returncode in (0, 1), found.stderr
    return found.stdout.splitlines()


def test_spans_and_logs_hold_no_data_and_no_secrets(dev, tmp_path):
    for mode in ["simple", "extended", "prepared"]:
        script = os.path.join(dev.dir, "value.sql")
        with open(script, "w", encoding="utf-8") as file:
            file.write("SELECT count(*) FROM orders WHERE id = :number;\n")
        dev.run([pgbench(), "-n", "-M", mode, "-f", script, "-D", f"number={NUMBER}", "-t", "2",
                 dev.url("DEVELOPER")])
    known = f"SELECT bind_values FROM statements WHERE bind_values LIKE '%{NUMBER}%'"
    until("the value in its record", lambda: dev.lake(known))
    hidden = {CANARY, str(NUMBER), dev.password("DIRECT")}
    hidden |= {value for name, value in dev.env.items() if name.startswith("WRIT_TOKEN_")}
    hidden |= {dev.password(name.removeprefix("WRIT_TOKEN_")) for name in dev.env if name.startswith("WRIT_TOKEN_")}
    for row in dev.psql("DIRECT", "SELECT ssn, email, phone, card_number, address FROM customers").splitlines():
        hidden |= {value for value in row.split("|") if len(value) > 5}
    logs = {}
    for name in glob.glob(os.path.join(dev.dir, "log", "*")):
        with open(name, encoding="utf-8") as file:
            logs[os.path.basename(name)] = file.read()
    edge = next(text for name, text in logs.items() if "edge" in name)
    for line in edge.splitlines():
        assert {"level", "timestamp"} <= set(json.loads(line)), line
    spans = dev.collector.text()
    assert spans.count("\n") > 100 and len(edge) > 0, "control: there is something to look through"
    # What everybody would see: the words of statements, too.
    for name, text in {**logs, "spans": spans}.items():
        leaks = occurrences(hidden, text, tmp_path)
        assert not leaks, f"{name} holds {leaks[:3]}"
        texts = re.findall(r"(?i)select .{0,40} from \w+", text)
        assert not texts, f"{name} holds {texts[:3]}"
    planted = spans + next(iter(dev.psql("DIRECT", "SELECT ssn FROM customers").splitlines()))
    assert occurrences(hidden, planted, tmp_path), "control: it would be found"
