"""Verification of packs in the previous format, whose reports `writ` cannot re-create."""
import json
import os
import subprocess
import tarfile

from testkit.paths import ROOT


def test_a_format_1_pack_passes_only_with_records_only(tmp_path):
    with tarfile.open(ROOT / "core/evidence/tests/packs/format-1.tar.gz") as archive:
        archive.extractall(tmp_path)

    def verify(*options):
        command = [os.environ["WRIT_BINARY"], "--json", "evidence", "verify", tmp_path, *options]
        done = subprocess.run(command, capture_output=True, text=True)
        return done.returncode, json.loads(done.stdout)

    code, result = verify()
    assert code == 1 and not result["intact"] and "earlier format" in result["findings"][0], result
    code, result = verify("--records-only")
    assert code == 0 and "report.html" in result["unverified_files"], result
