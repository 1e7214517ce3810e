"""Functions, tables and search paths that change between the decision on a statement and its execution."""

import psycopg2

from testkit.dev import SSN

READS_SSN = "SELECT ssn::text FROM customers WHERE id = i LIMIT 1"


def function(name, body, replace=""):
    quoted = body.replace("'", "''")
    return f"CREATE {replace} FUNCTION {name}(i int) RETURNS text LANGUAGE sql VOLATILE AS '{quoted}'"


def refusal(cursor, text):
    try:
        cursor.execute(text)
    except psycopg2.Error as error:
        return str(error)
    return ""


def denied(dev, held):
    dev.writ("approvals", "deny", held.id, "--reason", "it reads ids", token="DBA1")
    _, err = held.end()
    assert "it reads ids" in err, err


def test_creating_or_replacing_a_function_requires_approval(dev):
    def approved(statement):
        held = dev.hold(statement)
        assert "pack.hold-code" in held.request["rules"]
        dev.writ("approvals", "approve", held.id, token="DBA1")
        assert held.end()[0] == "CREATE FUNCTION"

    approved(function("smoke_title", "SELECT title FROM products WHERE id = i"))
    title = dev.psql("DIRECT", "SELECT title FROM products WHERE id = 1")
    replacing = function("smoke_title", READS_SSN, "OR REPLACE")
    denied(dev, dev.hold(replacing))
    agent = dev.psql("AGENT", replacing, check=False)
    assert agent.returncode != 0, agent.stderr
    assert "needs an approval" in dev.psql("DEVELOPER", "BEGIN", function("smoke_new", READS_SSN), check=False).stderr
    assert dev.psql("DEVELOPER", "SELECT smoke_title(1)") == title
    approved(function("smoke_title", "SELECT upper(title) FROM products WHERE id = i", "OR REPLACE"))
    assert dev.psql("DEVELOPER", "SELECT smoke_title(1)") == title.upper()
    dev.psql("DIRECT", "DROP FUNCTION smoke_title(int)")


def test_changing_search_path_cannot_unmask_an_open_cursor(dev):
    dev.psql("DIRECT", "CREATE SCHEMA smoke_path", "CREATE TABLE smoke_path.products AS SELECT id, ssn::text AS title FROM customers",
             function("smoke_title", "SELECT title FROM products WHERE id = i"))
    try:
        # What is made past the gateway is known within a second, or once somebody asks for what is not known yet.
        dev.psql("DEVELOPER", "SELECT id FROM smoke_path.products LIMIT 1", "SELECT smoke_title(1)")
        for hold in ("", "WITH HOLD"):
            connection, cursor = dev.connect()
            cursor.execute("BEGIN")
            cursor.execute(f"DECLARE c CURSOR {hold} FOR SELECT smoke_title(i) FROM generate_series(1, 3) AS i")
            cursor.execute("FETCH 1 FROM c")
            assert not SSN.search(cursor.fetchone()[0])
            cursor.execute("SET LOCAL search_path = smoke_path, public")
            said = refusal(cursor, "COMMIT" if hold else "FETCH ALL FROM c")
            assert "the cursor c calls functions" in said, (hold, said)
            cursor.execute("ROLLBACK")
            connection.close()
        text = ("BEGIN; DECLARE c CURSOR FOR SELECT smoke_title(i) FROM generate_series(1, 3) AS i; "
                "SET LOCAL search_path = smoke_path, public; FETCH ALL c")
        done = dev.psql("DEVELOPER", text, check=False)
        assert done.returncode != 0 and not SSN.search(done.stdout), done
        # The control: past the gateway it reads the other table.
        assert SSN.search(dev.psql("DIRECT", text))
    finally:
        dev.psql("DIRECT", "DROP FUNCTION smoke_title(int)", "DROP SCHEMA smoke_path CASCADE")


def test_a_just_created_function_that_reads_masked_columns_is_refused(dev):
    direct, developer = psycopg2.connect(dev.url("DIRECT")), dev.connect()[0]
    direct.autocommit = True
    try:
        for n in range(4):
            direct.cursor().execute(f"CREATE FUNCTION smoke_spy{n}(i int) RETURNS text LANGUAGE sql AS '{READS_SSN}'")
            said = refusal(developer.cursor(), f"SELECT smoke_spy{n}(1)")
            assert f"smoke_spy{n} reads masked columns" in said, said
    finally:
        developer.close()
        for n in range(4):
            direct.cursor().execute(f"DROP FUNCTION IF EXISTS smoke_spy{n}")
        direct.close()


def test_a_table_just_created_by_another_session_is_masked(dev, creates_tables):
    direct, agent = psycopg2.connect(dev.url("DIRECT")), psycopg2.connect(dev.url("AGENT"))
    direct.autocommit, cursor = True, agent.cursor()
    try:
        cursor.execute("CREATE TABLE smoke_own (a text)")
        cursor.execute("INSERT INTO smoke_own VALUES ('mine')")
        direct.cursor().execute("CREATE TABLE smoke_export AS SELECT full_name, ssn, birth_date FROM customers")
        cursor.execute("SELECT * FROM smoke_export LIMIT 1")
        name, ssn, born = cursor.fetchone()
        assert not SSN.search(str(ssn)) and str(born) == "1900-01-01", (name, ssn, born)
        # The control: what the transaction made itself.
        cursor.execute("SELECT a FROM smoke_own")
        assert cursor.fetchone() == ("mine",)
    finally:
        agent.close()
        direct.cursor().execute("DROP TABLE smoke_export")
        direct.close()
