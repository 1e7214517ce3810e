"""Masked sessions use the accounts of `writ databases harden` (E9), and deployments use the main login."""

import json
import subprocess

import pytest

from testkit.dev import SSN, until

from .servers import account_of, approve, connect, connect_directly_as, direct, harden, harden_as_operator, login_error, turn_on_accounts, url_of, wait_until_classified
from .test_clients import PROGRAMS, python_drivers
from .wire import Connection


@pytest.fixture(scope="module")
def dev(server):
    with Connection(server.url) as app:
        app.rows("CREATE TABLE people (id int PRIMARY KEY, ssn varchar(11), nickname varchar(40), visits int)")
        app.rows("INSERT INTO people VALUES " + ", ".join(f"({n}, '113-17-{1000 + n}', 'plum-{n}', {n})" for n in range(26)))
    server.create_operator()
    dev = server.dev.start("--database-url", server.url)
    wait_until_classified(dev, "app", "app.people.ssn")
    dev.writ("databases", "classify", "app", "app.people.nickname", "--set", "pii.name", "--reason", "test", token="ADMIN")
    assert account_of(dev, "DEVELOPER") == "app", "control: a database has no limited accounts at first"
    assert "uses no roles" in harden(dev, "--check", check=False).stderr
    assert "--admin-username" in harden(dev, "--apply", check=False).stderr
    turn_on_accounts(dev)
    return dev


def test_each_session_gets_the_account_that_its_principal_needs(dev):
    assert [account_of(dev, it) for it in ("DEVELOPER", "AGENT", "ANALYST", "ADMIN")] == ["app_writer", "app_writer", "app_restricted", "app"]
    assert "the right privileges" in harden(dev, "--check").stdout
    with connect_directly_as(dev, "app_writer") as writer:
        assert writer.value("SELECT count(visits) FROM people") == "26" and writer.query("SELECT ssn FROM people").error.number == 1143
    assert "app_writer" in dev.writ("whoami", "--database", "app", token="DEVELOPER").stdout
    assert "only a member of admins" in dev.writ("databases", "harden", "app", "--check", token="DEVELOPER", check=False).stderr


def test_the_server_refuses_ddl_and_files_to_the_writer(dev):
    with connect_directly_as(dev, "app_writer") as writer:
        assert writer.query("UPDATE people SET visits = 100 WHERE id = 1").ok().changed_rows == 1
        for sql in ("DROP TABLE people", "CREATE TABLE t (n int)", "TRUNCATE people", "SELECT 1 INTO OUTFILE 'x'", "SET GLOBAL max_connections = 9",
                    "SELECT * FROM mysql.user", "CREATE TRIGGER t BEFORE INSERT ON people FOR EACH ROW SET @a = 1"):
            assert writer.query(sql).error.number in (1044, 1045, 1142, 1227), sql


def test_an_account_with_too_many_privileges_is_not_used(dev, server):
    with Connection(server.root_url) as root:
        root.rows("GRANT FILE ON *.* TO app_writer")
    assert "has FILE on *.*" in str(login_error(url_of(dev, "DEVELOPER")))
    assert "FILE" in harden(dev, "--check", check=False).stdout
    assert "app_writer, *.*: has FILE" in dev.writ("doctor", token="ADMIN", check=False).stdout
    harden_as_operator(dev)
    assert login_error(url_of(dev, "DEVELOPER")) is None


def test_an_account_has_no_privilege_that_the_main_login_lacks(dev, server):
    update = "UPDATE people SET visits = 300 WHERE id = 3"
    with Connection(server.root_url) as root:
        root.rows("REVOKE UPDATE ON app.* FROM app")
        root.rows("GRANT UPDATE (nickname) ON app.people TO app")
    try:
        assert "has UPDATE, which it should not have" in harden(dev, "--check", check=False).stdout
        with connect_directly_as(dev, "app_writer") as writer:
            assert not writer.query(update).error, "control"

        assert "the right privileges" in harden_as_operator(dev).stdout
        with connect_directly_as(dev, "app_writer") as writer:
            assert writer.query(update).error.number == 1143
            assert not writer.query("UPDATE people SET nickname = 'plum-3' WHERE id = 3").error
    finally:
        with Connection(server.root_url) as root:
            root.rows("GRANT UPDATE ON app.* TO app")
            root.rows("REVOKE UPDATE (nickname) ON app.people FROM app")
        harden_as_operator(dev)


def test_a_reader_gets_null_for_a_redacted_number_and_a_developer_a_constant(dev):
    def visits(who):
        with connect(dev, who) as session:
            return session.value("SELECT visits FROM people WHERE id = 5")

    dev.writ("databases", "classify", "app", "app.people.visits", "--set", "pii.financial", "--ahead", token="ADMIN")
    try:
        until("the mask", lambda: visits("DEVELOPER") == "0")
        assert visits("ANALYST") is None
    finally:
        dev.writ("databases", "classify", "app", "app.people.visits", "--reset", token="ADMIN")
        until("the real value", lambda: visits("DEVELOPER") == "5")


def test_an_account_with_another_password_is_reset_only_on_request(dev, server):
    with Connection(server.root_url) as root:
        root.rows("ALTER USER app_writer IDENTIFIED BY 'of-another-application'")
    assert "harden app --apply" in str(login_error(url_of(dev, "DEVELOPER")))
    assert "--take-over" in harden_as_operator(dev, check=False).stderr
    assert login_error(url_of(dev, "DEVELOPER")) is not None
    harden_as_operator(dev, "--take-over")
    assert account_of(dev, "DEVELOPER") == "app_writer"


def test_approved_ddl_runs_as_the_main_login_and_commits_as_it_would_directly(dev):
    sql = "CREATE TABLE child (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES missing (id))"
    with connect(dev) as dana:
        dana.rows("SET autocommit = 0, foreign_key_checks = 0")
        approve(dev, dana.query(sql))
        dana.rows("LOCK TABLES people READ")
        assert "UNLOCK TABLES" in dana.query(sql).error.message
        dana.rows("UNLOCK TABLES")
        dana.rows("UPDATE people SET visits = 200 WHERE id = 2")
        assert dana.query(sql).ok().end[3] & 3 == 0, "no transaction is open, and autocommit is still off"
        assert direct(dev, "SELECT visits FROM people WHERE id = 2") == [("200",)]
        assert dana.rows("SELECT * FROM child") == [] and dana.value("SELECT CURRENT_USER()").startswith("app_writer")

    def recorded_role(text):
        records = f"SELECT database_role FROM statements WHERE statement_text LIKE '{text}%' ORDER BY time DESC LIMIT 1"
        return until("the record", lambda: dev.lake(records))[0]["database_role"]

    assert recorded_role("SELECT * FROM child").startswith("app_writer")
    assert recorded_role("CREATE TABLE child") == "app"


def test_a_session_on_the_main_login_ends_when_its_principal_gets_masks(dev):
    dev.writ("identities", "groups", "user:dana", "developers", "pii-readers", token="ADMIN")
    until("the main login", lambda: account_of(dev, "DEVELOPER") == "app")
    with connect(dev) as dana:
        dev.writ("identities", "groups", "user:dana", "developers", token="ADMIN")
        assert "too many privileges" in until("the end", lambda: dana.query("SELECT 1").error).message


def test_a_trigger_is_in_a_masked_dump(dev, server):
    with Connection(server.root_url + "app") as root:
        root.rows("CREATE TABLE counters (id int PRIMARY KEY, n int)")
        root.rows("CREATE TRIGGER doubles BEFORE INSERT ON counters FOR EACH ROW SET NEW.n = NEW.n * 2")
    with connect(dev) as dana:
        until("the trigger", lambda: not dana.query("INSERT INTO counters VALUES (1, 4)").error)
        dana.rows("LOCK TABLES counters READ")
        assert dana.value("SHOW TRIGGERS LIKE 'counters'") == dana.value("SHOW CREATE TRIGGER doubles") == "doubles"
        dana.rows("UNLOCK TABLES")
        assert dana.value("SELECT n FROM counters") == "8"


def test_a_trigger_that_reads_a_masked_column_cannot_signal_its_value(dev, server):
    # 1048 is the number of a message that quotes no value when the server raises it.
    signal = "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = note, MYSQL_ERRNO = 1048"
    with Connection(server.root_url + "app") as root:
        for name, note in ("reading", "(SELECT concat('x', min(ssn)) FROM people)"), ("plain", "'out of stock'"):
            root.rows(f"CREATE TABLE {name}_rows (id int PRIMARY KEY)")
            root.rows(f"CREATE TRIGGER signals_{name} BEFORE INSERT ON {name}_rows FOR EACH ROW "
                      f"BEGIN DECLARE note varchar(40); SET note = {note}; {signal}; END")
        assert "113-17-1000" in str(root.query("INSERT INTO reading_rows VALUES (1)").error), "control"

    with connect(dev) as dana:
        until("the harmless message", lambda: "out of stock" in str(dana.query("INSERT INTO plain_rows VALUES (1)").error))
        assert "the trigger app.signals_reading could leave a masked value" in str(dana.query("INSERT INTO reading_rows VALUES (1)").error)

    path = dev.work / "signals.cedar"
    path.write_text('@id("signals") permit (principal, action == Action::"Call", resource) when { resource.name like "signals_*" };', encoding="utf-8")
    dev.writ("policy", "apply", path, token="ADMIN")

    with connect(dev) as dana:
        until("the rule", lambda: "could leave a masked value" not in str(dana.query("INSERT INTO reading_rows VALUES (1)").error))
        error = str(dana.query("INSERT INTO reading_rows VALUES (1)").error)
        assert "the message is hidden" in error and "113-17" not in error, error
        assert "113-17" not in str(dana.rows("SHOW WARNINGS"))


# ---- deployments ---------------------------------------------------------------------------------------------------

def pending_request(dev, text):
    def matching():
        return [it["id"] for it in json.loads(dev.writ("approvals", "list", "--json", token="ADMIN").stdout) if text in json.dumps(it)]
    return until(f"a request with {text}", matching, interval=0.2)[0]


def start_deployment(dev, reason, *arguments):
    command = [dev.binary, "migrate", "app", "--reason", reason, *map(str, arguments)]
    process = subprocess.Popen(command, env={**dev.env, "WRIT_TOKEN": dev.env["WRIT_TOKEN_DEVELOPER"]}, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    dev.writ("approvals", "approve", pending_request(dev, reason), token="ADMIN")
    return process


def client_running(*statements):
    return ["--", "mariadb", "--no-defaults", "--skip-ssl", "-e", "; ".join(statements)]


def test_django_migrates_under_one_approval(dev):
    process = start_deployment(dev, "first-release", "--", "env", "MYSQL_USER=writ", "WRIT_CA=", python_drivers(), PROGRAMS / "orm_django.py")
    output = process.communicate(timeout=300)[0]
    assert process.returncode == 0 and "19 9 user3" in output and "table app.auth_user: added" in output, output


def test_a_deployment_waits_before_it_drops_data_and_its_copies_are_masked(dev):
    direct(dev, "CREATE TABLE old (id int, unused int, kept int)", "INSERT INTO old VALUES (1, NULL, 5)", "CREATE TABLE named AS SELECT 1 AS n")
    statements = ["CREATE TABLE cards AS SELECT id, nickname AS label FROM people", "ALTER TABLE old DROP unused", "DROP TABLE named", "ALTER TABLE old DROP COLUMN kept"]
    process = start_deployment(dev, "second-release", "--may-drop", "named", *client_running(*statements))
    dev.writ("approvals", "deny", pending_request(dev, "DROP COLUMN kept"), "--reason", "still needed", token="ADMIN")
    output = process.communicate(timeout=200)[0]
    assert process.returncode == 1 and "still needed" in output, output
    assert "column app.old.unused: dropped" in output and "table app.named: dropped" in output and "a copy of app.people.nickname" in output, output
    assert direct(dev, "SELECT * FROM old") == [("1", "5")]
    with connect(dev) as dana:
        until("the copy's mask", lambda: "plum" not in str(dana.rows("SELECT * FROM cards")))
        assert not SSN.search(str(dana.rows("SELECT * FROM people")))
    process = start_deployment(dev, "third-release", *client_running("TRUNCATE old"))
    dev.writ("approvals", "approve", pending_request(dev, "TRUNCATE old"), token="ADMIN")
    output = process.communicate(timeout=200)[0]
    assert process.returncode == 0 and direct(dev, "SELECT * FROM old") == [], output
