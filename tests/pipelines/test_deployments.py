"""Tags follow data while a deployment runs, and not only at its end (E12)."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from approvals.helpers import Deployment, approve
from testkit.dev import until

from .helpers import PipelineShop, has_secret

pytestmark = pytest.mark.timeout(240)


def start_deployment(shop):
    """Starts a deployment whose command only waits. Returns it with a session of its own."""
    wait = 'echo "url $DATABASE_URL end"; exec sleep 900'
    run = Deployment(shop.dev, "sh", "-c", wait, database=shop.database, options=("--may-drop", "graded.mark"))
    url = until("the command", lambda: re.search(r"url (\S+) end", run.output()), 60)[1]
    return run, shop.connect_to(url)


def stop(run):
    run.process.terminate()
    run.process.wait(90)


def test_a_backfill_and_a_rename_keep_a_manual_tag_during_the_deployment(shop):
    shop.direct("CREATE TABLE graded AS SELECT id, 700000 + id AS mark, 700000 + id AS score FROM staff")
    assert has_secret(shop.analyst_reads("SELECT * FROM graded")), "control"
    for column in "mark", "score":
        shop.dev.writ("databases", "classify", shop.database, f"{shop.schema}.graded.{column}", "--set", "pii.salary", "--ahead", token="ADMIN")
    until("the tags", lambda: shop.masked_columns("graded") == [1, 2])

    run, session = start_deployment(shop)
    try:
        for statement in ("ALTER TABLE graded RENAME COLUMN score TO points", "ALTER TABLE graded ADD wide bigint", "ALTER TABLE graded ADD twice int",
                          "UPDATE graded SET wide = mark, twice = 2 * id", "ALTER TABLE graded DROP COLUMN mark", "ALTER TABLE graded RENAME TO marked"):
            session.run(statement).ok()
            assert not any(has_secret(shop.connect("ANALYST").run(f"SELECT * FROM {table}").rows) for table in ("graded", "marked")), statement
        assert shop.masked_columns("marked") == [1, 2]
    finally:
        stop(run)


def test_a_copy_of_the_servers_statistics_is_masked(dev):
    shop = PipelineShop(dev, "postgresql")
    shop.direct("ANALYZE staff")
    run, session = start_deployment(shop)
    try:
        session.run("CREATE TABLE bounds AS SELECT 1 AS a, histogram_bounds::text AS b FROM pg_stats WHERE attname = 'salary'").ok()
        assert has_secret(shop.direct("SELECT * FROM bounds")), "control"
        assert shop.masked_columns("bounds") == [1]
    finally:
        stop(run)


def test_a_deployment_waits_before_it_fills_an_older_column(shop):
    table = shop.create_table(5)
    run, session = start_deployment(shop)
    try:
        copy = f"UPDATE {table} SET n = (SELECT max(salary) FROM staff)"
        with ThreadPoolExecutor(1) as threads:
            update = threads.submit(session.run, copy)
            approve(shop.dev, run.request(1), "DBA1")
            update.result().ok()
        assert has_secret(shop.direct(f"SELECT * FROM {table}")) and shop.masked_columns(table) == [1]
    finally:
        stop(run)


def test_a_column_that_a_deployments_program_fills_is_masked_until_its_source_is_known(shop):
    table = shop.create_table(40)
    run, session = start_deployment(shop)
    try:
        salaries = session.run("SELECT id, salary FROM staff").ok()
        for statement in f"ALTER TABLE {table} ADD f1 int", f"ALTER TABLE {table} ADD odd int":
            session.run(statement).ok()
        for key, salary in salaries:
            session.run(f"UPDATE {table} SET f1 = {salary}, odd = {int(key) % 2} WHERE id = {key}").ok()
        assert shop.masked_columns(table) == [2, 3]
    finally:
        stop(run)
    until("the deployment's report", lambda: shop.masked_columns(table) == [2], interval=0.3)


def test_an_online_schema_change_causes_no_error_in_sessions_without_masks(shop):
    shop.direct("CREATE TABLE ledger (id int PRIMARY KEY, n int, salary int)", "INSERT INTO ledger SELECT id, 0, salary FROM staff")
    copy = "UPDATE ledger_new SET n = NEW.n, salary = NEW.salary WHERE id = NEW.id"
    if shop.is_mysql:
        add_trigger = [f"CREATE TRIGGER ledger_copy AFTER UPDATE ON ledger FOR EACH ROW {copy}"]
        swap = ["RENAME TABLE ledger TO ledger_old, ledger_new TO ledger", "DROP TRIGGER ledger_copy"]
    else:
        add_trigger = [f"CREATE FUNCTION ledger_copy() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {copy}; RETURN NEW; END $$",
                       "CREATE TRIGGER ledger_copy AFTER UPDATE ON ledger FOR EACH ROW EXECUTE FUNCTION ledger_copy()"]
        swap = ["BEGIN", "ALTER TABLE ledger RENAME TO ledger_old", "ALTER TABLE ledger_new RENAME TO ledger", "COMMIT", "DROP FUNCTION ledger_copy CASCADE"]
    steps = ["CREATE TABLE ledger_new (id int PRIMARY KEY, n int, salary int)", "ALTER TABLE ledger_new ADD note int", *add_trigger,
             "INSERT INTO ledger_new (id, n, salary) SELECT id, n, salary FROM ledger", *swap, "CREATE INDEX ledger_n ON ledger (n)"]

    sessions = [shop.pipeline(), shop.connect("ADMIN")]
    until("the table", lambda: not sessions[0].run("SELECT n FROM ledger").error)
    results = [[], []]
    is_done = False

    def work(number):
        while not is_done:
            for statement in f"UPDATE ledger SET n = n + 1 WHERE id = {number + 1}", "SELECT n, salary FROM ledger WHERE id = 3":
                results[number].append(sessions[number].run(statement).error)

    def wait_for_more_work():
        counts = [len(it) for it in results]
        until("more statements", lambda: all(len(it) > count + 3 for it, count in zip(results, counts)))

    run, session = start_deployment(shop)
    with ThreadPoolExecutor(2) as threads:
        workers = [threads.submit(work, number) for number in (0, 1)]
        try:
            for step in steps:
                session.run(step).ok()
                if "RENAME TO" not in step:
                    wait_for_more_work()
        finally:
            is_done = True
            stop(run)
        for worker in workers:
            worker.result()

    assert {error for of_session in results for error in of_session} == {""}
