"""An evidence pack reconciles the server's count of logins with the connections that the edge has opened."""

import datetime
import json
import socket

import pytest

from mysql.servers import connect, direct, login_error
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def dev(server):
    dev = server.dev.start("--database-url", server.url)
    # The edge takes no census of a database without clients.
    with connect(dev):
        yield dev


def after_next_census(dev):
    """Returns the current time, once a census has been taken entirely after it."""
    now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    until("two readings", lambda: len(dev.lake(f"SELECT 1 FROM server_sessions WHERE server_count IS NOT NULL AND time > '{now}'")) > 1, interval=0.5)
    return now


def bypass_test(dev, name, begin, end):
    dev.writ("evidence", "export", "--framework", "soc2", "--from", begin, "--to", end, "--out", dev.work / name, token="AUDITOR")
    dev.writ("evidence", "verify", dev.work / name, token="AUDITOR")
    results = json.loads((dev.work / name / "results.json").read_text(encoding="utf-8"))
    return next(test["status"] for test in results["tests"] if test["id"] == "nobody-went-around")


def test_only_a_successful_direct_login_is_an_exception(dev, server):
    after_next_census(dev)
    begin = after_next_census(dev)

    for who in "DEVELOPER", "ADMIN":
        with connect(dev, who) as session:
            session.rows("SELECT 1")
    socket.create_connection(("127.0.0.1", server.port)).close()
    assert login_error(server.url.replace("app:", "app:wrong")).number == 1045

    after_next_census(dev)
    clean_end = after_next_census(dev)
    direct(dev, "SELECT 1")
    after_next_census(dev)
    end = after_next_census(dev)

    assert bypass_test(dev, "clean", begin, clean_end) == "no_exceptions"
    assert bypass_test(dev, "planted", begin, end) == "exceptions_noted"
