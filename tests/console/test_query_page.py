"""The query page in Chromium: masks, temporary access, held statements, exports and bad input."""

import csv
import json
import re

import pytest

from mysql.servers import install_mariadb
from testkit.dev import SSN, until

from .browsing import hold_rule, post, query, query_result, recorded, shows, start_query

CUSTOMER = "SELECT id, ssn FROM customers WHERE id = 1"
SHORT_ACCESS = '''@id("test.short-access") @approvers("dba") @max_duration("20s")
permit (principal in Group::"analysts", action == Action::"RequestAccess", resource == Group::"pii-readers");
'''


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--mysql")


def export(page):
    """Exports the statement whose result the page shows. Returns the rows of the file."""
    page.get_by_role("button", name="Export CSV").click()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download CSV").click()
    with open(download.value.path(), encoding="utf-8-sig", newline="") as file:
        return list(csv.reader(file))


def stock(dev):
    return int(dev.direct("SELECT stock FROM products WHERE id = 1"))


def test_an_analyst_sees_real_values_only_while_approved_access_lasts(dev, sign_in):
    dev.apply_policy(SHORT_ACCESS)
    anna, dba = sign_in("ANALYST"), sign_in("DBA1", "/inbox")
    anna.get_by_role("link", name="Query prod/shop", exact=True).click()
    anna.get_by_role("button", name="Show rows of customers").click()
    assert "***-**-****" in query_result(anna) and not SSN.search(anna.content())
    anna.locator(".tables summary", has_text="customers").click()
    assert "Masked" in anna.locator(".column-list li", has_text="ssn").first.inner_text()
    assert "Masked" not in anna.locator(".column-list li", has_text="loyalty_tier").first.inner_text()

    assert "is masked for you" in query(anna, "SELECT id FROM customers WHERE ssn = '1'")
    anna.get_by_role("link", name="Request access").click()
    anna.get_by_label("Reason").fill("SUP-1042")
    anna.get_by_role("button", name="Send request").click()
    dba.get_by_role("link", name="anna wants to join pii-readers").click()
    dba.get_by_role("button", name="Approve").click()
    shows(anna, "Approved")
    anna.goto("/")
    assert "Active" in anna.locator(".card", has_text="Your access").inner_text()

    anna.goto("/query")
    until("real values", lambda: SSN.search(query(anna, CUSTOMER)))
    unmasked = anna.url
    until("the end of the access", lambda: "***-**-****" in query(anna, CUSTOMER), interval=2)
    assert not SSN.search(anna.request.get(unmasked).text())
    dev.apply_policy("")


@pytest.mark.parametrize("database, prefix", [("shop", ""), ("shop-mysql", "shop.")])
def test_a_result_names_its_masked_columns_and_claims_no_commit_without_a_change(sign_in, database, prefix):
    dana, ada = (sign_in(who, f"/query?database=prod/{database}") for who in ("DEVELOPER", "ADMIN"))
    for page, sql, masked in [(dana, "SELECT id, ssn AS code FROM customers WHERE id = 1", [f"{prefix}customers.ssn"]),
                              (dana, "SELECT id AS ssn FROM customers WHERE id = 1", []), (ada, CUSTOMER, [])]:
        assert "1 row" in query(page, sql) and page.locator(".masked-columns code").all_inner_texts() == masked
    for sql in ["/* nothing */"] + (["LOCK TABLES products READ", "SELECT 1 INTO @a"] if prefix else []):
        assert "Committed" not in query(ada, sql) and ada.locator("#result .result-head .state strong").count() == 1


def test_a_kept_result_is_hidden_when_its_user_loses_a_group(dev, sign_in):
    dev.writ("identities", "groups", "user:anna", "analysts", "pii-readers", token="ADMIN")
    anna = sign_in("ANALYST", "/query")
    until("real values", lambda: SSN.search(query(anna, CUSTOMER)))
    assert SSN.search(anna.reload().text()), "control"
    dev.writ("identities", "groups", "user:anna", "analysts", token="ADMIN")
    assert not SSN.search(anna.reload().text())
    shows(anna, "your access has changed")


@pytest.mark.parametrize("database", ["shop", "shop-mysql"])
def test_a_held_delete_is_approved_and_finishes_in_place(dev, sign_in, database):
    dana, dba = sign_in("DEVELOPER", f"/query?database=prod/{database}"), sign_in("DBA1", "/inbox", viewport={"width": 360, "height": 640})
    start_query(dana, "DELETE FROM order_items")
    shows(dana, "Waiting for approval")
    dba.get_by_role("link", name="dana wants to DELETE").click()
    button = dba.get_by_role("button", name="Approve")
    box = button.bounding_box()
    assert box["y"] + box["height"] <= 640 and "danger" in button.get_attribute("class")
    button.click()
    assert re.search(r"Committed DELETE 4,?00\d after approval", query_result(dana))
    query(dana, "SELECT count(*) FROM order_items")
    assert dana.locator("#result td").inner_text() == "0"


@pytest.mark.parametrize("database", ["shop", "shop-mysql"])
def test_several_statements_are_one_request_that_its_requester_starts(dev, sign_in, database):
    dana, dba = sign_in("DEVELOPER", f"/query?database=prod/{database}"), sign_in("DBA1", "/inbox")
    assert "waiting for approval" in query(dana, f"UPDATE products SET stock = stock + 1 WHERE id > 1;\n{CUSTOMER}")
    dana.get_by_role("link", name="Open the request").click()

    dba.get_by_role("link", name="dana wants to run a script").click()
    dba.get_by_role("button", name="Approve").click()
    shows(dba, "The requester can now start the script")
    assert dba.get_by_role("button", name="Run the script").count() == 0

    dana.get_by_role("button", name="Run the script").click()
    result = query_result(dana)
    assert "The whole script was committed" in result and "UPDATE 119" in result and "***-**-****" in result
    dana.get_by_role("link", name="Approval request").click()
    shows(dana, "The whole script was committed")


def test_policy_sees_the_channel_and_decides_an_export_as_one(dev, sign_in):
    dev.apply_policy('@id("test.no-export") @reason("no exports of orders")\n'
                     'forbid (principal, action == Action::"Export", resource == Table::"shop/public/orders");\n'
                     '@id("test.no-console") @reason("not from a browser")\n'
                     'forbid (principal, action == Action::"Read", resource == Table::"shop/public/products") when { context.channel == "console" };\n')
    dana = sign_in("DEVELOPER", "/query")
    assert "Not from a browser" in query(dana, "SELECT * FROM products")
    assert dev.psql("DEVELOPER", "SELECT count(*) FROM products") == "120", "control"
    assert "3 rows" in query(dana, "SELECT id FROM orders LIMIT 3")
    dana.get_by_role("button", name="Export CSV").click()
    shows(dana, "No exports of orders")
    query(dana, CUSTOMER)
    assert export(dana) == [["id", "ssn"], ["1", "***-**-****"]]
    recorded(dev, "export_ends")
    dana.get_by_role("link", name="Audit record").click()
    assert "FROM customers" in dana.locator("main").inner_text() and "Masked" in dana.locator("main").inner_text()
    dev.apply_policy("")


@pytest.mark.parametrize("database, many, huge", [
    ("shop", "SELECT * FROM generate_series(1, 1000000)", "SELECT repeat('x', 100000000)"),
    ("shop-mysql", "SELECT a.id FROM orders a, customers b", "SELECT repeat('x', 15000000)"),
])
def test_large_results_are_bounded(sign_in, database, many, huge):
    dana = sign_in("DEVELOPER", f"/query?database=prod/{database}")
    assert "First 1,000 rows" in query(dana, many) and dana.locator("#result tbody tr").count() == 1000
    dana.get_by_role("button", name="Export CSV").click()
    shows(dana, "100,000 rows")
    assert dana.get_by_role("link", name="Download CSV").count() == 0, "a part of a result is not offered as the result"
    assert "Truncated" in query(dana, huge) and len(dana.content()) < 100_000


def test_a_change_that_starts_with_with_is_recorded_with_all_its_rows(dev, sign_in):
    dev.direct("CREATE TABLE counted (id int)")
    until("the table", lambda: dev.psql("DEVELOPER", "TABLE counted", check=False).returncode == 0)

    page = sign_in("DEVELOPER", "/query?database=prod/shop")
    start_query(page, "WITH x AS (SELECT) INSERT INTO counted SELECT generate_series(1, 1500) RETURNING id")
    query_result(page)
    record = "SELECT rows FROM statements WHERE statement_text LIKE 'WITH x%counted%' AND protocol = 'execute' AND ended_at IS NOT NULL"
    assert [int(it["rows"]) for it in until("the record", lambda: dev.lake(record), interval=0.3)] == [1500]


def test_an_export_has_no_formulas(sign_in):
    dana = sign_in("DEVELOPER", "/query")
    query(dana, """SELECT '=1+1' AS "@a", -2 AS b, '+cmd|x' AS c, NULL AS d, E'say "hi",\\nbye' AS e""")
    assert export(dana) == [["'@a", "b", "c", "d", "e"], ["'=1+1", "-2", "'+cmd|x", "", 'say "hi",\nbye']]


def test_statements_that_need_a_session_are_refused(sign_in):
    dana = sign_in("DEVELOPER", "/query")
    for sql, rule in [("BEGIN", "console.no-session-state"), ("SET timezone = 'UTC'", "console.no-session-state"),
                      ("SELECT 1; SELECT 2", "needs an approval"), ("COPY orders TO STDOUT", "console.no-copy")]:
        assert rule in query(dana, sql), sql
    assert "1 row" in query(dana, "SHOW timezone")


def test_a_repeated_or_forged_form_runs_nothing(dev, sign_in):
    dana, other, before = sign_in("DEVELOPER", "/query"), sign_in("DEVELOPER"), stock(dev)
    form = {"database": "prod/shop", "sql": "UPDATE products SET stock = stock + 1 WHERE id = 1 RETURNING id", "nonce": "one"}
    for forged in [post(dana, "/query", csrf="", **form), post(dana, "/query", {"Origin": "https://evil.example"}, **form),
                   post(dana, "/query", {"Sec-Fetch-Site": "cross-site"}, **form)]:
        assert forged.status == 403
    dana.goto("/query?database=prod/shop&sql=" + form["sql"])
    assert stock(dev) == before and dana.get_by_label("SQL", exact=True).input_value() == ""
    [run] = {post(dana, "/query", **form).url for _ in range(3)}
    dana.goto(run)
    assert "UPDATE 1" in query_result(dana) and other.goto(run).status == 404
    dana.goto(post(dana, f"{run}/export", nonce="two").url)
    assert "console.export-reads-only" in query_result(dana)
    assert stock(dev) == before + 1


def test_a_statement_outlives_its_tab_and_runs_once(dev, sign_in):
    dev.apply_policy(hold_rule("test.hold-updates", "", "update"))
    dana, before = sign_in("DEVELOPER", "/query"), stock(dev)
    start_query(dana, "UPDATE products SET stock = stock + 1 WHERE id = 1")
    shows(dana, "Waiting for approval")
    tab = dana.context.new_page()
    dana.close()
    [request] = dev.pending()
    dev.writ("approvals", "approve", request["id"], token="DBA1")
    tab.goto("/query")
    tab.locator("#history").get_by_role("link", name="UPDATE products").click()
    assert "UPDATE 1" in query_result(tab) and stock(dev) == before + 1

    start_query(tab, "UPDATE products SET stock = 0 WHERE id = 1")
    shows(tab, "Waiting for approval")
    tab.get_by_role("button", name="Sign out").click()
    until("signing out to cancel the request", lambda: not dev.pending())
    assert stock(dev) == before + 1
    dev.apply_policy("")


def test_cancel_stops_the_statement_at_the_server(dev, sign_in):
    dana = sign_in("DEVELOPER", "/query")
    sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    start_query(dana, "SELECT pg_sleep(200)")
    until("the statement", lambda: dev.as_superuser(sleeping) == "1")
    dana.get_by_role("button", name="Cancel").click()
    assert "Cancelled." in query_result(dana)
    until("the server to stop", lambda: dev.as_superuser(sleeping) == "0")


def test_an_approved_template_is_a_form(dev, sign_in):
    dev.apply_policy(hold_rule("test.hold-updates", "", "update"))
    path = dev.work / "rename.yaml"
    path.write_text(json.dumps({"name": "rename", "description": "Renames a product", "database": "shop", "groups": ["developers"],
                                "sql": "UPDATE products SET title = $1 WHERE id = $2", "parameters": ["title", "product"],
                                "max_rows": 1, "runs_per_hour": 10, "expires_in": "1d"}))
    request = json.loads(dev.writ("templates", "propose", path, "--json", token="DEVELOPER").stdout)["id"]
    dev.writ("approvals", "approve", request, token="DBA1")
    dana, title = sign_in("DEVELOPER", "/query"), "x' WHERE true; --"
    until("the template", lambda: dana.reload() and dana.locator(".templates summary").count())
    dana.locator(".templates summary").click()
    dana.get_by_label("title", exact=True).fill(title)
    dana.get_by_label("product", exact=True).fill("2")
    dana.get_by_role("button", name="Run rename").click()
    assert "UPDATE 1" in query_result(dana)
    assert dev.direct("SELECT id, title FROM products WHERE title LIKE 'x%'") == f"2|{title}"
    assert sign_in("ANALYST", "/query").locator(".templates").count() == 0
    shows(sign_in("DBA1", "/rules"), "Renames a product")
    dev.apply_policy("")


def test_a_plan_keeps_its_lines_and_the_text_survives_a_change_of_database(dev, sign_in):
    page, sql = sign_in("DEVELOPER", "/query?database=prod/shop"), "EXPLAIN ANALYZE SELECT 1 FROM orders o JOIN order_items i ON i.order_id = o.id"
    assert "\n  ->  " in query(page, sql) and "actual time" in page.locator(".plan").inner_text()
    page.get_by_label("Database").select_option("prod/shop-mysql")
    page.wait_for_url("**shop-mysql*")
    assert page.get_by_label("SQL", exact=True).input_value() == sql
    methods = "SELECT DISTINCT authentication FROM sessions WHERE application_name = 'writ-console'"
    until("the session in the lake", lambda: dev.psql_lake(methods) == "console")


def test_the_page_is_off_unless_its_environment_enables_it(dev, sign_in):
    dev.writ("environments", "add", "staging", token="ADMIN")
    environments = {it["name"]: it for it in json.loads(dev.writ("environments", "list", "--json", token="ADMIN").stdout)}
    assert (environments["staging"]["console"], environments["prod"]["console"]) == (["connect"], ["connect", "query"])
    dana, before = sign_in("DEVELOPER", "/query"), stock(dev)
    dev.writ("environments", "add", "prod", "--console-query", "false", token="ADMIN")
    assert "console_query" in query(dana, "UPDATE products SET stock = stock + 1 WHERE id = 1") and stock(dev) == before
    dana.goto("/")
    assert dana.get_by_role("link", name="Query prod/shop").count() == 0
