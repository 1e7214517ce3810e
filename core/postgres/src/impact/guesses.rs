//! Recognizes the writes to masked columns that may have a dry run (E3).
//!
//! A rolled-back write can leave traces of whether each new value equaled the old one. An index has
//! them for each row, because an unchanged value gets no new entry. A foreign key locks the parent of each changed
//! value. Without an index or a constraint, an UPDATE that
//! gives every row the same value can tell only whether it fails.

use pg_query::{Node, NodeEnum};
use writ_model::{OpaqueReason, Relation, RelationKind, StatementFacts};

use super::{DryRunObstacle, ImpactContext, relation_and_descendants};
use crate::masking::constraint_oracles;
use crate::relation_masks;
use crate::syntax_tree::parse;

/// Returns the condition that remains to be checked, if the statement is a plain UPDATE that assigns only constants and
/// parameters to masked columns, and whose counts and constraints do not depend on masked values. Otherwise, returns `None`.
#[must_use]
pub fn check_single_guess(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'_>,
) -> Option<DryRunObstacle> {
    let ImpactContext { catalog, masks, .. } = context;
    let [write] = Vec::from_iter(&facts.writes)[..] else { return None };
    let table = catalog.relation_by_oid(write.oid)?;

    // The counts would tell how many rows move to another partition.
    let is_plain_table = table.kind == RelationKind::Table
        && table.parents.is_empty()
        && relation_and_descendants(catalog, table.oid).into_iter().all(|oid| oid == table.oid);
    let tests_constraint = !constraint_oracles::probed_constraints(catalog, masks, facts)
        .is_empty()
        || constraint_oracles::removes_masked_unique_values(catalog, masks, facts);
    if !is_plain_table || table.row_security || tests_constraint {
        return None;
    }

    let extra_levels = 0;
    let check = || assigns_only_constants(text, table, context).map(Some);
    if parse::with_enough_stack(text, extra_levels, check) != Ok(true) {
        return None;
    }

    let masked = relation_masks(catalog, masks, table);
    let assigned = table.columns.iter().filter(|it| write.columns.contains(&it.name));
    let guessed = assigned.filter(|it| masked.contains_key(&it.name)).map(|it| it.number);
    Some(DryRunObstacle {
        query: dependents_sql(table.oid, guessed),
        reason: "it changes a column that is masked for the requester, and that an index or a constraint uses",
    })
}

/// Returns a query for the indexes and the constraints of a table that use one of `columns`, a generated column or the whole row.
fn dependents_sql(table: u32, columns: impl Iterator<Item = i16>) -> String {
    let numbers: Vec<String> = columns.map(|number| number.to_string()).collect();
    let numbers = numbers.join(",");
    format!(
        "SELECT FROM pg_index JOIN pg_attribute ON attrelid = indrelid \
         WHERE indrelid = {table} AND (attnum = ANY ('{{{numbers}}}') OR attgenerated <> '') \
         AND (attnum = ANY (indkey) OR concat(indexprs, indpred) ~ (':varattno (0|' || attnum || ') ')) \
         UNION ALL SELECT FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey) \
         WHERE conrelid = {table} AND contype IN ('c', 'f') AND (attnum = ANY ('{{{numbers}}}') OR attgenerated <> '')"
    )
}

fn assigns_only_constants(
    text: &str,
    table: &Relation,
    context: ImpactContext<'_>,
) -> Result<bool, OpaqueReason> {
    let tree = parse::parse(text)?;
    let statement = tree.stmts.first().and_then(|raw| raw.stmt.as_deref()?.node.as_ref());
    let Some(NodeEnum::UpdateStmt(update)) = statement else { return Ok(false) };

    let masked = relation_masks(context.catalog, context.masks, table);
    let is_harmless = |node: &Node| {
        let Some(NodeEnum::ResTarget(target)) = &node.node else { return false };
        !masked.contains_key(&target.name)
            || (target.indirection.is_empty() && target.val.as_deref().is_some_and(is_constant))
    };
    Ok(update.with_clause.is_none() && update.target_list.iter().all(is_harmless))
}

fn is_constant(node: &Node) -> bool {
    let value = match &node.node {
        Some(NodeEnum::TypeCast(cast)) => cast.arg.as_deref().and_then(|it| it.node.as_ref()),
        other => other.as_ref(),
    };
    matches!(value, Some(NodeEnum::AConst(_) | NodeEnum::ParamRef(_)))
}
