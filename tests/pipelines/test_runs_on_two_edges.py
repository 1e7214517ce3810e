"""A run's tables are masked whichever edges it reads and writes through (E12)."""

import re
import signal
import time

import pytest

from testkit.dev import until

from .helpers import PipelineShop, Run, SecondEdge, has_secret, start_with_owners

pytestmark = pytest.mark.timeout(300)

READ = "SELECT salary FROM staff WHERE id = 1"


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = start_with_owners(new_dev(), "--separate")
    for engine in "postgresql", "mysql":
        PipelineShop(dev, engine).direct("CREATE SCHEMA IF NOT EXISTS ml")
    return dev


@pytest.fixture(scope="module")
def edge(dev):
    return SecondEdge(dev)


def restart(edge):
    edge.process.kill()
    edge.process.wait()
    edge.start()


def insert(session, table, salary):
    until("the table", lambda: not session.run(f"INSERT INTO {table} (id, f1) VALUES (1, {salary})").error, interval=0.1)


def test_a_table_is_masked_if_the_run_has_created_it_through_another_edge(shop, edge):
    with Run(shop, "spread") as run, Run(shop, "control") as control:
        run.execute("CREATE TABLE ml.spread (id int, f1 int, unused int)")
        control.execute("CREATE TABLE ml.others (id int, f1 int, unused int)")
        [(salary,)] = run.execute(READ)

        session = edge.connect_run(run)
        insert(session, "ml.spread", salary)
        insert(session, "ml.others", salary)

    assert not has_secret(shop.analyst_reads("SELECT unused, f1 FROM ml.spread"))
    assert has_secret(shop.analyst_reads("SELECT unused, f1 FROM ml.others")), "for this run, the table exists already"


def test_an_edge_that_is_killed_after_a_read_remembers_the_read_and_the_table(shop, edge):
    with Run(shop, "killed") as run:
        session = edge.connect_run(run)
        session.run("CREATE TABLE ml.killed (id int, f1 int, unused int)").ok()
        [(salary,)] = session.run(READ).ok()

        restart(edge)
        insert(edge.connect_run(run), "ml.killed", salary)

    assert not has_secret(shop.analyst_reads("SELECT unused, f1 FROM ml.killed"))


def test_a_first_read_fails_while_an_edge_is_paused_but_not_while_it_is_down(shop, edge):
    with Run(shop, "paused") as run:
        edge.connect_run(run).close()
        edge.process.send_signal(signal.SIGSTOP)
        try:
            # The second attempt finds the read counted, and must still wait for the edge.
            for _ in range(2):
                error = run.connect().run(READ).error
                assert re.match("1105|58000", error) and "edge-2" in error, error
            run.execute("SELECT count(salary) FROM staff")
        finally:
            lost_at = time.monotonic()
            edge.process.kill()
            edge.process.wait()

        try:
            [(salary,)] = until("the read", lambda: run.connect().run(READ).rows)
            assert time.monotonic() - lost_at > 10, "an edge that is only cut off lets the run write for that long"
        finally:
            edge.start()

        session = edge.connect_run(run)
        until("the table", lambda: not session.run(f"CREATE TABLE ml.paused AS SELECT 1 AS id, {salary} AS f1").error, interval=0.1)

    until("the tag", lambda: shop.tag_of("paused.f1", "ml") == "pii.salary", interval=0.2)


def test_a_run_cannot_write_while_its_edge_has_lost_the_control_plane(shop):
    with Run(shop, "cut-off") as run:
        run.execute("CREATE TABLE ml.cut_off (id int, f1 int)")
        session = run.connect()
        insert(session, "ml.cut_off", 1)

        shop.dev.kill("CONTROL_PLANE")
        try:
            error = until("the refusal", lambda: session.run("INSERT INTO ml.cut_off VALUES (2, 1)").error, interval=0.5)
            assert "has lost its control plane" in error, error
            session.run("SELECT count(*) FROM ml.cut_off").ok()
            shop.run_pipeline("UPDATE staff SET floor = floor WHERE id = 1")
        finally:
            shop.dev.bring_back("control-plane")
        insert(session, "ml.cut_off", 1)
