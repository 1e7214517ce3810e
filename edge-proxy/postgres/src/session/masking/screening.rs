//! Applies screening to results as they are forwarded (see [`crate::rules_for_tags`]).
//!
//! Screening needs the result's RowDescription. A simple query always returns one. Before an
//! Execute, the edge sends its own Describe for the portal and hides the reply from the client.

use std::sync::Arc;

use writ_enforcement::EndReason;
use writ_model::facts::CursorUse;
use writ_model::{StatementFacts, sqlstate};

use super::plan_costs;
use super::retained_access::RetainedData;
use crate::gate::{Gate, PostgresDecision};
use crate::screen::{self, SCREENED_ROW_BYTES_MAX, ScreeningPlan, ScreeningRules};
use crate::session::ending::SessionEnd;
use crate::session::masking::server_messages::send_frame_parts;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::{ReplyTracker, send_to_client};
use crate::session::{PostgresUsage, StepContext};
use crate::wire::frame::{self, FrameHeader, server_tag};
use crate::wire::write;

/// A session's screening state.
#[derive(Debug, Default)]
pub(crate) struct ScreeningState {
    /// The screening plan for the current result.
    plan: ScreeningPlan,
    /// Boxed, because few sessions need it.
    retained: Option<Box<RetainedScreening>>,
    /// True if the current COPY uses binary format.
    binary_copy: bool,
    /// The client was told that notifications are masked.
    pub(crate) sent_mask_notice: bool,
}

/// Data from earlier statements that later statements may return.
#[derive(Debug, Default)]
struct RetainedScreening {
    /// The combined screening of all of the session's cursors. FETCH names no relation.
    cursors: Option<Arc<ScreeningRules>>,
    /// The screening for data copied from screened columns to an untracked place, such as a
    /// temporary table.
    stored: Option<Arc<ScreeningRules>>,
    data: RetainedData,
}

impl ScreeningState {
    /// Returns the session's open cursors and stored values, if it has any.
    pub(crate) fn retained_data(&mut self) -> Option<&mut RetainedData> {
        self.retained.as_deref_mut().map(|kept| &mut kept.data)
    }

    /// Returns the decisions on the cursors that a statement fetches from.
    pub(super) fn fetched_cursors<'a>(
        &'a self,
        facts: &'a StatementFacts,
    ) -> impl Iterator<Item = &'a PostgresDecision> {
        self.retained.iter().flat_map(|kept| kept.data.fetched_cursors(facts))
    }

    /// Like `retained_data`, but creates the state if necessary.
    pub(crate) fn ensure_retained_data(&mut self) -> &mut RetainedData {
        &mut self.retained.get_or_insert_default().data
    }

    /// Returns the screening for a statement's results, or `None` if they are forwarded unchanged.
    #[inline]
    pub(crate) fn rules_for_statement(
        &self,
        decision: &PostgresDecision,
    ) -> Option<Arc<ScreeningRules>> {
        if decision.screening.is_some() {
            return decision.screening.clone();
        }
        let fetches = |cursor: &CursorUse| matches!(cursor, CursorUse::Fetch(_));
        let kept = self.retained.as_deref()?;
        match &kept.cursors {
            Some(rules) if decision.facts.cursors.iter().any(fetches) => Some(Arc::clone(rules)),
            _ => kept.stored.clone(),
        }
    }

    /// Returns the screening for the next server message, which has this tag.
    #[inline]
    pub(crate) fn rules_for_reply(
        &self,
        tag: u8,
        replies: &ReplyTracker,
    ) -> Option<Arc<ScreeningRules>> {
        if !matches!(tag, b'D' | b'd' | b'T' | b'H') {
            return None;
        }
        match replies.pending.front() {
            Some(PendingReply::Query(run) | PendingReply::Execute(run)) => {
                self.rules_for_statement(&run.decision)
            }
            _ => None,
        }
    }

    /// Remembers a statement's screening if it declares a cursor or stores data, so that the rows
    /// are screened when they are read later.
    pub(crate) fn save_rules_for_later_reads(&mut self, decision: &PostgresDecision) {
        let Some(screen) = decision.screening.as_deref().filter(|it| !it.masked_tags.is_empty())
        else {
            return;
        };
        let facts = &decision.facts;
        let declares = |cursor: &CursorUse| matches!(cursor, CursorUse::Declare { .. });
        if facts.cursors.iter().any(declares) {
            merge_rules(&mut self.retained.get_or_insert_default().cursors, screen);
        }
        if facts.kinds.iter().any(|kind| kind.is_modifying()) {
            merge_rules(&mut self.retained.get_or_insert_default().stored, screen);
        }
    }

    /// Sends Describe for a portal before its Execute, if its results are screened or indexed.
    #[inline]
    pub(crate) fn describe_portal_if_inspected(
        &self,
        portal: &[u8],
        decision: &PostgresDecision,
        replies: &mut ReplyTracker,
        cx: &mut StepContext<'_>,
    ) {
        if self.rules_for_statement(decision).is_some()
            || self.disclosure_plan(decision).is_some_and(|plan| plan.watches_rows())
        {
            write::describe_portal(portal, cx.out.control_buffer());
            replies.pending.push_back(PendingReply::Description);
        }
    }

    /// Handles the reply to the edge's own Describe.
    pub(crate) fn on_internal_describe_reply(
        &mut self,
        tag: u8,
        body: &[u8],
        replies: &mut ReplyTracker,
    ) {
        replies.pending.pop_front();
        // The Execute that asked for it comes next.
        match tag {
            b'T' => self.set_plan_from_row_description(body, replies),
            _ => self.plan = ScreeningPlan::default(),
        }
    }

    fn set_plan_from_row_description(&mut self, description: &[u8], replies: &ReplyTracker) {
        if let Some(screen) = self.rules_for_reply(b'T', replies) {
            self.plan = ScreeningPlan::from_row_description(&screen, description);
        }
    }

    /// Forwards one complete server message of a result to the client, and redacts ("screens") the
    /// sensitive values in it. `whole` includes the message's header, and `screen` says which
    /// columns and kinds of value to redact.
    pub(crate) fn screen_and_forward(
        &mut self,
        screen: &ScreeningRules,
        whole: &[u8],
        gate: &impl Gate,
        replies: &ReplyTracker,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        let tag = whole.first().copied().unwrap_or_default();
        let message_start = cx.out.to_client.len();

        // Copy the message to the output, where it is redacted below. The planner's estimates can
        // reveal masked values, so EXPLAIN may have run without them. Tools fail without those
        // fields, so such a row gets constant estimates.
        let row_with_costs = if screen.adds_costs && tag == server_tag::DATA_ROW {
            plan_costs::add_dummy_costs_to_explain_row(frame::body(whole))
        } else {
            None
        };
        match row_with_costs {
            Some(row) => send_frame_parts(usage, server_tag::DATA_ROW, &[&row], cx),
            None => send_to_client(usage, whole, cx),
        }

        // A message that starts a result has no values to redact. Its description is saved for the
        // rows that follow: `self.plan` for DataRow, and `self.binary_copy` for CopyData.
        match tag {
            server_tag::ROW_DESCRIPTION => {
                return self.set_plan_from_row_description(frame::body(whole), replies);
            }
            server_tag::COPY_OUT_RESPONSE => {
                const BINARY_FORMAT: u8 = 1;
                self.binary_copy = frame::body(whole).first() == Some(&BINARY_FORMAT);
                return;
            }
            _ => {}
        }

        // The message is a row. Rows are counted only if a policy rule depends on usage.
        if usage.is_counting {
            usage.rows_seen += 1;
        }

        // The message is redacted in place, in the output buffer.
        let message = cx.out.to_client.get_mut(message_start..).unwrap_or_default();
        let Some(detect) = gate.detector() else { return };
        let redacted_count = match tag {
            server_tag::DATA_ROW => screen::redact_row(message, &self.plan, screen, detect),
            _ => screen::redact_copy_data(message, self.binary_copy, screen, detect),
        };
        cx.out.values_screened += redacted_count;
    }
}

/// Returns true if a message to be screened has fully arrived. Fails if it is too large.
#[inline]
pub(crate) fn has_complete_frame(header: FrameHeader, rest: &[u8]) -> Result<bool, SessionEnd> {
    let bytes = header.total_len;
    if bytes > SCREENED_ROW_BYTES_MAX {
        let text =
            format!("a row of {bytes} bytes is too large to be screened for sensitive values");
        return Err(SessionEnd::error(sqlstate::TOO_LARGE, &text, EndReason::Protocol));
    }
    Ok(rest.len() >= bytes)
}

fn merge_rules(to: &mut Option<Arc<ScreeningRules>>, screen: &ScreeningRules) {
    let mut all = to.as_deref().cloned().unwrap_or_default();
    all.merge(screen);
    *to = Some(Arc::new(all));
}
