"""Stubs of cloud services. They follow the providers' documentation, and were not compared with the real services."""

import collections
import contextlib
import http.server
import json
import pathlib
import select
import socket
import socketserver
import ssl
import struct
import threading
import urllib.parse

from testkit import tools
from testkit.dev import until

from .helpers import database_port, query

TRUSTED_SOURCE = "127.0.9.1"
StubRequest = collections.namedtuple("StubRequest", "method path fields headers")


class StubServer(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, handler):
        super().__init__(("127.0.0.1", 0), handler)
        self.port = self.server_address[1]
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class HttpStub(StubServer):
    """Records `requests`, and sends `answer`: a status and a body. With None, it closes the connection."""

    def __init__(self):
        super().__init__(HttpHandler)
        self.url, self.requests, self.answer = f"http://127.0.0.1:{self.port}", [], None


class HttpHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        url, form = urllib.parse.urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        self.server.requests.append(StubRequest(self.command, url.path, dict(urllib.parse.parse_qsl(form or url.query)), self.headers))
        if answer := self.server.answer:
            status, body = answer
            with contextlib.suppress(OSError):
                self.send_response_only(status)
                self.end_headers()
                self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

    do_POST = do_GET


class TokenEndpoint(StubServer):
    """A managed database: asks for a cleartext password over TLS, and relays to PostgreSQL if `accepts(user, password)`.

    `options` says what happens to that startup parameter: "forward", "drop", or the message with which it is refused.
    """

    def __init__(self, dev):
        super().__init__(LoginHandler)
        self.upstream, self.passwords, self.options, self.accepts = database_port(dev), [], "forward", lambda user, password: False
        certificate, key = dev.work / f"{self.port}.crt", dev.work / f"{self.port}.key"
        make_certificate(certificate, key, "DNS:localhost")
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(certificate, key)
        self.entry = {"host": "localhost", "port": self.port, "tls": "verify-full", "tls_ca_file": str(certificate)}


def make_certificate(certificate, key, name):
    tools.run("openssl", *"req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test".split(),
              "-addext", f"subjectAltName={name}", "-out", certificate, "-keyout", key)


def trust_endpoints(dev):
    """Lets a `TokenEndpoint` log in to PostgreSQL without a password."""
    def ask(statement):
        return query(dev.url("DIRECT"), statement, user="postgres", password=dev.superuser_password())

    rules, loaded = pathlib.Path(ask("SHOW hba_file")), ask("SELECT pg_conf_load_time()")
    rules.write_text(f"host all all {TRUSTED_SOURCE}/32 trust\n{rules.read_text()}")
    ask("SELECT pg_reload_conf()")
    until("the server to reload", lambda: ask("SELECT pg_conf_load_time()") > loaded)


def message(kind, body):
    return kind + struct.pack("!i", len(body) + 4) + body


def fatal(sqlstate, text):
    return message(b"E", f"SFATAL\0C{sqlstate}\0M{text}\0\0".encode())


class LoginHandler(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError, struct.error):
            self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.request.recv(8, socket.MSG_WAITALL)
            self.request.sendall(b"S")
            with self.server.tls.wrap_socket(self.request, server_side=True) as client, client.makefile("rb") as reader:
                self.log_in(client, reader)

    def log_in(self, client, reader):
        startup = reader.read(struct.unpack("!i", reader.read(4))[0] - 4)
        words = startup[4:-2].split(b"\0")
        parameters = dict(zip(words[::2], words[1::2]))
        client.sendall(message(b"R", struct.pack("!i", 3)))
        password = reader.read(struct.unpack("!xi", reader.read(5))[0] - 4)[:-1].decode()
        self.server.passwords.append(password)
        if not self.server.accepts(parameters[b"user"].decode(), password):
            return client.sendall(fatal("28000", "PAM authentication failed"))
        if self.server.options != "forward" and parameters.pop(b"options", None) and self.server.options != "drop":
            return client.sendall(fatal("0A000", self.server.options))
        with socket.create_connection(("127.0.0.1", self.server.upstream), source_address=(TRUSTED_SOURCE, 0)) as server:
            server.sendall(message(b"", startup[:4] + b"".join(b"%s\0%s\0" % pair for pair in parameters.items()) + b"\0"))
            while data := (source := select.select([client, server], [], [])[0][0]).recv(65536):
                (server if source is client else client).sendall(data)
