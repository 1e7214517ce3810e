"""Exports evidence packs of real traffic with planted exceptions, and compares the results of `writ`, the standalone verifier and DuckDB."""
import base64
import datetime
import gzip
import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import unittest.mock

import pytest

from testkit import tools
from testkit.paths import EVIDENCE_GUIDE, ROOT, VERIFY_EVIDENCE

# Set by the `data` fixture: the binary and a scratch directory.
WRIT = WORK = None


def run(*command, code=0, **variables):
    done = subprocess.run(command, env={**os.environ, **variables}, capture_output=True, text=True)
    if done.returncode != code:
        pytest.fail(f"{command} ended with {done.returncode}, not {code}:\n{done.stdout}{done.stderr}")
    return done.stdout


def now():
    return datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def psql(service, *statements, code=0):
    return run("psql", f"service={service}", "-XqAt", *(part for text in statements for part in ("-c", text)), code=code)


def direct(sql):
    """Runs SQL directly on the database, bypassing Writ."""
    return run("psql", os.environ["WRIT_DIRECT_URL"], "-XqAt", "-c", sql)


def counted():
    """Waits until the database's count is written down after a while in which nobody connected."""
    since = (datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=12)).strftime("%Y-%m-%dT%H:%M:%S")
    while psql("lake", f"SELECT count(*) > 0 FROM records WHERE kind = 'server_sessions' AND at > '{since}'") != "t\n":
        time.sleep(0.5)


def sessions(pack):
    """What the database counted on all days, and what came through Writ."""
    with gzip.open(pack / "populations/server_sessions.jsonl.gz", "rt") as file:
        days = [json.loads(line) for line in file]
    return tuple(sum(day[name] or 0 for day in days) for name in ("counted_by_server", "opened_by_edges"))


def approved_delete():
    """A developer deletes all rows of a table, after a DBA approves."""
    waiting = subprocess.Popen(["psql", "service=developer", "-XqAt", "-c", "DELETE FROM order_items"], stderr=subprocess.DEVNULL)
    asked = []
    while not asked:
        asked = json.loads(run(WRIT, "--json", "approvals", "list", WRIT_TOKEN=os.environ["WRIT_TOKEN_DBA1"]))
    run(WRIT, "approvals", "approve", asked[0]["id"], WRIT_TOKEN=os.environ["WRIT_TOKEN_DBA1"])
    assert waiting.wait() == 0


def results(pack):
    tests = json.loads((pack / "results.json").read_text())["tests"]
    return {test["id"]: (test["cases"], set(test["items"])) for test in tests}


def in_duckdb(pack):
    """Every result again, by the pack's own SQL."""
    import duckdb  # installed by the fixture

    os.chdir(pack)
    database = duckdb.connect()
    database.execute((pack / "queries/load.sql").read_text())
    return database, {name: asked(database, pack, name) for name in results(pack)}


def asked(database, pack, test):
    cases, items = (pack / f"queries/{test}.sql").read_text().split(";\n")[:2]
    return database.execute(cases).fetchone()[0], {item for item, in database.execute(items).fetchall()}


def known_answers(database, pack):
    """The tests over rows whose answers are known."""
    fixture = json.loads((ROOT / "core/evidence/tests/packs/fixture.json").read_text())
    for table, rows in fixture["tables"].items():
        database.execute(f"DELETE FROM {table}")
        for row in rows:
            names = ", ".join(f'"{name}"' for name in row)
            database.execute(f"INSERT INTO {table} ({names}) VALUES ({', '.join('?' * len(row))})", list(row.values()))
    for test, answer in fixture["answers"].items():
        found = asked(database, pack, test)[1]
        assert found == set(answer), f"{test}: {found}, not {answer}"
    return len(fixture["answers"])


def export(name, begin, end, leavers, *more, framework="soc2"):
    pack = WORK / name
    (WORK / "leavers.csv").write_text(leavers)
    options = [*more, "--framework", framework, "--from", begin, "--to", end, "--out", str(pack), "--leavers", str(WORK / "leavers.csv")]
    run(WRIT, "evidence", "export", *options)
    return pack, options


def review():
    """An administrator signs for everybody else."""
    template = run(WRIT, "reviews", "accounts", WRIT_TOKEN=os.environ["WRIT_TOKEN_ADMIN"])
    answers = WORK / "answers.csv"
    answers.write_text("\n".join(line.split(",")[0] + ",keep,still here" for line in template.splitlines()[1:]))
    run(WRIT, "reviews", "accounts", "--answers", str(answers), WRIT_TOKEN=os.environ["WRIT_TOKEN_ADMIN"])
    events = run(WRIT, "--json", "cluster", "events", WRIT_TOKEN=os.environ["WRIT_TOKEN_ADMIN"]).splitlines()
    reviews = [event["payload"] for event in map(json.loads, events) if event["kind"] == "access_reviewed"]
    assert len(reviews) == 1 and len(reviews[0]["accounts"]) == len(template.splitlines()) - 1, reviews


def auditors_path(pack, key):
    """Runs the auditor's commands from the evidence guide, on a machine without a network."""
    text = EVIDENCE_GUIDE.read_text()
    commands = text.split("Then, with a pack")[1].split("```")[1].strip().splitlines()
    assert len(commands) <= 4, commands
    place = WORK / "auditor"
    place.mkdir()
    (place / "q2").symlink_to(pack)
    (place / "checkpoint.pub").symlink_to(key)
    (place / "verify-evidence.py").write_bytes(VERIFY_EVIDENCE.read_bytes())
    (place / "writ").symlink_to(WRIT)
    script = f"set -eu; cd {place}; PATH={place}:$PATH; " + "; ".join(line for line in commands if not line.startswith("duckdb"))
    # Root needs no user namespace, and cannot have one in a chroot.
    as_root = ["--user", "--map-root-user"] if os.geteuid() else []
    alone = ["unshare", *as_root, "--net", "env", "-i", f"PATH={os.environ['PATH']}"]
    reaches = f"exec 3<>/dev/tcp/{os.environ['WRIT_LAKE'].replace(':', '/')}"
    run("bash", "-c", reaches)
    run(*alone, "bash", "-c", reaches, code=1)
    said = run(*alone, "bash", "-c", script)
    assert "proof     leaf" in said and "INVALID" not in said, said


def replaced(pack):
    """The pack with a vote that says something else, beside the hash of the one that was cast, and with all other hashes made anew."""
    forged = pack.with_name("replaced")
    shutil.copytree(pack, forged)
    with gzip.open(pack / "records.jsonl.gz", "rt") as file, gzip.open(forged / "records.jsonl.gz", "wt") as out:
        for line in map(json.loads, file):
            record = base64.b64decode(line.get("record", ""))
            if b"approval_voted" in record:
                other = record.replace(b'"approve":true', b'"approve":null')
                assert other != record, record
                line |= {"hash": hashlib.sha256(b"\0" + record).hexdigest(), "record": base64.b64encode(other).decode()}
            out.write(json.dumps({name: line[name] for name in ("index", "count", "hash", "record") if name in line}, separators=(",", ":")) + "\n")
    manifest = json.loads((forged / "manifest.json").read_text())
    for file in manifest["files"]:
        file["sha256"] = hashlib.sha256((forged / file["name"]).read_bytes()).hexdigest()
        file["bytes"] = (forged / file["name"]).stat().st_size
    text = json.dumps(manifest, indent=2, ensure_ascii=False) + "\n"
    (forged / "manifest.json").write_text(text)
    (forged / "manifest.sha256").write_text(f"{hashlib.sha256(text.encode()).hexdigest()}  manifest.json\n")
    return forged


def interrupted(begin, end):
    """An export that finds no room leaves nothing, and one that is killed nothing that looks like a pack."""
    place = WORK / "interrupted"
    place.mkdir()
    export = [WRIT, "evidence", "export", "--framework", "soc2", "--from", begin, "--to", end, "--out", str(place / "pack")]
    # As on a full disk: no file grows past a kilobyte.
    run("bash", "-c", 'trap "" XFSZ; ulimit -f 1; exec "$@"', "limited", *export, code=1)
    assert not any(place.iterdir()), list(place.iterdir())
    with subprocess.Popen(export, stdout=subprocess.DEVNULL) as process:
        while not any(place.iterdir()):
            time.sleep(0.005)
        process.kill()
    (left,) = place.iterdir()
    assert "unfinished" in left.name, left
    run(WRIT, "evidence", "verify", str(left), code=1)
    run(*export)


def crashed():
    """After a crash of the server nobody knows how many sessions there were."""
    begin = now()
    counted()
    checkpointer = direct("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'").strip()
    os.kill(int(checkpointer), signal.SIGKILL)
    counted()
    pack, _ = export("crashed", begin, now(), "")
    found = results(pack)
    assert not found["nobody-went-around"][1] and len(found["server-count-usable"][1]) == 1, found
    assert "could not be reconciled" in (pack / "report.html").read_text()


@pytest.fixture
def data(new_dev, monkeypatch):
    """Starts an instance, puts its variables into this process's environment, and returns its data directory."""
    global WRIT, WORK
    tools.debian("qpdf", "poppler-utils")
    tools.importable("evidence", "duckdb", "openpyxl", "compliance-trestle==5.2.0", "oscal==3.2.2")
    dev = new_dev().start()
    WRIT, WORK = dev.binary, dev.work
    monkeypatch.chdir(WORK)
    with unittest.mock.patch.dict(os.environ, dev.env):
        yield dev.dir


@pytest.mark.timeout(900)
def test_evidence_packs_report_what_happened(data):
    from . import evidence_documents  # needs the packages that the fixture installs

    anchor = run(WRIT, "evidence", "anchor").strip()
    counted()
    clean = now()
    counted()
    psql("developer", "SELECT id, ssn FROM customers LIMIT 3")
    approved_delete()
    review()
    counted()
    planted = now()
    counted()  # a day ends with its next reading
    direct("SELECT count(*) FROM customers")
    run(WRIT, "identities", "groups", "user:dana", "admins", WRIT_TOKEN=os.environ["WRIT_TOKEN_DEVELOPER"], code=1)
    psql("admin", "SELECT id, ssn FROM customers")
    psql("agent", "DROP TABLE orders", code=1)
    counted()
    end = now()
    psql("developer", "SELECT 1")
    while psql("lake", f"SELECT count(*) > 0 FROM statements WHERE time >= '{end[:-1]}'") != "t\n":
        time.sleep(0.1)
    key = str(data / "lake/keys/checkpoint.pub")

    pack, options = export("clean", clean, planted, "")
    found = results(pack)
    exceptions = {test["id"] for test in json.loads((pack / "results.json").read_text())["tests"] if test["kind"] != "review" and test["items"]}
    assert not exceptions, f"clean traffic has {exceptions}"
    assert found["nobody-went-around"][0] >= 1 and found["server-count-usable"][0] >= 1, found
    through, of = sessions(pack)
    assert through == of > 0, f"{through} of {of}"
    assert found["four-eyes"] == (1, set()) and found["ran-as-approved"] == (1, set()), found
    run(WRIT, "evidence", "export", *options, code=2)  # it is there already

    pack, _ = export("planted", clean, end, f"dana,{clean}\nnobody,{clean}\n")
    found = results(pack)
    assert found["leaver-silent"] == found["leaver-disabled"] == (1, {"user:dana"}), found
    assert len(found["nobody-went-around"][1]) == 1 and not found["server-count-usable"][1], found
    counted_by_server, opened = sessions(pack)
    assert counted_by_server == opened + 1, f"one psql beside Writ: {counted_by_server} and {opened}"
    assert f"counted {counted_by_server} connections and Writ opened {opened}." in (pack / "report.html").read_text()
    assert found["refused-commands"][1] == {"user:dana set groups"}, found
    assert "shop postgres" in found["no-other-way-in"][1], found
    assert not {"shop shop_writer", "shop shop_restricted"} & set(found["no-other-way-in"][1]), found
    assert "user:ada shop.customers.ssn" in found["unmasked-reads"][1], found
    assert found["denied-stays-denied"] == (1, set()), found

    database, again = in_duckdb(pack)
    assert again == found, f"DuckDB says {again}, the pack {found}"
    print(f"{len(again)} tests give the same in DuckDB, and {known_answers(database, pack)} the known answers")

    evidence_documents.compare_reports(pack)
    evidence_documents.validate_oscal(pack)
    nist, _ = export("nist", clean, end, "", framework="nist-800-53")
    evidence_documents.validate_oscal(nist)
    # The sample users have the default limits, no notice and no second factor.
    cases, without_notice = results(nist)["login-notice"]
    assert cases == len(without_notice) > 0 and "login-notice" not in found
    assert (results(nist)["second-factor"], results(nist)["session-limits"]) == ((cases, without_notice), (cases, set()))
    assert in_duckdb(nist)[1] == results(nist)
    own = ["--dormant-days", "30", "--leaver-hours", "4", "--review-days", "90", "--published-at", "https://trust.example/q2"]
    fedramp, _ = export("fedramp", clean, end, "", *own, framework="fedramp")
    evidence_documents.validate_oscal(fedramp)
    evidence_documents.validate_indicators(fedramp)

    trusted = ["--key", key, "--anchor", anchor]
    run(WRIT, "evidence", "verify", str(pack), *trusted)
    run(sys.executable, str(VERIFY_EVIDENCE), str(pack), *trusted)
    for checker in ([WRIT, "evidence", "verify"], [sys.executable, str(VERIFY_EVIDENCE)]):
        said = run(*checker, str(replaced(pack)), *trusted, code=1)
        assert "does not match its hash" in said, said
        shutil.rmtree(pack.with_name("replaced"))
    papers = json.loads(run(WRIT, "--json", "evidence", "sample", str(pack), "--seed", "any words", "--size", "2", "--from", "approved"))["papers"]
    assert len(papers) == 1 and papers[0]["is_proven"] and papers[0]["approved"]["is_independent"], papers
    auditors_path(pack, key)
    interrupted(clean, end)
    crashed()
    report = pack / "report.html"
    report.write_text(report.read_text().replace("Complete", "complete"))
    run(WRIT, "evidence", "verify", str(pack), code=1)
    run(sys.executable, str(VERIFY_EVIDENCE), str(pack), code=1)
