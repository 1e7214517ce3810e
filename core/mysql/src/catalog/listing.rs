//! A server's definitions in a form that can be stored and compared.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::BindingDigest;
use writ_model::digest::DigestBuilder;

use super::{CatalogRows, MysqlCatalog, TextRow};

/// The rows from which a catalog is built. They have no values of any table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogListing {
    /// The row of [`super::SERVER_QUERY`].
    pub server: TextRow,
    /// The rows of [`super::catalog_queries`].
    pub definitions: CatalogRows,
}

impl CatalogListing {
    /// Returns each object as its identity, its name, the identity of its table, `t` for code and `f` otherwise, a
    /// short description, and a digest of the rest of its definition. MySQL identifies an object only by its name.
    #[must_use]
    pub fn objects(&self) -> Vec<[String; 6]> {
        let [
            tables,
            columns,
            indexes,
            checks,
            keys,
            actions,
            partitions,
            triggers,
            views,
            routines,
        ] = &self.definitions;

        // Each entry has the kind, the rows, and the number of their values that are the name.
        let parts = [
            ("table", tables, 2),
            ("table", partitions, 2),
            ("column", columns, 3),
            ("index", indexes, 3),
            ("constraint", checks, 3),
            ("constraint", keys, 3),
            ("constraint", actions, 3),
            ("trigger", triggers, 3),
            ("view", views, 2),
            ("routine", routines, 2),
        ];

        let is_of_view = |row: &TextRow| views.iter().any(|view| view.get(..2) == row.get(..2));
        let mut objects = BTreeMap::<String, [String; 6]>::new();
        for (kind, rows, name_length) in parts {
            let is_code = matches!(kind, "trigger" | "view" | "routine");
            for row in rows.iter().filter(|row| is_code || !is_of_view(row)) {
                let Some((path, details)) = row.split_at_checked(name_length) else { continue };
                let name = format!("{kind} {}", path.join("."));
                let entry = objects.entry(name.clone());
                let [.., digest] =
                    entry.or_insert_with(|| new_listed_object(kind, name, is_code, path, details));

                // An object can have several rows, so each digest also covers the one before it.
                let chained = DigestBuilder::new("writ mysql object v1")
                    .field(&*digest)
                    .field(details)
                    .finish();
                *digest = BindingDigest(chained).to_string();
            }
        }

        objects.into_values().collect()
    }

    /// Returns the schema and the name of each routine and trigger, as a rule that permits it writes them.
    pub fn code_names(&self) -> impl Iterator<Item = (&String, String)> {
        let [.., triggers, _, routines] = &self.definitions;
        let triggers = triggers.iter().filter_map(|row| Some((row.first()?, row.get(2)?.clone())));
        triggers.chain(
            routines.iter().filter_map(|row| Some((row.first()?, row.get(1)?.to_lowercase()))),
        )
    }

    /// Builds the catalog. `estimates` has the rows of [`super::ROW_ESTIMATES_QUERY`].
    #[must_use]
    pub fn to_catalog(
        &self,
        estimates: &[TextRow],
        before: Option<&MysqlCatalog>,
    ) -> Option<MysqlCatalog> {
        MysqlCatalog::from_rows(&self.server, &self.definitions, estimates, before)
    }
}

/// Returns the entry of an object in the listing, with an empty digest.
fn new_listed_object(
    kind: &str,
    name: String,
    is_code: bool,
    path: &[String],
    details: &[String],
) -> [String; 6] {
    let owner = match path {
        [schema, table, _] if !is_code => format!("table {schema}.{table}"),
        _ => String::new(),
    };
    let description = match details.first() {
        Some(detail) if kind == "column" => detail.clone(),
        _ => String::new(),
    };
    let code_flag = if is_code { "t" } else { "f" };
    [name.clone(), name, owner, code_flag.to_owned(), description, String::new()]
}
