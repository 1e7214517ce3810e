"""The alert rules and the dashboard, with a real Prometheus that scrapes `writ dev`."""

import json
import re
import urllib.parse
import urllib.request

import pytest

from testkit import tools
from testkit.dev import PATIENCE_SECONDS, until
from testkit.paths import ROOT

from .sandbox import run

MONITORING = ROOT / "deploy/monitoring"
RULES = (MONITORING / "alerts.yaml").read_text()


@pytest.fixture(scope="module")
def programs():
    return tools.unpacked("prometheus") / "usr/bin"


def test_the_rules_pass_their_tests_and_have_runbook_entries(programs):
    run(programs / "promtool", "test", "rules", MONITORING / "alerts_test.yaml")
    alerts = re.findall(r"alert: (\w+)", RULES)
    assert alerts == re.findall(r"^### (Writ\w+)$", (ROOT / "docs/guides/monitoring.md").read_text(), re.M)
    assert alerts == re.findall(r'alertname="(\w+)"', (MONITORING / "alerts_test.yaml").read_text())


def test_every_query_has_data(programs, new_dev):
    dev = new_dev().start("--separate")
    config, address = dev.work / "prometheus.yaml", f"127.0.0.1:{dev.spare_port(0)}"
    text = (MONITORING / "prometheus.yaml").read_text().replace("7405", str(dev.port_base + 5))
    config.write_text(text.replace("15s", "1s").replace("alerts.yaml", str(MONITORING / "alerts.yaml")))
    dev.spawn("prometheus", programs / "prometheus", f"--config.file={config}", f"--storage.tsdb.path={dev.work}/tsdb", f"--web.listen-address={address}")

    def values(query):
        with urllib.request.urlopen(f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': query})}", timeout=PATIENCE_SECONDS) as reply:
            return [series["value"][1] for series in json.load(reply)["data"]["result"] if series["value"][1] != "NaN"]

    until("three targets", lambda: values("up") == ["1"] * 3, 60, 0.5, ignore=OSError)
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    queries = [re.sub(r"\$__\w+", "1m", target["expr"]) for panel in panels for target in panel["targets"]]
    for query in [*queries, *sorted(set(re.findall(r"writ_\w+", RULES)))]:
        until(query, lambda: dev.psql("DEVELOPER", "SELECT 1") and values(query), interval=0.5)

    assert values("writ_control_plane_audit_lag_seconds > 10") == []
    dev.kill("LAKE")
    dev.psql("DEVELOPER", "SELECT 1")
    until("the lag", lambda: values("writ_control_plane_audit_lag_seconds > 10"), 60, 1)
    until("the alert", lambda: values('ALERTS{alertname="WritNodeAway"}'), 90, 1)
