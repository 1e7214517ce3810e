"""A principal cannot find a masked value by writing guesses next to it in an index (E3)."""

import pytest

from approvals.helpers import create, deny
from testkit.dev import until


@pytest.mark.parametrize("name, index", [
    ("partial", "(ssn) WHERE n = 0"), ("multicolumn", "(n, ssn)"), ("expression", "(n, lower(ssn))"), ("generated", "(n, area)")])
def test_a_write_to_a_column_that_orders_an_index_is_held(dev, name, index):
    table = f"ordered_{name}"
    create(dev, table, f"CREATE TABLE {table} (id int PRIMARY KEY, n int, ssn text, area text GENERATED ALWAYS AS (ssn || '') STORED)",
           f"INSERT INTO {table} SELECT id, 0, ssn FROM customers; CREATE INDEX ON {table} (ssn)")
    until("the mask", lambda: dev.psql("DEVELOPER", f"SELECT ssn, area FROM {table} LIMIT 1") == "***-**-****|***-**-****")
    update = f"UPDATE {table} SET ssn = '500-00-0000' WHERE id = 500"
    assert dev.psql("DEVELOPER", update) == "UPDATE 1", "control: a plain index does not order a masked query's rows"

    dev.direct(f"CREATE INDEX by_{name} ON {table} {index}")
    until("the index", lambda: f"public.by_{name} " in dev.writ("databases", "harden", "shop", "--check", token="ADMIN", check=False).stderr)
    for statement in update, f"INSERT INTO {table} (id, n, ssn) VALUES (900, 0, '500-00-0000')":
        held = dev.hold(statement)
        assert "pack.hold-index-probes" in held.request["rules"]
        deny(dev, held)

    assert dev.psql("DEVELOPER", f"UPDATE {table} SET n = 1 WHERE id = 500") == "UPDATE 1"
    assert dev.psql("ADMIN", update) == "UPDATE 1"


@pytest.mark.parametrize("name, definition", [
    ("cascade", "CREATE UNIQUE INDEX ON {0} (ssn); CREATE TABLE {0}_copy AS TABLE {0}; ALTER TABLE {0}_copy ADD FOREIGN KEY (ssn) REFERENCES {0} (ssn) ON UPDATE CASCADE;"
                "CREATE INDEX by_{0} ON {0}_copy (n, ssn)"),
    ("history", "CREATE TABLE {0}_copy AS TABLE {0}; CREATE FUNCTION on_{0}() RETURNS trigger LANGUAGE plpgsql AS "
                "'BEGIN INSERT INTO {0}_copy VALUES (NEW.id, 0, NEW.ssn); RETURN NULL; END';"
                "CREATE TRIGGER copy AFTER UPDATE ON {0} FOR EACH ROW EXECUTE FUNCTION on_{0}(); CREATE INDEX by_{0} ON {0}_copy (n, ssn)"),
    ("later", "CREATE TABLE {0}_copy AS TABLE {0}; CREATE FUNCTION on_{0}() RETURNS trigger LANGUAGE plpgsql AS "
              "'BEGIN INSERT INTO {0}_copy VALUES (NEW.id, 0, NEW.ssn); RETURN NULL; END';"
              "CREATE TRIGGER copy AFTER UPDATE OF n ON {0} FOR EACH ROW EXECUTE FUNCTION on_{0}(); CREATE INDEX by_{0} ON {0}_copy (n, ssn)"),
    ("whole_row", "CREATE FUNCTION key_of({0}) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT $1.ssn'; CREATE INDEX by_{0} ON {0} (n, key_of({0}))"),
], ids=["cascade", "history", "later", "whole_row"])
def test_a_write_that_reaches_such_an_index_indirectly_is_held(dev, name, definition):
    table = f"source_{name}"
    create(dev, table, f"CREATE TABLE {table} (id int PRIMARY KEY, n int, ssn text)", f"INSERT INTO {table} SELECT id, 0, ssn FROM customers")
    dev.direct("SET ROLE shop_app", definition.format(table))
    until("the index", lambda: f"public.by_{table} " in dev.writ("databases", "harden", "shop", "--check", token="ADMIN", check=False).stderr)

    held = dev.hold(f"UPDATE {table} SET ssn = '500-00-0000' WHERE id = 500")
    assert "pack.hold-index-probes" in held.request["rules"]
    deny(dev, held)


@pytest.mark.parametrize("name, query", [("plain", "SELECT * FROM {}"), ("sorted", "SELECT a FROM {} t (a, b, c) ORDER BY c")], ids=["plain", "sorted"])
def test_a_write_to_a_column_that_a_materialized_view_reads_is_held(dev, name, query):
    table = f"viewed_{name}"
    create(dev, table, f"CREATE TABLE {table} (id int PRIMARY KEY, n int, ssn text)", f"INSERT INTO {table} SELECT id, 0, ssn FROM customers")
    until("the mask", lambda: dev.psql("DEVELOPER", f"SELECT n, ssn FROM {table} LIMIT 1") == "0|***-**-****")
    update = f"UPDATE {table} SET ssn = '500-00-0000' WHERE id = 500"
    create(dev, f"{table}_ids", f"CREATE MATERIALIZED VIEW {table}_ids AS SELECT id FROM {table}")
    assert dev.psql("DEVELOPER", update) == "UPDATE 1", "control: this view does not read the column"

    create(dev, f"{table}_later", f"CREATE MATERIALIZED VIEW {table}_view AS {query.format(table)}", f"CREATE TABLE {table}_later ()")
    held = dev.hold(update)
    assert "pack.hold-index-probes" in held.request["rules"]
    deny(dev, held)
    assert dev.psql("DEVELOPER", f"UPDATE {table} SET n = 1 WHERE id = 500") == "UPDATE 1"


@pytest.mark.parametrize("name, index", [
    ("plain", "(birth_date)"), ("included", "(n) INCLUDE (birth_date)"), ("predicate", "(n) WHERE birth_date > '1980-01-01'"),
    ("expression", "((birth_date + 1))")], ids=["plain", "included", "predicate", "expression"])
def test_an_update_of_an_indexed_masked_column_needs_a_key_or_an_approval(dev, name, index):
    """After a rollback, the index has an entry for each row whose guess was wrong. A failed statement reports no row count to charge."""
    table = f"entries_{name}"
    create(dev, table, f"CREATE TABLE {table} (id int PRIMARY KEY, n int, birth_date date)", f"INSERT INTO {table} SELECT id, id, birth_date FROM customers")
    until("the mask", lambda: f"{table}.birth_date" in dev.writ("databases", "classify", "shop", token="ADMIN").stdout)
    update = f"UPDATE {table} SET birth_date = '1980-01-01' WHERE n < 3"
    assert dev.psql("DEVELOPER", update) == "UPDATE 2", "control: the column has no index yet"

    create(dev, f"{table}_later", f"CREATE INDEX ON {table} {index}", f"CREATE TABLE {table}_later ()")
    merge = f"MERGE INTO {table} USING (SELECT 3 AS n) AS s ON {table}.n < s.n WHEN MATCHED THEN UPDATE SET birth_date = '1980-01-01'"
    for statement in update, f"EXPLAIN ANALYZE {update}", merge:
        held = dev.hold(statement)
        assert "pack.hold-index-probes" in held.request["rules"]
        deny(dev, held)

    assert dev.psql("DEVELOPER", f"UPDATE {table} SET birth_date = '1980-01-01' WHERE id IN (1, 2)") == "UPDATE 2"
    assert dev.psql("DEVELOPER", f"UPDATE {table} SET n = n WHERE n < 3") == "UPDATE 2"
    assert dev.psql("ADMIN", update) == "UPDATE 2"


def test_an_update_of_a_masked_foreign_key_is_held_without_a_dry_run(dev):
    """The server locks the parent of each row whose value changes, and the parent's `xmax` outlasts a rollback."""
    create(dev, "subscriptions", "CREATE TABLE offers AS SELECT t AS tenant, p AS plan FROM generate_series(1, 9) t, generate_series(1, 2) p",
           "ALTER TABLE offers ADD PRIMARY KEY (tenant, plan)",
           "CREATE TABLE subscriptions (tenant int PRIMARY KEY, plan int, FOREIGN KEY (tenant, plan) REFERENCES offers)",
           "INSERT INTO subscriptions SELECT t, 1 + t % 2 FROM generate_series(1, 9) t")
    dev.writ("databases", "classify", "shop", "public.subscriptions.plan", "--set", "pii.salary", "--ahead", token="ADMIN")
    until("the mask", lambda: dev.psql("DEVELOPER", "SELECT plan FROM subscriptions WHERE tenant = 1") != "2")
    locks = dev.direct("SELECT xmax FROM offers ORDER BY tenant, plan")

    for update in "UPDATE subscriptions SET plan = 2", "UPDATE subscriptions SET plan = 2 WHERE tenant < 9":
        held = dev.hold(update)
        assert "pack.hold-index-probes" in held.request["rules"]
        deny(dev, held)
    assert dev.direct("SELECT xmax FROM offers ORDER BY tenant, plan") == locks

    dev.direct("BEGIN", update, "ROLLBACK")
    assert dev.direct("SELECT xmax FROM offers ORDER BY tenant, plan") != locks, "control"
