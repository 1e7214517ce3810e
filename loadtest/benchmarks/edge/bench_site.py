"""The installation that loadtest/run publish measures, and the peers beside it."""

import dataclasses
import json
import os
import pathlib
import re
import shutil
import socket
import urllib.parse

from approvals.helpers import wait_for_edge
from testkit import tools
from testkit.dev import WritDev, pgbench, until

ACCOUNT_SCALE = 10
POOL_SIZE = 20
SEES_ALL = {"sees": ["pii.*", "payment.*", "secret.*", "health.*", "unclassified"]}
SERVICES = {"service": "service:shop", "masked service": "service:masked", "indexed service": "service:indexed"}


@dataclasses.dataclass
class Endpoint:
    """A way to the database. `pid` is the proxy's process, if there is one."""

    url: str
    pid: int | None = None


def cpu_seconds(pid):
    user, system = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


class Site:
    """A `writ dev` with pgbench's tables, and services that see real values or masks."""

    def __init__(self, binary):
        self.dev = WritDev(binary)
        self.passwords = {}
        self.tokens = {}

    def start(self):
        dev = self.dev
        dev.env["WRIT_EDGE_PLAINTEXT"] = "true"
        dev.start("--separate", "--mysql", detections=True)
        self.edge_pid = int(dev.env["WRIT_PID_EDGE"])
        self.server = urllib.parse.urlsplit(dev.url("DIRECT"))

        self._enable_server_tls()
        self._add_services()
        dev.run([pgbench(), "--initialize", "--quiet", f"--scale={ACCOUNT_SCALE}", dev.url("DIRECT")])
        dev.direct("CREATE TABLE people AS SELECT aid, 'ann' || aid || '@example.org' AS email FROM pgbench_accounts",
                   "ALTER TABLE people ADD PRIMARY KEY (aid)", "VACUUM ANALYZE people")
        dev.as_superuser("CHECKPOINT")

        # In production, the lake has its own machine.
        for thread in os.listdir(f"/proc/{dev.env['WRIT_PID_LAKE']}/task"):
            dev.run(["chrt", "--idle", "--pid", "0", thread], check=False)

    def _enable_server_tls(self):
        dev = self.dev
        self.certificate, self.key = dev.work / "server.crt", dev.work / "server.key"
        dev.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=localhost",
                 "-keyout", self.key, "-out", self.certificate])
        self.server_user = (dev.dir / "postgres/data").owner()
        shutil.chown(self.key, self.server_user)
        for setting in f"ssl_cert_file = '{self.certificate}'", f"ssl_key_file = '{self.key}'", "ssl = on":
            dev.as_superuser(f"ALTER SYSTEM SET {setting}")
        dev.as_superuser("SELECT pg_reload_conf()")

    def _add_services(self):
        dev = self.dev
        (dev.work / "writ.yaml").write_text(json.dumps({"access": {"service:shop": SEES_ALL, "service:indexed": SEES_ALL}}), encoding="utf-8")
        dev.writ("apply", "-f", dev.work / "writ.yaml", "--yes", token="ADMIN")
        dev.writ("identities", "add", "service:masked", token="ADMIN")
        dev.writ("audit", "index", "--add-service", "indexed", token="ADMIN")
        for service in SERVICES.values():
            self.passwords[service] = json.loads(dev.writ("identities", "password", "set", service, "--json", token="ADMIN").stdout)["password"]
            self.tokens[service] = dev.writ("token", "issue", service, "--valid", "2h", token="ADMIN").stdout.strip()

    def use_pool(self, has_tls):
        """Gives the edge a pool of connections to PostgreSQL, and returns the endpoints of `SERVICES` and of "person"."""
        dev, server = self.dev, self.server
        mode = "require" if has_tls else "disable"
        dev.writ("databases", "add", "shop", "--environment", "prod", "--owner", "dba", "--host", server.hostname, "--port", str(server.port),
                 "--username", server.username, "--password-file", dev.dir / "secrets/shop_app.password", "--tls", mode,
                 "--pooling", "transaction", "--connections-max", str(POOL_SIZE), token="ADMIN")
        wait_for_edge(dev)

        logins = {name: self._login(service, has_tls) for name, service in SERVICES.items()}
        logins["person"] = "dana", dev.password("DEVELOPER")
        port = dev.env["WRIT_EDGE"].split(":")[1]
        endpoints = {name: Endpoint(postgres_url(*login, port, mode), self.edge_pid) for name, login in logins.items()}
        for name, endpoint in endpoints.items():
            expected = "ann1@example.org" if name in ("service", "indexed service") else "***@***.***"
            read = ["psql", "-XAt", endpoint.url, "-c", "SELECT email FROM people WHERE aid = 1"]
            until(f"the {name}'s first read", lambda: dev.run(read).stdout.strip() == expected, 20, 0.5, ignore=AssertionError)
        return endpoints

    def _login(self, service, has_password):
        return (service, self.passwords[service]) if has_password else (service.removeprefix("service:"), self.tokens[service])

    def start_pgbouncer(self, has_tls):
        """Starts PgBouncer with the edge's pool size. With TLS, it also authenticates clients with SCRAM."""
        dev, server = self.dev, self.server
        port = dev.spare_port(2 + has_tls)
        mode = "require" if has_tls else "disable"
        verifier = dev.as_superuser(f"SELECT rolpassword FROM pg_authid WHERE rolname = '{server.username}'")
        (dev.work / "users.txt").write_text(f'"{server.username}" "{verifier}"\n')
        settings = {
            "listen_addr": "127.0.0.1", "listen_port": port, "listen_backlog": 4096, "unix_socket_dir": "",
            "pool_mode": "transaction", "default_pool_size": POOL_SIZE, "max_client_conn": 10_000,
            "log_connections": 0, "log_disconnections": 0,
            "auth_type": "scram-sha-256" if has_tls else "any", "auth_file": dev.work / "users.txt",
            "client_tls_sslmode": mode, "client_tls_key_file": self.key, "client_tls_cert_file": self.certificate, "server_tls_sslmode": mode,
        }
        # PgBouncer refuses to run as root.
        if os.geteuid() == 0:
            settings["user"] = self.server_user

        database = f"shop = host={server.hostname} port={server.port} user={server.username} password={server.password}"
        lines = ["[databases]", database, "[pgbouncer]", *(f"{name} = {value}" for name, value in settings.items())]
        (dev.work / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
        process = dev.spawn("pgbouncer", *tools.pgbouncer(), dev.work / "pgbouncer.ini")

        endpoint = Endpoint(postgres_url(server.username, server.password, port, mode), process.pid)
        until("PgBouncer", lambda: dev.run(["psql", "-X", endpoint.url, "-c", "SELECT 1"]), ignore=AssertionError)
        return endpoint

    def start_haproxy(self):
        """Starts HAProxy in TCP mode, and returns the endpoints of "HAProxy", "service" and "person" on MariaDB."""
        dev = self.dev
        port = dev.spare_port(4)
        server = urllib.parse.urlsplit(dev.env["WRIT_MYSQL_DIRECT_URL"])
        timeouts = "".join(f" timeout {kind} 1m\n" for kind in ("connect", "client", "server"))
        (dev.work / "haproxy.cfg").write_text(f"listen mysql\n mode tcp\n{timeouts} bind 127.0.0.1:{port}\n server db 127.0.0.1:{server.port}\n")
        process = dev.spawn("haproxy", tools.haproxy(), "-db", "-f", dev.work / "haproxy.cfg")
        until("HAProxy", lambda: socket.create_connection(("127.0.0.1", port)).close() is None, ignore=OSError)

        person = dev.env["WRIT_MYSQL_URL_DEVELOPER"]
        service = f"mysql://shop:{self.tokens['service:shop']}@127.0.0.1:{urllib.parse.urlsplit(person).port}/shop"
        return {"HAProxy": Endpoint(f"mysql://{server.username}:{server.password}@127.0.0.1:{port}/shop", process.pid),
                "service": Endpoint(service, self.edge_pid), "person": Endpoint(person, self.edge_pid)}

    def edge_metric(self, name):
        return sum(map(float, re.findall(rf"(?m)^writ_edge_{name}(?:_total)?(?:{{.*}})? (\S+)$", self.dev.edge_page("/metrics"))))

    def wait_for_lake(self):
        """Waits until the lake has caught up, so that no round pays for an earlier one."""
        until("the lake", lambda: self.edge_metric("records_unshipped") < 100, 600, 0.2)

    def lake_bytes(self):
        """Returns the size of the lake's current files. Replaced files stay on the disk for a while, and do not count."""
        sizes = {}
        for commit in sorted((self.dev.dir / "lake/tables").glob("**/_delta_log/*.json")):
            for action in map(json.loads, commit.read_text(encoding="utf-8").splitlines()):
                if "add" in action:
                    sizes[commit.parent, action["add"]["path"]] = action["add"]["size"]
                if "remove" in action:
                    sizes.pop((commit.parent, action["remove"]["path"]), None)
        return sum(sizes.values())


def postgres_url(user, password, port, mode):
    return f"postgresql://{urllib.parse.quote(user)}:{urllib.parse.quote(password)}@127.0.0.1:{port}/shop?sslmode={mode}"
