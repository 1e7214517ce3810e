"""The default pack, approvals and the audit log on a MySQL database, and the bad input of its protocol."""

import concurrent.futures
import datetime
import gzip
import json
import re
import socket
import time
import urllib.parse

import pytest

from approvals.helpers import now, observe
from testkit.dev import SSN, until

from .servers import apply_policy, approve, as_writer, connect, direct, login_error, request_id, url_of, wait_until_classified
from .wire import EXECUTE, LOCAL_FILES, QUERY, Connection, ServerError


@pytest.fixture
def dana(dev):
    with connect(dev) as session:
        yield session


@pytest.fixture
def policy(dev):
    yield lambda text: apply_policy(dev, text)
    apply_policy(dev, "")


def refusal(reply):
    assert reply.error, reply
    return reply.error.message


def recorded(dev, condition, columns="*", table="statements"):
    """Waits for the records of the MySQL database that match."""
    return until("the record", lambda: dev.lake(f"SELECT {columns} FROM {table} WHERE database = 'shop-mysql' AND {condition}"), interval=0.3)


def running(dev, text):
    return as_writer(dev, f"SELECT id FROM information_schema.processlist WHERE info LIKE '{text}'")


# ---- masks ---------------------------------------------------------------------------------------------------------

def test_both_engines_mask_the_same_columns_of_the_shop(dev):
    def tags(database):
        rows = json.loads(dev.writ("databases", "classify", database, "--json", token="ADMIN").stdout)
        return {row["column"].split(".", 1)[1]: row["holds"] for row in rows}

    assert tags("shop-mysql") == tags("shop")
    query = "SELECT id, full_name, ssn, email, phone, address, card_number, birth_date, loyalty_tier FROM customers WHERE id = 7"
    for who in ("DEVELOPER", "AGENT", "ANALYST", "ADMIN"):
        with connect(dev, who) as session:
            assert "|".join(value or "" for value in session.rows(query)[0]) == dev.psql(who, query), who
    assert SSN.search(dev.psql("ADMIN", query)) and not SSN.search(dev.psql("DEVELOPER", query))


def test_computing_on_a_constant_mask_is_refused_with_the_column(dana):
    for sql in ("SELECT id FROM customers WHERE ssn = '113-17-1017'", "SELECT count(DISTINCT ssn) FROM customers", "SELECT ssn FROM customers GROUP BY ssn"):
        assert "shop.customers.ssn" in refusal(dana.query(sql))
    assert dana.value("SELECT count(*) FROM customers WHERE ssn IS NOT NULL") == "500"


def test_an_inserted_mask_is_refused_in_both_protocols(dev, dana):
    direct(dev, "CREATE TABLE archive AS SELECT id, ssn FROM customers")
    wait_until_classified(dev, "shop-mysql", "shop.archive.ssn")
    mask = until("the mask", lambda: re.fullmatch(r"\*+-\*+-\*+", dana.value("SELECT ssn FROM archive WHERE id = 1")))[0]

    assert "insert a mask" in refusal(dana.query(f"INSERT INTO archive VALUES (900, '{mask}')"))
    assert "insert a mask" in refusal(dana.query(f"INSERT INTO archive VALUES (900, x'{mask.encode().hex()}')"))
    assert "insert a mask" in refusal(dana.execute(dana.prepare("INSERT INTO archive VALUES (900, ?)"), mask))
    assert dana.query("INSERT INTO archive VALUES (900, '113-17-1018')").ok().changed_rows == 1


def test_a_change_is_refused_while_its_foreign_keys_are_not_checked(dev):
    direct(dev, "CREATE TABLE shelves (id int PRIMARY KEY)", "CREATE TABLE boxes (shelf int, FOREIGN KEY (shelf) REFERENCES shelves (id))",
           "INSERT INTO shelves VALUES (1)", "INSERT INTO boxes VALUES (1)")
    with connect(dev, "AGENT") as agent:
        agent.rows("SET foreign_key_checks = 0")
        assert "foreign_key_checks" in refusal(agent.query("DELETE FROM shelves WHERE id = 1"))
        agent.rows("SET foreign_key_checks = 1")
        assert agent.query("DELETE FROM shelves WHERE id = 1").error.number == 1451


def test_a_rare_value_in_free_text_is_screened_in_both_protocols(dev, dana):
    direct(dev, "UPDATE products SET title = 'Ask jane.roe@example.org first' WHERE id = 60")
    for protocol in ("query", "binary"):
        with connect(dev, "ADMIN") as ada:
            assert "jane.roe" in str(getattr(ada, protocol)("SELECT title FROM products WHERE id = 60").ok().rows)
        assert "jane.roe" not in str(getattr(dana, protocol)("SELECT title FROM products WHERE id = 60").ok().rows)


def test_a_new_table_is_masked_from_its_first_query(dev, dana):
    direct(dev, "CREATE TABLE imports AS SELECT id, ssn AS c1, loyalty_tier AS c2 FROM customers")
    assert not SSN.search(str(dana.rows("SELECT * FROM imports")))
    wait_until_classified(dev, "shop-mysql", "shop.imports.c1")
    until("the harmless column", lambda: dana.rows("SELECT c2 FROM imports WHERE id = 1") == [("silver",)])


@pytest.fixture
def dana_on_main_login(dev, policy):
    """A session with masks that outlives a change of them. One of a limited account ends if it needs other columns."""
    policy('@id("creates") @exempt_from("pack.hold-ddl") permit (principal == User::"dana", action == Action::"WithoutApproval", resource);\n')
    with connect(dev) as session:
        yield session


def test_a_prepared_statement_follows_temporary_access(dev, dana_on_main_login):
    dana = dana_on_main_login
    statement = dana.prepare("SELECT ssn FROM customers WHERE id = ?")

    def is_real():
        return b"113-17-1017" in dana.execute(statement, 1).ok().rows[0]

    def ssn_in_new_session():
        with connect(dev) as session:
            return session.value("SELECT ssn FROM customers WHERE id = 1")

    assert not is_real()
    dev.writ("identities", "groups", "user:dana", "developers", "pii-readers", token="ADMIN")
    until("real values", is_real)
    with connect(dev) as keeper:
        keeper.rows("SELECT ssn INTO @kept FROM customers WHERE id = 1")
        dev.writ("identities", "groups", "user:dana", "developers", token="ADMIN")
        # A session ends if it is reading real values at that moment, so other sessions wait for the change.
        until("masks", lambda: ssn_in_new_session() == "***-**-****", ignore=ServerError)
        assert not is_real()
        assert "is now masked" in refusal(keeper.query("SELECT @kept"))


# ---- guardrails and approvals --------------------------------------------------------------------------------------

def test_agents_and_analysts_keep_their_limits(dev):
    with connect(dev, "AGENT") as agent, connect(dev, "ANALYST") as analyst:
        assert "pack.agents-no-destruction" in refusal(agent.query("DROP TABLE payments"))
        assert "pack.agents-no-unbounded" in refusal(agent.query("DELETE FROM payments WHERE 1 = 1"))
        assert "100" in refusal(agent.query("UPDATE orders SET total_cents = 0 WHERE id < 500"))
        assert agent.query("UPDATE orders SET total_cents = total_cents + 1 WHERE id < 50").ok().changed_rows == 49
        for sql in ("UPDATE orders SET status = 'open' WHERE id = 1", "SET SESSION TRANSACTION READ WRITE", "START TRANSACTION READ WRITE"):
            assert analyst.query(sql).error.number == 1227, sql
    assert direct(dev, "SELECT count(*) FROM orders WHERE total_cents = 0") == [("0",)]


def test_a_refusal_leaves_the_transaction_open(dev, dana):
    dana.rows("BEGIN")
    dana.rows("UPDATE products SET stock = 777 WHERE id = 1")
    assert dana.query("SELECT * FROM mysql.user").error
    assert direct(dev, "SELECT stock = 777 FROM products WHERE id = 1") == [("0",)]
    dana.rows("COMMIT")
    assert direct(dev, "SELECT stock FROM products WHERE id = 1") == [("777",)]


def test_an_approved_statement_runs_once_from_a_new_connection(dev, dana):
    sql, total = "UPDATE products SET stock = stock + 1", lambda: int(direct(dev, "SELECT sum(stock) FROM products")[0][0])
    before, held = total(), dana.query(sql)
    assert f"{dev.env['WRIT_CONSOLE']}/approvals/{request_id(held)}" in refusal(held)
    assert request_id(dana.query(sql)) == request_id(held), "a repeated statement has one request"
    shown = dev.writ("approvals", "show", request_id(held), token="DBA1").stdout
    assert "shop.products" in shown and "120" in shown, shown
    approve(dev, held)
    with connect(dev, "ADMIN") as other, connect(dev) as again:
        assert request_id(other.query(sql)) != request_id(held), "another principal"
        assert request_id(again.query(sql + "00")) != request_id(held), "another statement"
        assert total() == before
        assert again.query(sql).ok().changed_rows == 120
        assert request_id(again.query(sql)) != request_id(held), "a second run"
    assert total() == before + 120


def test_a_request_to_delete_shows_the_rows_and_the_sensitive_columns(dev, dana):
    shown = dev.writ("approvals", "show", request_id(dana.query("DELETE FROM payments")), token="DBA1").stdout
    assert "DELETE about" in shown and "card_number" in shown and "payment.card" in shown, shown


def test_the_run_after_a_denial_reports_it(dev, dana):
    sql = "UPDATE products SET stock = stock + 7"
    first = dana.query(sql)
    assert "denied" not in refusal(first)
    dev.writ("approvals", "deny", request_id(first), "--reason", "count the stock first", token="DBA1")
    second = dana.query(sql)
    assert request_id(second) != request_id(first)
    assert f"{request_id(first)} was denied by user:dbora: count the stock first" in refusal(second)


def test_an_approval_covers_the_parameters_and_only_one_of_several_sessions(dev, dana):
    sql = "UPDATE products SET price_cents = price_cents + ?"
    approve(dev, dana.binary(sql, 1))
    assert dana.binary(sql, 2).error

    def run(_):
        with connect(dev) as session:
            return session.binary(sql, 1).error is None

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(run, range(4))) == [False, False, False, True]


def test_an_approval_covers_the_settings_that_change_a_statement(dev, dana):
    sql = "UPDATE products SET stock = 4242 WHERE id = 0 || 1"
    dana.rows("SET sql_mode = 'PIPES_AS_CONCAT', time_zone = '+01:00'")
    shown = dev.writ("approvals", "show", approve(dev, dana.query(sql)), token="DBA1").stdout
    assert "PIPES_AS_CONCAT" in shown and "+01:00" in shown, shown
    with connect(dev) as other:
        request_id(other.query(sql))
    assert dana.query(sql).ok().changed_rows == 1
    assert "an approver cannot see" in refusal(dana.query("UPDATE products SET stock = LAST_INSERT_ID()"))


@pytest.mark.parametrize("begin", ["DO 0", "BEGIN"])
def test_a_large_change_is_rolled_back_and_held(dev, dana, begin):
    sql, changed = f"UPDATE order_items SET quantity = {len(begin) * 100} WHERE order_id < 900", f"SELECT count(*) FROM order_items WHERE quantity = {len(begin) * 100}"
    dana.rows(begin)
    held = dana.query(sql)
    assert dana.value(changed) == "0"
    assert "1,799" in dev.writ("approvals", "show", approve(dev, held), token="DBA1").stdout.replace("1799", "1,799")
    assert dana.query(sql).ok().changed_rows == 1799
    dana.rows("COMMIT")
    assert direct(dev, changed) == [("1799",)]


def test_a_large_cascade_stays_held_after_a_rollback_has_lowered_the_estimates(dev, dana):
    direct(dev, "CREATE TABLE parents (id int PRIMARY KEY)", "INSERT INTO parents VALUES (1), (2)",
           "CREATE TABLE children (id int PRIMARY KEY, parent int, FOREIGN KEY (parent) REFERENCES parents (id) ON DELETE CASCADE) SELECT seq AS id, 1 AS parent FROM seq_1_to_5000",
           "ANALYZE TABLE parents, children")
    until("the tables", lambda: not dana.query("SELECT 1 FROM children LIMIT 1").error)
    request_id(dana.query("DELETE FROM parents WHERE id = 1"))
    with connect(dev, "DIRECT") as other:
        other.rows("BEGIN")
        other.rows("DELETE FROM children")
        assert int(other.value("SELECT table_rows FROM information_schema.tables WHERE table_name = 'children'")) < 1000, "control: the estimate has fallen"
        # The edge reads the sizes again when it finds a new table.
        direct(dev, "CREATE TABLE later (id int)")
        until("the new table", lambda: not dana.query("SELECT 1 FROM later").error)
        other.rows("ROLLBACK")
    request_id(dana.query("DELETE FROM parents WHERE id = 1"))


def test_stored_code_and_ddl_need_an_approval(dev, dana):
    table, code = "CREATE TABLE notes (id int PRIMARY KEY)", "CREATE FUNCTION one() RETURNS int DETERMINISTIC RETURN 1"
    for sql in (table, code):
        approve(dev, dana.query(sql))
        dana.rows(sql)
    assert dana.rows("SELECT * FROM notes") == []
    assert "shop.one" in refusal(dana.query("SELECT one()"))
    dana.rows("CREATE TEMPORARY TABLE mine (n int)")
    assert dana.query("INSERT INTO mine SELECT id FROM customers").ok().changed_rows == 500


def test_read_rules_and_row_limits_apply_and_a_missing_feature_refuses(dev, dana, policy):
    policy('''@id("no-payments") forbid (principal, action == Action::"Read", resource == Table::"shop-mysql/shop/payments");
              @id("few-rows") @max_rows("10") permit (principal == User::"dana", action == Action::"WithoutApproval", resource);
              @id("dry") @dry_run @approvers("dba") forbid (principal, action == Action::"WithoutApproval", resource) when { context.kinds.contains("insert") };
              @id("margin") @row_margin("0") @approvers("dba") forbid (principal, action == Action::"WithoutApproval", resource) when { context.kinds.contains("delete") };''')
    assert "no-payments" in refusal(dana.query("SELECT 1 FROM orders WHERE id IN (SELECT order_id FROM payments)"))
    cut = dana.query("SELECT id FROM orders")
    assert len(cut.rows) == 10 and "few-rows" in refusal(cut)
    assert "does not have for MySQL" in refusal(dana.query("INSERT INTO order_items VALUES (1, 9, 1, 1)"))
    assert "does not have for MySQL" in refusal(dana.query("DELETE FROM order_items WHERE order_id = 1"))
    assert dana.value("SELECT 1") == "1"


@pytest.mark.parametrize(("action", "statements"), [
    ("Write", ["UPDATE products SET stock = 1 WHERE id = 1", "DELETE FROM products WHERE id = 1", "TRUNCATE products", "DROP TABLE products"]),
    ("Read", ["SELECT stock FROM products", "DELETE FROM products WHERE stock = 1", "ALTER TABLE products ADD CONSTRAINT few CHECK (stock < 9)"]),
])
def test_a_rule_about_a_column_refuses_the_same_statements_on_both_engines(dev, policy, action, statements):
    def refusals(sql):
        answers = [dev.writ("policy", "explain", "user:ada", database, sql, "--json", token="ADMIN", check=False).stdout for database in ("shop", "shop-mysql")]
        return ["test.stock" in json.loads(it)["rules"] for it in answers]

    policy(f'''@id("test.stock") @reason("test") forbid (principal, action == Action::"{action}", resource)
        when {{ context.columns.containsAny(["public.products.stock", "shop.products.stock"]) }};\n''')
    assert {sql: refusals(sql) for sql in statements} == dict.fromkeys(statements, [True, True])
    assert refusals("UPDATE products SET price_cents = 1 WHERE id = 1") == [False, False]


def test_an_export_rule_refuses_the_query_of_a_dump(dev, dana, policy):
    dump = "SELECT /*!40001 SQL_NO_CACHE */ * FROM `payments`"
    dana.rows(dump)
    policy('@id("no-exports") forbid (principal, action == Action::"Export", resource == Table::"shop-mysql/shop/payments");')
    assert "no-exports" in refusal(dana.query(dump))
    dana.rows("SELECT * FROM payments LIMIT 1")


# ---- logins and sessions -------------------------------------------------------------------------------------------

def with_login(url, user=None, password=None, database=None):
    parts = urllib.parse.urlsplit(url)
    user, password = urllib.parse.quote(user or parts.username), parts.password if password is None else password
    return parts._replace(netloc=f"{user}:{password}@{parts.hostname}:{parts.port}", path=parts.path if database is None else f"/{database}").geturl()


def test_logins_are_refused_with_a_reason_and_recorded(dev):
    url = url_of(dev, "DEVELOPER")
    token = urllib.parse.urlsplit(url).password
    for attempt, expected in [(with_login(url, password=""), "MYSQL_PWD"), (with_login(url, password=token[:79]), "79 characters"),
                              (with_login(url, user="ada"), "belongs to user:dana"), (with_login(url, database="other"), "unknown database"),
                              (url_of(dev, "AUDITOR"), "1227")]:
        assert expected in str(login_error(attempt))
    assert "requires TLS" in str(login_error(url, tls=False))
    assert "character set gbk" in str(login_error(url, collation=28))
    assert "use utf8mb4" in str(login_error(url, collation=35)), "ucs2"
    for database in ("", "shop", "shop-mysql"):
        with Connection(with_login(url, database=database)) as session:
            assert session.value("SELECT DATABASE()") == "shop"
    assert "is a MySQL database" in dev.run(["psql", dev.url("DEVELOPER").replace("/shop?", "/shop-mysql?")], check=False).stderr
    recorded(dev, "reason LIKE '%requires TLS%'", table="connections_refused")


def test_a_service_logs_in_with_its_password(dev):
    dev.writ("identities", "add", "service:billing", token="ADMIN")
    password = json.loads(dev.writ("identities", "password", "set", "service:billing", "--json", token="ADMIN").stdout)["password"]
    url = with_login(url_of(dev, "DEVELOPER"), "service:billing", urllib.parse.quote(password, safe=""))
    until("the password", lambda: login_error(url) is None, interval=0.5)
    assert login_error(with_login(url, "service:billing", "wrong")).number == 1045


def test_a_daily_row_budget_covers_one_table_in_all_sessions(dev, dana, policy):
    policy('@id("few-tickets") @rows_per_day("20") '
           'permit (principal == User::"dana", action == Action::"Read", resource == Table::"shop-mysql/shop/support_tickets");')
    read = "SELECT id FROM support_tickets LIMIT 10"

    with connect(dev) as other:
        assert len(dana.rows(read)) == len(other.rows(read)) == 10
        assert "few-tickets" in refusal(other.query(read))
        assert len(other.rows("SELECT id FROM orders LIMIT 30")) == 30


def test_an_idle_session_ends_and_its_transaction_is_rolled_back(dev, policy):
    policy('@id("idle") @idle_timeout("2s") permit (principal == User::"dana", action == Action::"Connect", resource);')
    stock = "SELECT stock FROM products WHERE id = 7 FOR UPDATE"

    with connect(dev, "ADMIN") as ada:
        before = ada.value(stock)
        with connect(dev) as idle:
            idle.rows("BEGIN")
            started = time.monotonic()
            idle.rows("UPDATE products SET stock = stock + 1 WHERE id = 7")
            assert "idle" in refusal(idle.reply()) and time.monotonic() - started >= 2
            assert ada.value(stock) == before


def test_observe_mode_runs_a_statement_that_would_be_held(dev):
    dev.writ("identities", "add", "service:legacy", token="ADMIN")
    token = dev.writ("token", "issue", "service:legacy", "--for", "edge/prod", token="ADMIN").stdout.strip()
    url = with_login(url_of(dev, "DEVELOPER"), "legacy", urllib.parse.quote(token, safe=""))
    until("the service", lambda: login_error(url) is None, interval=0.5)
    unbounded = "UPDATE products SET stock = stock"

    with Connection(url) as service:
        dev.writ("approvals", "deny", request_id(service.query(unbounded)), "--reason", "the control", token="DBA1")
    observe(dev, "legacy", "1h")
    with Connection(url) as service:
        service.query(unbounded).ok()


def test_an_evidence_pack_has_an_approved_statement_and_verifies(dev, dana):
    unbounded = "UPDATE products SET price_cents = price_cents"
    held = dana.query(unbounded)
    approve(dev, held)
    dana.query(unbounded).ok()
    until("the record", lambda: dev.lake(f"SELECT 1 FROM approvals WHERE approval_id = '{request_id(held)}' AND status = 'used'"))

    pack = dev.work / "pack"
    start = datetime.date.today() - datetime.timedelta(2)
    dev.writ("evidence", "export", "--framework", "soc2", "--from", str(start), "--to", now(), "--out", pack, token="AUDITOR", check=False)
    dev.writ("evidence", "verify", pack)
    with gzip.open(pack / "populations/approvals.jsonl.gz") as rows:
        assert {row["approval_id"]: row["status"] for row in map(json.loads, rows)}[request_id(held)] == "used"


def test_kill_stops_only_a_session_of_the_same_principal(dev, dana):
    server_id = dana.value("SELECT CONNECTION_ID()")
    dana.send(QUERY, "SELECT count(*), sleep(100) FROM products")
    until("the statement", lambda: running(dev, "SELECT count(*), sleep%"))
    with connect(dev, "ADMIN") as ada, connect(dev) as own:
        for target in (dana.id, server_id):
            assert ada.query(f"KILL QUERY {target}").error.number == 1095
        assert running(dev, "SELECT count(*), sleep%")
        own.rows(f"KILL QUERY {dana.id}")
        assert dana.reply().error.number == 1317
        assert dana.value("SELECT 1") == "1"
        own.rows(f"KILL {server_id}")
        assert "ended by user:dana" in str(ServerError(dana.read()))
    assert len(recorded(dev, "actor_user = 'user:ada' AND statement_text LIKE 'KILL%' AND sqlstate = '42704' HAVING count(*) = 2", "count(*)")) == 1
    recorded(dev, "actor_user = 'user:ada' AND statement_text LIKE '%KILL%' AND decision = 'deny'")


def test_disabling_a_principal_ends_its_running_statement(dev):
    with connect(dev, "DBA2") as session:
        session.send(QUERY, "SELECT sleep(101)")
        until("the statement", lambda: running(dev, "SELECT sleep(101)"))
        dev.writ("identities", "disable", "user:dboris", token="ADMIN")
        assert "revoked" in refusal(session.reply())
    until("the end on the server", lambda: not running(dev, "SELECT sleep(101)"))


def test_the_lake_has_the_statements_and_columns_of_both_engines(dev, dana):
    dana.binary("SELECT ssn AS audited FROM customers WHERE email IS NOT NULL AND id = ?", 31337).ok()
    dana.query("UPDATE customers SET loyalty_tier = 'x' WHERE ssn = '999-88-7777'")
    dev.psql("DEVELOPER", "SELECT ssn FROM customers LIMIT 1")
    assert recorded(dev, "statement_text LIKE '%AS audited%' AND effect = 'forwarded' AND ended_at IS NOT NULL", "actor_user, decision, command_tag") == [{"actor_user": "user:dana", "decision": "mask", "command_tag": "SELECT 0"}]
    assert "999-88" not in str(recorded(dev, "statement_text LIKE 'UPDATE customers SET loyalty_tier%'"))
    read = "SELECT DISTINCT database FROM access WHERE column_name = 'ssn' AND masked ORDER BY 1"
    until("both databases", lambda: [row["database"] for row in dev.lake(read)] == ["shop", "shop-mysql"], interval=0.3)
    dev.writ("audit", "verify", token="AUDITOR")


# ---- bad input -----------------------------------------------------------------------------------------------------

def test_unsupported_input_is_refused_and_the_session_continues(dev):
    marker = "UPDATE products SET stock = -1 WHERE id = 2"
    with connect(dev, "ADMIN", capabilities=LOCAL_FILES) as session:
        assert not session.offered & LOCAL_FILES
        for sql in (f"SELECT 1; {marker}", f"SELECT 1 /*!50000 ; {marker} */", "/*!50000 /*!50000 SELECT 1 */ */", "SELECT 'open", b"SELECT \0",
                    "LOAD DATA LOCAL INFILE '/etc/passwd' INTO TABLE products", "SET NAMES gbk", "SET sql_mode = 'NO_BACKSLASH_ESCAPES'", "SET sql_mode = ORACLE",
                    "SET sql_mode = concat('ANSI_QUOTES,NO_BACKSLASH', '_ESCAPES')", "SET character_set_client = concat('sj', 'is')", "SET character_set_results = utf16", "SET GLOBAL max_connections = 1", "SELECT 1 INTO OUTFILE '/tmp/x'"):
            assert session.query(sql).error.number in (1227, 1064, 1235), sql
            assert session.rows('SELECT "a", @@character_set_client') == [("a", "utf8mb4")], sql
        for command, body in [(0x11, b"root\0"), (0x04, b"customers\0"), (0x1B, b"\2\0"), (0x12, bytes(10)), (EXECUTE, b"\1"), (EXECUTE, bytes(9))]:
            session.send(command, body)
            assert session.reply().error.number in (1047, 1835, 1243), command
        assert session.value("SELECT stock >= 0 FROM products WHERE id = 2") == "1"
    recorded(dev, "reason LIKE '%the character set gbk%' AND decision = 'deny'")
    recorded(dev, "reason LIKE '%the character set sjis' AND decision = 'deny'")
    recorded(dev, "statement_text LIKE '%command 17%' AND decision = 'deny'")
    recorded(dev, "statement_text LIKE 'LOAD DATA LOCAL%' AND decision = 'deny'")


def test_a_broken_packet_ends_the_session_with_an_error_and_a_record(dev):
    statement = b"\x03UPDATE products SET stock = -1 WHERE id = 3"
    with connect(dev, "ADMIN") as session:
        session.socket.sendall(len(statement).to_bytes(3, "little") + b"\x05" + statement)
        assert "out of order" in str(ServerError(session.read()))
    with connect(dev, "ADMIN") as session:
        session.socket.sendall((len(statement) + 1).to_bytes(4, "little") + statement)
    with connect(dev, "ADMIN") as session:
        frame = b"\x03" + b" " * (0xFFFFFF - 1)
        for number in range(16):
            session.socket.sendall(b"\xff\xff\xff" + bytes([number]) + frame)
        session.socket.sendall(b"\xff\xff\xff\x10")
        assert ServerError(session.read()).number == 1153
    recorded(dev, "statement_text LIKE '%invalid packet%' HAVING count(*) = 3", "count(*)")
    assert direct(dev, "SELECT stock >= 0 FROM products WHERE id = 3") == [("1",)]
    with socket.create_connection(("127.0.0.1", urllib.parse.urlsplit(url_of(dev, "ADMIN")).port)) as stranger:
        stranger.recv(200)
        stranger.sendall(b"\x03\0\0\x01abc")
        assert b"malformed" in stranger.recv(600)


def test_a_server_connection_that_dies_in_a_result_gives_an_error_and_a_record(dev, dana):
    server_id = dana.value("SELECT CONNECTION_ID()")
    dana.send(QUERY, "SELECT repeat('x', 9000) AS dying, sleep(id > 20) FROM orders ORDER BY id")
    dana.read()
    as_writer(dev, f"KILL CONNECTION {server_id}")
    dana.read_list()
    rows, end = dana.read_list()
    assert 0 < len(rows) < 2000 and ServerError(end).number in (1158, 1927)
    recorded(dev, "statement_text LIKE '%AS dying%' AND sqlstate <> ''")


def test_a_change_by_key_is_measured_and_a_lock_timeout_applies(shop):
    table, agent = shop.create_table(101), shop.connect("AGENT")
    conflict = "ON DUPLICATE KEY UPDATE n = 5" if shop.is_mysql else "ON CONFLICT (id) DO UPDATE SET n = 5"
    upsert = lambda rows: f"INSERT INTO {table} VALUES {', '.join(f'({it}, 0)' for it in range(1, rows + 1))} {conflict}"

    assert "more than 100 rows" in agent.run(upsert(101)).error
    assert shop.count(table, "n = 5") == 0
    agent.run(upsert(100)).ok()
    agent.run(f"INSERT INTO {table} SELECT id + 300, n FROM {table}").ok()

    assert agent.run("SELECT concat(@@lock_wait_timeout, 's')" if shop.is_mysql else "SHOW lock_timeout").ok() == [("10s",)]
