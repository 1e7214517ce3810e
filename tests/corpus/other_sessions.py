"""Other participants in a scripted case: a colleague with a separate connection, and an approver."""

import re
import time

from .wire import Url, Wire, cstring, first_error, message, values

REQUEST = re.compile(rb"request=(apr-[0-9a-z]+)")
# How long a statement may take to reach the lock that it is to wait for, in seconds.
BLOCKED_SECONDS = 3.0
WAITING = "SELECT count(*) FROM pg_locks WHERE NOT granted"


class OthersCannot(Exception):
    """A step by another participant failed, so the case proves nothing."""


class Others:
    """Runs the directives of a scripted case that involve other participants.

    `colleague` is an administrator's URL, and `approve` approves a request by ID. Both are absent when there is no edge.
    """

    def __init__(self, server_url, colleague=None, approve=None):
        self.server_url = server_url
        self.colleague_url = colleague
        self.yes = approve
        # Connections by who has them.
        self.wires = {}

    def run(self, word, rest, wire):
        """Runs one directive. Returns `False` if this class does not handle it."""
        if word == "past":
            self.past(rest)
        elif word == "colleague":
            self.colleague(rest)
        elif word == "blocked":
            self.until_blocked()
        elif word == "held":
            if not self.yes:
                raise OthersCannot("nobody is asked, so nothing waits")
            wire.until_held()
        elif word == "approve":
            self.approve(wire)
        else:
            return False
        return True

    def wire(self, who, url):
        """Returns a connection that lasts for the whole case, so a transaction can stay open."""
        if who not in self.wires:
            self.wires[who] = Wire(url)
        return self.wires[who]

    def past(self, text):
        """Runs a statement directly on the server."""
        wire = self.wire("past", Url(self.server_url))
        before = len(wire.messages)
        wire.query(text)
        error = first_error(wire.messages[before:])
        if error:
            raise OthersCannot(f"others cannot: {error}: {text}")
        return wire.messages[before:]

    def colleague(self, text):
        """Runs a statement through the edge as an administrator, and approves it if it is held. A refusal is accepted."""
        if not self.colleague_url:
            self.past(text)
            return
        wire = self.wire("colleague", self.colleague_url)
        wire.send(message(b"Q", cstring(text)))
        # What was asked on definitions that have just changed is asked again.
        while wire.until_held():
            self.approve(wire)
        wire.until_ready()

    def until_blocked(self):
        over = time.monotonic() + BLOCKED_SECONDS
        while time.monotonic() < over:
            if any(kind == b"D" and values(body) != [b"0"] for kind, body in self.past(WAITING)):
                return
            time.sleep(0.02)

    def approve(self, wire):
        """Approves the case's held statement. A second request is not approved, and the statement is cancelled."""
        if wire.held and self.yes:
            self.yes(REQUEST.search(wire.held)[1].decode())
        wire.held = None

    def close(self):
        for wire in self.wires.values():
            wire.close()
