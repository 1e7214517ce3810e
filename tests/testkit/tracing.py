"""An OpenTelemetry collector for the spans of a `writ dev` instance."""

import json
import pathlib
import subprocess

from . import tools
from .ports import reserve_ports


class Collector:
    """Runs `otlp_collector.py` in its own process and reads the spans that it has received."""

    def __init__(self, directory):
        self.file = directory / "spans.jsonl"
        self.python = tools.venv("otlp", "grpcio", "opentelemetry-proto")
        self.port, self.process = str(reserve_ports()), None
        # The environment that makes Writ export spans here, and log as much as it can.
        self.variables = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{self.port}",
            "OTEL_BSP_SCHEDULE_DELAY": "100",
            "OTEL_RESOURCE_ATTRIBUTES": "team=smoke%20test",
            "WRIT_LOG": "warn,writ=trace",
            "WRIT_LOG_FORMAT": "json",
        }

    def start(self):
        line = [self.python, pathlib.Path(__file__).with_name("otlp_collector.py"), self.file, self.port]
        self.process = subprocess.Popen(line, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout.readline().strip() == self.port, "the collector does not start"

    def stop(self):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()

    def text(self):
        return self.file.read_text(encoding="utf-8")

    def spans(self):
        # The collector may be in the middle of writing the last line.
        return [json.loads(line) for line in self.text().split("\n")[:-1]]
