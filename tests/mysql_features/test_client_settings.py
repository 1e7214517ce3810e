"""What clients and tools send by default gets the server's own answers: several statements, modes, character sets and SHOW."""

import json
import urllib.parse

import pytest

from mysql.servers import connect, direct, mysql_programs, url_of
from mysql.wire import MULTI_STATEMENTS, QUERY, Connection, read_strings
from testkit import tools
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)

SET_OPTION = 0x1B
MASK = "***-**-****"
SCHEMA = [
    "CREATE TABLE members (id int PRIMARY KEY, tier int NOT NULL, ssn varchar(11) NOT NULL, KEY (tier, ssn))",
    "INSERT INTO members VALUES " + ", ".join(f"({number}, 1, '{600 - number}-45-{6000 + number}')" for number in range(1, 21)),
    "CREATE TABLE counters (id int PRIMARY KEY, n int)",
    "CREATE TABLE parcels (id int PRIMARY KEY, shape json, title varchar(80))",
    "INSERT INTO parcels VALUES " + ", ".join(f"""({number}, '{{"size": {number}}}', 'parcel {number}')""" for number in range(1, 1000)),
    # No sample has this row, so the column stays unmasked.
    "UPDATE parcels SET title = 'Ask jane.roe@example.org first' WHERE id = 500",
    "CREATE TRIGGER touch BEFORE UPDATE ON parcels FOR EACH ROW SET NEW.id = OLD.id",
    "CREATE PROCEDURE count_members() SELECT count(*) FROM members",
    "CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY DISABLE DO DELETE FROM counters",
]
MIGRATION = """
CREATE TABLE steps (id int PRIMARY KEY, `end` int, note varchar(20) DEFAULT 'a;b');  -- a comment; with a semicolon
CREATE PROCEDURE step(n int)
BEGIN
  DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
  up: WHILE n > 0 DO
    IF CASE WHEN IF(n > 1, 1, 0) THEN 1 END THEN INSERT INTO steps (id) VALUES (n); ELSEIF n = 1 THEN LEAVE up; END IF;
    SET n = n - 1;
  END WHILE up;
END;
CREATE TRIGGER steps_end BEFORE INSERT ON steps FOR EACH ROW IF NEW.id > 0 THEN SET NEW.end = 1; END IF;
INSERT INTO counters VALUES (99, 1);
"""


@pytest.fixture(scope="module")
def dev(server):
    return server.serve_with_accounts(SCHEMA, "app.members.ssn")


def replies(session, sql):
    """Returns the rows or the error number of each statement in a query."""
    session.send(QUERY, sql)
    results = []
    while True:
        reply = session.reply()
        if reply.error:
            return [*results, reply.error.number]
        results.append(reply.rows)
        # Both kinds of last packet have their status here, as long as the counts are small.
        if not reply.end[3] & 8:
            return results


@pytest.mark.parametrize("sql", [
    "SELECT 1; SELECT ';', 2 AS `;` /* ; */; DO 3 ;; ",
    "BEGIN; INSERT INTO counters VALUES (1, 1); SELECT n FROM counters WHERE id = 1; ROLLBACK; SELECT count(*) FROM counters WHERE id = 1",
    "SELECT 1; SELECT nothing; SELECT 3",
    """SELECT "a;b"; SET sql_mode = 'ANSI'; SELECT "id" AS "x\\" FROM "members" WHERE "id" = 1; SET sql_mode = ''; SELECT "id" """,
    "SET NAMES latin1; SELECT 'a'; SET NAMES binary; SELECT id FROM members WHERE id = 2; SET NAMES ascii; SELECT 3",
])
def test_several_statements_get_the_servers_replies(dev, sql):
    with connect(dev, capabilities=MULTI_STATEMENTS) as edge, connect(dev, "DIRECT", capabilities=MULTI_STATEMENTS) as server:
        assert replies(edge, sql) == replies(server, sql)
        assert edge.value("SELECT 7") == "7"


def test_each_statement_is_decided_and_recorded_by_itself(dev):
    with connect(dev, capabilities=MULTI_STATEMENTS) as session:
        read = "SELECT ssn AS {} FROM members WHERE id = 1"
        assert replies(session, f"{read.format('one_of_two')}; {read.format('two_of_two')}") == [[(MASK,)]] * 2

        # A retry would insert the row again, so the held statement makes no request.
        assert replies(session, "INSERT INTO counters VALUES (5, 1); DROP TABLE counters; INSERT INTO counters VALUES (6, 1)") == [[], 1227]
        assert not dev.pending() and direct(dev, "SELECT id FROM counters WHERE id IN (5, 6)") == [("5",)]

    query = "SELECT statement_text FROM statements WHERE statement_text LIKE '%AS ____of_two%' AND decision = 'mask'"
    until("both records", lambda: len(dev.lake(query)) == 2, interval=0.3)


def test_a_second_statement_runs_only_if_the_client_has_asked_for_that(dev):
    with connect(dev) as session:
        injected = "SELECT 1; INSERT INTO counters VALUES (7, 1)"
        assert replies(session, injected) == [1235]

        for option, expected in (b"\0\0", [[("1",)], []]), (b"\1\0", [1235]):
            session.send(SET_OPTION, option)
            assert session.read()[0] == 0xFE and replies(session, injected) == expected


def test_a_deployment_runs_a_whole_file_with_bodies(dev):
    program = ("import os, pymysql; from pymysql.constants import CLIENT; "
               "cursor = pymysql.connect(host='127.0.0.1', port=int(os.environ['MYSQL_TCP_PORT']), password=os.environ['MYSQL_PWD'], "
               "autocommit=True, client_flag=CLIENT.MULTI_STATEMENTS).cursor(); cursor.execute(os.environ['FILE'])\n"
               "while cursor.nextset(): pass")
    command = dev.binary, "migrate", "app", "--reason", "whole-file", "--", tools.venv("pymysql", "pymysql"), "-c", program
    process = dev.spawn("whole-file", *command, WRIT_TOKEN=dev.env["WRIT_TOKEN_DEVELOPER"], FILE=MIGRATION)
    [request] = until("the request", dev.pending, interval=0.2)
    dev.writ("approvals", "approve", request["id"], token="ADMIN")

    assert process.wait(120) == 0, (dev.work / "whole-file.log").read_text()
    assert direct(dev, "CALL step(3)", "SELECT count(*), sum(`end`), (SELECT n FROM counters WHERE id = 99) FROM steps") == [("2", "2", "1")]


def test_ansi_quotes_name_a_masked_column_only_while_the_mode_is_on(dev):
    read = 'SELECT "ssn" FROM members WHERE id = 1'
    with connect(dev) as session:
        prepared = session.prepare(read)
        session.rows("SET sql_mode = 'ANSI,TRADITIONAL'")
        assert session.value(read) == MASK

        # After DDL, the server would read the prepared text again, in the new mode.
        assert session.execute(prepared).error.number == 1615
        session.rows("SET sql_mode = DEFAULT")
        assert session.value(read) == "ssn" and not session.execute(prepared).error


def test_a_server_whose_default_mode_is_ansi_is_served(dev, server):
    with Connection(server.root_url) as root:
        root.rows("SET GLOBAL sql_mode = 'ANSI'")
        try:
            with connect(dev) as session:
                assert session.value('SELECT "ssn" FROM "members" WHERE "id" = 1') == MASK
        finally:
            root.rows("SET GLOBAL sql_mode = DEFAULT")


def test_a_driver_with_only_the_native_password_method_uses_the_local_port(dev):
    port = dev.spare_port(3)
    dev.spawn("listen", dev.binary, "connect", "app", "--listen", port, "--json", WRIT_TOKEN=dev.env["WRIT_TOKEN_DEVELOPER"], XDG_CONFIG_HOME=str(dev.work))
    settings, _ = until("the settings", lambda: json.JSONDecoder().raw_decode((dev.work / "listen.log").read_text()), ignore=ValueError)

    program = """
        const options = {host: "127.0.0.1", port: process.argv[1], user: "dana", password: process.argv[2], multipleStatements: true};
        const connection = require("mysql").createConnection(options);
        connection.query("SELECT 1; SELECT ssn FROM members WHERE id = 1", (error, results) => {
            console.log(error?.code ?? results[1][0].ssn);
            connection.destroy();
        });"""
    modules = f"{tools.npm('mysql-old', 'mysql')}/node_modules"
    read = lambda password: dev.run(["node", "-e", program, str(port), password], NODE_PATH=modules).stdout.strip()
    assert (read(settings["password"]), read("wrong")) == (MASK, "ER_ACCESS_DENIED_ERROR")


@pytest.mark.parametrize("who", ["DEVELOPER", "ANALYST"])
def test_tools_get_answers_about_the_server_and_their_session(dev, server, who):
    with connect(dev, who) as session:
        counters = dict(session.rows("SHOW GLOBAL STATUS"))
        assert {"Uptime", "Threads_connected", "Open_tables"} <= counters.keys()
        assert not [name for name in counters if name.startswith(("Handler_", "Innodb_", "Com_", "Bytes_"))]

        assert [name for name, _ in session.rows("SHOW STATUS WHERE Variable_name IN ('Uptime', 'Handler_write') OR Variable_name LIKE 'Inno%'")] == ["Uptime"]
        for condition in "Value > 0", "Variable_name = '') OR (Variable_name LIKE '%'":
            assert session.query(f"SHOW STATUS WHERE {condition}").error, condition

        assert [row[1] for row in session.rows("SHOW EVENTS")] == ["nightly"]
        assert "count(*)" in session.rows("SHOW CREATE PROCEDURE count_members")[0][2]

        grants = str(session.rows("SHOW GRANTS FOR CURRENT_USER()"))
        assert "GRANT USAGE" in grants and "IDENTIFIED" not in grants
        assert session.query("SHOW GRANTS FOR root").error and session.binary("SHOW GRANTS").error

    assert ("IDENTIFIED" in str(direct(dev, "SHOW GRANTS"))) == (server.kind == "mariadb"), "control"


def test_a_dump_has_routines_and_events(dev, server):
    address = urllib.parse.urlsplit(url_of(dev, "DEVELOPER"))
    program = ["mariadb-dump", "--ssl"] if server.kind == "mariadb" else [mysql_programs() / "mysqldump", "--set-gtid-purged=OFF"]
    options = "--host=127.0.0.1", f"--port={address.port}", f"--user={address.username}", "--no-tablespaces", "--routines", "--events", "app"
    dump = dev.run([*program, *options], MYSQL_PWD=urllib.parse.unquote(address.password)).stdout
    assert all(text in dump for text in ("`count_members`", "`nightly`", MASK)) and "-45-" not in dump


def test_a_result_names_its_original_table(dev):
    def origins(who, protocol):
        with connect(dev, who) as session:
            columns = getattr(session, protocol)("SELECT m.id, m.tier, m.ssn FROM members m").ok().columns
            return [tuple(zip(range(6), read_strings(column))) for column in columns]

    def names(who):
        with connect(dev, who) as session:
            columns = session.query("SELECT ID, m.Tier, `SSN`, Id AS n FROM members m ORDER BY id").ok().columns
            return [list(zip(range(5), read_strings(column)))[-1] for column in columns]

    assert names("DEVELOPER") == names("DIRECT")

    for protocol in "query", "binary":
        assert origins("DEVELOPER", protocol) == origins("DIRECT", protocol)


def test_a_limited_update_runs_if_the_primary_key_orders_it(dev):
    update = "UPDATE members SET tier = 2 WHERE tier = 1 {} LIMIT 3"
    with connect(dev) as session:
        for order in "", "ORDER BY tier", "ORDER BY id * 0":
            assert session.query(update.format(order)).error.number == 1227, order
        assert session.query(update.format("ORDER BY members.id DESC")).ok().changed_rows == 3
    assert direct(dev, "SELECT min(id) FROM members WHERE tier = 2") == [("18",)]


def test_a_drivers_time_limit_applies_to_a_masked_query(dev, server):
    limited = "SET STATEMENT max_statement_time={} FOR SELECT ssn, sleep({}) FROM members WHERE id = 1"
    with connect(dev) as session:
        session.rows("SET default_storage_engine = InnoDB, lc_messages = 'en_US'")
        if server.kind == "mysql":
            assert session.query(limited.format(9, 0)).error
            return

        assert session.rows(limited.format(9, 0)) == [(MASK, "0")]
        assert session.query(limited.format(0.1, 60)).error.number == 1969
        assert session.query("SET STATEMENT sql_mode='ANSI' FOR SELECT 1").error.number == 1227


def test_a_driver_recognizes_json_and_screening_still_applies(dev):
    program = """
        const [port, user, password] = process.argv.slice(1);
        require("mysql2/promise").createConnection({host: "127.0.0.1", port, user, password, ssl: {rejectUnauthorized: false}}).then(async connection => {
            const [[{shape, title}]] = await connection.query("SELECT shape, title FROM parcels WHERE id = 500");
            const [[{Trigger}]] = await connection.query("SHOW TRIGGERS LIKE 'parcels'");
            const [[{document}]] = await connection.query("SELECT * FROM writ.session_login()");
            console.log(JSON.stringify([shape.size, title, Trigger, document.includes("app_writer")]));
            connection.destroy();
        });"""
    address = urllib.parse.urlsplit(url_of(dev, "DEVELOPER"))
    arguments = str(address.port), address.username, urllib.parse.unquote(address.password)
    output = dev.run(["node", "-e", program, *arguments], NODE_PATH=f"{tools.npm('mysql', 'mysql2')}/node_modules").stdout
    size, title, *others = json.loads(output)
    assert size == 500 and others == ["touch", True]
    assert title.startswith("Ask") and "jane.roe" not in title, title


def test_nobody_is_asked_to_approve_ddl_that_would_lose_its_variable(dev):
    with connect(dev) as session:
        session.rows("SET @n = 3")
        assert "variables" in str(session.query("CREATE TABLE kept AS SELECT @n AS n").error)
    assert not dev.pending()


def test_nobody_is_asked_to_approve_an_event_whose_schedule_has_a_variable(dev):
    with connect(dev) as session:
        session.rows("SET @days = 1")
        error = str(session.query("CREATE EVENT daily ON SCHEDULE EVERY @days DAY DO DO 1").error)
        assert "variable" in error and "apr-" not in error, error
