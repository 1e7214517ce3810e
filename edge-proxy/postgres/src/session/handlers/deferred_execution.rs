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
    /// Decides a portal's statement again at Execute, because policy, table definitions or "names"
    /// (the session's role, search path and temporary tables) may have changed since its Bind.
    ///
    /// Returns `None` if the caller must try again after the next event, `Some(None)` if the client
    /// must bind the statement again, and `Some(Some(decision))` otherwise. That decision can be a
    /// denial.
    pub(crate) fn revalidate_portal(
        &mut self,
        portal: &Portal,
        cx: &mut StepContext<'_>,
    ) -> Option<Option<Arc<PostgresDecision>>> {
        const MUST_BIND_AGAIN: Option<Option<Arc<PostgresDecision>>> = Some(None);
        let original = &portal.decision;

        // If the portal's SQL is an EXECUTE, it keeps the rows of the prepared statement that the
        // name referred to at first. `generation` changes when a prepared statement may have been
        // replaced, and a new decision might then be about another one (E1).
        let executes_prepared = !original.facts.executes.is_empty();
        if executes_prepared && portal.generation != self.protocol.prepared.generation {
            return MUST_BIND_AGAIN;
        }

        // EXECUTE and utility statements resolve names when they run, so the current names apply.
        let has_same_names = portal.names == *self.gate.names();
        if has_same_names || executes_prepared || is_utility(&original.facts) {
            let fresh = self.decide_with_estimate(&original.text, cx)?;
            let fresh = self.merge_prepared_decisions(fresh, cx)?;
            return Some(revalidate_under_current_names(portal, fresh, &mut self.gate, cx));
        }

        // Any other statement reads and writes under the names as they were resolved at Bind.
        let Session { gate, protocol, masking, .. } = self;
        let screening = &mut masking.screening;
        Some(revalidate_under_bound_names(portal, gate, &protocol.replies, screening, cx))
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
    facts.may_run_user_code(crate::ENGINE)
        || is_utility(facts)
        || !facts.cursors.is_empty()
        || !facts.executes.is_empty()
        || (facts.session.contains(&SessionEffect::TransactionEnd)
            && screening.retained_data().is_some_and(|taken| taken.runs_code_at_commit()))
}

/// Guards against a cursor running functions that policy has not checked.
///
/// An open cursor calls its functions only when it is read, or at commit if it is WITH HOLD. SQL
/// that changes the search path or a definition can change what those functions do. The edge
/// normally checks the cursor again before it next runs. Returns a refusal if it would have no
/// chance to, and `None` otherwise.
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

    // There is no chance if another statement in the same query string runs the cursor.
    let runs_code_in_text = facts.statements > 1 && runs_user_code_through_cursor(screening, facts);

    // Nor is there one if the next Sync commits an implicit transaction, because a Sync is not a
    // statement and cannot be refused.
    let commits_at_sync = replies.awaits_sync && replies.transaction == TransactionStatus::Idle;
    let runs_code_at_sync = commits_at_sync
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
    (of_text && facts.may_run_user_code(crate::ENGINE))
        || screening.retained_data().is_some_and(|taken| {
            taken.fetch_runs_user_code(facts) || (ends && taken.runs_code_at_commit())
        })
}

/// Takes `on_text`, a new decision on a portal's SQL, through the same stages as at Parse and at
/// Bind. Returns `None` if the portal must be bound again.
#[inline]
fn revalidate_under_current_names(
    portal: &Portal,
    on_text: Arc<PostgresDecision>,
    gate: &mut impl Gate,
    cx: &StepContext<'_>,
) -> Option<Arc<PostgresDecision>> {
    let original = &portal.decision;
    let at_parse = bound_settings::decide_at_parse(gate, on_text, cx.now);
    let at_bind =
        bound_settings::decide_at_bind(gate, &at_parse, &portal.bind, cx.now).unwrap_or(at_parse);
    let fresh = omitted_masks::rewrite_for_bind_values(gate, at_bind, &original.parameters, cx.now);

    // The SQL of a bound portal cannot be changed.
    let is_denied = matches!(fresh.policy.verdict, Verdict::Deny(_));
    if !is_denied && fresh.sql_to_send() != original.sql_to_send() {
        return None;
    }
    Some(fresh)
}

/// Decides a portal's statement again at Execute, after the session's role or search path has
/// changed. The server resolved the statement's names at Bind, so those from that time are used.
///
/// Returns the new decision, which can be a denial, or `None` if the client must bind again.
#[inline]
fn revalidate_under_bound_names(
    portal: &Portal,
    gate: &mut impl Gate,
    replies: &ReplyTracker,
    screening: &mut ScreeningState,
    cx: &StepContext<'_>,
) -> Option<Arc<PostgresDecision>> {
    let original = &portal.decision;
    let fresh = gate.decide_with_names(original, &portal.names, cx.now);
    if matches!(fresh.policy.verdict, Verdict::Deny(_)) {
        return Some(fresh);
    }

    // The bodies of user-defined functions resolve their names only when they run. Those functions,
    // including the ones in a cursor that it reads, must be allowed under the current names.
    if original.facts.may_run_user_code(crate::ENGINE) && !gate.may_run_user_code(&original.facts) {
        return None;
    }
    if let Some(refused) = screening.refuse_outdated_cursor(original, gate, replies, cx) {
        return Some(refused);
    }

    // The new decision may call for other SQL, such as other masks, but a portal's SQL is fixed.
    if fresh.sql_to_send() != original.sql_to_send() {
        return None;
    }
    Some(fresh)
}
