"""Searches in the disclosure index, and alerts."""

import json
import uuid

from testkit.dev import until


def as_json(dev, *args, token="AUDITOR"):
    return json.loads(dev.writ("--json", *args, token=token).stdout)


def wait_for_lake(dev):
    """Waits until the lake has every record that the edge has written so far."""
    marker = f"m{uuid.uuid4().hex}".translate(str.maketrans("0123456789", "ghijklmnop"))
    dev.psql("DBA2", f"SELECT 1 AS {marker}")
    query = f"SELECT 1 FROM statements WHERE statement_text LIKE '%{marker}%' AND outcome_index IS NOT NULL"
    until("the lake", lambda: dev.lake(query), interval=0.3)


def disclosed(dev, value, *options):
    """Returns the certain and the possible disclosures of a value."""
    report = as_json(dev, "audit", "disclosed", "--value", value, "--limit", "10000", *options)
    return report["certain"]["statements"], report["possible"]["statements"]


def alerts(dev, rule=None):
    """Returns the open alerts, or those of one rule."""
    return [it for it in as_json(dev, "alerts", "list") if rule in (None, it["rule"])]


def wait_for_alert(dev, rule, text="", seconds=60):
    """Returns the open alert of a rule that has `text` in its summary."""
    return until(f"an alert of {rule}", lambda: next((it for it in alerts(dev, rule) if text in it["summary"]), None), seconds, 0.5)
