//! Predicts whether a held statement can be undone, and plans the sample of its dry run.

use std::collections::BTreeSet;

use writ_model::approval::impact::{WriteCause, display_name};
use writ_model::implicit_code::RelationConstraintKind;
use writ_model::mask::ColumnMask;
use writ_model::row_images::{ColumnsByTable, UndoOutlook};
use writ_model::{
    Catalog, MaskKind, OpaqueReason, Relation, RelationKind, StatementFacts, StatementKind as Kind,
};

use super::{DryRunScope, ImpactContext, qualified_name, relation_and_descendants, written_tables};
use crate::relation_masks;

/// The schema of the row images.
pub(crate) const SCHEMA: &str = "writ";

/// Returns true if the database has row images.
#[must_use]
pub fn is_installed(catalog: &Catalog) -> bool {
    catalog.functions_named("capture").any(|function| function.schema == SCHEMA)
}

/// What the sample of a dry run needs to know about its statement.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SamplePlan {
    /// The columns that the statement assigns.
    pub assigned: ColumnsByTable,
    /// The columns on whose real values its rows and their new values may depend.
    pub sources: ColumnsByTable,
    /// A query on the system catalogs for further sources, which the conditions of triggers read. A row has a table and a column.
    pub condition_sources_query: String,
}

/// Plans the sample of a statement whose dry run has `scope`. Returns `None` if the database has no row images.
///
/// `matches_masked_values` is true if the statement has a `Match` filter, which sees through the requester's masks.
#[must_use]
pub fn plan_sample(
    facts: &StatementFacts,
    scope: &DryRunScope,
    matches_masked_values: bool,
    context: ImpactContext<'_>,
) -> Option<SamplePlan> {
    let ImpactContext { catalog, masks, .. } = context;
    if !is_installed(catalog) {
        return None;
    }

    let mut plan = SamplePlan {
        condition_sources_query: scope.condition_reads_sql(),
        ..SamplePlan::default()
    };
    for write in &facts.writes {
        for table in with_descendants(write.oid, catalog) {
            plan.assigned.entry(qualified_name(table)).or_default().extend(write.columns.clone());
        }
    }

    // A trigger can change any value of a row, skip the row, or add others.
    for read in facts.reads.iter().chain(&scope.key_reads).chain(&scope.code_reads) {
        let mut columns = read.columns.clone();
        if let Some(relation) = catalog.relation_by_oid(read.oid)
            && !matches_masked_values
            && !read.through_view
        {
            // The statement has seen only constants in place of these columns.
            let masked = relation_masks(catalog, masks, relation);
            let is_constant =
                |mask: &ColumnMask| matches!(mask.kind, MaskKind::Redact | MaskKind::Null);
            columns.retain(|name| !masked.get(name).is_some_and(is_constant));
        }
        plan.sources.entry(format!("{}.{}", read.schema, read.name)).or_default().extend(columns);
    }
    Some(plan)
}

fn with_descendants(oid: u32, catalog: &Catalog) -> impl Iterator<Item = &Relation> {
    relation_and_descendants(catalog, oid).into_iter().filter_map(|it| catalog.relation_by_oid(it))
}

/// Predicts whether these statements can be undone. Returns `None` if they change neither rows nor definitions.
///
/// `is_captured` is true if the session's changes get row images wherever those are installed.
#[must_use]
pub fn predict_undo(
    statements: &[(&str, &StatementFacts)],
    is_captured: bool,
    context: ImpactContext<'_>,
) -> Option<UndoOutlook> {
    let all_facts = || statements.iter().map(|(_, facts)| *facts);
    let kinds: BTreeSet<Kind> = all_facts().flat_map(|it| it.kinds.iter().copied()).collect();
    let has_any = |wanted: &[Kind]| wanted.iter().any(|kind| kinds.contains(kind));

    let changes_definitions = has_any(&[Kind::Create, Kind::Alter, Kind::AlterNew, Kind::Drop]);
    let is_opaque = has_any(&[Kind::Do, Kind::Call, Kind::Unknown])
        || all_facts().flat_map(|it| &it.opaque).any(hides_writes);
    if !changes_definitions && !is_opaque && all_facts().all(|it| it.writes.is_empty()) {
        return None;
    }

    let obstacle = if changes_definitions {
        Some("it changes the schema")
    } else if has_any(&[Kind::Truncate]) {
        Some("it truncates a table")
    } else if !is_installed(context.catalog) {
        Some("this database has no row images (see writ changes enable)")
    } else if !is_captured {
        Some("the requester's changes get no row images")
    } else {
        None
    };
    if let Some(reason) = obstacle {
        return Some(UndoOutlook::Impossible { reason: reason.to_owned() });
    }

    Some(match all_facts().find_map(|facts| find_table_obstacle(facts, context)) {
        Some(reason) => UndoOutlook::Doubtful { reason },
        None if is_opaque => UndoOutlook::Unknown,
        None => UndoOutlook::Possible,
    })
}

/// Returns true if a statement that is opaque for this reason may write more than its facts say.
fn hides_writes(reason: &OpaqueReason) -> bool {
    match reason {
        OpaqueReason::Syntax(_)
        | OpaqueReason::Limit(_)
        | OpaqueReason::UnknownNode(_)
        | OpaqueReason::UnknownRelation(_)
        | OpaqueReason::UntrustedFunction(_)
        | OpaqueReason::DynamicSql(_)
        | OpaqueReason::Session(_)
        | OpaqueReason::UnverifiedCall(_) => true,
        OpaqueReason::UnknownColumn(_)
        | OpaqueReason::Rewrite(_)
        | OpaqueReason::Oracle(_)
        | OpaqueReason::Comparison(_)
        | OpaqueReason::Replacement(_)
        | OpaqueReason::StoredCode(_)
        | OpaqueReason::Undo(_) => false,
    }
}

/// Returns the reason why one of a statement's tables could not be restored.
fn find_table_obstacle(facts: &StatementFacts, context: ImpactContext<'_>) -> Option<String> {
    let catalog = context.catalog;

    for reached in written_tables(facts, context) {
        for table in with_descendants(reached.table.oid, catalog) {
            let name = display_name(&qualified_name(table));
            if table.kind == RelationKind::ForeignTable {
                return Some(format!("{name} is a foreign table"));
            }

            // A history table, which only triggers fill, needs no key.
            let needs_key =
                table.kind == RelationKind::Table && reached.cause != WriteCause::Trigger;
            let has_key = catalog.constraints(table.oid).any(|constraint| {
                constraint.relation == table.oid
                    && constraint.kind == RelationConstraintKind::Primary
            });
            if needs_key && !has_key {
                return Some(format!("{name} has no primary key"));
            }
        }
    }
    None
}
