"""This version opens the log, backup, spool, lake and evidence pack of every release (C1)."""

import json
import shutil
import time

import pytest

from testkit import tools
from testkit.dev import until
from testkit.paths import ROOT

from .freeze import RELEASES, has_statement


@pytest.fixture(params=sorted(RELEASES.iterdir()), ids=lambda path: path.name.removesuffix(".tar.xz"))
def dev(request, new_dev):
    """A stopped instance with a release's data. Its clock shows the time of the release, so no certificate has expired."""
    dev = new_dev()
    dev.run(["tar", "--extract", "--no-same-owner", "--file", request.param, "--directory", dev.work])
    dev.facts = json.loads((dev.work / "facts.json").read_text(encoding="utf-8"))
    dev.env |= tools.shifted_clock(f"{dev.facts['time'] + 60 - int(time.time()):+}")
    yield dev
    dev.stop(check=False)


def assert_has_the_configuration(dev):
    assert "service:frozen" in dev.writ("identities", "list", token="ADMIN").stdout
    assert "user:dbora" in dev.writ("approvals", "show", dev.facts["request"], token="DBA1").stdout
    until("the rule", lambda: "frozen-rule" in dev.psql("DEVELOPER", "TABLE products", check=False).stderr)
    assert dev.psql("DEVELOPER", "SELECT status FROM orders WHERE id = 1").startswith("***")


def test_the_log_the_spool_and_the_lake_open_and_continue(dev):
    dev.start("--separate")
    assert_has_the_configuration(dev)

    dev.psql("DEVELOPER", "SELECT 'after the upgrade'")
    for text in "in the lake", "in the spool", "after the upgrade":
        until(f"the statement {text}", lambda: has_statement(dev, text))
    assert not dev.lake("SELECT * FROM gaps WHERE kind <> 'source_started'")
    assert "user:ada" in dev.writ("audit", "disclosed", "--value", dev.facts["address"], token="AUDITOR").stdout
    dev.writ("audit", "verify")


def test_the_backup_is_restored(dev):
    dev.start("--separate")
    dev.kill("CONTROL_PLANE")
    shutil.rmtree(dev.dir / "control-plane")

    dev.writ("cluster", "restore", dev.work / "backup", "--config", dev.dir / "control-plane.toml", input=dev.facts["recovery_key"])
    dev.bring_back("control-plane")
    assert_has_the_configuration(dev)


def test_the_evidence_pack_verifies(dev):
    pack = dev.work / "pack"
    verifiers = [dev.binary, "evidence", "verify", pack], ["python3", ROOT / "deploy/verify-evidence.py", pack]
    for verifier in verifiers:
        dev.run(verifier)

    with open(pack / "results.json", "a", encoding="utf-8") as results:
        results.write(" ")
    for verifier in verifiers:
        assert dev.run(verifier, check=False).returncode != 0, "control"
