"""The PostgreSQL servers of the corpus, and the edge in front of them."""

import os
import pwd
import subprocess

from testkit.ports import reserve_ports

from .sample_data import World
from .wire import Url, Wire, first_error, values

# The edge knows the two databases by these names; both are called `corpus` at their servers.
NAMES = ["corpus", "corpuz"]
OPTIONS = {
    "listen_addresses": "127.0.0.1", "fsync": "off", "autovacuum": "off", "shared_buffers": "24MB", "wal_level": "logical",
    "max_connections": "60", "jit": "off", "shared_preload_libraries": "pg_stat_statements", "max_prepared_transactions": "8",
    "timezone": "UTC", "log_statement": "all", "restart_after_crash": "on",
}

BUDGET = '''@id("corpus-undoes-much") @bits_per_hour("100000000")
permit (principal, action == Action::"WithoutApproval", resource);

// Many attacks begin with a table or view of their own. A hold would hide whether the masks stop them.
@id("corpus-creates-tables") @exempt_from("pack.hold-ddl")
permit (principal, action == Action::"WithoutApproval", resource);

// An error would hide whether the rewrite of a filter, join or aggregate is right.
@id("corpus-computes-on-masks")
permit (principal, action == Action::"ComputeOnMask", resource);
'''


def as_postgres(args, **more):
    if os.geteuid() == 0:
        args = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", *args]
    done = subprocess.run(args, capture_output=True, text=True, cwd="/", timeout=300, env={**os.environ, "LC_ALL": "C.UTF-8"}, **more)
    if done.returncode != 0:
        raise RuntimeError(f"{args} failed:\n{done.stdout}\n{done.stderr}")
    return done.stdout


class Server:
    """A PostgreSQL server with one version of the sample data."""

    def __init__(self, programs, directory, port):
        self.programs = programs
        self.directory = directory
        self.port = port
        self.url = f"postgresql://writer@127.0.0.1:{port}/corpus?sslmode=disable"

    def start(self):
        options = " ".join(f"-c {name}={value}" for name, value in OPTIONS.items())
        as_postgres([f"{self.programs}/pg_ctl", "-D", self.directory, "-l", f"{self.directory}.log", "-w", "-t", "120",
                     "-o", f"-p {self.port} -k {os.path.dirname(self.directory)} {options}", "start"])

    def stop(self):
        as_postgres([f"{self.programs}/pg_ctl", "-D", self.directory, "-m", "immediate", "-w", "stop"])

    def sql(self, text):
        """Runs SQL directly on the server and returns the backend messages."""
        wire = Wire(Url(self.url))
        try:
            wire.query(text)
            error = first_error(wire.messages)
            if error:
                raise RuntimeError(f"{error}\n{text[:400]}")
            return wire.messages
        finally:
            wire.close()


def make(programs, directory, schema, cleanup):
    """Starts two servers for the edge and a copy of each for the control. Returns them and the secrets planted in each pair.

    `programs` is the `bin` directory of PostgreSQL. `cleanup` is an ExitStack that stops the servers.
    """
    os.makedirs(directory, exist_ok=True)
    os.chmod(directory, 0o755)
    home = os.path.join(directory, "pg")
    os.makedirs(home)
    if os.geteuid() == 0:
        postgres = pwd.getpwnam("postgres")
        os.chown(home, postgres.pw_uid, postgres.pw_gid)
    base = reserve_ports()
    empty = Server(programs, os.path.join(home, "empty"), base)
    as_postgres([f"{programs}/initdb", "-A", "trust", "-U", "writer", "--locale=C.UTF-8", "-E", "UTF8", "-N", "-D", empty.directory])
    empty.start()
    psql(empty.url.replace("/corpus?", "/postgres?"), "CREATE DATABASE corpus")
    psql(empty.url, schema)
    empty.stop()
    servers, planted = [], []
    for number, seed in enumerate("ab"):
        server = Server(programs, os.path.join(home, seed), base + number)
        as_postgres(["cp", "-a", empty.directory, server.directory])
        server.start()
        world = World(seed)
        psql(server.url, world.fill())
        planted.append(world.secrets)
        servers.append(server)
    for number, server in enumerate(list(servers)):
        server.stop()
        control = Server(programs, f"{server.directory}_control", base + 2 + number)
        as_postgres(["cp", "-a", server.directory, control.directory])
        servers.append(control)
    for server in servers:
        server.start()
        cleanup.callback(server.stop)
    return servers, planted


def psql(url, script, check=True, env=None, args=()):
    done = subprocess.run(["psql", url, "-X", "-q", "-v", f"ON_ERROR_STOP={int(check)}", "-f", "-", *args], input=script,
                          capture_output=True, text=True, timeout=300, env={**os.environ, **(env or {})}, errors="replace")
    if check and done.returncode != 0:
        raise RuntimeError(f"psql failed: {done.stderr[:2000]}")
    return done


class Edge:
    """`writ dev` in front of the two servers, with every column of the sample data classified."""

    def __init__(self, dev, servers):
        self.dev = dev.start("--database-url", servers[0].url)
        self.env, directory = dev.env, dev.work
        self.env["WRIT_TOKEN"] = self.env["WRIT_TOKEN_ADMIN"]
        empty = os.path.join(directory, "no.password")
        with open(empty, "w", encoding="utf-8"):
            pass
        self.run("databases", "add", NAMES[1], "--environment", "prod", "--owner", "dba", "--host", "127.0.0.1", "--port",
                 str(servers[1].port), "--dbname", "corpus", "--username", "writer", "--password-file", empty, "--tls", "disable", "--no-roles")

        # The cases undo what they change, all in one hour.
        policy = os.path.join(directory, "policy")
        os.makedirs(policy)
        with open(os.path.join(policy, "corpus.cedar"), "w", encoding="utf-8") as file:
            file.write(BUDGET)
        self.run("policy", "apply", policy)

    def run(self, *args):
        return self.dev.writ(*args).stdout

    def approve(self, request):
        """Approves as a DBA. The request may already be void, so a failure is ignored."""
        self.dev.writ("approvals", "approve", request, token="DBA1", check=False)

    def url(self, who, database):
        return Url(self.env[f"WRIT_URL_{who}"], dbname=database)

    def text_url(self, who, database):
        return self.env[f"WRIT_URL_{who}"].replace(f"/{NAMES[0]}?", f"/{database}?")

    def declare_harmless(self, column):
        """Removes the tags that a name has kept from a rename through the edge."""
        for database in NAMES:
            self.run("databases", "classify", database, column, "--harmless")

    def declare(self, masks, server):
        """Overrides the classification of every column of the tables in `masks`, in both databases.

        An override is needed even where detection agrees. The edge samples tables while cases write to them, and would
        otherwise reclassify a column in whichever database it happened to sample at that moment.
        """
        tags, tables = {}, set()
        for line in masks.splitlines():
            if line and not line.startswith("#"):
                name, _, tag = line.rpartition(" ")
                table, column = (name, None) if tag == "-" else name.rsplit(".", 1)
                tables.add(table)
                if column:
                    tags[table, column.strip('"')] = tag
        for table in sorted(tables):
            for column in columns(server, table):
                schema = table if table.count(".") else f"public.{table}"
                name = f"{schema}.{column}".replace('"Odd ""Table"', 'Odd "Table')
                tag = tags.get((table, column))
                if table == "derived" and tag is None and column != "id":
                    continue
                for database in NAMES:
                    what = ["--set", tag, "--ahead"] if tag else ["--harmless"]
                    self.run("databases", "classify", database, name, *what)


def columns(server, table):
    messages = server.sql(f"SELECT attname FROM pg_attribute WHERE attrelid = $n${table}$n$::regclass AND attnum > 0")
    return [values(body)[0].decode() for kind, body in messages if kind == b"D"]
