"""A key of a masked JSON document is an error on MySQL and MariaDB, and never a false NULL (E10)."""

import pytest

from testkit.dev import COMPUTES_ON_MASKS, until

from .servers import apply_policy, connect
from .wire import Connection

LOOKUPS = [
    "SELECT body->'$.decline_code' FROM replies",
    "SELECT r.body->>'$.decline_code' AS code FROM replies r",
    "SELECT JSON_EXTRACT(body, '$.decline_code') FROM replies",
    "SELECT JSON_VALUE(body, '$.decline_code') FROM replies",
    "SELECT id FROM replies WHERE JSON_CONTAINS_PATH(body, 'one', '$.decline_code')",
    "SELECT JSON_EXTRACT(b, '$.decline_code') FROM (SELECT body AS b FROM replies) r",
    "WITH r AS (SELECT * FROM replies) SELECT JSON_EXTRACT(body, '$.decline_code') FROM r",
    "SELECT t.code FROM replies, JSON_TABLE(replies.body, '$' COLUMNS (code varchar(20) PATH '$.decline_code')) t",
    "SELECT t.code FROM replies JOIN JSON_TABLE(body, '$' COLUMNS (code varchar(20) PATH '$.decline_code')) t",
]


@pytest.fixture(scope="module")
def dev(server):
    dev = server.dev.start("--database-url", server.url)
    rows = ", ".join(f"""({n}, '{{"decline_code": "expired", "email": "user{n}@example.com"}}')""" for n in range(30))
    with Connection(server.url) as session:
        session.rows("CREATE TABLE replies (id int PRIMARY KEY, body json)")
        session.rows(f"INSERT INTO replies VALUES {rows}")
    return dev


def test_a_key_of_a_masked_document_is_an_error(dev):
    with connect(dev) as session:
        until("the mask", lambda: "is masked for you" in message(session, LOOKUPS[2]), interval=0.3)
        assert {sql: found for sql in LOOKUPS if "body is masked for you" not in (found := message(session, sql))} == {}
        assert "***" in str(session.rows("SELECT body FROM replies WHERE id = 1"))

    # Negative control: without the refusal, the answer is a false NULL.
    apply_policy(dev, COMPUTES_ON_MASKS)
    with connect(dev) as session:
        assert str(session.rows("SELECT count(JSON_EXTRACT(body, '$.decline_code')) FROM replies")[0][0]) == "0"


def message(session, sql):
    reply = session.query(sql)
    return reply.error.message if reply.error else "no error"
