//! Answers the call with which `writ policy snapshot` and `writ policy explain` read the edge's catalog.

use writ_decision::hardening::hex_encoded_sql_text;
use writ_decision::simulation::CatalogSnapshot;
use writ_model::facts::WriteExtent;
use writ_model::{Actor, StatementFacts, StatementKind};

use super::state::DatabaseState;
use crate::gate::SessionNames;

/// The catalog has function bodies and figures from the server's statistics, so only this group may read it.
const CATALOG_READER_GROUP: &str = "admins";

/// Returns the facts for policy evaluation.
pub(super) fn policy_facts() -> StatementFacts {
    StatementFacts {
        kinds: [StatementKind::Select].into(),
        statements: 1,
        extent: WriteExtent::Bounded,
        functions: ["writ.catalog_snapshot".to_owned()].into(),
        ..StatementFacts::default()
    }
}

/// Returns the query that the server gets instead, or `None` if `actor` may not read the catalog.
pub(super) fn export_query_if_allowed(
    actor: &Actor,
    state: &DatabaseState,
    names: &SessionNames,
) -> Option<String> {
    let mut all = std::iter::once(&actor.principal).chain(&actor.chain);
    all.all(|principal| {
        principal.groups.iter().any(|group| group.as_str() == CATALOG_READER_GROUP)
    })
    .then_some(())?;
    let snapshot = CatalogSnapshot::new(&state.catalog, &names.role, &names.search_path);
    Some(format!(
        "SELECT {} AS catalog",
        hex_encoded_sql_text(&serde_json::to_string(&snapshot).ok()?)
    ))
}
