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
use writ_audit::chain::{ChainError, ChainHash, ChainState, ChainedRecordRef};
use writ_audit::record::{ControlEvent, Record, RecordBody};
use writ_audit::{detachable, merkle};
use writ_model::crypto::Sha256;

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

/// Verifies the audit records in the table's data files against the commit log and the signed
/// checkpoints, and adds the results to `report`. Returns the first lake index that it read.
///
/// Whole files before record `from` are skipped as far as a checkpoint vouches for them. `heads`
/// compares the control planes' events with the latest ones that they reported.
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
    let (skipped_files, position) = find_start_position(log, checkpoints, &files, from);
    let first_read = position.frontier.size();

    // The verifier computes `position` (the Merkle tree and each source's last record) from the
    // records, and `committed` from the log. The two must agree after every file.
    let mut verifier = RecordVerifier {
        log,
        checkpoints,
        committed: position.clone(),
        position,
        sealed: 0,
        diverged: Vec::new(),
        heads,
        report,
    };

    // A checkpoint may end exactly where we start.
    verifier.check_checkpoints_at_position();

    // The files are read in parallel, but their records must be verified in order.
    let remaining_files = files.get(skipped_files..).unwrap_or_default();
    parallel_map_ordered(
        remaining_files,
        |file| read_and_check_file(table, file),
        |committed_file, contents| {
            verifier.verify_file(committed_file, contents);
            progress(committed_file.file.end_index(), log.position.frontier.size());
        },
    );

    // Add the findings that are known only after the last record.
    let RecordVerifier { position, sealed, diverged, heads, report, .. } = verifier;
    checkpoints.check_final_record_count(position.frontier.size(), &mut report.findings);
    report.findings.extend(diverged);
    let has_read_all = first_read == 0;
    report.findings.extend(heads.finish(has_read_all));

    report.sealed = sealed;
    report.sources = position.heads.into_iter().map(|(source, head)| (source, head.seq)).collect();
    first_read
}

/// Decides where a verification that needs only the records from index `from` can start. Returns
/// the number of files to skip, and the position (the Merkle tree and each source's last record)
/// after them.
///
/// This is the last file boundary up to `from` that a signed checkpoint confirms. If there is none,
/// no file is skipped.
fn find_start_position(
    log: &DeltaLog,
    checkpoints: &TrustedCheckpoints,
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

        // Advance to the position that the log states for the end of this file.
        let file_range = (Bound::Excluded(first), Bound::Included(end));
        for (_, step) in log.steps.range(file_range) {
            position.advance(step);
        }

        // The log is not signed, so its position is trusted only if a checkpoint confirms it.
        let is_at_file_end = position.frontier.size() == end;
        if is_at_file_end && checkpoints.has_checkpoint_for_position(&position) {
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
        let mut receivers: Vec<mpsc::Receiver<R>> = Vec::with_capacity(cores);
        for worker_index in 0..cores {
            // The channel holds one result, which limits how far a worker can run ahead.
            let (sender, receiver) = mpsc::sync_channel(1);
            scope.spawn(move || {
                for item in items.iter().skip(worker_index).step_by(cores) {
                    let result = make(item);
                    // Sending fails only if the consumer has stopped.
                    if sender.send(result).is_err() {
                        return;
                    }
                }
            });
            receivers.push(receiver);
        }

        for (item, receiver) in items.iter().zip(receivers.iter().cycle()) {
            // If a worker panicked, the scope propagates the panic.
            let Ok(result) = receiver.recv() else { return };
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

/// Reads a data file, and compares its size and SHA-256 with those that were committed. Returns its
/// rows if they can be decoded, and a finding for each problem.
fn read_and_check_file(
    table: &Path,
    CommittedFile { file, sha256 }: &CommittedFile,
) -> FileReadResult {
    let mut findings = Vec::new();
    let mut report_altered = |reason| findings.push(altered_file_finding(file, reason));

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
            report_altered(error.to_string());
            return FileReadResult { rows: None, findings };
        }
    };

    let actual_size = bytes.len();
    if actual_size as u64 != file.size_bytes {
        report_altered(format!("it has {actual_size} bytes, {} were committed", file.size_bytes));
    }
    let actual_sha256 = hex::encode(Sha256::digest(&bytes));
    if actual_sha256 != *sha256 {
        report_altered(format!("its SHA-256 is {actual_sha256}, but {sha256} was committed"));
    }

    // An altered file is still decoded, so that the changed records can be identified.
    let rows = match decode_file(&bytes, &columns::schema()) {
        Ok(DecodedFile { batches, metadata_check }) => {
            if let Err(reason) = metadata_check {
                report_altered(reason);
            }
            Some(batches)
        }
        Err(reason) => {
            report_altered(reason);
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
    /// Verifies the records of one data file, which has already been read.
    ///
    /// A position is the Merkle tree and each source's last record at some point. After the file,
    /// `self.position`, computed from the records, must equal `self.committed`, stated by the
    /// commit log. If not, we continue from the log's position, so that one alteration is reported
    /// only once.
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

        // `self.log.steps` holds each file's change in position, keyed by record count. Apply
        // those that fall within this file.
        let file_range = (Bound::Excluded(file.first), Bound::Included(file.end_index()));
        for (_, step) in self.log.steps.range(file_range) {
            self.committed.advance(step);
        }

        // The two can be compared only if the log states a position for the end of this file.
        let ends_at_commit = self.log.steps.contains_key(&file.end_index());
        if ends_at_commit && self.position != self.committed {
            // A finding about a record, a column or the file itself already explains the mismatch.
            let is_already_reported = self.report.findings.len() != findings_before;
            if !is_already_reported {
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

    /// Verifies the records of `file`, and compares their number and size with the log.
    fn verify_file_records(&mut self, file: &DataFile, batches: &[RecordBatch]) {
        let findings_before = self.report.findings.len();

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

        // A replaced file would yield thousands of findings, so the excess is only counted.
        let finding_count = self.report.findings.len() - findings_before;
        if finding_count > FINDINGS_PER_FILE_MAX {
            self.report.findings.truncate(findings_before + FINDINGS_PER_FILE_MAX);
            let omitted = finding_count - FINDINGS_PER_FILE_MAX;
            self.report_altered_file(file, format!("{omitted} more findings in it"));
        }
    }

    /// Verifies each record of `batch` and adds it to the Merkle tree. Then checks that the other
    /// columns agree with the records' bytes.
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
            // A checkpoint can end in the middle of a file that was merged from several, so we look
            // for one before each record. One at a file boundary is checked by `verify_file`.
            let index = self.position.frontier.size();
            if index > file.first {
                self.check_checkpoints_at_position();
            }

            // Even a damaged record takes its place in the tree.
            let bytes = records.value(row);
            self.position.frontier.push(merkle::leaf_hash(bytes));

            // Rebuild the row that the lake should have stored. The record's bytes determine all
            // columns but the receive time, which we accept if the checkpoints make it plausible.
            let location = RecordLocation { file, index };
            let verified =
                self.verify_record(&location, sources.value(row), chains.value(row), bytes);
            let Some(mut expected_row) = verified else { continue };
            expected_row.received_at =
                received.map(|times| self.receive_time_if_plausible(index, times, row));
            expected_rows.push(expected_row);
        }

        // The columns can be compared only if every record was decoded.
        if expected_rows.len() == batch.num_rows() {
            self.check_columns_match_records(file, batch, &expected_rows);
        }
    }

    /// Verifies the record in `bytes`, and reports its problems. Returns the row that the lake
    /// should have stored for it, or `None` if the record or its chain hash cannot be decoded.
    fn verify_record(
        &mut self,
        location: &RecordLocation<'_>,
        stored_source: &str,
        stored_chain: &[u8],
        bytes: &[u8],
    ) -> Option<RecordRow> {
        // A record that was not decoded is reported with this sequence number.
        const UNKNOWN_SEQ: u64 = 0;

        let Some(chain) = ChainHash::from_slice(stored_chain) else {
            let reason = "its chain hash was edited".to_owned();
            self.report_bad_record(location, stored_source, UNKNOWN_SEQ, reason);
            return None;
        };
        let record = match Record::decode(bytes) {
            Ok(record) => record,
            Err(error) => {
                self.report_bad_record(location, stored_source, UNKNOWN_SEQ, error.to_string());
                return None;
            }
        };

        // Text and values may be missing only if an erasure order covers the record.
        let index = location.index;
        if detachable::is_detachable_stripped(bytes)
            && !self.log.erasures.iter().any(|erasure| erasure.order.covers(index, &record))
        {
            let reason = "its text and values were removed without an erasure order".to_owned();
            self.report_bad_record(location, &record.source, record.seq, reason);
        }

        self.check_chain_link(location, &record, bytes, chain);
        Some(RecordRow::new(index, &record, bytes.to_vec(), &chain.0))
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

        // A gap is a loss that the source itself has recorded, and is not tampering.
        if let RecordBody::Gap(gap) = &record.body {
            self.report.gaps.push(format!("{source}: {gap}"));
        }

        // A control-plane event may report diverged records, and must match its log's head.
        if let RecordBody::ControlEvent(event) = &record.body
            && source.starts_with(CONTROL_PLANE_PREFIX)
        {
            self.report.gaps.extend(event.gap_reason());
            self.diverged.extend(divergence_finding(event));
            self.heads.check_event_against_head(source, event);
        }
    }

    /// Checks that every column of `batch` agrees with `rows`, which were computed from the
    /// records' canonical bytes.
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

        // The columns are compared by position, so their names and order must be the same.
        let column_names = |batch: &RecordBatch| -> Vec<String> {
            batch.schema().fields().iter().map(|field| field.name().clone()).collect()
        };
        let expected_names = column_names(&expected);
        if column_names(batch) != expected_names {
            self.report_altered_file(file, "its columns are not those of the lake".to_owned());
            return;
        }

        for (position, name) in expected_names.iter().enumerate() {
            let stored_column = batch.column(position);
            let expected_column = expected.column(position);
            if stored_column == expected_column {
                continue;
            }

            // The column differs, so find the records in which it does.
            for (offset, row) in rows.iter().enumerate() {
                if stored_column.slice(offset, 1) != expected_column.slice(offset, 1) {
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
