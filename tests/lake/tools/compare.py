"""Auditors' tools get from the lake what they get from PostgreSQL.

Checks are run against the lake, and against its twin, a database in the PostgreSQL of `writ dev` with the same tables and rows.
What one returns has to be the same. A check that fails against the twin is itself wrong, and is reported so.
"""
import argparse
import collections
import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
from urllib.parse import quote, urlsplit

import psycopg2
import psycopg2.extras

sys.path.insert(0, str(pathlib.Path(__file__).with_name("lake_tools.d")))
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


def read_dev(data):
    shown = subprocess.run(["sh", "-c", 'set -a; . "$0"; env -0', data / "dev.env"], capture_output=True, text=True, check=True).stdout
    return dict(pair.split("=", 1) for pair in shown.split("\0") if pair)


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
    """The twin's URL. Its columns are those of the lake's results, so that the lake's catalogs are held against these."""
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
    """The answer and no error, or the other way round."""
    signal.alarm(SECONDS_FOR_A_CHECK)
    try:
        return check.answer(url), None
    except Exception as error:
        return None, error
    finally:
        signal.alarm(0)


def difference(lake, twin):
    """The first place in which they differ: whole answers would not fit a line."""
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
    """What is wrong and the SQL, or nothing."""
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


def run_checks(options, data):
    dev, passed, failed = read_dev(data), collections.Counter(), collections.Counter()
    signal.signal(signal.SIGALRM, give_up)
    fill_lake(dev)
    with twin_of(dev, data) as twin, contextlib.closing(with_jdbc.Java()) as java:
        for check in [*with_psql.checks(), *with_jdbc.checks(java), *with_python.checks()]:
            if not re.search(options.only, f"{check.tool}: {check.what}"):
                continue
            wrong = failure(check, dev["WRIT_LAKE_URL"], twin)
            (failed if wrong else passed)[check.tool] += 1
            if wrong:
                print(f"FAIL {check.tool}: {check.what:.80}: {' '.join(wrong[0].split()):.200}", flush=True)
            if wrong and wrong[1] and options.verbose:
                print(f"     SQL: {' '.join(wrong[1].split())}", flush=True)
    total = passed + failed
    print("lake-tools-test:", ", ".join(f"{tool} {passed[tool]}/{total[tool]}" for tool in sorted(total)))
    print(f"lake-tools-test: {passed.total()} passed, {failed.total()} failed")
    return 1 if failed or not passed else 0


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("writ", nargs="?", default=os.environ.get("CARGO_TARGET_DIR", "target") + "/debug/writ")
    parser.add_argument("--running", type=pathlib.Path, metavar="DEV-DATA-DIR", help="use this `writ dev`, which nobody else may use meanwhile")
    parser.add_argument("--only", default="", metavar="REGEX", help="the checks in whose `tool: what` this is found")
    parser.add_argument("--verbose", action="store_true", help="show the SQL that failed")
    parser.add_argument("--port-base", default="20700")
    options = parser.parse_args()
    # Who is told to end still removes the twin and stops what it started.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.running:
        return run_checks(options, options.running.resolve())
    with tempfile.TemporaryDirectory() as work:
        # PostgreSQL runs as another user.
        os.chmod(work, 0o755)
        writ, data = os.path.abspath(options.writ), pathlib.Path(work, "dev")
        try:
            started = subprocess.run([writ, "dev", "--data-dir", data, "--port-base", options.port_base, "--separate", "--detach"],
                                     capture_output=True, text=True, check=False)
            return f"lake-tools-test: {started.stderr}" if started.returncode else run_checks(options, data)
        finally:
            subprocess.run([writ, "dev", "stop", "--data-dir", data], capture_output=True, check=False)


if __name__ == "__main__":
    sys.exit(main())
