"""Runs the questions of audit-lake/examples/ask.rs on DuckDB, over the same files.

The first run uses the lake's own views. The second, simplified run does less work than the lake: the small tables are preloaded, and records
that are not yet in a derived table are skipped. DuckDB caches Parquet footers, as the lake does.
"""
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
asked = json.loads((lake / "asked.json").read_text())


def connect():
    # With the lake's limit of 1 GB, DuckDB 2.0.1 failed on an earlier form of the `bulk` question.
    database = duckdb.connect(config={"memory_limit": "4GB", "temp_directory": str(lake / "spill")})
    database.execute("SET TimeZone = 'UTC'; SET parquet_metadata_cache = true")
    return database


def files_of(table):
    return f"SELECT * FROM read_parquet({[str(derived / part['files'][table]['path']) for part in listed['parts']]})"


def with_the_same_views():
    database, end = connect(), listed["parts"][-1]["steps"][-1]
    recent = [str(file) for file in (lake / "tables/records").glob("*.parquet") if sum(map(int, file.name.split("-")[1:3])) >= end]
    database.execute(f"CREATE VIEW recent AS FROM read_parquet({recent}) WHERE lake_index >= {end}")
    database.execute(f"CREATE VIEW with_open AS FROM recent UNION ALL FROM read_parquet({[str(derived / file['path']) for file in listed['open']]})")
    for name, sql in [("events", asked["events"]), *asked["views"]]:
        if newer := {"events": "recent", "access": "recent", "statements": "with_open", "sessions": "with_open"}.get(name):
            sql = f"{files_of(name)} UNION ALL {sql.replace('FROM records', f'FROM {newer}')}"
        database.execute(f"CREATE VIEW {name} AS {sql}")
    return database


def with_less_to_do():
    database = connect()
    for table in ("statements", "access", "sessions"):
        database.execute(f"CREATE VIEW {table} AS {files_of(table)}")
    for small in lake.glob("*.parquet"):
        database.read_parquet(str(small)).create_view(small.stem)
    return database


def timed(database, sql):
    # In DuckDB, `~` must match the whole string, and two aggregates have different names.
    sql = re.sub(r"(\w+) ~ ('[^']*')", r"regexp_matches(\1, \2)", sql)
    sql = re.sub(r"(first|last)_value\(", r"\1(", sql)
    begun = time.perf_counter()
    rows = len(database.execute(sql).fetchall())
    return time.perf_counter() - begun, rows


print(f"\n| question | rows | Writ, ms | DuckDB {duckdb.__version__}, ms | ratio | DuckDB simplified, ms | ratio |\n|---|---|---|---|---|---|---|")
peers, ratios = (with_the_same_views(), with_less_to_do()), []
for question in asked["questions"]:
    (same, rows), (less, _) = (min(timed(peer, question["sql"]) for _ in range(TIMES)) for peer in peers)
    assert rows == question["rows"], f"{question['name']}: DuckDB has {rows} rows, the lake {question['rows']}"
    own = question["seconds"]
    ratios.append((own / same, own / less))
    print(f"| {question['name']} | {rows} | {own * 1000:.0f} | {same * 1000:.0f} | {own / same:.2f} | {less * 1000:.0f} | {own / less:.2f} |", flush=True)
same, less = map(statistics.geometric_mean, zip(*ratios))
print(f"\nGeometric mean: {same:.2f} of DuckDB's time, and {less:.2f} of its time in the simplified run.")
