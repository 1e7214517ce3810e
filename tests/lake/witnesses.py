"""Real witnesses (`litewitness`), and a stand-in for a faulty one."""

import base64
import hashlib
import http.server
import json
import os
import re
import signal
import threading
import urllib.request

from testkit import tools
from testkit.dev import until

ORIGIN = "writ.example.org/audit"


class Witness:
    """A `litewitness` process with its own key and database."""

    def __init__(self, dev, name, port):
        self.dev, self.name, self.url, self.files = dev, name, f"http://127.0.0.1:{port}", dev.work / name
        self.files.mkdir()
        dev.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.files / "key"])
        dev.spawn(f"{name}-agent", "ssh-agent", "-D", "-a", self.files / "agent")
        until("the key agent", lambda: dev.run(["ssh-add", self.files / "key"], SSH_AUTH_SOCK=str(self.files / "agent")), ignore=AssertionError)
        self.start()

    def start(self):
        fingerprint = self.dev.run(["ssh-keygen", "-l", "-f", self.files / "key.pub"]).stdout.split()[1]
        self.process = self.dev.spawn(self.name, tools.litewitness() / "litewitness", "-name", f"{self.name}.example.org", "-db", self.files / "db",
                                      "-ssh-agent", self.files / "agent", "-key", fingerprint, "-listen", self.url.removeprefix("http://"))
        page = until("the witness", lambda: urllib.request.urlopen(self.url).read().decode(), interval=0.1, ignore=OSError)
        self.key = re.search(r"\S+\+[0-9a-f]{8}\+\S+", page)[0]

    def stop(self):
        self.process.kill()
        self.process.wait()

    def control(self, command, *options):
        return self.dev.run([tools.litewitness() / "witnessctl", command, "-db", self.files / "db", *options]).stdout

    def add_log(self, key):
        origin = key.split("+")[0]
        self.control("add-log", "-origin", origin)
        self.control("add-key", "-origin", origin, "-key", key)

    def size(self, origin=ORIGIN):
        """Returns the size of the latest tree that it has cosigned."""
        return next(it["size"] for it in map(json.loads, self.control("list-logs").splitlines()) if it["origin"] == origin)


class FaultyWitness(http.server.ThreadingHTTPServer):
    """Answers each request with `answer`, a status and a body. With `None`, it does not answer."""

    def __init__(self, name, port):
        key = b"\x04" + os.urandom(32)
        self.key_id = hashlib.sha256(f"{name}\n".encode() + key).digest()[:4]
        self.name, self.url, self.key = name, f"http://127.0.0.1:{port}", f"{name}+{self.key_id.hex()}+{base64.b64encode(key).decode()}"
        self.answer = 200, self.forged_cosignature()
        super().__init__(("127.0.0.1", port), FaultyHandler)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def forged_cosignature(self):
        return f"\u2014 {self.name} {base64.b64encode(self.key_id + bytes(7) + os.urandom(65)).decode()}\n"

    def add_log(self, key):
        pass


class FaultyHandler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        if (answer := self.server.answer) is None:
            self.rfile.read()
            return
        self.send_response(answer[0])
        self.end_headers()
        self.wfile.write(answer[1].encode())

    def log_message(self, *_):
        pass


def use_witnesses(dev, witnesses, threshold, origin=ORIGIN):
    """Registers the lake with the witnesses, and restarts it with them. Returns the path of the policy."""
    log = dev.writ("lake", "log-key", origin, "--key", dev.dir / "lake/keys/checkpoint.pub").stdout
    for witness in witnesses:
        witness.add_log(log.split()[1])
    policy = dev.work / f"{origin.rsplit('/')[-1]}.policy"
    policy.write_text(log + "".join(f"witness {it.name} {it.key} {it.url}\n" for it in witnesses)
                      + f"group enough {threshold} {' '.join(it.name for it in witnesses)}\nquorum enough\n")
    dev.env.update(WRIT_LAKE_WITNESS_POLICY=str(policy), WRIT_LAKE_WITNESS_SECONDS="1")
    dev.kill("LAKE", signal.SIGTERM)
    dev.bring_back("lake")
    return policy


def wait_until_cosigned(dev):
    """Waits until a quorum has cosigned all present records. Returns their number."""
    records = int(dev.psql_lake("SELECT max(lake_index) + 1 FROM records"))
    until("the cosignatures", lambda: dev.psql_lake(f"SELECT 1 FROM witnessed_checkpoints WHERE has_quorum AND tree_size >= {records}"), interval=0.5)
    return records


def verify(dev, *arguments, **variables):
    """Returns the report of `writ audit verify`. Without a directory among the arguments, it has only an auditor's login."""
    environment = {name: value for name, value in dev.env.items() if not name.startswith("WRIT_LAKE")}
    done = dev.run(["env", "-i", *(f"{name}={value}" for name, value in (environment | variables).items()), dev.binary, "--json", "audit", "verify", *arguments],
                   check=False)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert done.returncode == (0 if report["intact"] else 1)
    return report
