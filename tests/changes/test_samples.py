"""An approver sees the first rows of a held statement under their own masks, and whether it can be undone."""

import json
import re

import pytest

from testkit.dev import SSN, until

from .helpers import changes, create, rows_of

pytestmark = pytest.mark.timeout(300)

CANARY = "heliotrope"
HOLDS_WRITES = '@id("all") @approvers("dba") forbid (principal, action == Action::"WithoutApproval", resource) when { context.writes };'
FAMILY = f"""
CREATE TABLE racks (id int PRIMARY KEY, color text, ssn text);
CREATE TABLE slots (id int PRIMARY KEY, rack int REFERENCES racks ON DELETE CASCADE, size int);
INSERT INTO racks SELECT n, '{CANARY}', '113-17-' || 1000 + n FROM generate_series(1, 40) n;
INSERT INTO slots SELECT n, n, 100 + n FROM generate_series(1, 40) n;
CREATE FUNCTION first_ssn() RETURNS text LANGUAGE sql STABLE AS $$ SELECT min(ssn) FROM racks $$
"""


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    create(dev, "slots", FAMILY)
    until("the classification", lambda: dev.psql("DEVELOPER", "SELECT min(color) FROM racks") == CANARY, interval=0.2)
    return dev


def sample(dev, held, who="DBA1"):
    done = dev.writ("approvals", "show", held.id, "--sample", token=who, check=False)
    return done.stdout + done.stderr


def deny(dev, held):
    """Denies a request, and returns what its approver was shown."""
    shown = dev.writ("approvals", "show", held.id, token="DBA1").stdout
    dev.writ("approvals", "deny", held.id, "--reason", "only a test", token="DBA1")
    held.end()
    return " ".join(shown.split())


def test_each_viewer_sees_old_and_new_rows_under_their_own_masks(dev):
    before = rows_of(dev, "racks")
    held = dev.hold("UPDATE racks SET color = upper(color), ssn = '000-00-0000'")

    masked = sample(dev, held)
    assert f"~ id=1  color: {CANARY} → {CANARY.upper()}, ssn: assigned" in masked and not SSN.search(masked), masked
    assert "public.racks: 40 updated" in masked and "30 more not shown" in masked
    assert "ssn: 113-17-1001 → 000-00-0000" in sample(dev, held, "ADMIN")

    shown = deny(dev, held)
    assert "can be undone" in shown and f"writ approvals show {held.id} --sample" in shown
    assert rows_of(dev, "racks") == before and not changes(dev, who="DBA1")


def test_a_dry_run_makes_one_guess_of_a_masked_column_and_is_charged_for_it(dev):
    for value in "'113-17-' || 1000 + id", "(SELECT size::text FROM slots WHERE slots.id = racks.id)":
        assert "masked for the requester" in deny(dev, dev.hold(f"UPDATE racks SET ssn = {value}"))

    for index in "(ssn)", "(lower(ssn))", "(id) WHERE ssn > ''":
        dev.direct(f"CREATE INDEX guessed ON racks {index}")
        assert "that an index or a constraint uses" in deny(dev, dev.hold("UPDATE racks SET ssn = '1'"))
        dev.direct("DROP INDEX guessed")

    dev.apply_policy('@id("few") @bits_per_hour("7") permit (principal == User::"dana", action == Action::"Connect", resource);')
    shown = [deny(dev, dev.hold(f"UPDATE racks SET ssn = '{guess}'")) for guess in range(7)]
    assert "40 rows updated" in shown[0] and "budget for changes to masked columns is used up" in shown[-1]
    dev.apply_policy("")


def test_a_sample_has_cascades_and_follows_read_rules(dev):
    dev.apply_policy('@id("closed") forbid (principal in Group::"dba", action == Action::"Read", resource == Table::"shop/public/slots");')
    held = dev.hold("DELETE FROM racks")

    assert "- id=1  rack=1, size=101" in sample(dev, held, "DEVELOPER"), "control"
    assert "reads data of public.slots that is masked or closed for you" in sample(dev, held), "the cascade reads its key"
    deny(dev, held)

    held = dev.hold("UPDATE racks SET color = (SELECT size::text FROM slots WHERE slots.id = racks.id)")
    assert "→ 101" in sample(dev, held, "DEVELOPER") and "masked or closed for you" in sample(dev, held)
    deny(dev, held)
    dev.apply_policy("")


def test_no_value_of_a_sample_leaves_the_database(dev):
    held = dev.hold("UPDATE racks SET color = reverse(color)")
    assert CANARY[::-1] in sample(dev, held), "control"
    deny(dev, held)
    until("the record", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%writ.changed_rows%'"), interval=0.3)

    assert CANARY[::-1] in dev.direct("SELECT images FROM writ.samples"), "control"
    holders = dev.run(["grep", "-rlaF", CANARY[::-1], dev.dir], check=False).stdout.split()
    assert all("/postgres/" in path for path in holders), holders
    assert CANARY[::-1] not in str(dev.lake("SELECT * FROM statements")) + dev.writ("approvals", "show", held.id, "--json", token="DBA1").stdout


@pytest.mark.parametrize("statement", [
    "UPDATE racks SET color = 'late' WHERE ssn > '113-17-1020'",
    "DELETE FROM slots WHERE first_ssn() > '1'",
    "DELETE FROM racks WHERE ssn = '113-17-1003'",
])
def test_a_viewer_needs_every_column_that_the_statement_has_read(dev, statement):
    dev.apply_policy(HOLDS_WRITES)
    held = dev.hold(statement, who="ADMIN")
    assert "id=" in sample(dev, held, "ADMIN"), "control"
    assert "id=" not in (shown := sample(dev, held)) and "masked or closed for you" in shown, shown

    # The database checks that the caller has named the sample's own sources.
    taken = json.loads(dev.writ("approvals", "show", held.id, "--json", token="DBA1").stdout)["impact"]["dry_run"]["sample"]
    unnamed = json.dumps({"sample": taken["id"], "table": taken["tables"][0]["name"]})
    assert dev.psql("DBA1", f"SELECT * FROM writ.changed_rows('{unnamed}')") == ""
    deny(dev, held)
    dev.apply_policy("")


@pytest.mark.parametrize("table, condition, test, is_shown", [
    ("by_own_row", "", "NEW.ssn > '113-17-1002'", False),
    ("by_other_table", "", "EXISTS (SELECT FROM public.racks r WHERE r.id = NEW.id AND r.ssn > '113-17-1002')", False),
    ("by_condition", "WHEN (NEW.ssn > '113-17-1002')", "true", False),
    ("by_harmless_column", "WHEN (NEW.id > 2)", "NEW.size > 0", True),
])
def test_a_viewer_needs_every_column_that_a_trigger_has_read(dev, table, condition, test, is_shown):
    create(dev, table, f"""CREATE TABLE {table} (id int PRIMARY KEY, size int, flag int, ssn text);
        INSERT INTO {table} SELECT id, 1, 0, ssn FROM racks;
        CREATE FUNCTION flag_{table}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF {test} THEN NEW.flag := 1; END IF; RETURN NEW; END $$;
        CREATE TRIGGER flags BEFORE UPDATE ON {table} FOR EACH ROW {condition} EXECUTE FUNCTION flag_{table}()""")
    until("the table", lambda: dev.psql("DBA1", f"SELECT flag FROM {table} WHERE id = 1", check=False).stdout.strip() == "0", interval=0.2)

    held = dev.hold(f"UPDATE {table} SET size = 2", who="ADMIN")
    assert "id=3  size: 1 → 2, flag: 0 → 1" in sample(dev, held, "ADMIN"), "control"
    shown = sample(dev, held)
    deny(dev, held)
    assert ("flag: 0 → 1" in shown) == is_shown and ("one of its triggers reads" in shown) != is_shown, shown


def test_a_copy_of_a_masked_column_shows_no_value(dev):
    held = dev.hold("UPDATE racks SET color = reverse(ssn)", who="ADMIN")
    assert "id=" not in sample(dev, held)
    deny(dev, held)


def test_a_long_value_is_cut_off_and_its_row_stays_in_the_sample(dev):
    held = dev.hold("""UPDATE racks SET color = repeat('a"b\\,', 20000)""")
    [table] = json.loads(dev.writ("approvals", "show", held.id, "--sample", "--json", token="DBA1").stdout)
    assert len(table["rows"]) == 10 and re.fullmatch(r'(a"b\\,){100}\.\.\. #\w+', table["rows"][0]["new"]["color"])
    deny(dev, held)


def test_only_a_dry_run_can_take_a_sample_and_no_statement_reads_them(dev):
    role = dev.psql("DEVELOPER", "SELECT current_user")
    direct = f"SET SESSION AUTHORIZATION {role}; SET writ.images = ''; UPDATE racks SET color = color; SELECT * FROM writ.take_sample(); ROLLBACK"
    assert not SSN.search(dev.as_superuser(f"BEGIN; {direct}"))
    assert SSN.search(dev.as_superuser(f"BEGIN; SELECT writ.open_sample('', txid_current()); {direct}")), "control"

    for statement in "SELECT * FROM writ.samples", "SELECT * FROM writ.take_sample()", "SELECT writ.open_sample('', 1)":
        assert re.search("42501|42P01", dev.psql("ADMIN", statement, check=False).stderr), statement
    assert CANARY[::-1] not in dev.run(["pg_dump", dev.url("ADMIN")]).stdout


def test_a_sample_is_erased_on_request_and_expires(dev):
    held = dev.hold("UPDATE slots SET size = 0")
    dev.direct("UPDATE writ.samples SET at = at - interval '25 hours'", "SELECT writ.expire()")
    assert "has expired" in sample(dev, held)
    deny(dev, held)

    held = dev.hold("UPDATE slots SET size = 1")
    assert "size: 101 → 1" in sample(dev, held), "control"
    dev.writ("changes", "erase", "shop", "--table", "slots", "--row", "id=1", token="ADMIN", check=False)
    assert "has expired" in sample(dev, held)
    deny(dev, held)


def test_no_sample_shows_the_rows_that_a_masked_foreign_key_selects(dev):
    create(dev, "cases", """CREATE TABLE conditions (code int PRIMARY KEY); INSERT INTO conditions VALUES (1), (2);
        CREATE TABLE cases (id int PRIMARY KEY, code int REFERENCES conditions ON DELETE SET NULL); INSERT INTO cases VALUES (7, 1), (8, 2)""")
    dev.writ("databases", "classify", "shop", "public.cases.code", "--set", "pii.salary", "--ahead", token="ADMIN")
    until("the mask", lambda: dev.psql("DBA1", "SELECT code FROM cases WHERE id = 7") != "1", interval=0.2)

    held = dev.hold("WITH d AS (DELETE FROM conditions WHERE code = 1) UPDATE slots SET size = size", who="ADMIN")
    assert "id=7" not in sample(dev, held) and "id=7" in sample(dev, held, who="ADMIN")
    deny(dev, held)


def test_a_long_value_is_not_cut_inside_a_card_number(dev):
    held = dev.hold("UPDATE racks SET color = repeat('word ', 97) || '4000791901047296 and more'")
    shown = dev.writ("approvals", "show", held.id, "--sample", "--json", token="DBA1").stdout
    deny(dev, held)
    assert "word... #" in shown and "word 400079" not in shown


def test_a_request_says_why_it_cannot_be_undone(dev):
    create(dev, "loose", "CREATE TABLE loose (n int); INSERT INTO loose SELECT generate_series(1, 5)")
    assert "cannot be undone, because public.loose has no primary key" in deny(dev, dev.hold("UPDATE loose SET n = 2"))
    assert "cannot be undone, because it truncates a table" in deny(dev, dev.hold("TRUNCATE slots"))
    assert "cannot be undone, because it changes the schema" in deny(dev, dev.hold("DROP TABLE slots"))

    dev.direct("ALTER TABLE slots DISABLE TRIGGER writ_images")
    assert "because public.slots had no row images" in deny(dev, dev.hold("DELETE FROM racks"))


def test_a_database_without_images_says_so_and_is_still_measured(dev):
    dev.writ("changes", "disable", "shop", token="ADMIN")
    held = dev.hold("UPDATE racks SET color = 'red'")

    assert "sample" not in json.loads(dev.writ("approvals", "show", held.id, "--json", token="DBA1").stdout)["impact"]["dry_run"]
    shown = deny(dev, held)
    assert "racks: 40 rows updated" in shown and "this database has no row images" in shown
