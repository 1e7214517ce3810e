"""The default pack decides a statement on the MySQL shop as it does on the PostgreSQL shop."""

import json

PRINCIPALS = ["user:dana", "agent:copilot", "user:anna", "user:dbora", "user:ada"]
# Each line has the decision for each of these principals, and the statement.
DECISIONS = """
mask  mask  mask  mask  allow SELECT id, ssn FROM customers
allow allow allow allow allow SELECT count(*) FROM payments
mask  mask  mask  mask  allow SELECT body FROM support_tickets
allow allow allow allow allow SELECT id FROM orders FOR UPDATE
deny  deny  deny  deny  allow SELECT id FROM customers WHERE birth_date > '1990-01-01'
deny  deny  deny  deny  allow SELECT id FROM customers ORDER BY birth_date DESC LIMIT 3
deny  deny  deny  deny  allow SELECT id, birth_date FROM customers ORDER BY birth_date DESC LIMIT 3
mask  mask  mask  mask  allow SELECT id, email FROM customers ORDER BY email LIMIT 3
allow allow deny  allow allow INSERT INTO products (id, sku, title, price_cents, stock) VALUES (900, 'a', 'b', 1, 1)
allow allow deny  allow allow INSERT INTO products SELECT * FROM products
allow deny  deny  allow allow INSERT INTO payments (id, order_id, card_number) VALUES (1, 1, '4111')
allow allow deny  allow allow INSERT INTO support_tickets (id, customer_id, subject) SELECT id, id, loyalty_tier FROM customers
allow allow deny  allow allow UPDATE products SET stock = 1 WHERE id = 1
allow allow deny  allow allow UPDATE products SET stock = 1 WHERE id > 1
hold  deny  deny  hold  hold  UPDATE products SET stock = 1 WHERE 1 = 1
hold  deny  deny  hold  hold  UPDATE products SET stock = 1 WHERE id = 1 OR true
hold  deny  deny  hold  hold  UPDATE products SET stock = 1
allow allow deny  allow allow UPDATE customers SET loyalty_tier = 'gold' WHERE id = 1
allow allow deny  allow allow UPDATE support_tickets SET state = 'closed' WHERE id = 1
allow deny  deny  allow allow DELETE FROM payments WHERE id = 1
hold  deny  deny  hold  hold  DELETE FROM payments
allow allow deny  allow allow DELETE FROM order_items WHERE order_id = 1
hold  deny  deny  hold  hold  DELETE FROM order_items
hold  deny  deny  hold  hold  TRUNCATE payments
hold  deny  deny  hold  hold  TRUNCATE order_items
hold  deny  deny  hold  hold  DROP TABLE payments
hold  deny  deny  hold  hold  DROP TABLE order_items
hold  deny  deny  hold  hold  ALTER TABLE products ADD COLUMN weight int
hold  deny  deny  hold  hold  ALTER TABLE payments ADD COLUMN weight int
hold  deny  deny  hold  hold  ALTER TABLE products DROP COLUMN stock
hold  deny  deny  hold  hold  ALTER TABLE products RENAME TO goods
hold  hold  deny  hold  hold  CREATE INDEX by_stock ON products (stock)
hold  hold  deny  hold  hold  CREATE TABLE notes (n int)
hold  hold  deny  hold  hold  CREATE TABLE copies AS SELECT id, ssn FROM customers
allow allow deny  allow allow CREATE TEMPORARY TABLE scratch (n int)
allow allow deny  allow allow CREATE TEMPORARY TABLE scratch AS SELECT id FROM orders
hold  hold  deny  hold  hold  CREATE VIEW totals AS SELECT id FROM orders
hold  hold  deny  hold  hold  CREATE SCHEMA archive
hold  hold  deny  hold  hold  CREATE SEQUENCE numbers
deny  deny  deny  deny  deny  CREATE ROLE clerks
deny  deny  deny  hold  deny  GRANT SELECT ON products TO clerks
allow allow allow allow allow EXPLAIN SELECT id FROM orders
allow allow allow allow allow ROLLBACK
"""


def test_both_engines_get_the_same_decisions(dev):
    directory, rows = dev.work / "decisions", [line.split(maxsplit=len(PRINCIPALS)) for line in DECISIONS.strip().splitlines()]
    directory.mkdir()
    dev.writ("policy", "snapshot", directory, token="ADMIN")
    (directory / "rules.cedar").write_text("// Only the default pack applies.\n", encoding="utf-8")
    cases = [{"name": f"{who}: {sql}", "who": who, "sql": sql, "expect": decision} for *decisions, sql in rows for who, decision in zip(PRINCIPALS, decisions)]
    for database in "shop", "shop-mysql":
        (directory / f"{database}.test.yaml").write_text(json.dumps({"database": database, "cases": cases}), encoding="utf-8")
    result = json.loads(dev.writ("policy", "test", directory, "--json", check=False).stdout)
    assert [it for it in result["cases"] if it["failure"]] == []
    assert result["passed"] == 2 * len(cases)
