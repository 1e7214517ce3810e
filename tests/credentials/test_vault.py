"""Passwords from a real Vault. Installing it needs micromamba."""

import contextlib
import signal

import psycopg2
import pytest

from testkit.dev import until

from .helpers import DatabaseEntry, Load, query, restart_edge
from .vault import STATIC_ROLE, Vault


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start("--separate")


@pytest.fixture(scope="module")
def vault(dev):
    vault = Vault(dev)
    restart_edge(dev, **vault.edge_options)
    return vault


@contextlib.contextmanager
def frozen(vault):
    vault.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        vault.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("pooling", ["session", "transaction"])
def test_rotating_a_static_role_fails_no_statement(dev, vault, pooling):
    shop, first = DatabaseEntry(dev, password_from=STATIC_ROLE, pooling=pooling).served(), vault.password()
    with contextlib.closing(psycopg2.connect(dev.url("DEVELOPER"), dbname=shop.name)) as session, Load(shop.query) as load:
        for _ in range(10):
            vault.rotate()
            load.advance()
            session.cursor().execute("SELECT 1")
    with pytest.raises(psycopg2.OperationalError, match="password authentication failed"):
        query(dev.url("DIRECT"), password=first)
    logs = "".join(path.read_text() for path in dev.dir.glob("log/edge*"))
    assert logs and not any(secret in logs for secret in (first, vault.password(), vault.token_file.read_text()))


def test_only_a_listed_secret_is_used(dev, vault):
    for name in "writ/shop", "payroll":
        vault.call(f"secret/data/{name}", {"data": {"password": vault.password()}})
    DatabaseEntry(dev, password_from="vault:secret/data/writ/shop#password").served()
    assert '"vault:secret/data/payroll" to credential_sources' in DatabaseEntry(dev, password_from="vault:secret/data/payroll#password").error()


def test_a_revoked_token_is_reported_and_a_new_one_needs_no_restart(dev, vault):
    vault.call("auth/token/revoke", {"token": vault.token_file.read_text()})
    vault.rotate()
    shop = DatabaseEntry(dev, password_from=STATIC_ROLE)
    try:
        until("the cause", lambda: "renew the token" in shop.error(), interval=0.2)
    finally:
        vault.issue_token()
    shop.served()


def test_scheduled_rotation_fails_no_statement(dev, vault):
    vault.rotate_every("5s")
    shop, seen = DatabaseEntry(dev, password_from=STATIC_ROLE).served(), set()
    with Load(shop.query) as load:
        until("two rotations", lambda: seen.add(vault.password()) or len(seen) > 2, interval=0.2)
        load.advance()


def test_the_last_password_stays_in_use_while_vault_is_down_and_cannot_rotate_it(dev, vault):
    vault.rotate_every("5s")
    shop = DatabaseEntry(dev, password_from=STATIC_ROLE).served()
    vault.rotate()
    password = vault.password()
    shop.query()
    with frozen(vault):
        # This error takes five seconds, so the rotation is overdue afterwards.
        assert "did not answer within 5s" in DatabaseEntry(dev, password_from="vault:secret/data/writ/unread#password").error()
        assert query(dev.url("DIRECT"), password=password) == "shop_app"
        DatabaseEntry(dev, password_from=STATIC_ROLE).served()
