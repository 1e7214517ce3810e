"""A write of sensitive data into an existing column that lacks the tag waits for one decision (E12)."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from approvals.helpers import observe
from testkit.dev import awaited_request, until

from .helpers import POLICY, TAG, PipelineShop, flow_events, has_secret, start_with_pipeline

pytestmark = pytest.mark.timeout(300)


def copy_into_existing_table(shop):
    """Returns a table of scores, and a statement that fills its column `n` with salaries."""
    table = shop.create_table(5)
    return table, f"UPDATE {table} SET n = (SELECT salary FROM staff WHERE staff.id = {table}.id) WHERE id < 9"


def refused_request(shop, sql, source="staff.salary"):
    error = shop.pipeline().run(sql).error
    assert source in error and TAG in error, error
    return re.search(r"apr-[\w-]+", error).group()


def test_an_approver_tags_the_target_and_the_next_run_asks_nobody(shop):
    table, copy = copy_into_existing_table(shop)
    request = refused_request(shop, copy)
    assert not has_secret(shop.direct(f"SELECT * FROM {table}")) and shop.masked_columns(table) == []
    assert refused_request(shop, copy.replace("9", "8")) == request

    shown = shop.dev.writ("approvals", "show", request, token="DBA1").stdout
    assert all(text in shown for text in ("staff.salary", f"{table}.n", "dana")), shown

    shop.dev.writ("approvals", "approve", request, token="DBA1")
    until("the run", lambda: not shop.pipeline().run(copy).error)
    assert has_secret(shop.direct(f"SELECT * FROM {table}")) and shop.masked_columns(table) == [1]

    events = flow_events(shop.dev)
    shop.run_pipeline(f"INSERT INTO {table} SELECT id + 100, salary FROM staff")
    assert flow_events(shop.dev) == events and not shop.dev.pending()


def test_a_harmless_copy_runs_without_a_tag_and_another_source_is_held(shop):
    table, copy = copy_into_existing_table(shop)
    shop.dev.writ("approvals", "approve", refused_request(shop, copy), "--harmless", "--reason", "published", token="DBA1")
    until("the run", lambda: not shop.pipeline().run(copy).error)
    assert shop.masked_columns(table) == [] and not shop.dev.pending()

    error = shop.pipeline().run(f"UPDATE {table} SET n = (SELECT max(length(email)) FROM customers) WHERE id = 1").error
    assert "customers.email" in error
    shop.dev.writ("approvals", "deny", re.search(r"apr-[\w-]+", error).group(), "--reason", "no", token="DBA1")


def test_a_denied_copy_masks_nothing(shop):
    table, copy = copy_into_existing_table(shop)
    for sql in (copy, f"CREATE TABLE IF NOT EXISTS {table} AS SELECT id, salary AS n FROM staff"):
        shop.dev.writ("approvals", "deny", refused_request(shop, sql), "--reason", "the shop needs it", token="DBA1")
    assert shop.masked_columns(table) == [] and not has_secret(shop.direct(f"SELECT * FROM {table}"))


def test_a_person_waits_for_the_decision(new_dev):
    dev = start_with_pipeline(new_dev())
    dev.apply_policy('@id("dana") permit (principal == User::"dana", action == Action::"Unmasked", resource);')
    shop = PipelineShop(dev, "postgresql")

    for options, masked in ([], [1]), (["--harmless"], []):
        table, copy = copy_into_existing_table(shop)
        with ThreadPoolExecutor(1) as threads:
            run = threads.submit(shop.connect().run, copy)
            dev.writ("approvals", "approve", shop.request_for(table)["id"], *options, token="DBA1")
            run.result().ok()
        assert has_secret(shop.direct(f"SELECT * FROM {table}")) and shop.masked_columns(table) == masked
    shop.close()


def test_a_harmless_declaration_needs_a_second_administrator(new_dev):
    dev = start_with_pipeline(new_dev())
    if not dev.two_administrators:
        dev.require_two_administrators()
    shop = PipelineShop(dev, "postgresql")
    _, copy = copy_into_existing_table(shop)

    request = refused_request(shop, copy)
    change = awaited_request(dev.writ("approvals", "approve", request, "--harmless", token="ADMIN", check=False))
    assert refused_request(shop, copy) == request

    dev.approve_as_second_administrator(change)
    until("the run", lambda: not shop.pipeline().run(copy).error)
    assert not dev.pending()
    shop.close()


def test_a_service_in_observe_mode_copies_and_raises_an_alert(new_dev):
    dev = start_with_pipeline(new_dev(), detections=True)
    shop = PipelineShop(dev, "postgresql")
    table, copy = copy_into_existing_table(shop)
    dev.writ("approvals", "deny", refused_request(shop, copy), "--reason", "control", token="DBA1")

    observe(dev, "etl", "1h")
    until("the run", lambda: not shop.pipeline().run(copy).error)

    alerts = lambda: dev.writ("alerts", "list", "--json", token="ADMIN").stdout
    until("the alert", lambda: re.search(rf"into public\.{table}\.\w+ \(pii\.salary\)", alerts()), 120, 1)
    shop.close()


def assert_held_and_deny(shop, sql, source="staff.salary"):
    shop.dev.writ("approvals", "deny", refused_request(shop, sql, source), "--reason", "no", token="DBA1")


def test_a_column_name_that_the_table_lacks_masks_nothing(shop):
    table = shop.create_table(5)
    events = flow_events(shop.dev)
    for column in ("`*`" if shop.is_mysql else '"*"', "later"):
        assert_held_and_deny(shop, f"INSERT INTO {table} ({column}) SELECT salary FROM staff")
    assert flow_events(shop.dev) == events and shop.masked_columns(table) == []


def test_the_tag_of_a_partition_or_of_a_namesake_does_not_cover_another_column(dev):
    shop = PipelineShop(dev, "postgresql")
    shop.run_pipeline("CREATE TABLE part_1 AS SELECT id, salary AS a FROM staff WHERE id < 10",
                      "CREATE TABLE pair AS SELECT salary AS a, id AS b FROM staff")
    shop.direct("CREATE TABLE parts (id int, a int) PARTITION BY RANGE (id)", "CREATE TABLE part_2 PARTITION OF parts DEFAULT",
                "ALTER TABLE parts ATTACH PARTITION part_1 FOR VALUES FROM (0) TO (10)",
                "CREATE VIEW same AS SELECT a, b FROM pair", "CREATE VIEW swapped AS SELECT a AS b, b AS a FROM pair")
    shop.analyst_reads("SELECT * FROM swapped")

    assert_held_and_deny(shop, "INSERT INTO parts SELECT id, salary FROM staff WHERE id >= 10")
    assert_held_and_deny(shop, "INSERT INTO swapped (a, b) SELECT salary, id FROM staff")
    shop.run_pipeline("INSERT INTO same (a, b) SELECT salary, id FROM staff")
    shop.close()


def test_a_new_partition_does_not_mask_the_column_of_its_parent(dev):
    shop = PipelineShop(dev, "postgresql")
    shop.direct("CREATE TABLE months (id int, a int) PARTITION BY RANGE (id)", "CREATE TABLE month_0 PARTITION OF months DEFAULT", "INSERT INTO months VALUES (99, 1)")
    shop.analyst_reads("SELECT * FROM months")
    shop.run_pipeline("CREATE TABLE month_2 AS SELECT id, salary AS a FROM staff WHERE id BETWEEN 10 AND 19")

    assert_held_and_deny(shop, "ALTER TABLE months ATTACH PARTITION month_2 FOR VALUES FROM (10) TO (20)", "month_2.a")
    assert_held_and_deny(shop, "CREATE TABLE month_1 PARTITION OF months FOR VALUES FROM (0) TO (10); INSERT INTO month_1 SELECT id, salary FROM staff WHERE id < 10")
    assert shop.masked_columns("months") == []
    shop.close()


def test_writes_inside_functions_and_procedures_are_followed(dev):
    shop = PipelineShop(dev, "postgresql")
    shop.direct("CREATE TABLE board (id int, n int)",
                "CREATE FUNCTION publish(value int) RETURNS void LANGUAGE sql AS 'INSERT INTO board VALUES (1, value)'",
                "CREATE PROCEDURE refill() LANGUAGE plpgsql AS 'BEGIN INSERT INTO board SELECT id, salary FROM staff; END'",
                "CREATE FUNCTION nightly() RETURNS void LANGUAGE plpgsql AS 'BEGIN CALL refill(); END'",
                "CREATE FUNCTION rebuild() RETURNS void LANGUAGE plpgsql AS 'BEGIN CREATE TABLE rebuilt AS SELECT id, salary AS a FROM staff; END'",
                "CREATE TABLE last_created AS SELECT 1 AS id")
    shop.analyst_reads("SELECT * FROM last_created")
    dev.apply_policy(POLICY + '@id("calls") permit (principal == Service::"etl", action in [Action::"Call", Action::"RunOpaque"], resource);')

    for call in "SELECT publish(salary) FROM staff", "SELECT count(publish(salary)::text) FROM staff", "CALL refill()", "SELECT nightly()":
        assert_held_and_deny(shop, call)
    shop.run_pipeline("SELECT publish(floor) FROM staff", "SELECT rebuild()")
    assert shop.masked_columns("board") == [] and shop.masked_columns("rebuilt") == [1]
    shop.close()
