"""Runs PostgreSQL's regression tests directly and through an edge that allows everything, and compares psql's output.

Each run has a fresh server whose superuser has the principal's name. Only differences listed in known_differences.json
are accepted. REGRESS_TESTS="int4 text" runs only those tests. See docs/internals/regression.md.
"""

import collections
import difflib
import glob
import json
import operator
import os
import pathlib
import pwd
import re
import shutil
import signal
import subprocess
import time

import pytest

from testkit import tools
from testkit.dev import until
from testkit.paths import ROOT

pytestmark = pytest.mark.timeout(7200)

HERE = pathlib.Path(__file__).parent
ONLY = os.environ.get("REGRESS_TESTS", "").split()
BIN = os.environ.get("WRIT_TEST_PG_BIN", "/usr/lib/postgresql/15/bin")
PG_REGRESS = "/usr/lib/postgresql/15/lib/pgxs/src/test/regress/pg_regress"
# Another program for the edge alone, such as a release build of it.
EDGE = os.environ.get("REGRESS_EDGE", "")
# The sample administrator of `writ dev`.
PRINCIPAL = "ada"
SETTINGS = ["fsync=off", "max_prepared_transactions=2", "max_connections=120", "log_line_prefix=%m [%p] %q%a ", "listen_addresses=127.0.0.1",
            "lc_messages=C", "log_min_messages=warning", "jit=off"]
# If no test prints anything for so long, the running ones hang. One test alone may be silent for longer while the others use the CPU.
HANGS_S = 300
# A schema that the edge has put before a name. The server repeats it in messages and in the text of cursors.
SCHEMA = r'(?:[a-z_]\w*|"[^"]+")\.'


def run(args, check=True, env=None, timeout=300):
    done = subprocess.run(args, capture_output=True, text=True, env={**os.environ, **(env or {})}, timeout=timeout, errors="replace", cwd="/")
    if check and done.returncode != 0:
        raise RuntimeError(f"{args} failed:\n{done.stdout[-2000:]}\n{done.stderr[-2000:]}")
    return done


def as_postgres(args):
    if os.geteuid() == 0:
        args = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", *args]
    return run(args, env={"LC_ALL": "C"})


class Server:
    """A fresh server with the database `regression`, as pg_regress would make it."""

    def __init__(self, dev, name, port):
        self.port, self.directory, self.sockets = port, os.path.join(dev.work, f"pg-{name}"), os.path.join(dev.work, f"sockets-{name}")
        for directory in [self.directory, self.sockets]:
            os.makedirs(directory)
            if os.geteuid() == 0:
                os.chown(directory, pwd.getpwnam("postgres").pw_uid, pwd.getpwnam("postgres").pw_gid)
        as_postgres([f"{BIN}/initdb", "-A", "trust", "-U", PRINCIPAL, "--locale=C", "-E", "UTF8", "-N", "-D", self.directory])
        options = " ".join(f"-c '{setting}'" for setting in SETTINGS)
        as_postgres([f"{BIN}/pg_ctl", "-D", self.directory, "-l", os.path.join(self.sockets, "log"), "-w", "-o",
                     f"-p {port} -k {self.sockets} {options}", "start"])
        self.sql("postgres", "CREATE DATABASE regression TEMPLATE template0")
        for name, value in [("lc_messages", "C"), ("lc_monetary", "C"), ("lc_numeric", "C"), ("lc_time", "C"), ("bytea_output", "hex"),
                            ("timezone_abbreviations", "Default")]:
            self.sql("postgres", f"ALTER DATABASE regression SET {name} TO '{value}'")

    def sql(self, database, text):
        run(["psql", f"postgresql://{PRINCIPAL}@127.0.0.1:{self.port}/{database}", "-X", "-q", "-v", "ON_ERROR_STOP=1", "-c", text])

    def stop(self):
        as_postgres([f"{BIN}/pg_ctl", "-D", self.directory, "-m", "immediate", "-w", "stop"])


def start_edge(dev, server, grpc_python):
    """Starts `writ dev` in front of a server, under the policies in policies/."""
    url = f"postgresql://{PRINCIPAL}@127.0.0.1:{server.port}/regression?sslmode=disable"
    dev.start("--database-url", url, *(["--separate"] if EDGE else []))
    if EDGE:
        dev.kill("EDGE", signal.SIGTERM)
        dev.spawn("edge-process", os.path.abspath(EDGE), "edge", "--config", dev.dir / "edge.toml")
        until("the other edge", lambda: dev.psql("ADMIN", "SELECT 1", check=False).returncode == 0, 120, interval=0.2)
    dev.run([grpc_python, HERE / "apply_policies.py", ROOT / "proto", HERE / "policies"], WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"])


def regress(dev, sources, name, host, port, env):
    """pg_regress against a server or an edge; its results, by test, and what it says of them."""
    work = os.path.join(dev.work, name)
    shutil.copytree(sources, work)
    libraries = os.path.join(work, "lib")
    os.makedirs(libraries)
    for library in [os.path.join(sources, "regress.so"), *(f"/usr/lib/postgresql/15/lib/{n}.so" for n in ["refint", "autoinc"])]:
        shutil.copy(library, libraries)
    for directory in ["results", "testtablespace"]:
        os.makedirs(os.path.join(work, directory), exist_ok=True)
    run(["chmod", "-R", "a+rwX", work])
    which = ONLY or [f"--schedule={os.path.join(work, 'parallel_schedule')}"]
    args = [PG_REGRESS, f"--inputdir={work}", f"--outputdir={work}", "--bindir=/usr/lib/postgresql/15/bin", f"--dlpath={libraries}", "--use-existing",
            f"--host={host}", f"--port={port}", f"--user={PRINCIPAL}", "--dbname=regression", "--max-connections=20", *which]
    log = os.path.join(dev.work, f"{name}.log")
    with open(log, "w", encoding="utf-8") as file, subprocess.Popen(args, stdout=file, stderr=file, env={**os.environ, **env}, cwd="/") as tests:
        try:
            while tests.poll() is None:
                time.sleep(5)
                end_what_hangs(os.path.join(work, "results"))
        finally:
            tests.terminate()
    with open(log, encoding="utf-8") as file:
        said = file.read()
    results = {}
    for file in glob.glob(os.path.join(work, "results", "*.out")):
        with open(file, encoding="utf-8", errors="surrogateescape") as opened:
            # The only thing that names the run: its directory.
            results[os.path.basename(file)[:-4]] = opened.read().replace(work, "DIRECTORY")
    return results, said


def end_what_hangs(results):
    """Ends each psql that writes to a file in the directory `results`, if none of the files has changed for long."""
    last_output = max(map(os.path.getmtime, [results, *glob.glob(f"{results}/*.out")]))
    if time.time() - last_output <= HANGS_S:
        return

    for process in glob.glob("/proc/[0-9]*"):
        try:
            output = os.readlink(f"{process}/fd/1")
            if os.path.dirname(output) == results:
                print(f"ended      {os.path.basename(output)}: nothing came for {HANGS_S} s", flush=True)
                os.kill(int(os.path.basename(process)), signal.SIGTERM)
        except OSError:
            continue  # it ended meanwhile, or is another's


def known():
    """What may differ: in which test, in which lines, and why."""
    with open(HERE / "known_differences.json", encoding="utf-8") as file:
        return json.load(file)


def is_qualified_form(original, line):
    """Tells whether `line` is `original` with schemas added to names. The columns of psql's table may be wider as a result."""
    pattern = ""
    for token in re.findall(r"\w+|-+| +|.", original):
        if token[0] in "- ":
            pattern += f"{token[0]}+"
        elif token == '"':
            pattern += f'(?:{SCHEMA})?"'
        else:
            pattern += (f"(?:{SCHEMA})?" if re.match(r"\w", token) else "") + re.escape(token)
    return re.fullmatch(pattern, line) is not None


def without_added_schemas(direct, edge):
    """Returns the lines of `edge`, with the direct line in place of each that only has more schemas."""
    restored = list(edge)
    for kind, start, end, edge_start, edge_end in difflib.SequenceMatcher(None, direct, edge).get_opcodes():
        if kind != "replace" or end - start != edge_end - edge_start:
            continue
        for at, original in enumerate(direct[start:end], edge_start):
            if is_qualified_form(original, edge[at]):
                restored[at] = original
    return restored


def compare(dev, direct, edge):
    explained, wrong = collections.Counter(), []
    rules = known()
    for test in direct:
        if direct[test] == edge.get(test):
            continue

        expected, actual = direct[test].splitlines(), edge.get(test, "").splitlines()
        restored = without_added_schemas(expected, actual)
        if restored != actual:
            explained[test, "the edge adds the schema to names"] = sum(map(operator.ne, restored, actual))

        lines = list(difflib.unified_diff(expected, restored, "direct", "edge", n=0, lineterm=""))
        with open(os.path.join(dev.work, f"{test}.diff"), "w", encoding="utf-8", errors="surrogateescape") as file:
            file.write("\n".join(difflib.unified_diff(direct[test].splitlines(), edge.get(test, "").splitlines(), "direct", "edge", n=3, lineterm="")))
        left = []
        for line in lines[2:]:
            why = None if line.startswith("@@") else next((r["id"] for r in rules if re.fullmatch(r["test"], test) and re.search(r["line"], line[1:])), None)
            if why:
                explained[test, why] += 1
            elif not line.startswith("@@"):
                left.append(line)
        if left:
            wrong.append((test, left))
    return explained, wrong


def test_only_an_added_schema_is_overlooked():
    assert is_qualified_form(' c | FROM t; | "t"', ' c   | FROM "public".t;  | "public.t"')
    for original, line in [("FROM a.t", "FROM b.t"), ("FROM a.t", "FROM t"), ("t | 1", "public.t | 2"), ("5", "1.5"), ("-1", "1")]:
        assert not is_qualified_form(original, line), line


@pytest.fixture
def sources():
    return tools.postgres_tests("--library")


@pytest.fixture
def grpc_python():
    return tools.venv("grpc", "grpcio", "grpcio-tools")


def test_regression_tests_print_the_same_through_the_edge(request, new_dev, sources, grpc_python):
    dev, servers = new_dev(), []
    for number, name in enumerate(["direct", "edge"]):
        servers.append(Server(dev, name, dev.spare_port(number)))
        request.addfinalizer(servers[-1].stop)
    direct, said = regress(dev, sources, "direct", "127.0.0.1", servers[0].port, {"PGSSLMODE": "disable"})
    passed = len(re.findall(r"\.\.\. ok", said))
    print(f"directly: {len(direct)} tests, {passed} as expected by PostgreSQL")
    start_edge(dev, servers[1], grpc_python)
    host, _, port = dev.env["WRIT_EDGE"].partition(":")
    env = {"PGPASSWORD": dev.password("ADMIN"), "PGSSLMODE": "verify-full", "PGSSLROOTCERT": dev.env["WRIT_CA"]}
    through, said = regress(dev, sources, "edge", host, port, env)
    passed = len(re.findall(r"\.\.\. ok", said))
    print(f"through the edge: {len(through)} tests, {passed} as expected by PostgreSQL")
    explained, wrong = compare(dev, direct, through)
    for (test, why), count in sorted(explained.items()):
        print(f"explained  {test}: {count} lines, {why}")
    for test, lines in wrong:
        print(f"DIFFERENT  {test}: {len(lines)} lines\n" + "\n".join(f"    {line[:200]}" for line in lines[:12]))
    same = len(direct) - len({test for test, _ in explained} | {test for test, _ in wrong})
    print(f"{same} of {len(direct)} tests are the same, byte for byte; {len(wrong)} differ without an explanation")
    assert direct, "no test ran"
    assert not wrong, f"outputs and differences are in {dev.work}"
