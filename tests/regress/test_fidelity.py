"""Runs PostgreSQL's regression tests through the statement analysis, and compares each result with the server's own view.

The comparison is a Rust test; this module provides its input. WRIT_FIDELITY_FILES="int4 text" runs only those files, and
WRIT_FIDELITY_REPORT sets the path of the full report. See docs/internals/fidelity.md.
"""

import os
import pathlib
import shutil
import subprocess
import tempfile

import pytest

from testkit import tools
from testkit.paths import ROOT

pytestmark = pytest.mark.timeout(7200)


@pytest.fixture
def readable_sources():
    """A copy of the regression tests that the server, which runs as another user, can read."""
    with tempfile.TemporaryDirectory(prefix="writ-fidelity-") as work:
        copy = shutil.copytree(tools.postgres_tests(), os.path.join(work, "regress"))
        tools.run("chmod", "-R", "a+rX", work)
        yield copy


def test_fidelity_of_statement_facts_to_postgresql_query_trees(readable_sources):
    cache = os.environ.get("WRIT_FIDELITY_SOURCES", pathlib.Path.home() / ".cache/writ-fidelity")
    env = {"WRIT_FIDELITY_REPORT": os.path.join(cache, "report"), **os.environ, "WRIT_FIDELITY_REGRESS": readable_sources}
    env.pop("WRIT_TEST_JUNIT", None)
    print(f"the full report is in {env['WRIT_FIDELITY_REPORT']}")
    # Unlike `cargo test`, this fails if no test has the name.
    test = "test(slow_facts_match_postgres_query_trees_for_its_regression_suite)"
    subprocess.run(["tests/unit", "--ignore-default-filter", "--no-capture", "-E", test], cwd=ROOT, env=env, check=True)
