"""Recovery after the edge or the control plane loses its disk."""

import glob
import json
import os
import shutil
import subprocess
import threading

import psycopg2

from testkit.dev import until


def test_an_edge_that_loses_its_spool_in_a_lake_outage_records_a_gap_and_resumes(dev):
    def gaps():
        return len(dev.lake("SELECT 1 FROM gaps WHERE reason LIKE '%empty disk%'"))

    before = gaps()
    dev.kill("LAKE")
    dev.psql("DEVELOPER", "SELECT 'goes with the disk'")
    dev.kill("EDGE")
    for spool in glob.glob(f"{dev.dir}/edge/spool*"):
        shutil.rmtree(spool)
    dev.bring_back("edge")
    dev.psql("DEVELOPER", "SELECT 'on a new disk'")
    dev.bring_back("lake")
    until("its record", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%on a new disk%'"), 60.0)
    assert gaps() == before + 1
    assert not dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%goes with the disk%'"), "the control"


def test_a_lost_control_plane_is_restored_from_a_backup(dev):
    config = os.path.join(dev.dir, "control-plane.toml")
    data, backup = os.path.join(dev.dir, "control-plane"), os.path.join(dev.dir, "a.backup")
    made = json.loads(dev.writ("cluster", "backup", backup, "--config", config, "--json").stdout)
    dev.writ("identities", "add", "user:late", token="ADMIN")
    late = until("the event in the lake", lambda: dev.lake(
        f"SELECT event_seq, source FROM control_events WHERE kind = 'principal_added' AND event_seq > {made['last_event']}"))
    stop, done, failed = threading.Event(), [], []
    # Clients have the CA's certificate themselves.
    ca = shutil.copy(os.path.join(data, "ca.pem"), os.path.join(dev.dir, "clients-ca.pem"))

    def work():
        while not stop.is_set():
            try:
                connection = psycopg2.connect(dev.url("DEVELOPER"), sslrootcert=ca)
                with connection, connection.cursor() as cursor:
                    for _ in range(20):
                        cursor.execute("SELECT count(*) FROM orders")
                        done.append(cursor.fetchone() == (2000,))
                connection.close()
            except psycopg2.Error as error:
                failed.append(str(error))

    workers = [threading.Thread(target=work, daemon=True) for _ in range(4)]
    for worker in workers:
        worker.start()

    def wait_for_more_statements():
        goal = len(done) + 100
        until("statements", lambda: failed or len(done) >= goal)

    def restore(key):
        return subprocess.run([dev.binary, "cluster", "restore", backup, "--config", config], input=key, env=dev.env,
                              capture_output=True, text=True, timeout=60)

    wait_for_more_statements()
    refused = restore(made["recovery_key"])
    assert refused.returncode == 1 and "is not empty" in refused.stderr, refused
    dev.kill("CONTROL_PLANE")
    shutil.rmtree(data)
    wait_for_more_statements()
    refused = restore("writ-recovery-00000000-00")
    assert refused.returncode == 2 and "invalid recovery key" in refused.stderr, refused
    restored = restore(made["recovery_key"])
    assert restored.returncode == 0 and "were recovered from the lake" in restored.stdout, restored
    dev.bring_back("control-plane")

    def edge():
        edges = json.loads(dev.writ("edges", "list", "--json", token="ADMIN").stdout)
        return next(e for e in edges if e["id"] == "edge-1")

    until("the edge to be back", lambda: edge()["state"] == "up to date", 60.0)
    wait_for_more_statements()
    # What the backup lacks came from the lake, where the log goes on as if nothing had happened.
    assert "user:late" in dev.writ("identities", "list", token="ADMIN").stdout
    dev.writ("identities", "add", "user:later", token="ADMIN")

    def recorded():
        status = json.loads(dev.writ("cluster", "status", "--json", token="ADMIN", check=False).stdout)
        return status["recorded"] > int(late[0]["event_seq"]) and status

    assert until("the lake to go on", recorded, 60.0)["diverged"] == ""
    stop.set()
    for worker in workers:
        worker.join(30)
    assert not failed and all(done), failed[:3]
    print(f"{len(done)} statements meanwhile, none failed")
    # The edge obeys what is decided now.
    dev.writ("identities", "disable", "user:dana", token="ADMIN")
    until("the edge to refuse her", lambda: dev.psql("DEVELOPER", "SELECT 1", check=False).returncode != 0)
