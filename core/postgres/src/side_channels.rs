//! Closes the side channels in PostgreSQL's reports of its own activity: WAL, positions, buffers,
//! statistics and counters.
//!
//! The cost of a write leaks information about the values that it replaced. For example, a page
//! image is shorter by what the old and new rows share, and a row with unchanged indexed columns
//! needs no index entry. A masked principal therefore sees only an allowlist of system columns,
//! functions, and options of EXPLAIN and VACUUM (E3).

use std::collections::BTreeSet;
use std::sync::Arc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::mask::{ColumnMask, DeclaredView, SERVER_ACTIVITY_TAG};
use writ_model::{
    Catalog, ColumnMasks, MaskKind, OpaqueReason, Relation, RelationKind, StatementFacts,
    StatementKind, Tag,
};

use crate::builtin_functions::{self, FunctionDisclosure};
use crate::mask_sql::mask;
use crate::statements::utility::is_option_off;
use crate::system_catalogs::SystemColumn;

/// The allowlist of system relations and their columns.
const SYSTEM_RELATION_ALLOWLIST: &str = include_str!("known/relations.txt");
/// The column that represents all server activity columns when policy is evaluated.
pub const SERVER_ACTIVITY_COLUMN: SystemColumn = ("pg_catalog", "pg_stat_wal", "wal_bytes");
/// The further columns that [`writ_model::mask::SERVER_STATISTICS_TAG`] shows.
const STATISTICS_ALLOWLIST: &str = include_str!("known/statistics.txt");
/// The column that represents the part of server activity that measures no WAL, when policy is evaluated.
pub const SERVER_STATISTICS_COLUMN: SystemColumn =
    ("pg_catalog", "pg_stat_user_tables", "n_dead_tup");
/// The column with the SQL of each session.
const SESSION_SQL_COLUMN: SystemColumn = ("pg_catalog", "pg_stat_activity", "query");
/// The EXPLAIN options that report the plan and row counts, but no server activity.
const SAFE_EXPLAIN_OPTIONS: [&str; 8] =
    ["analyze", "verbose", "costs", "settings", "generic_plan", "timing", "summary", "format"];

/// Returns the allowed columns of a system relation, or `None` if all are allowed.
fn allowed_system_columns(
    allowlist: &'static str,
    relation: &str,
) -> Option<BTreeSet<&'static str>> {
    for line in allowlist.lines().filter(|line| !line.starts_with('#')) {
        match line.split_once(':') {
            Some((name, columns)) if name == relation => {
                return Some(columns.split_whitespace().collect());
            }
            None if line.split_whitespace().any(|name| name == relation) => return None,
            _ => {}
        }
    }
    Some(BTreeSet::new())
}

/// Returns the built-in functions and system relations that are not classified. Access to them is
/// denied by default (E2).
#[must_use]
pub fn unclassified_builtins(catalog: &Catalog) -> Vec<String> {
    let unsaid = |name: &str| {
        let closed =
            builtin_functions::is_untrusted(name) || builtin_functions::runs_dynamic_sql(name);
        !closed
            && builtin_functions::classify_disclosure(catalog, name) == FunctionDisclosure::Unknown
    };
    let own = catalog.functions().iter().filter(|f| builtin_functions::is_system_schema(&f.schema));
    let functions: BTreeSet<&str> = own.map(|f| f.name.as_str()).collect();
    let functions = functions.into_iter().filter(|name| unsaid(name)).map(str::to_owned);
    let listed = |relation: &str| {
        let lines = SYSTEM_RELATION_ALLOWLIST.lines().filter(|line| !line.starts_with('#'));
        lines
            .flat_map(|line| line.split(':').next().unwrap_or_default().split_whitespace())
            .any(|name| name == relation)
    };
    let rows = |r: &&Relation| matches!(r.kind, RelationKind::Table | RelationKind::View);
    let relations = catalog.relations().iter().filter(rows);
    let relations = relations.filter(|r| r.schema == "pg_catalog" && !listed(&r.name));
    functions.chain(relations.map(|r| format!("relation {}", r.name))).collect()
}

/// Returns true if a statement with these facts may show what masks on server activity hide.
#[must_use]
pub fn may_read_server_activity(facts: &writ_model::StatementFacts) -> bool {
    let is_activity = |read: &writ_model::RelationUse| match read.schema.as_str() {
        "pg_catalog" if read.name == SESSION_SQL_COLUMN.1 => {
            read.columns.contains(SESSION_SQL_COLUMN.2)
        }
        "pg_catalog" => allowed_system_columns(SYSTEM_RELATION_ALLOWLIST, &read.name)
            .is_some_and(|shown| read.columns.iter().any(|it| !shown.contains(it.as_str()))),
        _ => false,
    };
    let mut functions = facts.functions.iter().filter_map(|it| it.strip_prefix("pg_catalog."));
    facts.kinds.contains(&writ_model::StatementKind::Explain)
        || facts.reads.iter().any(is_activity)
        || functions.any(builtin_functions::reports_server_activity)
}

/// Adds masks for the system columns that report server activity. After [`show_server_activity`], statistics stay visible.
pub fn mask_server_activity(catalog: &Catalog, masks: &mut ColumnMasks) {
    masks.hide_activity_stats();
    let Ok(tag) = SERVER_ACTIVITY_TAG.parse::<Tag>() else { return };

    let of_server = |relation: &&Relation| relation.schema == "pg_catalog";
    for relation in catalog.relations().iter().filter(of_server) {
        let Some(mut shown) = allowed_system_columns(SYSTEM_RELATION_ALLOWLIST, &relation.name)
        else {
            continue;
        };
        if masks.shows_activity_stats() {
            let Some(statistics) = allowed_system_columns(STATISTICS_ALLOWLIST, &relation.name)
            else {
                continue;
            };
            shown.extend(statistics);
        }

        for column in relation.columns.iter().filter(|c| !shown.contains(c.name.as_str())) {
            let mask = ColumnMask { kind: MaskKind::Null, tag: tag.clone() };
            masks.insert(&relation.schema, &relation.name, &column.name, mask);
        }
    }
}

/// Adds the views that are declared safe to a principal's masks. If one applies, the counters of scans are masked too,
/// because they count the rows that its conditions select. A principal that may see statistics keeps them.
pub fn apply_declared_views(
    catalog: &Catalog,
    views: &[Arc<DeclaredView>],
    masks: &mut ColumnMasks,
) {
    masks.add_declared_views(views);
    if !hides_scan_counters(masks) {
        return;
    }
    let Ok(tag) = SERVER_ACTIVITY_TAG.parse::<Tag>() else { return };

    for relation in catalog.relations().iter().filter(|it| it.schema == "pg_catalog") {
        let is_counter =
            |name: &str| relation.name.starts_with("pg_stat_") && name.ends_with("_scan");
        for column in relation.columns.iter().filter(|it| is_counter(&it.name)) {
            let mask = ColumnMask { kind: MaskKind::Null, tag: tag.clone() };
            masks.insert(&relation.schema, &relation.name, &column.name, mask);
        }
    }
}

fn hides_scan_counters(masks: &ColumnMasks) -> bool {
    !masks.shows_activity_stats() && masks.declared_views().any(|view| view.is_current)
}

/// Gives a principal that may see server statistics the SQL of other sessions, without its literals. A mask other than the
/// default one was chosen by a rule, and stays.
pub fn show_server_activity(masks: &mut ColumnMasks) {
    masks.show_activity_stats();
    let (schema, relation, column) = SESSION_SQL_COLUMN;
    let mask = masks.masks_of_relation(schema, relation).and_then(|it| it.get(column));
    if let Some(mask) = mask.filter(|it| it.kind == MaskKind::Redact).cloned() {
        masks.insert(schema, relation, column, ColumnMask { kind: MaskKind::SqlText, ..mask });
    }
}

/// Decides whether EXPLAIN may show its cost and row estimates to a user with masked columns.
/// Estimates come from statistics of the real values, so they could reveal those.
///
/// They are safe if each mask is a constant that does not mention its column, because the planner
/// then never consults those statistics. Returns masks of that form to rewrite the statement with.
/// Returns `None` if the estimates must be removed, which includes the case that these masks would
/// change the statement's results (apart from NULL).
pub(crate) fn masks_for_estimates(
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> Option<ColumnMasks> {
    // Estimates are shown only for a single read, and to a principal that may see statistics.
    let explains_one_read = facts.statements == 1
        && facts.kinds.contains(&StatementKind::Explain)
        && facts.executes.is_empty()
        && facts.writes.is_empty()
        && !facts.may_write();
    if !explains_one_read || !masks.shows_activity_stats() {
        return None;
    }

    // Policy may let equality filters match the real values of a masked column. The returned masks
    // do not allow that, so they could give other results.
    if masks.may_match_any_column() {
        return None;
    }

    // Every masked column that the statement reads must already have a constant mask.
    for read in &facts.reads {
        let Some(relation_masks) = masks.masks_of_relation(&read.schema, &read.name) else {
            continue;
        };
        // A system relation's mask always refers to its column.
        let is_system = builtin_functions::is_system_schema(&read.schema);
        for (column, mask) in relation_masks {
            let is_constant = !is_system && matches!(mask.kind, MaskKind::Redact | MaskKind::Null);
            if read.columns.contains(column) && !is_constant {
                return None;
            }
        }
    }

    // With these masks, the rewritten statement mentions no masked column, even through a view.
    let mut constant_masks = masks.clone();
    constant_masks.replace_with_constants();
    constant_masks.mark_for_limited_role();
    Some(constant_masks)
}

/// Returns a reason for each function in `facts` that reports server activity.
pub(crate) fn server_activity_call_reasons(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> Vec<OpaqueReason> {
    if !masks.hides_activity_stats() {
        return Vec::new();
    }
    let of_server = facts.functions.iter().filter_map(|name| name.strip_prefix("pg_catalog."));
    let hides_scans = hides_scan_counters(masks);
    let telling = of_server.filter(|name| {
        builtin_functions::classify_disclosure(catalog, name) != FunctionDisclosure::Nothing
            || (hides_scans && matches!(*name, "pg_stat_get_numscans" | "pg_stat_get_lastscan"))
    });
    telling.map(|name| OpaqueReason::UntrustedFunction(name.to_owned())).collect()
}

/// Returns true if a statement's options may need to be restricted: EXPLAIN of a prepared statement
/// or of relations with masked columns, and maintenance commands, which report counts.
///
/// The result depends only on the facts, because statements with the same facts share a decision.
pub(crate) fn options_may_leak(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    if !masks.hides_activity_stats() {
        return false;
    }
    let hidden = |oid: u32| {
        let relation = catalog.relation_by_oid(oid);
        relation.is_some_and(|r| !mask::effective_column_masks(catalog, masks, r, false).is_empty())
    };
    let mut used = facts.reads.iter().chain(&facts.writes);
    if facts.kinds.contains(&StatementKind::Maintenance) {
        // Without a name it is about all relations.
        return facts.reads.is_empty() || used.any(|used| hidden(used.oid));
    }
    facts.kinds.contains(&StatementKind::Explain)
        && (!facts.executes.is_empty() || used.any(|used| hidden(used.oid)))
}

/// Removes the options of EXPLAIN and of maintenance commands that could reveal masked values.
///
/// `hides_activity` removes the options that make PostgreSQL report its activity, except BUFFERS
/// if `masks` show statistics. `hides_costs` turns off the planner's estimates in EXPLAIN.
/// Returns true if the query string is one statement, and that statement loses its estimates.
pub(crate) fn strip_leaking_options(
    tree: &mut pb::ParseResult,
    masks: &ColumnMasks,
    hides_activity: bool,
    hides_costs: bool,
) -> bool {
    let is_only_statement = tree.stmts.len() == 1;
    let mut lost_costs = false;

    for raw_statement in &mut tree.stmts {
        let Some(statement) = raw_statement.stmt.as_deref_mut() else { continue };
        match statement.node.as_mut() {
            Some(NodeEnum::ExplainStmt(explain)) => {
                if hides_activity {
                    remove_activity_options(&mut explain.options, masks);
                }
                // The planner's estimates come from statistics of the values behind the masks.
                if hides_costs {
                    let were_costs_off = explain.options.iter().any(turns_costs_off);
                    lost_costs = is_only_statement && !were_costs_off;
                    explain.options.retain(|option| option_name(option) != "costs");
                    explain.options.push(build_disabled_option("costs"));
                }
            }
            // Maintenance commands report their activity under VERBOSE.
            Some(NodeEnum::VacuumStmt(vacuum)) if hides_activity => {
                remove_verbose(&mut vacuum.options)
            }
            Some(NodeEnum::ClusterStmt(cluster)) if hides_activity => {
                remove_verbose(&mut cluster.params)
            }
            Some(NodeEnum::ReindexStmt(reindex)) if hides_activity => {
                remove_verbose(&mut reindex.params)
            }
            _ => {}
        }
    }

    lost_costs
}

fn remove_verbose(options: &mut Vec<Node>) {
    options.retain(|option| option_name(option) != "verbose");
}

fn option_name(option: &Node) -> &str {
    match &option.node {
        Some(NodeEnum::DefElem(option)) => &option.defname,
        _ => "",
    }
}

fn build_disabled_option(option: &str) -> Node {
    let value = NodeEnum::String(pb::String { sval: "off".to_owned() });
    let option = pb::DefElem {
        defname: option.to_owned(),
        arg: Some(Box::new(Node { node: Some(value) })),
        defaction: pb::DefElemAction::DefelemUnspec.into(),
        ..pb::DefElem::default()
    };
    Node { node: Some(NodeEnum::DefElem(Box::new(option))) }
}

/// Removes the options of EXPLAIN that report activity, except BUFFERS if `masks` show statistics.
fn remove_activity_options(options: &mut Vec<Node>, masks: &ColumnMasks) {
    let shows_buffers = masks.shows_activity_stats();
    options.retain(|option| match option_name(option) {
        "buffers" => shows_buffers,
        name => SAFE_EXPLAIN_OPTIONS.contains(&name),
    });
    // Since PostgreSQL 18, ANALYZE implies BUFFERS.
    if !shows_buffers {
        options.push(build_disabled_option("buffers"));
    }
}

/// Returns true if an option of EXPLAIN is `COSTS OFF`.
fn turns_costs_off(option: &Node) -> bool {
    let Some(NodeEnum::DefElem(option)) = &option.node else { return false };
    option.defname == "costs" && is_option_off(option)
}
