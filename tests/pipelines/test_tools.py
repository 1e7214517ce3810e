"""dbt, dlt and pandas run every night as a service, without an approval."""

import json
import subprocess

import pytest

from testkit.dev import until

from .helpers import PipelineShop, flow_events, has_secret, start_with_owners
from .programs import QUIET, install_programs, write_files

pytestmark = pytest.mark.timeout(900)

PROFILE = {"type": "postgres", "dbname": "shop", "schema": "{{ env_var('SCHEMA') }}", "threads": 2, "port": "{{ env_var('PGPORT') | as_number }}",
           **{name: "{{ env_var('PG%s') }}" % name.upper() for name in ("host", "user", "password")}}
DBT_PROJECT = {
    "profiles.yml": json.dumps({"pay": {"target": "prod", "outputs": {"prod": PROFILE}}}),
    "dbt_project.yml": "name: pay\nprofile: pay\n",
    "models/staged.sql": "{{ config(materialized='view') }} select id, floor, salary as a from public.staff",
    "models/features.sql": "{{ config(materialized='table') }} with s as (select * from {{ ref('staged') }}) select id, floor, a as f1 from s",
    "models/latest.sql": "{{ config(materialized='incremental', unique_key='id') }} select id, floor, f1 as f2 from {{ ref('features') }}",
    "models/merged.sql": """{{ config(materialized='incremental', unique_key='id', incremental_strategy='merge', on_schema_change='append_new_columns') }}
        select id, floor {% if is_incremental() %}, current_date as seen {% endif %} from public.staff""",
    "models/schema.yml": "version: 2\nmodels: [{name: features, columns: [{name: id, data_tests: [unique]}]}]",
    "snapshots/history.sql": """{% snapshot history %}{{ config(unique_key='id', strategy='check', check_cols=['floor']) }}
        select id, floor, salary as f3 from public.staff {% endsnapshot %}""",
}
PSEUDONYM_PROJECT = {
    **{name: DBT_PROJECT[name] for name in ("profiles.yml", "dbt_project.yml")},
    "models/customers.sql": "{{ config(materialized='table') }} select id, email, loyalty_tier from public.customers",
    "models/joined.sql": "{{ config(materialized='table') }} select c.id from {{ ref('customers') }} m join public.customers c using (email)",
    "models/tiers.sql": """{{ config(materialized='incremental', unique_key='email', incremental_strategy='merge') }}
        select email, loyalty_tier, phone from public.customers""",
    "snapshots/addresses.sql": """{% snapshot addresses %}{{ config(unique_key='id', strategy='check', check_cols=['email']) }}
        select id, email, full_name, birth_date from public.customers {% endsnapshot %}""",
}
DLT_SCRIPT = """
import os, dlt
login = "postgresql://{PGUSER}:{PGPASSWORD}@{PGHOST}:{PGPORT}/shop".format(**os.environ)
pipeline = dlt.pipeline("floors", pipelines_dir="dlt", destination=dlt.destinations.postgres(login), dataset_name="marts")
rows = [{"id": number, "email": f"floor{number}@example.com", "rooms": [{"size": number}]} for number in range(5)]
pipeline.run(rows, table_name="replaced", write_disposition="replace")
pipeline.run(rows, table_name="upserted", write_disposition="merge", primary_key="id")
"""
PANDAS_SCRIPT = """
import os, pandas, sqlalchemy
with sqlalchemy.create_engine("postgresql+psycopg2:///shop").begin() as database:
    database.exec_driver_sql("CREATE SCHEMA IF NOT EXISTS " + os.environ["SCHEMA"])
frame = pandas.read_sql("SELECT id, salary AS f1 FROM staff", "postgresql+psycopg2:///shop")
frame.to_sql("frame", "postgresql+psycopg2:///shop", schema=os.environ["SCHEMA"], if_exists="replace")
"""
SCHEMAS = {"scorer": "ml", "marts": "marts"}


@pytest.fixture(scope="module")
def dev(new_dev):
    return start_with_owners(new_dev())


@pytest.fixture
def shop(dev):
    shop = PipelineShop(dev, "postgresql")
    yield shop
    shop.close()


def run_job(dev, directory, service, program, *arguments):
    environment = {**dev.env, **QUIET, "WRIT_TOKEN": dev.env[f"WRIT_TOKEN_{service.upper()}"], "SCHEMA": SCHEMAS[service]}
    command = [dev.binary, "run", "--job", f"{service}-{program}", "--", install_programs() / program, *arguments]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0 and not dev.pending(), done.stdout[-4000:] + done.stderr[-4000:]


@pytest.mark.parametrize("service", SCHEMAS)
def test_dbt_builds_every_kind_of_model_each_night(shop, tmp_path, service):
    write_files(tmp_path, DBT_PROJECT)
    events = []
    for night in range(3):
        shop.direct(f"UPDATE staff SET floor = {night} WHERE id = 1")
        run_job(shop.dev, tmp_path, service, "dbt", "build")
        events.append(flow_events(shop.dev))

        for model in "staged", "features", "latest", "merged", "history":
            rows = shop.analyst_reads(f"SELECT * FROM {SCHEMAS[service]}.{model} ORDER BY id")
            assert not has_secret(row[:3] for row in rows) and rows[-1][:2] == ("40", "1"), (night, model)
    assert events[1] == events[2]
    assert has_secret(shop.direct(f"SELECT f2 FROM {SCHEMAS[service]}.latest")) == (service == "scorer"), "control"


def test_dbt_compares_stored_pseudonyms_with_their_source(shop, tmp_path):
    write_files(tmp_path, PSEUDONYM_PROJECT)
    for night in range(2):
        run_job(shop.dev, tmp_path, "marts", "dbt", "build")
        assert [shop.count(f"marts.{model}") for model in ("joined", "tiers", "addresses")] == [500, 500 + night, 500 + night]
        shop.direct("UPDATE customers SET email = 'moved@example.com' WHERE id = 1")


def test_dlt_replaces_and_merges(shop, tmp_path):
    for _ in range(2):
        run_job(shop.dev, tmp_path, "marts", "python", "-c", DLT_SCRIPT)
        assert len(shop.analyst_reads("SELECT * FROM marts.upserted JOIN marts.replaced USING (id)")) == 5


@pytest.mark.parametrize("service", SCHEMAS)
def test_pandas_replaces_its_table(shop, tmp_path, service):
    for _ in range(2):
        run_job(shop.dev, tmp_path, service, "python", "-c", PANDAS_SCRIPT)
        assert not has_secret(shop.analyst_reads(f"SELECT * FROM {SCHEMAS[service]}.frame"))
    assert has_secret(shop.direct(f"SELECT * FROM {SCHEMAS[service]}.frame")) == (service == "scorer"), "control"
