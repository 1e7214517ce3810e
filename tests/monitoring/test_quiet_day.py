"""A day of correct use raises hardly an alert, and each incident after it raises one."""

import psycopg
import pytest

from approvals.helpers import approve, wait_for_edge
from console.receivers import Receiver, channels
from testkit.dev import until

from .helpers import alerts, as_json, wait_for_alert, wait_for_lake
from .test_detections import BUILT_IN, apply_rules

pytestmark = pytest.mark.timeout(900)

ACCESS = """
access:
  service:shop:
    sees: [pii.*, payment.*, secret.*]
  service:etl:
    sees: [pii.*]
    owns: [ml]
  analysts:
    sees: [pii.email]
"""
# The tests and `writ dev` themselves connect directly.
RULES = sorted(set(BUILT_IN) - {"bypassed-writ"})


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start("--separate", detections=True)
    dev.writ("detections", "disable", "bypassed-writ", token="ADMIN")
    (dev.work / "writ.yaml").write_text(ACCESS, encoding="utf-8")
    dev.writ("apply", "-f", dev.work / "writ.yaml", "--yes", token="ADMIN")
    wait_for_edge(dev)
    apply_rules(dev, *RULES)
    return dev


def connect_service(dev, name, **options):
    token = dev.writ("token", "issue", f"service:{name}", "--for", "edge/prod", token="ADMIN").stdout.strip()
    return psycopg.connect(dev.url("DEVELOPER"), user=name, password=token, autocommit=True, **options)


def wait_for_rules(dev):
    """Waits until every rule has examined all records so far."""
    wait_for_lake(dev)
    end = int(dev.psql_lake("SELECT max(lake_index) FROM statements"))
    done = f"SELECT DISTINCT rule FROM detection_runs WHERE last_record >= {end}"
    until("the rules", lambda: {"first-unmasked-access", "sensitive-data-copied"} <= {it["rule"] for it in dev.lake(done)}, 180, interval=1)
    # A rule reports its findings before it runs again.
    wait_for_lake(dev)
    again = f"SELECT DISTINCT rule FROM detection_runs WHERE first_record > {end}"
    until("their next runs", lambda: {"first-unmasked-access", "sensitive-data-copied"} <= {it["rule"] for it in dev.lake(again)}, 180, interval=1)


def test_correct_use_by_people_an_application_and_a_pipeline_raises_at_most_three_alerts(dev):
    with connect_service(dev, "shop") as shop:
        for table in "customers", "payments", "orders", "support_tickets":
            shop.execute(f"SELECT * FROM {table} WHERE id = 1")
        shop.execute("UPDATE customers SET phone = '+1-201-555-0100' WHERE id = 2")
    with connect_service(dev, "etl") as etl:
        etl.execute("CREATE SCHEMA IF NOT EXISTS ml")
        for _ in range(2):
            etl.execute("DROP TABLE IF EXISTS ml.features")
            etl.execute("CREATE TABLE ml.features AS SELECT id, birth_date, email FROM customers")

    assert "@example" in dev.psql("ANALYST", "SELECT email FROM customers WHERE id = 1")
    dev.psql("DEVELOPER", "SELECT * FROM customers LIMIT 5", "UPDATE products SET stock = 3 WHERE id = 1")
    approve(dev, as_json(dev, "access", "request", "--group", "pii-readers", "--for", "1h", "--reason", "refund", token="DEVELOPER")["id"])
    until("the access", lambda: "@example" in dev.psql("DEVELOPER", "SELECT email FROM customers WHERE id = 1", check=False).stdout)
    dev.psql("DEVELOPER", "SELECT * FROM support_tickets WHERE id = 1", "SELECT * FROM payments WHERE id = 1")

    migration = "CREATE TABLE contacts AS SELECT id, email FROM customers; ALTER TABLE orders ADD gift_email text"
    migrate = dev.spawn("migrate", dev.binary, "migrate", "shop", "--reason", "release 42", "--", "psql", "-c", migration,
                        WRIT_TOKEN=dev.env["WRIT_TOKEN_DEVELOPER"])
    [request] = until("the deployment", lambda: as_json(dev, "approvals", "list", token="ADMIN"))
    approve(dev, request["id"], "ADMIN")
    assert migrate.wait(120) == 0

    wait_for_rules(dev)
    raised = [(it["rule"], it["summary"]) for it in alerts(dev)]
    assert len(raised) <= 3 and {rule for rule, _ in raised} <= {"new-sensitive-column"}, raised


def test_each_incident_still_raises_an_alert(dev):
    dev.psql("ADMIN", "SELECT ssn FROM customers")
    dev.psql("AGENT", *["DROP TABLE orders"] * 20, check=False, stop=False)
    dev.psql("DBA1", "SELECT n FROM generate_series(1, 60000) n")
    dev.writ("identities", "groups", "user:dbora", "dba", "on-call", token="ADMIN")
    dev.writ("access", "request", "--emergency", "--group", "pii-readers", "--for", "1m", "--reason", "outage", token="DBA1")

    for rule, subject in [("first-unmasked-access", "user:ada"), ("repeated-refusals", "agent:copilot"), ("unusual-volume", "user:dbora"),
                          ("break-glass", "user:dbora")]:
        assert wait_for_alert(dev, rule, subject, 120)["remedy"]
    dev.writ("alerts", "close", "--rule", "unusual-volume", "--reason", "a load test", token="AUDITOR")
    assert alerts(dev, "unusual-volume") == [] and alerts(dev, "break-glass")


def test_revoked_access_excuses_no_later_read(dev):
    assert not [it for it in alerts(dev, "first-unmasked-access") if it["subject"] == "user:dana"], "control: the access excused her"
    [access] = as_json(dev, "access", "list", token="DEVELOPER")
    dev.writ("access", "revoke", access["id"], token="DEVELOPER")

    dev.writ("identities", "groups", "user:dana", "developers", "pii-readers", token="ADMIN")
    wait_for_edge(dev)
    assert "@example" in dev.psql("DEVELOPER", "SELECT email FROM contacts WHERE id = 1")
    assert "contacts" in wait_for_alert(dev, "first-unmasked-access", "user:dana", 120)["summary"]


def test_a_copy_in_observe_mode_names_its_column_and_its_tag(dev):
    dev.writ("policy", "observe", "service:shop", "--for", "1h", "--reason", "a test", token="ADMIN")
    wait_for_edge(dev)
    with connect_service(dev, "shop") as shop:
        shop.execute("UPDATE products SET title = reverse(c.ssn) FROM customers c WHERE c.id = products.id AND c.id = 1")
    dev.writ("policy", "observe", "service:shop", "--stop", token="ADMIN")
    wait_for_edge(dev)

    assert "public.products.title (pii.national_id)" in wait_for_alert(dev, "sensitive-data-exposed", "service:shop", 120)["summary"]


def test_the_review_of_accounts_shows_what_a_service_sees(dev):
    assert "service:etl,,,sees:pii.* owns:ml" in dev.writ("reviews", "accounts", token="ADMIN").stdout.splitlines()


def test_a_held_service_reaches_the_owner_of_its_database(dev):
    owners, others = Receiver(), Receiver()
    channels(dev, "add", "owners", "--webhook", owners.url, "--allow-private", "--group", "dba")
    channels(dev, "add", "others", "--webhook", others.url, "--allow-private", "--group", "developers")
    rule = '@id("by-admins") @approvers("admins") @expires("2s") forbid (principal is Service, action == Action::"WithoutApproval", resource)' \
           ' when { context.written.contains("products") };\n'
    dev.apply_policy(rule)

    with connect_service(dev, "shop") as shop, pytest.raises(psycopg.errors.QueryCanceled):
        shop.execute("UPDATE products SET stock = 1 WHERE id = 1")
    message = owners.wait("approval.requested")
    assert (message["owner"], message["approvers"]) == ("dba", ["admins"]) and others.accepted() == []

    # The only administrator has issued this service's token.
    alert = wait_for_alert(dev, "service-held", "service:shop", 120)
    dev.writ("alerts", "close", str(alert["number"]), "--reason", "the rule was a test", token="ADMIN")
