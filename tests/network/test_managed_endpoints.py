"""A database behind an endpoint that filters startup parameters, and that pauses when it has no connections."""

import contextlib
import pathlib
import subprocess
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest
from psycopg2.extensions import make_dsn

from agents.delegation import Delegation
from approvals.helpers import wait_for_edge
from testkit.dev import SSN, until

from .relays import ManagedEndpoint

READ_ONLY = '@id("test.reader") @access_mode("read_only") permit (principal == User::"dboris", action == Action::"Connect", resource);\n'
EMAILS, MASK = "SELECT 'person' || n || '@example.com' AS c FROM generate_series(1, 3000) n", "***@***.***"


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev()
    dev.env.update(WRIT_EDGE_DATABASE_IDLE_SECONDS="1", WRIT_EDGE_ALWAYS_WATCHED="watched", WRIT_EDGE_CENSUS_SECONDS="1")
    dev.start()
    dev.direct("CREATE TABLE filled (c text)",
               *(f"CREATE TABLE {it} AS SELECT 'shelf ' || n % 7 AS c FROM generate_series(1, 200) n" for it in ("grown", "uncounted")))
    return dev


def add(dev, name, *options):
    """Registers the sample database behind a new endpoint."""
    endpoint = ManagedEndpoint(urllib.parse.urlsplit(dev.url("DIRECT")).port)
    dev.writ("databases", "add", name, "--environment", "prod", "--owner", "dba", "--host", f"127.0.0.1:{endpoint.port}", "--dbname", "shop",
             "--username", "shop_app", "--password-file", "shop_app.password", "--tls", "disable", *options, token="ADMIN")
    wait_for_edge(dev)
    return endpoint


@pytest.fixture(scope="module")
def endpoints(dev):
    """`shop` has the limited roles. For `plain`, the edge is the only barrier."""
    return [add(dev, "shop"), add(dev, "plain", "--no-roles")]


def query(dev, database, *statements, who="DEVELOPER", **options):
    """Returns the first row of the last statement."""
    with contextlib.closing(psycopg2.connect(dev.url(who), dbname=database, **options)) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchone()


def wait_until_idle(endpoints):
    until("the edge to disconnect", lambda: not any(it.open for it in endpoints), 30)


def test_masks_and_settings_work_through_a_managed_endpoint(dev, endpoints):
    zone = lambda **options: dev.run(["psql", "-XAtc", "SHOW timezone", make_dsn(dev.url("DIRECT"), sslmode="disable", **options)], PGTZ="Asia/Tokyo").stdout
    assert zone() == "Asia/Tokyo\n" != zone(port=endpoints[0].port), "the endpoint drops a parameter"
    assert dev.run(["psql", "-XAtc", "SHOW timezone", dev.url("DEVELOPER")], PGTZ="Asia/Tokyo").stdout == "Asia/Tokyo\n"
    read = "SELECT email, ssn, current_user, current_setting('writ.principal') FROM customers WHERE id = 1"
    for database, role in ("shop", "shop_writer"), ("plain", "shop_app"):
        email, ssn, *session = row = query(dev, database, read)
        assert email == MASK and not SSN.search(ssn) and session == [role, "user:dana"]
        assert query(dev, database, "DISCARD ALL", read) == row
    assert query(dev, "plain", "SHOW client_encoding", client_encoding="LATIN1") == ("LATIN1",)


@pytest.mark.parametrize("pooling", ["session", "transaction"])
def test_a_mapped_role_and_read_only_mode_outlast_discard_all(dev, pooling):
    role = f"reader_{pooling}"
    dev.as_superuser(f"CREATE ROLE {role} ROLE shop_app")
    (dev.work / "guardrails.cedar").write_text(READ_ONLY)
    dev.writ("policy", "apply", dev.work / "guardrails.cedar", token="ADMIN")
    add(dev, pooling, "--role", f"*={role}", "--pooling", pooling)
    read = "SELECT current_user, current_setting('transaction_read_only')"
    assert query(dev, pooling, read, who="ADMIN") == (role, "off")
    for before in "SELECT 1", "DISCARD ALL", "RESET ALL":
        assert query(dev, pooling, before, read, who="DBA2", application_name="x -c role=shop_app \\") == (role, "on")
    dev.writ("databases", "remove", pooling, token="ADMIN")


def test_only_a_database_with_a_client_or_an_exemption_keeps_connections(dev, endpoints):
    watched, (shop, plain) = add(dev, "watched"), endpoints
    with contextlib.closing(dev.connect()[0]):
        query(dev, "plain", "SELECT 1")
        wait_until_idle([plain])
        accepted = plain.accepted
        assert len(shop.open) > 1
    wait_until_idle(endpoints)
    assert watched.open
    dev.writ("databases", "remove", "watched", token="ADMIN")
    wait_for_edge(dev)
    dev.edge_page("/readyz")
    assert plain.accepted == accepted


def test_the_pool_of_an_idle_database_is_closed(dev):
    pooled = add(dev, "pooled", "--pooling", "transaction")
    assert query(dev, "pooled", "SELECT 1") == (1,)
    wait_until_idle([pooled])


@pytest.mark.parametrize("table", ["created", "filled", "grown", "uncounted"])
def test_the_first_statement_masks_values_that_arrived_meanwhile(dev, endpoints, table):
    databases = "plain", "shop"
    if table in ("grown", "uncounted"):
        assert [query(dev, it, f"SELECT c FROM {table}") for it in databases] == [("shelf 1",)] * 2
    wait_until_idle(endpoints)
    write_rows(dev, table, f"CREATE TABLE created AS {EMAILS}" if table == "created" else f"INSERT INTO {table} {EMAILS}", 3000)
    if table == "uncounted":
        # A server can lose its statistics when it pauses.
        dev.as_superuser("SELECT pg_stat_reset()")
    assert [query(dev, it, f"SELECT c FROM {table} OFFSET 1000 LIMIT 1") for it in databases] == [(MASK,)] * 2


def write_rows(dev, table, statement, rows):
    dev.direct(statement)
    until("the statistics", lambda: dev.direct(f"SELECT pg_stat_get_tuples_inserted('{table}'::regclass) >= {rows}") == "t")


def read_disguised(dev, table, offset=0):
    """Returns a value in a form that only the column's classification can mask."""
    return query(dev, "plain", f"SELECT replace(c, '@', ' at ') FROM {table} OFFSET {offset} LIMIT 1")[0]


def test_values_that_arrived_between_two_statistics_resets_are_masked(dev, endpoints):
    wait_until_idle(endpoints)
    write_rows(dev, "recounted", "CREATE TABLE recounted AS SELECT 'shelf ' || n % 7 AS c FROM generate_series(1, 200) n", 200)
    dev.as_superuser("SELECT pg_stat_reset()")
    assert read_disguised(dev, "recounted") == "shelf 1"
    wait_until_idle(endpoints)
    write_rows(dev, "recounted", f"INSERT INTO recounted {EMAILS}", 3000)
    dev.as_superuser("SELECT pg_stat_reset()")
    assert "person" not in str(read_disguised(dev, "recounted", 1000))


@pytest.mark.alone
def test_a_grown_table_that_is_locked_on_waking_is_masked_until_it_is_sampled(dev, endpoints):
    tables = {"locked": EMAILS, "harmless": "SELECT 'shelf 1' FROM generate_series(1, 3000)"}
    wait_until_idle(endpoints)
    dev.direct(*(f"CREATE TABLE {it} AS SELECT 'shelf 1' AS c" for it in tables))
    assert [read_disguised(dev, it) for it in tables] == ["shelf 1"] * 2
    wait_until_idle(endpoints)
    for table, rows in tables.items():
        write_rows(dev, table, f"INSERT INTO {table} {rows}", 3000)
    with contextlib.closing(psycopg2.connect(dev.url("DIRECT"))) as holder:
        holder.cursor().execute("LOCK locked, harmless")
        with contextlib.closing(psycopg2.connect(dev.url("DEVELOPER"), dbname="plain")):
            holder.rollback()
            assert "person" not in str(read_disguised(dev, "locked", 1000))
            until("the harmless values", lambda: read_disguised(dev, "harmless") == "shelf 1", 20, interval=0.2)
            assert "person" not in str(read_disguised(dev, "locked", 1000))


def test_an_idle_database_gets_no_connection_for_over_a_minute(dev, endpoints):
    query(dev, "shop", "SELECT 1")
    wait_until_idle(endpoints)
    accepted = [it.accepted for it in endpoints]
    dev.writ("identities", "add", "user:newcomer", token="ADMIN")
    time.sleep(65)  # The edge repeats its checks of grants and of empty tables every minute.
    assert [it.accepted for it in endpoints] == accepted


@pytest.mark.parametrize("seconds", [1, 20])
def test_a_client_waits_for_a_stopped_server_to_start(dev, endpoints, seconds):
    data = pathlib.Path(query(dev, "shop", "SHOW data_directory", who="DIRECT", user="postgres", password=dev.superuser_password())[0])
    program = pathlib.Path((data / "postmaster.opts").read_text().split()[0]).with_name("pg_ctl")
    pg_ctl = lambda action: subprocess.run([program, "-sD", data, "-l", data / "restart.log", action], user=data.stat().st_uid, cwd="/", check=True)
    wait_until_idle(endpoints)
    dev.direct(f"CREATE TABLE before_stop_{seconds} AS {EMAILS}")
    pg_ctl("stop")
    shop, accepted = endpoints[0], endpoints[0].accepted
    with ThreadPoolExecutor() as threads:
        answer = threads.submit(query, dev, "shop", f"SELECT c FROM before_stop_{seconds}")
        until("a failed attempt", lambda: shop.accepted > accepted and not shop.open)
        shop.awake_at = time.monotonic() + seconds
        pg_ctl("restart")
        assert answer.result() == (MASK,)


def test_an_agent_wakes_the_database(dev, endpoints):
    """The last test, because the MCP server keeps its session for 30 seconds."""
    agent = Delegation(dev, "a test")
    wait_until_idle(endpoints)
    dev.direct(f"CREATE TABLE for_agents AS {EMAILS}")
    result = agent.call("query", database="shop", sql="SELECT c FROM for_agents LIMIT 1")
    assert result.get("rows") and "person" not in str(result["rows"]), result
