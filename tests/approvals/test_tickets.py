"""`@ticket`: a rule requires a ticket reference, which is then in the record and the evidence pack."""

import datetime
import gzip
import json
import sys

import pytest

from console.browsing import hold_rule, open_console, shows
from mysql.servers import connect, install_mariadb, request_id
from testkit.dev import until
from testkit.paths import VERIFY_EVIDENCE

from .helpers import approve, now, refusal, show, writ_json

UPDATE = "UPDATE products SET stock = stock WHERE id = 1"
RULES = hold_rule("changes", '@ticket("CHG[0-9]+")', "update") + """
@id("support") @approvers("dba") @ticket("SUP-[0-9]+")
permit (principal in Group::"analysts", action == Action::"RequestAccess", resource == Group::"developers");
"""


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    instance = new_dev().start("--mysql")
    instance.apply_policy(RULES)
    return instance


def test_a_statement_needs_a_reference_in_its_first_comment_on_both_engines(dev):
    with connect(dev) as session:
        for sql in UPDATE, f"{UPDATE} -- CHG1", f"/* CHG */ {UPDATE}":
            for error in dev.psql("DEVELOPER", sql, check=False).stderr, session.query(sql).error.message:
                assert "a ticket reference that matches CHG[0-9]+ is required" in error and "/* REFERENCE */" in error
        assert dev.pending() == []
        request = request_id(session.query(f"/* restock\n CHG2 */ {UPDATE}"))
        assert (show(dev, request)["ticket"], show(dev, request)["statement"]) == ("CHG2", f"-- restock CHG2\n{UPDATE}")
        approve(dev, request)
        until("the approved statement", lambda: not session.query(f"/* restock\n CHG2 */ {UPDATE}").error)
    assert writ_json(dev, "policy", "explain", "user:dana", "shop", UPDATE, token="DBA1")["ticket"] == "CHG[0-9]+"


def test_an_invalid_pattern_is_refused_when_the_policy_is_applied(dev):
    path = dev.work / "broken.cedar"
    for pattern in "CHG(", ".*":
        path.write_text(hold_rule("broken", f'@ticket("{pattern}")', "update"))
        assert "the pattern of @ticket is invalid" in refusal(dev, "policy", "apply", path, token="ADMIN")


def test_references_are_in_the_request_the_lake_and_the_evidence_pack(dev, chromium):
    held = dev.hold(f"/* restock, CHG4711 */ {UPDATE}")
    shows(open_console(dev, chromium, "DBA1", f"/approvals/{held.id}"), "Ticket")
    approve(dev, held.id)
    assert held.end()[0] == "UPDATE 1"
    ask = "access", "request", "--group", "developers", "--for", "1m", "--reason"
    assert "SUP-[0-9]+ is required; put it into the reason" in refusal(dev, *ask, "CHG4711", token="ANALYST")
    access = writ_json(dev, *ask, "for SUP-12.", token="ANALYST")["id"]
    expected = {held.id: "CHG4711", access: "SUP-12"}
    assert {it: show(dev, it)["ticket"] for it in expected} == expected
    until("the lake", lambda: {it["approval_id"]: it["ticket"] for it in dev.lake("SELECT approval_id, ticket FROM approvals")}.items() >= expected.items())
    page = open_console(dev, chromium, "AUDITOR", "/audit/approvals?sql=sup-12")
    assert "Ticket SUP-12" in page.locator("main").inner_text() and "CHG4711" not in page.content()
    shows(open_console(dev, chromium, "ANALYST", "/request-access"), "needs a ticket that matches")

    pack, today = dev.work / "pack", datetime.date.today()
    dev.writ("evidence", "export", "--framework", "soc2", "--from", str(today - datetime.timedelta(2)), "--to", now(), "--out", pack, token="AUDITOR", check=False)
    rows = [json.loads(line) for line in gzip.open(pack / "populations/approvals.jsonl.gz")]
    assert {it["approval_id"]: (it["ticket"], it["statement_text"]) for it in rows if it["approval_id"] in expected} == {name: (ticket, None) for name, ticket in expected.items()}
    dev.run([sys.executable, VERIFY_EVIDENCE, pack])
