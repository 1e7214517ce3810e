//! Lets a reload skip the functions and relations that `initdb` created. They are most of a catalog.

use writ_model::catalog::{Catalog, FIRST_USER_OID, Function, Relation};

/// Returns one row with one text column, whose value changes when a built-in function or relation
/// does, which a superuser can cause.
pub const BUILT_INS_FINGERPRINT_QUERY: &str = include_str!("built_ins.sql");

/// The lower bound on the OIDs of the relations and functions in [`super::CATALOG_QUERY`].
const FIRST_OID_SQL: &str = "/* first OID */ 0";

/// The built-in relations and functions of a catalog that was read earlier.
#[derive(Debug, Default)]
pub struct BuiltInObjects {
    pub(super) relations: Vec<Relation>,
    pub(super) functions: Vec<Function>,
}

impl BuiltInObjects {
    /// Copies the built-in objects of `catalog`. Returns `None` if a relation was moved out of the
    /// system schemas, because its definition is then read like that of a user's view.
    #[must_use]
    pub fn from_catalog(catalog: &Catalog) -> Option<Self> {
        let relations = catalog.relations().iter().filter(|it| it.oid < FIRST_USER_OID);
        if relations.clone().any(|it| !it.is_system()) {
            return None;
        }

        let functions = catalog.functions().iter().filter(|it| it.oid < FIRST_USER_OID);
        Some(Self {
            relations: relations.cloned().collect(),
            functions: functions.cloned().collect(),
        })
    }

    /// Returns a form of a catalog query that leaves out the built-in objects.
    #[must_use]
    pub fn omit_from_query(query: &str) -> String {
        query.replace(FIRST_OID_SQL, &FIRST_USER_OID.to_string())
    }
}
