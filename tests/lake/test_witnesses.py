"""Witnesses cosign the lake's checkpoints, and verifiers use them to find a rollback or a rewritten history (docs/guides/witnesses.md)."""

import datetime
import shutil
import signal
import sys

import pytest

from monitoring.helpers import alerts, wait_for_alert, wait_for_lake
from monitoring.test_detections import apply_rules
from testkit import tools
from testkit.dev import until
from testkit.paths import VERIFY_EVIDENCE

from .witnesses import ORIGIN, FaultyWitness, Witness, use_witnesses, verify, wait_until_cosigned


@pytest.fixture
def dev(new_dev):
    tools.litewitness()
    dev = new_dev()
    yield dev
    dev.stop(check=False)


def verify_remotely(dev, *options, who="AUDITOR"):
    return verify(dev, *options, WRIT_TOKEN=dev.env[f"WRIT_TOKEN_{who}"])


def problems(dev):
    return {it["witness"]: it["problem"] for it in dev.lake("SELECT witness, problem FROM witnesses WHERE failures > 1")}


def export(dev, name):
    end = datetime.datetime.now(datetime.UTC).replace(tzinfo=None)
    period = "--from", (end - datetime.timedelta(days=1)).date().isoformat(), "--to", end.isoformat(timespec="seconds")
    return dev.writ("evidence", "export", "--framework", "soc2", *period, "--out", dev.work / name)


def verify_pack(dev, name, *options):
    """Returns whether both verifiers accept a pack. They must agree."""
    results = [dev.run([*command, dev.work / name, *options], check=False) for command in ([dev.binary, "evidence", "verify"], [sys.executable, VERIFY_EVIDENCE])]
    assert results[0].returncode == results[1].returncode and not results[1].stderr, results
    assert all(("Cosigned by" in it.stdout) == (bool(options) and not it.returncode) for it in results), results
    return results[0].returncode == 0


def variant(policy, old, new):
    assert old in policy.read_text()
    policy.with_suffix(".other").write_text(policy.read_text().replace(old, new))
    return policy.with_suffix(".other")


def test_a_quorum_cosigns_despite_a_faulty_witness_and_every_verifier_checks_it(dev):
    dev.start("--separate", detections=True)
    real, faulty = [Witness(dev, name, dev.spare_port(number)) for number, name in enumerate(["north", "south"])], FaultyWitness("west", dev.spare_port(2))
    until("the first checkpoint", lambda: dev.psql_lake("SELECT 1 FROM checkpoints LIMIT 1"), interval=0.5)
    assert "rollback" in verify_remotely(dev)["not_excluded"][-1]
    policy = use_witnesses(dev, [*real, faulty], 2)
    apply_rules(dev, "witness-failing")
    dev.psql("DEVELOPER", "SELECT * FROM customers LIMIT 1")
    records = wait_until_cosigned(dev)
    assert min(it.size() for it in real) >= records
    for report in verify(dev, dev.dir / "lake", "--witness-policy", policy), verify_remotely(dev, "--witness-policy", policy):
        assert report["intact"] and report["witnessed"] >= records and "rollback" not in str(report["not_excluded"]), report
    all_three = variant(policy, "enough 2", "enough all")
    assert "no quorum" in verify(dev, dev.dir / "lake", "--witness-policy", all_three)["findings"][0]

    export(dev, "pack")
    assert verify_pack(dev, "pack") and verify_pack(dev, "pack", "--witness-policy", policy)
    assert not verify_pack(dev, "pack", "--witness-policy", all_three)
    other_origin = dev.writ("lake", "log-key", "other.example.org", "--key", dev.dir / "lake/keys/checkpoint.pub").stdout
    assert not verify_pack(dev, "pack", "--witness-policy", variant(policy, policy.read_text().splitlines()[0], other_origin))

    def alert(text):
        return until(text, lambda: wait_for_lake(dev) or [it for it in alerts(dev, "witness-failing") if text in it["summary"]], interval=0.5)

    alert("west answered without a valid cosignature")
    assert list(problems(dev)) == ["west"]
    faulty.answer = 409, "1000000\n"
    until("the larger tree", lambda: "has seen 1000000 records" in problems(dev)["west"], interval=0.5)
    assert "west has seen 1000000 records" in verify_remotely(dev, "--witness-policy", policy)["findings"][0]
    faulty.answer = None
    until("the timeout", lambda: "timed out" in problems(dev)["west"], interval=0.5)
    wait_for_lake(dev)

    faulty.answer = 500, ""
    real[0].stop()
    alert("north cannot be reached")
    assert "too few witnesses confirmed" in verify_remotely(dev, "--witness-policy", policy)["findings"][0]
    assert verify_remotely(dev, "--witness-policy", policy, "--offline")["intact"]
    # The witness returns to a lake that has lost its state, and has merged its files since.
    dev.kill("LAKE")
    (dev.dir / "lake/tables/cosignatures/latest.json").unlink()
    dev.bring_back("lake")
    real[0].start()
    records = wait_until_cosigned(dev)
    assert verify_remotely(dev, "--witness-policy", policy)["witnessed"] >= records

    dev.kill("LAKE", signal.SIGTERM)
    del dev.env["WRIT_LAKE_WITNESS_POLICY"]
    dev.bring_back("lake")
    wait_for_alert(dev, "witness-failing", "south is no longer asked")
    faulty.shutdown()


def test_a_history_that_was_rewritten_with_the_lakes_key_is_detected(dev):
    dev.start("--separate")
    witness, lake = Witness(dev, "north", dev.spare_port(0)), dev.dir / "lake"
    policy = use_witnesses(dev, [witness], 1)
    wait_until_cosigned(dev)
    dev.kill("LAKE", signal.SIGTERM)
    shutil.copytree(lake, dev.work / "copy")
    dev.bring_back("lake")
    dev.psql("ADMIN", "SELECT ssn AS to_be_hidden FROM customers")
    wait_for_lake(dev)
    anchor = dev.writ("evidence", "anchor").stdout.strip()
    wait_until_cosigned(dev)
    # A running edge would report the loss of its records.
    dev.kill("EDGE")
    dev.kill("LAKE", signal.SIGTERM)
    assert verify(dev, lake, "--witness-policy", policy, "--anchor", anchor)["intact"]

    shutil.rmtree(lake)
    shutil.copytree(dev.work / "copy", lake)
    assert verify(dev, lake)["intact"] and verify(dev, lake, "--witness-policy", policy, "--offline")["intact"], "the copy is consistent"
    assert f"has seen {witness.size()} records" in verify(dev, lake, "--witness-policy", policy)["findings"][0]
    dev.bring_back("lake")
    # Each query is a record, so these replace the lost ones.
    tree_size = "SELECT max(tree_size) FROM checkpoints"
    lost = witness.size() - int(dev.psql_lake(tree_size))
    dev.run(["psql", dev.env["WRIT_LAKE_URL"], "-X", *["-c", tree_size] * lost])
    until("a longer history", lambda: int(dev.psql_lake(tree_size)) > witness.size(), interval=0.1)
    until("the refusal", lambda: "another history" in problems(dev).get("north", ""), interval=0.5)
    assert not dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%to_be_hidden%'")
    for check in lambda *options: verify(dev, lake, *options), lambda *options: verify_remotely(dev, *options):
        assert check("--key", lake / "keys/checkpoint.pub")["intact"], "the key alone reveals nothing"
        assert "rewritten" in check("--witness-policy", policy)["findings"][0]
        assert "does not extend your anchor" in check("--anchor", anchor)["findings"][0]
    assert "no cosignatures" in export(dev, "rewritten").stderr
    assert verify_pack(dev, "rewritten") and not verify_pack(dev, "rewritten", "--witness-policy", policy)

    # After a restore, the lake continues under a new origin, which the auditor must accept.
    restored = use_witnesses(dev, [witness], 1, origin="writ.example.org/restored")
    wait_until_cosigned(dev)
    export(dev, "restored")
    assert verify_pack(dev, "restored", "--witness-policy", restored) and not verify_pack(dev, "restored", "--witness-policy", policy)
    assert verify_remotely(dev, "--witness-policy", restored)["intact"] and not verify_remotely(dev, "--witness-policy", policy)["intact"]


def test_an_auditor_verifies_with_only_a_login(dev):
    dev.start("--separate")
    dev.psql("DEVELOPER", "SELECT 'hunter2' AS by_mistake")
    wait_for_lake(dev)
    dev.kill("LAKE", signal.SIGTERM)
    dev.writ("lake", "erase", "--config", dev.dir / "lake.toml", "--principal", "user:dana", "--reason", "ticket 7", "--yes")
    dev.bring_back("lake")
    report = verify_remotely(dev, "--key", dev.dir / "lake/keys/checkpoint.pub")
    assert report["intact"] and report["withheld"] and "ticket 7" in report["erased"][0], report
    (dev.work / "other.pub").write_text("ab" * 32)
    assert "not among the trusted keys" in verify_remotely(dev, "--key", dev.work / "other.pub")["findings"][-1]
    with pytest.raises(AssertionError, match="verification needs all records"):
        verify_remotely(dev, who="DEVELOPER")


def test_after_a_key_rotation_old_checkpoints_verify_and_the_old_key_signs_nothing_new(dev):
    dev.start("--separate")
    witness, lake, config = Witness(dev, "north", dev.spare_port(0)), dev.dir / "lake", ("--config", dev.dir / "lake.toml")
    until("the first checkpoint", lambda: dev.psql_lake("SELECT 1 FROM checkpoints LIMIT 1"), interval=0.5)
    policy = use_witnesses(dev, [witness], 1)
    wait_until_cosigned(dev)
    export(dev, "before")
    assert dev.writ("lake", "key", "rotate", *config, check=False).returncode, "the lake must be stopped"

    dev.kill("LAKE", signal.SIGTERM)
    shutil.copytree(lake, dev.work / "stolen")
    old_keys, keys = dev.work / "stolen/keys/checkpoint.pub", lake / "keys/checkpoint.pub"
    dev.writ("lake", "key", "rotate", *config)
    log = dev.writ("lake", "log-key", ORIGIN, "--key", keys).stdout
    witness.control("add-key", "-origin", ORIGIN, "-key", log.split()[1])
    policy.write_text(log + policy.read_text())
    dev.bring_back("lake")
    wait_until_cosigned(dev)
    export(dev, "after")

    for options in ("--key", keys), ("--witness-policy", policy):
        assert verify(dev, lake, *options)["intact"] and verify_remotely(dev, *options)["intact"]
    for pack in "before", "after":
        assert verify_pack(dev, pack, "--witness-policy", policy, "--key", keys)
    assert "since been retired" in dev.writ("evidence", "verify", dev.work / "before", "--key", keys).stdout
    assert not verify_pack(dev, "after", "--witness-policy", policy, "--key", old_keys)
    (dev.work / "earlier.pub").write_text(keys.read_text().rsplit(":", 1)[0] + ":1")
    assert not verify_pack(dev, "before", "--witness-policy", policy, "--key", dev.work / "earlier.pub"), "the period ends after the rotation"
    assert "no records from after the last key rotation" in verify(dev, dev.work / "stolen", "--key", keys)["findings"][0]

    # A thief continues the lake with the old key.
    dev.kill("LAKE", signal.SIGTERM)
    shutil.move(keys, dev.work / "trusted.pub")
    shutil.rmtree(lake)
    shutil.move(dev.work / "stolen", lake)
    del dev.env["WRIT_LAKE_WITNESS_POLICY"]
    dev.bring_back("lake")
    until("a forged checkpoint", lambda: "was retired before these records" in str(verify(dev, lake, "--key", dev.work / "trusted.pub")["findings"]), interval=0.5)
    assert all("the lake was rolled back" in it for it in verify(dev, lake)["findings"]), "the control: with the old key, only the edge has noticed"


def test_a_lake_refuses_a_key_or_a_rotation_that_would_invalidate_its_checkpoints(dev):
    def key(command, **options):
        return dev.writ("lake", "key", command, "--config", dev.dir / "lake.toml", check=False, **options)

    def run_and_stop():
        dev.psql("DEVELOPER", "SELECT 1")
        wait_for_lake(dev)
        dev.kill("LAKE", signal.SIGTERM)

    dev.start("--separate")
    key_file = dev.dir / "lake/keys/checkpoint.key"
    run_and_stop()
    retired = key("export").stdout
    assert "clock is behind" in key("rotate", env=tools.shifted_clock("-2d")).stderr

    # This rotation is abandoned, as if another lake had taken over with the old key.
    assert key("rotate").returncode == 0
    abandoned = key("export").stdout
    key_file.write_text(retired)
    dev.bring_back("lake")
    run_and_stop()
    assert "does not verify this lake's checkpoint" in key("import", input=abandoned).stderr

    assert key("rotate").returncode == 0
    current = key("export").stdout
    dev.bring_back("lake")
    run_and_stop()
    key_file.write_text(retired)
    assert "does not verify this lake's checkpoint" in dev.writ("lake", "--config", dev.dir / "lake.toml", check=False).stderr

    assert key("import", input=current).returncode == 0, "control"
    dev.bring_back("lake")
    assert verify(dev, dev.dir / "lake")["intact"]
