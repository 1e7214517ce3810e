"""The audit record keeps the keys of the rows that a statement is about, and no sensitive value."""

import psycopg
import pytest

from mysql.engines import ENGINES, Shop
from mysql.servers import connect, install_mariadb
from testkit.dev import until

SECRET = "+1 202 555 0177"


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--mysql")


def recorded(dev, condition, count):
    query = f"SELECT statement_text, bind_values FROM statements WHERE {condition} ORDER BY time"
    return until("the records", lambda: rows if len(rows := dev.lake(query)) >= count else None, interval=0.3)


@pytest.mark.parametrize("engine", ENGINES)
def test_a_literal_key_is_kept_also_by_a_cached_decision(dev, engine):
    shop = Shop(dev, engine)
    session = shop.connect("ADMIN")
    keys = range(101, 107)
    for key in keys:
        session.run(f"UPDATE customers SET phone = '{SECRET}' WHERE id = {key}").ok()
        session.run(f"SELECT ssn AS looked_up FROM customers WHERE id IN ({key}, 7) AND phone <> '{SECRET}'").ok()
    shop.close()

    rows = recorded(dev, f"database = '{shop.database}' AND statement_text LIKE '%customers%phone%'", 2 * len(keys))
    assert "0177" not in str(rows)
    for key, update, select in zip(keys, rows[::2], rows[1::2]):
        assert update["statement_text"].endswith(f"id = {key}") and f"IN ({key}, 7)" in select["statement_text"]


def test_a_bound_key_is_kept(dev):
    with psycopg.connect(dev.url("ADMIN"), autocommit=True) as session:
        session.execute("UPDATE customers SET address = %t WHERE id = %t", [SECRET, 4711])
    with connect(dev, "ADMIN") as session:
        session.binary("UPDATE customers SET address = ? WHERE id = ?", SECRET, 4711).ok()

    for row in recorded(dev, "statement_text LIKE 'UPDATE customers SET address%'", 2):
        assert "4711" in str(row["bind_values"]) and "0177" not in str(row), row
