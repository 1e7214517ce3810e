"""Free text is screened whatever name a derived table, a view or a temporary table gives it, and if a function returns it."""

import pytest

from mysql.servers import apply_policy, connect, direct
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)

PRIVATE = "jane.roe@example.org"
PUBLIC = "sales@example.org"
SCHEMA = [
    "CREATE TABLE members (id int PRIMARY KEY, ssn varchar(11) NOT NULL)",
    "INSERT INTO members VALUES " + ", ".join(f"({n}, '{600 - n}-45-{6000 + n}')" for n in range(1, 21)),
    "CREATE TABLE desks (desk int PRIMARY KEY, inbox varchar(80))",
    f"INSERT INTO desks VALUES (1, '{PUBLIC}')",
    "CREATE TABLE tickets (id int PRIMARY KEY, title varchar(80))",
    "INSERT INTO tickets VALUES " + ", ".join(f"({n}, 'parcel {n}')" for n in range(1, 1000)),
    # No sample has this row, so the column stays unmasked.
    f"UPDATE tickets SET title = 'Ask {PRIVATE} first' WHERE id = 500",
    "CREATE VIEW swapped AS SELECT id, title AS inbox, inbox AS title FROM tickets, desks",
    "CREATE VIEW unchanged AS SELECT id, title, inbox FROM tickets, desks",
    "CREATE FUNCTION title_of(n int) RETURNS text READS SQL DATA RETURN (SELECT title FROM tickets WHERE id = n)",
    "CREATE FUNCTION nested_title() RETURNS text READS SQL DATA RETURN title_of(500)",
    "CREATE FUNCTION keep_title() RETURNS int READS SQL DATA BEGIN SET @kept = title_of(500); RETURN 1; END",
    "CREATE FUNCTION kept_title() RETURNS text NO SQL RETURN @kept",
    "CREATE FUNCTION first_inbox() RETURNS text READS SQL DATA RETURN (SELECT min(inbox) FROM desks)",
    "CREATE VIEW titled AS SELECT title_of(500) AS title",
]


@pytest.fixture(scope="module")
def dev(server):
    dev = server.serve_with_accounts(SCHEMA, "app.members.ssn")
    dev.writ("databases", "classify", "app", "app.desks.inbox", "--harmless", "--reason", "test", token="ADMIN")
    with connect(dev) as dana:
        until("the override", lambda: dana.value("SELECT inbox FROM desks") == PUBLIC, interval=0.2)
    return dev


def test_the_name_of_a_harmless_column_exempts_no_other_value(dev):
    queries = [
        "SELECT * FROM swapped WHERE id = 500",
        "SELECT * FROM (SELECT title AS inbox FROM tickets, desks WHERE id = 500 AND inbox <> '' LIMIT 1) d",
        "WITH d (inbox, other) AS (SELECT title, inbox FROM tickets, desks WHERE id = 500 LIMIT 1) SELECT * FROM d",
        "SELECT d.inbox FROM (SELECT inbox FROM desks UNION SELECT title FROM tickets WHERE id = 500) d",
    ]
    with connect(dev) as dana:
        for query in queries:
            assert PRIVATE in str(direct(dev, query)), "control"
            for reply in dana.query(query), dana.binary(query):
                assert "Ask" in str(reply.ok().rows) and PRIVATE not in str(reply.rows), query

        dana.rows("CREATE TEMPORARY TABLE kept AS SELECT title AS inbox FROM tickets WHERE id = 500")
        rows = str(dana.rows("SELECT k.inbox FROM kept k JOIN desks d JOIN tickets t ON t.id = 1 AND d.inbox <> t.title"))
        assert "Ask" in rows and PRIVATE not in rows


def test_a_harmless_column_stays_exempt_in_a_view_and_in_a_derived_table(dev):
    with connect(dev) as dana:
        for source in "unchanged", "(SELECT t.*, inbox FROM tickets t, desks) d":
            [(_, title, inbox)] = dana.rows(f"SELECT * FROM {source} WHERE id = 500")
            assert inbox == PUBLIC and "Ask" in title and PRIVATE not in title, source


def test_free_text_that_a_permitted_function_returns_is_screened(dev):
    apply_policy(dev, '@id("test.calls") permit (principal, action == Action::"Call", resource);')
    cases = [
        ["SELECT title_of(500)"],
        ["SELECT app.nested_title()"],
        ["SELECT * FROM titled"],
        ["SELECT d.inbox FROM (SELECT title_of(500) AS inbox FROM desks WHERE inbox <> '' LIMIT 1) d"],
        ["SELECT keep_title()", "SELECT @kept"],
        ["SET @kept = (SELECT title FROM tickets WHERE id = 500)", "SELECT kept_title()"],
    ]
    for *earlier, query in cases:
        for who, sees_address in ("ADMIN", True), ("DEVELOPER", False):
            with connect(dev, who) as session:
                for statement in earlier:
                    session.rows(statement)
                for reply in session.query(query), session.binary(query):
                    rows = str(reply.ok().rows)
                    assert "Ask" in rows and (PRIVATE in rows) == sees_address, (who, query)

    with connect(dev) as dana:
        assert dana.value("SELECT first_inbox()") == PUBLIC
    apply_policy(dev, "")
