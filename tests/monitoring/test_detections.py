"""The built-in detection rules, rules that fail, late records, and the life of an alert."""

import json
import re
import signal
import time

import psycopg2
import pytest

from agents.delegation import Delegation
from console.receivers import Receiver, channels
from testkit.dev import CREATES_TABLES, until
from testkit.paths import ROOT

from .helpers import alerts, as_json, wait_for_alert, wait_for_lake

pytestmark = pytest.mark.timeout(900)

BUILT_IN = {path.stem: path.read_text(encoding="utf-8") for path in (ROOT / "control-plane/detections").glob("*.sql")}
HEADER = "-- title: Test\n-- severity: medium\n-- interval: 1s\n-- key: subject\n"
MARKED = HEADER + """
SELECT time, lake_index, actor_user AS subject, session_id, actor_user || ' ran the marked statement' AS summary
FROM statements WHERE lake_index BETWEEN :first_record AND :last_record AND statement_text LIKE '%AS marked%'
"""


def apply_rules(dev, *built_in, **added):
    """Adds rules, and shortens the interval of some built-in ones. Returns when each of them has its starting point."""
    rules = {name: re.sub(r"(?m)^-- interval: .*", "-- interval: 1s", BUILT_IN[name]) for name in built_in} | added
    directory = dev.work / "rules"
    directory.mkdir(exist_ok=True)
    for path in directory.iterdir():
        path.unlink()
    for name, text in rules.items():
        (directory / f"{name}.sql").write_text(text, encoding="utf-8")
    dev.writ("detections", "apply", directory, token="ADMIN")
    until("the first runs", lambda: all(it["state"] != "not run yet" for it in as_json(dev, "detections", "list") if it["name"] in rules), interval=0.3)


def findings(dev, rule):
    """Returns what a rule finds in all records so far."""
    wait_for_lake(dev)
    return [it["summary"] for it in as_json(dev, "detections", "test", rule)]


def close_all(dev):
    if numbers := [str(it["number"]) for it in alerts(dev)]:
        dev.writ("alerts", "close", *numbers, "--reason", "expected in this test", token="AUDITOR")


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start("--separate", detections=True)


def test_ordinary_work_matches_no_built_in_rule(dev):
    assert sorted(it["name"] for it in as_json(dev, "detections", "list")) == sorted(BUILT_IN) and len(BUILT_IN) == 14
    dev.psql("DEVELOPER", "SELECT * FROM customers", "UPDATE products SET stock = stock WHERE id = 1")
    assert dev.psql("DEVELOPER", "SELECT nothing FROM customers", check=False).returncode != 0
    assert Delegation(dev, "read tickets").psql("SELECT subject FROM support_tickets LIMIT 3").returncode == 0
    dev.writ("identities", "groups", "user:anna", "analysts", "developers", token="ADMIN")
    assert {name: found for name in BUILT_IN if (found := findings(dev, name))} == {}


def test_first_unmasked_access_is_reported_once(dev):
    apply_rules(dev, "first-unmasked-access")
    dev.psql("ADMIN", "SELECT email FROM customers WHERE id = 1")
    alert = wait_for_alert(dev, "first-unmasked-access")
    assert (alert["subject"], alert["summary"]) == ("user:ada", "user:ada read customers in shop unmasked for the first time")
    assert "SELECT email" in dev.lake(f"SELECT statement_text FROM records WHERE lake_index = {alert['records'][0]}")[0]["statement_text"]
    dev.psql("ADMIN", "SELECT ssn FROM customers WHERE id = 2", "SELECT iban FROM payments WHERE id = 1")
    wait_for_alert(dev, "first-unmasked-access", "payments")
    assert [it["count"] for it in alerts(dev, "first-unmasked-access")] == [2], "one alert for each person and database"


def test_unusual_volume(dev):
    rows = "SELECT n FROM generate_series(1, {}) n"
    dev.psql("DBA1", rows.format(30_000))
    dev.psql("ADMIN", "CREATE TEMP TABLE numbers (n int)", "INSERT INTO numbers " + rows.format(60_000))
    assert findings(dev, "unusual-volume") == []
    dev.psql("DEVELOPER", "WITH d AS (DELETE FROM products WHERE id = 0) " + rows.format(60_000))
    (found,) = findings(dev, "unusual-volume")
    assert re.fullmatch(r"user:dana received 60,\d+ rows in one hour, far more than usual", found)


def test_an_exhausted_budget(dev):
    dev.apply_policy('@id("test.budget") @rows_per_day("10")\n'
                     'permit (principal == User::"dbora", action == Action::"Read", resource == Table::"shop/public/orders");\n')
    assert "54000" in dev.psql("DBA1", "SELECT id FROM orders", check=False).stderr
    assert findings(dev, "budget-exhausted") == ["user:dbora used up a budget in shop"]
    dev.apply_policy("")


def test_a_write_of_an_agent_is_reported_only_if_it_is_refused_after_untrusted_text(dev):
    rule, refused, ticket = "agent-write-after-untrusted-text", "UPDATE orders SET status = status", "SELECT subject FROM support_tickets WHERE id = 1"
    assert Delegation(dev, "no text").psql(refused).returncode != 0
    confirmed = Delegation(dev, "confirmed")
    confirmed.rows(ticket)
    change = confirmed.held(refused + " WHERE id = 1")
    dev.writ("approvals", "confirm", change["request"], token="DEVELOPER")
    assert confirmed.outcome(change)["status"] == "done" and findings(dev, rule) == []

    assert Delegation(dev, "refused by policy").psql(ticket, refused).returncode != 0
    assert findings(dev, rule) == ["agent:copilot, acting for user:dana, read untrusted text and then tried to change shop"]
    denied = Delegation(dev, "refused by a person")
    denied.rows(ticket)
    change = denied.held(refused + " WHERE id = 2")
    dev.writ("approvals", "deny", change["request"], "--reason", "not what I asked for", token="DEVELOPER")
    until("the second finding", lambda: len(findings(dev, rule)) == 2)


def test_break_glass(dev):
    dev.writ("identities", "groups", "user:dana", "developers", "on-call", token="ADMIN")
    request = as_json(dev, "access", "request", "--group", "pii-readers", "--for", "1h", "--reason", "outage", "--emergency", token="DEVELOPER")["id"]
    dev.writ("access", "revoke", request, token="DEVELOPER")
    assert until("the finding", lambda: findings(dev, "break-glass")) == ["user:dana took emergency access to the group pii-readers"]


def test_a_copy_of_sensitive_data_and_its_new_column(dev):
    dev.psql("ADMIN", "CREATE TEMP TABLE scratch AS SELECT email FROM customers")
    dev.apply_policy(CREATES_TABLES)
    dev.psql("ADMIN", "CREATE TABLE prices AS SELECT id, price_cents FROM products",
             "CREATE TABLE leads AS SELECT id, email FROM customers", "INSERT INTO leads VALUES (0, 'new@example.com') RETURNING email",
             "BEGIN", "CREATE TABLE notes (note text, owner text REFERENCES customers (email))",
             "INSERT INTO notes SELECT ssn FROM customers WHERE id = 1", "COMMIT")
    dev.psql("ADMIN", "CREATE TABLE imported AS SELECT 'ann' || n || '@example.com' AS email FROM generate_series(1, 50) n")
    copy = "AS SELECT email FROM customers"
    dev.psql("ADMIN", f"CREATE TEMP TABLE first (); CREATE TABLE second {copy}", f'CREATE TABLE "x.customers" {copy}',
             f"BEGIN; CREATE TABLE kept {copy}; COMMIT; SELECT 1 / 0", f"CREATE TABLE leads {copy}", stop=False, check=False)
    dev.apply_policy("")
    found = sorted(re.fullmatch("user:ada copied sensitive data to the new table (.*) in shop: customers.(.*)", it).groups()
                   for it in findings(dev, "sensitive-data-copied"))
    assert found == [("kept", "email"), ("leads", "email"), ("notes", "ssn"), ("second", "email"), ("x.customers", "email")]

    # The tables that were copied through Writ have inherited their tags, and are no news.
    until("the new column", lambda: "imported in shop has new sensitive data: email (pii.email)" in findings(dev, "new-sensitive-column"))
    assert not [it for it in findings(dev, "new-sensitive-column") if it.startswith("leads ")]


def test_a_copy_through_a_temporary_table_or_into_a_renamed_table(dev):
    dev.apply_policy(CREATES_TABLES.replace("hold-ddl", "hold-ddl,pack.hold-destructive"))
    dev.psql("ADMIN", "CREATE TEMP TABLE scratch AS SELECT email FROM customers", "CREATE TABLE via_query AS SELECT * FROM scratch",
             "BEGIN", "CREATE TABLE via_like (LIKE customers)", "COMMIT",
             "CREATE TABLE via_nothing AS SELECT id FROM products",
             "BEGIN", "CREATE TABLE via_insert (note text)", "INSERT INTO via_insert SELECT * FROM scratch", "COMMIT",
             "BEGIN", "CREATE TABLE draft (note text)", "ALTER TABLE draft RENAME TO via_rename",
             "INSERT INTO via_rename SELECT ssn FROM customers", "COMMIT")
    dev.apply_policy("")

    # The tables via_like and via_nothing have received no sensitive data.
    found = [re.search(r"table (via_\w+) in shop: customers.(.*)", it) for it in findings(dev, "sensitive-data-copied")]
    assert sorted(it.groups() for it in found if it) == [("via_insert", "email"), ("via_query", "email"), ("via_rename", "ssn")]


def test_a_direct_connection(dev):
    apply_rules(dev, "bypassed-writ")
    assert findings(dev, "bypassed-writ") == []
    dev.direct("SELECT 1")
    alert = wait_for_alert(dev, "bypassed-writ")
    assert (alert["database"], alert["count"]) == ("shop", 1)


def test_repeats_of_a_flood_share_one_alert_and_the_edge_keeps_working(dev):
    apply_rules(dev, "repeated-refusals")
    connection, cursor = dev.connect("AGENT")
    for _ in range(10_000):
        with pytest.raises(psycopg2.errors.InsufficientPrivilege):
            cursor.execute("DELETE FROM orders")
    connection.close()
    assert dev.psql("DEVELOPER", "SELECT 1") == "1"
    until("all refusals", lambda: sum(it["count"] for it in alerts(dev, "repeated-refusals")) >= 10_000, 180, 1)
    (alert,) = alerts(dev, "repeated-refusals")
    assert alert["subject"] == "agent:copilot" and alert["count"] < 10_020
    assert len(dev.lake("SELECT 1 FROM control_events WHERE kind LIKE 'alert_%' AND payload LIKE '%refused at least%'")) < 200


def test_a_failing_rule_is_an_alert_and_the_others_keep_running(dev):
    close_all(dev)
    in_range = "FROM records WHERE lake_index BETWEEN :first_record AND :last_record"
    bad = {
        "fails": f"{HEADER}SELECT 'a' AS subject, nothing AS summary {in_range}",
        "never-ends": f"{HEADER}-- timeout: 1s\nSELECT 'a' AS subject, max(a.n + b.n)::text AS summary "
                      f"FROM generate_series(1, 1000000) a(n), generate_series(1, 1000000) b(n), (SELECT lake_index {in_range}) r",
        "million-rows": f"{HEADER}SELECT n::text AS subject, 'row' AS summary FROM generate_series(1, 1000000) s(n), (SELECT 1 {in_range}) r",
    }
    apply_rules(dev, marked=MARKED, **bad)
    dev.psql("DEVELOPER", "SELECT 1 AS marked")
    assert wait_for_alert(dev, "marked")["subject"] == "user:dana"
    assert {wait_for_alert(dev, name)["title"] for name in bad} == {"Detection rule failed"}
    assert [len(alerts(dev, name)) for name in bad] == [1, 1, 1]
    problems = {it["name"]: it["problem"] for it in as_json(dev, "detections", "list")}
    assert "nothing" in problems["fails"] and "rows" in problems["million-rows"] and problems["marked"] == ""
    failed = dev.writ("detections", "test", dev.work / "rules/fails.sql", token="AUDITOR", check=False)
    assert failed.returncode != 0 and "nothing" in failed.stderr
    apply_rules(dev, marked=MARKED)


def test_records_that_arrive_after_an_outage_are_examined_and_each_run_is_recorded(dev):
    close_all(dev)
    dev.kill("LAKE")
    dev.psql("ANALYST", "SELECT 1 AS marked")
    assert wait_for_alert(dev, "(lake)")["title"] == "Detections stopped"
    assert "no detection rule runs" in dev.writ("alerts", "list", token="AUDITOR").stderr
    dev.kill("CONTROL_PLANE", signal.SIGTERM)
    restarted_at = time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime())
    dev.bring_back("lake")
    dev.bring_back("control-plane")
    alert = wait_for_alert(dev, "marked")
    assert (alert["subject"], alert["count"]) == ("user:anna", 1)

    wait_for_lake(dev)
    runs = dev.lake("SELECT first_record, last_record FROM detection_runs WHERE rule = 'marked' ORDER BY first_record, last_record")
    examined = {index for it in runs for index in range(int(it["first_record"]), int(it["last_record"]) + 1)}
    assert len(runs) > 2 and examined == set(range(min(examined), max(examined) + 1))
    # An earlier test replaced this rule and then restored it. It must not report the flood again after the restart.
    until("a run", lambda: next(it for it in as_json(dev, "detections", "list") if it["name"] == "repeated-refusals")["checked_at"] > restarted_at, 120, 1)
    assert alerts(dev, "repeated-refusals") == []
    assert [it for it in alerts(dev) if it["title"] == "Detection rule failed"] == [], "an outage is no failure of a rule"


def test_an_alert_reaches_the_channels_and_somebody_else_closes_it(dev):
    close_all(dev)
    webhook, teams, pagerduty = Receiver(), Receiver(), Receiver()
    channels(dev, "add", "hook", "--webhook", webhook.url, "--allow-private")
    channels(dev, "add", "teams", "--teams", teams.url, "--allow-private")
    channels(dev, "add", "pager", "--pagerduty", "k" * 32, "--pagerduty-api", pagerduty.url, "--allow-private")
    connection, cursor = dev.connect("DEVELOPER")
    cursor.execute("SELECT 1 AS marked")
    dev.psql("ADMIN", "SELECT 1 AS marked")
    dana, ada = (str(wait_for_alert(dev, "marked", who)["number"]) for who in ("dana", "ada"))
    until("the webhook", lambda: ("alert.raised", int(dana)) in [(it["type"], it["data"]["alert"]["number"]) for it in webhook.accepted()])
    until("the card", lambda: "user:dana ran the marked statement" in json.dumps(teams.accepted()))

    def close(number, *options, token):
        return dev.writ("alerts", "close", number, "--reason", "asked her", *options, token=token, check=False)

    assert f"alert {ada} is about you" in close(ada, token="ADMIN").stderr
    assert close(dana, token="DEVELOPER").returncode != 0 and close(dana, token="DBA1").returncode != 0
    assert dev.writ("alerts", "close", dana, "--reason", " ", token="ADMIN", check=False).returncode != 0
    assert close(ada, token="AUDITOR").returncode == 0
    cursor.execute("SELECT 'control'")
    closed = close(dana, "--end-sessions", "--disable", token="ADMIN")
    assert closed.returncode == 0 and "is ended" in closed.stderr, closed
    until("the end of the session", lambda: dev.psql("DEVELOPER", "SELECT 1", check=False).returncode != 0)
    with pytest.raises(psycopg2.Error):
        cursor.execute("SELECT 1")
    dev.writ("identities", "enable", "user:dana", token="ADMIN")

    assert as_json(dev, "alerts", "show", dana)["close_reason"] == "asked her" and alerts(dev, "marked") == []
    actions = lambda: [it["event_action"] for it in pagerduty.accepted() if it["dedup_key"] == f"writ-alert-{dana}"]
    until("the incident's end", lambda: actions() == ["trigger", "resolve"])
    assert {it["routing_key"] for it in pagerduty.accepted()} == {"k" * 32}


def test_a_change_of_administrators(dev):
    assert findings(dev, "administrator-change") == []
    dev.add_second_administrator()
    assert until("the finding", lambda: findings(dev, "administrator-change")) == ["user:ada made user:dboris an administrator"]
    # An administrator cannot silence a rule alone from now on.
    dev.requested("detections", "disable", "administrator-change")
    dev.requested("audit", "index", "--remove-tag", "pii.email")
