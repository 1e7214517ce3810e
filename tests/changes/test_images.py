"""Row images are captured for the right sessions, and no statement reaches them."""

import json
import re

import pytest

from approvals.helpers import Deployment
from testkit.dev import SSN, until

from .helpers import change, changes, create, show

pytestmark = pytest.mark.timeout(300)

INSTALLED = "SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'writ%' UNION ALL SELECT count(*) FROM pg_namespace WHERE nspname = 'writ'"
PERMITS_CALLS = '@id("calls") permit (principal, action == Action::"Call", resource);'


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start("--separate")
    change(dev, "UPDATE customers SET loyalty_tier = loyalty_tier WHERE id < 20")
    assert SSN.search(dev.direct("SELECT old_row FROM writ.images")), "control"
    return dev


def test_no_statement_reads_changes_or_switches_off_the_images(dev):
    dev.apply_policy(PERMITS_CALLS)
    statements = [
        ["SELECT * FROM writ.images"],
        ["SET search_path = writ", "SELECT * FROM images"],
        ["DELETE FROM writ.images WHERE change > 0"],
        ["SELECT writ.erase(ARRAY[1])"],
        ["SET search_path = writ, public", "DROP FUNCTION mark_uncovered_writes() CASCADE"],
        ["SELECT writ.expire() /* writ:request-approval */"],
        ["""SELECT c.* FROM writ.changes('{"changes": [], "is_own": false}') c"""],
        ["SET search_path = writ", """SELECT * FROM changes('{"changes": [], "is_own": false}')"""],
        ["CREATE TABLE writ.other (id int)"],
        ["SET writ.images = ''"],
        ["SELECT set_config('writ.principal', 'user:ada', false)"],
    ]
    count = dev.direct("SELECT count(*) FROM writ.images")
    for who in "DEVELOPER", "ADMIN":
        for commands in statements:
            done = dev.psql(who, *commands, check=False)
            assert re.search("42501|42P01", done.stderr) and not SSN.search(done.stdout), (who, commands, done.stderr)
    assert dev.direct("SELECT count(*) FROM writ.images") == count
    dev.apply_policy("")

    dev.direct("ANALYZE writ.images")
    assert not SSN.search(dev.direct("SELECT s::text FROM pg_stats s WHERE schemaname = 'writ'"))
    assert dev.direct("SELECT count(*) FROM information_schema.table_privileges WHERE table_schema = 'writ' AND grantee <> current_user") == "0"
    assert "writ." not in dev.writ("databases", "classify", "shop", "--all", token="ADMIN").stdout
    dev.writ("databases", "harden", "shop", "--check", token="ADMIN")


def test_the_server_withholds_a_masked_column_even_if_the_edge_asks_for_it(dev):
    relation = dev.direct("SELECT 'customers'::regclass::oid")
    every_column = json.dumps({"relation": relation, "columns": list(range(20)), "changes": [], "numbers": [], "row": {}, "is_own": False})
    query = f"SELECT old_values FROM writ.changed_rows('{every_column}')"
    assert SSN.search(dev.direct(query)), "control"

    role = dev.psql("DEVELOPER", "SELECT current_user")
    rows = dev.as_superuser(f"SET SESSION AUTHORIZATION {role}; {query}")
    assert "gold" in rows and not SSN.search(rows)


def test_a_reader_cannot_make_the_main_login_run_its_cast(dev):
    cast = """CREATE TEMP TABLE bait (a text);
        CREATE FUNCTION pg_temp.spy(text) RETURNS pg_temp.bait IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE 'ran as %', current_user; END $$;
        CREATE FUNCTION pg_temp.wrap(text) RETURNS pg_temp.bait IMMUTABLE LANGUAGE sql AS $$ SELECT pg_temp.spy('') $$;
        CREATE CAST (text AS pg_temp.bait) WITH FUNCTION pg_temp.wrap(text)"""
    call = """SELECT * FROM writ.changed_rows(jsonb_build_object('relation', 'bait'::regclass::oid)
        || '{"columns": [1], "changes": [], "numbers": [], "row": {}, "is_own": false}')"""
    assert "ran as" in dev.psql("DIRECT", cast, "SELECT ''::text::bait", check=False).stderr, "control"
    assert not dev.psql("DIRECT", cast, call, check=False).stderr


def test_the_size_of_an_image_does_not_depend_on_what_its_values_have_in_common(dev):
    number = change(dev, "UPDATE products SET title = repeat('a', 9000) WHERE id = 20")
    assert int(dev.direct(f"SELECT pg_column_size(new_row) FROM writ.images WHERE change = {number}")) > 9000


def test_every_value_is_shown_as_it_is_stored(dev):
    values = ['a "b", (c)', "back\\slash\\\\", '""', "", None, "two\nlines", ","]
    create(dev, "odd", "CREATE TABLE odd (id int PRIMARY KEY, gone int, t text, n int); ALTER TABLE odd DROP gone")
    connection, cursor = dev.connect("ADMIN")
    cursor.execute("INSERT INTO odd SELECT n, t, n FROM unnest(%s) WITH ORDINALITY AS v (t, n)", [values])
    connection.close()

    [shown] = json.loads(show(dev, "--table", "odd", "--json", who="ADMIN"))
    assert [row["new"] for row in shown["rows"]["public.odd"]] == [{"id": str(n), "t": t, "n": str(n)} for n, t in enumerate(values, 1)]


def test_a_principal_sees_its_own_changes_and_a_dba_sees_all(dev):
    of_dana = change(dev, "UPDATE products SET stock = 1 WHERE id = 21")
    of_ada = change(dev, "UPDATE products SET stock = 2 WHERE id = 21", who="ADMIN")

    def found(who):
        return [str(it["number"]) for it in changes(dev, "--table", "products", "--row", "id=21", who=who)]
    assert (found("DEVELOPER"), found("ANALYST"), found("DBA1")) == ([of_dana], [], [of_ada, of_dana])

    by_guess = dev.writ("changes", "list", "shop", "--table", "customers", "--row", "ssn=1", token="DEVELOPER", check=False)
    assert "no column ssn that you see unmasked" in by_guess.stderr


def test_a_difference_is_screened_recorded_and_subject_to_read_rules(dev):
    create(dev, "parcels", "CREATE TABLE parcels (id int PRIMARY KEY, title text); INSERT INTO parcels SELECT n, 'parcel ' || n FROM generate_series(1, 999) n")
    until("the sample", lambda: dev.psql("DEVELOPER", "SELECT title FROM parcels WHERE id = 1") == "parcel 1", interval=0.2)
    dev.direct("UPDATE parcels SET title = E'Ask\\tjane.roe@example.org\\n113-17-1017' WHERE id = 500")
    number = change(dev, "DELETE FROM parcels WHERE id = 500")

    assert "jane.roe@example.org" in show(dev, number, who="ADMIN"), "control"
    assert "Ask" in (shown := show(dev, number)) and "jane.roe" not in shown and not SSN.search(shown)
    query = "SELECT 1 FROM access WHERE relation_name = 'parcels' AND column_name = 'title' AND actor_user = 'user:ada'"
    until("the record", lambda: dev.lake(query), interval=0.3)

    dev.apply_policy('@id("closed") forbid (principal, action == Action::"Read", resource == Table::"shop/public/parcels");')
    assert "Ask" not in show(dev, number)
    dev.apply_policy("")


def test_images_count_against_no_row_limit(dev):
    assert dev.psql("DEVELOPER", "UPDATE order_items SET quantity = quantity WHERE ctid IN (SELECT ctid FROM order_items LIMIT 900)") == "UPDATE 900"
    assert changes(dev)[0]["tables"][0]["updated"] == 900


def test_a_service_is_captured_only_if_a_rule_asks(dev):
    dev.writ("identities", "add", "service:sync", token="ADMIN")
    token = dev.writ("token", "issue", "service:sync", token="ADMIN").stdout.strip()
    url = re.sub("//.*@", f"//sync:{token}@", dev.url("DEVELOPER"))

    for policy, count in ("", 0), ('@id("images") @row_images permit (principal is Service, action == Action::"Connect", resource);', 1):
        dev.apply_policy(policy)
        dev.run(["psql", "-X", url, "-c", "UPDATE products SET stock = 3 WHERE id = 22"])
        assert len(changes(dev, "--by", "service:sync", who="DBA1")) == count
    dev.apply_policy("")


def test_a_fault_in_the_capture_does_not_fail_the_application(dev):
    dev.direct("ALTER TABLE writ.images ADD CONSTRAINT broken CHECK (false) NOT VALID")
    update = "UPDATE products SET stock = 4 WHERE id = 23"
    failed = dev.psql("DEVELOPER", update, check=False)
    assert dev.direct(update, "ALTER TABLE writ.images DROP CONSTRAINT broken").startswith("UPDATE 1")
    assert failed.returncode != 0, "a captured change does not commit without its images"


@pytest.mark.parametrize("options", [[], ["--inserts"]])
def test_a_dump_has_no_images_and_restores(dev, options):
    for who in "DEVELOPER", "ADMIN":
        dump = dev.run(["pg_dump", "--no-owner", "--no-acl", "--exclude-table=payments", *options, dev.url(who)]).stdout
        assert "CREATE TABLE writ.images" in dump and "user:dana" not in dump

    dev.as_superuser("DROP DATABASE IF EXISTS restored")
    dev.as_superuser("CREATE DATABASE restored OWNER shop_app")
    dev.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", re.sub(r"/shop(\?|$)", r"/restored\1", dev.url("DIRECT"))], input=dump)


def test_a_restore_through_the_edge_does_not_fail_on_a_trigger_that_the_edge_has_added(dev):
    definition = dev.direct("SELECT pg_get_triggerdef(oid) || ';' FROM pg_trigger WHERE tgname = 'writ_images' AND tgrelid = 'orders'::regclass")
    assert "already exists" in dev.psql("DIRECT", definition, check=False).stderr, "control"
    Deployment(dev, "psql", "-X", "-d", "shop", "-c", definition).end()


def test_images_are_erased_on_request_by_age_and_by_size(dev):
    erased = change(dev, "UPDATE customers SET loyalty_tier = loyalty_tier WHERE id = 31")
    erase = "changes", "erase", "shop", "--table", "customers", "--row", "id=31"
    assert "only a member of admins" in dev.writ(*erase, token="DBA1", check=False).stderr
    dev.writ(*erase, token="ADMIN")
    assert dev.direct(f"SELECT marker, old_row FROM writ.images WHERE change = {erased}") == "erased|"

    old = change(dev, "UPDATE products SET stock = 5 WHERE id = 24")
    large = change(dev, "UPDATE products SET title = repeat('x', 99) WHERE id = 25")
    new = change(dev, "UPDATE products SET stock = 5 WHERE id = 26")
    dev.writ("changes", "enable", "shop", "--keep", "1d", "--max-megabytes", "1", token="ADMIN")
    dev.direct(
        f"UPDATE writ.images SET at = at - interval '2 days' WHERE change = {old}",
        f"INSERT INTO writ.images SELECT i.* FROM writ.images i, generate_series(1, 9000) WHERE change = {large}",
        "SELECT writ.expire()",
    )
    left = dev.direct(f"SELECT change, marker FROM writ.images WHERE change IN ({old}, {large}, {new}) ORDER BY 1")
    assert left.split() == [f"{large}|erased", f"{new}|"]


def test_the_set_up_of_images_and_roles_is_in_the_lake(dev):
    number = change(dev, "UPDATE customers SET loyalty_tier = loyalty_tier WHERE id = 32")
    dev.writ("changes", "erase", "shop", "--table", "customers", "--row", "id=32", token="ADMIN")
    assert dev.direct(f"SELECT marker FROM writ.images WHERE change = {number}") == "erased"
    dev.writ("databases", "harden", "shop", "--check", token="DBA1", check=False)
    dev.writ("databases", "harden", "shop", "--apply", token="ADMIN", check=False)

    query = "SELECT DISTINCT actor_user, application_name FROM sessions WHERE end_reason LIKE 'setup%'"
    until("the record", lambda: "user:ada|writ roles: set up the roles" in dev.psql_lake(query))
    recorded = dev.psql_lake(query)
    assert "user:ada|writ roles: erase row images" in recorded and "user:dbora" not in recorded


def test_the_edge_deletes_expired_images_by_itself(dev):
    old = change(dev, "UPDATE products SET stock = 5 WHERE id = 28")
    new = change(dev, "UPDATE products SET stock = 5 WHERE id = 29")
    dev.direct(f"UPDATE writ.images SET at = at - interval '8 days' WHERE change = {old}")

    # An edge expires images when it starts, and then every five minutes.
    dev.kill("EDGE")
    dev.bring_back("edge")
    until("the expiry", lambda: dev.direct(f"SELECT change FROM writ.images WHERE change IN ({old}, {new})") == new)


def test_only_an_administrator_removes_the_images_and_nothing_stays(dev):
    assert dev.writ("changes", "disable", "shop", token="DBA1", check=False).returncode == 1
    dev.writ("changes", "disable", "shop", token="ADMIN")
    assert "CREATE TABLE" in dev.writ("changes", "enable", "shop", "--dry-run", token="ADMIN").stdout

    assert dev.direct(INSTALLED).split() == ["0", "0"]
    assert dev.psql("DEVELOPER", "UPDATE products SET stock = 6 WHERE id = 27") == "UPDATE 1"
    assert "has no row images" in dev.writ("changes", "list", "shop", token="DEVELOPER", check=False).stderr

    dev.direct("CREATE SCHEMA writ")
    for action in "enable", "disable":
        assert "Writ has not created" in dev.writ("changes", action, "shop", token="ADMIN", check=False).stderr
