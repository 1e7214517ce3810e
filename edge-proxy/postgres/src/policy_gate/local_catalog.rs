//! A session-local catalog, used while the session's transaction has uncommitted DDL.

use std::sync::Arc;

use writ_decision::SensitiveColumns;
use writ_decision::kept_tags::tags_of_copies;
use writ_decision::successors::columns_with_lost_sources;
use writ_model::{Catalog, Relation, Timestamp};
use writ_postgres::decision::sensitive_columns;
use writ_postgres::derived_columns;

use super::sensitivity::{KnownColumns, has_own_rows};
use super::state::DatabaseState;
use crate::catalog::{OMITTED_DEFINITION, ParsedCatalog, parse_partial_catalog};
use crate::gate::LocalCatalogResult;

/// The catalog as seen by the session's own transaction.
pub(super) struct SessionLocalCatalog {
    pub(super) catalog: Arc<Catalog>,
    pub(super) sensitive: SensitiveColumns,
    /// True if other sessions have created tables that the shared catalog does not have yet.
    pub(super) has_new_tables: bool,
    /// The shared catalog and classifications at the time this catalog was read.
    shared: (Arc<Catalog>, Arc<KnownColumns>),
    /// The time of the transaction's snapshot, if it is fixed. Catalog queries then miss later DDL
    /// by other sessions, although the server executes against the latest definitions.
    snapshot_at: Option<Timestamp>,
}

impl SessionLocalCatalog {
    /// Builds the private catalog of a session whose transaction has uncommitted DDL, which the
    /// catalog shared by all sessions cannot show. `result` is the answer to
    /// [`crate::catalog::CATALOG_QUERY`] on the session's own connection.
    ///
    /// Also works out which columns of that catalog are sensitive. Fails if the answer is
    /// malformed.
    pub(super) fn parse(
        result: LocalCatalogResult<'_>,
        state: &DatabaseState,
    ) -> Result<Self, String> {
        let json = std::str::from_utf8(result.json).map_err(|error| error.to_string())?;
        let shared_catalog = &state.catalog;
        let ParsedCatalog { catalog, created_oids, has_fixed_snapshot, .. } =
            parse_partial_catalog(json, Some(shared_catalog)).map_err(|error| error.to_string())?;
        let catalog = with_shared_settings(catalog, shared_catalog);

        // Find out whether the shared catalog is behind, because other sessions have created
        // relations. A new table is simply missing from it. A new view shows up as an omitted
        // definition: the query omits those that this transaction did not change, and the shared
        // catalog had none to fill in.
        let is_created_here = |relation: &Relation| created_oids.contains(&relation.oid);
        let has_new_tables = catalog.relations().iter().any(|relation| {
            let is_created_elsewhere = has_own_rows(relation.kind)
                && !is_created_here(relation)
                && shared_catalog.relation_by_oid(relation.oid).is_none();
            let definition = relation.definition.as_deref().unwrap_or_default();
            is_created_elsewhere || definition.starts_with(OMITTED_DEFINITION)
        });

        // The classification says which columns are sensitive, and it goes by name, so apply this
        // transaction's renames to it. Relations that this transaction has created hold only its
        // own data. Those that other sessions have just created count as unclassified.
        let renamed_columns = state.known_columns.follow_renames(shared_catalog, &catalog);
        let known_columns = renamed_columns.as_ref().unwrap_or(&state.known_columns);
        let derived = derived_columns(&catalog);
        let shared_sensitive = state.sensitive_column_set();
        let mut tagged = Vec::new();
        if !columns_with_lost_sources(&state.derived, &derived, |_| false).is_empty() {
            tagged = tags_of_copies(&state.derived, shared_catalog, shared_sensitive, &catalog);
        }
        tagged.extend(sensitive_columns(&catalog, known_columns, is_created_here));

        // Also mark the text that outsiders can write, and the columns that are derived from it.
        let sensitive = SensitiveColumns::new(tagged).with_untrusted_text_columns(
            &catalog,
            known_columns,
            &derived,
        );

        Ok(Self {
            catalog: Arc::new(catalog),
            sensitive,
            has_new_tables,
            shared: (Arc::clone(&state.catalog), Arc::clone(&state.known_columns)),
            snapshot_at: has_fixed_snapshot.then_some(result.transaction_start),
        })
    }

    /// Returns true if other sessions have committed DDL that this transaction's snapshot cannot
    /// see.
    pub(super) fn misses_committed_ddl(&self, state: &DatabaseState) -> bool {
        self.snapshot_at.is_some_and(|at| state.catalog_changed_at > at)
    }

    /// Returns true if the shared catalog or the classifications have changed since this catalog
    /// was read.
    pub(super) fn is_outdated(&self, state: &DatabaseState) -> bool {
        let (catalog, known) = &self.shared;
        !(Arc::ptr_eq(catalog, &state.catalog) && Arc::ptr_eq(known, &state.known_columns))
    }
}

/// Replaces the session's settings in its `catalog` with the main login's, under which safe views are computed.
fn with_shared_settings(catalog: Catalog, shared: &Catalog) -> Catalog {
    let settings = &shared.implicit_code().view_inputs.settings;
    if catalog.implicit_code().view_inputs.settings == *settings {
        return catalog;
    }

    let mut code = catalog.implicit_code().clone();
    code.view_inputs.settings.clone_from(settings);
    catalog.with_implicit_code(code)
}
