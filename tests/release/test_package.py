"""The Debian package and the installation guide, exactly as written, on machines that run systemd."""

import contextlib
import json
import re
import subprocess

import pytest

from testkit import install_guide, tools
from testkit.dev import until
from testkit.paths import ROOT, SAMPLE_SHOP

from .sandbox import DebianMachine, run

pytestmark = pytest.mark.timeout(1200)

PASSWORD = "choose-a-password"
SUPERUSER_PASSWORD = "of-the-superuser"
SERVICES = "writ-control-plane writ-lake writ-edge"
# The exposure level of `systemd-analyze security` goes from 0 to 10. A unit without hardening has 9.6.
EXPOSURE_MAX = 2.0


def set_up_database(machine, directory):
    """Loads the sample shop, and returns the certificate of the CA that the server uses."""
    new_key = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*new_key, "-subj", "/CN=Test CA", "-keyout", "ca.key", "-out", "ca.pem", cwd=directory)
    run(*new_key, "-subj", "/CN=db", "-keyout", "db.key", "-out", "db.pem", "-CA", "ca.pem", "-CAkey", "ca.key",
        "-addext", "subjectAltName=DNS:db.example.org", "-addext", "basicConstraints=CA:false", cwd=directory)
    machine.write("/etc/ssl/certs/ssl-cert-snakeoil.pem", (directory / "db.pem").read_text())
    machine.write("/etc/ssl/private/ssl-cert-snakeoil.key", (directory / "db.key").read_text())
    machine.output("pg_conftool set listen_addresses '*' && echo 'hostssl all all all scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf")
    machine.output("systemctl restart postgresql@15-main && sudo -iu postgres createdb shop")
    machine.output("sudo -iu postgres psql -v ON_ERROR_STOP=1 shop", input=SAMPLE_SHOP.read_text() + install_guide.block("sql"))
    machine.output("sudo -iu postgres psql", input=f"ALTER ROLE postgres PASSWORD '{SUPERUSER_PASSWORD}'")
    return (directory / "ca.pem").read_text()


@pytest.fixture
def machines(artifacts, debian_root, network, tmp_path):
    """Returns the machine of a name. At its first use, it is booted and gets the package."""
    tools.debian("systemd-container", "procps")
    with contextlib.ExitStack() as stack:
        ca = set_up_database(stack.enter_context(DebianMachine("db", debian_root, network, tmp_path, has_postgres=True)), tmp_path)
        booted = {}

        def machine(name):
            if name not in booted:
                new = booted[name] = stack.enter_context(DebianMachine(name, debian_root, network, tmp_path))
                new.write("/usr/local/share/ca-certificates/test.crt", ca)
                new.output("update-ca-certificates")
                assert "Writ is installed" in new.install(next(artifacts.glob("*.deb")))
                if name == "laptop":
                    new.output("useradd --create-home dana")
                    new.user = "dana"
            return booted[name]

        yield machine
        for name, each in booted.items():
            print(f"--- {name}\n{each.run('journalctl --no-pager --lines 40 --unit writ-*').stdout}")


def test_install_upgrade_and_remove_on_one_machine(machines, newer_package):
    install_guide.follow("On one machine", machines, PASSWORD, SUPERUSER_PASSWORD)
    server = machines("writ")
    for unit in SERVICES.split():
        assert server.output(f"ps --format user= --pid $(systemctl show --value --property MainPID {unit})") == "writ"
        exposure = re.search(r"exposure level for \S+ ([\d.]+)", server.output(f"systemd-analyze security {unit}"))[1]
        assert float(exposure) <= EXPOSURE_MAX, unit
    # The local edge has the control plane's host name, but a later node may not take it.
    take_name = "WRIT_EDGE_JOIN_TOKEN=$(writ join-token edge --environment prod) WRIT_EDGE_NAME=other WRIT_EDGE_DATA_DIR=/tmp/other"
    take_name += " WRIT_EDGE_LISTEN=127.0.0.1:7501 WRIT_EDGE_METRICS_LISTEN=127.0.0.1:7505 timeout 30 writ edge"
    assert "the control plane's own name" in server.run(take_name).stderr
    assert "sudo -u writ" in server.run("writ cluster backup /var/backups/writ/first").stderr
    server.output("sudo -u writ writ cluster backup /var/backups/writ/first")

    session = subprocess.Popen(machines("laptop").command("writ connect shop -- -XAt"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(query):
        print(query, file=session.stdin, flush=True)
        return session.stdout.readline().strip()

    def edge_processes():
        return server.output("pgrep --full '^/usr/bin/writ edge'").split()

    backend, [old] = ask("SELECT pg_backend_pid();"), edge_processes()
    server.install(newer_package)
    new = server.output("systemctl show --value --property MainPID writ-edge")
    assert sorted(edge_processes()) == sorted([old, new]) and "deleted" not in server.output(f"readlink /proc/{new}/exe")
    assert "1|***@***.***" in machines("laptop").output("writ connect shop -- -XAtc 'SELECT id, email FROM customers LIMIT 1'")
    # Without keep_sessions_seconds, the old process would end this idle session a second after the takeover.
    # The session has a limited role, so the main login sees its process but not its state.
    idle_since = server.output("writ connect shop -- -XAtc 'SELECT now()'")
    age = f"SELECT now() - '{idle_since}' > '5 s' FROM pg_stat_activity WHERE pid = {backend}"
    until("the session to be idle for five seconds", lambda: server.output(f'writ connect shop -- -XAtc "{age}"') == "t", 30, 1)
    assert backend.isdigit() and ask("SELECT pg_backend_pid();") == backend
    session.communicate()
    until("the old edge to exit", lambda: edge_processes() == [new], 30, 0.5)
    assert server.output(f"systemctl is-active {SERVICES}").split() == ["active"] * 3

    # A reload with a mistake in the file leaves the running edge alone.
    server.output("cp /etc/writ/edge.toml . && echo 'plaintxt = true' >>/etc/writ/edge.toml")
    assert server.run("systemctl reload writ-edge").returncode != 0 and edge_processes() == [new]
    server.output("cp edge.toml /etc/writ")

    server.output("apt-get purge --yes --quiet writ")
    assert server.run("pgrep --full '^/usr/bin/writ'").returncode == 1
    server.install(newer_package)
    server.output(f"systemctl enable --now {SERVICES}")
    until("the data to be served again", lambda: server.run("writ doctor").returncode == 0, 60, 1)
    assert "user:dana" in server.output("writ identities list")


def test_the_production_guide_works_as_written(machines):
    install_guide.follow("For production", machines, PASSWORD, SUPERUSER_PASSWORD)
    roles = lambda: [member["role"] for member in json.loads(machines("cp1").output("writ cluster status --json"))["members"]]
    until("three voters", lambda: roles() == ["voter"] * 3)


def test_a_read_only_or_full_data_directory_stops_the_setup(machines):
    server = machines("writ")
    for options, fix in (("ro", "mount it read-write"), ("size=1m", "free some space")):
        server.output(f"mount -t tmpfs -o {options} tmpfs /var/lib/writ")
        assert fix in server.run("writ init --host localhost").stderr
        assert server.output("find /var/lib/writ /etc/writ -mindepth 1") == "/etc/writ/credentials"
        server.output("umount /var/lib/writ")
    server.output("writ init --host localhost")


def test_the_getting_started_guide_works_with_the_package(machines):
    guide = (ROOT / "docs/getting-started.md").read_text(encoding="utf-8")
    start, _, load, read, refuse, delete, approve, apply, audit = re.findall(r"^```sh\n(.*?)^```$", guide, re.M | re.S)
    laptop = machines("laptop")

    def shell(block):
        return f"set -e\n{load}{block}"

    # The machine has the packages of the first line.
    laptop.output(start.splitlines()[1])
    assert re.search(r"(?s)\*{3}-\*{2}-\*{4}.*\d{3}-\d{2}-\d{4}", laptop.output(shell(read)))
    assert "HINT" in laptop.run(shell(refuse)).stderr

    with subprocess.Popen(laptop.command(shell(delete)), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as waiting:
        request = next(found[0] for line in waiting.stderr if (found := re.search(r"apr-\w+", line)))
        laptop.output(shell(approve.replace(" ID", f" {request}")))
        assert waiting.communicate(timeout=60)[0].startswith("DELETE")

    laptop.output("mkdir my-policies")
    laptop.write("my-policies/email.cedar", re.search(r"^```cedar\n(.*?)^```$", guide, re.M | re.S)[1])
    assert re.search(r"\w@example", laptop.output(shell(apply)))
    until("the records", lambda: "user:dana" in laptop.output(shell(audit)))
    laptop.output("writ dev stop")
