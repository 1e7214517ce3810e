//! Tests that retention deletes records with a signed proof, and that deletion without a proof is
//! detected.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use writ_audit::merkle::verify_consistency;
use writ_audit::witness::{CheckpointNote, VerifierKey, WitnessPolicy};
use writ_audit::{
    Checkpoint, CheckpointKeys, MerkleHash, RecordBody, RetentionRule, SignedRetirement,
};
use writ_audit_lake::app::{self, LakeConfig, LakePorts};
use writ_audit_lake::storage::{Lake, StorageConfig};
use writ_audit_lake::verify::{Finding, VerifyReport, verify};
use writ_audit_lake::{CommitIntervals, SqlHost, Uptime};
use writ_lake_client::LakeReader;
use writ_lake_store::checkpoints::checkpoint_bundles;
use writ_lake_store::retention::RetentionConfig;
use writ_lake_store::witnessing::WitnessConfig;
use writ_model::Timestamp;

use crate::service;
use crate::sql::cancellation::as_erin;
use crate::support::files::{Files, NOW, QUICK, append, clock, count, parquet_files, query};
use crate::support::node::Authority;
use crate::support::source::{Source, intent};

/// A generous timeout.
const IN_TIME: Duration = Duration::from_secs(60);
pub const DAY_US: i64 = 24 * 3_600 * 1_000_000;

/// A machine's wall clock and monotonic clock, both in microseconds since the start of the test.
#[derive(Clone, Default)]
pub struct Clocks {
    wall_us: Arc<AtomicI64>,
    elapsed_us: Arc<AtomicI64>,
}

impl Clocks {
    /// Advances both clocks to day `days`.
    pub fn go_to_day(&self, days: i64) {
        self.elapsed_us.store(days * DAY_US, Ordering::SeqCst);
        self.set_wall_day(days);
    }

    /// Sets only the wall clock to day `days`.
    pub fn set_wall_day(&self, days: i64) {
        self.wall_us.store(days * DAY_US, Ordering::SeqCst);
    }
}

pub async fn open(files: &Files, clocks: &Clocks, hold: Option<&str>) -> Lake {
    open_with(files, clocks, hold, QUICK).await
}

pub async fn open_with(
    files: &Files,
    clocks: &Clocks,
    hold: Option<&str>,
    cadence: CommitIntervals,
) -> Lake {
    open_with_config(files.config(cadence), clocks, hold).await
}

pub async fn open_with_config(config: StorageConfig, clocks: &Clocks, hold: Option<&str>) -> Lake {
    let retention = RetentionConfig {
        days: Some(400),
        legal_hold: hold.map(str::to_owned),
        legal_hold_lifted: hold.is_none().then(|| "case 17".to_owned()),
    };
    let Clocks { wall_us, elapsed_us } = clocks.clone();
    let elapsed_us =
        move || Duration::from_micros(elapsed_us.load(Ordering::SeqCst).unsigned_abs());
    let uptime = Uptime::new(elapsed_us);
    let config = StorageConfig { retention, uptime, ..config };
    let clock = move || Timestamp(NOW.0 + wall_us.load(Ordering::SeqCst));
    Lake::open(&config, Arc::new(clock)).await.expect("opened")
}

pub async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let waited = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(IN_TIME, waited).await.unwrap_or_else(|_| panic!("{what}"));
}

pub fn verify_lake(files: &Files) -> VerifyReport {
    verify(&files.lake(), &files.public_key()).expect("verified")
}

/// Returns a lake on day 420, with 10 records from day 0 and 5 from day 300. One statement from day
/// 0 has its outcome on day 300.
async fn aged_lake(files: &Files, clock: &Clocks) -> (Lake, Source) {
    let lake = open(files, clock, Some("case 17")).await;
    let mut edge = Source::new("edge-1");
    append(&lake, "edge-1", edge.statements(4)).await.expect("appended");
    let framed = [
        edge.statements(0),
        edge.records([
            intent("st-long", "SELECT pg_sleep(9)", writ_audit::DecisionKind::Allow),
            intent("st-lost", "SELECT 1", writ_audit::DecisionKind::Allow),
        ]),
    ];
    append(&lake, "edge-1", framed.concat()).await.expect("appended");
    // They are derived although they are few.
    clock.go_to_day(2);
    wait_until("derived", async || lake.status().underived_records == 0).await;
    clock.go_to_day(300);
    edge.offset_us = 300 * DAY_US;
    let end = edge.records([crate::support::source::outcome("st-long", None)]);
    append(&lake, "edge-1", [end, edge.statements(2)].concat()).await.expect("appended");
    wait_until("derived", async || lake.status().underived_records == 0).await;
    clock.go_to_day(420);
    edge.offset_us = 420 * DAY_US;
    (lake, edge)
}

/// Verifies the proof in the `retirement` table. Returns the number of deleted records and the rule
/// that deleted them.
async fn verify_retirement(lake: &Lake, files: &Files) -> Vec<String> {
    let proof = query(lake, "SELECT proof FROM retirement").await.concat();
    let signed = SignedRetirement::decode(&hex::decode(proof).expect("hex")).expect("a proof");
    signed.verify(&files.public_key()).expect("signed by the lake");
    query(lake, "SELECT records, rule FROM retirement").await
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_records_are_deleted_with_a_proof_unless_under_legal_hold() {
    let files = Files::new();
    let clock = Clocks::default();
    let (lake, mut edge) = aged_lake(&files, &clock).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    let report = verify_lake(&files);
    assert!(report.is_intact() && report.retired.is_none(), "{report}");
    assert_eq!(report.records, 17, "the hold");

    let lake = open(&files, &clock, None).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until("gone", async || count(&lake).await == "9").await;
    let first = "SELECT min(lake_index), min(seq) FROM records";
    assert_eq!(query(&lake, first).await, ["10|11"]);
    let statements = "SELECT count(*), count(ended_at) FROM statements";
    let rule = "10|records stay for 400 days";
    assert_eq!(verify_retirement(&lake, &files).await, [rule]);
    wait_until("gone from the tables", async || query(&lake, statements).await == ["6|5"]).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("the chain goes on");
    lake.close().await.expect("closed");
    let report = verify_lake(&files);
    assert!(report.is_intact(), "{report}");
    let expected = "records 0 to 9, on 2025-01-07, as records stay for 400 days";
    assert_eq!(report.retired.as_deref(), Some(expected));
    let lake = open(&files, &clock, None).await;
    assert_eq!(count(&lake).await, "11", "also after a start");
    assert_eq!(verify_retirement(&lake, &files).await, [rule]);
    lake.close().await.expect("closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_legal_hold_survives_restarts_until_explicitly_lifted() {
    let files = Files::new();
    let clock = Clocks::default();
    let (mut lake, mut edge) = aged_lake(&files, &clock).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    let rule = RetentionRule { days: None, legal_hold: Some("case 17; case 18".into()) };
    append(&lake, "lake:one", Source::new("lake:one").records([RecordBody::Retention(rule)]))
        .await
        .expect("appended");
    let mut config = files.config(QUICK);
    // A start without a hold lifts case 17 alone.
    for (configured_hold, is_kept, holds) in [
        (Some("case 18"), true, "case 17; case 18"),
        (None, true, "case 18"),
        (None, false, "case 18"),
    ] {
        lake.close().await.expect("closed");
        if !is_kept {
            std::fs::remove_file(config.key_file.with_file_name("legal_hold.txt"))
                .expect("removed");
        }
        lake = open(&files, &clock, configured_hold).await;
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
        assert_eq!(lake.retention().legal_hold.as_deref(), Some(holds));
    }
    lake.close().await.expect("closed");
    assert_eq!(verify_lake(&files).retired, None);
    config.retention.legal_hold_lifted = Some("case 18".into());
    let now = Timestamp(NOW.0 + clock.wall_us.load(Ordering::SeqCst));
    Lake::open(&config, Arc::new(move || now))
        .await
        .expect("lifted")
        .close()
        .await
        .expect("closed");
    let lake = open(&files, &clock, None).await;
    wait_until("the control", async || count(&lake).await == "14").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_deletion_without_a_valid_retention_proof_is_reported() {
    let files = Files::new();
    let clock = Clocks::default();
    let (lake, mut edge) = aged_lake(&files, &clock).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    let lake = open(&files, &clock, None).await;
    wait_until("gone", async || count(&lake).await == "7").await;
    lake.close().await.expect("closed");
    assert!(verify_lake(&files).is_intact(), "the control");
    // Somebody who has another key says that the lake did it.
    let stranger =
        writ_audit::SigningKey::from_seed(&[9; 32]).expect("a seed").public_keys().clone();
    let report = verify(&files.lake(), &stranger).expect("verified");
    let is_named = |finding: &Finding| matches!(finding, Finding::Removed { records: 10, .. });
    assert!(report.findings.iter().any(is_named), "{report}");
    // Somebody removes a file.
    let file = parquet_files(&files.lake()).pop().expect("a file");
    std::fs::remove_file(file).expect("removed");
    let report = verify_lake(&files);
    let is_missing = |finding: &Finding| matches!(finding, Finding::FileMissing { .. });
    assert!(report.findings.iter().any(is_missing), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_retention_deletes_a_small_lake_one_week_at_a_time() {
    let files = Files::new();
    let clock = Clocks::default();
    let lake = open(&files, &clock, None).await;
    let mut edge = Source::new("edge-1");
    for day in 0..20 {
        clock.go_to_day(day * 2);
        edge.offset_us = day * 2 * DAY_US;
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
        clock.go_to_day(day * 2 + 2);
        wait_until("derived", async || lake.status().underived_records == 0).await;
    }
    // The rule, what makes sure of the clock, and the days of one part.
    clock.go_to_day(400 + 3 + 8);
    edge.offset_us = 411 * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    let first = "SELECT min(lake_index) FROM records";
    wait_until("gone", async || query(&lake, first).await == ["8"]).await;
    lake.close().await.expect("closed");
    assert!(verify_lake(&files).is_intact());
}

/// Returns the policy of a witness that has seen `seen`. It cosigns nothing, and reports whether each proof from that tree is valid.
async fn witness_that_has_seen(
    seen: Checkpoint,
    key: &CheckpointKeys,
) -> (WitnessPolicy, mpsc::UnboundedReceiver<bool>) {
    let (verdicts, received) = mpsc::unbounded_channel();
    let answer = async move |request: String| {
        let (head, note) = request.split_once("\n\n").expect("a note");
        if let Some(proof) = head.strip_prefix(&format!("old {}\n", seen.tree_size)) {
            let hash = |line| {
                MerkleHash(
                    BASE64_STANDARD.decode(line).expect("base64").try_into().expect("a hash"),
                )
            };
            let note: CheckpointNote = note.parse().expect("a note");
            let proof: Vec<_> = proof.lines().map(hash).collect();
            let _ended = verdicts.send(
                verify_consistency(seen.tree_size, seen.root, note.size, note.root, &proof).is_ok(),
            );
        }
        (axum::http::StatusCode::CONFLICT, seen.tree_size.to_string())
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("bound");
    let own_key = [4; 33];
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    let id = hex::encode(&Sha256::digest([&b"w\n"[..], &own_key].concat())[..4]);
    let log = VerifierKey::for_lake("example.org/audit", key.current).expect("an origin");
    let policy = format!(
        "log {log}\nwitness w w+{id}+{} http://{address}/\nquorum w\n",
        BASE64_STANDARD.encode(own_key)
    );
    (policy.parse().expect("a policy"), received)
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_witnesses_and_auditors_with_a_login_get_valid_proofs_after_retention() {
    let files = Files::new();
    let clocks = Clocks::default();
    let (lake, mut edge) = aged_lake(&files, &clocks).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    let seen =
        checkpoint_bundles::read_latest(&files.lake()).expect("read").expect("sealed").content;
    let lake = open(&files, &clocks, None).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until("gone", async || count(&lake).await == "9").await;
    lake.close().await.expect("closed");

    let authority = Authority::new();
    let key = files.public_key();
    let (policy, mut verdicts) = witness_that_has_seen(seen, &key).await;
    authority.enrol_lake(files.dir.path());
    let witnesses = Some(WitnessConfig { policy, interval: Duration::from_millis(100) });
    let config = LakeConfig { witnesses, ..service::config(files.dir.path().to_owned()) };
    let running = app::start(config, LakePorts { clock: clock(), sql: SqlHost::InProcess })
        .await
        .expect("started");
    assert_eq!(tokio::time::timeout(IN_TIME, verdicts.recv()).await, Ok(Some(true)));
    let service = service::Service { authority, dir: files.dir, running };
    let reader = LakeReader::new(as_erin(&service).await);
    let report =
        reader.verify_records(&key, Default::default(), &|_, _| ()).await.expect("verified");
    assert!(
        report.findings.is_empty() && report.removed == 10 && report.sealed >= 19,
        "{report:?}"
    );
    let control = reader
        .verify_records(&writ_audit::PublicKey([7; 32]).into(), Default::default(), &|_, _| ())
        .await;
    assert!(!control.is_ok_and(|it| it.findings.is_empty()), "with another key");
}
