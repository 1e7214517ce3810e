//! Keeps an approved statement within the rows that were approved (C4).

use std::sync::Arc;

use writ_model::approval::RUN_AGAIN_HINT;
use writ_model::approval::impact::RowCounts;
use writ_model::{JointDigest, Verdict, sqlstate};

use crate::approval::ApprovedTemplate;
use crate::decision::StatementDecision;
use crate::diagnostic::DiagnosticMessage;

/// The limit that an approval puts on a statement.
#[derive(Debug, Clone)]
pub enum RowLimit {
    /// The counts that the approvers saw, and the digest of everything that they were measured for.
    Measured(RowCounts, JointDigest),
    /// The estimate that the approvers saw, plus the margin. It covers only the tables that the statement names.
    Estimated(u64),
    /// The row limit of a template.
    Template(Arc<ApprovedTemplate>),
}

impl RowLimit {
    /// `changed` is `None` if the server does not count. `tagged` is the count in the command tag.
    fn allows(&self, changed: Option<&RowCounts>, tagged: u64) -> bool {
        match self {
            Self::Measured(approved, _) => changed.is_some_and(|it| it.is_within(approved)),
            Self::Estimated(rows_max) => tagged <= *rows_max,
            Self::Template(template) => {
                let tables = changed.into_iter().flat_map(|it| it.0.values());
                tables
                    .map(|rows| rows.total())
                    .chain([tagged])
                    .all(|rows| rows <= template.terms.rows_max)
            }
        }
    }

    /// Returns the error for a statement that exceeded the limit. It has no counts, because under a
    /// template they may depend on masked values.
    pub(super) fn error(&self, decision: &StatementDecision) -> DiagnosticMessage {
        let (code, what) = match self {
            Self::Measured(..) | Self::Estimated(_) => {
                (sqlstate::APPROVAL_ENDED, "were approved".to_owned())
            }
            Self::Template(it) => (
                sqlstate::LIMIT_REACHED,
                format!(
                    "the {} that template {} allows in one table",
                    it.terms.rows_max, it.terms.name
                ),
            ),
        };
        let message = format!("the statement was rolled back: it changed more rows than {what}");
        DiagnosticMessage::error(code, message, RUN_AGAIN_HINT)
            .with_decision(decision, None)
            .with_held_retry(true)
    }
}

/// An approved statement and its limit.
#[derive(Debug)]
pub struct LimitedStatement {
    text: Box<[u8]>,
    bind: Box<[u8]>,
    pub(super) limit: RowLimit,
}

/// The limits of a session's approved statements.
#[derive(Debug, Default)]
pub struct ApprovedLimits {
    /// The limit of the newest grant for each SQL text. It stays while a portal can still run that text.
    statements: Vec<Arc<LimitedStatement>>,
    /// The last statement that exceeded its limit, and the rows that it changed.
    exceeded: Option<Box<(Arc<LimitedStatement>, RowCounts)>>,
}

impl ApprovedLimits {
    /// Returns the limit of a statement that was held and approved.
    #[inline(always)]
    pub fn row_limit_for(&self, decision: &StatementDecision) -> Option<&Arc<LimitedStatement>> {
        let is_held = matches!(decision.policy.verdict, Verdict::Hold(_));
        is_held.then(|| self.statements.iter().find(|it| it.text == decision.text))?
    }

    /// Returns true if this statement is the last one that exceeded its limit.
    pub fn was_last_to_exceed_limit(&self, decision: &StatementDecision, values: &[u8]) -> bool {
        self.exceeded.as_deref().is_some_and(|(statement, _)| {
            statement.text == decision.text && *statement.bind == *values
        })
    }

    /// Returns the rows that the last statement over its limit changed, if a dry run with this digest
    /// set that limit. Any other run's counts may depend on masked values (E3).
    pub(crate) fn last_over_limit_row_counts(&self, digest: JointDigest) -> Option<&RowCounts> {
        let (statement, counts) = self.exceeded.as_deref()?;
        matches!(statement.limit, RowLimit::Measured(_, its) if its == digest).then_some(counts)
    }

    pub(crate) fn forget_over_limit_statement(&mut self) {
        self.exceeded = None;
    }

    /// Keeps only the limits of the statements that can still run under their grants.
    pub fn retain(&mut self, can_continue: impl Fn(&[u8]) -> bool) {
        self.statements.retain(|it| can_continue(&it.text));
    }

    /// Sets the limit of a statement whose grant was just used.
    pub(crate) fn set(&mut self, text: &[u8], values: &[u8], limit: Option<RowLimit>) {
        self.statements.retain(|it| *it.text != *text);
        self.statements.extend(limit.map(|limit| {
            Arc::new(LimitedStatement { text: text.into(), bind: values.into(), limit })
        }));
    }

    /// Completes a check with the rows that the server has counted, and those that the statement itself reported.
    pub fn complete_row_limit_check(
        &mut self,
        check: &mut RowCheck,
        changed: Option<&RowCounts>,
        reported: u64,
    ) {
        check.is_within_limit = check.statement.limit.allows(changed, reported);
        if !check.is_within_limit {
            let counts = changed.cloned().unwrap_or_default();
            self.exceeded = Some(Box::new((Arc::clone(&check.statement), counts)));
        }
    }
}

/// The check of one running statement against its limit. A statement whose check is not completed fails.
#[derive(Debug)]
pub struct RowCheck {
    pub(super) statement: Arc<LimitedStatement>,
    pub(super) is_within_limit: bool,
}
