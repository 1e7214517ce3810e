"""Others beside a case: a colleague with a connection of his own to the server, and who decides on requests."""

import re
import time

from corpus_wire import Url, Wire, cstring, first_error, message, values

REQUEST = re.compile(rb"request=(apr-[0-9a-z]+)")
# How long a statement may take to reach the lock that it is to wait for, in seconds.
BLOCKED_SECONDS = 3.0
WAITING = "SELECT count(*) FROM pg_locks WHERE NOT granted"


class OthersCannot(Exception):
    """What a case needs of others did not work, so that the case shows nothing."""


class Others:
    """What script cases may ask for besides messages of their own. `colleague` is an administrator's way in, and `approve` says
    yes to a request by its id; without them nothing stands before the server, and no statement is held."""

    def __init__(self, server_url, colleague=None, approve=None):
        self.server_url = server_url
        self.colleague_url = colleague
        self.yes = approve
        # Connections by who has them.
        self.wires = {}

    def run(self, word, rest, wire):
        """One directive; `False` where it is none of these."""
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
        """One connection for the whole case: a transaction may stay open."""
        if who not in self.wires:
            self.wires[who] = Wire(url)
        return self.wires[who]

    def past(self, text):
        """Somebody at the server itself."""
        wire = self.wire("past", Url(self.server_url))
        before = len(wire.messages)
        wire.query(text)
        error = first_error(wire.messages[before:])
        if error:
            raise OthersCannot(f"others cannot: {error}: {text}")
        return wire.messages[before:]

    def colleague(self, text):
        """Somebody who sees all, through the edge; what waits for a yes gets it. A refusal is an answer, too."""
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
        """Says yes to what the case waits for. Where it asks again, nobody says anything, and it is cancelled."""
        if wire.held and self.yes:
            self.yes(REQUEST.search(wire.held)[1].decode())
        wire.held = None

    def close(self):
        for wire in self.wires.values():
            wire.close()
