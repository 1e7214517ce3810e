//! Finds out whether joining a group can reduce a principal's access.

use std::sync::LazyLock;

use cedar_policy::{Effect, Policy, PolicySet};
use serde_json::{Value, json};
use writ_model::GroupName;

use crate::compile::{Policies, default_pack};
use crate::limits::LIMIT_ANNOTATIONS;

/// The annotations of a `permit` that impose nothing on the principals that it matches.
const PLAIN_ANNOTATIONS: [&str; 3] = ["id", "reason", "exempt_from"];

/// The rules of the default pack, in Cedar's JSON format.
static SHIPPED_RULES: LazyLock<Vec<Value>> = LazyLock::new(|| {
    let sets: Vec<PolicySet> =
        default_pack().iter().filter_map(|it| it.text.parse().ok()).collect();
    sets.iter().flat_map(PolicySet::policies).filter_map(|it| it.to_json().ok()).collect()
});

/// Returns true if the default pack has exactly this rule. An ID proves nothing, because users can edit the pack.
fn is_shipped(rule: &Policy) -> bool {
    rule.to_json().is_ok_and(|it| SHIPPED_RULES.contains(&it))
}

/// How joining the group can change the value of an expression.
#[derive(Debug, Clone, Copy, Default)]
struct MembershipEffect {
    may_become_true: bool,
    may_become_false: bool,
}

impl MembershipEffect {
    const UNKNOWN: Self = Self { may_become_true: true, may_become_false: true };

    fn union(self, other: Self) -> Self {
        Self {
            may_become_true: self.may_become_true || other.may_become_true,
            may_become_false: self.may_become_false || other.may_become_false,
        }
    }

    fn negated(self) -> Self {
        Self { may_become_true: self.may_become_false, may_become_false: self.may_become_true }
    }

    /// Returns the effect on a test for membership of the groups in `operand`.
    fn for_membership_test(operand: &Value, group: &str) -> Self {
        if let Some(elements) = operand["Set"].as_array() {
            return elements
                .iter()
                .map(|it| Self::for_membership_test(it, group))
                .fold(Self::default(), Self::union);
        }
        let literal = &operand["Value"];
        let name = literal.as_str().or(literal["__entity"]["id"].as_str());
        let computed = Self::for_expression(operand, group);
        Self {
            may_become_true: name.is_none_or(|it| it == group),
            may_become_false: computed.may_become_true || computed.may_become_false,
        }
    }

    /// Returns the effect on an expression in Cedar's JSON format.
    fn for_expression(expression: &Value, group: &str) -> Self {
        let principal = json!({ "Var": "principal" });
        let is_groups = |it: &Value| it["."]["attr"] == "groups" && it["."]["left"] == principal;
        let of = |it: &Value| Self::for_expression(it, group);
        // C9: any other operator can turn a change into its opposite.
        let opaque = |effect: Self| effect.union(effect.negated());

        let of_operator = |(operator, it): (&String, &Value)| match operator.as_str() {
            "!" => of(&it["arg"]).negated(),
            "&&" | "||" => of(&it["left"]).union(of(&it["right"])),
            "in" => Self::for_membership_test(&it["right"], group).union(opaque(of(&it["left"]))),
            "is" if !it["in"].is_null() => {
                Self::for_membership_test(&it["in"], group).union(opaque(of(&it["left"])))
            }
            "contains" | "containsAny" | "containsAll" if is_groups(&it["left"]) => {
                Self::for_membership_test(&it["right"], group)
            }
            "." if it["attr"] == "groups" => Self::UNKNOWN,
            _ => opaque(of(it)),
        };

        match expression {
            Value::Object(fields) => {
                fields.iter().map(of_operator).fold(Self::default(), Self::union)
            }
            Value::Array(items) => items.iter().map(of).fold(Self::default(), Self::union),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Self::default(),
        }
    }

    /// Returns the effect on whether a rule matches.
    fn for_rule(rule: &Policy, group: &str) -> Self {
        let Ok(rule) = rule.to_json() else { return Self::UNKNOWN };
        let scope = &rule["principal"];
        let may_become_true = [scope, &scope["in"]].iter().any(|it| it["entity"]["id"] == group);
        let of_condition = |it: &Value| {
            let effect = Self::for_expression(&it["body"], group);
            if it["kind"] == "when" { effect } else { effect.negated() }
        };
        rule["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .map(of_condition)
            .fold(Self { may_become_true, may_become_false: false }, Self::union)
    }
}

impl Policies {
    /// Returns false only if joining `group` can add no refusal, mask, hold or limit.
    #[must_use]
    pub fn may_joining_group_restrict(&self, group: &GroupName) -> bool {
        let is_shipped_as =
            |rule: &Policy, id| rule.annotation("id") == Some(id) && is_shipped(rule);
        let restricts = |rule: &Policy| {
            let MembershipEffect { may_become_true, may_become_false } =
                MembershipEffect::for_rule(rule, group.as_str());
            // The groups that `pack.analysts` excludes get more from `pack.people`.
            let is_replaced_by_more = is_shipped_as(rule, "pack.analysts")
                && self.set.policies().any(|it| is_shipped_as(it, "pack.people"));
            let may_become_false = may_become_false && !is_replaced_by_more;

            // A mask or an approval step can replace a stricter one. The default pack's do not.
            let is_own = !is_shipped(rule);
            let has = |names: &[&str]| names.iter().any(|it| rule.annotation(it).is_some());
            let has_terms =
                is_own && rule.annotations().any(|(name, _)| !PLAIN_ANNOTATIONS.contains(&name));

            match rule.effect() {
                Effect::Forbid => may_become_true || (may_become_false && is_own && has(&["mask"])),
                Effect::Permit => {
                    may_become_false
                        || (may_become_true
                            && (has_terms
                                || has(&LIMIT_ANNOTATIONS)
                                || has(&crate::session_terms::ANNOTATIONS)
                                || has(&["mask", "audit", "record"])))
                }
            }
        };

        crate::depth::with_stack_for_depth(self.depth, || {
            self.set.policies().chain(self.access.policies()).any(restricts)
        })
    }
}
