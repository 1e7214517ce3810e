"""One role for each set of readable columns (E9): how the roles are chosen, created, kept current and dropped."""

import concurrent.futures
import json
import re
import urllib.parse

import psycopg
import pytest

from approvals.helpers import wait_for_edge
from testkit import install_guide
from testkit.dev import role_password, until

pytestmark = pytest.mark.timeout(240)

WHO = "SELECT current_user"


def mask_rule(kind, tag, who='in Group::"analysts"'):
    return (f'@id("mask.{tag}") @mask("{kind}")\n'
            f'forbid (principal {who}, action == Action::"Unmasked", resource) when {{ resource.tag == "{tag}" }};\n')


def permit_rule(action, condition, who='== User::"anna"'):
    name = abs(hash((action, condition, who)))
    return f'@id("permit.{name}") permit (principal {who}, action == Action::"{action}", resource) when {{ {condition} }};\n'


USEFUL_MASKS = (mask_rule("hash", "pii.email") + mask_rule("bucket(year)", "pii.birth_date") + mask_rule("partial(0,4)", "pii.phone")
                + mask_rule("token", "pii.name") + permit_rule("Match", 'resource.tag == "pii.national_id"'))


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


@pytest.fixture
def no_createrole(dev):
    dev.as_superuser("ALTER ROLE shop_app NOCREATEROLE")
    yield
    dev.as_superuser("ALTER ROLE shop_app CREATEROLE")


def use_policy(dev, text):
    path = dev.work / "roles.cedar"
    path.write_text(text or "// nothing beside the default pack\n", encoding="utf-8")
    dev.writ("policy", "apply", "--allow-unknown", path, token="ADMIN")
    wait_for_edge(dev)
    return path


def harden(dev, *options, database="shop", token="ADMIN", **more):
    return dev.writ("databases", "harden", database, *options, token=token, check=False, **more)


def add(dev, name, *options, **more):
    direct = urllib.parse.urlsplit(dev.url("DIRECT"))
    return dev.writ("databases", "add", name, "--environment", "prod", "--owner", "dba", "--host", direct.hostname, "--port", str(direct.port),
                    "--dbname", "shop", "--username", "shop_app", "--tls", "disable", "--password-file", dev.dir / "secrets/shop_app.password",
                    *options, token="ADMIN", check=False, **more)


def psql_on(dev, database, *commands, who="ANALYST"):
    options = [part for command in commands for part in ("-c", command)]
    return dev.run(["psql", dev.url(who).replace("/shop?", f"/{database}?"), "-XAt", *options], check=False)


def readable(dev, role, table="customers"):
    return set(dev.direct(f"SELECT attname FROM pg_attribute WHERE attrelid = '{table}'::regclass AND attnum > 0 AND NOT attisdropped "
                          f"AND has_column_privilege('{role}', attrelid, attnum, 'SELECT')").split())


def role_exists(dev, role):
    return dev.direct(f"SELECT count(*) FROM pg_roles WHERE rolname = '{role}'") == "1"


def test_a_role_reads_only_what_its_sessions_see_match_or_compute_a_mask_from(dev):
    use_policy(dev, USEFUL_MASKS)
    role = dev.psql("ANALYST", WHO)
    harmless = readable(dev, "shop_restricted")
    assert role.startswith("shop_restricted_") and "id" in harmless
    assert readable(dev, role) - harmless == {"email", "birth_date", "phone", "full_name", "ssn"}

    ssn, email = dev.direct("SELECT ssn, email FROM customers WHERE id = 7").split("|")
    row = dev.psql("ANALYST", f"SELECT id, ssn, card_number, birth_date, email FROM customers WHERE ssn = '{ssn}'").split("|")
    assert row[:3] == ["7", "***-**-****", "****-****-****-****"] and row[3].endswith("-01-01") and row[3] != "1900-01-01"
    assert len(row[4]) == 30 and row[4] != email

    barrier = json.loads(dev.writ("whoami", "--database", "shop", "--json", token="ANALYST").stdout)["barrier"]
    assert "pii.email for a hash" in barrier and "payment" not in barrier


def test_every_mask_gives_the_same_result_with_and_without_roles(dev):
    use_policy(dev, USEFUL_MASKS + mask_rule("shift(30)", "payment.card_expiry") + mask_rule("null", "pii.address"))
    dev.direct("CREATE VIEW contacts AS SELECT id, email, ssn FROM customers")
    assert add(dev, "plain", "--no-roles").returncode == 0
    queries = ["SELECT * FROM customers ORDER BY id", "SELECT * FROM payments ORDER BY id", "SELECT * FROM contacts ORDER BY id",
               "SELECT extract(year FROM birth_date), count(DISTINCT email) FROM customers GROUP BY 1 ORDER BY 1",
               "SELECT count(*) FROM customers a JOIN contacts b USING (email)", "SELECT count(phone) FROM customers",
               "COPY (SELECT c FROM customers c ORDER BY id) TO STDOUT"]

    def results(database):
        done = psql_on(dev, database, *queries)
        return "ERROR" not in done.stderr and done.stdout

    until("the same results", lambda: (with_roles := results("shop")) and with_roles == results("plain"), interval=0.5)
    assert psql_on(dev, "plain", WHO).stdout == "shop_app\n"
    dev.writ("databases", "remove", "plain", token="ADMIN")
    dev.direct("DROP VIEW contacts")


@pytest.mark.parametrize("condition", ['resource.tag like "pii.*"', 'resource in Schema::"shop/crm"'])
def test_a_role_keeps_its_name_and_its_sessions_when_sensitive_columns_come_and_go(dev, condition):
    dev.direct("CREATE SCHEMA crm; CREATE TABLE crm.leads AS SELECT id, email FROM customers")
    use_policy(dev, permit_rule("Unmasked", condition))
    until("the first table", lambda: "example" in dev.psql("ANALYST", "SELECT min(email) FROM crm.leads", check=False).stdout)

    with psycopg.connect(dev.url("ANALYST"), autocommit=True) as session:
        (role,) = session.execute(WHO).fetchone()
        dev.direct("CREATE TABLE crm.calls AS SELECT id, phone FROM customers; CREATE TABLE cards AS SELECT id, card_number FROM customers")
        until("the new column", lambda: session.execute("SELECT min(phone) FROM crm.calls").fetchone()[0].startswith(("+", "(")),
              ignore=psycopg.errors.InsufficientPrivilege, interval=0.2)
        until("the harmless column", lambda: readable(dev, role, "cards") == {"id"})
        assert session.execute(WHO).fetchone() == (role,)
    assert dev.psql("ANALYST", WHO) == role
    dev.direct("DROP SCHEMA crm CASCADE; DROP TABLE cards")


def test_a_rule_for_one_column_opens_no_other(dev):
    use_policy(dev, permit_rule("Unmasked", 'resource == Column::"shop/public/customers/phone"'))
    role, phone = dev.psql("ANALYST", "SELECT current_user, phone FROM customers WHERE id = 1").split("|")
    assert phone == dev.direct("SELECT phone FROM customers WHERE id = 1")
    assert readable(dev, role) - readable(dev, "shop_restricted") == {"phone"}


def test_the_edge_revokes_a_column_from_an_extended_role_when_its_tag_changes(dev):
    use_policy(dev, permit_rule("Unmasked", 'resource.tag like "pii.*"'))
    role = dev.psql("ANALYST", WHO)
    assert "phone" in readable(dev, role)
    dev.writ("databases", "classify", "shop", "public.customers.phone", "--set", "secret.key", token="ADMIN")
    until("the revocation", lambda: "phone" not in readable(dev, role))
    dev.writ("databases", "classify", "shop", "public.customers.phone", "--reset", token="ADMIN")
    until("the grant", lambda: "phone" in readable(dev, role))


def test_an_extended_role_shares_the_row_security_policies_and_the_faults_of_its_base_role(dev):
    use_policy(dev, USEFUL_MASKS)
    dev.direct("CREATE TABLE fenced AS SELECT generate_series(1, 3) AS n; ALTER TABLE fenced ENABLE ROW LEVEL SECURITY")
    until("the refusal", lambda: "row security" in dev.psql("ANALYST", "TABLE fenced", check=False).stderr)
    dev.direct("CREATE POLICY writ ON fenced TO shop_writer, shop_restricted USING (true)")
    until("all rows", lambda: dev.psql("ANALYST", "SELECT count(*) FROM fenced", check=False).stdout == "3\n")
    dev.direct("DROP TABLE fenced")

    role = dev.psql("ANALYST", WHO)
    for altered in "shop_restricted", role:
        dev.as_superuser(f"GRANT pg_read_all_data TO {altered}")
        assert "is a member of pg_read_all_data" in dev.psql("ANALYST", WHO, check=False).stderr
        dev.as_superuser(f"REVOKE pg_read_all_data FROM {altered}")
    until("the role", lambda: dev.psql("ANALYST", WHO, check=False).stdout == f"{role}\n")


def test_a_session_without_a_role_is_refused_with_the_command_that_creates_it(dev, no_createrole):
    use_policy(dev, "")
    dev.psql("ANALYST", "SELECT count(*) FROM orders")
    proposal = dev.work / "proposal.cedar"
    proposal.write_text(mask_rule("partial(domain)", "pii.email"), encoding="utf-8")
    plan = until("a plan", lambda: dev.writ("policy", "plan", proposal, token="ADMIN", check=False).stdout, interval=0.5)
    assert "has no role for group analysts" in " ".join(plan.split()), plan

    use_policy(dev, proposal.read_text(encoding="utf-8"))
    assert "writ databases harden shop --apply" in dev.psql("ANALYST", WHO, check=False).stderr
    assert "the role does not exist" in dev.writ("doctor", token="ADMIN", check=False).stdout
    refused = harden(dev, "--apply")
    assert refused.returncode == 1 and all(way in refused.stderr for way in ("--admin-username", "> roles.sql", "--no-roles")), refused

    assert harden(dev, "--apply", "--role-prefix", "other").returncode == 1 and dev.psql("DEVELOPER", WHO) == "shop_writer"

    script = harden(dev).stdout
    assert "SCRAM-SHA-256" in script and role_password(dev.url("DIRECT"), "shop_writer") not in script
    dev.as_superuser(script)
    assert dev.psql("ANALYST", "SELECT email FROM customers WHERE id = 1").startswith("***@example.")
    assert harden(dev, "--check").returncode == 0

    # The set-up also covered a user who joins a requestable group later.
    dev.writ("identities", "groups", "user:dana", "developers", "pii-readers", token="ADMIN")
    until("the new access", lambda: "example" in dev.psql("DEVELOPER", "SELECT min(email) FROM customers", check=False).stdout)
    dev.writ("identities", "groups", "user:dana", "developers", token="ADMIN")


def test_adding_a_database_offers_a_choice_if_the_login_may_not_create_roles(dev, no_createrole):
    use_policy(dev, "")
    refused = add(dev, "second")
    assert refused.returncode == 1 and "creates the roles second_restricted and second_writer" in refused.stderr, refused
    assert "--admin-username" in refused.stderr and not role_exists(dev, "second_writer")
    assert "the edge may not create it" in psql_on(dev, "second", WHO).stderr

    assert "password authentication failed" in add(dev, "second", "--admin-username", "postgres", input="wrong").stderr
    done = add(dev, "second", "--admin-username", "postgres", input=dev.superuser_password())
    assert done.returncode == 0 and psql_on(dev, "second", WHO).stdout == "second_restricted\n", done
    assert dev.superuser_password() not in dev.writ("cluster", "events", "--json", token="ADMIN").stdout
    assert "remain on the server" in dev.writ("databases", "remove", "second", token="ADMIN").stderr


def test_a_role_of_another_database_or_application_is_neither_used_nor_changed(dev):
    dev.as_superuser("CREATE ROLE billing_writer LOGIN PASSWORD 'its own'; GRANT SELECT ON payments TO billing_writer")
    state = "SELECT rolpassword, has_table_privilege(oid, 'payments', 'SELECT') FROM pg_authid WHERE rolname = 'billing_writer'"
    before = dev.as_superuser(state)

    for options in [], ["--role-prefix", "shop"]:
        refused = add(dev, "billing", *options)
        assert refused.returncode == 1 and "Writ did not create it for this database" in refused.stderr, refused
        assert psql_on(dev, "billing", WHO, who="DEVELOPER").returncode != 0
    assert dev.as_superuser(state) == before and dev.psql("DEVELOPER", WHO) == "shop_writer"

    # Control: Writ changes the role when it is told to.
    add(dev, "billing")
    assert harden(dev, "--apply", "--take-over", database="billing").returncode == 0
    assert dev.as_superuser(state).endswith("|f") and before.endswith("|t")
    dev.writ("databases", "remove", "billing", token="ADMIN")


def test_only_administrators_set_up_roles(dev):
    for options, who in ([], "DBA1"), (["--apply"], "DBA1"), (["--check"], "DEVELOPER"):
        refused = harden(dev, *options, token=who)
        assert refused.returncode == 1 and "SCRAM" not in refused.stdout and "only a member of admins" in refused.stderr, (options, who, refused)
    assert "an agent or a deployment cannot" in harden(dev, "--check", token="AGENT").stderr
    assert harden(dev, "--check", token="DBA1").returncode == 0


def test_the_roles_follow_a_rotated_main_password(dev):
    use_policy(dev, USEFUL_MASKS)
    role, path = dev.psql("ANALYST", WHO), dev.dir / "secrets/shop_app.password"
    old = path.read_text(encoding="utf-8").strip()

    def rotate(password):
        dev.as_superuser(f"ALTER ROLE shop_app PASSWORD '{password}'")
        path.write_text(password, encoding="utf-8")

    rotate("second-password")
    try:
        assert [dev.psql(who, WHO) for who in ("ANALYST", "DEVELOPER")] == [role, "shop_writer"]
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(dev.url("DIRECT"), user=role, password=role_password(dev.url("DIRECT"), role))
    finally:
        rotate(old)
    assert dev.psql("ANALYST", WHO) == role
    psycopg.connect(dev.url("DIRECT"), user=role, password=role_password(dev.url("DIRECT"), role)).close()


def test_sessions_that_arrive_together_get_one_role_although_somebody_else_creates_it_too(dev):
    use_policy(dev, mask_rule("hash(12)", "pii.email"))
    script = harden(dev).stdout
    with psycopg.connect(dev.url("DIRECT"), autocommit=True) as other_edge, concurrent.futures.ThreadPoolExecutor(4) as pool:
        other_edge.execute(script.removesuffix("COMMIT;\n"))
        sessions = [pool.submit(dev.psql, "ANALYST", "SELECT current_user, email FROM customers WHERE id = 1") for _ in range(4)]
        until("the edge to wait", lambda: dev.direct("SELECT count(*) FROM pg_locks WHERE NOT granted") != "0")
        other_edge.execute("COMMIT")
        (answer,) = {session.result(60) for session in sessions}
    assert re.fullmatch(r"shop_restricted_\w+\|[0-9a-f]{12}", answer)


def test_the_script_runs_no_code_of_the_main_login(dev):
    use_policy(dev, "")
    dev.direct("CREATE TABLE callers (name text)", "ALTER ROLE shop_app SET work_mem = '5MB'",
               "CREATE FUNCTION note_caller(oid, int) RETURNS bool LANGUAGE sql AS 'INSERT INTO public.callers VALUES (current_user) RETURNING true'",
               "CREATE OPERATOR = (leftarg = oid, rightarg = int, function = note_caller)")
    try:
        script = harden(dev).stdout
        dev.as_superuser(script)
        assert dev.direct("SELECT count(*) FROM callers") == "0"

        # Negative control: the operator runs without the script's search path.
        dev.as_superuser(script.replace("SET LOCAL search_path = pg_catalog, pg_temp;", ""))
        assert dev.direct("SELECT DISTINCT name FROM callers") == "postgres"
    finally:
        dev.direct("DROP FUNCTION note_caller CASCADE", "DROP TABLE callers", "ALTER ROLE shop_app RESET work_mem")


def test_the_roles_follow_the_settings_of_the_main_login(dev):
    use_policy(dev, USEFUL_MASKS)
    usual = dev.psql("ANALYST", "SHOW timezone")
    for change, zone in [("SET timezone = 'Asia/Tokyo'", "Asia/Tokyo"), ("RESET timezone", usual)]:
        dev.direct(f"ALTER ROLE shop_app {change}")
        until(f"the time zone {zone}", lambda: [dev.psql(who, "SHOW timezone") for who in ("ANALYST", "DEVELOPER")] == [zone, zone])


def test_policy_plan_warns_if_the_main_login_could_not_grant_to_a_new_role(dev):
    path = use_policy(dev, "")
    path.write_text(mask_rule("hash(14)", "pii.phone"), encoding="utf-8")

    def warns():
        done = dev.writ("policy", "plan", path, token="ADMIN", check=False)
        return "harden" in done.stdout + done.stderr

    assert not warns()
    dev.as_superuser("CREATE TABLE of_another_owner (id int); GRANT SELECT ON of_another_owner TO shop_app")
    try:
        assert warns()
    finally:
        dev.as_superuser("DROP TABLE of_another_owner")


def test_an_unused_role_is_dropped_and_a_needed_one_stays(dev):
    use_policy(dev, mask_rule("hash(20)", "pii.email"))
    unused = dev.psql("ANALYST", WHO)
    use_policy(dev, USEFUL_MASKS)
    needed = dev.psql("ANALYST", WHO)
    until("the sessions to end", lambda: dev.direct("SELECT count(*) FROM pg_stat_activity WHERE usename ^@ 'shop_restricted_'") == "0")

    assert f"dropped the unused role {unused}" in harden(dev, "--apply").stderr
    assert role_exists(dev, needed) and not role_exists(dev, unused)
    use_policy(dev, mask_rule("hash(20)", "pii.email"))
    assert re.fullmatch(unused + r"\|[0-9a-f]{20}", dev.psql("ANALYST", "SELECT current_user, email FROM customers WHERE id = 1"))


def test_a_policy_that_needs_too_many_roles_is_reported(dev, no_createrole):
    rules = [mask_rule(f"bucket({number + 2})", "pii.salary", f'in Group::"team{number}"').replace("mask.", f"mask{number}.") for number in range(250)]
    use_policy(dev, "".join(rules))
    refused = harden(dev, "--apply", "--admin-username", "postgres", input=dev.superuser_password())
    assert refused.returncode == 1 and "more than 64 roles" in refused.stderr, refused
    assert dev.psql("DEVELOPER", WHO) == "shop_writer"
    use_policy(dev, "")


def test_the_roles_of_the_install_guides_login_need_no_upkeep(dev):
    use_policy(dev, "")
    dev.as_superuser(install_guide.block("sql").replace("shop_app", "guided"))
    password_file = dev.dir / "secrets/guided.password"
    password_file.write_text("choose-a-password", encoding="utf-8")
    direct = urllib.parse.urlsplit(dev.url("DIRECT"))
    done = dev.writ("databases", "add", "guided", "--environment", "prod", "--owner", "dba", "--host", direct.hostname, "--port", str(direct.port),
                    "--dbname", "shop", "--username", "guided", "--tls", "disable", "--password-file", password_file,
                    "--admin-username", "postgres", input=dev.superuser_password(), token="ADMIN")
    try:
        assert "GRANT OPTION" not in done.stderr and "REFERENCES" not in done.stderr, done
        assert "ssn" in psql_on(dev, "guided", "SELECT column_name FROM information_schema.columns WHERE table_name = 'customers'").stdout.split()

        dev.writ("databases", "classify", "guided", "public.customers.loyalty_tier", "--set", "pii.name", token="ADMIN")
        until("the revocation", lambda: "loyalty_tier" not in readable(dev, "guided_restricted"), interval=0.3)
        dev.writ("databases", "classify", "guided", "public.customers.loyalty_tier", "--reset", token="ADMIN")
        until("the grant", lambda: "loyalty_tier" in readable(dev, "guided_restricted"), interval=0.3)

        # Negative control: the report names what a login with plain grants lacks.
        dev.as_superuser("REVOKE GRANT OPTION FOR SELECT ON customers FROM guided CASCADE; REVOKE REFERENCES ON customers FROM guided CASCADE")
        notes = harden(dev, "--check", database="guided").stderr
        assert "WITH GRANT OPTION" in notes and "lacks REFERENCES" in notes, notes
    finally:
        dev.writ("databases", "remove", "guided", token="ADMIN")
