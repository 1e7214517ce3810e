"""Makes the documentation's pictures of the console. With UPDATE_EXPECT=1, it replaces those in docs/images."""

import os
import re
import shutil

import pytest

from approvals.helpers import create
from mysql.servers import install_mariadb
from testkit.dev import until
from testkit.paths import ROOT

from .browsing import query, shows

WINDOW = {"viewport": {"width": 1360, "height": 860}, "timezone_id": "Europe/Berlin"}
# The published dashboard needs a few minutes of the demo's traffic.
STATEMENTS_MIN = 600 if os.environ.get("UPDATE_EXPECT") else 20


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--demo", "--mysql")


def test_the_pictures_of_the_readme_are_made_from_the_demo(dev, sign_in, tmp_path):
    def save(page, name):
        page.mouse.move(0, 0)
        page.screenshot(path=tmp_path / f"console-{name}.png")

    dana = sign_in("DEVELOPER", "/query", **WINDOW)
    assert "8 rows" in query(dana, "SELECT id, full_name, email, ssn, loyalty_tier\nFROM customers\nWHERE id <= 8\nORDER BY id")
    dana.locator(".tables summary", has_text="customers").click()
    save(dana, "query")

    held = dev.hold("/* INC-214 reset the import */ DELETE FROM order_items", marker="reset the import")
    dba = sign_in("DBA1", f"/approvals/{held.id}", **WINDOW)
    shows(dba, "Approve: delete up to")
    dba.get_by_text("Looking up").wait_for(state="hidden")
    save(dba, "inbox")

    until("the demo's traffic", lambda: int(dev.psql_lake("SELECT count(*) FROM statements")) >= STATEMENTS_MIN, 400, interval=2)
    dba.goto("/dashboard")
    shows(dba, "for you to decide")
    save(dba, "dashboard")
    dana.goto("/agents")
    save(dana, "agents")

    create(dev, "cart_lines", "CREATE TABLE carts (id int PRIMARY KEY)", "CREATE TABLE cart_lines (cart_id int REFERENCES carts ON DELETE CASCADE)",
           "INSERT INTO carts SELECT generate_series(1, 10)", "INSERT INTO cart_lines SELECT id FROM carts, generate_series(1, 5)",
           "CREATE VIEW cart_sizes AS SELECT cart_id, count(*) FROM cart_lines GROUP BY 1")
    dba.set_viewport_size({"width": 1360, "height": 1100})
    dba.goto(f"/approvals/{dev.hold('DELETE FROM carts', marker='carts').id}")
    shows(dba, "50 rows deleted")
    dba.get_by_text("Looking up").wait_for(state="hidden")
    save(dba, "impact")

    made = {path.name for path in tmp_path.glob("*.png")}
    assert made >= set(re.findall(r"docs/images/([\w-]+\.png)", (ROOT / "README.md").read_text(encoding="utf-8")))
    assert made == {path.name for path in (ROOT / "docs/images").glob("console-*.png")}
    if os.environ.get("UPDATE_EXPECT"):
        shutil.copytree(tmp_path, ROOT / "docs/images", dirs_exist_ok=True)
