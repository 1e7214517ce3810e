"""Stored code passes on tags on both engines, whichever branch it takes and whatever a run gives it (E12)."""

import re

import pytest

from mysql.engines import NAMES
from testkit.dev import until

from .helpers import POLICY, PipelineShop, Run, has_secret, start_with_pipeline

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = start_with_pipeline(new_dev())
    dev.apply_policy(POLICY + '@id("calls") permit (principal == Service::"etl", action in [Action::"Call", Action::"RunOpaque"], resource);')
    dev.env["WRIT_TOKEN_ETL"] = dev.writ("token", "issue", "service:etl", "--for", "control-plane", token="ADMIN").stdout.strip()
    until("the rule", lambda: not PipelineShop(dev, "postgresql").pipeline().run("DO $$ BEGIN PERFORM 1; END $$").error)
    return dev


def create_procedure(shop, body):
    """Creates a procedure with the parameter `v`, and returns its name once the edge knows it."""
    name = f"run_{next(NAMES)}"
    block = f"BEGIN {body}; END"
    shop.direct(f"CREATE PROCEDURE {name}(v int) " + (block if shop.is_mysql else f"LANGUAGE plpgsql AS $$ {block} $$"))
    shop.create_table(1)
    shop.create_table(1)
    return name


@pytest.mark.parametrize("body", [
    "IF v > 0 THEN DROP TABLE {t}; CREATE TABLE {t} (id int, n int); END IF; INSERT INTO {t} SELECT id + 9, salary FROM staff",
    "IF v > 0 THEN CREATE TEMPORARY TABLE {t} (id int, n int); END IF; INSERT INTO {t} SELECT id + 9, salary FROM staff",
    "INSERT INTO {t}_view SELECT id + 9, salary FROM staff",
])
def test_a_procedure_that_may_fill_an_existing_column_is_held(shop, body):
    table = shop.create_table(3)
    shop.direct(f"CREATE VIEW {table}_view AS SELECT * FROM {table}")

    error = shop.pipeline().run(f"CALL {create_procedure(shop, body.format(t=table))}(0)").error
    assert f"{table}.n" in error, error
    shop.dev.writ("approvals", "deny", re.search(r"apr-\w+", error)[0], "--reason", "only a test", token="DBA1")
    assert shop.masked_columns(table) == []


def test_a_table_that_is_replaced_after_a_branch_has_ended_is_new(shop):
    table = shop.create_table(3)
    body = f"IF v > 0 THEN DELETE FROM {table}; END IF; DROP TABLE {table}; CREATE TABLE {table} AS SELECT id, salary AS n FROM staff"
    shop.run_pipeline(f"CALL {create_procedure(shop, body)}(0)")
    assert shop.masked_columns(table) == [1]


def test_a_loop_passes_a_tag_to_an_earlier_statement(shop):
    table = f"looped_{next(NAMES)}"
    steps = f"INSERT INTO {table} VALUES (v, b, 0); {{set}} b = a; SELECT salary INTO a FROM staff WHERE id = 1; {{set}} v = v + 1"
    create = f"CREATE TABLE {table} (id int, n int, other int)"
    if shop.is_mysql:
        body = f"DECLARE a, b int; {create}; WHILE v < 4 DO {steps.format(set='SET')}; END WHILE"
    else:
        body = f"DECLARE a int; b int; BEGIN {create}; WHILE v < 4 LOOP {steps.format(set='')}; END LOOP; END"

    shop.run_pipeline(f"CALL {create_procedure(shop, body)}(1)")
    assert has_secret(shop.direct(f"SELECT * FROM {table}")), "control"
    assert not has_secret(shop.analyst_reads(f"SELECT * FROM {table}"))


def test_a_runs_own_columns_are_masked_however_it_fills_them(shop):
    older = shop.create_table(1)

    with Run(shop, "indirect", "ETL") as run:
        run.execute("CREATE TABLE filled (unused int, amount int)")
        put = create_procedure(shop, "INSERT INTO filled (amount) VALUES (v)")
        [(salary,)] = run.execute("SELECT salary FROM staff WHERE id = 1")
        run.execute(f"CALL {put}({salary})", f"ALTER TABLE {older} ADD COLUMN f1 int", f"UPDATE {older} SET f1 = {salary} WHERE id = 1")

    for table in "filled", older:
        assert has_secret(shop.direct(f"SELECT * FROM {table}")), "control"
        assert not has_secret(shop.analyst_reads(f"SELECT * FROM {table}"))


def test_a_read_through_a_function_is_in_the_audit_question(dev):
    shop = PipelineShop(dev, "mysql")
    shop.direct("CREATE FUNCTION top_pay() RETURNS int READS SQL DATA RETURN (SELECT max(salary) FROM staff)")
    create_procedure(shop, "DO 1")

    with Run(shop, "reader", "ETL") as run:
        run.execute("SELECT top_pay()")
    until("the answer", lambda: "shop.staff.salary" in dev.writ("audit", "ask", "runs", "job=reader", token="AUDITOR").stdout, interval=0.3)


def test_computed_sql_is_held_only_if_it_may_copy_a_sensitive_column(shop):
    def call_with_computed_target(column):
        sql = f"concat('CREATE TABLE {next(NAMES)}_', v, ' AS SELECT {column} AS n FROM staff')"
        body = f"SET @q = {sql}; PREPARE s FROM @q; EXECUTE s" if shop.is_mysql else f"EXECUTE {sql}"
        return f"CALL {create_procedure(shop, body)}(1)"

    shop.run_pipeline(call_with_computed_target("floor"))
    call = call_with_computed_target("salary")
    assert "staff.salary" in str(shop.held(shop.pipeline(), call, marker="computed SQL"))
