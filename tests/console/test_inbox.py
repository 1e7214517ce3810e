"""The inbox, sign-in and the refusal of forged requests, in Chromium against real psql sessions."""

import signal
import subprocess

from approvals.helpers import create
from testkit.dev import until

from .browsing import hold_rule, link, new_page, post, press_tab_until, shows

SENTENCE = "dana wants to DELETE 4,001 rows in order_items, in prod"
UPDATE = "UPDATE products SET stock = stock"


def deny(dev, held):
    dev.writ("approvals", "deny", held.id, "--reason", "test", token="DBA2")
    held.end()


def test_a_held_delete_appears_and_is_approved_with_the_keyboard(dev, sign_in):
    page = sign_in("DBA1", "/inbox")
    shows(page, "No request is waiting for you")
    held = dev.hold("/* INC-214 reset the import */ DELETE FROM order_items")
    shows(page, SENTENCE)
    assert page.title().startswith("(1) ")
    press_tab_until(page, SENTENCE)
    page.keyboard.press("Enter")
    page.wait_for_url("**/approvals/*")
    for text in ["UPDATE and DELETE without WHERE", "INC-214 reset the import", "pack.hold-unbounded", " left"]:
        assert text in page.locator("article").inner_text()
    press_tab_until(page, "Approve: delete up to 4,401 rows")
    page.keyboard.press("Enter")
    assert held.end()[0] == "DELETE 4001"
    shows(page, "The database answered DELETE 4001")


def test_the_request_summary_names_cascades_and_dropped_tables(dev, sign_in):
    create(dev, "children", "CREATE TABLE parents (id int PRIMARY KEY); CREATE TABLE children (id int REFERENCES parents ON DELETE CASCADE)")
    dev.psql("ADMIN", "INSERT INTO parents VALUES (1), (2)", "INSERT INTO children VALUES (1), (1)")
    page = sign_in("DBA1", "/inbox")
    for commands, words in [
        (["DELETE FROM parents"], "DELETE 2 rows in parents and change 2 more in children"),
        (["BEGIN", "DELETE FROM parents"], "in parents and any related rows in children"),
        (["DROP TABLE children"], "run DROP on children"),
    ]:
        held = dev.hold(*commands)
        shows(page, words)
        deny(dev, held)


def test_a_denial_reaches_the_client(dev, sign_in):
    page, held = sign_in("DBA1"), dev.hold(UPDATE)
    page.goto(f"/approvals/{held.id}")
    page.get_by_text("Deny…").click()
    page.get_by_label("Reason").fill("not on a Friday")
    # A live update must not discard what was typed.
    other = dev.hold("UPDATE orders SET status = status")
    shows(page, "rows in orders")
    page.get_by_role("button", name="Deny the request").click()
    out, err = held.end()
    assert out == "" and "57014" in err and "not on a Friday" in err, err
    shows(page, "The statement did not run.")
    deny(dev, other)


def test_rows_do_not_move_when_requests_come_and_go(dev, sign_in):
    first, second = dev.hold(UPDATE), dev.hold("UPDATE orders SET status = status")
    page = sign_in("DBA1", "/inbox", viewport={"width": 360, "height": 900})
    row = page.locator(f"#{second.id}")
    before = row.bounding_box()
    third = dev.hold("UPDATE support_tickets SET state = state")
    first.process.send_signal(signal.SIGINT)
    shows(page, "rows in support_tickets")
    shows(page, "No longer waiting")
    assert row.bounding_box()["y"] == before["y"]
    page.reload()
    assert row.bounding_box()["y"] < before["y"], "control: a reload drops the ended row"
    page.goto(f"/approvals/{first.id}")
    shows(page, "Cancelled.")
    deny(dev, second)
    deny(dev, third)


def test_a_requester_cannot_approve_and_a_stranger_cannot_see(dev, sign_in):
    held = dev.hold(UPDATE)
    url, dana, anna = f"/approvals/{held.id}", sign_in("DEVELOPER"), sign_in("ANALYST")
    dana.goto(url)
    shows(dana, "You cannot approve your own request")
    assert dana.get_by_role("button", name="Approve").count() == 0
    forced = post(dana, url, vote="approve")
    assert forced.status == 403 and "cannot approve their own statement" in forced.text()
    assert anna.goto(url).status == 404 and "products" not in anna.content()
    shows(anna, "is not yours to see")
    assert post(anna, url, vote="approve").status == 404
    for path in ["/rules", "/data", "/access", "/access/principals", "/compliance", "/system", "/audit/completeness"]:
        assert dana.goto(path).status == 403, path
    assert post(dana, "/access/disable", id="user:anna").status == 403
    assert [request["votes"] for request in dev.pending()] == [[]]
    deny(dev, held)


def test_forged_and_repeated_votes_are_refused(dev, sign_in):
    page, other, held = sign_in("DBA1"), sign_in("DBA1"), dev.hold(UPDATE)
    url = f"/approvals/{held.id}"
    forgeries = [
        post(page, url, vote="approve", csrf=""),
        post(page, url, vote="approve", csrf=other.locator("[name=csrf]").first.input_value()),
        post(page, url, {"Origin": "https://evil.example"}, vote="approve"),
        post(page, url, {"Sec-Fetch-Site": "same-site"}, vote="approve"),
    ]
    for forged in forgeries:
        assert forged.status == 403 and "nothing was changed" in forged.text()
    assert [request["votes"] for request in dev.pending()] == [[]]
    assert post(page, url, vote="approve").status == 200, "control"
    assert held.end()[0] == "UPDATE 120"
    again, late = post(page, url, vote="approve"), post(sign_in("DBA2"), url, vote="deny", reason="late")
    assert again.status == 403 and "already voted" in again.text()
    assert late.status == 409 and "Your vote was not counted" in late.text()


def test_a_request_page_shows_a_missing_second_vote_and_an_expiry(dev, sign_in):
    dev.apply_policy(hold_rule("two", '@quorum("2")', "update") + hold_rule("short", '@expires("4s")', "truncate"))
    first, second, held = sign_in("DBA1"), sign_in("DBA2"), dev.hold(UPDATE)
    for page in first, second:
        page.goto(f"/approvals/{held.id}")
    first.get_by_role("button", name="Approve").dblclick()
    shows(first, "The request needs another approver.")
    assert held.process.poll() is None and len(dev.pending()[0]["votes"]) == 1
    second.get_by_role("button", name="Approve").click()
    assert held.end()[0] == "UPDATE 120"
    shows(first, "The statement was sent to the database.")
    held = dev.hold("TRUNCATE support_tickets")
    first.goto(f"/approvals/{held.id}")
    shows(first, "dana wants to run TRUNCATE on support_tickets, in prod")
    shows(first, "Nobody decided in time.")
    assert "expired" in held.end()[1] and first.get_by_role("button", name="Approve").count() == 0
    dev.apply_policy("")


def test_a_link_works_once_and_signing_out_ends_the_session(dev, chromium):
    url, page, thief = link(dev, "DBA1"), new_page(dev, chromium), new_page(dev, chromium)
    assert page.request.get(url, headers={"Sec-Fetch-Site": "cross-site"}).status == 403
    page.goto(url)
    assert thief.goto(url).status == 403
    shows(thief, "already used or has expired")
    thief.context.add_cookies(page.context.cookies())
    assert thief.goto("/inbox").url.endswith("/inbox"), "control"
    page.get_by_role("button", name="Sign out").click()
    shows(page, "Sign in to Writ")
    assert "/login" in thief.goto("/inbox").url
    assert "only users can" in dev.writ("console", "--print", token="AGENT", check=False).stderr


def test_an_administrator_ends_a_session_and_disables_a_user(dev, sign_in):
    admin, anna = sign_in("ADMIN"), sign_in("ANALYST", "/inbox")
    psql = subprocess.Popen(["psql", dev.url("DEVELOPER"), "-Xc", "SELECT pg_sleep(60)"], stderr=subprocess.PIPE, text=True)
    admin.goto("/access")
    admin.get_by_role("link", name="End session").click()
    admin.get_by_label("Reason").fill("runs too long")
    admin.get_by_role("button", name="End session").click()
    assert "runs too long" in psql.communicate(timeout=30)[1]
    admin.goto("/access/principals?search=anna")
    admin.get_by_role("link", name="Disable").click()
    admin.get_by_role("button", name="Disable user:anna").click()
    shows(admin, "can no longer connect")
    shows(anna, "Sign in to Writ")
    until("the edge to refuse her", lambda: dev.psql("ANALYST", "SELECT 1", check=False).returncode != 0)


def test_pages_say_when_the_lake_or_the_control_plane_is_down(dev, sign_in):
    auditor, dba = sign_in("AUDITOR"), sign_in("DBA1", "/inbox")
    shows(auditor, "Audit log completeness")
    dev.kill("LAKE")
    shows(auditor, "The lake is not available")
    assert auditor.locator(".figure").count() == 0
    assert dba.reload().status == 200, "the inbox does not need the lake"
    dev.kill("CONTROL_PLANE")
    shows(dba, "Connection lost")
