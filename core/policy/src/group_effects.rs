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

/// Returns true if `rule` is the default pack's rule with this ID.
fn is_shipped_as(rule: &Policy, id: &str) -> bool {
    rule.annotation("id") == Some(id) && is_shipped(rule)
}

/// Returns true if an expression in Cedar's JSON format is `principal.groups`.
fn is_principal_groups(expression: &Value) -> bool {
    let access = &expression["."];
    access["attr"] == "groups" && access["left"] == json!({ "Var": "principal" })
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

    /// Returns how joining `group` can change the value of an expression.
    ///
    /// The expression is in Cedar's JSON format, where an object maps an operator to its operands.
    fn for_expression(expression: &Value, group: &str) -> Self {
        let mut total = Self::default();
        match expression {
            Value::Object(fields) => {
                for (operator, operands) in fields {
                    total = total.union(Self::for_operator(operator, operands, group));
                }
            }
            Value::Array(items) => {
                for item in items {
                    total = total.union(Self::for_expression(item, group));
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
        total
    }

    /// Returns how joining `group` can change the result of one Cedar operator. `operands` is in
    /// Cedar's JSON format.
    fn for_operator(operator: &str, operands: &Value, group: &str) -> Self {
        let left = &operands["left"];
        let right = &operands["right"];
        match operator {
            "!" => Self::for_expression(&operands["arg"], group).negated(),
            "&&" | "||" => {
                let left_effect = Self::for_expression(left, group);
                left_effect.union(Self::for_expression(right, group))
            }

            // `principal in Group::"dba"`
            "in" => {
                let membership = Self::for_membership_test(right, group);
                membership.union(Self::for_opaque_operand(left, group))
            }
            // `principal is User in Group::"dba"`
            "is" if !operands["in"].is_null() => {
                let membership = Self::for_membership_test(&operands["in"], group);
                membership.union(Self::for_opaque_operand(left, group))
            }
            // `principal.groups.contains("dba")`
            "contains" | "containsAny" | "containsAll" if is_principal_groups(left) => {
                Self::for_membership_test(right, group)
            }

            // Any other use of the `groups` attribute could have either effect.
            "." if operands["attr"] == "groups" => Self::UNKNOWN,
            _ => Self::for_opaque_operand(operands, group),
        }
    }

    /// Returns the effect through an operator that is not analysed. Such an operator can turn a
    /// change of its operand into the opposite change (C9).
    fn for_opaque_operand(operand: &Value, group: &str) -> Self {
        let effect = Self::for_expression(operand, group);
        effect.union(effect.negated())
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
        crate::depth::with_stack_for_depth(self.depth, || {
            let mut rules = self.set.policies().chain(self.access.policies());
            rules.any(|rule| self.may_rule_restrict_new_member(rule, group))
        })
    }

    /// Returns true if, because of `rule`, a principal may lose access by joining `group`.
    fn may_rule_restrict_new_member(&self, rule: &Policy, group: &GroupName) -> bool {
        // Determine whether joining the group can make the rule start or stop matching.
        let match_change = MembershipEffect::for_rule(rule, group.as_str());

        // The default rule `pack.analysts` stops matching an analyst who joins certain groups. That
        // is no loss if the default rule `pack.people` exists, because it permits those groups
        // more.
        let is_replaced_by_more = is_shipped_as(rule, "pack.analysts")
            && self.set.policies().any(|other| is_shipped_as(other, "pack.people"));
        let may_start_matching = match_change.may_become_true;
        let may_stop_matching = match_change.may_become_false && !is_replaced_by_more;

        // The mask or the approval terms of one rule can replace stricter ones of another. The
        // rules that ship with Writ never do that, so only custom rules count.
        let is_custom = !is_shipped(rule);
        let has_custom_mask = is_custom && rule.annotation("mask").is_some();
        let has_custom_terms =
            is_custom && rule.annotations().any(|(name, _)| !PLAIN_ANNOTATIONS.contains(&name));

        match rule.effect() {
            // A `forbid` restricts if it starts to match, or if its mask stops applying.
            Effect::Forbid => may_start_matching || (may_stop_matching && has_custom_mask),
            // A `permit` restricts if it stops matching, or if its conditions start to apply.
            Effect::Permit => {
                let has_conditions = has_custom_terms || has_restricting_annotation(rule);
                may_stop_matching || (may_start_matching && has_conditions)
            }
        }
    }
}

/// Returns true if a rule sets a limit, a term of the session, a mask, or how statements are recorded.
fn has_restricting_annotation(rule: &Policy) -> bool {
    let has_any = |names: &[&str]| names.iter().any(|name| rule.annotation(name).is_some());
    has_any(&LIMIT_ANNOTATIONS)
        || has_any(&crate::session_terms::ANNOTATIONS)
        || has_any(&["mask", "audit", "record"])
}
