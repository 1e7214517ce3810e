"""Stores a small installation of the binary's version in `releases/`, for test_released_data.py.

Usage: PYTHONPATH=tests python3 -m upgrades.freeze WRIT-BINARY

Run it once for each release, and never change the result. The keys and passwords in it belong to no real installation.
"""

import json
import pathlib
import sys
import tarfile
import time

from approvals.helpers import now
from testkit.dev import WritDev, until

RELEASES = pathlib.Path(__file__).parent / "releases"
RULE = '@id("frozen-rule") @reason("frozen") forbid (principal, action == Action::"Read", resource == Table::"shop/public/products");\n'
# The parts of a `writ dev` directory that are kept. The sample database is created again.
KEPT = ["writ-format", "control-plane", "edge", "lake", "login-keys"]
# No test gets these ports. `writ dev` updates the path of the database's password only if the port has changed too.
PORT_BASE = 9000


def has_statement(dev, text):
    return dev.lake(f"SELECT 1 FROM statements WHERE statement_text LIKE '%{text}%'")


def work(dev):
    """Leaves the common kinds of event and record. Returns the ID of an approval request."""
    dev.writ("identities", "add", "service:frozen", token="ADMIN")
    dev.writ("identities", "password", "set", "service:frozen", token="ADMIN")
    dev.writ("databases", "classify", "shop", "public.orders.status", "--set", "pii.name", "--reason", "frozen", token="ADMIN")
    dev.apply_policy(RULE)

    dev.psql("ADMIN", "SELECT email FROM customers WHERE id = 1")
    dev.psql("DEVELOPER", "SELECT ssn FROM customers WHERE id = 1", "UPDATE customers SET id = id WHERE id = 1")
    dev.psql("AGENT", "DROP TABLE orders", check=False)

    held = dev.hold("DELETE FROM order_items")
    dev.writ("approvals", "approve", held.id, token="DBA1")
    held.end()

    dev.psql("DEVELOPER", "SELECT 'in the lake'")
    until("the last record", lambda: has_statement(dev, "in the lake"))
    return held.id


def freeze(dev):
    begin = now()
    dev.port_base = PORT_BASE
    dev.start("--separate")
    address = dev.direct("SELECT email FROM customers WHERE id = 1")
    request = work(dev)

    export = "evidence", "export", "--framework", "soc2", "--from", begin, "--to", now(), "--out", dev.work / "pack"
    dev.psql("DEVELOPER", "SELECT 1")
    until("the evidence pack", lambda: dev.writ(*export), 90, 1, ignore=AssertionError)
    backup = dev.writ("cluster", "backup", dev.work / "backup", "--config", dev.dir / "control-plane.toml", "--json")

    dev.kill("LAKE")
    dev.psql("DEVELOPER", "SELECT 'in the spool'")
    dev.stop()

    facts = {"time": int(time.time()), "request": request, "address": address, "recovery_key": json.loads(backup.stdout)["recovery_key"]}
    (dev.work / "facts.json").write_text(json.dumps(facts), encoding="utf-8")

    version = dev.writ("--version").stdout.split()[1]
    RELEASES.mkdir(exist_ok=True)
    with tarfile.open(RELEASES / f"{version}.tar.xz", "w:xz") as archive:
        for name in ["facts.json", "backup", "pack", *(f"dev/{part}" for part in KEPT)]:
            archive.add(dev.work / name, name, filter=without_machine_details)


def without_machine_details(entry):
    """Leaves out RocksDB's diagnostic logs, which have paths, and the owners of files."""
    if pathlib.PurePath(entry.name).name.startswith("LOG"):
        return None
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


if __name__ == "__main__":
    instance = WritDev(sys.argv[1])
    try:
        freeze(instance)
    finally:
        instance.close()
