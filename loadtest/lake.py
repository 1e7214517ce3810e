"""Asks DuckDB what audit-lake/examples/ask.rs has asked the lake, over the lake's derived files. DuckDB has less to do: it is given the small tables
ready, and does not read the few records that are in no derived table yet."""
import json
import pathlib
import re
import statistics
import sys
import time

import duckdb

TIMES = 2
lake = pathlib.Path(sys.argv[1])
derived = lake / "tables/derived"
listed = json.loads((derived / "tables.json").read_text())["derived"]
database = duckdb.connect(config={"memory_limit": "1GB", "temp_directory": str(lake / "spill")})
database.execute("SET TimeZone = 'UTC'")
for table in ("statements", "access", "sessions"):
    database.read_parquet([str(derived / part["files"][table]["path"]) for part in listed["parts"]]).create_view(table)
for small in lake.glob("*.parquet"):
    database.read_parquet(str(small)).create_view(small.stem)


def timed(sql):
    # There `~` has to match all of a text, and two aggregates have other names.
    sql = re.sub(r"(\w+) ~ ('[^']*')", r"regexp_matches(\1, \2)", sql)
    sql = re.sub(r"(first|last)_value\(", r"\1(", sql)
    begun = time.perf_counter()
    rows = len(database.execute(sql).fetchall())
    return time.perf_counter() - begun, rows


print(f"\n| question | Writ, ms | rows | DuckDB {duckdb.__version__}, ms | rows | to DuckDB |\n|---|---|---|---|---|---|")
ratios = []
for asked in json.loads((lake / "asked.json").read_text()):
    seconds, rows = min(timed(asked["sql"]) for _ in range(TIMES))
    ratios.append(asked["seconds"] / seconds)
    print(f"| {asked['name']} | {asked['seconds'] * 1000:.0f} | {asked['rows']} | {seconds * 1000:.0f} | {rows} | {ratios[-1]:.2f} |")
print(f"\nGeometric mean: {statistics.geometric_mean(ratios):.2f} of DuckDB's time.")
