"""The first hour: `writ scan` before the installation, and the console's checklist after it."""

import json
import re

import pytest

from console.browsing import shows, violations
from mysql.servers import install_mariadb, url_of
from testkit.dev import SSN, until

OBJECTS = "SELECT (SELECT count(*) FROM pg_class), (SELECT count(*) FROM pg_roles), (SELECT max(xmin::text::bigint) FROM pg_class)"


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--separate", "--mysql")


@pytest.mark.parametrize("name", ["shop", "shop-mysql"])
def test_scan_reports_the_columns_that_an_edge_masks_and_no_value(dev, site, name):
    laptop, url = site("laptop"), dev.url("DIRECT") if name == "shop" else url_of(dev, "DIRECT")
    before = dev.direct(OBJECTS)
    report = json.loads(laptop.output(f"writ scan --json '{url}'"))
    text = laptop.output(f"DATABASE_URL='{url}' writ scan")

    classified = dev.writ("databases", "classify", name, token="ADMIN").stdout
    masked = {it["column"] for it in report["masked"]}
    assert len(masked) > 8 and masked == set(re.findall(r"^ (\w+\.\w+\.\w+) +(?! |untrusted|harmless)", classified, re.M))
    assert f"would mask {len(masked)} of {report['columns']} columns" in text and "Connection without TLS" in text
    assert not SSN.search(text) and "@example" not in text
    assert dev.direct(OBJECTS) == before and laptop.files() == []


def test_scan_says_why_it_cannot_read_a_database(dev, site):
    wrong_password = site("laptop").run(f"writ scan '{dev.url('DIRECT').replace(site.password, 'wrong')}'")
    assert wrong_password.returncode == 1 and "password" in wrong_password.stderr, wrong_password
    assert "use postgresql://" in site("laptop").run("writ scan shop").stderr


def test_the_commands_of_the_checklist_work_on_a_new_installation(site, chromium):
    server = site("writ")
    server.output(f"writ init --host writ.example.org --port-base {site.block}")
    server.output(f"umask 077; printf {site.password} >root/etc/writ/credentials/shop")
    page = chromium.new_context(ignore_https_errors=True).new_page()
    page.goto(server.output("writ console --print"))
    shows(page, "Set up Writ")
    assert violations(page) == []

    add_database, harden, _ = re.split(r"\n(?=writ )", page.get_by_role("group", name="Add a database").inner_text())
    server.run(f"{add_database} --port {site.database.port} --tls disable")
    until("the roles", lambda: server.output(harden, site.dev.superuser_password()), interval=0.5, ignore=AssertionError)
    until("the next step", lambda: "Next: Connect your identity provider" in page.reload().text().replace('<a href="/setup">', ""), interval=0.5)

    page.get_by_role("link", name="Connect your identity provider").click()
    page.get_by_text("5. Move your applications").click()
    server.output(page.get_by_role("group", name="Move your applications").inner_text())
    page.reload()
    assert [step.split(".")[0] for step in page.locator(".steps summary:has(.badge)").all_inner_texts()] == ["1", "2", "5", "6"]
    page.context.close()
