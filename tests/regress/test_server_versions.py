"""The features that depend on the server work on each supported version of PostgreSQL."""

import contextlib
import os
import shutil
from unittest.mock import ANY

import psycopg
import pytest

from approvals.helpers import Deployment, approve, create, psql, show, wait_for_edge
from testkit import tools
from testkit.dev import SSN

pytestmark = pytest.mark.timeout(900)

PASSWORD = "the-superusers-password"
MASK = "***-**-****"
FIRST_SSN = "SELECT ssn FROM customers WHERE id = 1"
SCHEMA = """
CREATE TABLE carts (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED);
CREATE TABLE cart_lines (cart int REFERENCES carts ON DELETE CASCADE);
INSERT INTO carts SELECT generate_series(1, 20);
INSERT INTO cart_lines SELECT id FROM carts, generate_series(1, 5);
CREATE TABLE members (id int, ssn text) PARTITION BY RANGE (id);
CREATE TABLE members_rest PARTITION OF members DEFAULT;
INSERT INTO members SELECT id, ssn FROM customers;
CREATE VIEW renamed AS SELECT id, ssn AS code FROM customers;
"""


@pytest.fixture
def dev(new_dev, major):
    """An instance whose sample database is on a server of that version."""
    programs, dev = tools.conda_postgres(major), new_dev()
    home, port, options = dev.work / "server", dev.spare_port(0), {"cwd": "/"}
    home.mkdir()
    (home / "password").write_text(PASSWORD, encoding="utf-8")
    if os.getuid() == 0:
        shutil.chown(home, "postgres")
        options["user"] = "postgres"
    tools.run(programs / "initdb", home / "data", "--username=postgres", "--auth=scram-sha-256", "--pwfile", home / "password",
              "--locale=C.UTF-8", "--no-sync", **options)
    pg_ctl = programs / "pg_ctl", "--pgdata", home / "data"
    tools.run(*pg_ctl, "start", "--log", home / "log", "--options", f"-F -p {port} -k {home}", **options)
    with contextlib.ExitStack() as stack:
        stack.callback(tools.run, *pg_ctl, "stop", "--mode=immediate", **options)
        stack.callback(dev.stop, check=False)
        dev.start("--sample-server", f"postgresql://postgres:{PASSWORD}@127.0.0.1:{port}/postgres")
        dev.env["WRIT_URL_SUPERUSER"] = f"postgresql://postgres:{PASSWORD}@127.0.0.1:{port}/shop"
        yield dev


def check_catalog_and_masking(dev):
    create(dev, "renamed", SCHEMA)
    assert dev.psql("DEVELOPER", r"\d carts") == dev.direct(r"\d carts")
    for query in FIRST_SSN, *(f"SELECT {it} WHERE id = 1" for it in ("code FROM renamed", "ssn FROM members", "ssn FROM members_rest")):
        assert SSN.fullmatch(dev.psql("ADMIN", query)), "control: an administrator sees the value"
        assert [dev.psql("DEVELOPER", query), dev.psql("ANALYST", f"COPY ({query}) TO STDOUT")] == [MASK, MASK]


def check_harden(dev, major):
    """Creates the roles without a superuser, as on a managed server. Version 16 changed what CREATEROLE allows."""
    def harden(option):
        return dev.writ("databases", "harden", "shop", option, token="ADMIN", check=False)

    dev.use_main_login_only("--pooling", "transaction", "--connections-max", "3")
    wait_for_edge(dev)
    dev.psql("SUPERUSER", "DROP OWNED BY shop_writer, shop_restricted", "DROP ROLE shop_writer, shop_restricted")
    assert dev.psql("DEVELOPER", "SELECT current_user", FIRST_SSN) == f"shop_app\n{MASK}"
    assert harden("--check").returncode != 0, "control: the roles are missing"
    done = harden("--apply")
    assert done.returncode == 0, done.stderr
    if major == 14:
        assert "can create objects in the schema public" in harden("--check").stdout
        dev.psql("SUPERUSER", "GRANT CREATE ON SCHEMA public TO shop_app", "REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    for option in "--apply", "--check":
        done = harden(option)
        assert done.returncode == 0, done.stdout + done.stderr
    for who, role in ("DEVELOPER", "shop_writer"), ("ANALYST", "shop_restricted"):
        assert dev.psql(who, "SELECT current_user", FIRST_SSN) == f"{role}\n{MASK}"
        done = dev.psql("SUPERUSER", f"SET ROLE {role}", "SELECT min(id) FROM customers", FIRST_SSN, check=False)
        assert done.stdout == "SET\n1\n" and "42501" in done.stderr, done

    # The edge creates an extended role for its first session, and drops it when nobody needs it.
    extended = "SELECT count(*) FROM pg_roles WHERE rolname ^@ 'shop_writer_'"
    dev.apply_policy('@id("email") permit (principal == User::"dana", action == Action::"Unmasked", resource) when { resource.tag == "pii.email" };')
    role, email, ssn = dev.psql("DEVELOPER", "SELECT current_user, email, ssn FROM customers WHERE id = 1").split("|")
    assert role.startswith("shop_writer_") and "example" in email and ssn == MASK
    dev.apply_policy("")
    dev.psql("SUPERUSER", f"SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = '{role}'")
    assert harden("--apply").returncode == 0 and dev.psql("SUPERUSER", extended) == "0"


def check_hold_with_dry_run(dev):
    held = dev.hold("DELETE FROM carts")
    assert show(dev, held.id)["impact"]["dry_run"] == {"status": "measured", "sample": ANY, "tables": {
        "public.carts": {"inserted": 0, "updated": 0, "deleted": 20}, "public.cart_lines": {"inserted": 0, "updated": 0, "deleted": 100}}}
    assert dev.direct("SELECT count(*) FROM cart_lines") == "100"
    approve(dev, held.id)
    output, errors = held.end()
    assert (output, dev.direct("SELECT count(*) FROM cart_lines")) == ("DELETE 20", "0"), errors


def check_pooling(dev):
    """Six sessions keep their own settings and prepared statements on at most three connections."""
    with contextlib.ExitStack() as stack:
        sessions = [stack.enter_context(psycopg.connect(dev.url("DEVELOPER"), autocommit=True)) for _ in range(6)]
        for number, session in 2 * list(enumerate(sessions, 1)):
            assert session.execute(f"SELECT id, ssn FROM customers WHERE id = {number}", prepare=True).fetchone() == (number, MASK)
        assert len({session.execute("SELECT pg_backend_pid()").fetchone() for session in sessions}) <= 3
        sessions[0].execute("SET lock_timeout = '17s'")
        assert [session.execute("SHOW lock_timeout").fetchone() == ("17s",) for session in sessions] == [True] + 5 * [False]


def check_deployment(dev):
    output = Deployment(dev, *psql("ALTER TABLE orders ADD note text",
                                   "DO $$ BEGIN CREATE TABLE spare AS SELECT id, ssn AS a FROM customers; END $$")).end()
    assert all(it in output for it in ("column orders.note: added", "table spare: added", "spare.a: pii.national_id", "no problems")), output
    wait_for_edge(dev)
    assert dev.psql("DEVELOPER", "SELECT id, a FROM spare WHERE id = 1") == f"1|{MASK}"


@pytest.mark.parametrize("major", [14, 15, 16, 17, 18])
def test_the_main_features_work_on_postgresql(dev, major):
    assert int(dev.psql("DEVELOPER", "SHOW server_version_num")) // 10_000 == major
    check_catalog_and_masking(dev)
    check_harden(dev, major)
    check_hold_with_dry_run(dev)
    check_pooling(dev)
    check_deployment(dev)
