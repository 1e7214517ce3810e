r"""Sends each case to the lake and to a PostgreSQL copy of its tables, and compares the answers.

In answers/*.sql each line is one case, and a line that starts with `--` is a comment.
    ? SQL                  the lake may refuse, but not with XX000
    ! SQL                  numbers are compared as texts, not to 14 digits; both marks are `? ! `
    SQL ;; SQL ;; SQL      messages on a fresh connection, with tags and transaction status; `SQL ;;` is a single one
    SQL \bind ["a", null, ["int4", "5"], ["int4", "5", "binary"]]      parameters; a bare one has no type
    @name = TEXT           no case: `@name` stands for TEXT in the rest of the file
    ⏎                      a line break
"""
import collections
import contextlib
import decimal
import functools
import json
import os
import pathlib
import re
import signal

import psycopg
from psycopg import pq

from testkit.dev import until

PATIENCE_SECONDS, WIDTH = 120, 160
TABLES, COPY, FRACTIONS = ("statements", "access", "sessions"), "answers", {700, 701, 1700}
FAMILIES = {oid: family for family, oids in {
    "number": (20, 21, 23, 26, *FRACTIONS), "text": (18, 19, 25, 114, 705, 1042, 1043, 3802),
    "number[]": (1005, 1007, 1016, 1021, 1022, 1028, 1231), "text[]": (199, 1002, 1003, 1009, 1014, 1015, 3807)}.items() for oid in oids}
# From the mildest to the worst. `beyond`: the lake answers what PostgreSQL has no function for, or does not support, which misleads nobody.
VERDICTS = ("same", "beyond", "refused", "STATE", "WRONG")
BEYOND, BREAKDOWNS, LAST = ("42883", "0A000"), ("XX", "08"), "SELECT 1 AS the_last"
TRAFFIC = [
    "SELECT id, full_name, ssn, email FROM customers ORDER BY id LIMIT 3", "SELECT count(*) FROM orders", "SELECT 1 / 0", "SELEC 1",
    "SELECT *\n  FROM products\n WHERE id < 5", "select 'Grüße, 世界', 'a\\b', '50%_', 'say \"hi\"'\t-- a, comment\n", "SELECT * FROM nowhere",
    "SELECT c.loyalty_tier, count(*) FROM customers c JOIN orders o ON o.customer_id = c.id GROUP BY 1", "BEGIN; SELECT 2; COMMIT",
    "UPDATE customers SET loyalty_tier = loyalty_tier WHERE id = 1", "SELECT id FROM orders WHERE id < 0",
]
# Each differs in one way that the comparer must see: the lake is asked the first, PostgreSQL the second.
CONTROLS = [("SELECT version() AS a",) * 2, ("SELECT 1 AS a", "SELECT 1 AS b"), ("SELECT 1 AS a", "SELECT '1' AS a"), ("SELECT 1 AS a", "SELECT 1 / 0 AS a"),
            ("SELECT 1.000000000001::float8 AS a", "SELECT 1.0 AS a"), ("SELECT '' AS a", "SELECT NULL::text AS a"),
            ("SELECT seq FROM statements ORDER BY seq DESC", "SELECT seq FROM statements ORDER BY seq")]
# The variables of the instance; `prepare` sets them.
dev = {}


class Result(collections.namedtuple("Result", "names types rows tag state message", defaults=([], [], [], "", "", ""))):
    def __str__(self):
        return f"{self.state} {self.message}" if self.state else str(self.rows) if self.types else self.tag


def text(raw):
    return None if raw is None else bytes(raw).decode(errors="backslashreplace")


def eventually(what, attempt):
    until(what, attempt, PATIENCE_SECONDS, interval=0.2)


def connect(url):
    return psycopg.connect(url, autocommit=True, prepare_threshold=None)


def postgres_url(database):
    password = (pathlib.Path(dev["WRIT_DATA_DIR"]) / "secrets/postgres.password").read_text().strip()
    return psycopg.conninfo.make_conninfo(dev["WRIT_DIRECT_URL"], user="postgres", password=password, dbname=database, options="-c TimeZone=UTC")


@functools.cache
def translator():
    return connect(postgres_url(COPY)).pgconn


@functools.cache
def decoded(oid, raw):
    """PostgreSQL reads the binary values of both sides: a driver's loaders would lose months, infinities and bounds of lists."""
    if oid in (705, 2249, 2287):
        return text(raw)
    result = translator().exec_params(b"SELECT $1", [raw], [oid], [1])
    return text(result.get_value(0, 0)) if result.ntuples else f"unreadable as type {oid}: {raw.hex()}"


def parameter(given):
    """Returns a parameter's value, type and format."""
    kind, value, *binary = given if isinstance(given, list) else (None, given)
    value = None if value is None else value.encode()
    if not kind:
        return value, 0, 0
    typed = translator().exec_params(f"SELECT $1::{kind}".encode(), [value], result_format=1)
    assert typed.ntuples, typed.error_message
    return (typed.get_value(0, 0), typed.ftype(0), 1) if binary else (value, typed.ftype(0), 0)


def read(wire, result, binary):
    if result.status == pq.ExecStatus.FATAL_ERROR:
        state = text(result.error_field(pq.DiagnosticField.SQLSTATE)) or "08006"
        return Result(state=state, message=text(result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or result.error_message))
    if result.status == pq.ExecStatus.COPY_OUT:
        data = b""
        while (part := wire.get_copy_data(0))[0] > 0:
            data += part[1]
        return Result(["copy"], [25], [[line] for line in text(data).split("\n")])
    types = [result.ftype(column) for column in range(result.nfields)]
    value = lambda oid, raw: decoded(oid, raw) if binary and raw is not None else text(raw)
    rows = [[value(oid, result.get_value(row, column)) for column, oid in enumerate(types)] for row in range(result.ntuples)]
    return Result([text(result.fname(column)) for column in range(result.nfields)], types, rows, text(result.command_status))


class Side:
    """A connection to one of the two servers. It reconnects if a case ends the session."""

    def __init__(self, url, *settings):
        self.url, self.settings, self.connection = url, settings, None

    def close(self):
        if self.connection:
            self.connection.close()

    def is_connected(self):
        if not self.connection or self.connection.closed:
            with contextlib.suppress(psycopg.OperationalError):
                self.connection = connect(self.url)
                for setting in self.settings:
                    self.connection.execute(setting)
        return self.connection and not self.connection.closed

    def ask(self, message, binary=False):
        """The results of one message, and the transaction status after it."""
        eventually("a connection", self.is_connected)
        wire, results = self.connection.pgconn, []
        sql, _, bound = message.partition(" \\bind ")
        try:
            wire.nonblocking = 0
            if bound or binary:
                values, types, formats = list(zip(*map(parameter, json.loads(bound or "[]")))) or (None, None, None)
                wire.send_query_params(sql.encode(), values, types, formats, int(binary))
            else:
                wire.send_query(sql.encode())
            while (result := wire.get_result()) is not None:
                results.append(read(wire, result, binary))
        except psycopg.OperationalError as error:
            self.close()
            return [Result(state="08006", message=str(error))], "UNKNOWN"
        # Rows that came before an error are no answer, and of a SELECT libpq drops them itself.
        if results[-1].state and len(results) > 1 and results[-2].names == ["copy"] and not results[-2].tag:
            del results[-2]
        return results, pq.TransactionStatus(wire.transaction_status).name

    def table(self, sql):
        if (result := self.ask(sql)[0][-1]).state:
            raise AssertionError(f"{sql}: {result}")
        return result


def make_traffic():
    for who in ("DEVELOPER", "ADMIN", "DBA1", "AGENT"):
        with connect(dev[f"WRIT_URL_{who}"] + f"&application_name=of-{who.lower()}") as connection:
            # An agent's write would wait for an approval.
            for sql in [it for it in TRAFFIC if not it.startswith("UPDATE")] + ["DROP TABLE orders"] if who == "AGENT" else TRAFFIC:
                with contextlib.suppress(psycopg.Error):
                    connection.execute(sql)
            connection.execute("SELECT id FROM products WHERE id = %s OR %s = 'x'", (2, who))
    with connect(dev["WRIT_URL_DEVELOPER"]) as connection:
        connection.execute(LAST)


def extent(side):
    """Returns a fingerprint of the tables. Counts are enough, because rows are only added or given an end time."""
    return [side.ask(f"SELECT count(*), count({'time' if table == 'access' else 'ended_at'}), max(seq) FROM {table}")[0][-1].rows for table in TABLES]


def copy_tables(lake):
    with connect(postgres_url("postgres")) as connection:
        if not connection.execute("SELECT FROM pg_database WHERE datname = %s", (COPY,)).rowcount:
            connection.execute(f"CREATE DATABASE {COPY} TEMPLATE template0 ENCODING UTF8 LC_COLLATE 'C' LC_CTYPE 'C.UTF-8'")
    postgres = Side(postgres_url(COPY))
    for table in TABLES if extent(postgres) != extent(lake) else ():
        result = lake.table(f"SELECT * FROM {table}")
        columns = ", ".join(f'"{name}" {psycopg.postgres.types[oid].name}' for name, oid in zip(result.names, result.types))
        postgres.table(f"DROP TABLE IF EXISTS {table}; CREATE TABLE {table} ({columns})")
        with connect(postgres.url) as connection, connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            for row in result.rows:
                copy.write_row(row)
    return postgres


def is_ordered(sql):
    """Returns whether the statement orders its rows. An ORDER BY in parentheses, as in a window, does not count."""
    sql = sql.upper()
    if sql.startswith(("FETCH", "COPY")):
        return sql.startswith("FETCH") or "ORDER BY" in sql
    sql, found = re.sub(r"'[^']*'", "", sql), 1
    while found:
        sql, found = re.subn(r"\([^()]*\)", "", sql)
    return "ORDER BY" in sql


def number(value):
    with contextlib.suppress(decimal.InvalidOperation, TypeError):
        if (it := decimal.Decimal(value)).is_finite():
            return it


def row_difference(ours, theirs, ordered, exact):
    loose = [oid in FRACTIONS and not exact for oid in theirs.types]

    def key(row):
        return [f"{float(value) + 0:.9e}" if is_loose and number(value) is not None else repr(value) for value, is_loose in zip(row, loose)]

    def agree(one, other, is_loose):
        if one == other or not is_loose or None in (numbers := (number(one), number(other))):
            return one == other
        return abs(numbers[0] - numbers[1]) <= decimal.Decimal(5).scaleb(numbers[1].adjusted() - 14) * bool(numbers[1])

    if len(ours.rows) != len(theirs.rows):
        return f"{len(ours.rows)} rows {ours}", f"{len(theirs.rows)} rows {theirs}"
    pairs = zip(*(it.rows if ordered else sorted(it.rows, key=key) for it in (ours, theirs)))
    different = [pair for pair in pairs if not all(map(agree, *pair, loose))]
    return different and tuple(str(list(rows)) for rows in zip(*different))


def difference(ours, theirs, sql, exact):
    """Returns the differing parts of two results. Values are compared first, so that a column name does not hide them."""
    families = [[FAMILIES.get(oid, oid) for oid in it.types] for it in (ours, theirs)]
    if len(ours.types) == len(theirs.types) and (rows := row_difference(ours, theirs, is_ordered(sql), exact)):
        return rows
    for what, pair in (("types", families), ("names", (ours.names, theirs.names)), ("tag", (ours.tag, theirs.tag))):
        if pair[0] != pair[1]:
            return tuple(f"{what} {it}" for it in pair)


def compare(lake, postgres, sql, exact=False):
    """Returns the verdict on two answers to one message, and both answers as text."""
    for ours, theirs in zip(lake[0], postgres[0]):
        if ours.state and not theirs.state:
            return "refused", str(ours), str(theirs)
        if theirs.state and not ours.state:
            return "beyond" if theirs.state in BEYOND else "WRONG", str(ours), str(theirs)
        if ours.state[:2] != theirs.state[:2]:
            return "STATE", str(ours), str(theirs)
        if found := difference(ours, theirs, sql, exact):
            return "WRONG", *found
    ends = [f"{len(results)} results, then {status}" for results, status in (lake, postgres)]
    return ("same", str(lake[0][-1]), str(postgres[0][-1])) if ends[0] == ends[1] else ("WRONG", *ends)


def run_query(sides, sql, exact):
    """Runs a query with text and with binary results, and returns the worse verdict."""
    found = []
    for binary in (False,) if sql.startswith(("COPY", "SET")) else (False, True):
        found.append((*compare(*(side.ask(sql, binary) for side in sides), sql, exact), "(binary) " * binary + sql))
    return max(found, key=lambda it: (VERDICTS.index(it[0]), it[1].startswith(BREAKDOWNS)))


def run_session(urls, case, exact):
    """Runs a case of several messages. Stops at the first difference, because the sessions are then in different states."""
    with contextlib.closing(Side(urls[0])) as lake, contextlib.closing(Side(urls[1])) as postgres:
        for place, message in enumerate(filter(None, map(str.strip, case.split(";;"))), 1):
            verdict, ours, theirs = compare(lake.ask(message), postgres.ask(message), message, exact)
            if verdict != "same":
                return verdict, ours, theirs, f"(message {place}: {message}) {case}"
    return verdict, ours, theirs, case


def cases(name, lines, only):
    names = {}
    for place, line in enumerate(lines, 1):
        if definition := re.fullmatch(r"(@\w+) = (.*)", line):
            names[definition[1]] = definition[2]
        elif line and not line.startswith("--") and re.search(only, f"{name}:{place} {line}"):
            marks, written = re.fullmatch(r"((?:[?!] )*)(.*)", line).groups()
            yield f"{name}:{place}", marks, re.sub(r"@\w+", lambda it: names.get(it[0], it[0]), written).replace("⏎", "\n")


def run_file(name, lines, urls, only):
    """Runs the cases that match `only`. Returns the number of cases per verdict, and a description of each failure."""
    counts, failures = collections.Counter(), []
    cut = lambda said: " ".join(said.split("\n"))[:WIDTH]
    # The timeout only ends a query that hangs. A debug build needs 20 s for some plans on a busy machine.
    sides = [Side(url, f"SET statement_timeout = '{PATIENCE_SECONDS}s'") for url in urls]
    for place, marks, case in cases(name, lines, only):
        verdict, ours, theirs, sql = run_session(urls, case, "!" in marks) if ";;" in case else run_query(sides, case, "!" in marks)
        is_allowed = "?" in marks and verdict in ("refused", "STATE") and not ours.startswith(BREAKDOWNS)
        fails = verdict not in ("same", "beyond") and not is_allowed
        counts["refused, as they may be" if is_allowed else verdict] += 1
        if fails:
            failures.append(f"{place} {verdict} {sql}\n    lake: {cut(ours)}  |  PostgreSQL: {cut(theirs)}")
    sides[0].close(), sides[1].close()
    return counts, failures


def prepare(variables):
    """Fills the lake, stops the edge, and copies the tables to PostgreSQL. Returns a `Side` for each of the two servers."""
    dev.update(variables)
    lake = Side(dev["WRIT_LAKE_URL"])
    last = f"SELECT 1 FROM statements t JOIN sessions s ON s.session_id = t.session_id WHERE t.statement_text = '{LAST}' AND s.ended_at IS NOT NULL"
    if not lake.table(last).rows:
        make_traffic()
        eventually("the lake has all statements", lambda: lake.table(last).rows)
    os.kill(int(dev["WRIT_PID_EDGE"]), signal.SIGKILL)  # Only edges add to these tables.
    eventually("the copy has what the lake has", lambda: extent(copy_tables(lake)) == extent(lake))
    translator()  # Connects now: the connections that a test opens are closed if it fails.
    return lake, copy_tables(lake)
