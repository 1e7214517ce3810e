//! Checks the functions of a portal or cursor again, because the names in their bodies are resolved
//! only when its rows are fetched.

use std::collections::BTreeSet;

use writ_model::{Catalog, ColumnMasks, Function, OpaqueReason, StatementFacts};

use crate::analyzer::{Analyzer, CodeTracker, NameResolver, ScriptEffects};
use crate::mask_sql::mask;
use crate::names::search_path::NameContext;
use crate::routines::plpgsql;
use crate::syntax_tree::parse;

/// Returns true if, under the current names and definitions, the user-defined functions in `facts`
/// only compute and read unmasked data. The set of functions was fixed when the statement was
/// planned.
#[must_use]
pub fn are_functions_still_safe(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
) -> bool {
    let opaque_names: Vec<&str> = facts.opaque.iter().map(OpaqueReason::detail).collect();
    let needs_check =
        |name: &&String| !name.starts_with("pg_catalog.") && !opaque_names.contains(&name.as_str());
    let called: BTreeSet<&String> = facts.functions.iter().filter(needs_check).collect();

    let verdict = parse::with_enough_stack("", 0, || {
        let mut walk = Analyzer::new(catalog, names, None);
        let is_safe = walk.code.are_all_functions_safe(
            &called,
            names,
            masks,
            &mut walk.resolver,
            &walk.script,
        );
        if walk.resolver.too_deep {
            return Ok(None);
        }
        Ok(Some(is_safe))
    });

    verdict.unwrap_or(false)
}

fn trigger_may_use_whole_row(trigger_body: &str) -> bool {
    let parsed = plpgsql::parse(trigger_body, None);
    parsed.is_none_or(|body| body.fragments.iter().any(plpgsql::uses_new_or_old_as_whole_row))
}

impl CodeTracker {
    /// Returns true if every function in `called` exists, and only computes and reads unmasked data.
    fn are_all_functions_safe(
        &mut self,
        called: &BTreeSet<&String>,
        names: &NameContext,
        masks: &ColumnMasks,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> bool {
        let catalog = resolver.catalog;
        let qualified_name = |function: &Function| format!("{}.{}", function.schema, function.name);

        let mut checked = BTreeSet::new();
        for function in catalog.functions() {
            let name = qualified_name(function);
            if !called.contains(&name) {
                continue;
            }

            let trigger_body = catalog.function_body(function.oid).filter(|body| body.trigger);
            let facts = match trigger_body.and_then(|body| body.body.as_deref()) {
                Some(text) if function.language == "plpgsql" => {
                    if trigger_may_use_whole_row(text) {
                        return false;
                    }
                    self.trigger_body_facts(None, text, names, resolver, script)
                }
                _ => self.function_facts_if_read_only(function.oid, resolver, script),
            };
            let Some(facts) = facts else { return false };
            if mask::reads_masked_column(catalog, masks, &facts) {
                return false;
            }
            checked.insert(name);
        }

        checked.len() == called.len()
    }
}
