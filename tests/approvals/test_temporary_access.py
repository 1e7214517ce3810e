"""Temporary access and break-glass."""

import json
import subprocess
import time

import psycopg2
import pytest

from agents.delegation import Delegation, from_lake
from testkit.dev import until
from testkit.paths import ROOT

from .helpers import approve, now, refusal, writ_json

EMAIL = "SELECT email FROM customers WHERE id = 1"


@pytest.fixture(scope="module")
def dev(new_dev):
    # Under the writer role a session must reconnect when its access changes; test_writer_role.py covers that.
    return new_dev().start("--separate").use_main_login_only()


@pytest.fixture
def is_unmasked(dev):
    """Returns a function that says whether one session of dana's sees an address unmasked."""
    (connection, cursor), real = dev.connect(), dev.direct(EMAIL)

    def reads():
        try:
            cursor.execute(EMAIL)
        except psycopg2.errors.SerializationFailure:
            # The masks changed while the statement ran, so the edge withheld its result.
            cursor.execute(EMAIL)
        return cursor.fetchone()[0] == real

    yield reads
    connection.close()


def wait_for_masks(dev):
    """Polls in other sessions, because the edge ends a session whose running statement loses its access."""
    until("masked reads", lambda: "***" in dev.psql("DEVELOPER", EMAIL, check=False).stdout)


def ask(*options, group="pii-readers", duration="1h"):
    return "access", "request", "--group", group, "--for", duration, "--reason", "ticket 4711", *options


def listed(dev):
    return [(it["id"], it["status"]) for it in writ_json(dev, "access", "list", token="DEVELOPER")]


def test_requests_outside_the_policy_are_refused(dev):
    assert "admins" in refusal(dev, *ask(group="admins"), token="DEVELOPER")
    assert "4 hours" in refusal(dev, *ask(duration="5h"), token="DEVELOPER")
    assert "emergency" in refusal(dev, *ask("--emergency"), token="DEVELOPER")
    refusal(dev, *ask(), token="AGENT")
    assert listed(dev) == []


def test_access_needs_another_person_and_ends_when_it_is_revoked(dev, is_unmasked):
    request = writ_json(dev, *ask(), token="DEVELOPER")["id"]
    assert [it["id"] for it in dev.pending()] == [request]
    refusal(dev, "approvals", "approve", request, token="DEVELOPER")
    refusal(dev, "approvals", "approve", request, token="AGENT")
    assert not is_unmasked()
    approve(dev, request)
    until("unmasked reads", is_unmasked)
    assert listed(dev) == [(request, "active")]
    assert writ_json(dev, "whoami", token="DEVELOPER")["groups"] == ["developers", "pii-readers (temporary)"]
    dev.writ("policy", "sees", "user:dana", "shop", "public.customers.email", token="ADMIN")
    assert Delegation(dev, "read an address").rows(EMAIL) != [[dev.direct(EMAIL)]]
    dev.writ("access", "revoke", request, token="DBA2")
    wait_for_masks(dev)
    assert not is_unmasked()
    assert listed(dev) == []


def test_a_running_statement_ends_with_the_access_that_it_depends_on(dev, is_unmasked):
    request = writ_json(dev, *ask(), token="DEVELOPER")["id"]
    approve(dev, request)
    until("unmasked reads", is_unmasked)
    blocker, cursor = dev.connect("DIRECT", autocommit=False)
    cursor.execute("SELECT FROM customers WHERE id = 1 FOR UPDATE")
    # The control reads the same row, but no column that the access unmasks.
    dependent, control = (
        subprocess.Popen(["psql", dev.url("DEVELOPER"), "-XAtc", f"SELECT {column} FROM customers WHERE id = 1 FOR SHARE"],
                         stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=dev.env)
        for column in ("email", "id"))
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%FOR SHARE'"
    until("both statements to wait for the lock", lambda: dev.direct(waiting) == "2")
    dev.writ("access", "revoke", request, token="DBA2")
    out, err = dependent.communicate(timeout=30)
    assert out == "" and "the access that the running statement depends on has ended" in err, err
    until("the database to stop the statement", lambda: dev.direct(waiting) == "1")
    assert control.poll() is None, "the control is the statement that still waits"
    blocker.close()
    assert "has ended" not in control.communicate(timeout=30)[1]


def test_emergency_access_starts_at_once_and_waits_for_its_review(dev, is_unmasked):
    dev.writ("identities", "groups", "user:dana", "developers", "on-call", token="ADMIN")
    begin = now()
    request = writ_json(dev, *ask("--emergency"), token="DEVELOPER")["id"]
    until("unmasked reads", is_unmasked)
    dev.writ("access", "revoke", request, token="DEVELOPER")
    wait_for_masks(dev)
    assert not is_unmasked()
    refusal(dev, "approvals", "approve", request, token="DEVELOPER")
    assert [it["id"] for it in dev.pending()] == [request]
    approve(dev, request)
    assert dev.pending() == [] and not is_unmasked()

    pack, end = dev.work / "pack", now()
    dev.psql("DEVELOPER", "SELECT 1")
    from_lake(dev, f"SELECT 1 FROM approvals WHERE approval_id = '{request}' AND granted_at IS NOT NULL")
    export = "evidence", "export", "--framework", "soc2", "--from", begin, "--to", end, "--out", pack
    until("the evidence pack", lambda: dev.writ(*export), 90, 1, ignore=AssertionError)
    tests = {it["id"]: it for it in json.loads((pack / "results.json").read_text())["tests"]}
    assert len(tests["break-glass"]["items"]) == 1 and tests["self-granted"]["items"] == tests["four-eyes"]["items"] == []
    assert f"Group pii-readers under request {request}, reviewed by user:" in (pack / "report.html").read_text()
    dev.run(["python3", ROOT / "deploy/verify-evidence.py", pack])


def test_the_edge_ends_access_in_an_open_session_without_the_control_plane(dev, is_unmasked):
    seconds = 10
    request = writ_json(dev, *ask(duration=f"{seconds}s"), token="DEVELOPER")["id"]
    earliest_end = time.time() + seconds
    approve(dev, request)
    latest_end = time.time() + seconds
    until("unmasked reads", is_unmasked)
    dev.kill("CONTROL_PLANE")
    reads = []
    while not reads or reads[-1][0] < latest_end + 0.5:
        # A read that is running when the access ends would end the session.
        if not earliest_end - 0.5 < time.time() <= latest_end:
            reads.append((time.time(), is_unmasked(), time.time()))
        time.sleep(0.05)
    assert {unmasked for _, unmasked, ended in reads if ended < earliest_end} == {True}
    assert {unmasked for began, unmasked, _ in reads if began > latest_end} == {False}
