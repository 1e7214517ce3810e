"""Tests the limited roles as the only barrier, with an edge that forwards their statements unchanged."""

import re

import pytest

from approvals.helpers import wait_for_edge
from testkit import tools

pytestmark = pytest.mark.alone

SSN_LINE = r"^[0-9]{3}-[0-9]{2}-[0-9]{4}$"
READS = ["SELECT ssn FROM customers", "SELECT c FROM customers c", "SELECT c.to_json FROM customers c",
         "SELECT id FROM customers WHERE ssn < '5'", "COPY customers TO STDOUT",
         "SELECT query_to_xml('SELECT ssn FROM customers', true, true, '')"]
CHANGES = ["UPDATE customers SET loyalty_tier = ssn", "DROP TABLE order_items", "TRUNCATE order_items", "ALTER TABLE customers RENAME ssn TO x",
           "CREATE TABLE mine (a int)", "SET ROLE shop_app", "GRANT shop_app TO CURRENT_USER",
           "CREATE FUNCTION pg_temp.f() RETURNS text SECURITY DEFINER LANGUAGE sql AS 'SELECT max(ssn) FROM customers'; SELECT pg_temp.f()"]


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance of the special build."""
    dev = new_dev()
    dev.binary = tools.build_with_feature("writ-edge-postgres/test-pass-through", dev.work)
    return dev.start()


def test_access_to_one_column_removes_the_barrier_for_no_other(dev):
    dev.writ("identities", "groups", "user:dbora", "dba", "pii-readers", token="ADMIN")
    path = dev.work / "hash.cedar"
    path.write_text("""@id("hash") @mask("hash")
        forbid (principal == User::"dboris", action == Action::"Unmasked", resource) when { resource.tag == "pii.email" };""")
    dev.writ("policy", "apply", path, token="ADMIN")
    wait_for_edge(dev)

    for who, readable, closed in ("DBA1", "ssn", ["card_number"]), ("DBA2", "email", ["card_number", "ssn"]):
        assert dev.psql(who, f"SELECT {readable} FROM customers WHERE id = 1") == dev.direct(f"SELECT {readable} FROM customers WHERE id = 1")
        for query in [f"SELECT {column} FROM customers" for column in closed] + ["TABLE payments", "SET ROLE shop_app"]:
            refused = dev.psql(who, query, check=False).stderr
            assert "permission denied" in refused and "rule=" not in refused, (who, query, refused)


def test_the_roles_protect_the_database_without_the_edges_checks(dev):
    def psql_output(who, query):
        done = dev.psql(who, query, check=False)
        return done.stdout + done.stderr

    for who in ("ANALYST", "DEVELOPER", "AGENT"):
        assert psql_output(who, "SELECT count(id) FROM customers") == "500\n"
        for query in READS + CHANGES:
            # Writ's own refusals name a rule.
            assert re.search("permission denied|must be owner|must have admin|read-only", psql_output(who, query)), (who, query)
            assert "rule=" not in psql_output(who, query), (who, query)
        psql_output(who, "GRANT SELECT ON customers TO PUBLIC")
    assert dev.direct("SELECT has_column_privilege('public', 'customers', 'ssn', 'SELECT')") == "f"

    # Control: the edge really forwards the statement. It cannot revoke a grant to PUBLIC.
    dev.direct("GRANT SELECT (ssn) ON customers TO PUBLIC")
    assert re.search(SSN_LINE, psql_output("DEVELOPER", "SELECT ssn FROM customers LIMIT 1"), re.M)
