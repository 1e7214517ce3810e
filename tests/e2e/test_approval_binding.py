"""An approval covers exactly what the approver saw.

The tests change views, functions and policies while a statement waits.
"""

import os
import re
import threading
import time

import psycopg
import psycopg2
import pytest

from testkit.dev import SSN, until

SMALL, BIG = "smoke_small", "smoke_big"


def rows(dev):
    return dev.direct(f"SELECT count(*) FROM {BIG}")


def tables(dev):
    """One table of one row, one of a thousand, and a view over the small one. To replace it through the gateway takes an
    approval, too, so that is done past it."""
    dev.direct(f"DROP TABLE IF EXISTS {SMALL}, {BIG} CASCADE",
               f"CREATE TABLE {SMALL} AS SELECT 1 AS id",
               f"CREATE TABLE {BIG} AS SELECT generate_series(1, 1000) AS id", view_over(SMALL))
    # The edge may still know others of these names. Once it knows one that nobody had, it has read all of them anew.
    mark = f"smoke_mark_{time.monotonic_ns()}"
    dev.direct(f"CREATE TABLE {mark} (id int)")
    known = lambda: dev.psql("DEVELOPER", f"SELECT id FROM {mark}", check=False).returncode == 0
    until("the tables", known)
    dev.direct(f"DROP TABLE {mark}")


def view_over(table, condition="true"):
    return f"CREATE OR REPLACE VIEW smoke_view AS SELECT id FROM {table} WHERE {condition}"


def approve(dev, request):
    return dev.writ("approvals", "approve", request, token="DBA1", check=False)


def ends_unapproved(dev, held):
    """Says no to whatever it asks for by now, and returns what its client saw."""
    def is_over():
        for request in dev.pending():
            dev.writ("approvals", "deny", request["id"], "--reason", "no", token="DBA2", check=False)
        return held.process.poll() is not None
    until("its end", is_over, 30)
    out, err = held.end()
    assert "57014" in err and "DELETE" not in out, (out, err)
    return err


def test_a_view_that_is_replaced_while_a_statement_waits_voids_its_approval(dev):
    tables(dev)
    held = dev.hold("DELETE FROM smoke_view")
    dev.direct(view_over(BIG))
    approve(dev, held.id)
    ends_unapproved(dev, held)
    assert rows(dev) == "1000", "what nobody approved was deleted"


def test_replacing_a_view_during_a_lock_wait_voids_the_approval(dev):
    tables(dev)
    held = dev.hold("DELETE FROM smoke_view")
    other = psycopg2.connect(dev.url("DIRECT"))
    # Nobody else sees it before it is committed, and by then the approved statement waits for its lock.
    other.cursor().execute(view_over(BIG))
    approve(dev, held.id)
    waits = "SELECT count(*) FROM pg_locks WHERE NOT granted"
    until("the statement to wait", lambda: dev.direct(waits) != "0")
    other.commit()
    other.close()
    ends_unapproved(dev, held)
    assert rows(dev) == "1000", "what nobody approved was deleted"


def test_a_function_that_is_replaced_while_a_statement_waits_voids_its_approval(dev):
    tables(dev)
    function = "CREATE OR REPLACE FUNCTION smoke_is_old(int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT {}'"
    dev.direct(function.format("$1 = 1"), view_over(BIG, "smoke_is_old(id)"))
    uses = lambda: dev.psql("DEVELOPER", "SELECT id FROM smoke_view", check=False).stdout.strip() == "1"
    until("the function", uses)
    held = dev.hold("DELETE FROM smoke_view")
    dev.direct(function.format("true"))
    approve(dev, held.id)
    ends_unapproved(dev, held)
    assert rows(dev) == "1000", "what nobody approved was deleted"
    dev.direct("DROP FUNCTION smoke_is_old CASCADE")


@pytest.mark.alone
def test_a_locked_table_blocks_neither_catalog_refresh_nor_approvals(dev):
    """The server prints no view over a locked table; all else is known, and approvals are used."""
    tables(dev)
    function = "CREATE OR REPLACE FUNCTION smoke_tells() RETURNS text LANGUAGE sql AS $$ SELECT {}::text $$"
    dev.direct(function.format("'nothing'"))
    tells = lambda: dev.psql("DEVELOPER", "SELECT smoke_tells()", check=False).stdout.strip()
    until("the function", lambda: tells() == "nothing")
    other = psycopg2.connect(dev.url("DIRECT"))
    try:
        other.cursor().execute(f"LOCK TABLE {SMALL} IN ACCESS EXCLUSIVE MODE")
        dev.direct(function.format("(SELECT ssn FROM customers WHERE id = 1)"))
        until("the new function to be known", lambda: not SSN.search(tells()), 5.0)
        held = dev.hold(f"DELETE FROM {BIG}")
        assert approve(dev, held.id).returncode == 0
        out, err = held.end()
        assert out == "DELETE 1000", (out, err)
    finally:
        other.close()
    read_again = lambda: dev.psql("DEVELOPER", "SELECT id FROM smoke_view", check=False).stdout.strip() == "1"
    until("the view", read_again)
    dev.direct("DROP FUNCTION smoke_tells")


def test_creating_unrelated_tables_does_not_void_an_approval(dev):
    tables(dev)
    over = threading.Event()
    made = []

    def make_tables():
        with psycopg2.connect(dev.url("DIRECT")) as connection:
            connection.autocommit = True
            while not over.wait(0.3):
                made.append(f"smoke_noise_{len(made)}")
                connection.cursor().execute(f"CREATE TABLE {made[-1]} AS SELECT 'Ada Lovelace' AS full_name")

    maker = threading.Thread(target=make_tables, daemon=True)
    maker.start()
    try:
        for _ in range(3):
            held = dev.hold("DELETE FROM smoke_view")
            time.sleep(1.5)
            assert [r["id"] for r in dev.pending()] == [held.id], "asked for again"
            said = approve(dev, held.id)
            assert said.returncode == 0, said.stderr
            out, err = held.end()
            assert out.startswith("DELETE"), (out, err)
    finally:
        over.set()
        maker.join()
        dev.direct(*[f"DROP TABLE {name}" for name in made])
    assert dev.direct(f"SELECT count(*) FROM {SMALL}") == "0" and rows(dev) == "1000"


def test_pending_requests_survive_unrelated_identity_changes(dev):
    tables(dev)
    held = [dev.hold(f"DELETE FROM {BIG} /* {n} */") for n in range(20)]
    began = time.monotonic()
    for n in range(50):
        person = f"user:crowd{n}"
        dev.writ("identities", "add", person, token="ADMIN")
        dev.writ("identities", "groups", person, "developers", token="ADMIN")
    print(f"100 changes in {time.monotonic() - began:.0f} s")
    assert {r["id"] for r in dev.pending()} == {one.id for one in held}, "somebody was asked again"
    for one in held:
        said = approve(dev, one.id)
        assert said.returncode == 0, said.stderr
        out, err = one.end()
        assert out.startswith("DELETE"), (out, err)
    # Control: under another policy the old request is void.
    one = dev.hold(f"DELETE FROM {BIG}")
    policy = os.path.join(dev.dir, "again.cedar")
    with open(policy, "w", encoding="utf-8") as file:
        file.write('@id("smoke.again") @approvers("dba") @quorum("1") @reason("again")\n'
                   'forbid (principal, action == Action::"WithoutApproval", resource) when { !context.bounded };\n')
    dev.writ("policy", "apply", "--allow-unknown", policy, token="ADMIN")
    approve(dev, one.id)
    ends_unapproved(dev, one)
    with open(policy, "w", encoding="utf-8") as file:
        file.write("// nothing beside the default pack\n")
    dev.writ("policy", "apply", "--allow-unknown", policy, token="ADMIN")


def test_approvers_see_the_full_sql_and_oversized_sql_is_refused(dev):
    tables(dev)
    padded = lambda size: f"DELETE FROM smoke_view /* {'fine ' * (size // 5)} */ WHERE true OR id = 7"
    done = dev.psql("DEVELOPER", padded(70_000), check=False)
    assert "54000" in done.stderr and "65536" in done.stderr, done.stderr[:500]
    assert not dev.pending()
    held = dev.hold(padded(60_000))
    shown = dev.writ("approvals", "show", held.id, token="DBA1").stdout
    assert "WHERE true OR id = 7" in shown
    ends_unapproved(dev, held)


def test_approvers_see_the_values_of_a_bound_setting(dev):
    tables(dev)
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        connection.execute("SELECT set_config(%s, %s, false)", ["TimeZone", "Asia/Kathmandu"])
        delete = threading.Thread(target=connection.execute, args=["DELETE FROM smoke_view"], daemon=True)
        delete.start()
        [request] = until("the request", dev.pending)
        shown = dev.writ("approvals", "show", request["id"], token="DBA1").stdout
        dev.writ("approvals", "approve", request["id"], token="DBA1")
        delete.join(30)
    assert "TimeZone" in shown and "Asia/Kathmandu" in shown, shown


def test_a_statement_that_cannot_wait_fails_with_its_request_and_then_passes_once(dev):
    tables(dev)
    work = "BEGIN", f"UPDATE {SMALL} SET id = id WHERE id = 1", "DELETE FROM smoke_view", "COMMIT"

    def attempt():
        done = dev.psql("DEVELOPER", *work, check=False)
        return done.returncode and re.search(r"42501.*request=(apr-\w+)", done.stderr, re.DOTALL)[1]

    first = attempt()
    assert approve(dev, first).returncode == 0
    dev.direct(view_over(BIG))
    # The edge reads the catalog before it refuses a name, and so knows the view.
    dev.psql("DEVELOPER", "SELECT FROM nothing_of_this_name", check=False)
    second = attempt()
    assert second != first and rows(dev) == "1000", "the first approval was for another view"

    assert approve(dev, second).returncode == 0
    assert attempt() == 0 and rows(dev) == "0"
    third = attempt()
    assert third not in (first, second)
    dev.writ("approvals", "deny", third, "--reason", "no", token="DBA1")


def test_a_retry_cannot_differ_in_what_approvers_do_not_see(dev):
    tables(dev)
    lock = f"UPDATE {SMALL} SET id = id WHERE id = 1"

    def attempt(sql, *values, setup="SELECT 1", zone="UTC"):
        with psycopg.connect(dev.url("DEVELOPER"), options=f"-c TimeZone={zone}") as connection:
            connection.execute(setup)
            connection.execute(lock)
            try:
                connection.execute(sql, values)
                return "ran"
            except psycopg.errors.InsufficientPrivilege as error:
                return str(error)
            finally:
                connection.rollback()

    assert "temporary table" in attempt(f"UPDATE {BIG} SET id = id + (SELECT max(n) FROM own)", setup="CREATE TEMP TABLE own (n int)")
    assert "cannot see" in attempt(f"UPDATE {BIG} SET id = id + length(current_setting('application_name'))")

    # psycopg sends an int as smallint, and a str without a type.
    sql = f"UPDATE {BIG} SET id = id + CASE WHEN %t > '5' THEN 0 ELSE 0 END"
    request = re.search(r"apr-\w+", attempt(sql, "10"))[0]
    assert approve(dev, request).returncode == 0
    for other in attempt(sql, 10), attempt(sql, "10", zone="Pacific/Kiritimati"):
        dev.writ("approvals", "deny", re.search(r"apr-\w+", other)[0], "--reason", "no", token="DBA1")
    assert attempt(sql, "10") == "ran", "control"
