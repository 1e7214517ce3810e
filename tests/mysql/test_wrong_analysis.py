"""Independent checks stop what the analysis gets wrong.

A special build calls every write a one-row change of a harmless table, and drops the masks of a marked statement,
before or after the rewrite is checked.
"""

import pytest

from monitoring.helpers import wait_for_alert
from testkit import tools
from testkit.dev import SSN, until

from .servers import install_mariadb

pytestmark = pytest.mark.alone


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    dev = new_dev()
    dev.binary = tools.build_with_feature("writ-decision/test-wrong-analysis", dev.work)
    return dev.start("--mysql", detections=True)


@pytest.mark.parametrize("is_prepared", [False, True])
def test_an_agent_cannot_commit_a_delete_of_a_thousand_rows(shop, is_prepared):
    table, agent = shop.create_table(1000), shop.connect("AGENT")
    assert "more than 100 rows" in agent.run(f"DELETE FROM {table}", is_prepared).error

    for statement in "BEGIN", f"DELETE FROM {table}", "COMMIT":
        agent.run(statement, is_prepared)
    assert shop.count(table) == 1000

    # Control: a correct analysis would refuse a DELETE without WHERE before it runs.
    small = shop.create_table(5)
    agent.run(f"DELETE FROM {small}", is_prepared).ok()
    assert shop.count(small) == 0


@pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
def test_a_rewrite_without_its_masks_is_refused_and_raises_an_alert(dev, shop):
    session, query = shop.connect(), "SELECT ssn FROM customers WHERE id = 1"
    assert session.run(query).ok() == [("***-**-****",)], "control"

    refused = session.run(f"{query} /* drop the rewrite */")
    assert "rewrite-check" in refused.error and not SSN.search(str(refused))
    wait_for_alert(dev, "rewrite-check-failed", seconds=120)


@pytest.mark.parametrize("shop", ["mysql"], indirect=True)
def test_the_server_keeps_card_numbers_from_an_edge_that_forwards_statements_unchanged(dev, shop):
    """`masking/test_roles_alone.py` does the same for PostgreSQL."""
    def select(who, column):
        session = shop.connect(who)
        return session.run(f"SELECT {column} FROM customers WHERE id = 1 /* forward unchanged */")

    def assert_denied(who, column):
        assert "denied" in select(who, column).error, (who, column)

    for who in "DEVELOPER", "ANALYST", "AGENT":
        assert select(who, "id").ok() == [("1",)]
        assert_denied(who, "card_number")
        assert_denied(who, "ssn")

    dev.writ("identities", "groups", "user:dana", "developers", "pii-readers", token="ADMIN")
    try:
        until("the extended role", lambda: SSN.search(str(select("DEVELOPER", "ssn").rows)))
        assert_denied("DEVELOPER", "card_number")
    finally:
        dev.writ("identities", "groups", "user:dana", "developers", token="ADMIN")
