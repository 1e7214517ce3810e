"""Five control plane nodes in three regions: statements continue at every edge during full and one-way network partitions."""

import json
import os
import subprocess
import threading
import time

import psycopg2
import pytest

from testkit.dev import read_env_file, until
from testkit.paths import REGIONS_SCRIPT
from testkit.ports import reserve_ports

pytestmark = [pytest.mark.control, pytest.mark.edge]

REGIONS = ("east", "west", "north")
EDGES = [f"{region}{environment}" for region in ("EAST", "WEST", "NORTH") for environment in ("", "_STAGING")]


class Lab:
    """The environment that `deploy/regions` starts."""

    def __init__(self, dev):
        self.dev, self.dir = dev, os.path.join(dev.work, "regions")
        self.env = {**os.environ, "WRIT_BINARY": dev.binary, "WRIT_REGIONS_DIR": self.dir}

    def __enter__(self):
        self.command("--port-base", str(reserve_ports()), "--detach")
        self.env.update(read_env_file(os.path.join(self.dir, "dev.env")))
        self.env["WRIT_TOKEN"] = self.env["WRIT_TOKEN_ADMIN"]
        return self

    def __exit__(self, *_):
        self.command("stop")

    def command(self, *args, codes=(0,)):
        done = subprocess.run([REGIONS_SCRIPT, *args], env=self.env, capture_output=True, text=True, timeout=200)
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
        return all(node["state"] == "up to date" for node in nodes) and len(nodes) == len(EDGES) + 1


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
                        cursor.execute("SELECT count(*) FROM orders")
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
