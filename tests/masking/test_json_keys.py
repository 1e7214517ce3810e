"""A JSON document with sensitive keys keeps its harmless keys: the right answer or an error (E10), and nothing else (E3)."""

import json
import re

import psycopg
import pytest
from psycopg.types.json import Json, Jsonb

from masking.test_extended_roles import WHO, add, mask_rule, psql_on, readable, use_policy
from masking.test_right_answers import outcome
from testkit.dev import COMPUTES_ON_MASKS, until

pytestmark = pytest.mark.timeout(240)

DOCUMENT = """jsonb_build_object(
    'decline_code', (ARRAY['none', 'insufficient_funds', 'expired_card'])[n % 3 + 1], 'risk', n % 99,
    'receipt_email', 'billing@org' || n || '.example.com', 'tags', jsonb_build_array('retry', 'web'),
    'buyer', jsonb_build_object('tier', (ARRAY['gold', 'basic'])[n % 2 + 1], 'last_name', 'Smith'),
    'items', jsonb_build_array(jsonb_build_object('count', n % 4, 'phone', '+1 415 555 0' || 100 + n % 99)),
    'seen', jsonb_build_object('user' || n % 2 || '@example.org', 1))"""
HARMLESS_KEYS = ["buyer.tier", "decline_code", "items.*.count", "risk", "tags.*"]
SHOWN = {"***": "***", "decline_code": "expired_card", "risk": 2, "tags": ["retry", "web"],
         "buyer": {"***": "***", "tier": "gold"}, "items": [{"***": "***", "count": 2}]}
HIDDEN_KEY = "is masked for you except for its harmless keys"

EXACT = [
    "SELECT body->>'decline_code' FROM replies WHERE id = 41",
    "SELECT raw->>'decline_code', raw->'buyer'->>'tier', raw #>> '{items,0,count}' FROM replies WHERE id = 41",
    "SELECT body->>'decline_code', count(*), sum((body->'risk')::int) FROM replies GROUP BY 1 ORDER BY 1",
    "SELECT id FROM replies WHERE body->>'risk' = '9' ORDER BY id",
    "SELECT body['buyer']['tier'], body #> ARRAY['buyer', 'tier'], jsonb_extract_path_text(body, 'buyer', 'tier') FROM replies WHERE id = 7",
    "SELECT body->'items'->0->>'count', (raw::jsonb)->>'risk' FROM replies WHERE id = 7",
    """SELECT count(*) FROM replies WHERE body @> '{"buyer": {"tier": "gold"}, "items": [{"count": 2}]}'""",
    "SELECT count(*), count(body) FROM replies WHERE body ? 'risk' AND body->'tags' ? 'web' AND body IS NOT NULL",
    """SELECT count(*) FROM replies WHERE body->'decline_code' = '"none"'""",
    "SELECT tag, count(*) FROM replies r, jsonb_array_elements_text(r.body->'tags') tag GROUP BY 1 ORDER BY 1",
    "WITH r AS (SELECT * FROM replies) SELECT count(DISTINCT body->>'decline_code') FROM r",
    "SELECT xmlelement(name reply, body->>'risk') FROM replies WHERE id = 41",
    "SELECT code, body->>'risk' FROM reply_view WHERE id = 41",
    "SELECT properties->>'device', count(*) FROM visits GROUP BY 1 ORDER BY 1",
]

REFUSED = [
    "SELECT body->>'receipt_email' FROM replies",
    "SELECT body->>'never_seen' FROM replies",
    "SELECT raw->'buyer'->>'last_name' FROM replies",
    "SELECT body #>> '{buyer,last_name}' FROM replies",
    "SELECT body->>'buyer.tier' FROM replies",
    "SELECT body['receipt_email'] FROM replies",
    "SELECT body->'risk'->>'new' FROM replies",
    "SELECT jsonb_extract_path_text(body, 'receipt_email') FROM replies",
    "SELECT jsonb_path_query_first(body, '$.receipt_email') FROM replies",
    "SELECT id FROM replies WHERE body @? '$.receipt_email'",
    "SELECT id FROM replies WHERE body ? 'receipt_email'",
    "SELECT id FROM replies WHERE body ?| ARRAY['receipt_email']",
    """SELECT id FROM replies WHERE body @> '{"risk": 1, "buyer": {"last_name": "Smith"}}'""",
    """SELECT id FROM replies WHERE '{"receipt_email": "x"}' <@ body""",
    "SELECT id FROM replies WHERE body::text LIKE '%billing%'",
    "SELECT substring(body::text FROM 'billing@[a-z0-9.]+') FROM replies",
    "SELECT split_part(body::text, 'receipt_email', 2) FROM replies",
    "SELECT id FROM replies ORDER BY body->>'receipt_email'",
    "SELECT json_agg(id ORDER BY body->>'receipt_email') FROM replies",
    "SELECT key FROM replies, jsonb_each(body)",
    "SELECT jsonb_object_keys(body->'buyer') FROM replies",
    "SELECT item->>'phone' FROM replies r, jsonb_array_elements(r.body->'items') item",
    "SELECT body->>name FROM replies, unnest(ARRAY['receipt_email']) name",
    "SELECT (jsonb_populate_record(NULL::replies, body)).id FROM replies",
    "SELECT to_jsonb(r)->'body'->>'receipt_email' FROM replies r",
    "SELECT count(DISTINCT body) FROM replies",
    "WITH r AS (SELECT body AS b FROM replies) SELECT b->>'receipt_email' FROM r",
    "WITH r AS (SELECT body->'buyer' AS b FROM replies) SELECT b->>'risk' FROM r",
    "WITH r AS (SELECT body->'risk' AS b FROM replies) SELECT b->>'new' FROM r",
    "SELECT xmlelement(name reply, xmlattributes(body->>'receipt_email' AS address)) FROM replies",
    "SELECT address FROM reply_view",
    "SELECT body->>'receipt_email' FROM reply_view",
    "PREPARE lookup (text) AS SELECT body->>$1 FROM replies",
    "SELECT properties->>'ip' FROM visits_1",
]


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    assert dev.psql("DEVELOPER", WHO) == "shop_writer"
    dev.direct(f"""
        CREATE TABLE replies (id int PRIMARY KEY, state text DEFAULT 'new', body jsonb, raw json);
        INSERT INTO replies (id, body, raw) SELECT n, {DOCUMENT}, {DOCUMENT} FROM generate_series(1, 300) n;
        CREATE VIEW reply_view AS SELECT id, body, body->>'decline_code' AS code, body->>'receipt_email' AS address FROM replies;
        CREATE TABLE charges AS SELECT id, jsonb_build_object('attempts', id % 3, 'email', email, 'card_number', card_number) AS body FROM customers;
        ALTER TABLE charges ADD PRIMARY KEY (id);
        CREATE TABLE visits (id int, properties jsonb) PARTITION BY RANGE (id);
        CREATE TABLE visits_1 PARTITION OF visits FOR VALUES FROM (0) TO (300);
        CREATE TABLE visits_2 PARTITION OF visits FOR VALUES FROM (300) TO (600);
        CREATE TABLE visits_3 PARTITION OF visits DEFAULT;
        INSERT INTO visits SELECT n, jsonb_build_object('device', (ARRAY['ios', 'web'])[n % 2 + 1], 'ip', '198.51.100.' || n % 250)
        FROM generate_series(1, 300) n""")
    for who in "ANALYST", "DEVELOPER":
        until("the keys", lambda: [outcome(dev, sql, who) for sql in (EXACT[0], EXACT[-1])] == ["expired_card", "ios|150\nweb|150"], interval=0.3)
    return dev


def harmless_keys(dev, column):
    rows = json.loads(dev.writ("databases", "classify", "shop", "--json", token="ADMIN").stdout)
    return next((row["harmless_keys"] for row in rows if row["column"] == column), None)


def test_harmless_keys_give_the_real_answer_and_other_keys_an_error(dev):
    assert [json.loads(it) for it in outcome(dev, "SELECT body, raw FROM replies WHERE id = 2").split("|")] == [SHOWN, SHOWN]
    assert {sql: outcome(dev, sql) for sql in EXACT} == {sql: dev.direct(sql) for sql in EXACT}
    assert {sql: found[:200] for sql in REFUSED if HIDDEN_KEY not in (found := outcome(dev, sql))} == {}
    copied = "CREATE TEMP TABLE kept AS SELECT * FROM replies; SELECT body->>'{}' FROM kept WHERE id = 41"
    assert outcome(dev, copied.format("decline_code"), "DEVELOPER").endswith("expired_card")
    assert HIDDEN_KEY in outcome(dev, copied.format("receipt_email"), "DEVELOPER")
    assert "NOTICE" not in dev.psql("ANALYST", EXACT[2], check=False).stderr

    # Negative control: without the refusal, the answer is a false NULL.
    use_policy(dev, COMPUTES_ON_MASKS)
    try:
        assert outcome(dev, "SELECT count(body->>'receipt_email') FROM replies") == "0"
    finally:
        use_policy(dev, "")


def test_keys_that_are_data_do_not_reach_the_control_plane(dev):
    until("the report", lambda: harmless_keys(dev, "public.replies.body") == HARMLESS_KEYS, interval=0.3)
    events = dev.writ("cluster", "events", "--json", token="ADMIN").stdout
    assert "decline_code" in events and "@example.org" not in events and "receipt_email" not in events


def test_the_mask_reveals_nothing_else_and_never_fails(dev):
    def store(document):
        with psycopg.connect(dev.url("DIRECT"), autocommit=True) as session:
            as_jsonb = None if re.search(r"u0000|ud800|e999999", document) else document
            session.execute("UPDATE replies SET body = coalesce(%s::jsonb, body), raw = %s::json WHERE id = 300", [as_jsonb, document])

    def seen():
        plan = dev.psql("ANALYST", "EXPLAIN (ANALYZE, TIMING OFF, SUMMARY OFF) SELECT body, raw FROM replies WHERE id = 300")
        return dev.psql("ANALYST", "SELECT body, raw FROM replies WHERE id = 300"), re.findall(r"rows=\d+ loops=\d+|Removed.*", plan)

    original = dev.direct("SELECT body FROM replies WHERE id = 300")
    try:
        store('{"risk": 1}')
        expected = seen()
        for hidden in (r'"receipt_email": "a@example.com", "new": {"risk": 2}', r'"ann@example.org": [1]', r'"x": "\u0000"', r'"x": "\ud800"',
                       r'"x\\u": "~u\\"', '"x": 1e999999', '"***": 5', '"x": ' + "[" * 2000 + "]" * 2000, '"x": "' + "y" * 2_000_000 + '"'):
            store('{"risk": 1, ' + hidden + "}")
            assert seen() == expected, hidden[:40]

        # Negative control: a harmless key changes the result.
        store('{"risk": 2}')
        assert seen() != expected

        for document, shown in [
            ({"risk": {"ssn": "321-54-9876"}, "decline_code": [{"a": 1}], "tags": ["a", {"b": 1}], "buyer": "Ann", "items": [7, None]},
             {"risk": "***", "decline_code": "***", "tags": ["a", "***"], "buyer": "***", "items": ["***", None], "***": "***"}),
            ({"decline_code": "é~u😀\\u", "risk": None, "tags": []}, {"decline_code": "é~u😀\\u", "risk": None, "tags": [], "***": "***"}),
            ({"decline_code": "x" * 5000, "tags": ["a"] * 5000}, {"decline_code": "***", "tags": "***", "***": "***"}),
            ("Ann", "***"), (["Ann"], "***"), (None, None),
        ]:
            store(json.dumps(document))
            assert [json.loads(it) for it in seen()[0].split("|")] == [shown, shown]

        # A harmless key can get sensitive values later.
        store('{"decline_code": "ask ann@example.com"}')
        assert "ann@" not in outcome(dev, "SELECT body, body->>'decline_code' FROM replies WHERE id = 300")
    finally:
        store(original)


@pytest.mark.parametrize("column, wrap", [("body", Jsonb), ("raw", Json)])
def test_a_masked_copy_never_replaces_the_document(dev, column, wrap):
    def real():
        return json.loads(dev.direct(f"SELECT {column} FROM replies WHERE id = 200"))

    before = real()
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as session:
        def save(document):
            session.execute(f"UPDATE replies SET state = 'seen', {column} = %s WHERE id = 200", [wrap(document)])

        (shown,) = session.execute(f"SELECT {column} FROM replies WHERE id = 200").fetchone()
        save(shown)
        for copy in {**shown, "risk": 1}, {"risk": 1, "decline_code": "none"}, {"buyer": shown["buyer"], "new": 1}, {"risk": -1, "new": 1}, {}, [{"risk": 1}]:
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="a copy that lacks its masked keys"):
                save(copy)

        for sql in (f"UPDATE replies SET {column} = (SELECT {column} FROM replies WHERE id = 1) WHERE id = 200",
                    f"UPDATE replies SET {column} = '{json.dumps({**shown, 'risk': 1})}' WHERE id = 200",
                    f"INSERT INTO replies (id, {column}) VALUES (200, '{json.dumps({**shown, 'risk': 1})}') ON CONFLICT (id) DO UPDATE SET {column} = excluded.{column}",
                    f"INSERT INTO replies (id, {column}) VALUES (999, '{json.dumps(shown)}')"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="masked"):
                session.execute(sql)
        assert real() == before

        # Negative control: a document can be replaced on purpose. This one then has no harmless key.
        save(None)
        save({"receipt_email": "a@example.com"})
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="store 'null' first"):
            save({"risk": 1})
        assert real() == {"receipt_email": "a@example.com"}
        save(None)
        save(before)
        assert real() == before


def test_one_key_of_a_masked_document_can_be_changed(dev):
    before = json.loads(dev.direct("SELECT body FROM replies WHERE id = 201"))
    for value in """body || '{"beta": true}'""", "jsonb_set(coalesce(body, '{}'), '{beta}', 'true')":
        assert "SET body['beta'] = 'true'" in outcome(dev, f"UPDATE replies SET body = {value} WHERE id = 201", "DEVELOPER")
    assert "passes through a masked key" in outcome(dev, "UPDATE replies SET body['receipt_email']['x'] = '1' WHERE id = 201", "DEVELOPER")
    assert "lacks its masked keys" in outcome(dev, f"UPDATE replies SET body['buyer'] = '{json.dumps(SHOWN['buyer'])}' WHERE id = 201", "DEVELOPER")
    assert "lacks its masked keys" in outcome(dev, """UPDATE replies SET body['buyer'] = '{"tier": "none"}' WHERE id = 201""", "DEVELOPER")
    for assignment in """body['items'] = '[{"count": 1}]'""", """body['items'][0] = '{"count": 1}'""":
        assert "lacks its masked keys" in outcome(dev, f"UPDATE replies SET {assignment} WHERE id = 201", "DEVELOPER")
    assert dev.psql("DEVELOPER", """UPDATE replies SET body['tags'] = '["retry", "web"]' WHERE id = 201""") == "UPDATE 1"

    returned = dev.psql("DEVELOPER", """UPDATE replies SET body['beta'] = 'true', body['buyer']['tier'] = '"gold"' WHERE id = 201 RETURNING body""")
    assert "gold" in returned and "Smith" not in returned and "beta" not in returned
    assert json.loads(dev.direct("SELECT body FROM replies WHERE id = 201")) == {**before, "beta": True, "buyer": {"tier": "gold", "last_name": "Smith"}}

    # In one row, harmless keys hold more than the mask shows.
    dev.direct("""UPDATE replies SET body = body || '{"risk": {"ssn": "1"}, "tags": ["web", {"ssn": "2"}]}' WHERE id = 201""")
    for assignment in "body['risk'] = '1'", """body['tags'] = '["web"]'""", "body['tags'][1] = '1'":
        assert "lacks its masked keys" in outcome(dev, f"UPDATE replies SET {assignment} WHERE id = 201", "DEVELOPER"), assignment
    for assignment in "body['risk'] = 'null'", "body['risk'] = '1'", """body['tags'][0] = '"retry"'""":
        assert dev.psql("DEVELOPER", f"UPDATE replies SET {assignment} WHERE id = 201") == "UPDATE 1"
    dev.direct(f"UPDATE replies SET body = $${json.dumps(before)}$$ WHERE id = 201")

    for subscript in "-3", "4294967293::bit(32)::int", "'tierx'::varchar(4)::text":
        assert "an index from 0" in outcome(dev, f"UPDATE replies SET body['buyer'][{subscript}] = '1' WHERE id = 201", "DEVELOPER")

    # The role cannot read this document.
    assert dev.psql("DEVELOPER", "UPDATE charges SET body['beta'] = 'true' WHERE id = 2") == "UPDATE 1"
    assert dev.direct("SELECT body->>'beta', body ? 'card_number' FROM charges WHERE id = 2") == "true|t"


def test_payment_data_keeps_a_document_wholly_masked_unless_a_rule_asks(dev):
    for who in "ANALYST", "DEVELOPER":
        role = dev.psql(who, WHO)
        assert readable(dev, role, "charges") == {"id"} and "body" in readable(dev, role, "replies")
        assert outcome(dev, "SELECT body FROM charges WHERE id = 1", who) == '"***"'
    assert "is masked for you" in outcome(dev, "SELECT jsonb_extract_path_text(body, 'attempts') FROM charges")
    assert "body" not in readable(dev, "shop_restricted", "replies")

    barrier = json.loads(dev.writ("whoami", "--database", "shop", "--json", token="ANALYST").stdout)["barrier"]
    assert "pii.* in JSON" in barrier and "payment" not in barrier
    assert "pii.* in JSON" in dev.writ("doctor", token="ADMIN", check=False).stdout
    seen = dev.writ("policy", "sees", "user:anna", "shop", token="ADMIN").stdout
    assert re.search(r"replies\.body.*the harmless keys", seen) and re.search(r"charges\.body.*a mask", seen), seen

    try:
        use_policy(dev, mask_rule("harmless-keys", "payment.card") + mask_rule("hash", "pii.email"))
        assert json.loads(outcome(dev, "SELECT body FROM charges WHERE id = 1")) == {"***": "***", "attempts": 1}
        assert "card_number" not in readable(dev, dev.psql("ANALYST", WHO))

        use_policy(dev, "")
        proposed = dev.work / "redact.cedar"
        proposed.write_text(mask_rule("redact", "pii.free_text"), encoding="utf-8")
        assert "risk" in outcome(dev, "SELECT body FROM replies WHERE id = 1")
        plan = lambda: dev.writ("policy", "plan", proposed, token="ADMIN", check=False).stdout
        until("the plan to have the change", lambda: "public.replies.body (if it holds JSON)" in plan(), interval=0.5)

        use_policy(dev, mask_rule("redact", "pii.free_text"))
        assert outcome(dev, "SELECT body FROM replies WHERE id = 1") == '"***"'
        assert "body" not in readable(dev, dev.psql("ANALYST", WHO), "replies")
    finally:
        use_policy(dev, "")


def test_the_mask_is_the_same_without_roles(dev):
    assert add(dev, "plain", "--no-roles").returncode == 0
    queries = ["SELECT * FROM replies WHERE id < 9 ORDER BY id", "SELECT * FROM charges ORDER BY id", "SELECT * FROM visits ORDER BY id"]
    try:
        until("the same results", lambda: psql_on(dev, "plain", *queries).stdout == psql_on(dev, "shop", *queries).stdout != "", interval=0.5)
    finally:
        dev.writ("databases", "remove", "plain", token="ADMIN")


def test_a_new_key_changes_no_role_and_a_writer_cannot_uncover_a_sensitive_key(dev):
    dev.direct("CREATE TABLE tasks AS SELECT jsonb_build_object('attempts', 1, 'target', full_name, 'email', email) AS args FROM customers LIMIT 150")
    until("the first key", lambda: harmless_keys(dev, "public.tasks.args") == ["attempts"], interval=0.3)

    with psycopg.connect(dev.url("ANALYST"), autocommit=True) as session:
        (role,) = session.execute(WHO).fetchone()
        dev.direct("DELETE FROM tasks; INSERT INTO tasks SELECT jsonb_build_object('attempts', 1, 'target', n, 'priority', n % 3, "
                   "'email', 'a@example.com') FROM generate_series(1, 2000) n")
        until("the new key", lambda: harmless_keys(dev, "public.tasks.args") == ["attempts", "priority"], interval=0.5)
        assert session.execute("SELECT current_user, max(args->>'priority') FROM tasks").fetchone() == (role, "2")


def test_a_computation_on_a_harmless_key_fails_where_its_value_is_masked(dev):
    dev.direct(f"""CREATE TABLE events (id int PRIMARY KEY, state text, body jsonb, raw json);
                   INSERT INTO events SELECT n, 'new', {DOCUMENT}, {DOCUMENT} FROM generate_series(1, 3000) n""")
    until("the keys", lambda: outcome(dev, "SELECT body->>'risk', raw->>'risk' FROM events WHERE id = 2", "DEVELOPER") == "2|2", interval=0.3)
    dev.direct("""UPDATE events SET body = body || jsonb_build_object('decline_code', repeat('x', 3000),
                      'tags', to_jsonb(array_fill('web'::text, '{1001}')), 'items', to_jsonb(array_fill('{"count": 2}'::jsonb, '{1001}'))) WHERE id = 1;
                  UPDATE events SET raw = body WHERE id = 1""")

    wrong = ["SELECT count(*) FROM events WHERE body->>'decline_code' LIKE 'x%'", "SELECT max(length(raw->>'decline_code')) FROM events",
             "SELECT body->>'decline_code', count(*) FROM events GROUP BY 1", "SELECT count(*) FROM events WHERE body->'tags' ? 'web'",
             """SELECT count(*) FROM events WHERE body @> '{"items": [{"count": 2}]}'""", "SELECT count(body #> '{items,0,count}') FROM events",
             "UPDATE events SET state = 'seen' WHERE id = 1 RETURNING length(body->>'decline_code')", "CREATE TEMP TABLE kept AS TABLE events",
             *(f"SELECT id, body->>'decline_code' AS code FROM events ORDER BY {key} DESC LIMIT 1" for key in ("code", 2))]
    assert {sql: found[:200] for sql in wrong if "is masked in some rows" not in (found := outcome(dev, sql, "DEVELOPER"))} == {}

    # Other keys and other rows are exact, and a selected value shows its mask.
    for sql in "SELECT sum((body->'risk')::int) FROM events", "SELECT count(*) FROM events WHERE id > 1 AND body->>'decline_code' = 'none'":
        assert outcome(dev, sql, "DEVELOPER") == dev.direct(sql)
    shown = "SELECT body->>'decline_code' AS code FROM events WHERE id = 1 ORDER BY id"
    for sql in shown, f"SELECT * FROM ({shown}) q LIMIT 100", f"COPY ({shown}) TO STDOUT":
        assert outcome(dev, sql, "DEVELOPER") == "***", sql
