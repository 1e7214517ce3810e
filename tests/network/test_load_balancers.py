"""The edge behind HAProxy, with versions 1 and 2 of the PROXY protocol."""

import csv
import json
import signal
import socket
import subprocess

import pytest
from psycopg2.extensions import make_dsn

from testkit import tools
from testkit.dev import PATIENCE_SECONDS, until
from testkit.ports import reserve_ports

BALANCERS, BALANCER, MISCONFIGURED, CHECKER = "127.0.1.0/24", "127.0.1.1", "127.0.1.2", "127.0.1.3"
OFFICE, HOME, FORGER = "127.0.2.1", "127.0.3.1", "127.0.4.1"
HEADERS = {"v1": "send-proxy", "v2": "send-proxy-v2"}
OFFICE_ONLY = '''@id("test.office-only")
forbid (principal, action == Action::"Read", resource == Table::"shop/public/products")
unless { context has client && context.client.isInRange(ip("127.0.2.0/24")) };
'''

each_version = pytest.mark.parametrize("version", HEADERS)


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start("--separate")
    dev.kill("EDGE", signal.SIGTERM)
    config = dev.dir / "edge.toml"
    config.write_text(f'proxy_protocol_networks = ["{BALANCERS}"]\n{config.read_text()}')
    dev.bring_back("edge")
    until("the edge", lambda: dev.psql("DEVELOPER", "SELECT 1", check=False).returncode == 0)
    dev.apply_policy(OFFICE_ONLY)
    return dev


@pytest.fixture(scope="module")
def ports(dev):
    """Starts HAProxy. Returns its ports by source address and header version."""
    ports, base, edge = {}, reserve_ports(), dev.env["WRIT_EDGE"]
    lines = ["global", "maxconn 100", f"stats socket {dev.work}/haproxy.socket",
             "defaults", "mode tcp", "timeout connect 1m", "timeout client 10m", "timeout server 10m"]

    def listen(source, version, server):
        port = ports[source, version] = base + len(ports)
        lines.extend([f"listen {source}-{version}", f"bind 127.0.0.1:{port}", f"server next {server} source {source}"])

    listen(MISCONFIGURED, None, edge)
    listen(CHECKER, None, f"{edge} check inter 500ms")
    for version, header in HEADERS.items():
        listen(BALANCER, version, f"{edge} {header}")
        listen(CHECKER, version, f"{edge} {header} check inter 500ms")
        # libpq cannot choose its source address, so a further hop stands for each client's machine.
        for client in OFFICE, HOME:
            listen(client, version, f"127.0.0.1:{ports[BALANCER, version]}")
        listen(FORGER, version, f"{edge} {header}")
    (dev.work / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    dev.spawn("haproxy", tools.haproxy(), "-db", "-f", dev.work / "haproxy.cfg")
    until("HAProxy", lambda: health_checks(dev), ignore=OSError)
    return ports


def health_checks(dev):
    """Returns the latest result of each of HAProxy's health checks."""
    with socket.socket(socket.AF_UNIX) as stats:
        stats.connect(f"{dev.work}/haproxy.socket")
        stats.sendall(b"show stat\n")
        return [row["check_status"] for row in csv.DictReader(stats.makefile()) if row["check_status"]]


def psql_command(dev, port, statement, **login):
    return ["psql", "-XAt", make_dsn(dev.url("DEVELOPER"), port=port, **login), "-c", statement]


def psql(dev, port, statement="SELECT 1", **login):
    done = dev.run(psql_command(dev, port, statement, **login), check=False)
    return (done.stdout + done.stderr).strip()


def recorded_addresses(dev, table, condition):
    rows = until("the record", lambda: dev.lake(f"SELECT client_address FROM {table} WHERE {condition}"), interval=0.2)
    return {row["client_address"].split(":")[0] for row in rows}


@each_version
def test_the_lake_records_the_address_of_the_client(dev, ports, version):
    assert psql(dev, ports[OFFICE, version], application_name=version) == "1"
    assert recorded_addresses(dev, "statements", f"application_name = '{version}'") == {OFFICE}


@each_version
def test_policy_uses_the_address_of_the_client(dev, ports, version):
    statement = "SELECT count(*) > 0 FROM products"
    assert psql(dev, ports[OFFICE, version], statement) == "t"
    assert "test.office-only" in psql(dev, ports[HOME, version], statement)


@each_version
def test_ctrl_c_cancels_a_statement(dev, ports, version):
    with subprocess.Popen(psql_command(dev, ports[OFFICE, version], "SELECT pg_sleep(120)"), stderr=subprocess.PIPE, text=True) as client:
        sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        superuser = make_dsn(dev.url("DIRECT"), user="postgres", password=dev.superuser_password())
        until("the statement to run", lambda: dev.run(["psql", "-XAt", superuser, "-c", sleeping]).stdout == "1\n")
        client.send_signal(signal.SIGINT)
        assert "canceling statement due to user request" in client.communicate(timeout=PATIENCE_SECONDS)[1]


@each_version
def test_wrong_passwords_of_one_client_do_not_lock_out_another(dev, ports, version):
    user = f"service:worker-{version}"
    dev.writ("identities", "add", user, token="ADMIN")
    password = json.loads(dev.writ("identities", "password", "set", user, "--json", token="ADMIN").stdout)["password"]

    def log_in(client, password):
        return psql(dev, ports[client, version], user=user, password=password)

    def logs_in_during_a_lockout():
        if "too many" not in log_in(HOME, "wrong"):
            return False
        assert log_in(OFFICE, password) == "1"
        return "too many" in log_in(HOME, "wrong")

    dev.apply_policy(OFFICE_ONLY)  # The password reaches the edge no later than this policy.
    until("a lockout that outlasts the other client's login", logs_in_during_a_lockout)


@each_version
def test_a_header_from_an_unlisted_network_is_refused(dev, ports, version):
    error = psql(dev, ports[FORGER, version], dbname=f"forged_{version}")
    assert f"{FORGER} may not send a PROXY header" in error and "proxy_protocol_networks" in error
    assert recorded_addresses(dev, "connections_refused", f"database = 'forged_{version}'") == {FORGER}


def test_a_listed_network_must_send_a_header(dev, ports):
    error = psql(dev, ports[MISCONFIGURED, None])
    assert f"{MISCONFIGURED} must send a PROXY header" in error and "enable the PROXY protocol" in error


def test_health_checks_pass_and_leave_no_records(dev, ports):
    until("the health checks", lambda: health_checks(dev) == ["L4OK"] * 3)
    # Records arrive in order, so this refusal follows any record of the checks.
    psql(dev, ports[OFFICE, "v2"], dbname="after_checks")
    assert recorded_addresses(dev, "connections_refused", "database = 'after_checks'") == {OFFICE}
    assert CHECKER not in recorded_addresses(dev, "connections_refused", "true")
