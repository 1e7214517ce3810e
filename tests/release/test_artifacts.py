"""Static checks of the artifacts, and of the workflow that publishes them."""

import json
import tarfile

import pytest

from testkit import tools
from testkit.paths import ROOT

from .sandbox import run

pytestmark = pytest.mark.timeout(900)


def test_every_artifact_has_a_checksum(artifacts):
    checked = run("sha256sum", "--check", "SHA256SUMS", cwd=artifacts).stdout
    assert all(f"{ending}: OK" in checked for ending in (".tar.gz", ".deb", ".oci.tar", ".docker.tar", ".cdx.json")), checked
    with tarfile.open(next(artifacts.glob("*.oci.tar"))) as image:
        assert json.load(image.extractfile("index.json"))["manifests"][0]["mediaType"] == "application/vnd.oci.image.manifest.v1+json"


def test_the_tarball_runs(artifacts, tmp_path):
    run("tar", "--extract", "--strip-components=1", "--file", next(artifacts.glob("*.tar.gz")), cwd=tmp_path)
    assert "Set up Writ on this machine" in run(tmp_path / "bin/writ", "--help").stdout
    assert (tmp_path / "share/man/man1/writ-databases-add.1").exists()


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
