"""DuckDB, delta-rs and Spark read the derived tables in the bucket, and agree with the lake (docs/guides/other-engines.md)."""

import json
import re
import signal

import pytest

from monitoring.helpers import wait_for_lake
from testkit import tools
from testkit.dev import until
from testkit.paths import ROOT

from .buckets import BUCKET, KEYS, use_moto
from .witnesses import verify

GUIDE = (ROOT / "docs/guides/other-engines.md").read_text(encoding="utf-8")
QUESTION = re.search(r"```sql\n(.*?)```", GUIDE, re.S)[1]
DELTA_RS, DUCKDB, SPARK = re.findall(r"```python\n(.*?)```", GUIDE, re.S)
SCHEMAS = dict(re.findall(r"^### (\w+)\n.*?```text\n(.*?)```", (ROOT / "docs/reference/delta-tables.md").read_text(encoding="utf-8"), re.S | re.M))
GUIDE_BUCKET = "s3://example-audit/writ"


def start_with_bucket(dev):
    dev.s3_variables = use_moto(dev, dev.spare_port(0))
    dev.env["WRIT_LAKE_DERIVE_SECONDS"] = "1"
    return dev.start("--separate")


@pytest.fixture(scope="module")
def dev(new_dev):
    """A lake whose tables have been merged, and whose first Delta commits are gone."""
    dev = start_with_bucket(new_dev())

    def read_more():
        for who in ("ADMIN", "DEVELOPER"):
            dev.psql(who, "SELECT ssn FROM customers LIMIT 1", "SELECT 'hunter2' AS by_mistake")
        return evaluate(dev, "access", "table.version()") > 18

    until("the tables", lambda: evaluate(dev, "disclosures", "True"), 240, 0.5, ignore=AssertionError)
    # The lake derives at a low priority, so each version can take many seconds on a busy machine.
    until("many versions", read_more, 900, 0.5)
    wait_for_lake(dev)
    until("the last version", lambda: query(dev, "statements", "SELECT count(*) FROM statements") == [(int(dev.psql_lake("SELECT count(*) FROM statements")),)], 240, 1)
    dev.expected = [(name, int(count)) for name, count in (line.split("|") for line in dev.psql_lake(QUESTION).splitlines())]
    assert [name for name, _ in dev.expected] == ["user:ada"], "the developer's reads are masked"
    return dev


def evaluate(dev, name, expression):
    """Returns a Python expression over the Delta table `table`. It runs in a new process: delta-rs has hung in one that other tests had used."""
    program = f"import json\nfrom deltalake import *\ntable = DeltaTable('{BUCKET}/derived/{name}')\nprint(json.dumps({expression}, default=str))"
    return json.loads(dev.run([tools.python_of("bucket"), "-c", program]).stdout)


def query(dev, name, sql):
    columns = evaluate(dev, name, f"[it.to_pylist() for it in QueryBuilder().register({name!r}, table).execute({sql!r}).read_all().columns]")
    return list(zip(*columns))


def run_guide(dev, python, program, location):
    """Runs a program of the guide, and returns its variable `rows`."""
    program = f"import json\nquestion = {QUESTION!r}\n{program.replace(GUIDE_BUCKET, location)}\nprint(json.dumps(rows))"
    return list(map(tuple, json.loads(dev.run([python, "-c", program], timeout=400).stdout.splitlines()[-1])))


def download_tables(dev):
    """Copies the derived tables from the bucket, because DuckDB and Spark download their S3 clients from the internet."""
    import boto3  # installed by the fixture

    s3 = boto3.Session(KEYS["AWS_ACCESS_KEY_ID"], KEYS["AWS_SECRET_ACCESS_KEY"]).resource("s3", endpoint_url=dev.s3_variables["AWS_ENDPOINT"])
    dev.kill("LAKE", signal.SIGTERM)
    for summary in s3.Bucket("audit").objects.filter(Prefix="lake/derived/"):
        (dev.work / summary.key).parent.mkdir(parents=True, exist_ok=True)
        (dev.work / summary.key).write_bytes(summary.get()["Body"].read())
    dev.bring_back("lake")
    return str(dev.work / "lake")


def test_delta_rs_reads_the_tables_of_a_new_lake(new_dev):
    dev = start_with_bucket(new_dev())
    for who in ("DEVELOPER", "ADMIN"):
        dev.psql(who, "SELECT ssn FROM customers LIMIT 1")

    readers = until("the read", lambda: run_guide(dev, tools.python_of("bucket"), DELTA_RS, BUCKET), 240, 1, ignore=AssertionError)
    assert readers == [("user:ada", 1)]
    dev.stop()


def test_delta_rs_and_duckdb_answer_as_the_lake_does(dev):
    python = tools.python_of("bucket")
    assert run_guide(dev, python, DELTA_RS, BUCKET) == dev.expected
    copy = download_tables(dev)
    assert run_guide(dev, python, DUCKDB, copy) == dev.expected
    assert not list((dev.work / "lake/derived/access/_delta_log").glob(f"{0:020}.*")), "the control: readers need the checkpoint"
    all_files = re.sub(r"^files = .*", f"files = '{copy}/derived/access/*.parquet'", DUCKDB, flags=re.M)
    assert run_guide(dev, python, all_files, copy) != dev.expected, "the control: the directory also has files that were merged"
    assert verify(dev, BUCKET)["intact"]


def test_spark_answers_as_the_lake_does(dev):
    tools.jdbc()
    assert run_guide(dev, tools.venv("spark", "pyspark"), SPARK, download_tables(dev)) == dev.expected


def test_each_table_has_its_documented_schema(dev):
    assert list(SCHEMAS) == ["statements", "access", "sessions", "disclosures", "events"]
    for name, documented in SCHEMAS.items():
        fields = json.loads(evaluate(dev, name, "table.schema().to_json()"))["fields"]
        assert ", ".join(f"{it['name']} {it['type']}" for it in fields) == " ".join(documented.split()), name
        assert query(dev, name, f"SELECT * FROM {name} LIMIT 1"), name


def test_an_erasure_reaches_the_tables(dev):
    secrets = "SELECT actor_user, count(*) FILTER (WHERE statement_text LIKE '%hunter2%'), count(*) FROM statements WHERE actor_user IN ('user:ada', 'user:dana') GROUP BY 1 ORDER BY 1"
    ada, (_, with_secret, of_dana) = query(dev, "statements", secrets)
    assert with_secret
    dev.kill("LAKE", signal.SIGTERM)
    dev.writ("lake", "erase", "--config", dev.dir / "lake.toml", "--principal", "user:dana", "--reason", "ticket 7", "--yes")
    assert not any(count for name, count, _ in query(dev, "statements", secrets) if name == "user:dana")
    dev.bring_back("lake")
    until("the rebuilt tables", lambda: query(dev, "statements", secrets) == [ada, ("user:dana", 0, of_dana)], 240, 1)
    assert verify(dev, BUCKET)["intact"]
