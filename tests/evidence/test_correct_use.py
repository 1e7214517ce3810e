"""A period in which every feature is used correctly has no exception. An exception gets management's response."""

import csv
import json
import sys

import pytest

from agents.delegation import Delegation
from approvals.helpers import Deployment, approve, now, psql, wait_for_edge, writ_json
from console.browsing import hold_rule, open_console, query
from monitoring.helpers import alerts, wait_for_alert, wait_for_lake
from sso.people import Employee
from sso.provisioning import provision, scim
from testkit import tools
from testkit.dev import until
from testkit.paths import VERIFY_EVIDENCE

pytestmark = pytest.mark.timeout(900)

TICKETS = hold_rule("test.changes", '@ticket("CHG[0-9]+")', "insert")
PASSED = {"denied-stays-denied", "held-until-approved", "four-eyes", "ran-as-approved", "destruction-approved", "leaver-disabled", "leaver-silent",
          "dormant", "agent-sponsored", "self-granted", "named-actor", "encrypted", "ticket-referenced", "deployment-approved",
          "deployment-bounded", "review-completed", "review-independent", "detections-ran", "alerts-closed", "alerts-independent"}


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.nodejs()
    dev = new_dev().start("--oidc", detections=True)
    dev.apply_policy(TICKETS)
    dev.writ("identities", "groups", "user:dana", "developers", "on-call", token="ADMIN")
    return dev


def export(dev, name, begin, end, *options, check=True):
    """Returns the completed export, and the pack's results by test."""
    wait_for_lake(dev)
    command = "evidence", "export", "--framework", "soc2", "--from", begin, "--to", end, "--out", dev.work / name, *options
    done = dev.writ(*command, check=check)
    if done.returncode:
        return done, None
    dev.writ("evidence", "verify", dev.work / name)
    dev.run([sys.executable, VERIFY_EVIDENCE, dev.work / name])
    return done, {it["id"]: it for it in json.loads((dev.work / name / "results.json").read_text())["tests"]}


def run_statements_with_approvals(dev):
    dev.psql("DEVELOPER", "SELECT email FROM customers LIMIT 3")
    assert dev.psql("AGENT", "DROP TABLE orders", check=False).returncode
    for sql in "/* CHG1 */ INSERT INTO order_items SELECT * FROM order_items WHERE false", "ALTER TABLE products ADD note text":
        held = dev.hold(sql)
        approve(dev, held.id)
        assert "ERROR" not in held.end()[1]
    held = dev.hold("DELETE FROM order_items")
    dev.writ("approvals", "deny", held.id, "--reason", "too much", token="DBA1")
    held.end()

    terms = {"name": "restock", "description": "Restocks", "database": "shop", "sql": "UPDATE products SET stock = stock + $1", "parameters": ["count"],
             "max_rows": 500, "runs_per_hour": 9, "expires_in": "30d", "groups": ["developers"]}
    (dev.work / "restock.yaml").write_text(json.dumps(terms))
    approve(dev, writ_json(dev, "templates", "propose", dev.work / "restock.yaml", token="DEVELOPER")["id"])
    wait_for_edge(dev)
    dev.psql("DEVELOPER", "UPDATE products SET stock = stock + 1")

    (dev.work / "ahead.sql").write_text("UPDATE products SET note = 'new';")
    ahead = writ_json(dev, "approvals", "request", "--database", "shop", "--file", dev.work / "ahead.sql", token="DEVELOPER")
    approve(dev, ahead["id"])
    dev.writ("approvals", "run", ahead["id"], token="DEVELOPER")

    run = Deployment(dev, *psql("CREATE TABLE spare (id int)", "DROP TABLE spare", "ALTER TABLE orders ADD note text", "ALTER TABLE products DROP note"))
    approve(dev, run.request(1), "ADMIN")
    run.end(requests=2)


def work_through_an_agent(dev):
    agent = Delegation(dev, "answer a ticket")
    agent.rows("SELECT subject FROM support_tickets LIMIT 1")
    for sql, approvers in ("UPDATE products SET stock = stock WHERE id = 1", []), ("UPDATE products SET stock = stock", ["DBA1"]):
        change = agent.held(sql)
        dev.writ("approvals", "confirm", change["request"], token="DEVELOPER")
        for who in approvers:
            approve(dev, change["request"], who)
        assert "error" not in agent.outcome(change)


def take_temporary_access(dev):
    for options in (), ("--emergency",):
        request = writ_json(dev, "access", "request", "--group", "pii-readers", "--for", "1h", "--reason", "outage", *options, token="DEVELOPER")["id"]
        approve(dev, request)
        wait_for_edge(dev)
        dev.psql("DEVELOPER", "SELECT ssn FROM customers WHERE id = 1")
        dev.writ("access", "revoke", request, token="DEVELOPER")


def administer(dev, chromium):
    """Returns the line of a termination list."""
    user = Employee(dev)
    path = provision(dev, user)
    user.log_in()
    user.query("SELECT 1")
    left_at = now()
    scim(dev, "DELETE", path)
    dev.writ("identities", "add", "service:billing", token="ADMIN")
    dev.writ("identities", "password", "set", "service:billing", "--environment", "prod", token="ADMIN")
    assert "1 row" in query(open_console(dev, chromium, "DEVELOPER", "/query"), "SELECT count(*) FROM orders")
    dev.add_second_administrator()
    dev.approved("identities", "groups", "user:ada", "admins", "dba")
    return f"{user.id},{left_at}\n"


def oversee(dev):
    dev.writ("audit", "disclosed", "--value", "ann@example.com", token="AUDITOR")
    wait_for_alert(dev, "break-glass", seconds=120)
    for alert in alerts(dev):
        dev.writ("alerts", "close", str(alert["number"]), "--reason", "expected", token="AUDITOR")
    dev.writ("reviews", "start", token="ADMIN")
    for item in writ_json(dev, "reviews", "list", token="ADMIN"):
        verb = "remove" if item["group"] == "on-call" else "keep"
        dev.writ("reviews", verb, item["group"], item["principal"], token="ADMIN" if item["is_in_inbox"] else "DBA2")


def test_the_correct_use_of_every_feature_causes_no_exception(dev, chromium):
    begin = now()
    run_statements_with_approvals(dev)
    work_through_an_agent(dev)
    take_temporary_access(dev)
    (dev.work / "leavers.csv").write_text(administer(dev, chromium))
    oversee(dev)
    done, tests = export(dev, "correct", begin, now(), "--leavers", dev.work / "leavers.csv")
    assert {name: it["details"] for name, it in tests.items() if it["kind"] == "exception" and it["items"]} == {}
    assert {name for name, it in tests.items() if it["kind"] == "exception" and it["status"] == "no_exceptions"} == PASSED
    assert f"{len(PASSED)} of {len(PASSED)} control tests passed." in done.stdout
    assert "service:writ-detections" not in tests["log-readers"]["items"] and tests["log-readers"]["items"]


def test_management_responds_to_an_exception(new_dev):
    tools.importable("evidence", "duckdb", "openpyxl", "compliance-trestle==5.2.0", "oscal==3.2.2")
    import openpyxl

    dev, begin = new_dev().start(), now()
    dev.writ("reviews", "settings", "--due-after", "10s", token="ADMIN")
    dev.writ("reviews", "start", token="ADMIN")
    until("the due date", lambda: all("overdue" in it["state"] for it in writ_json(dev, "reviews", "list", token="ADMIN")), interval=1)
    end = now()
    late = export(dev, "late", begin, end)[1]["review-completed"]
    assert late["finding"] == "Access review overdue" and "1 user:dbora dba" in late["items"]

    rows = [list(row) for row in openpyxl.load_workbook(dev.work / "late/report.xlsx")["findings"].iter_rows(values_only=True)]
    next(row for row in rows if row[6] == "1 user:dbora dba")[7] = "Her reviewer was ill."

    def respond(name, *more, **options):
        with open(dev.work / "responses.csv", "w", newline="", encoding="utf-8-sig") as file:
            csv.writer(file).writerows([*rows, *more])
        return export(dev, name, begin, end, "--responses", dev.work / "responses.csv", **options)

    answered = respond("answered")[1]["review-completed"]["details"]
    assert [(it["user"], it["response"]) for it in answered if it["response"]] == [("user:dbora", "Her reviewer was ill.")]
    assert f"Management has responded to 1 of {len(answered)}." in (dev.work / "answered/report.html").read_text()
    refused = respond("misspelled", [""] * 5 + ["review-complete", "", "All done."], check=False)[0]
    assert "answers no exception" in refused.stderr and not (dev.work / "misspelled").exists()
