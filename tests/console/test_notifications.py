"""Notifications, checked by the receivers' own libraries. Slack itself is not reachable, so a local server stands in for it."""

import email
import email.policy
import json
import shutil

import pytest

from testkit import tools
from testkit.cluster import ThreeNodeCluster
from testkit.dev import until

from .browsing import hold_rule
from .receivers import Receiver, channels

SENTENCE = "dana wants to UPDATE 120 rows in products, in prod"
UPDATE = "/* private-comment */ UPDATE products SET title = 'private-literal'"


@pytest.fixture(scope="module", autouse=True)
def libraries():
    tools.importable("notifications", "standardwebhooks", "slack-sdk", "aiosmtpd")


@pytest.fixture
def add(dev):
    """Returns a function that adds a channel for this test, and returns its receiver."""
    def added(name, kind="--webhook", *options):
        receiver = Receiver()
        receiver.secret = json.loads(channels(dev, "add", name, kind, receiver.url, "--allow-private", "--json", *options).stdout)["secret"]
        return receiver

    yield added
    for channel in json.loads(channels(dev, "list", "--json").stdout):
        channels(dev, "remove", channel["name"])


def deny(dev, held):
    dev.writ("approvals", "deny", held.id, "--reason", "private-reason", token="DBA1")
    held.end()


def test_webhook_slack_and_mail_get_the_request_summary_and_a_link(dev, add):
    from aiosmtpd.controller import Controller
    from slack_sdk.models.blocks import Block
    from standardwebhooks import Webhook, WebhookVerificationError

    class Mailbox(list):
        async def handle_DATA(self, server, session, envelope):
            self.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
            return "250 OK"

    hook, slack, mailbox = add("hook"), add("slack", "--slack"), Mailbox()
    smtp = Controller(mailbox, hostname="127.0.0.1", port=dev.spare_port(0))
    smtp.start()
    mail = ["--email", "dba@example.com", "--email", "{requester}@example.com", "--from", "Writ <writ@example.com>", "--smtp", f"smtp://127.0.0.1:{smtp.port}", "--allow-private"]
    channels(dev, "add", "mail", *mail)
    assert "STARTTLS" in channels(dev, "test", "mail", check=False).stderr and not mailbox, "TLS is required by default"
    channels(dev, "add", "mail", *mail, "--no-tls", "--replace")
    held = dev.hold(UPDATE)
    deny(dev, held)
    until("two messages each", lambda: len(hook.requests) == len(slack.requests) == len(mailbox) == 2)
    smtp.stop()
    assert mailbox[0]["To"] == "dba@example.com, dana@example.com"
    link = f"{dev.env['WRIT_CONSOLE']}/approvals/{held.id}"

    requested, decided = (Webhook(hook.secret).verify(it["body"], it["headers"]) for it in hook.requests)
    assert (requested["type"], requested["data"]["summary"], requested["data"]["url"]) == ("approval.requested", SENTENCE, link)
    assert (decided["type"], decided["data"]["decision"], decided["data"]["decided_by"]) == ("approval.decided", "denied", "user:dbora")
    with pytest.raises(WebhookVerificationError):
        Webhook(hook.secret).verify(hook.requests[0]["body"] + b" ", hook.requests[0]["headers"])
    for message in slack.accepted():
        assert all(Block.parse(block).to_dict() for block in message["blocks"])
        assert SENTENCE in message["text"] and link in json.dumps(message["blocks"])
    assert SENTENCE in mailbox[0]["subject"] and link in mailbox[0].get_content()
    assert hook.requests[0]["headers"]["webhook-id"] in mailbox[0]["message-id"]
    assert "private-" not in repr([hook.requests, slack.requests, [(it["subject"], it.get_content()) for it in mailbox]])
    log = dev.writ("cluster", "events", "--json", token="ADMIN").stdout + channels(dev, "list").stdout
    assert "channel_set" in log and "secret-path" not in log and hook.secret[6:] not in log


def test_notifications_follow_channel_filters_and_are_retried_after_an_outage(dev, add):
    dev.writ("environments", "add", "staging", token="ADMIN")
    dev.apply_policy(hold_rule("short", '@expires("2s")', "update"))
    down, ours = add("down"), add("ours", "--webhook", "--environment", "prod", "--group", "dba")
    others = [add("staging", "--webhook", "--environment", "staging"), add("auditors", "--webhook", "--group", "auditors")]
    down.status = 500
    dev.hold(UPDATE).end()
    assert ours.wait("approval.expired")["summary"] == SENTENCE
    assert "failing: the target answered 500" in channels(dev, "list").stdout
    down.status = 200
    down.wait("approval.expired")
    assert [it["type"] for it in down.accepted()] == ["approval.requested", "approval.expired"]
    assert len({it["headers"]["webhook-id"] for it in down.requests}) == 2 < len(down.requests)
    assert [it.requests for it in others] == [[], []]
    dev.apply_policy("")


def test_unsafe_targets_are_refused(dev, add):
    for url in ["https://127.0.0.1/", "https://localhost/", "https://10.0.0.1/", "https://[::ffff:10.0.0.1]/"]:
        assert "private address" in channels(dev, "add", "x", "--webhook", url, check=False).stderr, url
    assert "link-local" in channels(dev, "add", "x", "--webhook", "http://169.254.169.254/", "--allow-private", check=False).stderr
    assert "no group `dbas`" in channels(dev, "add", "x", "--webhook", "https://8.8.8.8/", "--group", "dbas", check=False).stderr
    assert "requires membership in admins" in dev.writ("channels", "add", "x", "--webhook", "https://8.8.8.8/", token="DBA1", check=False).stderr
    hook = add("hook")
    assert "accepted" in channels(dev, "test", "hook").stdout, "control"
    hook.status = 307
    assert "redirects are not followed" in channels(dev, "test", "hook", check=False).stderr
    assert [it["path"] for it in hook.requests] == ["/secret-path"] * 2


def test_a_silent_edge_and_lost_records_are_reported(dev, add):
    hook = add("hook")
    dev.kill("EDGE")
    assert hook.wait("edge.silent", 60)["edge"] == "edge-1"
    shutil.rmtree(dev.dir / "edge/spool")
    dev.bring_back("edge")
    hook.wait("edge.recovered")
    assert hook.wait("audit.gap")["environment"] == "prod"
    assert len(hook.requests) == 3


def test_a_hold_is_delivered_although_the_leader_is_killed(dev, add):
    hook = add("hook")
    with ThreeNodeCluster(dev, "notify") as cluster:
        # The old leader must not be the one that delivers.
        hook.status = 503
        held, leader = dev.hold(UPDATE), cluster.leader()
        until("the first attempt", lambda: hook.requests)
        leader.end()
        hook.status = 200
        assert hook.wait("approval.requested", 60)["approval_id"] == held.id
        assert len({it["headers"]["webhook-id"] for it in hook.requests}) == 1
        leader.start()
        cluster.are_well()
        deny(dev, held)
