"""Go's pgx and Rails' Active Record give the same results through the edge as directly, except for masks."""

import os

import pytest

from approvals.helpers import Deployment, create
from testkit import tools
from testkit.dev import SSN

from .helpers import PROGRAMS, definitions, run, same


@pytest.fixture(scope="module", autouse=True)
def parts(module_dev):
    create(module_dev, "parts", "CREATE TABLE parts (id int PRIMARY KEY, size int)")


@pytest.fixture(scope="module")
def pgx(module_dev):
    program = module_dev.work / "pgx"
    tools.debian("golang-go", "golang-github-jackc-pgx-v4-dev")
    tools.run("go", "build", "-o", program, PROGRAMS / "pgx.go", env={**os.environ, "GO111MODULE": "off", "GOPATH": "/usr/share/gocode"})
    return program


@pytest.fixture(scope="module")
def active_record():
    tools.debian("ruby", "ruby-activerecord", "ruby-pg")
    return "ruby", PROGRAMS / "active_record.rb"


def compare(dev, client):
    """Calls `client` with both URLs. Only the last line of its output, a sensitive value, may differ."""
    def output(who):
        dev.direct("TRUNCATE parts")
        return client(dev.url(who)).stdout.strip().rsplit("\n", 1)

    (direct, real), (edge, masked) = output("DIRECT"), output("DEVELOPER")
    same("the output", edge, direct)
    assert SSN.fullmatch(real) and masked == "***-**-****"
    assert dev.direct("SELECT ssn FROM customers WHERE id = 1") == real


@pytest.mark.alone
@pytest.mark.parametrize("mode", ["statement_cache_mode=prepare", "statement_cache_mode=describe", "prefer_simple_protocol=true"])
def test_pgx_gets_the_same_results(dev, pgx, mode):
    compare(dev, lambda url: run(dev, [pgx, f"{url}{'&' if '?' in url else '?'}{mode}"]))


def test_active_record_gets_the_same_results(dev, active_record):
    compare(dev, lambda url: run(dev, [*active_record, "query"], DATABASE_URL=url))


def test_an_active_record_migration_needs_one_approval(dev, active_record):
    Deployment(dev, *active_record, "migrate").end()
    edge = definitions(dev, "mig")
    assert "index_plans_on_label" in edge
    dev.direct("DROP SCHEMA mig CASCADE")
    run(dev, [*active_record, "migrate"], DATABASE_URL=dev.url("DIRECT"))
    same("the schema", edge, definitions(dev, "mig"))
