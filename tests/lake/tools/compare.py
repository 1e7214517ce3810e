"""Runs the checks of one client family against the lake and against its twin, a PostgreSQL database with the same tables and rows.

Both must give the same answer. A check that fails on the twin is itself wrong, and is reported as such. This is a separate
program because it needs the PyPI builds of the drivers; test_client_tools.py runs it in the environment of `writ dev`.

Usage: compare.py psql|jdbc|python REGEX
"""
import collections
import contextlib
import os
import pathlib
import re
import signal
import sys
import time
from urllib.parse import quote, urlsplit

import psycopg2
import psycopg2.extras

import with_jdbc
import with_psql
import with_python
from common import JUDGED, ask

SECONDS_FOR_A_CHECK, PATIENCE_SECONDS = 90, 120
COPIED = ["sessions", "statements", "access"]
# The keys that checks look for; the lake may have more. NOT VALID: tools read these, nothing has to enforce them.
KEYS = """ALTER TABLE sessions ADD PRIMARY KEY (session_id); ALTER TABLE statements ADD PRIMARY KEY (statement_id);
ALTER TABLE access ADD FOREIGN KEY (statement_id) REFERENCES statements NOT VALID"""
LAST = "SELECT 1 AS last_for_tools"
# Several people, decisions and sizes, an error, and a text with all that COPY has to escape.
TRAFFIC = [*(("DEVELOPER", f"SELECT id FROM products LIMIT {rows}") for rows in range(20)), ("ADMIN", "SELECT 1/0"),
           ("DEVELOPER", "SELECT email FROM customers LIMIT 3"), ("AGENT", "DROP TABLE customers"),
           ("ADMIN", "SELECT 'a\tb\nc \\ \"ü\", d' AS awkward"), ("DEVELOPER", LAST)]


def fill_lake(dev):
    def is_filled():
        return ask(dev["WRIT_LAKE_URL"], f"SELECT 1 FROM statements WHERE statement_text = '{LAST}' AND ended_at IS NOT NULL")

    if is_filled():
        return
    for who, sql in TRAFFIC:
        with contextlib.suppress(psycopg2.Error):
            ask(dev[f"WRIT_URL_{who}"], sql)
    end = time.monotonic() + PATIENCE_SECONDS
    while not is_filled():
        assert time.monotonic() < end, "the statements do not reach the lake"
        time.sleep(0.2)


@contextlib.contextmanager
def twin_of(dev, data):
    """Creates the twin and yields its URL. Its columns come from the lake's results, which tests the lake's catalogs against them."""
    server, name = urlsplit(dev["WRIT_DIRECT_URL"]), f"lake_twin_{os.getpid()}"
    password = quote((data / "secrets/postgres.password").read_text().strip(), safe="")
    home, twin = (f"postgresql://postgres:{password}@{server.hostname}:{server.port}/{it}?sslmode=disable" for it in ("postgres", name))
    ask(home, f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'", f"ALTER DATABASE {name} SET timezone = 'UTC'")
    try:
        types = dict(ask(twin, "SELECT oid, format_type(oid, NULL) FROM pg_type WHERE typtype = 'b' AND typname <> '_record'"))
        with contextlib.closing(psycopg2.connect(dev["WRIT_LAKE_URL"])) as lake, contextlib.closing(psycopg2.connect(twin)) as copy:
            lake.autocommit = copy.autocommit = True
            source, target = lake.cursor(), copy.cursor()
            for table in with_psql.TABLES:
                source.execute(f"SELECT * FROM {table}" + ("" if table in COPIED else " LIMIT 0"))
                columns = ", ".join(f'"{it.name}" {types.get(it.type_code, "text")}' for it in source.description)
                target.execute(f"CREATE TABLE {table} ({columns})")
                psycopg2.extras.execute_values(target, f"INSERT INTO {table} VALUES %s", source.fetchall())
            target.execute(KEYS)
        yield twin
    finally:
        ask(home, f"DROP DATABASE {name} WITH (FORCE)")


def give_up(*_):
    raise TimeoutError(f"no answer within {SECONDS_FOR_A_CHECK} s")


def attempt(check, url):
    """Returns (answer, None) or (None, error)."""
    signal.alarm(SECONDS_FOR_A_CHECK)
    try:
        return check.answer(url), None
    except Exception as error:
        return None, error
    finally:
        signal.alarm(0)


def difference(lake, twin):
    """Describes the first difference between two answers."""
    if isinstance(lake, (list, tuple)) and isinstance(twin, (list, tuple)):
        if len(lake) != len(twin):
            return f"{len(lake)} items, not {len(twin)}: {lake!r:.80} where PostgreSQL has {twin!r:.80}"
        for ours, theirs in zip(lake, twin):
            if ours != theirs:
                return difference(ours, theirs)
    if isinstance(lake, (str, bytes)) and type(lake) is type(twin):
        start = max(len(os.path.commonprefix([lake, twin])) - 40, 0)
        lake, twin = lake[start:], twin[start:]
    return f"{lake!r:.90} where PostgreSQL has {twin!r:.90}"


def failure(check, lake, twin):
    """Runs a check. Returns the problem and its SQL, or None if the check passes."""
    answer, error = attempt(check, lake)
    if answer is JUDGED:
        return None
    expected, own_fault = attempt(check, twin)
    blame, error = ("THE CHECK FAILS ON POSTGRESQL: ", own_fault) if own_fault else ("", error)
    if not error:
        return None if answer == expected else (difference(answer, expected), check.sql)
    # pandas and SQLAlchemy wrap what the driver said.
    if not hasattr(error, "statement") and hasattr(error.__cause__, "statement"):
        error = error.__cause__
    return blame + (str(getattr(error, "orig", error)) or repr(error)), getattr(error, "statement", None) or check.sql


def run_checks(family, only):
    """Prints each failure, and returns the exit code."""
    dev, passed, failed = os.environ, collections.Counter(), collections.Counter()
    signal.signal(signal.SIGALRM, give_up)
    fill_lake(dev)
    with twin_of(dev, pathlib.Path(dev["WRIT_DATA_DIR"])) as twin, contextlib.closing(with_jdbc.Java()) as java:
        for check in {"psql": with_psql.checks(), "jdbc": with_jdbc.checks(java), "python": with_python.checks()}[family]:
            if not re.search(only, f"{check.tool}: {check.what}"):
                continue
            wrong = failure(check, dev["WRIT_LAKE_URL"], twin)
            (failed if wrong else passed)[check.tool] += 1
            if wrong:
                print(f"FAIL {check.tool}: {check.what:.80}: {' '.join(wrong[0].split()):.200}", flush=True)
            if wrong and wrong[1]:
                print(f"     SQL: {' '.join(wrong[1].split())}", flush=True)
    total = passed + failed
    print(", ".join(f"{tool} {passed[tool]}/{total[tool]}" for tool in sorted(total)))
    print(f"{passed.total()} passed, {failed.total()} failed")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(run_checks(*sys.argv[1:]))
