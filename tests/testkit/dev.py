"""Starts, drives and stops `writ dev`. No other test code does."""

import glob
import hmac
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.parse
import urllib.request

import psycopg2

from .ports import reserve_ports
from .tracing import Collector

SSN = re.compile(r"\b\d{3}-\d{2}-\d{4}\b")
RULE_IS_ON = re.compile(r"Rule is on +yes")
# The wait for a condition that has no deadline of its own. It must suffice on a busy machine.
PATIENCE_SECONDS = 60.0
POLL_PAUSE_SECONDS_MAX = 2
START_SECONDS_MAX = 300
LOG_LINES_SHOWN = 30
CREATES_TABLES = '''@id("test.creates-tables") @exempt_from("pack.hold-ddl")
permit (principal, action == Action::"WithoutApproval", resource);
'''
COMPUTES_ON_MASKS = '''@id("test.computes-on-masks")
permit (principal, action == Action::"ComputeOnMask", resource);
'''
# Whoever may create tables without an approval uses the main login, so the edge is the only barrier.
ON_MAIN_LOGIN = CREATES_TABLES


def role_password(url, role):
    """Returns the password that an edge derives for a limited role, from the main login's URL."""
    main = urllib.parse.urlsplit(url)
    purpose = f"writ role password 1\0{main.hostname}\0{main.port}\0{role}"
    return hmac.digest(urllib.parse.unquote(main.password).encode(), purpose.encode(), "sha256").hex() + "-Aa1"


def until(what, condition, seconds=PATIENCE_SECONDS, interval=0.02, ignore=()):
    """Polls `condition` and returns its first true value. An exception of a type in `ignore` counts as false.

    The last attempt starts after the deadline, because a slow attempt shows only the state at its start.
    In a long wait, slow attempts become rarer, because they take CPU time from what they wait for.
    """
    started = time.monotonic()
    last, is_late = None, False
    while not is_late:
        attempted = time.monotonic()
        is_late = attempted >= started + seconds
        try:
            if last := condition():
                return last
        except ignore as error:
            last = error
        now = time.monotonic()
        time.sleep(max(interval, min(2 * (now - attempted), (attempted - started) / 4, started + seconds - now, POLL_PAUSE_SECONDS_MAX)))
    raise AssertionError(f"{what}: not within {seconds} s (last: {last!r})")


def pgbench():
    """Returns the path of the newest installed pgbench."""
    return sorted(glob.glob("/usr/lib/postgresql/*/bin/pgbench"))[-1]


def read_env_file(path):
    """Returns the variables of a `dev.env` file."""
    return dict(word.split("=", 1) for word in shlex.split(pathlib.Path(path).read_text(encoding="utf-8")))


def is_alive(pid):
    """Returns whether a process has a running thread. A zombie's other threads can still hold its sockets."""
    try:
        with open(f"/proc/{pid}/stat", encoding="utf-8") as file:
            return file.read().rsplit(")", 1)[1].split()[0] not in "ZX" or len(os.listdir(f"/proc/{pid}/task")) > 1
    except (FileNotFoundError, ProcessLookupError):
        return False


def assert_success(done):
    """Returns a completed process, which must have succeeded."""
    if done.returncode != 0:
        raise AssertionError(f"{done.args} failed ({done.returncode}):\n{done.stdout}\n{done.stderr}")
    return done


def awaited_request(done):
    """Returns the ID of the request of a completed command, which must have needed a second administrator."""
    assert done.returncode == 1 and "nothing has changed yet" in done.stderr, done
    return re.search(r"apr-\w+", done.stderr)[0]


class WritDev:
    """A `writ dev` instance with its own temporary directory and ports.

    `work` is a scratch directory, and `dir` is the data directory inside it. `env` is the environment of every command;
    it includes `dev.env`. An argument called `who` or `token` names a sample principal, such as "DEVELOPER" or "DBA1";
    "DIRECT" bypasses the edge. With `two_administrators`, `start` calls `require_two_administrators`.
    """

    def __init__(self, binary, two_administrators=False):
        self.binary = os.path.abspath(binary)
        self.work = pathlib.Path(tempfile.mkdtemp(prefix="writ-test-"))
        self.work.chmod(0o755)  # PostgreSQL may run as another user.
        self.dir = self.work / "dev"
        self.env = dict(os.environ)
        self.port_base = reserve_ports()
        self.collector = None
        self.keep_files = False
        self.two_administrators = two_administrators
        self._approver = None
        self._processes = []

    # ---- life cycle ------------------------------------------------------------------------------------------------

    def start(self, *options, traced=False, detections=False):
        """Runs `writ dev` with these options and waits until it is ready. With `traced`, `collector` receives its spans.

        Detection rules run only on request, because they add events and lake queries at times that a test cannot control.
        """
        self.env["WRIT_CONTROL_PLANE_RUN_DETECTIONS"] = str(detections).lower()
        # At their usual priority, lake queries would starve beside other tests.
        self.env["WRIT_LAKE_QUERY_NICE"] = "0"
        if traced:
            self.collector = Collector(self.work)
            self.collector.start()
            self.env.update(self.collector.variables)
        self.run([self.binary, "dev", "--data-dir", self.dir, "--port-base", str(self.port_base), "--detach", *options],
                 timeout=START_SECONDS_MAX)
        self.read_env()
        if self.two_administrators and not self._approver:
            self.require_two_administrators()
        return self

    def stop(self, check=True):
        self.writ("dev", "stop", "--data-dir", self.dir, check=check)

    def close(self):
        """Stops all processes. Deletes the files unless `keep_files` or WRIT_TEST_KEEP is set."""
        for process in self._processes:
            process.kill()
            process.wait()
        if self.collector:
            self.collector.stop()
        self.stop(check=False)
        if not (self.keep_files or os.environ.get("WRIT_TEST_KEEP")):
            shutil.rmtree(self.work, ignore_errors=True)

    def read_env(self):
        self.env.update(read_env_file(self.dir / "dev.env"))

    def kill(self, plane, how=signal.SIGKILL):
        """Signals "EDGE", "LAKE" or "CONTROL_PLANE" and waits until it has exited. Needs `--separate`."""
        pid = int(self.env[f"WRIT_PID_{plane}"])
        os.kill(pid, how)
        until("the process to end", lambda: not is_alive(pid))

    def bring_back(self, plane, **variables):
        """Starts "edge", "lake" or "control-plane" again, with these additional environment variables."""
        self.writ("dev", "start", plane, "--data-dir", self.dir, env=variables)
        self.read_env()

    def require_two_administrators(self):
        """Turns the two-administrator rule on, with an administrator who approves each change that `writ` expects to succeed."""
        self.writ("identities", "add", "user:second", "--group", "admins", token="ADMIN")
        invitation = self.writ("identities", "invite", "user:second", token="ADMIN").stdout
        self._approver = {"XDG_CONFIG_HOME": str(self.work / "second-administrator"), "WRIT_TOKEN": ""}
        self.writ("login", "--invitation", input=invitation, env=self._approver)
        self.confirm_key_locally(self._approver)
        assert RULE_IS_ON.match(self.writ("cluster", "two-administrators", token="ADMIN").stdout)

    def confirm_key_locally(self, env, check=True):
        """Confirms, on the control plane's machine, the key of the user who is logged in with the variables `env`."""
        user = json.loads(self.writ("whoami", "--json", env=env).stdout)
        return self.writ("identities", "confirm", user["principal"], "--fingerprint", user["key_fingerprint"], "--local",
                         "--config", self.dir / "control-plane.toml", check=check)

    def approve_as_second_administrator(self, request):
        """Approves a request as the administrator that `require_two_administrators` added."""
        return self.writ("approvals", "approve", request, env=self._approver)

    def add_second_administrator(self):
        """Makes DBA2 an administrator. From then on, a configuration change needs two, and the test itself approves it."""
        self.writ("identities", "groups", "user:dboris", "dba", "admins", token="ADMIN")
        self.two_administrators = False
        self._approver = None

    def use_main_login_only(self, *options):
        """Adds the shop again without limited roles, so that the edge is the only barrier."""
        direct = urllib.parse.urlsplit(self.url("DIRECT"))
        self.writ("databases", "add", "shop", "--environment", "prod", "--owner", "dba", "--host", direct.hostname,
                  "--port", str(direct.port), "--username", direct.username, "--tls", "disable",
                  "--password-file", self.dir / "secrets/shop_app.password", "--no-roles", *options, token="ADMIN")
        return self

    def requested(self, *args, token="ADMIN", env=None):
        """Runs a command that must need a second administrator. Returns the ID of its request."""
        return awaited_request(self.writ(*args, token=token, env=env, check=False))

    def approved(self, *args, token="ADMIN", env=None):
        """Runs a command that must need a second administrator, and approves it as DBA2.

        A command that issues a secret is then repeated, and its completed process is returned.
        """
        waiting = self.writ(*args, token=token, env=env, check=False)
        self.writ("approvals", "approve", awaited_request(waiting), token="DBA2")
        return self.writ(*args, token=token, env=env) if "to get the secret" in waiting.stderr else None

    def spare_port(self, number):
        """Returns one of ten reserved ports (0 to 9). `writ dev` uses the first two, but only for MySQL."""
        return self.port_base + 10 + number

    def log_tails(self):
        """Returns the last lines of each log file, by path."""
        tails = {}
        for path in sorted([*self.dir.glob("log/*"), *self.work.glob("*.log")]):
            with open(path, "rb") as file:
                file.seek(max(0, path.stat().st_size - 50_000))
                lines = file.read().decode(errors="replace").splitlines()
            tails[path] = "\n".join(line[:400] for line in lines[-LOG_LINES_SHOWN:])
        return tails

    # ---- commands --------------------------------------------------------------------------------------------------

    def run(self, args, check=True, timeout=120, input=None, **variables):
        """Runs a command in this instance's environment and captures its output."""
        done = subprocess.run(args, input=input, capture_output=True, text=True, env={**self.env, **variables}, timeout=timeout)
        return assert_success(done) if check else done

    def spawn(self, name, *command, **variables):
        """Starts a background process that logs to NAME.log in `work`. `close` kills it."""
        with open(self.work / f"{name}.log", "a", encoding="utf-8") as log:
            self._processes.append(subprocess.Popen(list(map(str, command)), env={**self.env, **variables}, stdout=log, stderr=log))
        return self._processes[-1]

    def writ(self, *args, token=None, check=True, env=None, input=None):
        """Runs the `writ` command, as the principal `token` if one is given."""
        variables = {"WRIT_TOKEN": self.env[f"WRIT_TOKEN_{token}"]} if token else {}
        variables |= env or {}
        done = self.run([self.binary, *args], check=False, input=input, **variables)

        if check and self._approver and "nothing has changed yet" in done.stderr:
            approval = self.approve_as_second_administrator(awaited_request(done))
            return self.run(done.args, input=input, **variables) if "to get the secret" in done.stderr else approval
        return assert_success(done) if check else done

    def url(self, who):
        return self.env["WRIT_DIRECT_URL"] if who == "DIRECT" else self.env[f"WRIT_URL_{who}"]

    def password(self, who):
        """Returns the password in a principal's URL. For the edge this is a token, but not the one in WRIT_TOKEN_*."""
        return urllib.parse.unquote(urllib.parse.urlsplit(self.url(who)).password)

    def psql(self, who, *commands, check=True, args=(), stop=True):
        """Runs commands in one psql session. Returns their output, or with `check=False` the completed process."""
        line = ["psql", self.url(who), "-X", "-A", "-t", "-v", f"ON_ERROR_STOP={int(stop)}", "-v", "VERBOSITY=verbose", *args]
        for command in commands:
            line += ["-c", command]
        done = self.run(line, check=check)
        return done if not check else done.stdout.strip()

    def direct(self, *commands):
        """Runs commands on the database, bypassing the edge."""
        return self.psql("DIRECT", *commands)

    def superuser_password(self):
        return (self.dir / "secrets/postgres.password").read_text(encoding="utf-8").strip()

    def as_superuser(self, statement):
        """Runs a statement on the database as `postgres`, and returns its output."""
        url = re.sub(r"://.*@", "://postgres@", self.url("DIRECT"))
        return self.run(["psql", "-XAtq", url, "-v", "ON_ERROR_STOP=1", "-c", statement], PGPASSWORD=self.superuser_password()).stdout.strip()

    def connect(self, who="DEVELOPER", autocommit=True):
        """Returns a psycopg2 connection and a cursor on it."""
        connection = psycopg2.connect(self.url(who))
        connection.autocommit = autocommit
        return connection, connection.cursor()

    def lake(self, query):
        """Returns the rows of a query on the audit lake, as dictionaries."""
        return json.loads(self.writ("audit", "sql", query, "--json").stdout)

    def psql_lake(self, query):
        """Returns psql's unaligned output for a query on the audit lake."""
        return self.run(["psql", self.env["WRIT_LAKE_URL"], "-XAt", "-c", query]).stdout.strip()

    def edge_page(self, path):
        """Returns a page of the edge's HTTP port, such as /metrics. A restarted edge binds the port before it answers."""
        port = int(self.env["WRIT_EDGE"].split(":")[1]) + 4
        return urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=PATIENCE_SECONDS).read().decode()

    def pending(self):
        """Returns the pending approval requests."""
        return json.loads(self.writ("approvals", "list", "--json", token="DBA1").stdout)

    def hold(self, *commands, who="DEVELOPER", marker=""):
        """Starts commands in psql and returns when one of them waits for approval.

        If other clients make requests too, `marker` is a string that only this request contains.
        """
        return HeldStatement(self, commands, who, marker)

    def apply_policy(self, text):
        """Replaces the custom policy and waits until the edge enforces it.

        A marker rule shows when the new policy has arrived. It stays, and forbids the developer to read `payments`.
        """
        path = self.dir / "guardrails.cedar"
        name = f"smoke.marker.{time.monotonic_ns()}"
        marker = (f'@id("{name}") @reason("marker")\n'
                  'forbid (principal == User::"dana", action == Action::"Read", resource == Table::"shop/public/payments");\n')
        path.write_text(text + marker, encoding="utf-8")
        self.writ("policy", "apply", "--allow-unknown", path, token="ADMIN")
        until("the policy", lambda: name in self.psql("DEVELOPER", "SELECT count(*) FROM payments", check=False).stderr)


class HeldStatement:
    """A psql process whose statement waits for approval. `id` identifies the approval request."""

    def __init__(self, dev, commands, who, marker):
        before = {a["id"] for a in dev.pending()}
        line = ["psql", dev.url(who), "-X", "-A", "-t", "-v", "VERBOSITY=verbose"]
        for command in commands:
            line += ["-c", command]
        self.process = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=dev.env)
        self.request = until("a request", lambda: next((a for a in dev.pending() if a["id"] not in before and marker in json.dumps(a)), None))
        self.id = self.request["id"]

    def end(self):
        """Waits for psql to exit and returns its standard output and standard error."""
        out, err = self.process.communicate(timeout=60)
        return out.strip(), err
