//! A server's definitions in a form that can be stored and compared.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::BindingDigest;
use writ_model::digest::DigestBuilder;

use super::{CatalogRows, TextRow};

/// The rows from which a catalog is built. They have no values of any table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogListing {
    /// The row of [`super::SERVER_QUERY`].
    pub server: TextRow,
    /// The rows of [`super::catalog_queries`].
    pub definitions: CatalogRows,
    /// The schemas on which the main login lacks `TRIGGER`, so that `definitions` may lack their triggers.
    pub schemas_with_hidden_triggers: Vec<String>,
}

impl CatalogListing {
    /// Lists the server's tables, columns and other objects, so that two listings can be compared.
    ///
    /// Each entry is `[identity, name, identity of its table, is code, description, digest]`. MySQL
    /// identifies an object only by its name, so the first two are equal. "Is code" is `t` or `f`,
    /// and the digest covers the rest of the definition.
    #[must_use]
    pub fn objects(&self) -> Vec<[String; 6]> {
        // The number of leading values in a row that are the object's name.
        const SCHEMA_AND_NAME: usize = 2;
        const SCHEMA_TABLE_AND_NAME: usize = 3;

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
            parameters,
        ] = &self.definitions;
        let rows_by_kind = [
            ("table", tables, SCHEMA_AND_NAME),
            ("table", partitions, SCHEMA_AND_NAME),
            ("column", columns, SCHEMA_TABLE_AND_NAME),
            ("index", indexes, SCHEMA_TABLE_AND_NAME),
            ("constraint", checks, SCHEMA_TABLE_AND_NAME),
            ("constraint", keys, SCHEMA_TABLE_AND_NAME),
            ("constraint", actions, SCHEMA_TABLE_AND_NAME),
            ("trigger", triggers, SCHEMA_TABLE_AND_NAME),
            ("view", views, SCHEMA_AND_NAME),
            ("routine", routines, SCHEMA_AND_NAME),
            ("routine", parameters, SCHEMA_AND_NAME),
        ];

        let mut objects = BTreeMap::<String, [String; 6]>::new();
        for (kind, rows, name_length) in rows_by_kind {
            let is_code = matches!(kind, "trigger" | "view" | "routine");
            for row in rows {
                // The server also lists a view as a table with columns. Those rows are skipped.
                let table = row.get(..SCHEMA_AND_NAME);
                if !is_code && views.iter().any(|view| view.get(..SCHEMA_AND_NAME) == table) {
                    continue;
                }

                // An object can have several rows, such as one for each column of an index. The
                // first row creates its entry, and every row is added to its digest.
                let Some((path, details)) = row.split_at_checked(name_length) else { continue };
                let name = format!("{kind} {}", path.join("."));
                let object = objects
                    .entry(name.clone())
                    .or_insert_with(|| new_listed_object(kind, name, is_code, path, details));
                add_row_to_digest(object, details);
            }
        }

        objects.into_values().collect()
    }

    /// Returns the schema and the name of each routine and trigger, as a rule that permits it writes them.
    pub fn code_names(&self) -> impl Iterator<Item = (&String, String)> {
        let [.., triggers, _, routines, _] = &self.definitions;
        let triggers = triggers.iter().filter_map(|row| Some((row.first()?, row.get(2)?.clone())));
        triggers.chain(
            routines.iter().filter_map(|row| Some((row.first()?, row.get(1)?.to_lowercase()))),
        )
    }
}

/// Adds one row of an object's definition to the digest in its entry. An object can have several
/// rows, so each digest also covers the one before it.
fn add_row_to_digest(object: &mut [String; 6], details: &[String]) {
    let [.., digest] = object;
    let chained =
        DigestBuilder::new("writ mysql object v1").field(&*digest).field(details).finish();
    *digest = BindingDigest(chained).to_string();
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
