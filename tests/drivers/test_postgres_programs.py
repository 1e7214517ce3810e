"""PostgreSQL's own programs through the edge: pgbench, pg_restore, and replication clients."""

import os
import re

import pytest

from approvals.helpers import Deployment

from .helpers import definitions, execute, run, same

pytestmark = pytest.mark.timeout(900)

BENCH = ["-n", "-c", "8", "-j", "2", "-t", "40", "--random-seed=7"]
PIPELINE = r"""
\set aid random(1, 100000)
\startpipeline
BEGIN;
UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :aid;
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
COMMIT;
\endpipeline
"""
SUMS = """SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
  (SELECT sum(bbalance) FROM pgbench_branches), count(*), sum(delta), md5(string_agg(x::text, ' ' ORDER BY x::text))
  FROM (SELECT tid, bid, aid, delta FROM pgbench_history) x"""


def value(dev, text):
    return run(dev, ["psql", dev.url("DIRECT"), "-X", "-A", "-t", "-c", text]).stdout.strip()


def test_pgbench_totals_match_a_direct_connection_in_every_protocol(dev):
    """Each protocol and a pipeline, eight clients at once: the same sums as directly, no transaction lost."""
    script = os.path.join(dev.dir, "pipeline.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write(PIPELINE)
    ways = {"simple": ["-M", "simple"], "extended": ["-M", "extended"], "prepared": ["-M", "prepared"],
            "pipeline": ["-M", "prepared", "-f", script]}
    results = []
    for who in ["DEVELOPER", "DIRECT"]:
        Deployment(dev, "pgbench", "-iq").end() if who == "DEVELOPER" else run(dev, ["pgbench", "-iq", dev.url(who)])
        found = [value(dev, "SELECT count(*) FROM pgbench_accounts")]
        for name, args in ways.items():
            done = run(dev, ["pgbench", *BENCH, *args, dev.url(who)])
            counted = re.search(r"actually processed: (\S+)", done.stdout)
            failures = re.search(r"failed transactions: (\d+)", done.stdout)
            found += [name, counted and counted[1], failures and failures[1], value(dev, SUMS)]
        results.append("\n".join(map(str, found)))
        execute(dev, "DIRECT", "DROP TABLE pgbench_accounts, pgbench_branches, pgbench_tellers, pgbench_history")
    same("what pgbench leaves", *results)
    print(f"{len(ways)} ways, 8 clients, 320 transactions each")


def test_pg_restore_restores_schema_and_data_through_the_edge(dev):
    """A dump of definitions and data in the custom format, restored."""
    dump = os.path.join(dev.dir, "mig.dump")
    execute(dev, "DIRECT", "CREATE SCHEMA mig; CREATE TABLE mig.a (id int PRIMARY KEY, b text DEFAULT 'x', c numeric(8, 2));"
            "CREATE INDEX ON mig.a (b); CREATE SEQUENCE mig.s START 7; CREATE VIEW mig.v AS SELECT id FROM mig.a;"
            "INSERT INTO mig.a SELECT n, E'tab\\t' || n, n / 7.0 FROM generate_series(1, 5000) n; SELECT nextval('mig.s')")
    content = "SELECT count(*), md5(string_agg(a::text, ',' ORDER BY id)), (SELECT last_value FROM mig.s) FROM mig.a"
    wanted = definitions(dev, "mig") + value(dev, content)
    run(dev, ["pg_dump", dev.url("DIRECT"), "-Fc", "--schema", "mig", "--no-owner", "-f", dump])
    for args in [[], ["-1"], ["-j", "2"]]:
        execute(dev, "DIRECT", "DROP SCHEMA mig CASCADE")
        Deployment(dev, "pg_restore", "--no-owner", "--no-acl", "--exit-on-error", *args, "-d", "shop", dump).end()
        same("what was restored", definitions(dev, "mig") + value(dev, content), wanted)
    execute(dev, "DIRECT", "DROP SCHEMA mig CASCADE")
    print("plain, in one transaction, two jobs")


def test_replication_connections_are_refused(dev):
    """Refused, with words, and nothing is written."""
    target = os.path.join(dev.dir, "base")
    said = []
    commands = {
        "pg_basebackup": ["pg_basebackup", "-d", dev.url("ADMIN"), "-D", target],
        "pg_receivewal": ["pg_receivewal", "-d", dev.url("ADMIN"), "-D", dev.dir, "--no-loop"],
        "replication=database": ["psql", dev.url("ADMIN") + "&replication=database", "-X", "-c", "IDENTIFY_SYSTEM"],
        "replication=true": ["psql", dev.url("ADMIN") + "&replication=true", "-X", "-c", "IDENTIFY_SYSTEM"],
    }
    for name, args in commands.items():
        done = run(dev, args, False)
        assert done.returncode != 0 and "FATAL:" in done.stderr, (name, done)
        said.append(f"{name}: {re.search('FATAL:  (.*)', done.stderr)[1]}")
    assert not os.path.exists(target) or not os.listdir(target), "something was copied"
    print("refused; " + "; ".join(said))
