//! The reasons for ending a metered statement, and the errors that report them.

use writ_model::approval::RUN_AGAIN_HINT;
use writ_model::{Budget, BudgetWindow, sqlstate};

use super::approved_rows::RowLimit;
use super::metering::ends_transactions;
use crate::gate::StatementDecision;
use crate::session::admission::detail;
use crate::session::freshness::ddl_race::ddl_race_error;
use crate::session::running::RunningStatement;
use crate::wire::write::DiagnosticMessage;

/// The reason for ending a metered statement.
pub(in crate::session) enum CutoffReason {
    Rows(u64),
    Bytes(u64),
    /// A budget of this unit, `rows` or `bytes`, is used up.
    Budget(&'static str, Option<Budget>),
    Affected {
        /// The maximum number of rows that the statement may change.
        max: u64,
        /// The number of rows that foreign key cascades may change for each changed row.
        along: u32,
        /// True if a retry would be held for approval.
        asks_next: bool,
    },
    /// The changed rows exceed the rest of the delegation's budget.
    ChangedOfDelegation,
    /// The rows are fetched in batches, so the number of changed rows would arrive too late.
    Uncounted,
    /// Concurrent DDL changed the objects that the statement uses.
    DdlRace,
    /// The changed rows exceed those that an approval covers.
    Approved(RowLimit),
}

impl CutoffReason {
    pub(super) fn message(&self, run: &RunningStatement) -> DiagnosticMessage {
        let (what, next) = match self {
            Self::Approved(limit) => return limit.error(&run.decision),
            Self::DdlRace => {
                return ddl_race_error(&run.decision, !ends_transactions(&run.decision.facts));
            }
            Self::Rows(max) => (
                format!("the statement returns more than {max} rows, the limit set by policy"),
                "ask for fewer rows with WHERE or LIMIT",
            ),
            Self::Bytes(max) => (
                format!("the statement returns more than {max} bytes, the limit set by policy"),
                "ask for fewer rows or columns",
            ),
            Self::Budget(unit, budget) => return used_up(unit, budget.as_ref(), &run.decision),
            Self::ChangedOfDelegation => {
                let what = "the statement was rolled back: it changes more rows than the delegation's budget has left";
                return delegation_limit(what.to_owned(), &run.decision);
            }
            Self::Affected { max, along, asks_next } => (
                match along {
                    0 => format!(
                        "the statement changes more than {max} rows, the limit set by policy"
                    ),
                    along => format!(
                        "the statement changes more than {max} rows, the limit set by policy: foreign keys can cascade to {along} more rows for each"
                    ),
                },
                if *asks_next {
                    RUN_AGAIN_HINT
                } else {
                    "nothing was changed; narrow the WHERE clause"
                },
            ),
            Self::Uncounted => (
                "changed rows cannot be counted when the result is fetched in batches".to_owned(),
                "nothing was changed; execute it without a limit on rows",
            ),
        };
        limit_reached(what, next, &run.decision)
    }
}

fn limit_reached(what: String, next: &str, decision: &StatementDecision) -> DiagnosticMessage {
    let hint = format!("{next}, or ask a policy author about the named rules");
    let mut message = DiagnosticMessage::error(sqlstate::LIMIT_REACHED, what, hint);
    message.detail = detail(decision, None);
    message
}

fn delegation_limit(what: String, decision: &StatementDecision) -> DiagnosticMessage {
    let hint = "ask the person you act for to start a delegation with a larger budget";
    let mut message = DiagnosticMessage::error(sqlstate::LIMIT_REACHED, what, hint);
    message.detail = format!("rule=delegation.budget epoch={}", decision.policy.epoch);
    message
}

/// Returns the error for an exhausted budget of a delegation.
pub(super) fn delegation_used_up(unit: &str, decision: &StatementDecision) -> DiagnosticMessage {
    delegation_limit(format!("the delegation's budget of {unit} is used up"), decision)
}

/// Returns the error for an exhausted budget. It names the rule that set the budget.
pub(super) fn used_up(
    unit: &str,
    budget: Option<&Budget>,
    decision: &StatementDecision,
) -> DiagnosticMessage {
    let Some(budget) = budget else {
        return limit_reached(
            format!("a budget of {unit} is used up"),
            "try again later",
            decision,
        );
    };
    let (span, next) = match budget.span {
        BudgetWindow::Delegation => return delegation_used_up(unit, decision),
        BudgetWindow::Hour => {
            ("an hour", "wait for the budget to refill every five minutes over the next hour")
        }
        BudgetWindow::Day => ("a day", "wait for the budget to refill hourly over the next day"),
    };
    let what = format!("this principal's budget of {unit} for {span} is used up");
    let mut message = limit_reached(what, next, decision);
    message.detail = format!("rule={} epoch={}", budget.rule, decision.policy.epoch);
    message
}
