"""Five control plane nodes in three regions: statements continue at every edge during full and one-way network partitions."""

import collections
import json
import os
import subprocess
import threading
import time
import urllib.parse

import psycopg2
import pytest

from console.browsing import WAIT_MS, shows
from testkit import tools
from testkit.dev import RULE_IS_ON, read_env_file, until
from testkit.paths import REGIONS_SCRIPT
from testkit.ports import reserve_ports

REGIONS = ("east", "west", "north")
EDGES = [f"{region}{environment}" for region in ("EAST", "WEST", "NORTH") for environment in ("", "_STAGING")]


class Lab:
    """The environment that `deploy/regions` starts."""

    def __init__(self, dev, *options):
        self.dev, self.options, self.dir = dev, options, os.path.join(dev.work, "regions")
        self.env = {**os.environ, "WRIT_BINARY": dev.binary, "WRIT_REGIONS_DIR": self.dir}

    def __enter__(self):
        self.command("--port-base", str(reserve_ports()), "--detach", *self.options)
        self.env.update(read_env_file(os.path.join(self.dir, "dev.env")))
        self.env["WRIT_TOKEN"] = self.env["WRIT_TOKEN_ADMIN"]
        if self.dev.two_administrators:
            self.writ("east", "identities", "groups", "user:dboris", "dba", "admins")
            assert RULE_IS_ON.match(self.writ("east", "cluster", "two-administrators"))
        return self

    def __exit__(self, *_):
        self.command("stop")

    def command(self, *args, codes=(0,)):
        done = subprocess.run([REGIONS_SCRIPT, *args], env=self.env, capture_output=True, text=True, timeout=400)
        assert done.returncode in codes, (args, done.stdout, done.stderr)
        return done.stdout

    def writ(self, region, *args):
        """What an administrator in this region asks of the control plane."""
        return self.command("in", region, self.dev.binary, *args)

    def status(self, region):
        # It answers no while the lake, which may be on the other side, is behind.
        return json.loads(self.command("in", region, self.dev.binary, "cluster", "status", "--json", codes=(0, 1)))

    def region_of_leader(self, asked_in):
        status = self.status(asked_in)
        return REGIONS[(0, 0, 1, 1, 2)[status["leader"] - 1]]

    def all_follow(self, asked_in):
        nodes = json.loads(self.writ(asked_in, "edges", "list", "--json"))
        return all(node["state"] == "up to date" for node in nodes) and len(nodes) == len(EDGES) + 1 + ("--standby" in self.options)


class Statements:
    """One client per edge that runs statements continuously."""

    def __init__(self, lab):
        self.done, self.failed, self.stop = dict.fromkeys(EDGES, 0), [], threading.Event()
        self.workers = [threading.Thread(target=self._run, args=(edge, lab.env[f"WRIT_URL_ADMIN_{edge}"]), daemon=True) for edge in EDGES]
        for worker in self.workers:
            worker.start()

    def _run(self, edge, url):
        while not self.stop.is_set():
            try:
                connection = psycopg2.connect(url)
                with connection, connection.cursor() as cursor:
                    for _ in range(10):
                        cursor.execute(f"SELECT count(*) AS {edge}_{self.done[edge]} FROM orders")
                        assert cursor.fetchone() == (2000,)
                        self.done[edge] += 1
                        # This is not about how many there can be.
                        self.stop.wait(0.05)
                connection.close()
            except (psycopg2.Error, AssertionError) as error:
                self.failed.append((edge, str(error)))

    def wait_for_more_statements(self):
        goal = {edge: done + 10 for edge, done in self.done.items()}
        until("statements at every edge", lambda: self.failed or all(self.done[edge] >= goal[edge] for edge in EDGES))
        assert not self.failed, self.failed[:3]

    def end(self):
        self.stop.set()
        for worker in self.workers:
            worker.join(30)
        assert not self.failed, self.failed[:3]


# `writ` retries a write for 12 seconds, and five nodes must elect a leader in that time.
@pytest.mark.alone
def test_the_cluster_survives_a_region_outage_and_a_one_way_partition(new_dev):
    # `deploy/regions` starts the servers; the instance only provides the binary and a directory.
    with Lab(new_dev()) as lab:
        statements = Statements(lab)
        statements.wait_for_more_statements()
        lost = lab.region_of_leader("east")
        left, other = (region for region in REGIONS if region != lost)
        lab.command("cut", lost)
        began = time.monotonic()
        lab.writ(left, "identities", "add", "user:while-cut")
        print(f"{lost} led and was cut off: the next write took {time.monotonic() - began:.1f} s")
        assert lab.region_of_leader(other) != lost
        statements.wait_for_more_statements()
        lab.command("heal")
        until("all edges to follow", lambda: lab.all_follow(lost), 30)
        assert "user:while-cut" in lab.writ(lost, "identities", "list")
        leading = lab.region_of_leader(lost)
        deaf = next(region for region in REGIONS if region != leading)
        lab.command("cut", f"{leading}-to-{deaf}")
        lab.writ(leading, "identities", "add", "user:one-way")
        statements.wait_for_more_statements()
        lab.command("heal")
        until("all edges to follow", lambda: lab.all_follow(deaf), 30)
        statements.end()


@pytest.fixture
def s3_server_installed():
    tools.venv("moto", "moto[server]")


@pytest.mark.alone
def test_the_standby_takes_over_when_the_lakes_region_is_cut_under_load(new_dev, chromium, s3_server_installed):
    with Lab(new_dev(), "--standby") as lab:
        def ask(sql):
            return json.loads(lab.writ("west", "--json", "audit", "sql", sql))

        def recorded():
            return collections.Counter(it["statement_text"] for it in ask("SELECT statement_text FROM statements WHERE statement_text LIKE '%FROM orders'"))

        def roles():
            return [line.split()[-1] for line in lab.command("status").splitlines() if line.startswith(" lake")]

        def promote(region, file):
            return json.loads(lab.writ(region, "--json", "lake", "promote", "--config", os.path.join(lab.dir, region, file)))

        statements = Statements(lab)
        statements.wait_for_more_statements()
        before = until("records in the first lake", recorded, ignore=AssertionError)
        assert roles() == ["writer", "standby"] and not promote("east", "lake.toml")["promoted"]
        lab.command("cut", "east")
        statements.wait_for_more_statements()
        began = time.monotonic()
        promoted, newest = promote("west", "lake-west.toml"), f"SELECT count(*) AS NORTH_{statements.done['NORTH']} FROM orders"
        until("an edge to follow", lambda: newest in recorded(), 120, 0.5, ignore=AssertionError)
        print(f"the promotion took {promoted['seconds']:.1f} s, and a new statement was in the lake after {time.monotonic() - began:.1f} s")
        assert before.keys() <= recorded().keys() and roles() == ["writer", "writer"], "the first lake cannot know yet"
        until("a leader", lambda: lab.writ("west", "identities", "add", "user:while-cut"), ignore=AssertionError)
        page = chromium.new_page()
        page.set_default_timeout(WAIT_MS)
        page.goto(lab.writ("west", "console", "--print").strip())
        page.goto(urllib.parse.urljoin(page.url, "/audit"))
        shows(page, "FROM orders")
        page.context.close()
        lab.command("heal")
        until("the first lake to become a standby", lambda: roles() == ["standby", "writer"], 120)
        statements.wait_for_more_statements()
        statements.end()

        ran = collections.Counter(f"SELECT count(*) AS {edge}_{number} FROM orders" for edge, done in statements.done.items() for number in range(done))
        until("every statement, once", lambda: recorded() == ran, 120, 1)
        until("the control plane to follow", lambda: ask("SELECT 1 FROM control_events WHERE payload LIKE '%while-cut%'"), 120, 1)
        assert not ask("SELECT kind FROM control_events WHERE kind LIKE '%diverged%' UNION ALL SELECT kind FROM gaps WHERE kind = 'gap'")
        # A promotion also works while the writer runs.
        assert promote("east", "lake.toml")["promoted"]
        until("the second lake to become a standby", lambda: roles() == ["writer", "standby"])
        assert recorded() == ran
        lab.command("stop")
        for directory in ("east/lake", "west/lake-west"):
            report = json.loads(lab.dev.writ("--json", "audit", "verify", os.path.join(lab.dir, directory)).stdout)
            assert report["intact"] and not report["gaps"] and report["records"] > 2 * len(ran), report
