"""Runs the files and commands of the installation guide, with only paths, hosts and ports replaced."""

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import urllib.parse

import pytest

from testkit.paths import INSTALL_GUIDE
from testkit.ports import reserve_ports

pytestmark = [pytest.mark.edge, pytest.mark.control, pytest.mark.lake]

# ```toml and ```sh blocks are run; ```bash and ```ini are for root, and for other machines.
BLOCK = re.compile(r"^```(toml|sh)\n(.*?)^```$", re.M | re.S)
JOIN_TOKEN = re.compile(r"writ-join-[0-9a-f]+")
PORTS = ("7400", "7401", "7402", "7403")


class Machine:
    """Follows the guide's instructions inside a temporary directory."""

    def __init__(self, dev):
        self.dev = dev
        self.root = tempfile.mkdtemp(prefix="writ-install-")
        self.running = []
        base = reserve_ports()
        direct = urllib.parse.urlsplit(dev.env["WRIT_DIRECT_URL"])
        self.instead = [
            ("/var/lib/writ", f"{self.root}/var"), ("/etc/writ", f"{self.root}/etc"),
            ("0.0.0.0", "127.0.0.1"), ("writ.example.org", "localhost"),
            # The sample's database has no certificate, and another port.
            ("--host db.example.org", f"--host 127.0.0.1 --port {direct.port} --tls disable"),
            *((port, str(base + n)) for n, port in enumerate(PORTS)),
        ]
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("WRIT_", "PG"))}
        self.env.update(PATH=f"{os.path.dirname(dev.binary)}:{os.environ['PATH']}", HOME=self.root,
                        WRIT_EDGE_CREDENTIALS_DIR=f"{self.root}/etc/credentials")
        os.makedirs(f"{self.root}/etc/credentials")
        secret = f"{self.root}/etc/credentials/shop"
        with open(secret, "w", opener=lambda path, flags: os.open(path, flags, 0o600), encoding="utf-8") as file:
            file.write(urllib.parse.unquote(direct.password))
        self.join_token = ""

    def here(self, text):
        for there, here in self.instead:
            text = text.replace(there, here)
        return text

    def file(self, text):
        """A block that begins with its path."""
        path = self.here(text.split("\n", 1)[0].removeprefix("# "))
        with open(path, "w", encoding="utf-8") as file:
            file.write(self.here(text).replace("TOKEN", self.join_token))

    def command(self, line):
        """One line of a block, as a shell that goes on has it. Services are started as systemd would: ready when they say so."""
        if line.startswith("export "):
            name, _, value = self.here(line.removeprefix("export ")).partition("=")
            self.env[name] = value
            return ""
        service = re.fullmatch(r"systemctl enable --now writ@(\S+)", line)
        if service:
            return self.start(service[1])
        done = subprocess.run(self.here(line), shell=True, env=self.env, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"{line}\n{done.stdout}\n{done.stderr}"
        found = JOIN_TOKEN.search(done.stdout)
        self.join_token = found[0] if found else self.join_token
        return done.stdout

    def start(self, plane):
        """As systemd starts a service of Type=notify: it is up when it says so."""
        log = open(f"{self.root}/{plane}.log", "w", encoding="utf-8")
        told = f"{self.root}/{plane}.notify"
        command = [self.dev.binary, plane, "--config", f"{self.root}/etc/{plane}.toml"]
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as hears:
            hears.bind(told)
            hears.settimeout(30.0)
            process = subprocess.Popen(command, env={**self.env, "NOTIFY_SOCKET": told}, stdout=log, stderr=log)
            self.running.append(process)
            try:
                while b"READY=1" not in hears.recv(4096):
                    pass
            except TimeoutError:
                raise AssertionError(open(log.name, encoding="utf-8").read()) from None
        return ""

    def end(self):
        for process in reversed(self.running):
            process.send_signal(signal.SIGTERM)
            process.wait(30)
        shutil.rmtree(self.root)


def test_the_install_page_works_as_written(dev):
    with open(INSTALL_GUIDE, encoding="utf-8") as file:
        blocks = BLOCK.findall(file.read())
    machine = Machine(dev)
    try:
        said = []
        for kind, text in blocks:
            if kind == "toml":
                machine.file(text)
                continue
            said += [machine.command(line) for line in text.strip().split("\n")]
        there = dev.psql("DIRECT", "SELECT count(*) FROM customers").strip()
        assert there in said[-1].split(), said[-1]
        assert any("edge-1 has reached it" in text for text in said), said
    finally:
        machine.end()
