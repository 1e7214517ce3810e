//! Samples a few values of each column for the classifier, and keeps the findings.

pub(crate) mod empty_columns;
mod value_digests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use parking_lot::Mutex;
use writ_decision::kept_tags::ColumnEvidence;
use writ_decision::sensitivity::{
    CONCLUSIVE_PERCENT_MIN, UNCLASSIFIED, can_type_hold_personal_data, is_conclusive,
};
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::lineage::SourceColumn;
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind};

use self::value_digests::ValueDigests;
use super::table_growth::{CONCLUSIVE_SAMPLE_ROWS_MIN, RowCounts, SampleSchedule, TableRowStats};
use super::{ColumnClassifierFn, SampledColumn, TableSample};
use crate::upstream::{ConnectTarget, ResultRow};

/// The maximum number of rows sampled per table.
pub(crate) const SAMPLE_ROWS_MAX: u32 = 200;
/// The maximum length of a sampled value, in characters.
pub(crate) const SAMPLE_VALUE_CHARS_MAX: u32 = 2_000;
/// The maximum number of grown tables that are sampled again in one round, since sessions may be
/// waiting for it.
const GROWN_TABLES_PER_ROUND_MAX: usize = 8;
/// How many empty tables are sampled again in one round, in case the statistics missed their first rows.
const EMPTY_TABLES_PER_ROUND_MAX: usize = 200;
/// The highest confidence of a tag in an empty table. It is not conclusive, so that the table's first rows can correct it.
const EMPTY_TABLE_PERCENT_MAX: u8 = 60;

/// The outcome of sampling a table. Only `Rows` provides values; otherwise just the column names
/// and types are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SampleOutcome {
    Rows,
    /// The table is empty and should be sampled again later.
    Empty,
    /// The edge's login may not read the table. The privilege may be granted at any time, to the
    /// edge and to others at once.
    Refused,
    /// No rows were returned, but some may exist: row-level security hides them, or the statistics
    /// would not report their arrival.
    Hidden,
    /// The query timed out, so the table's contents are unknown.
    Busy,
    /// Another session has locked the table, and may read it in the meantime.
    Locked,
}

impl SampleOutcome {
    /// Returns true if the sample was inconclusive and should be retried.
    fn needs_retry(self) -> bool {
        matches!(self, Self::Busy | Self::Locked | Self::Refused | Self::Hidden)
    }
}

/// The error for a classifier that has panicked.
#[derive(Debug, thiserror::Error)]
#[error("the classifier failed")]
pub(crate) struct ClassifierFailed;

/// A connection that reads samples. Each engine has its own.
pub(crate) trait SampleConnection: Sized + Send + Sync + 'static {
    /// The engine's error, whose message is meant for operators.
    type Error: From<ClassifierFailed> + Display + Send + Sync;

    fn open(target: ConnectTarget<'_>) -> impl Future<Output = Result<Self, Self::Error>> + Send;
    /// Reads the statistics of the tables of `catalog`.
    fn row_counts(
        &mut self,
        catalog: &Catalog,
    ) -> impl Future<Output = Result<RowCounts, Self::Error>> + Send;
    /// Reads rows that have each column of `relation`, as text. An error means that the connection is lost.
    fn read_sample(
        &mut self,
        catalog: &Catalog,
        relation: &Relation,
        counts: &RowCounts,
    ) -> impl Future<Output = Result<(SampleOutcome, Vec<ResultRow>), Self::Error>> + Send;
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// The findings for one table, with its name and columns at the time of the sample.
#[derive(Debug)]
struct TableFindings {
    schema: String,
    name: String,
    columns: Vec<Column>,
    outcome: SampleOutcome,
    schedule: SampleSchedule,
    findings: Vec<ColumnClassification>,
    /// False if the sample could not be read. The other fields can then come from an earlier one.
    was_read: bool,
    /// The numbers of the columns that had the same value in all sampled rows.
    uniform_columns: BTreeSet<i16>,
    /// The values of the latest sample that could be read.
    values: ValueDigests,
    /// The other columns in which a column's values were before that sample, all by number.
    moved_from: BTreeMap<i16, Vec<i16>>,
}

impl TableFindings {
    fn matches_table_definition(&self, relation: &Relation) -> bool {
        self.schema == relation.schema
            && self.name == relation.name
            && self.columns == relation.columns
    }

    /// Returns the finding for the same column, even if it has been renamed since.
    fn finding_for(&self, column: &Column) -> Option<&ColumnClassification> {
        let same =
            |known: &Column| known.number == column.number && known.type_name == column.type_name;
        self.columns.iter().zip(&self.findings).find(|(known, _)| same(known)).map(|(_, f)| f)
    }

    /// Returns the findings for a relation whose definition may have changed since the sample.
    fn findings_for_current_columns(&self, relation: &Relation) -> Vec<ColumnClassification> {
        let personal = self.findings.iter().any(|finding| finding.tag.is_some());
        let now = |column: &Column| match self.finding_for(column) {
            Some(known) => {
                ColumnClassification { column: column_ref(relation, column), ..known.clone() }
            }
            None => classify_unsampled_column(relation, column, personal),
        };
        relation.columns.iter().map(now).collect()
    }

    /// Compares the values with those of an earlier result for the same table.
    fn find_moved_columns(&mut self, before: &Self) {
        if !self.was_read {
            self.values.clone_from(&before.values);
            return;
        }
        for column in &self.columns {
            let holders = self.values.former_holders(column.number, &before.values);
            if !holders.is_empty() {
                self.moved_from.insert(column.number, holders);
            }
        }
    }

    /// Keeps the confidence of the tags that an earlier sample has found too.
    fn keep_earlier_confidence(&mut self, before: &Self) {
        for (finding, column) in self.findings.iter_mut().zip(&self.columns) {
            let earlier = before.finding_for(column).filter(|it| it.tag == finding.tag);
            if let Some(earlier) = earlier.filter(|it| it.tag.is_some()) {
                finding.confidence_percent =
                    finding.confidence_percent.max(earlier.confidence_percent);
            }
        }
    }

    /// Keeps only the tags from an earlier result for the same table.
    fn with_earlier_tags(mut self, before: &Self) -> Self {
        for (finding, column) in self.findings.iter_mut().zip(&self.columns) {
            if let Some(known) = before.finding_for(column).filter(|it| it.tag.is_some()) {
                *finding = with_column_name_of(finding, known);
            }
        }
        self
    }

    /// Merges this result with an earlier one for the same table.
    fn merge_earlier_findings(mut self, before: &Self) -> Self {
        // An earlier empty sample says nothing about rows that cannot be read now. The exception is
        // a locked table, to which only the lock holder can write.
        let is_earlier_sample_usable =
            before.outcome != SampleOutcome::Empty || self.outcome == SampleOutcome::Locked;
        if self.outcome.needs_retry() && is_earlier_sample_usable {
            self.fall_back_to_earlier_findings(before);
            return self;
        }

        // If the table is or was empty, the new findings replace the earlier ones.
        if self.outcome == SampleOutcome::Empty {
            self.keep_earlier_confidence(before);
        }
        if self.outcome == SampleOutcome::Empty || before.outcome == SampleOutcome::Empty {
            return self;
        }

        self.keep_earlier_tags(before);

        // A table whose findings do not change is sampled less often.
        if self.findings == before.findings {
            self.schedule = self.schedule.with_longer_backoff_than(&before.schedule);
        }
        self
    }

    /// Restores the earlier findings of a table that could not be read this time.
    fn fall_back_to_earlier_findings(&mut self, before: &Self) {
        for (finding, column) in self.findings.iter_mut().zip(&self.columns) {
            if let Some(earlier) = before.finding_for(column) {
                *finding = with_column_name_of(finding, earlier);
            }
        }
        if self.columns == before.columns {
            self.outcome = before.outcome;
        }
        self.schedule = before.schedule.back_off_after_failure();
    }

    /// Keeps the earlier tags that still apply, so that a writer cannot hide sensitive values among
    /// harmless rows.
    fn keep_earlier_tags(&mut self, before: &Self) {
        let was_conclusive = before.schedule.row_count_at_sample() >= CONCLUSIVE_SAMPLE_ROWS_MIN;
        for (column, finding) in self.columns.iter().zip(&mut self.findings) {
            let Some(earlier) = before.finding_for(column) else { continue };
            // An unclassified column of a table that could not be read is not a real finding.
            let was_seen = !before.outcome.needs_retry() || !is_unclassified(earlier);
            if was_seen && keeps_earlier_finding(earlier, finding, was_conclusive) {
                *finding = with_added_tags_of(finding, earlier);
            }
        }
    }
}

/// Returns true if a column's earlier finding is kept after a new sample. Otherwise, anyone who can
/// write to the table could hide sensitive values among harmless rows. Replacing a finding with an
/// equivalent one would also invalidate cached decisions needlessly.
fn keeps_earlier_finding(
    known: &ColumnClassification,
    now: &ColumnClassification,
    settled: bool,
) -> bool {
    match (&known.tag, &now.tag) {
        (None, None) => is_conclusive(known) == is_conclusive(now),
        (None, Some(_)) => false,
        (Some(_), None) => settled || known.confidence_percent >= CONCLUSIVE_PERCENT_MIN,
        (Some(tag), Some(other)) => tag == other || tag.as_str() != UNCLASSIFIED,
    }
}

/// Returns `known` with the column name from the newer `finding`.
fn with_column_name_of(
    finding: &ColumnClassification,
    known: &ColumnClassification,
) -> ColumnClassification {
    ColumnClassification { column: finding.column.clone(), ..known.clone() }
}

/// Returns `known` with the column name and the additional tags from the newer `finding`.
fn with_added_tags_of(
    finding: &ColumnClassification,
    known: &ColumnClassification,
) -> ColumnClassification {
    let mut merged = with_column_name_of(finding, known);
    let found = finding.tag.iter().chain(&finding.other_tags);
    let added =
        found.filter(|tag| tag.as_str() != UNCLASSIFIED && Some(*tag) != known.tag.as_ref());

    merged.other_tags.extend(added.cloned());
    merged.pseudonym_length = finding.pseudonym_length;

    // A column that was sensitive as a whole stays so.
    if finding.tag == known.tag || !known.keys.has_no_harmless_key() {
        merged.keys.merge(&finding.keys);
    }
    merged
}

fn is_unclassified(finding: &ColumnClassification) -> bool {
    finding.tag.as_ref().is_some_and(|tag| tag.as_str() == UNCLASSIFIED)
}

fn column_ref(relation: &Relation, column: &Column) -> ColumnRef {
    ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.name.clone(),
    }
}

/// Returns the finding for a column that has not been sampled. It is tagged as unclassified if its
/// type can hold personal data, or if `personal` says that its table does.
fn classify_unsampled_column(
    relation: &Relation,
    column: &Column,
    personal: bool,
) -> ColumnClassification {
    let closed = personal || can_type_hold_personal_data(column.type_category);
    ColumnClassification {
        column: column_ref(relation, column),
        tag: closed.then(|| UNCLASSIFIED.parse().ok()).flatten(),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 0,
        reason: "not sampled yet".to_owned(),
        source: ClassificationSource::Detected,
    }
}

/// The findings for all tables of a database, by OID.
#[derive(Debug, Default)]
pub(crate) struct DatabaseFindings {
    by_table: BTreeMap<u32, TableFindings>,
    /// Tables to sample again, because they have grown or were empty.
    to_resample: BTreeSet<u32>,
    /// Those of them that may have grown while the edge was away. Their columns are no longer known to be harmless.
    maybe_grown: BTreeSet<u32>,
    /// See [`RowCounts::resets`].
    resets: Option<Vec<u8>>,
    /// Tables that existed at startup and have not been sampled since. Their previously reported
    /// classifications still apply.
    pending_since_start: Option<BTreeSet<u32>>,
    /// Increases whenever the findings may have changed.
    revision: u64,
}

impl DatabaseFindings {
    /// Returns the tables whose rows must be sampled to find sensitive columns, most urgent first.
    /// These are the new and altered tables, and those that were scheduled in `to_resample`.
    pub(crate) fn tables_due_for_sampling<'a>(
        &mut self,
        catalog: &'a Catalog,
    ) -> Vec<&'a Relation> {
        // Bring the findings up to date: forget dropped tables, and give partitions the sensitivity
        // tags of their parents.
        let still_exists = |oid: &u32| catalog.relation_by_oid(*oid).is_some_and(can_be_sampled);
        self.by_table.retain(|oid, _| still_exists(oid));
        self.inherit_partition_tags(catalog);
        self.to_resample.retain(still_exists);

        let mut due: Vec<&Relation> =
            catalog.relations().iter().filter(|relation| can_be_sampled(relation)).collect();
        // The first call records the tables that existed at startup.
        if self.pending_since_start.is_none() {
            self.pending_since_start = Some(due.iter().map(|relation| relation.oid).collect());
        }
        due.retain(|relation| {
            self.to_resample.contains(&relation.oid) || !self.has_current_findings_for(relation)
        });

        // The sort key has three parts, and `false` sorts first:
        //
        // Tables without current findings precede those that are merely sampled again. Tables from
        // startup that are not known to have rows can wait, because there may be very many.
        // Finally, newer tables (higher OIDs) come first, because a session may be waiting for a
        // new table.
        let startup_tables = self.pending_since_start.as_ref();
        due.sort_by_cached_key(|relation| {
            let existed_at_startup =
                startup_tables.is_some_and(|tables| tables.contains(&relation.oid));
            let can_wait = existed_at_startup && relation.row_estimate <= 0.0;
            let has_findings = self.has_current_findings_for(relation);
            (has_findings, can_wait, Reverse(relation.oid))
        });
        due
    }

    /// Copies the tags of partitioned tables to their partitions, regardless of a partition's own
    /// rows. A partition keeps these tags after it is detached. Otherwise its creator could fill it
    /// with harmless rows first.
    fn inherit_partition_tags(&mut self, catalog: &Catalog) {
        for part in catalog.relations() {
            let tables = part.parents.iter().filter_map(|oid| catalog.relation_by_oid(*oid));
            for table in tables.filter(|table| table.kind == RelationKind::PartitionedTable) {
                let Some(known) = self.by_table.get(&table.oid) else { continue };
                let tagged = known.findings.iter().filter(|finding| finding.tag.is_some());
                let tagged: Vec<ColumnClassification> = tagged.cloned().collect();

                let Some(own) = self.by_table.get_mut(&part.oid) else { continue };
                for (finding, of_table) in own.findings.iter_mut().flat_map(|finding| {
                    let same = tagged.iter().find(|t| t.column.column == finding.column.column);
                    same.map(|of_table| (finding, of_table))
                }) {
                    if finding.tag.is_none() {
                        finding.tag.clone_from(&of_table.tag);
                        finding.confidence_percent =
                            of_table.confidence_percent.max(CONCLUSIVE_PERCENT_MIN);
                        finding.reason = "the table that it is a partition of holds it".to_owned();
                        self.revision += 1;
                    }

                    // A key is shown only if it is harmless in every partition, however few rows one has.
                    let own_keys = finding.keys.harmless.clone();
                    finding.keys.merge(&of_table.keys);
                    if finding.keys.harmless != own_keys {
                        self.revision += 1;
                    }
                }
            }
        }
    }

    fn has_current_findings_for(&self, relation: &Relation) -> bool {
        self.by_table
            .get(&relation.oid)
            .is_some_and(|known| known.matches_table_definition(relation))
    }

    fn record_sample(&mut self, oid: u32, mut examined: TableFindings) {
        if let Some(before) = self.by_table.remove(&oid) {
            examined.find_moved_columns(&before);
            examined = match self.maybe_grown.remove(&oid) && examined.outcome.needs_retry() {
                true => examined.with_earlier_tags(&before),
                false => examined.merge_earlier_findings(&before),
            };
        }
        self.by_table.insert(oid, examined);
        self.to_resample.remove(&oid);
        self.revision += 1;
        if let Some(from_before) = &mut self.pending_since_start {
            from_before.remove(&oid);
        }
    }

    /// Returns what the latest sample has shown of a column, if it was read with the table's definition in `catalog`.
    pub(super) fn evidence(
        &self,
        catalog: &Catalog,
        column: SourceColumn,
    ) -> Option<ColumnEvidence> {
        let table = self.by_table.get(&column.relation)?;
        let relation = catalog.relation_by_oid(column.relation)?;
        if !table.was_read || !table.matches_table_definition(relation) {
            return None;
        }

        let sampled = relation.columns.iter().find(|it| it.number == column.column);
        let finding = sampled.and_then(|it| table.finding_for(it));
        Some(ColumnEvidence {
            has_pseudonyms: finding.is_some_and(|it| it.pseudonym_length.is_some()),
            has_few_rows: table.schedule.row_count_at_sample() < CONCLUSIVE_SAMPLE_ROWS_MIN,
            is_table_empty: table.outcome == SampleOutcome::Empty,
            is_uniform: table.uniform_columns.contains(&column.column),
            moved_from: table.moved_from.get(&column.column).cloned().unwrap_or_default(),
        })
    }

    /// Returns true if the table's previous sample had the same outcome.
    fn had_same_sample_outcome(&self, oid: u32, seen: SampleOutcome) -> bool {
        self.by_table.get(&oid).is_some_and(|known| known.outcome == seen)
    }

    /// Returns a counter that increases whenever the findings may have changed.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Chooses the tables to sample again, because new rows may hold sensitive data that the last
    /// sample did not show. `counts` has the server's current row statistics.
    ///
    /// Normally only a few tables are scheduled at a time. `was_away` means that the edge has been
    /// disconnected from the database, and then all due tables are scheduled at once.
    pub(crate) fn schedule_grown_table_resampling(
        &mut self,
        counts: &RowCounts,
        catalog: &Catalog,
        was_away: bool,
    ) {
        self.inherit_partition_tags(catalog);

        // A server that was paused may have reset its statistics, which then cannot show growth.
        let was_reset = self.resets != counts.resets;
        self.resets.clone_from(&counts.resets);

        let mut due_tables = Vec::new();
        for (oid, table) in &self.by_table {
            let is_due = match table.outcome {
                // The last sample failed, so it is retried after a delay.
                SampleOutcome::Busy
                | SampleOutcome::Locked
                | SampleOutcome::Refused
                | SampleOutcome::Hidden => table.schedule.has_backoff_elapsed(),
                // The last sample succeeded, so it is repeated only if the table has grown.
                SampleOutcome::Rows | SampleOutcome::Empty => {
                    let stats = counts.stats_for(catalog, *oid);
                    let may_have_grown_while_away = was_away
                        && (was_reset || table.schedule.needs_resample_ignoring_backoff(stats));
                    table.schedule.needs_resample(stats, counts.is_standby)
                        || may_have_grown_while_away
                }
            };
            if is_due {
                due_tables.push((table.schedule.sampled_at(), *oid));
            }
        }

        // The oldest samples come first, so that every table gets its turn.
        due_tables.sort_unstable();

        if was_away {
            // Until they are sampled, the columns of these tables are not known to be harmless.
            self.maybe_grown.extend(due_tables.iter().map(|(_, oid)| *oid));
        } else {
            due_tables.truncate(GROWN_TABLES_PER_ROUND_MAX);
        }
        self.to_resample.extend(due_tables.into_iter().map(|(_, oid)| oid));
    }

    /// Schedules the empty tables whose samples are oldest to be sampled again.
    pub(crate) fn schedule_empty_table_resampling(&mut self) {
        let empty =
            self.by_table.iter().filter(|(_, examined)| examined.outcome == SampleOutcome::Empty);
        let mut empty: Vec<_> =
            empty.map(|(oid, examined)| (examined.schedule.sampled_at(), *oid)).collect();
        empty.sort_unstable();
        self.to_resample
            .extend(empty.into_iter().take(EMPTY_TABLES_PER_ROUND_MAX).map(|(_, oid)| oid));
    }

    /// Returns the findings for all tables of a catalog in OID order, and whether all tables have
    /// been sampled.
    pub(crate) fn findings_for_catalog(
        &self,
        catalog: &Catalog,
    ) -> (Vec<ColumnClassification>, bool) {
        let tables = catalog.relations().iter().filter(|relation| can_be_sampled(relation));
        let mut tables: Vec<&Relation> = tables.collect();
        tables.sort_by_key(|relation| relation.oid);
        let whole = tables.iter().all(|relation| self.has_current_findings_for(relation));
        (
            tables.into_iter().flat_map(|relation| self.findings_for_relation(relation)).collect(),
            whole,
        )
    }

    fn findings_for_relation(&self, relation: &Relation) -> Vec<ColumnClassification> {
        let from_before =
            self.pending_since_start.as_ref().is_none_or(|tables| tables.contains(&relation.oid));
        match self.by_table.get(&relation.oid) {
            Some(known) if known.matches_table_definition(relation) => known.findings.clone(),
            Some(known) => known.findings_for_current_columns(relation),
            None if from_before => Vec::new(),
            // An earlier table of that name may have been reported.
            None => relation
                .columns
                .iter()
                .map(|c| classify_unsampled_column(relation, c, false))
                .collect(),
        }
    }
}

/// Reads sample rows from each table that is due, and records in `findings` which of its columns
/// are sensitive. Stops early if `is_over` returns true, which means that there is a newer catalog.
///
/// Findings made before an error are kept, and the next attempt resumes from there.
pub(crate) async fn sample_due_tables<C: SampleConnection>(
    findings: &Mutex<DatabaseFindings>,
    upstream: &mut C,
    catalog: &Catalog,
    classifier: &ColumnClassifierFn,
    is_over: impl Fn() -> bool,
) -> Result<(), C::Error> {
    let due = findings.lock().tables_due_for_sampling(catalog);
    if due.is_empty() {
        return Ok(());
    }

    let counts = upstream.row_counts(catalog).await?;
    for relation in due {
        let row_stats = counts.stats_for(catalog, relation.oid);
        let sample = upstream.read_sample(catalog, relation, &counts).await;
        // If this table broke the connection, it must not come first again and block the others. So
        // it is recorded as `Busy`, which delays its retry, and the error is returned afterwards.
        let (outcome, rows, connection_error) = match sample {
            Ok((outcome, rows)) => (outcome, rows, None),
            Err(error) => (SampleOutcome::Busy, Vec::new(), Some(error)),
        };

        // A failure is not logged again if the table's previous sample failed in the same way.
        let is_new_failure = outcome.needs_retry()
            && !findings.lock().had_same_sample_outcome(relation.oid, outcome);
        if is_new_failure {
            let table = format_args!("{}.{}", relation.schema, relation.name);
            tracing::warn!(%table, why = ?outcome, "could not sample table; columns not identified by name or type are treated as sensitive");
        }

        let table_findings =
            classify_sample(relation, outcome, &rows, row_stats, classifier).await?;
        findings.lock().record_sample(relation.oid, table_findings);

        if let Some(error) = connection_error {
            return Err(error);
        }
        if is_over() {
            break;
        }
    }
    Ok(())
}

fn can_be_sampled(relation: &Relation) -> bool {
    let kind = matches!(
        relation.kind,
        RelationKind::Table
            | RelationKind::PartitionedTable
            | RelationKind::MaterializedView
            | RelationKind::ForeignTable
    );
    kind && !relation.is_system() && !relation.columns.is_empty()
}

/// Decides which columns of `relation` are sensitive, from its sampled `rows`. Each column gets a
/// finding, which has a tag if the column is sensitive.
///
/// `outcome` says whether the sample succeeded. `row_stats` has the server's statistics at that
/// time, which determine when the table is sampled again.
async fn classify_sample(
    relation: &Relation,
    outcome: SampleOutcome,
    rows: &[ResultRow],
    row_stats: TableRowStats,
    classifier: &ColumnClassifierFn,
) -> Result<TableFindings, ClassifierFailed> {
    let mut schedule = SampleSchedule::new(row_stats, rows.len());
    let table = table_sample_from_rows(relation, rows);
    let classifier = ColumnClassifierFn::clone(classifier);
    let classified = tokio::task::spawn_blocking(move || classifier(&[table]));
    let mut findings = classified.await.map_err(|_| ClassifierFailed)?;

    // An untagged column that had no values may only look harmless. Any write can fill it, so the
    // schedule must know about it.
    let is_unmasked =
        |index: &usize| findings.get(*index).is_some_and(|finding| finding.tag.is_none());
    schedule.has_empty_column =
        empty_columns::empty_column_indexes(relation, rows).iter().any(is_unmasked);

    if outcome == SampleOutcome::Empty {
        for finding in findings.iter_mut().filter(|finding| finding.tag.is_some()) {
            finding.confidence_percent = finding.confidence_percent.min(EMPTY_TABLE_PERCENT_MAX);
        }
    }

    // The rows could not be read, and a column's name alone cannot show that it is harmless.
    if outcome.needs_retry() {
        assume_untagged_columns_are_sensitive(relation, outcome, &mut findings);
    }

    Ok(TableFindings {
        schema: relation.schema.clone(),
        name: relation.name.clone(),
        columns: relation.columns.clone(),
        outcome,
        schedule,
        findings,
        was_read: !outcome.needs_retry(),
        uniform_columns: uniform_columns(relation, rows),
        values: ValueDigests::new(relation, rows),
        moved_from: BTreeMap::new(),
    })
}

/// Returns the numbers of the columns that have one value in all `rows`. A single row shows nothing.
fn uniform_columns(relation: &Relation, rows: &[ResultRow]) -> BTreeSet<i16> {
    let [first, _, ..] = rows else { return BTreeSet::new() };
    let is_uniform = |index: usize| rows.iter().all(|row| row.get(index) == first.get(index));
    let columns = relation.columns.iter().enumerate();
    columns.filter(|(index, _)| is_uniform(*index)).map(|(_, column)| column.number).collect()
}

/// Classifies the untagged columns of a table that could not be sampled. Names alone may say that a
/// column is sensitive, but not that it is harmless.
fn assume_untagged_columns_are_sensitive(
    relation: &Relation,
    outcome: SampleOutcome,
    findings: &mut [ColumnClassification],
) {
    for (column, finding) in relation.columns.iter().zip(findings) {
        if finding.tag.is_some() {
            continue;
        }

        let assume_personal_data = true;
        *finding = classify_unsampled_column(relation, column, assume_personal_data);
        // Keys and flags stay readable, so that the table can still be joined and counted.
        if outcome != SampleOutcome::Locked && is_key_or_flag(column) {
            finding.tag = None;
        }
        if let Some(reason) = unsampled_reason(relation, outcome) {
            finding.reason = reason.to_owned();
        }
    }
}

/// Returns whether a column stays readable without a sample, so that its table can still be joined and counted.
fn is_key_or_flag(column: &Column) -> bool {
    let is_named_id =
        column.name == "id" || column.name.ends_with("_id") || column.name.ends_with("Id");
    column.type_category == 'B'
        || (is_named_id && (column.type_category == 'N' || column.type_name == "uuid"))
}

fn table_sample_from_rows(relation: &Relation, rows: &[ResultRow]) -> TableSample {
    let values = |index: usize| {
        let values = rows.iter().filter_map(|row| row.get(index)?.as_deref());
        values.map(|value| String::from_utf8_lossy(value).into_owned()).collect()
    };
    let columns = relation.columns.iter().enumerate().map(|(index, column)| SampledColumn {
        name: column.name.clone(),
        type_name: column.type_name.clone(),
        type_category: column.type_category,
        values: values(index),
    });
    TableSample {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        columns: columns.collect(),
    }
}

#[cfg(test)]
mod tests;

/// Returns why the table's rows could not be sampled, if `outcome` has a message of its own.
fn unsampled_reason(relation: &Relation, outcome: SampleOutcome) -> Option<&'static str> {
    match outcome {
        SampleOutcome::Refused => Some("the edge's login may not read the table"),
        SampleOutcome::Hidden if relation.row_security => {
            Some("row-level security hides all rows from the edge")
        }
        SampleOutcome::Hidden => {
            Some("no rows yet, and the edge would not notice their arrival at once")
        }
        _ => None,
    }
}
