"""In Chromium, a person reads what an agent has changed, and has it undone."""

import pytest

from agents.delegation import Delegation
from changes.helpers import change, rows_of
from testkit.dev import SSN, until

from .browsing import query_result, shows

TABLES = "customers", "products", "order_items"
MARKUP = "<b>gone</b>"


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


def test_an_approver_sees_a_sample_before_the_change_runs(dev, sign_in):
    held = dev.hold(f"UPDATE customers SET loyalty_tier = '{MARKUP}', phone = NULL")
    dba = sign_in("DBA1", f"/approvals/{held.id}")
    shows(dba, "can be undone")

    dba.get_by_role("link", name="See old and new rows").click()
    shows(dba, "Not shown: 490 rows")
    assert dba.locator("ins", has_text=MARKUP).count() == 10 == dba.get_by_text("phone assigned").count()
    assert not SSN.search(dba.content())

    dev.writ("approvals", "deny", held.id, "--reason", "careless", token="DBA1")
    held.end()


def test_a_person_stops_an_agent_and_undoes_its_changes(dev, sign_in):
    before = rows_of(dev, *TABLES)
    agent = Delegation(dev, "tidy the catalog")
    statements = [f"UPDATE products SET price_cents = 1, title = '{MARKUP}' WHERE id = {n}" for n in range(1, 5)]
    statements += [f"DELETE FROM order_items WHERE order_id = {n}" for n in range(10, 13)]
    statements += [f"UPDATE customers SET loyalty_tier = 'none' WHERE id = {n}" for n in range(1, 4)]
    for statement in statements:
        assert agent.call("propose_change", sql=statement).get("command"), statement
    assert all(old != new for old, new in zip(before, rows_of(dev, *TABLES))), "control"

    dana = sign_in("DEVELOPER", "/agents")
    stop = dana.get_by_role("button", name="Stop and undo")
    until("the agent's usage", lambda: dana.reload() and stop.count(), interval=0.5)
    stop.click()
    shows(dana, "It reverses 10 changes")
    assert dana.locator("ins", has_text=MARKUP).count() == 4 and not SSN.search(dana.content())
    shows(dana, "Masked for you, and not compared")

    dana.get_by_role("button", name="Request an undo").click()
    [request] = until("the request", dev.pending, interval=0.2)
    dba = sign_in("DBA1", f"/approvals/{request['id']}")
    dba.get_by_role("link", name="See the rows of the changes").click()
    assert dba.locator("ins", has_text=MARKUP).count() == 4

    dba.go_back()
    dba.get_by_role("button", name="Approve").click()
    assert "change" in query_result(dana)
    assert rows_of(dev, *TABLES) == before


def test_a_refused_undo_names_the_rows_by_their_keys(dev, sign_in):
    number = change(dev, "UPDATE products SET stock = 77 WHERE id IN (11, 12)")
    dev.direct("UPDATE products SET title = 'Newer' WHERE id = 12")

    dana = sign_in("DEVELOPER", f"/changes?changes={number}")
    dana.get_by_role("button", name="Request an undo").click()
    [request] = until("the request", dev.pending, interval=0.2)
    dev.writ("approvals", "approve", request["id"], token="DBA1")
    shows(dana, "were changed since (1 in all): id=12")
