"""Runs a few queries on a lake alone and on 1, 2 and 4 workers, and prints what each process has spent. See loadtest/run lake-workers."""

import contextlib
import pathlib
import shutil
import signal
import sys
import time

from lake.buckets import BUCKET, KEYS, Worker, cpu_ticks
from testkit import tools
from testkit.dev import WritDev, until

QUERIES = {
    "statements by person": "SELECT actor_user, count(*), sum(\"rows\") FROM statements GROUP BY 1 ORDER BY 1",
    "unmasked reads": "SELECT actor_user, count(*) FROM access WHERE tag IS NOT NULL AND NOT masked GROUP BY 1 ORDER BY 1",
    "text search": "SELECT count(*) FROM records WHERE kind = 'intent' AND statement_text LIKE '%no such text%'",
}
RUNS = 3


class Process:
    def __init__(self, pid):
        self.pid = pid


def lake_processes(dev):
    """Returns the lake's process and its descendants, which run the queries."""
    found = [dev.env["WRIT_PID_LAKE"]]
    for pid in found:
        found += [child for task in pathlib.Path(f"/proc/{pid}/task").iterdir() for child in (task / "children").read_text().split()]
    return list(map(Process, found))


def measure(dev, workers, name, sql, expected):
    """Prints the mean of several runs. A first run fills the caches of footers and signatures."""
    with contextlib.closing(dev.connect("LAKE")[0]) as connection, connection.cursor() as cursor:
        def spent():
            return [time.monotonic(), cpu_ticks(lake_processes(dev)), *(value for it in workers for value in (it.bytes_read(), cpu_ticks([it])))]

        cursor.execute(sql)
        assert expected.setdefault(name, rows := cursor.fetchall()) == rows
        before = spent()
        for _ in range(RUNS):
            cursor.execute(sql)
        seconds, lake, *each = ((now - then) / RUNS for now, then in zip(spent(), before))
    megabytes, cpu = ", ".join(f"{it / 1e6:.1f}" for it in each[::2]), ", ".join(f"{it / 100:.2f}" for it in each[1::2])
    print(f"| {name} | {len(workers)} | {megabytes or '–'} | {cpu or '–'} | {lake / 100:.2f} | {seconds:.2f} |", flush=True)


def main(binary, source):
    with contextlib.closing(WritDev(binary)) as dev:
        (dev.work / "objects/audit").mkdir(parents=True)
        address = f"127.0.0.1:{dev.spare_port(9)}"
        dev.spawn("minio", tools.minio(), "server", dev.work / "objects", "--address", address, MINIO_BROWSER="off",
                  MINIO_ROOT_USER=KEYS["AWS_ACCESS_KEY_ID"], MINIO_ROOT_PASSWORD=KEYS["AWS_SECRET_ACCESS_KEY"])
        dev.start("--separate")
        # The generated lake has other sources, so the edge must not ship to it.
        for plane in ("EDGE", "LAKE"):
            dev.kill(plane, signal.SIGTERM)
        for part in ("tables", "keys"):
            shutil.rmtree(dev.dir / "lake" / part)
            shutil.copytree(pathlib.Path(source) / part, dev.dir / "lake" / part)
        dev.env.update(KEYS, AWS_ENDPOINT=f"http://{address}", WRIT_LAKE_BUCKET=BUCKET)
        lake = dev.spawn("lake", dev.binary, "lake", "--config", dev.dir / "lake.toml")
        dev.env.update(WRIT_PID_LAKE=str(lake.pid), WRIT_URL_LAKE=dev.env["WRIT_LAKE_URL"])
        until("the upload", lambda: (dev.work / "objects/audit/lake/derived/versions").exists(), 3600, 1)
        print(f"{dev.psql_lake('SELECT max(lake_index) + 1 FROM records')} records\n")
        print("| Query | Workers | MB read by each | CPU seconds of each | CPU seconds of the lake | Seconds |\n|---|---|---|---|---|---|")
        workers, expected = [], {}
        for count in (0, 1, 2, 4):
            workers += [Worker(dev, number) for number in range(len(workers), count)]
            for name, sql in QUERIES.items():
                measure(dev, workers, name, sql, expected)
        assert "could not run a query" not in (dev.work / "lake.log").read_text()


if __name__ == "__main__":
    main(*sys.argv[1:])
