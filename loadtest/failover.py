"""What `loadtest/failover` runs. Usage: failover.py WRIT-BINARY ONE-TO-MEASURE KILLS: the second needs no lake in it."""

import glob
import math
import os
import signal
import subprocess
import sys
import time

from testkit.cluster import ThreeNodeCluster
from testkit.dev import WritDev

STATEMENTS_A_SECOND = 300
# Statements count for so long after a kill, or after the moment at which there is none.
WINDOW_SECONDS = 1.0
# pgbench writes its log in pieces; what it has not written when it is ended is from after the last window.
FLUSH_SECONDS = 3.0


def percentile(values, percent):
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


def begin_load():
    script = os.path.join(dev.dir, "read.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("\\set id random(1, 2000)\nSELECT status FROM orders WHERE id = :id;\n")
    line = ["/usr/lib/postgresql/15/bin/pgbench", "-n", "-f", script, "-c", "4", "-R", str(STATEMENTS_A_SECOND), "-T", "86400", "-l",
            "--log-prefix", os.path.join(dev.dir, "statements"), "service=developer"]
    return subprocess.Popen(line, env=dev.env, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)


def statements():
    """When each ended, and how long it took from the moment at which it was due, in milliseconds."""
    for path in glob.glob(os.path.join(dev.dir, "statements.*")):
        with open(path, encoding="utf-8") as file:
            for fields in (line.split() for line in file if line.endswith("\n")):
                yield int(fields[4]) + int(fields[5]) / 1e6, int(fields[2]) / 1000


def window(three, killed=None):
    """When it began, and how long its write took."""
    began = time.time()
    if killed:
        killed.end()
    three.add()
    took = time.time() - began
    time.sleep(max(0.0, WINDOW_SECONDS - took))
    return began, took


def measure(kills):
    windows = {"nobody is killed": [], "the leader is killed": []}
    with ThreeNodeCluster(dev, "node", ["edge"]) as three:
        load = begin_load()
        try:
            for number in range(kills):
                leader = three.leader()
                windows["nobody is killed"].append(window(three))
                windows["the leader is killed"].append(window(three, leader))
                leader.start()
                three.are_well()
                print(f"{number}: {windows['the leader is killed'][-1][1]:.2f} s", file=sys.stderr, flush=True)
            time.sleep(FLUSH_SECONDS)
        finally:
            load.terminate()
        # It says so of each client whose statement failed.
        assert not (said := load.communicate()[1]), said
    done, tails = list(statements()), []
    print("| | times | write, median | 99 % | longest | statements | their median | 99 % |\n|---|---|---|---|---|---|---|---|")
    for name, its in windows.items():
        writes = " | ".join(f"{percentile([took for _, took in its], percent) * 1000:.0f} ms" for percent in (50, 99, 100))
        took = [ms for at, ms in done if any(began <= at - ms / 1000 < began + WINDOW_SECONDS for began, _ in its)]
        tails.append(percentile(took, 99))
        print(f"| {name} | {len(its)} | {writes} | {len(took)} | {percentile(took, 50):.2f} ms | {tails[-1]:.2f} ms |")
    print(f"\nNone of {len(done)} statements failed; their 99th percentile after a kill is {tails[1] / tails[0]:.2f} of that without one.")


if __name__ == "__main__":
    dev = WritDev(sys.argv[1])
    whole = dev.binary
    try:
        dev.start("--separate")
        dev.binary = os.path.abspath(sys.argv[2])
        for plane in ("control-plane", "edge"):
            dev.kill(plane.upper().replace("-", "_"), signal.SIGTERM)
            dev.bring_back(plane)
        # It is another machine's work. Records wait in the spool.
        dev.kill("LAKE", signal.SIGTERM)
        measure(int(sys.argv[3]))
    finally:
        dev.binary = whole
        dev.close()
