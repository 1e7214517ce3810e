"""The lake withstands expensive queries, idle connections and rollbacks, and keeps its data private."""

import json
import os
import pathlib
import shutil
import signal
import socket
import stat
import subprocess

from testkit.dev import until


def ask(dev, query, check=True):
    line = ["psql", dev.env["WRIT_LAKE_URL"], "-X", "-A", "-t", "-v", "VERBOSITY=verbose", "-c", query]
    return dev.run(line, check=check)


def process_for_sql(dev):
    """The process that the lake started for its auditors."""
    children = f"/proc/{dev.env['WRIT_PID_LAKE']}/task"
    for task in os.listdir(children):
        with open(f"{children}/{task}/children", encoding="ascii") as file:
            for child in file.read().split():
                with open(f"/proc/{child}/environ", encoding="utf-8") as variables:
                    if "/sql-spill\0" in variables.read():
                        return int(child)
    return None


def test_the_lake_survives_huge_queries_and_a_killed_sql_process(dev):
    before = process_for_sql(dev)
    assert before, "auditors' SQL has no process of its own"
    people = " OR ".join(f"actor_user = 'user:{number}'" for number in range(200))
    assert ask(dev, f"SELECT count(*) FROM statements WHERE {people}").stdout.strip() == "0"
    for terms in [3_000, 40_000]:
        refused = ask(dev, "SELECT 1" + "+1" * (terms - 1), check=False)
        assert "54000" in refused.stderr, refused
    assert process_for_sql(dev) == before, "a statement ended it"
    # Whatever else ends it: ingest goes on, and the next one is there for whoever connects.
    os.kill(before, signal.SIGKILL)
    dev.psql("DEVELOPER", "SELECT 'without auditors'")
    until("the record", lambda: dev.lake(
        "SELECT 1 FROM statements WHERE statement_text LIKE '%without auditors%'"))
    assert process_for_sql(dev) not in (None, before)


def test_an_externally_saved_checkpoint_detects_a_lake_rollback(dev):
    def verify(directory, *options):
        return dev.writ("audit", "verify", directory, *options, check=False)

    def checkpoint_beyond(records):
        """Returns the path of a checkpoint that seals more than this number of records."""
        paths = pathlib.Path(live).glob("tables/checkpoints/*.json")
        return next((path for path in paths if json.loads(path.read_bytes())["tree_size"] > records), None)

    live, old, kept = (f"{dev.dir}/{name}" for name in ["lake", "rolled-back", "kept.json"])
    until("the first checkpoint", lambda: checkpoint_beyond(0))
    dev.kill("LAKE")
    shutil.copytree(live, old)
    dev.bring_back("lake")

    # The restarted lake first seals the records that the copy has too. That checkpoint shows no rollback.
    copied_records = json.loads(verify(old, "--json").stdout)["records"]
    dev.psql("DEVELOPER", "SELECT 'after the copy'")
    shutil.copy(until("a checkpoint of a newer record", lambda: checkpoint_beyond(copied_records)), kept)

    key = ["--key", f"{live}/keys/checkpoint.pub"]
    alone, with_key = verify(old), verify(old, *key, "--json")
    assert alone.returncode == 0 and "The key was read from the lake itself" in alone.stdout, alone
    assert with_key.returncode == 0 and not json.loads(with_key.stdout)["key_of_the_lake"], with_key
    found = verify(old, *key, "--checkpoint", kept)
    assert found.returncode == 1 and "TAMPERED" in found.stdout, found
    assert verify(live, *key, "--checkpoint", kept).returncode == 0, "the control"
    shutil.rmtree(old)


def test_statement_facts_are_recorded_without_literal_values(dev):
    dev.psql("DEVELOPER", "UPDATE products SET stock = stock WHERE id = 47110815")
    asked = ("SELECT f.content FROM statements s JOIN facts f USING (facts) "
             "WHERE s.statement_text LIKE 'UPDATE products SET stock = stock WHERE id = 47110815%'")
    content = until("its facts", lambda: dev.lake(asked))[0]["content"]
    assert '"extent":"bounded"' in content and "products" in content, content
    assert "47110815" not in content, content


def test_removal_from_auditors_ends_an_open_lake_session(dev):
    line = ["psql", dev.env["WRIT_LAKE_URL"], "-X", "-A", "-t"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    session = subprocess.Popen(line, text=True, env=dev.env, **pipes)

    def reads():
        session.stdin.write("SELECT 'on';\n")
        session.stdin.flush()
        return session.stdout.readline().strip()

    assert reads() == "on"
    dev.writ("identities", "groups", "user:audrey", "--none", token="ADMIN")
    try:
        until("the end of the session", lambda: reads() == "")
        said = session.stderr.read()
        assert "your access was reduced" in said, said
    finally:
        session.kill()
        dev.writ("identities", "groups", "user:audrey", "auditors", token="ADMIN")
    until("the auditor to be back", lambda: ask(dev, "SELECT count(*) > 0 FROM records", check=False).stdout.strip() == "t")


def test_idle_unauthenticated_connections_do_not_block_auditors(dev):
    host, port = dev.env["WRIT_LAKE"].split(":")
    silent = [socket.create_connection((host, int(port))) for _ in range(300)]
    assert ask(dev, "SELECT 1").stdout.strip() == "1"
    for connection in silent:
        connection.close()


def test_data_directories_are_accessible_only_to_their_owner(dev):
    for plane in ["control-plane", "edge", "lake"]:
        top = os.path.join(dev.dir, plane)
        paths = [top] + [os.path.join(at, name) for at, below, files in os.walk(top) for name in below + files]
        assert len(paths) > 5, paths
        for path in paths:
            mode = os.lstat(path).st_mode
            assert stat.S_ISLNK(mode) or mode & 0o077 == 0, f"{path}: {mode:o}"
