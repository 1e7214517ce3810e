"""Querying, following and verifying the audit records."""

import glob
import json
import os
import re
import shutil
import subprocess
import threading
import time
import urllib.parse

import pytest

from testkit.dev import PATIENCE_SECONDS, until


@pytest.mark.alone
def test_a_statement_can_be_queried_within_two_seconds(dev):
    waits = []
    for _ in range(3):
        asked = time.monotonic()
        dev.lake(f"SELECT statement_text FROM statements WHERE statement_text LIKE '%smoke asks at {asked}%'")
        # A question takes its own time, whatever is in the lake.
        asking = time.monotonic() - asked
        marker = f"smoke {time.time()}"
        dev.psql("DEVELOPER", f"SELECT ssn AS \"{marker}\" FROM customers WHERE loyalty_tier <> '000-12-3456' LIMIT 1")
        written = time.monotonic()
        kept = f"SELECT statement_text FROM statements WHERE statement_text LIKE '%{marker}%'"
        (row,) = until("the record", lambda kept=kept: dev.lake(kept))
        waits.append(int((time.monotonic() - written - asking) * 1000))
        assert row["statement_text"].endswith("WHERE loyalty_tier <> '…' LIMIT 1"), row
    # The best of three: what else the machine does is not the lake's.
    assert min(waits) < 2000, waits
    print(f"queryable after {waits} ms")


def test_the_lake_shows_who_read_a_column_and_whether_it_was_masked(dev):
    marker = f"reader {time.time()}"
    for who in ("ADMIN", "DEVELOPER"):
        dev.psql(who, f"SELECT ssn AS \"{marker}\" FROM customers LIMIT 1")
    until("the records", lambda: len(dev.lake(f"SELECT 1 FROM statements WHERE statement_text LIKE '%{marker}%' AND actor_user <> 'user:audrey'")) == 2)
    out = dev.run(["psql", dev.env["WRIT_LAKE_URL"], "-X", "-A", "-t", "-c",
                   "SELECT DISTINCT a.actor_user, a.masked FROM access a JOIN statements s ON s.statement_id = a.statement_id "
                   # A cursor was opened while its owner was let see more, for a moment.
                   "WHERE a.relation_name = 'customers' AND a.column_name = 'ssn' AND s.statement_text NOT LIKE 'DECLARE%' "
                   "ORDER BY 1, 2"]).stdout
    assert "user:dana|t" in out and "user:ada|f" in out and "user:dana|f" not in out, out
    for command in ["\\dt", "\\d statements", "\\l"]:
        described = dev.run(["psql", dev.env["WRIT_LAKE_URL"], "-X", "-c", command]).stdout
        assert described.strip(), command
    auditors = urllib.parse.urlsplit(dev.env["WRIT_LAKE_URL"]).password

    def lake_as_dana(token):
        target = dev.env["WRIT_LAKE_URL"].replace("audrey", "dana").replace(auditors, token)
        whose = "SELECT DISTINCT actor_user FROM statements WHERE actor_kind = 'user'"
        return dev.run(["psql", target, "-XAt", "-c", whose], check=False)
    own = lake_as_dana(dev.writ("token", "issue", "--for", "lake", token="DEVELOPER").stdout.strip())
    assert own.stdout.split() == ["user:dana"], own
    denied = lake_as_dana(dev.env["WRIT_TOKEN_DEVELOPER"])
    assert denied.returncode == 2 and "is for control-plane, not for lake" in denied.stderr, denied
    # Without a URL, `writ` gets what the lake takes by itself.
    asked = dev.writ("audit", "sql", "SELECT 1 AS one", "--json", token="AUDITOR", env={"WRIT_LAKE_URL": ""})
    assert json.loads(asked.stdout) == [{"one": "1"}], asked.stdout
    ready = json.loads(dev.writ("audit", "ask", "readers", "table=customers", "column=ssn", "--json", token="AUDITOR").stdout)
    assert {"user:dana", "user:ada"} <= {row["actor_user"] for row in ready["rows"]} and "FROM access" in ready["sql"], ready
    assert "readers" in dev.writ("audit", "ask").stdout


def test_audit_tail_prints_new_statements(dev):
    tail = subprocess.Popen([dev.binary, "audit", "tail", "--json"], stdout=subprocess.PIPE, text=True, env=dev.env)
    lines = []
    reader = threading.Thread(target=lambda: lines.extend(iter(tail.stdout.readline, "")))
    reader.start()
    marker = f"tail {time.time()}"

    def seen():
        dev.psql("DEVELOPER", f"SELECT '{marker}'")
        return [line for line in lines if marker in line]

    try:
        line = json.loads(until("the statement", seen)[0])
        assert line["actor_user"] == "user:dana" and line["decision"] == "allow", line
    finally:
        tail.kill()
        reader.join(PATIENCE_SECONDS)


def test_the_event_log_is_gapless_hash_chained_and_has_no_database_password(dev):
    lines = [json.loads(line) for line in dev.writ("cluster", "events", "--json", token="ADMIN").stdout.splitlines()]
    events = lines[0] if len(lines) == 1 and isinstance(lines[0], list) else lines
    numbers = [e["seq"] for e in events]
    assert numbers == list(range(1, len(numbers) + 1)), numbers
    assert all(b["previous_hash"] == a["hash"] for a, b in zip(events, events[1:]))
    secret = dev.password("DIRECT")
    assert secret not in json.dumps(events), "a credential is in the log"


def test_the_edge_serves_health_checks_and_metrics(dev):
    assert dev.edge_page("/livez") == "ok\n" and dev.edge_page("/readyz") == "ok\n"
    assert "writ_edge_statements_total" in dev.edge_page("/metrics")
    dev.psql("DEVELOPER", "SELECT 1")
    until("a shipped record", lambda: re.search(r"^writ_edge_records_shipped_total [1-9]", dev.edge_page("/metrics"), re.M))


def test_audit_verify_detects_tampered_lake_files(dev):
    def verify(directory):
        return dev.writ("audit", "verify", directory, "--key", os.path.join(dev.dir, "lake/keys/checkpoint.pub"), check=False)

    def intact():
        done = verify(os.path.join(dev.dir, "lake"))
        return done.returncode == 0 and done.stdout
    until("an intact lake", intact)
    until("everything sealed", lambda: re.search(r": (\d+) records .* (\d+) records sealed", intact() or "") and True)
    copy = os.path.join(dev.dir, "copy")

    def is_copied():
        """The lake keeps writing and merging files, so a copy can fail or be inconsistent."""
        shutil.rmtree(copy, ignore_errors=True)
        try:
            shutil.copytree(os.path.join(dev.dir, "lake"), copy)
        except shutil.Error:
            return False
        return verify(copy).returncode == 0

    def tampered(change):
        until("an intact copy", is_copied)
        name = change(sorted(glob.glob(f"{copy}/tables/records/*.parquet"), key=os.path.getsize))
        done = verify(copy)
        assert done.returncode == 1 and os.path.basename(name) in done.stdout, (name, done.stdout, done.stderr)

    def flip(files):
        with open(files[-1], "r+b") as file:
            file.seek(os.path.getsize(files[-1]) // 2)
            byte = file.read(1)
            file.seek(-1, 1)
            file.write(bytes([byte[0] ^ 1]))
        return files[-1]

    def remove(files):
        os.remove(files[-1])
        return files[-1]

    tampered(flip)
    tampered(remove)
