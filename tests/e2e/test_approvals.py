"""Statements that wait for approval: approved, denied, cancelled and expired."""

import json
import os
import signal
import subprocess
import threading

import psycopg2

from testkit.dev import pgbench, until


def test_an_approved_delete_resumes_in_its_transaction(dev):
    held = dev.hold("BEGIN", "INSERT INTO products VALUES (9001, 'SKU-X', '0', 't', 1, 1)", "DELETE FROM order_items",
                    "SELECT count(*) FROM order_items", "ROLLBACK")
    shown = json.loads(dev.writ("approvals", "show", held.id, "--json", token="DBA1").stdout)
    text = json.dumps(shown)
    assert "user:dana" in text and "DELETE FROM order_items" in text and "order_items" in text, text
    refused = dev.writ("approvals", "approve", held.id, token="DEVELOPER", check=False)
    assert refused.returncode == 1, "a requester approved itself"
    dev.writ("approvals", "approve", held.id, token="DBA1")
    out, err = held.end()
    assert "DELETE 4" in out and "ROLLBACK" in out, (out, err)
    assert held.id in err and "NOTICE" in err, err
    assert int(dev.psql("DIRECT", "SELECT count(*) FROM order_items")) > 0


def test_a_statement_of_the_extended_protocol_is_held_too(dev):
    # pgbench sends it with Parse, Bind and Execute.
    script = os.path.join(dev.dir, "delete.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("BEGIN;\nDELETE FROM order_items;\nROLLBACK;\n")
    before = {a["id"] for a in dev.pending()}
    process = subprocess.Popen([pgbench(), "-n", "-M", "extended", "-f", script, "-c", "1", "-t", "1", dev.url("DEVELOPER")],
                               stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=dev.env)
    request = until("a request", lambda: next((a for a in dev.pending() if a["id"] not in before), None))
    dev.writ("approvals", "approve", request["id"], token="DBA1")
    out, err = process.communicate(timeout=60)
    assert "processed: 1/1" in out and request["id"] in err, (out, err)


def test_a_denied_delete_ends_with_the_reason(dev):
    held = dev.hold("DELETE FROM order_items")
    dev.writ("approvals", "deny", held.id, "--reason", "not on a Friday", token="DBA2")
    out, err = held.end()
    assert "57014" in err and "not on a Friday" in err and out == "", (out, err)


def test_cancelling_ends_a_held_delete(dev):
    held = dev.hold("DELETE FROM order_items", "SELECT 'still here'")
    held.process.send_signal(signal.SIGINT)
    out, err = held.end()
    assert "57014" in err, (out, err)
    until("the request to end", lambda: held.id not in {a["id"] for a in dev.pending()})


def test_a_variant_of_a_denied_statement_gets_a_new_request(dev):
    connection = psycopg2.connect(dev.url("DEVELOPER"))
    connection.autocommit = True
    before = {a["id"] for a in dev.pending()}
    result = {}

    def attempt():
        try:
            connection.cursor().execute("DELETE FROM order_items WHERE true")
        except psycopg2.Error as error:
            result["error"] = error.pgcode

    thread = threading.Thread(target=attempt, daemon=True)
    thread.start()
    request = until("a request", lambda: next((a for a in dev.pending() if a["id"] not in before), None))
    dev.writ("approvals", "deny", request["id"], "--reason", "x", token="DBA1")
    thread.join(30)
    assert result["error"] == "57014", result
    # The same words with one more blank are another statement: they are held again, not let through.
    held = dev.hold("DELETE FROM order_items  WHERE true")
    assert held.id != request["id"]
    dev.writ("approvals", "deny", held.id, "--reason", "x", token="DBA1")
    assert "57014" in held.end()[1]
    connection.close()


def test_a_request_times_out(dev):
    dev.apply_policy('@id("smoke.short")\n@approvers("dba")\n@quorum("1")\n@expires("2s")\n@reason("short")\n'
                     'forbid (principal, action == Action::"WithoutApproval", resource)\n'
                     'when { !context.bounded };\n')
    err = dev.psql("DEVELOPER", "DELETE FROM order_items", check=False).stderr
    assert "57014" in err and "expired" in err, err
    dev.apply_policy("")
