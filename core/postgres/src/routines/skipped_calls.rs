//! Checks that the analysis has reached every function call in a query string (E2).
//!
//! Each kind of statement has its own handler. If a handler forgets a clause, a call in that clause makes the
//! statement opaque instead of running unexamined.

use std::collections::BTreeSet;

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::OpaqueReason;

use crate::analyzer::{CodeTracker, FactCollector};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::ClearLocations;

/// Marks the statement as opaque if `tree` has a call that the analysis did not reach.
pub(crate) fn mark_opaque_if_call_skipped(
    code: &CodeTracker,
    tree: pb::ParseResult,
    collector: &mut FactCollector,
) {
    // The analysis stops at what it does not know, and does not look into code that needs an approval anyway.
    let is_complete = collector.facts.ddl.code.is_empty()
        && collector
            .facts
            .opaque
            .iter()
            .all(|why| matches!(why, OpaqueReason::UntrustedFunction(_)));
    if is_complete && let Some(name) = find_skipped_call(tree, &code.implicit_uses.calls) {
        collector
            .mark_opaque(OpaqueReason::UnknownNode(format!("a call of {name} in this clause")));
    }
}

/// Returns the name of a call whose location is not in `analysed`.
fn find_skipped_call(mut tree: pb::ParseResult, analysed: &BTreeSet<i32>) -> Option<String> {
    let mut skipped = None;
    tree.stmts.clear_locations(&mut |node| {
        if let NodeEnum::FuncCall(call) = node
            && !analysed.contains(&call.location)
        {
            skipped = Some(parse::strings(&call.funcname).join("."));
        }
    });
    skipped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_was_not_analysed_is_found() {
        let tree = parse::parse("COPY t FROM STDIN WHERE f(g(a))").expect("parses");
        assert_eq!(find_skipped_call(tree.clone(), &[24].into()).as_deref(), Some("g"));
        assert_eq!(find_skipped_call(tree, &[24, 26].into()), None);
    }
}
