//! Rechecks statements that run later than they were decided.
//!
//! A portal is bound, and a cursor opened, before its rows are produced by Execute, by FETCH or,
//! for a cursor WITH HOLD, at commit. Its relations are resolved and locked at the start. The
//! user-defined functions that it calls can still be replaced, and the names in their bodies are
//! resolved when they run. If names or definitions have changed in between, that code is therefore
//! checked again against the current ones (E1).

use std::sync::Arc;

use writ_model::facts::{CursorUse, SessionEffect};
use writ_model::{StatementFacts, StatementKind, Verdict, sqlstate};

use crate::gate::{Gate, PostgresDecision};
use crate::omitted_masks;
use crate::session::handlers::bound_settings;
use crate::session::masking::screening::ScreeningState;
use crate::session::protocol::prepared_names::{Portal, PreparedNames};
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::{Session, StepContext};

impl<G: Gate> Session<G> {
    /// Returns the current decision for a portal that was bound under different names, definitions
    /// or policies. Returns `Some(None)` if the portal may no longer run as bound, and `None` if
    /// the decision is pending.
    pub(crate) fn revalidate_portal(
        &mut self,
        portal: &Portal,
        cx: &mut StepContext<'_>,
    ) -> Option<Option<Arc<PostgresDecision>>> {
        let original = &portal.decision;
        // E1: the portal keeps the rows of the statement that its EXECUTE named at first.
        if !original.facts.executes.is_empty()
            && portal.generation != self.protocol.prepared.generation
        {
            return Some(None);
        }

        let same_names = portal.names == *self.gate.names();
        if same_names || !original.facts.executes.is_empty() || is_utility(&original.facts) {
            let fresh = self.decide_again(&original.text, cx)?;
            let Session { gate, .. } = self;
            let fresh = bound_settings::decide_at_parse(gate, fresh, cx.now);
            let fresh =
                bound_settings::decide_at_bind(gate, &fresh, &portal.bind, cx.now).unwrap_or(fresh);
            let fresh =
                omitted_masks::rewrite_for_bind_values(gate, fresh, &original.parameters, cx.now);

            let is_denied = matches!(fresh.policy.verdict, Verdict::Deny(_));
            if !is_denied && fresh.sql_to_send() != original.sql_to_send() {
                return Some(None);
            }
            return Some(Some(fresh));
        }

        let Session { gate, protocol, masking, .. } = self;
        // The statement's own reads and writes use the names as they were resolved at Bind.
        let bound = gate.decide_with_names(original, &portal.names, cx.now);
        if matches!(bound.policy.verdict, Verdict::Deny(_)) {
            return Some(Some(bound));
        }
        if original.facts.may_run_user_code() && !gate.may_run_user_code(&original.facts) {
            return Some(None);
        }
        if let Some(refused) =
            masking.screening.refuse_outdated_cursor(original, gate, &protocol.replies, cx)
        {
            return Some(Some(refused));
        }
        if bound.sql_to_send() != original.sql_to_send() {
            return Some(None);
        }
        Some(Some(bound))
    }
}

/// Returns true for a statement such as COPY or DDL, whose names the server resolves at Execute and not at Bind.
fn is_utility(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let is_planned =
        |kind: &K| matches!(kind, K::Select | K::Insert | K::Update | K::Delete | K::Merge);
    let has_no_names =
        |kind: &K| matches!(kind, K::Transaction | K::Set | K::SetRole | K::Notify | K::Empty);

    !facts.kinds.iter().all(|kind| is_planned(kind) || has_no_names(kind))
}

/// Returns true if a portal resolves some names only when it runs.
pub(crate) fn portal_resolves_names_at_run_time(
    prepared: &PreparedNames,
    portal: &[u8],
    screening: &mut ScreeningState,
) -> bool {
    let Some(portal) = prepared.portals.get(portal) else { return false };
    let facts = &portal.decision.facts;
    facts.may_run_user_code()
        || is_utility(facts)
        || !facts.cursors.is_empty()
        || !facts.executes.is_empty()
        || (facts.session.contains(&SessionEffect::TransactionEnd)
            && screening.retained_data().is_some_and(|taken| taken.runs_code_at_commit()))
}

/// Refuses SQL that changes names or definitions if a cursor could then run functions before
/// the edge can decide again.
#[inline(always)]
pub(crate) fn refuse_redefinition_under_cursor(
    gate: &mut impl Gate,
    facts: &StatementFacts,
    replies: &ReplyTracker,
    screening: &mut ScreeningState,
) -> Option<Arc<PostgresDecision>> {
    let may_redefine = facts.session.contains(&SessionEffect::Names)
        || facts.session.contains(&SessionEffect::Definitions);
    if !may_redefine {
        return None;
    }

    let runs_code_in_text = facts.statements > 1 && runs_user_code_through_cursor(screening, facts);
    // Sync commits an implicit transaction, but is not a statement that could be refused.
    let runs_code_at_sync = replies.awaits_sync
        && replies.transaction == TransactionStatus::Idle
        && screening.retained_data().is_some_and(|retained| retained.runs_code_at_commit());

    if !runs_code_in_text && !runs_code_at_sync {
        return None;
    }

    Some(gate.refuse(
        sqlstate::REFUSED,
        "cannot change names or definitions while a cursor that calls functions is open",
        "send the statements one at a time, and Sync after each",
    ))
}

/// Returns true if a statement runs user-defined functions through a cursor.
fn runs_user_code_through_cursor(screening: &mut ScreeningState, facts: &StatementFacts) -> bool {
    let of_text = facts.cursors.iter().any(|c| !matches!(c, CursorUse::Close(_)));
    let ends = facts.session.contains(&SessionEffect::TransactionEnd);
    (of_text && facts.may_run_user_code())
        || screening.retained_data().is_some_and(|taken| {
            taken.fetch_runs_user_code(facts) || (ends && taken.runs_code_at_commit())
        })
}
