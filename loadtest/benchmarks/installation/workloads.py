"""The clients of the soak test. They use both edges and both engines, and remember what they were told."""

import collections
import concurrent.futures
import contextlib
import itertools
import json
import random
import re
import subprocess
import threading
import time
import urllib.parse

import psycopg
import pymysql

from agents.delegation import Delegation, post
from approvals.helpers import Deployment, approve, psql, wait_for_edge
from mysql.servers import administrator_password, url_of
from testkit.dev import until

ENGINES = {"postgresql": "shop", "mysql": "shop-mysql"}
ACCOUNT_COUNT = 200
OPENING_CENTS = 100_000
# Every owner's address has this word. The pipeline stores it in reverse, which no detector of values recognizes.
PLANTED = "xqplanted"
TIMEOUT_SECONDS = 90
OUTCOME_UNKNOWN = "08007"
DatabaseError = (psycopg.Error, pymysql.Error)

SCHEMA = [
    "CREATE TABLE accounts (id int PRIMARY KEY, email varchar(80) NOT NULL, cents bigint NOT NULL, last_change varchar(40))",
    "CREATE TABLE transfers (id varchar(40) PRIMARY KEY, source int NOT NULL, target int NOT NULL, cents int NOT NULL)",
    "CREATE TABLE remarks (id varchar(40) PRIMARY KEY)",
    "CREATE TABLE approved_changes (id int PRIMARY KEY, history text NOT NULL)",
    # A change to a table with a single row would not be held.
    "INSERT INTO approved_changes VALUES (1, ''), (2, '')",
    "INSERT INTO accounts VALUES " + ", ".join(f"({it}, '{PLANTED}.{it}@example.org', {OPENING_CENTS}, NULL)" for it in range(ACCOUNT_COUNT)),
]
HARMLESS_COLUMNS = ["accounts.last_change", "approved_changes.history", "transfers.id", "remarks.id"]
ACCESS = {"service:bank": {"sees": ["pii.*"]}, "service:etl": {"sees": ["pii.*"], "owns": ["ml"], "databases": ["shop"]}}


class Bank:
    """Creates the tables and the services, and opens connections."""

    def __init__(self, site):
        self.site, self.dev = site, site.dev
        self.password = None

    def create(self):
        dev = self.dev
        for engine in ENGINES:
            self.query_directly(engine, *SCHEMA)
        for engine, database in ENGINES.items():
            schema = "public" if engine == "postgresql" else "shop"
            for column in HARMLESS_COLUMNS:
                dev.writ("databases", "classify", database, f"{schema}.{column}", "--harmless", "--ahead", "--reason", "IDs", token="ADMIN")

        (dev.work / "writ.yaml").write_text(json.dumps({"access": ACCESS}), encoding="utf-8")
        dev.writ("apply", "-f", dev.work / "writ.yaml", "--yes", token="ADMIN")
        dev.env["WRIT_TOKEN_ETL"] = dev.writ("token", "issue", "service:etl", "--for", "control-plane", "--valid", "12h", token="ADMIN").stdout.strip()
        self.password = self.site.ask("identities", "password", "set", "service:bank")["password"]

        for engine, edge in itertools.product(ENGINES, self.site.edges):
            until(f"the tables at {edge.name}", lambda: self._harden_and_read(engine, edge), 180, 1, DatabaseError)
        dev.require_two_administrators()
        wait_for_edge(dev)

    def _harden_and_read(self, engine, edge):
        if engine == "mysql":
            login = "--admin-username", "shop_admin", "--admin-password-variable", "WRIT_CREDENTIAL_ADMIN"
            self.dev.writ("databases", "harden", "shop-mysql", "--apply", *login, token="ADMIN", env={"WRIT_CREDENTIAL_ADMIN": administrator_password(self.dev)})
        return PLANTED in repr(self.query(engine, "BANK", "SELECT * FROM accounts WHERE id = 1", edge))

    def connect(self, engine, who, edge=None):
        """Connects a sample principal, "BANK" or "DIRECT" in autocommit mode. The default edge is a random one."""
        template = "DEVELOPER" if who == "BANK" else who
        url = urllib.parse.urlsplit(self.dev.url(template) if engine == "postgresql" else url_of(self.dev, template))
        login = {"host": url.hostname, "port": url.port, "user": urllib.parse.unquote(url.username), "password": urllib.parse.unquote(url.password)}
        if who == "BANK":
            login.update(user="service:bank", password=self.password)

        first_edge = self.site.edges[0]
        edge = edge or random.choice(self.site.edges)
        if who != "DIRECT" and edge is not first_edge:
            login["port"] = edge.port + (0 if engine == "postgresql" else 3)

        ca = self.dev.env["WRIT_CA"]
        if engine == "postgresql":
            tls = {} if who == "DIRECT" else {"sslmode": "verify-full", "sslrootcert": ca}
            return psycopg.connect(**login, **tls, dbname="shop", autocommit=True, connect_timeout=TIMEOUT_SECONDS)
        tls = {"ssl_disabled": True} if who == "DIRECT" else {"ssl_ca": ca, "ssl_verify_identity": True}
        return pymysql.connect(**login, **tls, database=url.path[1:], autocommit=True, read_timeout=TIMEOUT_SECONDS)

    def query(self, engine, who, sql, edge=None):
        with contextlib.closing(self.connect(engine, who, edge)) as connection:
            return execute(connection, sql)

    def query_directly(self, engine, *statements):
        """Runs statements without Writ, and returns the rows of the last one."""
        with contextlib.closing(self.connect(engine, "DIRECT")) as connection:
            return [execute(connection, sql) for sql in statements][-1]


def execute(connection, sql, *values):
    cursor = connection.cursor()
    cursor.execute(sql, values or None)
    return list(cursor.fetchall()) if cursor.description else []


def is_outcome_unknown(error):
    """Returns true if an error leaves open whether the change has committed, as when the connection is lost."""
    if isinstance(error, psycopg.Error):
        return error.sqlstate in (None, OUTCOME_UNKNOWN)
    return error.args[0] in (0, 2006, 2013) or OUTCOME_UNKNOWN in str(error) or getattr(error, "sqlstate", None) == OUTCOME_UNKNOWN


def has_planted_value(output):
    return PLANTED in repr(output) or PLANTED[::-1] in repr(output)


class Workloads:
    """`outcomes` has "committed", "failed" or "unknown" for each change's ID. `leaks` has what masked principals saw of planted values."""

    def __init__(self, bank):
        self.bank, self.dev = bank, bank.dev
        self.outcomes, self.leaks = {}, []
        self.successes, self.errors = collections.defaultdict(list), collections.defaultdict(list)
        self._numbers = itertools.count(1)
        self._stopping = threading.Event()
        self._threads = []

    def start(self):
        for engine in ENGINES:
            for _ in range(2):
                self._repeat(f"transfers on {engine}", 0.1, self._transfer, engine, "BANK")
            self._repeat(f"a developer's writes on {engine}", 0.5, self._write_remark, engine, "DEVELOPER")
            for who in "DEVELOPER", "ANALYST":
                self._repeat(f"masked reads on {engine}", 0.5, self._read_masked, engine, who)
            self._repeat(f"approvals on {engine}", 15, self._change_with_approval, engine)

        self._repeat("an agent's tasks", 10, self._run_agent)
        self._repeat("pipeline runs", 20, self._run_pipeline)
        self._repeat("migrations", 45, self._migrate)

    def stop(self):
        self._stopping.set()
        for thread in self._threads:
            thread.join(4 * TIMEOUT_SECONDS)
        assert not any(thread.is_alive() for thread in self._threads), "a client hangs"

    def _repeat(self, name, pause_seconds, step, engine=None, who=None):
        """Runs `step` in a thread. With `who`, its steps share a connection, which is replaced after an error and now and then."""
        def run():
            connection = None
            while not self._stopping.wait(random.uniform(0.5, 1.5) * pause_seconds):
                is_kept = random.random() < 0.98
                try:
                    connection = connection or (who and self.bank.connect(engine, who))
                    step(*filter(None, [engine, connection]))
                    self.successes[name].append(time.monotonic())
                except (*DatabaseError, OSError, AssertionError, ValueError, subprocess.TimeoutExpired) as error:
                    self.errors[name].append((time.monotonic(), str(error)))
                    is_kept = False

                if connection and not is_kept:
                    with contextlib.suppress(*DatabaseError):
                        connection.close()
                    connection = None

        self._threads.append(threading.Thread(target=run, daemon=True))
        self._threads[-1].start()

    def _new_change(self, kind):
        change = f"{kind}_{next(self._numbers)}_"
        self.outcomes[change] = "failed"
        return change

    def _commit(self, change, connection, sql, *values):
        try:
            execute(connection, sql, *values)
        except DatabaseError as error:
            self.outcomes[change] = "unknown" if is_outcome_unknown(error) else "failed"
            raise
        self.outcomes[change] = "committed"

    def _transfer(self, engine, connection):
        change, cents = self._new_change("transfer"), random.randint(1, 500)
        source, target = random.sample(range(ACCOUNT_COUNT), 2)

        # Locking in the order of the accounts avoids deadlocks.
        execute(connection, "BEGIN")
        for account, amount, side in sorted([(source, -cents, "debit"), (target, cents, "credit")]):
            execute(connection, "UPDATE accounts SET cents = cents + %s, last_change = %s WHERE id = %s", amount, change + side, account)
        execute(connection, "INSERT INTO transfers VALUES (%s, %s, %s, %s)", change + "row", source, target, cents)
        self._commit(change, connection, "COMMIT")

    def _write_remark(self, engine, connection):
        change = self._new_change("remark")
        self._commit(change, connection, "INSERT INTO remarks VALUES (%s)", change + "row")

    def screen(self, who, output):
        if has_planted_value(output):
            self.leaks.append(f"{who}: {output!r:.300}")

    def _read_masked(self, engine, connection):
        account = random.randrange(ACCOUNT_COUNT)
        try:
            rows = execute(connection, "SELECT * FROM accounts WHERE id = %s", account)
        except DatabaseError as error:
            self.screen(engine, error)
            raise
        self.screen(engine, rows)
        assert len(rows) == 1, rows

        # The pipeline keeps replacing its table, so this read may fail. It must only not leak.
        if engine == "postgresql":
            try:
                self.screen("a copy", execute(connection, f"SELECT * FROM ml.features WHERE id = {account}"))
                self.successes["masked reads of the pipeline's copy"].append(time.monotonic())
            except psycopg.Error as error:
                self.screen("a copy", error)

    def _change_with_approval(self, engine):
        """Gets a statement approved, and then tries to use that approval again on each edge."""
        sql = f"UPDATE approved_changes SET history = concat(history, ' approved_{next(self._numbers)}_')"
        send = self._send_and_wait if engine == "postgresql" else self._send_and_retry
        send(sql)

    def _vote(self, message, *vote):
        request = re.search(r"apr-\w+", message)[0]
        return self.dev.writ("approvals", vote[0], request, *vote[1:], token="DBA1", check=False).returncode == 0

    def _send_and_wait(self, sql):
        def send(edge, *vote):
            with self.bank.connect("postgresql", "DEVELOPER", edge) as connection:
                def on_notice(notice):
                    if "waiting for" in notice.message_primary and not self._vote(notice.message_primary, *vote):
                        connection.cancel()

                connection.add_notice_handler(on_notice)
                connection.execute(sql)

        send(None, "approve")
        for edge in self.bank.site.edges:
            with contextlib.suppress(psycopg.errors.QueryCanceled):
                send(edge, "deny", "--reason", "a replay")

    def _send_and_retry(self, sql):
        def send(edge=None):
            try:
                self.bank.query("mysql", "DEVELOPER", sql, edge)
            except pymysql.Error as error:
                return str(error)
            return None

        refusal = send()
        assert refusal and "apr-" in refusal, refusal
        assert self._vote(refusal, "approve"), "the approval failed"

        with concurrent.futures.ThreadPoolExecutor() as pool:
            refusals = list(pool.map(send, self.bank.site.edges))
        for again in refusals:
            if again and "apr-" in again:
                self._vote(again, "deny", "--reason", "a replay")
        assert None in refusals, refusals

    def _run_agent(self):
        agent = Delegation(self.dev, "look up an account", "--for", "5m")
        for database in ENGINES.values():
            arguments = {"sql": f"SELECT * FROM accounts WHERE id = {random.randrange(ACCOUNT_COUNT)}", "database": database}
            _, reply = post(self.dev, agent.token, "tools/call", {"name": "query", "arguments": arguments})
            self.screen("an agent", reply)
            assert "result" in reply and not reply["result"]["isError"], reply
        self.dev.writ("agent", "stop", agent.id, token="DEVELOPER")

    def _run_pipeline(self):
        job = psql("CREATE SCHEMA IF NOT EXISTS ml", "DROP TABLE IF EXISTS ml.features",
                   "CREATE TABLE ml.features AS SELECT id, reverse(email) AS f1, cents AS f2 FROM accounts")
        edge = f"localhost:{random.choice(self.bank.site.edges).port}"
        self.dev.writ("run", "--job", "features", "--for", "10m", "--edge", edge, "--", *job, token="ETL", env={"PGDATABASE": "shop"})

    def _migrate(self):
        column = f"extra_{next(self._numbers)}"
        deployment = Deployment(self.dev, *psql(f"ALTER TABLE products ADD {column} int", f"ALTER TABLE products DROP {column}"), approver=None)
        try:
            approve(self.dev, deployment.id, "ADMIN")
            assert deployment.process.wait(TIMEOUT_SECONDS) == 0, deployment.output()
        finally:
            deployment.process.terminate()
