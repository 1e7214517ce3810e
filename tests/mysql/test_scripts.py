"""The edge runs an approved script itself, once, on both engines (C4)."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from approvals.helpers import approve, approved_script, refusal, run_script, script_command, show, writ_json
from testkit.dev import SSN, until

from .engines import NAMES
from .servers import as_writer, install_mariadb

postgresql_only = pytest.mark.parametrize("shop", ["postgresql"], indirect=True)


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--mysql", "--separate")


def approved(shop, *statements, is_transaction=True):
    return approved_script(shop.dev, statements, *([] if is_transaction else ["--no-transaction"]), database=shop.database)


def refused(shop, *statements):
    return refusal(shop.dev, *script_command(shop.dev, statements, database=shop.database), token="DEVELOPER")


def start(shop, request):
    """Starts a script in the background, and returns its process once the script sleeps."""
    dev = shop.dev
    process = dev.spawn(f"run-{request}", dev.binary, "approvals", "run", request, WRIT_TOKEN=dev.env["WRIT_TOKEN_DEVELOPER"])
    if shop.is_mysql:
        until("the script", lambda: as_writer(dev, "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'"), interval=0.1)
    else:
        until("the script", lambda: shop.direct("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), interval=0.1)
    return process


def test_a_script_runs_once_with_the_requesters_masks(dev, shop):
    table = shop.create_table(300)
    request = approved(shop, "BEGIN", f"UPDATE {table} SET n = n + 1 WHERE id > 0", "SELECT ssn FROM customers WHERE id = 1", "COMMIT")
    shown = show(dev, request)
    assert shown["script"] == "2 statements in one transaction" and shown["summary"].endswith("with no row limit")
    assert "only its requester" in run_script(dev, request, "DBA2")["outcome"]

    with ThreadPoolExecutor(3) as threads:
        runs = list(threads.map(lambda _: run_script(dev, request), range(3)))
    [done] = [it for it in runs if it["status"] == "succeeded"]
    assert [it["command"] for it in done["statements"]] == ["UPDATE 300", "SELECT 1"]
    assert done["statements"][1]["rows"] == [["***-**-****"]] and SSN.search(shop.direct("SELECT ssn FROM customers WHERE id = 1")[0][0])
    assert shop.count(table, "n = 2") == 300

    assert "runs only once" in refusal(dev, "approvals", "run", request, token="DEVELOPER")
    assert show(dev, request)["outcome"] == "The whole script was committed."
    [record] = shop.records("writ-script", f"statement_text LIKE '%UPDATE {table}%'")
    assert (record["approval_id"], record["actor_user"]) == (request, "user:dana")


def test_the_command_finds_an_edge_for_a_script_by_itself(dev, shop):
    table = shop.create_table(3)
    request = approved(shop, f"UPDATE {table} SET n = 5")
    dev.run(["env", "-u", "WRIT_EDGE", dev.binary, "approvals", "run", request], WRIT_TOKEN=dev.env["WRIT_TOKEN_DEVELOPER"])
    assert shop.count(table, "n = 5") == 3


def test_a_request_lists_only_the_session_that_ran_the_script(dev, shop):
    table = shop.create_table(3)
    request = approved(shop, f"UPDATE {table} SET n = 2", f"DELETE FROM {table}")
    assert show(dev, request)["sessions"] == []

    assert run_script(dev, request)["status"] == "succeeded"
    assert [it["status"] for it in show(dev, request)["sessions"]] == ["used"]
    assert "cancelled" not in dev.writ("approvals", "show", request, token="DBA1").stdout


def test_a_script_creates_and_fills_a_table_on_the_main_login(dev, shop):
    table = next(NAMES)
    statements = [f"CREATE TABLE {table} (id int PRIMARY KEY)", f"INSERT INTO {table} VALUES (1), (2)", f"ALTER TABLE {table} ADD n int", f"UPDATE {table} SET n = 7"]
    if shop.is_mysql:
        assert "--no-transaction" in refused(shop, *statements)

    command = script_command(dev, statements, "--wait", *(["--no-transaction"] if shop.is_mysql else []), database=shop.database)
    with ThreadPoolExecutor(1) as threads:
        run = threads.submit(dev.writ, *command, token="DEVELOPER")
        request = shop.request_for(table)
        assert request["script"].endswith("on the main login")
        approve(dev, request["id"])

    assert re.search(r"\[4/4\] UPDATE \w+ SET n = 7 +→ +UPDATE 2\nThe whole script was committed", run.result().stdout)
    assert shop.count(table, "n = 7") == 2


@pytest.mark.parametrize("is_transaction, outcome, left", [
    (True, "The script was rolled back.", 3), (False, "Statement 1 was committed. Statement 2 did not succeed, and no later one ran.", 2)],
    ids=["transaction", "autocommit"])
def test_the_request_says_what_a_failed_script_has_committed(dev, shop, is_transaction, outcome, left):
    table = shop.create_table(3)
    request = approved(shop, f"DELETE FROM {table} WHERE id = 1", f"INSERT INTO {table} VALUES (2, 0)", f"DELETE FROM {table}", is_transaction=is_transaction)

    result = run_script(dev, request)
    assert result["status"] == "failed" and result["outcome"].startswith("statement 2: ") and result["outcome"].endswith(outcome)
    assert (show(dev, request)["outcome"], shop.count(table)) == (outcome, left)


def test_a_script_does_not_run_after_its_objects_have_changed(dev, shop):
    small, large = shop.create_table(1), shop.create_table(300)
    view = f"CREATE OR REPLACE VIEW of_{small} AS SELECT id, n FROM {{}}"
    shop.direct(view.format(small))
    shop.wait_for_table(f"of_{small}")

    request = approved(shop, f"DELETE FROM of_{small}")
    shop.direct(view.format(large))
    assert "have changed" in run_script(dev, request)["outcome"]

    for is_transaction in True, False:
        shop.direct(view.format(small))
        process = start(shop, approved(shop, shop.sleep_sql(2), f"DELETE FROM of_{small}", is_transaction=is_transaction))
        shop.direct(view.format(large))
        assert process.wait(60) == 1
    assert shop.count(large) == 300

    assert run_script(dev, approved(shop, f"DELETE FROM of_{small}"))["status"] == "succeeded"
    assert shop.count(large) == 0, "control"


@pytest.mark.parametrize("way", ["revoked", "interrupted"])
def test_a_script_that_is_stopped_rolls_back(dev, shop, way):
    table = shop.create_table(3)
    request = approved(shop, f"DELETE FROM {table}", shop.sleep_sql(100))
    process = start(shop, request)

    if way == "revoked":
        dev.writ("approvals", "revoke", request, "--reason", "wrong table", token="DBA1")
    else:
        process.send_signal(signal.SIGINT)
    until("the end", lambda: show(dev, request)["outcome"] == "The script was rolled back.")
    assert shop.count(table) == 3


def test_a_script_that_could_not_run_is_refused_before_anybody_is_asked(dev, shop):
    before = dev.pending()
    for statement, reason in [("ROLLBACK", "controls the transaction"), ("USE mysql" if shop.is_mysql else "SET search_path = other", "statement 2"),
                              ("UPDATE products SET name = (SELECT max(ssn) FROM customers)", "masked")]:
        assert reason in refused(shop, "DELETE FROM orders", statement), statement

    assert writ_json(dev, *script_command(dev, ["SELECT 1"], database=shop.database), token="DEVELOPER")["status"] == "not needed"
    assert dev.pending() == before


@postgresql_only
def test_a_script_that_needs_no_approval_is_not_recorded_as_refused(dev, shop):
    assert writ_json(dev, *script_command(dev, ["SELECT 1"]), token="DEVELOPER")["status"] == "not needed"
    refused(shop, "DELETE FROM orders", "SELECT 1", "SELECT 2", "ROLLBACK")

    def recorded(reason):
        return dev.lake(f"SELECT reason FROM connections_refused WHERE reason LIKE '%{reason}%'")
    until("the later refusal", lambda: recorded("statement 4 of the script"), interval=0.3)
    assert not recorded("nothing in the script")


@postgresql_only
def test_a_script_cannot_store_masks_through_its_own_rename_or_view(dev, shop):
    for setup in "ALTER TABLE customers RENAME TO people", "CREATE VIEW people AS SELECT * FROM customers":
        result = run_script(dev, approved(shop, setup, "CREATE TABLE kept AS SELECT id, ssn FROM people"))
        assert "masked for you" in result["outcome"] and result["outcome"].endswith("The script was rolled back.")

    control = approved(shop, "CREATE VIEW people AS SELECT id FROM customers", "CREATE TABLE kept AS SELECT id FROM people")
    assert run_script(dev, control)["status"] == "succeeded"


def test_a_script_cannot_store_masks_through_a_variable(dev, shop):
    table = shop.create_table(1)
    assign = "SET @kept = (SELECT {} FROM customers WHERE id = 7)" if shop.is_mysql else "SELECT set_config('my.kept', {}::text, true) FROM customers WHERE id = 7"
    store = f"UPDATE {table} SET n = " + ("@kept" if shop.is_mysql else "current_setting('my.kept')::int")
    assert "masked for you" in refused(shop, assign.format("ssn"), store)
    if shop.is_mysql:
        for keep in "DO last_insert_id((SELECT ssn FROM customers WHERE id = 1))", "SET wait_timeout = (SELECT ssn FROM customers WHERE id = 1)":
            assert "masked for you" in refused(shop, keep, "DELETE FROM orders"), keep

    assert run_script(dev, approved(shop, assign.format("id"), store, "UPDATE products SET stock = stock"))["status"] == "succeeded"
    assert shop.count(table, "n = 7") == 1, "control"


@postgresql_only
def test_a_script_cannot_pass_masks_to_code_that_writ_cannot_read(shop):
    shop.direct("CREATE FUNCTION keep(value text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('SET my.kept = %L', value); END $$")
    shop.create_table(1)
    call = "SELECT /* writ:request-approval */ keep(id::text), {} FROM customers WHERE id = 1"

    assert "masked for you" in refused(shop, call.format("ssn"), "DELETE FROM orders")
    assert writ_json(shop.dev, *script_command(shop.dev, [call.format("id"), "DELETE FROM orders"]), token="DEVELOPER")["status"] == "pending", "control"


@postgresql_only
def test_maintenance_of_many_tables_needs_a_script_without_a_transaction(shop):
    for statement in "CLUSTER", "REINDEX SCHEMA public", "REINDEX (VERBOSE) DATABASE shop":
        assert "--no-transaction" in refused(shop, "DELETE FROM orders", statement), statement

    assert approved(shop, "DELETE FROM orders", "SELECT 1 AS concurrently", "REINDEX TABLE products"), "control"


@postgresql_only
def test_only_a_plain_begin_and_commit_around_a_script_are_accepted(dev, shop):
    table = shop.create_table(3)
    assert "controls the transaction" in refused(shop, "BEGIN", f"DELETE FROM {table}", "ROLLBACK TO\nCOMMIT")

    request = approved(shop, "SET lock_timeout = '7s'", "-- Start.\nBEGIN", f"DELETE FROM {table}", "/* Done. */ END")
    assert run_script(dev, request)["status"] == "succeeded" and shop.count(table) == 0


@postgresql_only
def test_a_temporary_table_does_not_end_the_check_of_definitions(dev, shop):
    small, large = shop.create_table(1), shop.create_table(3)
    shop.direct(f"CREATE VIEW of_{small} AS SELECT id, n FROM {small}")
    shop.wait_for_table(f"of_{small}")

    statements = ["CREATE TEMP TABLE staged (n int)", "INSERT INTO staged VALUES (1)", shop.sleep_sql(2), f"DELETE FROM of_{small}"]
    process = start(shop, approved(shop, *statements, is_transaction=False))
    shop.direct(f"CREATE OR REPLACE VIEW of_{small} AS SELECT id, n FROM {large}")
    assert process.wait(60) == 1 and shop.count(large) == 3

    assert run_script(dev, approved(shop, *statements, is_transaction=False))["status"] == "succeeded", "control"


def test_each_statement_keeps_its_comments(dev, shop):
    function = f"f_{next(NAMES)}"
    shop.direct(f"CREATE FUNCTION {function}() RETURNS int DETERMINISTIC RETURN 7" if shop.is_mysql else
                f"CREATE FUNCTION {function}() RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1'; RETURN 7; END $$")
    until("the function", lambda: "writ:request-approval" in refused(shop, "SELECT 1", f"SELECT {function}()"))

    statements = ["/* one; */ SELECT 1", f"SELECT {function}() /* writ:request-approval */"]
    request = approved_script(dev, statements, "--no-transaction", database=shop.database, approvers=["ADMIN"])
    assert [it["rows"] for it in run_script(dev, request)["statements"]] == [[["1"]], [["7"]]]


@postgresql_only
def test_an_index_is_built_concurrently_without_a_transaction(dev, shop):
    table = shop.create_table(3)
    statements = ["SET lock_timeout = '7s'", f"CREATE INDEX CONCURRENTLY by_{table} ON {table} (n)", "SELECT current_user"]
    assert "--no-transaction" in refused(shop, *statements)

    result = run_script(dev, approved(shop, *statements, is_transaction=False))
    assert result["statements"][2]["rows"] == [["shop_app"]]
    assert shop.count("pg_indexes", f"indexname = 'by_{table}'") == 1

    result = run_script(dev, approved(shop, f"DELETE FROM {table}", "SELECT current_user"))
    assert result["statements"][1]["rows"] == [["shop_writer"]], "nothing in this script needs the main login"


@postgresql_only
def test_a_script_whose_edge_dies_is_not_run_again(dev, shop):
    table = shop.create_table(3)
    request = approved(shop, f"DELETE FROM {table} WHERE id = 1", shop.sleep_sql(20), f"DELETE FROM {table}", is_transaction=False)
    process = start(shop, request)

    dev.kill("EDGE")
    assert process.wait(60) == 1
    assert "If its edge has stopped, its outcome is unknown" in show(dev, request)["outcome"]

    dev.bring_back("edge")
    until("the restart", lambda: show(dev, request)["status"] == "interrupted")
    assert show(dev, request)["outcome"] == "Statement 1 was committed. The outcome of statement 2 is unknown, and no later one ran."
    assert "runs only once" in refusal(dev, "approvals", "run", request, token="DEVELOPER")
    assert shop.count(table) == 2
