"""Wrong clocks, limits on growth, bad policies and the removal of an edge."""

import json
import signal
import time

import pytest

from api.calls import call, send
from console.receivers import Receiver
from lake import buckets
from testkit import tools
from testkit.dev import SSN, until

from .helpers import wait_for_alert, wait_for_lake

pytestmark = pytest.mark.timeout(600)

OVERFLOWS = "9223372036854775807 + context.{} > 0"
ACCESS = {"group": "pii-readers", "duration_ms": 60_000}


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start("--separate")
    dev.writ("identities", "groups", "user:dana", "developers", "on-call", token="ADMIN")
    return dev


def restart_control_plane(dev, offset=None):
    """Restarts the control plane with a clock that libfaketime shifts, for example by "+2h"."""
    variables = tools.shifted_clock(offset) if offset else {}
    dev.kill("CONTROL_PLANE")
    dev.bring_back("control-plane", **variables)


def sees_ssn(dev):
    """A change of access can end a session that has just begun, so this tries until a statement succeeds."""
    row = until("a row", lambda: dev.psql("DEVELOPER", "SELECT ssn FROM customers WHERE id = 1", check=False).stdout)
    return bool(SSN.search(row))


def take_emergency_access(dev, duration):
    dev.writ("access", "request", "--emergency", "--group", "pii-readers", "--for", duration, "--reason", "a test", token="DEVELOPER")
    until("the access", lambda: sees_ssn(dev), interval=0.2)


def test_a_clock_that_was_ahead_does_no_lasting_harm(dev):
    restart_control_plane(dev, "+2h")
    take_emergency_access(dev, "1m")
    dev.writ("identities", "add", "service:timed", token="ADMIN")
    token = dev.writ("token", "issue", "service:timed", "--for", "control-plane", "--valid", "1h", token="ADMIN").stdout.strip()

    restart_control_plane(dev)
    until("the end of that access", lambda: not sees_ssn(dev), interval=0.2)
    assert "set back by" in dev.writ("doctor", token="ADMIN", check=False).stdout
    expiry = json.loads(dev.writ("--json", "whoami", env={"WRIT_TOKEN": token}).stdout)["token_expires_at"]
    assert expiry <= time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3660))

    take_emergency_access(dev, "5s")
    until("its end on time", lambda: not sees_ssn(dev), interval=0.2)
    call(dev, "POST /delegations", {"purpose": "a test", "valid_ms": 3_600_000}, who="DEVELOPER")
    wait_for_lake(dev)
    dev.writ("audit", "verify", token="AUDITOR")


def test_a_user_cannot_fill_the_event_log(dev):
    def start_delegation(who):
        with send(dev, "POST /delegations", {"agent": "agent:copilot", "purpose": "a test", "valid_ms": 60_000}, who=who) as response:
            return response.status

    statuses = [start_delegation("ANALYST") for _ in range(300)]
    assert statuses[0] == start_delegation("DBA2") == 200 and 429 in statuses


def test_an_emergency_overtakes_the_messages_that_wait(dev):
    receiver = Receiver(retry_after=lambda: "600")
    dev.writ("channels", "add", "slow", "--webhook", receiver.url, "--allow-private", token="ADMIN")
    receiver.first = iter([503])
    call(dev, "POST /access-requests", {"access": ACCESS, "reason": "a test"}, who="DEVELOPER")
    until("the first attempt", lambda: 503 in [it["status"] for it in receiver.requests])

    take_emergency_access(dev, "2s")
    receiver.wait("access.emergency")
    assert "approval.requested" not in [it["type"] for it in receiver.accepted()], "control"
    dev.writ("channels", "remove", "slow", token="ADMIN")


@pytest.mark.parametrize("action, attribute", [
    ("Connect", "now"), ("Connect", "auth_time"), ("Write", "statements"), ("Read", "rows_last_hour"), ("Call", "now"), ("RunOpaque", "now"),
    ("Administer", "now"), ("RequestAccess", "weekday"), ("BreakGlass", "weekday"), ("RequestDeployment", "weekday"),
])
def test_a_policy_that_cannot_be_evaluated_is_refused(dev, action, attribute):
    text = f'@id("broken") forbid (principal in Group::"developers", action == Action::"{action}", resource) when {{ {OVERFLOWS.format(attribute)} }};'
    reply = call(dev, "PUT /policy", {"policies": {"files": [{"name": "broken.cedar", "text": text}]}}, 400)
    assert "rule broken" in reply["detail"] and "prod/shop" in reply["detail"]


def test_a_staleness_limit_that_no_edge_can_meet_is_refused(dev):
    assert "at least 5 seconds" in dev.writ("environments", "add", "prod", "--staleness-max", "1s", token="ADMIN", check=False).stderr


def test_slow_rules_do_not_delay_the_built_in_ones(new_dev):
    dev = new_dev().start(detections=True)
    slow = ("-- title: Slow\n-- interval: 1s\n-- timeout: 10m\n-- key: summary\n\n"
            "SELECT sum(a + b)::text AS summary FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b WHERE :first_record <= :last_record")
    call(dev, "POST /detections", {"added": {"files": [{"name": name, "text": slow} for name in "abc"]}})
    until("the rules' start", lambda: len(dev.lake("SELECT 1 FROM control_events WHERE kind = 'detections_ran' AND payload ~ '\"[abc]\"'")) >= 3, 120, 1)

    dev.writ("identities", "groups", "user:anna", "analysts", "admins", token="ADMIN")
    wait_for_alert(dev, "administrator-change", "made user:anna an administrator", 180)
    dev.stop()


def test_a_request_for_a_policy_names_who_would_lose_connect(new_dev):
    dev = new_dev().start()
    dev.add_second_administrator()
    path = dev.work / "closed.cedar"
    path.write_text('@id("closed") forbid (principal in Group::"analysts", action == Action::"Connect", resource);', encoding="utf-8")

    request = dev.requested("policy", "apply", path)
    assert "take Connect on prod/shop from user:anna" in " ".join(dev.writ("approvals", "show", request, token="DBA2").stdout.split())

    path.write_text('''@id("no-psql") forbid (principal in Group::"analysts", action == Action::"Connect", resource)
                       when { context.application == "psql" };''', encoding="utf-8")
    request = dev.requested("policy", "apply", path)
    assert "from user:anna, depending on" in " ".join(dev.writ("approvals", "show", request, token="DBA2").stdout.split())

    path.write_text('''@id("office") forbid (principal in Group::"analysts", action == Action::"Connect", resource)
                       unless { context has client && context.client.isInRange(ip("10.0.0.0/8")) };''', encoding="utf-8")
    request = dev.requested("policy", "apply", path)
    assert "from user:anna, unless a rule exempts their address" in " ".join(dev.writ("approvals", "show", request, token="DBA2").stdout.split())
    dev.stop()


def test_a_tag_on_a_name_that_is_marked_as_harmless_needs_two_administrators(new_dev):
    dev = new_dev().start()
    column = "databases", "classify", "shop", "public.customers.card_number"
    dev.writ(*column, "--harmless", "--reason", "only test cards", token="ADMIN")
    dev.add_second_administrator()

    assert dev.requested(*column, "--set", "system.statistics", "--ahead", token="DBA1")
    dev.writ(*column, "--reset", token="DBA1")
    dev.stop()


def test_a_new_table_logs_only_itself(dev):
    columns = ", ".join(f"n AS amount_{it}" for it in range(50))
    dev.direct(*(f"CREATE TABLE wide_{it} AS SELECT {columns} FROM generate_series(1, 3) n" for it in range(20)))
    until("the scan", lambda: "wide_19." in dev.writ("databases", "classify", "shop", "--all", token="ADMIN").stdout, 120, 0.5)

    dev.direct("CREATE TABLE newest AS SELECT 1 AS id")
    sizes = "SELECT max(length(payload)) AS bytes FROM control_events WHERE kind = 'classification_detected' AND payload LIKE '%{}%'"
    [logged] = until("its event", lambda: [it for it in dev.lake(sizes.format("newest")) if it["bytes"]], 120, 0.5)
    assert int(logged["bytes"]) < 2_000 < int(dev.lake(sizes.format("wide_1"))[0]["bytes"])


def test_a_former_writer_takes_an_empty_bucket_only_after_a_promotion(new_dev):
    dev = new_dev()
    buckets.use_moto(dev, dev.spare_port(0))
    dev.start("--separate")
    wait_for_lake(dev)

    dev.kill("LAKE", signal.SIGTERM)
    dev.writ("dev", "start", "lake", "--data-dir", dev.dir, env={"WRIT_LAKE_BUCKET": f"{buckets.BUCKET}-new"}, check=False)
    until("the standby", lambda: "standby" in (dev.dir / "log/lake.log").read_text(encoding="utf-8"))
    assert dev.writ("audit", "sql", "SELECT 1", token="AUDITOR", check=False).returncode != 0

    [config] = dev.dir.glob("**/lake.toml")
    dev.writ("lake", "promote", "--config", config, env={"WRIT_LAKE_BUCKET": f"{buckets.BUCKET}-new"})
    wait_for_lake(dev)
    dev.stop()


def test_removing_an_edge_waits_for_its_records(new_dev):
    dev = new_dev().start("--separate")
    dev.kill("LAKE")
    dev.psql("DEVELOPER", "SELECT 1 AS last_words")
    assert "have not reached the lake" in dev.writ("edges", "remove", "edge-1", token="ADMIN", check=False).stderr

    dev.bring_back("lake")
    until("the removal", lambda: dev.writ("edges", "remove", "edge-1", token="ADMIN", check=False).returncode == 0)
    until("its record", lambda: dev.lake("SELECT 1 FROM control_events WHERE kind = 'node_removed'"), interval=0.3)
    assert dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%last_words%'")
    assert not dev.lake("SELECT 1 FROM gaps WHERE kind = 'gap'")
    dev.stop()


def test_removing_an_edge_by_force_records_a_gap(dev):
    dev.writ("edges", "remove", "edge-1", "--force", token="ADMIN")
    [gap] = until("the gap", lambda: dev.lake("SELECT reason FROM gaps WHERE kind = 'gap'"), interval=0.3)
    assert gap["reason"].startswith("edge-1 was removed")
    until("a checkpoint", lambda: "edge-1 was removed" in dev.writ("audit", "verify", token="AUDITOR", check=False).stdout, interval=0.5)
