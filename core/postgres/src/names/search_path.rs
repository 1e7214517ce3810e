//! Resolves relation names against the catalog snapshot, using the session's search path.

use std::sync::Arc;

use pg_query::protobuf::RangeVar;
use writ_model::{Catalog, Relation};

use super::temporary_copies::TemporaryCopies;
use crate::hints::StatementHints;

/// The session state that names are resolved with.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NameContext {
    /// The schemas in lookup order, as `current_schemas(true)` reports them. Unless the list places
    /// them, the temporary schema comes first and `pg_catalog` second. The list starts with
    /// `pg_temp` if unqualified new objects are temporary.
    pub search_path: Vec<String>,
    /// The current role.
    pub role: String,
    /// Under a limited role, the main login. The role gets the same rows as that login, or no access to the table.
    pub main_role: Option<Box<str>>,
    /// The relations of the session's temporary schema.
    pub temp_relations: Vec<String>,
    /// The temporary relations that run code: views, and tables with triggers, rules or code
    /// attached to columns.
    pub temp_with_code: Box<[String]>,
    /// The columns of the temporary tables, if the session has masks.
    pub temporary_copies: TemporaryCopies,
    /// The setting of that name. With `off`, a backslash is an escape character in plain strings.
    pub standard_conforming_strings: bool,
    /// The search path that the role's sessions start with if the client requests none.
    pub default_path: Arc<DefaultSearchPath>,
    /// The schemas in the search path that do not exist or are not accessible to this role. They
    /// take precedence once they become available.
    pub missing: Vec<String>,
    /// What the session knows about the statement at hand.
    pub hints: StatementHints,
}

/// The default search path of a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct DefaultSearchPath {
    /// The schemas in lookup order. Empty if they are unknown.
    pub schemas: Vec<String>,
    /// The schemas in the path that do not exist.
    pub missing: Vec<String>,
}

impl Default for NameContext {
    fn default() -> Self {
        Self {
            search_path: vec!["public".to_owned()],
            role: String::new(),
            main_role: None,
            temp_relations: Vec::new(),
            temp_with_code: Box::default(),
            temporary_copies: TemporaryCopies::default(),
            standard_conforming_strings: true,
            default_path: Arc::new(DefaultSearchPath {
                schemas: vec!["public".to_owned()],
                missing: Vec::new(),
            }),
            missing: Vec::new(),
            hints: StatementHints::default(),
        }
    }
}

/// The result of resolving a relation name.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum ResolvedRelation<'a> {
    /// A relation of the catalog snapshot.
    Relation(&'a Relation),
    /// A system relation that the snapshot omits. The field is its schema.
    System(&'static str),
    /// A temporary relation of this session.
    Temporary,
    /// The name is unknown.
    Unknown,
}

/// The alias that every session has for its temporary schema.
pub(crate) const TEMP_SCHEMA_ALIAS: &str = "pg_temp";

fn is_temporary(schema: &str) -> bool {
    schema == "pg_temp" || schema.starts_with("pg_temp_")
}

/// Returns the schemas of a path without the temporary schema.
fn permanent_schemas(path: &[String]) -> impl Iterator<Item = &String> {
    path.iter().filter(|schema| !is_temporary(schema))
}

impl NameContext {
    /// Returns true if the session has the role's default search path.
    pub(crate) fn has_default_path(&self) -> bool {
        let DefaultSearchPath { schemas, missing } = &*self.default_path;
        !schemas.is_empty()
            && self.missing == *missing
            && permanent_schemas(&self.search_path).eq(permanent_schemas(schemas))
    }

    /// Returns true if a name found in `schema` keeps resolving there, whatever other sessions
    /// create or drop. Shadowing in the default path needs an approval (see `Analyzer::covers`).
    pub(crate) fn is_safe_from_shadowing(&self, schema: &str) -> bool {
        let implicit = |s: &str| is_temporary(s) || s == "pg_catalog";
        let before = self.effective_path().take_while(|of_path| *of_path != schema);
        self.has_default_path()
            || self.missing.is_empty() && before.filter(|s| !implicit(s)).count() == 0
    }

    /// Returns true if the role's sessions search `schema` by default, as soon as it exists.
    pub(crate) fn is_on_default_path(&self, schema: &str) -> bool {
        let named = |path: &[String]| path.iter().any(|of_path| of_path == schema);
        let DefaultSearchPath { schemas, missing } = &*self.default_path;
        schema == self.role || named(missing) || named(schemas)
    }

    /// Returns the schema for new objects with unqualified names, or the empty string if there is
    /// none.
    pub(crate) fn creation_schema(&self) -> &str {
        match self.search_path.first() {
            Some(first) if first == TEMP_SCHEMA_ALIAS => TEMP_SCHEMA_ALIAS,
            _ => self
                .effective_path()
                .find(|s| !is_temporary(s) && *s != "pg_catalog")
                .unwrap_or_default(),
        }
    }

    /// Returns the schema in which `relation` would be created, or the empty string if there is none.
    pub(crate) fn schema_of_new_relation<'n>(&'n self, relation: &'n RangeVar) -> &'n str {
        match relation.schemaname.as_str() {
            schema if relation.relpersistence == "t" || schema.starts_with(TEMP_SCHEMA_ALIAS) => {
                TEMP_SCHEMA_ALIAS
            }
            "" => self.creation_schema(),
            schema => schema,
        }
    }

    /// The lookup order with the implicit schemas made explicit.
    pub fn effective_path(&self) -> impl Iterator<Item = &str> {
        let named = || {
            let role = self.role.as_str();
            self.search_path.iter().map(move |s| if s == "$user" { role } else { s.as_str() })
        };
        let temporary = (!named().any(is_temporary)).then_some("pg_temp");
        let system = (!named().any(|s| s == "pg_catalog")).then_some("pg_catalog");
        temporary.into_iter().chain(system).chain(named())
    }

    /// Resolves `schema.name`, or the unqualified `name` if `schema` is empty.
    pub(crate) fn resolve_relation_name<'a>(
        &self,
        catalog: &'a Catalog,
        schema: &str,
        name: &str,
    ) -> ResolvedRelation<'a> {
        if !schema.is_empty() {
            return match self.resolve_in_schema(catalog, schema, name) {
                ResolvedRelation::Unknown if schema == "pg_catalog" => {
                    ResolvedRelation::System("pg_catalog")
                }
                ResolvedRelation::Unknown if schema == "information_schema" => {
                    ResolvedRelation::System("information_schema")
                }
                found => found,
            };
        }

        self.effective_path()
            .map(|schema| self.resolve_in_schema(catalog, schema, name))
            .find(|found| *found != ResolvedRelation::Unknown)
            .unwrap_or(ResolvedRelation::Unknown)
    }

    /// Returns true if `name` would find a relation if the session had no temporary ones.
    pub(crate) fn has_permanent_relation(&self, catalog: &Catalog, name: &str) -> bool {
        self.effective_path().filter(|schema| !is_temporary(schema)).any(|schema| {
            self.resolve_in_schema(catalog, schema, name) != ResolvedRelation::Unknown
        })
    }

    fn resolve_in_schema<'a>(
        &self,
        catalog: &'a Catalog,
        schema: &str,
        name: &str,
    ) -> ResolvedRelation<'a> {
        if is_temporary(schema) {
            let known = self.temp_relations.iter().any(|t| t == name);
            return if known { ResolvedRelation::Temporary } else { ResolvedRelation::Unknown };
        }
        if let Some(relation) = catalog.relation(schema, name) {
            return ResolvedRelation::Relation(relation);
        }
        // Every relation of pg_catalog is called pg_…: a snapshot that leaves them out must not let
        // a user's table of that name stand in for the server's.
        if schema == "pg_catalog" && name.starts_with("pg_") && !has_system_relations(catalog) {
            return ResolvedRelation::System("pg_catalog");
        }
        ResolvedRelation::Unknown
    }
}

fn has_system_relations(catalog: &Catalog) -> bool {
    // The fixture of a test may hold a few of them: these three are always in a whole snapshot.
    ["pg_class", "pg_proc", "pg_statistic_ext_data"]
        .iter()
        .all(|name| catalog.relation("pg_catalog", name).is_some())
}

/// Parses a value of the `search_path` setting into its schemas. Returns `None` if PostgreSQL would
/// reject the value.
#[must_use]
pub fn parse_search_path(value: &str) -> Option<Vec<String>> {
    let mut schemas = Vec::new();
    let mut rest = value.trim_start();
    while !rest.is_empty() {
        let (schema, after_schema) = split_first_schema(rest)?;
        if !schema.is_empty() {
            schemas.push(schema);
        }

        let after_schema = after_schema.trim_start();
        if after_schema.is_empty() {
            break;
        }
        rest = after_schema.strip_prefix(',')?.trim_start();
    }

    Some(schemas)
}

/// Splits a search path into its first schema and the text after it.
fn split_first_schema(path: &str) -> Option<(String, &str)> {
    let Some(quoted) = path.strip_prefix('"') else {
        let end = path.find(',').unwrap_or(path.len());
        let (name, rest) = path.split_at_checked(end)?;
        return Some((name.trim_end().to_lowercase(), rest));
    };

    let mut quotes = quoted.match_indices('"').map(|(at, _)| at);
    let mut end = quotes.next()?;
    // Two quotes stand for one.
    while quoted.get(end + 1..)?.starts_with('"') {
        quotes.next()?;
        end = quotes.next()?;
    }
    let name = quoted.get(..end)?.replace("\"\"", "\"");
    let rest = quoted.get(end + 1..)?;
    Some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::parse_search_path;

    #[test]
    fn search_path_is_parsed_like_postgres() {
        for (value, schemas) in [
            ("public, \"$user\"", Some(vec!["public", "$user"])),
            ("\"\"", Some(vec![])),
            ("", Some(vec![])),
            ("App ,\"O\"\"dd\"", Some(vec!["app", "O\"dd"])),
            ("\"a,b\" , \"\"\"\"", Some(vec!["a,b", "\""])),
            ("\"a\" b", None),
            ("\"a", None),
        ] {
            let found = parse_search_path(value);
            let found = found.as_ref().map(|all| all.iter().map(String::as_str).collect());
            assert_eq!(found, schemas, "{value}");
        }
    }
}
