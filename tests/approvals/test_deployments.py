"""`writ migrate`: one approval gives one run the owner's access, under a guard and with a report."""

import json
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from console.browsing import open_console, shows
from testkit.dev import until
from testkit.paths import ROOT

from .helpers import Deployment, approve, create, deny, deployment_url, now, psql, refusal, show, wait_for_edge

SSN = "SELECT ssn FROM customers WHERE id = 1"


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start("--separate")


def test_one_approval_covers_a_migration_and_nothing_after_it(dev, tmp_path):
    create(dev, "staff", "CREATE TABLE staff AS SELECT n AS id, 40000 + 137 * n AS salary FROM generate_series(1, 200) n")
    until("the tag", lambda: "staff.salary is masked" in dev.psql("DEVELOPER", "SELECT max(salary) FROM staff", check=False).stderr
          or dev.psql("DEVELOPER", "SELECT id, salary FROM staff LIMIT 1") == "1|0")
    (tmp_path / "plan.sql").write_text("-- adds a column", encoding="utf-8")
    begin = now()
    run = Deployment(dev, *psql(
        "CREATE EXTENSION citext", SSN, "BEGIN; ALTER TABLE orders ADD note citext; UPDATE orders SET note = 'x'; COMMIT",
        "DO $$ BEGIN CREATE TABLE spare AS SELECT id, ssn AS a FROM customers; CREATE TABLE figures AS SELECT salary AS b FROM staff; END $$",
        "CREATE TABLE crew (email text, team text); INSERT INTO crew VALUES ('ann@example.com', 'Platform')",
        "CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'"), options=["--plan", tmp_path / "plan.sql", "--commit", "abc123"], approver=None)
    shown = dev.writ("approvals", "show", run.id, token="ADMIN").stdout
    assert all(it in shown for it in ("owner's access", "inside DO blocks", "Claimed plan", "adds a column", "abc123", "user:dana")), shown
    assert "admins" in refusal(dev, "approvals", "approve", run.id, token="DBA1")
    approve(dev, run.id, "ADMIN")
    output = run.end()
    for line in (dev.direct(SSN), f"{dev.env['WRIT_CONSOLE']}/approvals/{run.id}", "column orders.note: added", "table spare: added",
                 "function one(): added", "spare.a: pii.national_id", "a copy of staff.salary", "crew.team: masked until it is classified", "no problems"):
        assert line in output, output

    wait_for_edge(dev)
    assert dev.psql("DEVELOPER", SSN, "SELECT a FROM spare LIMIT 1", "SELECT b FROM figures LIMIT 1") == "***-**-****\n***-**-****\n0"
    deny(dev, dev.hold("DROP TABLE spare"))
    records = f"SELECT 1 FROM statements WHERE delegation_id = '{run.id}' AND approval_id = '{run.id}' AND actor_user = 'user:dana'"
    until("the records", lambda: len(dev.lake(records)) == 6, 60, 0.5)
    until("the statements", lambda: re.search(r"CREATE FUNCTION +CREATE FUNCTION one", dev.writ("approvals", "show", run.id, token="ADMIN").stdout), 60)

    pack, end = dev.work / "pack", now()
    dev.psql("DEVELOPER", "SELECT 1")
    until("the evidence pack", lambda: dev.writ("evidence", "export", "--framework", "soc2", "--from", begin, "--to", end, "--out", pack),
          90, 1, ignore=AssertionError)
    changes = dev.run(["zcat", pack / "populations/rule_changes.jsonl.gz"]).stdout
    assert all(it in changes for it in (f"{run.id}: prod/shop, approved by user:ada", "the command succeeded", "table spare: added")), changes
    results = json.loads((pack / "results.json").read_text())["tests"]
    assert not [it for it in results if it["status"] == "exceptions_noted" and re.search("apr-|ses-", str(it["items"]))]
    dev.run(["python3", ROOT / "deploy/verify-evidence.py", pack])


def test_policy_limits_who_may_request_a_deployment_and_for_how_long(dev):
    command = "migrate", "shop", "--reason", "a test"
    assert "no rule lets" in refusal(dev, *command, "--", "true", token="ANALYST")
    assert re.search("no rule lets|only users", refusal(dev, *command, "--", "true", token="AGENT"))
    assert "at most 4" in refusal(dev, *command, "--for", "5h", "--", "true", token="DEVELOPER")
    own = Deployment(dev, "true", approver=None, WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"])
    assert "their own deployment" in refusal(dev, "approvals", "approve", own.id, token="ADMIN")
    own.process.terminate()
    own.process.wait(30)


def test_the_guard_holds_only_what_loses_data_or_changes_privileges(dev):
    create(dev, "kept", "CREATE TYPE mood AS ENUM ('a'); CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE hollow ();"
           "CREATE TABLE kept (id int, parent int REFERENCES parent, unused int, named int, m mood); INSERT INTO kept VALUES (1, NULL, NULL, 1, 'a');"
           "CREATE TABLE schema_migrations AS SELECT 1 AS version; CREATE SCHEMA old; CREATE TABLE old.t AS SELECT 1 AS n")
    held = ["DROP TABLE kept", "TRUNCATE parent CASCADE", "ALTER TABLE kept DROP id", "DROP TYPE mood CASCADE", "DROP SCHEMA old CASCADE",
            "ALTER TABLE kept RENAME TO gone; DROP TABLE gone", "SET search_path = old; DROP TABLE t", 'SET "Search_Path" = old; DROP TABLE t',
            "GRANT SELECT ON kept TO PUBLIC", "DROP DOMAIN IF EXISTS base CASCADE", "ALTER TYPE pair DROP ATTRIBUTE b CASCADE"]
    run = Deployment(dev, "psql", "-X", *(f"-c{it}" for it in held), "-cBEGIN", "-cALTER TABLE kept ADD extra int DEFAULT 1",
                     "-cALTER TABLE kept DROP extra", "-cCOMMIT", options=["--may-drop", "kept.named"])
    for number, statement in enumerate(held, 1):
        assert show(dev, run.request(number))["statement"] == statement
        dev.writ("approvals", "deny", run.request(number), "--reason", "a mistake", token="ADMIN")
    approve(dev, run.request(len(held) + 1), "ADMIN")
    assert "--may-drop: kept.id" in run.end(requests=len(held) + 2)

    run, url = deployment_url(dev, "--may-drop", "kept.named", "--may-grant")
    with psycopg.connect(url, prepare_threshold=0) as connection:
        for statement in ("DROP TABLE hollow", "ALTER TABLE kept DROP unused, DROP named", "TRUNCATE schema_migrations",
                          "CREATE TEMP TABLE kept AS SELECT 1", "DROP TABLE kept", "DROP TABLE IF EXISTS nothing", "REVOKE ALL ON kept FROM PUBLIC"):
            connection.execute(statement)
        assert connection.execute("SELECT current_setting('writ.mask_key_inner', true)").fetchone() == (None,)
    run.process.terminate()
    run.end(128 + signal.SIGTERM)
    assert dev.direct("TABLE kept") == "1||a"


@pytest.mark.parametrize("cause", ["console", "time", "edge", "kill"])
def test_an_interrupted_deployment_rolls_back_and_loses_its_access(dev, chromium, cause):
    run, url = deployment_url(dev, *(["--for", "20s"] if cause == "time" else []))
    connection = psycopg.connect(url, autocommit=True)
    connection.execute(f"CREATE TABLE committed_{cause} ()")
    connection.execute(f"BEGIN; CREATE TABLE open_{cause} ()")
    second = Deployment(dev, "sh", "-c", "exit 3")
    until("the second deployment to wait", lambda: f"waiting for deployment {run.id}" in second.output())
    if cause == "console":
        page = open_console(dev, chromium, "ADMIN")
        page.goto(f"/approvals/{run.id}")
        page.get_by_role("button", name="End the deployment").click()
        shows(page, "table committed_console: added")
        shows(page, "no commit seen")
    elif cause == "edge":
        dev.kill("EDGE")
        dev.bring_back("edge")
        until("the new edge", lambda: psycopg.connect(url).close() is None, 60, ignore=psycopg.OperationalError)
        run.process.terminate()
    elif cause == "kill":
        run.process.kill()
    assert run.process.wait(120) != 0
    for attempt in (lambda: connection.execute("COMMIT"), lambda: psycopg.connect(url)):
        with pytest.raises(psycopg.OperationalError):
            attempt()
    assert "did not connect" in second.end(3)
    reason = {"console": "revoked by user:ada", "time": "time limit", "edge": "the command failed", "kill": "was killed"}[cause]
    assert reason in show(dev, run.id)["ended_reason"]
    assert dev.direct(f"SELECT to_regclass('committed_{cause}'), to_regclass('open_{cause}')") == f"committed_{cause}|"


def test_the_report_finds_copies_of_masked_data_in_new_and_existing_columns(dev):
    create(dev, "payroll", "CREATE TABLE payroll AS SELECT n AS id, 40000 + 137 * n AS salary, 0 AS later, 0 AS other, 0 AS typed FROM generate_series(1, 6000) n",
           "CREATE TABLE draft (a int, b int)")
    until("the tag", lambda: dev.psql("DEVELOPER", "SELECT id, salary FROM payroll LIMIT 1") == "1|0")
    ssn = dev.direct(SSN)
    run = Deployment(dev, *psql(
        "CREATE TABLE tail AS SELECT salary AS c FROM payroll WHERE id > 3000", "UPDATE payroll SET later = salary, other = id",
        # Only the values show that this is a copy, as if the tool had read the salaries and written them back.
        "UPDATE payroll SET typed = 40000 + 137 * id",
        "DO $$ BEGIN CREATE TABLE digits AS SELECT replace(ssn, '-', '') AS d FROM customers; END $$",
        "CREATE TABLE single (e text)", f"INSERT INTO single VALUES ('{ssn}')", "ALTER TABLE draft RENAME TO final", "ALTER TABLE final RENAME a TO z"))
    approve(dev, run.request(1), "DBA1")
    output = run.end(requests=2)
    assert all(it in output for it in ("tail.c: ", "payroll.later: ", "payroll.typed: pii.salary, a copy of", "digits.d: pii", "table draft: renamed to final", "draft.a: renamed to final.z")), output
    assert not re.search("dropped|payroll.other|draft.b", output), output
    wait_for_edge(dev)
    assert dev.psql("DEVELOPER", "SELECT later, other, typed FROM payroll WHERE id = 7", "SELECT c FROM tail LIMIT 1") == "0|7|0\n0"
    shown = until("the statements", lambda: re.search("INSERT 0 1 +INSERT INTO single.*", dev.writ("approvals", "show", run.id, token="ADMIN").stdout), 60)
    assert ssn not in shown[0]


def test_a_deployment_with_thousands_of_copies_has_all_of_them_masked(new_dev):
    dev = new_dev().start()
    create(dev, "wages", "CREATE TABLE wages AS SELECT n AS id, 51000 + 211 * n AS salary FROM generate_series(1, 60) n")
    until("the tag", lambda: dev.psql("DEVELOPER", "SELECT id, salary FROM wages LIMIT 1") == "1|0")

    schema = "s" * 63
    columns = ", ".join(f"salary AS {'c' * 59}{number:04}" for number in range(1100))
    wide_tables = [f"CREATE TABLE {schema}.{'t' * 62}{number} AS SELECT {columns} FROM wages" for number in range(2)]
    run = Deployment(dev, *psql(f"CREATE SCHEMA {schema}", *wide_tables, "CREATE SCHEMA z; CREATE TABLE z.last AS SELECT id, salary AS v FROM wages"))
    assert "cut off" in run.end()

    until("the last copy's tag", lambda: re.search(r"z\.last\.v .*pii", dev.writ("databases", "classify", "shop", token="ADMIN").stdout), 60, 1)
    wait_for_edge(dev)
    assert dev.psql("DEVELOPER", "SELECT id, v FROM z.last LIMIT 1") == "1|0"
    assert dev.psql("ADMIN", "SELECT id, v FROM z.last LIMIT 1") == "1|51211"


def test_an_edge_that_restarts_reports_and_masks_computed_copies(dev):
    create(dev, "roster", "CREATE TABLE roster AS SELECT n AS id, 40000 + 137 * n AS salary FROM generate_series(1, 200) n")
    until("the tag", lambda: dev.psql("DEVELOPER", "SELECT id, salary FROM roster LIMIT 1") == "1|0")
    run, url = deployment_url(dev)
    with psycopg.connect(url, autocommit=True) as connection:
        for statement in (
            "ALTER TABLE roster ADD scaled int, ADD plain int, ADD plain_flag bool;"
            "UPDATE roster w SET scaled = salary * 12, plain = (SELECT id FROM roster WHERE salary = w.salary), plain_flag = salary > 0",
            "DO $$ BEGIN CREATE TABLE equal AS SELECT salary AS e FROM roster; END $$", "CREATE TABLE listed (plain int, l int)",
            "WITH w AS (SELECT id, salary + 1 AS x FROM roster) INSERT INTO listed SELECT id, y FROM (SELECT id, x AS y FROM w) s",
            "ALTER TABLE roster ADD r int, ADD s int; UPDATE roster SET (r, s) = (y, id) FROM (SELECT id, salary * 7 FROM roster) q (k, y) WHERE k = id",
            "CREATE TABLE draft (plain int, b int); INSERT INTO draft SELECT * FROM (SELECT id, salary * 5 FROM roster) s", "ALTER TABLE draft RENAME TO built",
            "CREATE TABLE star AS WITH x AS (SELECT id, salary * 3 AS v FROM roster) SELECT * FROM x", "CREATE TABLE twin AS TABLE star",
            "ALTER TABLE roster ADD d int; CREATE TABLE looped (plain int, o int)",
            "DO $$ DECLARE x record; BEGIN IF true THEN UPDATE roster SET d = salary * 11; END IF;"
            "FOR x IN SELECT * FROM roster LOOP INSERT INTO looped VALUES (x.id, x.salary * 13); END LOOP; END $$",
            "CREATE TABLE passed (plain int, v int, e int)",
            "DO $$ DECLARE k int; pay int; yearly int; BEGIN SELECT id, salary INTO k, pay FROM roster LIMIT 1; yearly = pay * 17;"
            "INSERT INTO passed (plain, v) VALUES (k, yearly); EXECUTE 'UPDATE passed SET e = $1' USING yearly + 1; END $$",
            "CREATE TEMP TABLE step AS SELECT -salary AS s FROM roster", "CREATE TABLE chained AS SELECT s - 1 AS c FROM step",
        ):
            connection.execute(statement)
    stored = dev.dir / "edge/deployments" / f"{run.id}.json"
    assert stored.exists() and dev.psql("DEVELOPER", "SELECT scaled, plain FROM roster WHERE id = 7") == "0|7"
    dev.kill("EDGE")
    run.process.terminate()
    assert "the edge is down" in run.end(128 + signal.SIGTERM)
    dev.bring_back("edge")
    until("the report", lambda: not stored.exists(), 120)
    shown = dev.writ("approvals", "show", run.id, token="ADMIN").stdout
    assert set(re.findall(r"(\S+): pii.salary", shown)) == {"roster.scaled", "roster.plain_flag", "equal.e", "listed.l", "chained.c", "roster.d", "looped.o",
                                                            "roster.r", "built.b", "star.v", "twin.v", "passed.v", "passed.e"}, shown
    assert "table equal: added" in shown and "Role check" in shown, shown
    wait_for_edge(dev)
    assert dev.psql("DEVELOPER", "SELECT scaled, plain FROM roster WHERE id = 7", "SELECT e FROM equal LIMIT 1", "SELECT v, e FROM passed") == "0|7\n0\n0|0"


def test_a_held_drop_fails_when_it_blocks_another_session(dev):
    create(dev, "busy", "CREATE TABLE busy AS SELECT 1 AS a")
    run = Deployment(dev, *psql("BEGIN", "ALTER TABLE busy ADD b int", "ALTER TABLE busy DROP a"))
    run.request(1)
    assert dev.direct("TABLE busy") == "1"
    output = run.end(1, requests=2)
    assert re.search("blocking other sessions.*HINT: [^\n]*--may-drop: busy.a", output, re.S), output
    assert show(dev, run.id)["status"] == "failed"
    until("the record", lambda: re.search("no commit seen +ALTER TABLE busy ADD", dev.writ("approvals", "show", run.id, token="ADMIN").stdout), 60)


def test_the_end_of_a_deployment_stops_all_work_and_misreports_none(dev):
    create(dev, "counted", "CREATE TABLE counted (n int); CREATE TABLE bulk (n int)")
    run, url = deployment_url(dev)

    def repeat(statement):
        count = 0
        with pytest.raises(psycopg.OperationalError), psycopg.connect(url, autocommit=True) as connection:
            while connection.execute(statement):
                count += 1
        return count

    with psycopg.connect(url) as connection:
        assert connection.execute("INSERT INTO bulk VALUES (1)" + ", (1)" * 250_000).rowcount == 250_001
        seed = "/* a row */ INSERT INTO seeded VALUES ('; DROP TABLE bulk;');" * 20_000
        connection.execute(f"CREATE TABLE seeded (t text); {seed} ALTER TABLE seeded ADD n int")
        with pytest.raises(psycopg.Error, match="--may-drop: bulk"):
            connection.execute(f"{seed} DROP TABLE bulk")
    stubborn = "DO $$ BEGIN LOOP BEGIN PERFORM pg_sleep(1); EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP; END $$"
    running = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO %query_canceled%'"
    with ThreadPoolExecutor(7) as threads:
        counts = threads.map(repeat, [stubborn] + ["INSERT INTO counted VALUES (1)"] * 6)
        until("the work", lambda: dev.direct(running, "SELECT count(*) > 100 FROM counted") == "1\nt")
        dev.writ("approvals", "revoke", run.id, "--reason", "enough", token="ADMIN")
        acknowledged = sum(counts)
    run.process.wait(120)
    assert dev.direct(running, "SELECT count(*) FROM counted") == f"0\n{acknowledged}"


@pytest.mark.parametrize("file", ["github-action/action.yml", "gitlab/migrate.yml"])
def test_the_script_of_a_ci_file_runs_a_deployment(dev, file):
    name, script = file[:6], (ROOT / "deploy" / file).read_text().split("|\n")[1]
    create(dev, name, f"CREATE TABLE {name} AS SELECT 1")
    job = dev.spawn(name, "bash", "-ec", script, WRIT_TOKEN=dev.env["WRIT_TOKEN_DEVELOPER"], MIGRATE_WRIT=str(dev.binary), MIGRATE_DATABASE="prod/shop",
                    MIGRATE_REASON="release 8", MIGRATE_FOR="5m", MIGRATE_MAY_DROP=name, MIGRATE_COMMAND=f'psql "$DATABASE_URL" -c "DROP TABLE {name}"')
    log = dev.work / f"{name}.log"
    approve(dev, until("the request", lambda: re.search(r"(apr-\w+) waits", log.read_text()))[1], "ADMIN")
    assert job.wait(120) == 0 and f"table {name}: dropped" in log.read_text(), log.read_text()
