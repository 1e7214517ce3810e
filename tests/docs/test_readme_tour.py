"""Runs the shell commands in README.md and docs/more-to-try.md against `writ dev`, and compares their output with what the README shows.

A command is a line that starts with `$ ` in a code block, followed by its output. In a shell block without prompts every
line is a command. Each output line in the README must appear in the real output; IDs, times and counts of records may
differ. A command must succeed unless the README shows an error.
"""

import dataclasses
import os
import re
import shlex
import subprocess
import textwrap

import pytest

from testkit import browser, tools
from testkit.dev import RULE_IS_ON, until
from testkit.paths import README, REGIONS_SCRIPT, ROOT
from testkit.ports import reserve_ports

# After a region is cut off, the three remaining nodes must answer each other within an election timeout.
pytestmark = [pytest.mark.alone, pytest.mark.timeout(600)]

# The fixture replaces the first, and the second would run this test again.
NOT_RUN = re.compile(r"deploy/(quickstart|test)\b[^;&|]*")
# The test fails on any other command, so that a new one is neither skipped nor run unreviewed.
RUNNABLE = re.compile(r"(\w+=\S* +)*(psql|writ|deploy/regions|set|export|source|\.) ")
SHELL_LANGUAGES = {"sh", "bash", "shell", "console"}
BLOCK = re.compile(r"^ *```(?P<language>\w*)[^\n]*\n(?P<fenced>(?s:.*?))^ *```|(?<=\n\n)(?P<indented>(?: {4}.*\n|\n(?= {4}))+)", re.M)
# The README gives the commands that set up the second terminal in running text.
INLINE_SETUP = re.compile(r"`((?:export|set -a;) [^`\n]+)`")
REQUEST_ID = r"apr-[0-9a-z….]+"
# Parts of the output that differ from run to run. Each matches any other text of the same form.
VARIABLE = [
    REQUEST_ID,
    r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    r"\d{4}-\d\d-\d\d[ T][\d:.]+",
    r"epoch=\d+",
    r"\d+ (?:min(?: \d+ s)?|s)\b",
    r"\d+ (?:records?|files?|checkpoints?)\b",
]
# Records reach the lake asynchronously, so these read-only commands are repeated until they show the expected output.
READS_THE_LAKE = re.compile(r"service=lake|writ (audit|lineage) ")
COMMAND_SECONDS_MAX = 240


@dataclasses.dataclass
class Command:
    line: str
    output: list


def commands_in(markdown):
    commands = [Command(line, []) for line in INLINE_SETUP.findall(markdown)]
    for block in BLOCK.finditer(markdown):
        text = textwrap.dedent(block["fenced"] or block["indented"] or "").replace("\\\n", " ")
        lines = [line for line in text.splitlines() if line.strip()]
        if any(line.startswith("$ ") for line in lines):
            for line in lines:
                if line.startswith("$ "):
                    commands.append(Command(line[2:], []))
                elif not line.startswith("# "):
                    commands[-1].output.append(line)
        elif block["language"] in SHELL_LANGUAGES or any(RUNNABLE.match(line) or NOT_RUN.match(line) for line in lines):
            commands += [Command(line, []) for line in lines if not line.startswith("#")]
    return commands


def missing_lines(expected, output):
    """Returns the expected lines that the output lacks. Spacing and the rules of tables are ignored."""
    actual = [" ".join(line.split()) for line in output.splitlines()]

    def appears(line):
        pattern = ""
        for index, part in enumerate(re.split(f"({'|'.join(VARIABLE)}|…)", " ".join(line.split()))):
            pattern += next((form for form in VARIABLE if re.fullmatch(form, part)), ".*") if index % 2 else re.escape(part)
        return any(re.fullmatch(pattern, candidate) for candidate in actual)

    return [line for line in expected if line.strip("-+ ") and not appears(line)]


class Terminal:
    """Runs commands in a stand-in for the repository root, and keeps exported variables from one command to the next."""

    def __init__(self, dev):
        self.dev, self.cwd, self.count = dev, dev.work, 0
        (self.cwd / ".writ").symlink_to(dev.dir)
        self.regions = self.cwd / "deploy/regions"
        self.regions.parent.mkdir()
        self.regions.write_text(f'#!/bin/sh\nexec {shlex.quote(str(REGIONS_SCRIPT))} --port-base {reserve_ports()} "$@"\n')
        self.regions.chmod(0o755)
        self.env = {**dev.env, "PATH": f"{os.path.dirname(dev.binary)}:{dev.env['PATH']}", "WRIT_BINARY": dev.binary,
                    "WRIT_REGIONS_DIR": str(self.cwd / ".writ-regions"), "XDG_CONFIG_HOME": str(self.cwd / "config"),
                    "BROWSER": browser.__file__}

    def start(self, line):
        self.count += 1
        log, saved = self.cwd / f"command-{self.count}.out", self.cwd / f"command-{self.count}.env"
        with open(log, "w", encoding="utf-8") as file:
            process = subprocess.Popen(["bash", "-c", f"{line}\nstatus=$?; env -0 >{saved}; exit $status"], cwd=self.cwd, env=self.env,
                                       stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        return process, log

    def finish(self, command, process, log):
        """Waits for a command, and returns how it differs from the README, or None."""
        status, output = process.wait(COMMAND_SECONDS_MAX), log.read_text()
        self.env = dict(pair.split("=", 1) for pair in log.with_suffix(".env").read_text().split("\0") if pair)
        missing = missing_lines(command.output, output)
        shows_error = any(re.match("ERROR|FATAL|error", line) for line in command.output)
        if missing or (status != 0 and not shows_error):
            return f"$ {command.line}\nexited with {status} and printed:\n{output}\nmissing lines: {missing}"
        return None

    def add_second_administrator_to_regions(self):
        writ = "WRIT_TOKEN=$WRIT_TOKEN_ADMIN deploy/regions in east writ"
        command = Command(f"{writ} identities groups user:dboris dba admins >/dev/null && {writ} cluster two-administrators", [])
        process, log = self.start(command.line)
        assert not self.finish(command, process, log) and RULE_IS_ON.match(log.read_text()), log.read_text()

    def read_lake(self, command):
        def matches():
            problem = self.finish(command, *self.start(command.line))
            assert not problem, problem
            return True
        until("the output that the README shows", matches, 60, interval=0.2, ignore=AssertionError)


@pytest.fixture
def terminal(new_dev):
    tools.nodejs()
    terminal = Terminal(new_dev().start("--oidc"))
    yield terminal
    subprocess.run([terminal.regions, "stop"], env=terminal.env, capture_output=True, timeout=COMMAND_SECONDS_MAX)


def test_the_readme_tour_works_as_written(terminal):
    text = "\n".join(page.read_text(encoding="utf-8") for page in (README, ROOT / "docs/more-to-try.md"))
    commands = [command for command in commands_in(text) if not NOT_RUN.fullmatch(command.line)]
    unknown = [command.line for command in commands if not RUNNABLE.match(command.line)]
    assert not unknown, "README.md has commands that this test does not know how to run"
    assert sum(bool(command.output) for command in commands) >= 5, f"the tour was not found: {commands}"
    held, request = [], "apr-none"
    for command in commands:
        if READS_THE_LAKE.search(command.line):
            terminal.read_lake(command)
            continue
        process, log = terminal.start(re.sub(REQUEST_ID, request, command.line))
        until(command.line, lambda: process.poll() is not None or "waiting for approval" in log.read_text(), COMMAND_SECONDS_MAX)
        if process.poll() is None:
            # The reader opens a second terminal here.
            request = until("the request", terminal.dev.pending)[0]["id"]
            held.append((command, process, log))
            continue
        problem = terminal.finish(command, process, log)
        assert not problem, problem
        if "writ approvals approve" in command.line:
            held[-1][1].wait(COMMAND_SECONDS_MAX)
        if terminal.dev.two_administrators and command.line.startswith("deploy/regions --detach"):
            terminal.add_second_administrator_to_regions()
    assert held, "the tour has no statement that waits for approval"
    for waiting in held:
        problem = terminal.finish(*waiting)
        assert not problem, problem
