"""The driver of loadtest/run publish. Usage: publish.py WRIT-BINARY ROUNDS"""

import contextlib
import dataclasses
import os
import pathlib
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.parse

from testkit import tools
from testkit.dev import pgbench, until

import page
from bench_site import ACCOUNT_SCALE, POOL_SIZE, Site, cpu_seconds
from wire import Client

CLIENT_COUNTS = [1, 8, 64, 1000]
# MariaDB has no pool at the edge, and allows 151 connections.
MYSQL_CLIENT_COUNTS = [1, 8, 64]
IDLE_CLIENT_COUNT = 2000
EMAIL_SCRIPT = f"\\set aid random(1, {ACCOUNT_SCALE * 100_000})\nSELECT email FROM people WHERE aid = :aid\n"


@dataclasses.dataclass
class Run:
    """One measurement of one endpoint. The CPU time is the proxy's, for each transaction."""

    per_second: float
    p99_ms: float
    cpu_us: float


def say(text):
    print(f"publish: {text}", file=sys.stderr, flush=True)


def run_pgbench(site, endpoint, client_count, options):
    # Writ's endpoints use different roles and share one pool, which would otherwise open its connections during the run.
    if client_count > POOL_SIZE:
        site.dev.run([pgbench(), "--no-vacuum", f"--client={2 * POOL_SIZE}", "--jobs=2", "--time=1", *options, endpoint.url])

    # A time limit would include the logins, and a thousand of them take many seconds.
    length = "--time=1" if client_count < 1000 else "--transactions=15"
    with tempfile.TemporaryDirectory() as logs:
        command = [pgbench(), "--no-vacuum", "--protocol=extended", f"--client={client_count}", f"--jobs={min(2, client_count)}",
                   length, "--log", f"--log-prefix={logs}/log", *options, endpoint.url]
        cpu_before = cpu_seconds(endpoint.pid)
        output = site.dev.run(command).stdout
        cpu = cpu_seconds(endpoint.pid) - cpu_before
        latencies = sorted(int(line.split()[2]) for log in pathlib.Path(logs).iterdir() for line in log.read_text().splitlines())

    return Run(float(re.search(r"tps = ([\d.]+)", output)[1]), latencies[len(latencies) * 99 // 100] / 1000, cpu * 1e6 / len(latencies))


def sysbench(site, url, *arguments):
    """Runs sysbench's point query. Only the edge has TLS."""
    parts = urllib.parse.urlsplit(url)
    has_tls = parts.port == urllib.parse.urlsplit(site.dev.env["WRIT_MYSQL_URL_DEVELOPER"]).port
    login = [f"--mysql-user={urllib.parse.unquote(parts.username)}", f"--mysql-password={parts.password}", "--mysql-db=shop"]
    command = ["sysbench", "oltp_point_select", "--mysql-host=127.0.0.1", f"--mysql-port={parts.port}", *login,
               f"--mysql-ssl={'on' if has_tls else 'off'}", "--table-size=100000", *arguments]
    return tools.run(*command, cwd=site.dev.work)


def run_sysbench(site, endpoint, client_count):
    cpu_before = cpu_seconds(endpoint.pid)
    output = sysbench(site, endpoint.url, f"--threads={client_count}", "--time=1", "--percentile=99", "run")
    cpu = cpu_seconds(endpoint.pid) - cpu_before

    count, per_second = re.search(r"queries: +(\d+) +\(([\d.]+)", output).groups()
    return Run(float(per_second), float(re.search(r"99th percentile: +([\d.]+)", output)[1]), cpu * 1e6 / int(count))


def rounds_for(client_count, rounds):
    return rounds if client_count == page.USUAL_CLIENT_COUNT else min(rounds, 3)


def alternate(site, rounds, endpoints, measure):
    """Measures each endpoint once in each round. Returns the runs by the endpoint's name."""
    runs = {name: [] for name in endpoints}
    for _ in range(rounds):
        for name, endpoint in endpoints.items():
            site.wait_for_lake()
            runs[name].append(measure(endpoint))
    return runs


def measure_postgres(site, rounds, has_tls):
    """Returns the runs by workload and number of clients."""
    writ = site.use_pool(has_tls)
    endpoints = {"PgBouncer": site.start_pgbouncer(has_tls), "service": writ["service"], "person": writ["person"]}
    script = site.dev.work / "email.sql"
    script.write_text(EMAIL_SCRIPT)

    cases = [(page.READ, count, ["--select-only"], endpoints) for count in CLIENT_COUNTS]
    cases += [
        (page.MASKED_READ, 8, [f"--file={script}"], endpoints | {"service": writ["masked service"]}),
        (page.SENSITIVE_READ, 8, [f"--file={script}"], {"PgBouncer": endpoints["PgBouncer"], "service": writ["indexed service"]}),
        (page.WRITE, 8, [], endpoints),
        (page.CONNECT, 8, ["--select-only", "--connect"], endpoints),
    ]
    results = {}
    for workload, count, options, compared in cases:
        say(f"{'with' if has_tls else 'without'} TLS: {workload.lower()}, {count} clients")
        results[workload, count] = alternate(site, rounds_for(count, rounds), compared, lambda endpoint: run_pgbench(site, endpoint, count, options))
    return results


def measure_mysql(site, rounds):
    dev = site.dev
    say("MariaDB")
    # sysbench reads these three files from its working directory. The edge does not ask for the certificate.
    for source, name in (site.certificate, "client-cert.pem"), (site.key, "client-key.pem"), (dev.env["WRIT_CA"], "cacert.pem"):
        shutil.copy(source, dev.work / name)
    sysbench(site, dev.env["WRIT_MYSQL_DIRECT_URL"], "prepare")

    tag = "databases", "classify", "shop-mysql", "shop.sbtest1.c", "--set", "pii.name", "--reason", "benchmark"
    until("the new table", lambda: dev.writ(*tag, token="ADMIN"), ignore=AssertionError)
    read = "connect", "shop-mysql", "--", "-Nse", "SELECT c FROM sbtest1 WHERE id = 1"
    until("the mask", lambda: dev.writ(*read, token="DEVELOPER").stdout.startswith("***"), ignore=AssertionError)

    endpoints = site.start_haproxy()
    return {(page.READ, count): alternate(site, rounds_for(count, rounds), endpoints, lambda endpoint: run_sysbench(site, endpoint, count))
            for count in MYSQL_CLIENT_COUNTS}


def measure_application(site, rounds):
    """Returns Wagtail's version, its statements for each request, and the seconds for each request in each round, by path."""
    say("Wagtail")
    python = tools.venv("wagtail", "wagtail", "psycopg[binary]")
    project = site.dev.work / "cms"
    tools.run(pathlib.Path(python).with_name("wagtail"), "start", "cms", cwd=site.dev.work)
    program = [python, pathlib.Path(__file__).with_name("application.py").absolute()]
    tools.run(*program, site.dev.url("DIRECT"), "migrate", cwd=project)

    urls = {"direct": site.dev.url("DIRECT"), "Writ": site.use_pool(has_tls=True)["service"].url}
    until("the new tables", lambda: site.dev.run(["psql", "-X", urls["Writ"], "-c", "TABLE auth_user"]), ignore=AssertionError)

    seconds = {name: [] for name in urls}
    with contextlib.ExitStack() as stack:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": project}
        servers = {name: stack.enter_context(subprocess.Popen([*program, url], **pipes)) for name, url in urls.items()}
        for _ in range(2 + 4 * rounds):
            for name, server in servers.items():
                print(file=server.stdin, flush=True)
                took, statement_count = map(float, server.stdout.readline().split())
                seconds[name].append(took)

    version = tools.run(python, "-c", "import wagtail; print(wagtail.__version__)")
    # The first two rounds fill the caches.
    return version, statement_count, {name: times[2:] for name, times in seconds.items()}


def measure_idle_client_bytes(site):
    def resident_bytes():
        return int(re.search(r"RssAnon:\s+(\d+)", pathlib.Path(f"/proc/{site.edge_pid}/status").read_text())[1]) << 10

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    port = int(site.dev.env["WRIT_EDGE"].split(":")[1])

    clients = []
    before = resident_bytes()
    for _ in range(IDLE_CLIENT_COUNT):
        clients.append(Client(port, "shop", site.tokens["service:shop"], "shop", tls))
        clients[-1].ask("SELECT 1")
    grown = resident_bytes() - before

    for client in clients:
        client.leave()
    return grown / IDLE_CLIENT_COUNT


def describe_setup(site):
    processor = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())[1]
    return {
        "writ": site.dev.writ("--version").stdout.split()[1],
        "date": time.strftime("%F"),
        "machine": f"{os.cpu_count()} cores of an {processor}",
        "postgres": site.dev.direct("SHOW server_version").split()[0],
        "pgbouncer": tools.run(*tools.pgbouncer(), "--version").split()[1],
        "mariadb": re.search(r"Ver ([\d.]+)", tools.run("/usr/sbin/mariadbd", "--version"))[1],
        "haproxy": re.search(r"version ([\d.]+)", tools.run(tools.haproxy(), "-v"))[1],
    }


def measure_all(site, rounds):
    site.start()
    setup = describe_setup(site)

    # Freed memory of the other cases would hide what these clients need.
    site.use_pool(has_tls=True)
    idle_client_bytes = measure_idle_client_bytes(site)

    application = measure_application(site, rounds)
    mysql = measure_mysql(site, rounds)
    postgres = {has_tls: measure_postgres(site, rounds, has_tls) for has_tls in (False, True)}

    site.wait_for_lake()
    statement_count = site.edge_metric("statements")
    costs = {
        "idle_client_bytes": idle_client_bytes,
        "shipped_bytes": site.edge_metric("shipped_bytes") / statement_count,
        "lake_bytes": site.lake_bytes() / statement_count,
        "lake_cpu_us": cpu_seconds(site.dev.env["WRIT_PID_LAKE"]) * 1e6 / statement_count,
    }
    return page.Results(setup, rounds, postgres, mysql, application, costs)


if __name__ == "__main__":
    measured_site = Site(sys.argv[1])
    try:
        page.write_all(measure_all(measured_site, int(sys.argv[2])))
    finally:
        measured_site.dev.close()
    say("wrote docs/benchmarks.md")
