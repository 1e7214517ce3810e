"""The writer role: PostgreSQL enforces the masks of sessions that write, and approved work uses the main login."""

import concurrent.futures
import json
import re

import psycopg
import psycopg2
import pytest

from approvals.helpers import approve, approved_script, run_script, wait_for_edge
from drivers.helpers import PROGRAMS
from testkit import tools
from testkit.dev import ON_MAIN_LOGIN, SSN, role_password, until

pytestmark = pytest.mark.timeout(180)

WHO = "SELECT current_user"
PRIVATE = "SELECT full_name, email, phone, ssn, birth_date, card_number FROM customers WHERE id = {}"


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


def error(dev, *commands, who="DEVELOPER"):
    done = dev.psql(who, *commands, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr


def harden(dev, *args, **variables):
    return dev.writ("databases", "harden", "shop", *args, token="ADMIN", check=False, env=variables)


def can_read(dev, table, column):
    return dev.direct(f"SELECT has_column_privilege('shop_writer', '{table}', '{column}', 'SELECT')") == "t"


def approved(dev, work):
    """Runs `work`, and approves the request that it makes."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        running = pool.submit(work)
        approve(dev, until("a request", lambda: running.done() and running.result() or dev.pending())[0]["id"])
        return running.result(60)


def test_each_principal_gets_the_login_with_the_fewest_rights(dev):
    roles = {who: dev.psql(who, WHO) for who in ("ANALYST", "DEVELOPER", "DBA1", "AGENT", "ADMIN")}
    assert roles == {"ANALYST": "shop_restricted", "DEVELOPER": "shop_writer", "DBA1": "shop_writer", "AGENT": "shop_writer",
                     "ADMIN": "shop_app"}
    me = json.loads(dev.writ("whoami", "--database", "shop", "--json", token="DEVELOPER").stdout)
    assert me["database_role"] == "shop_writer" and "PostgreSQL" in me["barrier"], me
    assert "only the edge" in dev.writ("whoami", "--database", "shop", token="ADMIN").stdout
    assert harden(dev, "--check").returncode == 0


@pytest.mark.parametrize("binary", [False, True])
def test_saving_a_whole_row_keeps_the_masked_values(dev, binary):
    before = dev.direct(PRIVATE.format(7))
    value = "%b" if binary else "%t"
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True, prepare_threshold=0) as connection:
        cursor = connection.execute("SELECT * FROM customers WHERE id = 7")
        row = dict(zip([column.name for column in cursor.description], cursor.fetchone()))
        save = f"UPDATE customers SET {', '.join(f'{name} = {value}' for name in row)} WHERE id = 7"
        assert connection.execute(save, list({**row, "loyalty_tier": f"saved {binary}"}.values())).rowcount == 1
        assert dev.direct(PRIVATE.format(7), "SELECT loyalty_tier FROM customers WHERE id = 7") == f"{before}\nsaved {binary}"
        # The same prepared statement, now with a real value.
        phone = f"+1-555-010-000{int(binary)}"
        connection.execute(save, list({**row, "phone": phone}.values()))
    expected = before.split("|")
    expected[2] = phone
    assert dev.direct(PRIVATE.format(7)).split("|") == expected


@pytest.fixture(scope="module")
def python_with_orms():
    return tools.venv("orms", "django", "sqlalchemy", "psycopg[binary]")


@pytest.mark.parametrize("orm", ["django", "sqlalchemy"])
def test_an_orm_saves_rows_without_changing_their_masked_values(dev, python_with_orms, orm):
    others = "SELECT to_jsonb(c) - 'loyalty_tier' FROM customers c WHERE id <= 10 ORDER BY id"
    before = dev.direct(others)
    out = dev.run([python_with_orms, PROGRAMS / "saved_rows.py", dev.url("DEVELOPER"), orm]).stdout
    assert out.startswith("shop_writer\n") and "public.customers.email is masked" in out, out
    assert dev.direct(f"SELECT count(*) FROM customers WHERE loyalty_tier = '{orm}'") == "10"
    assert dev.direct(others) == before


def test_other_forms_of_writing_back_a_mask_keep_the_value_or_fail(dev):
    before = dev.direct(PRIVATE.format(8))
    assert dev.psql("DEVELOPER", "UPDATE customers SET ssn = '***-**-****', birth_date = '1900-01-01'::date WHERE id = 8",
                    "UPDATE customers SET phone = COALESCE(NULL, phone), ssn = ssn WHERE id = 8",
                    "INSERT INTO customers (id, customer_uuid, full_name, email, ssn, birth_date, loyalty_tier, created_at) "
                    "VALUES (8, gen_random_uuid(), '***', '***@***.***', '***-**-****', '1900-01-01', 'upserted', now()) "
                    "ON CONFLICT (id) DO UPDATE SET ssn = excluded.ssn, loyalty_tier = excluded.loyalty_tier"
                    ) == "UPDATE 1\nUPDATE 1\nINSERT 0 1"
    computed = "UPDATE customers SET ssn = v.ssn FROM (VALUES (8, '***-**-****')) AS v (id, ssn) WHERE customers.id = v.id"
    assert "overwrite a real value with its mask" in error(dev, computed)
    assert dev.direct(PRIVATE.format(8)) == before


def test_an_ordinary_value_counts_as_a_mask_if_the_whole_row_is_saved(dev):
    dev.direct("CREATE TABLE staff (id int PRIMARY KEY, team int, salary int); INSERT INTO staff VALUES (1, 1, 5000), (2, 1, 6000)")
    dev.writ("databases", "classify", "shop", "public.staff.salary", "--set", "pii.name", "--ahead", token="ADMIN")
    until("the mask", lambda: dev.psql("DEVELOPER", "SELECT team, salary FROM staff WHERE id = 1", check=False).stdout == "1|0\n")
    dev.psql("DEVELOPER", "UPDATE staff SET team = 2, salary = 0 WHERE id = 1", "UPDATE staff SET salary = 0 WHERE id = 2")
    assert dev.direct("TABLE staff ORDER BY id") == "1|2|5000\n2|1|0"
    # The edge cannot omit this assignment.
    assert "update that column alone" in error(dev, "PREPARE p AS UPDATE staff SET team = 2, salary = $1 WHERE id = 1", "EXECUTE p(0)")
    dev.direct("ALTER TABLE staff ADD floor int")
    until("the column", lambda: can_read(dev, "staff", "floor") and dev.psql("DEVELOPER", "SELECT floor FROM staff", check=False).stdout)
    assert "update that column alone" in error(dev, "UPDATE staff SET team = 2, salary = 0 WHERE id = 1")


def test_padded_and_numeric_masks_keep_their_values_on_both_logins(dev):
    dev.direct("CREATE TABLE padded (id int PRIMARY KEY, ssn char(20)); INSERT INTO padded VALUES (1, '113-17-1017');"
               "CREATE TABLE wages (id int PRIMARY KEY, team int, salary int); INSERT INTO wages VALUES (1, 1, 5000);"
               "CREATE TABLE offers (id int PRIMARY KEY, salary int); INSERT INTO offers VALUES (1, 5000)")
    shown = "***-**-****".ljust(20)
    until("the masks", lambda: dev.psql("DEVELOPER", "SELECT ssn, wages.salary, offers.* FROM padded, wages, offers", check=False).stdout
          == f"{shown}|0|1|0\n")
    for rules, role in ((ON_MAIN_LOGIN, "shop_app"), ("", "shop_writer")):
        dev.apply_policy(rules)
        assert dev.psql("DEVELOPER", f"UPDATE padded SET ssn = '{shown}' WHERE id = 1", "UPDATE wages SET team = 2, salary = 0 WHERE id = 1",
                        WHO).endswith(role)
        assert "cannot insert masked values" in error(dev, f"INSERT INTO padded VALUES (2, '{shown}')")
        assert dev.direct("SELECT ssn::text, team, salary FROM padded, wages") == "113-17-1017|2|5000"
        assert "SET total = (SELECT 0)" in error(dev, "UPDATE offers SET salary = 0 WHERE id = 1")
        dev.psql("DEVELOPER", "UPDATE offers SET salary = (SELECT 0) WHERE id = 1")
        assert dev.direct("SELECT salary FROM offers") == "0"
        dev.direct("UPDATE offers SET salary = 5000")
    dev.writ("policy", "apply", token="ADMIN")
    wait_for_edge(dev)


def test_screened_text_is_not_saved_over_the_real_text(dev):
    dev.direct("CREATE TABLE remarks AS SELECT n AS id, 0 AS stars, 'The parcel came late but everyone was kind about it ' || n AS remark "
               "FROM generate_series(1, 400) n")
    query, real = "SELECT remark FROM remarks WHERE id = 1", "paid with 4111 1111 1111 1111"
    until("the table", lambda: "parcel" in dev.psql("DEVELOPER", query, check=False).stdout)
    dev.direct(f"UPDATE remarks SET remark = '{real}' WHERE id = 1")
    save = "UPDATE remarks SET stars = 5, remark = %s WHERE id = 1"
    shown = dev.psql("DEVELOPER", query)
    for cursor in (psycopg.Cursor, psycopg.ClientCursor):
        with psycopg.connect(dev.url("DEVELOPER"), autocommit=True, cursor_factory=cursor) as connection:
            for text in (shown, f"Edited: {shown}"):
                with pytest.raises(psycopg.errors.InsufficientPrivilege, match="would overwrite real text"):
                    connection.execute(save, [text])
            assert dev.direct(query) == real
            assert connection.execute(f"{save} /* writ:verbatim */", [shown]).rowcount == 1
            assert connection.execute(f"/********/ {save}", [real]).rowcount == 1


def test_a_view_with_a_masked_column_can_be_updated(dev):
    dev.direct("CREATE VIEW tiers AS SELECT id, email, loyalty_tier FROM customers;"
               "CREATE VIEW elders AS SELECT id FROM customers WHERE birth_date < '1970-01-01'")
    until("the grants", lambda: can_read(dev, "tiers", "id"))
    assert dev.psql("DEVELOPER", "UPDATE tiers SET loyalty_tier = 'gold' WHERE id = 1") == "UPDATE 1"
    assert not can_read(dev, "tiers", "email") and not can_read(dev, "elders", "id")


def test_a_table_whose_columns_are_all_masked_can_be_read_and_counted(dev):
    dev.direct("CREATE TABLE numbers AS SELECT ssn FROM customers")
    until("the table", lambda: dev.psql("DEVELOPER", "SELECT count(*) FROM numbers", check=False).stdout == "500\n")
    until("its mask", lambda: dev.psql("DEVELOPER", "SELECT * FROM numbers LIMIT 1") == "***-**-****")


def test_a_computation_on_a_constant_mask_is_an_error(dev):
    said = error(dev, "SELECT count(*) FROM customers WHERE birth_date < '1970-01-01'")
    assert "public.customers.birth_date" in said and "writ access request" in said, said
    # The role cannot tell which values are NULL, but a NOT NULL column has none.
    assert "public.customers.phone" in error(dev, "SELECT count(phone) FROM customers")
    assert dev.psql("DEVELOPER", "SELECT count(ssn) FROM customers") == "500"


def test_pg_dump_works_without_select_on_whole_tables(dev):
    assert dev.direct("SELECT has_table_privilege('shop_writer', 'products', 'SELECT')") == "f"
    dump = dev.run(["pg_dump", dev.url("DEVELOPER")]).stdout
    assert "COPY public.customers" in dump and "SKU-" in dump and not SSN.search(dump)


def test_an_approved_statement_runs_on_the_main_login_and_the_session_keeps_its_state(dev):
    held = dev.hold("CREATE TEMP TABLE mine AS SELECT 1 AS n", "SET timezone = 'Asia/Tokyo'", "PREPARE p AS SELECT 2",
                    "CREATE TABLE made AS SELECT current_user::text AS who, current_setting('timezone') AS zone",
                    WHO, "TABLE mine", "EXECUTE p", "INSERT INTO made VALUES ('a', 'b')")
    approve(dev, held.id)
    out, err = held.end()
    assert out.splitlines()[-4:] == ["shop_writer", "1", "2", "INSERT 0 1"], (out, err)
    assert dev.direct("SELECT * FROM made WHERE who <> 'a'") == "shop_app|Asia/Tokyo"
    recorded = "SELECT database_role FROM statements WHERE statement_text LIKE '{}%' AND decision <> 'deny'"
    assert until("the records", lambda: dev.psql_lake(recorded.format("INSERT INTO made"))) == "shop_writer"
    assert dev.psql_lake(recorded.format("CREATE TABLE made")) == "shop_app"


@pytest.mark.parametrize("way", ["transaction", "pipeline", "query_string"])
def test_a_statement_that_needs_the_main_login_is_refused_inside_a_transaction(dev, way):
    create, before = f"CREATE TABLE by_{way} (a int)", dev.pending()
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=way != "transaction") as connection:
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="(?s)inside a transaction.*autocommit.*script.*writ migrate"):
            if way == "pipeline":
                with connection.pipeline():
                    connection.execute("SELECT count(*) FROM orders")
                    connection.execute(create)
            else:
                connection.execute(f"{create}; INSERT INTO by_{way} VALUES (1)" if way == "query_string" else create)
        assert dev.pending() == before

        connection.rollback()
        connection.autocommit = True
        approved(dev, lambda: connection.execute(create))
        assert connection.execute(WHO).fetchone() == ("shop_writer",)


def test_the_main_login_runs_nothing_else_in_the_pipeline_of_an_approved_statement(dev):
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        def work():
            with connection.pipeline():
                connection.execute("CREATE TABLE piped (a int)")
                connection.execute(WHO)

        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="is not part of it"):
            approved(dev, work)
        assert connection.execute(WHO).fetchone() == ("shop_writer",)


def test_a_script_keeps_its_temporary_tables_on_the_main_login(dev):
    request = approved_script(dev, ["CREATE TEMP TABLE staged AS SELECT current_user::text AS who", "CREATE TABLE filed (who text)",
                                    "INSERT INTO filed (who) SELECT who FROM staged"])
    assert run_script(dev, request)["status"] == "succeeded"
    assert dev.direct("TABLE filed") == "shop_app"


def test_an_index_of_a_temporary_table_needs_no_approval_and_hides_no_permanent_index(dev):
    dev.direct("CREATE INDEX by_status ON orders (status)")
    temporary = ["CREATE TEMP TABLE scratch (a int)", "CREATE INDEX by_status ON scratch (a)"]
    assert dev.psql("DEVELOPER", *temporary, "ALTER INDEX by_status RENAME TO by_a", "DROP INDEX by_a").endswith("DROP INDEX")
    # The second statement means the permanent index, which the administrator's login could drop.
    for drops in ("DROP INDEX by_status; DROP INDEX by_status", "DROP TABLE scratch; DROP INDEX by_status"):
        held = dev.hold(*temporary, drops, who="ADMIN")
        dev.writ("approvals", "deny", held.id, "--reason", "a test", token="DBA1")
        assert "denied" in held.end()[1]
    dev.direct("DROP INDEX by_status")


def test_a_temporary_table_is_never_taken_for_the_permanent_one_on_the_other_login(dev):
    dev.direct("CREATE TABLE twin AS SELECT 1 AS n")
    until("the grants", lambda: can_read(dev, "twin", "n"))
    assert "hides the permanent relation" in error(dev, "CREATE TEMP TABLE twin (n int)")

    # The permanent table can also come later.
    dev.direct("ALTER TABLE twin RENAME TO later")
    until("the new name", lambda: dev.psql("DEVELOPER", "TABLE later", check=False).returncode == 0)
    _, cursor = dev.connect()
    cursor.execute("CREATE TEMP TABLE twin (n int)")
    dev.direct("ALTER TABLE later RENAME TO twin")
    until("the old name", lambda: dev.psql("DEVELOPER", "TABLE twin", check=False).returncode == 0)
    with pytest.raises(psycopg2.Error, match="hides the permanent relation"):
        cursor.execute("DELETE FROM twin")
    cursor.execute("DROP TABLE twin")
    assert dev.direct("TABLE twin") == "1"


def test_a_dba_can_stop_a_session_of_the_application(dev):
    connection, cursor = dev.connect("DIRECT")
    assert dev.psql("DBA1", f"SELECT pg_terminate_backend({connection.get_backend_pid()})", WHO) == "t\nshop_writer"
    with pytest.raises(psycopg2.OperationalError):
        until("the session to end", lambda: cursor.execute("SELECT 1"))


def test_a_query_that_stops_a_process_takes_nothing_else_to_the_main_login(dev):
    directory = dev.as_superuser("SHOW data_directory")
    done = dev.psql("DBA1", "SELECT pg_cancel_backend(0), current_setting('data_directory')", check=False)
    assert done.returncode != 0 and directory not in done.stdout, done
    assert dev.psql("DBA1", "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE pid = 0") == "0"


def test_permitted_maintenance_runs_on_the_main_login_outside_a_transaction(dev):
    dev.direct("CREATE MATERIALIZED VIEW tally AS SELECT count(*) AS n FROM orders")
    until("the grants", lambda: can_read(dev, "tally", "n"))
    refresh = "REFRESH MATERIALIZED VIEW tally"
    for statement in (refresh, "ANALYZE products"):
        assert "outside a transaction" in error(dev, "BEGIN", statement)
    assert "must be owner" in error(dev, f"{refresh}; {WHO}")
    done = dev.psql("DEVELOPER", refresh, "REINDEX TABLE products", "VACUUM ANALYZE products", "TABLE tally", WHO, check=False)
    assert done.stdout.endswith("2000\nshop_writer\n") and done.stderr == "", done
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True, prepare_threshold=0) as connection:
        for statement in ("SET search_path = public", "VACUUM products", refresh, refresh):
            connection.execute(statement)
        assert connection.execute(WHO).fetchone() == ("shop_writer",)


def test_view_refresh_and_analyze_reveal_no_masked_value(dev):
    dev.direct("CREATE TABLE picks (n int); CREATE MATERIALIZED VIEW picked AS SELECT id, ssn FROM customers JOIN picks ON n = id;"
               "CREATE UNIQUE INDEX ON picked (id); INSERT INTO picks VALUES (1), (1);"
               "CREATE MATERIALIZED VIEW guessed AS SELECT id FROM customers JOIN picks ON ssn LIKE n || '%'")
    refresh, ssn = "REFRESH MATERIALIZED VIEW CONCURRENTLY picked", dev.direct("SELECT ssn FROM customers WHERE id = 1")
    until("the control", lambda: ssn in dev.psql("ADMIN", refresh, check=False).stderr)
    said = error(dev, refresh)
    assert "21000" in said and ssn not in said, said
    assert "42501" in dev.psql("AGENT", "REFRESH MATERIALIZED VIEW guessed", check=False).stderr
    assert "has changed settings" in error(dev, "SET app.tenant = 7", refresh)
    assert "live rows" not in dev.psql("DEVELOPER", "SET client_min_messages = debug2", "ANALYZE customers", check=False).stderr
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        with pytest.raises(psycopg.errors.InsufficientPrivilege), connection.pipeline():
            connection.execute("ANALYZE picks")
            connection.execute("SHOW data_directory")
    dev.direct("DROP TABLE picks CASCADE")


def test_truncating_a_new_table_can_be_approved(dev):
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        for statement in ("CREATE TABLE emptied AS SELECT 1 AS n", "TRUNCATE emptied"):
            approved(dev, lambda: connection.execute(statement))
    assert dev.direct("TABLE emptied") == ""


def test_names_and_views_that_depend_on_the_current_role_are_refused(dev):
    # Otherwise the edge would copy the new search path at once.
    dev.as_superuser("ALTER ROLE shop_app NOCREATEROLE")
    dev.direct("CREATE TABLE public.home AS SELECT 2 AS n; CREATE VIEW public.own_rows AS SELECT 1 AS n WHERE current_user = 'shop_app';"
               "CREATE SCHEMA shop_app; CREATE TABLE shop_app.home AS SELECT 1 AS n")
    try:
        until("the refusal", lambda: "main login's search path" in error(dev, "TABLE home"))
        assert "uses current_user" in error(dev, "TABLE own_rows")
        assert "uses current_user" in error(dev, "ANALYZE products; TABLE own_rows")
        problems = harden(dev, "--check").stdout
        assert "search path" in problems and "public.own_rows" in problems, problems
        dev.as_superuser(harden(dev).stdout)
        until("the same table", lambda: dev.psql("DEVELOPER", "TABLE home", check=False).stdout == "1\n")
    finally:
        dev.direct("DROP SCHEMA shop_app CASCADE; DROP VIEW own_rows")
        dev.as_superuser("ALTER ROLE shop_app CREATEROLE")


def test_a_temporary_sequence_cannot_replace_one_that_a_trigger_uses(dev):
    with psycopg.connect(dev.url("DEVELOPER"), autocommit=True) as connection:
        connection.execute("CREATE TEMP SEQUENCE serials_id_seq1")
        dev.direct("""CREATE SEQUENCE serials_id_seq1; CREATE TABLE numbered (n bigint);
            CREATE FUNCTION number() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.n := nextval('serials_id_seq1'); RETURN NEW; END $$;
            CREATE TRIGGER number BEFORE INSERT ON numbered FOR EACH ROW EXECUTE FUNCTION number()""")
        insert = "INSERT INTO numbered VALUES (0)"
        until("the control", lambda: dev.psql("DEVELOPER", insert, check=False).returncode == 0)
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="code attached to public.numbered"):
            connection.execute(insert)
    held = dev.hold("CREATE TEMP TABLE serials ()", "ALTER TABLE serials ADD id serial")
    approve(dev, held.id)
    assert "pack.hold-code" in held.end()[1]


def test_a_running_statement_ends_when_its_column_is_tagged(dev):
    with psycopg.connect(dev.url("DIRECT")) as blocker, concurrent.futures.ThreadPoolExecutor(1) as pool:
        blocker.execute("SELECT FROM orders WHERE id = 1 FOR UPDATE")
        running = pool.submit(error, dev, "SELECT order_number FROM orders WHERE id = 1 FOR SHARE")
        until("the statement to wait", lambda: dev.direct("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1")
        dev.writ("databases", "classify", "shop", "public.orders.order_number", "--set", "secret.key", token="ADMIN")
        assert "depends on has ended" in running.result(60)


def test_the_edge_keeps_the_grants_current(dev):
    dev.direct("ALTER TABLE products ADD weight int")
    until("the new column's grant", lambda: can_read(dev, "products", "weight"))
    dev.writ("databases", "classify", "shop", "public.products.weight", "--set", "pii.name", token="ADMIN")
    until("the revocation", lambda: not can_read(dev, "products", "weight"))
    dev.direct("GRANT SELECT ON customers TO shop_writer")
    until("the repair", lambda: not can_read(dev, "customers", "ssn"))
    assert dev.psql("DEVELOPER", "SELECT id, ssn FROM customers WHERE id = 1") == "1|***-**-****"


@pytest.fixture
def paused_grants(dev):
    """Keeps each GRANT that names `racing` uncommitted until another session waits for a lock."""
    dev.as_superuser("""
        CREATE FUNCTION pause_grant() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
            WHILE current_query() LIKE '%racing%' AND NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted) LOOP
                PERFORM pg_sleep(0.05);
            END LOOP;
        END $$;
        CREATE EVENT TRIGGER pause_grant ON ddl_command_end WHEN TAG IN ('GRANT') EXECUTE FUNCTION pause_grant()""")
    yield
    dev.as_superuser("DROP FUNCTION pause_grant CASCADE")


def during_a_grant(dev, ddl):
    """Runs DDL while a GRANT is paused, and returns its error output."""
    paused = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%racing%'"
    until("a paused grant", lambda: dev.direct(paused))
    return dev.psql("DIRECT", ddl, check=False).stderr


@pytest.mark.parametrize("kind, definition, change", [
    ("SCHEMA", "", ""),
    ("TABLE", "(id int)", "ALTER TABLE racing ADD amount int;"),
    ("SEQUENCE", "", "ALTER SEQUENCE racing RESTART;"),
    ("VIEW", "AS SELECT id FROM products", ""),
    ("MATERIALIZED VIEW", "AS SELECT id FROM products", ""),
])
def test_ddl_waits_for_the_edges_grant_instead_of_failing(dev, paused_grants, kind, definition, change):
    dev.direct(f"CREATE {kind} racing {definition}")
    assert during_a_grant(dev, f"{change} DROP {kind} racing") == ""


def test_ddl_fails_during_a_grant_that_takes_no_lock(dev, paused_grants):
    """The negative control. The edge grants nothing on a type."""
    dev.direct("CREATE DOMAIN racing AS int")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        pool.submit(dev.direct, "GRANT USAGE ON DOMAIN racing TO shop_writer")
        assert "tuple concurrently updated" in during_a_grant(dev, "DROP DOMAIN racing")
    dev.direct("DROP DOMAIN racing")


def test_a_table_is_refused_while_the_edge_cannot_revoke_an_excess_privilege(dev):
    query = "SELECT count(*) FROM payments"
    dev.direct("GRANT SELECT ON payments TO PUBLIC")
    try:
        until("the refusal", lambda: "too many privileges" in dev.psql("DEVELOPER", query, check=False).stderr)
        assert "public.payments.iban" in harden(dev, "--check").stdout
    finally:
        dev.direct("REVOKE SELECT ON payments FROM PUBLIC")
    until("the table to open", lambda: dev.psql("DEVELOPER", query, check=False).returncode == 0)


def test_row_security_never_gives_the_role_other_rows(dev):
    query = "SELECT count(*) FROM fenced"
    dev.direct("CREATE TABLE fenced AS SELECT generate_series(1, 3) AS n; ALTER TABLE fenced ENABLE ROW LEVEL SECURITY;"
               "CREATE POLICY low ON fenced USING (n < 2)")
    until("the refusal", lambda: "row security" in dev.psql("DEVELOPER", query, check=False).stderr)
    assert "row security on public.fenced" in harden(dev, "--check").stdout
    dev.direct("ALTER TABLE fenced FORCE ROW LEVEL SECURITY")
    until("the same rows", lambda: dev.psql("DEVELOPER", query, check=False).stdout == "1\n")
    dev.direct("CREATE POLICY owner ON fenced USING (current_user = 'shop_app')")
    until("the refusal", lambda: "row security" in dev.psql("DEVELOPER", query, check=False).stderr)
    dev.direct("ALTER TABLE fenced NO FORCE ROW LEVEL SECURITY; CREATE POLICY writ ON fenced TO shop_writer, shop_restricted USING (true)")
    until("all rows", lambda: dev.psql("DEVELOPER", query, check=False).stdout == "3\n")
    dev.direct("DROP TABLE fenced")


def test_a_trigger_that_reads_a_masked_column_is_explained(dev):
    dev.direct("""CREATE TABLE visits (customer int); CREATE FUNCTION check_visit() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN PERFORM FROM customers WHERE id = NEW.customer AND ssn IS NOT NULL; RETURN NEW; END $$;
        CREATE TRIGGER check_visit BEFORE INSERT ON visits FOR EACH ROW EXECUTE FUNCTION check_visit()""")
    until("the grants", lambda: can_read(dev, "visits", "customer"))
    said = error(dev, "INSERT INTO visits VALUES (1)")
    assert "permission denied for table customers" in said and "writ databases harden shop --check" in said, said
    assert re.search(r"check_visit on public.visits\n.*public.customers.ssn.*\n.*check_visit.*SECURITY DEFINER", harden(dev, "--check").stdout)
    dev.direct("ALTER FUNCTION check_visit SECURITY DEFINER; REVOKE EXECUTE ON FUNCTION check_visit FROM PUBLIC")
    assert dev.psql("DEVELOPER", "INSERT INTO visits VALUES (1)") == "INSERT 0 1"
    until("the advice to go", lambda: "visits" not in harden(dev, "--check").stdout)


@pytest.mark.parametrize("damage, repair, said", [
    ("ALTER ROLE shop_writer BYPASSRLS", "ALTER ROLE shop_writer NOBYPASSRLS", "has the attribute BYPASSRLS"),
    ("ALTER ROLE shop_writer SET session_replication_role = replica", "ALTER ROLE shop_writer RESET session_replication_role", "session_replication_role"),
    ("GRANT shop_app TO shop_writer", "REVOKE shop_app FROM shop_writer", "is a member of shop_app"),
    ("CREATE TABLE owned (); ALTER TABLE owned OWNER TO shop_writer", "DROP TABLE owned", "owns owned"),
    ("GRANT ALL ON FUNCTION pg_read_file(text) TO shop_writer", "REVOKE ALL ON FUNCTION pg_read_file(text) FROM shop_writer", "server's files"),
])
def test_a_role_with_too_many_rights_is_refused(dev, damage, repair, said):
    dev.as_superuser(damage)
    try:
        assert said in error(dev, WHO)
        assert said in harden(dev, "--check").stdout
    finally:
        dev.as_superuser(repair)
    assert dev.psql("DEVELOPER", WHO) == "shop_writer"


def test_a_session_must_reconnect_when_its_login_changes(dev):
    for groups, role in ((["developers", "pii-readers"], "shop_writer_[0-9a-f]{8}"), (["developers"], "shop_writer")):
        connection = psycopg.connect(dev.url("DEVELOPER"), autocommit=True)
        dev.writ("identities", "groups", "user:dana", *groups, token="ADMIN")
        wait_for_edge(dev)
        with pytest.raises(psycopg.Error, match="access has changed"):
            connection.execute("SELECT ssn FROM customers")
        assert re.fullmatch(role, dev.psql("DEVELOPER", WHO))


def test_apply_sets_up_dropped_roles_and_pooled_sessions_never_share_logins(dev):
    dev.as_superuser("DROP OWNED BY shop_writer, shop_restricted; DROP ROLE shop_writer, shop_restricted; ALTER ROLE shop_app NOCREATEROLE")
    assert "must use the writer role" in error(dev, WHO)
    dev.use_main_login_only("--pooling", "transaction", "--connections-max", "2")
    refused = harden(dev, "--apply")
    assert refused.returncode == 1 and "shop_app may not create roles" in refused.stderr, refused
    assert dev.psql("DEVELOPER", WHO) == "shop_app"

    done = harden(dev, "--apply", "--admin-username", "postgres", "--admin-password-variable", "WRIT_CREDENTIAL_ADMIN",
                  WRIT_CREDENTIAL_ADMIN=dev.superuser_password())
    assert done.returncode == 0 and "the right privileges" in done.stdout + done.stderr, done
    password = role_password(dev.url("DIRECT"), "shop_writer")
    assert password not in dev.writ("cluster", "events", "--json", token="ADMIN").stdout

    held = dev.hold("CREATE TABLE pooled AS SELECT current_user::text AS who", WHO)
    approve(dev, held.id)
    assert held.end()[0].endswith("shop_writer")
    assert dev.direct("TABLE pooled") == "shop_app"
    assert [dev.psql(who, WHO) for who in ("DEVELOPER", "ANALYST", "DEVELOPER")] == ["shop_writer", "shop_restricted", "shop_writer"]

    # A pooled connection was checked only when it was opened.
    dev.as_superuser("GRANT pg_read_all_data TO shop_writer")
    until("the refusal", lambda: "is a member of pg_read_all_data" in dev.psql("DEVELOPER", WHO, check=False).stderr)
