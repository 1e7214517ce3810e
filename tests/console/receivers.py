"""Stand-ins for the targets of notification channels."""

import email
import http.server
import itertools
import json
import socketserver
import threading
import time

from testkit.dev import until


class Receiver(http.server.ThreadingHTTPServer):
    """Records each request, and answers with the `first` statuses, then with `status`. `retry_after` returns that header."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            status, body = next(self.server.first, self.server.status), self.rfile.read(int(self.headers["content-length"]))
            self.server.requests.append({"path": self.path, "headers": dict(self.headers), "body": body, "status": status, "at": time.time()})
            self.send_response(status)
            self.send_header("location", "/redirected")
            if self.server.retry_after:
                self.send_header("retry-after", self.server.retry_after())
            self.end_headers()

        def log_message(self, *_):
            pass

    def __init__(self, first=(), retry_after=None, tls=None):
        super().__init__(("127.0.0.1", 0), self.Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.first, self.retry_after = iter(first), retry_after
        self.requests, self.status, self.url = [], 200, f"http://127.0.0.1:{self.server_port}/secret-path"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def accepted(self):
        return [json.loads(request["body"]) for request in self.requests if request["status"] == 200]

    def wait(self, kind, seconds=20):
        """Returns the data of the first accepted webhook of this type."""
        return until(kind, lambda: next((it["data"] for it in self.accepted() if it["type"] == kind), None), seconds)


class MailServer(socketserver.ThreadingTCPServer):
    """A scripted SMTP server. A step is "greeting", a verb such as "MAIL", a recipient's address, or "message".

    `replies` has the first replies for a step, after which the step succeeds. `delays` has the seconds before its first reply.
    """

    daemon_threads = True

    class Handler(socketserver.StreamRequestHandler):
        def reply(self, step, success="250 OK"):
            """Answers a step, and returns whether it succeeded."""
            time.sleep(self.server.delays.pop(step, 0))
            text = next(self.server.replies.get(step, iter(())), success)
            self.wfile.write(f"{text}\r\n".encode())
            return text == success

        def handle(self):
            recipients = []
            self.server.connections += 1
            self.reply("greeting", "220 mail.example.com")
            for line in self.rfile:
                command = line.decode().strip()
                self.server.commands.append(command)
                if command.startswith("RCPT"):
                    address = command.partition("<")[2].rstrip(">")
                    if self.reply(address):
                        recipients.append(address)
                elif command != "DATA":
                    self.reply(command[:4])
                elif self.reply("DATA", "354 continue"):
                    message = email.message_from_bytes(b"".join(itertools.takewhile(lambda it: it != b".\r\n", self.rfile)))
                    if self.reply("message"):
                        self.server.delivered += [(it, message) for it in recipients]

    def __init__(self, replies=None, delays=None):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.replies, self.delays = {step: iter(texts) for step, texts in (replies or {}).items()}, delays or {}
        self.commands, self.delivered, self.connections = [], [], 0
        self.url = f"smtp://127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


def channels(dev, *args, check=True):
    return dev.writ("channels", *args, token="ADMIN", check=check)
