"""Masking of the sample database: in every kind of query, and only for principals without the right to see the values."""

from testkit.dev import SSN, until


def assert_select_star_is_masked(dev):
    out = dev.psql("DEVELOPER", "SELECT * FROM customers ORDER BY id")
    real = dev.psql("DIRECT", "SELECT ssn, email, phone, card_number, full_name FROM customers").splitlines()
    for row in real:
        for value in row.split("|"):
            assert not value or value not in out, f"leaked {value}"
    assert "***-**-****" in out and out.count("\n") == 499


def test_select_star_is_masked(dev):
    assert_select_star_is_masked(dev)


def test_select_star_is_masked_when_the_edge_is_the_only_barrier(dev, on_main_login):
    assert_select_star_is_masked(dev)


def test_masks_apply_in_filters_joins_subqueries_and_copy(dev, computes_on_masks):
    ssn = dev.psql("DIRECT", "SELECT ssn FROM customers WHERE id = 1")
    assert dev.psql("DEVELOPER", f"SELECT count(*) FROM customers WHERE ssn = '{ssn}'") == "0"
    assert dev.psql("DEVELOPER", f"SELECT count(*) FROM customers a JOIN (VALUES ('{ssn}')) v(s) ON a.ssn = v.s") == "0"
    order = dev.psql("DEVELOPER", "SELECT id FROM customers ORDER BY ssn, id LIMIT 5").split()
    assert order == ["1", "2", "3", "4", "5"], order
    for text in [
        "COPY customers TO STDOUT",
        "COPY (SELECT ssn FROM customers) TO STDOUT",
        "WITH c AS (SELECT * FROM customers) SELECT row_to_json(c) FROM c",
        "SELECT c::text FROM customers c",
        "SELECT ssn FROM customers UNION SELECT card_number FROM payments",
        "SELECT (SELECT max(ssn) FROM customers), array_agg(phone) FROM customers",
        "SELECT body FROM support_tickets",
    ]:
        out = dev.psql("DEVELOPER", text)
        assert ssn not in out and not SSN.search(out), f"{text} leaked: {out[:200]}"


def test_cursors_and_failed_casts_are_masked(dev):
    out = dev.psql("DEVELOPER", "BEGIN; DECLARE c CURSOR FOR SELECT ssn FROM customers; FETCH ALL FROM c; COMMIT")
    assert not SSN.search(out), out[:200]
    done = dev.psql("DEVELOPER", "SELECT ssn::int FROM customers", check=False)
    assert done.returncode != 0 and not SSN.search(done.stderr), done.stderr
    assert "22P02" in done.stderr, done.stderr


def test_harmless_columns_that_resemble_sensitive_data_are_not_masked(dev):
    for text in [
        "SELECT order_number, status FROM orders ORDER BY id",
        "SELECT sku, ean, title FROM products ORDER BY id",
        "SELECT customer_uuid, loyalty_tier FROM customers ORDER BY id",
        "SELECT reference, method FROM payments ORDER BY id",
    ]:
        assert dev.psql("DEVELOPER", text) == dev.psql("DIRECT", text), text


def test_an_administrator_sees_unmasked_values(dev):
    text = "SELECT * FROM customers ORDER BY id"
    assert dev.psql("ADMIN", text) == dev.psql("DIRECT", text)


def test_a_new_column_is_masked_until_it_is_classified(dev):
    dev.psql("DIRECT", "ALTER TABLE customers ADD COLUMN mother_maiden_name text DEFAULT 'Canary-7731'")
    try:
        seen = until("the new column", lambda: (lambda d: d.stdout if d.returncode == 0 else None)(
            dev.psql("DEVELOPER", "SELECT mother_maiden_name FROM customers LIMIT 1", check=False)))
        assert "Canary" not in seen, seen
    finally:
        dev.psql("DIRECT", "ALTER TABLE customers DROP COLUMN mother_maiden_name")
        # The column was dropped directly on the database. The edge detects that within a second.
        until("the old columns", lambda: dev.psql("DEVELOPER", "SELECT * FROM customers", check=False).returncode == 0)
