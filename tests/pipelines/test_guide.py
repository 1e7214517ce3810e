"""Runs docs/guides/pipelines.md against `writ dev`, by the rules of the README's test, and the story of `writ dev --demo`."""

import json
import re

import pytest

from docs.test_readme_tour import RUNNABLE, Command, Terminal, commands_in
from testkit.dev import until
from testkit.paths import ROOT

from .programs import QUIET, install_programs, write_files

pytestmark = pytest.mark.timeout(900)

GUIDE = (ROOT / "docs/guides/pipelines.md").read_text(encoding="utf-8")
FILE = re.compile(r"```\w+\n(?:#|--) (\S+)\n(.*?)```", re.S)
# These only read. They are repeated until the edge or the lake has caught up.
READS = re.compile("psql |writ (lineage|audit) ")


def test_the_guide_works_as_written(new_dev):
    terminal = Terminal(new_dev().start())
    terminal.env |= {**QUIET, "PATH": f"{install_programs()}:{terminal.env['PATH']}", "MLFLOW_TRACKING_URI": "sqlite:///mlflow.db"}
    write_files(terminal.cwd, dict(FILE.findall(GUIDE)))

    commands = commands_in(FILE.sub("", GUIDE))
    assert len(commands) > 10 and all(RUNNABLE.match(command.line) for command in commands), commands
    for command in [Command("set -a; . .writ/dev.env; set +a", []), *commands]:
        if READS.match(command.line):
            terminal.read_lake(command)
            continue
        problem = terminal.finish(command, *terminal.start(command.line))
        assert not problem, problem
    assert not terminal.dev.pending()


def test_the_nightly_job_of_the_demo_cannot_publish_personal_data(new_dev):
    dev = new_dev().start("--demo")
    runs = "SELECT status FROM runs WHERE job = 'nightly-churn' AND ended_at IS NOT NULL"
    assert until("the job", lambda: dev.lake(runs), 120, interval=0.5)[-1] == {"status": "failed"}

    assert "ml.public_scores.reference" in json.dumps(dev.pending())
    assert dev.direct("SELECT count(*) FROM ml.public_scores") == "0"
    read = lambda who: dev.psql(who, "SELECT reference FROM ml.scores WHERE customer_id = 1", check=False).stdout.strip()
    assert until("the analyst's read", lambda: read("ANALYST")) == "***-**-****" != read("ADMIN")
