"""Stand-ins for a managed database's endpoint and for a company's outgoing proxy."""

import contextlib
import select
import socket
import socketserver
import struct
import threading
import time

FORWARDED = {b"user", b"database", b"application_name", b"options"}


class Relay(socketserver.ThreadingTCPServer):
    """Forwards connections to a local port. `open` has the current connections, and `accepted` counts all."""

    daemon_threads, request_queue_size = True, 64

    def __init__(self, port, host="127.0.0.1"):
        super().__init__(("127.0.0.1", 0), None)
        self.target, self.port, self.open, self.accepted = (host, port), self.server_address[1], set(), 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handshake(self, client, server):
        """Handles the first bytes of a connection."""

    def finish_request(self, client, _):
        self.open.add(client)
        self.accepted += 1
        with contextlib.suppress(OSError, struct.error), socket.create_connection(self.target) as server:
            peers = {client: server, server: client}
            for side in peers:
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.handshake(client, server)
            while data := (side := select.select(peers, [], [])[0][0]).recv(65536):
                peers[side].sendall(data)
        self.open.remove(client)


class ManagedEndpoint(Relay):
    """Drops startup parameters as Neon's proxy does. It answers no login before the time `awake_at`."""

    awake_at = 0

    def handshake(self, client, server):
        length, version = struct.unpack("!ii", client.recv(8, socket.MSG_WAITALL))
        body = client.recv(length - 8, socket.MSG_WAITALL)
        if version >> 16 == 3:
            words = body.split(b"\0")
            body = b"".join(b"%s\0%s\0" % pair for pair in zip(words[::2], words[1::2]) if pair[0] in FORWARDED) + b"\0"
        time.sleep(max(0, self.awake_at - time.monotonic()))
        server.sendall(struct.pack("!ii", len(body) + 8, version) + body)


class OutgoingProxy(Relay):
    """Answers every CONNECT with a tunnel to the same port. `requests` has the text of each request."""

    def __init__(self, target):
        self.requests = []
        super().__init__(target)

    def handshake(self, client, _):
        with client.makefile() as file:
            self.requests.append("\n".join(iter(lambda: file.readline().strip(), "")))
        client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
