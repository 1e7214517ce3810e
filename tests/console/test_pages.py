"""The dashboard, the audit log and compliance; hostile text and accessibility on every page."""

import csv
import hashlib
import html
import json
import signal
import tarfile
import urllib.parse

import psycopg2
import pytest

from testkit.dev import until

from .browsing import new_page, query, recorded, shows, violations

pytestmark = pytest.mark.timeout(1200)

RUN = "window.hacked=1"
IMAGE = f"<img src=x onerror={RUN}>"
HOSTILE = [
    IMAGE, f"<script>{RUN}</script>", f"</script><script>{RUN}</script>", f'">{IMAGE}', f"'>{IMAGE}", f"</title>{IMAGE}",
    f"</code></pre>{IMAGE}", f"<svg onload={RUN}>", f"</svg>{IMAGE}", f'" autofocus onfocus={RUN} "', f"' autofocus onfocus={RUN} '",
    f"javascript:{RUN}", f"<iframe onload={RUN}>", f"-->{IMAGE}", f"`{IMAGE}`", f"&lt;img src=x onerror={RUN}&gt;",
    f"</select>{IMAGE}", f"\\'{IMAGE}\\", "admin\u202e\u2066 drop \u2069\u200b", "a\u200d\ufeff\u2028b",
]
HIDDEN = "\u202e\u2066\u2069\u200b\u200d\ufeff\u2028"
PAGES = ["/", "/connect?database=prod/shop", "/request-access", "/slack", "/query", "/data?list=harmless", "/access/invite", "/access/principal?id=user:dana",
         "/inbox", "/inbox?view=decided", "/inbox/reviews", "/dashboard", "/setup", "/audit/sessions", "/audit", "/audit/approvals", "/audit/completeness", "/agents", "/changes", "/rules", "/rules/access", "/data", "/access",
         "/access/principals", "/access/principals?kind=agent", "/access/disable?id=user:dana", "/system", "/nothing",
         "/alerts", "/alerts/closed", "/alerts/rules", "/disclosures", "/disclosures/exposure",
         "/data/readers?database=shop&schema=public&table=customers&column=ssn"]


@pytest.fixture(scope="module", autouse=True)
def traffic(dev):
    for who in ["DEVELOPER", "DEVELOPER", "ADMIN", "AGENT"]:
        dev.psql(who, "SELECT ssn, email FROM customers WHERE id = 1", "SELECT count(*) FROM orders")
    dev.psql("AGENT", "DROP TABLE orders", check=False)
    for vote in [("approve",), ("deny", "--reason", IMAGE)]:
        held = dev.hold("UPDATE products SET stock = stock")
        dev.writ("approvals", vote[0], held.id, *vote[1:], token="DBA1")
        held.end()
    dev.writ("reviews", "start", token="ADMIN")
    dev.writ("reviews", "keep", "dba", "user:dbora", "--note", IMAGE, token="ADMIN")
    # More records than one cached block of the proof holds.
    dev.psql("DEVELOPER", *["SELECT 1"] * 1100)
    recorded(dev, "traffic_ends")


def figure(page, label):
    return page.locator(".figure").filter(has=page.get_by_text(label, exact=True)).last


def number(text):
    return int(text.split()[0].replace(",", ""))


def test_dashboard_numbers_equal_sql_and_the_records_behind_them(dev, sign_in):
    page, linked = sign_in("AUDITOR"), sign_in("AUDITOR")
    reads = "count(DISTINCT statement_id) FROM access WHERE operation = 'read' AND effect = 'forwarded' AND tag IS NOT NULL AND"
    queries = {
        "Statements": "count(*) FROM statements WHERE effect <> 'dry_run'",
        "Allowed": "count(*) FROM statements WHERE decision = 'allow'",
        "Masked": "count(*) FROM statements WHERE decision = 'mask'",
        "Held": "count(*) FROM statements WHERE decision = 'hold' AND effect <> 'dry_run'",
        "Denied": "count(*) FROM statements WHERE decision = 'deny'",
        "Read masked": f"{reads} masked",
        "Read unmasked": f"{reads} NOT masked",
        "Approved": "count(*) FROM approvals WHERE granted_at IS NOT NULL",
        "Denied or revoked": "count(*) FROM approvals WHERE denied_by IS NOT NULL",
    }
    for label, sql in queries.items():
        expected = int(dev.psql_lake(f"SELECT {sql}"))
        assert number(figure(page, label).locator("strong").inner_text()) == expected > 0, label
        linked.goto(figure(page, label).get_attribute("href"))
        assert number(linked.locator("#total").inner_text()) == expected, label
    counts = page.eval_on_selector_all("a.count:not(.zero)", "all => all.map(a => [a.textContent, a.href])")
    assert len(counts) > 8
    for text, url in counts[:4] + counts[-7:]:
        linked.goto(url)
        assert number(linked.locator("#total").inner_text()) == number(text), url
    linked.goto("/audit?decision=dry_run")
    shows(linked, "dry run, rolled back")
    page.goto("/dashboard?environment=staging")
    shows(page, "No statements in this period")


def test_the_audit_log_is_searched_by_sql_tag_and_rule_and_exported(dev, sign_in):
    page = sign_in("AUDITOR")
    for fields, condition in [
        ({"sql": "SSN, email"}, "statement_text LIKE '%ssn, email%'"),
        ({"sql": "100%_"}, "false"),
        ({"search": 'person:ada sql:"ssn, email" FROM customers'}, "actor_user = 'user:ada' AND statement_text LIKE '%ssn, email%'"),
        ({"rule": "pack.agents-no-destruction", "database": "shop"}, "decision = 'deny' AND statement_text = 'DROP TABLE orders'"),
        ({"rule": "pack.agents-no"}, "false"),
        ({"tag": "pii.national_id"}, "statement_id IN (SELECT statement_id FROM access WHERE tag = 'pii.national_id')"),
    ]:
        page.goto(f"/audit?{urllib.parse.urlencode(fields)}")
        expected = int(dev.psql_lake(f"SELECT count(*) FROM statements WHERE effect <> 'dry_run' AND {condition}"))
        assert number(page.locator("#total").inner_text()) == expected and (expected > 0) == (condition != "false"), fields
    with page.expect_download() as download:
        page.get_by_role("link", name="Export CSV").click()
    rows = list(csv.DictReader(download.value.path().read_text(encoding="utf-8-sig").splitlines(True)))
    assert len(rows) == expected and {"user:dana", "user:ada"} <= {row["actor_user"] for row in rows}
    page.goto(f"/audit/statements/{rows[0]['lake_index']}")
    page.locator("a[href^='/audit/sessions/']").first.click()
    timeline = page.locator(".timeline").inner_text()
    assert timeline.index("FROM customers") < timeline.index("FROM orders")
    stranger = sign_in("ANALYST").goto(page.url).text()
    assert "No record of this session" in stranger and "customers" not in stranger


def test_the_audit_log_opens_on_sessions_and_folds_the_noise_of_a_driver(dev, sign_in):
    inserts = [f"INSERT INTO scratch VALUES ({number}, 'row {number}')" for number in range(120)]
    dev.psql("DBA2", "CREATE TEMP TABLE scratch (n int, label text)", *inserts, "SELECT count(*) FROM scratch", "SELECT nspname FROM pg_namespace")
    recorded(dev, "noise_ends")

    page = sign_in("AUDITOR")
    page.get_by_role("link", name="Audit log").click()
    page.get_by_role("searchbox").fill("person:dboris")
    page.keyboard.press("Enter")
    shows(page, "and 122 other statements")
    assert page.locator("#total").inner_text() == "1 session"
    sessions = page.url

    page.get_by_role("link", name="FROM scratch").click()
    shows(page, "120 times, 120 rows in total")
    assert page.locator(".timeline a code").count() == 3
    page.get_by_role("link", name="Show every statement").click()
    shows(page, "pg_namespace")
    assert page.locator(".timeline a code").count() == 123

    page.goto(sessions)
    page.get_by_role("link", name="Statements", exact=True).click()
    shows(page, "123 statements")
    assert page.locator("tbody tr").count() == 3 and page.get_by_role("searchbox").input_value() == "person:dboris"


def test_rules_are_searched(sign_in):
    page = sign_in("AUDITOR", "/rules?search=agents+TRUNCATE&effect=forbid")
    assert page.locator("td.rule summary code").all_inner_texts() == ["pack.agents-no-destruction"]


def root_of(proof):
    """Follows an inclusion proof as in RFC 9162, section 2.1.3.2."""
    index, last, value = proof["index"], proof["tree_size"] - 1, bytes.fromhex(proof["leaf"])
    for sibling in map(bytes.fromhex, proof["path"]):
        is_right_child = index % 2 == 1 or index == last
        value = hashlib.sha256(b"\1" + (sibling + value if is_right_child else value + sibling)).digest()
        while is_right_child and index % 2 == 0 and index != 0:
            index, last = index // 2, last // 2
        index, last = index // 2, last // 2
    return value.hex()


def test_an_auditor_finds_who_read_ssn_unmasked_with_its_proof(dev, sign_in):
    page = sign_in("AUDITOR")
    page.get_by_role("row", name="customers.ssn").get_by_role("link").last.click()
    assert page.locator("tbody tr").count() == 1 and "ada" in page.locator("tbody").inner_text()
    found = page.url
    for name in "ssn", "customers.ssn", "public.customers.ssn ":
        page.goto(f"/audit?{urllib.parse.urlencode({'column': name, 'person': 'dana'})}")
        assert page.locator("#total").inner_text() == "3 statements", "two of her own, and one of her agent"
    page.goto(found)
    page.locator("tbody").get_by_role("link").click()
    shows(page, "This record is in a checkpoint that the lake signed.")
    early, late = page.url, f"/audit/statements/{dev.psql_lake('SELECT max(lake_index) FROM statements')}"
    # The second proof of the late record uses cached blocks.
    for url in early, late, late:
        proof = until("a checkpoint", lambda: (it := page.request.get(f"{url}/proof")).ok and it.json(), 60, interval=0.5)
        signed = dev.psql_lake(f"SELECT root FROM checkpoints WHERE tree_size = {proof['tree_size']} LIMIT 1")
        assert signed.endswith(root_of(proof))
        assert not signed.endswith(root_of({**proof, "leaf": "00" * 32})), "control"
    dana = sign_in("DEVELOPER")
    assert dana.goto(early).status == 404 and dana.request.get(f"{late}/proof").status == 403
    assert dana.goto(late).status == 200, "control: her own statement"


def test_compliance_shows_the_results_of_the_pack_that_it_exports(dev, sign_in):
    page = sign_in("AUDITOR")
    for framework, control in ("fedramp", "KSI-"), ("soc2", "CC6.1"):
        page.goto(f"/compliance?framework={framework}")
        page.get_by_text(control).first.wait_for()
    with page.expect_download() as download:
        page.get_by_role("button", name="Export evidence pack").click()
    with tarfile.open(download.value.path()) as archive:
        archive.extractall(dev.work / "exported")
    [pack] = (dev.work / "exported").iterdir()
    assert json.loads(dev.writ("evidence", "verify", pack, "--json").stdout)["intact"]
    results = json.loads((pack / "results.json").read_text())
    rows = page.eval_on_selector_all(".control tbody tr", "all => all.map(row => [...row.cells].map(cell => cell.textContent))")
    shown = {test["id"]: (test, row) for test in results["tests"] for row in rows if row[0].startswith(test["title"])}
    assert len(shown) > 15
    for test, (_, population, result) in shown.values():
        assert number(population) == test["cases"] and (result == "No exceptions noted") == (test["status"] == "no_exceptions")
    assert shown["nothing-late"][0]["status"] == "no_exceptions", "a healthy edge is not reported as late"
    # Nobody provided a termination list.
    assert page.locator(".control", has_text="CC6.2").locator("summary .good").count() == 0


@pytest.fixture(scope="module")
def hostile(dev):
    """Puts each string into a table, a column, a comment, a literal and an application name. Yields the pages that show them."""
    connections = []
    for text in HOSTILE:
        name = '"' + text.replace('"', '""') + '"'
        dev.direct(f"CREATE TABLE {name} ({name} text)", f"GRANT SELECT ON {name} TO PUBLIC")
    for text in HOSTILE:
        name = '"' + text.replace('"', '""') + '"'
        dev.writ("databases", "classify", "shop", f"public.{name}.{name}", "--set", "pii.name", f"--reason={text}", "--ahead", token="ADMIN")
        connections.append(psycopg2.connect(dev.url("ADMIN"), application_name=text))
        connections[-1].autocommit = True
        until("the table", lambda: connections[-1].cursor().execute(f"SELECT * FROM {name}") or True, ignore=psycopg2.Error)
    dev.writ("identities", "add", "user:mallory", "--name", IMAGE, token="ADMIN")
    held = dev.hold(f'/* {" ".join(HOSTILE)} */ UPDATE "{IMAGE}" SET "{IMAGE}" = $${" ".join(HOSTILE)}{"x" * 60_000}$$', who="ADMIN")
    recorded(dev, "hostile_ends")
    indexes = dev.psql_lake("SELECT lake_index FROM statements WHERE actor_user = 'user:ada' AND effect = 'forwarded' ORDER BY 1 DESC LIMIT 20")
    session = dev.psql_lake(f"SELECT session_id FROM statements WHERE lake_index = {indexes.split()[1]}")
    yield [f"/approvals/{held.id}", *(f"/audit/statements/{index}" for index in indexes.split()), f"/audit/sessions/{session}",
           "/access/principal?id=user:mallory"]
    # On a busy machine, the request has expired by now.
    held.process.send_signal(signal.SIGINT)
    held.end()


def hostile_results(page):
    """Returns the pages of a result and of an error that have the strings as values and as column names."""
    columns = ", ".join('$${}$$ AS "{}"'.format(text, text.replace('"', '""')) for text in HOSTILE)
    page.goto("/query")
    assert "1 row" in query(page, f"SELECT {columns}") and page.locator("#result td").count() == len(HOSTILE)
    assert not page.evaluate("window.hacked")
    rows = page.url
    assert "Invalid input" in query(page, f"SELECT $${' '.join(HOSTILE)}$$::int")
    return [rows, page.url]


def test_hostile_text_is_shown_as_text_on_every_page(dev, sign_in, hostile):
    # Without the content security policy, so that the escaping alone is tested.
    page = sign_in("ADMIN", bypass_csp=True, viewport={"width": 360, "height": 740})
    reflected = [f"{path}?{urllib.parse.urlencode(dict.fromkeys(names, text))}" for text in HOSTILE[3:5] + HOSTILE[9:11] + HOSTILE[16:18]
                 for path, names in [("/audit/sessions", ["search"]), ("/alerts", ["search", "rule"]), ("/rules", ["search"]), ("/audit", ["search", "sql", "person", "table", "column", "environment", "database", "tag", "rule"]), ("/access", ["search"])]]
    reflected += [f"{path}?{urllib.parse.urlencode({'search': ' '.join(HOSTILE[:-2])})}" for path in ["/", "/query", "/inbox", "/data"]]
    for path in [*PAGES, *hostile, *hostile_results(page), *reflected, "/compliance"]:
        response = page.goto(path)
        assert response.status == (404 if path == "/nothing" else 200), path
        assert "script-src 'self';" in response.headers["content-security-policy"]
        if path == "/compliance":
            page.get_by_text("CC6.1").wait_for()
        assert not page.evaluate("window.hacked") and page.locator("main :is(img, script, iframe, [onload], [onfocus])").count() == 0, path
        # The editor has what its user typed, character for character.
        page.eval_on_selector_all(".editor", "all => all.forEach(it => it.remove())")
        assert not set(HIDDEN) & set(page.locator("main").text_content()), path
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{path} is wider than the screen"
    page.goto("/data")
    assert all(text in page.locator("main").text_content() for text in HOSTILE[:-2])
    page.goto(hostile[0])
    assert "x" * 60_000 in page.locator("pre").inner_text() and "U+202E" in page.locator("pre").inner_text()
    unescaped = html.unescape(page.request.get("/data").text())
    page.route("**/control", lambda route: route.fulfill(body=unescaped, content_type="text/html"))
    page.goto("/control")
    assert page.evaluate("window.hacked"), "control: the same page without escaping runs the scripts"


@pytest.mark.parametrize("theme, width", [("light", 1280), ("dark", 360)])
def test_axe_finds_no_violation(dev, chromium, sign_in, hostile, theme, width):
    options = {"color_scheme": theme, "viewport": {"width": width, "height": 800}}

    held = dev.hold("UPDATE customers SET notes = 'none'")
    admin, dba, visitor = sign_in("ADMIN", **options), sign_in("DBA1", **options), new_page(dev, chromium, **options)
    found = {}
    for page, path in [*((admin, path) for path in [*PAGES, hostile[1], hostile[-2], *hostile_results(admin), "/compliance"]),
                       (dba, f"/approvals/{held.id}"), (sign_in("DEVELOPER", **options), "/request-access?group=pii-readers"), (visitor, "/login/invitation"), (visitor, "/login")]:
        page.goto(path)
        if path == "/compliance":
            page.get_by_text("CC6.1").wait_for()
        page.eval_on_selector_all("details", "all => all.slice(0, 3).forEach(it => it.open = true)")
        found[path] = violations(page)
    dev.writ("approvals", "deny", held.id, "--reason", "test", token="DBA1")
    assert {path: rules for path, rules in found.items() if rules} == {}
    visitor.evaluate("document.querySelector('main').append(document.createElement('button'))")
    assert violations(visitor), "control: a button without a name"
