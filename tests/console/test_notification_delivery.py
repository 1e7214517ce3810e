"""Delivery to targets that are slow, defer or refuse.

Each channel gets two messages in order, so the arrival of the second shows that the first will not be sent again.
"""

import email.utils
import itertools
import json
import ssl
import time

import pytest

from testkit import tools
from testkit.dev import until

from .receivers import MailServer, Receiver, channels

ANN, BOB = "ann@example.com", "bob@example.com"
MAIL = ["--email", ANN, "--email", BOB, "--from", "Writ <writ@sender.example>", "--allow-private"]
FIRST, SECOND = "approval.requested", "approval.decided"
SLOW_SECONDS = 6
PAUSE_SECONDS = 3


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance that trusts the certificate `smtp.pem` for localhost."""
    instance = new_dev()
    instance.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost",
                  "-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=critical,CA:FALSE",
                  "-keyout", instance.work / "smtp.key", "-out", instance.work / "smtp.pem"])
    instance.env["SSL_CERT_FILE"] = str(instance.work / "smtp.pem")
    return instance.start()


@pytest.fixture(autouse=True)
def remove_channels(dev):
    yield
    for channel in json.loads(channels(dev, "list", "--json").stdout):
        channels(dev, "remove", channel["name"])


def notify(dev, *targets):
    """Adds a channel for each target, and causes the two messages."""
    for number, target in enumerate(targets):
        options = [*MAIL, "--no-tls", "--smtp"] if isinstance(target, MailServer) else ["--allow-private", "--webhook"]
        channels(dev, "add", f"channel-{number}", *options, target.url, "--event", FIRST, "--event", SECOND)
    held = dev.hold("UPDATE products SET title = 'new'")
    dev.writ("approvals", "deny", held.id, "--reason", "test", token="DBA1")
    held.end()


def inbox(server, address):
    """Waits for the second message, and returns the events that the address received."""
    received = lambda: [FIRST if "Approval needed" in mail["subject"] else SECOND for to, mail in server.delivered if to == address]
    until(f"the second message to {address}", lambda: SECOND in received())
    return received()


def attempts(hook):
    """Waits for the second message, and returns the event of each request."""
    hook.wait(SECOND, 60)
    return [json.loads(it["body"])["type"] for it in hook.requests]


def test_a_closed_mailbox_is_reported_and_does_not_affect_other_recipients(dev):
    server = MailServer({ANN: itertools.repeat("550 5.1.1 no such user")})
    notify(dev, server)
    assert inbox(server, BOB) == [FIRST, SECOND]
    assert server.commands.count(f"RCPT TO:<{ANN}>") == 2
    assert f"{ANN} was refused" in channels(dev, "list").stdout
    assert f"{ANN} was refused" in channels(dev, "test", "channel-0", check=False).stderr


def test_deferred_mail_reaches_each_recipient_once(dev):
    deferrals = [(ANN, "451 4.7.1 greylisted"), (BOB, "452 4.5.3 too many recipients"), (ANN, "530 5.7.0 log in first"),
                 ("greeting", "421 busy"), ("MAIL", "451 try later"), ("DATA", "451 try later"), ("message", "451 try later")]
    servers = [MailServer({step: [reply]}) for step, reply in deferrals]
    notify(dev, *servers)
    for deferral, server in zip(deferrals, servers):
        assert inbox(server, ANN) == inbox(server, BOB) == [FIRST, SECOND], deferral


def test_a_slow_mail_server_gets_each_message_at_the_first_attempt(dev):
    servers = [MailServer(delays={step: SLOW_SECONDS}) for step in ("greeting", "message")]
    notify(dev, *servers)
    for server in servers:
        assert (inbox(server, ANN), server.connections) == ([FIRST, SECOND], 2)


def test_a_refused_mail_is_dropped_and_the_next_is_delivered(dev):
    servers = [MailServer({step: ["554 5.7.1 spam"] for step in steps}) for steps in (["message"], ["DATA"], [ANN, BOB])]
    notify(dev, *servers)
    assert [inbox(it, ANN) for it in servers] == [[SECOND]] * 3


def test_ehlo_names_the_domain_of_the_sender(dev):
    server = MailServer()
    channels(dev, "add", "mail", *MAIL, "--no-tls", "--smtp", server.url)
    channels(dev, "test", "mail")
    assert server.commands[0] == "EHLO sender.example"


@pytest.fixture(params=["smtp", "smtps"])
def tls_server(request, dev):
    """An aiosmtpd server with STARTTLS or implicit TLS. Yields its URL, the passwords that it saw, and each mail's recipients."""
    tools.importable("notifications", "standardwebhooks", "slack-sdk", "aiosmtpd")
    from aiosmtpd.controller import Controller
    from aiosmtpd.smtp import AuthResult

    class Mailbox(list):
        async def handle_DATA(self, server, session, envelope):
            self.append(envelope.rcpt_tos)
            return "250 OK"

    def authenticate(server, session, envelope, mechanism, login):
        passwords.append(login.password)
        return AuthResult(success=login == (b"writ@sender.example", b"correct"), handled=False)

    passwords, mailbox, context = [], Mailbox(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(dev.work / "smtp.pem", dev.work / "smtp.key")
    # Microsoft 365 offers LOGIN, but not PLAIN.
    options = {"smtp": {"tls_context": context, "require_starttls": True, "auth_exclude_mechanism": ["PLAIN"]},
               "smtps": {"ssl_context": context, "auth_require_tls": False}}[request.param]
    server = Controller(mailbox, hostname="127.0.0.1", port=dev.spare_port(0), authenticator=authenticate, ready_timeout=60, **options)
    server.start()
    yield f"{request.param}://writ%40sender.example@localhost:{server.port}", passwords, mailbox
    server.stop()


def test_mail_over_tls_needs_a_matching_certificate_and_the_correct_password(dev, tls_server):
    url, passwords, mailbox = tls_server

    def send(name, url, password):
        dev.writ("channels", "add", name, *MAIL, "--smtp", url, token="ADMIN", env={"WRIT_SMTP_PASSWORD": password})
        return channels(dev, "test", name, check=False)

    assert "certificate" in send("other-host", url.replace("localhost", "127.0.0.1"), "correct").stderr and not passwords
    assert "535" in send("other-password", url, "wrong").stderr and not mailbox
    assert send("mail", url, "correct").returncode == 0 and mailbox == [[ANN, BOB]]


def test_a_refused_webhook_is_dropped_and_the_next_is_delivered(dev):
    hooks = {status: Receiver([status]) for status in (400, 403, 413, 422)}
    notify(dev, *hooks.values())
    for status, hook in hooks.items():
        assert attempts(hook) == [FIRST, SECOND], status


def test_a_webhook_is_retried_after_an_error_that_is_not_about_the_message(dev):
    hooks = {status: Receiver([status]) for status in (401, 404, 408, 429, 500, 503)}
    hooks["invalid Retry-After"] = Receiver([503], lambda: "soon")
    hooks["past Retry-After"] = Receiver([503], lambda: email.utils.formatdate(0, usegmt=True))
    notify(dev, *hooks.values())
    for case, hook in hooks.items():
        assert attempts(hook) == [FIRST, FIRST, SECOND], case


def test_a_retry_waits_for_retry_after_in_seconds_or_as_a_date(dev):
    seconds, date = lambda: PAUSE_SECONDS, lambda: email.utils.formatdate(time.time() + PAUSE_SECONDS + 1, usegmt=True)
    hooks = [Receiver([429], seconds), Receiver([403], seconds), Receiver([503], date)]
    notify(dev, *hooks)
    for hook in hooks:
        assert attempts(hook) == [FIRST, FIRST, SECOND]
        assert hook.requests[1]["at"] - hook.requests[0]["at"] >= PAUSE_SECONDS
