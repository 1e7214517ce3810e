"""Client tools, ORMs and migration tools give the same results through the edge as directly.

They run as the developer, and a DBA approves every held statement. Migrations must leave the same definitions. An
administrator's dump must be identical; a developer's dump may differ only in masked columns.
Migration tools run in a deployment. Tools that print their role's privileges run on the main login.
"""

import json
import os
import re
import subprocess
from urllib.parse import unquote, urlsplit

import psycopg2
import pytest

from approvals.helpers import deployment_url

from .helpers import PROGRAMS, PYTHON, definitions, execute, plain_dump, run, same

pytestmark = [pytest.mark.timeout(900), pytest.mark.usefixtures("client_tools")]

PSQL = r"""
\d
\d+
\d customers
\d+ customers
\d orders_pkey
\d tools.*
\d+ tools.*
\dS pg_catalog.pg_class
\d+ pg_stats
\d information_schema.tables
\da tools.*
\dA+
\dAc btree
\dAf btree
\dAo btree
\dAp btree
\db+
\dc
\dC+
\dconfig+ enable*
\dd
\dD+ tools.*
\ddp
\dE
\des+
\det+
\deu+
\dew+
\df tools.*
\df+ tools.*
\df+ lower
\dfS pg_get*
\dF+
\dFd+
\dFp+
\dFt+
\dg+
\di+ tools.*
\dl+
\dL+
\dm+ tools.*
\dn+
\do+ tools.*
\doS ===
\dO+ tools.*
\dp
\dp tools.*
\dP+ tools.*
\drds
\dRp+
\dRs
\ds+ tools.*
\dt+
\dt+ *.*
\dtvmsiE tools.*
\dT+ tools.*
\dTS+ int*
\du+
\dv+ tools.*
\dx+
\dX tools.*
\dy
\l+
\lo_list+
\sf tools.doubled
\sf+ tools.stamp
\sv tools.totals
\sv+ tools.totals
\ef tools.doubled
\ev tools.totals
\z tools.*
\encoding
SELECT id, code FROM tools.parent WHERE id < 3 \gdesc
SELECT state, count(*) FROM tools.parent GROUP BY 1 \gexec
SELECT parent_id, amount, 1 FROM tools.child WHERE id < 4 \crosstabview
\copy tools.child (id, amount) to stdout
\copy (SELECT sku FROM products ORDER BY id LIMIT 3) to stdout csv header
SELECT 1/0
SELECT * FROM nowhere
SELECT nothing FROM orders
\errverbose
SHOW search_path
EXPLAIN (COSTS OFF) SELECT o.status FROM orders o JOIN order_items i ON i.order_id = o.id WHERE o.id = 3
"""


def both(dev, args_of, normal=lambda text: text):
    """The same program at the edge and directly; gives what both print."""
    outputs = []
    for who in ["DEVELOPER", "DIRECT"]:
        done = run(dev, args_of(dev.url(who)))
        outputs.append(normal(done.stdout + done.stderr))
    same(os.path.basename(args_of("")[0]), *outputs)
    return outputs[0]


@pytest.fixture
def deployed(dev):
    """Makes `dev.url("DEPLOYMENT")` lead into a running deployment."""
    deployment, dev.env["WRIT_URL_DEPLOYMENT"] = deployment_url(dev, "--may-drop", "*")
    yield
    deployment.process.terminate()
    deployment.end(143)


def migrate(dev, args_of):
    """Up and down, at the edge and directly: the same words, and the same definitions in between."""
    results = []
    for who in ["DEPLOYMENT", "DIRECT"]:
        up = run(dev, args_of(dev.url(who), "up"))
        made = definitions(dev, "mig") + json.dumps(rows_of(dev, "mig"))
        down = run(dev, args_of(dev.url(who), "down"))
        results.append((up.stdout, made, down.stdout))
        execute(dev, "DIRECT", "DROP SCHEMA IF EXISTS mig CASCADE")
    for name, edge, direct in zip(["output of the up migration", "resulting schema and rows", "output of the down migration"], *results):
        same(name, edge, direct)
    assert "CREATE TABLE mig." in results[0][1], "nothing was made"
    return results


def rows_of(dev, schema):
    """How many rows each table of a schema has."""
    connection = psycopg2.connect(dev.url("DIRECT"))
    with connection.cursor() as cursor:
        cursor.execute("SELECT relname FROM pg_class WHERE relkind = 'r' AND relnamespace = %s::regnamespace ORDER BY 1", (schema,))
        found = {}
        for (name,) in cursor.fetchall():
            cursor.execute(f'SELECT count(*) FROM "{schema}"."{name}"')
            found[name] = cursor.fetchone()[0]
    connection.close()
    return found


def test_psql_output_matches_a_direct_connection(dev, on_main_login):
    """Each command, its output and its errors."""
    commands = PSQL.strip().splitlines()
    wrong = []
    for command in commands:
        outputs = []
        for who in ["DEVELOPER", "DIRECT"]:
            # Index-only scans are off for a user with masked columns (docs/concepts/masking.md).
            options = "-c enable_indexonlyscan=off" if who == "DIRECT" else ""
            done = subprocess.run(["psql", dev.url(who), "-X", "-f", "-"], input=command + "\n", text=True, capture_output=True,
                                  env={**dev.env, "PSQL_EDITOR": "cat", "EDITOR": "cat", "PGOPTIONS": options}, cwd=dev.dir)
            # A refused name or text has no position, and the gateway adds its reason and the next step.
            added = r"/tmp/psql\.edit\.\S+|LOCATION: .*|LINE \d+: .*\n *\^\n|DETAIL:  rule=closed\.opaque.*\n|HINT:  (check|correct) the .*\n"
            outputs.append(re.sub(added, "", done.stdout + done.stderr))
        try:
            same(command, *outputs)
        except AssertionError as error:
            wrong.append(str(error))
    assert not wrong, f"{len(wrong)} of {len(commands)}:\n" + "\n".join(wrong)
    print(f"{len(commands)} commands")


def test_pg_dump_by_an_administrator_matches_a_direct_dump(dev):
    """Definitions and data, plain and in parallel with a shared snapshot, restored and compared."""
    dumps = [plain_dump(run(dev, ["pg_dump", dev.url(who)]).stdout) for who in ["ADMIN", "DIRECT"]]
    same("the dump", *dumps)
    texts = []
    for who in ["ADMIN", "DIRECT"]:
        directory = os.path.join(dev.dir, f"parallel-{who}")
        run(dev, ["pg_dump", dev.url(who), "-Fd", "-j", "3", "-f", directory])
        texts.append(plain_dump(run(dev, ["pg_restore", "-f", "-", directory]).stdout))
    same("the parallel dump", *texts)
    inserts = [plain_dump(run(dev, ["pg_dump", dev.url(who), "--inserts", "--table", "products"]).stdout) for who in ["ADMIN", "DIRECT"]]
    same("the dump as INSERT", *inserts)
    print(f"{len(dumps[0])} bytes")


def test_pg_dump_by_a_developer_differs_only_in_masked_columns(dev):
    """The same definitions; data without one masked value and otherwise the same."""
    dumps = [plain_dump(run(dev, ["pg_dump", dev.url(who), "--schema-only"]).stdout) for who in ["DEVELOPER", "DIRECT"]]
    same("the definitions", *dumps)
    data = [run(dev, ["pg_dump", dev.url(who), "--data-only", "--schema", "public"]).stdout for who in ["DEVELOPER", "DIRECT"]]
    masked, changed = 0, set()
    for (table, columns, edge), (_, _, direct) in zip(*(list(copied(text)) for text in data)):
        assert len(edge) == len(direct), table
        for one, other in zip(edge, direct):
            for column, seen, real in zip(columns, one, other):
                if seen != real:
                    changed.add(f"{table}.{column}")
                    masked += 1
    assert {"public.customers.ssn", "public.customers.email", "public.customers.card_number"} <= changed, changed
    assert not changed & {"public.orders.id", "public.products.sku", "public.orders.status"}, changed
    secrets = [row[column] for table, columns, rows in copied(data[1]) if table == "public.customers"
               for row in rows for column in [columns.index("ssn"), columns.index("card_number")] if row[column] != "\\N"]
    assert secrets and not [s for s in secrets if s in data[0]], "a masked value is in the dump"
    print(f"{masked} cells of {len(changed)} columns masked")


def copied(dump):
    """The tables of a dump: name, columns, rows."""
    for found in re.finditer(r"^COPY (\S+) \((.*?)\) FROM stdin;\n(.*?)^\\\.$", dump, flags=re.M | re.S):
        rows = [line.split("\t") for line in found[3].splitlines()]
        yield found[1], found[2].split(", "), rows


def test_sqlalchemy_reflection_matches_a_direct_connection(dev):
    print(f"{len(both(dev, lambda u: [PYTHON, os.path.join(PROGRAMS, 'reflect.py'), u]))} bytes reflected")


def test_asyncpg_and_psycopg_results_match_a_direct_connection(dev):
    print(f"{len(both(dev, lambda u: [PYTHON, os.path.join(PROGRAMS, 'drivers.py'), u]).splitlines())} lines")


def java(dev, name):
    """Compiles a program; gives its arguments for a libpq URL."""
    jar = "/usr/share/java/postgresql.jar"
    run(dev, ["javac", "-cp", jar, "-d", dev.dir, os.path.join(PROGRAMS, f"{name}.java")])

    def args(target, *more):
        parts = urlsplit(target)
        if not target:
            return ["java"]
        jdbc_url = f"jdbc:postgresql://{parts.hostname}:{parts.port}{parts.path}?{parts.query}"
        return ["java", "-cp", f"{jar}:{dev.dir}", name, jdbc_url, unquote(parts.username), unquote(parts.password), *more]

    return args


@pytest.mark.alone
def test_jdbc_metadata_matches_a_direct_connection(dev, on_main_login):
    # `pg_attribute.attmissingval` holds a value of the table's rows: nobody who reads masked sees it.
    sample = re.compile(r"\|\{42\}\|")
    # Who comes second sees the temporary schemas of who came first; and who has masked columns reads the table beside an index.
    others = re.compile(r".*\|pg_(toast_)?temp_\d+\|.*\n|(?<=BY nspname: )\d+ rows|(?<=enable_indexonlyscan\|)(on|off)")
    print(f"{len(both(dev, java(dev, 'Metadata'), lambda text: others.sub('', sample.sub('|null|', text))).splitlines())} lines")


def test_alembic_migrations_match_a_direct_connection(dev, deployed):
    migrate(dev, lambda u, phase: [PYTHON, os.path.join(PROGRAMS, "alembic_migrations.py"), u, phase])


def test_django_migrations_match_a_direct_connection(dev, deployed):
    migrate(dev, lambda u, phase: [PYTHON, os.path.join(PROGRAMS, "django_migrations.py"), u, phase])


def test_dbt_runs_match_a_direct_connection(dev, deployed):
    migrate(dev, lambda u, phase: [PYTHON, os.path.join(PROGRAMS, "dbt_project.py"), u, phase])


def replay_migrations(dev, name):
    args = java(dev, "Migrations")
    migrate(dev, lambda u, phase: args(u, name, phase))


@pytest.mark.alone
def test_replayed_flyway_migrations_match_a_direct_connection(dev, deployed):
    replay_migrations(dev, "flyway")


@pytest.mark.alone
def test_replayed_liquibase_migrations_match_a_direct_connection(dev, deployed):
    replay_migrations(dev, "liquibase")


def migrate_with_node(dev, name):
    migrate(dev, lambda u, phase: ["node", os.path.join(PROGRAMS, "orms.js"), name, u, phase])


def test_node_script_migrations_match_a_direct_connection(dev, deployed):
    migrate_with_node(dev, "script")


def test_knex_migrations_match_a_direct_connection(dev, deployed):
    migrate_with_node(dev, "knex")


def test_sequelize_migrations_match_a_direct_connection(dev, deployed):
    migrate_with_node(dev, "sequelize")


def test_typeorm_migrations_match_a_direct_connection(dev, deployed):
    migrate_with_node(dev, "typeorm")


def test_drizzle_migrations_match_a_direct_connection(dev, deployed):
    migrate_with_node(dev, "drizzle")


def test_psql_restores_a_dump(dev, deployed):
    """What pg_dump wrote, run by psql statement by statement and as one text."""
    schema = plain_dump(run(dev, ["pg_dump", dev.url("DIRECT"), "--schema-only", "--schema", "tools", "--no-owner", "--no-acl"]).stdout)
    wanted = ["CREATE TABLE", "CREATE SEQUENCE", "CREATE TYPE", "CREATE DOMAIN", "CREATE VIEW", "CREATE INDEX", "ALTER SEQUENCE"]
    kept = [s for s in split_dump(schema) if any(s.startswith(w) for w in wanted) or "ADD CONSTRAINT" in s or s.startswith(("SET", "SELECT pg_catalog.set_config"))]
    text = "CREATE SCHEMA mig;\n" + "\n".join(kept).replace("tools.", "mig.")
    results = []
    for who in ["DEPLOYMENT", "DIRECT"]:
        for way in [["-f", "-"], ["-1", "-f", "-"]]:
            done = subprocess.run(["psql", dev.url(who), "-X", "-v", "ON_ERROR_STOP=1", *way], input=text, capture_output=True,
                                  text=True, env=dev.env)
            assert done.returncode == 0, (who, way, [line for line in done.stderr.splitlines() if "ERROR" in line], done.stderr[-600:])
            results.append(definitions(dev, "mig"))
            execute(dev, "DIRECT", "DROP SCHEMA mig CASCADE")
        execute(dev, who, text)
        results.append(definitions(dev, "mig"))
        execute(dev, "DIRECT", "DROP SCHEMA mig CASCADE")
    for other in results[1:]:
        same("what was restored", other, results[0])
    print(f"{len(kept)} statements, three ways")


def split_dump(text):
    """The statements of a dump without functions."""
    lines = [line for line in text.splitlines() if line and not line.startswith("--")]
    return [s.strip() + ";" for s in "\n".join(lines).split(";\n")]
