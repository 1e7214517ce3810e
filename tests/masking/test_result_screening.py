"""Equality filters on masked columns, and screening of free text in results."""

import io
import json

from testkit.dev import COMPUTES_ON_MASKS, ON_MAIN_LOGIN, until

PROSE = ["The parcel came late but everyone was kind about it", "We talked about the new colour of the door",
         "Please ring twice, the bell is slow today", "Nothing to add, all went well this morning"]
CARD, MAIL = "4111 1111 1111 1111", "jo.canary@example.org"


def test_the_match_permission_allows_equality_filters_on_a_masked_column(dev):
    base = COMPUTES_ON_MASKS + ON_MAIN_LOGIN
    dev.apply_policy(base + '@id("smoke.match")\n'
                     'permit (principal == User::"dana", action == Action::"Match", resource) when { resource.tag == "pii.national_id" };\n')
    ssn = dev.direct("SELECT ssn FROM customers WHERE id = 7")
    connection, cursor = dev.connect()
    cursor.execute("SELECT id, ssn FROM customers WHERE ssn = %s", (ssn,))
    assert cursor.fetchall() == [(7, "***-**-****")]
    cursor.execute("SELECT id FROM customers WHERE ssn LIKE %s", (ssn,))
    assert cursor.fetchall() == []
    # An agent that acts for her may not: nothing permits the agent itself.
    agent, agents = dev.connect("AGENT")
    agents.execute("SELECT id FROM customers WHERE ssn = %s", (ssn,))
    assert agents.fetchall() == []
    dev.apply_policy(base)
    cursor.execute("SELECT id FROM customers WHERE ssn = %s", (ssn,))
    assert cursor.fetchall() == [], "without the rule"
    connection.close()
    agent.close()
    dev.apply_policy("")


def screened_counter(dev):
    lines = dev.edge_page("/metrics").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("writ_edge_values_screened_total "))


def test_card_numbers_and_emails_in_free_text_results_are_masked(dev):
    values = ", ".join(f"({n}, '{PROSE[n % 4]} {n}', 'R-{n:05}')" for n in range(1, 401))
    dev.direct(f"CREATE TABLE remarks (id int, remark text, code text); INSERT INTO remarks VALUES {values}")
    shown = "SELECT remark FROM remarks WHERE id = 1"
    # The new table is classified first, and found to hold nothing.
    until("the table", lambda: PROSE[1] in dev.psql("DEVELOPER", shown, check=False).stdout)
    dev.direct(f"UPDATE remarks SET remark = 'card {CARD}, mail {MAIL}, order 20261121-000417', code = '{MAIL}' WHERE id = 1")
    hidden = "card **** **** **** ****, mail **.******@*******.***, order 20261121-000417"
    before = screened_counter(dev)
    connection, cursor = dev.connect()
    for query in [shown, "SELECT remark || '' FROM remarks WHERE id = 1", "SELECT max(remark) FROM remarks WHERE id = 1",
                  "WITH r AS (SELECT * FROM remarks) SELECT remark FROM r WHERE id = 1",
                  "UPDATE remarks SET id = 1 WHERE id = 1 RETURNING remark"]:
        cursor.execute(query)
        assert cursor.fetchall() == [(hidden,)], query
    # Every way in which rows come.
    cursor.execute("PREPARE p AS " + shown)
    cursor.execute("EXECUTE p")
    assert cursor.fetchall() == [(hidden,)]
    cursor.execute("BEGIN")
    cursor.execute("DECLARE c CURSOR FOR " + shown)
    cursor.execute("FETCH ALL FROM c")
    assert cursor.fetchall() == [(hidden,)]
    cursor.execute("COMMIT")
    copied = io.StringIO()
    cursor.copy_expert("COPY (" + shown + ") TO STDOUT", copied)
    assert copied.getvalue() == hidden + "\n"
    cursor.execute("SELECT to_json(remark) FROM remarks WHERE id = 1")
    assert cursor.fetchone() == (hidden.replace("card **** **** **** ****", "card 1111 1111 1111 1111"),)
    # A column of codes is vouched for by its values, and is not looked at.
    cursor.execute("SELECT code, remark FROM remarks WHERE id = 1")
    assert cursor.fetchone() == (MAIL, hidden)
    assert screened_counter(dev) - before >= 10
    # A user with unmasked access sees the value.
    assert CARD in dev.psql("ADMIN", shown)
    # A value may directly follow an escape.
    dev.direct(f"UPDATE remarks SET remark = E'card\\n{CARD}\\t113-17-1017\\n{MAIL}' WHERE id = 1")
    cursor.execute("SELECT to_json(remark), to_json(remark)::text FROM remarks WHERE id = 1")
    as_json, as_text = cursor.fetchone()
    cursor.copy_expert("COPY (" + shown + ") TO STDOUT", copied)
    assert as_json == "card\n1111 1111 1111 1111\t111-11-1111\n**.******@*******.***"
    assert json.loads(as_text).count("\n") == 2
    assert not any(part in as_text + copied.getvalue() for part in ("4111", "1017", "canary"))
    connection.close()
    dev.direct("DROP TABLE remarks")
