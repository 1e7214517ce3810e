//! Holds stored code that may copy sensitive data with SQL that it computes, or that the edge cannot read. No tag could follow
//! such a copy (E12).

use std::collections::BTreeSet;

use writ_model::flow::is_inherited_tag;
use writ_model::{ColumnRef, Decision, HoldTerms, Verdict};

use super::trace::FlowTrace;

/// The built-in rule that holds such code.
const UNTRACEABLE_COPY_RULE: &str = "untraceable-copy";
const STORING_VERBS: [&str; 5] = ["create", "insert", "merge", "replace", "update"];

impl FlowTrace<'_> {
    /// Records that stored code runs SQL with a computed target. `literals` has the text of the code's string literals.
    pub fn note_computed_sql(&mut self, literals: &str) {
        let text = literals.to_lowercase();
        let words: BTreeSet<&str> =
            text.split(|it: char| !it.is_alphanumeric() && it != '_').collect();
        if !words.contains("select") || !STORING_VERBS.iter().any(|verb| words.contains(verb)) {
            return;
        }

        let selects_all = text.replace("(*)", "").contains('*');
        let is_named = |name: &str| words.contains(name.to_lowercase().as_str());
        let found = self.context.sensitive.list().iter().find(|entry| {
            let ColumnRef { relation, column, .. } = &entry.column;
            is_inherited_tag(&entry.tag) && is_named(relation) && (selects_all || is_named(column))
        });
        if let Some(entry) = found {
            let ColumnRef { schema, relation, column } = &entry.column;
            self.untraceable_copy.get_or_insert(format!(
                "its computed SQL may copy {schema}.{relation}.{column} into a table that would not be masked; \
                 with constant SQL, the copy gets its tags and needs no approval"
            ));
        }
    }

    /// Records that the statement runs a routine whose body cannot be traced. `remedy` says how to make it readable.
    pub fn note_unreadable_routine(&mut self, name: &str, remedy: &str) {
        if self.context.sensitive.list().iter().any(|entry| is_inherited_tag(&entry.tag)) {
            self.untraceable_copy.get_or_insert(format!(
                "Writ cannot read the routine {name}, which may copy sensitive data into a table that would not be masked; {remedy}"
            ));
        }
    }
}

/// Holds a statement that policy allows. `terms` has the approvers.
pub(super) fn hold_untraceable_copy(reason: String, terms: HoldTerms, decision: &mut Decision) {
    decision.strict = true;
    decision.rules = UNTRACEABLE_COPY_RULE.parse().into_iter().collect();
    decision.verdict = Verdict::Hold(HoldTerms { reason, ..terms });
}
