//! Persists which column each classification override was bound to, in the edge's data directory.
//! After a restart, an override still applies to the same column, even if columns were renamed.

use std::path::{Path, PathBuf};

use writ_decision::override_bindings::OverrideBindings;
use writ_model::config::ColumnClassification;
use writ_model::lineage::SourceColumn;
use writ_model::{Catalog, ColumnRef, DatabaseName};
use writ_node::{read_file, write_file};

/// The persisted override bindings of one database.
#[derive(Debug, Default)]
pub struct OverrideBindingStore {
    file: Option<PathBuf>,
    bindings: OverrideBindings,
}

impl OverrideBindingStore {
    /// Loads the bindings that the previous process saved in `dir`.
    #[must_use]
    pub fn open(dir: &Path, database: &DatabaseName) -> Self {
        let file = dir.join(format!("override-bindings-{database}.json"));
        let read =
            read_file(&file).map_err(|error| error.to_string()).and_then(|bytes| match bytes {
                None => Ok(Vec::new()),
                Some(bytes) => serde_json::from_slice::<Vec<(ColumnRef, SourceColumn)>>(&bytes)
                    .map_err(|error| error.to_string()),
            });
        let known = read.unwrap_or_else(|error| {
            tracing::warn!(%database, %error, "could not load the column bindings of classification overrides; matching them by current column name");
            Vec::new()
        });
        Self { file: Some(file), bindings: known.into_iter().collect() }
    }

    /// Calls [`OverrideBindings::follow_renames`], and saves the bindings if they changed.
    pub fn follow_renames(
        &mut self,
        known: &[ColumnClassification],
        now: &Catalog,
    ) -> Vec<ColumnClassification> {
        let before = self.bindings.clone();
        let all = self.bindings.follow_renames(known, now);
        if let Some(file) = &self.file
            && self.bindings != before
            && let Err(error) = self.save(file)
        {
            tracing::error!(%error, "could not save the column bindings of classification overrides; after a restart they will be matched by column name");
        }
        all
    }

    fn save(&self, file: &Path) -> Result<(), String> {
        let all: Vec<_> = self.bindings.iter().collect();
        let bytes = serde_json::to_vec(&all).map_err(|error| error.to_string())?;
        write_file(file, &bytes).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use writ_model::config::ClassificationSource;
    use writ_model::{Column, Relation, RelationKind};

    use super::*;

    fn catalog(names: [&str; 2]) -> Catalog {
        let column = |(at, name): (usize, &str)| Column {
            number: i16::try_from(at + 1).expect("few"),
            name: name.into(),
            type_name: "text".into(),
            type_category: 'S',
            not_null: false,
            generated: false,
        };
        let people = Relation {
            oid: 20_000,
            schema: "public".into(),
            name: "people".into(),
            kind: RelationKind::Table,
            owner: "app".into(),
            columns: names.into_iter().enumerate().map(column).collect(),
            definition: None,
            parents: vec![],
            has_triggers: false,
            row_security: false,
            row_estimate: 1.0,
        };
        Catalog::new(150_000, vec![people], vec![])
    }

    #[test]
    fn override_follows_its_renamed_column_across_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let shop: DatabaseName = "shop".parse().expect("a name");
        let harmless = [ColumnClassification {
            column: ColumnRef {
                schema: "public".into(),
                relation: "people".into(),
                column: "note".into(),
            },
            tag: None,
            other_tags: [].into(),
            filled_from: [].into(),
            definition: None,
            pseudonym_length: None,
            keys: Default::default(),
            confidence_percent: 100,
            reason: String::new(),
            source: ClassificationSource::Override,
        }];
        let names = |known: Vec<ColumnClassification>| -> Vec<String> {
            known.into_iter().map(|known| known.column.column).collect()
        };
        let before = catalog(["note", "ssn"]);
        assert_eq!(
            names(OverrideBindingStore::open(dir.path(), &shop).follow_renames(&harmless, &before)),
            ["note"]
        );
        let swapped = catalog(["colour", "note"]);
        assert_eq!(
            names(
                OverrideBindingStore::open(dir.path(), &shop).follow_renames(&harmless, &swapped)
            ),
            ["colour"]
        );
        assert_eq!(
            names(OverrideBindingStore::default().follow_renames(&harmless, &swapped)),
            ["note"],
            "control"
        );
    }
}
