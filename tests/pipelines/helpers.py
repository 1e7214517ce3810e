"""A pipeline that sees salaries, and an analyst who must not, on both engines."""

import json
import re
import subprocess
import urllib.parse

from mysql.engines import MysqlSession, PostgresSession, Shop
from mysql.servers import administrator_password, as_administrator, install_mariadb, url_of
from testkit.dev import until

# Every salary, and every value that a test computes from one, is at least this. No other value is.
SECRET_MIN = 700_000
TAG = "pii.salary"

POLICY = """
@id("test.etl-sees-all")
permit (principal == Service::"etl", action == Action::"Unmasked", resource);
@id("test.etl-replaces-tables") @exempt_from("pack.hold-destructive")
permit (principal == Service::"etl", action == Action::"WithoutApproval", resource);
@id("test.etl-updates-all") @exempt_from("pack.hold-unbounded")
permit (principal == Service::"etl", action == Action::"WithoutApproval", resource);
"""


def start_with_pipeline(dev, *options, **more):
    """Starts an instance with both shops, the service `etl`, and a table `staff` whose salaries are masked."""
    install_mariadb()
    dev.start("--mysql", *options, **more)
    dev.writ("identities", "add", "service:etl", token="ADMIN")
    dev.env["ETL_TOKEN"] = dev.writ("token", "issue", "service:etl", "--for", "edge/prod", token="ADMIN").stdout.strip()
    dev.apply_policy(POLICY)

    rows = ", ".join(f"({number}, {number % 3}, {SECRET_MIN + number})" for number in range(1, 41))
    for engine in ("postgresql", "mysql"):
        shop = PipelineShop(dev, engine)
        shop.direct("CREATE TABLE staff (id int PRIMARY KEY, floor int, salary int)", f"INSERT INTO staff VALUES {rows}",
                    "CREATE VIEW pay_view AS SELECT id AS k, salary * 2 AS doubled FROM staff")
        until("the salaries' tag", lambda: shop.tag_of("staff.salary") == TAG, interval=0.2)
        until("the pipeline's view", lambda: has_secret(shop.pipeline().run("SELECT salary FROM staff").rows), interval=0.2)
        shop.close()
    return dev


def is_secret(value):
    return any(int(number) >= SECRET_MIN for number in re.findall(r"\d{6,}", str(value)))


def has_secret(rows):
    return any(is_secret(value) for row in rows for value in row)


class PipelineShop(Shop):
    """The sample shop on one engine, with the pipeline's sessions."""

    def connect_to(self, url):
        session = (MysqlSession if self.is_mysql else PostgresSession)(url, "test")
        self.sessions.append(session)
        return session

    def url(self, who):
        return url_of(self.dev, who) if self.is_mysql else self.dev.url(who)

    def pipeline(self):
        token = urllib.parse.quote(self.dev.env["ETL_TOKEN"])
        return self.connect_to(re.sub(r"//[^@]*@", f"//etl:{token}@", self.url("DEVELOPER")))

    def run_pipeline(self, *statements):
        session = self.pipeline()
        for statement in statements:
            session.run(statement).ok()
        session.close()

    def tag_of(self, column, schema=None):
        rows = json.loads(self.dev.writ("databases", "classify", self.database, "--all", "--json", token="ADMIN").stdout)
        return next((row["holds"] for row in rows if row["column"] == f"{schema or self.schema}.{column}"), None)

    def analyst_reads(self, sql):
        """Returns the analyst's rows, as soon as the table is readable."""
        analyst = self.connect("ANALYST")
        rows = until(f"the result of {sql}", lambda: analyst.run(sql).rows, interval=0.1)
        analyst.close()
        return rows

    def masked_columns(self, table):
        """Returns the positions of the columns in which the analyst gets other values than the owner."""
        sql = f"SELECT * FROM {table}"
        real, seen = (list(zip(*rows)) for rows in (self.direct(sql), self.analyst_reads(sql)))
        return [at for at, values in enumerate(real) if sorted(map(str, values)) != sorted(map(str, seen[at]))]


def flow_events(dev):
    """Returns the kinds of the events about flows in the control plane's log."""
    return re.findall(r'"(flows_\w+)"', dev.writ("cluster", "events", "--json", token="ADMIN").stdout)


class SecondEdge:
    """Another edge of the environment, for both shops."""

    def __init__(self, dev):
        self.dev = dev
        self.port, self.mysql_port, metrics_port, mcp_port = (dev.spare_port(number) for number in range(2, 6))
        settings = {"name": "edge-2", "data_dir": str(dev.work / "edge-2"), "listen": f"127.0.0.1:{self.port}",
                    "metrics_listen": f"127.0.0.1:{metrics_port}", "mcp_listen": f"127.0.0.1:{mcp_port}",
                    "mysql_listen": [f"shop-mysql=127.0.0.1:{self.mysql_port}"],
                    "join_token": dev.writ("join-token", "edge", "--environment", "prod", token="ADMIN").stdout.strip()}

        text = (dev.dir / "edge.toml").read_text(encoding="utf-8")
        for name, value in settings.items():
            text = re.sub(rf"(?m)^{name} = .*$", f"{name} = {json.dumps(value)}", text)
        self.config = dev.work / "edge-2.toml"
        self.config.write_text(text, encoding="utf-8")
        self.start()

    def start(self):
        self.process = self.dev.spawn("edge-2", self.dev.binary, "edge", "--config", self.config)

    def connect(self, shop, who):
        return self.connect_to(shop, shop.url(who))

    def connect_run(self, run):
        return self.connect_to(run.shop, run.url())

    def connect_to(self, shop, first_edges_url):
        port = self.mysql_port if shop.is_mysql else self.port
        url = re.sub(r"(@[^:/]+):\d+", rf"\1:{port}", first_edges_url)
        return until("the second edge", lambda: shop.connect_to(url), interval=0.1, ignore=(Exception,))


DECLARATIONS = """
access:
  service:scorer:
    sees: [pii.salary]
    owns: [ml]
  service:marts:
    masks: {pii.email: %s}
    owns: [marts, marts_staging]
  analysts:
    owns: [scratch]
"""


def declare(dev, text=DECLARATIONS % "hash"):
    path = dev.work / "writ.yaml"
    path.write_text(text, encoding="utf-8")
    applied = dev.writ("apply", "-f", path, "--yes", token="ADMIN")

    # On this MariaDB, the edge may not create accounts.
    login = "--admin-username", "shop_admin", "--admin-password-variable", "WRIT_CREDENTIAL_ADMIN"
    dev.writ("databases", "harden", "shop-mysql", "--apply", *login, token="ADMIN", env={"WRIT_CREDENTIAL_ADMIN": administrator_password(dev)})
    return applied


def start_with_owners(dev, *options):
    """Like `start_with_pipeline`, with the declared services `scorer` and `marts`, and two administrators."""
    dev.two_administrators = True
    start_with_pipeline(dev, *options)

    # On MySQL, a schema is a database, on which the main login needs its privileges.
    grants = [f"GRANT ALL ON {schema}.* TO shop_app@'127.0.0.1' WITH GRANT OPTION" for schema in ("ml", "marts", "scratch")]
    as_administrator(dev, *grants)

    declare(dev)
    for service in "scorer", "marts":
        for name, audience in (f"{service.upper()}_EDGE_TOKEN", "edge/prod"), (f"WRIT_TOKEN_{service.upper()}", "control-plane"):
            dev.env[name] = dev.writ("token", "issue", f"service:{service}", "--for", audience, token="ADMIN").stdout.strip()
    return dev


def service_session(shop, service):
    token = urllib.parse.quote(shop.dev.env[f"{service.upper()}_EDGE_TOKEN"])
    url = re.sub(r"//[^@]*@", f"//{service}:{token}@", shop.url("DEVELOPER"))
    return until(f"a session of {service}", lambda: shop.connect_to(url), interval=0.2, ignore=(Exception,))


class Run:
    """A run whose program only waits, so that a test can open its sessions."""

    def __init__(self, shop, job, who="SCORER", *options, **variables):
        self.shop = shop
        command = [shop.dev.binary, "run", "--job", job, *options, "--", "sh", "-c", 'echo "$WRIT_RUN $PGUSER $PGPASSWORD"; read status; exit $status']
        environment = {**shop.dev.env, "WRIT_TOKEN": shop.dev.env[f"WRIT_TOKEN_{who}"], **variables}
        self.process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.id, self.user, self.token = self.process.stdout.readline().split()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.end()

    def end(self, status=0):
        if self.process.poll() is None:
            self.process.communicate(f"{status}\n", timeout=60)
        return self.process.returncode

    def url(self):
        return re.sub(r"//[^@]*@", f"//{self.user}:{self.token}@", self.shop.url("DEVELOPER"))

    def connect(self):
        return self.shop.connect_to(self.url())

    def execute(self, *statements):
        """Runs each statement in a new session, and returns the rows of the last."""
        for statement in statements:
            session = self.connect()
            rows = session.run(statement).ok()
            session.close()
        return rows
