"""A user's or an agent's write is measured before it commits, and policy applies to the result (E11)."""

import json

import psycopg
import pytest

from testkit.dev import SSN, until

from .engines import NAMES

POLICY = """
@id("test.frozen") @reason("the table is frozen")
forbid (principal, action == Action::"Write", resource) when { resource is Table && resource.name like "frozen*" };
@id("test.reviewed") @approvers("dba") @reason("the table is reviewed")
forbid (principal, action == Action::"WithoutApproval", resource) when { resource is Table && resource.name like "reviewed*" && context.writes };
@id("test.no-row-limit") @max_rows_affected("unlimited") @exempt_from("pack.hold-uncounted")
permit (principal, action == Action::"WithoutApproval", resource) when { context.application == "bulk" };
@id("test.purge") permit (principal, action == Action::"Call", resource) when { resource.name like "purge*" };
"""
postgresql_only = pytest.mark.parametrize("shop", ["postgresql"], indirect=True)
mysql_only = pytest.mark.parametrize("shop", ["mysql"], indirect=True)


@pytest.fixture(scope="module", autouse=True)
def policy(dev):
    dev.apply_policy(POLICY)


def family(shop, children, prefix="child"):
    """Creates a parent table, and a table whose rows all follow the parent's row 1 when that is deleted."""
    parent = shop.create_table(3)
    key = f", FOREIGN KEY (n) REFERENCES {parent} (id) ON DELETE CASCADE"
    return parent, shop.create_table(children, key, name=f"{prefix}_{next(NAMES)}")


def add_trigger(shop, table, body, options=""):
    kind = "CONSTRAINT TRIGGER" if options else "TRIGGER"
    shop.direct(f"CREATE FUNCTION on_{table}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NULL; END $$",
                f"CREATE {kind} fire AFTER UPDATE ON {table} {options} FOR EACH ROW EXECUTE FUNCTION on_{table}()")
    # The edge has read the trigger once it knows a later table.
    shop.create_table(1)


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_cascade_counts_against_the_row_limit(shop, is_prepared):
    parent, child = family(shop, 3000)
    agent = shop.connect("AGENT")
    shop.direct(f"ANALYZE TABLE {child}" if shop.is_mysql else "SELECT 1")

    def is_refused():
        agent.run("BEGIN").ok()
        error = agent.run(f"DELETE FROM {parent} WHERE id = 1", is_prepared).error
        agent.run("ROLLBACK").ok()
        return "more than 100 rows" in error

    # MySQL's cascades are estimated from statistics, which reach the edge with its next reading.
    assert until("the statistics", is_refused) if shop.is_mysql else is_refused()
    assert "more than 100 rows" in agent.run(f"DELETE FROM {parent} WHERE id = 1", is_prepared).error
    assert shop.count(child) == 3000


def test_a_rule_on_a_table_stops_a_cascade_into_it(shop):
    parent, child = family(shop, 2, "frozen")
    session = shop.connect()
    assert "test.frozen" in session.run(f"DELETE FROM {parent} WHERE id = 1").error
    assert shop.count(child) == 2

    # Control: the same change passes without the rule.
    parent, child = family(shop, 2)
    session.run(f"DELETE FROM {parent} WHERE id = 1").ok()
    assert shop.count(child) == 0


@mysql_only
def test_a_rule_on_a_table_stops_a_cascade_through_a_view(shop):
    parent, child = family(shop, 2, "frozen")
    shop.direct(f"CREATE VIEW all_{parent} AS SELECT id, n FROM {parent}")
    shop.wait_for_table(f"all_{parent}")
    assert "test.frozen" in shop.connect().run(f"DELETE FROM all_{parent} WHERE id = 1").error
    assert shop.count(child) == 2


def test_the_record_has_the_rows_of_each_table_and_an_upsert_counts_a_row_once(shop):
    table, session = shop.create_table(3), shop.connect(application="counted")
    conflict = "ON DUPLICATE KEY UPDATE n = 5" if shop.is_mysql else "ON CONFLICT (id) DO UPDATE SET n = 5"
    session.run(f"INSERT INTO {table} VALUES (2, 0), (3, 0), (4, 0) {conflict}").ok()

    [record] = shop.records("counted")
    assert json.loads(record["rows_changed"]) == {f"{shop.schema}.{table}": {"inserted": 1, "updated": 2, "deleted": 0}}
    assert int(record["rows"]) == 3


@mysql_only
def test_the_servers_summary_and_a_temporary_table_hide_no_changed_row(shop):
    table, agent = shop.create_table(300), shop.connect("AGENT")
    thrice = f"SELECT id, 0 FROM {table} t, (SELECT 1 UNION SELECT 2 UNION SELECT 3) k"
    assert "more than 100 rows" in agent.run(f"INSERT IGNORE INTO {table} {thrice} ON DUPLICATE KEY UPDATE {table}.n = 0").error
    assert shop.count(table, "n = 1") == 300

    agent.run(f"CREATE TEMPORARY TABLE own AS SELECT id, 0 AS z FROM {table}").ok()
    agent.run("UPDATE own SET z = 1").ok()
    assert "more than 100 rows" in agent.run(f"UPDATE own JOIN {table} USING (id) SET own.z = 2 WHERE id > 0").error


@mysql_only
def test_a_change_through_a_view_is_measured(shop):
    table, agent = shop.create_table(300), shop.connect("AGENT")
    shop.direct(f"CREATE VIEW all_{table} AS SELECT id, n FROM {table}")
    shop.wait_for_table(f"all_{table}")

    agent.run(f"UPDATE all_{table} SET n = 2 WHERE id = 1").ok()
    assert "more than 100 rows" in agent.run(f"UPDATE all_{table} SET n = 3 WHERE id > 0").error


@mysql_only
def test_the_tables_of_a_trigger_come_from_the_catalog(shop):
    def update_with_trigger(body):
        table = shop.create_table(1)
        shop.direct(f"CREATE TRIGGER purge_{table} AFTER UPDATE ON {table} FOR EACH ROW BEGIN {body}; END")
        shop.create_table(1)
        return shop.connect(application="triggered").run(f"UPDATE {table} SET n = 2 WHERE id = 1")

    frozen, plain = shop.create_table(3, name=f"frozen_{next(NAMES)}"), shop.create_table(3, options="ENGINE = MyISAM")
    assert "test.frozen" in update_with_trigger(f"IF NEW.n > 1 THEN DELETE FROM {frozen} WHERE id > 0; END IF").error
    parent = shop.create_table(1)
    shop.create_table(1, f", FOREIGN KEY (n) REFERENCES {parent} (id) ON UPDATE CASCADE", name=f"frozen_{next(NAMES)}")
    assert "test.frozen" in update_with_trigger(f"UPDATE {parent} p SET p.id = 7").error
    assert "cannot count" in update_with_trigger(f"UPDATE {plain} SET n = 2").error
    # The server lists this body without the backslashes' escapes.
    assert update_with_trigger(rf"SET @a = 'x\\'; DELETE FROM {frozen} WHERE id > 0; SET @b = '\\', @c = 1").error

    update_with_trigger(f"INSERT INTO {frozen} VALUES (4, 1)").ok()
    assert frozen in shop.records("triggered", "effect = 'forwarded'")[0]["relations_written"]


@postgresql_only
def test_a_query_string_can_set_its_isolation_level_before_a_write(shop):
    table = shop.create_table(1)
    shop.connect().run(f"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; UPDATE {table} SET n = length(current_setting('transaction_isolation')) WHERE id = 1").ok()
    assert shop.count(table, "n = length('serializable')") == 1


@mysql_only
def test_stored_expressions_reveal_no_masked_value(shop):
    shop.direct("CREATE TABLE cards (id int PRIMARY KEY, n int, ssn varchar(11), label varchar(20) DEFAULT (ssn), CHECK (ssn > 0))",
                "INSERT IGNORE INTO cards SELECT id, 0, ssn, 'basic' FROM customers")
    session = shop.connect()
    until("the mask", lambda: session.run("SELECT ssn, n FROM cards WHERE id = 1").rows == [("***-**-****", "0")])

    for sql in "SELECT DEFAULT(label) FROM cards WHERE id = 1", "UPDATE cards SET n = 1 WHERE id = 1":
        assert SSN.search(str(shop.owner.run(sql))), "control"
        assert not SSN.search(str([session.run(sql), session.run("SHOW WARNINGS")]))

    shop.direct("SET sql_mode = ''", "CREATE TABLE parsed (id int, ssn varchar(11), n int AS (CAST(ssn AS SIGNED)) VIRTUAL, KEY (n)) ENGINE = MyISAM",
                "INSERT INTO parsed (id, ssn) SELECT id, ssn FROM customers")
    for command in "CHECK TABLE parsed", "OPTIMIZE TABLE parsed", "REPAIR TABLE parsed":
        rows = session.run(command).ok()
        assert not SSN.search(str([rows, session.run("SHOW WARNINGS")])) and rows[-1][2:] == ("status", "OK"), rows
    assert SSN.search(str(shop.owner.run("CHECK TABLE parsed"))), "control"
    assert "plain query" in session.run("CHECK TABLE parsed", is_prepared=True).error


def test_a_rule_lifts_the_row_limit(shop):
    table = shop.create_table(1500)
    shop.connect(application="bulk").run(f"UPDATE {table} SET n = 2 WHERE id > 0").ok()
    assert "more than 100 rows" in shop.connect("AGENT").run(f"UPDATE {table} SET n = 3 WHERE id > 0").error
    assert shop.count(table, "n = 2") == 1500


@mysql_only
@pytest.mark.parametrize("who", ["DEVELOPER", "ADMIN"])
def test_an_approval_is_limited_to_the_estimate_plus_the_margin(dev, shop, who):
    table = shop.create_table(50)
    shop.direct(f"ANALYZE TABLE {table}")
    update = f"UPDATE {table} SET n = n + 1"

    assert "did not run" in shop.connect(who).run(update).error
    request = shop.request_for(update)
    assert "no row limit" not in request["summary"]
    assert "60 rows, not counting" in dev.writ("approvals", "show", request["id"], token="DBA1").stdout
    dev.writ("approvals", "approve", request["id"], token="DBA1")
    shop.direct(f"INSERT INTO {table} SELECT seq, 1 FROM seq_51_to_61")

    assert "more rows than were approved" in shop.connect(who).run(update).error
    assert shop.count(table, "n = 1") == 61

    # The next request has the exact count, and the margin covers a few more rows.
    request = shop.request_for(update)
    assert request["rows_estimate"] == 61
    dev.writ("approvals", "approve", request["id"], token="DBA1")
    shop.direct(f"INSERT INTO {table} SELECT seq, 1 FROM seq_62_to_71")
    shop.connect(who).run(update).ok()
    assert shop.count(table, "n = 2") == 71


@mysql_only
def test_the_estimated_rows_of_a_cascade_do_not_raise_an_approvals_limit(shop):
    name = next(NAMES)
    table = shop.create_table(1500, f", FOREIGN KEY (n) REFERENCES {name} (id) ON DELETE CASCADE", name=name)
    delete = f"DELETE FROM {table} WHERE id = 1500"

    assert "did not run" in shop.connect().run(delete).error
    assert shop.request_for(delete)["rows_estimate"] == 1


@mysql_only
def test_a_cascade_is_followed_through_a_generated_key_and_through_each_of_two_keys(shop):
    cascades = "ON UPDATE CASCADE"
    shop.direct("CREATE TABLE source (id int PRIMARY KEY, n int, twice int AS (2 * n) STORED UNIQUE)",
                f"CREATE TABLE frozen_generated (n int, FOREIGN KEY (n) REFERENCES source (twice) {cascades})",
                "CREATE TABLE top (id int PRIMARY KEY)",
                f"CREATE TABLE middle (a int, b int, FOREIGN KEY (a) REFERENCES top (id) {cascades}, FOREIGN KEY (b) REFERENCES top (id) {cascades})",
                f"CREATE TABLE frozen_bottom (n int, FOREIGN KEY (n) REFERENCES middle (b) {cascades})")
    shop.create_table(1)

    for update in "UPDATE source SET n = 9 WHERE id = 1", "UPDATE top SET id = 2 WHERE id = 1":
        assert "test.frozen" in shop.connect("AGENT").run(update).error


@mysql_only
def test_row_count_describes_the_clients_change_and_not_the_edges_commit(shop):
    table, session = shop.create_table(5), shop.connect()
    session.run(f"UPDATE {table} SET n = 2 WHERE id > 2").ok()
    assert "plain query" in session.run("SELECT ROW_COUNT()", is_prepared=True).error
    assert session.run("SELECT ROW_COUNT(), 1 + row_count ()").ok() == [("3", "4")]
    assert session.run("SELECT ROW_COUNT()").ok() == [("-1",)]

    # In a transaction, the edge's savepoint would reset the count.
    for sql in "BEGIN", f"UPDATE {table} SET n = 3 WHERE id > 1":
        session.run(sql).ok()
    assert "SET @n" in session.run(f"UPDATE {table} SET n = ROW_COUNT() WHERE id = 1").error
    session.run("SET @n = ROW_COUNT()").ok()
    assert session.run("SELECT @n").ok() == [("4",)]


@mysql_only
def test_a_table_without_transactions_needs_an_approval_or_a_rule(shop):
    table = shop.create_table(3, options="ENGINE = MyISAM")
    update = f"UPDATE {table} SET n = n + 1 WHERE id = 1"

    assert "no row limit" in shop.held(shop.connect(), update)["summary"]
    assert "pack.agents-no-uncounted" in shop.connect("AGENT").run(update).error
    assert shop.count(table, "n = 1") == 3

    shop.connect(application="bulk").run(update).ok()
    assert shop.count(table, "n = 2") == 1


@postgresql_only
def test_a_cascade_into_a_reviewed_table_is_rolled_back_and_then_held(shop):
    parent, child = family(shop, 2, "reviewed")
    session, delete = shop.connect(), f"DELETE FROM {parent} WHERE id = 1"
    session.run(f"DELETE FROM {parent} WHERE id = 2").ok()

    assert f"it also changed {child}" in session.run(delete).error
    assert shop.count(child) == 2
    shop.approved(session, delete).ok()
    assert shop.count(child) == 0


@postgresql_only
@pytest.mark.parametrize("form", [
    "WITH gone AS ({} RETURNING id) SELECT count(*) FROM gone", "EXPLAIN ANALYZE {}", "BEGIN; {}; COMMIT", "{}; COMMIT; SELECT 1",
    "BEGIN; SAVEPOINT s; {}; RELEASE s; COMMIT", "DECLARE c CURSOR FOR SELECT 1; {}", "PREPARE p AS {}; EXECUTE p", "SELECT 1; {}; SELECT 2"])
def test_every_form_of_a_write_is_measured(shop, form):
    table = shop.create_table(300)
    assert "more than 100 rows" in shop.connect("AGENT").run(form.format(f"DELETE FROM {table} WHERE id > 100")).error
    assert shop.count(table) == 300

    shop.connect("AGENT").run(form.format(f"DELETE FROM {table} WHERE id > 200")).ok()
    assert shop.count(table) == 200


@postgresql_only
def test_a_pipeline_and_a_savepoint_do_not_keep_a_refused_write(shop):
    table = shop.create_table(300)
    connection = shop.connect("AGENT").connection
    with pytest.raises(psycopg.errors.ProgramLimitExceeded), connection.pipeline():
        for smallest in 290, 0, 0:
            connection.execute(f"DELETE FROM {table} WHERE id > %s", [smallest])
    assert shop.count(table) == 300

    with connection.transaction():
        connection.execute(f"DELETE FROM {table} WHERE id = 1")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded), connection.transaction():
            connection.execute(f"DELETE FROM {table} WHERE id > 0")
    assert shop.count(table) == 299


@postgresql_only
def test_a_history_trigger_is_recorded_and_refuses_nothing(shop):
    table, history = shop.create_table(100), shop.create_table(0, name="frozen_history")
    add_trigger(shop, table, f"INSERT INTO {history} VALUES (NEW.id, 0), (-NEW.id, 0)")
    shop.connect("AGENT", "history").run(f"UPDATE {table} SET n = 2 WHERE id > 0").ok()

    [record] = shop.records("history")
    assert json.loads(record["rows_changed"])[f"public.{history}"]["inserted"] == 200


@postgresql_only
def test_the_changes_of_a_trigger_and_of_a_permitted_function_count(shop):
    table, victim = shop.create_table(1), shop.create_table(1100)
    shop.direct(f"CREATE FUNCTION purge() RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'DELETE FROM {victim}'; RETURN 1; END $$")
    add_trigger(shop, table, f"DELETE FROM {victim}")

    for statement in f"UPDATE {table} SET n = 2 WHERE id = 1", "SELECT purge()":
        assert "more than 1000 rows" in shop.connect().run(statement).error
    assert shop.count(victim) == 1100


@postgresql_only
def test_a_permitted_function_is_measured_beside_any_other_statement(shop):
    victim = shop.create_table(1100)
    shop.direct(f"CREATE FUNCTION purge_all() RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'DELETE FROM {victim}'; RETURN 1; END $$")
    shop.create_table(1)

    for form in "BEGIN; {}; COMMIT", "{}, set_config('app.n', '1', true)", "{}; SHOW work_mem", "{}; ANALYZE products", "CREATE TEMP TABLE kept AS {}":
        assert "more than 1000 rows" in shop.connect().run(form.format("SELECT purge_all()")).error, form
    assert "pack.hold-uncounted" in shop.held(shop.connect(), "DECLARE c CURSOR WITH HOLD FOR SELECT purge_all()")["rules"]
    assert shop.count(victim) == 1100


@postgresql_only
def test_a_write_to_a_foreign_table_is_not_taken_for_zero_rows(dev, shop):
    dev.as_superuser("CREATE FOREIGN DATA WRAPPER remote; CREATE SERVER remote FOREIGN DATA WRAPPER remote; GRANT USAGE ON FOREIGN SERVER remote TO PUBLIC")
    shop.direct("CREATE FOREIGN TABLE remote (id int, n int) SERVER remote")
    shop.create_table(1)

    for start in "", "CREATE TEMP TABLE kept AS ":
        assert "pack.agents-no-uncounted" in shop.connect("AGENT").run(f"{start}WITH gone AS (DELETE FROM remote WHERE id > 0) SELECT 1").error



@postgresql_only
def test_stored_code_cannot_change_a_foreign_table_unmeasured(dev, shop):
    victim, table = shop.create_table(300), shop.create_table(1)
    port = dev.direct("SHOW port")
    dev.as_superuser(f"CREATE EXTENSION postgres_fdw; CREATE SERVER own FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{port}', dbname 'shop');"
                     f"CREATE USER MAPPING FOR PUBLIC SERVER own OPTIONS (user 'postgres', password '{dev.superuser_password()}'); GRANT USAGE ON FOREIGN SERVER own TO PUBLIC")
    shop.direct(f"CREATE FOREIGN TABLE far (id int, n int) SERVER own OPTIONS (table_name '{victim}')",
                "CREATE FUNCTION purge_far() RETURNS int SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'DELETE FROM f' || 'ar'; RETURN 1; END $$",
                "CREATE FUNCTION purge_nothing() RETURNS int SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT count(*) FROM far'; RETURN 1; END $$")
    add_trigger(shop, table, "PERFORM purge_far()")
    session = shop.connect()

    for statement in "SELECT purge_far()", f"UPDATE {table} SET n = 2 WHERE id = 1":
        assert "foreign table" in session.run(statement).error
    session.run("SELECT purge_nothing()").ok()
    assert shop.count(victim) == 300

    shop.connect(application="bulk").run("SELECT purge_far()").ok()
    assert shop.count(victim) == 0, "control"


@postgresql_only
def test_a_deferred_insert_that_changes_other_rows_does_not_pass(shop):
    victim, ruled, filled, first, second = (shop.create_table(3) for _ in range(5))
    shop.direct(f"CREATE RULE purge AS ON INSERT TO {ruled} DO ALSO DELETE FROM {victim}",
                f"CREATE FUNCTION next_n() RETURNS int LANGUAGE sql AS 'DELETE FROM {victim}; SELECT 1'", f"ALTER TABLE {filled} ALTER n SET DEFAULT next_n()")

    for table, target in (first, ruled), (second, filled):
        add_trigger(shop, table, f"INSERT INTO {target} (id) VALUES (9)", "INITIALLY DEFERRED")
        assert "cannot count" in shop.connect("AGENT").run(f"UPDATE {table} SET n = 2 WHERE id = 1").error
    assert shop.count(victim) == 3


def test_a_cascade_down_a_tree_counts_every_row_below(shop):
    def delete_root(action):
        name = next(NAMES)
        table = shop.create_table(300, f", FOREIGN KEY (n) REFERENCES {name} (id) ON DELETE {action}", name=name)
        if action == "SET NULL":
            shop.direct(f"UPDATE {table} SET n = id - 1 WHERE id > 1")
        return table, shop.connect("AGENT").run(f"DELETE FROM {table} WHERE id = 1")

    table, result = delete_root("CASCADE")
    assert "more than 100 rows" in result.error and shop.count(table) == 300

    # Control: this key changes only the direct children.
    table, result = delete_root("SET NULL")
    assert not result.error and shop.count(table) == 299


@postgresql_only
def test_a_deferred_check_runs_at_the_commit_and_a_deferred_change_is_held(shop):
    checked, purging, victim = shop.create_table(1), shop.create_table(1), shop.create_table(300)
    add_trigger(shop, checked, f"IF (SELECT n FROM {checked}) = 2 THEN RAISE 'two'; END IF", "INITIALLY DEFERRED")
    add_trigger(shop, purging, f"DELETE FROM {victim}", "INITIALLY DEFERRED")
    session = shop.connect()

    for statement in "BEGIN", f"UPDATE {checked} SET n = 2 WHERE id = 1", f"UPDATE {checked} SET n = 3 WHERE id = 1", "COMMIT":
        session.run(statement).ok()
    assert "two" in session.run(f"UPDATE {checked} SET n = 2 WHERE id = 1").error

    update = f"UPDATE {purging} SET n = 2 WHERE id = 1"
    assert "pack.agents-no-uncounted" in shop.connect("AGENT").run(update).error
    assert "pack.hold-uncounted" in shop.held(session, update)["rules"]
    assert shop.count(victim) == 300


@postgresql_only
def test_a_deferred_trigger_that_a_later_search_path_could_redirect_is_not_taken_as_measured(shop):
    table, log = shop.create_table(1), shop.create_table(1)
    add_trigger(shop, table, f"INSERT INTO {log} VALUES (NEW.n, 0)", "INITIALLY DEFERRED")
    shop.direct(f"CREATE FUNCTION purge_indirectly() RETURNS void LANGUAGE sql BEGIN ATOMIC UPDATE {table} SET n = n + 1; END")
    update = f"UPDATE {table} SET n = n + 1 WHERE id = 1"
    agent = shop.connect("AGENT")
    agent.run(update).ok()

    shop.direct("CREATE SCHEMA other", f"CREATE TABLE other.{log} (LIKE {log})")
    shop.create_table(1)
    assert "cannot count" in agent.run(update).error
    assert "cannot be counted" in shop.connect().run("SELECT purge_indirectly()").error

    for statement in "BEGIN", update, "SET LOCAL search_path = other", "COMMIT":
        shop.owner.run(statement).ok()
    assert shop.count(f"other.{log}") == 1, "control"

    shop.direct(f"ALTER FUNCTION on_{table} SET search_path = public")
    shop.create_table(1)
    agent.run(update).ok()


@postgresql_only
def test_a_trigger_with_a_quoted_ambiguous_name_or_with_dblink_is_not_taken_as_measured(shop):
    shop.direct('CREATE SCHEMA elsewhere; CREATE TABLE "Change Log" (n int); CREATE TABLE elsewhere."Change Log" (n int)')
    bodies = {'INSERT INTO"Change Log" VALUES (1)': True, 'INSERT INTO public."Change Log" VALUES (1)': False,
              "IF false THEN PERFORM dblink_exec('far', 'DELETE FROM orders'); END IF": True}

    for body, is_refused in bodies.items():
        table = shop.create_table(1)
        add_trigger(shop, table, body, "INITIALLY DEFERRED" if "Log" in body else "")
        assert ("cannot count" in shop.connect("AGENT").run(f"UPDATE {table} SET n = 2 WHERE id = 1").error) == is_refused, body


@postgresql_only
def test_the_error_of_a_deferred_trigger_quotes_no_masked_value(shop):
    shop.direct("CREATE TABLE accounts AS SELECT id, 0 AS n, ssn FROM customers")
    add_trigger(shop, "accounts", "RAISE 'bad account %', NEW.ssn", "INITIALLY DEFERRED")
    session, update = shop.connect(), "UPDATE accounts SET n = 1 WHERE id = 7"
    until("the mask", lambda: session.run("SELECT ssn, n FROM accounts WHERE id = 1").rows == [("***-**-****", "0")])

    assert SSN.search(shop.owner.run(update).error), "control"
    error = session.run(update).error
    assert "the message of a trigger or function is hidden" in error and not SSN.search(error)


@postgresql_only
def test_a_trigger_that_truncates_or_reaches_a_deferred_change_does_not_pass(shop):
    victim, queue, first, second = (shop.create_table(3) for _ in range(4))
    add_trigger(shop, queue, f"DELETE FROM {victim}", "INITIALLY DEFERRED")
    add_trigger(shop, first, f"EXECUTE 'UPDATE ' || '{queue[0]}' || '{queue[1:]} SET n = 2'")
    add_trigger(shop, second, f"TRUNCATE {victim}")

    for table in first, second:
        assert "cannot count" in shop.connect("AGENT").run(f"UPDATE {table} SET n = 2 WHERE id = 1").error
    assert shop.count(victim) == 3


@postgresql_only
def test_a_trigger_that_removes_rows_by_ddl_or_in_a_procedure_does_not_pass(shop):
    victim = shop.create_table(3)
    shop.direct(f"CREATE PROCEDURE empties() LANGUAGE sql AS 'TRUNCATE {victim}'", "CREATE PROCEDURE idles() LANGUAGE sql AS 'SELECT 1'")
    refused = [f"EXECUTE 'TRUNCATE ' || '{victim}'", f"DROP TABLE {victim}", f"ALTER TABLE {victim} DROP n",
               f"ALTER TABLE {victim} ALTER n TYPE int USING 0", "CALL empties()", "EXECUTE 'CALL empties()'",
               f"EXECUTE format('%s %I', 'TRUNCATE', '{victim}')", f"DECLARE c text := 'TRUNCATE'; BEGIN EXECUTE c || ' {victim}'; END"]
    allowed = ["CALL idles()", "DROP TABLE IF EXISTS scratch", "IF TG_OP <> 'TRUNCATE' THEN EXECUTE 'SELECT 1'; END IF",
               "IF TG_OP NOT IN ('DELETE', 'TRUNCATE') THEN EXECUTE 'SELECT 1'; END IF"]

    for body in refused + allowed:
        table = shop.create_table(1)
        add_trigger(shop, table, body)
        assert ("cannot count" in shop.connect("AGENT").run(f"UPDATE {table} SET n = 2 WHERE id = 1").error) == (body in refused), body
    assert shop.count(victim) == 3


@postgresql_only
def test_a_write_is_rolled_back_if_the_server_does_not_count_rows(dev, shop, request):
    table = shop.create_table(3)
    update = f"UPDATE {table} SET n = n + 1 WHERE id = 1"
    dev.as_superuser("ALTER DATABASE shop SET track_counts = off")
    request.addfinalizer(lambda: dev.as_superuser("ALTER DATABASE shop RESET track_counts"))
    agent, user, bulk = shop.connect("AGENT"), shop.connect(), shop.connect(application="bulk")

    for session in agent, user:
        assert "track_counts is off" in session.run(update).error
    assert shop.count(table, "n = 1") == 3

    shop.approved(user, update).ok()
    bulk.run(update).ok()
    assert shop.count(table, "n = 3") == 1


def test_visible_free_text_is_screened_for_the_tags_that_stay_masked(dev, shop):
    shop.direct("CREATE TABLE remarks AS SELECT id, 1 AS n, concat('please write to ', email) AS remark FROM customers")
    dev.apply_policy(POLICY + '@id("test.pii") permit (principal, action == Action::"Unmasked", resource) '
                              'when { context.application == "reader" && resource.tag like "pii.*" };')
    reader, query = shop.connect(application="reader"), "SELECT remark FROM remarks WHERE id = 1"
    until("the classification", lambda: "@" in str(reader.run(query).rows))

    shop.direct("UPDATE remarks SET remark = 'my card 4111 1111 1111 1111 was declined, says a@example.org' WHERE id = 1")
    assert "4111" in str(shop.connect("ADMIN").run(query).ok()), "control"
    seen = str(reader.run(query).ok())
    assert "4111" not in seen, seen
