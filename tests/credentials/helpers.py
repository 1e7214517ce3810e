"""Configures the edge's credentials, and puts load on it."""

import contextlib
import json
import secrets
import signal
import threading
import urllib.parse
import urllib.request

import psycopg2

from testkit.dev import PATIENCE_SECONDS, until


def query(url, statement="SELECT current_user", **options):
    """Runs a statement in a new session, and returns its first value."""
    with contextlib.closing(psycopg2.connect(url, **options)) as connection, connection.cursor() as cursor:
        connection.autocommit = True
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


def database_port(dev):
    return urllib.parse.urlsplit(dev.url("DIRECT")).port


def set_options(path, **options):
    """Adds or replaces top-level options in a TOML file."""
    kept = [line for line in path.read_text().splitlines() if line.split(" = ")[0] not in options]
    path.write_text("\n".join([f"{name} = {json.dumps(value)}" for name, value in options.items()] + kept) + "\n")


def restart_edge(dev, variables=None, **options):
    dev.kill("EDGE", signal.SIGTERM)
    set_options(dev.dir / "edge.toml", **options)
    dev.bring_back("edge", **(variables or {}))


class DatabaseEntry:
    """Replaces all databases with an entry for the shop. Its name is new, so no earlier status can be taken for its own."""

    def __init__(self, dev, **options):
        self.dev, self.name, path = dev, f"db{secrets.token_hex(4)}", dev.work / "writ.yaml"
        entry = {"owner": "dba", "host": "127.0.0.1", "port": database_port(dev), "dbname": "shop", "username": "shop_app", "tls": "disable",
                 "no_roles": True}
        path.write_text(json.dumps({"environments": {"prod": {"databases": {self.name: entry | options}}}}))
        dev.writ("apply", "-f", path, "--prune", "--yes", token="ADMIN")

    def query(self, statement="SELECT current_user", who="DEVELOPER"):
        return query(self.dev.url(who), statement, dbname=self.name)

    def served(self):
        until("a session", self.query, interval=0.1, ignore=psycopg2.Error)
        return self

    def error(self):
        """Waits for the error that the edge reports to administrators."""
        request = urllib.request.Request(self.dev.env["WRIT_API_URL"] + "/edges", headers={"Authorization": f"Bearer {self.dev.env['WRIT_TOKEN_ADMIN']}"})

        def reported():
            with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as response:
                return next(edge for edge in json.load(response)["edges"] if edge["id"] == "edge-1")["database_errors"].get(self.name)

        return until("the edge's error", reported, interval=0.1)


class Load:
    """Repeats an action in several threads for the duration of a `with` block, which fails if any call did."""

    def __init__(self, action, threads=3, pause_seconds=0.01):
        self.results, self._errors, self._stop = [], [], threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=(action, pause_seconds), daemon=True) for _ in range(threads)]

    def _repeat(self, action, pause_seconds):
        while not self._stop.wait(pause_seconds):
            try:
                self.results.append(action())
            except Exception as error:
                self._errors.append(error)

    def advance(self):
        """Waits until calls that started after this moment have succeeded."""
        wanted = len(self.results) + 2 * len(self._threads)
        until("more calls", lambda: self._errors or len(self.results) >= wanted)
        assert not self._errors

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        for thread in self._threads:
            thread.join()
        assert not self._errors, f"{len(self._errors)} calls failed: {self._errors[0]}"
