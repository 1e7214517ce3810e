"""OpenTelemetry spans match the audit records, and neither spans nor logs contain data or secrets."""

import json
import os
import re

import psycopg2
import pytest

from testkit import log_scan
from testkit.dev import pgbench, until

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


def test_spans_and_logs_hold_no_data_and_no_secrets(dev):
    for mode in ["simple", "extended", "prepared"]:
        script = os.path.join(dev.dir, "value.sql")
        with open(script, "w", encoding="utf-8") as file:
            file.write("SELECT count(*) FROM orders WHERE id = :number;\n")
        dev.run([pgbench(), "-n", "-M", mode, "-f", script, "-D", f"number={NUMBER}", "-t", "2",
                 dev.url("DEVELOPER")])
    known = f"SELECT bind_values FROM statements WHERE bind_values LIKE '%{NUMBER}%'"
    until("the value in its record", lambda: dev.lake(known))

    until("spans to search", lambda: dev.psql("DEVELOPER", *["SELECT 1"] * 20) and dev.collector.text().count("\n") > 100)
    log_scan.assert_no_data_or_secrets(dev, CANARY, str(NUMBER))

    planted = dev.dir / "log/planted.log"
    planted.write_text(dev.direct("SELECT ssn FROM customers WHERE id = 1"), encoding="utf-8")
    with pytest.raises(AssertionError, match="planted.log holds"):
        log_scan.assert_no_data_or_secrets(dev)
    planted.unlink()
