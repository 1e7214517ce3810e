//! Checks that the derived tables always agree with the views computed from the records alone.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use datafusion::execution::runtime_env::RuntimeEnv;
use parking_lot::Mutex;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use tempfile::TempDir;
use writ_audit::keys::{CheckpointKeys, SigningKey};
use writ_lake_store::delta::log::{CommittedFile, DeltaLog};
use writ_lake_store::delta::table::DataFile;
use writ_lake_store::derived::{
    DIRECTORY, DerivedFile, DerivedManifest, DerivedTable, MANIFEST_FILE, OPEN_RECORD_BYTES_MAX,
    STEP_BYTES, SignedDerivedManifest, derive_next_part, manifest_or_empty, merging,
    read_verified_manifest, write_batch, write_manifest,
};
use writ_lake_store::error::StoreError;
use writ_lake_store::lake_view::{LakeSnapshot, LakeView};
use writ_lake_store::records::row::{ColumnAccessRow, RecordRow, to_bigint};
use writ_lake_store::records::{columns, data_files};
use writ_lake_store::verify::{Finding, check_derived};
use writ_lake_store::views::VIEWS;

use super::{derive_tables, session_with_records_union};
use crate::provider::{LakeTableProvider, RowSubset, register_object_stores};
use crate::sql::SqlEngine;

/// The size of a test record's canonical bytes.
const RECORD_BYTES: usize = 100;

/// The lake's key.
fn key() -> SigningKey {
    SigningKey::from_seed(&[7; 32]).expect("a seed")
}

/// A deterministic pseudo-random generator.
struct TestRng(u64);

impl TestRng {
    fn below(&mut self, most: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % most
    }
}

fn random_accesses(any: &mut TestRng) -> Vec<ColumnAccessRow> {
    let used = |n: u64| ColumnAccessRow {
        schema_name: "public".into(),
        relation_name: format!("t{}", n % 3),
        column_name: format!("c{}", n % 5),
        operation: if n.is_multiple_of(2) { "read" } else { "write" },
        tag: n.is_multiple_of(3).then(|| "pii.email".to_owned()),
        masked: n.is_multiple_of(7),
    };
    (0..any.below(4)).map(|_| used(any.below(100))).collect()
}

/// The open statements and sessions of a source.
#[derive(Default)]
struct OpenActivity {
    statements: Vec<String>,
    sessions: Vec<String>,
}

fn take_random(any: &mut TestRng, from: &mut Vec<String>) -> Option<String> {
    Some(from.remove(usize::try_from(any.below(from.len() as u64)).expect("small")))
}

/// An event of one of a few approvals.
fn approval_event(any: &mut TestRng, row: &mut RecordRow) {
    let kinds = ["approval_requested", "approval_voted", "approval_granted", "approval_used"];
    row.kind = "control_event";
    row.event_kind = Some(kinds[any.below(4) as usize].to_owned());
    row.approval_id = Some(format!("apr-{}", any.below(9)));
    row.payload = Some("{}".to_owned());
    row.principal = Some("user:lee".to_owned());
    row.decision = Some("approve");
}

/// Generates records of three sources. Statements and sessions end soon, late or never. Sources
/// sometimes restart, abandoning what they were running.
fn random_records(any: &mut TestRng, count: u64) -> Vec<RecordRow> {
    let mut running: BTreeMap<u64, OpenActivity> = BTreeMap::new();
    let mut rows = Vec::new();
    for index in 0..count {
        let source = any.below(3);
        let running = running.entry(source).or_default();
        let mut row = RecordRow {
            lake_index: to_bigint(index),
            source: format!("edge-{source}"),
            seq: to_bigint(index),
            // Clocks differ.
            at: to_bigint(1_000_000 + index * 10 + any.below(500)),
            received_at: Some(to_bigint(1_000_000 + index * 10)),
            record: vec![7; RECORD_BYTES],
            ..RecordRow::default()
        };
        match any.below(50) {
            0 => {
                row.kind = "source_started";
                *running = OpenActivity::default();
            }
            1 => row.kind = "connection_refused",
            2..5 => approval_event(any, &mut row),
            5..9 => {
                row.kind = "session_opened";
                row.session_id = Some(format!("s-{index}"));
                running.sessions.extend(row.session_id.clone());
            }
            9..12 if !running.sessions.is_empty() => {
                row.kind = "session_closed";
                row.session_id = take_random(any, &mut running.sessions);
            }
            12..30 if !running.statements.is_empty() => {
                row.kind = "outcome";
                row.statement_id = take_random(any, &mut running.statements);
                row.rows = Some(to_bigint(any.below(9)));
            }
            _ => {
                row.kind = "intent";
                row.statement_id = Some(format!("st-{index}"));
                running.statements.extend(row.statement_id.clone());
                row.statement_text = Some(format!("SELECT {index}"));
                row.access = Some(random_accesses(any));
            }
        }
        rows.push(row);
    }
    rows
}

/// A lake whose visible files the test controls.
#[derive(Debug)]
struct FakeLakeView {
    directory: TempDir,
    files: Mutex<Arc<Vec<DataFile>>>,
}

impl LakeView for FakeLakeView {
    fn erasure_orders(&self) -> Result<Vec<writ_audit::erasure::SignedErasure>, StoreError> {
        Ok(Vec::new())
    }

    fn files(&self) -> Result<Arc<Vec<DataFile>>, StoreError> {
        Ok(Arc::clone(&self.files.lock()))
    }
    fn directory(&self) -> &Path {
        self.directory.path()
    }
    fn key(&self) -> &CheckpointKeys {
        static KEY: std::sync::LazyLock<SigningKey> = std::sync::LazyLock::new(key);
        KEY.public_keys()
    }
    fn retirement_proof(
        &self,
    ) -> Result<Option<writ_audit::retirement::SignedRetirement>, StoreError> {
        Ok(None)
    }
}

impl FakeLakeView {
    fn new() -> Arc<Self> {
        let directory = tempfile::tempdir().expect("a directory");
        for below in [writ_lake_store::delta::table::DIRECTORY, DIRECTORY] {
            std::fs::create_dir(directory.path().join(below)).expect("made");
        }
        Arc::new(Self { directory, files: Mutex::default() })
    }

    fn write_file(&self, rows: &[RecordRow]) -> DataFile {
        let first = u64::try_from(rows[0].lake_index).expect("an index");
        let batch = columns::to_batch(rows).expect("a batch");
        let records = self.directory().join(writ_lake_store::delta::table::DIRECTORY);
        let listed = data_files::write(&records, first, rows.len() as u64, [Ok(batch)]);
        listed.expect("written").file
    }

    fn publish(&self, files: Vec<DataFile>) {
        *self.files.lock() = Arc::new(files);
    }

    fn derive_step(&self, records: u64) -> bool {
        let files = self.files().expect("files");
        derive_next_part(
            self.directory(),
            &files,
            records * RECORD_BYTES as u64,
            None,
            &key(),
            derive_tables,
            &|_| (),
        )
        .expect("derived")
    }

    /// Returns the verifier's findings.
    fn findings(&self) -> Vec<Finding> {
        let files = self.files().expect("files");
        let listed = |file: &DataFile| CommittedFile { file: file.clone(), sha256: String::new() };
        let files = files.iter().map(|file| (file.first, listed(file))).collect();
        let mut findings = Vec::new();
        let log = DeltaLog { files, ..DeltaLog::default() };
        let keys = key().public_keys().clone();
        let manifest =
            read_verified_manifest(self.directory(), &keys).map_err(|error| error.to_string());
        check_derived(self.directory(), manifest, &keys, &log, 0, derive_tables, &mut findings);
        findings
    }

    fn path(&self, stored: &DerivedFile) -> PathBuf {
        self.directory().join(DIRECTORY).join(&stored.path)
    }
}

fn format_rows(batches: &[RecordBatch]) -> Vec<String> {
    let line = |batch: &RecordBatch, row| {
        let cells = batch.columns().iter().map(|c| array_value_to_string(c, row).expect("text"));
        cells.collect::<Vec<_>>().join("|")
    };
    let all = batches.iter().flat_map(|batch| (0..batch.num_rows()).map(move |n| line(batch, n)));
    let mut all: Vec<String> = all.collect();
    all.sort();
    all
}

/// Computes a table from the records alone.
async fn from_records(lake: &Arc<FakeLakeView>, definition: &str) -> Vec<String> {
    let runtime: Arc<RuntimeEnv> = Arc::default();
    register_object_stores(&runtime, lake.directory()).expect("registered");
    let snapshot =
        Arc::new(LakeSnapshot { files: lake.files().expect("files"), ..LakeSnapshot::default() });
    let records = LakeTableProvider::from_snapshot(snapshot, RowSubset::Records, columns::schema());
    let context =
        session_with_records_union(&runtime, 100, vec![Arc::new(records)]).expect("a session");
    format_rows(&context.sql(definition).await.expect("planned").collect().await.expect("run"))
}

async fn assert_matches_records(lake: &Arc<FakeLakeView>, engine: &SqlEngine, when: &str) {
    for (table, definition) in VIEWS {
        if definition.contains("FROM statements") {
            continue;
        }
        let found = engine.query(&format!("SELECT * FROM {table}")).await.expect("answered");
        let expected = from_records(lake, &definition.replace("FROM events", "FROM records")).await;
        assert_eq!(format_rows(&found), expected, "{table} {when}");
    }
}

#[tokio::test]
async fn slow_derived_tables_match_the_views_over_raw_records() {
    let mut parts = 0;
    for seed in 0..2 {
        let mut any = TestRng(seed);
        let rows = random_records(&mut any, 250);
        let lake = FakeLakeView::new();
        let engine = SqlEngine::new(Arc::<FakeLakeView>::clone(&lake)).expect("an engine");
        let mut files = Vec::new();
        let mut rest = &rows[..];
        while !rest.is_empty() {
            let (next, after) = rest.split_at(rest.len().min(1 + any.below(140) as usize));
            files.push(lake.write_file(next));
            rest = after;
            lake.publish(files.clone());
            // Cuts are in the middle of files.
            while any.below(3) > 0 && lake.derive_step(5 + any.below(60)) {
                parts += 1;
            }
            assert_matches_records(
                &lake,
                &engine,
                &format!("of {seed} after {} files", files.len()),
            )
            .await;
        }
        assert_eq!(lake.findings(), []);
        // Merged meanwhile: the same records are in other files.
        lake.publish(vec![lake.write_file(&rows[..110]), lake.write_file(&rows[110..])]);
        assert_matches_records(&lake, &engine, &format!("of {seed} after a merge")).await;
        let count = engine.query("SELECT count(*) FROM statements").await.expect("answered");
        let intents = rows.iter().filter(|row| row.kind == "intent").count();
        assert_eq!(format_rows(&count), [intents.to_string()]);
        assert_eq!(lake.findings(), []);
    }
    assert!(parts > 2, "{parts} parts");
}

/// A lake with two parts, and with records that are newer.
fn derived_lake() -> (Arc<FakeLakeView>, DerivedManifest) {
    let lake = FakeLakeView::new();
    lake.publish(vec![lake.write_file(&random_records(&mut TestRng(7), 250))]);
    assert!(lake.derive_step(100) && lake.derive_step(100));
    let derived = manifest_or_empty(lake.directory(), key().public_keys());
    assert_eq!((derived.parts.len(), derived.derived_end_index()), (2, 200));
    (lake, derived)
}

#[tokio::test]
async fn slow_statement_reads_all_tables_from_one_snapshot() {
    let rows = random_records(&mut TestRng(3), 300);
    let lake = FakeLakeView::new();
    let file = lake.write_file(&rows[..200]);
    lake.publish(vec![file.clone()]);
    assert!(lake.derive_step(100));
    let engine = SqlEngine::new(Arc::<FakeLakeView>::clone(&lake)).expect("an engine");
    let context = engine.unrestricted_session().await.expect("a session");
    let both = "SELECT (SELECT count(*) FROM statements) AS a, (SELECT count(*) FROM records WHERE kind = 'intent') AS b";
    let planned = context.sql(both).await.expect("planned").into_optimized_plan().expect("a plan");
    // More comes in and more is derived before it is run.
    lake.publish(vec![file, lake.write_file(&rows[200..])]);
    assert!(lake.derive_step(100));
    let run = context.execute_logical_plan(planned).await.expect("planned").collect().await;
    let intents = |rows: &[RecordRow]| rows.iter().filter(|row| row.kind == "intent").count();
    let before = intents(&rows[..200]);
    assert_eq!(format_rows(&run.expect("run")), [format!("{before}|{before}")]);
    let now = intents(&rows);
    assert_eq!(format_rows(&engine.query(both).await.expect("run")), [format!("{now}|{now}")]);
}

#[test]
fn slow_tampering_with_a_derived_table_is_detected() {
    let (lake, derived) = derived_lake();
    assert_eq!(lake.findings(), [], "the control");
    let directory = lake.directory().join(DIRECTORY);
    let one = &derived.parts[0].files;
    let other = &derived.parts[1].files;
    for stored in [
        &one[&DerivedTable::Statements],
        &other[&DerivedTable::Access],
        &other[&DerivedTable::Sessions],
        &one[&DerivedTable::Events],
        &derived.open[0],
    ] {
        // One row less, and everything else as it should be then.
        let file = std::fs::File::open(lake.path(stored)).expect("opened");
        let reader = ParquetRecordBatchReaderBuilder::try_new(file).expect("a file").build();
        let rows = reader.expect("a reader").next().expect("rows").expect("rows");
        let less =
            write_batch(&directory, DerivedTable::Access, rows.slice(1, rows.num_rows() - 1));
        let text = serde_json::to_string(&derived).expect("text");
        let old = serde_json::to_string(stored);
        let new = serde_json::to_string(&less.expect("put"));
        let text = text.replace(&old.expect("text"), &new.expect("text"));
        let altered = serde_json::from_str(&text).expect("a list");
        write_manifest(&directory, &altered, &key()).expect("written");
        let findings = lake.findings();
        assert!(matches!(findings[..], [Finding::DerivedAltered { .. }]), "{findings:?}");
    }
    // Records that are in no table.
    let mut hides = derived.clone();
    hides.parts[1].steps = vec![240];
    write_manifest(&directory, &hides, &key()).expect("written");
    assert_ne!(lake.findings(), []);
    hides.parts[1].steps = vec![1_000];
    write_manifest(&directory, &hides, &key()).expect("written");
    assert_eq!(lake.findings().len(), 1);
    write_manifest(&directory, &derived, &key()).expect("written");
    assert_eq!(lake.findings(), [], "the control");
}

#[tokio::test]
async fn slow_damaged_or_forged_manifest_does_not_change_query_results() {
    let (lake, derived) = derived_lake();
    let engine = SqlEngine::new(Arc::<FakeLakeView>::clone(&lake)).expect("an engine");
    let list = lake.directory().join(DIRECTORY).join(MANIFEST_FILE);
    let mut disordered = derived.clone();
    disordered.parts.swap(0, 1);
    // Whoever can write the list says that there is nothing, or that something ran.
    let hides =
        DerivedManifest { begin: 200, parts: Vec::new(), open: Vec::new(), ..derived.clone() };
    let forged = DerivedManifest { begin: 0, ..hides.clone() };
    let of_another_version = DerivedManifest { projection: "another".to_owned(), ..derived };
    let other = SigningKey::from_seed(&[8; 32]).expect("a seed");
    let signed = |derived: &DerivedManifest, key: &SigningKey| {
        let signed = SignedDerivedManifest::new(derived.clone(), key).expect("signed");
        serde_json::to_string(&signed).expect("text")
    };
    let unsigned = |derived: &DerivedManifest| serde_json::to_string(derived).expect("text");
    for (text, findings) in [
        ("{".to_owned(), 1),
        (signed(&disordered, &key()), 1),
        (signed(&of_another_version, &key()), 0),
        (unsigned(&of_another_version), 1),
        (signed(&hides, &other), 1),
        (signed(&forged, &other), 1),
        (unsigned(&hides), 1),
        (signed(&hides, &key()), 1),
    ] {
        std::fs::write(&list, &text).expect("written");
        assert_matches_records(&lake, &engine, &text).await;
        assert_eq!(lake.findings().len(), findings, "{text}");
    }
    // It is made again.
    assert!(lake.derive_step(100));
    assert_eq!(manifest_or_empty(lake.directory(), key().public_keys()).derived_end_index(), 100);
    assert_matches_records(&lake, &engine, "made again").await;
}

#[test]
fn slow_unreferenced_derived_files_are_removed_after_a_grace_period() {
    let (lake, derived) = derived_lake();
    let directory = lake.directory().join(DIRECTORY);
    let left = directory.join("statements-left.parquet");
    std::fs::write(&left, "half of it").expect("written");
    let opened = lake.path(&derived.open[0]);
    // All of it was written an hour ago.
    for name in writ_lake_store::delta::log::sorted_file_names(&directory).expect("names") {
        let file = std::fs::File::options().write(true).open(directory.join(name)).expect("opened");
        let written = file.metadata().and_then(|file| file.modified()).expect("a time");
        file.set_modified(written - Duration::from_secs(3_600)).expect("set");
    }
    assert!(lake.derive_step(30));
    assert!(!left.exists());
    assert!(opened.exists(), "somebody may have begun to read it just now");
    assert_eq!(lake.findings(), []);
}

#[tokio::test]
async fn slow_old_parts_are_merged_and_still_verified() {
    let lake = FakeLakeView::new();
    lake.publish(vec![lake.write_file(&random_records(&mut TestRng(9), 250))]);
    let engine = SqlEngine::new(Arc::<FakeLakeView>::clone(&lake)).expect("an engine");
    let mut steps = 0;
    while lake.derive_step(14) {
        steps += 1;
    }
    let derived = manifest_or_empty(lake.directory(), key().public_keys());
    let merged = derived.parts.iter().map(|part| part.steps.len());
    assert_eq!(
        merged.collect::<Vec<_>>(),
        [merging::PARTS_PER_MERGE, steps - merging::PARTS_PER_MERGE]
    );
    assert_matches_records(&lake, &engine, "after a merge").await;
    // One row of a merged file is in another place: what comes after it is not where its step says.
    let merged = &derived.parts[0].files[&DerivedTable::Access];
    let file = std::fs::File::open(lake.path(merged)).expect("opened");
    let reader = ParquetRecordBatchReaderBuilder::try_new(file).expect("a file").build();
    let rows = reader.expect("a reader").next().expect("rows").expect("rows");
    let first = rows.slice(0, 1);
    let last = rows.slice(1, rows.num_rows() - 1);
    let moved = arrow::compute::concat_batches(&rows.schema(), [&last, &first]).expect("rows");
    let directory = lake.directory().join(DIRECTORY);
    let mut altered = derived.clone();
    let moved = write_batch(&directory, DerivedTable::Access, moved).expect("put");
    altered.parts[0].files.insert(DerivedTable::Access, moved);
    write_manifest(&directory, &altered, &key()).expect("written");
    let findings = lake.findings();
    assert!(matches!(findings[..], [Finding::DerivedAltered { .. }]), "{findings:?}");
}

/// There are more open statements than a step rereads. Some of them end later.
#[tokio::test]
async fn slow_excess_open_statements_are_set_aside_and_still_get_late_outcomes() {
    const LONG: usize = 1024 * 1024;
    let lake = FakeLakeView::new();
    let count = OPEN_RECORD_BYTES_MAX / LONG as u64 + 32;
    let row = |index: u64, kind, id: u64| RecordRow {
        lake_index: to_bigint(index),
        source: "edge-1".to_owned(),
        kind,
        statement_id: Some(format!("st-{id}")),
        record: vec![7; if kind == "intent" { LONG } else { RECORD_BYTES }],
        ..RecordRow::default()
    };
    let begun: Vec<RecordRow> = (0..count).map(|n| row(n, "intent", n)).collect();
    let ended: Vec<RecordRow> = (0..count / 2).map(|n| row(count + n, "outcome", 2 * n)).collect();
    let engine = SqlEngine::new(Arc::<FakeLakeView>::clone(&lake)).expect("an engine");
    let mut files = vec![lake.write_file(&begun)];
    lake.publish(files.clone());
    while lake.derive_step(STEP_BYTES / RECORD_BYTES as u64) {}
    files.push(lake.write_file(&ended));
    lake.publish(files);
    let after = |when: &str| {
        assert_eq!(
            manifest_or_empty(lake.directory(), key().public_keys()).open.len(),
            2,
            "{when}"
        );
        assert_eq!(lake.findings(), [], "{when}");
    };
    after("set aside");
    assert_matches_records(&lake, &engine, "with the ends among the records").await;
    while lake.derive_step(5) {}
    after("with late ends");
    assert!(
        manifest_or_empty(lake.directory(), key().public_keys()).derived_end_index() > count,
        "the control"
    );
    assert_matches_records(&lake, &engine, "with late ends").await;
    let count = engine.query("SELECT count(ended_at) FROM statements").await.expect("answered");
    assert_eq!(format_rows(&count), [(ended.len()).to_string()]);
}

#[tokio::test]
async fn slow_query_opens_only_the_files_that_it_needs() {
    let rows = random_records(&mut TestRng(3), 300);
    let lake = FakeLakeView::new();
    let files = vec![
        lake.write_file(&rows[..100]),
        lake.write_file(&rows[100..200]),
        lake.write_file(&rows[200..]),
    ];
    let oldest =
        lake.directory().join(writ_lake_store::delta::table::DIRECTORY).join(&files[0].path);
    lake.publish(files);
    assert!(lake.derive_step(150));
    let ask = async |sql: &str| {
        let engine = SqlEngine::new(Arc::<FakeLakeView>::clone(&lake)).expect("an engine");
        engine.query(sql).await.map(|found| format_rows(&found))
    };
    let newest = "SELECT * FROM statements ORDER BY time DESC LIMIT 200";
    let next = "SELECT * FROM statements WHERE lake_index > 280 ORDER BY lake_index LIMIT 500";
    let before = (ask(newest).await.expect("answered"), ask(next).await.expect("answered"));
    assert!(before.0.len() > 100 && !before.1.is_empty());
    std::fs::remove_file(oldest).expect("removed");
    ask("SELECT * FROM records").await.expect_err("the control");
    assert_eq!(ask(newest).await.expect("nothing is joined with old records"), before.0);
    for part in manifest_or_empty(lake.directory(), lake.key()).parts {
        part.files
            .values()
            .for_each(|file| std::fs::remove_file(lake.path(file)).expect("removed"));
    }
    ask(newest).await.expect_err("the control");
    assert_eq!(ask(next).await.expect("who follows the lake reads what is new"), before.1);
}
