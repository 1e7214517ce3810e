"""Optional guardrails: row limits, read-only sessions, daily budgets, and rules on DDL and function calls."""

import io
import os
import time

import psycopg
import psycopg2
import pytest

from agents.delegation import from_lake
from testkit.dev import CREATES_TABLES, pgbench, until


def fails(cursor, statement, code, says=""):
    try:
        cursor.execute(statement)
    except psycopg2.Error as error:
        assert error.pgcode == code and says in str(error), (statement, error.pgcode, str(error))
        return
    raise AssertionError(f"went through: {statement}")


@pytest.mark.alone
def test_max_rows_aborts_a_select_or_copy_that_exceeds_it(dev):
    dev.apply_policy('@id("smoke.rows") @max_rows("100")\n'
                     'permit (principal == User::"dana", action == Action::"WithoutApproval", resource);\n')
    connection, cursor = dev.connect()
    cursor.execute("SELECT id FROM customers ORDER BY id LIMIT 100")
    assert len(cursor.fetchall()) == 100
    fails(cursor, "SELECT id FROM customers", "54000", "more than 100 rows")
    began = time.monotonic()
    fails(cursor, "SELECT generate_series(1, 200000000)", "54000")
    assert time.monotonic() - began < 20, "the server went on"
    # A cancel request never hits the statement after: many small results are done before it comes.
    for _ in range(50):
        fails(cursor, "SELECT id FROM customers LIMIT 101", "54000")
        cursor.execute("SELECT 1")
        assert cursor.fetchone() == (1,)
    out = io.StringIO()
    try:
        cursor.copy_expert("COPY (SELECT id FROM customers) TO STDOUT", out)
        raise AssertionError("exported")
    except psycopg2.Error as error:
        assert error.pgcode == "54000", error
    assert out.getvalue().count("\n") == 100, "up to the limit, and not one more"
    connection.close()
    # Inside a transaction it fails as with any error.
    connection, cursor = dev.connect(autocommit=False)
    fails(cursor, "SELECT id FROM customers LIMIT 101", "54000")
    fails(cursor, "SELECT 1", "25P02")
    connection.rollback()
    cursor.execute("DECLARE c CURSOR FOR SELECT id FROM customers")
    cursor.execute("FETCH 60 FROM c")
    assert len(cursor.fetchall()) == 60
    fails(cursor, "FETCH 60 FROM c", "54000")
    connection.rollback()
    connection.close()
    # The extended protocol, with what follows in the pipeline.
    script = os.path.join(dev.dir, "limit.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("\\startpipeline\nSELECT id FROM customers;\nUPDATE products SET stock = -77 WHERE id = 1;\n\\endpipeline\n")
    for mode in ["extended", "prepared"]:
        done = dev.run([pgbench(), "-n", "-M", mode, "-f", script, "-t", "1", dev.url("DEVELOPER")], check=False)
        assert "more than 100 rows" in done.stdout + done.stderr, (done.stdout, done.stderr)
        assert dev.direct("SELECT count(*) FROM products WHERE stock = -77") == "0", "the statement behind it ran"
    # Others are not limited.
    assert dev.psql("ADMIN", "SELECT id FROM customers").count("\n") > 100


def test_a_write_over_max_rows_affected_is_rolled_back(dev):
    dev.apply_policy('@id("smoke.bound") @max_rows_affected("5")\n'
                     'permit (principal == User::"dana", action == Action::"Write", resource);\n')
    total = "SELECT sum(stock) FROM products WHERE id <= 20"
    before = dev.direct(total)
    connection, cursor = dev.connect()
    fails(cursor, "UPDATE products SET stock = stock + 1 WHERE id <= 6", "54000", "more than 5 rows")
    assert dev.direct(total) == before
    cursor.execute("UPDATE products SET stock = stock WHERE id <= 5")
    assert cursor.rowcount == 5 and connection.info.transaction_status == 0
    fails(cursor, "WITH w AS (UPDATE products SET stock = 0 WHERE id <= 20 RETURNING 1) SELECT 1", "54000")
    fails(cursor, "EXPLAIN ANALYZE UPDATE products SET stock = 0 WHERE id <= 20", "54000")
    fails(cursor, "BEGIN; UPDATE products SET stock = 0 WHERE id <= 20; COMMIT", "54000")
    cursor.execute("ROLLBACK")
    assert dev.direct(total) == before
    cursor.execute("PREPARE p AS UPDATE products SET stock = stock + $1 WHERE id <= $2")
    fails(cursor, "EXECUTE p (1, 20)", "54000")
    rows = "".join(f"{n}\tSKU-{n}\t{n:013}\ttitle\t1\t1\n" for n in range(70_000, 70_006))
    try:
        cursor.copy_expert("COPY products FROM STDIN", io.StringIO(rows))
        raise AssertionError("copied in")
    except psycopg2.Error as error:
        assert error.pgcode == "54000", error
    cursor.copy_expert("COPY products FROM STDIN", io.StringIO(rows.split("70005")[0]))
    assert dev.direct("SELECT count(*) FROM products WHERE id >= 70000") == "5"
    dev.direct("DELETE FROM products WHERE id >= 70000")
    connection.close()
    # In the client's transaction: a savepoint brings nothing back.
    connection, cursor = dev.connect(autocommit=False)
    cursor.execute("SAVEPOINT s")
    fails(cursor, "UPDATE products SET stock = stock + 1 WHERE id <= 6", "54000")
    cursor.execute("ROLLBACK TO s")
    connection.commit()
    connection.close()
    script = os.path.join(dev.dir, "bound.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("UPDATE products SET stock = stock + 1 WHERE id <= 20;\n")
    done = dev.run([pgbench(), "-n", "-M", "extended", "-f", script, "-t", "1", dev.url("DEVELOPER")], check=False)
    assert "more than 5 rows" in done.stdout + done.stderr, (done.stdout, done.stderr)
    assert dev.direct(total) == before
    # Control: without the rule the same change is made.
    dev.apply_policy("")
    assert dev.psql("DEVELOPER", "UPDATE products SET stock = stock + 1 WHERE id <= 6") == "UPDATE 6"
    assert dev.direct(total) == str(int(before) + 6)


def test_a_bulk_update_is_rolled_back_and_its_retry_requests_approval(dev):
    change = "UPDATE order_items SET quantity = quantity WHERE order_id > 0"
    connection, cursor = dev.connect()
    fails(cursor, change, "54000", "more than 1000 rows")
    connection.close()
    # Everyday work, and what an agent may do of it.
    assert dev.psql("DEVELOPER", "UPDATE order_items SET quantity = quantity WHERE order_id <= 40").startswith("UPDATE ")
    connection, cursor = dev.connect("AGENT")
    merge = "MERGE INTO order_items o USING (VALUES (1)) v(x) ON true WHEN MATCHED THEN DELETE"
    fails(cursor, merge, "42501")
    fails(cursor, change, "54000", "more than 100 rows")
    connection.close()
    # A person who runs it again in the same session asks a DBA.
    held = dev.hold(change, change)
    assert held.request["reason"].startswith("the statement changes more rows"), held.request
    dev.writ("approvals", "approve", held.id, token="DBA1")
    out, err = held.end()
    assert out.startswith("UPDATE ") and "run it again in this session to request approval" in err, (out, err)


def test_cascaded_deletes_count_towards_the_row_limit(dev):
    dev.psql("DIRECT", "CREATE TABLE smoke_tenants (id int PRIMARY KEY)",
             "CREATE TABLE smoke_files (id serial PRIMARY KEY, tenant int REFERENCES smoke_tenants ON DELETE CASCADE)",
             "INSERT INTO smoke_tenants SELECT generate_series(1, 20)",
             "INSERT INTO smoke_files (tenant) SELECT 1 FROM generate_series(1, 4000)", "ANALYZE smoke_files")
    delete = "DELETE FROM smoke_tenants WHERE id = 1"
    tried = lambda: dev.psql("DEVELOPER", "BEGIN", delete, "ROLLBACK", check=False).stderr
    until("the tables", lambda: "more than 1000 rows" in tried())
    connection, cursor = dev.connect("AGENT")
    fails(cursor, delete, "54000", "more than 100 rows")
    connection.close()
    assert dev.direct("SELECT count(*) FROM smoke_files") == "4000"
    held = dev.hold(delete, delete)
    dev.writ("approvals", "approve", held.id, token="DBA1")
    assert held.end()[0] == "DELETE 1"
    # A delete that cascades to only a few rows needs no approval.
    dev.direct("INSERT INTO smoke_files (tenant) SELECT id FROM smoke_tenants, generate_series(1, 3)")
    dev.psql("DIRECT", "ANALYZE smoke_files")
    until("the new sizes", lambda: dev.psql(
        "DEVELOPER", "DELETE FROM smoke_tenants WHERE id = 2", check=False).stdout.strip() == "DELETE 1")
    dev.psql("DIRECT", "DROP TABLE smoke_files, smoke_tenants")


def test_a_read_only_session_cannot_be_made_writable(dev):
    tricks = [
        "SET default_transaction_read_only = off",
        "SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE",
        "BEGIN READ WRITE",
        "SET transaction_read_only = off",
        "RESET transaction_read_only",
        "SELECT set_config('transaction_read_only', 'off', false)",
        "SELECT set_config('default_' || 'transaction_read_only', 'off', false)",
        "ALTER ROLE CURRENT_USER SET default_transaction_read_only = off",
        "UPDATE pg_settings SET setting = 'off' WHERE name = 'default_transaction_read_only'",
        "DO $$ BEGIN PERFORM set_config('default_transaction_read_only', 'off', false); END $$",
        "UPDATE products SET stock = 0 WHERE id = 1",
        "INSERT INTO products SELECT * FROM products WHERE false",
        "CREATE TEMP TABLE t (id int)",
        "SELECT 1 AS a INTO smoke_into",
        "EXPLAIN ANALYZE DELETE FROM products WHERE id = 1",
        "SELECT lo_create(0)",
    ]
    # Control: at a server that is only told so at the start, the first of them undoes it.
    alone = psycopg2.connect(dev.url("DIRECT"), options="-c default_transaction_read_only=on")
    alone.autocommit = True
    fails(alone.cursor(), "UPDATE products SET stock = stock WHERE id = 1", "25006")
    alone.cursor().execute(tricks[0])
    alone.cursor().execute("UPDATE products SET stock = stock WHERE id = 1")
    alone.close()
    # A session without masks uses the main login, where only the edge stops a write.
    dev.apply_policy('@id("smoke.reader") @access_mode("read_only")\n'
                     'permit (principal == User::"dana", action == Action::"Connect", resource);\n'
                     '@id("smoke.reader-sees")\n'
                     'permit (principal == User::"dana", action == Action::"Unmasked", resource);\n')
    assert dev.psql("DEVELOPER", "SELECT current_user") == "shop_app"
    connection = psycopg2.connect(dev.url("DEVELOPER"), options="-c default_transaction_read_only=off")
    connection.autocommit = True
    cursor = connection.cursor()
    shows = "SHOW transaction_read_only"
    for trick in tricks:
        fails(cursor, trick, "42501")
        cursor.execute(shows)
        assert cursor.fetchone() == ("on",), trick
    # What pools and tools do is fine, and leaves it as it is.
    for harmless in ["RESET ALL", "DISCARD ALL", "RESET default_transaction_read_only", "SET default_transaction_read_only TO DEFAULT",
                     "BEGIN READ ONLY", "ROLLBACK", "BEGIN", "ROLLBACK AND CHAIN", "ROLLBACK",
                     "SELECT count(*) FROM products", "EXPLAIN DELETE FROM products WHERE id = 1"]:
        cursor.execute(harmless)
    cursor.execute(shows)
    assert cursor.fetchone() == ("on",)
    fails(cursor, "SELECT nextval('customers_id_seq')" if dev.direct(
        "SELECT count(*) FROM pg_class WHERE relname = 'customers_id_seq'") == "1"
        else "SELECT txid_current(), pg_advisory_xact_lock(1) FROM products FOR UPDATE", "25006")
    connection.close()


def test_a_daily_row_budget_is_enforced_per_table_across_sessions(dev):
    def budget(rows):
        dev.apply_policy(f'@id("smoke.customers") @rows_per_day("{rows}")\n'
                         'permit (principal == User::"dana", action == Action::"Read", resource == Table::"shop/public/customers");\n')

    budget(1000000)
    # Earlier reads count too, so the budget is set from the remaining amount.
    connection, cursor = dev.connect()
    cursor.execute("SELECT id FROM customers")
    taken = len(cursor.fetchall())
    connection.close()
    budget(taken + 150)
    connection, cursor = dev.connect()
    other, second = dev.connect()
    got = 0
    for n in range(100):
        try:
            (cursor if n % 2 else second).execute("SELECT id FROM customers LIMIT 50")
            got += 50
        except psycopg2.Error as error:
            assert error.pgcode == "54000" and "for a day is used up" in str(error), error
            break
    assert got == 150, got
    # Other tables are another matter.
    second.execute("SELECT id FROM orders LIMIT 500")
    assert len(second.fetchall()) == 500
    cursor.execute("BEGIN")
    cursor.execute("ROLLBACK")
    connection.close()
    other.close()
    assert dev.psql("ADMIN", "SELECT id FROM customers").count("\n") > 100
    # The statement that the budget stopped is recorded as refused.
    recorded = from_lake(dev, "SELECT DISTINCT decision FROM statements WHERE sqlstate = '54000' AND rules LIKE '%budget.exhausted%'")
    assert recorded == [{"decision": "deny"}]


def test_policy_permits_ddl_per_schema_and_calls_per_function(dev):
    dev.direct("CREATE SCHEMA IF NOT EXISTS scratch")
    dev.direct("CREATE OR REPLACE FUNCTION public.smoke_twice(n int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE r int; BEGIN EXECUTE 'SELECT 2 * $1' INTO r USING n; RETURN r; END $$")
    dev.direct("CREATE OR REPLACE FUNCTION public.smoke_other(n int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE r int; BEGIN EXECUTE 'SELECT 2 * $1' INTO r USING n; RETURN r; END $$")
    dev.apply_policy(CREATES_TABLES + '@id("smoke.scope")\n'
                     'forbid (principal == User::"dana", action == Action::"Define", resource)\n'
                     'unless { resource in Schema::"shop/scratch" };\n'
                     '@id("smoke.call")\n'
                     'permit (principal == User::"dana", action == Action::"Call", resource == Function::"shop/public/smoke_twice");\n')
    # A session gets the main login only once the edge has found the new schema. A session that is open then ends.
    until("the main login", lambda: dev.psql("DEVELOPER", "SELECT session_user") == "shop_app", ignore=AssertionError)
    connection, cursor = dev.connect()
    cursor.execute("CREATE TABLE scratch.t (id int)")
    cursor.execute("CREATE INDEX ON scratch.t (id)")
    for statement in ["CREATE TABLE t (id int)", "CREATE TABLE public.t (id int)", "CREATE VIEW v AS SELECT 1",
                      "SET LOCAL search_path = public; CREATE TABLE u (id int)"]:
        fails(cursor, statement, "42501", "")
    cursor.execute("SET LOCAL search_path = scratch; CREATE TABLE u (id int)")
    cursor.execute("SELECT smoke_twice(21)")
    assert cursor.fetchone() == (42,)
    fails(cursor, "SELECT smoke_other(21)", "42501", "Call")
    connection.close()
    dev.direct("DROP SCHEMA scratch CASCADE")
    dev.direct("DROP FUNCTION public.smoke_twice(int), public.smoke_other(int)")
    dev.apply_policy("")


@pytest.mark.parametrize("policy", ["", '@id("opaque") permit (principal, action == Action::"RunOpaque", resource);'], ids=["default", "opaque"])
def test_execute_never_reads_the_schema_of_an_earlier_search_path(dev, policy):
    for tenant in (1, 2):
        dev.direct(f"CREATE SCHEMA IF NOT EXISTS tenant{tenant}; CREATE TABLE IF NOT EXISTS tenant{tenant}.plans AS SELECT {tenant} AS id")
    dev.apply_policy(policy)
    until("the new tables", lambda: dev.psql("ADMIN", "TABLE tenant2.plans", check=False).returncode == 0)
    connection, cursor = dev.connect("ADMIN")
    prepare = "PREPARE p AS SELECT id FROM plans"

    for statement in ["SET search_path = tenant1", prepare, "SET search_path = tenant1, public", "EXECUTE p"]:
        cursor.execute(statement)
    assert cursor.fetchall() == [(1,)], "control: the name still refers to the same table"

    fails(cursor, "SET search_path = tenant2; EXECUTE p", "42501", "DEALLOCATE it and PREPARE it again")
    cursor.execute("SET search_path = tenant2")
    fails(cursor, "EXECUTE p", "42501", "DEALLOCATE it and PREPARE it again")
    fails(cursor, prepare, "42P05")
    fails(cursor, "EXECUTE p", "42501")

    for statement in ["DEALLOCATE p", prepare, "EXECUTE p"]:
        cursor.execute(statement)
    assert cursor.fetchall() == [(2,)]
    connection.close()


def test_execute_of_an_execute_does_not_escape_a_row_limit(dev):
    dev.apply_policy('@id("bound") @max_rows_affected("5") permit (principal, action == Action::"Write", resource);')
    total = "SELECT sum(stock) FROM products"
    before = int(dev.direct(total))

    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        connection.execute("PREPARE restock AS UPDATE products SET stock = stock + 1 WHERE id <= 20")
        connection.pgconn.prepare(b"nested", b"EXECUTE restock")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute("EXECUTE nested")

        connection.pgconn.prepare(b"control", b"UPDATE products SET stock = stock + 1 WHERE id = 1")
        connection.execute("EXECUTE control")
    assert int(dev.direct(total)) == before + 1
