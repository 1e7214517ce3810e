"""`writ policy`: name checks, explain, test, plan, history, and observe mode."""

import json
import re
import shutil
import time
import urllib.parse

import psycopg2
import pytest

from approvals.helpers import create, now, observe, refusal, wait_for_edge, writ_json
from console.browsing import open_console, shows
from testkit.dev import until
from testkit.paths import ROOT

COOKBOOK = (ROOT / "docs/guides/policy-cookbook.md").read_text(encoding="utf-8")
GUIDE = (ROOT / "docs/guides/policy.md").read_text(encoding="utf-8")
NO_SERVER = {"WRIT_CONTROL_PLANE": "https://127.0.0.1:1"}
NOTHING = "// nothing beside the default pack\n"


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", page, re.S)


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start("--separate")
    create(dev, "reporting.sales", *blocks(COOKBOOK, "sql"))
    until("the tag", lambda: "pii.salary" in dev.writ("policy", "sees", "user:dana", "shop", token="ADMIN").stdout, 90, 0.5)
    return dev


@pytest.fixture(scope="module")
def snapshot(dev, tmp_path_factory):
    saved = tmp_path_factory.mktemp("snapshot")
    dev.writ("policy", "snapshot", saved, token="ADMIN")
    return saved / "shop.prod.snapshot.json"


@pytest.fixture
def policies(tmp_path):
    """Returns a function that writes the rules, and optionally their test, into a directory."""
    def write(rules, cases=None):
        (tmp_path / "own.cedar").write_text(rules, encoding="utf-8")
        if cases is not None:
            (tmp_path / "own.test.yaml").write_text(cases, encoding="utf-8")
        return tmp_path
    return write


def apply(dev, directory, *options):
    dev.writ("policy", "apply", directory, *options, token="ADMIN")
    wait_for_edge(dev)


def run_cases(dev, directory, *options):
    return dev.writ("policy", "test", directory, *options, env=NO_SERVER, check=False)


def decision_at_edge(url, sql):
    """Runs a statement and rolls it back. Returns `ran`, `deny` or `hold`."""
    connection = psycopg2.connect(url, async_=True)
    until("the connection", lambda: connection.poll() == psycopg2.extensions.POLL_OK, 30, 0.01)
    cursor = connection.cursor()

    def outcome():
        state = connection.poll()
        return "hold" if any("waiting for approval" in it for it in connection.notices) else state == psycopg2.extensions.POLL_OK and "ran"

    try:
        for text in ("BEGIN", sql):
            cursor.execute(text)
            found = until(text, outcome, 60, 0.01)
        return found
    except psycopg2.errors.InsufficientPrivilege as error:
        # Held DDL cannot wait in a transaction.
        return "hold" if "needs an approval and the main login" in str(error) else "deny"
    finally:
        connection.close()


def service_url(dev, name):
    """Adds a service, and returns its URL for the edge."""
    dev.writ("identities", "add", f"service:{name}", token="ADMIN")
    token = dev.writ("token", "issue", f"service:{name}", "--for", "edge/prod", token="ADMIN").stdout.strip()
    return re.sub(r"//[^@]*@", f"//{name}:{urllib.parse.quote(token)}@", dev.url("DEVELOPER"))


def test_the_cookbook_and_the_guide_pass_their_own_tests(dev, snapshot, policies):
    recipes = list(zip(blocks(COOKBOOK, "cedar"), blocks(COOKBOOK, "yaml"), strict=True))
    assert len(recipes) == 16
    shutil.copy(snapshot, policies(NOTHING))
    for rules, cases in [*recipes, (NOTHING, *blocks(GUIDE, "yaml"))]:
        done = run_cases(dev, policies(rules, cases))
        assert done.returncode == 0 and " 0 failed" in done.stdout, rules + done.stdout + done.stderr
    # The control: each test fails without its rule.
    directory = policies(NOTHING)
    (directory / "own.test.yaml").unlink()
    for number, (_, cases) in enumerate(recipes):
        (directory / f"{number}.test.yaml").write_text(cases, encoding="utf-8")
    done = run_cases(dev, directory, "--json")
    assert done.returncode == 1 and len({it["file"] for it in json.loads(done.stdout)["cases"] if it["failure"]}) == len(recipes)


def test_policy_test_fails_on_missing_stale_or_malformed_input(dev, snapshot, policies, tmp_path):
    def failure(*options, directory=tmp_path):
        done = run_cases(dev, directory, *options)
        assert done.returncode != 0
        return done.stdout + done.stderr

    case = 'database: shop\ncases:\n  - {who: "user:dana", sql: "SELECT * FROM %s", expect: %s}\n'
    assert "no test files" in failure()
    assert "No such file" in failure(directory=tmp_path / "mistyped")
    assert "no snapshot of shop" in failure(directory=policies(NOTHING, case % ("orders", "allow")))
    shutil.copy(snapshot, tmp_path)
    assert run_cases(dev, tmp_path).returncode == 0
    assert "is older than" in failure("--max-age", "1ms")
    assert "has no cases" in failure(directory=policies(NOTHING, "database: shop\ncases: []\n"))
    assert "did you mean `expect`" in failure(directory=policies(NOTHING, (case % ("orders", "allow")).replace("expect", "expekt")))
    assert "the snapshot has no added_later" in failure(directory=policies(NOTHING, case % ("added_later", "deny")))
    dev.writ("policy", "snapshot", tmp_path, token="ADMIN")
    dev.writ("policy", "snapshot", tmp_path, "--check", token="ADMIN")
    create(dev, "added_later", "CREATE TABLE added_later (id int)")
    assert re.search("out of date:.*tables", refusal(dev, "policy", "snapshot", tmp_path, "--check", token="ADMIN"))


def test_a_misspelled_name_is_not_applied(dev, snapshot, policies):
    rule = 'forbid (principal in Group::"develoeprs", action == Action::"Read",\n  resource == Table::"shop/reporting/sale");'
    for command in ("check", "apply"):
        said = refusal(dev, "policy", command, policies(rule), token="ADMIN")
        assert 'own.cedar:1:29: unknown group "develoeprs"; did you mean "developers"?' in said
        assert 'own.cedar:2:22: unknown table "shop/reporting/sale"; did you mean "shop/reporting/sales"?' in said
    assert "develoeprs" not in dev.writ("policy", "show", token="ADMIN").stdout
    dev.writ("policy", "check", "--allow-unknown", policies(rule), token="ADMIN")
    shutil.copy(snapshot, policies(rule))
    assert "did you mean" in dev.writ("policy", "check", policies(rule), env=NO_SERVER, check=False).stdout
    dev.writ("policy", "check", policies(rule.replace("develoeprs", "developers").replace("sale", "sales")), env=NO_SERVER)


def test_explain_agrees_with_the_edge(dev):
    for who, name, sql, expected in [
        ("DEVELOPER", "user:dana", "SELECT email FROM customers WHERE id = 1", "mask"),
        ("DEVELOPER", "user:dana", "DROP TABLE payments", "hold"),
        ("ANALYST", "user:anna", "DELETE FROM payments WHERE id = 1", "deny"),
        ("AGENT", "agent:copilot", "UPDATE hr.employees SET salary = 1 WHERE id = 1", "deny"),
        ("AGENT", "agent:copilot", "UPDATE products SET stock = 1 WHERE id = 1", "allow"),
    ]:
        done = dev.writ("policy", "explain", name, "shop", sql, "--json", token="ADMIN", check=False)
        found = json.loads(done.stdout)
        assert (found["decision"], done.returncode) == (expected, int(expected == "deny"))
        assert decision_at_edge(dev.url(who), sql) == {"mask": "ran", "allow": "ran"}.get(expected, expected)
        if expected == "mask":
            assert dev.direct(found["rewritten_sql"]) == dev.psql(who, sql) != dev.direct(sql)
    call = "SELECT * FROM writ.catalog_snapshot()"
    assert all("server_version" in dev.psql(who, call) for who in ("ADMIN", "DBA1")) and dev.psql("DEVELOPER", call, check=False).returncode != 0


def test_explain_states_that_it_assumes_an_unspent_budget(dev, policies):
    def explain(annotation):
        rule = f'@id("budget") {annotation} permit (principal, action == Action::"Read", resource);'
        return dev.writ("policy", "explain", "user:dana", "shop", "SELECT id FROM orders", "--policies", policies(rule), token="ADMIN").stdout

    assert "no budget is used up" in explain('@rows_per_hour("5")')
    assert "no budget is used up" not in explain("")


def test_policy_plan_predicts_which_decisions_change(dev, policies):
    traffic = [(who, sql) for who in ("DEVELOPER", "AGENT") for sql in (
        "SELECT total_cents FROM orders WHERE id = 1", "SELECT status FROM orders WHERE id = 1", "SELECT * FROM reporting.sales",
        "UPDATE orders SET total_cents = 1 WHERE id = 1", "SELECT email FROM customers WHERE id = 1", "TRUNCATE payments")]
    run = lambda: [decision_at_edge(dev.url(who), sql) for who, sql in traffic]
    plan = lambda rules, *more: dev.writ("policy", "plan", policies(rules), *more, token="ADMIN", check=False)
    before = run()
    until("the records", lambda: dev.lake("SELECT 1 FROM statements WHERE actor_kind = 'agent' AND statement_kinds = 'truncate'"), 60, 0.5)

    same = json.loads(plan(NOTHING, "--json").stdout)
    assert same["replayed"] == same["statements"] > len(traffic) and same["changed"] == 0, same

    unrelated = '@id("unrelated") permit (principal, action == Action::"Read", resource);'
    limited = json.loads(plan(f'{unrelated} @id("few") @max_rows("5") permit (principal, action == Action::"Read", resource);', "--json").stdout)
    assert {it["cause"] for it in limited["changes"] if it["change"] == "tighter limits"} == {"few"}, limited

    rule = '@id("no-totals") forbid (principal, action == Action::"Read", resource == Column::"shop/public/orders/total_cents");'
    done = plan(rule, "--json")
    narrower = json.loads(done.stdout)
    assert done.returncode == 0 and {(it["change"], it["cause"]) for it in narrower["changes"]} == {("newly refused", "no-totals")}
    apply(dev, policies(rule), "--replaces", narrower["replaces"])
    names = {"DEVELOPER": "user:dana", "AGENT": "agent:copilot"}
    differ = {(names[who], sql) for (who, sql), old, new in zip(traffic, before, run()) if old != new}
    listed = {(it["principal"], sql) for it in narrower["changes"] for sql in it["examples"]}
    assert len(differ) == 4 and listed - {("user:dana", "SELECT count(*) FROM reporting.sales")} == differ
    assert "is no longer" in refusal(dev, "policy", "apply", policies(NOTHING), "--replaces", narrower["replaces"], token="ADMIN")

    wider = plan('permit (principal, action == Action::"Unmasked", resource) when { resource.tag == "pii.email" };', "--format", "markdown")
    assert wider.returncode == 1 and "| newly allowed | `no-totals` | `user:dana` |" in wider.stdout, wider
    assert "| newly unmasked | `public.customers.email` | `agent:copilot` |" in wider.stdout
    assert "no statement was recorded" in plan(NOTHING, "--since", "1ms").stderr
    assert "could not read the audit lake" in plan(NOTHING, "--lake-url", "postgresql://a:b@127.0.0.1:1/lake?sslmode=disable").stderr

    assert f"+{rule}" in dev.writ("policy", "diff", token="ADMIN").stdout
    dev.writ("policy", "rollback", token="ADMIN")
    wait_for_edge(dev)
    assert run() == before
    assert [it["changes"] for it in writ_json(dev, "policy", "history", token="ADMIN")] == [["added own.cedar"], ["removed own.cedar"]]


@pytest.mark.alone
def test_observe_mode_leads_to_rules_that_cover_only_what_was_observed(dev, policies, tmp_path_factory):
    create(dev, "positions", "CREATE TABLE positions (n int); CREATE TABLE others (n int); INSERT INTO positions VALUES (1), (2)")
    url = service_url(dev, "chat")
    usual = ["UPDATE positions SET n = n + 1", "ALTER TABLE positions ADD COLUMN m int"]
    decisions = lambda statements: {decision_at_edge(url, sql) for sql in statements}
    wait_for_edge(dev)
    assert decisions(usual) == {"hold"}

    assert "only for services" in refusal(dev, "policy", "observe", "user:dana", "--reason", "a test", token="ADMIN")
    observe(dev, "chat", "1h")
    assert decisions(usual) == {"ran"} and decisions(["GRANT SELECT ON positions TO public", "DO $$ BEGIN END $$"]) == {"deny"}
    email = "SELECT email FROM customers WHERE id = 1"
    assert dev.run(["psql", url, "-XAtc", email]).stdout.strip() == dev.psql("DEVELOPER", email) != dev.direct(email)
    until("the records", lambda: len(dev.lake("SELECT 1 FROM statements WHERE rules LIKE '%observe.hold%'")) == 2, 60, 0.5)

    templates = tmp_path_factory.mktemp("templates")
    apply(dev, policies(dev.writ("policy", "suggest", "service:chat", "--templates", templates, token="ADMIN").stdout))
    dev.writ("policy", "observe", "service:chat", "--stop", token="ADMIN")
    wait_for_edge(dev)
    assert decisions(usual) == {"ran"}
    assert decisions(["DROP TABLE positions", "UPDATE others SET n = 1", "DELETE FROM positions", "ALTER TABLE others ADD m int"]) == {"hold"}
    assert decision_at_edge(dev.url("DEVELOPER"), usual[0]) == "hold"
    (template,) = templates.iterdir()
    assert "waits for approval" in dev.writ("templates", "propose", template, token="DEVELOPER").stdout

    # A function runs only if it can reveal nothing.
    create(dev, "later", "CREATE FUNCTION chore() RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1'; END $$; CREATE TABLE later ()")
    sees_all = ('permit (principal == Service::"chat", action == Action::"Unmasked", resource);'
                'forbid (principal is Service, action == Action::"Read", resource == Table::"shop/public/orders");')
    observe(dev, "chat", "1h")
    assert decisions(["SELECT chore()"]) == {"deny"}
    apply(dev, policies(sees_all))
    assert decisions(["SELECT chore()"]) == {"ran"} and decisions(["SELECT chore() FROM orders", "SELECT pg_read_file('x')"]) == {"deny"}
    until("the suggestion", lambda: 'Function::"shop/public/chore"' in dev.writ("policy", "suggest", "service:chat", token="ADMIN").stdout, 60, 1)
    dev.writ("policy", "observe", "service:chat", "--stop", token="ADMIN")

    # The mode ends by the edge's clock, and no cached decision outlives it.
    observe(dev, "chat", "8s")
    ends = time.monotonic() + 8
    assert decisions(["DELETE FROM others"]) == {"ran"}
    until("the end of observe mode", lambda: time.monotonic() > ends, 10, 0.2)
    assert decisions(["DELETE FROM others"]) == {"hold"}


def test_a_service_that_creates_schemas_gets_a_rule_for_its_own_tables(dev, policies):
    url = service_url(dev, "tenants")
    steps = "CREATE SCHEMA {0}", "CREATE TABLE {0}.orders (id int)", "CREATE TABLE {0}.other ()", "ALTER TABLE {0}.orders ADD PRIMARY KEY (id)"
    provision = lambda tenant: dev.run(["psql", url, "-Xv", "ON_ERROR_STOP=1", *(f"-c{it.format(tenant)}" for it in steps)], timeout=60)
    observe(dev, "tenants", "1h")
    provision("tenant_1")
    until("the record", lambda: dev.lake("SELECT 1 FROM statements WHERE rules LIKE '%observe.hold%' AND actor_user = 'service:tenants'"), 60, 0.5)
    apply(dev, policies(dev.writ("policy", "suggest", "service:tenants", token="ADMIN").stdout))
    dev.writ("policy", "observe", "service:tenants", "--stop", token="ADMIN")
    wait_for_edge(dev)
    provision("tenant_2")
    for other in ("ALTER TABLE public.orders ADD m int", "ALTER TABLE tenant_2.other ADD m int", "DROP TABLE tenant_2.orders"):
        assert decision_at_edge(url, other) == "hold", other
    dev.direct("DROP SCHEMA tenant_1, tenant_2 CASCADE")


def test_observe_mode_shows_in_the_console_and_in_evidence(dev, chromium):
    create(dev, "counters", "CREATE TABLE counters (n int)")
    url, begin = service_url(dev, "counter"), now()
    observe(dev, "counter", "1h")
    assert decision_at_edge(url, "DELETE FROM counters") == "ran"
    page = open_console(dev, chromium, "AUDITOR")
    page.goto("/dashboard")
    shows(page, "counter service runs statements that policy would hold")
    pack, end = dev.work / "pack", now()
    dev.psql("DEVELOPER", "SELECT 1")
    export = "evidence", "export", "--framework", "soc2", "--from", begin, "--to", end, "--out", pack
    until("the evidence pack", lambda: dev.writ(*export), 90, 1, ignore=AssertionError)
    (found,) = [it for it in json.loads((pack / "results.json").read_text())["tests"] if it["id"] == "observe-mode"]
    assert found["status"] == "exceptions_noted" and len(found["items"]) == 1
    dev.run(["python3", ROOT / "deploy/verify-evidence.py", pack])
