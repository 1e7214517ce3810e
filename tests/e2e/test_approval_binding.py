"""What was approved is what runs, on a real database: definitions that others replace while a statement waits, in the open
and behind a lock; and approvals that nobody can block for others."""

import json
import os
import threading
import time

import psycopg2

SMALL, BIG = "smoke_small", "smoke_big"


def add(step, smoke):
    """Adds this file's steps; `smoke` is the acceptance test's own module."""

    def direct(*statements):
        return smoke.psql("DIRECT", *statements)

    def rows():
        return direct(f"SELECT count(*) FROM {BIG}")

    def tables():
        """One table of one row, one of a thousand, and a view over the small one. To replace it through the gateway takes an
        approval, too, so that is done past it."""
        direct(f"DROP TABLE IF EXISTS {SMALL}, {BIG} CASCADE",
               f"CREATE TABLE {SMALL} AS SELECT 1 AS id",
               f"CREATE TABLE {BIG} AS SELECT generate_series(1, 1000) AS id", view_over(SMALL))
        # The edge may still know others of these names. Once it knows one that nobody had, it has read all of them anew.
        mark = f"smoke_mark_{time.monotonic_ns()}"
        direct(f"CREATE TABLE {mark} (id int)")
        known = lambda: smoke.psql("DEVELOPER", f"SELECT id FROM {mark}", check=False).returncode == 0
        smoke.until("the tables", known)
        direct(f"DROP TABLE {mark}")

    def view_over(table, condition="true"):
        return f"CREATE OR REPLACE VIEW smoke_view AS SELECT id FROM {table} WHERE {condition}"

    def approve(request):
        return smoke.writ("approvals", "approve", request, token="DBA1", check=False)

    def ends_unapproved(held):
        """Says no to whatever it asks for by now, and returns what its client saw."""
        def is_over():
            for request in smoke.pending():
                smoke.writ("approvals", "deny", request["id"], "--reason", "no", token="DBA2", check=False)
            return held.process.poll() is not None
        smoke.until("its end", is_over, 30)
        out, err = held.end()
        assert "57014" in err and "DELETE" not in out, (out, err)
        return err

    @step
    def a_view_that_is_replaced_while_a_statement_waits_voids_its_approval():
        tables()
        held = smoke.Held("DELETE FROM smoke_view")
        direct(view_over(BIG))
        approve(held.id)
        ends_unapproved(held)
        assert rows() == "1000", "what nobody approved was deleted"

    @step
    def a_view_that_is_replaced_behind_a_lock_does_neither():
        tables()
        held = smoke.Held("DELETE FROM smoke_view")
        other = psycopg2.connect(smoke.url("DIRECT"))
        # Nobody else sees it before it is committed, and by then the approved statement waits for its lock.
        other.cursor().execute(view_over(BIG))
        approve(held.id)
        waits = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        smoke.until("the statement to wait", lambda: direct(waits) != "0")
        other.commit()
        other.close()
        ends_unapproved(held)
        assert rows() == "1000", "what nobody approved was deleted"

    @step
    def a_function_that_is_replaced_while_a_statement_waits_voids_its_approval():
        tables()
        function = "CREATE OR REPLACE FUNCTION smoke_is_old(int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT {}'"
        direct(function.format("$1 = 1"), view_over(BIG, "smoke_is_old(id)"))
        uses = lambda: smoke.psql("DEVELOPER", "SELECT id FROM smoke_view", check=False).stdout.strip() == "1"
        smoke.until("the function", uses)
        held = smoke.Held("DELETE FROM smoke_view")
        direct(function.format("true"))
        approve(held.id)
        ends_unapproved(held)
        assert rows() == "1000", "what nobody approved was deleted"
        direct("DROP FUNCTION smoke_is_old CASCADE")

    @step
    def a_lock_keeps_no_old_definition_in_force():
        """The server prints no view over a locked table; all else is known, and approvals are used."""
        tables()
        function = "CREATE OR REPLACE FUNCTION smoke_tells() RETURNS text LANGUAGE sql AS $$ SELECT {}::text $$"
        direct(function.format("'nothing'"))
        tells = lambda: smoke.psql("DEVELOPER", "SELECT smoke_tells()", check=False).stdout.strip()
        smoke.until("the function", lambda: tells() == "nothing")
        other = psycopg2.connect(smoke.url("DIRECT"))
        try:
            other.cursor().execute(f"LOCK TABLE {SMALL} IN ACCESS EXCLUSIVE MODE")
            direct(function.format("(SELECT ssn FROM customers WHERE id = 1)"))
            smoke.until("the new function to be known", lambda: not smoke.SSN.search(tells()), 5.0)
            held = smoke.Held(f"DELETE FROM {BIG}")
            assert approve(held.id).returncode == 0
            out, err = held.end()
            assert out == "DELETE 1000", (out, err)
        finally:
            other.close()
        read_again = lambda: smoke.psql("DEVELOPER", "SELECT id FROM smoke_view", check=False).stdout.strip() == "1"
        smoke.until("the view", read_again)
        direct("DROP FUNCTION smoke_tells")

    @step
    def what_others_make_meanwhile_voids_no_approval():
        tables()
        over = threading.Event()
        made = []

        def make_tables():
            with psycopg2.connect(smoke.url("DIRECT")) as connection:
                connection.autocommit = True
                while not over.wait(0.3):
                    made.append(f"smoke_noise_{len(made)}")
                    connection.cursor().execute(f"CREATE TABLE {made[-1]} AS SELECT 'Ada Lovelace' AS full_name")

        maker = threading.Thread(target=make_tables)
        maker.start()
        try:
            for _ in range(3):
                held = smoke.Held("DELETE FROM smoke_view")
                time.sleep(1.5)
                assert [r["id"] for r in smoke.pending()] == [held.id], "asked for again"
                said = approve(held.id)
                assert said.returncode == 0, said.stderr
                out, err = held.end()
                assert out.startswith("DELETE"), (out, err)
        finally:
            over.set()
            maker.join()
            direct(*[f"DROP TABLE {name}" for name in made])
        assert direct(f"SELECT count(*) FROM {SMALL}") == "0" and rows() == "1000"

    @step
    def twenty_statements_wait_while_the_company_changes():
        tables()
        held = [smoke.Held(f"DELETE FROM {BIG} /* {n} */") for n in range(20)]
        began = time.monotonic()
        for n in range(50):
            person = f"user:crowd{n}"
            smoke.writ("identities", "add", person, token="ADMIN")
            smoke.writ("identities", "groups", person, "developers", token="ADMIN")
        print(f"    100 changes in {time.monotonic() - began:.0f} s", flush=True)
        assert {r["id"] for r in smoke.pending()} == {one.id for one in held}, "somebody was asked again"
        for one in held:
            said = approve(one.id)
            assert said.returncode == 0, said.stderr
            out, err = one.end()
            assert out.startswith("DELETE"), (out, err)
        # Control: under another policy the old request is void.
        one = smoke.Held(f"DELETE FROM {BIG}")
        policy = os.path.join(smoke.DIR, "again.cedar")
        with open(policy, "w", encoding="utf-8") as file:
            file.write('@id("smoke.again") @approvers("dba") @quorum("1") @reason("again")\n'
                       'forbid (principal, action == Action::"WithoutApproval", resource) when { !context.bounded };\n')
        smoke.writ("policy", "apply", policy, token="ADMIN")
        approve(one.id)
        ends_unapproved(one)
        with open(policy, "w", encoding="utf-8") as file:
            file.write("// nothing beside the default pack\n")
        smoke.writ("policy", "apply", policy, token="ADMIN")

    @step
    def approvers_see_all_of_a_text_or_it_is_refused():
        tables()
        padded = lambda size: f"DELETE FROM smoke_view /* {'fine ' * (size // 5)} */ WHERE true OR id = 7"
        done = smoke.psql("DEVELOPER", padded(70_000), check=False)
        assert "54000" in done.stderr and "65536" in done.stderr, done.stderr[:500]
        assert not smoke.pending()
        held = smoke.Held(padded(60_000))
        shown = smoke.writ("approvals", "show", held.id, token="DBA1").stdout
        assert "WHERE true OR id = 7" in shown
        ends_unapproved(held)

    def change_file(*statements):
        path = os.path.join(smoke.DIR, "change.sql")
        with open(path, "w", encoding="utf-8") as file:
            file.write("-- a migration\n" + ";\n".join(statements) + ";\n")
        return path

    def approved_change(*statements):
        path = change_file(*statements)
        asked = smoke.writ("approvals", "request", "--file", path, "--database", "shop", "--json", token="DEVELOPER")
        request = json.loads(asked.stdout)["id"]
        assert approve(request).returncode == 0
        return path, request

    def runs(path, **more):
        return smoke.psql("DEVELOPER", check=False, args=("-f", path), **more)

    @step
    def a_migration_is_approved_as_a_whole():
        tables()
        statements = ["CREATE TABLE smoke_new (id int PRIMARY KEY)", "ALTER TABLE smoke_new ADD COLUMN label text",
                      f"ALTER TABLE {BIG} ADD COLUMN new_id int REFERENCES smoke_new (id)", f"UPDATE {BIG} SET new_id = NULL",
                      f"ALTER TABLE {BIG} DROP COLUMN new_id", "DROP TABLE smoke_new"]
        path, request = approved_change(*statements)
        done = runs(path)
        assert done.returncode == 0 and "NOTICE" not in done.stderr, done.stderr
        shown = smoke.writ("approvals", "show", request, token="DBA1").stdout
        assert shown.count("used") == 5, shown
        asked = "SELECT DISTINCT decision FROM statements WHERE statement_text LIKE 'CALL writ.request_approval%DROP COLUMN new_id%'"
        assert smoke.until("the record", lambda: smoke.lake(asked)) == [{"decision": "hold"}], "who asks is refused nothing"
        # Once: the next time it takes another approval, which is as good.
        path, request = approved_change(*statements)
        done = runs(path)
        assert done.returncode == 0 and "NOTICE" not in done.stderr, done.stderr
        held = smoke.Held(f"UPDATE {BIG} SET id = id")
        ends_unapproved_update(held)

    def ends_unapproved_update(held):
        smoke.writ("approvals", "deny", held.id, "--reason", "no", token="DBA2")
        out, err = held.end()
        assert "57014" in err and not out, (out, err)

    @step
    def a_migration_that_would_store_masks_is_refused():
        path = change_file("CREATE TABLE smoke_contacts (id bigint, phone text)",
                           "INSERT INTO smoke_contacts SELECT id, phone FROM customers", "ALTER TABLE customers DROP COLUMN phone")
        asked = smoke.writ("approvals", "request", "--file", path, "--database", "shop", token="DEVELOPER", check=False)
        assert asked.returncode == 1 and "statement 2" in asked.stderr and "masked" in asked.stderr, asked.stderr

    @step
    def a_migration_that_would_do_something_else_waits():
        tables()
        path, _ = approved_change("DELETE FROM smoke_view")
        direct(view_over(BIG))
        # The edge looks again before it refuses a name, and so knows the view.
        smoke.psql("DEVELOPER", "SELECT FROM nothing_of_this_name", check=False)
        held = smoke.Held("DELETE FROM smoke_view")
        ends_unapproved(held)
        assert rows() == "1000", "what nobody approved was deleted"

    @step
    def nobody_waits_for_a_transaction_that_waits_for_approvers():
        tables()
        path = change_file("BEGIN", f"UPDATE {BIG} SET id = id WHERE id = 1", f"ALTER TABLE {BIG} ADD COLUMN later int", "COMMIT")
        refused = runs(path)
        assert "42501" in refused.stderr and "request=apr-" in refused.stderr, refused.stderr
        [waiting] = smoke.pending()
        assert f"ALTER TABLE {BIG}" in waiting["statement"]
        assert approve(waiting["id"]).returncode == 0
        done = runs(path)
        assert done.returncode == 0, done.stderr
        assert direct(f"SELECT count(later) FROM {BIG}") == "0"
        direct(f"DROP TABLE {SMALL}, {BIG} CASCADE")
