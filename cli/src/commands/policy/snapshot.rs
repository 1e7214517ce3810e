//! `writ policy snapshot`: saves everything besides the policy that decisions in one database depend on.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;
use writ_decision::simulation::{CatalogSnapshot, DatabaseProfile};
use writ_model::config::ColumnClassification;
use writ_model::{Principal, Relation, Timestamp};

use super::files;
use super::installation::{self, PrincipalMap, qualified_database_name};
use crate::args::SnapshotArgs;
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Failure, Result, decode_error, file_error};
use crate::output::{now_micros, print_rows};
use crate::settings::ClientSettings;

const FILE_SUFFIX: &str = ".snapshot.json";
const FORMAT_VERSION: u32 = 1;

/// The content of a snapshot file. It has no rows, addresses or credentials.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SchemaSnapshot {
    format_version: u32,
    pub(super) taken_at: Timestamp,
    pub(super) database: DatabaseProfile,
    pub(super) groups: BTreeSet<String>,
    principals: Vec<Principal>,
    pub(super) classifications: Vec<ColumnClassification>,
    pub(super) catalog: CatalogSnapshot,
}

/// The fields that identify a file's format. They are read first, because the rest may not parse.
#[derive(Deserialize)]
struct SnapshotHeader {
    format_version: Option<u32>,
    /// Present only in a file from before the first release.
    format: Option<u32>,
}

impl SchemaSnapshot {
    /// Reads the current state from the control plane and an edge.
    pub(super) async fn capture(
        settings: &ClientSettings,
        admin: &mut AdminClient,
        database: DatabaseProfile,
    ) -> Result<Self> {
        let (principals, groups) = installation::fetch_identities(admin).await?;
        Ok(Self {
            format_version: FORMAT_VERSION,
            taken_at: Timestamp(now_micros()),
            classifications: installation::fetch_classifications(admin, &database).await?,
            catalog: installation::fetch_catalog(settings, &database).await?,
            principals: principals.into_values().collect(),
            database,
            groups,
        })
    }

    pub(super) fn principals(&self) -> PrincipalMap {
        self.principals.iter().map(|it| (it.id.clone(), it.clone())).collect()
    }

    /// Removes what is personal or short-lived, because the file goes into version control.
    fn strip_personal_and_transient(mut self) -> Self {
        for principal in &mut self.principals {
            principal.display_name = Default::default();
            principal.token_generation = Default::default();
            principal.temporary = Default::default();
        }
        self.classifications.iter_mut().for_each(|it| it.reason.clear());
        self
    }

    /// Returns JSON with one line per object, so that a new snapshot makes a readable diff.
    fn to_json(&self) -> Result<String> {
        // A quote inside a string is escaped, so this pattern occurs only between objects.
        Ok(serde_json::to_string(self)
            .map_err(decode_error)?
            .replace("},{\"", "},\n{\"")
            .replace("\"],[\"", "\"],\n[\"")
            .replace("},\n{\"number\"", "},{\"number\"")
            + "\n")
    }

    /// Returns the names of the parts that differ. Statistics and the order of objects are ignored.
    fn differing_parts(&self, other: &Self) -> Vec<&'static str> {
        let our_parts = self.comparable_parts();
        let their_parts = other.comparable_parts();

        let mut differing = Vec::new();
        for ((name, ours), (_, theirs)) in our_parts.into_iter().zip(their_parts) {
            if ours != theirs {
                differing.push(name);
            }
        }
        differing
    }

    /// Returns each part of the snapshot with its name. A part is a set of strings, so that the
    /// order of its objects does not matter.
    fn comparable_parts(&self) -> Vec<(&'static str, BTreeSet<String>)> {
        fn string_set<T: std::fmt::Debug>(items: impl IntoIterator<Item = T>) -> BTreeSet<String> {
            items.into_iter().map(|item| format!("{item:?}")).collect()
        }

        let catalog = &self.catalog;
        let implicit_code = &catalog.implicit_code;
        let tags = self.classifications.iter().map(|entry| (&entry.column, &entry.tag));

        // A row estimate changes without any change to the schema, so it is cleared.
        let tables =
            catalog.relations.iter().map(|table| Relation { row_estimate: 0.0, ..table.clone() });

        let mut functions = string_set(&catalog.functions);
        functions.extend(string_set(&implicit_code.functions));

        vec![
            ("database settings", string_set([&self.database])),
            ("groups", string_set(&self.groups)),
            ("principals", string_set(&self.principals)),
            ("tags", string_set(tags)),
            ("tables", string_set(tables)),
            ("constraints", string_set(implicit_code.keys.iter())),
            ("functions", functions),
            ("triggers", string_set(&implicit_code.hooks)),
            ("definitions", string_set(&catalog.engine_definitions)),
        ]
    }
}

fn load(path: &Path) -> Result<SchemaSnapshot> {
    let invalid = |why: &dyn std::fmt::Display| {
        file_error(path, format!("{why}; delete it, and run `writ policy snapshot` again"))
    };

    let text = files::read_text(path)?;
    let header: SnapshotHeader = serde_json::from_str(&text).map_err(|error| invalid(&error))?;
    if header.format.is_some() {
        return Err(invalid(&"a development build wrote it before Writ's first release"));
    }
    if header.format_version.is_some_and(|version| version != FORMAT_VERSION) {
        return Err(invalid(&"another version of Writ wrote it"));
    }

    serde_json::from_str(&text).map_err(|error| invalid(&error))
}

/// Loads the snapshots in those of `paths` that are directories.
pub(super) fn load_from_directories(paths: &[PathBuf]) -> Result<Vec<SchemaSnapshot>> {
    let found = paths
        .iter()
        .filter(|path| path.is_dir())
        .map(|path| files::files_with_suffix(path, &[FILE_SUFFIX]));
    found.collect::<Result<Vec<_>>>()?.concat().iter().map(|path| load(path)).collect()
}

/// Returns the position of the snapshot that `NAME` or `ENVIRONMENT/NAME` refers to.
pub(super) fn index_by_database_name(
    snapshots: &[SchemaSnapshot],
    reference: &str,
) -> Result<usize> {
    let is_meant = |it: &SchemaSnapshot| {
        it.database.name.as_str() == reference || qualified_database_name(&it.database) == reference
    };
    match snapshots.iter().enumerate().filter(|(_, it)| is_meant(it)).collect::<Vec<_>>()[..] {
        [(position, _)] => Ok(position),
        [] => Err(Failure::other(format!(
            "there is no snapshot of {reference}; make one with `writ policy snapshot DIR {reference}`"
        ))),
        _ => Err(Failure::other(format!(
            "several environments have {reference}; write ENVIRONMENT/{reference}"
        ))),
    }
}

/// Runs `writ policy snapshot`, which saves a snapshot of each database. With `--check`, it only
/// reports whether the saved snapshots are up to date.
pub(super) async fn run(
    settings: &ClientSettings,
    arguments: &SnapshotArgs,
) -> Result<CommandOutcome> {
    let SnapshotArgs { dir, databases, check } = arguments;
    if !dir.is_dir() {
        return Err(Failure::usage(format!("{} is not a directory", dir.display())));
    }
    let saved = load_from_directories(std::slice::from_ref(dir))?;
    let mut admin = client::connect(settings).await?;

    // Use the databases that the user named, or else those with a saved snapshot, or else all.
    let names: Vec<String> = if !databases.is_empty() {
        databases.clone()
    } else if !saved.is_empty() {
        saved.iter().map(|snapshot| qualified_database_name(&snapshot.database)).collect()
    } else {
        let all_databases = installation::fetch_databases(&mut admin).await?;
        all_databases.iter().map(qualified_database_name).collect()
    };
    if names.is_empty() {
        return Err(Failure::other("there are no databases; add one with `writ databases add`"));
    }

    // Take a fresh snapshot of each database, and either compare it or save it.
    let mut rows = Vec::new();
    for name in names {
        let database = installation::fetch_database(&mut admin, &name).await?;
        let qualified_name = qualified_database_name(&database);
        let path = dir.join(format!("{}.{}{FILE_SUFFIX}", database.name, database.environment));
        let captured = SchemaSnapshot::capture(settings, &mut admin, database).await?;
        let fresh = captured.strip_personal_and_transient();

        let status = if *check {
            describe_freshness(&saved, &qualified_name, &fresh)
        } else {
            let text = fresh.to_json()?;
            std::fs::write(&path, text).map_err(|error| file_error(&path, error))?;
            "saved".to_owned()
        };
        rows.push(json!({ "database": qualified_name, "file": path, "status": status }));
    }

    let columns = [("DATABASE", "database"), ("FILE", "file"), ("STATUS", "status")];
    print_rows(settings.format, &columns, &rows, "");

    let has_check_failed = *check && rows.iter().any(|row| row["status"] != "up to date");
    Ok(if has_check_failed { CommandOutcome::No } else { CommandOutcome::Done })
}

/// Describes how the saved snapshot of the database `name` compares with `fresh`.
fn describe_freshness(saved: &[SchemaSnapshot], name: &str, fresh: &SchemaSnapshot) -> String {
    let Ok(index) = index_by_database_name(saved, name) else {
        return "missing".to_owned();
    };

    let parts = saved[index].differing_parts(fresh);
    if parts.is_empty() {
        "up to date".to_owned()
    } else {
        format!("out of date: {}", parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_another_format_is_refused_before_its_content_is_parsed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("shop.prod.snapshot.json");

        for (text, reason) in [
            (r#"{"format": 1}"#, "development build"),
            (r#"{"format_version": 2}"#, "another version"),
            (r#"{"format_version": 1}"#, "missing field"),
        ] {
            std::fs::write(&path, text).expect("written");
            let message = load(&path).expect_err("refused").to_string();
            assert!(message.contains(reason), "{message}");
        }
    }
}
