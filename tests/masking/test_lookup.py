"""Users in `lookup` find rows by an e-mail address or a phone number that they know, within the guess budget (E3)."""

import json
import re

import psycopg
import pytest

from approvals.helpers import wait_for_edge
from masking.test_extended_roles import mask_rule
from testkit.dev import until

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    dev.as_superuser("CREATE EXTENSION citext")
    dev.direct("CREATE TABLE members (id int PRIMARY KEY, email citext UNIQUE, seats int)",
               "INSERT INTO members SELECT n, 'Member' || n || '@example.com', 1 FROM generate_series(1, 50) n")
    dev.writ("databases", "classify", "shop", "public.members.email", "--set", "pii.email", "--ahead", token="ADMIN")
    until("the new table to be readable", lambda: outcome(dev, "SELECT count(id) FROM members") == "50")
    return dev


@pytest.fixture
def member(dev):
    set_groups(dev, "developers", "lookup")
    yield
    set_groups(dev, "developers")


def set_groups(dev, *groups):
    dev.writ("identities", "groups", "user:dana", *groups, token="ADMIN")
    wait_for_edge(dev)


def outcome(dev, *commands, who="DEVELOPER"):
    """Returns the rows of some statements, or their error."""
    done = dev.psql(who, *commands, check=False)
    return (done.stderr if done.returncode else done.stdout).strip()


def by(dev, column):
    """Returns the query that finds customer 7 by the real value of a column."""
    value = dev.direct(f"SELECT {column} FROM customers WHERE id = 7")
    return f"SELECT id, {column} FROM customers WHERE {column} = '{value}' AND id < 8"


def guesses_left(dev):
    """Returns the remaining budget, from the refusal of a statement that needs all of it."""
    refusal = outcome(dev, "SELECT id FROM customers WHERE email = ANY ('{%s}') AND phone = 'x'" % ",".join("a" * 1000))
    assert "54000" in refusal, refusal
    return int(re.search(r"has (\d+) of 1000 guesses left", refusal)[1])


def test_a_refusal_names_a_group_that_the_user_may_request_and_that_helps(dev):
    assert "--group lookup" in outcome(dev, by(dev, "email"))
    assert "--group lookup" in outcome(dev, by(dev, "phone"))
    assert "--group pii-readers" in outcome(dev, "SELECT id FROM customers WHERE email LIKE 'a%'")
    assert "--group pii-readers" in outcome(dev, by(dev, "ssn"))

    for who, column, helper in [("DEVELOPER", "card_number", "an administrator"), ("ANALYST", "email", "an administrator"),
                                ("AGENT", "email", "the person you act for")]:
        refusal = outcome(dev, by(dev, column), who=who)
        assert f"ask {helper}" in refusal and "--group" not in refusal, refusal


def test_a_developer_requests_the_group_and_finds_rows_but_their_agent_does_not(dev):
    request = dev.writ("access", "request", "--group", "lookup", "--for", "1h", "--reason", "ticket 4711", "--json", token="DEVELOPER")
    request = json.loads(request.stdout)["id"]
    dev.writ("approvals", "approve", request, token="DBA1")
    until("the access", lambda: outcome(dev, by(dev, "email")) == "7|***@***.***")

    assert outcome(dev, by(dev, "phone")) == "7|***-***-****"
    for refused in (by(dev, "ssn"), "SELECT id FROM customers WHERE email LIKE 'a%'", "SELECT id FROM customers WHERE email > 'm'",
                    "SELECT c.id FROM customers c JOIN (VALUES ('a@example.com')) v (guess) ON c.email = v.guess"):
        assert "42501" in outcome(dev, refused), refused
    assert "search the table itself" in outcome(dev, "SELECT id FROM customers WHERE lower(email) = 'a@example.com'")
    assert "42501" in outcome(dev, by(dev, "email"), who="AGENT")

    dev.writ("access", "revoke", request, token="DEVELOPER")
    until("the access to end", lambda: "--group lookup" in outcome(dev, by(dev, "email")))


def test_citext_is_compared_as_postgresql_compares_it(dev, member):
    for condition in ("= 'member7@EXAMPLE.com'", "IN ('MEMBER7@example.com', 'x')", "= ANY ('{member7@example.com}')",
                      "= 'member7@example.com'::citext", "= 'member7@example.com'::text", "= 'Member7@example.com'::varchar"):
        sql = f"SELECT id FROM members WHERE email {condition}"
        assert outcome(dev, sql) == dev.direct(sql), sql
    assert outcome(dev, "UPDATE members SET seats = 2 WHERE email = 'member7@example.com'") == "UPDATE 1"
    assert "example.com" not in outcome(dev, "SELECT email FROM members WHERE email = 'member7@example.com'")

    # psycopg declares a binary string as text, and leaves the type of any other to the server.
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        for statement in "SELECT id FROM members WHERE email = {}", "SELECT id FROM members WHERE seats > 0 AND email IN ({}, 'x')", \
                         "UPDATE members SET seats = 2 WHERE id > 0 AND email = {}":
            counts = [connection.execute(statement.format(parameter), [address]).rowcount
                      for parameter in ("%t", "%b") for address in ("Member7@example.com", "member7@example.com")]
            assert counts == [1, 1, 1, 0], statement


def test_a_selected_hash_finds_its_row_or_is_an_error(dev, member):
    dev.direct("CREATE TABLE invitations AS SELECT id, email::text FROM customers WHERE id < 9")
    dev.writ("databases", "classify", "shop", "public.invitations.email", "--set", "pii.email", "--ahead", token="ADMIN")
    dev.apply_policy(mask_rule("hash", "pii.email", '== User::"dana"'))
    try:
        until("the hashes", lambda: len(outcome(dev, "SELECT email FROM invitations WHERE id = 7")) == 30)
        hashed = outcome(dev, "SELECT email FROM invitations WHERE id = 7")
        real = dev.direct("SELECT email FROM invitations WHERE id = 7")
        find = "SELECT id FROM invitations WHERE "

        # A decision that is cached for one kind of value must not be used for the other.
        for condition in ("email = '%s'", "email IN ('%s')", "email = ANY ('{%s}')"):
            values = [real, real + "x", real + "y", hashed, real]
            assert outcome(dev, *(find + condition % it for it in values)).split() == ["7", "7", "7"], condition
        assert "never equals a real value" in outcome(dev, find + f"email IN ('{real}', '{hashed}')")

        with psycopg.connect(dev.url("DEVELOPER"), autocommit=True, prepare_threshold=0) as connection:
            assert connection.execute(find + "email = %s", [real]).fetchall() == [(7,)]
            assert connection.execute(find + "email = %s GROUP BY id, email", [real]).fetchall() == [(7,)]
            for sql in (find + "email = %s", "DELETE FROM invitations WHERE email = %s"):
                with pytest.raises(psycopg.errors.InsufficientPrivilege, match=r"(?s)is a hash.*lower\(email\)"):
                    connection.execute(sql, [hashed])
            assert connection.execute(find + "lower(email) = %s", [hashed]).fetchall() == [(7,)]
        assert "select rows by other columns" in outcome(dev, f"DELETE FROM invitations WHERE email = '{hashed}'")
        assert outcome(dev, f"DELETE FROM invitations WHERE email = '{real}'") == "DELETE 1"
    finally:
        dev.apply_policy("")
        wait_for_edge(dev)


def test_every_tried_value_is_charged(dev, member):
    def cost(*commands):
        before = guesses_left(dev)
        assert "ERROR" not in outcome(dev, *commands)
        return before - guesses_left(dev)

    find = "SELECT id FROM customers WHERE "
    assert cost(find + "id = 7") == 0
    assert cost(find + "email = 'a'") == 1
    assert cost(find + "email = 'a'", find + "email = 'a'", find + "email = 'a'", find + "email = 'b'") == 4
    assert cost(find + "email IN ('a', 'b', 'c') AND phone = 'd'") == 4
    assert cost(find + "email = ANY ('{a,b,c,d,e}'::text[])") == 5
    assert cost(f"{find} email = 'a' UNION ALL {find} email = 'b'; {find} email = 'c'") == 3
    assert cost("EXPLAIN ANALYZE " + find + "email = 'a'") == 1
    assert cost("UPDATE members SET seats = 3 WHERE email IN ('a', 'b')") == 2
    assert cost(f"PREPARE p AS {find} email IN ($1, $2)", "EXECUTE p ('a', 'b'); EXECUTE p ('c', 'd'); EXECUTE p ('e', 'f')") >= 6

    before = guesses_left(dev)
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        connection.cursor().executemany(find + "email IN (%s, %s)", [(f"a{n}", f"b{n}") for n in range(10)])
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute(find + "email = ANY (%s)", [["a", "b"]])
    assert before - guesses_left(dev) == 20

    # The elements of these arrays are not separated by commas.
    assert "42501" in outcome(dev, find + "phone = ANY ('1 2 3'::oidvector::oid[]::text[])")


def test_the_dry_run_of_a_held_statement_is_charged(dev, member):
    before = guesses_left(dev)
    held = dev.hold("UPDATE members SET seats = (SELECT count(*) FROM customers WHERE email IN ('a', 'b', 'c'))")
    dev.writ("approvals", "deny", held.id, "--reason", "a test", token="DBA1")
    held.end()
    assert before - guesses_left(dev) == 3


def test_past_the_budget_searches_are_refused_and_nothing_else_is(dev, member):
    rest = ",".join("a" * guesses_left(dev))
    assert outcome(dev, "SELECT id FROM customers WHERE email = ANY ('{%s}')" % rest) == ""
    assert "54000" in outcome(dev, by(dev, "email"))
    assert outcome(dev, "SELECT id, email FROM customers WHERE id = 7") == "7|***@***.***"
