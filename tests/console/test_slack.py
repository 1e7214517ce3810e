"""Deciding requests in Slack, against a stand-in server."""

import json
import re

import pytest

from approvals.helpers import deny, show, wait_for_edge, writ_json
from sso.people import Machine
from testkit.cluster import ThreeNodeCluster
from testkit.dev import until

from . import slack as stand_in
from .browsing import hold_rule, open_console, post, shows
from .receivers import channels
from .slack import APP_TOKEN, BOT_TOKEN, CONVERSATION, Slack, buttons, texts

RULES = (hold_rule("in-slack", "@approve_in_slack", "insert") + hold_rule("in-console", "", "update") + hold_rule("fresh", "@step_up", "delete")
         + hold_rule("two-in-slack", '@approve_in_slack @quorum("2")', "merge"))
INSERT = "INSERT INTO products SELECT * FROM products WHERE title = '<!channel> *x*'"
TOKENS = {"WRIT_SLACK_BOT_TOKEN": BOT_TOKEN, "WRIT_SLACK_APP_TOKEN": APP_TOKEN}


def add_app(dev, slack, name="slack", *options, check=True, **tokens):
    line = ["channels", "add", name, "--slack-app", CONVERSATION, "--slack-api", slack.api_url, "--allow-private", *options]
    return dev.writ(*line, token="ADMIN", env=TOKENS | tokens, check=check)


def get_code(page):
    page.goto("/slack")
    page.get_by_role("button", name="Get a code").click()
    shows(page, "Give the code to nobody")
    return page.locator("pre").inner_text().removeprefix("/writ ")


@pytest.fixture(scope="module")
def slack(dev, chromium):
    """A workspace in which dana and both DBAs have linked their accounts."""
    stand_in.install()
    server = Slack()
    dev.apply_policy(RULES)
    add_app(dev, server)
    for who, user in ("DEVELOPER", "UDANA"), ("DBA1", "UBORA"), ("DBA2", "UBORIS"):
        page = open_console(dev, chromium, who)
        assert "now votes as" in server.command(user, get_code(page))
        page.context.close()
    return server


def request_access(dev, reason="ticket 4711"):
    return writ_json(dev, "access", "request", "--group", "pii-readers", "--for", "10m", "--reason", reason, token="DEVELOPER")["id"]


def test_access_is_approved_in_one_message_and_the_requester_is_told(dev, slack):
    request = request_access(dev, "see <!channel>\nApproved by ada")
    message = slack.message(request, "Approval needed")
    assert buttons(message) == ["approve", "deny"]
    assert {"type": "plain_text", "text": "Reason: see <!channel> Approved by ada", "emoji": False} in [it.get("text") for it in message["blocks"]]
    assert "their own access" in slack.refusal("UDANA", message, "approve")
    slack.click("UBORA", message, "approve", "fine by me")
    assert "Approved by dbora in Slack" in texts(slack.message(request, "Approved")) and buttons(message) == []
    assert "dbora: fine by me" in texts(slack.message(request, "Approved by dbora", to="UDANA"))
    assert [(it["approver"], it["slack_user"]) for it in show(dev, request)["votes"]] == [("user:dbora", "UBORA")]
    dev.writ("access", "revoke", request, token="DEVELOPER")
    slack.message(request, "Revoked")
    assert not {BOT_TOKEN, APP_TOKEN} & set(re.findall(r"[\w-]+", dev.writ("cluster", "events", "--json", token="ADMIN").stdout))


def test_a_statement_is_approved_where_its_rule_allows_it_and_shown_in_full(dev, slack):
    held = dev.hold(INSERT)
    message = slack.message(held.id)
    assert [it["elements"][0]["elements"] for it in message["blocks"] if it["type"] == "rich_text"] == [[{"type": "text", "text": INSERT}]]
    slack.click("UBORA", message, "approve")
    assert held.end()[0] == "INSERT 0 0"


@pytest.mark.parametrize("sql, obstacle", [
    ("UPDATE products SET title = 'private' WHERE id = 0", "do not allow its SQL in Slack"),
    ("DELETE FROM products WHERE title = 'private'", "requires a fresh login"),
    (f"{INSERT} AND title = 'private{'x' * 2000}'", "too long"),
    (f"{INSERT} AND title = 'private\u202e'", "would not show"),
], ids=["rule", "step-up", "length", "hidden"])
def test_any_other_statement_has_no_sql_and_can_only_be_denied(dev, slack, sql, obstacle):
    held = dev.hold(sql)
    message = slack.message(held.id)
    assert buttons(message) == ["deny"] and obstacle in texts(message) and "private" not in json.dumps(message)
    assert obstacle in slack.refusal("UBORA", message, "approve")
    slack.click("UBORA", message, "deny", "not today")
    assert "not today" in held.end()[1]
    assert "dbora: not today" in texts(slack.message(held.id, "Denied by dbora", to="UDANA"))


def test_replayed_foreign_unlinked_and_old_clicks_cast_no_vote(dev, slack):
    held = dev.hold("MERGE INTO products USING (SELECT 0 AS id) s ON products.id = s.id WHEN MATCHED THEN DO NOTHING")
    message = slack.message(held.id)
    assert "another workspace" in slack.refusal("UBORA", message, "approve", team="T0OTHER")
    assert "not linked" in slack.refusal("USTRANGER", message, "deny")
    assert "more than a minute old" in slack.refusal("UBORA", message, "approve", age=90)
    assert "does not know this message" in slack.refusal("UBORA", message | {"ts": "1.1"}, "approve")
    assert show(dev, held.id)["votes"] == []
    first = slack.click("UBORA", message, "approve")
    until("the first vote in the message", lambda: "Approved by dbora" in texts(message))
    slack.deliver("interactive", first)
    assert "already voted" in slack.refusal("UBORA", message, "approve")
    assert len(show(dev, held.id)["votes"]) == 1 and held.process.poll() is None
    slack.click("UBORIS", message, "approve")
    assert held.end()[0] == "MERGE 0", "control"


def test_a_refused_click_does_not_count_when_it_is_replayed_after_linking(dev, slack, sign_in):
    held, page = dev.hold(INSERT), sign_in("DBA2", "/slack")
    message = slack.message(held.id)
    page.get_by_role("button", name="Unlink").click()
    shows(page, "Not linked")
    before = len(slack.ephemeral)
    refused = slack.click("UBORIS", message, "approve")
    until("the refusal", lambda: slack.ephemeral[before:])
    slack.command("UBORIS", get_code(page))
    shows(page, "can vote as you until")
    slack.deliver("interactive", refused)
    slack.click("UBORIS", message, "deny")
    held.end()
    assert [it["vote"] for it in show(dev, held.id)["votes"]] == ["denied"]


def test_a_code_works_once_and_only_in_the_apps_workspace(dev, slack, sign_in):
    page = sign_in("ANALYST")
    old, code = get_code(page), get_code(page)
    assert "another workspace" in slack.command("UANNA", code, team="T0OTHER")
    assert all("wrong, used or expired" in slack.command("UANNA", it) for it in (old, "link 0", "link anna@example.com"))
    assert "votes as user:anna" in slack.command("UANNA", code)
    assert "wrong, used or expired" in slack.command("UTHIEF", code)
    assert "is linked to user:dbora" in slack.command("UBORA", get_code(page))
    assert "no longer linked" in slack.command("UANNA", "unlink") and "/writ link CODE" in slack.command("UANNA", "")
    assert post(page, "/slack", csrf="wrong").status == 403


def test_a_disabled_person_cannot_vote_even_after_being_enabled_again(dev, slack, chromium):
    dev.writ("identities", "add", "user:lee", "--group", "dba", token="ADMIN")
    lee = Machine(dev)
    lee.writ("join", writ_json(dev, "identities", "invite", "user:lee", token="ADMIN")["invitation"])
    page = open_console(dev, chromium, "DBA1")
    page.context.clear_cookies()
    page.goto(lee.writ("console", "--print").stdout.strip())
    assert "votes as user:lee" in slack.command("ULEE", get_code(page))
    unused, held = get_code(page), dev.hold(INSERT)
    for change in "disable", "enable":
        dev.writ("identities", change, "user:lee", token="ADMIN")
        assert "not linked" in slack.refusal("ULEE", slack.message(held.id), "approve")
    assert "has ended" in slack.command("ULEE", unused)
    deny(dev, held)


def test_slacks_own_library_completes_a_vote_with_the_same_calls_as_writ(dev, slack):
    from slack_bolt import App
    from slack_bolt.adapter.socket_mode import SocketModeHandler
    from slack_sdk import WebClient

    # Bolt posts Writ's own message to a second stand-in, receives the click there, and votes with the CLI.
    held, other = dev.hold(INSERT), Slack()
    original = slack.message(held.id)
    app = App(client=WebClient(BOT_TOKEN, base_url=other.api_url))

    @app.action("approve")
    def approve(ack, body, client):
        ack()
        dev.writ("approvals", "approve", held.id, "--reason", body["state"]["values"]["reason"]["reason"]["value"], token="DBA1")
        decided = slack.message(held.id, "Approved")
        client.chat_update(channel=body["container"]["channel_id"], ts=body["container"]["message_ts"], text=decided["text"], blocks=decided["blocks"])

    handler = SocketModeHandler(app, APP_TOKEN)
    handler.connect()
    app.client.chat_postMessage(channel=CONVERSATION, text=original["text"], blocks=original["blocks"])
    other.click("UBORA", other.message(held.id), "approve", "through Bolt")
    assert held.end()[0] == "INSERT 0 0" and buttons(other.message(held.id, "Approved")) == []
    handler.close()
    assert show(dev, held.id)["votes"][0]["reason"] == "through Bolt"
    assert set(other.calls) == set(slack.calls) - {"chat.postEphemeral"} == {"auth.test", "apps.connections.open", "chat.postMessage", "chat.update"}


def test_wrong_settings_and_outages_are_reported_and_overcome(dev, slack):
    other = Slack()
    assert "must start with xoxb-" in add_app(dev, other, "other", check=False, WRIT_SLACK_BOT_TOKEN=APP_TOKEN).stderr
    add_app(dev, other, "other", WRIT_SLACK_APP_TOKEN="xapp-wrong")
    assert "apps.connections.open with the error invalid_auth" in channels(dev, "test", "other", check=False).stderr
    until("the problem in the list", lambda: "buttons do not work" in channels(dev, "list", "--json").stdout)
    add_app(dev, other, "other", "--replace")
    other.errors["chat.postMessage"] = "not_in_channel"
    held = dev.hold(INSERT)
    until("the problem in the list", lambda: "invite the app" in channels(dev, "list", "--json").stdout)
    other.errors.clear()
    # A link is valid only at the server at which it was made, although both claim the same workspace.
    assert "not linked" in other.refusal("UBORA", other.message(held.id), "approve")
    channels(dev, "remove", "other")
    until("the socket to be closed", lambda: not other.sockets)
    [old] = slack.sockets
    slack.send({"type": "disconnect", "reason": "refresh_requested"})
    until("a new connection", lambda: slack.sockets not in ([], [old]))
    slack.click("UBORA", slack.message(held.id), "approve")
    assert held.end()[0] == "INSERT 0 0"


def test_a_new_leader_takes_over_the_socket_and_updates_the_same_message(dev, slack):
    with ThreeNodeCluster(dev, "slack") as cluster:
        request = request_access(dev)
        message, leader, [old] = slack.message(request), cluster.leader(), slack.sockets
        until("the message in the log", lambda: message["ts"] in cluster.writ("cluster", "events", "--json"))
        cluster.writ("cluster", "transfer", str(next(number for number, node in cluster.nodes.items() if node is not leader)))
        until("only the new leader's connection", lambda: len(slack.sockets) == 1 and old not in slack.sockets, 60)
        assert cluster.leader() is not leader
        slack.click("UBORA", message, "deny")
        assert slack.message(request, "Denied") is message
    wait_for_edge(dev)


def test_a_configuration_change_can_only_be_denied(dev, slack, sign_in):
    slack.command("UADA", get_code(sign_in("ADMIN")))
    dev.add_second_administrator()
    request = dev.requested("identities", "add", "user:eve", "--group", "admins", token="DBA2")
    message = slack.message(request)
    assert buttons(message) == ["deny"] and "changes the configuration" in slack.refusal("UADA", message, "approve")
    slack.click("UADA", message, "deny")
    slack.message(request, "Denied")
