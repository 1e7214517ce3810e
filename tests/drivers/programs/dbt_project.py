"""dbt: a project with a view, an incremental table over it and a test, run twice. Arguments: a libpq URL, `up` or `down`."""

import json
import os
import sys
import tempfile
from urllib.parse import parse_qsl, unquote, urlsplit

import psycopg2
from dbt.cli.main import dbtRunner

PROJECT = '''
name: shop
version: "1.0"
profile: shop
flags: {send_anonymous_usage_stats: false}
models: {shop: {+persist_docs: {relation: true, columns: true}}}
'''
PAID = '''
{{ config(materialized="view") }}
SELECT o.id, o.placed_at::date AS day, o.total_cents, c.loyalty_tier
FROM {{ source("public", "orders") }} o JOIN {{ source("public", "customers") }} c ON c.id = o.customer_id
WHERE o.status = 'paid'
'''
DAYS = '''
{{ config(materialized="incremental", unique_key="day",
          post_hook="CREATE UNIQUE INDEX IF NOT EXISTS days_day ON {{ this }} (day)") }}
SELECT day, count(*) AS orders, sum(total_cents) AS cents FROM {{ ref("paid") }}
{% if is_incremental() %} WHERE day >= (SELECT max(day) - 7 FROM {{ this }}) {% endif %}
GROUP BY day
'''
SCHEMA = '''
sources: [{name: public, tables: [{name: orders}, {name: customers}]}]
models:
  - name: days
    description: paid orders of each day
    columns: [{name: day, description: "the day, in UTC", data_tests: [unique, not_null]}]
'''


def profile(url):
    parts = urlsplit(url)
    target = {"type": "postgres", "host": parts.hostname, "port": parts.port, "user": unquote(parts.username),
              "password": unquote(parts.password), "dbname": parts.path[1:], "schema": "mig", "threads": 2, **dict(parse_qsl(parts.query))}
    return json.dumps({"shop": {"target": "it", "outputs": {"it": target}}})  # JSON is YAML, too.


def dbt(directory, *command):
    done = dbtRunner().invoke([*command, "--quiet", "--project-dir", directory, "--profiles-dir", directory])
    if done.exception:
        raise done.exception
    for one in sorted(done.result.results, key=lambda one: one.node.name):
        print(command[0], one.node.name, one.status, one.adapter_response, one.message)
    assert done.success, f"dbt {command[0]} failed"


def main():
    with tempfile.TemporaryDirectory() as directory:
        os.mkdir(os.path.join(directory, "models"))
        for name, text in [("dbt_project.yml", PROJECT), ("profiles.yml", profile(sys.argv[1])), ("models/paid.sql", PAID),
                           ("models/days.sql", DAYS), ("models/schema.yml", SCHEMA)]:
            with open(os.path.join(directory, name), "w", encoding="utf-8") as file:
                file.write(text)
        if sys.argv[2] == "up":
            for command in ["run", "run", "test"]:
                dbt(directory, command)
        else:
            connection = psycopg2.connect(sys.argv[1])
            connection.cursor().execute("DROP SCHEMA mig CASCADE")
            connection.commit()


if __name__ == "__main__":  # dbt starts processes of its own, which import this file.
    main()
