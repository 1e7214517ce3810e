"""Static checks of the artifacts, and of the workflow that publishes them."""

import json
import re
import tarfile

import pytest

from testkit import tools
from testkit.paths import ROOT

from .kubernetes import programs
from .sandbox import run

pytestmark = pytest.mark.timeout(900)


def test_every_artifact_has_a_checksum(artifacts):
    checked = run("sha256sum", "--check", "SHA256SUMS", cwd=artifacts).stdout
    assert all(f"{ending}: OK" in checked for ending in (".tar.gz", ".deb", ".oci.tar", ".docker.tar", ".tgz", ".cdx.json")), checked
    with tarfile.open(next(artifacts.glob("*.oci.tar"))) as image:
        assert json.load(image.extractfile("index.json"))["manifests"][0]["mediaType"] == "application/vnd.oci.image.manifest.v1+json"


def test_the_tarball_runs(artifacts, tmp_path):
    run("tar", "--extract", "--strip-components=1", "--file", next(artifacts.glob("*.tar.gz")), cwd=tmp_path)
    assert "Set up Writ on this machine" in run(tmp_path / "bin/writ", "--help").stdout
    assert (tmp_path / "share/man/man1/writ-databases-add.1").exists()


def test_the_binary_has_no_switch_of_a_test_build(artifacts, tmp_path):
    run("tar", "--extract", "--strip-components=1", "--file", next(artifacts.glob("*.tar.gz")), cwd=tmp_path)
    binary = tmp_path / "bin/writ"
    assert b"writ-test-build:" not in binary.read_bytes()

    # `build_with_feature` checks that each test build has this mark.
    with open(binary, "ab") as file:
        file.write(b"writ-test-build:test-pass-through")
    refused = run(ROOT / "deploy/dist", "--binary", binary, "--out", tmp_path / "refused", "chart", check=False)
    assert "planted fault" in refused.stderr and not (tmp_path / "refused").exists()


def test_the_chart_has_the_version_of_the_binary(artifacts, writ_binary):
    version = run(writ_binary, "--version").stdout.split()[1]
    chart = run(programs() / "helm", "show", "chart", artifacts / f"writ-chart-{version}.tgz").stdout.splitlines()
    assert {f"version: {version}", f"appVersion: {version}"} <= set(chart)


def test_the_sbom_is_valid_and_lists_only_what_is_linked(artifacts):
    tools.importable("cyclonedx", "cyclonedx-python-lib[json-validation]")
    from cyclonedx.schema import SchemaVersion
    from cyclonedx.validation.json import JsonStrictValidator
    text = next(artifacts.glob("*.cdx.json")).read_text()
    assert JsonStrictValidator(SchemaVersion.V1_6).validate_str(text) is None
    names = {component["name"] for component in json.loads(text)["components"]}
    assert {"rocksdb", "datafusion", "openraft", "rustls"} <= names and not {"proptest", "serde_derive"} & names


def test_lintian_reports_no_error(artifacts):
    tools.debian("lintian")
    run("lintian", "--allow-root", "--fail-on", "error", next(artifacts.glob("*.deb")))


def test_the_workflow_is_valid():
    # Without arguments, actionlint looks for a Git repository, and the rotation's copy is not one.
    run(tools.conda("actionlint", "actionlint") / "actionlint", *(ROOT / ".github/workflows").iterdir(), cwd=ROOT)


def test_the_workflows_pin_each_action_to_a_commit():
    texts = [path.read_text(encoding="utf-8") for path in (ROOT / ".github/workflows").iterdir()]
    actions = [action for text in texts for action in re.findall(r"uses: (?!\./)(\S+)", text)]
    assert actions and [it for it in actions if not re.search("@[0-9a-f]{40}$", it)] == []
