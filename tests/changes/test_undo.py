"""`writ undo` reverses a change after a DBA's approval, or says why it cannot."""

import json
import re

import pytest

from agents.delegation import Delegation
from testkit.dev import SSN, until

from .helpers import Undo, change, changes, create, refused_undo, rows_of, show, undo

pytestmark = pytest.mark.timeout(300)

TABLES = "customers", "products", "orders", "order_items"
STAMPED = """
CREATE TABLE shelves (id int PRIMARY KEY, height int, updated_at timestamptz DEFAULT now(), version int DEFAULT 1);
CREATE TABLE shelf_log (shelf int);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.updated_at = now(); NEW.version := OLD.version + 1; RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE UPDATE ON shelves FOR EACH ROW EXECUTE FUNCTION touch();
CREATE FUNCTION log_shelf() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO shelf_log VALUES (NEW.id); RETURN NULL; END $$;
CREATE TRIGGER log AFTER UPDATE ON shelves FOR EACH ROW EXECUTE FUNCTION log_shelf();
INSERT INTO shelves VALUES (1, 10), (2, 20)
"""


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start("--separate")


def at_once_refused(dev, *options, who="DEVELOPER"):
    """Returns the message of an undo for which nobody is asked."""
    done = dev.writ("undo", "shop", *options, token=who, check=False)
    assert done.returncode == 1 and not dev.pending(), done.stderr
    return done.stderr


def test_a_change_is_shown_undone_and_redone(dev):
    before = rows_of(dev, *TABLES)
    number = change(
        dev,
        "UPDATE products SET stock = stock + 5 WHERE id = 3",
        "UPDATE customers SET phone = '+1 202 555 0100' WHERE id = 2",
        "DELETE FROM order_items WHERE order_id = 4",
    )
    after = rows_of(dev, *TABLES)
    assert after != before, "control"

    shown = show(dev, number)
    assert re.search(r"~ id=3  stock: \d+ → \d+", shown) and "- order_id=4" in shown, shown
    assert "0100" not in shown and re.search("masked for you.*phone", shown), shown
    assert "are not committed" in dev.writ("changes", "show", "shop", number, "9999999", token="DBA1", check=False).stderr
    assert "→ '+1 202 555 0100'" in show(dev, number, who="ADMIN")

    waiting = Undo(dev, number)
    assert re.search(r"wants to undo 1 change of \d+ rows in customers, order_items", waiting.request["summary"])
    assert "public.order_items" in json.dumps(waiting.request) and rows_of(dev, *TABLES) == after
    status, output = waiting.approve().end()
    assert status == 0 and rows_of(dev, *TABLES) == before, output

    [reversal, original] = changes(dev)[:2]
    assert reversal["undoes"] == [int(number)] and original["undone_by"] == reversal["number"]
    assert "was undone by" in at_once_refused(dev, number)
    query = "SELECT statement_text FROM statements WHERE statement_text LIKE '%writ.undo%' AND approval_id IS NOT NULL"
    assert number in str(until("the record", lambda: dev.lake(query), interval=0.3))

    undo(dev, str(reversal["number"]))
    assert rows_of(dev, *TABLES) == after


def test_a_person_undoes_everything_that_an_agent_did(dev):
    before = rows_of(dev, *TABLES)
    statements = [f"UPDATE products SET price_cents = 1 WHERE id = {n}" for n in range(1, 5)]
    statements += [f"DELETE FROM order_items WHERE order_id = {n}" for n in range(10, 13)]
    statements += [f"UPDATE orders SET status = status || '!' WHERE id = {n}" for n in (7, 8, 9)]
    agent = Delegation(dev, "tidy up")
    for statement in statements:
        assert agent.call("propose_change", sql=statement).get("command"), statement
    delegation = agent.id

    made = changes(dev, "--delegation", delegation)
    assert [(it["principal"], it["on_behalf_of"]) for it in made] == [("agent:copilot", "user:dana")] * 10
    undo(dev, str(made[0]["number"]))
    undo(dev, "--delegation", delegation)
    assert rows_of(dev, *TABLES) == before


def test_a_run_is_captured_if_a_rule_asks_and_can_be_undone(dev):
    def run(statement):
        dev.writ("run", "--job", "restock", "--", "psql", "-X", "-d", "shop", "-c", statement, token="DEVELOPER")
        return changes(dev, who="DBA1")[:1]

    newest = changes(dev, who="DBA1")[:1]
    assert run("UPDATE products SET stock = 1 WHERE id = 30") == newest

    dev.apply_policy('@id("images") @row_images permit (principal == User::"dana", action == Action::"Connect", resource);')
    before = rows_of(dev, "products")
    [made] = run("UPDATE products SET stock = 2 WHERE id = 30")
    undo(dev, "--run", made["delegation"])
    assert rows_of(dev, "products") == before
    dev.apply_policy("")


def test_a_row_that_was_changed_since_is_named_and_nothing_is_undone(dev):
    number = change(dev, "UPDATE products SET stock = 77 WHERE id IN (11, 12)")
    dev.direct("UPDATE products SET title = 'Newer' WHERE id = 12")
    now = rows_of(dev, "products")

    assert "were changed since (1 in all): id=12" in refused_undo(dev, number)
    assert rows_of(dev, "products") == now


def test_a_row_that_changes_while_the_undo_waits_for_it_is_named(dev):
    number = change(dev, "UPDATE products SET stock = 77 WHERE id IN (31, 32)")
    writer, cursor = dev.connect("DIRECT", autocommit=False)
    cursor.execute("UPDATE products SET title = 'Newer' WHERE id = 32")
    waiting = Undo(dev, number).approve()
    until("the undo to wait", lambda: dev.as_superuser("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'") == "1", interval=0.1)
    writer.commit()
    writer.close()

    status, output = waiting.end()
    assert status == 1 and "were changed since (1 in all): id=32" in output, output
    assert dev.direct("SELECT DISTINCT stock FROM products WHERE id IN (31, 32)") == "77"


def test_an_undo_does_not_confirm_a_guess_of_a_masked_value(dev):
    outputs = []
    for key, guess in (21, dev.direct("SELECT phone FROM customers WHERE id = 21")), (22, "wrong"):
        earlier = change(dev, f"UPDATE customers SET loyalty_tier = loyalty_tier WHERE id = {key}")
        guessed = change(dev, f"UPDATE customers SET phone = '{guess}' WHERE id = {key}")
        refusal = refused_undo(dev, earlier)
        undo(dev, guessed)
        reversal = str(changes(dev)[0]["number"])
        refusal += refused_undo(dev, earlier, reversal)
        outputs.append(re.sub(r"apr-\w+|\d+", "N", refusal + show(dev, guessed, reversal)))
    assert outputs[0] == outputs[1] and "N updated" in outputs[0]


def test_the_request_names_what_triggers_maintain(dev):
    create(dev, "shelf_log", STAMPED)
    waiting = Undo(dev, change(dev, "UPDATE shelves SET height = 11 WHERE id = 1"))
    assert all(name in json.dumps(waiting.request) for name in ("public.shelves.updated_at", "public.shelves.version", "public.shelf_log"))

    assert waiting.approve().end()[0] == 0
    assert dev.direct("SELECT height, version FROM shelves WHERE id = 1", "SELECT count(*) FROM shelf_log").split() == ["10|3", "2"]


def test_a_later_write_to_a_column_that_is_left_out_stays(dev):
    create(dev, "parcels", """CREATE TABLE parcels (id int PRIMARY KEY, n int, shipped_at timestamp); INSERT INTO parcels VALUES (1, 1);
        CREATE FUNCTION ship() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF NEW.n > 9 THEN NEW.shipped_at := now(); END IF; RETURN NEW; END $$;
        CREATE TRIGGER ship BEFORE UPDATE ON parcels FOR EACH ROW EXECUTE FUNCTION ship()""")
    number = change(dev, "UPDATE parcels SET n = 2 WHERE id = 1")
    dev.direct("UPDATE parcels SET shipped_at = '2027-01-01'")

    undo(dev, number)
    assert dev.direct("SELECT n, shipped_at::date FROM parcels") == "1|2027-01-01"


def test_the_rows_that_a_views_trigger_has_inserted_are_no_history(dev):
    create(dev, "crate_view", """CREATE TABLE crates (id int PRIMARY KEY); CREATE VIEW crate_view AS SELECT id FROM crates;
        CREATE FUNCTION put() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO crates VALUES (NEW.id); RETURN NEW; END $$;
        CREATE TRIGGER put INSTEAD OF INSERT ON crate_view FOR EACH ROW EXECUTE FUNCTION put()""")
    undo(dev, change(dev, "INSERT INTO crate_view VALUES (1)"))
    assert dev.direct("SELECT count(*) FROM crates") == "0"


def test_an_undo_does_only_what_its_request_says(dev):
    number = change(dev, "UPDATE products SET stock = 78 WHERE id = 13")
    plan = json.dumps({"changes": [int(number)], "tables": ["public.orders"], "rows": 1, "left_out": []})
    held = dev.hold(f"SELECT * FROM writ.undo('{plan}')")
    dev.writ("approvals", "approve", held.id, token="DBA1")

    assert "does not name the tables" in held.end()[1]
    assert dev.direct("SELECT stock FROM products WHERE id = 13") == "78"
    for who in "AGENT", "ANALYST":
        assert "42501" in dev.psql(who, f"SELECT * FROM writ.undo('{plan}')", check=False).stderr and not dev.pending()


def test_of_two_undos_at_once_only_one_commits(dev):
    stock = dev.direct("SELECT stock FROM products WHERE id = 14")
    number = change(dev, "UPDATE products SET stock = stock + 1 WHERE id = 14")
    both = [Undo(dev, number), Undo(dev, number, who="ADMIN")]

    blocker, cursor = dev.connect("DIRECT", autocommit=False)
    cursor.execute("SELECT FROM products WHERE id = 14 FOR UPDATE")
    [it.approve() for it in both]
    until("both to wait", lambda: dev.direct("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'") == "2", interval=0.1)
    blocker.close()

    assert sorted(it.end()[0] for it in both) == [0, 1]
    assert dev.direct("SELECT stock FROM products WHERE id = 14") == stock


def test_an_edge_that_dies_in_an_undo_leaves_all_rows_or_none(dev):
    before = rows_of(dev, *TABLES)
    number = change(dev, "DELETE FROM order_items WHERE order_id = 15", "UPDATE products SET stock = stock + 1 WHERE id = 15")
    after = rows_of(dev, *TABLES)

    blocker, cursor = dev.connect("DIRECT", autocommit=False)
    cursor.execute("SELECT FROM products WHERE id = 15 FOR UPDATE")
    waiting = Undo(dev, number).approve()
    running = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%writ.undo(%' AND pid <> pg_backend_pid()"
    until("the undo to wait", lambda: dev.as_superuser(f"{running} AND wait_event_type = 'Lock'").strip() == "1", interval=0.1)
    dev.kill("EDGE")
    blocker.close()

    assert waiting.end()[0] != 0
    until("the undo to end", lambda: dev.as_superuser(running).strip() == "0", interval=0.1)
    dev.bring_back("edge")
    [original] = until("the edge", lambda: changes(dev, number), ignore=AssertionError)
    assert rows_of(dev, *TABLES) == (before if original["undone_by"] else after)


@pytest.mark.parametrize("name, columns, afterwards, reason", [
    ("keyless", "id int, n int", "SELECT 1", "has no primary key"),
    ("altered", "id int PRIMARY KEY, n int", "ALTER TABLE altered DROP n, ADD m int", "the columns of public.altered have changed"),
    ("dropped", "id int PRIMARY KEY, n int", "DROP TABLE dropped", "was dropped"),
    ("edited", "id int PRIMARY KEY, n int", "UPDATE writ.images SET old_row = '(1,9)' WHERE relation = 'edited'::regclass", "were edited"),
    ("expired", "id int PRIMARY KEY, n int", "UPDATE writ.images SET at = at - interval '8 days' WHERE relation = 'expired'::regclass", "has expired"),
])
def test_nobody_is_asked_for_an_undo_that_cannot_work(dev, name, columns, afterwards, reason):
    create(dev, name, f"CREATE TABLE {name} ({columns}); INSERT INTO {name} VALUES (1, 1)")
    number = change(dev, f"UPDATE {name} SET n = 2 WHERE id = 1")
    dev.direct(afterwards)
    assert reason in at_once_refused(dev, number)


def test_a_change_that_also_wrote_to_a_table_without_images_is_not_half_undone(dev):
    create(dev, "blind", "CREATE TABLE blind (id int PRIMARY KEY)")
    dev.direct("ALTER TABLE blind DISABLE TRIGGER writ_images")
    update, immediate = "UPDATE products SET stock = 9 WHERE id = 31", "SET CONSTRAINTS ALL IMMEDIATE"
    for key, first in enumerate([[update], [immediate, update], [update, immediate, immediate], [update, "SAVEPOINT s", immediate, "ROLLBACK TO s"]]):
        number = change(dev, *first, f"INSERT INTO blind VALUES ({key})")
        assert "public.blind had no row images" in at_once_refused(dev, number), first
    undo(dev, change(dev, immediate, update))

    dev.direct("ALTER TABLE blind DISABLE TRIGGER writ_truncate", """CREATE FUNCTION fill_blind() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO blind VALUES (9); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER zz_late AFTER UPDATE OF title ON products INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fill_blind()""")
    for last in "TRUNCATE blind", "UPDATE products SET title = title WHERE id = 31":
        dev.run(["psql", "-X", dev.url("DIRECT"), "-c", f"{update}; {last}"], PGOPTIONS="-c writ.images=user:dana")
        assert "public.blind had no row images" in at_once_refused(dev, str(changes(dev, "--limit", "1")[0]["number"])), last
    dev.direct("DROP TABLE blind; DROP FUNCTION fill_blind CASCADE")


def test_a_truncation_and_a_huge_change_are_listed_but_cannot_be_undone(dev):
    create(dev, "huge", "CREATE TABLE huge (id int PRIMARY KEY)")
    for statement, reason in ("INSERT INTO huge SELECT generate_series(1, 250001)", "more than 250,000 rows"), ("TRUNCATE huge", "truncated public.huge"):
        dev.run(["psql", "-X", dev.url("DIRECT"), "-c", statement], PGOPTIONS="-c writ.images=user:dana")
        assert reason in at_once_refused(dev, str(changes(dev, "--limit", "1")[0]["number"]))
    dev.direct("DELETE FROM writ.images WHERE relation = 'huge'::regclass")


def test_the_error_of_an_undo_quotes_no_value(dev):
    create(dev, "badges", "CREATE TABLE badges (id int PRIMARY KEY, ssn text UNIQUE); INSERT INTO badges VALUES (1, '512-45-6789')")
    number = change(dev, "DELETE FROM badges WHERE id = 1")
    dev.direct("INSERT INTO badges VALUES (2, '512-45-6789')")

    output = refused_undo(dev, number)
    assert "badges_ssn_key" in output and not SSN.search(output), output

    dev.direct("""DELETE FROM badges; CREATE FUNCTION shout() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        RAISE NOTICE 'got %', reverse(NEW.ssn); RAISE object_not_in_prerequisite_state USING MESSAGE = reverse(NEW.ssn); END $$;
        CREATE TRIGGER shout BEFORE INSERT ON badges FOR EACH ROW EXECUTE FUNCTION shout()""")
    output = refused_undo(dev, number)
    assert "a trigger, a lock or a privilege stopped it" in output and "9876" not in output, output
