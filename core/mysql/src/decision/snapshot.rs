//! Stores a server's definitions in a [`CatalogSnapshot`], and reads them from one.

use serde::Deserialize;
use writ_decision::simulation::CatalogSnapshot;
use writ_model::config::Database;

use crate::catalog::{CatalogListing, TextRow};

/// Describes a database. Returns `None` if the rows are malformed.
#[must_use]
pub fn catalog_snapshot(
    listing: &CatalogListing,
    estimates: &[TextRow],
    database: &Database,
) -> Option<CatalogSnapshot> {
    let catalog = super::build_catalog(listing, estimates, None)?.shared;
    let search_path = std::slice::from_ref(&database.dbname);
    let shared = CatalogSnapshot::new(&catalog, &database.username, search_path);

    let definitions = serde_json::to_value(listing).ok()?;
    Some(CatalogSnapshot { engine_definitions: Some(definitions), ..shared })
}

/// Returns the definitions in a result of [`catalog_snapshot`], or `None` if they are missing or malformed.
#[must_use]
pub fn listing_of_snapshot(snapshot: &CatalogSnapshot) -> Option<CatalogListing> {
    CatalogListing::deserialize(snapshot.engine_definitions.as_ref()?).ok()
}
