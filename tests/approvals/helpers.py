"""Helpers for the tests of impact reports, temporary access and templates."""

import datetime
import json
import re
import time

from testkit.dev import until


def now():
    return datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def writ_json(dev, *args, token, check=True):
    return json.loads(dev.writ(*args, "--json", token=token, check=check).stdout)


def show(dev, request, who="DBA1"):
    return writ_json(dev, "approvals", "show", request, token=who)


def approve(dev, request, who="DBA1"):
    dev.writ("approvals", "approve", request, token=who)


def wait_for_edge(dev):
    """Waits until the edge has the newest configuration."""
    until("the edge to be up to date", lambda: {it["state"] for it in writ_json(dev, "edges", "list", token="ADMIN")} == {"up to date"})


def observe(dev, service, length):
    """Puts a service into observe mode."""
    request = writ_json(dev, "policy", "observe", f"service:{service}", "--for", length, "--reason", "a test", token="ADMIN",
                        check=not dev.two_administrators)
    assert request["status"] == ("pending" if dev.two_administrators else "active")
    if dev.two_administrators:
        dev.approve_as_second_administrator(request["id"])
    wait_for_edge(dev)


def deny(dev, held):
    dev.writ("approvals", "deny", held.id, "--reason", "only a test", token="DBA1")
    assert "57014" in held.end()[1]


def refusal(dev, *args, token):
    """Returns the message of a command that must fail."""
    done = dev.writ(*args, token=token, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr + done.stdout


def create(dev, table, *statements):
    """Runs DDL on the database, and waits until the edge knows `table`."""
    dev.direct(*statements)
    until("the edge to see the table", lambda: dev.psql("DEVELOPER", f"SELECT count(*) FROM {table}", check=False).returncode == 0, 60, 0.2)


def script_command(dev, statements, *options, database="shop"):
    """Returns the arguments with which `writ` requests these statements as a script."""
    path = dev.work / f"script-{time.monotonic_ns()}.sql"
    path.write_text("-- a change\n" + ";\n".join(statements) + ";\n", encoding="utf-8")
    return "approvals", "request", "--file", path, "--database", database, *options


def approved_script(dev, statements, *options, database="shop", approvers=("DBA1",)):
    """Has the developer's script approved, and returns the id of its request."""
    request = writ_json(dev, *script_command(dev, statements, *options, database=database), token="DEVELOPER")["id"]
    for approver in approvers:
        approve(dev, request, approver)
    return request


def run_script(dev, request, who="DEVELOPER"):
    """Starts a script, and returns the command's JSON."""
    done = dev.writ("approvals", "run", request, "--json", token=who, check=False)
    assert done.stdout, done.stderr
    result = json.loads(done.stdout)
    assert (done.returncode == 0) == (result["status"] == "succeeded"), done
    return result


class Deployment:
    """A `writ migrate` process. `id` identifies its request, which an administrator approves unless `approver` is None."""

    def __init__(self, dev, *command, options=(), approver="ADMIN", database="shop", **variables):
        name = f"migrate-{time.monotonic_ns()}"
        self.log = dev.work / f"{name}.log"
        self.process = dev.spawn(name, dev.binary, "migrate", database, "--reason", "release 7", *options, "--", *command,
                                 **{"WRIT_TOKEN": dev.env["WRIT_TOKEN_DEVELOPER"], **variables})
        self.id = self.request(0)
        if approver:
            approve(dev, self.id, approver)

    def output(self):
        return self.log.read_text(encoding="utf-8")

    def requests(self):
        return re.findall(r"writ: (apr-\w+) waits for", self.output())

    def request(self, number):
        """Waits until the command has printed its own request (0) or that of a held statement, and returns the id."""
        until("the request", lambda: len(self.requests()) > number or self.process.poll() is not None, 60)
        assert len(self.requests()) > number, self.output()
        return self.requests()[number]

    def end(self, status=0, requests=1):
        """Waits for the command to exit, and returns its output."""
        until("the deployment to end", lambda: self.process.poll() is not None or len(self.requests()) > requests, 600, 0.1)
        assert (self.process.poll(), len(self.requests())) == (status, requests), self.output()[-4000:]
        return self.output()


def psql(*statements):
    """Returns the command line that runs these statements in one session."""
    return "psql", "-XAtv", "ON_ERROR_STOP=1", *(f"-c{it}" for it in statements)


def deployment_url(dev, *options):
    """Starts a deployment whose command only waits. Returns it with the URL that the command got."""
    run = Deployment(dev, "sh", "-c", 'echo "url $DATABASE_URL ${WRIT_TOKEN:-without a token}"; exec sleep 900', options=options)
    return run, until("the command", lambda: re.search(r"url (\S+) without a token", run.output()), 60)[1]
