//! The reasons for ending a metered statement, and the errors that report them.

use writ_model::approval::RUN_AGAIN_HINT;
use writ_model::{Budget, BudgetWindow, Timestamp, sqlstate};

use crate::decision::StatementDecision;
use crate::diagnostic::DiagnosticMessage;
use crate::metering::meter::returns_rows;
use crate::metering::row_limit::RowLimit;
use crate::usage::{BudgetBalance, Budgets, RemainingBudgets};

/// The reason for ending a metered statement.
#[derive(Debug)]
pub enum CutoffReason {
    /// The statement returns more than this many rows.
    Rows(u64),
    /// The statement returns more than this many bytes.
    Bytes(u64),
    /// A budget of this unit, `rows` or `bytes`, is used up.
    Budget(&'static str, Option<Budget>),
    /// The statement changes too many rows.
    Affected {
        /// The maximum number of rows that the statement may change.
        max: u64,
        /// The estimated rows that foreign key cascades change for each changed row.
        cascade_rows: u32,
        /// True if a retry would be held for approval.
        holds_retry: bool,
    },
    /// The changed rows exceed the rest of the delegation's budget.
    ChangedOfDelegation,
    /// Policy refuses what the statement was measured to change.
    Refused(Box<DiagnosticMessage>),
    /// Policy holds what the statement was measured to change. A retry will be held.
    NeedsApproval(Box<DiagnosticMessage>),
    /// The engine has a reason of its own.
    Engine(Box<DiagnosticMessage>),
    /// The changed rows exceed those that an approval covers.
    Approved(RowLimit),
}

impl CutoffReason {
    /// Returns the error that tells the client why its statement was ended.
    #[must_use]
    pub fn message(&self, decision: &StatementDecision) -> DiagnosticMessage {
        match self {
            Self::Approved(limit) => limit.error(decision),
            Self::Engine(error) | Self::Refused(error) | Self::NeedsApproval(error) => {
                DiagnosticMessage::clone(error)
            }
            Self::Rows(max) => {
                let problem =
                    format!("the statement returns more than {max} rows, the limit set by policy");
                let next_step = "ask for fewer rows with WHERE or LIMIT";
                limit_reached_error(problem, next_step, decision)
            }
            Self::Bytes(max) => {
                let problem =
                    format!("the statement returns more than {max} bytes, the limit set by policy");
                let next_step = "ask for fewer rows or columns";
                limit_reached_error(problem, next_step, decision)
            }
            Self::Budget(unit, budget) => budget_exhausted_error(unit, budget.as_ref(), decision),
            Self::ChangedOfDelegation => {
                let problem = "the statement was rolled back: it changes more rows than the delegation's budget has left";
                delegation_limit_error(problem.to_owned(), decision)
            }
            Self::Affected { max, cascade_rows, holds_retry } => {
                let mut problem =
                    format!("the statement changes more than {max} rows, the limit set by policy");
                if *cascade_rows != 0 {
                    problem = format!(
                        "{problem}: foreign keys can cascade to {cascade_rows} more rows for each"
                    );
                }

                // If a retry would be held for approval, the client is told to run it again.
                let next_step = if *holds_retry {
                    RUN_AGAIN_HINT
                } else {
                    "nothing was changed; narrow the WHERE clause"
                };
                limit_reached_error(problem, next_step, decision).with_held_retry(*holds_retry)
            }
        }
    }
}

fn limit_reached_error(
    what: String,
    next: &str,
    decision: &StatementDecision,
) -> DiagnosticMessage {
    let hint = format!("{next}, or ask an administrator about the named rules");
    let message = DiagnosticMessage::error(sqlstate::LIMIT_REACHED, what, hint);
    message.with_decision(decision, None)
}

fn delegation_limit_error(what: String, decision: &StatementDecision) -> DiagnosticMessage {
    let hint = "ask the person you act for to start a delegation with a larger budget";
    let message = DiagnosticMessage::error(sqlstate::LIMIT_REACHED, what, hint);
    message.with_rules("delegation.budget".to_owned(), None, decision.policy.epoch)
}

/// Returns the error for an exhausted budget of a delegation.
fn delegation_budget_error(unit: &str, decision: &StatementDecision) -> DiagnosticMessage {
    delegation_limit_error(format!("the delegation's budget of {unit} is used up"), decision)
}

/// Returns the error for an exhausted budget of `unit`, which is `rows` or `bytes`. It names the
/// rule that set the budget, if `budget` is known.
fn budget_exhausted_error(
    unit: &str,
    budget: Option<&Budget>,
    decision: &StatementDecision,
) -> DiagnosticMessage {
    let Some(budget) = budget else {
        let problem = format!("a budget of {unit} is used up");
        return limit_reached_error(problem, "try again later", decision);
    };

    // A principal's budget refills over time. A delegation's budget has an error of its own.
    let (span, next_step) = match budget.span {
        BudgetWindow::Delegation => return delegation_budget_error(unit, decision),
        BudgetWindow::Hour => {
            ("an hour", "wait for the budget to refill every five minutes over the next hour")
        }
        BudgetWindow::Day => ("a day", "wait for the budget to refill hourly over the next day"),
    };

    let problem = format!("this principal's budget of {unit} for {span} is used up");
    let message = limit_reached_error(problem, next_step, decision);
    message.with_rules(budget.rule.to_string(), None, decision.policy.epoch)
}

/// Returns an error if the statement's budget is exhausted. The statement must not run at all,
/// because its errors could leak data too. Statements that change rows are exempt from
/// the budgets of rows and bytes.
#[inline]
pub(crate) fn check_budgets(
    decision: &StatementDecision,
    accounts: &impl Budgets,
    now: Timestamp,
) -> Option<DiagnosticMessage> {
    let budgets = &decision.policy.limits.budgets;
    if budgets.is_empty() {
        return None;
    }

    if let Some(what) = accounts.exhausted_unit(&decision.facts, now) {
        return Some(delegation_budget_error(what, decision));
    }
    if !returns_rows(&decision.facts) || decision.facts.changes_rows() {
        return None;
    }

    let RemainingBudgets { rows, bytes } = accounts.remaining(budgets, now);
    let spent = |rest: Option<BudgetBalance>, what| {
        rest.filter(|rest| rest.remaining == 0)
            .map(|rest| budget_exhausted_error(what, budgets.get(rest.position), decision))
    };
    spent(rows, "rows").or_else(|| spent(bytes, "bytes"))
}
