"""A database on which the main login lacks TRIGGER is named, and a change there may run a trigger that Writ cannot see."""

import pytest

from mysql.servers import connect, direct
from mysql.wire import Connection
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)

SCHEMA = [
    "CREATE TABLE members (id int PRIMARY KEY, ssn varchar(11) NOT NULL)",
    "INSERT INTO members VALUES " + ", ".join(f"({n}, '{600 - n}-45-{6000 + n}')" for n in range(1, 21)),
    "CREATE TABLE counters (id int PRIMARY KEY, n int)",
    "INSERT INTO counters VALUES (1, 0)",
]


def as_root(server, *statements):
    with Connection(server.root_url) as root:
        for statement in statements:
            root.query(statement).ok()


@pytest.fixture(scope="module")
def dev(server):
    as_root(server, "CREATE DATABASE billing", "CREATE TABLE billing.counters (id int PRIMARY KEY, n int)", "INSERT INTO billing.counters VALUES (1, 0)",
            "GRANT SELECT, INSERT, UPDATE, DELETE, SHOW VIEW ON billing.* TO app")
    return server.serve_with_accounts(SCHEMA, "app.members.ssn")


def error_of_update(dev, schema):
    with connect(dev) as dana:
        return str(dana.query(f"UPDATE {schema}.counters SET n = n + 1 WHERE id = 1").error or "")


def trigger_warnings(dev):
    return [line for line in dev.writ("doctor", token="ADMIN", check=False).stdout.splitlines() if "lacks TRIGGER" in line]


def test_a_change_is_held_until_the_main_login_can_see_the_triggers(server, dev):
    assert not error_of_update(dev, "app"), "control"
    assert "cannot count" in error_of_update(dev, "billing")
    assert direct(dev, "SELECT n FROM billing.counters") == [("0",)]

    [warning] = trigger_warnings(dev)
    assert "`billing`" in warning and "`app`" not in warning

    as_root(server, "GRANT TRIGGER ON billing.* TO app")
    until("the change", lambda: not error_of_update(dev, "billing"), interval=0.3)
    assert not trigger_warnings(dev)
