"""The driver of loadtest/run failover. Usage: failover.py WRIT-BINARY MEASURED-BINARY KILLS. The measured binary does not need the lake."""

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
# The length of the measurement window after each kill or baseline point.
WINDOW_SECONDS = 1.0
# pgbench buffers its log. It runs past the last window, so that only later entries are lost when it is stopped.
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
    """Returns each statement's end time, and its latency from the scheduled start in milliseconds."""
    for path in glob.glob(os.path.join(dev.dir, "statements.*")):
        with open(path, encoding="utf-8") as file:
            for fields in (line.split() for line in file if line.endswith("\n")):
                yield int(fields[4]) + int(fields[5]) / 1e6, int(fields[2]) / 1000


def window(three, killed=None):
    """Returns the window's start time and the duration of its write."""
    began = time.time()
    if killed:
        killed.end()
    three.add()
    took = time.time() - began
    time.sleep(max(0.0, WINDOW_SECONDS - took))
    return began, took


def measure(kills):
    windows = {"baseline": [], "leader killed": []}
    with ThreeNodeCluster(dev, "node", ["edge"]) as three:
        load = begin_load()
        try:
            for number in range(kills):
                leader = three.leader()
                windows["baseline"].append(window(three))
                windows["leader killed"].append(window(three, leader))
                leader.start()
                three.are_well()
                print(f"{number}: {windows['leader killed'][-1][1]:.2f} s", file=sys.stderr, flush=True)
            time.sleep(FLUSH_SECONDS)
        finally:
            load.terminate()
        # pgbench reports each failed client on standard error.
        assert not (errors := load.communicate()[1]), errors
    done, tails = list(statements()), []
    print("| | rounds | write median | p99 | max | statements | statement median | p99 |\n|---|---|---|---|---|---|---|---|")
    for name, its in windows.items():
        writes = " | ".join(f"{percentile([took for _, took in its], percent) * 1000:.0f} ms" for percent in (50, 99, 100))
        took = [ms for at, ms in done if any(began <= at - ms / 1000 < began + WINDOW_SECONDS for began, _ in its)]
        tails.append(percentile(took, 99))
        print(f"| {name} | {len(its)} | {writes} | {len(took)} | {percentile(took, 50):.2f} ms | {tails[-1]:.2f} ms |")
    print(f"\nNone of {len(done)} statements failed; their p99 after a kill is {tails[1] / tails[0]:.2f} times the baseline.")


if __name__ == "__main__":
    dev = WritDev(sys.argv[1])
    whole = dev.binary
    try:
        dev.start("--separate")
        dev.binary = os.path.abspath(sys.argv[2])
        for plane in ("control-plane", "edge"):
            dev.kill(plane.upper().replace("-", "_"), signal.SIGTERM)
            dev.bring_back(plane)
        # The lake runs on another machine in production. Records stay in the spool.
        dev.kill("LAKE", signal.SIGTERM)
        measure(int(sys.argv[3]))
    finally:
        dev.binary = whole
        dev.close()
