//! Finds the groups whose membership lifts or imposes a control.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::config::PolicyFile;

use crate::holds::OWNER;
use crate::references::{ReferenceKind, references};
use crate::tokens::CedarToken::{self, Sign, Text, Word};
use crate::tokens::{tokens, unescaped};

/// The actions that masks, holds and limits still restrict.
const ORDINARY_ACTIONS: [&str; 7] =
    ["Connect", "Read", "Write", "Define", "Export", "RequestAccess", "RequestDeployment"];

/// The groups in which a change of membership can loosen a control.
#[derive(Debug, Default)]
pub struct GuardedGroups {
    /// Joining one of these can: it approves requests, a `permit` gives it an action other than an ordinary
    /// one, or a `forbid` exempts it.
    pub privileged: BTreeSet<String>,
    /// Leaving one of these can: a `forbid` applies to it, or such a `permit` excludes it.
    pub restricted: BTreeSet<String>,
}

/// Finds the guarded groups of a policy. `owners` are the groups that own a database.
///
/// The search is lexical, so it can return too many groups. It misses a group that a rule tests indirectly.
#[must_use]
pub fn guarded_groups(files: &[PolicyFile], owners: &[&str]) -> GuardedGroups {
    let mut found = GuardedGroups::default();
    for file in files {
        for rule in tokens(&file.text).split_inclusive(|(_, token)| *token == Sign(";")) {
            let (offsets, rule): (Vec<usize>, Vec<CedarToken<'_>>) = rule.iter().copied().unzip();
            for window in rule.windows(4) {
                if let [Sign("@"), Word("approvers" | "then_approvers"), Sign("("), Text(names)] =
                    window
                {
                    for name in unescaped(names).split(',').map(str::trim) {
                        let groups = if name == OWNER { owners } else { &[name][..] };
                        found.privileged.extend(groups.iter().map(|group| (*group).to_owned()));
                    }
                }
            }
            let clauses = guarded_clauses(&rule);
            let is_forbid = clauses.first().is_some_and(|it| rule[it.start] == Word("forbid"));
            for clause in clauses {
                let text = file.text[offsets[clause.start]..offsets[clause.end]].to_owned();
                let names = references(&PolicyFile { name: String::new(), text }).into_iter();
                let groups: Vec<_> =
                    names.filter(|it| it.kind == ReferenceKind::Group).map(|it| it.name).collect();
                let membership_lifts = is_forbid == (rule[clause.start] == Word("unless"));
                // With a negation in the clause, membership may have either effect.
                let negates = rule[clause]
                    .iter()
                    .any(|it| matches!(it, Word("if" | "false") | Sign("!" | "!=")));
                if membership_lifts || negates {
                    found.privileged.extend(groups.iter().cloned());
                }
                if !membership_lifts || negates {
                    found.restricted.extend(groups);
                }
            }
        }
    }
    found
}

/// Returns the positions of a rule's scope and of each condition. A `permit` of ordinary actions has none.
fn guarded_clauses(rule: &[CedarToken<'_>]) -> Vec<Range<usize>> {
    let effect =
        rule.windows(2).position(|it| matches!(it, [Word("permit" | "forbid"), Sign("(")]));
    let Some(effect) = effect else { return Vec::new() };
    let last = rule.len() - 1;
    let conditions = (effect..last).filter(|at| matches!(rule[*at], Word("when" | "unless")));
    let bounds: Vec<usize> = [effect].into_iter().chain(conditions).chain([last]).collect();
    let is_ordinary = rule[effect..bounds[1]].windows(3).filter_map(|it| match it {
        [Word("Action"), Sign("::"), Text(name)] => Some(ORDINARY_ACTIONS.contains(name)),
        _ => None,
    });
    // A scope without an action permits all of them.
    if rule[effect] == Word("permit") && is_ordinary.reduce(|all, one| all && one) == Some(true) {
        return Vec::new();
    }
    bounds.windows(2).map(|it| it[0]..it[1]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the privileged groups with a plus sign, and the restricted ones with a minus sign.
    fn groups(files: &[PolicyFile]) -> String {
        let GuardedGroups { privileged, restricted } = guarded_groups(files, &["shop-team"]);
        let signed = privileged
            .iter()
            .map(|it| format!("+{it}"))
            .chain(restricted.iter().map(|it| format!("-{it}")));
        signed.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn developers_and_analysts_are_not_guarded_by_default() {
        assert_eq!(groups(&crate::default_pack()), "+admins +dba +on-call +pii-readers");
    }

    #[test]
    fn a_group_is_guarded_if_joining_or_leaving_it_lifts_a_control() {
        for (text, expected) in [
            (r#"permit (principal in Group::"a", action == Action::"Read", resource);"#, ""),
            (
                r#"permit (principal in Group::"a", action in [Action::"Read", Action::"Unmasked"], resource);"#,
                "+a",
            ),
            (
                r#"permit (principal, action, resource) when { principal.groups.containsAny(["a", "b"]) };"#,
                "+a +b",
            ),
            (r#"permit (principal, action, resource) unless { principal in Group::"a" };"#, "-a"),
            (r#"forbid (principal, action, resource) when { principal in Group::"a" };"#, "-a"),
            (
                r#"forbid (principal in Group::"a", action, resource) unless { principal in Group::"b" };"#,
                "+b -a",
            ),
            (
                r#"forbid (principal, action, resource) when { !(principal in Group::"a") };"#,
                "+a -a",
            ),
            (
                r#"@approvers("a, owner") forbid (principal in Group::"b", action, resource);"#,
                "+a +shop-team -b",
            ),
        ] {
            assert_eq!(
                groups(&[PolicyFile { name: "a.cedar".into(), text: text.into() }]),
                expected,
                "{text}"
            );
        }
    }
}
