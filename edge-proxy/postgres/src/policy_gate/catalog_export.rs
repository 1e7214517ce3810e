//! Answers the call with which `writ policy snapshot` and `writ policy explain` read the edge's catalog.

use writ_decision::simulation::{CatalogSnapshot, may_read_catalog};
use writ_model::facts::WriteExtent;
use writ_model::{Actor, StatementFacts, StatementKind};
use writ_postgres::hardening::hex_encoded_sql_text;

use super::state::DatabaseState;
use crate::gate::SessionNames;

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
    may_read_catalog(actor).then_some(())?;
    let snapshot = CatalogSnapshot::new(&state.catalog, &names.role, &names.search_path);
    Some(format!(
        "SELECT {} AS catalog",
        hex_encoded_sql_text(&serde_json::to_string(&snapshot).ok()?)
    ))
}
