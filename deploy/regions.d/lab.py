"""The processes that `deploy/regions` runs: five control-plane nodes in three regions, with edges, a lake and a database.

The first region is a `writ dev` instance, which includes the lake and the sample database. The other regions have only nodes and edges.
The nodes and the lake advertise only addresses of the relay (`relay.py`), so all traffic to them passes through it. Edges connect to the
database directly, as if it were in their own region. With `--standby`, the second region also has the lake's bucket and a standby lake.
"""

import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.parse

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
# The control-plane nodes in each region. The first region also has the lake and the database.
REGIONS = {"east": [1, 2], "west": [3, 4], "north": [5]}
HOME, STANDBY_REGION = "east", "west"
BUCKET = "audit"
ENVIRONMENTS = ("prod", "staging")
PEOPLE = {"DEVELOPER": None, "ADMIN": None, "DBA1": None, "DBA2": None, "AUDITOR": None, "AGENT": "agent:copilot"}
PORT_BASE = 7450
PORTS = 20
# The initial round-trip time between two regions. `deploy/regions delay` changes it.
ROUND_TRIP_MS = 20
READY_SECONDS = 90.0
END_SECONDS = 20.0
# As in node/src/directory.rs.
FORMAT_FILE, FORMAT_VERSION = "writ-format", "1"


class Failure(Exception):
    """An error that is shown to the user without a traceback."""


def until(what, condition, seconds=READY_SECONDS):
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {seconds:.0f} s waiting for {what}")
        time.sleep(0.1)
    return value


def write_private(path, text):
    """Writes a file atomically, readable only by its owner."""
    with open(os.open(path + ".new", os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
        file.write(text)
    os.replace(path + ".new", path)


def read_env(path):
    with open(path, encoding="utf-8") as file:
        return {name: shlex.split(value)[0] for name, _, value in (line.strip().partition("=") for line in file)}


def write_env(path, env):
    quoted = {name: str(value).replace("'", "'\\''") for name, value in env.items()}
    write_private(path, "".join(f"{name}='{value}'\n" for name, value in quoted.items()))


def toml(options):
    # JSON and TOML have the same syntax for strings, numbers and lists of them.
    return "".join(f"{name} = {json.dumps(value)}\n" for name, value in options.items())


def service(name, url, ca):
    """Returns a pg_service.conf entry, for `psql service=NAME`."""
    to = urllib.parse.urlsplit(url)
    return (f"[{name}]\nhost={to.hostname}\nport={to.port}\nuser={urllib.parse.unquote(to.username)}\n"
            f"password={urllib.parse.unquote(to.password)}\ndbname={to.path[1:]}\nsslmode=verify-full\nsslrootcert={ca}\n\n")


def say(text):
    print(f"  · {text}", file=sys.stderr, flush=True)


class Server:
    """A Writ process, with its name, region and configuration file."""

    def __init__(self, lab, name, region, port, plane):
        self.name, self.region, self.port, self.plane = name, region, port, plane
        self.is_dev = region == HOME and name in ("control-plane-1", "lake", f"prod-{HOME}")
        self.config = os.path.join(lab.dir, region, f"{plane if self.is_dev else name}.toml")
        self.data = self.config.removesuffix(".toml")


class Lab:
    def __init__(self, directory):
        self.dir = os.path.abspath(directory)
        self.file = os.path.join(self.dir, "regions.json")
        self.kept = {"port_base": PORT_BASE, "writ": None, "pids": {}, "standby": False}
        if os.path.exists(self.file):
            with open(self.file, encoding="utf-8") as file:
                self.kept.update(json.load(file))
        base = self.kept["port_base"]
        at = {node: region for region, nodes in REGIONS.items() for node in nodes}
        self.nodes = [Server(self, f"control-plane-{n}", at[n], base if n == 1 else base + 4 + n, "control-plane") for n in sorted(at)]
        places = [(environment, region) for region in REGIONS for environment in ENVIRONMENTS]
        # The first edge belongs to `writ dev`. The others serve metrics on the port after their own.
        self.edges = [Server(self, f"{environment}-{region}", region, base + 1 if place == 0 else base + 8 + 2 * place, "edge")
                      for place, (environment, region) in enumerate(places)]
        self.lake = Server(self, "lake", HOME, base + 2, "lake")
        # All ports of 127.0.0.1 in the range are in use, so the console and MCP have an address of their own.
        self.console, self.mcp, self.api = (f"127.0.0.200:{base + offset}" for offset in range(3))
        self.standby = Server(self, f"lake-{STANDBY_REGION}", STANDBY_REGION, self.lake.port, "lake")
        self.bucket = Server(self, "bucket", STANDBY_REGION, base, None)
        self.lakes = [self.lake, self.standby] if self.kept["standby"] else [self.lake]
        self.servers = [*self.nodes, *self.lakes, *self.edges]

    # ---- addresses -------------------------------------------------------------------------------------------------

    def host(self, server):
        """The relay's address for a node, a lake or the bucket."""
        return f"127.0.2.{self.nodes.index(server) + 1 if server in self.nodes else 100 + [self.lake, self.standby, self.bucket].index(server)}"

    def own_host(self, server):
        """The address on which a server listens."""
        return {self.standby: "127.0.0.201", self.bucket: "127.0.0.202"}.get(server, "127.0.0.1")

    def lake_addresses(self, offset=0):
        """Returns the lakes' ingest addresses, or with an offset of 1 their SQL addresses."""
        return ",".join(f"{self.host(lake)}:{lake.port + offset}" for lake in self.lakes)

    def lake_options(self):
        """Returns the options that tell a control-plane node about the lakes."""
        return {"lake_ingest": self.lake_addresses(), **({"lake_sql": self.lake_addresses(1)} if self.kept["standby"] else {})}

    def bucket_variables(self):
        variables = {"AWS_ACCESS_KEY_ID": "demo", "AWS_SECRET_ACCESS_KEY": "demo", "AWS_REGION": "us-east-1", "AWS_DEFAULT_REGION": "us-east-1",
                     "AWS_ALLOW_HTTP": "true", "AWS_ENDPOINT": f"http://{self.address(self.bucket)}"}
        return variables if self.kept["standby"] else {}

    def urls(self, region):
        """Returns the URLs of all nodes, the nearest first."""
        nodes = sorted(self.nodes, key=lambda node: node.region != region)
        return ",".join(f"https://{self.address(node)}" for node in nodes)

    def address(self, server):
        return f"{self.host(server)}:{server.port}"

    def host_names(self, server):
        return [self.host(server), "localhost", "127.0.0.1"]

    def home(self, *path):
        return os.path.join(self.dir, HOME, *path)

    # ---- processes -------------------------------------------------------------------------------------------------

    def keep(self):
        write_private(self.file, json.dumps(self.kept))

    def pid(self, name):
        """Returns the ID of the named process, or None if it is not running."""
        pid = self.kept["pids"].get(name)
        try:
            with open(f"/proc/{pid}/cmdline", "rb") as file:
                return pid if self.dir in os.fsdecode(file.read()) else None
        except OSError:
            return None

    def spawn(self, name, *command):
        log = os.path.join(self.dir, "log", f"{name}.log")
        os.makedirs(os.path.dirname(log), exist_ok=True)
        with open(log, "ab") as output:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True,
                                       env={**os.environ, **self.bucket_variables()})
        self.kept["pids"][name] = process.pid
        self.keep()
        return process

    def start(self, server):
        if self.pid(server.name):
            return
        # `writ dev` would wait for a standby to serve.
        if server.is_dev and not (server is self.lake and self.kept["standby"]):
            self.writ("dev", "start", server.plane, "--data-dir", self.home())
            self.take_pids()
        else:
            self.spawn(server.name, self.kept["writ"], server.plane, "--config", server.config)

    def take_pids(self):
        """Records the IDs of the processes that `writ dev` started."""
        env = read_env(self.home("dev.env"))
        for server in self.servers:
            if server.is_dev and not self.pid(server.name):
                self.kept["pids"][server.name] = int(env["WRIT_PID_" + server.plane.upper().replace("-", "_")])
        self.keep()

    def end(self, names):
        """Stops processes in parallel, and kills those that do not exit in time."""
        pids = {name: pid for name in names if (pid := self.pid(name))}
        for pid in pids.values():
            os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + END_SECONDS
        while any(map(self.pid, pids)) and time.monotonic() < deadline:
            time.sleep(0.05)
        for name in filter(self.pid, pids):
            os.kill(pids[name], signal.SIGKILL)

    # ---- writ commands ---------------------------------------------------------------------------------------------

    def writ(self, *args, env=None, check=True, text=None, seconds=240):
        more = {"WRIT_CONTROL_PLANE": self.urls(HOME), "WRIT_CA": self.home("control-plane", "ca.pem"), **self.bucket_variables(), **(env or {})}
        done = subprocess.run([self.kept["writ"], *args], env={**os.environ, **more}, input=text or "", capture_output=True, text=True,
                              timeout=seconds)
        if check and done.returncode != 0:
            raise Failure(f"writ {' '.join(args)}: {(done.stderr or done.stdout).strip()}")
        return done.stdout if check else done

    def as_admin(self, *args, **more):
        token = read_env(self.home("dev.env"))["WRIT_TOKEN_ADMIN"]
        return self.writ(*args, env={"WRIT_TOKEN": token}, **more)

    def answer(self, *args):
        return json.loads(self.as_admin(*args, "--json"))

    # ---- startup ---------------------------------------------------------------------------------------------------

    def check_format(self):
        """Fails if another version wrote the directory. Writ would refuse it too, but only after this script has changed it."""
        marker = pathlib.Path(self.home(FORMAT_FILE))
        if marker.exists():
            if marker.read_text(encoding="utf-8").strip() != FORMAT_VERSION:
                raise Failure(f"a newer version of Writ wrote the data directory {self.dir}. Nothing was changed. "
                              "Run the newer version, or choose another directory with --data-dir")
        elif os.path.exists(self.home("dev.toml")):
            raise Failure(f"a development build wrote the data directory {self.dir} before Writ's first release, and this version cannot read it. "
                          f"Nothing was changed. Choose another directory with --data-dir, or run `deploy/regions stop --data-dir {self.dir}` and delete {self.dir}")

    def prepare(self, port_base, writ, standby):
        """Creates the data directory. Fails if it is in use or the ports are unavailable."""
        self.check_format()
        if any(map(self.pid, self.kept["pids"])):
            raise Failure(f"already running in {self.dir}; stop it with `deploy/regions stop --data-dir {self.dir}`")
        if port_base not in (None, self.kept["port_base"]) and os.path.exists(self.file):
            raise Failure(f"{self.dir} was created with --port-base {self.kept['port_base']}, which cannot be changed")
        # PostgreSQL may run as another user, who must be able to traverse the directory.
        os.makedirs(self.dir, exist_ok=True)
        os.chmod(self.dir, 0o711 if os.geteuid() == 0 else 0o700)
        self.kept.update(port_base=port_base or self.kept["port_base"], writ=os.path.abspath(writ), pids={}, standby=standby or self.kept["standby"])
        self.keep()
        self.__init__(self.dir)
        self.check_ports()

    def bring_up(self):
        if os.path.exists(path := os.path.join(self.dir, "dev.env")):
            os.remove(path)
        say("relay: starting")
        self.start_relay()
        if self.kept["standby"]:
            self.start_bucket()
        # Start the existing members first: the first node has no quorum without them.
        for node in self.nodes[1:]:
            if os.path.exists(os.path.join(node.data, "member.json")):
                say(f"{node.name}: starting")
                self.start(node)
        say(f"{HOME}: starting a control-plane node, the lake, an edge and the database")
        self.start_home()
        self.add_staging()
        if self.kept["standby"]:
            self.start_standby()
        for edge in self.edges:
            if not edge.is_dev:
                self.start_edge(edge)
        for node in self.nodes[1:]:
            self.join(node)
        say("edges: waiting until all are up to date")
        until("all edges to catch up", lambda: len([e for e in self.answer("edges", "list") if e["state"] == "up to date"]) >= len(self.edges + self.lakes))
        self.write_env_files()

    def check_ports(self):
        for port in range(self.kept["port_base"], self.kept["port_base"] + PORTS):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("127.0.0.1", port))
                except (OSError, OverflowError) as error:
                    raise Failure(f"port {port} is taken ({error}); choose another --port-base ({PORTS} consecutive ports are needed)") from None

    def start_relay(self):
        ports = [(server, server.port) for server in [*self.nodes, *self.lakes]]
        if self.kept["standby"]:
            ports += [(self.bucket, self.bucket.port), *((lake, lake.port + 1) for lake in self.lakes)]
        places = [{"at": [self.host(server), port], "to": [self.own_host(server), port], "region": server.region} for server, port in ports]
        write_private(os.path.join(self.dir, "relay.json"),
                      json.dumps({"regions": list(REGIONS), "round_trip_ms": ROUND_TRIP_MS, "places": places}))
        process = self.spawn("relay", sys.executable, os.path.join(ROOT, "deploy", "regions.d", "relay.py"), self.dir)
        until("the relay", lambda: process.poll() is not None or self.links(), 10)

    def start_home(self):
        node, lake, edge = self.nodes[0], self.lake, self.edges[0]
        options = {
            "control-plane": {"host_names": self.host_names(node), **self.lake_options(),
                              "console_listen": self.console, "http_listen": self.api},
            "lake": {"host_names": self.host_names(lake), "control_plane": self.urls(HOME), **({"bucket": f"s3://{BUCKET}/writ"} if self.kept["standby"] else {})},
            "edge": {"name": edge.name, "control_plane": self.urls(HOME), "lake_ingest": self.lake_addresses(),
                     "mcp_listen": self.mcp, "console_url": f"http://{self.console}"},
        }
        env = {f"WRIT_{plane}_{name}".upper().replace("-", "_"): value if isinstance(value, str) else json.dumps(value)
               for plane, values in options.items() for name, value in values.items()}
        self.writ("dev", "--data-dir", self.home(), "--port-base", str(node.port), "--separate", "--detach", env=env)
        # Save the options in the configuration files, because a restart does not have these environment variables.
        for plane, values in options.items():
            path = self.home(f"{plane}.toml")
            with open(path, encoding="utf-8") as file:
                others = [line for line in file if line.partition(" = ")[0] not in values]
            write_private(path, toml(values) + "".join(others))
        self.take_pids()

    def start_bucket(self):
        say(f"{STANDBY_REGION}: starting an S3 server (the first time, this installs moto)")
        python = subprocess.run([sys.executable, "-c", "from testkit import tools; print(tools.venv('moto', 'moto[server]'))"], text=True,
                                cwd=os.path.join(ROOT, "tests"), stdout=subprocess.PIPE, check=True).stdout.strip()
        os.makedirs(os.path.dirname(self.bucket.data), exist_ok=True)
        # The server forgets the promotions, and so must the lake that starts first.
        pathlib.Path(self.lake.data, "tables", "term").unlink(missing_ok=True)
        process = self.spawn("bucket", python, os.path.join(ROOT, "deploy", "regions.d", "bucket.py"), self.own_host(self.bucket),
                             str(self.bucket.port), BUCKET, self.bucket.data)
        with open(os.path.join(self.dir, "log", "bucket.log"), encoding="utf-8") as log:
            until("the S3 server", lambda: f"ready: {process.pid}\n" in log.readlines())

    def start_standby(self):
        standby, key = self.standby, os.path.join("keys", "checkpoint.key")
        say(f"{standby.name}: starting")
        os.makedirs(os.path.join(standby.data, "keys"), exist_ok=True)
        shutil.copy(os.path.join(self.lake.data, key), os.path.join(standby.data, key))
        listen = {f"{name}_listen": f"{self.own_host(standby)}:{standby.port + offset}" for offset, name in enumerate(["ingest", "sql", "metrics"])}
        options = {"name": standby.name, "data_dir": standby.data, "bucket": f"s3://{BUCKET}/writ", **listen, "host_names": self.host_names(standby),
                   "control_plane": self.urls(standby.region), "ca_file": self.home("control-plane", "ca.pem")}
        if not os.path.exists(os.path.join(standby.data, "identity.pb")):
            options["join_token"] = self.answer("join-token", "lake")["join_token"]
        write_private(standby.config, toml(options))
        self.start(standby)

    def add_staging(self):
        """Adds the staging environment, with its own sample database."""
        if any(database["name"] == "shop-staging" for database in self.answer("databases", "list")):
            return
        say("staging: creating the environment and its database")
        owner = read_env(self.home("dev.env"))["WRIT_DIRECT_URL"]
        with open(self.home("secrets", "postgres.password"), encoding="utf-8") as file:
            password = file.read().strip()
        role = re.search(r"//([^:]+):", owner).group(1)
        superuser = re.sub(r"//[^@]+@", f"//postgres:{password}@", owner)

        def psql(url, *args):
            done = subprocess.run(["psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", *args], capture_output=True, text=True, timeout=60,
                                  env={**os.environ, "PGSERVICEFILE": "/dev/null", "WRIT_URL": url}, stdin=subprocess.DEVNULL)
            if done.returncode != 0:
                raise Failure(f"could not set up the staging database: {done.stderr.strip()}")
        staging = lambda url: re.sub(r"/shop\b", "/shop_staging", url)
        psql(superuser, superuser, "-c", "DROP DATABASE IF EXISTS shop_staging", "-c", f"CREATE DATABASE shop_staging OWNER {role}")
        psql(superuser, staging(superuser), "-c", f"ALTER SCHEMA public OWNER TO {role}")
        psql(owner, staging(owner), "-1", "-f", os.path.join(ROOT, "cli", "assets", "shop.sql"), "-c", "ANALYZE")
        self.as_admin("environments", "add", "staging")
        self.as_admin("databases", "add", "shop-staging", "--environment", "staging", "--owner", "dba", "--host", "127.0.0.1",
                      "--port", str(self.kept["port_base"] + 4), "--dbname", "shop_staging", "--username", role,
                      "--password-file", self.home("secrets", "shop_app.password"), "--tls", "disable")

    def start_edge(self, edge):
        say(f"{edge.name}: starting")
        os.makedirs(os.path.dirname(edge.config), exist_ok=True)
        environment = edge.name.partition("-")[0]
        options = {
            "name": edge.name, "environment": environment, "data_dir": edge.data, "listen": f"127.0.0.1:{edge.port}",
            "host_names": ["localhost", "127.0.0.1"], "control_plane": self.urls(edge.region),
            "ca_file": self.home("control-plane", "ca.pem"), "lake_ingest": self.lake_addresses(),
            "metrics_listen": f"127.0.0.1:{edge.port + 1}", "credentials_dir": self.home("secrets"),
        }
        if not os.path.exists(os.path.join(edge.data, "identity.pb")):
            options["join_token"] = self.answer("join-token", "edge", "--environment", environment)["join_token"]
        write_private(edge.config, toml(options))
        self.start(edge)

    def join(self, node):
        """Adds a node to the cluster and promotes it to voter."""
        if not os.path.exists(os.path.join(node.data, "member.json")):
            say(f"{node.name}: joining")
            os.makedirs(os.path.dirname(node.config), exist_ok=True)
            write_private(node.config, toml({"data_dir": node.data, "listen": f"127.0.0.1:{node.port}", "host_names": self.host_names(node),
                                             "console_listen": f"127.0.0.200:{node.port}", **self.lake_options()}))
            token = json.loads(self.writ("join-token", "control-plane", "--config", self.nodes[0].config, "--json"))["join_token"]
            self.writ("cluster", "join", "--config", node.config, text=token)
        self.start(node)
        number = next(m["id"] for m in self.answer("cluster", "status")["members"] if m["address"] == self.address(node))
        until(f"{node.name} to catch up", lambda: self.as_admin("cluster", "promote", str(number), check=False).returncode == 0)

    def write_env_files(self):
        """Writes `dev.env`, and a psql service file with an entry for each principal at each edge."""
        env = read_env(self.home("dev.env"))
        with open(env["PGSERVICEFILE"], encoding="utf-8") as file:
            services = [file.read()]
        for who, agent in PEOPLE.items():
            token = env["WRIT_TOKEN_DEVELOPER" if agent else f"WRIT_TOKEN_{who}"]
            issue = ["token", "issue", *([agent] if agent else []), "--for", "edge/staging", "--json"]
            staging = json.loads(self.writ(*issue, env={"WRIT_TOKEN": token}))["token"]
            for edge in self.edges:
                environment, region = edge.name.split("-")
                url = env[f"WRIT_URL_{who}"].replace(f":{self.edges[0].port}/", f":{edge.port}/")
                name = f"{who}_{region}"
                if environment != "prod":
                    url = re.sub(r":[^:@/]+@", f":{staging}@", url).replace("/shop?", "/shop-staging?")
                    name += f"_{environment}"
                env[f"WRIT_URL_{name.upper()}"] = url
                services.append(service(name.lower().replace("_", "-"), url, env["WRIT_CA"]))
        path = os.path.join(self.dir, "pg_service.conf")
        write_private(path, "".join(services))
        env.update(WRIT_CONTROL_PLANE=self.urls(HOME), WRIT_CONSOLE=f"http://{self.console}", PGSERVICEFILE=path,
                   WRIT_MCP_URL=f"http://{self.mcp}/mcp", WRIT_API_URL=f"http://{self.api}/api/v1", WRIT_REGIONS_DIR=self.dir)
        if self.kept["standby"]:
            # Without these, commands ask the control plane for both lakes.
            env.update(WRIT_LAKE="", WRIT_LAKE_URL="", WRIT_LAKE_DIR="")
        env.update({f"WRIT_PID_CONTROL_PLANE_{number + 1}": self.pid(node.name) for number, node in enumerate(self.nodes)})
        write_env(os.path.join(self.dir, "dev.env"), env)

    def start_again(self):
        """Restarts the processes that are not running."""
        self.check_format()
        if not self.pid("relay"):
            self.start_relay()
        gone = [server for server in self.servers if not self.pid(server.name)]
        for server in gone:
            self.start(server)
        path = os.path.join(self.dir, "dev.env")
        env = read_env(path)
        env.update({name: value for name, value in read_env(self.home("dev.env")).items() if name.startswith("WRIT_PID_")})
        env.update({f"WRIT_PID_CONTROL_PLANE_{number + 1}": self.pid(node.name) for number, node in enumerate(self.nodes)})
        write_env(path, env)
        print("started: " + ", ".join(server.name for server in gone) if gone else "all processes are running")

    def stop(self):
        was_up = any(map(self.pid, self.kept["pids"]))
        self.end(edge.name for edge in self.edges)
        self.end(lake.name for lake in self.lakes if self.kept["standby"])
        if self.kept["writ"] and os.path.exists(self.home("dev.toml")):
            self.writ("dev", "stop", "--data-dir", self.home(), check=False)
        self.end(server.name for server in self.servers)
        self.end(["bucket", "relay"])
        if os.path.exists(path := os.path.join(self.dir, "dev.env")):
            os.remove(path)
        print(f"Stopped. The data is kept in {self.dir}." if was_up else "Nothing was running.")

    # ---- links -----------------------------------------------------------------------------------------------------

    def links(self, **change):
        """Sends a change to the relay. Returns the state of the links, or None if the relay is not running."""
        here = os.getcwd()
        try:
            os.chdir(self.dir)
            with socket.socket(socket.AF_UNIX) as relay:
                relay.settimeout(10)
                relay.connect("relay.sock")
                relay.sendall(json.dumps(change).encode() + b"\n")
                return json.loads(relay.makefile().readline())
        except OSError:
            return None
        finally:
            os.chdir(here)
