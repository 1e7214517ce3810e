"""The three clients of loadtest/run lake-pressure: one sends long statements, one runs worst-case queries, and one measures ingest delay."""
import collections
import itertools
import os
import statistics
import sys
import threading
import time

import psycopg2

from processes import below, proportional, resident

WORST = [
    "SELECT count(*) FROM records a CROSS JOIN records b CROSS JOIN records c WHERE a.seq + b.seq + c.seq = 7",
    "SELECT max(length(statement_text)) FROM (SELECT statement_text FROM statements ORDER BY 1 OFFSET 1) sorted",
    "SELECT count(DISTINCT statement_text) FROM statements",
    "SELECT count(*) FROM statements a JOIN statements b USING (statement_text)",
]
# The readers that take turns measuring the delay. The first shares a runner with the worst-case queries, so it also waits for them.
LOOKERS = {"the worst-case reader": {}, "another reader": {"user": "ada", "password": os.environ["OTHERS_TOKEN"]}}
ONCE = "with their program counted once"
LONG, done, ends, peaks = int(sys.argv[1]), threading.Event(), collections.Counter(), collections.Counter()


def connect(url, **who):
    connection = psycopg2.connect(os.environ[url], **who)
    connection.autocommit = True
    return connection.cursor()


def send_long():
    edge = connect("WRIT_URL_DEVELOPER")
    for _ in range(LONG):
        edge.execute(f"SELECT length('{os.urandom(500_000).hex()}')")
    done.set()


def ask_worst():
    for sql in itertools.takewhile(lambda _: not done.is_set(), itertools.cycle(WORST)):
        try:
            lake = connect("WRIT_LAKE_URL")
            lake.execute("SET statement_timeout = 10000")
            lake.execute(sql)
            ends["answered"] += 1
        except psycopg2.Error as error:
            ends[error.pgcode] += 1


def watch_memory():
    lake = os.environ["WRIT_PID_LAKE"]
    while not done.wait(0.1):
        try:
            now = {"ingest": resident(lake), "SQL": sum(map(resident, below(lake)))}
            now["both"] = sum(now.values())
            if now["both"] > peaks[ONCE]:
                now[ONCE] = sum(map(proportional, [lake, *below(lake)]))
        except OSError:
            continue
        for name, size in now.items():
            peaks[name] = max(peaks[name], size)


def wait_for(number, edge, who):
    edge.execute(f"SELECT 1 AS probe_{number}")
    sent = time.monotonic()
    while True:
        try:
            lake = connect("WRIT_LAKE_URL", **who)
            lake.execute("SELECT count(*) FROM records WHERE kind = 'intent' AND application_name = 'probe'")
            if lake.fetchone()[0] > number:
                return time.monotonic() - sent
        except psycopg2.Error as error:
            ends[f"{error.pgcode} of the probe"] += 1
        time.sleep(0.1)


since = time.time()
for work in (send_long, ask_worst, watch_memory):
    threading.Thread(target=work, daemon=True).start()
begun, waits, turns = time.monotonic(), collections.defaultdict(list), enumerate(itertools.cycle(LOOKERS))
probe = psycopg2.connect(os.environ["WRIT_URL_DEVELOPER"], application_name="probe")
probe.autocommit = True
while not done.wait(0.5):
    number, looker = next(turns)
    waits[looker].append(wait_for(number, probe.cursor(), LOOKERS[looker]))
print(f"{LONG} statements of 1 MB in {time.monotonic() - begun:.0f} s; worst-case query outcomes: {dict(ends)}")
for looker, all_of in waits.items():
    print(f"{len(all_of)} probe statements were visible after a median of {statistics.median(all_of):.1f} s, {max(all_of):.1f} s at most, for {looker}")
reader = connect("WRIT_LAKE_URL", **LOOKERS["another reader"])
reader.execute("SELECT max(extract(epoch FROM received_at - at)) FROM records WHERE kind = 'intent' AND at >= to_timestamp(%s)", [since])
print(f"longest delay from a decision to the start of its commit: {reader.fetchone()[0]:.1f} s")
print("peak memory:", ", ".join(f"{name} {size / 1e6:.0f} MB" for name, size in peaks.items()))
