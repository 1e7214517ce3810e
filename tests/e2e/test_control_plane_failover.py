"""Leader failover and rolling upgrade of a three-node control plane, while statements continue at the edge."""

import os
import signal
import threading
import time

import psycopg2

from testkit.cluster import ThreeNodeCluster
from testkit.dev import until


class Work:
    """Background load on existing and new connections."""

    def __init__(self, dev):
        self.dev, self.done, self.failed, self.stop = dev, [], [], threading.Event()
        self.workers = [threading.Thread(target=self._run, daemon=True) for _ in range(4)]
        for worker in self.workers:
            worker.start()

    def _run(self):
        while not self.stop.is_set():
            try:
                connection = psycopg2.connect(self.dev.url("ADMIN"))
                with connection, connection.cursor() as cursor:
                    for _ in range(20):
                        began = time.monotonic()
                        cursor.execute("SELECT count(*) FROM orders")
                        assert cursor.fetchone() == (2000,)
                        self.done.append(time.monotonic() - began)
                connection.close()
            except (psycopg2.Error, AssertionError) as error:
                self.failed.append(str(error))

    def wait_for_more_statements(self):
        goal = len(self.done) + 100
        until("statements", lambda: self.failed or len(self.done) >= goal)

    def end(self):
        self.stop.set()
        for worker in self.workers:
            worker.join(30)
        assert not self.failed, self.failed[:3]
        longest = max(self.done)
        print(f"{len(self.done)} statements meanwhile, none failed, the longest took {longest * 1000:.0f} ms")


def test_killing_the_leader_fails_no_query_and_loses_no_write(dev):
    work, waited = Work(dev), []
    with ThreeNodeCluster(dev, "killed") as three:
        for _ in range(3):
            work.wait_for_more_statements()
            killed = three.leader()
            killed.end()
            waited.append(three.add())
            work.wait_for_more_statements()
            killed.start()
            three.are_well()
        print(f"writes after a kill took {', '.join(f'{seconds:.1f}' for seconds in waited)} s")
        three.all_is_there()
    three.add()
    work.end()


def test_a_rolling_upgrade_and_downgrade_fail_no_query_and_lose_no_write(dev):
    """WRIT_TEST_OTHER_VERSION is that version's executable; without one, the nodes are only started anew."""
    other = os.environ.get("WRIT_TEST_OTHER_VERSION")
    work, edge = Work(dev), dev.env["WRIT_PID_EDGE"]
    with ThreeNodeCluster(dev, "upgraded") as three:
        for binary in (other, dev.binary):
            for node in three.nodes.values():
                if three.leader() is node:
                    three.writ("cluster", "transfer", str(next(id for id in three.nodes if id != node.id)))
                node.end(signal.SIGTERM)
                three.add()
                node.start(binary)
                three.are_well()
                # It leads nodes of both versions.
                three.writ("cluster", "transfer", str(node.id))
                three.add()
                work.wait_for_more_statements()
            three.all_is_there()
    work.end()
    assert dev.env["WRIT_PID_EDGE"] == edge and os.path.exists(f"/proc/{edge}"), "nobody touched the edge"
