//! Decides whether a statement of a writer session runs on the main login.
//!
//! Only these do: a statement that was approved and needs more rights, the statements of a change that was
//! approved as a whole, a permitted call that stops another session, and permitted maintenance outside a transaction.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_decision::hardening::{is_cancel_or_terminate_query, is_maintenance, needs_main_login};
use writ_enforcement::{HeldStatement, RecheckState};
use writ_model::config::LoginKind;
use writ_model::{Verdict, sqlstate};

use super::transaction_log::{is_session_control, leaves_nothing_to_commit};
use super::{LimitedSession, transfer};
use crate::gate::{Gate, PostgresDecision};
use crate::session::approval::change_statements::{
    is_main_login_change_in_progress, is_next_in_main_login_change, is_ordered_in_change,
    statement_digests,
};
use crate::session::approval::settings::{SettingChange, is_setting_readable_by_any_role};
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::has_temporary_relations;
use crate::session::login_change::LoginState;
use crate::session::pipeline::LimitCheck;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::{Session, StepContext};

/// The most moves for one statement. Names resolve a little differently on each connection, so two
/// decisions could contradict each other forever.
const LOGIN_CHANGES_MAX: u8 = 3;
/// The length in bytes from which a name may be the truncated form of a longer one.
const TRUNCATED_NAME_BYTES_MIN: usize = 60;

const NOT_APPROVED_MESSAGE: &str = "this transaction runs on the main login because of an approval, and the statement is not part of it";
const MEANING_DIFFERS_MESSAGE: &str =
    "the statement means different things under the writer role and on the main login";
const TRANSACTION_HAS_WORK_MESSAGE: &str = "the statement needs the main login, and this transaction has already worked under the writer role";
const PRE_APPROVAL_HINT: &str = "send the statement outside this transaction, or have the whole transaction approved with `writ approvals request`";

/// The point in the protocol at which a statement is routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteStage {
    /// The statement is only prepared.
    Parse,
    /// A Query, Bind or FunctionCall. The session can still move.
    Start,
    /// The statement's portal exists on the current connection.
    Execute,
}

#[inline]
fn writer_session(login_state: &LoginState) -> Option<&LimitedSession> {
    login_state.limited.as_deref().filter(|login| login.kind == LoginKind::Writer)
}

fn can_change_login(replies: &ReplyTracker, login: &LimitedSession) -> bool {
    login.log.can_replay() && replies.transaction != TransactionStatus::Failed
}

/// Returns true for maintenance outside a transaction. A transaction that moved could do nothing else afterwards.
fn is_maintenance_outside_tx(replies: &ReplyTracker, decision: &PostgresDecision) -> bool {
    is_maintenance(&decision.facts) && replies.transaction == TransactionStatus::Idle
}

/// Returns true for SHOW, unless any role may read the setting. The main login may read more than the writer role.
fn shows_privileged_setting(decision: &PostgresDecision) -> bool {
    let shows = |words: String| {
        words
            .strip_prefix("show\0")
            .is_some_and(|name| !is_setting_readable_by_any_role(name.trim_end_matches('\0')))
    };
    let statements = writ_sql::normalize_statements(&String::from_utf8_lossy(&decision.text));
    statements.map_or(true, |all| all.iter().any(|it| shows(it.words.to_ascii_lowercase())))
}

fn mentions_temp_schema(decision: &PostgresDecision) -> bool {
    // The edge has qualified every name.
    let sent = String::from_utf8_lossy(decision.sql_to_send());
    sent.contains("pg_temp.") || sent.contains("pg_temp\".")
}

/// Returns true if a statement may name a temporary relation of the current connection. On the other connection,
/// that name would mean a permanent relation or none.
fn may_reference_temp_relation(gate: &impl Gate, decision: &PostgresDecision) -> bool {
    let temporary = &gate.names().temp_relations;
    if temporary.is_empty() {
        return false;
    }
    let text = String::from_utf8_lossy(&decision.text).to_lowercase().replace("\"\"", "\"");
    let is_word = |name: &str| {
        let is_part = |c: char| c.is_alphanumeric() || c == '_';
        text.match_indices(name).any(|(at, _)| {
            let (before, after) = (
                text.get(..at).unwrap_or_default(),
                text.get(at + name.len()..).unwrap_or_default(),
            );
            !before.ends_with(is_part)
                && (!after.starts_with(is_part) || name.len() >= TRUNCATED_NAME_BYTES_MIN)
        })
    };
    mentions_temp_schema(decision)
        || text.contains("u&")
        || temporary.iter().any(|name| is_word(&name.to_lowercase()))
}

/// Returns true if the writer role cannot run a statement. Work on temporary tables stays with them.
fn exceeds_writer_rights(decision: &PostgresDecision) -> bool {
    needs_main_login(&decision.facts)
        && (decision.facts.has_permanent_ddl() || !mentions_temp_schema(decision))
}

/// Starts a move or refuses the statement. Returns `None` if it can continue on the current connection.
#[inline]
pub(crate) fn route_statement_to_login<G: Gate>(
    session: &mut Session<G>,
    decision: &PostgresDecision,
    stage: RouteStage,
    cx: &mut StepContext<'_>,
) -> Option<LimitCheck> {
    let is_on_main = writer_session(&session.login)?.main_login.is_some();
    // A held statement moves when its grant is used.
    let outcome = match (session.enforcer.admission.is_pending(), is_on_main) {
        (true, _) if matches!(decision.policy.verdict, Verdict::Hold(_)) => return None,
        (_, true) => route_from_main_login(session, decision, stage, cx),
        (false, false) if stage == RouteStage::Start => {
            route_from_writer_role(session, decision, cx)
        }
        (_, false) => return None,
    };
    match outcome {
        Ok(waits) => waits.then_some(LimitCheck::Wait),
        Err((what, next_step)) => {
            session.login.limited.iter_mut().for_each(|login| login.transfer_count = 0);
            Some(LimitCheck::Refused(session.gate.refuse(sqlstate::REFUSED, &what, next_step)))
        }
    }
}

/// True if the message must wait, or the reason and the next step of its refusal.
type Routed = Result<bool, (String, &'static str)>;

fn route_from_writer_role<G: Gate>(
    session: &mut Session<G>,
    decision: &PostgresDecision,
    cx: &mut StepContext<'_>,
) -> Routed {
    let facts = &decision.facts;
    match &decision.policy.verdict {
        Verdict::Deny(_) => Ok(false),
        Verdict::Hold(_) if !exceeds_writer_rights(decision) => Ok(false),
        Verdict::Hold(_) => refuse_if_approval_cannot_help(
            &session.login,
            decision,
            &session.gate,
            &mut session.protocol.replies,
            cx,
        ),
        Verdict::Allow => {
            // A plain read may be in an approved file by coincidence, so it does not start a move.
            let may_start_change = || {
                let is_open = session.protocol.replies.transaction == TransactionStatus::Open
                    || session.protocol.replies.awaits_sync;
                (is_ordered_in_change(facts) || (is_open && !leaves_nothing_to_commit(facts)))
                    && !session.gate.pre_approved_changes().is_empty()
            };
            let stops = is_cancel_or_terminate_query(facts) && decision.stop_request.is_none();
            if !stops && !is_maintenance(facts) && !may_start_change() {
                return Ok(false);
            }
            if !session.protocol.replies.check_all_answered_or_flush(cx) {
                return Ok(true);
            }
            if is_maintenance(facts)
                && !facts.writes.is_empty()
                && session.changes.settings.most_significant_change() == SettingChange::Any
            {
                let reason = "this session has changed settings that could affect the rows which the statement stores for everybody";
                return Err((reason.to_owned(), "run it in a new session"));
            }
            let is_free = writer_session(&session.login)
                .is_some_and(|login| can_change_login(&session.protocol.replies, login));
            let moves = is_free
                && !may_reference_temp_relation(&session.gate, decision)
                && (stops
                    || is_maintenance_outside_tx(&session.protocol.replies, decision)
                    || is_next_in_main_login_change(&mut session.changes, decision, &session.gate));
            if moves {
                start_login_change(
                    &mut session.login,
                    &mut session.protocol,
                    &mut session.freshness,
                    &mut session.lease,
                    cx,
                )
            } else {
                Ok(false)
            }
        }
    }
}

/// Refuses a held statement now if no approval could make it run.
fn refuse_if_approval_cannot_help(
    login_state: &LoginState,
    decision: &PostgresDecision,
    gate: &impl Gate,
    replies: &mut ReplyTracker,
    cx: &mut StepContext<'_>,
) -> Routed {
    if !replies.check_all_answered_or_flush(cx) {
        return Ok(true);
    }
    let Some(login) = writer_session(login_state).filter(|_| !replies.is_transaction_failed())
    else {
        return Ok(false);
    };
    let elsewhere =
        "an approved statement that needs the main login runs on another connection, which has";
    if may_reference_temp_relation(gate, decision) {
        let next_step = "run it in a new session; if it needs the temporary table, submit both in one file with `writ approvals request`";
        return Err((format!("{elsewhere} none of this session's temporary tables"), next_step));
    }
    if !decision.facts.executes.is_empty() {
        return Err((
            format!("{elsewhere} none of this session's prepared statements"),
            "write out the SQL instead",
        ));
    }
    let is_listable = |work: Vec<Arc<PostgresDecision>>| {
        work.iter().all(|it| statement_digests(it, None).is_some())
    };
    let can_repeat = || {
        login.log.statements_to_replay().is_some()
            && login.log.non_control_statements().is_some_and(is_listable)
    };
    match login.log.can_replay() || can_repeat() {
        true => Ok(false),
        false => Err((TRANSACTION_HAS_WORK_MESSAGE.to_owned(), PRE_APPROVAL_HINT)),
    }
}

fn route_from_main_login<G: Gate>(
    session: &mut Session<G>,
    decision: &PostgresDecision,
    stage: RouteStage,
    cx: &mut StepContext<'_>,
) -> Routed {
    let (facts, verdict) = (&decision.facts, &decision.policy.verdict);
    let is_held = matches!(verdict, Verdict::Hold(_));
    let is_allowed = *verdict == Verdict::Allow;
    if (is_allowed
        && ((is_session_control(facts) && !shows_privileged_setting(decision))
            || is_cancel_or_terminate_query(facts)
            || is_maintenance_outside_tx(&session.protocol.replies, decision)))
        || (is_held && stage == RouteStage::Execute)
    {
        return Ok(false);
    }
    // The position in a change depends on whether the earlier statements have run.
    if !session.protocol.replies.check_all_answered_or_flush(cx) {
        return Ok(true);
    }
    if (is_held && needs_main_login(facts))
        || ((is_held || is_allowed)
            && is_next_in_main_login_change(&mut session.changes, decision, &session.gate))
    {
        return Ok(false);
    }
    // Leaving would close the connection, and the file's later statements would find permanent tables under those names.
    let needs_temporary = has_temporary_relations(&session.gate)
        && (is_main_login_change_in_progress(&session.changes, &session.gate)
            || may_reference_temp_relation(&session.gate, decision));
    if needs_temporary && !matches!(verdict, Verdict::Deny(_)) && stage != RouteStage::Parse {
        let reason = "an approved file has temporary tables on the main login, and the statement does not come next in it";
        return Err((
            reason.to_owned(),
            "run the file exactly as it was approved, or connect again",
        ));
    }
    if !needs_temporary
        && stage != RouteStage::Execute
        && writer_session(&session.login)
            .is_some_and(|login| can_change_login(&session.protocol.replies, login))
    {
        return start_login_change(
            &mut session.login,
            &mut session.protocol,
            &mut session.freshness,
            &mut session.lease,
            cx,
        );
    }
    match is_allowed && stage != RouteStage::Parse {
        true => Err((NOT_APPROVED_MESSAGE.to_owned(), PRE_APPROVAL_HINT)),
        // A held statement runs only after its own approval.
        false => Ok(false),
    }
}

/// Starts a move, or reports why the last one failed. No reply may be pending.
fn start_login_change(
    login_state: &mut LoginState,
    protocol: &mut ProtocolState,
    freshness: &mut FreshnessTracker,
    lease: &mut ConnectionLease,
    cx: &mut StepContext<'_>,
) -> Routed {
    let Some(login) = login_state.limited.as_deref_mut() else { return Ok(false) };
    if let Some(reason) = login.failure.take() {
        return Err((reason, PRE_APPROVAL_HINT));
    }
    login.transfer_count += 1;
    if login.transfer_count > LOGIN_CHANGES_MAX {
        return Err((MEANING_DIFFERS_MESSAGE.to_owned(), "qualify its names with their schemas"));
    }
    transfer::start_login_transfer(login_state, protocol, freshness, lease, cx);
    Ok(true)
}

/// Returns true if a held statement may move or is on the main login, and so needs its approval before its Bind.
#[inline]
pub(crate) fn needs_approval_before_bind(
    login_state: &LoginState,
    decision: &PostgresDecision,
    gate: &impl Gate,
) -> bool {
    matches!(decision.policy.verdict, Verdict::Hold(_))
        && writer_session(login_state).is_some_and(|login| {
            login.main_login.is_some()
                || exceeds_writer_rights(decision)
                || !gate.pre_approved_changes().is_empty()
        })
}

/// Returns the transaction's statements if a request for `decision` has to cover all of them. The flag is true if
/// the statement cannot run in this transaction even with an approval.
pub(crate) fn tx_statements_to_approve(
    login_state: &LoginState,
    decision: &PostgresDecision,
) -> (Option<Vec<Arc<PostgresDecision>>>, bool) {
    match writer_session(login_state) {
        Some(login) if login.main_login.is_some() => (login.log.non_control_statements(), false),
        Some(login) if exceeds_writer_rights(decision) => {
            (login.log.non_control_statements(), !login.log.can_replay())
        }
        Some(_) | None => (None, false),
    }
}

/// Moves the session to the main login if an approved statement belongs there, and then runs its final check.
/// Returns `None` while either is pending.
pub(crate) fn route_and_recheck_approved<G: Gate>(
    session: &mut Session<G>,
    held: &mut HeldStatement<PostgresDecision>,
    decision: &PostgresDecision,
    protocol: ProtocolKind,
    cx: &mut StepContext<'_>,
) -> Option<Result<(), String>> {
    let has_begun = held.recheck != RecheckState::Open;
    if !has_begun && writer_session(&session.login).is_some_and(|login| login.main_login.is_none())
    {
        if !session.protocol.replies.check_all_answered_or_flush(cx) {
            return None;
        }
        // At Execute the portal exists, and cannot move.
        let is_free = protocol != ProtocolKind::Execute
            && !may_reference_temp_relation(&session.gate, decision)
            && writer_session(&session.login)
                .is_some_and(|login| can_change_login(&session.protocol.replies, login));
        let is_of_change = held.is_in_pre_approved_change();
        let is_needed = exceeds_writer_rights(decision);
        if is_free && (is_needed || (is_of_change && session.changes.is_granted_on_main_login())) {
            let refused = start_login_change(
                &mut session.login,
                &mut session.protocol,
                &mut session.freshness,
                &mut session.lease,
                cx,
            )
            .err()?;
            return Some(Err(refused.0));
        }
        if is_needed {
            return Some(Err(TRANSACTION_HAS_WORK_MESSAGE.to_owned()));
        }
    }
    // C4: the names were resolved on another connection when the statement was approved.
    let is_same = held.decision().sql_to_send() == decision.sql_to_send()
        && held.decision().policy.rules == decision.policy.rules;
    if !is_same && writer_session(&session.login).is_some_and(|login| login.main_login.is_some()) {
        return Some(Err(MEANING_DIFFERS_MESSAGE.to_owned()));
    }
    session.decider().advance_approval_recheck(&mut held.recheck, decision, protocol, cx)
}
