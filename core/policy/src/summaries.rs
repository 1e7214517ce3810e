//! Describes the rules of a policy set for people.

use cedar_policy::{Effect, Policy};
use writ_model::RuleId;
use writ_model::config::PolicyFile;

use crate::access;
use crate::compile::{MASK_ACTIONS, Policies};
use crate::limits::applies_to_any_action;

/// One rule, as a list shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleSummary {
    /// The rule's id.
    pub id: RuleId,
    /// `permit`, `forbid` or `hold`.
    pub effect: &'static str,
    /// False if audit records never name the rule, as for a rule about masks or connections.
    pub is_recorded: bool,
    /// Its `@reason`, or else the comment before it. It may be empty.
    pub description: String,
    /// The rule as it is written.
    pub text: String,
    /// The name of its file.
    pub file: String,
}

impl Policies {
    /// Lists the rules, ordered by id. `files` are those that the set was compiled from.
    #[must_use]
    pub fn rule_summaries(&self, files: &[PolicyFile]) -> Vec<RuleSummary> {
        let summary = |policy: &Policy| {
            let rule = self.rules.get(policy.id())?;
            let of_sessions = |action: &str| MASK_ACTIONS.contains(&action) || action == "Connect";
            let effect = match policy.effect() {
                _ if rule.hold.is_some() => "hold",
                Effect::Permit => "permit",
                Effect::Forbid => "forbid",
            };
            let place =
                files.iter().find_map(|it| Some((it, it.text.split_once(rule.source.trim())?.0)));
            let comment = || place.map(|(_, before)| last_comment(before));

            Some(RuleSummary {
                description: rule.reason.clone().or_else(comment).unwrap_or_default(),
                text: rule.source.trim().to_owned(),
                file: place.map(|(file, _)| file.name.clone()).unwrap_or_default(),
                id: rule.id.clone(),
                effect,
                is_recorded: applies_to_any_action(policy, |action| !of_sessions(action))
                    && (effect == "hold" || !access::is_temporary_access_rule(policy)),
            })
        };

        let all = self.set.policies().chain(self.access.policies());
        let mut rules: Vec<RuleSummary> = all.filter_map(summary).collect();
        rules.sort_by(|a, b| a.id.cmp(&b.id));
        rules
    }
}

/// Returns the comment at the end of `text`, on one line. A comment before a blank line is about more than one rule.
fn last_comment(text: &str) -> String {
    let mut lines: Vec<&str> =
        text.lines().rev().map_while(|it| it.trim().strip_prefix("//")).map(str::trim).collect();
    lines.reverse();
    lines.join(" ")
}
