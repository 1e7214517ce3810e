"""The lake on MinIO with the bucket configuration of docs/guides/object-lock.md. Installing MinIO needs micromamba."""

import datetime
import json
import re
import signal

import pytest

from monitoring.helpers import wait_for_lake
from testkit import tools
from testkit.dev import until
from testkit.paths import ROOT

from .buckets import install_tools
from .witnesses import Witness, use_witnesses, verify, wait_until_cosigned

BUCKET, ADDRESS = "example-audit", "s3://example-audit/writ"
ROOT_USER = {"MINIO_ROOT_USER": "writ-test", "MINIO_ROOT_PASSWORD": "writ-test-secret", "MINIO_BROWSER": "off"}
GUIDE = (ROOT / "docs/guides/object-lock.md").read_text(encoding="utf-8")
LOCK, LIFECYCLE, LAKE_POLICY, AUDITOR_POLICY = map(json.loads, re.findall(r"```json\n(.*?)```", GUIDE, re.S))


class Store:
    """A MinIO server with the guide's bucket. `s3` is a client of its root user."""

    def __init__(self, dev):
        import boto3  # installed by the fixture

        self.url = f"http://127.0.0.1:{dev.spare_port(0)}"
        dev.spawn("minio", tools.minio(), "server", dev.work / "objects", "--address", self.url.removeprefix("http://"), **ROOT_USER)
        session = boto3.Session(ROOT_USER["MINIO_ROOT_USER"], ROOT_USER["MINIO_ROOT_PASSWORD"], region_name="us-east-1")
        self.s3, self.sts = (session.client(it, endpoint_url=self.url) for it in ("s3", "sts"))
        until("MinIO", lambda: self.s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True), ignore=Exception)
        self.s3.put_object_lock_configuration(Bucket=BUCKET, ObjectLockConfiguration=LOCK)
        self.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration=LIFECYCLE)

    def login(self, policy):
        """Returns the variables of a session that has only the rights in `policy`."""
        keys = self.sts.assume_role(RoleArn="arn:aws:iam::0:role/unused", RoleSessionName="test", Policy=json.dumps(policy))["Credentials"]
        return {"AWS_ACCESS_KEY_ID": keys["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": keys["SecretAccessKey"], "AWS_SESSION_TOKEN": keys["SessionToken"],
                "AWS_ENDPOINT": self.url, "AWS_REGION": "us-east-1", "AWS_ALLOW_HTTP": "true"}

    def versions(self):
        return [it for page in self.s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET) for it in page.get("Versions", [])]

    def latest(self):
        return {it["Key"]: it["VersionId"] for it in self.versions() if it["IsLatest"]}

    def roll_back(self, earlier):
        """Makes the bucket look as it did, and deletes no version."""
        now = self.latest()
        for key in now.keys() - earlier.keys():
            self.s3.delete_object(Bucket=BUCKET, Key=key)
        for key, version in earlier.items() - now.items():
            old = self.s3.get_object(Bucket=BUCKET, Key=key, VersionId=version)
            self.s3.put_object(Bucket=BUCKET, Key=key, Body=old["Body"].read(), Metadata=old["Metadata"])


@pytest.fixture
def dev(new_dev):
    install_tools()
    tools.minio(), tools.litewitness()
    dev = new_dev()
    yield dev
    dev.stop(check=False)


@pytest.fixture
def store(dev):
    store = Store(dev)
    dev.env.update(store.login(LAKE_POLICY), WRIT_LAKE_BUCKET=ADDRESS)
    dev.start("--separate")
    return store


def test_a_rollback_behind_delete_markers_is_detected(dev, store):
    policy = use_witnesses(dev, [Witness(dev, "north", dev.spare_port(1))], 1)
    auditor = store.login(AUDITOR_POLICY)
    wait_until_cosigned(dev)
    dev.kill("LAKE", signal.SIGTERM)
    earlier = store.latest()
    dev.bring_back("lake")
    dev.psql("ADMIN", "SELECT ssn FROM customers")
    wait_for_lake(dev)
    wait_until_cosigned(dev)
    whole = verify(dev, ADDRESS, "--witness-policy", policy, **auditor)
    assert whole["intact"] and "versions" not in str(whole["not_excluded"]), whole
    dev.kill("LAKE", signal.SIGTERM)
    key, version = max(it for it in store.latest().items() if "/checkpoints/" in it[0])
    with pytest.raises(Exception, match="WORM"):
        store.s3.delete_object(Bucket=BUCKET, Key=key, VersionId=version)

    store.roll_back(earlier)
    assert f"{key.removeprefix('writ/')} in the bucket is hidden by a delete marker" in str(verify(dev, ADDRESS, **auditor)["findings"])
    # The visible objects are a consistent lake. Without the versions, only the witness knows better.
    store.s3.create_bucket(Bucket="plain")
    for name in store.latest():
        store.s3.copy_object(Bucket="plain", Key=name, CopySource=f"{BUCKET}/{name}")
    of_copy = store.login(json.loads(json.dumps(AUDITOR_POLICY).replace(BUCKET, "plain")))
    blind = verify(dev, "s3://plain/writ", **of_copy)
    assert blind["intact"] and blind["records"] < whole["records"] and "keeps no versions" in blind["not_excluded"][0], str(blind)
    assert "rolled back" in verify(dev, "s3://plain/writ", "--witness-policy", policy, **of_copy)["findings"][0]
    store.s3.put_object(Bucket=BUCKET, Key=key, Body=b"{}")
    assert f"{key.removeprefix('writ/')} in the bucket is hidden by a newer version" in str(verify(dev, ADDRESS, **auditor)["findings"])


def test_an_erasure_reports_the_locked_versions_and_the_lakes_own_deletions_are_no_findings(dev, store):
    import duckdb  # installed by the fixture

    dev.psql("DEVELOPER", "SELECT 'hunter2' AS by_mistake")
    wait_for_lake(dev)
    dev.kill("LAKE", signal.SIGTERM)
    published = store.latest().keys()
    dev.bring_back("lake", WRIT_LAKE_DERIVE_SECONDS="1")
    until("the derived tables", lambda: any("/derived/versions/" in it for it in store.latest().keys() - published), interval=0.5)
    dev.kill("LAKE", signal.SIGTERM)
    dev.bring_back("lake")
    # Each query is a commit. The second snapshot makes the lake delete commits.
    dev.run(["psql", dev.env["WRIT_LAKE_URL"], "-Xq", *(f"-cSELECT {number} FROM erasures" for number in range(520))], timeout=500)
    until("the deletion of old commits", lambda: f"writ/records/_delta_log/{1:020}.json" not in store.latest(), interval=1)
    dev.kill("LAKE", signal.SIGTERM)
    erase = "lake", "erase", "--config", dev.dir / "lake.toml", "--principal", "user:dana", "--reason", "ticket 7", "--yes"
    reported = json.loads(dev.writ("--json", *erase).stdout)["old_versions"]

    def has_text(version):
        (dev.work / "copy.parquet").write_bytes(store.s3.get_object(Bucket=BUCKET, Key=version["Key"], VersionId=version["VersionId"])["Body"].read())
        return duckdb.execute("SELECT 1 FROM read_parquet(?) AS it WHERE it::text LIKE '%hunter2%'", [str(dev.work / "copy.parquet")]).fetchall()

    files = [it for it in store.versions() if it["Key"].endswith(".parquet") and "_delta_log" not in it["Key"]]
    records, derived = ([it for it in files if f"/{directory}/" in it["Key"] and has_text(it)] for directory in ("records", "derived"))
    assert reported["count"] - reported["derived"] == len(records) > 1 and derived and not any(it["IsLatest"] for it in records + derived)
    # The lake counts derived files by their age.
    remaining = records + [it for it in files if "/derived/" in it["Key"] and not it["IsLatest"]]
    assert reported["count"] == reported["locked"] == len(remaining)
    ends = [store.s3.get_object_retention(Bucket=BUCKET, Key=it["Key"], VersionId=it["VersionId"])["Retention"]["RetainUntilDate"] for it in remaining]
    assert datetime.datetime.fromisoformat(reported["locked_until"]) == max(ends)
    report = verify(dev, ADDRESS, **store.login(AUDITOR_POLICY))
    assert report["intact"] and "versions" not in str(report["not_excluded"]), report
