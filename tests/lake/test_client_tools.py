"""Auditors' tools get the same results from the lake as from PostgreSQL. The checks are in tools/."""

import pathlib

import pytest

from testkit import tools

pytestmark = pytest.mark.timeout(1200)

COMPARE = pathlib.Path(__file__).with_name("tools") / "compare.py"


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start("--separate")


@pytest.fixture(scope="module")
def run_checks(dev, pytestconfig):
    python = tools.venv("lake-tools", "sqlalchemy>=2", "psycopg2-binary", "psycopg[binary]", "asyncpg", "pandas")

    def run(family):
        done = dev.run([python, COMPARE, family, pytestconfig.getoption("cases")], check=False, timeout=None)
        if done.returncode != 0:
            pytest.fail(done.stdout + done.stderr, pytrace=False)
        print(done.stdout)
    return run


@pytest.fixture
def jdbc():
    tools.jdbc()


def test_psql_can_query_the_lake(run_checks):
    run_checks("psql")


def test_jdbc_dbeaver_and_metabase_can_query_the_lake(run_checks, jdbc):
    run_checks("jdbc")


def test_python_drivers_pandas_and_grafana_can_query_the_lake(run_checks):
    run_checks("python")
