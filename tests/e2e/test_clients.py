"""Everyday use of psql, psycopg2, pgbench and pg_dump through the edge."""

import io
import os
import threading
import time

import psycopg2
import pytest

from testkit.dev import pgbench, until


def test_a_python_driver_works(dev):
    with psycopg2.connect(dev.url("DEVELOPER")) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT id, ssn, birth_date FROM customers WHERE id = %s", (1,))
        row = cursor.fetchone()
        assert row[0] == 1 and row[1] == "***-**-****", row
        cursor.execute("CREATE TEMP TABLE t (x int)")
        cursor.execute("INSERT INTO t SELECT generate_series(1, 10)")
        cursor.execute("SELECT sum(x) FROM t")
        assert cursor.fetchone() == (55,)
        with connection.cursor("server_side") as server_side:
            server_side.execute("SELECT ssn FROM customers")
            assert {r[0] for r in server_side.fetchmany(50)} == {"***-**-****"}
        try:
            cursor.execute("SELECT 1/0")
        except psycopg2.errors.DivisionByZero:
            connection.rollback()
        cursor.execute("SELECT count(*) FROM orders")
        assert cursor.fetchone() == (2000,)
    connection.close()


@pytest.mark.alone
def test_copy_in_cancel_and_notifications_work(dev):
    connection = psycopg2.connect(dev.url("DEVELOPER"))
    cursor = connection.cursor()
    rows = "".join(f"{n}\tSKU-{n}\t{n:013}\ttitle\t1\t1\n" for n in range(50_000, 60_000))
    cursor.copy_expert("COPY products FROM STDIN", io.StringIO(rows))
    cursor.execute("SELECT count(*) FROM products WHERE id >= 50000")
    assert cursor.fetchone() == (10_000,)
    try:
        cursor.copy_expert("COPY products FROM STDIN", io.StringIO("not\ta row\n"))
        raise AssertionError("a broken row was taken")
    except psycopg2.errors.InvalidTextRepresentation:
        connection.rollback()
    cursor.execute("SELECT count(*) FROM products WHERE id >= 50000")
    assert cursor.fetchone() == (0,)
    connection.rollback()
    threading.Timer(0.5, connection.cancel).start()
    began = time.monotonic()
    try:
        cursor.execute("SELECT pg_sleep(60)")
        raise AssertionError("not cancelled")
    except psycopg2.errors.QueryCanceled:
        assert time.monotonic() - began < 10
    connection.rollback()
    connection.autocommit = True
    cursor.execute("LISTEN smoke; NOTIFY smoke, 'hello'")
    until("a notification", lambda: (connection.poll(), connection.notifies)[1])
    assert connection.notifies.pop().payload == "hello"
    connection.close()


def test_pipelines_work(dev):
    script = os.path.join(dev.dir, "pipeline.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("\\set id random(1, 500)\n\\startpipeline\n"
                   + "SELECT loyalty_tier FROM customers WHERE id = :id;\n" * 20 + "\\endpipeline\n")
    for mode in ["extended", "prepared"]:
        out = dev.run([pgbench(), "-n", "-M", mode, "-f", script, "-c", "4", "-t", "25", dev.url("DEVELOPER")]).stdout
        assert "number of transactions actually processed: 100/100" in out, out


def test_pg_dump_works_and_is_masked(dev):
    dump = dev.run(["pg_dump", dev.url("DEVELOPER"), "--table", "customers", "--table", "products"]).stdout
    assert "CREATE TABLE public.customers" in dump and "COPY public.customers" in dump
    assert "***-**-****" in dump and "SKU-" in dump
    ssn = dev.psql("DIRECT", "SELECT ssn FROM customers WHERE id = 2")
    assert ssn not in dump
    admin = dev.run(["pg_dump", dev.url("ADMIN"), "--table", "customers", "--data-only"]).stdout
    assert ssn in admin


def test_psql_describes_tables(dev):
    for command in ["\\d", "\\dt+", "\\d customers", "\\df", "\\dn", "\\l", "\\du", "\\dx", "\\di"]:
        dev.psql("DEVELOPER", command)


def test_ddl_and_a_migration_work(dev, creates_tables):
    for begin, end in [("SELECT 0", "SELECT 0"), ("BEGIN", "COMMIT")]:
        out = dev.psql(
            "DEVELOPER",
            begin,
            "CREATE TABLE migrated (id int PRIMARY KEY, label text)",
            "INSERT INTO migrated VALUES (1, 'a') RETURNING id",
            "SELECT count(*) FROM migrated WHERE id = 1",
            end,
            "SELECT id FROM migrated",
        )
        assert out.splitlines()[-1] == "1", out
        dev.psql("DIRECT", "DROP TABLE migrated")
