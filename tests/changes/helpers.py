"""Runs `writ changes` and `writ undo` on the sample shop."""

import json
import subprocess

from testkit.dev import until


def changes(dev, *options, who="DEVELOPER"):
    """Returns the changes that a principal sees, the newest first."""
    return json.loads(dev.writ("changes", "list", "shop", "--json", *options, token=who).stdout)


def change(dev, *statements, who="DEVELOPER"):
    """Runs statements in one transaction, and returns the number of that change as text."""
    dev.psql(who, "BEGIN", *statements, "COMMIT")
    return str(changes(dev, who=who)[0]["number"])


def show(dev, *options, who="DEVELOPER"):
    return dev.writ("changes", "show", "shop", *options, token=who).stdout


def rows_of(dev, *tables):
    return [dev.direct(f"SELECT t::text FROM {table} t ORDER BY 1") for table in tables]


def create(dev, table, *statements):
    """Runs DDL on the database, and waits until `table` has its triggers and the developer can read it."""
    dev.direct(*statements)
    until("the triggers", lambda: not dev.direct("SELECT writ.uncovered_tables()"), interval=0.2)
    until("the table", lambda: dev.psql("DEVELOPER", f"SELECT count(*) FROM {table}", check=False).returncode == 0, interval=0.2)


class Undo:
    """A `writ undo` that waits for its approval."""

    def __init__(self, dev, *options, who="DEVELOPER"):
        self.dev = dev
        before = {it["id"] for it in dev.pending()}
        environment = {**dev.env, "WRIT_TOKEN": dev.env[f"WRIT_TOKEN_{who}"]}
        self.process = subprocess.Popen([dev.binary, "undo", "shop", *options], env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

        def find_request():
            assert self.process.poll() is None, self.process.stdout.read()
            return next((it for it in dev.pending() if it["id"] not in before), None)
        self.request = until("the request", find_request, interval=0.1)

    def approve(self):
        self.dev.writ("approvals", "approve", self.request["id"], token="DBA1")
        return self

    def end(self):
        """Returns the command's exit status and its output."""
        output, _ = self.process.communicate(timeout=120)
        return self.process.returncode, output


def undo(dev, *options, who="DEVELOPER"):
    """Requests and approves an undo that must succeed, and returns its output."""
    status, output = Undo(dev, *options, who=who).approve().end()
    assert status == 0, output
    return output


def refused_undo(dev, *options):
    """Requests and approves an undo that must fail, and returns its output."""
    status, output = Undo(dev, *options).approve().end()
    assert status == 1, output
    return output
