"""Users and machines that each have their own saved login."""

import itertools
import json
import pathlib
import re
import subprocess

import psycopg2

from testkit import browser
from testkit.dev import until

numbers = itertools.count(1)


class Machine:
    """A machine with its own configuration directory, on which `writ` runs."""

    def __init__(self, dev, **variables):
        self.dev, self.name = dev, f"machine-{next(numbers)}"
        self.config = dev.work / self.name
        self.env = {"XDG_CONFIG_HOME": str(self.config), "BROWSER": "true", **variables}

    def writ(self, *args, check=True):
        return self.dev.writ(*args, check=check, env=self.env)

    def query(self, sql):
        return self.writ("connect", "shop", "--", "-XAt", "-c", sql).stdout.strip()

    def expire_token(self):
        """Makes the next command renew the saved token."""
        [path] = [path for path in self.config.rglob("*") if path.is_file() and "refresh_token" in path.read_text()]
        path.write_text(re.sub(r"eyJ[\w-]+\.[\w-]+\.[\w-]+", "expired", path.read_text()))

    def start(self, *args, until_output):
        """Starts `writ`. Returns the process, its log file, and the first match of `until_output` in that file."""
        name = f"{self.name}-{next(numbers)}"
        process, log = self.dev.spawn(name, self.dev.binary, *args, **self.env), self.dev.work / f"{name}.log"
        return process, log, until(f"the output of {args}", lambda: re.search(until_output, log.read_text()))


class Employee(Machine):
    """A new account at the provider, and that person's machine."""

    def __init__(self, dev, groups=("Engineering",)):
        super().__init__(dev)
        self.subject, self.email = f"s-{self.name}", f"{self.name}@example.com"
        self.id = f"user:{self.email}"
        self.set_account({"name": self.name, "email": self.email, "groups": list(groups)})

    def set_account(self, account):
        """Replaces the account at the provider. `None` deletes it."""
        path = pathlib.Path(self.dev.dir / "oidc/users.json")
        users = {subject: user for subject, user in {**json.loads(path.read_text()), self.subject: account}.items() if user}
        path.with_suffix(".new").write_text(json.dumps(users))
        path.with_suffix(".new").replace(path)

    def start_login(self, *options):
        """Runs `writ login`. Returns the process, its log file and the URL to open."""
        process, log, url = self.start("login", *options, until_output=r"(http://\S+)\n")
        return process, log, url[1]

    def log_in(self, mfa=False, check=True):
        process, log, url = self.start_login()
        browser.visit(browser.authenticate(url, self.subject, mfa))
        done = subprocess.CompletedProcess(process.args, process.wait(30), log.read_text())
        assert not check or done.returncode == 0, done.stdout
        return done

    def listen(self, *options):
        """Runs `writ connect --listen`. Returns the process and psycopg2's connection arguments."""
        process, _, settings = self.start("connect", "shop", "--listen", "0", "--json", *options, until_output=r"(?s)\{.*\}")
        return process, json.loads(settings[0])


def logged_in(dev, *provider_groups):
    """Returns a new employee who has logged in."""
    user = Employee(dev, provider_groups)
    user.log_in()
    return user


def events(dev, kind):
    """Returns the text of the event log's entries of one kind."""
    lines = dev.writ("cluster", "events", "--json", token="ADMIN").stdout.splitlines()
    return [line for line in lines if f'"{kind}"' in line]


def second_administrator_approves(dev, *args):
    """Requests a change as Ada, and approves it as an administrator who logs in with single sign-on."""
    other = logged_in(dev, "Platform")
    request = dev.requested(*args)
    assert "their own change" in dev.writ("approvals", "approve", request, token="ADMIN", check=False).stderr
    other.writ("approvals", "approve", request)


def connect(settings, **changes):
    connection = psycopg2.connect(**{**settings, **changes})
    connection.autocommit = True
    return connection


def one(connection, sql="SELECT count(*) FROM orders"):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


def is_closed(connection):
    try:
        return one(connection) != 2000
    except psycopg2.Error:
        return bool(connection.closed)
