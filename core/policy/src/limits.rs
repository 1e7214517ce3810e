//! Parses and validates the limit annotations of `permit` rules.

use cedar_policy::{ActionConstraint, Effect, EntityUid, Policy};
use writ_model::{Budget, BudgetWindow, LeakLimit, Limits, PrincipalId, RuleId};

use crate::compile::UNMASKED_ACTION;

/// The annotations that limit what a permitted statement may do while it runs.
pub(crate) const LIMIT_ANNOTATIONS: [&str; 9] = [
    "max_rows",
    "max_bytes",
    "max_rows_affected",
    "rows_per_hour",
    "bytes_per_hour",
    "rows_per_day",
    "bytes_per_day",
    "bits_per_hour",
    "access_mode",
];

/// The limits that one rule sets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuleLimits {
    limits: Limits,
    budgets: Vec<RuleBudget>,
    bits_per_hour: Option<u64>,
    /// True if the rule overrides the other rules' `@max_rows_affected` in the requests that it permits.
    pub(crate) lifts_row_limit: bool,
}

/// A budget that applies to each principal that the rule permits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RuleBudget {
    window: BudgetWindow,
    rows_max: Option<u64>,
    bytes_max: Option<u64>,
}

impl RuleLimits {
    /// Parses the annotations with which a rule limits the statements that it permits. An error is
    /// a message for the rule's author.
    pub(crate) fn from_policy(policy: &Policy) -> Result<Self, String> {
        let first_key = LIMIT_ANNOTATIONS.iter().find(|key| policy.annotation(key).is_some());
        let Some(first_key) = first_key else {
            return Ok(Self::default());
        };

        // A limit is refused on a rule where it would have no effect.
        if policy.effect() == Effect::Forbid {
            return Err(format!(
                "@{first_key} limits what a rule permits; write it on a `permit`, such as \
                 `permit (principal, action == Action::\"WithoutApproval\", resource)`"
            ));
        }
        if !applies_to_any_action(policy, |action| action != UNMASKED_ACTION) {
            return Err(format!(
                "@{first_key} has no effect on Action::\"{UNMASKED_ACTION}\"; write it on a rule about Connect, \
                 Read, Write, Export or WithoutApproval"
            ));
        }

        // These limits apply to each statement.
        let mut limits = Limits {
            read_only: Self::parse_read_only(policy)?,
            rows_max: Self::parse_count(policy, "max_rows")?,
            bytes_max: Self::parse_size(policy, "max_bytes")?,
            ..Limits::default()
        };
        let lifts_row_limit = policy.annotation("max_rows_affected") == Some("unlimited");
        if !lifts_row_limit {
            limits.rows_affected_max = Self::parse_count(policy, "max_rows_affected")?;
        }

        // Budgets apply to a principal's total usage over a period.
        let hourly = RuleBudget {
            window: BudgetWindow::Hour,
            rows_max: Self::parse_count(policy, "rows_per_hour")?,
            bytes_max: Self::parse_size(policy, "bytes_per_hour")?,
        };
        let daily = RuleBudget {
            window: BudgetWindow::Day,
            rows_max: Self::parse_count(policy, "rows_per_day")?,
            bytes_max: Self::parse_size(policy, "bytes_per_day")?,
        };
        let mut budgets = vec![hourly, daily];
        budgets.retain(|budget| budget.rows_max.is_some() || budget.bytes_max.is_some());
        let bits_per_hour = Self::parse_count(policy, "bits_per_hour")?;

        Ok(Self { lifts_row_limit, limits, budgets, bits_per_hour })
    }

    /// Parses `@access_mode`, and returns true if it makes the session read-only.
    fn parse_read_only(policy: &Policy) -> Result<bool, String> {
        match policy.annotation("access_mode") {
            None => Ok(false),
            Some("read_only") if applies_to_action(policy, "Connect") => Ok(true),
            Some("read_only") => {
                Err("@access_mode applies to a whole session; write it on a rule that permits \
                 Action::\"Connect\""
                    .to_owned())
            }
            Some(other) => {
                Err(format!("@access_mode(\"{other}\") is not known; write \"read_only\""))
            }
        }
    }

    /// Parses the annotation `key` as a positive number, if the rule has it.
    fn parse_count(policy: &Policy, key: &str) -> Result<Option<u64>, String> {
        policy.annotation(key).map(|text| parse_positive_number(key, text)).transpose()
    }

    /// Parses the annotation `key` as a size in bytes, if the rule has it.
    fn parse_size(policy: &Policy, key: &str) -> Result<Option<u64>, String> {
        policy.annotation(key).map(|text| parse_byte_size(key, text)).transpose()
    }

    /// Returns true if the rule sets a budget, so that usage must be counted.
    pub(crate) fn has_budget(&self) -> bool {
        !self.budgets.is_empty()
    }

    /// Adds the limits of `rule`, which permitted `who`, to `limits`.
    pub(crate) fn add_to(&self, limits: &mut Limits, who: &PrincipalId, rule: &RuleId) {
        limits.tighten(&self.limits);
        for RuleBudget { window: span, rows_max, bytes_max } in self.budgets.iter().copied() {
            let principal = who.clone();
            let rule = rule.clone();
            limits.add_budget(Budget { principal, rule, span, rows_max, bytes_max });
        }
        if let Some(bits_max) = self.bits_per_hour {
            limits.tighten_leak_limit(LeakLimit { principal: who.clone(), bits_max });
        }
    }
}

/// Returns a warning if a rule has a row budget and no byte budget.
pub(crate) fn missing_byte_budget_warning(policy: &Policy) -> Option<String> {
    let has =
        |unit: &str, window: &str| policy.annotation(format!("{unit}_per_{window}")).is_some();
    let window = ["hour", "day"].into_iter().find(|window| has("rows", window))?;
    (!has("bytes", "hour") && !has("bytes", "day")).then(|| {
        format!("one row can contain a whole table, as with string_agg(); add @bytes_per_{window} beside @rows_per_{window}")
    })
}

/// Returns true if a rule applies to `action`, by name or because it applies to all actions.
pub(crate) fn applies_to_action(policy: &Policy, action: &str) -> bool {
    applies_to_any_action(policy, |name| name == action)
}

pub(crate) fn applies_to_any_action(policy: &Policy, wanted: impl Fn(&str) -> bool) -> bool {
    let is_wanted = |action: &EntityUid| wanted(action.id().unescaped());
    match policy.action_constraint() {
        ActionConstraint::Any => true,
        ActionConstraint::Eq(action) => is_wanted(&action),
        ActionConstraint::In(actions) => actions.iter().any(is_wanted),
    }
}

fn parse_positive_number(key: &str, text: &str) -> Result<u64, String> {
    text.parse().ok().filter(|n| *n > 0).ok_or_else(|| {
        format!("@{key}(\"{text}\") is not a number; write 1 or more, such as \"1000\"")
    })
}

/// Parses a size in bytes. The units are powers of 1024, as in PostgreSQL.
fn parse_byte_size(key: &str, text: &str) -> Result<u64, String> {
    let (digits, unit) = match text.find(|c: char| !c.is_ascii_digit()) {
        Some(at) => text.split_at(at),
        None => (text, ""),
    };
    let factor: Option<u64> = match unit {
        "" | "B" => Some(1),
        "kB" => Some(1 << 10),
        "MB" => Some(1 << 20),
        "GB" => Some(1 << 30),
        _ => None,
    };
    let count: Option<u64> = digits.parse().ok().filter(|n| *n > 0);
    count.zip(factor).and_then(|(count, factor)| count.checked_mul(factor)).ok_or_else(|| {
        format!("@{key}(\"{text}\") is not a size; write a value such as \"65536\", \"64kB\" or \"10MB\"")
    })
}
