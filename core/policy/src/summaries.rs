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
        let policies = self.set.policies().chain(self.access.policies());
        let mut summaries: Vec<RuleSummary> =
            policies.filter_map(|policy| self.summarize_rule(policy, files)).collect();
        summaries.sort_by(|a, b| a.id.cmp(&b.id));
        summaries
    }

    /// Describes one rule for a list. Returns `None` if `policy` is not a rule of this set.
    fn summarize_rule(&self, policy: &Policy, files: &[PolicyFile]) -> Option<RuleSummary> {
        let rule = self.rules.get(policy.id())?;
        let is_hold = rule.hold.is_some();
        let effect = match policy.effect() {
            _ if is_hold => "hold",
            Effect::Permit => "permit",
            Effect::Forbid => "forbid",
        };

        // `is_recorded` says whether audit records can name this rule. They never name one that is
        // only about masks or connections, and name one about temporary access only if it asks for
        // an approval.
        let has_recorded_action = applies_to_any_action(policy, |action| {
            !MASK_ACTIONS.contains(&action) && action != "Connect"
        });
        let is_access_rule = access::is_temporary_access_rule(policy);
        let is_recorded = has_recorded_action && (is_hold || !is_access_rule);

        // A rule without `@reason` is described by the comment that precedes it in its file.
        let source = rule.source.trim();
        let file = files.iter().find(|file| file.text.contains(source));
        let mut description = rule.reason.clone();
        if description.is_none()
            && let Some(file) = file
            && let Some((text_before, _)) = file.text.split_once(source)
        {
            description = Some(last_comment(text_before));
        }

        Some(RuleSummary {
            description: description.unwrap_or_default(),
            text: source.to_owned(),
            file: file.map(|file| file.name.clone()).unwrap_or_default(),
            id: rule.id.clone(),
            effect,
            is_recorded,
        })
    }
}

/// Returns the comment at the end of `text`, on one line. A comment before a blank line is about more than one rule.
fn last_comment(text: &str) -> String {
    let mut lines: Vec<&str> =
        text.lines().rev().map_while(|it| it.trim().strip_prefix("//")).map(str::trim).collect();
    lines.reverse();
    lines.join(" ")
}
