"""Helpers for the tests of impact reports, temporary access and templates."""

import datetime
import json

from testkit.dev import until


def now():
    return datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def writ_json(dev, *args, token):
    return json.loads(dev.writ(*args, "--json", token=token).stdout)


def show(dev, request, who="DBA1"):
    return writ_json(dev, "approvals", "show", request, token=who)


def approve(dev, request, who="DBA1"):
    dev.writ("approvals", "approve", request, token=who)


def wait_for_edge(dev):
    """Waits until the edge has the newest configuration."""
    until("the edge to be up to date", lambda: {it["state"] for it in writ_json(dev, "edges", "list", token="ADMIN")} == {"up to date"})


def deny(dev, held):
    dev.writ("approvals", "deny", held.id, "--reason", "only a test", token="DBA1")
    assert "57014" in held.end()[1]


def refusal(dev, *args, token):
    """Returns the message of a command that must fail."""
    done = dev.writ(*args, token=token, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr + done.stdout


def create(dev, table, *statements):
    """Runs DDL on the database, and waits until the edge knows `table`."""
    dev.direct(*statements)
    until("the edge to see the table", lambda: dev.psql("DEVELOPER", f"SELECT count(*) FROM {table}", check=False).returncode == 0, 60, 0.2)
