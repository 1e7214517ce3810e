"""The behavior that tests/conftest.py adds to pytest."""

import os
import subprocess
import sys

from testkit.paths import ROOT

MODULE = """
import pytest
from testkit import tools

@pytest.fixture(scope="module")
def instance():
    return []

def test_damages_its_instance(instance):
    instance.append("damage")
    assert False

def test_gets_a_new_instance(instance):
    instance.append("work")
    assert instance == ["work"]

def test_shares_it(instance):
    assert instance == ["work"]

def test_lacks_a_tool():
    raise tools.MissingTool("needs a hammer")
"""


def test_a_failure_gives_the_next_test_a_new_instance_and_a_missing_tool_is_named(tmp_path):
    (tmp_path / "test_sample.py").write_text(MODULE, encoding="utf-8")
    env = {**os.environ, "PYTHONPATH": str(ROOT / "tests"), "WRIT_TEST_RUN_DIRECTORY": str(tmp_path)}

    done = subprocess.run([sys.executable, "-m", "pytest", "-p", "conftest", "-qrs"], cwd=tmp_path, env=env, capture_output=True, text=True)
    assert done.stdout.startswith("F..s") and "needs a hammer" in done.stdout, done
