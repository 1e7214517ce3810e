"""The report on the objects that fail under the limited roles. The tests run in order, and run every remedy that it prints."""

import json
import pathlib
import re
import shlex
import urllib.parse

import pytest

from masking.test_extended_roles import add, psql_on
from testkit import tools
from testkit.dev import until

pytestmark = pytest.mark.timeout(400)

GOOD_TRIGGERS = ["good_row", "good_query", "good_dynamic", "good_stamp"]
TRIGGERS = ["copies", "nested", "by_procedure", "whole_row", "by_view", "dynamic", "upserts", "refreshes", '"Needs Grant"', "reads_closed",
            "of_superuser", "creates", "by_operator", "by_cast", "guarded", "guarded_deep"]
CLOSED_TABLES = ["tenants", "restrictive", "for_main", "for_roles", "by_name", "by_membership", "deep"]
VIEWS = ["own_rows", "deep_rows", "tenant_ids", "doubles", "basics", "window_ids", "all_tenants"]

UPDATE = "UPDATE {} SET n = 1 WHERE id = 2"
COUNT = "SELECT count(*), sum(id) FROM {}"
# Each object that the report must name, and a statement that uses it.
FAILING = {
    **{f"trigger t on public.{name}": ("DEVELOPER", UPDATE.format(name)) for name in TRIGGERS},
    **{f"row security on public.{name}": ("DEVELOPER", COUNT.format(name)) for name in CLOSED_TABLES},
    **{f"view public.{name}": ("ANALYST", COUNT.format(name)) for name in VIEWS},
    "policy p on public.ungranted": ("ANALYST", COUNT.format("ungranted")),
    "policy p on public.by_tag": ("ANALYST", COUNT.format("by_tag")),
    "a default, check or trigger condition of public.coded": ("DEVELOPER", "INSERT INTO coded (id) VALUES (1)"),
}
WORKING = [
    *(("DEVELOPER", UPDATE.format(name)) for name in GOOD_TRIGGERS),
    *(("ANALYST", COUNT.format(name)) for name in ("good_tenants", "good_plans", "good_emails")),
    ("DEVELOPER", "UPDATE zones SET area = ST_Point(3, 4) WHERE id = 1"),
    ("ANALYST", "SELECT count(srid) FROM spatial_ref_sys"),
]

# Ways in which a trigger on `staff` copies an address. `{0}` is a table (id, v), and `{0}_add(id, label, v)` inserts into it.
COPIES = {
    "comment": "PERFORM {0}_add(NEW.id, -- 1) the key\n '', /* 2); the row */ to_jsonb(NEW)::text)",
    "string": "PERFORM {0}_add(NEW.id, '1) address; ', NEW.email)",
    "string_in_values": "INSERT INTO {0} VALUES (NEW.id, 'a), b; ' || NEW.email)",
    "string_in_update": "UPDATE {0} SET v = 'from where ' || NEW.email",
    "second_row": "INSERT INTO {0} VALUES (1, ''), (2, NEW.email)",
    "renaming_view": "INSERT INTO {0} (id, v) SELECT c.id, c.address FROM contacts AS c",
    "renaming_alias": "INSERT INTO {0} (id, v) SELECT s.a, s.b FROM staff AS s (a, b)",
    "row_function": "INSERT INTO {0} (id, v) SELECT s.id, s.as_text FROM staff AS s",
    "whole_row": "INSERT INTO {0} (id, v) SELECT s.id, s::text FROM staff AS s",
    "function_in_argument": "PERFORM {0}_add(NEW.id, '', address_of(NEW.id))",
    "function_with_view": "PERFORM {0}_fetch(NEW.id)",
    "setting": "PERFORM set_config('app.v', NEW.email, true); PERFORM {0}_add(NEW.id, '', current_setting('app.v'))",
    "setting_in_function": "PERFORM set_config('app.v', NEW.email, true); PERFORM {0}_recall(NEW.id)",
    "inner_variable": "DECLARE x text := NEW.email; BEGIN INSERT INTO {0} VALUES (NEW.id, x); END",
    "other_table": "DECLARE x text; BEGIN SELECT email INTO x FROM members; INSERT INTO {0} VALUES (NEW.id, x); END",
    "dynamic_namesake": "EXECUTE 'INSERT INTO {0} (id, v) VALUES ($1, $2)' USING NEW.id, NEW.email",
    "star_namesake": "PERFORM NEW.v; INSERT INTO {0} SELECT * FROM contacts",
    "assembled": "DECLARE q text := 'INSERT INTO {0} VALUES (1, $1)'; BEGIN EXECUTE q USING NEW.email; END",
}
# Ways in which a trigger fills its own table `{0}` (id, v) from another table.
LOOKUPS = {
    "function": "NEW.v := email_of(NEW.id)",
    "nested_function": "NEW.v := address_of(NEW.id)",
    "view": "SELECT address INTO NEW.v FROM contacts WHERE id = NEW.id",
    "variable": "DECLARE x text := email_of(NEW.id); BEGIN NEW.v := x; END",
    "row": "DECLARE r record; BEGIN SELECT * INTO r FROM members WHERE id = NEW.id; NEW.v := r::text; END",
    "loop": "FOR NEW.v IN SELECT email FROM members LOOP END LOOP",
    "alias": "DECLARE n ALIAS FOR NEW; BEGIN n.v := email_of(NEW.id); END",
    "update": "UPDATE {0} SET v = email_of(id) WHERE id <> NEW.id",
}


@pytest.fixture(scope="module")
def dev(new_dev):
    """A database whose roles are off and do not exist."""
    tools.debian("postgresql-postgis")
    dev = new_dev().start().use_main_login_only()
    until("the main login", lambda: dev.psql("DEVELOPER", "SELECT current_user", check=False).stdout == "shop_app\n")
    dev.as_superuser("DROP OWNED BY shop_writer, shop_restricted; DROP ROLE shop_writer, shop_restricted")

    dev.psql("DIRECT", args=["-f", pathlib.Path(__file__).with_name("schema_report.sql")])
    dev.as_superuser("""
        CREATE EXTENSION postgis; CREATE EXTENSION postgis_topology; CREATE EXTENSION postgis_raster;
        ALTER FUNCTION of_superuser_f OWNER TO postgres;
        CREATE SCHEMA vault; CREATE TABLE vault.items AS SELECT generate_series(1, 4) AS id;
        CREATE VIEW all_tenants AS SELECT id FROM good_tenants;
        CREATE VIEW window_ids AS SELECT id FROM vault.items; GRANT SELECT ON window_ids, all_tenants TO shop_app""")
    dev.direct("CREATE TABLE zones AS SELECT 1 AS id, ST_Point(1, 2) AS area")
    until("the classification", lambda: "public.zones.id" in classifications(dev), 90, 0.5)
    dev.writ("databases", "classify", "shop", "public.by_tag.kind", "--set", "pii.name", token="ADMIN")
    return dev


@pytest.fixture(scope="module")
def with_roles(dev):
    assert harden(dev, "--apply").returncode == 0
    dev.direct("CREATE POLICY extra ON for_roles TO shop_writer USING (true)")


def harden(dev, *options):
    return dev.writ("databases", "harden", "shop", *options, token="ADMIN", check=False)


def classifications(dev):
    return {row["column"]: row for row in json.loads(dev.writ("databases", "classify", "shop", "--all", "--json", token="ADMIN").stdout)}


def reported(dev):
    return {row["object"]: row for row in json.loads(harden(dev, "--check", "--json").stdout)}


def script_in(output):
    return output[output.index("-- These objects"):]


def is_as_directly(dev, who, statement):
    return dev.psql(who, statement, check=False).stdout.strip() == dev.direct(statement)


def test_the_report_names_what_will_fail_before_the_roles_exist(dev):
    until("the tag", lambda: "policy p on public.by_tag" in reported(dev), interval=0.5)
    found = reported(dev)
    assert {name for name, row in found.items() if row["problem"] != "no_role"} == FAILING.keys() - {"row security on public.for_roles"}
    assert found["trigger t on public.nested"]["description"] == (
        "It calls public.nested_f(), which calls public.is_reachable(integer), which calls public.email_of(integer), "
        "which reads public.members.email (masked as pii.email).")

    # The SQL of `harden` creates the roles and leaves them off, so that the remedies can name them.
    script = script_in(harden(dev, "--check").stdout)
    assert "The roles must exist first" in script
    dev.as_superuser(harden(dev).stdout)
    dev.as_superuser(f"BEGIN;\n{script}\nROLLBACK")
    assert dev.psql("DEVELOPER", "SELECT current_user") == "shop_app"


def test_classify_shows_the_masks_of_copies_and_only_copies_are_masked(dev):
    rows = classifications(dev)
    assert rows["public.notices.note"]["holds"] == "pii.email" and "public.members.email" in rows["public.notices.note"]["filled_from"]
    assert "filled from public.good_row.email" in rows["public.history.detail"]["reason"]
    assert "public.good_dynamic_past.email, from public.good_dynamic.email" in harden(dev, "--check").stderr
    for column in "notices.member", "notices.template", "history.logged_at", "contexts.id", "contexts.metadata", "contexts.seen_at":
        assert rows[f"public.{column}"]["holds"] == "harmless", column


def test_each_command_that_turns_the_roles_on_shows_the_report_first(dev):
    direct = urllib.parse.urlsplit(dev.url("DIRECT"))
    password_file = dev.dir / "secrets/shop_app.password"
    shop = {"owner": "dba", "host": direct.hostname, "port": direct.port, "username": "shop_app", "tls": "disable"}
    manifest = dev.work / "writ.yaml"
    manifest.write_text(json.dumps({"environments": {"prod": {"databases": {"shop": shop}}}}), encoding="utf-8")
    assert "trigger t on public.nested" in dev.writ("apply", "-f", manifest, "--dry-run", token="ADMIN").stderr

    # The roles of a new entry cannot even be created.
    options = ["--environment", "prod", "--owner", "dba", "--host", direct.hostname, "--port", str(direct.port), "--dbname", "shop",
               "--username", "shop_app", "--tls", "disable", "--password-file", password_file]
    dev.as_superuser("ALTER ROLE shop_app NOCREATEROLE")
    refused = dev.writ("databases", "add", "second", *options, token="ADMIN", check=False)
    assert refused.returncode == 1 and "TO second_restricted, second_writer USING (true)" in refused.stderr, refused
    dev.writ("databases", "remove", "second", token="ADMIN")
    dev.as_superuser("ALTER ROLE shop_app CREATEROLE")

    said = harden(dev, "--apply").stderr
    assert said.index("trigger t on public.nested") < said.index("shop uses these roles")


def test_exactly_the_reported_objects_fail(dev, with_roles):
    # Only a DBA can grant that view to the roles, and one may have done so.
    assert reported(dev).keys() - {"public.window_ids"} == FAILING.keys(), "the extensions add nothing"
    assert "fail under the roles" in dev.writ("doctor", token="ADMIN", check=False).stdout
    for who, statement in WORKING:
        assert is_as_directly(dev, who, statement), statement
    for name, (who, statement) in FAILING.items():
        assert "42501" in dev.psql(who, statement, check=False).stderr, name


def test_the_remedies_give_the_main_logins_answers(dev, with_roles):
    dev.as_superuser("CREATE ROLE neighbor; GRANT SELECT ON restrictive, by_name TO neighbor; CREATE POLICY wide ON restrictive TO neighbor USING (true)")
    neighbors_rows = "SET ROLE neighbor; SELECT (SELECT count(*) FROM restrictive), (SELECT count(*) FROM by_name)"
    before = {statement: dev.direct(statement) for _, statement in FAILING.values()}
    # The report says that this remedy changes the view's rows.
    before[COUNT.format("all_tenants")] = dev.direct(COUNT.format("good_tenants"))
    assert dev.as_superuser(neighbors_rows) == "1|0"

    check = harden(dev, "--check")
    assert check.returncode == 1 and "'a current_user'" in check.stdout
    dev.as_superuser(script_in(check.stdout))
    for command in re.findall(r": writ (databases .*)", check.stdout):
        dev.writ(*shlex.split(command.replace("ROLE", "postgres")), token="ADMIN", input=dev.superuser_password())

    until("an empty report", lambda: not reported(dev), interval=0.5)
    assert harden(dev, "--check").returncode == 0
    for name, (who, statement) in FAILING.items():
        until(name, lambda: dev.psql(who, statement) == before[statement], interval=0.5, ignore=AssertionError)

    # No remedy gives anybody more.
    assert dev.as_superuser(neighbors_rows) == "1|0"
    assert dev.direct("SELECT proowner::regrole FROM pg_proc WHERE proname = 'of_superuser_f'") == "shop_app"
    copied = "SELECT note FROM notices LIMIT 1"
    assert "example" in dev.direct(copied) and "example" not in dev.psql("DEVELOPER", copied)


def test_the_remedies_for_a_second_entry_keep_those_of_the_first(dev, with_roles):
    own_rows = COUNT.format("own_rows")
    expected = dev.direct(own_rows)
    assert add(dev, "twin").returncode == 0
    try:
        dev.as_superuser(script_in(dev.writ("databases", "harden", "twin", "--check", token="ADMIN", check=False).stdout))
        assert dev.direct(own_rows) == expected != "0"
        for database in "shop", "twin":
            until(database, lambda: psql_on(dev, database, own_rows).stdout.strip() == expected, interval=0.5)
    finally:
        dev.writ("databases", "remove", "twin", token="ADMIN")


def test_django_pghistory_needs_no_remedy(dev, with_roles):
    python = tools.venv("pghistory", "django==5.2.*", "django-pghistory==3.9.*", "psycopg[binary]")
    app = [python, pathlib.Path(__file__).with_name("pghistory_app.py")]
    dev.run(app, APP_DIRECTORY=str(dev.work), DATABASE_URL=dev.url("DIRECT"))
    dev.direct("INSERT INTO crm_client (email, plan) SELECT email, plan FROM members")
    until("the classification", lambda: classifications(dev).get("public.crm_clientevent.email", {}).get("filled_from"), 60, 0.5)
    until("the grants", lambda: not any("crm_" in name or "pghistory" in name for name in reported(dev)), interval=0.5)

    dev.run([*app, "save"], APP_DIRECTORY=str(dev.work), DATABASE_URL=dev.url("DEVELOPER"))
    event = "SELECT email, metadata FROM crm_clientevent JOIN pghistory_context AS c ON c.id = pgh_context_id"
    assert dev.direct(event) == 'member3@example.org|{"ticket": 7}'
    assert dev.psql("DEVELOPER", event) == '***@***.***|{"ticket": 7}'


def trigger_sql(name, table, event, body):
    return f"""CREATE FUNCTION {name}_f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body.format(name)}; RETURN NEW; END $$;
               CREATE TRIGGER {name} {event} ON {table} FOR EACH ROW EXECUTE FUNCTION {name}_f();"""


def test_a_copy_is_masked_however_the_trigger_makes_it(dev, with_roles):
    script = """
        CREATE TABLE staff AS SELECT id, email, 0 AS v FROM members;
        CREATE VIEW contacts AS SELECT id, email AS address FROM staff;
        CREATE FUNCTION as_text(staff) RETURNS text LANGUAGE sql AS 'SELECT $1::text';
        CREATE FUNCTION address_of(int) RETURNS text LANGUAGE sql AS 'SELECT address FROM contacts WHERE id = $1';"""
    # The tables stay empty, so that only the trigger's code can give them a tag.
    bodies = {**COPIES, "control": "PERFORM {0}_add(NEW.id, '1) email', upper(TG_OP)) /* NEW.email */; PERFORM NEW.email"}
    for way, body in bodies.items():
        name = f"by_{way}_log"
        script += f"""
            CREATE TABLE {name} (id int, v text);
            CREATE FUNCTION {name}_add(int, text, text) RETURNS void LANGUAGE sql AS 'INSERT INTO {name} VALUES ($1, $2 || $3)';
            CREATE FUNCTION {name}_fetch(int) RETURNS void LANGUAGE sql AS 'INSERT INTO {name} SELECT id, address FROM contacts';
            CREATE FUNCTION {name}_recall(int) RETURNS void LANGUAGE sql AS $$ INSERT INTO {name} VALUES ($1, current_setting('app.v')) $$;"""
        script += trigger_sql(name, "staff", "AFTER UPDATE", body)
    dev.direct(script)

    until("the tags", lambda: classifications(dev).get("public.by_string_log.v", {}).get("filled_from"), 60, 0.5)
    rows = classifications(dev)
    assert [way for way in bodies if not rows[f"public.by_{way}_log.v"].get("filled_from")] == ["control"]


def test_a_definer_trigger_does_not_look_up_masked_values_for_its_caller(dev, with_roles):
    bodies = {**LOOKUPS, "control": "PERFORM email_of(NEW.id); NEW.v := 'example ' || doubled(NEW.id)"}
    script = ""
    for way, body in bodies.items():
        name = f"tick_{way}"
        script += f"CREATE TABLE {name} (id int, v text); {trigger_sql(name, name, 'BEFORE INSERT', body)}"
        script += f"ALTER ROUTINE {name}_f SECURITY DEFINER SET search_path = public, pg_temp;"
    dev.direct(script)
    until("the classification", lambda: classifications(dev).get("public.tick_control.v", {}).get("holds") == "harmless", 60, 0.5)

    for way in bodies:
        attack = f"BEGIN; INSERT INTO tick_{way} (id) VALUES (8); INSERT INTO tick_{way} (id) VALUES (9); SELECT v FROM tick_{way}; ROLLBACK"
        assert "example" in dev.direct(attack), way
        seen = until(way, lambda: dev.psql("DEVELOPER", attack), interval=0.5, ignore=AssertionError)
        assert ("example" in seen) == (way == "control"), (way, seen)


def test_a_function_that_cannot_be_read_is_named(dev):
    dev.direct("CREATE OR REPLACE FUNCTION good_query_f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE TG_ARGV[0]; RETURN NEW; END'")
    assert re.search(r"may fail too: .*public.good_query_f\(\)", harden(dev, "--check").stderr)


def test_an_extensions_object_is_reported_if_it_exposes_a_sensitive_column(dev, with_roles):
    dev.writ("databases", "classify", "shop", "public.spatial_ref_sys.auth_name", "--set", "pii.name", token="ADMIN")
    until("the problem", lambda: "public.spatial_ref_sys.auth_name" in reported(dev), interval=0.5)


def test_the_guides_statement_lets_the_roles_list_spatial_columns(dev, with_roles):
    layers = "SELECT f_table_name FROM geometry_columns"
    assert "geometry_columns" in harden(dev, "--check").stderr and dev.psql("ANALYST", layers) == ""

    guide = (pathlib.Path(__file__).parents[2] / "docs/guides/database-roles.md").read_text(encoding="utf-8")
    dev.as_superuser(re.search(r"### PostGIS.*?```sql(.*?)```", guide, re.S)[1])
    until("the layer", lambda: dev.psql("ANALYST", layers) == "zones" and "geometry_columns" not in harden(dev, "--check").stderr, interval=0.5,
          ignore=AssertionError)  # A read that overlaps the redefinition gets 08007.
