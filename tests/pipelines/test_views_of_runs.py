"""Runs, lineage and declarations in the console, and runs as OpenLineage events."""

import json
import ssl

import pytest

from console.browsing import open_console, shows, violations
from console.receivers import Receiver
from testkit import tools
from testkit.dev import until

from .helpers import PipelineShop, Run, start_with_owners

pytestmark = pytest.mark.timeout(600)

# Reads events with the classes that OpenLineage generates from its schema.
PARSE_EVENTS = """
import json, sys
from openlineage.client.event_v2 import InputDataset, Job, OutputDataset, Run, RunEvent, RunState
from openlineage.client.facet_v2 import column_lineage_dataset as lineage
for event in json.load(sys.stdin):
    RunEvent(eventType=RunState(event["eventType"]), eventTime=event["eventTime"], producer=event["producer"], run=Run(event["run"]["runId"]),
             job=Job(**event["job"]), inputs=[InputDataset(**it) for it in event["inputs"]], outputs=[OutputDataset(**it) for it in event["outputs"]])
    for output in event["outputs"]:
        for field in output.get("facets", {}).get("columnLineage", {}).get("fields", {}).values():
            lineage.Fields([lineage.InputField(**it) for it in field["inputFields"]])
"""


@pytest.fixture(scope="module")
def dev(new_dev):
    return start_with_owners(new_dev())


@pytest.fixture(scope="module")
def run(dev):
    """A run that has copied salaries with SQL, and written a table after it read them."""
    with Run(PipelineShop(dev, "postgresql"), "nightly", "SCORER", "--label", "model=<b>v2") as run:
        run.execute("CREATE SCHEMA IF NOT EXISTS ml", "CREATE TABLE ml.features AS SELECT id, salary AS f1 FROM staff",
                    "CREATE TABLE ml.totals AS SELECT sum(f1) AS total FROM ml.features", "SELECT f1 FROM ml.features",
                    "CREATE TABLE ml.scores (id int, score int)")
    is_complete = "SELECT 1 FROM flows JOIN runs USING (run_id) WHERE flow_target LIKE 'ml.scores.%' AND ended_at IS NOT NULL"
    until("the records", lambda: dev.lake(is_complete), interval=0.3)
    return run


def check_page(page, *texts):
    for text in texts:
        shows(page, text)
    assert violations(page) == []


def test_the_console_shows_a_run_and_draws_its_lineage(dev, run, chromium):
    page = open_console(dev, chromium, "ADMIN", "/agents")
    check_page(page, "nightly")

    page.goto(f"/agents/runs/{run.id}")
    check_page(page, "ml.features", "ml.scores", "<b>v2")

    page.goto("/data/lineage?database=prod/shop&column=ml.features.f1")
    check_page(page, "CREATE TABLE ml.totals")
    drawn = page.locator("main svg", has_text="salary").text_content()
    assert "total" in drawn and "nightly" in drawn

    analyst = open_console(dev, chromium, "ANALYST")
    analyst.goto(f"/agents/runs/{run.id}")
    assert "ml.features" not in analyst.content()


def test_an_administrator_declares_access_in_the_console(dev, chromium):
    page = open_console(dev, chromium, "ADMIN", "/rules/access")
    check_page(page, "service:scorer")
    page.get_by_label("Service or group").fill("developers")
    page.get_by_label("Gets these masks").fill("pii.email: hash")
    page.get_by_role("button", name="Save").click()
    pending = lambda: json.loads(dev.writ("approvals", "list", "--json", token="ADMIN").stdout)
    dev.approve_as_second_administrator(until("the request", pending)[0]["id"])

    until("the pseudonyms", lambda: dev.psql("DEVELOPER", "SELECT count(DISTINCT email) FROM customers", check=False).stdout.strip() == "500", interval=0.3)
    assert open_console(dev, chromium, "DEVELOPER", "/rules/access").get_by_role("button", name="Save").count() == 0


def test_a_run_is_streamed_as_openlineage_events(dev, run):
    key, certificate = dev.work / "key.pem", dev.work / "certificate.pem"
    dev.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost",
             "-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE", "-keyout", key, "-out", certificate])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    receiver = Receiver(tls=tls)
    dev.spawn("stream", dev.binary, "audit", "stream", "--format", "openlineage", "--all", "--cursor", dev.work / "cursor",
              "--receiver-ca", certificate, "--to", f"https://localhost:{receiver.server_port}/api/v1/lineage")

    is_complete = lambda events: "COMPLETE" in json.dumps(events) and "shop.ml.scores" in json.dumps(events)
    until("the events", lambda: is_complete(receiver.accepted()), interval=0.3)
    events = receiver.accepted()
    assert events[0]["eventType"] == "START" and len({event["run"]["runId"] for event in events}) == 1

    [features] = (output for event in events for output in event["outputs"] if output["name"] == "shop.ml.features")
    source = {"namespace": "writ://prod", "name": "shop.public.staff", "field": "salary"}
    assert features["facets"]["columnLineage"]["fields"] == {"f1": {"inputFields": [source]}}
    dev.run([tools.venv("openlineage", "openlineage-python"), "-c", PARSE_EVENTS], input=json.dumps(events))
