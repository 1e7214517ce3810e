//! Decides whether the names in stored code mean the same in a client's session.

use std::collections::BTreeSet;

use writ_model::Relation;
use writ_model::catalog::FIRST_USER_OID;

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
    /// treat such a relation as its own, although it may hold data from elsewhere. `visited` holds
    /// the functions that were already searched.
    pub(crate) fn function_may_create_temp_table(
        &self,
        function: u32,
        visited: &mut BTreeSet<u32>,
    ) -> bool {
        if function < FIRST_USER_OID {
            return false;
        }
        let is_first_visit = visited.insert(function);
        if !is_first_visit {
            return false;
        }

        // The search is lexical, so it also covers the constant parts of dynamic SQL.
        let Some(body) = self.catalog.function_body(function) else { return false };
        let Some(source) = body.body.as_deref() else { return false };
        let text = source.to_lowercase();
        let is_separator = |character: char| !character.is_alphanumeric() && character != '_';
        let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();

        // A relation is made temporary by a keyword, as in CREATE TEMP TABLE, or by its schema.
        let has_temp_keyword = words.windows(2).any(|pair| {
            matches!(
                pair,
                ["create" | "replace" | "local" | "global" | "into", "temp" | "temporary"]
            )
        });
        let has_temp_schema = words.iter().any(|word| word.starts_with("pg_temp"));
        if has_temp_keyword || has_temp_schema {
            return true;
        }

        // Any word may be the name of a function that the body calls.
        for word in words {
            for callee in self.catalog.functions_named(word) {
                if self.function_may_create_temp_table(callee.oid, visited) {
                    return true;
                }
            }
        }
        false
    }

    /// Returns true if no object in the schemas of the search path shares its name with an object
    /// elsewhere.
    fn is_search_path_unambiguous(&self) -> bool {
        let catalog = self.catalog;
        let path: Vec<&str> =
            self.names.effective_path().filter(|schema| !schema.starts_with("pg_temp")).collect();

        // A schema before `pg_catalog` could hide built-in objects.
        if path.first() != Some(&"pg_catalog") {
            return false;
        }

        let is_on_path = |schema: &str| schema != "pg_catalog" && path.contains(&schema);
        let is_from_extension =
            |oid: u32| catalog.function_body(oid).is_some_and(|body| body.extension.is_some());

        // Each relation on the path must have a unique name.
        for relation in catalog.relations() {
            if !is_on_path(&relation.schema) {
                continue;
            }
            if catalog.relations_named(&relation.name).count() != 1 {
                return false;
            }
        }

        // So must each function, unless it belongs to an extension.
        for function in catalog.functions() {
            if !is_on_path(&function.schema) || is_from_extension(function.oid) {
                continue;
            }
            if catalog.functions_named(&function.name).count() != 1 {
                return false;
            }
        }

        // Only an extension's operators are allowed. They are for its own types, and resolve the
        // same way with the default path if their schema is on it.
        for operator in &catalog.implicit_code().operators {
            if !is_on_path(&operator.schema) {
                continue;
            }
            let is_on_default_path = self.names.is_on_default_path(&operator.schema);
            if !is_on_default_path || !is_from_extension(operator.function) {
                return false;
            }
        }

        !self.path_omits_builtin_overrides(&path)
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
