"""Opens a pack's documents with the programs that auditors use, and compares their numbers with the pack's results."""
import contextlib
import json
import pathlib
import subprocess
import tempfile
import warnings

import jsonschema
import openpyxl
import oscal

from testkit import tools
from testkit.paths import ROOT

SCHEMA = ROOT / "core/evidence/tests/packs/fedramp-sdr.schema.json"
KINDS = {"catalog": "catalogs", "component-definition": "component-definitions", "assessment-plan": "assessment-plans",
         "assessment-results": "assessment-results"}


def run(*command, directory=None):
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def validate_oscal(pack):
    trestle = pathlib.Path(tools.python_of("evidence")).with_name("trestle")
    files = sorted((pack / "oscal").iterdir())
    # `oscal` keeps files of its own where one is.
    with tempfile.TemporaryDirectory() as place, contextlib.chdir(place):
        run(trestle, "init", directory=place)
        for file in files:
            run(trestle, "import", "-f", file, "-o", "it", directory=place)
            run(trestle, "validate", "-f", f"{KINDS[file.stem]}/it/{file.name}", directory=place)
            document = oscal.OSCAL.load(str(file))
            assert document.is_valid, (file, document.validation_errors)
    return len(files)


def validate_indicators(pack):
    """Within the least that a provider's record has."""
    indicators = json.loads((pack / "fedramp/key-security-indicators.json").read_text())
    record = {"certificationPackageOverviewUri": "https://trust.example/", "fedRampRequirements": [], **indicators}
    checker = jsonschema.Draft202012Validator.FORMAT_CHECKER
    validator = jsonschema.Draft202012Validator(json.loads(SCHEMA.read_text()), format_checker=checker)
    errors = [error.message for error in validator.iter_errors(record)]
    assert not errors, errors
    record["keySecurityIndicators"][0]["ksiEvidence"][0]["evidenceLocation"] = "a/path"
    assert not validator.is_valid(record), "the control: formats are checked"


def compare_reports(pack):
    """The same numbers stand in the workbook and on the pages."""
    tests = json.loads((pack / "results.json").read_text())["tests"]
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        book = openpyxl.load_workbook(pack / "report.xlsx")
    rows = {row[0]: row[4:6] for row in book["tests"].iter_rows(min_row=2, values_only=True)}
    assert rows == {test["id"]: (test["cases"], len(test["items"])) for test in tests}, rows
    assert all(cell.data_type != "f" for sheet in book for row in sheet.iter_rows() for cell in row), "a text became a formula"
    run("qpdf", "--check", pack / "report.pdf")
    text = " ".join(run("pdftotext", "-layout", pack / "report.pdf", "-").split())
    for row in book["report"].iter_rows(min_row=3, max_row=7, values_only=True):
        assert f"{row[0] or ''} {row[1]}" in text, f"{row} is not in {text[:2000]}"
    for test in tests:
        assert f"{test['title'].split()[0]}" in text and f"{test['cases']:,}" in text, test
