"""The limited accounts read only the columns that their sessions need (E9), and the edge keeps their grants current."""

import re
import json
import subprocess
import urllib.parse

import pytest

from approvals.helpers import wait_for_edge
from testkit.dev import SSN, until

from .servers import PASSWORD, account_of, connect, connect_directly_as, direct, harden, harden_as_operator, login_error, mysql_programs, turn_on_accounts, url_of, wait_until_classified
from .wire import Connection

pytestmark = pytest.mark.timeout(300)

DENIED = (1142, 1143)
SCHEMA = [
    "CREATE TABLE people (id int PRIMARY KEY, email varchar(60), ssn varchar(11), card_number varchar(19), visits int, UNIQUE (email), KEY (ssn))",
    "INSERT INTO people VALUES " + ", ".join(f"({n}, 'user{n}@example.com', '113-17-{1030 - n}', '4242 4242 4242 4242', {n})" for n in range(30)),
    "CREATE TABLE counters (id int PRIMARY KEY, n int)",
    "INSERT INTO counters VALUES (1, 1)",
    "CREATE VIEW early_numbers AS SELECT id FROM people WHERE ssn < '113-17-1010'",
    "CREATE VIEW counted AS SELECT id, n FROM counters",
]
PARTIAL_EMAIL = ('@id("domains") @mask("partial(domain)")\n'
                 'forbid (principal in Group::"analysts", action == Action::"Unmasked", resource) when { resource.tag == "pii.email" };\n')


@pytest.fixture(scope="module")
def dev(server):
    with Connection(server.url) as app:
        for statement in SCHEMA:
            app.rows(statement)
    server.create_operator()
    dev = server.dev.start("--database-url", server.url)
    wait_until_classified(dev, "app", "app.people.email", "app.people.ssn", "app.people.card_number")
    assert "app now has GRANT OPTION" in turn_on_accounts(dev)
    return dev


@pytest.fixture
def root(dev, server):
    with Connection(server.root_url + "app") as connection:
        yield connection


@pytest.fixture
def no_grant_option(dev, root):
    root.rows("REVOKE GRANT OPTION ON app.* FROM app")
    yield
    harden_as_operator(dev)


def use_policy(dev, text):
    path = dev.work / "accounts.cedar"
    path.write_text(text or "// nothing beside the default pack\n", encoding="utf-8")
    dev.writ("policy", "apply", path, token="ADMIN")
    wait_for_edge(dev)
    return path


def readable(dev, account, table="people"):
    """Returns the columns that an account can select without the edge."""
    names = [row[0] for row in direct(dev, f"SHOW COLUMNS FROM {table}")]
    with connect_directly_as(dev, account) as session:
        return {name for name in names if not session.query(f"SELECT {name} FROM {table}").error}


def accounts_on(root):
    return {row[0] for row in root.rows("SELECT user FROM mysql.user WHERE user LIKE 'app\\_%'")}


def first_row_of(dev, table, columns):
    """Returns these columns of the row with the id 1 as the developer sees them, or nothing if the query fails."""
    with connect(dev) as dana:
        reply = dana.query(f"SELECT {columns} FROM {table} WHERE id = 1")
    return reply.rows and reply.rows[0]


def test_no_account_can_select_a_card_number_without_the_edge(dev):
    assert readable(dev, "app_writer") == readable(dev, "app_restricted") == {"id", "visits"}
    assert readable(dev, "app_writer", "early_numbers") == set() and readable(dev, "app_writer", "counted") == {"id", "n"}

    dev.writ("identities", "groups", "user:dana", "developers", "pii-readers", token="ADMIN")
    try:
        account = until("the extended account", lambda: (name := account_of(dev, "DEVELOPER")) != "app_writer" and name)
        assert account.startswith("app_writer_") and readable(dev, account) == {"id", "visits", "email", "ssn"}
        with connect(dev) as dana:
            assert dana.rows("SELECT * FROM people WHERE id = 1") == [("1", "user1@example.com", "113-17-1029", "****-****-****-****", "1")]
    finally:
        dev.writ("identities", "groups", "user:dana", "developers", token="ADMIN")
        until("the base account", lambda: account_of(dev, "DEVELOPER") == "app_writer")


def test_ordinary_work_runs_under_column_grants(dev):
    with connect(dev) as dana:
        assert dana.rows("SELECT * FROM people WHERE id = 2")[0][2] == "***-**-****" and dana.value("SELECT count(*) FROM people") == "30"
        for sql in ("UPDATE people SET visits = visits + 1 WHERE id = 2", "SELECT * FROM people WHERE id = 2 FOR UPDATE", "SELECT * FROM counted",
                    "CREATE TEMPORARY TABLE copied AS SELECT id, visits FROM people", "SELECT * FROM copied", "CREATE TEMPORARY TABLE alike LIKE counters",
                    "UPDATE copied SET visits = visits + 1 WHERE id = 1", "DELETE FROM copied WHERE id = 2",
                    "UPDATE copied JOIN counters ON counters.id = copied.id SET visits = n",
                    "INSERT INTO counters VALUES (1, 2) ON DUPLICATE KEY UPDATE n = n + 1"):
            assert not dana.query(sql).error, sql

    descriptions = ["SHOW COLUMNS FROM people", "DESCRIBE early_numbers", "SHOW FIELDS FROM early_numbers FROM app", "SHOW CREATE VIEW early_numbers",
                    "SELECT column_name FROM information_schema.columns WHERE table_name = 'people' ORDER BY 1"]
    with connect(dev, "ANALYST") as anna:
        for sql in descriptions:
            assert [row[:2] for row in anna.rows(sql)] == [row[:2] for row in direct(dev, sql)], sql


def test_a_developers_dump_has_the_views_over_masked_columns(dev, server):
    program = mysql_programs() / "mysqldump" if server.kind == "mysql" else "mariadb-dump"
    tls = ["--ssl-mode=VERIFY_CA"] if server.kind == "mysql" else ["--ssl"]
    edge = urllib.parse.urlsplit(url_of(dev, "DEVELOPER"))
    command = [program, "--no-defaults", "-h127.0.0.1", f"-P{edge.port}", "-udana", *tls, f"--ssl-ca={dev.env['WRIT_CA']}", "--no-tablespaces", "app"]

    dump = subprocess.run(command, env={"MYSQL_PWD": edge.password, "PATH": "/usr/bin"}, text=True, capture_output=True, timeout=120)
    assert dump.returncode == 0 and dump.stderr == "", dump.stderr
    assert "VIEW `early_numbers` AS select" in dump.stdout and "***-**-****" in dump.stdout and "113-17-1029" not in dump.stdout


def test_the_edge_stops_what_column_grants_do_not(dev, root):
    guess = "(SELECT '113-17-1029' AS ssn) guess"
    probes = {f"SELECT id FROM people JOIN {guess} USING (ssn)", f"SELECT id FROM people NATURAL JOIN {guess}", "CHECKSUM TABLE people"}
    changes = {f"UPDATE people JOIN {guess} USING (ssn) SET visits = 0", f"DELETE people FROM people NATURAL JOIN {guess}"}
    duplicate = "INSERT INTO people (id, email) VALUES (99, 'user1@example.com')"
    in_order = "SELECT id FROM people FORCE INDEX (ssn) LIMIT 1"

    with connect_directly_as(dev, "app_writer") as writer:
        assert writer.query(duplicate).error.number == 1062 and writer.value(in_order) == "29", "control"
    with connect(dev) as dana:
        for sql in probes | changes | {duplicate}:
            assert dana.query(sql).error.number == 1227, sql
        assert dana.value(in_order) == "0"

    if "MariaDB" not in root.value("SELECT version()"):
        root.rows("ANALYZE TABLE people UPDATE HISTOGRAM ON card_number")
        histograms = "SELECT histogram FROM information_schema.column_statistics"
        with connect(dev) as dana:
            assert root.rows(histograms) and dana.rows(histograms) == []


def test_the_grants_follow_new_and_renamed_columns(dev):
    with connect(dev) as dana:
        direct(dev, "CREATE TABLE staff (id int PRIMARY KEY, grade varchar(11), ssn varchar(11))",
               "INSERT INTO staff VALUES " + ", ".join(f"({n}, 'junior', '113-17-{1000 + n}')" for n in range(30)))

        def first_row():
            reply = dana.query("SELECT * FROM staff WHERE id = 1")
            assert not (reply.error and reply.error.number in DENIED), "a statement waits for its grants"
            return reply.rows and reply.rows[0]

        until("the new table", lambda: first_row() == ("1", "junior", "***-**-****"))
        direct(dev, "ALTER TABLE staff ADD COLUMN floor int DEFAULT 3")
        until("the new column", lambda: first_row() == ("1", "junior", "***-**-****", "3"))

    direct(dev, "ALTER TABLE staff RENAME COLUMN grade TO seniority, RENAME COLUMN ssn TO grade")
    until("the revocation", lambda: readable(dev, "app_writer", "staff") == {"id", "seniority", "floor"}, interval=0.2)
    with connect(dev) as dana:
        assert not SSN.search(str(dana.rows("SELECT * FROM staff")))
    direct(dev, "DROP TABLE staff")


def test_a_column_that_only_its_name_reveals_keeps_its_mask_when_it_is_renamed(dev):
    direct(dev, "CREATE TABLE crew (id int PRIMARY KEY, salary int, floor int)",
           "INSERT INTO crew VALUES " + ", ".join(f"({n}, {50000 + n}, 3)" for n in range(30)))

    until("the new table", lambda: first_row_of(dev, "crew", "salary, floor") == ("0", "3"), interval=0.2)
    # `level` is the control: once it is readable, the table has been classified again.
    direct(dev, "ALTER TABLE crew RENAME COLUMN salary TO n, RENAME COLUMN floor TO level")
    until("the new names", lambda: first_row_of(dev, "crew", "level") == ("3",), interval=0.2)
    assert first_row_of(dev, "crew", "n") == ("0",)

    direct(dev, "RENAME TABLE crew TO roster")
    until("the new name", lambda: first_row_of(dev, "roster", "id") and readable(dev, "app_writer", "roster") == {"id", "level"}, interval=0.2)
    assert first_row_of(dev, "roster", "n, level") == ("0", "3")

    # Only the values show which of the two new names is the renamed column.
    direct(dev, "ALTER TABLE roster CHANGE n m decimal(10, 0) FIRST, ADD wing int DEFAULT 2")
    until("the added column", lambda: first_row_of(dev, "roster", "wing") == ("2",), interval=0.2)
    assert first_row_of(dev, "roster", "*") == ("0", "1", "3", "2")

    with connect(dev, "ADMIN") as ada:
        swap = "ALTER TABLE roster DROP wing, RENAME COLUMN m TO wing"
        request = re.search(r"apr-[\w-]+", str(ada.query(swap).error)).group()
        dev.writ("approvals", "approve", request, token="DBA1")
        assert ada.query(swap).error is None
    assert first_row_of(dev, "roster", "wing") in (None, [], ("0",)), "the name that was readable"
    until("the moved column", lambda: first_row_of(dev, "roster", "*") == ("0", "1", "3"), interval=0.2)
    direct(dev, "DROP TABLE roster")


def test_a_grant_that_somebody_added_is_revoked_at_the_next_login(dev, root):
    root.rows("GRANT SELECT ON people TO app_writer")
    assert "ssn" in readable(dev, "app_writer"), "control"
    assert account_of(dev, "DEVELOPER") == "app_writer" and readable(dev, "app_writer") == {"id", "visits"}


def test_a_table_is_closed_while_the_edge_cannot_revoke_a_grant(dev, root, no_grant_option):
    root.rows("GRANT SELECT (ssn) ON people TO app_writer")
    root.rows("CREATE TABLE later (id int)")
    with connect(dev) as dana:
        assert "harden app --apply" in dana.query("SELECT id FROM people").error.message
        assert "harden app --check" in until("the table", lambda: (error := dana.query("SELECT * FROM later").error).number in DENIED and error).message
        dana.rows("SELECT * FROM counters")

        check = harden(dev, "--check", check=False)
        assert "has SELECT (`ssn`)" in check.stdout and "lacks DELETE, INSERT, UPDATE, SELECT (`id`)" in check.stdout and "lacks GRANT OPTION" in check.stderr
        harden_as_operator(dev)
        dana.rows("SELECT people.id FROM people, later")


def test_a_session_without_a_fitting_account_is_refused_until_the_set_up(dev, root):
    path = dev.work / "proposed.cedar"
    path.write_text(PARTIAL_EMAIL, encoding="utf-8")
    plan = dev.writ("policy", "plan", path, token="ADMIN", check=False)
    assert "has no role for group analysts" in plan.stdout + plan.stderr

    with connect(dev, "ANALYST") as anna:
        use_policy(dev, PARTIAL_EMAIL)
        assert "another database account" in anna.query("SELECT 1").error.message
    assert "harden app --apply" in str(login_error(url_of(dev, "ANALYST")))

    # A DBA runs the printed SQL. Its passwords stop working once an edge has used them.
    script = harden(dev).stdout
    statements = [line for line in script.splitlines() if not line.startswith("--")]
    for statement in statements:
        root.rows(statement)
    account = account_of(dev, "ANALYST")
    printed = next(it for it in statements if it.startswith(f"CREATE USER `{account}`")).split("'")[-2]
    assert login_error(url_of(dev, "DIRECT").replace(f"app:{PASSWORD}", f"{account}:{printed}")).number == 1045

    with connect(dev, "ANALYST") as anna:
        assert anna.value("SELECT email FROM people WHERE id = 1") == "***@example.com"
    assert readable(dev, account) == {"id", "visits", "email"}
    assert "pii.email for a part" in json.loads(dev.writ("whoami", "--database", "app", "--json", token="ANALYST").stdout)["barrier"]

    use_policy(dev, "")
    until("the unused account to be dropped", lambda: harden_as_operator(dev) and account not in accounts_on(root), interval=0.5)


def test_the_edge_creates_an_account_when_policy_first_needs_it(dev, root):
    root.rows("GRANT CREATE USER ON *.* TO app")
    try:
        before = accounts_on(root)
        use_policy(dev, PARTIAL_EMAIL)
        account = account_of(dev, "ANALYST")
        assert accounts_on(root) - before == {account}

        root.rows(f"DROP USER {account}")
        assert account_of(dev, "ANALYST") == account
    finally:
        root.rows("REVOKE CREATE USER ON *.* FROM app")
        use_policy(dev, "")


def test_a_mask_that_this_engine_does_not_compute_needs_no_other_account(dev):
    use_policy(dev, PARTIAL_EMAIL.replace("partial(domain)", "hash") + '@id("finds") permit (principal, action == Action::"Match", resource);')
    assert account_of(dev, "ANALYST") == "app_restricted"
    use_policy(dev, "")


def test_the_check_names_a_table_whose_columns_are_all_masked(dev):
    direct(dev, "CREATE TABLE subscribers AS SELECT email FROM people")
    wait_until_classified(dev, "app", "app.subscribers.email")
    assert "every column of app.subscribers is masked" in harden(dev, "--check").stderr
    with connect(dev) as dana:
        assert dana.value("DESCRIBE subscribers") == "email"
        assert "harden app --check" in dana.query("SELECT count(*) FROM subscribers").error.message
    direct(dev, "DROP TABLE subscribers")


def test_a_view_that_depends_on_the_account_is_closed(dev):
    direct(dev, "CREATE VIEW mine AS SELECT id FROM counters WHERE user() LIKE 'app@%'")
    assert direct(dev, "SELECT id FROM mine") == [("1",)]
    assert "the view app.mine depends on the current account" in harden(dev, "--check").stderr
    with connect(dev) as dana:
        assert dana.query("SELECT id FROM mine").error.number in DENIED
    direct(dev, "DROP VIEW mine")


def test_a_grant_to_the_anonymous_user_is_found(dev, root):
    # The server prefers the row with the more specific host to the account's own, and SHOW GRANTS does not list it.
    root.rows("INSERT INTO mysql.db (host, db, user, select_priv) VALUES ('127.0.0.1', 'app', '', 'Y')")
    columns = ", ".join(row[0] for row in root.rows("SHOW COLUMNS FROM mysql.db")[1:])
    root.rows(f"INSERT INTO mysql.db SELECT '127.0.0.1', {columns} FROM mysql.db WHERE user = 'app'")
    root.rows("FLUSH PRIVILEGES")
    try:
        assert "ssn" in readable(dev, "app_writer")
        assert "can read the whole database" in harden(dev, "--check", check=False).stdout
    finally:
        root.rows("DELETE FROM mysql.db WHERE host = '127.0.0.1'")
        root.rows("FLUSH PRIVILEGES")
        harden_as_operator(dev)
    assert "can read the whole database" not in harden(dev, "--check").stdout


def test_a_take_over_resets_the_accounts_that_the_edge_created(dev, root):
    root.rows("GRANT CREATE USER ON *.* TO app")
    try:
        use_policy(dev, PARTIAL_EMAIL)
        account = account_of(dev, "ANALYST")
        root.rows(f"ALTER USER {account} IDENTIFIED BY 'of-an-earlier-secret'")
        assert "--take-over" in str(login_error(url_of(dev, "ANALYST")))

        harden(dev, "--apply", "--take-over")
        assert account_of(dev, "ANALYST") == account
    finally:
        root.rows("REVOKE CREATE USER ON *.* FROM app")
        use_policy(dev, "")


@pytest.mark.parametrize("change, expected", [
    ("DROP visits, RENAME COLUMN salary TO visits", "0"),
    ("RENAME COLUMN visits TO visits_old, RENAME COLUMN salary TO visits", "0"),
    ("RENAME COLUMN visits TO salary, RENAME COLUMN salary TO visits", "0"),
    # The control gives the same table as the first change.
    ("DROP salary", "301"),
])
def test_a_column_that_takes_a_granted_name_keeps_its_mask(dev, change, expected):
    table = f"guests_{len(change)}"
    rows = " UNION ALL ".join(f"SELECT {n} AS id, {50000 + n} AS salary, {300 + n} AS visits" for n in range(30))
    direct(dev, f"CREATE TABLE {table} (id int PRIMARY KEY, salary int, visits int) AS {rows}")

    until("the new table", lambda: first_row_of(dev, table, "salary, visits") == ("0", "301"), interval=0.2)
    direct(dev, f"ALTER TABLE {table} {change}, ADD done char(1) DEFAULT 'y'")
    until("the new sample", lambda: first_row_of(dev, table, "done") == ("y",), interval=0.2)

    assert first_row_of(dev, table, "visits") == (expected,)
    until("the grants", lambda: ("visits" in readable(dev, "app_writer", table)) == (expected != "0"), interval=0.2)


def test_a_column_whose_values_changed_stays_readable_when_a_sensitive_one_is_dropped(dev):
    rows = " UNION ALL ".join(f"SELECT {n} AS id, 'user{n}@example.org' AS email, 'open' AS status, 'paid' AS payment" for n in range(30))
    direct(dev, f"CREATE TABLE bills (id int PRIMARY KEY, email varchar(99), status varchar(99), payment varchar(99)) AS {rows}")

    until("the new table", lambda: first_row_of(dev, "bills", "status") == ("open",), interval=0.2)
    direct(dev, "UPDATE bills SET status = 'paid'", "ALTER TABLE bills DROP email, ADD done int DEFAULT 1")
    until("the new sample", lambda: first_row_of(dev, "bills", "done, status") == ("1", "paid"), interval=0.2)
