"""Simulated machines without systemd. Each has its own WRIT_ROOT, home directory and loopback address."""

import json
import os
import re
import socket
import subprocess
import tomllib
import urllib.parse

import pytest

from testkit.dev import RULE_IS_ON
from testkit.ports import reserve_ports


class LocalMachine:
    def __init__(self, site, name):
        self.site, self.host, self.home = site, site.address(name), site.directory / name
        self.home.mkdir()
        self.env = {key: value for key, value in os.environ.items() if not key.startswith(("WRIT_", "PG", "XDG_"))}
        self.env.update(PATH=f"{os.path.dirname(site.dev.binary)}:{os.environ['PATH']}", HOME=str(self.home), WRIT_ROOT=str(self.home / "root"))
        self.env["WRIT_LAKE_QUERY_NICE"] = "0"
        self.services = {}

    def write(self, name, text):
        (self.home / name).write_text(self.site.localized(text), encoding="utf-8")

    def files(self):
        return sorted(str(path.relative_to(self.home)) for path in self.home.rglob("*"))

    def run(self, line, input=""):
        """Runs a command, and starts the services that it says to start."""
        done = subprocess.run(self.site.localized(line), shell=True, cwd=self.home, env=self.env, input=input, capture_output=True, text=True, timeout=90)
        for command in [] if "--no-start" in line else re.findall(r"To start the \S+, run: (.*)", done.stderr):
            self.start(command.split())
        return done

    def output(self, line, input=""):
        done = self.run(line, input)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def start(self, command):
        """Starts a service, and waits for its notification as systemd does."""
        path = self.home / "notify"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications, open(self.log_path(command[1]), "a", encoding="utf-8") as file:
            notifications.bind(str(path))
            notifications.settimeout(60)
            self.services[command[1]] = subprocess.Popen(command, env={**self.env, "NOTIFY_SOCKET": str(path)}, stdout=file, stderr=file)
            assert notifications.recv(64) == b"READY=1\n"
        path.unlink()

    def stop(self, service):
        self.services[service].terminate()
        self.services[service].wait()

    def restart(self, service):
        self.stop(service)
        self.start(self.services[service].args)

    def log_path(self, service):
        return self.site.dev.work / f"{self.host}-{service}.log"

    def set_options(self, service, options):
        """Changes options in a service's configuration file."""
        path = self.home / f"root/etc/writ/{service}.toml"
        self.write(path, "".join(f"{name} = {json.dumps(value)}\n" for name, value in (tomllib.loads(path.read_text()) | options).items()))


class Site:
    """Creates machines on demand. Their database is the sample shop of `dev`."""

    def __init__(self, dev):
        self.dev, self.machines, self.numbers, self.block = dev, {}, {}, reserve_ports()
        self.directory = dev.work / str(self.block)
        self.directory.mkdir()
        self.database = urllib.parse.urlsplit(dev.env["WRIT_DIRECT_URL"])
        self.password = urllib.parse.unquote(self.database.password)

    def address(self, name):
        return f"127.{self.block // 256}.{self.block % 256}.{self.numbers.setdefault(name, len(self.numbers) + 1)}"

    def localized(self, text):
        """Replaces the guide's host names, and its database's address."""
        text = text.replace("db.example.org", "127.0.0.1").replace("port: 5432", f"port: {self.database.port}").replace("tls: verify-full", "tls: disable")
        return re.sub(r"(\w+)\.example\.org", lambda host: self.address(host[1]), text)

    def add_second_administrator(self, first):
        """Turns the two-administrator rule on. The first administrator is logged in on the machine `first`."""
        first.output("writ identities add user:second --group admins")
        self("second").output("writ login --invitation", input=first.output("writ identities invite user:second"))
        self.confirm_key("second")
        assert RULE_IS_ON.match(first.output("writ cluster two-administrators"))

    def login_key(self, name):
        """Returns the user who is logged in on the machine `name`, and the fingerprint of the key."""
        user = json.loads(self(name).output("writ whoami --json"))
        return user["principal"], user["key_fingerprint"]

    def confirm_key(self, name):
        """Confirms that key on a control plane machine."""
        server = next(it for it in self.machines.values() if "control-plane" in it.services)
        server.output("writ identities confirm {} --fingerprint {} --local".format(*self.login_key(name)))

    def __call__(self, name):
        if name not in self.machines:
            self.machines[name] = LocalMachine(self, name)
        return self.machines[name]


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start("--separate")


@pytest.fixture
def site(dev):
    site = Site(dev)
    yield site
    for process in (process for machine in site.machines.values() for process in machine.services.values()):
        process.kill()
        process.wait()
