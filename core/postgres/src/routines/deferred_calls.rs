//! Checks the functions of a portal or cursor again, because the names in their bodies are resolved
//! only when its rows are fetched.

use std::collections::BTreeSet;

use writ_model::{Catalog, ColumnMasks, OpaqueReason, StatementFacts};

use crate::analyzer::{Analyzer, CodeTracker, NameResolver, ScriptEffects};
use crate::mask_sql::mask;
use crate::names::search_path::NameContext;
use crate::routines::plpgsql;
use crate::syntax_tree::parse;

/// Returns true if the user-defined functions that an open portal or cursor calls still only
/// compute and read unmasked data. `facts` is the analysis of its statement.
///
/// A function body resolves its names only when rows are fetched. The search path or the
/// definitions may have changed by then, so the bodies are analysed again.
#[must_use]
pub fn are_functions_still_safe(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
) -> bool {
    // Built-in functions do not change. Opaque functions, whose effects were already unknown, have
    // been decided on by policy. Neither kind is checked again.
    let opaque_names: Vec<&str> = facts.opaque.iter().map(OpaqueReason::detail).collect();
    let mut called: BTreeSet<&String> = BTreeSet::new();
    for name in &facts.functions {
        if !name.starts_with("pg_catalog.") && !opaque_names.contains(&name.as_str()) {
            called.insert(name);
        }
    }

    let check = || {
        let mut walk = Analyzer::new(catalog, names, None);
        let Analyzer { code, resolver, script, .. } = &mut walk;
        let is_safe = code.are_all_functions_safe(&called, names, masks, resolver, script);
        if resolver.too_deep {
            // A body does not fit on this stack. `Ok(None)` makes `with_enough_stack` run this
            // closure again on a large one.
            return Ok(None);
        }
        Ok(Some(is_safe))
    };

    // No statement is parsed here, so no stack is reserved for one.
    let statement = "";
    let extra_depth = 0;
    parse::with_enough_stack(statement, extra_depth, check).unwrap_or(false)
}

fn trigger_may_use_whole_row(trigger_body: &str) -> bool {
    let parsed = plpgsql::parse(trigger_body, None);
    parsed.is_none_or(|body| body.fragments.iter().any(plpgsql::uses_new_or_old_as_whole_row))
}

impl CodeTracker {
    /// Returns true if every function in `called` exists, has no side effects, and reads no masked
    /// column. A stored body cannot be rewritten to apply masks, so it would see the real values.
    ///
    /// The functions are given as `schema.name`, and all overloads are checked.
    fn are_all_functions_safe(
        &mut self,
        called: &BTreeSet<&String>,
        names: &NameContext,
        masks: &ColumnMasks,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> bool {
        let catalog = resolver.catalog;
        let mut checked = BTreeSet::new();
        for function in catalog.functions() {
            let name = format!("{}.{}", function.schema, function.name);
            if !called.contains(&name) {
                continue;
            }

            // Find the facts of the body, which list what it reads. A PL/pgSQL trigger function is
            // analysed differently, because it also has the variables NEW and OLD.
            let facts = if function.language == "plpgsql"
                && let Some(body) = catalog.function_body(function.oid)
                && body.trigger
                && let Some(text) = body.body.as_deref()
            {
                // The trigger's table is not known here, so its whole rows may hold masked values.
                if trigger_may_use_whole_row(text) {
                    return false;
                }
                self.trigger_body_facts(None, text, names, resolver, script)
            } else {
                self.function_facts_if_read_only(function.oid, resolver, script)
            };

            // Both analyses return `None` if the function may do more than compute and read.
            let Some(facts) = facts else { return false };
            if mask::reads_masked_column(catalog, masks, &facts) {
                return false;
            }
            checked.insert(name);
        }

        // A function that is missing from the catalog has not been checked.
        checked.len() == called.len()
    }
}
