//! The state of one pass over a query string, by subject.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pg_query::NodeEnum;
use writ_model::{Catalog, ColumnMasks, OpaqueReason, RelationUse, StatementFacts};

use crate::analyzer::references::{ColumnReferences, NamedRelation};
use crate::analyzer::writes::{ProposedRows, WriteExtents};
use crate::mask_sql::json_masks::ComputedKeys;
use crate::mask_sql::named_columns::NamedColumns;
use crate::mask_sql::splice::Splice;
use crate::mask_sql::write_back::{AssignedNumber, MaskWriteBack};
use crate::names::scope::QueryLevel;
use crate::names::search_path::NameContext;
use crate::rare_sql::RareSql;

/// A relation, and those of its columns that are used.
#[derive(Clone, Default)]
pub(crate) struct UsedColumns {
    pub(crate) oid: u32,
    pub(crate) columns: BTreeSet<String>,
}

/// The used columns of each relation, by schema and name.
pub(super) type ColumnsByRelation = BTreeMap<String, BTreeMap<String, UsedColumns>>;

/// The catalog and the scopes in which names are resolved.
pub(crate) struct NameResolver<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) names: Cow<'a, NameContext>,
    pub(crate) levels: Vec<QueryLevel>,
    /// The CTEs in scope, each with the output columns that it is known to have.
    pub(crate) ctes: Vec<(String, Vec<String>)>,
    /// The schema qualifiers to insert.
    pub(crate) qualifiers: PendingQualifiers,
    /// True if a name counts as a read of everything that it could mean in any enclosing scope. Set
    /// for SQL that cannot be rewritten (E7).
    pub(crate) reads_all_scopes: bool,
    /// True in the pass that checks a rewrite, whose SQL has a subselect for each masked relation.
    pub(crate) checks_rewrite: bool,
    pub(crate) comparisons: usize,
    /// True if the stack was too small to follow a view.
    pub(crate) too_deep: bool,
    pub(crate) view_depth: usize,
    pub(crate) view_expansions: usize,
    pub(crate) views_seen: BTreeSet<u32>,
}

/// The effects of the query string on names and definitions.
///
/// The analysis does not predict the catalog after DDL (E11). Such a query string is decided in parts: see
/// [`crate::Analysis::needs_splitting`].
#[derive(Default)]
pub(crate) struct ScriptEffects {
    /// True if an earlier statement may change how unqualified names resolve.
    pub(crate) names_changed: bool,
    /// True if the current statement may change how unqualified names resolve.
    pub(crate) names_changing: bool,
    /// True if DDL may change what the names in a function's body refer to.
    pub(crate) has_ddl: bool,
    /// True if DDL may have changed a function, an operator or a cast.
    pub(crate) code_changed: bool,
    /// The schema and name of the relation that the statement creates. Its own constraints can refer to it.
    pub(crate) new_relation: Option<(String, String)>,
    /// The names of all relations that are created, renamed, altered or dropped.
    pub(crate) changed_names: BTreeSet<String>,
    /// True if any object that is not temporary is created, altered or dropped.
    pub(crate) changes_permanent: bool,
}

/// The facts found so far.
#[derive(Default)]
pub(crate) struct FactCollector {
    pub(crate) facts: StatementFacts,
    pub(super) reads: ColumnsByRelation,
    pub(super) writes: ColumnsByRelation,
    /// The oids of the relations that are read only through views.
    pub(super) through_views: BTreeSet<u32>,
    /// The INSERT, UPDATE, DELETE and MERGE statements found, at any depth.
    pub(crate) extents: WriteExtents,
    /// The rows that INSERTs propose.
    pub(crate) proposed: ProposedRows,
    /// True if the query string reads a setting whose name is a parameter.
    pub(crate) reads_bound_setting: bool,
    /// The reads of masked columns by definitions that can be approved.
    pub(crate) masked_definitions: BTreeSet<OpaqueReason>,
    /// True if a statement uses a name after an earlier one has changed name resolution.
    pub(crate) uses_stale_name: bool,
    /// The constructs that only some principals may use.
    pub(crate) rare_sql: BTreeSet<RareSql>,
    /// The relations that the SQL and its views name, except for those views.
    pub(crate) named_relations: BTreeSet<NamedRelation>,
    /// The column references of the SQL, in the pass that checks a rewrite.
    pub(crate) references: Option<ColumnReferences>,
}

/// The user-defined code that the query string runs.
#[derive(Default)]
pub(crate) struct CodeTracker {
    pub(crate) implicit_uses: ImplicitCodeUses,
    pub(crate) bodies: FunctionBodyCache,
    /// The functions that policy may permit by name, with their reads.
    pub(crate) code_reads: Vec<(String, StatementFacts)>,
    /// True if the current statement runs user-defined code that resolves names at execution time.
    pub(crate) ran_code: bool,
}

/// The state of a rewriting pass.
#[derive(Default)]
pub(crate) struct MaskRewriter<'a> {
    /// The masks to apply, or `None` in a pass that only records facts.
    pub(crate) masks: Option<&'a ColumnMasks>,
    /// The reads that the first pass found, or `None` in a pass that only records facts.
    pub(crate) known_reads: Option<&'a BTreeSet<RelationUse>>,
    /// The columns that the client's SQL names, if subselects may omit the others.
    pub(crate) named_columns: Option<NamedColumns>,
    /// The keys whose values must not be masks.
    pub(crate) computed_keys: ComputedKeys,
    /// The first reason why the rewrite cannot be sound.
    pub(crate) refusal: Option<OpaqueReason>,
    /// The expression that replaces the current column reference.
    pub(crate) replacement: Option<NodeEnum>,
    /// The assigned values that may be masks which the client is writing back.
    pub(crate) write_backs: Vec<MaskWriteBack>,
    /// The numbers that are assigned to columns whose mask is 0.
    pub(crate) assigned_numbers: Vec<AssignedNumber>,
    /// True if the tree was changed, so that the client's SQL must not be forwarded as it is.
    pub(crate) is_changed: bool,
    /// The masked subqueries that replaced relation names in the client's SQL.
    pub(crate) splices: Vec<Splice>,
    /// The system columns that the current query needs from its relations.
    pub(crate) system_columns: Vec<&'static str>,
    /// The positions in the SQL of the equality filters that compare real values.
    pub(crate) matched_filters: BTreeSet<i32>,
    /// The number of values that those filters try.
    pub(crate) matched_values: usize,
}

/// The properties of the clause that is being analyzed.
#[derive(Default)]
pub(crate) struct ClauseContext {
    /// True if writes are only planned, as in EXPLAIN without ANALYZE.
    pub(crate) is_plan_only: bool,
    /// The use that the current query makes of the data that it reads.
    pub(crate) retention: DataRetention,
    /// True inside a RETURNING list.
    pub(crate) in_returning: bool,
    pub(super) writing_view: bool,
    /// True if the current write removes whole rows, as DELETE does.
    pub(crate) deletes_rows: bool,
    /// True if the SQL is a function body.
    pub(crate) in_body: bool,
    /// True if the current query evaluates only a few rows.
    pub(crate) has_small_limit: bool,
}

/// The use that the current statement makes of the data that it reads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DataRetention {
    /// The data is returned to the client, or stored in its masked form.
    #[default]
    Nothing,
    /// PostgreSQL stores the expression and evaluates it later.
    Code,
    /// The rows are stored, or their values determine what happens to other rows.
    Rows,
}

/// The schema qualifiers that the analyser has found to be needed.
#[derive(Debug, Default)]
pub(crate) struct PendingQualifiers {
    pub(crate) names: SchemaQualifiers,
    /// The qualifiers for DROP and COMMENT, whose names have no locations. The key is the 1-based
    /// statement number and the index of the name.
    pub(crate) by_list_index: BTreeMap<(u32, usize), String>,
    /// The qualifiers inside DO blocks. The key is the offset of the string constant, and the offset of
    /// the name in its value.
    pub(crate) in_blocks: BTreeMap<(usize, usize), String>,
    /// The number of names so far that resolved to a temporary relation.
    pub(crate) temporary_uses: usize,
}

/// The schemas to insert, by the byte offset of the name that each qualifies.
pub(crate) type SchemaQualifiers = BTreeMap<usize, String>;

/// The cached facts of function bodies, and the state of their analysis. `None` marks a function
/// that is not known to be harmless.
#[derive(Default)]
pub(crate) struct FunctionBodyCache {
    pub(crate) facts_by_oid: BTreeMap<u32, Option<Rc<StatementFacts>>>,
    pub(crate) in_progress: BTreeSet<u32>,
    /// The functions under analysis that were called recursively. Results found since then depend
    /// on them.
    pub(crate) recursive: BTreeSet<u32>,
    /// The functions whose results depend on an analysis that is still in progress.
    pub(crate) provisional: Vec<u32>,
    pub(crate) depth: usize,
    /// The number of bodies analysed so far, under any search path.
    pub(crate) analyzed_count: usize,
    /// The functions that the current body may call. See [`compiled_functions::trusted_dynamic_sql_callees`].
    pub(crate) allowed: Vec<String>,
    /// The session's name resolution state, saved while a definition is analysed under its own.
    pub(crate) session: Option<NameContext>,
}

impl FunctionBodyCache {
    /// Clears the cache, because names resolve differently from now on.
    pub(crate) fn clear(&mut self) {
        self.facts_by_oid.clear();
        self.session = None;
    }
}

/// The constructs that can run implicit code, collected until the end of the query string.
#[derive(Default)]
pub(crate) struct ImplicitCodeUses {
    /// The locations of the calls in the client's SQL that were analysed.
    pub(crate) calls: BTreeSet<i32>,
    /// The unqualified names of the types that are used.
    pub(crate) types: BTreeSet<String>,
    /// The column types of the tables that the query string creates. They count only if something
    /// is written.
    pub(crate) new_column_types: BTreeSet<String>,
    /// True if column values may be coerced to a common type with other values.
    pub(crate) has_coercion: bool,
    /// True if any column may get its default value.
    pub(crate) defaults: bool,
    /// True if an object is created, altered or dropped.
    pub(crate) defines: bool,
}
