"""The installation of the soak test. Each process has a disk and a network link of its own, and is restarted as systemd would."""

import json
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import tomllib

from mysql.servers import install_mariadb
from testkit import tools
from testkit.dev import WritDev, until
from testkit.paths import ROOT
from testkit.ports import reserve_ports

BUCKET = "s3://audit/lake"
S3_USER, S3_PASSWORD = "writ-soak", "writ-soak-secret"
DISK_SIZE = "4g"
RESTART_SECONDS = 2
# Every server and the relay share this machine's cores, so a heartbeat can be as late as between continents.
ELECTION_TIMEOUT_MS = 1500
RECOVERY_SECONDS_MAX = 300


class Process:
    """A supervised server. Others reach it at `host`, which is an address of the relay."""

    def __init__(self, dev, name, number, port, command):
        self.dev, self.name, self.port, self.command = dev, name, port, command
        self.host = f"127.0.2.{number}"
        self.is_wanted = False
        self._child = None
        self._lock = threading.Lock()

    @property
    def pid(self):
        """The ID of the process, or None if it is not running."""
        child = self._child
        return child.pid if child and child.poll() is None else None

    def start(self):
        self.is_wanted = True
        self.restart_if_exited()

    def restart_if_exited(self):
        with self._lock:
            if self.is_wanted and not self.pid:
                self._child = self.dev.spawn(self.name, *self.command, WRIT_REGION=self.name)

    def send_signal(self, number):
        if self._child:
            self._child.send_signal(number)

    def stop(self, how=signal.SIGTERM):
        with self._lock:
            self.is_wanted = False
            self.send_signal(how)
            if self._child:
                self._child.wait(RECOVERY_SECONDS_MAX)


class Node(Process):
    """A control-plane node, an edge or a lake. The first of each plane takes over the files of `writ dev`."""

    def __init__(self, dev, plane, position, number):
        is_first = position == 1
        self.plane = plane
        self.data = dev.dir / (plane if is_first else f"{plane}-{position}")
        self.config = self.data.with_suffix(".toml")

        first_port = dev.port_base + {"control-plane": 0, "edge": 1, "lake": 2}[plane]
        port = first_port if is_first else reserve_ports()
        super().__init__(dev, f"{plane}-{position}", number, port, [dev.binary, plane, "--config", self.config])

    def read_options(self):
        return tomllib.loads(self.config.read_text(encoding="utf-8"))

    def write_options(self, options):
        self.config.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in options.items()), encoding="utf-8")

    def mount_disk(self):
        """Moves the data directory to a file system whose size can be changed."""
        self.data.mkdir(mode=0o700, exist_ok=True)
        former = self.data.rename(self.data.with_suffix(".former"))
        self.data.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE},mode=700", "tmpfs", self.data], check=True)
        shutil.copytree(former, self.data, symlinks=True, dirs_exist_ok=True, ignore=shutil.ignore_patterns("control"))
        shutil.rmtree(former)

    def resize_disk(self, size):
        """Returns false if the files need more than `size`."""
        return subprocess.run(["mount", "-o", f"remount,size={size}", self.data], capture_output=True).returncode == 0


class Installation:
    """`dev` runs the databases and the `writ` command. `processes` has the servers that faults can hit."""

    def __init__(self, binary):
        self.dev = dev = WritDev(binary)
        self.nodes = [Node(dev, "control-plane", position, position) for position in (1, 2, 3)]
        self.edges = [Node(dev, "edge", position, 10 + position) for position in (1, 2)]
        self.lakes = [Node(dev, "lake", position, 20 + position) for position in (1, 2)]
        self.writ_processes = [*self.nodes, *self.edges, *self.lakes]

        port = reserve_ports()
        minio = tools.conda("minio", "minio-server") / "minio"
        self.bucket = Process(dev, "bucket", 30, port, [minio, "server", dev.work / "objects", "--quiet", "--address", f"127.0.0.1:{port}"])
        self.processes = [*self.writ_processes, self.bucket]
        self._closing = threading.Event()

    def start(self):
        install_mariadb()
        threading.Thread(target=self._supervise, daemon=True).start()
        self._start_relay()
        self._start_bucket()
        self._start_first_nodes()

        for node in self.nodes[1:]:
            self._join(node)
        self._start_standby()
        self._start_second_edge()
        self.wait_until_healthy()

    def close(self):
        self._closing.set()
        for process in self.processes:
            process.stop(signal.SIGKILL)
        for node in self.writ_processes:
            subprocess.run(["umount", "--lazy", node.data], capture_output=True)
        self.dev.close()

    def _supervise(self):
        while not self._closing.wait(RESTART_SECONDS):
            for process in self.processes:
                process.restart_if_exited()

    # ---- setup -----------------------------------------------------------------------------------------------------

    def _start_relay(self):
        ports = [(it, it.port) for it in (*self.nodes, *self.lakes, self.bucket)] + [(lake, lake.port + 1) for lake in self.lakes]
        places = [{"at": [process.host, port], "to": ["127.0.0.1", port], "region": process.name} for process, port in ports]
        settings = {"regions": [it.name for it in self.processes], "round_trip_ms": 2, "places": places}

        (self.dev.work / "relay.json").write_text(json.dumps(settings), encoding="utf-8")
        self.dev.spawn("relay", sys.executable, ROOT / "deploy/regions.d/relay.py", self.dev.work)
        until("the relay", self.change_links, ignore=OSError)

    def _start_bucket(self):
        (self.dev.work / "objects/audit").mkdir(parents=True)
        self.dev.env.update(MINIO_ROOT_USER=S3_USER, MINIO_ROOT_PASSWORD=S3_PASSWORD, MINIO_BROWSER="off", MINIO_UPDATE="off",
                            AWS_ACCESS_KEY_ID=S3_USER, AWS_SECRET_ACCESS_KEY=S3_PASSWORD, AWS_REGION="us-east-1",
                            AWS_ALLOW_HTTP="true", AWS_ENDPOINT=f"http://{self.bucket.host}:{self.bucket.port}")
        self.bucket.start()
        until("the S3 server", lambda: is_listening(self.bucket.host, self.bucket.port))

    def _shared_options(self, node):
        """Returns the options that send a node's traffic through the relay."""
        urls = ",".join(f"https://{it.host}:{it.port}" for it in self.nodes)
        ingest, sql = (",".join(f"{lake.host}:{lake.port + offset}" for lake in self.lakes) for offset in (0, 1))
        host_names = [node.host, "localhost", "127.0.0.1"]
        return {"control-plane": {"host_names": host_names, "lake_ingest": ingest, "lake_sql": sql, "election_timeout_ms": ELECTION_TIMEOUT_MS},
                "edge": {"control_plane": urls, "lake_ingest": ingest},
                "lake": {"host_names": host_names, "control_plane": urls, "bucket": BUCKET}}[node.plane]

    def _start_first_nodes(self):
        dev, first_nodes = self.dev, [self.nodes[0], self.lakes[0], self.edges[0]]
        plain_variables = dict(dev.env)
        for node in first_nodes:
            for name, value in self._shared_options(node).items():
                dev.env[f"WRIT_{node.plane}_{name}".upper().replace("-", "_")] = value if isinstance(value, str) else json.dumps(value)
        dev.start("--separate", "--mysql", detections=True)

        dev.env = plain_variables
        dev.read_env()
        for node in reversed(first_nodes):
            dev.kill(node.plane.upper().replace("-", "_"), signal.SIGTERM)
        for node in first_nodes:
            node.write_options(node.read_options() | self._shared_options(node))
            node.mount_disk()
            node.start()

        # Commands then ask the control plane for the lakes.
        dev.env.update(WRIT_LAKE="", WRIT_LAKE_URL="", WRIT_LAKE_DIR="", WRIT_TOKEN=dev.env["WRIT_TOKEN_AUDITOR"],
                       WRIT_CONTROL_PLANE=self._shared_options(self.edges[0])["control_plane"])
        until("the first node", lambda: self.ask("cluster", "status")["leader"], ignore=ValueError)

    def _join(self, node):
        dev = self.dev
        node.write_options({"data_dir": str(node.data), "listen": f"127.0.0.1:{node.port}", **self._shared_options(node)})
        node.mount_disk()

        token = json.loads(dev.writ("join-token", "control-plane", "--config", self.nodes[0].config, "--json").stdout)["join_token"]
        number = json.loads(dev.writ("cluster", "join", "--config", node.config, "--json", input=token).stdout)["node"]
        node.start()
        until(f"{node.name} to vote", lambda: dev.writ("cluster", "promote", str(number), token="ADMIN", check=False).returncode == 0)

    def _start_standby(self):
        writer, standby = self.lakes
        listeners = {f"{name}_listen": f"127.0.0.1:{standby.port + offset}" for offset, name in enumerate(["ingest", "sql", "metrics"])}
        own = {"name": standby.name, "data_dir": str(standby.data), "join_token": self.ask("join-token", "lake")["join_token"]}
        standby.write_options(writer.read_options() | listeners | own | self._shared_options(standby))
        standby.mount_disk()

        self.copy_checkpoint_key(writer, standby)
        standby.start()

    def _start_second_edge(self):
        first, second = self.edges
        listeners = {name: f"127.0.0.1:{second.port + offset}" for offset, name in enumerate(["listen", "metrics_listen", "mcp_listen"])}
        own = {"name": second.name, "data_dir": str(second.data), "mysql_listen": [f"shop-mysql=127.0.0.1:{second.port + 3}"],
               "join_token": self.ask("join-token", "edge", "--environment", "prod")["join_token"]}
        second.write_options(first.read_options() | listeners | own)
        second.mount_disk()
        second.start()

    # ---- operation -------------------------------------------------------------------------------------------------

    def ask(self, *args):
        """Returns the JSON that a command prints for an administrator. `cluster status` prints it even when it fails."""
        return json.loads(self.dev.writ(*args, "--json", token="ADMIN", check=False).stdout)

    def copy_checkpoint_key(self, writer, standby):
        key = self.dev.writ("lake", "key", "export", "--config", writer.config).stdout
        self.dev.writ("lake", "key", "import", "--config", standby.config, input=key)

    def change_links(self, **change):
        """Sends a change to the relay, and returns the state of all links."""
        with socket.socket(socket.AF_UNIX) as relay:
            relay.connect(str(self.dev.work / "relay.sock"))
            relay.sendall(json.dumps(change).encode() + b"\n")
            return json.loads(relay.makefile().readline())

    def writer_and_standby(self):
        """Only the writer opens its ingest port."""
        writer = until("a lake that is the writer", lambda: next((it for it in self.lakes if is_listening("127.0.0.1", it.port)), None))
        return writer, next(it for it in self.lakes if it is not writer)

    def wait_until_healthy(self):
        """Waits until every node is up to date and the lake has the latest event. Returns the seconds that this took."""
        started = time.monotonic()
        last_event = until("a leader", lambda: self.ask("cluster", "status")["last_event"], RECOVERY_SECONDS_MAX, 1, ValueError)

        def check():
            status, followers = self.ask("cluster", "status"), self.ask("edges", "list")
            states = [it["state"] for it in [*status["members"], *followers]]
            if states != ["up to date"] * len(self.writ_processes) or (status["recorded"] or 0) < last_event:
                raise ValueError(f"states {states}, and the lake has event {status['recorded']} of {last_event}")
            return all(it.pid for it in self.processes) and all(is_listening("127.0.0.1", edge.port) for edge in self.edges)

        until("the installation to recover", check, RECOVERY_SECONDS_MAX, 1, ValueError)
        return time.monotonic() - started


def is_listening(host, port):
    with socket.socket() as probe:
        probe.settimeout(5)
        return probe.connect_ex((host, port)) == 0
