"""The instance and the third-party tools of the driver tests."""

import json
import threading

import pytest

from testkit import tools
from testkit.dev import until

from .helpers import PROGRAMS, execute
from .matrix import NODE_DRIVERS, PYTHON_DRIVERS


def approve_everything(dev, done):
    while not done.wait(0.2):
        listed = dev.writ("approvals", "list", "--json", token="DBA1", check=False)
        for request in json.loads(listed.stdout or "[]"):
            dev.writ("approvals", "approve", request["id"], token="DBA1", check=False)


@pytest.fixture(scope="module")
def module_dev(new_dev):
    """An instance with the schema of programs/fixture.sql, and a DBA who approves every request."""
    dev = new_dev()
    dev.env["PGTZ"] = "UTC"
    dev.start()
    execute(dev, "DIRECT", (PROGRAMS / "fixture.sql").read_text(encoding="utf-8"))
    # Leaves autovacuum nothing to do, so the sizes that \dt+ shows do not change between two runs.
    execute(dev, "DIRECT", "VACUUM (ANALYZE)")
    query = "SELECT code FROM tools.parent WHERE id = 1"
    until("the edge to classify the new tables", lambda: "C-1" in dev.psql("DEVELOPER", query, check=False).stdout, 120)
    done = threading.Event()
    approver = threading.Thread(target=approve_everything, args=(dev, done), daemon=True)
    approver.start()
    yield dev
    done.set()
    approver.join()


@pytest.fixture
def dev(module_dev):
    yield module_dev
    # A failed migration leaves its schema behind.
    execute(module_dev, "DIRECT", "DROP SCHEMA IF EXISTS mig CASCADE")


@pytest.fixture(scope="module")
def client_tools(module_dev):
    """Installs the ORMs and migration tools."""
    tools.jdbc()
    tools.venv("client-tools", *PYTHON_DRIVERS, "alembic", "django", "dbt-core==1.10.*", "dbt-postgres<1.11")
    node = tools.npm("client-tools", *NODE_DRIVERS, "knex", "sequelize", "typeorm", "reflect-metadata", "drizzle-orm", "drizzle-kit")
    module_dev.env.update(CLIENTS_TOOLS=str(node), NODE_PATH=str(node / "node_modules"))
