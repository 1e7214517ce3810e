"""A `Call` rule permits a procedure. Under masks, the procedure must also be unable to read a masked column."""

import pytest

from mysql.servers import apply_policy, connect, turn_on_accounts
from testkit.dev import SSN

pytestmark = pytest.mark.timeout(600)

ADDRESS = "jane.roe@example.org"
HARMLESS = {
    "promote": "(who int, OUT n int) BEGIN UPDATE members SET tier = 2 WHERE id = who; SELECT count(*) INTO n FROM members WHERE tier = 2; END",
    "enrol": "(who int, code text) INSERT INTO members (id, tier, ssn) VALUES (who, 1, code)",
    "gather": "() CREATE TEMPORARY TABLE IF NOT EXISTS gathered AS SELECT id FROM tickets WHERE id = 7",
    "remarks": "() SELECT title FROM tickets WHERE id = 500",
    "as_caller": "(wants_code int) SQL SECURITY INVOKER IF wants_code THEN SELECT ssn FROM members; ELSE SELECT tier FROM members WHERE id = 3; END IF",
}
REVEALING = {
    "named": "() SELECT ssn FROM members",
    "starred": "() SELECT m.* FROM members m",
    "viewed": "() SELECT code FROM directory",
    "nested": "() SQL SECURITY INVOKER CALL named()",
    "by_function": "() SQL SECURITY INVOKER SELECT first_code()",
    "dynamic": "() BEGIN SET @q = concat('SELECT s', 'sn FROM mem', 'bers'); PREPARE s FROM @q; EXECUTE s; END",
    "by_join": "() SQL SECURITY INVOKER SELECT * FROM (SELECT '599-45-6001' AS ssn) guess JOIN members USING (ssn)",
    "by_accent": "() SELECT first_códe()",
    "by_cursor": "() BEGIN DECLARE v text; DECLARE c CURSOR FOR SELECT ssn FROM members; OPEN c; FETCH c INTO v; SELECT v; END",
}
SCHEMA = [
    "CREATE TABLE members (id int PRIMARY KEY, tier int NOT NULL, ssn varchar(11) NOT NULL)",
    "INSERT INTO members VALUES " + ", ".join(f"({n}, 1, '{600 - n}-45-{6000 + n}')" for n in range(1, 21)),
    "CREATE TABLE tickets (id int PRIMARY KEY, title varchar(80))",
    "INSERT INTO tickets VALUES " + ", ".join(f"({n}, 'parcel {n}')" for n in range(1, 1000)),
    # No sample has this row, so the column stays unmasked.
    f"UPDATE tickets SET title = 'Ask {ADDRESS} first' WHERE id = 500",
    "CREATE VIEW directory AS SELECT id, ssn AS code FROM members",
    "CREATE FUNCTION first_code() RETURNS text READS SQL DATA RETURN (SELECT min(ssn) FROM members)",
    *(f"CREATE PROCEDURE {name}{rest}" for name, rest in (HARMLESS | REVEALING).items()),
    "CREATE TABLE outer_log (n int)",
    "CREATE TABLE inner_log (n int)",
    "CREATE TRIGGER passes AFTER INSERT ON outer_log FOR EACH ROW INSERT INTO inner_log VALUES (1)",
    "CREATE TRIGGER keeps AFTER INSERT ON inner_log FOR EACH ROW SET @kept = first_code()",
    "CREATE PROCEDURE fires() INSERT INTO outer_log VALUES (1)",
    "CREATE TABLE holders (ssn varchar(11), UNIQUE KEY one_each (ssn))",
    "CREATE PROCEDURE add_holder(code text) INSERT INTO holders VALUES (code)",
    "CREATE PROCEDURE unlisted() SELECT 1",
    "SET sql_mode = 'ANSI_QUOTES'",
    'CREATE PROCEDURE quoted() SELECT "ssn" FROM "members"',
]
PERMITS_CALLS = '@id("test.calls") permit (principal, action == Action::"Call", resource) unless { ["unlisted", "passes", "keeps"].contains(resource.name) };\n'
PARTIAL_MASK = '''@id("test.partial") @mask("partial(0,2)")
forbid (principal == User::"dana", action == Action::"Unmasked", resource) when { resource.tag == "pii.national_id" };
'''


@pytest.fixture(scope="module")
def dev(server):
    dev = server.serve_with_accounts(SCHEMA, "app.members.ssn")
    apply_policy(dev, PERMITS_CALLS)
    return dev


def call(dev, who, statement, *more):
    """Returns the first reply to a statement in a new session, and the rows of the statements after it."""
    with connect(dev, who) as session:
        first = last = session.query(statement)
        while not last.error and last.end[3] & 8:  # More results follow.
            last = session.reply()
        return [first, *(session.rows(it) for it in more)] if more else first


def test_a_rule_is_enough_without_masks(dev):
    for name in *REVEALING, "quoted":
        assert SSN.search(str(call(dev, "ADMIN", f"CALL {name}()").ok().rows)), name
    assert "no rule permits the procedure app.unlisted" in str(call(dev, "ADMIN", "CALL unlisted").error)
    assert call(dev, "ADMIN", "CALL unlistéd").error.number == 1227


def test_a_masked_principal_calls_procedures_that_read_no_masked_column(dev):
    reply, result = call(dev, "DEVELOPER", "CALL app.promote((SELECT min(id) FROM members), @n)", "SELECT @n")
    assert not reply.error and result == [("1",)]
    assert call(dev, "DEVELOPER", "CALL gather()", "SELECT * FROM gathered")[1] == [("7",)]
    call(dev, "DEVELOPER", "CALL enrol(99, '123-45-6789')").ok()

    [(remark,)] = call(dev, "DEVELOPER", "CALL remarks()").ok().rows
    assert "Ask" in remark and ADDRESS not in remark


def test_a_masked_principal_cannot_call_the_others(dev):
    for name in *REVEALING, "quoted":
        assert f"the procedure app.{name}" in str(call(dev, "DEVELOPER", f"CALL {name}()").error), name

    for mask in "(SELECT ssn FROM members LIMIT 1)", "'***-**-****'":
        assert "mask" in str(call(dev, "DEVELOPER", f"CALL enrol(98, {mask})").error)
    guess = "CALL add_holder('599-45-6001')"
    assert "one_each" in str(call(dev, "DEVELOPER", guess).error), "a duplicate would confirm the guess"
    assert "apr-" in str(call(dev, "DEVELOPER", f"{guess} /* writ:request-approval */").error)

    assert SSN.search(str(call(dev, "ADMIN", "CALL fires()", "SELECT @kept"))), "control"
    assert "app.passes" in str(call(dev, "DEVELOPER", "CALL fires()").error)


def test_the_server_checks_a_procedure_that_runs_as_its_caller(dev):
    assert call(dev, "DEVELOPER", "CALL as_caller(0)").ok().rows == [("1",)]
    assert call(dev, "DEVELOPER", "CALL as_caller(1)").error.number == 1143

    # The account of a partial mask may read the real value.
    apply_policy(dev, PERMITS_CALLS + PARTIAL_MASK)
    turn_on_accounts(dev)
    error = call(dev, "DEVELOPER", "CALL as_caller(1)").error
    apply_policy(dev, PERMITS_CALLS)
    assert "reads the masked column app.members.ssn" in str(error)
