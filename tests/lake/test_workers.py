"""Workers that read the lake's bucket, and announce themselves to a running lake (docs/reference/lake-workers.md)."""

import contextlib
import datetime
import functools
import json
import os
import re
import signal
import time
import tomllib

import psycopg2
import pytest

from monitoring.helpers import wait_for_lake
from release.sandbox import Network
from testkit import tools
from testkit.dev import until

from .buckets import BUCKET, KEYS, Worker, cpu_ticks, use_moto
from .test_operations import ask, eventually

JOIN = "SELECT a.source, count(*) FROM records a, records b, records c, records d, records e, records f " \
       "WHERE a.seq + b.seq + c.seq + d.seq + e.seq + f.seq = -1 GROUP BY 1"
# Each search looks at four thousand states for each of many letters.
SEARCH = "SELECT source, sum(regexp_count(repeat('ab', 20000 + (seq % 2)::int), '(?:.{200}){20}c')) FROM records GROUP BY 1"
BY_PERSON = "SELECT actor_user, decision, count(*), sum(count(*)) OVER (PARTITION BY actor_user) FROM statements GROUP BY 1, 2 ORDER BY 1, 2"


def assert_timed_out_query_stops_on_workers(dev, workers, endless):
    before = cpu_ticks(workers)
    with contextlib.suppress(psycopg2.errors.QueryCanceled):
        pytest.fail(f"an answer that takes days came: {ask(dev, 'WRIT_LAKE_URL', 'SET statement_timeout = 5000', endless)}")
    seen, ended = [cpu_ticks(workers)], time.monotonic()
    assert seen[0] > before + 20, "the control: they have worked on it"
    eventually("the workers rest", lambda: seen.append(cpu_ticks(workers)) or (len(seen) > 3 and seen[-1] - seen[-3] < 4))
    print(f"the workers rest {time.monotonic() - ended - 0.4:.1f} s after a timeout")


def start_with_workers(dev):
    """Returns three workers of a new lake, and a check that the given ones all help to give the answer of the lake alone."""
    use_moto(dev, dev.spare_port(9))
    dev.env["WRIT_LAKE_WORKER_SHARE_BYTES"] = "1"
    dev.start("--separate")
    wait_for_lake(dev)
    alone = ask(dev, "WRIT_LAKE_URL", BY_PERSON)

    def answered_by(these):
        before = [it.bytes_read() for it in these]
        assert ask(dev, "WRIT_LAKE_URL", BY_PERSON) == alone
        return all(worker.bytes_read() > then for worker, then in zip(these, before))

    return [Worker(dev, number) for number in (1, 2, 3)], answered_by


def test_queries_on_workers_return_the_same_results_as_the_lake_alone(new_dev):
    dev = new_dev()
    workers, answered_by = start_with_workers(dev)
    eventually("all three work", lambda: answered_by(workers))
    assert "workers could not run a query" not in (dev.dir / "log/lake.log").read_text()


def test_workers_stop_timed_out_queries_and_lost_workers_are_dropped(new_dev):
    dev = new_dev()
    workers, answered_by = start_with_workers(dev)
    log = dev.dir / "log/lake.log"

    def is_dropped(worker):
        return worker.address not in [line for line in log.read_text().splitlines() if "the list of workers" in line][-1]

    eventually("all three work", lambda: answered_by(workers))
    assert_timed_out_query_stops_on_workers(dev, workers, JOIN)
    with contextlib.closing(psycopg2.connect(dev.env["WRIT_LAKE_URL"])) as beside:
        # This query stays on the workers.
        beside.cursor().execute("DECLARE c CURSOR FOR SELECT repeat(a.source, 500), b.seq FROM records a, records b, records c; FETCH c")
        assert_timed_out_query_stops_on_workers(dev, workers, SEARCH)
    assert "restarting the worker" in "".join(file.read_text() for file in dev.work.glob("worker-*.log")), "the control: it could not be interrupted"
    eventually("all three work again", lambda: answered_by(workers))
    killed = workers.pop()
    killed.process.kill()
    eventually("two work", lambda: answered_by(workers))
    dev.writ("edges", "remove", "worker-2", token="ADMIN")
    eventually("a killed and a removed worker are dropped", lambda: answered_by([]) and is_dropped(killed) and is_dropped(workers[1]))
    assert not is_dropped(workers[0])
    for worker in workers:
        worker.process.terminate()
        assert worker.process.wait() == 0
    assert answered_by([])


def ask_all_questions(dev, end):
    """Returns the sorted rows of each predefined question, for the time before `end`."""
    answers = {}
    for question in json.loads(dev.writ("--json", "audit", "ask").stdout):
        values = {"until": end, "limit": "10000", "rows": "10", **{"readers": {"table": "customers"}, "changes": {"table": "orders"}, "seen-by": {"person": "ada"}, "activity": {"person": "dana"}}.get(question["name"], {})}
        arguments = [f"{it['name']}={values[it['name']]}" for it in question["parameters"] if it["name"] in values]
        answers[question["name"]] = sorted(map(json.dumps, json.loads(dev.writ("--json", "audit", "ask", question["name"], *arguments).stdout)))
    return answers


def test_a_lake_three_workers_and_minio_on_separate_hosts_answer_the_25_questions_as_the_lake_alone(new_dev, tmp_path):
    """Needs root for the network namespaces, and micromamba for MinIO. The lake is on the network's hub."""
    tools.require_root()
    tools.debian("iproute2")
    dev = new_dev()
    with Network(tmp_path) as network:
        def add_host(name):
            return ["nsenter", f"--net={network.add_host(name)}"], f"10.77.0.{network.count}"

        on_hub = functools.partial(lambda run, args, **options: run([*network.prefix, *args], **options), dev.run)
        dev.run, (prefix, s3_host) = on_hub, add_host("s3")
        (dev.work / "objects/audit").mkdir(parents=True)
        dev.spawn("minio", *prefix, tools.minio(), "server", dev.work / "objects", "--address", f"{s3_host}:9000", MINIO_BROWSER="off",
                  MINIO_ROOT_USER=KEYS["AWS_ACCESS_KEY_ID"], MINIO_ROOT_PASSWORD=KEYS["AWS_SECRET_ACCESS_KEY"])
        until("MinIO", lambda: dev.run(["curl", "--fail", f"http://{s3_host}:9000/minio/health/cluster"]), ignore=AssertionError)
        names = f"127.0.0.1,localhost,{network.HUB}"
        dev.env.update(KEYS, AWS_ENDPOINT=f"http://{s3_host}:9000", WRIT_LAKE_BUCKET=BUCKET, WRIT_LAKE_WORKER_SHARE_BYTES="1", WRIT_LAKE_DERIVE_SECONDS="10",
                       WRIT_LAKE_HOST_NAMES=names, WRIT_LAKE_INGEST_LISTEN=f"0.0.0.0:{dev.port_base + 2}", WRIT_CONTROL_PLANE_HOST_NAMES=names,
                       WRIT_CONTROL_PLANE_LISTEN=f"0.0.0.0:{dev.port_base}", WRIT_CONTROL_PLANE_SHARES_HOST="true")
        network.callback(lambda: (dev.stop(check=False), delattr(dev, "run")))
        dev.start("--separate", "--demo")
        until("the demo's traffic", lambda: int(dev.psql_lake("SELECT count(*) FROM statements")) > 300, 240, 2)
        os.kill(tomllib.loads((dev.dir / "run.toml").read_text())["demo"], signal.SIGKILL)
        end = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=1)).strftime("%Y-%m-%dT%H:%M:%S")
        wait_for_lake(dev)
        alone, workers, log = ask_all_questions(dev, end), [], dev.dir / "log/lake.log"
        assert len(alone) == 26 and sum(map(bool, alone.values())) >= 15, [name for name, rows in alone.items() if not rows]
        # An empty file system hides the files of the lake and of MinIO.
        hide = ["unshare", "--mount", "sh", "-ec", f'mount -t tmpfs none {dev.dir}; mount -t tmpfs none {dev.work}/objects; exec "$@"', "sh"]
        for number in (1, 2, 3):
            prefix, host = add_host(f"worker-{number}")
            workers.append(Worker(dev, number, host, network.HUB, [*prefix, *hide]))
        assert not any(os.listdir(f"/proc/{it.pid}/root{dev.dir}") for it in workers)
        assert ask_all_questions(dev, end) == alone
        assert log.read_text().count("distributing a query") >= 25 and all(it.bytes_read() for it in workers)
        assert not re.search("could not run a query|a worker is unavailable", log.read_text()), log.read_text()
