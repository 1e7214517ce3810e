//! Retention: deletes expired records, oldest first. A legal hold overrides it. Each deletion
//! leaves a signed proof, from which all later records can still be verified.

pub mod retention_clock;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, BinaryArray, Int64Array, RecordBatch, StringArray};
use writ_audit::chain::{ChainHash, ChainState};
use writ_audit::keys::SigningKey;
use writ_audit::merkle;
use writ_audit::record::RetentionRule;
use writ_audit::retirement::Retirement;
use writ_model::time::Timestamp;

use crate::checkpoints::checkpoint_bundles;
use crate::delta::table::{DataFile, LakePosition, TableChange};
use crate::derived;
use crate::error::StoreError;
use crate::records::columns::RECORD_COLUMN;
use crate::records::data_files;
use crate::retention::retention_clock::{RetentionClock, Uptime};

/// The interval between checks for expired records.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// The maximum number of checkpoints to search for proof of the records' age.
const CHECKPOINTS_SEARCHED_MAX: usize = 10_000;
const DAY_US: i64 = 24 * 3_600 * 1_000_000;

/// The retention rule for records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetentionConfig {
    /// The number of days after receipt at which records are deleted. `None` keeps them forever.
    pub days: Option<u32>,
    /// The reason for a legal hold. Nothing is deleted while it is set.
    pub legal_hold: Option<String>,
    /// The text of an earlier hold to lift.
    pub legal_hold_lifted: Option<String>,
}

impl RetentionConfig {
    /// Returns the rule as it is written to the audit record.
    pub fn to_recorded_rule(&self) -> RetentionRule {
        RetentionRule { days: self.days, legal_hold: self.legal_hold.clone() }
    }

    /// Returns the cutoff time and a description of the rule, given a time `past` that has
    /// certainly passed. Returns `None` if nothing may be deleted.
    fn deletion_cutoff(&self, past: Timestamp) -> Option<(Timestamp, String)> {
        if self.legal_hold.is_some() {
            return None;
        }
        let days = self.days?;
        let kept_us = i64::from(days).saturating_mul(DAY_US);
        Some((Timestamp(past.0.saturating_sub(kept_us)), format!("records stay for {days} days")))
    }
}

/// Schedules the checks for expired records.
#[derive(Debug)]
pub struct RetentionScheduler {
    rule: RetentionConfig,
    clock: RetentionClock,
    uptime: Uptime,
    /// The process uptime at the last check.
    last_check: Option<Duration>,
}

impl RetentionScheduler {
    /// Creates a scheduler that applies `rule`. The first check is due immediately.
    pub fn new(rule: RetentionConfig, clock: RetentionClock, uptime: Uptime) -> Self {
        Self { rule, clock, uptime, last_check: None }
    }

    /// Returns the retention clock.
    pub(crate) fn clock_mut(&mut self) -> &mut RetentionClock {
        &mut self.clock
    }

    /// Returns the cutoff time and a description of the rule, if a check is due.
    pub(crate) fn cutoff_if_due(&mut self, now: Timestamp) -> Option<(Timestamp, String)> {
        let uptime = self.uptime.now();
        if self
            .last_check
            .is_some_and(|looked| uptime.saturating_sub(looked) < EXPIRY_CHECK_INTERVAL)
        {
            return None;
        }
        self.last_check = Some(uptime);
        self.rule.deletion_cutoff(self.clock.advance(uptime, now))
    }
}

/// The inputs of one retention run.
pub(crate) struct RetentionJob {
    /// The table's directory, and its files.
    pub(crate) table: PathBuf,
    pub(crate) files: Arc<Vec<DataFile>>,
    /// The lake's position at its first retained record.
    pub(crate) start_position: LakePosition,
    /// The cutoff time: earlier records are deleted under `rule`.
    pub(crate) cutoff: Timestamp,
    pub(crate) rule: String,
    pub(crate) lake: String,
    pub(crate) at: Timestamp,
    pub(crate) key: Arc<SigningKey>,
}

impl RetentionJob {
    /// Prepares the commit that deletes the audit records from before `self.cutoff`. Returns `None`
    /// if nothing may be deleted.
    ///
    /// The derived (summary) tables are stored in parts, each covering a range of records, and must
    /// lose the same records. The deletion therefore ends where a part ends.
    pub(crate) fn prepare_deletion(self) -> Result<Option<TableChange>, StoreError> {
        // A part has expired if its newest record was received before the cutoff.
        let lake = self.table.parent().unwrap_or(&self.table);
        let parts = derived::manifest_or_empty(lake, self.key.public_keys()).parts;
        let expired_parts = parts.iter().take_while(|part| part.newest < self.cutoff.0);
        let Some(last_expired) = expired_parts.last() else { return Ok(None) };
        let expired_end = last_expired.end_index();

        let is_already_deleted = expired_end <= self.start_position.frontier.size();
        if is_already_deleted {
            return Ok(None);
        }

        // Receive times are not signed, so a checkpoint must confirm the age of the records.
        if !self.is_sealed_before_cutoff(lake, expired_end)? {
            tracing::error!(
                end = expired_end,
                "records appear to be expired, but no checkpoint of that age seals them; keeping them; run `writ audit verify`"
            );
            return Ok(None);
        }

        // Compute the Merkle tree and each source's last record as of the last expired record.
        let position =
            advance_position(&self.table, &self.files, self.start_position, expired_end)?;
        let replaced: Vec<DataFile> =
            self.files.iter().take_while(|file| file.first < expired_end).cloned().collect();

        // The last file may also hold records that have not expired. They move to a new file.
        let mut remainder = None;
        if let Some(last_file) = replaced.last()
            && last_file.end_index() > expired_end
        {
            let batches = data_files::read_batches(&self.table, std::slice::from_ref(last_file));
            let kept_batches = batches.filter_map(|batch| match batch {
                Ok(batch) => rows_at_or_after_index(&batch, expired_end).map(Ok),
                Err(error) => Some(Err(error)),
            });
            let kept_count = last_file.end_index() - expired_end;
            let new_file = data_files::write(&self.table, expired_end, kept_count, kept_batches)?;
            remainder = Some(new_file);
        }

        // A verifier cannot hash deleted records, so we sign that position for it to start from.
        let retirement = Retirement {
            lake: self.lake,
            frontier: position.frontier.to_bytes(),
            heads: position.source_heads(),
            at: self.at,
            rule: self.rule,
        };
        let retirement = retirement.sign(&self.key);
        Ok(Some(TableChange::Retire { retirement, remainder, replaced }))
    }

    /// Returns true if a checkpoint from before the cutoff seals the records before `end`. The
    /// receive times in the files are unsigned, and so do not suffice.
    fn is_sealed_before_cutoff(&self, lake: &Path, end: u64) -> Result<bool, StoreError> {
        let keys = self.key.public_keys();
        // The first checkpoints may come from a clock that was ahead.
        for signed in
            checkpoint_bundles::covering_checkpoints(lake, end)?.take(CHECKPOINTS_SEARCHED_MAX)
        {
            if signed?.verify(keys).is_ok_and(|seal| seal.at < self.cutoff) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the rows of a batch at lake index `end` and later, if there are any.
fn rows_at_or_after_index(part: &RecordBatch, end: u64) -> Option<RecordBatch> {
    let indexes = part.column_by_name("lake_index")?.as_any().downcast_ref::<Int64Array>()?;
    let is_before = |index: &i64| u64::try_from(*index).is_ok_and(|index| index < end);
    let before = indexes.values().partition_point(is_before);
    (before < part.num_rows()).then(|| part.slice(before, part.num_rows() - before))
}

/// Advances `position` over the records before lake index `end`.
fn advance_position(
    table: &Path,
    files: &[DataFile],
    mut position: LakePosition,
    end: u64,
) -> Result<LakePosition, StoreError> {
    let malformed_file = || StoreError::State("a file has no records".to_owned());
    let file_count = files.partition_point(|file| file.first < end);
    let files_before_end = files.get(..file_count).unwrap_or_default();

    for batch in data_files::read_batches(table, files_before_end) {
        let batch = batch?;
        let sources = typed_column::<StringArray>(&batch, "source").ok_or_else(malformed_file)?;
        let seqs = typed_column::<Int64Array>(&batch, "seq").ok_or_else(malformed_file)?;
        let records =
            typed_column::<BinaryArray>(&batch, RECORD_COLUMN).ok_or_else(malformed_file)?;
        let chains = typed_column::<BinaryArray>(&batch, "chain").ok_or_else(malformed_file)?;

        for row in 0..batch.num_rows() {
            // The last file may continue beyond `end`.
            if position.frontier.size() == end {
                break;
            }

            // Each record adds a leaf to the Merkle tree, and becomes the head of its source.
            position.frontier.push(merkle::leaf_hash(records.value(row)));
            let chain = ChainHash::from_slice(chains.value(row)).ok_or_else(malformed_file)?;
            let seq = u64::try_from(seqs.value(row)).unwrap_or(0);
            position.heads.insert(sources.value(row).to_owned(), ChainState { seq, chain });
        }
    }

    Ok(position)
}

fn typed_column<'a, T: 'static>(part: &'a RecordBatch, name: &str) -> Option<&'a T> {
    part.column_by_name(name)?.as_any().downcast_ref::<T>()
}
