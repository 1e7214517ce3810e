"""The demo's incident from its alert to the response, and the searches in the disclosure index."""

import re

import pytest

from monitoring.helpers import alerts, as_json, wait_for_alert, wait_for_lake
from testkit.dev import until

from .browsing import query, shows, violations
from .receivers import Receiver, channels
from .test_pages import IMAGE

pytestmark = pytest.mark.timeout(600)

INCIDENT = "agent-write-after-untrusted-text"


@pytest.fixture(scope="module")
def webhook():
    return Receiver()


@pytest.fixture(scope="module")
def dev(new_dev, webhook):
    # The channel must exist before the incident.
    dev = new_dev().start(detections=True)
    channels(dev, "add", "hook", "--webhook", webhook.url, "--allow-private", "--event", "alert.raised")
    dev.stop()
    return dev.start("--demo", detections=True)


def test_the_incident_of_the_demo_reaches_a_webhook_and_is_handled_in_the_console(dev, webhook, sign_in):
    message = until("the webhook", lambda: next((it["data"] for it in webhook.accepted() if it["data"]["alert"]["rule"] == INCIDENT), None), 120)
    assert message["alert"]["subject"] == "agent:copilot"
    ada = sign_in("ADMIN", "/dashboard")
    shows(ada, "read untrusted text")
    ada.goto("/alerts")
    assert violations(ada) == []
    ada.get_by_role("link", name="Agent's write refused").click()
    alert_url = ada.url
    assert alert_url == message["url"] and violations(ada) == []
    ada.get_by_role("link", name="UPDATE ").first.click()
    shows(ada, "Answer support ticket 42")
    assert sign_in("DEVELOPER").goto(alert_url).status == 403

    ada.goto(alert_url)
    ada.get_by_role("link", name="End the session").click()
    ada.get_by_label("Reason").fill("under investigation")
    ada.get_by_role("button", name="End session").click()
    ada.get_by_role("link", name="Back to the alert").click()
    until("the end of the session", lambda: ada.goto(alert_url) and ada.get_by_role("link", name="End the session").count() == 0, interval=0.5)
    assert ada.get_by_role("link", name="Disable").count() == 1
    ada.get_by_label("What did you find").fill(f"injected {IMAGE}")
    ada.get_by_role("button", name="Close alert").click()
    ada.wait_for_url("**/alerts")
    assert ada.get_by_role("link", name="Agent's write refused").count() == 0
    ada.goto(alert_url)
    shows(ada, f"injected {IMAGE}")
    assert not ada.evaluate("window.hacked")


def test_the_ordinary_traffic_of_the_demo_matches_no_rule(dev):
    until("the demo's traffic", lambda: int(dev.psql_lake("SELECT count(*) FROM statements")) >= 150, 300, interval=2)
    found = {it["name"]: len(as_json(dev, "detections", "test", it["name"])) for it in as_json(dev, "detections", "list")}
    # The demo also leaves a pipeline's write in the inbox, where it expires after some minutes.
    expected = {"first-unmasked-access", "service-held"}
    assert {name: count for name, count in found.items() if count and name not in expected} == {INCIDENT: 1}
    assert found["service-held"] <= 1 and [it for it in alerts(dev) if it["rule"] not in expected] == []


def test_alerts_are_filtered_and_closed_together(dev, sign_in):
    dev.direct("CREATE TABLE guests (ssn text)", "CREATE TABLE staff (ssn text)")
    until("two alerts", lambda: len(alerts(dev, "new-sensitive-column")) >= 2, 180, interval=1)
    others = [it["number"] for it in alerts(dev) if it["rule"] != "new-sensitive-column"]

    ada = sign_in("ADMIN", "/alerts?rule=new-sensitive-column")
    ada.get_by_role("link", name="New sensitive column").first.click()
    shows(ada, "The column is already masked")
    assert ada.get_by_role("link", name="Disable").count() == 0
    ada.get_by_role("link", name="Review the columns").click()
    shows(ada, "guests")

    ada.goto("/alerts?rule=new-sensitive-column")
    ada.get_by_label("Select all").check()
    assert violations(ada) == []
    ada.get_by_label("What did you find").fill("expected")
    ada.get_by_role("button", name="Close selected").click()
    ada.wait_for_url("**/alerts")
    assert alerts(dev, "new-sensitive-column") == [] and set(others) <= {it["number"] for it in alerts(dev)}


def test_an_auditor_finds_a_read_on_the_query_page(dev, sign_in):
    ada = sign_in("ADMIN", "/query")
    (address,) = (word for word in query(ada, "SELECT email FROM customers WHERE id = 77").split() if "@" in word)
    assert "1 row" in query(ada, "SELECT upper(ssn) FROM customers WHERE id = 78")
    wait_for_lake(dev)

    def search(page):
        page.goto("/disclosures")
        page.get_by_label("E-mail address").fill(address)
        page.get_by_label("Reason").fill("complaint 12")
        page.get_by_role("button", name="Search").click()

    search(ada)
    shows(ada, "auditors")
    assert ada.locator("#certain").count() == 0
    audrey = sign_in("AUDITOR")
    search(audrey)
    assert "ada" in audrey.locator("#certain").inner_text() and "upper(ssn)" in audrey.locator("#possible").inner_text()
    assert address not in audrey.url and violations(audrey) == []

    audrey.get_by_role("link", name="What did this account see?").click()
    audrey.get_by_label("Person, agent or service").fill("ada")
    audrey.get_by_role("button", name="Search").click()
    rows = [" ".join(it.split()) for it in audrey.locator("#exposure tbody tr").all_inner_texts()]
    # Ada also reads in the demo's traffic.
    assert re.fullmatch(r"pii.email prod \d+ \d+ No, pii.national_id prod \d+ \d+ Yes in 1 statement", ", ".join(rows)) and violations(audrey) == []
    assert wait_for_alert(dev, "first-unmasked-access", "user:ada", 120)
