"""Runs the questions of audit-lake/examples/ask.rs on a running lake, over its SQL port, as each kind of reader.

All synthetic records belong to one database and one environment, so every reader can read all statements and must get the same row counts.
"""
import json
import os
import pathlib
import statistics
import subprocess
import sys
import time

import psycopg2

from processes import below, resident

TIMES = 2
# Each kind of reader, with the group that grants its access and the expected prefix of `session_scope()`.
READERS = {"auditor": ("auditors", "all"), "auditor of prod": ("auditors-prod", "of environment"), "owner": ("dba", "of database")}
# How long the lake may take to apply a group change, in seconds.
HEARD_WITHIN = 30
# Typical ad hoc queries. Each names the larger table first and returns one row.
JOINS = {
    "statements JOIN access": "statements s JOIN access a USING (statement_id) WHERE a.relation_name = 't7' AND a.column_name = 'email'",
    "access JOIN statements": "access a JOIN statements s USING (statement_id) WHERE s.rows > 1000",
    "access JOIN sessions": "access a JOIN sessions s USING (session_id) WHERE s.client_address = '10.0.0.7:50000'",
    "IN, few values": "statements WHERE actor_user IN (SELECT actor_user FROM access WHERE tag IS NOT NULL)",
    "NOT IN": "statements WHERE session_id NOT IN (SELECT session_id FROM sessions)",
}
writ, asked = sys.argv[1], json.loads(pathlib.Path(sys.argv[2]).read_text())["questions"]


def session(group, scope):
    as_admin = {**os.environ, "WRIT_TOKEN": os.environ["WRIT_TOKEN_ADMIN"]}
    subprocess.run([writ, "identities", "groups", "user:audrey", group], env=as_admin, check=True, stdout=subprocess.DEVNULL)
    end, outcome = time.monotonic() + HEARD_WITHIN, None
    while time.monotonic() < end:
        try:
            cursor = psycopg2.connect(os.environ["WRIT_LAKE_URL"]).cursor()
            cursor.connection.autocommit = True
            cursor.execute("SELECT coalesce(session_scope(), 'all')")
            if (outcome := cursor.fetchone()[0]).startswith(scope):
                return cursor
        except psycopg2.Error as error:
            outcome = error
        time.sleep(0.1)
    sys.exit(f"unexpected scope for a member of {group}: {outcome}")


def timed(cursor, question):
    begun = time.perf_counter()
    cursor.execute(question["sql"])
    if any(f"FROM {table}" in question["sql"] for table in ("statements", "access")):
        assert cursor.rowcount == question["rows"], f"{question['name']}: {cursor.rowcount} rows, and the engine had {question['rows']}"
    return time.perf_counter() - begun


lake, seconds, memory = int(os.environ["WRIT_PID_LAKE"]), {}, 0
for reader, how in READERS.items():
    print(f"querying as {reader}", file=sys.stderr)
    cursor, seconds[reader] = session(*how), []
    for question in asked:
        seconds[reader].append(min(timed(cursor, question) for _ in range(TIMES)))
        memory = max(memory, sum(map(resident, [lake, *below(lake)])))
    seconds[reader].append(statistics.geometric_mean(seconds[reader]))
    seconds[reader] += [timed(cursor, {"name": name, "sql": f"SELECT count(*) FROM {rows}", "rows": 1}) for name, rows in JOINS.items()]
print(f"\n| over the SQL port, ms | {' | '.join(READERS)} |\n|---{'|---' * len(READERS)}|")
for name, *times in zip([*(question["name"] for question in asked), "geometric mean", *JOINS], *seconds.values()):
    print(f"| {name} | {' | '.join(f'{it * 1000:.0f}' for it in times)} |")
print(f"\nAfter a built-in question, the lake's processes used at most {memory / 1e6:.0f} MB in total.")
