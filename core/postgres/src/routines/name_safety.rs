//! Decides whether the names in stored code mean the same in a client's session.

use std::collections::BTreeSet;

use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::UserOperator;
use writ_model::{Function, Relation};

use crate::analyzer::{NameResolver, ScriptEffects};

impl NameResolver<'_> {
    /// Returns true if implicit code resolves names as intended: the search path is the role's
    /// default or unambiguous, and no temporary relation shadows a relation or a type.
    pub(crate) fn has_safe_name_resolution(&self, script: &ScriptEffects) -> bool {
        if script.names_changed || script.has_ddl || !self.names.standard_conforming_strings {
            return false;
        }
        let catalog = self.catalog;
        // System catalogs can be shadowed too: the temporary schema comes before `pg_catalog`.
        let hides = |name: &String| {
            name.starts_with("pg_")
                || catalog.relations_named(name).next().is_some()
                || self.is_type_name(name)
        };
        if self.names.temp_relations.iter().any(hides) {
            return false;
        }
        self.names.has_default_path() || self.is_search_path_unambiguous()
    }

    /// Returns true if a user-defined function may create temporary relations. The session would
    /// treat such a relation as its own, although it may hold data from elsewhere.
    pub(crate) fn function_may_create_temp_table(
        &self,
        function: u32,
        seen: &mut BTreeSet<u32>,
    ) -> bool {
        if function < FIRST_USER_OID || !seen.insert(function) {
            return false;
        }

        let catalog = self.catalog;
        let Some(text) = catalog.function_body(function).and_then(|body| body.body.as_deref())
        else {
            return false;
        };

        let text = text.to_lowercase();
        let letter = |c: char| c.is_alphanumeric() || c == '_';
        let words: Vec<&str> = text.split(|c| !letter(c)).filter(|word| !word.is_empty()).collect();
        let makes = |pair: &[&str]| {
            matches!(
                pair,
                ["create" | "replace" | "local" | "global" | "into", "temp" | "temporary"]
            )
        };

        words.windows(2).any(makes)
            || words.iter().any(|word| word.starts_with("pg_temp"))
            || words.into_iter().any(|word| {
                let mut named = catalog.functions_named(word);
                named.any(|function| self.function_may_create_temp_table(function.oid, seen))
            })
    }

    /// Returns true if no object in the schemas of the search path shares its name with an object
    /// elsewhere.
    fn is_search_path_unambiguous(&self) -> bool {
        let catalog = self.catalog;
        let path: Vec<&str> =
            self.names.effective_path().filter(|s| !s.starts_with("pg_temp")).collect();
        let is_here = |schema: &String| schema != "pg_catalog" && path.contains(&schema.as_str());
        let own = |f: &&Function| {
            catalog.function_body(f.oid).is_none_or(|body| body.extension.is_none())
        };

        // An extension's operators are for its own types, and resolve the same way with the default
        // path.
        let of_extension = |operator: &UserOperator| {
            let body = catalog.function_body(operator.function);
            self.names.is_on_default_path(&operator.schema)
                && body.is_some_and(|body| body.extension.is_some())
        };

        let mut relations = catalog.relations().iter().filter(|r| is_here(&r.schema));
        let mut functions = catalog.functions().iter().filter(|f| is_here(&f.schema)).filter(own);
        path.first() == Some(&"pg_catalog")
            && relations.all(|r| catalog.relations_named(&r.name).count() == 1)
            && functions.all(|f| catalog.functions_named(&f.name).count() == 1)
            && catalog
                .implicit_code()
                .operators
                .iter()
                .filter(|o| is_here(&o.schema))
                .all(of_extension)
            && !self.path_omits_builtin_overrides(&path)
    }

    /// Returns true if the search path omits a default schema that overrides built-in behaviour:
    /// functions with the names of built-in ones, or the comparison of `citext`.
    fn path_omits_builtin_overrides(&self, path: &[&str]) -> bool {
        let catalog = self.catalog;
        let is_left_out = |schema: &String| {
            schema != "pg_catalog"
                && self.names.is_on_default_path(schema)
                && !path.contains(&schema.as_str())
        };
        let folds = |relation: &Relation| {
            relation.columns.iter().any(|column| column.type_name.ends_with("citext"))
        };
        let functions = || catalog.functions().iter().filter(|f| is_left_out(&f.schema));
        functions().any(|f| catalog.functions_named(&f.name).any(|own| own.oid < FIRST_USER_OID))
            || (catalog
                .implicit_code()
                .operators
                .iter()
                .any(|o| o.name == "=" && is_left_out(&o.schema))
                && catalog.relations().iter().any(folds))
    }
}
