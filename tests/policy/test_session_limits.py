"""`@idle_timeout`, `@max_session` and `@notice`. A session's application name selects its rules."""

import select
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from approvals.helpers import approve, refusal
from e2e.pooled_database import add_shared
from testkit.dev import PATIENCE_SECONDS, until

IDLE_SECONDS, MAX_SECONDS = 2, 3
DATABASES = "shop", "shared"
TERMS = {"idle": f'@idle_timeout("{IDLE_SECONDS}s")', "short": f'@max_session("{MAX_SECONDS}s")',
         "never": '@idle_timeout("never") @max_session("never")', "notice": '@notice("Accès contrôlé")'}


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    add_shared(dev)
    dev.apply_policy("".join(f'@id("test.{name}") {terms} permit (principal == User::"dana", action == Action::"Connect", resource) '
                             f'when {{ context.application like "*{name}*" }};\n' for name, terms in TERMS.items()))
    return dev


def connect(dev, application, database="shop"):
    return psycopg.connect(dev.url("DEVELOPER"), application_name=application, dbname=database, autocommit=True)


def final_error(session):
    """Waits, without sending anything, until the edge ends a session. Returns the SQLSTATE."""
    codes = []
    session.add_notice_handler(lambda it: codes.append(it.sqlstate))
    while not codes:
        assert select.select([session], [], [], PATIENCE_SECONDS)[0], "the session is still open"
        session.pgconn.consume_input()
        session.pgconn.is_busy()
    return codes[0]


def in_parallel(check, cases):
    with ThreadPoolExecutor(2 * len(cases)) as threads:
        for result in [threads.submit(check, database, case) for database in DATABASES for case in cases]:
            result.result()


def test_an_idle_session_ends_and_its_transaction_is_rolled_back(dev):
    def check(database, state):
        started, session = time.monotonic(), connect(dev, "idle never", database)
        if state != "new":
            session.execute("BEGIN")
            session.execute(f"UPDATE products SET stock = 98765 WHERE id = {next(ids)}")
        if state == "failed":
            pytest.raises(psycopg.DataError, session.execute, "SELECT 1 / 0")
        assert final_error(session) == "57P05" and time.monotonic() - started >= IDLE_SECONDS

    ids, others = iter(range(1, 9)), [connect(dev, it) for it in ("never", "default")]
    in_parallel(check, ["new", "in a transaction", "failed"])
    assert "98765" not in dev.direct("SET lock_timeout = '30s'", "SELECT stock FROM products FOR UPDATE")
    for session in *others, connect(dev, "default", "shared"):
        assert session.execute("SELECT count(*) FROM products WHERE stock = 98765").fetchone() == (0,)


def test_a_client_that_stops_before_sync_is_idle(dev):
    session = connect(dev, "idle").pgconn
    session.enter_pipeline_mode()
    session.send_query_params(b"SELECT 1", [])
    session.send_flush_request()
    session.flush()
    assert session.get_result().ntuples == 1
    with pytest.raises(psycopg.OperationalError):
        until("the session to end", session.consume_input, 10 * IDLE_SECONDS)


def test_a_busy_session_and_a_long_or_held_statement_are_not_idle(dev):
    def check(database, statements):
        session = connect(dev, "idle", database)
        for statement in statements:
            session.execute(statement)
        answered = time.monotonic()
        assert final_error(session) == "57P05" and time.monotonic() - answered > IDLE_SECONDS / 2

    with ThreadPoolExecutor() as threads:
        held = threads.submit(lambda: connect(dev, "idle").execute("UPDATE products SET stock = stock").rowcount)
        [request] = until("the request", dev.pending)
        in_parallel(check, [[f"SELECT pg_sleep({1.8 * IDLE_SECONDS})"], ["SELECT pg_sleep(0.1)"] * 15 * IDLE_SECONDS])
        approve(dev, request["id"])
        assert held.result() > 0


def test_max_session_ends_a_running_or_held_statement(dev):
    def check(database, statements):
        started, session = time.monotonic(), connect(dev, "short", database)
        with pytest.raises(psycopg.errors.AdminShutdown, match="has been open for"):
            for statement in statements:
                session.execute(statement)
        assert time.monotonic() - started >= MAX_SECONDS

    in_parallel(check, [["BEGIN", "SELECT pg_sleep(120) FROM orders LIMIT 1"], ["DELETE FROM order_items"]])
    dev.direct("BEGIN; SET LOCAL lock_timeout = '30s'; LOCK orders; COMMIT")
    assert dev.direct("SELECT count(*) > 0 FROM order_items") == "t"


def test_a_notice_arrives_at_login_in_the_encoding_of_the_client(dev):
    def notices(application, database, encoding):
        command = ["sh", "-c", f'psql -Xqc "" "$0" 2>&1 | iconv -f {encoding} -t UTF8']
        return dev.run([*command, make_conninfo(dev.url("DEVELOPER"), application_name=application, dbname=database, client_encoding=encoding)]).stdout

    assert notices("notice", "shop", "UTF8") == notices("notice", "shared", "LATIN1") == "NOTICE:  Accès contrôlé\n"
    assert notices("default", "shop", "UTF8") == ""


@pytest.mark.parametrize("rule, action, message", [
    ('@idle_timeout("soon") permit', "Connect", "is not a duration"),
    ('@max_session("0s") permit', "Connect", "is not a duration"),
    ('@max_session("1h") forbid', "Connect", "applies to a whole session"),
    ('@idle_timeout("1h") permit', "Read", "applies to a whole session"),
    ('@notice("") permit', "Connect", "bytes of text"),
])
def test_an_invalid_annotation_is_refused(dev, tmp_path, rule, action, message):
    (file := tmp_path / "wrong.cedar").write_text(f'@id("wrong") {rule} (principal == User::"dana", action == Action::"{action}", resource);')
    assert message in refusal(dev, "policy", "apply", file, token="ADMIN")
