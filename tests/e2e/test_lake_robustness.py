"""The lake stands, whatever its auditors ask and whoever else lives on its machine."""

import glob
import json
import os
import shutil
import signal
import socket
import stat
import subprocess


def add(step, smoke):
    """Adds this file's steps; `smoke` is the acceptance test's own module."""

    def ask(query, check=True):
        line = ["psql", smoke.ENV["WRIT_LAKE_URL"], "-X", "-A", "-t", "-v", "VERBOSITY=verbose", "-c", query]
        return smoke.run(line, check=check)

    def process_for_sql():
        """The process that the lake started for its auditors."""
        children = f"/proc/{smoke.ENV['WRIT_PID_LAKE']}/task"
        for task in os.listdir(children):
            with open(f"{children}/{task}/children", encoding="ascii") as file:
                for child in file.read().split():
                    with open(f"/proc/{child}/environ", encoding="utf-8") as variables:
                        if "/sql-spill\0" in variables.read():
                            return int(child)
        return None

    @step
    def no_question_of_an_auditor_ends_the_lake():
        before = process_for_sql()
        assert before, "auditors' SQL has no process of its own"
        people = " OR ".join(f"actor_user = 'user:{number}'" for number in range(200))
        assert ask(f"SELECT count(*) FROM statements WHERE {people}").stdout.strip() == "0"
        for terms in [3_000, 40_000]:
            refused = ask("SELECT 1" + "+1" * (terms - 1), check=False)
            assert "54000" in refused.stderr, refused
        assert process_for_sql() == before, "a statement ended it"
        # Whatever else ends it: ingest goes on, and the next one is there for whoever connects.
        os.kill(before, signal.SIGKILL)
        smoke.psql("DEVELOPER", "SELECT 'without auditors'")
        smoke.until("the record", lambda: smoke.lake(
            "SELECT 1 FROM statements WHERE statement_text LIKE '%without auditors%'"))
        assert process_for_sql() not in (None, before)

    @step
    def a_kept_checkpoint_shows_a_lake_that_was_rolled_back():
        def verify(directory, *options):
            return smoke.writ("audit", "verify", directory, *options, check=False)

        def newest():
            return max(glob.glob(f"{live}/tables/checkpoints/*.json"))

        live, old, kept = (f"{smoke.DIR}/{name}" for name in ["lake", "rolled-back", "kept.json"])
        smoke.kill("LAKE")
        shutil.copytree(live, old)
        then = newest()
        smoke.bring_back("lake")
        smoke.psql("DEVELOPER", "SELECT 'after the copy'")
        smoke.until("another checkpoint", lambda: newest() != then, 60.0)
        shutil.copy(newest(), kept)
        key = ["--key", f"{live}/keys/checkpoint.pub"]
        alone, with_key = verify(old), verify(old, *key, "--json")
        assert alone.returncode == 0 and "The key is the one that lies in the lake" in alone.stdout, alone
        assert with_key.returncode == 0 and not json.loads(with_key.stdout)["key_of_the_lake"], with_key
        found = verify(old, *key, "--checkpoint", kept)
        assert found.returncode == 1 and "TAMPERED" in found.stdout, found
        assert verify(live, *key, "--checkpoint", kept).returncode == 0, "the control"
        shutil.rmtree(old)

    @step
    def a_decision_says_what_policy_was_asked():
        smoke.psql("DEVELOPER", "UPDATE products SET stock = stock WHERE id = 47110815")
        asked = ("SELECT f.content FROM statements s JOIN facts f USING (facts) "
                 "WHERE s.statement_text LIKE 'UPDATE products SET stock = stock WHERE id = 47110815%'")
        content = smoke.until("its facts", lambda: smoke.lake(asked))[0]["content"]
        assert '"extent":"bounded"' in content and "products" in content, content
        assert "47110815" not in content, content

    @step
    def who_leaves_the_auditors_reads_no_more():
        line = ["psql", smoke.ENV["WRIT_LAKE_URL"], "-X", "-A", "-t"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        session = subprocess.Popen(line, text=True, env=smoke.ENV, **pipes)

        def reads():
            session.stdin.write("SELECT 'on';\n")
            session.stdin.flush()
            return session.stdout.readline().strip()

        assert reads() == "on"
        smoke.writ("identities", "groups", "user:audrey", "--none", token="ADMIN")
        try:
            smoke.until("the end of the session", lambda: reads() == "")
            said = session.stderr.read()
            assert "you may read less" in said, said
        finally:
            session.kill()
            smoke.writ("identities", "groups", "user:audrey", "auditors", token="ADMIN")
        smoke.until("the auditor to be back", lambda: ask("SELECT count(*) > 0 FROM records", check=False).stdout.strip() == "t")

    @step
    def silent_connections_keep_no_auditor_out():
        host, port = smoke.ENV["WRIT_LAKE"].split(":")
        silent = [socket.create_connection((host, int(port))) for _ in range(300)]
        assert ask("SELECT 1").stdout.strip() == "1"
        for connection in silent:
            connection.close()

    @step
    def nobody_else_on_this_machine_reads_what_is_kept():
        for plane in ["control-plane", "edge", "lake"]:
            top = os.path.join(smoke.DIR, plane)
            paths = [top] + [os.path.join(at, name) for at, below, files in os.walk(top) for name in below + files]
            assert len(paths) > 5, paths
            for path in paths:
                mode = os.lstat(path).st_mode
                assert stat.S_ISLNK(mode) or mode & 0o077 == 0, f"{path}: {mode:o}"


def add_last(step, smoke):
    """Adds the step after which the edge's stream has another name."""

    @step
    def an_edge_that_lost_its_disk_says_so_and_ships_on_although_the_lake_is_away():
        def gaps():
            return len(smoke.lake("SELECT 1 FROM gaps WHERE reason LIKE '%empty disk%'"))

        before = gaps()
        smoke.kill("LAKE")
        smoke.psql("DEVELOPER", "SELECT 'goes with the disk'")
        smoke.kill("EDGE")
        for spool in glob.glob(f"{smoke.DIR}/edge/spool*"):
            shutil.rmtree(spool)
        smoke.bring_back("edge")
        smoke.psql("DEVELOPER", "SELECT 'on a new disk'")
        smoke.bring_back("lake")
        smoke.until("its record", lambda: smoke.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%on a new disk%'"), 60.0)
        assert gaps() == before + 1
        assert not smoke.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%goes with the disk%'"), "the control"
