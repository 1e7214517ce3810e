//! Verifies the records, file by file in commit order: file bytes, hash chains, columns and the
//! Merkle tree.

use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, mpsc};

use arrow::array::{Array, BinaryArray, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::Schema;
use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::file::metadata::PageIndexPolicy;
use sha2::{Digest, Sha256};
use writ_audit::chain::{ChainError, ChainHash, ChainState, ChainedRecordRef};
use writ_audit::record::{ControlEvent, Record, RecordBody};
use writ_audit::{detachable, merkle};

use super::checkpoint_chain::TrustedCheckpoints;
use super::log_heads::LogHeadVerifier;
use super::{Finding, ProgressCallback, VerifyReport, parquet_metadata};
use crate::delta::log::{CommittedFile, DeltaLog};
use crate::delta::table::{DataFile, LakePosition};
use crate::ingest::peer::CONTROL_PLANE_PREFIX;
use crate::records::columns;
use crate::records::data_files::total_record_bytes;
use crate::records::row::RecordRow;

/// The maximum number of record findings per file. A replaced file would have thousands.
const FINDINGS_PER_FILE_MAX: usize = 16;

struct RecordVerifier<'a> {
    log: &'a DeltaLog,
    checkpoints: &'a TrustedCheckpoints,
    position: LakePosition,
    /// The position at the end of this file, according to the commits.
    committed: LakePosition,
    /// The number of records sealed by a verified checkpoint.
    sealed: u64,
    /// The divergences that nodes reported. They are kept apart from the findings that locate
    /// altered files.
    diverged: Vec<Finding>,
    heads: LogHeadVerifier,
    report: &'a mut VerifyReport,
}

/// Verifies the visible files from about record `from` onwards, and adds the results to `report`.
/// Returns the first lake index that it read. Earlier records are taken from a checkpoint or from
/// the log.
pub(super) fn verify_files(
    table: &Path,
    log: &DeltaLog,
    checkpoints: &TrustedCheckpoints,
    heads: LogHeadVerifier,
    from: u64,
    progress: ProgressCallback<'_>,
    report: &mut VerifyReport,
) -> u64 {
    let files: Vec<&CommittedFile> = log.files.values().collect();
    let (skipped, position) = find_start_position(log, checkpoints, &files, from);
    let begun = position.frontier.size();

    let committed = position.clone();
    let diverged = Vec::new();
    let mut walk = RecordVerifier {
        log,
        checkpoints,
        position,
        committed,
        sealed: 0,
        diverged,
        heads,
        report,
    };

    walk.check_checkpoints_at_position();
    let files = files.get(skipped..).unwrap_or_default();
    parallel_map_ordered(
        files,
        |listed| read_and_check_file(table, listed),
        |listed, read| {
            walk.verify_file(listed, read);
            progress(listed.file.end_index(), log.position.frontier.size());
        },
    );

    let RecordVerifier { position, sealed, diverged, heads, report, .. } = walk;
    checkpoints.check_final_record_count(position.frontier.size(), &mut report.findings);
    report.findings.extend(diverged);
    report.findings.extend(heads.finish(begun == 0));
    report.sealed = sealed;
    report.sources = position.heads.into_iter().map(|(source, head)| (source, head.seq)).collect();
    begun
}

/// Returns the number of files to skip and the position after them: the last sealed file boundary
/// before record `from`.
fn find_start_position(
    log: &DeltaLog,
    seals: &TrustedCheckpoints,
    files: &[&CommittedFile],
    from: u64,
) -> (usize, LakePosition) {
    let mut position = log.first_retained_position();
    let mut skipped_files = 0;
    let mut start_position = position.clone();

    for (index, listed) in files.iter().enumerate() {
        let first = listed.file.first;
        let end = listed.file.end_index();
        if end > from {
            break;
        }

        for (_, step) in log.steps.range((Bound::Excluded(first), Bound::Included(end))) {
            position.advance(step);
        }
        if position.frontier.size() == end && seals.has_checkpoint_for_position(&position) {
            skipped_files = index + 1;
            start_position.clone_from(&position);
        }
    }

    (skipped_files, start_position)
}

/// Runs `make` on all items in parallel with bounded lookahead, and passes the results to `take` in
/// order.
fn parallel_map_ordered<T: Sync, R: Send>(
    items: &[T],
    make: impl Fn(&T) -> R + Sync,
    mut take: impl FnMut(&T, R),
) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let make = &make;
    std::thread::scope(|scope| {
        // The workers take the items in turn, so reading them in turn restores the order.
        let mut workers: Vec<mpsc::Receiver<R>> = Vec::with_capacity(cores);
        for first in 0..cores {
            let (sender, receiver) = mpsc::sync_channel(1);
            scope.spawn(move || {
                for item in items.iter().skip(first).step_by(cores) {
                    let result = make(item);
                    if sender.send(result).is_err() {
                        return;
                    }
                }
            });
            workers.push(receiver);
        }

        for (item, worker) in items.iter().zip(workers.iter().cycle()) {
            // If a worker panicked, the scope propagates the panic.
            let Ok(result) = worker.recv() else { return };
            take(item, result);
        }
    });
}

/// The result of reading a data file.
struct FileReadResult {
    /// `None` if the file cannot be read.
    rows: Option<Vec<RecordBatch>>,
    findings: Vec<Finding>,
}

fn read_and_check_file(
    table: &Path,
    CommittedFile { file, sha256 }: &CommittedFile,
) -> FileReadResult {
    let mut findings = Vec::new();
    let mut altered = |reason| findings.push(altered_file_finding(file, reason));
    let bytes = match std::fs::read(table.join(&file.path)) {
        Ok(bytes) => Bytes::from(bytes),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let path = file.path.clone();
            let first = file.first;
            let last = last_record_index(file);
            return FileReadResult {
                rows: None,
                findings: vec![Finding::FileMissing { path, first, last }],
            };
        }
        Err(error) => {
            altered(error.to_string());
            return FileReadResult { rows: None, findings };
        }
    };

    if bytes.len() as u64 != file.size_bytes {
        let now = bytes.len();
        altered(format!("it has {now} bytes, {} were committed", file.size_bytes));
    }
    let found = hex::encode(Sha256::digest(&bytes));
    if found != *sha256 {
        altered(format!("its SHA-256 is {found}, but {sha256} was committed"));
    }

    let rows = match decode_file(&bytes, &columns::schema()) {
        Ok(DecodedFile { batches, metadata_check }) => {
            if let Err(reason) = metadata_check {
                altered(reason);
            }
            Some(batches)
        }
        Err(reason) => {
            altered(reason);
            None
        }
    };
    FileReadResult { rows, findings }
}

fn altered_file_finding(file: &DataFile, reason: String) -> Finding {
    let path = file.path.clone();
    let first = file.first;
    let last = last_record_index(file);
    Finding::FileAltered { path, first, last, reason }
}

impl RecordVerifier<'_> {
    /// Verifies one file. If its records disagree with the log, reports that and continues from the
    /// log's position, so that one alteration is reported only once.
    fn verify_file(
        &mut self,
        CommittedFile { file, .. }: &CommittedFile,
        FileReadResult { rows, findings }: FileReadResult,
    ) {
        let findings_before = self.report.findings.len();
        self.report.findings.extend(findings);
        if let Some(batches) = rows {
            self.verify_file_records(file, &batches);
        }

        let file_range = (Bound::Excluded(file.first), Bound::Included(file.end_index()));
        for (_, step) in self.log.steps.range(file_range) {
            self.committed.advance(step);
        }

        let ends_at_commit = self.log.steps.contains_key(&file.end_index());
        if ends_at_commit && self.position != self.committed {
            // Skip this if a record, a column or the file itself was already reported.
            if self.report.findings.len() == findings_before {
                self.report.findings.push(Finding::Commit {
                    path: file.path.clone(),
                    first: file.first,
                    last: last_record_index(file),
                });
            }
            self.position.clone_from(&self.committed);
        }

        self.check_checkpoints_at_position();
    }

    fn check_checkpoints_at_position(&mut self) {
        self.checkpoints.check_checkpoints_at_position(
            &self.position,
            &mut self.sealed,
            &mut self.report.findings,
        );
    }

    fn report_altered_file(&mut self, file: &DataFile, reason: String) {
        self.report.findings.push(altered_file_finding(file, reason));
    }

    fn verify_file_records(&mut self, file: &DataFile, batches: &[RecordBatch]) {
        let before = self.report.findings.len();
        let rows: u64 = batches.iter().map(|batch| batch.num_rows() as u64).sum();
        if rows != file.count {
            let reason = format!("it has {rows} records, {} were committed", file.count);
            self.report_altered_file(file, reason);
        }

        let bytes: u64 = batches.iter().map(total_record_bytes).sum();
        if bytes != file.record_bytes {
            let reason =
                format!("its records have {bytes} bytes, the log says {}", file.record_bytes);
            self.report_altered_file(file, reason);
        }

        for batch in batches {
            self.verify_batch(file, batch);
        }
        self.report.records += rows;

        let new = self.report.findings.len() - before;
        if new > FINDINGS_PER_FILE_MAX {
            self.report.findings.truncate(before + FINDINGS_PER_FILE_MAX);
            self.report_altered_file(
                file,
                format!("{} more findings in it", new - FINDINGS_PER_FILE_MAX),
            );
        }
    }

    fn verify_batch(&mut self, file: &DataFile, batch: &RecordBatch) {
        let sources = typed_column::<StringArray>(batch, "source");
        let chains = binary_column(batch, "chain");
        let records = binary_column(batch, "record");
        let (Some(sources), Some(chains), Some(records)) = (sources, chains, records) else {
            let reason = "it lacks the columns source, chain or record".to_owned();
            self.report_altered_file(file, reason);
            return;
        };

        let received = typed_column::<TimestampMicrosecondArray>(batch, columns::RECEIVED_COLUMN);
        let mut expected_rows = Vec::with_capacity(batch.num_rows());
        for row in 0..batch.num_rows() {
            let index = self.position.frontier.size();
            // A merged file has checkpoints inside; the one at its end is checked after it.
            if index > file.first {
                self.check_checkpoints_at_position();
            }

            let location = RecordLocation { file, index };
            let bytes = records.value(row);
            self.position.frontier.push(merkle::leaf_hash(bytes));
            let Some(chain) = ChainHash::from_slice(chains.value(row)) else {
                let reason = "its chain hash was edited".to_owned();
                self.report_bad_record(&location, sources.value(row), 0, reason);
                continue;
            };
            let record = match Record::decode(bytes) {
                Ok(record) => record,
                Err(error) => {
                    self.report_bad_record(&location, sources.value(row), 0, error.to_string());
                    continue;
                }
            };

            if detachable::is_detachable_stripped(bytes)
                && !self.log.erasures.iter().any(|erasure| erasure.order.covers(index, &record))
            {
                let reason = "its text and values were removed without an erasure order".to_owned();
                self.report_bad_record(&location, &record.source, record.seq, reason);
            }
            self.check_chain_link(&location, &record, bytes, chain);

            let mut expected_row = RecordRow::new(index, &record, bytes.to_vec(), &chain.0);
            expected_row.received_at =
                received.map(|times| self.receive_time_if_plausible(index, times, row));
            expected_rows.push(expected_row);
        }

        if expected_rows.len() == batch.num_rows() {
            self.check_columns_match_records(file, batch, &expected_rows);
        }
    }

    /// Returns a record's receive time if the checkpoints make it plausible, and `i64::MIN`
    /// otherwise. It is the only column that the record's bytes do not determine.
    fn receive_time_if_plausible(
        &self,
        index: u64,
        times: &TimestampMicrosecondArray,
        row: usize,
    ) -> i64 {
        let received_at = times.is_valid(row).then(|| times.value(row));
        received_at
            .filter(|at| self.checkpoints.plausible_receive_times(index).contains(at))
            .unwrap_or(i64::MIN)
    }

    fn report_bad_record(
        &mut self,
        place: &RecordLocation<'_>,
        source: &str,
        seq: u64,
        reason: String,
    ) {
        self.report.findings.push(Finding::Record {
            path: place.file.path.clone(),
            index: place.index,
            source_name: source.to_owned(),
            seq,
            reason,
        });
    }

    /// Checks the record's chain link, then continues from the stored hash so that each break is
    /// reported once.
    fn check_chain_link(
        &mut self,
        place: &RecordLocation<'_>,
        record: &Record,
        bytes: &[u8],
        chain: ChainHash,
    ) {
        let source = &record.source;
        let seq = record.seq;
        let mut head = self.position.heads.get(source).copied().unwrap_or_default();
        if let Err(error) = head.verify_and_advance(ChainedRecordRef { seq, bytes, chain }) {
            self.report_bad_record(place, source, seq, describe_chain_error(&error));
            head = ChainState { seq, chain };
        }
        self.position.heads.insert(source.clone(), head);

        if let RecordBody::Gap(gap) = &record.body {
            self.report.gaps.push(format!("{source}: {gap}"));
        }
        if let RecordBody::ControlEvent(event) = &record.body
            && source.starts_with(CONTROL_PLANE_PREFIX)
        {
            self.diverged.extend(divergence_finding(event));
            self.heads.check_event_against_head(source, event);
        }
    }

    /// Checks that every column agrees with the canonical bytes.
    fn check_columns_match_records(
        &mut self,
        file: &DataFile,
        batch: &RecordBatch,
        rows: &[RecordRow],
    ) {
        let expected = match columns::to_batch(rows) {
            Ok(expected) => expected,
            Err(error) => return self.report_altered_file(file, error.to_string()),
        };

        let column_names = |batch: &RecordBatch| -> Vec<String> {
            batch.schema().fields().iter().map(|field| field.name().clone()).collect()
        };
        let expected_names = column_names(&expected);
        if column_names(batch) != expected_names {
            self.report_altered_file(file, "its columns are not those of the lake".to_owned());
            return;
        }

        for (position, name) in expected_names.iter().enumerate() {
            let found_column = batch.column(position);
            let expected_column = expected.column(position);
            if found_column == expected_column {
                continue;
            }

            for (offset, row) in rows.iter().enumerate() {
                if found_column.slice(offset, 1) != expected_column.slice(offset, 1) {
                    self.report.findings.push(Finding::Column {
                        path: file.path.clone(),
                        index: u64::try_from(row.lake_index).unwrap_or(0),
                        source_name: row.source.clone(),
                        seq: u64::try_from(row.seq).unwrap_or(0),
                        column: name.clone(),
                    });
                }
            }
        }
    }
}

/// Returns a finding if the event is a node's report of diverged records.
fn divergence_finding(event: &ControlEvent) -> Option<Finding> {
    if event.kind != "records_diverged" {
        return None;
    }
    let payload: serde_json::Value = serde_json::from_str(&event.payload).unwrap_or_default();
    let text = |key: &str| payload.get(key).and_then(|v| v.as_str()).unwrap_or("?").to_owned();
    let source_name = text("name");
    let reason = text("reason");
    Some(Finding::Diverged { source_name, event: event.event_seq, reason })
}

struct RecordLocation<'a> {
    file: &'a DataFile,
    index: u64,
}

fn last_record_index(file: &DataFile) -> u64 {
    file.end_index().saturating_sub(1)
}

fn describe_chain_error(error: &ChainError) -> String {
    match error {
        ChainError::Hole { expected, found } if found > expected => {
            format!(
                "expected number {expected} here: records {expected} to {} were removed",
                found - 1
            )
        }
        ChainError::Hole { expected, .. } => {
            format!("expected number {expected} here: it was inserted, repeated or moved")
        }
        ChainError::Broken { expected, found, .. } => {
            format!("it was edited: its chain hash is {found}, its bytes give {expected}")
        }
    }
}

/// The contents of a Parquet file.
pub(super) struct DecodedFile {
    pub(super) batches: Vec<RecordBatch>,
    /// The result of checking the file's metadata against its rows.
    pub(super) metadata_check: Result<(), String>,
}

/// Reads a file that should have the schema `expected`.
pub(super) fn decode_file(bytes: &Bytes, expected: &Schema) -> Result<DecodedFile, String> {
    let text = |error: &dyn std::fmt::Display| format!("it cannot be read: {error}");
    let read = || {
        // Read it as queries do, locating pages by the page index.
        let options = ArrowReaderOptions::new().with_page_index_policy(PageIndexPolicy::Optional);
        let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(bytes.clone(), options)
            .map_err(|error| text(&error))?;
        let metadata = Arc::clone(reader.metadata());
        let schema = Arc::clone(reader.schema());
        let reader = reader.build().map_err(|error| text(&error))?;
        let batches = reader.collect::<Result<Vec<_>, _>>().map_err(|error| text(&error))?;
        let metadata_check = parquet_metadata::check(bytes, &metadata, &schema, &batches, expected);
        Ok(DecodedFile { batches, metadata_check })
    };
    // The Parquet reader panics on some damaged files. Report that as a finding.
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| Err(text(&"its structure is damaged")))
}

fn typed_column<'a, T: 'static>(batch: &'a RecordBatch, name: &str) -> Option<&'a T> {
    batch.column_by_name(name)?.as_any().downcast_ref()
}

fn binary_column<'a>(batch: &'a RecordBatch, name: &str) -> Option<&'a BinaryArray> {
    typed_column::<BinaryArray>(batch, name).filter(|array| array.null_count() == 0)
}
