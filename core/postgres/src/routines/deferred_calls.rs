//! Checks the functions of a portal or cursor again, because the names in their bodies are resolved
//! only when its rows are fetched.

use std::collections::BTreeSet;

use writ_model::{Catalog, ColumnMasks, Function, OpaqueReason, StatementFacts};

use crate::analyzer::Analyzer;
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
    let opened: Vec<&str> = facts.opaque.iter().map(OpaqueReason::detail).collect();
    let called =
        |name: &&String| !name.starts_with("pg_catalog.") && !opened.contains(&name.as_str());
    let called: BTreeSet<&String> = facts.functions.iter().filter(called).collect();

    let judged = parse::with_enough_stack("", 0, || {
        let mut walk = Analyzer::new(catalog, names, None);
        let mut known = BTreeSet::new();
        let of_facts = |f: &&Function| called.contains(&format!("{}.{}", f.schema, f.name));
        for function in catalog.functions().iter().filter(of_facts) {
            let body = catalog.function_body(function.oid);
            let found = match body.filter(|body| body.trigger).and_then(|b| b.body.as_deref()) {
                Some(text) if function.language == "plpgsql" => {
                    let vague = trigger_may_use_whole_row(text);
                    if vague {
                        None
                    } else {
                        walk.code.trigger_body_facts(
                            None,
                            text,
                            names,
                            &mut walk.resolver,
                            &walk.script,
                        )
                    }
                }
                _ => walk.code.function_facts_if_read_only(
                    function.oid,
                    &mut walk.resolver,
                    &walk.script,
                ),
            };

            if found.is_none_or(|found| mask::reads_masked_column(catalog, masks, &found)) {
                return Ok((!walk.resolver.too_deep).then_some(false));
            }
            known.insert(format!("{}.{}", function.schema, function.name));
        }

        Ok((!walk.resolver.too_deep).then_some(known.len() == called.len()))
    });

    judged.unwrap_or(false)
}

fn trigger_may_use_whole_row(trigger_body: &str) -> bool {
    let parsed = plpgsql::parse(trigger_body, None);
    parsed.is_none_or(|body| body.fragments.iter().any(plpgsql::uses_new_or_old_as_whole_row))
}
