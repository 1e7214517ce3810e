"""Makes the documentation's pictures of the console. With UPDATE_EXPECT=1, it replaces those in docs/images."""

import os
import re
import shutil

import pytest

from mysql.servers import install_mariadb
from testkit.dev import until
from testkit.paths import ROOT

from .browsing import query, shows

pytestmark = pytest.mark.control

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

    held = dev.hold("/* INC-214 reset the import */ DELETE FROM order_items")
    dba = sign_in("DBA1", f"/approvals/{held.id}", **WINDOW)
    shows(dba, "Approve: delete up to")
    dba.get_by_text("Looking up").wait_for(state="hidden")
    save(dba, "inbox")
    dba.set_viewport_size({"width": 1360, "height": 1180})
    save(dba, "impact")
    dba.set_viewport_size(WINDOW["viewport"])

    until("the demo's traffic", lambda: int(dev.psql_lake("SELECT count(*) FROM statements")) >= STATEMENTS_MIN, 400, interval=2)
    dba.goto("/dashboard")
    shows(dba, "for you to decide")
    save(dba, "dashboard")
    save(sign_in("ADMIN", "/agents", **WINDOW), "agents")

    made = {path.name for path in tmp_path.glob("*.png")}
    assert made >= set(re.findall(r"docs/images/([\w-]+\.png)", (ROOT / "README.md").read_text(encoding="utf-8")))
    assert made == {path.name for path in (ROOT / "docs/images").glob("console-*.png")}
    if os.environ.get("UPDATE_EXPECT"):
        shutil.copytree(tmp_path, ROOT / "docs/images", dirs_exist_ok=True)
