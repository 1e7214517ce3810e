"""Saves a picture of every console page. Run it in the environment of `writ dev --demo`, a few minutes after the start:

    python3 tests/console/screenshots.py DIRECTORY [light|dark] [WIDTH]

It needs Playwright, Chromium, and `writ` on the PATH. The pictures in docs/images come from it.
"""

import os
import shutil
import subprocess
import sys

from playwright.sync_api import sync_playwright

directory, theme, width = [*sys.argv[1:], *["light", "1360"][len(sys.argv) - 2:]]

with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
    page = browser.new_page(base_url=os.environ["WRIT_CONSOLE"], color_scheme=theme, timezone_id="Europe/Berlin",
                            viewport={"width": int(width), "height": 760})

    def sign_in(who):
        environment = {**os.environ, "WRIT_TOKEN": os.environ[f"WRIT_TOKEN_{who}"]}
        page.goto(subprocess.check_output(["writ", "console", "--print"], env=environment, text=True).strip())

    def save(name, path=None):
        if path:
            page.goto(path)
        page.mouse.move(0, 0)
        for height in 760, None:
            page.set_viewport_size({"width": int(width), "height": height or page.evaluate("document.documentElement.scrollHeight")})
        page.screenshot(path=f"{directory}/{name}.png")

    save("login", "/login")
    sign_in("DBA1")
    save("list")
    page.locator("#requests a").first.click()
    save("inbox")
    page.goto("/inbox?view=decided")
    page.locator("#requests a", has_text="Approved").first.click()
    page.get_by_text("The database answered").wait_for()
    save("outcome")
    sign_in("ADMIN")
    for path in ["dashboard", "audit", "audit/approvals", "audit/completeness", "agents", "data", "access", "access/principals", "system"]:
        save(path.replace("/", "-"), f"/{path}")
    save("disable", "/access/disable?id=user:dana")
    save("readers", "/data/readers?database=shop&schema=public&table=customers&column=ssn")
    page.get_by_role("row", name="ada").get_by_role("link").last.click()
    page.locator("tbody a").last.click()
    page.get_by_text("Verified.").wait_for()
    save("statement")
    page.goto("/compliance")
    page.get_by_text("CC6.3").click(timeout=120_000)
    save("compliance")
