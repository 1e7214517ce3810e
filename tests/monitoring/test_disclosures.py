"""The disclosure index on PostgreSQL and MariaDB: what a search finds, who may search, and erasure."""

import itertools
import json
import random
import re
import signal
import urllib.parse

import psycopg
import pytest

from agents.delegation import Delegation
from corpus.wire import Url, Wire, bind, describe, execute, message, parse
from mysql.servers import Server, install_mariadb, url_of as mysql_url, wait_until_classified
from mysql.wire import Connection
from testkit.dev import until

from .helpers import as_json, disclosed, wait_for_lake

pytestmark = pytest.mark.timeout(600)

# The random statements read these customers only, so that a few searches cover all their values.
CUSTOMERS = (1, 2, 3)
COLUMNS = ("email", "ssn", "card_number")
CARDS = ("4111111111111111", "5555555555554444", "4012888888881881", "378282246310005")
# Most of a developer's statements compute on masks and are refused, so the control needs more of them.
STATEMENTS_PER_FORMAT = {"ADMIN": 80, "DEVELOPER": 200}
ITEMS = ["{t}.{c}", "{t}.{c}", "{t}.{c} AS other", "{t}.{c} AS {d}", "({t}.{c})", "upper({t}.{c})", "upper({t}.{c}) AS {c}",
         "concat({t}.full_name, ' ', {t}.{c})", "coalesce({t}.{c}, {t}.{d})", "CASE WHEN {t}.id = 2 THEN {t}.{c} END", "length({t}.{c})",
         "CAST({t}.{c} AS char(100))", "(SELECT {c} FROM customers WHERE id = 3)", "{t}.id", "{t}.full_name", "'none' AS {c}", "{t}.*"]
OWN_ITEMS = {"postgresql": ["{t}", "to_jsonb({t})", "ARRAY[{t}.{c}, {t}.{d}]", "{t}.{c}::text", "convert_to({t}.{c}, 'UTF8')",
                            "{t}.to_json", "({t}).{c}"],
             "mysql": ["json_object('v', {t}.{c})", "if({t}.id = 1, {t}.{c}, {t}.{d})", "BINARY {t}.{c}", "{t}.{c} COLLATE utf8mb4_bin"]}
SHAPES = [
    "SELECT {m}, {items} FROM customers c WHERE c.id IN ({ids})",
    "SELECT {m}, {items} FROM customers c WHERE c.id IN ({ids}) ORDER BY c.email LIMIT 1",
    "SELECT {m}, {items} FROM customers c JOIN orders o ON o.id < 3 WHERE c.id IN ({ids}) ORDER BY o.id + c.id",
    "SELECT DISTINCT {m}, {items} FROM customers c WHERE c.id IN ({ids})",
    "SELECT {m}, {items} FROM customers c LEFT JOIN orders o ON o.id = c.id WHERE c.id IN ({ids})",
    "SELECT {m}, {items} FROM customers c JOIN customers p ON p.id = 4 - c.id WHERE c.id IN ({ids})",
    "SELECT {m}, {items} FROM (SELECT * FROM customers WHERE id IN ({ids})) c",
    "SELECT {m}, x.* FROM (SELECT {c} AS {d} FROM customers WHERE id IN ({ids}) LIMIT 5) x",
    "WITH c AS (SELECT * FROM customers WHERE id IN ({ids})) SELECT {m}, {items} FROM c",
    "SELECT {m}, {items} FROM all_customers c WHERE c.id IN ({ids})",
    "SELECT {m}, contact FROM contacts WHERE id IN ({ids})",
    "SELECT {m}, {c} FROM customers WHERE id IN ({ids}) UNION ALL SELECT 2, {d} FROM customers WHERE id = 1",
    "SELECT {m}, full_name FROM customers WHERE id = 1 UNION SELECT 2, {c} FROM customers WHERE id IN ({ids})",
    "SELECT {m}, max({c}) FROM customers WHERE id IN ({ids})",
    "SELECT {m}, {c}, count(*) FROM customers WHERE id IN ({ids}) GROUP BY {c}",
    "SELECT {m}, lag({c}) OVER (ORDER BY id) FROM customers WHERE id IN ({ids})",
    "SELECT {m}, {items} FROM customers c WHERE c.id IN ({ids}) AND c.id < 0",
]
# The first statement of each format. A column stays certain beside an expression.
PLAIN_READ = f"SELECT 1 AS {{}}, {', '.join(COLUMNS)}, length(email) FROM customers WHERE id IN {CUSTOMERS}"
VIEWS = ["CREATE VIEW all_customers AS SELECT * FROM customers",
         "CREATE VIEW contacts AS SELECT id, concat(email, ' ', ssn) AS contact FROM customers"]
MARKER = re.compile(r"\bmark_\w+")


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    dev = new_dev().start("--separate", "--mysql")
    dev.direct(*VIEWS)
    with Connection(mysql_url(dev, "DIRECT")) as direct:
        for view in VIEWS:
            direct.query(view).ok()
    dev.direct("GRANT SELECT ON all_customers, contacts TO PUBLIC")
    until("the views", lambda: dev.psql("ADMIN", "SELECT count(*) FROM contacts", check=False).returncode == 0, interval=0.3)
    with Connection(mysql_url(dev, "ADMIN")) as admin:
        until("the views", lambda: not admin.query("SELECT count(*) FROM contacts").error, interval=0.3)
    return dev


def random_statement(choose, engine, marker):
    def item():
        c, d = choose.sample(COLUMNS, 2)
        return choose.choice(ITEMS + OWN_ITEMS[engine]).format(t="c", c=c, d=d)

    c, d = choose.sample(COLUMNS, 2)
    ids = ", ".join(map(str, choose.sample(CUSTOMERS, choose.randint(1, 2))))
    items = ", ".join(item() for _ in range(choose.randint(1, 3)))
    return choose.choice(SHAPES).format(m=f"1 AS {marker}", items=items, ids=ids, c=c, d=d)


def postgresql_client(dev, who):
    """Returns a function that runs a statement, and returns the bytes of its reply."""
    wire = Wire(Url(dev.url(who)))

    def run(sql, is_binary):
        start = len(wire.log)
        wire.extended(sql, binary=True) if is_binary else wire.query(sql)
        return bytes(wire.log[start:])
    return run


def mysql_client(dev, who):
    connection = Connection(mysql_url(dev, who))

    def run(sql, is_binary):
        reply = connection.binary(sql) if is_binary else connection.query(sql)
        return b"".join(reply.rows) + reply.end if is_binary else repr(reply.rows).encode() + reply.end
    return run


def real_values(dev, engine):
    sql = f"SELECT {', '.join(COLUMNS)} FROM customers WHERE id IN {CUSTOMERS}"
    if engine == "mysql":
        with Connection(mysql_url(dev, "DIRECT")) as direct:
            return [value for row in direct.rows(sql) for value in row if value]
    return [value for value in re.split(r"[|\n]", dev.direct(sql)) if value]


def markers(statements):
    return {marker for it in statements for marker in MARKER.findall(it["sql"])}


def email(dev, customer):
    return dev.direct(f"SELECT email FROM customers WHERE id = {customer}")


@pytest.mark.parametrize("engine", ["postgresql", "mysql"])
def test_every_received_value_is_found_and_no_masked_read_is(dev, engine, pytestconfig):
    check_random_statements(dev, engine, pytestconfig.getoption("seed"), wait_for_lake)


def test_the_same_holds_on_mysql_8(new_dev, pytestconfig):
    server = Server(new_dev(), "mysql")
    people = ", ".join(f"({n}, 'Ann Lee', 'ann{n}@example.com', '{100 + n}-45-6789', '{CARDS[n % len(CARDS)]}')" for n in range(1, 40))
    with Connection(server.url) as app:
        for sql in ("CREATE TABLE customers (id int PRIMARY KEY, full_name text, email varchar(80), ssn char(11), card_number varchar(19))",
                    f"INSERT INTO customers VALUES {people}", "CREATE TABLE orders AS SELECT id FROM customers", *VIEWS):
            app.query(sql).ok()
    dev = server.dev.start("--database-url", server.url)
    dev.env["WRIT_MYSQL_DIRECT_URL"] = server.url
    wait_until_classified(dev, "app", *(f"app.customers.{it}" for it in COLUMNS))

    def wait_for_last_statement(dev):
        last = f"mark_mysql_developer_true_{STATEMENTS_PER_FORMAT['DEVELOPER'] - 1}"
        until("the lake", lambda: dev.lake(f"SELECT 1 FROM statements WHERE statement_text LIKE '%{last}%'"), interval=0.3)

    check_random_statements(dev, "mysql", pytestconfig.getoption("seed"), wait_for_last_statement)
    dev.stop()
    server.process.kill()


def check_random_statements(dev, engine, seed, wait_for_lake):
    choose, connect = random.Random(seed or 1), {"postgresql": postgresql_client, "mysql": mysql_client}[engine]
    replies, texts = {}, {}
    for who, is_binary in itertools.product(("ADMIN", "DEVELOPER"), (False, True)):
        run = connect(dev, who)
        for number in range(STATEMENTS_PER_FORMAT[who]):
            marker = f"mark_{engine}_{who}_{is_binary}_{number}".lower()
            texts[marker] = random_statement(choose, engine, marker) if number else PLAIN_READ.format(marker)
            replies[marker] = run(texts[marker], is_binary).lower()
    wait_for_lake(dev)

    counts = {"certain": 0, "possible": 0}
    for value in real_values(dev, engine):
        certain, possible = (markers(it) & replies.keys() for it in disclosed(dev, value))
        received = {marker for marker, reply in replies.items() if value.lower().encode() in reply}
        assert [texts[it] for it in received - certain - possible] == [], f"{value} was received, but is not found"
        assert [texts[it] for it in certain - received] == [], f"{value} is certain, but was not received"
        assert not certain & possible
        assert not [it for it in received | certain | possible if "developer" in it]
        assert all(any(f"_{it}_" in marker for marker in certain) for it in ("true", "false")), "both formats have certain disclosures"
        counts["certain"] += len(certain)
        counts["possible"] += len(received & possible)
    assert min(counts.values()) > 40, counts
    assert sum(b"***" in reply for marker, reply in replies.items() if "developer" in marker) > 20, "control: the masked reads ran"
    assert dev.lake("SELECT 1 FROM disclosures WHERE actor_user = 'user:dana'") == []


def test_other_ways_to_read_are_certain_or_possible(dev):
    row = "email FROM customers WHERE id = 10"
    dev.psql("ADMIN", "BEGIN", f"DECLARE mark_cursor CURSOR FOR SELECT {row}", "FETCH ALL FROM mark_cursor", "COMMIT")
    dev.psql("ADMIN", f"PREPARE mark_prepared AS SELECT {row}", "EXECUTE mark_prepared")
    dev.psql("ADMIN", f"SELECT 1 AS mark_batch; SELECT {row}")
    dev.psql("ADMIN", "UPDATE customers AS mark_returning SET loyalty_tier = loyalty_tier WHERE id = 10 RETURNING email")
    dev.psql("ADMIN", f"COPY (SELECT 1 AS mark_copy, {row}) TO STDOUT")
    dev.psql("ADMIN", "SELECT 1 AS mark_limit, c.email FROM customers c, generate_series(1, 30) WHERE c.id > 10")
    assert email(dev, 10) in dev.psql("ADMIN", "SELECT 1 AS mark_message, email::int FROM customers WHERE id = 10", check=False).stderr
    dev.psql("ADMIN", f"CREATE TEMP TABLE mark_stored AS SELECT {row}")
    dev.psql("ADMIN", "SELECT 1 AS mark_filter, count(*) FROM customers WHERE email LIKE 'a%'")
    dev.psql("ADMIN", "SELECT 1 AS mark_other, email FROM customers WHERE id = 11")
    # A portal that returns one row at a time.
    wire = Wire(Url(dev.url("ADMIN")))
    wire.send(parse("", "SELECT 1 AS mark_portal, email FROM customers WHERE id IN (9, 10) ORDER BY id") + bind("", "", (), True)
              + describe("P", "") + execute("", 1) + execute("", 1) + message(b"S", b""))
    wire.until_ready()
    with psycopg.connect(dev.url("ADMIN"), autocommit=True) as connection:
        for customer in (8, 9, 10):
            connection.execute("SELECT 1 AS mark_reused, email FROM customers WHERE id = %s", [customer], prepare=True)
    wait_for_lake(dev)

    certain, possible = disclosed(dev, email(dev, 10).upper())
    assert markers(certain) == {"mark_cursor", "mark_prepared", "mark_batch", "mark_returning", "mark_portal", "mark_reused"}
    assert sum("mark_reused" in it["sql"] for it in certain) == 1
    reasons = {marker: it["possible"] for it in possible for marker in markers([it]) if marker.count("_") == 1}
    assert reasons == {"mark_copy": ["copy"], "mark_limit": ["limit"], "mark_message": ["message"], "mark_stored": ["stored"]}


def test_a_count_is_no_disclosure_and_a_row_with_a_document_is_certain(dev):
    dev.direct("""CREATE TABLE members AS SELECT id, email, jsonb_build_object('theme', 'dark', 'backup', 'b' || email) AS settings
                  FROM customers WHERE id <= 60""")
    until("the tag", lambda: "members.settings" in dev.writ("databases", "classify", "shop", token="ADMIN").stdout, interval=0.3)
    counts = "SELECT 1 AS mark_plain_count, count(email), count(DISTINCT ssn) AS n FROM customers"
    dev.psql("ADMIN", counts, "SELECT 1 AS mark_plain_row, * FROM members WHERE id = 20", "SELECT 1 AS mark_plain_max, max(email) FROM customers")
    with Connection(mysql_url(dev, "ADMIN")) as admin:
        admin.rows(counts)
    wait_for_lake(dev)

    def search(value):
        return [{it for it in markers(found) if "plain" in it} for found in disclosed(dev, value)]

    assert search("nobody@nowhere.example") == [set(), {"mark_plain_max"}]
    assert search("b" + email(dev, 20)) == [{"mark_plain_row"}, {"mark_plain_max"}]


def test_a_value_in_a_sentence_is_at_least_possible(dev):
    texts = {"card": "My card 4095028025674895 was charged twice", "joined": "请联系x2@corp.example.com谢谢"}
    for number, (name, text) in enumerate(texts.items(), 17):
        dev.direct(f"UPDATE support_tickets SET body = '{text}' WHERE id = {number}")
        dev.psql("ADMIN", f"SELECT 1 AS mark_sentence_{name}, body FROM support_tickets WHERE id = {number}")
    wait_for_lake(dev)

    assert "mark_sentence_card" in markers(disclosed(dev, "4095028025674895", "--tag", "payment.card")[1])
    assert "mark_sentence_joined" in markers(disclosed(dev, "x2@corp.example.com")[1])


def test_reads_that_hide_their_origin_are_possible(dev):
    value, row = email(dev, 12), "FROM customers c WHERE id = 12"
    received = [dev.psql("ADMIN", *commands, check=False) for commands in [
        [f"SELECT 1 AS mark_hidden_call, c.to_json {row} AND email <> ''"],
        [f"""SELECT 1 AS mark_hidden_position {row} AND ('int "' || email || '"')::regtype IS NULL"""],
        [f"SELECT 1 AS mark_hidden_row, b FROM (SELECT (ROW(id, email)).*, 1 {row} AND email > '') s (a, b)"],
        ["CREATE TEMP TABLE t AS SELECT 12 AS k, '' AS v",
         "UPDATE t AS mark_hidden_alias SET v = excluded.email FROM customers excluded WHERE id = k", "TABLE t"],
        ["BEGIN", f"DECLARE mark_hidden_commit CURSOR WITH HOLD FOR SELECT email::int {row}", "COMMIT"]]]
    assert all(value in it.stdout + it.stderr for it in received)
    dev.psql("ADMIN", f"SELECT 1 AS mark_hidden_decoy, '{value}' AS email FROM customers WHERE email <> '' LIMIT 1")
    chosen = f"SELECT 1 AS mark_hidden_chosen, email FROM customers WHERE id = 1 UNION ALL SELECT 2, '{value}'"
    assert value in dev.psql("ADMIN", chosen)
    with Connection(mysql_url(dev, "ADMIN")) as admin:
        assert value in repr(admin.rows(chosen))
        assert admin.value(f"SELECT email {row}") == value
        assert value in repr(admin.rows(f"SELECT 1 AS mark_hidden_sorted, concat(email, ' ', ssn) AS x {row} OR id = 13 ORDER BY rand()"))
        admin.query("SET max_statement_time = 0.2").ok()
        assert admin.query("SELECT sleep(id = 13) AS mark_hidden_warning FROM customers WHERE id IN (12, 13) AND email + 0 = 0").error
        assert value in repr(admin.rows("SHOW WARNINGS"))
    wait_for_lake(dev)
    certain, possible = ({it.removeprefix("mark_hidden_") for it in markers(found) if "hidden" in it} for found in disclosed(dev, value))
    assert (certain, possible) == (set(), {"call", "position", "row", "alias", "commit", "sorted", "warning", "chosen"})


def test_a_deferred_error_and_the_sql_of_other_sessions_are_possible(dev):
    value = email(dev, 14)
    dev.direct("ALTER TABLE customers ADD CONSTRAINT deferred EXCLUDE (email WITH =, (id / 2) WITH =) DEFERRABLE INITIALLY DEFERRED")
    update = "UPDATE customers AS mark_late_{} SET id = id + 0, email = (SELECT max(email) FROM customers WHERE id = 14) WHERE id = 15"
    until("the constraint", lambda: value in dev.psql("ADMIN", "BEGIN", update.format("commit"), "COMMIT", check=False).stderr, interval=0.3)
    wire = Wire(Url(dev.url("ADMIN")))
    wire.extended("UPDATE customers AS mark_late_sync SET email = '" + value + "' WHERE id = 15")
    assert value.encode() in wire.log
    dev.direct("ALTER TABLE customers DROP CONSTRAINT deferred")
    dev.psql("ADMIN", "BEGIN", "UPDATE customers AS mark_late_never SET loyalty_tier = loyalty_tier WHERE id = 15", "COMMIT")
    for who in "ADMIN", "DBA1":
        dev.psql(who, f"SELECT 1 AS mark_late_postgresql_{who}, query FROM pg_stat_activity")
        with Connection(mysql_url(dev, who)) as session:
            session.rows(f"SELECT 1 AS mark_late_mysql_{who}, info FROM information_schema.processlist")
    wait_for_lake(dev)
    reasons = {marker.lower().removeprefix("mark_late_"): it["possible"] for it in disclosed(dev, value)[1] for marker in markers([it]) if "late" in marker}
    assert "message" in reasons.pop("commit")
    assert reasons == {"sync": ["message"], "postgresql_admin": ["statistics"], "mysql_admin": ["statistics"]}


def test_a_search_says_why_and_under_which_access(dev):
    request = as_json(dev, "access", "request", "--group", "pii-readers", "--for", "1h", "--reason", "refund 4711", token="DEVELOPER")["id"]
    dev.writ("approvals", "approve", request, token="DBA1")
    ssn = dev.direct("SELECT ssn FROM customers WHERE id = 20")
    until("real values", lambda: ssn in dev.psql("DEVELOPER", "SELECT ssn, email FROM customers WHERE id BETWEEN 20 AND 24", check=False).stdout)
    dev.psql("DEVELOPER", "SELECT email FROM customers WHERE id BETWEEN 23 AND 26")
    dev.writ("access", "revoke", request, token="DEVELOPER")
    assert ssn not in Delegation(dev, "answer ticket 9").psql("SELECT ssn FROM customers WHERE id = 20").stdout
    wait_for_lake(dev)

    # The separators of a number do not matter.
    (found,), _ = disclosed(dev, ssn.replace("-", ""))
    assert (found["principal"], found["columns"], found["why"]) == ("user:dana", ["customers.ssn"], ["refund 4711"])
    assert f"pii-readers (temporary, {request})" in found["access"]
    table = dev.writ("audit", "disclosed", "--value", ssn, token="AUDITOR").stdout
    assert "Certain: 1 statement" in table and "user:dana" in table

    report = as_json(dev, "audit", "exposure", "--principal", "dana", "--since", "1d")
    assert {it["tag"]: it["distinct_values"] for it in report["tags"]} == {"pii.email": 7, "pii.national_id": 5}
    assert report["statements"]["total"] == 2
    assert as_json(dev, "audit", "exposure", "--principal", "agent:copilot")["tags"] == []
    assert "writ identities list" in dev.writ("audit", "exposure", "--principal", "dnaa", token="AUDITOR", check=False).stderr


def test_a_search_covers_the_environments_of_its_auditor(dev):
    value, direct = email(dev, 30), urllib.parse.urlsplit(dev.url("DIRECT"))
    dev.writ("environments", "add", "staging", token="ADMIN")
    ports = {name: f"127.0.0.1:{dev.spare_port(number)}" for number, name in enumerate(["LISTEN", "METRICS_LISTEN", "MCP_LISTEN"], 3)}
    options = {**ports, "NAME": "edge-2", "ENVIRONMENT": "staging", "DATA_DIR": str(dev.work / "edge-2"),
               "JOIN_TOKEN": dev.writ("join-token", "edge", "--environment", "staging", token="ADMIN").stdout.strip()}
    config = dev.work / "edge-2.toml"
    config.write_text(re.sub(r"(?ms)^(mysql_listen = [^\n]*|\[mysql_listen\].*)", "", (dev.dir / "edge.toml").read_text()))
    edge = dev.spawn("edge-2", dev.binary, "edge", "--config", config, **{f"WRIT_EDGE_{name}": it for name, it in options.items()})
    dev.writ("databases", "add", "copy", "--environment", "staging", "--owner", "dba", "--host", direct.hostname, "--port", str(direct.port),
             "--dbname", "shop", "--username", direct.username, "--tls", "disable", "--password-file", dev.dir / "secrets/shop_app.password",
             token="ADMIN", check=False)
    wait_until_classified(dev, "copy", "public.customers.email")
    read = "SELECT 1 AS mark_place, email FROM customers WHERE id = 30"

    def places(token):
        found = as_json(dev, "audit", "disclosed", "--value", value, token=token)["certain"]["statements"]
        return {it["environment"] for it in found if "mark_place" in it["sql"]}

    def read_in_staging():
        dev.writ("connect", "staging/copy", "--edge", ports["LISTEN"], "--", "-c", read, token="ADMIN", check=False)
        return "staging" in places("AUDITOR")

    dev.psql("ADMIN", read)
    until("the read in staging", read_in_staging, interval=2)
    assert places("AUDITOR") == {"prod", "staging"}
    digests = "SELECT DISTINCT digests FROM disclosures d JOIN statements s USING (statement_id) WHERE s.statement_text LIKE '%mark_place%'"
    assert len(dev.lake(digests)) == 2, "each environment has its own key"
    dev.writ("identities", "groups", "user:anna", "analysts", "auditors-staging", token="ADMIN")
    until("the new group", lambda: places("ANALYST") == {"staging"}, interval=1, ignore=AssertionError)
    dev.writ("identities", "groups", "user:anna", "analysts", token="ADMIN")
    edge.terminate()
    edge.wait(30)


def test_a_service_and_a_tag_are_indexed_on_request(dev):
    dev.writ("identities", "add", "service:crm", "--group", "developers", "--group", "pii-readers", token="ADMIN")
    token = as_json(dev, "token", "issue", "service:crm", "--for", "edge/prod", token="ADMIN")["token"]
    url = dev.url("ADMIN").replace(dev.password("ADMIN"), token).replace("//ada:", "//crm:")
    sql = "SELECT email, phone FROM customers WHERE id = 31"
    values = dev.direct(sql).split("|")

    def found():
        until("the service's access", lambda: dev.run(["psql", url, "-XAtc", sql], check=False).stdout.split("\n")[0].split("|") == values)
        wait_for_lake(dev)
        return dev.lake("SELECT DISTINCT tag FROM disclosures WHERE actor_user = 'service:crm'")

    assert found() == []
    assert dev.writ("audit", "index", "--add-service", "crm", token="AUDITOR", check=False).returncode != 0
    dev.writ("audit", "index", "--add-service", "crm", "--add-tag", "pii.phone", token="ADMIN")
    until("the new settings", lambda: len(found()) == 2)
    assert all("service:crm" in [it["principal"] for it in disclosed(dev, value)[0]] for value in values)


def test_a_key_rotation_changes_the_digests_and_earlier_disclosures_are_still_found(new_dev):
    dev = new_dev().start()
    sql = "SELECT email AS {} FROM customers WHERE id = 41"
    value = dev.direct(sql.format("email"))

    def read(alias):
        dev.psql("ADMIN", sql.format(alias))
        wait_for_lake(dev)
        return {it["digests"] for it in dev.lake("SELECT digests FROM disclosures WHERE digests IS NOT NULL")}

    assert len(read("first") | read("again")) == 1, "the control"
    dev.writ("cluster", "rotate-keys", token="ADMIN")
    assert len(read("rotated")) == 2
    assert len(disclosed(dev, value)[0]) == 3


def disclose_email(dev, customer):
    """Returns a customer's address, after one certain and one possible disclosure of it."""
    dev.psql("ADMIN", *(f"SELECT {item} FROM customers WHERE id = {customer}" for item in ("email", "reverse(email)")))
    wait_for_lake(dev)
    return email(dev, customer)


def test_only_auditors_search_and_each_search_is_recorded_without_its_value(dev):
    value = disclose_email(dev, 10)
    for who in ("DEVELOPER", "ADMIN", "DBA1", "AGENT"):
        for question in (["disclosed", "--value", value], ["exposure", "--principal", "ada"]):
            refused = dev.writ("audit", *question, token=who, check=False)
            assert refused.returncode != 0 and refused.stdout == "", who
    assert "must not contain" in dev.writ("audit", "disclosed", "--value", value.upper(), "--reason", f"from {value}", token="AUDITOR", check=False).stderr
    assert disclosed(dev, value, "--reason", "incident 77")[0], "control"
    query = "SELECT actor, payload FROM control_events WHERE kind = 'disclosures_searched' AND payload LIKE '%incident 77%'"
    assert until("the record", lambda: dev.lake(query), interval=0.3)[0]["actor"] == "user:audrey"
    assert dev.lake("SELECT 1 FROM control_events WHERE kind = 'command_refused' AND actor = 'user:ada'")
    everything = json.dumps(dev.lake("SELECT statement_text, bind_values, payload, reason FROM records"))
    assert "incident 77" in everything and value not in everything
    assert not [path for path in dev.dir.glob("log/*") if value.encode() in path.read_bytes()]


def test_nothing_is_found_after_an_erasure_and_the_lake_still_verifies(dev):
    value = disclose_email(dev, 10)
    assert all(disclosed(dev, value)), "control"
    digest = dev.lake("SELECT digests FROM disclosures WHERE value_count = 1 AND actor_user = 'user:ada' LIMIT 1")[0]["digests"]
    dev.kill("LAKE", signal.SIGTERM)
    dev.writ("lake", "erase", "--config", dev.dir / "lake.toml", "--reason", "request 5", "--environment", "prod", "--yes")
    assert as_json(dev, "audit", "verify", dev.dir / "lake")["intact"]
    dev.bring_back("lake")
    report = as_json(dev, "audit", "disclosed", "--value", value)
    assert report["certain"]["total"] == report["possible"]["total"] == 0
    assert "were erased" in report["caveats"][0]
    assert dev.lake(f"SELECT 1 FROM records WHERE digests LIKE '%{digest}%'") == []
