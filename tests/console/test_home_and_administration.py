"""The start page, its settings for clients, and the changes that administrators make in the console."""

import json
import re

import pytest

from approvals.helpers import wait_for_edge
from mysql.servers import install_mariadb, mysql_programs
from mysql.test_clients import python_drivers
from sso.people import Machine
from testkit import tools
from testkit.dev import SSN, until

from .browsing import new_page, post, query, shows

READ = "SELECT ssn FROM customers WHERE id = 1"
MASK = "***-**-****"


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--mysql")


def card(page, database="shop"):
    return page.locator("section.card").filter(has=page.get_by_role("heading", name=database, exact=True))


def permissions(page):
    texts = card(page).locator(".permissions :is(dt, dd)").all_inner_texts()
    return dict(zip(texts[::2], texts[1::2]))


def test_the_start_page_says_what_each_person_may_do(sign_in):
    dana, anna, ada = sign_in("DEVELOPER"), sign_in("ANALYST"), sign_in("ADMIN")
    assert permissions(dana) == {"Read": "Yes", "Export": "Yes", "Change rows": "Yes", "Change schema": "With approval"}
    assert permissions(anna) == {"Read": "Yes", "Export": "Yes", "Change rows": "No", "Change schema": "No"}
    assert re.search(r"(?s)PostgreSQL.*prod.*Masked.*pii\.national_id", card(dana).inner_text())
    assert "MySQL" in card(dana, "shop-mysql").inner_text() and "Masked" not in card(ada).inner_text()
    assert re.search(r"(?s)copilot.*Ends", dana.locator(".card", has_text="Your agents").inner_text()) and "copilot" not in anna.content()
    assert anna.get_by_role("link", name="Request access").count() == 0 < dana.get_by_role("link", name="Request access").count()


def client_settings(dev, page, database):
    """Presses Connect, and saves the CA certificate in the scratch directory. Returns the text for each client."""
    page.get_by_role("button", name=f"Connect prod/{database}", exact=True).click()
    with page.expect_download() as download:
        page.get_by_role("link", name="writ-ca.pem").click()
    download.value.save_as(dev.work / download.value.suggested_filename)
    return dict(page.eval_on_selector_all("details.client", "all => all.map(it => [it.querySelector('summary').textContent, it.querySelector('pre').textContent])"))


def run_in_scratch_directory(dev, *command):
    return dev.run(["env", "-C", dev.work, "-u", "PGSERVICEFILE", *command]).stdout


def read_with_jdbc(dev, jar, url):
    tools.debian("default-jdk-headless", "libpostgresql-jdbc-java", "libmariadb-java")
    (dev.work / "Read.java").write_text(
        "class Read { public static void main(String[] a) throws Exception { var rows = java.sql.DriverManager.getConnection(a[0])"
        ".createStatement().executeQuery(a[1]); rows.next(); System.out.println(rows.getString(1)); } }")
    return run_in_scratch_directory(dev, "java", "-cp", f"/usr/share/java/{jar}", "Read.java", url.replace("writ-ca.pem", f"{dev.work}/writ-ca.pem"), READ)


def test_the_settings_for_postgresql_clients_work_as_shown(dev, sign_in):
    page = sign_in("DEVELOPER")
    clients = client_settings(dev, page, "shop")
    assert MASK in run_in_scratch_directory(dev, "sh", "-c", f"{clients['psql']} -Xc '{READ}'")
    program = f"{clients['Python']}\nprint(connection.execute('{READ}').fetchone())"
    assert MASK in run_in_scratch_directory(dev, tools.venv("console", "psycopg[binary]"), "-c", program)
    assert MASK in read_with_jdbc(dev, "postgresql.jar", clients["JDBC"]) and clients["JDBC"].startswith(clients["DBeaver"])
    assert dev.env["WRIT_MCP_URL"] in page.content()
    token = re.search(r"PGPASSWORD=(\S+)", clients["psql"])[1]
    assert dev.writ("databases", "list", env={"WRIT_TOKEN": token}, check=False).returncode != 0, "the token is only for edges"
    assert "eyJ" not in page.goto("/connect?database=prod/shop").text(), "the token is shown once"


def test_the_settings_for_mysql_clients_work_as_shown(dev, sign_in):
    clients = client_settings(dev, sign_in("DEVELOPER"), "shop-mysql")
    assert MASK in run_in_scratch_directory(dev, "sh", "-c", f"{clients['mariadb']} -e '{READ}'")
    program = f"{clients['Python']}\ncursor = connection.cursor()\ncursor.execute('{READ}')\nprint(cursor.fetchone())"
    assert MASK in run_in_scratch_directory(dev, python_drivers(), "-c", program)
    assert MASK in read_with_jdbc(dev, "mariadb-java-client.jar", clients["JDBC"])


def test_the_settings_for_oracles_mysql_client_work_as_shown(dev, sign_in):
    command = client_settings(dev, sign_in("DEVELOPER"), "shop-mysql")["mysql"]
    assert MASK in run_in_scratch_directory(dev, "sh", "-c", f"PATH={mysql_programs()}; {command} -e '{READ}'")


def test_an_environment_can_turn_tokens_off(dev, sign_in):
    page, url = sign_in("DEVELOPER"), "/connect?database=prod/shop"
    assert post(page, url, csrf="").status == 403 and post(sign_in("AUDITOR"), url).status == 404
    dev.writ("environments", "add", "prod", "--console-connect", "false", token="ADMIN")
    refused = post(page, url)
    assert refused.status == 403 and "eyJ" not in refused.text()
    page.goto(url)
    shows(page, "writ connect prod/shop")
    dev.writ("environments", "add", "prod", "--console-query", "true", token="ADMIN")
    assert "eyJ" in post(page, url).text(), "control"


def test_emergency_access_is_a_form_and_needs_attention_afterwards(dev, sign_in):
    dana = sign_in("DEVELOPER")
    assert post(dana, "/request-access", emergency="true", group="pii-readers", duration_ms="900000", reason="INC-7").status == 403
    dev.writ("identities", "groups", "user:dana", "developers", "on-call", token="ADMIN")
    dana.reload()
    dana.get_by_role("link", name="Break glass").click()
    dana.get_by_label("Reason").fill("INC-7")
    dana.get_by_role("button", name="Take emergency access").click()
    until("real values", lambda: SSN.search(dev.psql("DEVELOPER", READ)))
    assert "Needs review" in sign_in("DBA1", "/dashboard").locator("#attention").inner_text()
    dana.goto("/")
    dana.get_by_role("button", name="End now").click()
    until("masks", lambda: dev.psql("DEVELOPER", READ) == MASK)


def test_several_columns_are_tagged_at_once(dev, sign_in):
    page, read = sign_in("ADMIN", "/data?list=harmless&search=products"), "SELECT sku, title FROM products WHERE id = 1"
    for column in "products.sku", "products.title":
        page.get_by_role("checkbox", name=column).check()
    page.get_by_label("Tag for the selected columns").fill("secret.plan")
    page.get_by_label("Reason").fill("not launched yet")
    page.get_by_role("button", name="Tag", exact=True).click()
    until("the masks", lambda: dev.psql("DEVELOPER", read) == "***|***")
    form = {"database": "prod/shop", "action": "harmless", "reason": "x", "column": json.dumps(["public", "products", "sku"])}
    assert [post(sign_in(who), "/data", **form).status for who in ("DEVELOPER", "AUDITOR")] == [403, 403]
    page.goto("/data?search=products")
    page.get_by_role("checkbox", name="products.sku").check()
    page.get_by_label("Reason").fill("launched")
    page.get_by_role("button", name="Mark as harmless").click()
    shows(page, "will see the real values")
    assert dev.psql("DEVELOPER", read) == "***|***", "nothing changes before the confirmation"
    page.get_by_role("button", name="Unmask 1 column").click()
    until("one column without its mask", lambda: dev.psql("DEVELOPER", read).count("***") == 1)


@pytest.mark.parametrize("who, column, button, tag", [("ADMIN", "stock", "Use pii.name", "pii.name"), ("DBA1", "price", "Keep pii.nmae", "pii.nmae")])
def test_a_misspelled_tag_is_corrected_or_kept(sign_in, who, column, button, tag):
    page = sign_in(who, "/data?list=harmless&search=products")
    page.get_by_role("checkbox", name=f"products.{column}").check()
    page.get_by_label("Tag for the selected columns").fill("pii.nmae")
    page.get_by_label("Reason").fill("a test")
    page.get_by_role("button", name="Tag", exact=True).click()
    page.get_by_role("button", name=button).click()
    page.wait_for_url("**/data?*")
    page.goto("/data?search=products")
    assert tag in page.get_by_role("row", name=f"products.{column}").inner_text()
    system = sign_in("AUDITOR")
    until("the change on the System page", lambda: system.goto("/system") and re.search(
        rf"by hand shop public\.products\.{column}\S* as {tag}", system.locator("main").inner_text()), 120, interval=1)


def test_an_invited_person_signs_in_with_only_a_browser(dev, chromium, sign_in):
    admin = sign_in("ADMIN", "/access/invite")
    admin.get_by_label("User name").fill("ivy")
    admin.get_by_role("checkbox", name="analysts").check()
    admin.get_by_role("button", name="Create the invitation").click()
    admin.get_by_role("link", name="Done").wait_for()
    link = admin.get_by_role("group", name="link").inner_text().strip()
    wait_for_edge(dev)

    ivy, thief, sent = new_page(dev, chromium), new_page(dev, chromium), []
    ivy.on("request", lambda it: it.method == "POST" and sent.append(it.post_data_json) if it.url.endswith("/login/key") else None)
    assert thief.request.get(link).ok, "a link preview does not use the invitation"
    ivy.goto(link)
    shows(ivy, "This invitation is for the account ivy, and was issued by ada")
    ivy.get_by_role("button", name="Accept and sign in").click()
    fingerprint = ivy.locator("#unconfirmed-key code").inner_text()
    assert "Unconfirmed" in admin.goto("/access/principal?id=user:ivy").text()
    dev.writ("identities", "confirm", "user:ivy", "--fingerprint", fingerprint, "--local", "--config", dev.dir / "control-plane.toml")
    assert "unconfirmed" not in ivy.reload().text() and "Unconfirmed" not in admin.reload().text()
    ivy.get_by_role("link", name="Query prod/shop", exact=True).click()
    assert MASK in query(ivy, READ)
    assert post(admin, "/access/invite", name="ivy", group="analysts").status == 400, "a second Ivy does not get the first one's account"
    admin.goto(link)
    shows(admin, "You are signed in as ada")
    thief.goto(link)
    thief.get_by_role("button", name="Accept and sign in").click()
    shows(thief, "This invitation is no longer valid")

    ivy.get_by_role("button", name="Sign out").click()
    ivy.goto("/inbox")
    # The first proof never reaches the console, so it stays unused.
    ivy.route("**/login/key", lambda route: route.abort(), times=1)
    with ivy.expect_event("requestfailed", lambda it: it.url.endswith("/login/key")):
        ivy.get_by_role("button", name="Continue as ivy").click()
    unused = sent[-1]
    ivy.reload()
    ivy.get_by_role("button", name="Continue as ivy").click()
    ivy.wait_for_url("**/inbox")
    assert ivy.evaluate("""() => new Promise((done) => { indexedDB.open("writ").onsuccess = ({ target }) => {
        target.result.transaction("logins").objectStore("logins").getAll().onsuccess = ({ target }) => done(target.result.map((it) => it.privateKey.extractable));
    }; })""") == [False]

    def status(origin, **changes):
        return thief.request.post("/login/key", data={**unused, **changes}, headers={"origin": origin} if origin else {}).status
    own = dev.env["WRIT_CONSOLE"]
    assert thief.request.post("/login/key", data=sent[-1]).headers["x-content-type-options"] == "nosniff"
    assert [status("https://evil.example"), status(None), status(own, principal="user:ada"), status(own)] == [403, 403, 401, 200]
    assert status(own) == 403, "a proof works once"

    dev.writ("identities", "disable", "user:ivy", token="ADMIN")
    ivy.reload()
    ivy.get_by_role("button", name="Continue as ivy").click()
    shows(ivy, "can no longer sign in")
    ivy.once("dialog", lambda it: it.accept())
    ivy.get_by_role("button", name="Remove ivy").click()
    ivy.get_by_role("button", name="Continue as ivy").wait_for(state="detached")
    for page in ivy, thief:
        page.context.close()


def test_an_administrator_invites_a_person_and_edits_groups(dev, sign_in):
    page = sign_in("ADMIN", "/access")
    page.get_by_role("link", name="Invite a person").click()
    page.get_by_role("checkbox", name="analysts").check()
    for name, refusal in ("Sam Smith", "Choose a user name"), ("dana", "already exists"):
        page.get_by_label("User name").fill(name)
        page.get_by_role("button", name="Create the invitation").click()
        shows(page, refusal)
    page.get_by_label("User name").fill("sam")
    page.get_by_role("button", name="Create the invitation").click()
    # The browser may have parsed the element, but not yet its text.
    page.get_by_role("link", name="Done").wait_for()
    sam = Machine(dev)
    sam.writ("join", page.locator("details pre").text_content().strip())
    until("sam at the edge", lambda: sam.query(READ) == MASK, ignore=AssertionError)
    page.get_by_role("link", name="Done").click()
    assert permissions(page)["Change rows"] == "No"
    page.get_by_role("checkbox", name="developers").check()
    page.get_by_role("button", name="Save groups").click()
    assert permissions(page)["Change rows"] == "Yes"
    card(page).get_by_text("Show each column").click()
    assert "The real value" not in card(page).get_by_role("row", name="customers.ssn").inner_text()
    assert post(page, "/access/groups", id="user:sam", before="analysts", group="analysts").status == 409, "an old form"
    for who in "DEVELOPER", "DBA1":
        assert post(sign_in(who), "/access/groups", id="user:dana", before="developers,on-call", group="admins").status == 403
        assert post(sign_in(who), "/access/invite", name="eve").status == 403


def test_rules_and_system_show_descriptions_databases_and_checks(sign_in):
    page = sign_in("ADMIN", "/rules")
    row = page.locator("tr", has_text="pack.unmasked-admins")
    row.locator("summary").click()
    assert "Administrators see all data unmasked" in row.inner_text() and 'Group::"admins"' in row.inner_text()
    page.goto("/system")
    assert "Reachable" in page.get_by_role("row", name="shop-mysql").first.inner_text()
    page.locator("#passed").wait_for()
    assert int(page.locator("#passed summary").inner_text().split()[0]) > 3


def test_a_change_in_the_console_waits_for_a_second_administrator(dev, sign_in):
    dev.add_second_administrator()
    page = sign_in("ADMIN", "/access/principal?id=user:anna")
    page.get_by_label("Other groups").fill("pii-readers")
    page.get_by_role("button", name="Save groups").click()
    page.wait_for_url("**/approvals/*")
    assert dev.psql("ANALYST", READ) == MASK
    sign_in("DBA2", page.url).get_by_role("button", name="Approve").click()
    until("real values", lambda: SSN.search(dev.psql("ANALYST", READ)))
