"""An S3 server without faults, and workers that read a lake's bucket."""

import json
import pathlib
import re
import urllib.request

from testkit import tools
from testkit.dev import until

BUCKET = "s3://audit/lake"
KEYS = {"AWS_ACCESS_KEY_ID": "writ-test", "AWS_SECRET_ACCESS_KEY": "writ-test-secret", "AWS_REGION": "us-east-1", "AWS_ALLOW_HTTP": "true"}


def install_tools():
    """Installs moto, boto3, DuckDB and delta-rs."""
    tools.importable("bucket", "duckdb", "deltalake", "moto[s3]", "flask", "flask-cors")


def use_moto(dev, port):
    """Starts moto with an empty bucket, which the instance's lake will use. Returns the variables for other clients."""
    install_tools()
    variables = {**KEYS, "AWS_ENDPOINT": f"http://127.0.0.1:{port}"}
    dev.spawn("s3", tools.python_of("bucket"), "-m", "moto.server", "-p", port)
    until("the bucket", lambda: urllib.request.urlopen(urllib.request.Request(f"{variables['AWS_ENDPOINT']}/audit", method="PUT")), ignore=OSError)
    dev.env.update(variables, WRIT_LAKE_BUCKET=BUCKET)
    return variables


class Worker:
    """A worker process on `host`. `prefix` is a command that runs it somewhere else."""

    def __init__(self, dev, number, host="127.0.0.1", lake_host="127.0.0.1", prefix=()):
        self.dev, self.name, self.address = dev, f"worker-{number}", f"{host}:{dev.spare_port(number)}"
        self.metrics = f"{host}:{dev.spare_port(number + 4)}"
        options = {"name": self.name, "data_dir": str(dev.work / self.name), "listen": self.address, "metrics_listen": self.metrics, "host_names": [host],
                   "bucket": BUCKET, "lake_ingest": f"{lake_host}:{dev.port_base + 2}", "control_plane": f"https://{lake_host}:{dev.port_base}",
                   "ca_file": str(dev.work / "ca.pem"), "join_token": dev.writ("join-token", "lake", token="ADMIN").stdout.strip()}
        (dev.work / "ca.pem").write_text(pathlib.Path(dev.env["WRIT_CA"]).read_text())
        (dev.work / f"{self.name}.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in options.items()))
        self.process = dev.spawn(self.name, *prefix, dev.binary, "lake", "worker", "--config", dev.work / f"{self.name}.toml")
        self.pid = self.process.pid
        until(f"{self.name} is accepted", lambda: "the lake has accepted" in (dev.work / f"{self.name}.log").read_text(), 120, 0.2)

    def bytes_read(self):
        page = self.dev.run(["curl", "--silent", f"http://{self.metrics}/metrics"], check=False).stdout
        return int((re.findall(r"^writ_lake_worker_read_bytes_total (\d+)", page, re.M) or [0])[0])


def cpu_ticks(processes):
    """Returns the CPU time of these processes, in hundredths of a second."""
    return sum(sum(map(int, pathlib.Path(f"/proc/{it.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13])) for it in processes)
