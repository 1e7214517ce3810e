//! Finds the view definitions that do more with a masked column than show it.
//!
//! A principal who sees the real values may copy such a view. Its filters and its order then pass on no tag, but reveal the
//! values to its author.

use std::collections::BTreeSet;
use std::sync::Arc;

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::lineage::IndirectUse;
use writ_model::{Catalog, ColumnMasks, MaskKind, StatementFacts};

use super::masked::{MaskComputation, find_computations_on_masks};
use super::{LineagePass, ViewExpansion};
use crate::names::search_path::{NameContext, ResolvedRelation};

/// Returns true if `tree` defines a view that computes with masked columns or sorts by them, or replaces a view that others
/// may compute on. Comparing two hashed columns is allowed.
pub(crate) fn defines_view_computing_on_masks(
    mut tree: pb::ParseResult,
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
) -> bool {
    for raw in &mut tree.stmts {
        raw.stmt = match raw.stmt.take().and_then(|statement| statement.node) {
            Some(NodeEnum::ViewStmt(view)) if replaces_used_view(&view, catalog, names) => {
                return true;
            }
            Some(NodeEnum::ViewStmt(view)) => view.query,
            _ => None,
        };
    }

    // Another reader of the view would compare real values with the stored ones.
    let mut masks = masks.clone();
    masks.set_stored_pseudonyms(Arc::default());

    let uses = find_computations_on_masks(&tree, facts, catalog, names, &masks, &BTreeSet::new());
    let is_exact =
        |it: &MaskComputation| it.misuse.is_none() && matches!(it.mask.kind, MaskKind::Hash { .. });
    !uses.computations.iter().all(is_exact) || sorts_by_mask(&tree, catalog, names, &masks)
}

fn replaces_used_view(view: &pb::ViewStmt, catalog: &Catalog, names: &NameContext) -> bool {
    let Some(name) = view.view.as_ref() else { return false };
    let ResolvedRelation::Relation(replaced) =
        names.resolve_relation_name(catalog, &name.schemaname, &name.relname)
    else {
        return false;
    };

    let mut dependents = catalog.implicit_code().dependents.iter();
    view.replace && dependents.any(|(used, user)| *used == replaced.oid && *user != replaced.oid)
}

fn sorts_by_mask(
    tree: &pb::ParseResult,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
) -> bool {
    let mut pass = LineagePass::new(catalog, names, ViewExpansion::Views);
    pass.masks = Some(masks);
    for statement in tree.stmts.iter().filter_map(|raw| raw.stmt.as_deref()) {
        pass.trace_statement(statement);
    }

    let mut sort_keys = pass.lineage.uses.iter().filter(|(usage, _)| *usage == IndirectUse::Order);
    sort_keys.any(|(_, source)| pass.mask_lookup().find(*source).is_some())
}
