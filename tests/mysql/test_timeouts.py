"""A user or an agent cannot stall a protected database by accident."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from testkit.dev import until

POLICY = """
@id("test.short") @lock_timeout("1s") @statement_timeout("3s") @idle_transaction_timeout("2s")
permit (principal, action == Action::"Connect", resource) when { ["short", "pg_dump"].contains(context.application) };
@id("test.long") @lock_timeout("1m")
permit (principal == User::"dana", action == Action::"Connect", resource) when { context.application == "long" };
@id("test.slow") @approvers("dba")
forbid (principal, action == Action::"WithoutApproval", resource) when { context.columns.containsAny(["public.products.sku", "shop.products.sku"]) };
"""
ATTEMPTS = {
    "postgresql": ["SET lock_timeout = '0.001min'", "SET lock_timeout = 0", "SET LOCK_TIMEOUT TO '1h'", "RESET ALL", "SELECT set_config('lock_timeout', '0', false)",
                   "SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0", "BEGIN; SET LOCAL lock_timeout = '2min'"],
    "mysql": ["SET innodb_lock_wait_timeout = 500", "SET @@session.lock_wait_timeout = DEFAULT, innodb_lock_wait_timeout = 5 * 9"],
}


@pytest.fixture(scope="module", autouse=True)
def policy(dev):
    dev.apply_policy(POLICY)


def lock_timeout(shop, session):
    query = "SELECT concat(greatest(@@lock_wait_timeout, @@innodb_lock_wait_timeout), 's')" if shop.is_mysql else "SHOW lock_timeout"
    return session.run(query).ok()[0][0]


def test_only_policy_raises_the_lock_timeout(shop):
    assert [lock_timeout(shop, shop.connect(who)) for who in ("DEVELOPER", "AGENT")] == ["10s", "10s"]
    assert lock_timeout(shop, shop.connect(application="long")) in ("1min", "60s")

    session = shop.connect()
    for attempt in ATTEMPTS[shop.engine]:
        session.run(attempt).ok()
        assert lock_timeout(shop, session) == "10s", attempt

    session.run("SET lock_wait_timeout = 2, innodb_lock_wait_timeout = 2" if shop.is_mysql else "SET lock_timeout = '2s'").ok()
    assert lock_timeout(shop, session) == "2s"


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
def test_parameters_and_startup_options_only_lower_the_lock_timeout(dev, shop):
    session = shop.connect()
    for name, value, expected in ("lock_timeout", "0", "10s"), ("lock_timeout", "250ms", "250ms"), ("app.tenant", "0", "250ms"):
        [(result,)] = session.connection.execute("SELECT set_config(%s, %s, false)", [name, value])
        assert (result, lock_timeout(shop, session)) == (expected if name == "lock_timeout" else value, expected)

    for value, expected in ("0", "10s"), ("3s", "3s"):
        shown = dev.run(["psql", dev.url("DEVELOPER"), "-XAtc", "SHOW lock_timeout"], PGOPTIONS=f"-c lock_timeout={value}")
        assert shown.stdout.strip() == expected


def test_a_statement_gives_up_its_wait_for_a_lock_and_its_run(shop):
    table, session = shop.create_table(1), shop.connect("AGENT", "short")
    shop.direct("BEGIN", f"UPDATE {table} SET n = 2")
    assert "timeout" in (error := session.run(f"UPDATE {table} SET n = 3 WHERE id = 1").error) and "statement timeout" not in error
    shop.direct("ROLLBACK")

    session.run("SET max_statement_time = 0" if shop.is_mysql else "SET statement_timeout = 0").ok()
    assert "@statement_timeout" in session.run(shop.sleep_sql(100)).error
    session.run("SELECT 1").ok()


def test_an_idle_transaction_ends_but_an_idle_session_does_not(shop):
    table, idle, holder = shop.create_table(1), shop.connect("AGENT", "short"), shop.connect("AGENT", "short")
    holder.run("BEGIN").ok()
    holder.run(f"UPDATE {table} SET n = 2 WHERE id = 1").ok()

    until("the lock's release", lambda: not shop.owner.run(f"SELECT n FROM {table} FOR UPDATE NOWAIT").error)
    assert holder.run("COMMIT").error
    assert shop.count(table, "n = 1") == 1
    idle.run("SELECT 1").ok()


@pytest.mark.parametrize("shop", ["mysql"], indirect=True)
def test_a_statements_own_wait_does_not_exceed_the_lock_timeout(shop):
    table = shop.create_table(1)
    shop.direct("BEGIN", f"UPDATE {table} SET n = 2")
    assert "1205" in shop.connect(application="short").run(f"SELECT n FROM {table} FOR UPDATE WAIT 500").error


@pytest.mark.parametrize("shop", ["mysql"], indirect=True)
def test_a_transaction_that_a_failed_statement_began_ends_too(shop):
    table, holder = shop.create_table(2), shop.connect("AGENT", "short")
    holder.run("SET autocommit = 0").ok()
    assert "1062" in holder.run(f"UPDATE {table} SET id = 2 WHERE id = 1").error

    until("the lock's release", lambda: not shop.owner.run(f"SELECT n FROM {table} FOR UPDATE NOWAIT").error)
    assert holder.run("COMMIT").error


def test_approved_work_and_a_users_dump_may_take_longer(shop):
    shop.approved(shop.connect(application="short"), shop.sleep_sql(4) + " AND sku <> ''").ok()
    shop.connect(application="pg_dump").run(shop.sleep_sql(4)).ok()
    assert "@statement_timeout" in shop.connect("AGENT", "pg_dump").run(shop.sleep_sql(100)).error


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
def test_the_wait_for_an_approval_does_not_count(dev, shop):
    session, query = shop.connect(application="short"), "SELECT count(sku) FROM products"
    session.run("BEGIN").ok()
    with ThreadPoolExecutor(1) as threads:
        run = threads.submit(session.run, query)
        request = shop.request_for(query)
        # Another session with the same limits shows when they have passed.
        assert "@statement_timeout" in shop.connect(application="short").run(shop.sleep_sql(100)).error
        dev.writ("approvals", "approve", request["id"], token="DBA1")
        run.result().ok()


def test_an_agents_table_locks_are_held(shop):
    table, agent = shop.create_table(1), shop.connect("AGENT")
    blocking = ["LOCK TABLES {} READ", "OPTIMIZE TABLE {}"] if shop.is_mysql else ["VACUUM FULL {}", "CLUSTER {0} USING {0}_pkey", "LOCK TABLE {}"]
    for statement in blocking:
        assert "pack.hold-agent-locks" in shop.held(agent, statement.format(table))["rules"]

    agent.run(f"ANALYZE TABLE {table}" if shop.is_mysql else f"VACUUM ANALYZE {table}").ok()
    assert "read-only" in shop.connect("ANALYST").run(f"LOCK TABLES {table} READ" if shop.is_mysql else f"LOCK TABLE {table}").error
