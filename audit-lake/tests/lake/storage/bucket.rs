//! Tests of a lake in object storage. Acknowledged records are stored exactly once, despite failed
//! requests, lost machines and competing lakes (L1, L3).

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutOptions};
use writ_audit_lake::storage::{Lake, StorageConfig};
use writ_audit_lake::verify::{Finding, VerifyReport, verify};
use writ_audit_lake::{CommitIntervals, LakeError, StoreError};
use writ_lake_store::bucket::{Bucket, fetch};

use crate::storage::erasure;
use crate::support::faulty_bucket::{Fault, Unreliable};
use crate::support::files::{Files, QUICK, append, clock, count, filled_lake, parquet_files};
use crate::support::source::Source;

/// Intervals with which the lake writes a checkpoint only when it is closed.
pub const SEALS_LAST: CommitIntervals =
    CommitIntervals { checkpoint: Duration::from_secs(3_600), ..QUICK };

#[derive(Default)]
pub struct Place(pub Arc<Unreliable>);

impl Place {
    pub fn bucket(&self) -> Bucket {
        Bucket::from_store("s3://audit", Arc::<Unreliable>::clone(&self.0)).expect("a bucket")
    }

    async fn try_open(&self, files: &Files, cadence: CommitIntervals) -> Result<Lake, LakeError> {
        let bucket = Some(Arc::new(self.bucket()));
        Lake::open(&StorageConfig { bucket, ..files.config(cadence) }, clock()).await
    }

    async fn open(&self, files: &Files) -> Lake {
        self.try_open(files, QUICK).await.expect("opened")
    }

    pub async fn open_error(&self, files: &Files) -> String {
        self.try_open(files, QUICK).await.expect_err("refused").to_string()
    }

    /// Verifies a fresh copy of the bucket's contents.
    pub fn verify_copy(&self, files: &Files) -> VerifyReport {
        let copy = Files::new();
        let unsigned = fetch(&self.bucket(), copy.dir.path(), &|_, _| ()).expect("fetched");
        let mut report = verify(&copy.lake(), &files.public_key()).expect("verified");
        report.findings.extend(unsigned);
        report
    }

    pub fn assert_sealed(&self, files: &Files, records: u64) {
        let report = self.verify_copy(files);
        assert!(report.is_intact(), "{report}");
        assert_eq!((report.records, report.sealed), (records, records));
    }

    pub async fn object_names(&self, part: &str) -> Vec<Path> {
        let names = self.0.list(None).map_ok(|object| object.location);
        let all: Vec<Path> = names.try_collect().await.expect("listed");
        all.into_iter().filter(|name| name.as_ref().contains(part)).collect()
    }
}

pub async fn wait_until_sealed(lake: &Lake) {
    while lake.status().unsealed_records > 0 {
        tokio::task::yield_now().await;
    }
}

/// Returns an empty data directory with the same signing key as `files`.
pub fn another_machine(files: &Files) -> Files {
    let other = Files::new();
    std::fs::create_dir(other.dir.path().join("keys")).expect("made");
    std::fs::copy(files.key_path(), other.key_path()).expect("copied");
    other
}

#[tokio::test]
async fn new_machine_recovers_all_acknowledged_records_from_the_bucket() {
    let place = Place::default();
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = place.open(&files).await;
    assert_eq!(append(&lake, "edge-1", edge.statements(3)).await, Ok(6));
    lake.abort().await;

    let without = another_machine(&files);
    assert_eq!(count(&without.open().await).await, "0", "it is the bucket that has them");
    let other = another_machine(&files);
    let lake = place.open(&other).await;
    assert_eq!(append(&lake, "edge-1", edge.statements(1)).await, Ok(8));
    assert_eq!(count(&lake).await, "8");
    lake.close().await.expect("closed");
    place.assert_sealed(&files, 8);

    let lake = place.open(&files).await;
    assert_eq!(count(&lake).await, "8", "the first one catches up");
}

#[tokio::test]
async fn slow_bucket_write_faults_neither_lose_nor_duplicate_records() {
    for part in ["records-", "_delta_log", "checkpoints"] {
        for fault in [Fault::Refused, Fault::AnswerLost, Fault::Twice, Fault::Late] {
            let place = Place::default();
            let files = Files::new();
            let mut edge = Source::new("edge-1");
            let lake = place.open(&files).await;
            place.0.set_fault(Some((part, fault)));
            let first = edge.statements(1);
            let answer = append(&lake, "edge-1", first.clone()).await;
            let may_succeed = fault != Fault::Refused && fault != Fault::Late;
            assert!(may_succeed || part == "checkpoints" || answer.is_err(), "{part} {fault:?}");
            assert!(fault != Fault::Twice || answer.is_ok(), "{part}: {answer:?}");
            while *place.0.faults.lock() == 0 {
                tokio::task::yield_now().await;
            }
            place.0.set_fault(None);
            // Others come first, so that what is tried next is not the same by chance.
            let others = append(&lake, "edge-2", Source::new("edge-2").statements(2)).await;
            assert_eq!(others, Ok(4), "{part} {fault:?}");
            let again = [first, edge.statements(1)].concat();
            assert_eq!(append(&lake, "edge-1", again).await, Ok(4), "{part} {fault:?}");
            lake.close().await.expect("closed");
            place.assert_sealed(&files, 8);
        }
    }
}

#[tokio::test]
async fn lake_is_superseded_when_another_commits_to_its_bucket() {
    let place = Place::default();
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let first = place.try_open(&files, SEALS_LAST).await.expect("opened");
    append(&first, "edge-1", edge.statements(1)).await.expect("appended");
    let other = another_machine(&files);
    let third = another_machine(&files);
    let idle = place.try_open(&third, SEALS_LAST).await.expect("opened");
    // It seals what it finds; the next one has nothing of that to do.
    wait_until_sealed(&idle).await;
    let second = place.open(&other).await;
    append(&second, "edge-1", edge.statements(1)).await.expect("appended");

    let late = append(&first, "edge-2", Source::new("edge-2").statements(1)).await;
    assert!(late.expect_err("too late").to_string().contains("another lake has written"));
    assert!(matches!(first.wait_superseded().await, StoreError::Superseded(_)));
    for lake in [first, idle] {
        let ended = lake.close().await.expect_err("superseded");
        assert!(matches!(ended, LakeError::Store(StoreError::Superseded(_))), "{ended}");
    }
    second.close().await.expect("closed");
    place.assert_sealed(&files, 4);
}

#[tokio::test]
async fn stale_lake_cannot_commit_a_version_already_pruned_from_the_bucket() {
    let place = Place::default();
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let stale = place.try_open(&files, SEALS_LAST).await.expect("opened");
    assert_eq!(append(&stale, "edge-1", edge.statements(1)).await, Ok(2), "the control");
    // What another lake leaves after 500 commits: this, and no commit 2.
    let snapshot = Path::from("snapshots/00000000000000000500.json");
    place.0.put(&snapshot, "".into()).await.expect("written");
    let late = append(&stale, "edge-1", edge.statements(1)).await;
    assert!(late.expect_err("too late").to_string().contains("another lake has written"));
    stale.close().await.expect_err("superseded");
    assert!(place.object_names("checkpoints").await.is_empty(), "it seals nothing either");
}

#[tokio::test]
async fn local_lake_migrates_to_an_empty_bucket_and_mismatches_are_refused() {
    let place = Place::default();
    let files = filled_lake(vec![("edge-1", Source::new("edge-1").statements(2))]).await;
    place.open(&files).await.close().await.expect("closed");
    place.assert_sealed(&files, 4);

    assert!(place.open_error(&Files::new()).await.contains("another checkpoint key"));
    let forked = another_machine(&files);
    forked.open().await.close().await.expect("closed");
    assert!(place.open_error(&forked).await.contains("move that directory away"));
    place.assert_sealed(&files, 4);

    // Slips: the line is left out, or on a new machine the prefix is mistyped.
    let without = Lake::open(&files.config(QUICK), clock()).await.expect_err("it lies there");
    assert!(without.to_string().contains("no `bucket` is configured"), "{without}");
    let mistyped = Place::default();
    assert!(mistyped.open_error(&another_machine(&files)).await.contains("name and prefix"));
    assert!(mistyped.object_names("").await.is_empty());

    let careless = Place::default();
    careless.0.set_fault(Some(("", Fault::Unconditional)));
    assert!(careless.open_error(&files).await.contains("conditional writes"));
}

#[tokio::test]
async fn truncated_or_deleted_bucket_objects_fail_verification() {
    let place = Place::default();
    let mut edge = Source::new("edge-1");
    let files =
        filled_lake(vec![("edge-1", edge.statements(1)), ("edge-1", edge.statements(1))]).await;
    place.open(&files).await.close().await.expect("closed");
    for part in ["records-", "_delta_log/00000000000000000002", "checkpoints/00000000000000000001"]
    {
        let name = place.object_names(part).await.remove(0);
        let object = place.0.get(&name).await.expect("there");
        let as_it_was = PutOptions::from(object.attributes.clone());
        let bytes = object.bytes().await.expect("read");
        place.0.put(&name, bytes.slice(..bytes.len() / 2).into()).await.expect("cut");
        assert!(!place.verify_copy(&files).is_intact(), "{name}");
        place.0.delete(&name).await.expect("removed");
        assert!(!place.verify_copy(&files).is_intact(), "{name}");
        if part != "checkpoints/00000000000000000001" {
            assert!(place.open_error(&another_machine(&files)).await.contains("writ audit verify"));
        }
        place.0.put_opts(&name, bytes.into(), as_it_was).await.expect("restored");
    }
    place.assert_sealed(&files, 4);
}

#[tokio::test]
async fn forged_commit_in_the_bucket_is_reported_and_blocks_startup() {
    let place = Place::default();
    let files = filled_lake(vec![("edge-1", Source::new("edge-1").statements(1))]).await;
    place.open(&files).await.close().await.expect("closed");
    // A commit that goes on from the bucket's last one, made without the key.
    let forger = Files::new();
    fetch(&place.bucket(), forger.dir.path(), &|_, _| ()).expect("fetched");
    let forging = forger.open_with(SEALS_LAST).await;
    append(&forging, "edge-9", Source::new("edge-9").statements(1)).await.expect("appended");
    forging.abort().await;
    let commit = "records/_delta_log/00000000000000000002.json";
    let made_up = parquet_files(&forger.lake()).pop().expect("a file");
    let made_up = format!("records/{}", made_up.file_name().expect("a name").display());
    let own = Path::from("records/_delta_log/00000000000000000001.json");
    let signed = place.0.get(&own).await.expect("there").attributes;
    for attributes in [Default::default(), signed] {
        for name in [commit, &made_up] {
            let bytes = std::fs::read(forger.lake().join(name)).expect("read");
            let put = place.0.put_opts(&name.into(), bytes.into(), attributes.clone().into()).await;
            put.expect("written");
        }
        let VerifyReport { records, findings, .. } = place.verify_copy(&files);
        assert_eq!((records, findings), (4, vec![Finding::Unsigned { name: commit.into() }]));
        for machine in [&files, &another_machine(&files)] {
            let refusal = place.open_error(machine).await;
            assert!(refusal.contains(commit) && refusal.contains("signed"), "{refusal}");
        }
    }
    place.0.delete(&commit.into()).await.expect("removed");
    place.open(&files).await.close().await.expect("closed");
    place.assert_sealed(&files, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_bucket_is_pruned_but_losing_the_disk_deletes_nothing_from_it() {
    const COMMITS: u64 = 760;
    let place = Place::default();
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    for commits in [COMMITS - 1, 1] {
        let lake = place.open(&files).await;
        for _ in 0..commits {
            append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
        }
        lake.close().await.expect("closed");
    }
    for (part, most) in [("records/_delta_log", 520), ("records-", 60), ("checkpoints", 400)] {
        let objects = place.object_names(part).await.len();
        assert!(objects <= most, "{objects} of {part}");
    }
    assert_eq!(place.object_names("records/_delta_log/_last_checkpoint").await.len(), 1);
    place.assert_sealed(&files, 2 * COMMITS);

    let other = another_machine(&files);
    let lake = place.open(&other).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until_sealed(&lake).await;
    std::fs::rename(other.lake(), other.dir.path().join("lost")).expect("moved");
    let _whatever = lake.close().await;
    place.assert_sealed(&files, 2 * COMMITS + 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_verification_during_ingest_reports_no_false_findings() {
    let place = Place::default();
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = place.open(&files).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until_sealed(&lake).await;
    std::thread::scope(|threads| {
        let writing = threads.spawn(|| {
            // Fewer than a snapshot is made of.
            for _ in 0..150 {
                let appended = append(&lake, "edge-1", edge.statements(1));
                futures::executor::block_on(appended).expect("appended");
            }
        });
        while !writing.is_finished() {
            let on_disk = verify(&files.lake(), &files.public_key()).expect("verified");
            for report in [on_disk, place.verify_copy(&files)] {
                assert!(report.is_intact(), "{report}");
            }
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_removes_the_text_from_the_bucket() {
    let place = Place::default();
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = place.open(&files).await;
    append(&lake, "edge-1", erasure::statements(&mut edge, "lee-1")).await.expect("appended");
    lake.close().await.expect("closed");
    let with_secret = || {
        let copy = Files::new();
        fetch(&place.bucket(), copy.dir.path(), &|_, _| ()).expect("fetched");
        std::fs::create_dir_all(copy.lake().join("derived")).expect("made");
        erasure::files_with_secret(&copy.lake())
    };
    assert_eq!(with_secret(), 1, "the control");
    let config = StorageConfig { bucket: Some(Arc::new(place.bucket())), ..files.config(QUICK) };
    erasure::erase(&config, erasure::lee_filter()).await.expect("erased");
    assert_eq!((with_secret(), place.object_names("records-").await.len()), (0, 1));
    place.assert_sealed(&files, 5);
}
