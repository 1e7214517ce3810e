//! Finds the groups, tables, columns and tags that a policy names but that do not exist.
//!
//! A rule for `Table::"shop/public/custmers"` compiles but never matches, so a `forbid` would protect nothing.

use std::collections::{BTreeMap, BTreeSet};

use writ_decision::sensitivity::{SYSTEM_SENSITIVE, UNCLASSIFIED};
use writ_decision::simulation::{CatalogSnapshot, DatabaseProfile};
use writ_model::config::{ColumnClassification, PolicyFile};
use writ_model::delegation::untrusted_text::UNTRUSTED_TEXT;
use writ_model::ids::DETECTED_TAGS;
use writ_model::mask::{SERVER_ACTIVITY_TAG, SERVER_STATISTICS_TAG};
use writ_policy::{PolicyReference, ReferenceKind as Kind, entity_id, find_references};

use super::installation::{self, PrincipalMap};
use super::snapshot::SchemaSnapshot;
use crate::client::AdminClient;
use crate::failure::Result;
use crate::output::print_note;
use crate::settings::ClientSettings;

/// The most edits by which a suggestion may differ from the unknown name.
const EDIT_DISTANCE_MAX: usize = 3;

/// The names that exist, by kind.
#[derive(Debug, Default)]
pub(super) struct KnownNames(BTreeMap<Kind, BTreeSet<String>>);

impl KnownNames {
    /// Returns the names that exist in every installation.
    fn built_in() -> Self {
        let mut known = Self::default();
        let others = [
            UNCLASSIFIED,
            SYSTEM_SENSITIVE,
            SERVER_ACTIVITY_TAG,
            SERVER_STATISTICS_TAG,
            UNTRUSTED_TEXT,
        ];
        DETECTED_TAGS.into_iter().chain(others).for_each(|tag| known.add(Kind::Tag, tag));
        known.add(Kind::Group, writ_model::approval::access::OBSERVE_GROUP);
        let of_pack =
            writ_policy::default_pack().iter().flat_map(find_references).collect::<Vec<_>>();
        of_pack
            .iter()
            .filter(|it| it.kind == Kind::Group)
            .for_each(|it| known.add(Kind::Group, &it.name));
        known
    }

    pub(super) fn from_snapshots(snapshots: &[SchemaSnapshot]) -> Self {
        let mut known = Self::built_in();
        for snapshot in snapshots {
            known.add_identities(&snapshot.principals(), &snapshot.groups);
            known.add_database(&snapshot.database, &snapshot.classifications);
            known.add_catalog(&snapshot.database, &snapshot.catalog);
        }
        known
    }

    fn add(&mut self, kind: Kind, name: impl Into<String>) {
        self.0.entry(kind).or_default().insert(name.into());
    }

    fn add_identities(&mut self, principals: &PrincipalMap, groups: &BTreeSet<String>) {
        principals.keys().for_each(|id| self.add(Kind::Principal, id.to_string()));
        groups.iter().for_each(|group| self.add(Kind::Group, group));
    }

    fn add_database(&mut self, database: &DatabaseProfile, columns: &[ColumnClassification]) {
        self.add(Kind::Environment, database.environment.as_str());
        self.add(Kind::Database, database.name.as_str());
        for ColumnClassification { column, tag, .. } in columns {
            self.add_column([
                database.name.as_str(),
                &column.schema,
                &column.relation,
                &column.column,
            ]);
            tag.iter().for_each(|tag| self.add(Kind::Tag, tag.as_str()));
        }
    }

    fn add_column(&mut self, path: [&str; 4]) {
        for (kind, length) in [(Kind::Schema, 2), (Kind::Table, 3), (Kind::Column, 4)] {
            self.add(kind, entity_id(&path[..length]));
        }
        self.add(Kind::ColumnOfAnyDatabase, path[1..].join("."));
    }

    fn add_catalog(&mut self, database: &DatabaseProfile, catalog: &CatalogSnapshot) {
        let name = database.name.as_str();
        for relation in &catalog.relations {
            relation
                .columns
                .iter()
                .for_each(|it| self.add_column([name, &relation.schema, &relation.name, &it.name]));
        }
        for function in &catalog.functions {
            self.add(Kind::Function, entity_id(&[name, &function.schema, &function.name]));
        }
        for code in writ_engines::support_for(database.engine).other_code_names(catalog) {
            self.add(Kind::Function, entity_id(&[name, &code.schema, &code.name]));
        }
        let schemas = catalog.functions.iter().map(|it| &it.schema).chain(&catalog.search_path);
        schemas
            .collect::<BTreeSet<_>>()
            .into_iter()
            .for_each(|it| self.add(Kind::Schema, entity_id(&[name, it])));
    }

    fn names_of_kind(&self, kind: Kind) -> impl Iterator<Item = &String> {
        self.0.get(&kind).into_iter().flatten()
    }

    fn unknown_references(&self, files: &[PolicyFile]) -> Vec<PolicyReference> {
        let all: Vec<PolicyReference> = files.iter().flat_map(find_references).collect();
        let is_requestable =
            |name: &str| all.iter().any(|it| it.kind == Kind::RequestableGroup && it.name == name);
        let exists = |PolicyReference { kind, name, .. }: &PolicyReference| match kind {
            Kind::RequestableGroup => true,
            Kind::Group if is_requestable(name) => true,
            Kind::TagPattern => {
                self.names_of_kind(Kind::Tag).any(|tag| matches_like_pattern(tag, name))
            }
            _ => self.0.get(kind).is_some_and(|names| names.contains(name)),
        };
        all.iter().filter(|it| !exists(it)).cloned().collect()
    }

    /// Returns a message for each unknown name, with its position and the nearest known name.
    pub(super) fn unknown_name_messages(&self, files: &[PolicyFile]) -> Vec<String> {
        let describe = |PolicyReference { kind, name, location }| {
            let edits = |known: &&String| strsim::damerau_levenshtein(known, &name);
            let near = self
                .names_of_kind(kind)
                .min_by_key(edits)
                .filter(|it| edits(it) <= EDIT_DISTANCE_MAX.min(name.len() / 2));
            let near = near.map(|it| format!("; did you mean \"{it}\"?")).unwrap_or_default();
            match kind {
                Kind::TagPattern => format!("{location}: no tag matches \"{name}\""),
                Kind::ColumnOfAnyDatabase => format!("{location}: unknown column \"{name}\"{near}"),
                other => format!(
                    "{location}: unknown {} \"{name}\"{near}",
                    format!("{other:?}").to_lowercase()
                ),
            }
        };
        self.unknown_references(files).into_iter().map(describe).collect()
    }
}

/// Returns true if `text` matches a pattern of Cedar's `like`, in which `*` stands for any characters.
fn matches_like_pattern(text: &str, pattern: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return text == pattern };
    text.strip_prefix(start).is_some_and(|text| {
        (0..=text.len())
            .filter_map(|skipped| text.get(skipped..))
            .any(|it| matches_like_pattern(it, rest))
    })
}

/// Returns a message for each name in `files` that the running installation does not know.
/// The names in `declared` count as known.
pub(super) async fn find_unknown_names_online(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    files: &[PolicyFile],
    declared: &[(Kind, String)],
) -> Result<Vec<String>> {
    // Nothing is fetched if the files use only built-in and declared names.
    let mut known_names = KnownNames::built_in();
    for (kind, name) in declared {
        known_names.add(*kind, name);
    }
    if known_names.unknown_references(files).is_empty() {
        return Ok(Vec::new());
    }

    // Add the names of all principals, groups, environments and databases.
    let (principals, groups) = installation::fetch_identities(admin).await?;
    known_names.add_identities(&principals, &groups);

    let reply = admin.list_environments(writ_proto::v1::Empty {}).await?.into_inner();
    for environment in reply.environments {
        known_names.add(Kind::Environment, environment.name);
    }

    let databases = installation::fetch_databases(admin).await?;
    for database in &databases {
        known_names.add_database(database, &[]);
    }

    for database in &databases {
        add_schema_names_if_needed(settings, admin, database, files, &mut known_names).await?;
    }
    Ok(known_names.unknown_name_messages(files))
}

/// Adds the column, tag, view and function names of `database` to `known_names`, so that misspelled
/// names in the policy `files` can be reported.
///
/// Each of the two sources costs a request, so it is fetched only if the files still refer to an
/// unknown name that this database could define.
async fn add_schema_names_if_needed(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    database: &DatabaseProfile,
    files: &[PolicyFile],
    known_names: &mut KnownNames,
) -> Result<()> {
    let name = database.name.as_str();

    // The classifications list the database's columns and their tags.
    let classified_kinds = [Kind::ColumnOfAnyDatabase, Kind::Tag, Kind::TagPattern];
    let unknown = known_names.unknown_references(files);
    if may_define_any(name, &unknown, &classified_kinds) {
        let classifications = installation::fetch_classifications(admin, database).await?;
        known_names.add_database(database, &classifications);
    }

    // Views and functions are only in the catalog, which must be fetched from an edge (a Writ
    // proxy). If that fails, their names stay unknown.
    let still_unknown = known_names.unknown_references(files);
    if may_define_any(name, &still_unknown, &[Kind::ColumnOfAnyDatabase]) {
        match installation::fetch_catalog(settings, database).await {
            Ok(catalog) => known_names.add_catalog(database, &catalog),
            Err(failure) => print_note(&format!(
                "note: the views and functions of {} are not known: {failure}",
                database.name
            )),
        }
    }
    Ok(())
}

/// Returns true if one of `references` names something in `database`, or is of one of `kinds`.
fn may_define_any(database: &str, references: &[PolicyReference], kinds: &[Kind]) -> bool {
    references.iter().any(|reference| {
        let is_in_database =
            reference.name.split_once('/').is_some_and(|(name, _)| name == database);
        is_in_database || kinds.contains(&reference.kind)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unknown(text: &str) -> Vec<String> {
        let mut known = KnownNames::built_in();
        known.add(Kind::Group, "interns");
        known.add_column(["shop", "hr", "employees", "salary"]);
        known.unknown_name_messages(&[PolicyFile { name: "own.cedar".into(), text: text.into() }])
    }

    #[test]
    fn a_misspelled_name_is_reported_with_its_position_and_the_nearest_match() {
        let rule = "forbid (principal in Group::\"intrens\", action,\n  resource == Table::\"shop/hr/employes\");";
        let expected = [
            "own.cedar:1:29: unknown group \"intrens\"; did you mean \"interns\"?",
            "own.cedar:2:22: unknown table \"shop/hr/employes\"; did you mean \"shop/hr/employees\"?",
        ];
        assert_eq!(unknown(rule), expected);
        assert_eq!(
            unknown(&rule.replace("intrens", "interns").replace("employes", "employees")),
            [""; 0]
        );
    }

    #[test]
    fn unknown_names_are_detected_in_every_cedar_syntax_form() {
        for (form, right, wrong) in [
            ("resource.tag == NAME", "pii.salary", "pii.salry"),
            ("NAME != resource.tag", "pii.salary", "pii.salry"),
            ("resource.tag like NAME", "p*.sal*", "pi.*"),
            ("[\"pii.email\", NAME].contains(resource.tag)", "pii.salary", "salary"),
            ("context.tags.containsAny([NAME, \"pii.email\"])", "pii.salary", "salary"),
            ("context.has_read.contains(NAME)", "untrusted.text", "untrusted"),
            ("context.columns.contains(NAME)", "hr.employees.salary", "hr.employees.pay"),
            ("resource == Column::NAME", "shop/hr/employees/salary", "shop/hr/employees/pay"),
            ("principal.groups.contains(NAME)", "interns", "intern"),
            ("@approvers(NAME)", "owner, dba", "owner, dbas"),
        ] {
            let with = |name: &str| unknown(&form.replace("NAME", &format!("\"{name}\""))).len();
            assert_eq!((with(right), with(wrong)), (0, 1), "{form}");
        }
    }

    #[test]
    fn comments_and_groups_for_temporary_access_are_not_reported() {
        assert_eq!(unknown("// Group::\"old\"\n@reason(\"see Group::\\\"old\\\"\")"), [""; 0]);
        assert_eq!(
            unknown("resource == Group::\"readers\" principal in Group::\"readers\""),
            [""; 0]
        );
    }
}
