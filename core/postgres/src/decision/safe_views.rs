//! Finds the views that are declared safe, and refuses the uses that a declaration does not cover.

use std::sync::Arc;

use writ_decision::sensitivity::KnownColumns;
use writ_model::facts::SessionEffect;
use writ_model::mask::DeclaredView;
use writ_model::{
    Catalog, Denial, OpaqueReason, PrincipalKind, RelationUse, StatementFacts, StatementKind,
};

use super::request::DecisionRequest;
use crate::masking::safe_views::check_declaration;

/// The rule that the refusals of this module name.
pub(crate) const SAFE_VIEW_RULE: &str = "safe-view";

/// Returns the views of a catalog that have a declaration, including those whose declaration has lapsed.
#[must_use]
pub fn declared_views(known: &KnownColumns, catalog: &Catalog) -> Vec<Arc<DeclaredView>> {
    let mut views = Vec::new();
    for (name, tag) in known.safe_view_declarations() {
        let relation = catalog.relation(&name.schema, &name.relation);
        if let Some(view) = relation.filter(|it| it.definition.is_some()) {
            views.extend(check_declaration(view, catalog, tag.as_str()).map(Arc::new));
        }
    }
    views
}

/// Returns the denial of a statement that reads a view whose declaration has lapsed, or explains, writes or locks a safe view.
pub(crate) fn find_denial(request: &DecisionRequest<'_>, facts: &StatementFacts) -> Option<Denial> {
    use StatementKind as K;
    let has_kind = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));
    let changes_rows = has_kind(&[K::Insert, K::Update, K::Delete, K::Merge, K::CopyIn]);
    let reads_rows = changes_rows || has_kind(&[K::Select, K::CopyOut]);

    let is_safe = |used: &&RelationUse| request.masks.is_safe_view(used.oid);
    if changes_rows
        && let Some(RelationUse { schema, name, .. }) = facts.writes.iter().find(is_safe)
    {
        return Some(Denial {
            reason: format!(
                "{schema}.{name} is a safe view, which masked principals can only read"
            ),
            next_step: "change its tables directly".into(),
        });
    }
    if has_kind(&[K::Explain])
        && let Some(RelationUse { schema, name, .. }) = facts.reads.iter().find(is_safe)
    {
        return Some(Denial {
            reason: format!(
                "the plan of the safe view {schema}.{name} would reveal more about masked columns than its result"
            ),
            next_step: "leave out EXPLAIN or the view".into(),
        });
    }
    if facts.session.contains(&SessionEffect::RowLocks)
        && let Some(RelationUse { schema, name, .. }) = facts.reads.iter().find(is_safe)
    {
        return Some(Denial {
            reason: format!("{schema}.{name} is a safe view, whose rows cannot be locked"),
            next_step: "read the view in a statement without FOR UPDATE or FOR SHARE".into(),
        });
    }

    let has_lapsed = |used: &&RelationUse| {
        request.masks.declared_view(used.oid).is_some_and(|it| !it.is_current)
    };
    if reads_rows
        && let Some(RelationUse { schema, name, .. }) = facts.reads.iter().find(has_lapsed)
    {
        let database = &request.policy.subject.database.name;
        return Some(Denial {
            reason: format!(
                "{schema}.{name} was declared safe, but the view or something that it uses has changed since then"
            ),
            next_step: format!(
                "an administrator can review it and declare it again: writ databases classify {database} {schema}.{name} --safe-view"
            ),
        });
    }
    None
}

/// Returns a reason to hold the REFRESH of a materialized view that a safe view consists of. A REFRESH runs with the session's
/// time zone and formats, so its author could choose what the result reveals. The statements of services were reviewed as code.
pub(crate) fn refresh_reason(
    request: &DecisionRequest<'_>,
    facts: &StatementFacts,
) -> Option<OpaqueReason> {
    let is_service = request.policy.subject.actor.principal.id.kind() == PrincipalKind::Service;
    if is_service || !facts.kinds.contains(&StatementKind::Maintenance) {
        return None;
    }

    let refreshed = facts.writes.iter().find(|written| {
        let is_view =
            request.catalog.relation_by_oid(written.oid).is_some_and(|it| it.definition.is_some());
        is_view && request.masks.declared_views().any(|view| view.relations.contains(&written.oid))
    })?;
    Some(OpaqueReason::Comparison(format!("{}.{}", refreshed.schema, refreshed.name)))
}
