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
        let is_groups =
            |operand: &Value| operand["."]["attr"] == "groups" && operand["."]["left"] == principal;
        let effect_of = |operand: &Value| Self::for_expression(operand, group);
        // C9: any other operator can turn a change into its opposite.
        let opaque_effect_of = |operand: &Value| {
            let effect = effect_of(operand);
            effect.union(effect.negated())
        };

        let fields = match expression {
            Value::Object(fields) => fields,
            Value::Array(items) => {
                return items.iter().map(effect_of).fold(Self::default(), Self::union);
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                return Self::default();
            }
        };

        let mut total = Self::default();
        for (operator, operands) in fields {
            let effect = match operator.as_str() {
                "!" => effect_of(&operands["arg"]).negated(),
                "&&" | "||" => effect_of(&operands["left"]).union(effect_of(&operands["right"])),
                "in" => {
                    let membership = Self::for_membership_test(&operands["right"], group);
                    membership.union(opaque_effect_of(&operands["left"]))
                }
                "is" if !operands["in"].is_null() => {
                    let membership = Self::for_membership_test(&operands["in"], group);
                    membership.union(opaque_effect_of(&operands["left"]))
                }
                "contains" | "containsAny" | "containsAll" if is_groups(&operands["left"]) => {
                    Self::for_membership_test(&operands["right"], group)
                }
                "." if operands["attr"] == "groups" => Self::UNKNOWN,
                _ => opaque_effect_of(operands),
            };
            total = total.union(effect);
        }
        total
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
                && self.set.policies().any(|other| is_shipped_as(other, "pack.people"));
            let may_become_false = may_become_false && !is_replaced_by_more;

            // A mask or an approval step can replace a stricter one. The default pack's do not.
            let is_custom = !is_shipped(rule);
            let has_custom_mask = is_custom && rule.annotation("mask").is_some();
            let has_custom_terms =
                is_custom && rule.annotations().any(|(name, _)| !PLAIN_ANNOTATIONS.contains(&name));

            match rule.effect() {
                Effect::Forbid => may_become_true || (may_become_false && has_custom_mask),
                Effect::Permit => {
                    let has_conditions = has_custom_terms || has_restricting_annotation(rule);
                    may_become_false || (may_become_true && has_conditions)
                }
            }
        };

        crate::depth::with_stack_for_depth(self.depth, || {
            self.set.policies().chain(self.access.policies()).any(restricts)
        })
    }
}

/// Returns true if a rule sets a limit, a term of the session, a mask, or how statements are recorded.
fn has_restricting_annotation(rule: &Policy) -> bool {
    let has_any = |names: &[&str]| names.iter().any(|name| rule.annotation(name).is_some());
    has_any(&LIMIT_ANNOTATIONS)
        || has_any(&crate::session_terms::ANNOTATIONS)
        || has_any(&["mask", "audit", "record"])
}
