"""Access without Cedar: `sees`, `masks` and `owns`."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from approvals.helpers import now
from evidence.test_correct_use import export
from testkit.dev import until

from .helpers import DECLARATIONS, PipelineShop, declare, has_secret, service_session, start_with_owners

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def dev(new_dev):
    return start_with_owners(new_dev())


def run_all(session, *statements):
    return [session.run(statement).ok() for statement in statements][-1]


def login_of(shop, session):
    return session.run("SELECT current_user()" if shop.is_mysql else "SELECT session_user").ok()[0][0]


def test_a_masked_owner_replaces_its_tables_under_a_limited_role(shop):
    marts = service_session(shop, "marts")
    assert "_writer_" in login_of(shop, marts)

    rename = "RENAME TO marts.totals" if shop.is_mysql else "RENAME TO totals"
    for _ in range(2):
        run_all(marts, "CREATE SCHEMA IF NOT EXISTS marts", "CREATE TABLE marts.next AS SELECT id, floor FROM staff",
                "DROP TABLE IF EXISTS marts.totals", f"ALTER TABLE marts.next {rename}", "CREATE INDEX by_floor ON marts.totals (floor)",
                "ALTER TABLE marts.totals ADD n int", "UPDATE marts.totals SET n = floor", "DELETE FROM marts.totals WHERE id > 10",
                "CREATE OR REPLACE VIEW marts.floors AS SELECT DISTINCT floor FROM marts.totals", "DROP VIEW marts.floors")
    assert len(shop.analyst_reads("SELECT id, n FROM marts.totals")) == 10
    assert not has_secret(marts.run("SELECT salary FROM staff").rows)
    assert not shop.dev.pending()

    for outside in "CREATE TABLE elsewhere (id int)", "TRUNCATE staff":
        assert shop.held(marts, outside)["rules"], outside


def test_the_server_confines_the_role_of_an_owner(dev):
    shop = PipelineShop(dev, "postgresql")
    role = login_of(shop, service_session(shop, "marts"))
    may = lambda check: shop.direct(f"SELECT {check}") == [("True",)]

    assert may(f"has_schema_privilege('{role}', 'marts', 'CREATE')"), "control"
    assert not may(f"has_schema_privilege('{role}', 'public', 'CREATE')")
    assert not may(f"has_database_privilege('{role}', current_database(), 'CREATE')")
    assert not may(f"has_column_privilege('{role}', 'staff', 'salary', 'SELECT')")

    # The server is no barrier inside the owned schema, and the commands say so.
    assert "everything in its schema scratch" in dev.writ("whoami", "--database", "shop", token="ANALYST").stdout
    assert "everything in its schema marts_staging" in dev.writ("doctor", token="ADMIN", check=False).stdout
    assert not may(f"has_table_privilege('{role}', 'staff', 'TRUNCATE')")
    until("a clean check", lambda: dev.writ("databases", "harden", "shop", "--check", token="ADMIN", check=False).returncode == 0, interval=1)


def test_stored_code_and_effects_outside_the_schema_are_held(dev):
    shop = PipelineShop(dev, "postgresql")
    scorer = service_session(shop, "scorer")
    run_all(scorer, "CREATE SCHEMA IF NOT EXISTS ml", *(f"CREATE TABLE ml.{name} (id int PRIMARY KEY)" for name in ("shown", "parent", "free")),
            "INSERT INTO ml.parent VALUES (1), (2)", "CREATE VIEW ml.inner_view AS SELECT * FROM ml.shown", "CREATE VIEW ml.free_view AS SELECT * FROM ml.free")
    shop.direct("CREATE VIEW report AS SELECT * FROM ml.inner_view", "CREATE TABLE child (id int, n int REFERENCES ml.parent ON DELETE CASCADE)")
    shop.wait_for_table("child")

    for statement in ("DROP TABLE ml.shown CASCADE", "DROP TABLE ml.parent CASCADE", "TRUNCATE ml.parent CASCADE", "DELETE FROM ml.parent",
                      "ALTER TABLE ml.shown DROP COLUMN id CASCADE", "ALTER TABLE ml.free SET SCHEMA public", "ALTER TABLE ml.free OWNER TO shop_writer",
                      "CREATE TABLE ml.heir () INHERITS (child)", "ALTER TABLE ml.free ADD FOREIGN KEY (id) REFERENCES staff", "DROP SCHEMA ml CASCADE",
                      "CREATE OR REPLACE VIEW ml.inner_view AS SELECT salary AS id FROM staff",
                      "CREATE FUNCTION ml.one() RETURNS int LANGUAGE sql AS 'SELECT 1'"):
        shop.held(scorer, statement)
    scorer.run("DROP TABLE ml.free CASCADE").ok()


def test_a_view_that_filters_on_a_masked_column_is_held(dev):
    shop = PipelineShop(dev, "postgresql")
    marts = service_session(shop, "marts")
    run_all(marts, "CREATE SCHEMA IF NOT EXISTS marts", "CREATE VIEW marts.shown AS SELECT id, salary AS a FROM staff WHERE floor = 1",
            "CREATE VIEW marts.pairs AS SELECT a.id, lower(a.email) AS e FROM customers a JOIN customers b USING (email)")
    shop.analyst_reads("SELECT id FROM marts.shown")

    for query in ("SELECT g FROM staff, generate_series(1, 9) g WHERE g = salary", "SELECT g FROM marts.shown JOIN generate_series(1, 9) g ON g = a",
                  "SELECT id, rank() OVER (ORDER BY salary) FROM staff", "SELECT id FROM customers WHERE email > chr(109)",
                  "SELECT id, salary FROM staff UNION ALL SELECT -g, g FROM generate_series(1, 9) g ORDER BY 2"):
        assert "pack.hold-definitions-over-masks" in shop.held(marts, f"CREATE VIEW marts.guess AS {query}")["rules"]

    run_all(marts, "CREATE VIEW marts.zeros AS SELECT id, 0 AS a FROM staff", "CREATE VIEW marts.probe AS SELECT id FROM marts.zeros WHERE a = 5")
    shop.held(marts, "CREATE OR REPLACE VIEW marts.zeros AS SELECT id, salary AS a FROM staff")
    marts.run("CREATE OR REPLACE VIEW marts.shown AS SELECT id, salary AS a FROM staff ORDER BY id").ok()


def test_an_owner_stores_masks_only_in_its_own_tables(dev):
    shop = PipelineShop(dev, "postgresql")
    marts = service_session(shop, "marts")
    run_all(marts, "CREATE SCHEMA IF NOT EXISTS marts", "CREATE TABLE marts.stored (id int, n int)", "CREATE VIEW marts.staff_floors AS SELECT id, floor FROM staff")

    copy = "INSERT INTO marts.%s SELECT id + 100, salary FROM staff WHERE id = 1"
    marts.run(copy % "stored").ok()
    assert "would store its mask" in marts.run(copy % "staff_floors").error


def test_stored_pseudonyms_join_their_source_and_are_not_tagged_again(dev):
    shop = PipelineShop(dev, "postgresql")
    marts = service_session(shop, "marts")
    shop.direct("CREATE TABLE members AS SELECT id, email, loyalty_tier FROM customers", "CREATE TABLE digests AS SELECT md5(email) AS k FROM customers")
    until("the addresses' tag", lambda: shop.tag_of("members.email") == "pii.email", interval=0.2)

    run_all(marts, "CREATE SCHEMA IF NOT EXISTS marts", "CREATE TABLE marts.members_anon AS SELECT * FROM members")
    shop.direct("CREATE TABLE marts.members_direct AS SELECT * FROM members")
    join = "SELECT count(*) FROM marts.members_anon JOIN members USING (email)"
    until("the join", lambda: marts.run(join).rows == [("500",)], interval=0.2)

    emails = "SELECT email FROM marts.%s WHERE id = 1"
    until("the pseudonym", lambda: shop.analyst_reads(emails % "members_anon") == shop.direct(emails % "members_anon"), interval=0.2)
    assert shop.analyst_reads(emails % "members_direct") != shop.direct(emails % "members_direct"), "control"
    assert "hash" in marts.run("SELECT count(*) FROM digests JOIN members ON k = email").error, "control"


def test_an_analyst_writes_only_in_the_schema_of_the_group(shop):
    analyst = until("a new session", lambda: shop.connect("ANALYST"), ignore=(Exception,))
    assert "_restricted_" in login_of(shop, analyst)
    run_all(analyst, "CREATE SCHEMA IF NOT EXISTS scratch", "CREATE TABLE scratch.floors AS SELECT id, floor FROM staff",
            "UPDATE scratch.floors SET floor = 9", "INSERT INTO scratch.floors VALUES (99, 9)")
    assert shop.count("scratch.floors", "floor = 9") == 41

    for statement in "UPDATE staff SET floor = 9 WHERE id = 1", "CREATE TABLE mine (id int)", "SELECT id FROM staff WHERE id = 1 FOR UPDATE":
        assert analyst.run(statement).error, statement
    assert shop.count("staff", "floor = 9") == 0
    analyst.run("DROP TABLE scratch.floors").ok()


def test_tables_and_views_stay_usable_when_the_masks_change(shop):
    before = service_session(shop, "marts")
    run_all(before, "CREATE SCHEMA IF NOT EXISTS marts", "CREATE TABLE marts.kept AS SELECT id FROM staff", "CREATE VIEW marts.kept_view AS SELECT id FROM marts.kept")
    if not shop.is_mysql:
        before.run("CREATE VIEW marts.pay AS SELECT id, salary FROM staff").ok()
        assert not has_secret(shop.analyst_reads("SELECT * FROM marts.pay"))
        until("an administrator's read", lambda: has_secret(shop.connect("ADMIN").run("SELECT * FROM marts.pay").rows), interval=0.3)
    old_login = login_of(shop, before)

    declare(shop.dev, DECLARATIONS.replace("    masks: {pii.email: %s}", "    sees: [pii.email]"))
    try:
        until("another role", lambda: login_of(shop, service_session(shop, "marts")) != old_login, interval=0.3)
        after = service_session(shop, "marts")
        assert len(run_all(after, "INSERT INTO marts.kept VALUES (99)", "SELECT id FROM marts.kept_view")) == 41
        run_all(after, "DROP VIEW marts.kept_view", "ALTER TABLE marts.kept ADD n int", "DROP TABLE marts.kept")
    finally:
        declare(shop.dev)
        until("the first role", lambda: login_of(shop, service_session(shop, "marts")) == old_login, interval=0.3)


def test_declarations_are_ordinary_rules_that_other_policy_changes_keep(dev):
    assert "No changes" in declare(dev).stdout
    explained = dev.writ("policy", "explain", "service:scorer", "shop", "CREATE TABLE ml.more (id int)", token="ADMIN").stdout
    assert "declared.service:scorer.no-approval" in explained

    path = dev.work / "other.cedar"
    path.write_text('@id("other") permit (principal == Service::"etl", action == Action::"Unmasked", resource);')
    dev.writ("policy", "apply", path, token="ADMIN")
    assert '@owns("ml")' in dev.writ("policy", "show", token="ADMIN").stdout

    for wrong, problem in (("service:x: {owns: [pg_catalog]}", "system schema"), ("user:ada: {owns: [a]}", "name a service"),
                           ("service:x: {masks: {pii.email: hush}}", "mask of pii.email"), ("service:x: {sees: [pii.emial]}", "pii.email")):
        (dev.work / "wrong.yaml").write_text(f"access:\n  {wrong}\n")
        assert problem in dev.writ("apply", "-f", dev.work / "wrong.yaml", "--yes", token="ADMIN", check=False).stderr, wrong


def test_suggest_proposes_ownership_and_the_evidence_pack_accepts_it(dev):
    shop, begin = PipelineShop(dev, "postgresql"), now()
    dev.writ("identities", "add", "service:loader", token="ADMIN")
    dev.env["LOADER_EDGE_TOKEN"] = dev.writ("token", "issue", "service:loader", "--for", "edge/prod", token="ADMIN").stdout.strip()
    request = json.loads(dev.writ("policy", "observe", "service:loader", "--for", "10m", "--reason", "trial", "--json", token="ADMIN",
                                  check=False).stdout)
    dev.approve_as_second_administrator(request["id"])
    until("observe mode", lambda: "observe" in dev.writ("identities", "list", token="ADMIN").stdout)

    run_all(service_session(shop, "loader"), "CREATE SCHEMA raw", "CREATE TABLE raw.t (id int)", "DROP TABLE raw.t")
    run_all(service_session(shop, "scorer"), "CREATE SCHEMA IF NOT EXISTS ml", "CREATE TABLE ml.gone (id int)", "DROP TABLE ml.gone")
    suggest = lambda: dev.writ("policy", "suggest", "service:loader", "--json", token="ADMIN", check=False).stdout
    suggestion = json.loads(until("the suggestion", suggest, interval=0.5))
    assert suggestion == {"access": {"service:loader": {"owns": ["raw"], "databases": ["prod/shop"]}}, "rules": []}

    drops = "SELECT statement_text AS sql, statement_id FROM statements WHERE statement_text IN ('DROP TABLE raw.t', 'DROP TABLE ml.gone')"
    ids = {row["sql"]: row["statement_id"] for row in until("the records", lambda: len(dev.lake(drops)) == 2 and dev.lake(drops), interval=0.3)}
    _, results = export(dev, "pack", begin, now())
    exceptions = json.dumps(results["destruction-approved"]["items"])
    assert ids["DROP TABLE raw.t"] in exceptions and ids["DROP TABLE ml.gone"] not in exceptions


def test_a_masked_owner_swaps_and_alters_tables_with_masked_columns_on_mysql(dev):
    shop = PipelineShop(dev, "mysql")
    owner = service_session(shop, "marts")
    owner.run("CREATE SCHEMA IF NOT EXISTS marts").ok()
    shop.direct("CREATE TABLE marts.live AS SELECT id, floor, 0 AS f1 FROM staff", "CREATE TABLE marts.next AS SELECT id, floor, salary AS f1 FROM staff")
    dev.writ("databases", "classify", "shop-mysql", "marts.next.f1", "--set", "pii.salary", "--ahead", token="ADMIN")
    until("the tag", lambda: shop.masked_columns("marts.next") == [2])

    assert owner.run("DESCRIBE marts.missing").error.startswith("1146")
    for statement in ("RENAME TABLE marts.live TO marts.old, marts.next TO marts.live", "ALTER TABLE marts.live ADD PRIMARY KEY (id), DROP COLUMN floor",
                      "CREATE VIEW marts.floors AS SELECT id, floor FROM shop.staff", "ALTER TABLE marts.live RENAME TO marts.final"):
        owner.run(statement).ok()
    assert not has_secret(owner.run("SELECT * FROM marts.final").ok()) and shop.masked_columns("marts.final") == [1]

    for statement in ("ALTER TABLE marts.final MODIFY f1 tinyint", "ALTER TABLE marts.final ORDER BY f1", "CREATE VIEW marts.pay AS SELECT * FROM shop.staff",
                      "CREATE VIEW marts.rich AS SELECT id FROM shop.staff WHERE salary > 700020", "RENAME TABLE shop.staff TO marts.taken"):
        assert owner.run(statement).error.startswith("1227"), statement


@pytest.mark.parametrize("ddl, is_withheld", [
    ("CREATE TABLE marts.{t} (id int)", False), ("ALTER TABLE {t} RENAME n TO m", True), ("ALTER TABLE {t} RENAME n TO salary", True)])
def test_a_copy_fails_if_its_source_changes_but_not_if_a_namesake_appears(dev, ddl, is_withheld):
    shop = PipelineShop(dev, "postgresql")
    source = shop.create_table(3)
    marts = service_session(shop, "marts")
    run_all(marts, "CREATE SCHEMA IF NOT EXISTS marts", "BEGIN")

    other = shop.connect("DIRECT")
    run_all(other, "BEGIN", f"LOCK TABLE {source}", ddl.format(t=source))
    with ThreadPoolExecutor() as pool:
        copy = pool.submit(marts.run, f"CREATE TABLE marts.{source}_copy AS SELECT *, md5(id::text) FROM public.{source}")

        # The edge checks the catalog for every result that takes half a second.
        waits = "wait_event_type = 'Lock' AND clock_timestamp() - query_start > '0.6s'"
        until("the copy's wait", lambda: shop.count("pg_stat_activity", waits))
        other.run("COMMIT").ok()
        assert ("result withheld" in copy.result().error) == is_withheld, copy.result()
    shop.close()
