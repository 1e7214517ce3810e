"""The measurement stops a write that the analysis misjudges. A special build calls every write a one-row change of a harmless table."""

import pytest

from testkit import tools

from .servers import install_mariadb

pytestmark = pytest.mark.alone


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    dev = new_dev()
    dev.binary = tools.build_with_feature("writ-decision/test-wrong-analysis", dev.work)
    return dev.start("--mysql")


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
