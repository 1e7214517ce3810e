//! Handles definitions that cannot be read because another session has locked an object that they
//! reference.
//!
//! To print a view, a parsed function body or a default, PostgreSQL locks the referenced objects,
//! and blocks while another session holds an exclusive lock on one. The query omits those
//! definitions, and the rest of its result is current. An omitted definition is copied from the
//! previous catalog if its version is unchanged. Otherwise it is replaced with invalid SQL, so that
//! analysis fails closed (E2).

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde::Deserialize;
use writ_model::Relation;
use writ_model::catalog::Catalog;
use writ_model::implicit_code::{DefinitionVersions, FunctionBody, ImplicitCode};

use super::{CATALOG_QUERY, CatalogError, json_error};

/// Returns one row with one text column that lists the definitions blocked by locks. See
/// [`parse_locked_definition_oids`].
pub const LOCKED_DEFINITIONS_QUERY: &str = include_str!("locked.sql");

/// The placeholder for an omitted definition. PostgreSQL never prints a definition like this.
pub const OMITTED_DEFINITION: &str = "(";
/// The condition in [`CATALOG_QUERY`] that selects the views to print. Its exclusion list is empty
/// by default.
const VIEW_FILTER_SQL: &str = "c.oid OPERATOR(pg_catalog.<>) ALL ('{}'::pg_catalog.oid[])";
/// The corresponding condition for functions.
const FUNCTION_FILTER_SQL: &str = "f.oid OPERATOR(pg_catalog.<>) ALL ('{}'::pg_catalog.oid[])";

/// A set of view and function definitions, identified by OID.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DefinitionOids {
    /// Views, including materialized views.
    pub views: BTreeSet<u32>,
    /// Functions with a parsed body or with defaults.
    pub functions: BTreeSet<u32>,
}

impl DefinitionOids {
    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.views.is_empty() && self.functions.is_empty()
    }

    /// Returns true if `others` contains every definition in this set.
    #[must_use]
    pub fn is_subset(&self, others: &Self) -> bool {
        self.views.is_subset(&others.views) && self.functions.is_subset(&others.functions)
    }

    /// Adds `more`.
    pub fn extend(&mut self, more: Self) {
        self.views.extend(more.views);
        self.functions.extend(more.functions);
    }
}

/// Parses the result of [`LOCKED_DEFINITIONS_QUERY`].
pub fn parse_locked_definition_oids(json: &str) -> Result<DefinitionOids, CatalogError> {
    serde_json::from_str(json).map_err(json_error)
}

/// Returns [`CATALOG_QUERY`] without the definitions in `left_out`. `None` omits all definitions.
#[must_use]
pub fn catalog_query_without(left_out: Option<&DefinitionOids>) -> Cow<'static, str> {
    let Some(left_out) = left_out else {
        let without = CATALOG_QUERY.replace(VIEW_FILTER_SQL, "false");
        return without.replace(FUNCTION_FILTER_SQL, "false").into();
    };
    if left_out.is_empty() {
        return CATALOG_QUERY.into();
    }
    let printed = |condition: &str, oids: &BTreeSet<u32>| {
        let oids: Vec<String> = oids.iter().map(ToString::to_string).collect();
        condition.replace("{}", &format!("{{{}}}", oids.join(",")))
    };
    let without =
        CATALOG_QUERY.replace(VIEW_FILTER_SQL, &printed(VIEW_FILTER_SQL, &left_out.views));
    without.replace(FUNCTION_FILTER_SQL, &printed(FUNCTION_FILTER_SQL, &left_out.functions)).into()
}

/// [`CATALOG_QUERY`] for a session with uncommitted DDL.
///
/// It prints only the definitions that the transaction changed. The session already holds those
/// locks, so the query does not block. Other definitions come from the shared catalog.
pub static LOCAL_CATALOG_QUERY: LazyLock<String> = LazyLock::new(|| {
    let is_own = |xmin| include_str!("own_row.sql").replace("{xmin}", xmin);
    let views = include_str!("own_views.sql").replace("{is_own}", &is_own("m.made"));
    let query = CATALOG_QUERY.replace(VIEW_FILTER_SQL, &format!("c.oid{views}"));
    query.replace(FUNCTION_FILTER_SQL, &is_own("f.xmin"))
});

/// Fills in the definitions that the catalog query omitted, and returns their OIDs. A definition is
/// copied from the catalog `before` if its version is unchanged. Otherwise it gets a placeholder.
pub(super) fn fill_omitted_definitions(
    relations: &mut [Relation],
    implicit_code: Option<&mut ImplicitCode>,
    before: Option<&Catalog>,
) -> DefinitionOids {
    let mut no_code = ImplicitCode::default();
    let ImplicitCode { functions, versions, .. } = implicit_code.unwrap_or(&mut no_code);
    DefinitionOids {
        views: fill_omitted_views(relations, versions, before),
        functions: fill_omitted_functions(functions, versions, before),
    }
}

/// Fills in the omitted queries of views, and returns the OIDs of those views.
fn fill_omitted_views(
    relations: &mut [Relation],
    versions: &DefinitionVersions,
    before: Option<&Catalog>,
) -> BTreeSet<u32> {
    let mut omitted = BTreeSet::new();
    for relation in relations {
        if relation.definition.as_deref() != Some(OMITTED_DEFINITION) {
            continue;
        }
        let oid = relation.oid;
        omitted.insert(oid);

        let old_catalog =
            previous_catalog_if_same_version(before, versions, |versions| versions.views.get(&oid));
        let old_view = old_catalog.and_then(|catalog| catalog.relation_by_oid(oid));
        let old_definition = old_view.and_then(|view| view.definition.clone());
        let placeholder = || opaque_placeholder(versions.views.get(&oid));
        relation.definition = Some(old_definition.unwrap_or_else(placeholder));
    }
    omitted
}

/// Fills in the function bodies and argument defaults that the catalog query had to omit, because
/// another session had locked an object that they reference. Returns the OIDs of those functions.
///
/// A definition is copied from the previous catalog, `before`, if `versions` shows that it has not
/// changed. Otherwise it becomes invalid SQL, so that the analysis of its callers fails closed.
fn fill_omitted_functions(
    functions: &mut [FunctionBody],
    versions: &DefinitionVersions,
    before: Option<&Catalog>,
) -> BTreeSet<u32> {
    let mut omitted = BTreeSet::new();
    for function in functions {
        // The query marks an omission with `OMITTED_DEFINITION`. Only a parsed body can be omitted.
        // Any other body is its author's source text, which could equal the marker by chance.
        let lacks_body = function.parsed && function.body.as_deref() == Some(OMITTED_DEFINITION);
        let lacks_defaults = function.defaults.as_deref() == Some(OMITTED_DEFINITION);
        if !lacks_body && !lacks_defaults {
            continue;
        }
        let oid = function.oid;
        omitted.insert(oid);

        // The body and the defaults share one version.
        let old_catalog = previous_catalog_if_same_version(before, versions, |versions| {
            versions.printed.get(&oid)
        });
        let old_function = old_catalog.and_then(|catalog| catalog.function_body(oid));
        let placeholder = || opaque_placeholder(versions.printed.get(&oid));

        if lacks_body {
            let old_body = old_function.and_then(|old| old.body.clone());
            function.body = Some(old_body.unwrap_or_else(placeholder));
        }
        if lacks_defaults {
            let old_defaults = old_function.and_then(|old| old.defaults.clone());
            function.defaults = Some(old_defaults.unwrap_or_else(placeholder));
        }
    }
    omitted
}

/// Returns the previous catalog if it has the same version of the definition.
fn previous_catalog_if_same_version<'a>(
    before: Option<&'a Catalog>,
    now: &DefinitionVersions,
    version: impl Fn(&DefinitionVersions) -> Option<&String>,
) -> Option<&'a Catalog> {
    let same = |before: &&Catalog| {
        version(now).is_some_and(|now| version(&before.implicit_code().versions) == Some(now))
    };
    before.filter(same)
}

/// Returns a placeholder that is not valid SQL. It differs for each version, because an approval
/// covers only one version (C4).
fn opaque_placeholder(version: Option<&String>) -> String {
    format!("{OMITTED_DEFINITION}{}", version.map_or("", String::as_str))
}

#[cfg(test)]
mod tests {
    use super::super::{parse_catalog, parse_partial_catalog};
    use super::*;

    fn definitions(views: &[u32], functions: &[u32]) -> DefinitionOids {
        DefinitionOids {
            views: views.iter().copied().collect(),
            functions: functions.iter().copied().collect(),
        }
    }

    #[test]
    fn catalog_query_omits_the_given_definitions() {
        assert_eq!(CATALOG_QUERY.matches(VIEW_FILTER_SQL).count(), 1);
        assert_eq!(CATALOG_QUERY.matches(FUNCTION_FILTER_SQL).count(), 2);
        let nothing = DefinitionOids::default();
        assert_eq!(catalog_query_without(Some(&nothing)), CATALOG_QUERY);
        let some = catalog_query_without(Some(&definitions(&[7, 9], &[8])));
        assert_eq!(some.matches("ALL ('{7,9}'::pg_catalog.oid[])").count(), 1);
        assert_eq!(some.matches("ALL ('{8}'::pg_catalog.oid[])").count(), 2);
        let none = catalog_query_without(None);
        assert!(!none.contains("'{}'::pg_catalog.oid[]") && none.contains("CASE WHEN false"));
    }

    /// Returns a catalog with one view and one function that have the given definition and version.
    fn catalog_json(text: &str, version: &str) -> String {
        let rows = r#"{"server_version_num":150018,"functions":[],"created_oids":[],"has_fixed_snapshot":false,
            "relations":[[16410,"public","mails","v","dana",[[1,"id","integer","N",false,false]],"TEXT",[],false,false,0]],
            "implicit_code":{"operators":[],"casts":[],"domains":[],"hooks":[],"dependencies":[],"keys":[],
              "type_names":[],"volatile_built_ins":[],"built_in_calls":[],"module_prefixes":[],
              "triggers":[],"ordering_indexes":[],"compared_columns":[],"partition_columns":[],
              "functions":[[16420,"TEXT",true,[],"TEXT",[],null,[],false,false],[16421,"(",false,[],null,[],null,[],false,false]],
              "versions":{"functions":[],"relations":[],
                "definitions":[["view",16410,"VERSION"],["function",16420,"VERSION"]]}}}"#;
        rows.replace("TEXT", text).replace("VERSION", version)
    }

    fn definition_texts(catalog: &Catalog) -> [Option<&str>; 3] {
        let body = catalog.function_body(16_420).expect("there");
        let view = catalog.relation_by_oid(16_410).expect("there");
        [view.definition.as_deref(), body.body.as_deref(), body.defaults.as_deref()]
    }

    #[test]
    fn omitted_definition_is_reused_only_if_its_version_is_unchanged() {
        let before = parse_catalog(&catalog_json("SELECT 1", "700:1")).expect("readable");
        assert_eq!(definition_texts(&before), [Some("SELECT 1"); 3]);
        let same =
            parse_partial_catalog(&catalog_json("(", "700:1"), Some(&before)).expect("readable");
        assert_eq!(definition_texts(&same.catalog), [Some("SELECT 1"); 3]);
        assert_eq!(same.omitted, definitions(&[16_410], &[16_420]), "it is still to be read");
        let other =
            parse_partial_catalog(&catalog_json("(", "701:1"), Some(&before)).expect("readable");
        assert_eq!(definition_texts(&other.catalog), [Some("(701:1"); 3]);
        assert_eq!(other.omitted, same.omitted);
        let alone = parse_partial_catalog(&catalog_json("(", "700:1"), None).expect("readable");
        assert_eq!(definition_texts(&alone.catalog), [Some("(700:1"); 3]);
        let plain = alone.catalog.function_body(16_421).expect("there");
        assert_eq!(plain.body.as_deref(), Some("("), "a text of its author's own is as it is");
    }

    /// An object with an unreadable definition is never treated as a table, or as a function
    /// without defaults.
    #[test]
    fn query_on_a_view_with_an_omitted_definition_is_opaque() {
        let mut catalog = parse_catalog(&catalog_json("(", "700:1")).expect("readable");
        let names = writ_postgres::NameContext {
            search_path: vec!["public".into()],
            ..writ_postgres::NameContext::default()
        };
        let is_opaque = |catalog: &Catalog| {
            !writ_postgres::analyze("SELECT * FROM mails", catalog, &names)
                .facts()
                .opaque
                .is_empty()
        };
        assert!(is_opaque(&catalog));
        catalog = parse_catalog(&catalog_json("SELECT 1", "700:1")).expect("readable");
        assert!(!is_opaque(&catalog), "control");
    }
}
