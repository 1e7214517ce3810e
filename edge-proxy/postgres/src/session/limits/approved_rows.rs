//! Keeps an approved statement within the rows that were approved (C4).
//!
//! The edge reads the server's counts of changed rows before and after the statement, in the statement's
//! own transaction. The counts include cascades and triggers. The statement's completion is withheld
//! until the second reading is in. If the difference exceeds the limit, the statement fails as it would
//! for any other limit, and its transaction is rolled back.

use std::sync::Arc;

use writ_model::approval::RUN_AGAIN_HINT;
use writ_model::approval::impact::RowCounts;
use writ_model::{JointDigest, Verdict, sqlstate};

use super::metering::{MeterStage, changes_rows, rows_affected};
use crate::approval_support::{ApprovedTemplate, ROW_COUNTS_QUERY, RUN_DEFERRED};
use crate::gate::{Gate, StatementDecision};
use crate::session::admission::detail;
use crate::session::freshness::probe::{Probe, REPLIES, write_probe};
use crate::session::protocol::pending::PendingReply;
use crate::session::{Session, StepContext};
use crate::wire::frame::{self, BindParameters};
use crate::wire::write::{self, DiagnosticMessage};

/// The name of the statement and the portal that read the counts.
const NAME: &[u8] = b"writ_row_counts";

/// The SQLSTATE of the server's warning about [`RUN_DEFERRED`] in an implicit transaction.
const NO_TRANSACTION_BLOCK: &[u8] = b"25P01";

/// The limit that an approval puts on a statement.
#[derive(Debug, Clone)]
pub(crate) enum RowLimit {
    /// The counts that the approvers saw, and the digest of everything that they were measured for.
    Measured(RowCounts, JointDigest),
    /// The row limit of a template.
    Template(Arc<ApprovedTemplate>),
}

impl RowLimit {
    /// `changed` is `None` if the server does not count. `tagged` is the count in the command tag.
    fn allows(&self, changed: Option<&RowCounts>, tagged: u64) -> bool {
        match self {
            Self::Measured(approved, _) => changed.is_some_and(|it| it.is_within(approved)),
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
            Self::Measured(..) => (sqlstate::APPROVAL_ENDED, "were approved".to_owned()),
            Self::Template(it) => (
                sqlstate::LIMIT_REACHED,
                format!(
                    "the {} that template {} allows in one table",
                    it.terms.rows_max, it.terms.name
                ),
            ),
        };
        let message = format!("the statement was rolled back: it changed more rows than {what}");
        DiagnosticMessage {
            detail: detail(decision, None),
            ..DiagnosticMessage::error(code, message, RUN_AGAIN_HINT)
        }
    }
}

/// An approved statement and its limit.
#[derive(Debug)]
pub(crate) struct LimitedStatement {
    text: Box<[u8]>,
    bind: Box<[u8]>,
    pub(super) limit: RowLimit,
}

/// The limits of a session's approved statements.
#[derive(Debug, Default)]
pub(crate) struct ApprovedLimits {
    /// The limit of the newest grant for each SQL text. It stays while a portal can still run that text.
    statements: Vec<Arc<LimitedStatement>>,
    /// The last statement that exceeded its limit, and the rows that it changed.
    exceeded: Option<Box<(Arc<LimitedStatement>, RowCounts)>>,
}

impl ApprovedLimits {
    /// Returns the limit of a statement that was held and approved.
    #[inline]
    pub(crate) fn of(&self, decision: &StatementDecision) -> Option<&Arc<LimitedStatement>> {
        let is_held = matches!(decision.policy.verdict, Verdict::Hold(_));
        is_held.then(|| self.statements.iter().find(|it| it.text == decision.text))?
    }

    /// Returns true if this statement is the last one that exceeded its limit.
    pub(crate) fn has_exceeded(
        &self,
        decision: &StatementDecision,
        bind: Option<BindParameters<'_>>,
    ) -> bool {
        self.exceeded.as_deref().is_some_and(|(statement, _)| {
            statement.text == decision.text && *statement.bind == *bind.unwrap_or_default().tail
        })
    }

    /// Returns the rows that the last statement over its limit changed, if a dry run with this digest
    /// set that limit. Any other run's counts may depend on masked values (E3).
    pub(crate) fn measured_excess(&self, digest: JointDigest) -> Option<&RowCounts> {
        let (statement, counts) = self.exceeded.as_deref()?;
        matches!(statement.limit, RowLimit::Measured(_, its) if its == digest).then_some(counts)
    }

    pub(crate) fn forget_excess(&mut self) {
        self.exceeded = None;
    }
}

/// The check of one running statement against its limit.
#[derive(Debug)]
pub(crate) struct RowCheck {
    pub(super) statement: Arc<LimitedStatement>,
    before: Option<RowCounts>,
    /// The statement's completion message, while it is withheld.
    completion: Option<Vec<u8>>,
    /// True if the statement is within its limit. `None` until the second reading is in.
    pub(super) is_within: Option<bool>,
}

impl RowCheck {
    /// Returns the check for a statement, unless it changes no rows.
    pub(super) fn new(
        statement: &Arc<LimitedStatement>,
        decision: &StatementDecision,
    ) -> Option<Self> {
        let statement = Arc::clone(statement);
        changes_rows(&decision.facts).then_some(Self {
            statement,
            before: None,
            completion: None,
            is_within: None,
        })
    }
}

/// Sets the limit of a statement whose grant was just used.
pub(crate) fn set_limit<G: Gate>(
    session: &mut Session<G>,
    decision: &StatementDecision,
    bind: Option<BindParameters<'_>>,
    limit: Option<RowLimit>,
) {
    let (portals, statements) = (&session.prepared.portals, &mut session.apart.approved.statements);
    statements.retain(|it| {
        it.text != decision.text
            && portals.values().any(|portal| portal.granted && portal.decision.text == it.text)
    });
    if let Some(limit) = limit {
        let (text, bind) = (decision.text.clone(), bind.unwrap_or_default().tail.into());
        statements.push(Arc::new(LimitedStatement { text, bind, limit }));
    }
}

fn row_check<G: Gate>(session: &mut Session<G>) -> Option<&mut RowCheck> {
    session.usage.meter.as_mut()?.check.as_mut().filter(|check| check.is_within.is_none())
}

/// Sends `texts`, and returns the replies to expect.
fn send_reading<G: Gate>(
    session: &mut Session<G>,
    texts: &[&str],
    cx: &mut StepContext<'_>,
) -> Vec<PendingReply> {
    // A failed reading leaves its statement behind. If the name is the client's, Parse fails instead.
    let closes = session.prepared.statements.get(NAME).is_none()
        && !session.prepared.by_sql.contains_key(NAME);
    if closes {
        write::close(b'S', NAME, cx.out.control());
    }
    texts.iter().for_each(|text| write_probe(NAME, text, cx.out.control()));
    session.freshness.probe = Some(Probe::row_counts());
    let replies = usize::from(closes) + REPLIES * texts.len();
    (1..=replies).map(|at| PendingReply::Own { last: at == replies }).collect()
}

/// Sends the first reading, if the statement that is about to be forwarded has a limit.
pub(crate) fn count_before<G: Gate>(session: &mut Session<G>, cx: &mut StepContext<'_>) {
    if row_check(session).is_some() {
        let replies = send_reading(session, &[ROW_COUNTS_QUERY], cx);
        session.replies.pending.extend(replies);
    }
}

/// Sends the second reading, followed by `end`, which is Flush or Sync.
fn count_after<G: Gate>(session: &mut Session<G>, end: u8, cx: &mut StepContext<'_>) {
    for reply in send_reading(session, &[RUN_DEFERRED, ROW_COUNTS_QUERY], cx).into_iter().rev() {
        session.replies.pending.push_front(reply);
    }
    write::bare(end, cx.out.control());
}

/// Withholds the completion of a statement with a limit. Returns true if it did.
pub(crate) fn defers_completion<G: Gate>(
    session: &mut Session<G>,
    whole: &[u8],
    cx: &mut StepContext<'_>,
) -> bool {
    let is_counting =
        session.usage.meter.as_ref().is_some_and(|it| it.stage == MeterStage::Counting);
    let Some(check) = row_check(session).filter(|_| is_counting) else { return false };
    check.completion = Some(whole.to_vec());
    if matches!(session.replies.pending.front(), Some(PendingReply::Execute(_))) {
        count_after(session, b'H', cx);
    }
    true
}

/// Replaces the ReadyForQuery of such a statement with the second reading, which ends with another.
/// Returns true if it did.
pub(crate) fn defers_ready<G: Gate>(session: &mut Session<G>, cx: &mut StepContext<'_>) -> bool {
    let is_query = matches!(session.replies.pending.front(), Some(PendingReply::Query(_)));
    let defers = is_query && row_check(session).is_some_and(|check| check.completion.is_some());
    if defers {
        count_after(session, b'S', cx);
    }
    defers
}

/// Handles the row of a reading.
pub(crate) fn on_row<G: Gate>(
    session: &mut Session<G>,
    row: Option<&[u8]>,
    cx: &mut StepContext<'_>,
) {
    let counts = row.and_then(frame::data_row).and_then(|row| session.gate.row_counts(&row));
    let Some(check) = row_check(session) else { return };
    let Some(completion) = check.completion.take() else {
        check.before = counts;
        return;
    };
    let (body, statement) = (frame::body(&completion), Arc::clone(&check.statement));
    let changed = counts.zip(check.before.take()).map(|(after, before)| after.beyond(&before));
    let is_within = statement
        .limit
        .allows(changed.as_ref(), rows_affected(body.strip_suffix(b"\0").unwrap_or(body)));
    check.is_within = Some(is_within);
    if !is_within {
        session.apart.approved.exceeded = Some(Box::new((statement, changed.unwrap_or_default())));
    }
    session.completed(completion.first().copied().unwrap_or_default(), &completion, body, cx);
}

/// Handles a notice or an error during a reading. The error of a deferred constraint or a cancel
/// request becomes the statement's own.
pub(crate) fn on_message<G: Gate>(
    session: &mut Session<G>,
    tag: u8,
    whole: &[u8],
    cx: &mut StepContext<'_>,
) {
    let body = frame::body(whole);
    if tag == b'N' {
        if frame::error_field(body, b'C') != Some(NO_TRANSACTION_BLOCK) {
            session.notice(whole, body, cx);
        }
        return;
    }
    session.freshness.probe = None;
    session.replies.pending.retain(|pending| !matches!(pending, PendingReply::Own { .. }));
    let is_first = row_check(session).is_some_and(|check| check.completion.take().is_none());
    if is_first && matches!(session.replies.pending.front(), Some(PendingReply::Query(_))) {
        // The server skips the Query, and everything else until Sync.
        write::bare(b'S', cx.out.control());
    }
    session.error(whole, body, cx);
}
