"""A pipeline that sees salaries, and an analyst who must not, on both engines."""

import json
import re
import urllib.parse

from mysql.engines import MysqlSession, PostgresSession, Shop
from mysql.servers import install_mariadb, url_of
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

    def tag_of(self, column):
        rows = json.loads(self.dev.writ("databases", "classify", self.database, "--all", "--json", token="ADMIN").stdout)
        return next((row["holds"] for row in rows if row["column"] == f"{self.schema}.{column}"), None)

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
        port = self.mysql_port if shop.is_mysql else self.port
        url = re.sub(r"(@[^:/]+):\d+", rf"\1:{port}", shop.url(who))
        return until("the second edge", lambda: shop.connect_to(url), interval=0.1, ignore=(Exception,))
