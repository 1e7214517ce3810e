//! The part of a gate that only held statements need: impact reports, dry runs and templates.

use std::sync::Arc;

use writ_enforcement::ApprovedTemplate;
use writ_model::approval::impact::{Impact, RowChanges, RowCounts};
use writ_model::approval::template::Template;
use writ_model::{Catalog, JointDigest};
pub use writ_postgres::{DryRunObstacle, SamplePlan, fill_template};

use crate::gate::PostgresDecision;

/// A query for the rows of permanent tables that this connection has changed, for [`parse_row_counts`]. The counts can
/// include earlier transactions, so only the difference between two readings in one transaction has a
/// meaning. Every name is qualified, because the query runs in clients' sessions.
///
/// The server counts no rows of foreign tables. The first column is therefore NULL once the transaction has the
/// lock for writing to one.
pub const ROW_COUNTS_QUERY: &str = "SELECT CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_foreign_table) \
    AND EXISTS (SELECT FROM pg_catalog.pg_locks l, pg_catalog.pg_foreign_table f \
    WHERE l.relation OPERATOR(pg_catalog.=) f.ftrelid AND l.pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid() \
    AND l.mode OPERATOR(pg_catalog.=) 'RowExclusiveLock') THEN NULL ELSE pg_catalog.current_setting('track_counts') END, \
    pg_catalog.array_agg(ARRAY[o, i, u, d])::pg_catalog.text \
    FROM (SELECT c.oid::pg_catalog.int8, pg_catalog.pg_stat_get_xact_tuples_inserted(c.oid), \
    pg_catalog.pg_stat_get_xact_tuples_updated(c.oid), pg_catalog.pg_stat_get_xact_tuples_deleted(c.oid) \
    FROM pg_catalog.pg_class c WHERE c.relkind OPERATOR(pg_catalog.=) 'r' \
    AND c.relpersistence OPERATOR(pg_catalog.<>) 't' AND c.oid OPERATOR(pg_catalog.>=) '16384') t (o, i, u, d) \
    WHERE CASE WHEN (i OPERATOR(pg_catalog.+) u OPERATOR(pg_catalog.+) d) OPERATOR(pg_catalog.>) '0' \
    THEN NOT EXISTS (SELECT FROM pg_catalog.pg_identify_object('1259', o::pg_catalog.oid, '0') x \
    WHERE x.schema OPERATOR(pg_catalog.=) 'writ' AND x.name OPERATOR(pg_catalog.=) 'images') END";

/// Runs the deferred constraints and triggers, whose errors and writes belong to a statement's effect.
pub const RUN_DEFERRED_CONSTRAINTS_SQL: &str = "SET CONSTRAINTS ALL IMMEDIATE";

/// The most levels of partitioning that are followed.
const PARTITION_DEPTH_MAX: usize = 32;

/// Returns the name under which a table's rows are counted. A partition counts as its topmost parent.
pub(crate) fn counted_table_name(oid: u32, catalog: &Catalog) -> String {
    let table = catalog.relation_by_oid(oid);
    let parents = std::iter::successors(table, |it| catalog.relation_by_oid(*it.parents.first()?));
    let root = parents.take(PARTITION_DEPTH_MAX).last();
    root.map_or_else(|| format!("oid_{oid}"), |it| format!("{}.{}", it.schema, it.name))
}

/// Parses the row of [`ROW_COUNTS_QUERY`]. Returns `None` if the server does not count rows.
#[must_use]
pub fn parse_row_counts(row: &[Option<&[u8]>], catalog: &Catalog) -> Option<RowCounts> {
    let [Some(b"on"), list] = row else { return None };
    let list = std::str::from_utf8(list.unwrap_or_default()).ok()?;
    let numbers = list.split(['{', '}', ',']).filter(|number| !number.is_empty());
    let numbers: Vec<u64> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let mut counts = RowCounts::default();
    for [oid, inserted, updated, deleted] in numbers.as_chunks().0 {
        let name = counted_table_name(u32::try_from(*oid).ok()?, catalog);
        let known = counts.0.entry(name).or_default();
        *known = RowChanges {
            inserted: known.inserted.saturating_add(*inserted),
            updated: known.updated.saturating_add(*updated),
            deleted: known.deleted.saturating_add(*deleted),
        };
    }
    Some(counts)
}

/// A statement to run on a separate connection and roll back. Its intent record is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DryRunRequest {
    /// The number of its audit record in the session.
    pub number: u64,
    /// Sessions with the same digest may share one dry run.
    pub digest: JointDigest,
    /// True if this repeats a dry run after the approval. It must not reuse an earlier result.
    pub is_recheck: bool,
    /// The SQL, with masks applied.
    pub sql: String,
    /// The formats and values of its Bind message.
    pub bind: Vec<u8>,
    /// The OIDs of its parameters' types, where known.
    pub types: Vec<u32>,
    /// The session's name resolution state.
    pub names: Arc<crate::SessionNames>,
    /// The session's SET statements that can change the statement's meaning.
    pub settings: Vec<String>,
    /// What to do besides running it.
    pub plan: DryRunPlan,
}

/// The steps of a dry run that depend on its statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DryRunPlan {
    /// The conditions to check first.
    pub obstacles: Vec<DryRunObstacle>,
    /// The sample of its rows for the approvers, if the database has row images.
    pub sample: Option<SamplePlan>,
}

/// Analyses of held statements.
pub trait ApprovalSupport {
    /// Returns the deployment that the session belongs to.
    fn deployment(&self) -> Option<&writ_model::Delegation>;

    /// Returns the tables and columns to check, if a deployment's statement is held only because they may hold data.
    fn destroyed_data(&self, decision: &PostgresDecision) -> Option<writ_postgres::DestroyedData>;

    /// Returns the impact of these statements, without a dry run.
    fn impact(&self, decisions: &[&PostgresDecision]) -> Option<Impact>;

    /// Returns [`DryRunRequest::plan`], or the reason why the statement must have no dry run.
    fn check_dry_run(&self, decision: &PostgresDecision) -> Result<DryRunPlan, String>;

    /// Calls [`parse_row_counts`] with the session's catalog.
    fn parse_row_counts(&self, row: &[Option<&[u8]>]) -> Option<RowCounts>;

    /// Returns the template that covers a held statement of this session, if there is one.
    fn matching_template(&self, decision: &PostgresDecision) -> Option<Arc<ApprovedTemplate>>;

    /// Returns true if the session's open transaction has changed an object that the statement uses.
    fn uses_uncommitted_definitions(&self, decision: &PostgresDecision) -> bool;

    /// Returns true if the statement reads a column that is masked for the principal.
    fn reads_masked_columns(&self, decision: &PostgresDecision) -> bool;

    /// Returns true if the time zone or the date style could change the statement's meaning.
    fn may_use_time_settings(&self, decision: &PostgresDecision) -> bool;

    /// Returns false if the only user-defined functions that a statement runs are those of triggers.
    fn calls_user_functions(&self, decision: &PostgresDecision) -> bool;

    /// Binds a proposed template to the session's search path, and to the definitions that `sql` uses.
    fn bind_template(&self, sql: &str, template: &mut Template);
}
