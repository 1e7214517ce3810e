"""The call of a routine that Writ cannot read waits for a decision, because its copies would get no tag (E12)."""

import re

import pytest

from mysql.servers import apply_policy, connect, direct, turn_on_accounts
from mysql.wire import Connection
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)

SCHEMA = [
    "CREATE TABLE members (id int PRIMARY KEY, ssn varchar(11) NOT NULL)",
    "INSERT INTO members VALUES " + ", ".join(f"({n}, '{600 - n}-45-{6000 + n}')" for n in range(1, 21)),
    "SET sql_mode = 'ANSI_QUOTES'",
    """CREATE PROCEDURE quoted() CREATE TABLE "by_quotes" AS SELECT "id", reverse("ssn") AS "c" FROM "members" WHERE 'a' <> ''""",
]


@pytest.fixture(scope="module")
def dev(server):
    dev = server.serve_with_accounts(SCHEMA, "app.members.ssn")
    apply_policy(dev, '@id("test.calls") permit (principal, action == Action::"Call", resource);')
    return dev


def error_of_call(dev, procedure):
    with connect(dev, "ADMIN") as session:
        return str(session.query(f"CALL {procedure}()").error or "")


def assert_copy_is_masked(dev, table):
    query = f"SELECT c FROM {table} WHERE id = 1"
    assert direct(dev, query) == [("1006-54-995",)], "control"
    with connect(dev) as dana:
        assert until("the table", lambda: dana.query(query).rows) == [("***-**-****",)]


def wait_for_catalog(dev, table):
    """Creates a table, and waits until the edge knows it, and so every earlier definition."""
    direct(dev, f"CREATE TABLE {table} (id int)")
    with connect(dev) as dana:
        until("the catalog", lambda: not dana.query(f"SELECT id FROM {table}").error, interval=0.1)


def test_a_routine_of_another_account_is_held_until_the_main_login_may_read_it(server, dev):
    with Connection(server.root_url) as root:
        root.query("CREATE PROCEDURE app.archive() CREATE TABLE archived AS SELECT id, reverse(ssn) AS c FROM members").ok()
    wait_for_catalog(dev, "after_archive")

    error = error_of_call(dev, "archive")
    assert "cannot read the routine app.archive" in error, error
    assert not direct(dev, "SHOW TABLES LIKE 'archived'")

    privilege = re.search("granting (.*) to the main login", error)[1]
    assert f"lacks {privilege}" in turn_on_accounts(dev)
    [(main_login,)] = direct(dev, "SELECT current_user()")
    user, host = main_login.split("@")
    with Connection(server.root_url) as root:
        root.query(f"GRANT {privilege} TO '{user}'@'{host}'").ok()
        root.query("CREATE DATABASE other").ok()
        root.query("CREATE PROCEDURE other.private() DO 'key'").ok()

    until("the call", lambda: not error_of_call(dev, "archive"), interval=0.5)
    assert_copy_is_masked(dev, "archived")

    assert "'key'" in str(direct(dev, "SHOW CREATE PROCEDURE other.private")), "control"
    with connect(dev) as dana:
        assert "archived" in str(dana.rows("SHOW CREATE PROCEDURE app.archive"))
        assert dana.query("SHOW CREATE PROCEDURE other.private").error


def test_a_routine_with_ansi_quotes_is_followed(dev):
    assert not error_of_call(dev, "quoted")
    assert_copy_is_masked(dev, "by_quotes")


@pytest.mark.parametrize("server", ["mariadb"], indirect=True)
def test_a_routine_in_oracle_syntax_is_held(dev):
    direct(dev, "SET sql_mode = 'ORACLE'", "CREATE PROCEDURE ported AS BEGIN CREATE TABLE t AS SELECT ssn FROM members; END")
    wait_for_catalog(dev, "after_ported")
    assert "without the SQL modes ORACLE" in error_of_call(dev, "ported")
