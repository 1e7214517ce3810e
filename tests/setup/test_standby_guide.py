"""Adds a standby to an installation made by `writ init` and `writ join`, as its guide says. The S3 server is moto."""

import json
import tomllib

from lake import buckets
from testkit.dev import until

from .test_guides import Page, install, psql, shows

PAGE = "guides/standby-lake"


def recorded_times(machine, alias):
    """Waits until the lake has the statement with this column alias, and returns the number of its records."""
    sql = f"SELECT count(*) AS n FROM statements WHERE statement_text LIKE '%{alias}%'"
    return until(alias, lambda: int(json.loads(machine.output(f'writ audit sql --json "{sql}"'))[0]["n"]), 120, ignore=AssertionError)


def test_a_standby_is_added_to_an_installation_and_promoted(site):
    page, first, edge, east, west = Page(PAGE), site("cp1"), site("writ"), site("lake"), site("west")
    install(site)
    dora, audrey = site("dora"), site("audrey")
    dora.output(psql("SELECT 1 AS before_the_bucket"))
    assert recorded_times(audrey, "before_the_bucket") == 1
    credentials = buckets.use_moto(site.dev, site.dev.spare_port(9))
    for lake in east, west:
        lake.env.update(credentials)
    east.set_options("lake", {"bucket": buckets.BUCKET})
    east.restart("lake")

    page.run(west, "writ join", {"TOKEN": first.output("writ join-token lake"), "lake-west": "west"})
    site.add_second_administrator(first)
    export_key, import_key = (page.take(text, {"sudo -u writ ": ""})[0] for text in ("key export", "key import"))
    west.output(import_key, east.output(export_key))
    west.set_options("lake", {"bucket": buckets.BUCKET})
    west.start(["writ", "lake"])
    until("the standby", lambda: "has caught up" in west.log_path("lake").read_text())
    text = page.block("toml").replace("lake-east", "lake").replace("lake-west", "west")
    lists = tomllib.loads(text.replace("7402", str(site.block + 2)).replace("7403", str(site.block + 3)))
    first.set_options("control-plane", lists)
    first.restart("control-plane")
    edge.set_options("edge", {"lake_ingest": lists["lake_ingest"]})
    edge.restart("edge")
    shows(first, "writ doctor", "shop")

    east.services["lake"].kill()
    shows(dora, psql("SELECT 2 AS during_the_outage"), "2")
    assert audrey.run("writ audit sql 'SELECT 1'").returncode != 0, "control: the standby answers no query"
    assert "is the writer now" in west.output(page.take("sudo writ lake promote", {"sudo ": ""})[0])
    assert [recorded_times(audrey, alias) for alias in ("during_the_outage", "before_the_bucket")] == [1, 1]
    shows(audrey, "writ audit verify", "intact")

    east.restart("lake")
    until("the former writer to follow", lambda: "has caught up" in east.log_path("lake").read_text())
    shows(first, "writ doctor", "shop")
    # Witnesses know the promoted lake by the same key.
    log_key = Page("guides/witnesses").take("writ lake log-key")[0]
    assert east.output(log_key) == west.output(log_key) != ""

    # After a rotation of the checkpoint key, a standby needs the new one.
    old_key = east.output(export_key)
    west.stop("lake")
    west.output("writ lake key rotate")
    west.restart("lake")
    until("the standby to notice", lambda: "checkpoint key was rotated" in east.log_path("lake").read_text())
    new_key = west.output(export_key)
    # The reason depends on whether the lake has signed a checkpoint with the new key yet.
    refusal = west.run(import_key, old_key).stderr
    assert "does not verify this lake's checkpoint" in refusal or "older than the stored one" in refusal
    assert west.output(export_key) == new_key != old_key
    east.output(import_key, new_key)
    east.restart("lake")
    dora.output(psql("SELECT 3 AS after_the_rotation"))
    assert recorded_times(audrey, "after_the_rotation") == 1
    east.output("writ lake promote")
    assert [recorded_times(audrey, alias) for alias in ("after_the_rotation", "before_the_bucket")] == [1, 1]
    shows(audrey, "writ audit verify", "is intact")
    shows(east, f"writ audit verify {buckets.BUCKET}", "is intact")
