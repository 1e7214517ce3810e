"""Every annotation and every context attribute has the same effect on both engines.

A case's rules apply only to the sessions that have the case's name as their application name.
"""

import dataclasses
import datetime
import json
import re
import typing

import psycopg
import pytest

from testkit import tools
from testkit.dev import until

from .engines import ENGINES, Shop
from .wire import ServerError

READ = "SELECT id FROM products WHERE id < 6"
WRITE = "UPDATE products SET stock = stock WHERE id < 6"
HOLD = 'forbid (principal, action == Action::"WithoutApproval", resource)'
PERMIT = 'permit (principal, action == Action::"WithoutApproval", resource)'
CONNECT = 'permit (principal, action == Action::"Connect", resource)'
FORBID = 'forbid (principal, action == Action::"Read", resource)'


@dataclasses.dataclass
class Case:
    """Each rule lacks its id and its condition. `check` gets the shop, and a function that connects a principal."""

    rules: list
    check: typing.Callable


def fails(sql, text, who="DEVELOPER", runs=1):
    """The last of several runs of `sql` fails with `text`."""
    def check(shop, connect):
        session = connect(who)
        assert text in [session.run(sql).error for _ in range(runs)][-1]
    return check


def requests(is_expected, sql=READ):
    """`sql` is held, and its request satisfies `is_expected`."""
    def check(shop, connect):
        request = shop.held(connect(), sql, marker=f"parity.{connect.name}.0", who="DEVELOPER" if connect.name == "confirm" else "DBA1")
        assert is_expected(request), json.dumps(request)
    return check


def ends_session(*statements):
    def check(shop, connect):
        session = connect()
        [session.run(it).ok() for it in statements]
        query = f"SELECT end_reason FROM sessions WHERE database = '{shop.database}' AND application_name = '{connect.name}' AND ended_at IS NOT NULL"
        assert until("the end", lambda: shop.dev.lake(query), interval=0.3) == [{"end_reason": connect.name}]
    return check


def by_engine(postgresql, mysql):
    """MySQL lacks a feature, and must refuse what a rule would need it for."""
    return lambda shop, connect: (mysql if shop.is_mysql else postgresql)(shop, connect)


def shows(sql, is_expected):
    def check(shop, connect):
        assert is_expected(connect().run(sql).ok()[0][0])
    return check


def records(is_expected):
    def check(shop, connect):
        connect().run(READ).ok()
        assert is_expected(shop.records(connect.name, "statement_kinds = 'select'")[-1])
    return check


def waits_for_lock(shop, connect):
    shop.direct("BEGIN", WRITE.replace("= stock", "= stock + 1"))
    error = connect().run(WRITE).error
    shop.direct("ROLLBACK")
    assert re.search("lock (wait )?timeout", error.lower())


def shows_notice(shop, connect):
    shown = shop.dev.run(["psql", shop.dev.url("DEVELOPER"), "-Xc", "SELECT 1"], PGAPPNAME=connect.name)
    assert "Authorized use only" in shown.stderr


def captures_a_run(shop, connect):
    def label(application):
        query = "SELECT current_setting('writ.images', true)"
        command = "run", "--job", "parity", "--", "psql", "-XAt", "shop", "-c", query
        return shop.dev.writ(*command, token="ADMIN", env={"PGAPPNAME": application}).stdout.strip()
    assert "user:ada" in label(connect.name) and not label("other")


def refuses_login(shop, connect):
    with pytest.raises((ServerError, psycopg.Error), match="notice"):
        connect()


def limits_guesses(shop, connect):
    session, guess = connect(), "UPDATE customers SET ssn = '500-00-0000' WHERE id < 4"
    for statement in "BEGIN", guess, "ROLLBACK":
        session.run(statement).ok()
    assert "@bits_per_hour" in session.run(guess).error


def limits_access_request(shop, connect):
    asked = shop.dev.writ("access", "request", "--group", "parity", "--for", "2h", "--reason", "a test", token="DEVELOPER", check=False)
    assert asked.returncode == 1 and "1 hour" in asked.stderr


def opens_only_own_schema(shop, connect):
    """The annotation opens a schema to a read-only session, and lifts no hold."""
    assert "parity.owns.1" in shop.held(connect("ADMIN"), "CREATE TABLE parity_own.made (id int)")["rules"]
    assert "read-only" in connect("ADMIN").run("CREATE TABLE made (id int)").error


def lasts_seconds(request):
    start, end = (datetime.datetime.fromisoformat(request[it]) for it in ("requested_at", "expires_at"))
    return (end - start).total_seconds()


ASKS = f'@approvers("dba") {HOLD}'
# Writ does not show the counts of rows that the requester could read only with an approval.
ASKS_FOR_WRITES = ASKS + " when { context.writes }"
ANNOTATIONS = {
    "id": Case([FORBID], fails(READ, "parity.id.0")),
    "doc": Case([f'@doc("a description") {FORBID}'], fails(READ, "parity.doc.0")),
    "reason": Case([f'@reason("closed today") {FORBID}'], fails(READ, "closed today")),
    "next_step": Case([f'@next_step("come tomorrow") {FORBID}'], fails(READ, "come tomorrow")),
    "approvers": Case([f'@approvers("admins, dba") {HOLD}'], requests(lambda it: sorted(it["approvers"]) == ["admins", "dba"])),
    "then_approvers": Case([f'@then_approvers("admins") {ASKS}'], requests(lambda it: [step["approvers"] for step in it["steps"]] == [["dba"], ["admins"]])),
    "exempt_from": Case([ASKS, f'@exempt_from("parity.exempt_from.0") {PERMIT}'], shows(READ, bool)),
    "row_margin": Case([f'@row_margin("70") {ASKS_FOR_WRITES}'], by_engine(requests(lambda it: '"updated": 75' in json.dumps(it["impact"]), WRITE), fails(WRITE, "engine.unsupported"))),
    "dry_run": Case([f"@dry_run {ASKS_FOR_WRITES}"], by_engine(requests(lambda it: it["impact"]["dry_run"]["status"] == "measured", WRITE), fails(WRITE, "a dry run"))),
    "max_duration": Case([], limits_access_request),
    "quorum": Case([f'@quorum("2") {ASKS}'], requests(lambda it: it["quorum"] == 2)),
    "expires": Case([f'@expires("7m") {ASKS}'], requests(lambda it: lasts_seconds(it) == 420)),
    "step_up": Case([f"@step_up {ASKS}"], requests(lambda it: it["step_up"])),
    "confirm": Case([f"@confirm {ASKS}"], requests(lambda it: it["awaits_confirmation"])),
    "ticket": Case([f'@ticket("CHG[0-9]+") {ASKS}'], fails(READ, "CHG[0-9]+")),
    "approve_in_slack": Case([f"@approve_in_slack {ASKS}"], requests(lambda it: "parity.approve_in_slack.0" in it["rules"])),
    "mask": Case(['@mask("null") forbid (principal, action == Action::"Unmasked", resource)'],
                 shows("SELECT ssn FROM customers WHERE id = 1", lambda it: str(it) == "None")),
    "audit": Case([f'@audit("strict") {PERMIT}'], records(lambda it: "parity.audit.0" in it["rules"])),
    "record": Case([f'@record("redact") {PERMIT}'], records(lambda it: "products" not in (it["statement_text"] or ""))),
    "max_rows": Case([f'@max_rows("4") {PERMIT}'], fails(READ, "more than 4 rows")),
    "max_bytes": Case([f'@max_bytes("3") {PERMIT}'], fails(READ, "more than 3 bytes")),
    "max_rows_affected": Case([f'@max_rows_affected("4") {PERMIT}'], fails(WRITE.replace("= stock", "= stock + 1"), "more than 4 rows", who="AGENT")),
    "rows_per_hour": Case([f'@rows_per_hour("7") {PERMIT}'], fails(READ, "rows for an hour", runs=2)),
    "bytes_per_hour": Case([f'@bytes_per_hour("7") {PERMIT}'], fails(READ, "bytes for an hour", runs=2)),
    "rows_per_day": Case([f'@rows_per_day("7") {PERMIT}'], fails(READ, "rows for a day", runs=2)),
    "bytes_per_day": Case([f'@bytes_per_day("7") {PERMIT}'], fails(READ, "bytes for a day", runs=2)),
    "bits_per_hour": Case([f'@bits_per_hour("2") {PERMIT}'], by_engine(limits_guesses, fails("UPDATE customers SET ssn = '500-00-0000' WHERE id < 4", "masked"))),
    "access_mode": Case([f'@access_mode("read_only") {CONNECT}'], fails(WRITE, "read-only")),
    "owns": Case([f'@access_mode("read_only") {CONNECT}', '@owns("parity_own") permit (principal, action == Action::"Define", resource)'], opens_only_own_schema),
    "idle_timeout": Case([f'@idle_timeout("1s") {CONNECT}'], ends_session()),
    "max_session": Case([f'@max_session("1s") {CONNECT}'], ends_session()),
    "lock_timeout": Case([f'@lock_timeout("1s") @statement_timeout("8s") {CONNECT}'], waits_for_lock),
    "statement_timeout": Case([f'@statement_timeout("1s") {CONNECT}'], lambda shop, connect: fails(shop.sleep_sql(100), "statement timeout")(shop, connect)),
    "idle_transaction_timeout": Case([f'@idle_transaction_timeout("1s") {CONNECT}'], ends_session("BEGIN")),
    "row_images": Case([f"@row_images {CONNECT}"], by_engine(captures_a_run, shows(READ, lambda it: str(it) == "1"))),
    "notice": Case([f'@notice("Authorized use only") {CONNECT}'], by_engine(shows_notice, refuses_login)),
}
ACCESS_RULE = '@id("parity.access") @approvers("dba") @max_duration("1h") permit (principal, action == Action::"RequestAccess", resource == Group::"parity");\n'


@dataclasses.dataclass
class Attribute:
    """A rule with `condition` must refuse or hold the last of `statements`. A dictionary has a value for each engine."""

    condition: str
    statements: typing.Any = (READ,)
    who: str = "DEVELOPER"
    holds: bool = False


MANY_ROWS = "UPDATE order_items SET quantity = quantity + 1 WHERE order_id > 0"
ATTRIBUTES = {
    "now": Attribute("context.now > 1700000000"),
    "hour": Attribute("context.hour >= 0 && context.hour < 24"),
    "weekday": Attribute("context.weekday >= 1 && context.weekday <= 7"),
    "rows_last_hour": Attribute("context.rows_last_hour >= 500 && context.written.contains(\"products\")", ["SELECT id FROM customers", WRITE]),
    "bytes_last_hour": Attribute("context.bytes_last_hour >= 500 && context.written.contains(\"products\")", ["SELECT id FROM customers", WRITE]),
    "environment": Attribute('context.environment == "prod"'),
    "protected": Attribute("context.protected"),
    "database": Attribute('context.database like "shop*"'),
    "engine": Attribute('context.engine == (if context.database == "shop" then "postgresql" else "mysql")'),
    "application": Attribute("true"),
    "client": Attribute("context has client && context.client.isLoopback()"),
    "delegation": Attribute('context.delegation.isAgent && context.delegation.chain.contains("user:dana")', who="AGENT"),
    "channel": Attribute('context.channel == "native"'),
    "has_read": Attribute("context.has_read.isEmpty()"),
    "auth_time": Attribute("context.auth_time == 0"),
    "acr": Attribute('context.acr == ""'),
    "amr": Attribute("context.amr.isEmpty()"),
    "kinds": Attribute('context.kinds == ["update"]', [READ, WRITE]),
    "statements": Attribute("context.statements == 1"),
    "writes": Attribute("context.writes", [READ, READ + " FOR UPDATE"]),
    "permanent_ddl": Attribute("context.permanent_ddl", ["CREATE TEMPORARY TABLE own (n int)", "CREATE TABLE shared (n int)"]),
    "bounded": Attribute("!context.bounded", [WRITE.replace("<", "="), WRITE]),
    "has_predicate": Attribute("!context.has_predicate", [WRITE, "UPDATE products SET stock = 0"]),
    "countable": Attribute("!context.countable", [WRITE, "TRUNCATE order_items"]),
    "locks_tables": Attribute("context.locks_tables", {"postgresql": [WRITE, "VACUUM FULL products"], "mysql": [WRITE, "OPTIMIZE TABLE products"]}),
    # MySQL's masked queries ignore such an index.
    "probes_index_order": Attribute('context.probes_index_order == (context.engine == "postgresql")', ["INSERT INTO ordered VALUES (0, 0, '500-00-0000')"]),
    "opaque": Attribute('context.opaque.contains("untrusted_function")', [READ, "SELECT unknown_code()"]),
    "opaqueDetails": Attribute('context.opaqueDetails.containsAny(["public.unknown_code", "shop.unknown_code"])', [READ, "SELECT unknown_code()"]),
    "functions": Attribute('context.functions.containsAny(["public.unknown_code", "shop.unknown_code"])', [READ, "SELECT unknown_code()"]),
    "defines": Attribute('context.defines.containsAny(["products", "public.products", "shop.products"])', [READ, "DROP TABLE products"]),
    "objects": Attribute('context.objects == ["view"]', [READ, "CREATE VIEW ids AS SELECT id FROM products"]),
    "schemas": Attribute('context.schemas.containsAny(["public", "shop"])', ["SELECT 1", READ]),
    "changed_schemas": Attribute('context.changed_schemas.containsAny(["public", "shop"])', [READ, WRITE]),
    "rows_expected": Attribute("context has rows_expected && context.rows_expected > 100", ["SELECT 1", "SELECT id FROM orders"]),
    "rows_undone": Attribute("context has rows_undone && context.rows_undone > 1000", {"postgresql": [MANY_ROWS, MANY_ROWS], "mysql": [MANY_ROWS]}, holds=True),
    "written": Attribute('context.written == ["products"]', [READ, WRITE]),
    "columns": Attribute('context.columns.containsAny(["public.products.stock", "shop.products.stock"])', [READ, "SELECT stock FROM products"]),
    "tags": Attribute('context.tags == ["pii.national_id"]', [READ, "SELECT ssn FROM customers"]),
}
STATEMENT_ACTIONS = ", ".join(f'Action::"{it}"' for it in ("Read", "Write", "Define", "RunOpaque"))


def build_policy():
    rules = [ACCESS_RULE]
    for name, case in ANNOTATIONS.items():
        rules += [f'@id("parity.{name}.{number}") {rule} when {{ context.application == "{name}" }};' for number, rule in enumerate(case.rules)]
    for name, case in ATTRIBUTES.items():
        rule = ASKS if case.holds else f"forbid (principal, action in [{STATEMENT_ACTIONS}], resource)"
        rules.append(f'@id("parity.{name}") {rule} when {{ context.application == "{name}" && ({case.condition}) }};')
    return "\n".join(rules)


@pytest.fixture(scope="module")
def parity(dev):
    """Applies the policy, and creates the objects that the cases use."""
    for engine in ENGINES:
        shop = Shop(dev, engine)
        code = "RETURN 1" if shop.is_mysql else "LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1'; RETURN 1; END $$"
        shop.direct(f"CREATE FUNCTION unknown_code() RETURNS int {code}", "CREATE TABLE ordered AS SELECT id, 0 AS n, ssn FROM customers",
                    "CREATE INDEX by_ssn ON ordered (n, ssn)")
        session = shop.connect()
        until("the mask", lambda: session.run("SELECT ssn FROM ordered WHERE id = 1").rows == [("***-**-****",)])
        shop.close()
    dev.apply_policy(build_policy())


def test_every_annotation_and_context_attribute_has_a_case():
    sources = "".join(path.read_text(encoding="utf-8") for path in (tools.ROOT / "core/policy/src").glob("*.rs"))
    lists = re.findall(r"const (?:LIMIT_)?ANNOTATIONS: \[&str; \d+\] =\s*\[(.*?)\];", sources, re.S)
    assert set(re.findall(r'"(\w+)"', "".join(lists))) == set(ANNOTATIONS)

    schema = (tools.ROOT / "core/policy/pack/writ.cedarschema").read_text(encoding="utf-8")
    facts = re.search(r"type Facts = \{(.*?)\n\};", schema, re.S)[1]
    assert set(re.findall(r"(?m)^  (\w+)\??:", facts)) == set(ATTRIBUTES)


@pytest.mark.parametrize("name", ANNOTATIONS)
def test_an_annotation_has_its_effect(parity, shop, name):
    def connect(who="DEVELOPER"):
        return shop.connect(who, name)

    connect.name = name
    ANNOTATIONS[name].check(shop, connect)


@pytest.mark.parametrize("name", ATTRIBUTES)
def test_a_rule_sees_a_context_attribute(parity, shop, name):
    case = ATTRIBUTES[name]
    statements = case.statements[shop.engine] if isinstance(case.statements, dict) else case.statements
    session = shop.connect(case.who, name)

    *earlier, last = statements
    assert all(f"parity.{name}" not in session.run(it).error for it in earlier)
    assert f"parity.{name}" in (shop.held(session, last)["rules"] if case.holds else session.run(last).error)
