//! Shows the disclosure index each reply that the client receives.

use std::sync::Arc;

use writ_audit::disclosure::PossibleDisclosure;
use writ_enforcement::disclosure::{DisclosureCollector, DisclosurePlan};
use writ_model::StatementKind;

use super::MaskingState;
use super::screening::ScreeningState;
use crate::gate::PostgresDecision;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::running::RunningStatement;
use crate::session::{PostgresEnforcer, StepContext};
use crate::wire::frame::{self, FrameHeader, field_tag, server_tag};

/// The largest row that is buffered to read its values, in bytes. A larger one is streamed.
const INDEXED_ROW_BYTES_MAX: usize = 1024 * 1024;
/// The errors that quote no value: a read-only or failed transaction, a conflict, a deadlock, a lock, a cancel and a shutdown.
const SQLSTATES_WITHOUT_VALUES: [&[u8]; 7] =
    [b"25006", b"25P02", b"40001", b"40P01", b"55P03", b"57014", b"57P01"];

impl ScreeningState {
    /// Returns the plan for a statement's reply, which includes the plans of the cursors that it fetches from.
    #[inline]
    pub(crate) fn disclosure_plan(
        &self,
        decision: &PostgresDecision,
    ) -> Option<Arc<DisclosurePlan>> {
        if decision.facts.cursors.is_empty() {
            return decision.disclosure.clone();
        }
        let cursors = self.fetched_cursors(&decision.facts).chain([decision]);
        DisclosurePlan::merge(cursors.filter_map(|it| it.disclosure.as_ref()))
    }
}

/// Returns true if an error may come from a constraint that was deferred to a commit or to `SET CONSTRAINTS`.
fn is_deferred_error(error: Option<&[u8]>, answered: Option<&PendingReply>) -> bool {
    let sqlstate = error.and_then(|it| frame::error_field(it, b'C'));
    let may_check = |kind| matches!(kind, &(StatementKind::Transaction | StatementKind::Set));
    sqlstate.is_none_or(|it| it.starts_with(b"23"))
        && match answered {
            Some(PendingReply::Query(run) | PendingReply::Execute(run)) => {
                run.decision.facts.kinds.iter().any(may_check)
            }
            _ => true,
        }
}

impl ReplyTracker {
    /// Returns true if the next message is a row that must arrive completely, so that its values can be read.
    #[inline]
    pub(crate) fn awaits_indexed_row(
        &self,
        header: FrameHeader,
        rest: &[u8],
        enforcer: &PostgresEnforcer,
    ) -> bool {
        let Some(collector) = &enforcer.disclosures else { return false };
        let running = self.pending.front().and_then(PendingReply::statement_number);
        header.tag == b'D'
            && (rest.len() + 1..=INDEXED_ROW_BYTES_MAX).contains(&header.total_len)
            && running.is_some_and(|number| collector.plan_of(number).is_some())
            && collector.wants_values()
    }
}

impl MaskingState {
    /// Records what the server message at the start of `input` reveals to the client. The audit log
    /// keeps an index of the sensitive values that each statement has disclosed, and a "collector"
    /// gathers them from the statement's reply.
    ///
    /// The message must be one that the client will get. Only a row may be incomplete.
    #[inline(never)]
    pub(crate) fn collect_disclosures(
        &mut self,
        header: FrameHeader,
        input: &[u8],
        protocol: &ProtocolState,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        let pending = &protocol.replies.pending;
        // The body is `None` if the message is incomplete.
        let body = input.get(..header.total_len).map(frame::body);

        // The error of a deferred constraint can quote a row that an earlier statement wrote.
        if header.tag == server_tag::ERROR
            && let Some(collector) = &enforcer.disclosures
            && is_deferred_error(body, pending.front())
        {
            collector.record_deferred_error(&mut enforcer.recorder, cx.journal, cx.now);
        }

        let Some(run) = statement_answered_by(header.tag, &protocol.replies) else { return };
        // The edge refuses a statement by making the server fail. That error is replaced with the
        // edge's own, so it reveals nothing.
        if run.refusal.is_some() && header.tag == server_tag::ERROR {
            return;
        }

        // The plan lists the columns to watch. There is no collector if there is nothing to record.
        let plan = || self.screening.disclosure_plan(&run.decision);
        let Some(collector) = enforcer.disclosure_collector(run.number, plan, cx.journal, cx.now)
        else {
            return;
        };

        self.pass_to_collector(header.tag, body, run.number, protocol, collector);
    }

    /// Tells `collector` what one server message in the result of statement `number` reveals. The
    /// collector records which sensitive values the client has seen, or may have seen.
    ///
    /// `tag` is the message's type, and `body` is `None` if the message has not arrived completely.
    #[inline]
    fn pass_to_collector(
        &mut self,
        tag: u8,
        body: Option<&[u8]>,
        number: u64,
        protocol: &ProtocolState,
        collector: &mut DisclosureCollector,
    ) {
        let reader = &mut self.on_demand.get_or_insert_default().disclosed_rows;
        match (tag, body) {
            // A result begins, so work out which of its columns to watch.
            (server_tag::ROW_DESCRIPTION, Some(body)) => {
                if let Some(plan) = collector.plan_of(number).cloned() {
                    reader.start_result(body, &plan, collector);
                }
            }
            (server_tag::DATA_ROW, body) => {
                collector.add_row();
                let is_utf8 = protocol.charset.is_utf8();
                if !collector.wants_values() {
                    return;
                }

                // A row that is too large to buffer, or malformed, counts as a possible disclosure.
                let read_outcome = body.and_then(|row| reader.read_row(row, is_utf8, collector));
                if read_outcome.is_none() {
                    collector.add_unreadable_rows(PossibleDisclosure::Limit);
                }
            }
            // The values in these messages are not read, so they count as possible disclosures.
            (server_tag::COPY_DATA, _) => collector.add_unreadable_rows(PossibleDisclosure::Copy),
            (server_tag::FUNCTION_CALL_RESPONSE, _) => {
                collector.add_unreadable_rows(PossibleDisclosure::Expression)
            }
            // An error or a notice can quote a value, unless its SQLSTATE is known not to.
            (server_tag::ERROR | server_tag::NOTICE, body) => {
                let sqlstate = body
                    .and_then(|fields| frame::error_field(fields, field_tag::SQLSTATE))
                    .unwrap_or_default();
                if !SQLSTATES_WITHOUT_VALUES.contains(&sqlstate) {
                    collector.add_server_message();
                }
            }
            _ => {}
        }
    }
}

/// Returns the statement whose result a server message of type `tag` belongs to, if such a message
/// can describe or contain values.
#[inline]
fn statement_answered_by(tag: u8, replies: &ReplyTracker) -> Option<&RunningStatement> {
    match (tag, replies.pending.front()) {
        // The edge describes a portal just before its Execute.
        (server_tag::ROW_DESCRIPTION, Some(PendingReply::Description)) => {
            replies.pending.iter().find_map(PendingReply::running_statement)
        }
        // A row description, row, COPY data, function result, error or notice.
        (
            b'T' | b'D' | b'd' | b'V' | b'E' | b'N',
            Some(PendingReply::Query(run) | PendingReply::Execute(run)),
        ) => Some(run),
        _ => None,
    }
}
