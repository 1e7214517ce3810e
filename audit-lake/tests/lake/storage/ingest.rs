//! Tests that ingest is exactly-once, ordered and atomic (L1, L3).

use std::time::Duration;

use writ_audit::{ChainHash, ChainedRecord, DecisionKind};
use writ_audit_lake::{CommitIntervals, IngestError, IngestPort, verify};
use writ_lake_store::delta::table::RecordsTable;
use writ_lake_store::ingest::SOURCE_BYTES_MAX;

use crate::support::files::{Files, append, count, list_files, parquet_files};
use crate::support::source::{Source, event, intent};

#[tokio::test]
async fn ingest_resumes_after_a_restart_and_drops_duplicates() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let first = edge.statements(3);
    let lake = files.open().await;
    assert_eq!(append(&lake, "edge-1", first.clone()).await, Ok(6));
    lake.close().await.expect("closed");

    let lake = files.open().await;
    let state = lake.ingest().resume("edge-1").await.expect("resumed");
    assert_eq!((state.seq, state.chain), (6, first[5].chain));
    // The acknowledgement was lost: the source ships all of it again, with something new.
    let mut again = first.clone();
    again.extend(edge.statements(1));
    assert_eq!(append(&lake, "edge-1", again.clone()).await, Ok(8));
    assert_eq!(append(&lake, "edge-1", again[..7].to_vec()).await, Ok(8));
    assert_eq!(count(&lake).await, "8");
    assert_eq!(lake.status().duplicates, 13);
    // What was there before the start is in files, and nobody waits until one is read: the source asks where the lake is.
    let refused = append(&lake, "edge-1", first[..3].to_vec()).await.expect_err("long ago");
    assert!(refused.to_string().ends_with("resume shipping from 9"), "{refused}");
    lake.close().await.expect("closed");
    let report = verify::verify(&files.lake(), &files.public_key()).expect("verified");
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sealed), (8, 8));
}

#[tokio::test]
async fn sequence_gap_is_refused_with_the_expected_number() {
    let files = Files::new();
    let lake = files.open().await;
    let framed = Source::new("edge-1").statements(3);
    append(&lake, "edge-1", framed[..2].to_vec()).await.expect("appended");
    let refused = append(&lake, "edge-1", framed[3..].to_vec()).await.expect_err("a hole");
    let text = "source edge-1: received record 4 but expected record 3; resume shipping from 3";
    assert_eq!(refused.to_string(), text);
    // A batch with a hole inside is refused as a whole.
    let inside: Vec<ChainedRecord> = [2, 4].map(|at: usize| framed[at].clone()).to_vec();
    append(&lake, "edge-1", inside).await.expect_err("a hole");
    assert_eq!(count(&lake).await, "2");
    assert_eq!(append(&lake, "edge-1", framed[2..].to_vec()).await, Ok(6));
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn altered_and_mislabelled_records_are_refused() {
    let files = Files::new();
    let lake = files.open().await;
    let framed = Source::new("edge-1").statements(1);
    let mut altered = framed.clone();
    altered[0].bytes[20] ^= 1;
    let refused = append(&lake, "edge-1", altered).await.expect_err("altered").to_string();
    assert!(refused.contains("record 1 breaks the hash chain"), "{refused}");
    let refused = append(&lake, "edge-2", framed.clone()).await.expect_err("another's");
    assert!(matches!(refused, IngestError::Mislabelled { .. }), "{refused}");
    let bytes = b"no record".to_vec();
    let chain = ChainHash::START.next_hash_after(&bytes);
    let garbage = vec![ChainedRecord { seq: 1, bytes, chain }];
    let refused = append(&lake, "edge-1", garbage).await.expect_err("garbage");
    assert!(matches!(refused, IngestError::Malformed { seq: 1, .. }), "{refused}");
    let mut zero = framed.clone();
    zero[0].seq = 0;
    append(&lake, "edge-1", zero[..1].to_vec()).await.expect_err("number 0");
    assert_eq!(append(&lake, "edge-1", framed).await, Ok(2));
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn record_of_an_unknown_version_is_refused_with_its_version() {
    let files = Files::new();
    let lake = files.open().await;
    let framed = Source::new("edge-1").statements(1);
    let mut newer = framed.clone();
    newer[1].bytes[0] = 2;

    let refused = append(&lake, "edge-1", newer).await.expect_err("a newer version").to_string();
    assert!(refused.contains("record 2: the record has format version 2"), "{refused}");

    assert_eq!(append(&lake, "edge-1", framed).await, Ok(2));
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn forked_source_chain_is_refused() {
    let files = Files::new();
    let lake = files.open().await;
    let mut edge = Source::new("edge-1");
    let before = edge.statements(1);
    let mut restored = edge.clone();
    let real = edge.statements(2);
    append(&lake, "edge-1", before).await.expect("appended");
    append(&lake, "edge-1", real.clone()).await.expect("appended");
    // The disk was restored to record 2, and the source writes other records under the same numbers.
    let _skipped = restored.next(crate::support::source::session_opened());
    let fork = restored.statements(2);
    for upto in [1, 2, 4] {
        let refused = append(&lake, "edge-1", fork[..upto].to_vec()).await.expect_err("a fork");
        assert!(matches!(refused, IngestError::Forked { .. }), "{refused}");
    }
    assert_eq!(append(&lake, "edge-1", real).await, Ok(6), "what is the same is acknowledged");
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn queued_batches_of_all_sources_share_one_commit() {
    let files = Files::new();
    let hour = Duration::from_secs(3_600);
    let lake = files
        .open_with(CommitIntervals { commit: Duration::from_millis(200), checkpoint: hour })
        .await;
    let ingest = lake.ingest();
    let mut pending = Vec::new();
    for name in ["edge-1", "edge-2", "edge-3"] {
        let framed = Source::new(name).statements(2);
        pending.push(ingest.submit(name, None, framed).await.expect("queued"));
    }
    for pending in pending {
        assert_eq!(pending.wait_for_commit().await, Ok(4));
    }
    assert_eq!(count(&lake).await, "12");
    assert_eq!(parquet_files(&files.lake()).len(), 1);
    drop(ingest);
    lake.close().await.expect("closed");
    assert_eq!(list_files(&files.lake().join("checkpoints"), "json").len(), 1, "sealed at the end");
}

#[tokio::test]
async fn source_at_its_byte_limit_triggers_an_early_commit() {
    let files = Files::new();
    let hour = Duration::from_secs(3_600);
    let lake = files.open_with(CommitIntervals { commit: hour, checkpoint: hour }).await;
    let ingest = lake.ingest();
    let half = "x".repeat(SOURCE_BYTES_MAX / 2);
    let mut one = Source::new("edge-1");
    let mut other = Source::new("edge-2");
    let mut pending = Vec::new();
    for (name, framed) in [
        ("edge-1", one.records([intent("stm_1", &half, DecisionKind::Allow)])),
        ("edge-2", other.records([intent("stm_2", &half, DecisionKind::Allow)])),
        ("edge-1", one.records([intent("stm_3", &half, DecisionKind::Allow)])),
    ] {
        pending.push(ingest.submit(name, None, framed).await.expect("queued"));
    }
    for pending in pending {
        let committed = tokio::time::timeout(Duration::from_secs(120), pending.wait_for_commit());
        committed.await.expect("long before the hour").expect("committed");
    }
    assert_eq!(parquet_files(&files.lake()).len(), 1, "as much of two sources waited");
    drop(ingest);
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn uncommitted_data_file_is_invisible_and_reported_as_a_leftover() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    // As a kill -9 between the file and its commit leaves it.
    let real = std::fs::read(&parquet_files(&files.lake())[0]).expect("file");
    let orphan = "records-00000000000000000002-2-01AN4Z07BY79KA1307SR9X4MV3.parquet";
    std::fs::write(files.lake().join("records").join(orphan), real).expect("written");
    let opened = RecordsTable::open(&files.lake()).await.expect("opened");
    assert_eq!(opened.files.len(), 1);
    // Just then it could be a lake that is about to commit it.
    let report = verify::verify(&files.lake(), &files.public_key()).expect("verified");
    assert_eq!((report.uncommitted, report.leftovers), (vec![orphan.to_owned()], vec![]));

    let lake = files.open().await;
    assert_eq!(append(&lake, "edge-1", edge.statements(1)).await, Ok(4));
    assert_eq!(count(&lake).await, "4");
    lake.close().await.expect("closed");
    let report = verify::verify(&files.lake(), &files.public_key()).expect("verified");
    assert!(report.is_intact(), "{report}");
    assert_eq!(report.leftovers, [orphan]);
}

#[tokio::test]
async fn killed_lake_keeps_acknowledged_records_and_drops_uncommitted_ones() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let hour = Duration::from_secs(3_600);
    let lake = files.open().await;
    append(&lake, "edge-1", edge.statements(2)).await.expect("acknowledged");
    lake.close().await.expect("closed");
    let lake = files.open_with(CommitIntervals { commit: hour, checkpoint: hour }).await;
    let ingest = lake.ingest();
    let never = edge.statements(2);
    let pending = ingest.submit("edge-1", None, never.clone()).await.expect("queued");
    lake.abort().await;
    assert_eq!(pending.wait_for_commit().await, Err(IngestError::Stopping));
    drop(ingest);
    let lake = files.open().await;
    assert_eq!(lake.ingest().resume("edge-1").await.expect("resumed").seq, 4);
    assert_eq!(append(&lake, "edge-1", never).await, Ok(8));
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn a_second_process_on_the_same_files_is_refused() {
    let files = Files::new();
    let lake = files.open().await;
    let config = files.config(crate::support::files::QUICK);
    let second =
        writ_audit_lake::storage::Lake::open(&config, crate::support::files::clock()).await;
    let refused = second.expect_err("in use").to_string();
    assert!(refused.contains("in use by another lake process"), "{refused}");
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn slow_the_delta_library_reads_what_the_lake_wrote() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    for _ in 0..20 {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    lake.close().await.expect("closed");
    let expected = RecordsTable::open(&files.lake()).await.expect("opened").files.len();
    let table = crate::support::delta_reader::read_with_delta_rs(&files.lake());
    assert_eq!((table.files, table.rows), (expected, 40));
    assert!(table.columns.iter().any(|name| name == "received_at"));
}

#[tokio::test]
async fn only_the_control_plane_may_ship_control_events() {
    let files = Files::new();
    let lake = files.open().await;
    let granted = || [event(1, "approval_granted", r#"{"id":"apr-1"}"#)];
    let forged = append(&lake, "edge-1", Source::new("edge-1").records(granted())).await;
    assert!(matches!(forged, Err(IngestError::NotItsEvent { seq: 1, .. })), "{forged:?}");
    let framed = Source::new("control-plane:1").records(granted());
    assert_eq!(append(&lake, "control-plane:1", framed).await, Ok(1));
    assert_eq!(count(&lake).await, "1");
    lake.close().await.expect("closed");
}

#[tokio::test]
async fn moved_edge_may_still_ship_records_of_its_previous_environment() {
    let files = Files::new();
    let lake = files.open().await;
    let mut edge = Source::new("edge-1");
    append(&lake, "edge-1", edge.statements(1)).await.expect("while it served prod");
    let submit = async |source: &str, framed| {
        let dev = "dev".parse().expect("a name");
        lake.ingest()
            .submit(source, Some(dev), framed)
            .await
            .expect("queued")
            .wait_for_commit()
            .await
    };
    assert_eq!(submit("edge-1", edge.statements(1)).await, Ok(4));
    let refused = submit("edge-2", Source::new("edge-2").statements(1)).await;
    assert!(matches!(refused, Err(IngestError::NotItsEnvironment { seq: 1, .. })), "{refused:?}");
    lake.close().await.expect("closed");
}
