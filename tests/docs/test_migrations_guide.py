"""Runs the commands of docs/guides/migrations.md against `writ dev`, by the rules of the README's test."""

import re

import pytest

from docs.test_readme_tour import REQUEST_ID, RUNNABLE, Command, Terminal, commands_in
from testkit.dev import until
from testkit.paths import ROOT

pytestmark = pytest.mark.timeout(600)

GUIDE = (ROOT / "docs/guides/migrations.md").read_text(encoding="utf-8")
SETUP = Command("set -a; . .writ/dev.env; set +a", [])
CHECK_POLICY = Command("WRIT_TOKEN=$WRIT_TOKEN_ADMIN writ policy check guide-policies", [])


def test_the_migrations_guide_works_as_written(new_dev):
    commands = commands_in(GUIDE)
    assert all(RUNNABLE.match(command.line) for command in commands), commands
    terminal = Terminal(new_dev().start())
    (terminal.cwd / "guide-policies").mkdir()
    (terminal.cwd / "guide-policies/guide.cedar").write_text(re.search(r"```cedar\n(.*?)```", GUIDE, re.S)[1])
    waiting, request, deployed = None, "apr-none", 0
    for command in [SETUP, *commands, CHECK_POLICY]:
        process, log = terminal.start(re.sub(REQUEST_ID, request, command.line))
        if "writ migrate " in command.line:
            until("the request", lambda: process.poll() is not None or "waits for approval" in log.read_text(), 60)
            assert process.poll() is None, log.read_text()
            # The reader opens a second terminal here.
            waiting, request = (command, process, log), re.search(REQUEST_ID, log.read_text())[0]
            continue
        problem = terminal.finish(command, process, log)
        if not problem and "approvals approve " in command.line:
            problem, waiting, deployed = terminal.finish(*waiting), None, deployed + 1
        assert not problem, problem
    assert (deployed, waiting) == (2, None)
