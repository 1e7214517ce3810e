"""Every process of an installation restarts in the order of the upgrade guide, while clients work."""

import signal

from e2e.test_control_plane_failover import Work
from testkit.cluster import ThreeNodeCluster
from testkit.dev import is_alive, until


def test_no_statement_fails_and_each_has_its_record(dev):
    work = Work(dev)
    with ThreeNodeCluster(dev, "restarted") as three:
        dev.kill("LAKE", signal.SIGTERM)
        work.wait_for_more_statements()
        dev.bring_back("lake")

        for node in three.nodes.values():
            if three.leader() is node:
                three.writ("cluster", "transfer", str(next(id for id in three.nodes if id != node.id)))
            node.end(signal.SIGTERM)
            work.wait_for_more_statements()
            node.start()
            three.are_well()

        old_edge = int(dev.env["WRIT_PID_EDGE"])
        dev.spawn("new-edge", dev.binary, "edge", "--config", dev.dir / "edge.toml", "--take-over")
        until("the old edge to end", lambda: not is_alive(old_edge), 90)
        work.wait_for_more_statements()
    work.end()

    records = "SELECT count(*) AS n FROM statements WHERE statement_text = 'SELECT count(*) FROM orders'"
    until(f"{len(work.done)} records", lambda: int(dev.lake(records)[0]["n"]) == len(work.done), 60, 1)
    assert not dev.lake("SELECT * FROM gaps WHERE kind <> 'source_started'")
    dev.writ("audit", "verify")
