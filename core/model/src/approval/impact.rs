//! The impact report of an approval request: what the statement would affect, and by how many rows.
//!
//! The report follows from the catalog and from data that the requester may read. The requester and
//! the approvers can therefore see the same report (E3).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::flow::ColumnFlow;
use crate::row_images::{Sample, SampleOutcome, UndoOutlook};
use crate::text::{display_identifier, pluralize};

/// The maximum number of entries in each list of a report.
pub const ENTRIES_MAX: usize = 100;

/// The way in which a statement comes to write a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteCause {
    /// The statement names the table.
    Direct,
    /// A foreign key's action changes the table.
    ForeignKey,
    /// A trigger may write the table.
    Trigger,
}

/// A table that a statement may write. Here and below, names are qualified with their schema.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WrittenTable {
    /// The way in which it is written.
    pub cause: WriteCause,
    /// The table.
    pub table: String,
    /// The table whose foreign key or trigger leads here. `None` for a direct write.
    pub via: Option<String>,
}

/// A view or a materialized view that reads a written table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DependentView {
    /// The view.
    pub view: String,
    /// The written table, or the other view, that it reads.
    pub reads: String,
}

/// A copy of a sensitive column into another place.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SensitiveFlow {
    /// The sensitive column.
    pub column: String,
    /// Its tag.
    pub tag: String,
    /// The table that receives its values.
    pub into: String,
    /// True if the column is masked for the requester, so that only masks are copied.
    pub masked: bool,
}

/// An earlier copy of a sensitive column of a written table. The statement does not change the copy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DownstreamCopy {
    /// The copy.
    pub column: String,
    /// The column of the written table.
    pub source: String,
}

/// The lock that DDL takes on a table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableLock {
    /// The table.
    pub table: String,
    /// PostgreSQL's name of the lock mode, such as `ACCESS EXCLUSIVE`.
    pub mode: String,
    /// True if the statement may write the whole table anew while it holds the lock.
    pub rewrites: bool,
}

/// The rows that a statement changed in one table.
#[allow(missing_docs)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowChanges {
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
}

impl RowChanges {
    /// Returns the number of rows changed in any way.
    #[must_use]
    pub fn total(self) -> u64 {
        self.inserted.saturating_add(self.updated).saturating_add(self.deleted)
    }

    fn combine_counts(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            inserted: with(self.inserted, other.inserted),
            updated: with(self.updated, other.updated),
            deleted: with(self.deleted, other.deleted),
        }
    }

    /// Describes the changes, such as "10 rows deleted".
    #[must_use]
    pub fn describe(self) -> String {
        let all =
            [(self.inserted, "inserted"), (self.updated, "updated"), (self.deleted, "deleted")];
        let some = all.into_iter().filter(|(rows, _)| *rows > 0);
        let parts: Vec<_> =
            some.map(|(rows, how)| format!("{} {how}", pluralize(rows, "row"))).collect();
        if parts.is_empty() { "no rows changed".to_owned() } else { parts.join(", ") }
    }
}

/// Changed rows by table. Tables without changes are omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RowCounts(pub BTreeMap<String, RowChanges>);

impl RowCounts {
    /// Returns the changes of one table.
    #[must_use]
    pub fn for_table(&self, table: &str) -> RowChanges {
        self.0.get(table).copied().unwrap_or_default()
    }

    /// Returns the changes that go beyond `other`.
    #[must_use]
    pub fn excess_over(&self, other: &Self) -> Self {
        let rest = self.0.iter().map(|(table, rows)| {
            (table.clone(), rows.combine_counts(other.for_table(table), u64::saturating_sub))
        });
        Self(rest.filter(|(_, rows)| rows.total() > 0).collect())
    }

    /// Returns true if no table has more inserts, updates or deletes than in `limit`.
    #[must_use]
    pub fn is_within(&self, limit: &Self) -> bool {
        self.excess_over(limit).0.is_empty()
    }

    /// Raises each count to at least that in `other`.
    pub fn raise_to_at_least(&mut self, other: &Self) {
        for (table, rows) in &other.0 {
            self.0.insert(table.clone(), self.for_table(table).combine_counts(*rows, u64::max));
        }
    }
}

/// The rows that an approval allows beyond those of the dry run, because tables change while a request waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowMargin {
    /// The margin as a share of each count.
    pub percent: u32,
    /// The smallest margin.
    pub rows_min: u32,
}

impl Default for RowMargin {
    fn default() -> Self {
        Self { percent: 10, rows_min: 10 }
    }
}

impl RowMargin {
    /// Returns `rows` plus the margin.
    #[must_use]
    pub fn add_to(self, rows: u64) -> u64 {
        let share = rows.saturating_mul(self.percent.into()) / 100;
        rows.saturating_add(share.max(self.rows_min.into()))
    }

    /// Returns the limit for `measured`. A count of 0 gets a margin only where `own` is not 0.
    #[must_use]
    pub fn row_limits_with_margin(self, measured: &RowCounts, own: &RowCounts) -> RowCounts {
        let widened = |rows: u64, own: u64| match (rows, own) {
            (0, 0) => 0,
            _ => self.add_to(rows),
        };
        let tables = measured.0.keys().chain(own.0.keys());
        let limits = tables.map(|table| {
            (table.clone(), measured.for_table(table).combine_counts(own.for_table(table), widened))
        });
        RowCounts(limits.filter(|(_, rows)| rows.total() > 0).collect())
    }
}

/// The result of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "status")]
pub enum DryRunResult {
    /// The statement ran and was rolled back.
    Measured {
        /// The rows that it changed.
        tables: RowCounts,
        /// The sample of those rows, if the database has row images.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sample: Option<Box<SampleOutcome>>,
    },
    /// The engine has no dry runs. The request's row estimate takes the place of the counts.
    Estimated {
        /// The most rows that an approval lets the statement change in the tables that it names.
        rows_max: u64,
    },
    /// There are no counts, so an approval has no row limit.
    NotMeasured {
        /// The reason, as a clause.
        reason: String,
    },
}

impl DryRunResult {
    /// Returns the result for a dry run that was skipped or did not finish.
    pub fn not_measured(reason: impl Into<String>) -> Self {
        Self::NotMeasured { reason: reason.into() }
    }

    /// Returns the counts, if there are any.
    #[must_use]
    pub fn counts(&self) -> Option<&RowCounts> {
        match self {
            Self::Measured { tables, .. } => Some(tables),
            Self::Estimated { .. } | Self::NotMeasured { .. } => None,
        }
    }
}

/// The impact of a statement or a script.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impact {
    /// The tables that it may write, direct writes first.
    pub writes: BTreeSet<WrittenTable>,
    /// The views that depend on those tables.
    pub views: BTreeSet<DependentView>,
    /// The sensitive columns that it copies.
    pub flows: BTreeSet<SensitiveFlow>,
    /// The copies into existing columns that lack the source's tags. If there are any, the request decides only these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exposures: Vec<ColumnFlow>,
    /// The columns that were filled from sensitive columns of the written tables, directly or not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub downstream: BTreeSet<DownstreamCopy>,
    /// The locks that its DDL takes.
    pub locks: BTreeSet<TableLock>,
    /// The dry run, or `None` if the rules ask for none.
    pub dry_run: Option<DryRunResult>,
    /// The most rows that an approval allows, if the dry run has measured any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<RowCounts>,
    /// Whether it could be undone. `None` if it changes no data, or if the engine has no row images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoOutlook>,
    /// True if a list was cut off at [`ENTRIES_MAX`].
    pub truncated: bool,
}

fn truncate_entries<T: Ord>(entries: &mut BTreeSet<T>) -> bool {
    let is_long = entries.len() > ENTRIES_MAX;
    *entries = std::mem::take(entries).into_iter().take(ENTRIES_MAX).collect();
    is_long
}

/// Returns a qualified name for display: without `public`, and quoted if it could pass for prose.
#[must_use]
pub fn display_name(name: &str) -> String {
    let parts = name.strip_prefix("public.").unwrap_or(name).splitn(3, '.');
    parts.map(display_identifier).collect::<Vec<_>>().join(".")
}

impl Impact {
    /// Cuts each list off at [`ENTRIES_MAX`].
    pub fn truncate(&mut self) {
        let Self { writes, views, flows, downstream, locks, .. } = self;
        self.truncated |= truncate_entries(writes)
            | truncate_entries(views)
            | truncate_entries(flows)
            | truncate_entries(downstream)
            | truncate_entries(locks);
    }

    /// Returns the counts of the dry run, if it has measured any.
    #[must_use]
    pub fn measured(&self) -> Option<&RowCounts> {
        self.dry_run.as_ref()?.counts()
    }

    fn sample_outcome(&self) -> Option<&SampleOutcome> {
        match self.dry_run.as_ref()? {
            DryRunResult::Measured { sample, .. } => sample.as_deref(),
            DryRunResult::Estimated { .. } | DryRunResult::NotMeasured { .. } => None,
        }
    }

    /// Returns the sample of the dry run, if it has taken one.
    #[must_use]
    pub fn sample(&self) -> Option<&Sample> {
        match self.sample_outcome()? {
            SampleOutcome::Taken(sample) => Some(sample),
            SampleOutcome::Skipped { .. } => None,
        }
    }

    /// Returns the row limit of an approval, if it comes from an estimate.
    #[must_use]
    pub fn estimated_rows_max(&self) -> Option<u64> {
        match self.dry_run.as_ref()? {
            DryRunResult::Estimated { rows_max } => Some(*rows_max),
            DryRunResult::Measured { .. } | DryRunResult::NotMeasured { .. } => None,
        }
    }

    /// Returns true if an approval limits the rows that the statement changes.
    #[must_use]
    pub fn has_row_limit(&self) -> bool {
        self.measured().is_some() || self.estimated_rows_max().is_some()
    }

    /// Returns the report as titled lists of sentences. Empty lists are omitted.
    #[must_use]
    pub fn sections(&self) -> Vec<(&'static str, Vec<String>)> {
        let mut incomplete = Vec::new();
        if self.truncated {
            incomplete.push(format!("lists are cut off after {ENTRIES_MAX} entries"));
        }

        let sections = [
            ("Copies", self.exposures.iter().map(ColumnFlow::describe).collect()),
            ("Dry run", self.describe_dry_run()),
            ("Limit", self.describe_limit()),
            ("Sample", Vec::from_iter(self.describe_skipped_sample())),
            ("Undo", Vec::from_iter(self.describe_undo())),
            ("Writes", self.writes.iter().map(describe_written_table).collect()),
            ("Dependent views", self.views.iter().map(describe_dependent_view).collect()),
            ("Sensitive data", self.flows.iter().map(describe_sensitive_flow).collect()),
            ("Copies downstream", self.downstream.iter().map(describe_downstream_copy).collect()),
            ("Locks", self.locks.iter().map(describe_table_lock).collect()),
            ("Incomplete", incomplete),
        ];
        sections.into_iter().filter(|(_, lines)| !lines.is_empty()).collect()
    }

    fn describe_skipped_sample(&self) -> Option<String> {
        match self.sample_outcome()? {
            SampleOutcome::Taken(_) => None,
            SampleOutcome::Skipped { reason } => Some(format!("none, because {reason}")),
        }
    }

    fn describe_undo(&self) -> Option<String> {
        // The dry run knows more than the catalog, such as which tables lack their triggers.
        let measured_obstacle = self.sample().and_then(|it| it.undo_obstacle.as_ref());

        Some(match (self.undo.as_ref()?, measured_obstacle) {
            (UndoOutlook::Impossible { reason }, _) | (_, Some(reason)) => {
                format!("cannot be undone, because {}", reason.replace(char::is_control, " "))
            }
            (UndoOutlook::Possible | UndoOutlook::Doubtful { .. }, None)
                if self.sample().is_some() =>
            {
                "can be undone, unless a later write, a trigger or a constraint prevents that"
                    .to_owned()
            }
            (UndoOutlook::Possible, None) => {
                "may be possible to undo: Writ knows no obstacle, but has not measured the rows"
                    .to_owned()
            }
            (UndoOutlook::Doubtful { reason }, None) => {
                format!("may be impossible to undo, because {reason}")
            }
            (UndoOutlook::Unknown, None) => {
                "may be impossible to undo, because Writ cannot tell what it changes".to_owned()
            }
        })
    }

    fn describe_limit(&self) -> Vec<String> {
        match self.estimated_rows_max() {
            Some(rows) => {
                vec![format!("{}, not counting cascades and triggers", pluralize(rows, "row"))]
            }
            None => self.limit.as_ref().map(|it| self.describe_row_counts(it)).unwrap_or_default(),
        }
    }

    fn describe_dry_run(&self) -> Vec<String> {
        match &self.dry_run {
            None | Some(DryRunResult::Estimated { .. }) => Vec::new(),
            Some(DryRunResult::NotMeasured { reason }) => {
                vec![format!("not measured, so an approval has no row limit: {reason}")]
            }
            Some(DryRunResult::Measured { tables, .. }) => self.describe_row_counts(tables),
        }
    }

    fn describe_row_counts(&self, counts: &RowCounts) -> Vec<String> {
        if counts.0.is_empty() {
            return vec![RowChanges::default().describe()];
        }
        let mut tables: Vec<_> = counts.0.iter().collect();
        let place = |name: &String| self.writes.iter().position(|it| it.table == *name);
        tables.sort_by_key(|(name, _)| place(name).unwrap_or(usize::MAX));
        tables
            .into_iter()
            .map(|(name, rows)| format!("{}: {}", display_name(name), rows.describe()))
            .collect()
    }
}

/// Names a written table, and what causes the write.
fn describe_written_table(WrittenTable { cause, table, via }: &WrittenTable) -> String {
    let table = display_name(table);
    let via = display_name(via.as_deref().unwrap_or(""));
    match cause {
        WriteCause::Direct => table,
        WriteCause::ForeignKey => format!("{table}, by a foreign key to {via}"),
        WriteCause::Trigger => format!("{table}, by a trigger on {via}"),
    }
}

/// Says which table a view reads.
fn describe_dependent_view(DependentView { view, reads }: &DependentView) -> String {
    format!("{} reads {}", display_name(view), display_name(reads))
}

/// Says where a sensitive column is copied, and whether it is masked.
fn describe_sensitive_flow(SensitiveFlow { column, tag, into, masked }: &SensitiveFlow) -> String {
    let masking = if *masked { "masked" } else { "unmasked" };
    format!("copies {} ({tag}, {masking}) into {}", display_name(column), display_name(into))
}

fn describe_downstream_copy(DownstreamCopy { column, source }: &DownstreamCopy) -> String {
    format!("{} was filled from {}", display_name(column), display_name(source))
}

/// Says what a lock blocks, and whether the table is rewritten.
fn describe_table_lock(TableLock { table, mode, rewrites }: &TableLock) -> String {
    let blocks = match mode.as_str() {
        "ACCESS EXCLUSIVE" => "reads and writes",
        "SHARE UPDATE EXCLUSIVE" => "only DDL and VACUUM",
        _ => "writes",
    };
    let rewrite = if *rewrites { "rewrites" } else { "does not rewrite" };
    format!("{mode} on {}: blocks {blocks}, and {rewrite} the table", display_name(table))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(table: &str, updated: u64, deleted: u64) -> RowCounts {
        RowCounts([(table.to_owned(), RowChanges { inserted: 0, updated, deleted })].into())
    }

    #[test]
    fn a_limit_applies_to_each_table_and_each_kind_of_change() {
        let limit = counts("public.a", 5, 10);
        assert!(counts("public.a", 5, 9).is_within(&limit));
        assert!(!counts("public.a", 0, 11).is_within(&limit));
        assert!(!counts("public.a", 6, 0).is_within(&limit));
        assert!(!counts("public.b", 0, 1).is_within(&limit));
    }

    #[test]
    fn the_margin_is_a_tenth_and_at_least_ten_rows() {
        for (measured, limit) in [(0, 10), (40, 50), (2_000, 2_200)] {
            let found = RowMargin::default()
                .row_limits_with_margin(&counts("a", 0, measured), &counts("a", 0, 1));
            assert_eq!(found, counts("a", 0, limit));
        }
    }

    #[test]
    fn a_table_name_cannot_forge_a_line() {
        let tables = counts("public.a: 1 row deleted\nb", 0, 900);
        let impact = Impact {
            dry_run: Some(DryRunResult::Measured { tables, sample: None }),
            ..Impact::default()
        };
        let line = r#""a\u{3a} 1 row deleted\nb": 900 rows deleted"#.to_owned();
        assert_eq!(impact.sections(), [("Dry run", vec![line])]);
    }
}
