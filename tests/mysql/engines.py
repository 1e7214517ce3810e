"""One interface to the two sample shops of `writ dev --mysql`, for tests that must hold on both engines."""

import dataclasses
import itertools
import json
from concurrent.futures import ThreadPoolExecutor

import psycopg

from approvals.helpers import show
from testkit.dev import until

from .servers import url_of
from .wire import Connection

ENGINES = ["postgresql", "mysql"]
NAMES = (f"t{number}" for number in itertools.count())


@dataclasses.dataclass
class Result:
    """`rows` has strings. `error` has the code, the message, the detail and the hint, and is empty after a success."""

    rows: list = dataclasses.field(default_factory=list)
    error: str = ""

    def ok(self):
        assert not self.error, self.error
        return self.rows


class PostgresSession:
    def __init__(self, url, application):
        self.connection = psycopg.connect(url, application_name=application, autocommit=True, prepare_threshold=None)

    def run(self, sql, is_prepared=False):
        try:
            cursor = self.connection.execute(sql, binary=is_prepared)
            return Result([tuple(map(str, row)) for row in cursor] if cursor.description else [])
        except psycopg.Error as error:
            return Result(error=f"{error.sqlstate}: {error}")

    def close(self):
        self.connection.close()


class MysqlSession:
    def __init__(self, url, application):
        self.connection = Connection(url, program=application)

    def run(self, sql, is_prepared=False):
        try:
            reply = self.connection.binary(sql) if is_prepared else self.connection.query(sql)
        except OSError as error:
            return Result(error=str(error))
        return Result(reply.rows, str(reply.error or ""))

    def close(self):
        self.connection.socket.close()


class Shop:
    """The sample shop on one engine. `close` ends all of its sessions."""

    def __init__(self, dev, engine):
        self.dev = dev
        self.engine = engine
        self.is_mysql = engine == "mysql"
        self.database = "shop-mysql" if self.is_mysql else "shop"
        self.schema = "shop" if self.is_mysql else "public"
        self.sessions = []
        self.owner = self.connect("DIRECT")

    def close(self):
        for session in self.sessions:
            session.close()

    def connect(self, who="DEVELOPER", application="test"):
        session = MysqlSession(url_of(self.dev, who), application) if self.is_mysql else PostgresSession(self.dev.url(who), application)
        self.sessions.append(session)
        return session

    def direct(self, *statements):
        return [self.owner.run(it).ok() for it in statements][-1]

    def count(self, table, condition="true"):
        return int(self.direct(f"SELECT count(*) FROM {table} WHERE {condition}")[0][0])

    def create_table(self, rows, definition="", options="", name=None):
        """Creates a table with the ids 1 to `rows` and the column `n`, which is 1. Returns its name once the edge knows it."""
        name = name or next(NAMES)
        numbers = f"SELECT seq, 1 FROM seq_0_to_{rows} WHERE seq > 0" if self.is_mysql else f"SELECT generate_series(1, {rows}), 1"
        self.direct(f"CREATE TABLE {name} (id int PRIMARY KEY, n int {definition}) {options}", f"INSERT INTO {name} {numbers}")
        self.wait_for_table(name)
        return name

    def wait_for_table(self, name):
        session = self.connect()
        until("the edge to see the table", lambda: not session.run(f"SELECT count(*) FROM {name} WHERE id = n").error, interval=0.1)
        session.close()

    def sleep_sql(self, seconds):
        # MySQL reports an interrupted SLEEP as an error only if the query reads a table.
        return f"SELECT {'sleep' if self.is_mysql else 'pg_sleep'}({seconds}) FROM products WHERE id < 2"

    def request_for(self, marker, who="DBA1"):
        """Waits for the pending request whose JSON contains `marker`."""
        is_it = lambda it: it["database"] == self.database and marker in json.dumps(it)
        pending = lambda: json.loads(self.dev.writ("approvals", "list", "--json", token=who).stdout)
        return until("the request", lambda: next(filter(is_it, pending()), None), interval=0.1)

    def held(self, session, sql, marker=None, who="DBA1"):
        """Runs a statement that must be held, withdraws its request, and returns that request as `who` sees it."""
        with ThreadPoolExecutor(1) as threads:
            run = threads.submit(session.run, sql)
            try:
                request = show(self.dev, self.request_for(marker or sql, who)["id"], who)
            finally:
                if not self.is_mysql:
                    session.connection.cancel()
            assert run.result().error
        self.dev.writ("approvals", "deny", request["id"], "--reason", "only a test", token="DBA1", check=False)
        return request

    def approved(self, session, sql):
        """Runs a statement that must be held, approves it, and returns its result."""
        with ThreadPoolExecutor(1) as threads:
            run = threads.submit(session.run, sql)
            self.dev.writ("approvals", "approve", self.request_for(sql)["id"], token="DBA1")
            result = run.result()
        return session.run(sql) if "again" in result.error and self.is_mysql else result

    def records(self, application, condition="true", columns="*"):
        """Waits for the finished statements of the sessions with this application name."""
        query = (f"SELECT {columns} FROM statements WHERE database = '{self.database}' AND application_name = '{application}' "
                 f"AND ended_at IS NOT NULL AND {condition} ORDER BY lake_index")
        return until("the records", lambda: self.dev.lake(query), interval=0.3)
