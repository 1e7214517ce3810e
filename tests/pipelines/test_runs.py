"""Runs of jobs, data that leaves and comes back, and lineage."""

import json
import re

import pytest

from testkit.dev import until

from .helpers import PipelineShop, Run, flow_events, has_secret, service_session, start_with_owners

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = start_with_owners(new_dev())
    for engine in "postgresql", "mysql":
        PipelineShop(dev, engine).direct("CREATE SCHEMA IF NOT EXISTS ml")
    return dev


def as_json(dev, *args, token="ADMIN"):
    return json.loads(dev.writ(*args, "--json", token=token).stdout)


def write_back(run, table):
    """Does what a program does that reads salaries, and stores what it has computed from them."""
    salaries = run.execute("SELECT id, salary FROM staff")
    values = ", ".join(f"({key}, {int(salary) + 1}, {int(key) % 2})" for key, salary in salaries)
    run.execute(f"DROP TABLE IF EXISTS {table}", f"CREATE TABLE {table} (id int, f1 int, odd int)", f"INSERT INTO {table} VALUES {values}")


def is_all_hidden(shop, table):
    if not shop.is_mysql:
        return shop.masked_columns(table) == [0, 1, 2]

    # A limited account cannot open a table in which it may read no column.
    return "command denied" in shop.connect("ANALYST").run(f"SELECT * FROM {table}").error


def test_a_table_that_a_program_fills_is_masked_until_it_is_confirmed_for_the_job(shop):
    with Run(shop, "scores") as run:
        write_back(run, "ml.scores")
        assert has_secret(run.execute("SELECT * FROM ml.scores")), "the job sees its own table"
    assert is_all_hidden(shop, "ml.scores")

    confirm = "jobs", "confirm", "scores", shop.database, "ml.scores", "--keep", "ml.scores.f1"
    assert shop.dev.writ(*confirm, token="SCORER", check=False).returncode == 1
    request = shop.dev.requested(*confirm)
    assert is_all_hidden(shop, "ml.scores")
    shop.dev.approve_as_second_administrator(request)
    until("the confirmation", lambda: shop.masked_columns("ml.scores") == [1])

    # The confirmation is for the job, and does not cover a copy that somebody else makes.
    error = shop.pipeline().run("UPDATE ml.scores SET odd = f1").error
    shop.dev.writ("approvals", "deny", re.search(r"apr-\w+", error)[0], "--reason", "no", token="DBA1")

    events = flow_events(shop.dev)
    with Run(shop, "scores") as run:
        write_back(run, "ml.scores")
    assert shop.masked_columns("ml.scores") == [1] and flow_events(shop.dev) == events

    with Run(shop, "another") as run:
        write_back(run, "ml.scores")
    assert is_all_hidden(shop, "ml.scores")


def test_only_values_that_reach_the_program_mark_its_tables(shop):
    with Run(shop, "in-database") as run:
        run.execute("SELECT count(salary) FROM staff", "SELECT * FROM staff LIMIT 0", "SELECT id FROM staff WHERE salary > 0",
                    "CREATE TABLE ml.early (id int, m int)", "ALTER TABLE ml.early RENAME COLUMN m TO n",
                    "CREATE TABLE ml.copied AS SELECT id, salary AS f1 FROM staff",
                    "CREATE TABLE ml.later (id int, f1 int)", "INSERT INTO ml.later SELECT id, salary FROM staff")
        assert shop.masked_columns("ml.copied") == shop.masked_columns("ml.later") == [1]

        [(salary,)] = run.execute("SELECT salary FROM staff LIMIT 1")
        run.execute(f"INSERT INTO ml.early (n) VALUES ({salary})")
    assert not has_secret(shop.analyst_reads("SELECT n FROM ml.early"))
    assert not shop.dev.pending()


def test_a_run_cannot_put_values_that_it_has_read_into_a_view(shop):
    with Run(shop, "views") as run:
        run.execute("CREATE VIEW ml.before_read AS SELECT id, 'x' AS label, 365 AS days FROM staff")
        [(salary,)] = run.execute("SELECT max(salary) FROM staff")

        session = run.connect()
        for statement in (f"CREATE VIEW ml.top AS SELECT {salary} AS n", f"CREATE VIEW ml.top AS SELECT id FROM staff WHERE id IN (SELECT length('{salary}'))",
                          f"CREATE OR REPLACE VIEW ml.before_read AS SELECT id, 'x' AS label, {salary} AS days FROM staff"):
            assert "the view has constants" in session.run(statement).error, statement
        run.execute("CREATE VIEW ml.after_read AS SELECT floor, count(*) AS n FROM staff WHERE id > 0 GROUP BY 1")

    query = f"SELECT statement_text FROM statements WHERE delegation_id = '{run.id}' AND statement_text LIKE 'CREATE%VIEW%'"
    until("the records", lambda: "after_read" in str(shop.dev.lake(query)), interval=0.3)
    assert "ml.top" in str(shop.dev.lake(query)) and salary not in str(shop.dev.lake(query))


def test_a_confirmed_name_does_not_unmask_a_later_sql_copy(shop):
    rename = "ALTER TABLE ml.staged RENAME TO " + ("ml.final" if shop.is_mysql else "final")
    with Run(shop, "swap") as run:
        write_back(run, "ml.staged")
        run.execute(rename)
    shop.dev.writ("jobs", "confirm", "swap", shop.database, "ml.staged", "ml.final", token="ADMIN")
    until("the confirmation", lambda: shop.masked_columns("ml.final") == [])

    with Run(shop, "swap") as run:
        run.execute("DROP TABLE ml.final", "CREATE TABLE ml.staged AS SELECT id, salary AS f1 FROM staff", rename)
    assert shop.masked_columns("ml.final") == [1]


def test_a_confirmation_covers_neither_a_kept_column_nor_a_copy_in_a_partition(dev):
    shop = PipelineShop(dev, "postgresql")
    with Run(shop, "split") as run:
        run.execute("CREATE SCHEMA IF NOT EXISTS ml", "SELECT salary FROM staff", "CREATE TABLE ml.split (id int, n int) PARTITION BY RANGE (id)",
                    "CREATE TABLE ml.pair (id int, shown int, kept int)", "INSERT INTO ml.pair VALUES (1, 0, 700001)")
    scorer = service_session(shop, "scorer")
    for statement in "CREATE TABLE ml.part PARTITION OF ml.split DEFAULT", "INSERT INTO ml.part SELECT id, salary FROM staff":
        scorer.run(statement).ok()

    dev.writ("jobs", "confirm", "split", "shop", "ml.split", "ml.pair", "--keep", "ml.pair.kept", token="ADMIN")
    until("the confirmation", lambda: shop.masked_columns("ml.pair") == [2])
    assert shop.masked_columns("ml.split") == [1]

    with Run(shop, "split") as run:
        assert "flow.exposure" in run.connect().run("UPDATE ml.pair SET shown = kept WHERE id = 1").error
    dev.writ("approvals", "deny", dev.pending()[0]["id"], "--reason", "only a test", token="DBA1")


def test_a_run_is_labelled_stopped_and_found_in_the_audit_log(dev):
    shop = PipelineShop(dev, "postgresql")
    table = shop.create_table(3)
    with Run(shop, "audited", "SCORER", "--label", "model=v2", AIRFLOW_CTX_DAG_ID="nightly") as reader:
        reader.execute("SELECT salary FROM staff", f"UPDATE {table} SET n = 700001 WHERE id = 1")
        assert reader.end(3) == 3
    with Run(shop, "audited", "DEVELOPER") as masked:
        session = masked.connect()
        session.run("SELECT salary FROM staff").ok()
        assert [run["id"] for run in as_json(dev, "jobs", "list")] == [masked.id]
        assert "not an active run" in dev.writ("jobs", "stop", masked.id, token="ANALYST", check=False).stderr
        assert dev.writ("run", "--job", "inner", "--", "true", env={"WRIT_TOKEN": masked.token}, check=False).returncode == 1

        dev.writ("jobs", "stop", masked.id, token="ADMIN")
        until("the end of the session", lambda: session.run("SELECT 1").error)

    query = "SELECT run_id, actor_user, status, exit_status, labels FROM runs WHERE job = 'audited' AND ended_at IS NOT NULL ORDER BY time"
    first, second = until("the runs", lambda: len(dev.lake(query)) == 2 and dev.lake(query), interval=0.3)
    assert (first["actor_user"], first["status"], first["exit_status"]) == ("service:scorer", "failed", "3")
    assert json.loads(first["labels"]).items() >= {"model": "v2", "airflow.dag": "nightly"}.items()
    assert (second["run_id"], second["status"]) == (masked.id, "stopped")

    answer = as_json(dev, "audit", "ask", "runs", "job=audited", token="AUDITOR")
    assert [(row["run"], row["columns"]) for row in answer["rows"]] == [(reader.id, "public.staff.salary")]
    possible = dev.lake(f"SELECT flow_source, flow_target FROM flows WHERE kind = 'possible' AND run_id = '{reader.id}'")
    assert possible == [{"flow_source": "job audited", "flow_target": f"public.{table}.n"}]
    assert shop.masked_columns(table) == []
    [update] = dev.lake(f"SELECT statement_text FROM statements WHERE statement_text LIKE 'UPDATE {table} %'")
    assert "700001" not in update["statement_text"]


def test_a_run_ends_when_the_token_that_started_it_is_revoked(dev):
    token_ids = lambda: {token["id"] for token in as_json(dev, "token", "list")}
    others = token_ids()
    dev.env["WRIT_TOKEN_STOLEN"] = dev.writ("token", "issue", "service:scorer", "--for", "control-plane", token="ADMIN").stdout.strip()
    [stolen] = token_ids() - others

    shop = PipelineShop(dev, "postgresql")
    with Run(shop, "stolen", "STOLEN") as run, Run(shop, "control") as control:
        session = run.connect()
        session.run("SELECT 1").ok()
        dev.writ("token", "revoke", stolen, token="ADMIN")
        until("the end of the session", lambda: session.run("SELECT 1").error)
        control.execute("SELECT 1")


def test_lineage_has_the_run_and_the_statement_of_each_arrow(shop):
    with Run(shop, "chain") as run:
        run.execute("CREATE TABLE ml.first AS SELECT id, salary AS a FROM staff", "CREATE TABLE ml.second AS SELECT id, a * 2 AS b FROM ml.first",
                    "UPDATE ml.first SET a = (SELECT max(b) FROM ml.second)")

    ask = lambda: shop.dev.writ("lineage", "first.a", "--database", shop.database, "--json", token="AUDITOR", check=False).stdout
    lineage = json.loads(until("the cycle", lambda: "UPDATE" in ask() and ask(), interval=0.3))
    ends = lambda direction: {(arrow["flow_source"], arrow["flow_target"]) for arrow in lineage[direction]}
    cycle = {("ml.first.a", "ml.second.b"), ("ml.second.b", "ml.first.a")}
    assert ends("downstream") == cycle and ends("upstream") == cycle | {(f"{shop.schema}.staff.salary", "ml.first.a")}
    assert all(arrow["run_id"] == run.id and arrow["statement_text"] for arrow in lineage["upstream"])

    request = shop.held(shop.connect("DEVELOPER"), "UPDATE staff SET floor = 1")
    assert "ml.second.b" in json.dumps(request["impact"])
