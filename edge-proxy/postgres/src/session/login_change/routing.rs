//! Decides whether a statement of a writer session runs on the main login.
//!
//! Only these do, and only outside a transaction: an approved statement that needs more rights, a permitted call that
//! stops another session, and permitted maintenance.

use writ_audit::ProtocolKind;
use writ_enforcement::{DiagnosticMessage, HeldStatement, RecheckState};
use writ_model::config::LoginKind;
use writ_model::facts::SessionEffect;
use writ_model::{StatementKind, Verdict, sqlstate};
use writ_postgres::hardening::{is_cancel_or_terminate_query, is_maintenance, needs_main_login};

use super::{LimitedSession, transfer};
use crate::gate::{Gate, PostgresDecision};
use crate::session::approval::change_tracker::OUTSIDE_TRANSACTION_HINT;
use crate::session::approval::settings::{MeaningfulSettings, SettingChange};
use crate::session::approval::temporary_tables::{
    may_reference_temp_relation, mentions_temp_schema,
};
use crate::session::freshness::FreshnessTracker;
use crate::session::login_change::LoginState;
use crate::session::pipeline::LimitCheck;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::{Session, StepContext};

/// The most moves for one statement. Names resolve a little differently on each connection, so two
/// decisions could contradict each other forever.
const LOGIN_CHANGES_MAX: u8 = 3;

const NOT_APPROVED_MESSAGE: &str = "this transaction runs on the main login because of an approval, and the statement is not part of it";
const MEANING_DIFFERS_MESSAGE: &str =
    "the statement means different things under the writer role and on the main login";
const IN_TRANSACTION_MESSAGE: &str = "the statement needs an approval and the main login, and a session cannot change its login inside a transaction";
const MAINTENANCE_IN_TRANSACTION_MESSAGE: &str =
    "maintenance needs the main login, and a session cannot change its login inside a transaction";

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
    replies.transaction == TransactionStatus::Idle && !login.has_run_statement
}

/// Returns true if policy alone lets a statement use the main login.
fn is_permitted_on_main_login(decision: &PostgresDecision) -> bool {
    let facts = &decision.facts;
    is_maintenance(facts)
        || (is_cancel_or_terminate_query(facts) && decision.stop_request.is_none())
}

/// Returns true if the writer role cannot run a statement. Work on temporary tables stays with them.
fn exceeds_writer_rights(decision: &PostgresDecision) -> bool {
    needs_main_login(&decision.facts)
        && (decision.facts.has_permanent_ddl() || !mentions_temp_schema(decision))
}

/// Puts a statement on the right database role. A writer session normally uses the writer role,
/// which can only read and change rows. For statements that need more, it temporarily moves to a
/// second connection under the privileged "main login". Other sessions never move.
///
/// Returns `None` if the statement can continue on the current connection. Otherwise returns
/// `Wait`, while replies are pending or a move is under way, or `Refused`.
#[inline]
pub(crate) fn route_statement_to_login<G: Gate>(
    session: &mut Session<G>,
    decision: &PostgresDecision,
    stage: RouteStage,
    cx: &mut StepContext<'_>,
) -> Option<LimitCheck> {
    let Session { gate, enforcer, protocol, freshness, lease, changes, login: login_state, .. } =
        session;
    let login = writer_session(login_state)?;
    let replies = &mut protocol.replies;

    let is_admission_pending = enforcer.admission.is_pending();
    // A statement that is waiting for its approval moves only once it has been approved.
    if is_admission_pending && matches!(decision.policy.verdict, Verdict::Hold(_)) {
        return None;
    }

    // On the main login, check whether the session must return. On the writer role, a move is
    // possible only at the start of a statement, before it has a portal or an audit record.
    let route = if login.main_login.is_some() {
        route_from_main_login(login, decision, stage, replies, cx)
    } else if !is_admission_pending && stage == RouteStage::Start {
        route_from_writer_role(login, decision, gate, &changes.settings, replies, cx)
    } else {
        return None;
    };

    let refusal = match route {
        Route::Stay => return None,
        Route::Wait => return Some(LimitCheck::Wait),
        Route::Move => match start_login_change(login_state, protocol, freshness, lease, cx) {
            Ok(()) => return Some(LimitCheck::Wait),
            Err(refusal) => refusal,
        },
        Route::Refuse(refusal) => refusal,
    };

    // The refusal ends this statement, so the next one starts with a new count of moves.
    if let Some(login) = &mut login_state.limited {
        login.transfer_count = 0;
    }
    Some(LimitCheck::Refused(gate.refuse(sqlstate::REFUSED, &refusal.reason, refusal.next_step)))
}

/// The next step of a writer session's statement.
enum Route {
    /// The statement continues on the current connection.
    Stay,
    /// The pending replies must arrive first.
    Wait,
    /// The session must move to its other login. No reply is pending.
    Move,
    Refuse(RouteRefusal),
}

/// The reason why a statement can run on neither login.
struct RouteRefusal {
    reason: String,
    next_step: &'static str,
}

impl RouteRefusal {
    fn new(reason: impl Into<String>, next_step: &'static str) -> Self {
        Self { reason: reason.into(), next_step }
    }
}

/// Chooses where a statement runs while the session uses the writer role, which can only read and
/// change rows. The alternative is a second connection under the privileged "main login".
///
/// Returns `Stay`, `Move` or `Refuse`, or `Wait` if earlier replies must arrive first, because they
/// determine whether a transaction is open.
fn route_from_writer_role(
    login: &LimitedSession,
    decision: &PostgresDecision,
    gate: &impl Gate,
    settings: &MeaningfulSettings,
    replies: &mut ReplyTracker,
    cx: &mut StepContext<'_>,
) -> Route {
    let facts = &decision.facts;
    match &decision.policy.verdict {
        Verdict::Deny(_) => Route::Stay,
        // A statement that needs an approval ("held") does not move until it has one.
        Verdict::Hold(_) if !exceeds_writer_rights(decision) => Route::Stay,
        Verdict::Hold(_) => {
            // This one will have to move later, which is impossible inside a transaction. Wait
            // until the transaction status is known, so that a useless approval is not requested.
            if replies.check_all_answered_or_flush(cx) { Route::Stay } else { Route::Wait }
        }
        // Without an approval, only maintenance and calls that stop a session use the main login.
        Verdict::Allow if !is_permitted_on_main_login(decision) => Route::Stay,
        Verdict::Allow => {
            if !replies.check_all_answered_or_flush(cx) {
                return Route::Wait;
            }

            // The session's settings move with it, and must not influence rows that the main login
            // stores.
            let is_writing_maintenance = is_maintenance(facts) && !facts.writes.is_empty();
            if is_writing_maintenance && settings.most_significant_change() == SettingChange::Any {
                let reason = "this session has changed settings that could affect the rows which the statement stores for everybody";
                return Route::Refuse(RouteRefusal::new(reason, "run it in a new session"));
            }

            // Temporary tables and an open transaction exist only on the current connection.
            if may_reference_temp_relation(gate, decision) {
                Route::Stay
            } else if can_change_login(replies, login) {
                Route::Move
            } else if is_maintenance(facts) {
                // Under the writer role, ANALYZE would report success and skip every table (E10).
                let next_step = "send it outside a transaction";
                Route::Refuse(RouteRefusal::new(MAINTENANCE_IN_TRANSACTION_MESSAGE, next_step))
            } else {
                Route::Stay
            }
        }
    }
}

/// Checks, before an approval is requested, that the statement could run once it is approved.
///
/// If it needs more privileges than the session's writer role has, it must run on a second
/// connection under the "main login". Returns the error for the client if that is impossible, and
/// `None` otherwise.
pub(crate) fn refuse_if_approval_cannot_help(
    login_state: &LoginState,
    decision: &PostgresDecision,
    gate: &impl Gate,
    replies: &ReplyTracker,
) -> Option<DiagnosticMessage> {
    let login = writer_session(login_state)?;
    let must_move = login.main_login.is_none() && exceeds_writer_rights(decision);
    if !must_move {
        return None;
    }

    // A transaction, temporary tables and prepared statements cannot move to another connection.
    let reason_prefix =
        "an approved statement that needs the main login runs on another connection, which has";
    let (reason, hint) = if !can_change_login(replies, login) {
        (IN_TRANSACTION_MESSAGE.to_owned(), OUTSIDE_TRANSACTION_HINT)
    } else if may_reference_temp_relation(gate, decision) {
        let hint = "run it in a new session; if it needs the temporary table, put both into one script for `writ approvals request --file`";
        (format!("{reason_prefix} none of this session's temporary tables"), hint)
    } else if !decision.facts.executes.is_empty() {
        let reason = format!("{reason_prefix} none of this session's prepared statements");
        (reason, "write out the SQL instead")
    } else {
        return None;
    };

    Some(DiagnosticMessage::error(sqlstate::REFUSED, reason, hint).with_decision(decision, None))
}

/// Chooses where a statement runs while the session is temporarily on the privileged "main login".
/// Only the work that needs those privileges may stay there. Everything else must `Move` back to
/// the connection of the less privileged writer role.
///
/// A "held" statement is one that needs an approval, and an "allowed" one needs none. `stage` says
/// whether the statement is only being prepared, is starting, or already has a portal.
fn route_from_main_login(
    login: &LimitedSession,
    decision: &PostgresDecision,
    stage: RouteStage,
    replies: &mut ReplyTracker,
    cx: &mut StepContext<'_>,
) -> Route {
    let facts = &decision.facts;
    let verdict = &decision.policy.verdict;
    let is_held = matches!(verdict, Verdict::Hold(_));
    let is_allowed = *verdict == Verdict::Allow;

    // Two kinds of allowed statement stay. One ends a transaction that an approved query string has
    // left open here. The other is one of the few that may use the main login without an approval,
    // such as maintenance, outside a transaction.
    let is_in_transaction = replies.transaction != TransactionStatus::Idle;
    let ends_transaction = is_in_transaction
        && facts.kinds.iter().eq([&StatementKind::Transaction])
        && facts.session.contains(&SessionEffect::TransactionEnd);
    let may_run_here =
        ends_transaction || (!is_in_transaction && is_permitted_on_main_login(decision));
    if is_allowed && may_run_here {
        return Route::Stay;
    }

    // A held statement stays if it needs these privileges, or if it has a portal, which cannot
    // move.
    let has_portal = stage == RouteStage::Execute;
    if is_held && (has_portal || needs_main_login(facts)) {
        return Route::Stay;
    }

    // Any other statement returns to the writer role, once the state of the transaction is known.
    if !replies.check_all_answered_or_flush(cx) {
        return Route::Wait;
    }
    if !has_portal && can_change_login(replies, login) {
        return Route::Move;
    }

    // The session cannot move. An allowed statement must not run with privileges that nobody has
    // approved for it, although preparing it is harmless.
    if is_allowed && stage != RouteStage::Parse {
        return Route::Refuse(RouteRefusal::new(NOT_APPROVED_MESSAGE, OUTSIDE_TRANSACTION_HINT));
    }

    // What remains is only prepared, is denied, or runs only after its own approval.
    Route::Stay
}

/// Starts a move, or reports why the last one failed. No reply may be pending.
fn start_login_change(
    login_state: &mut LoginState,
    protocol: &mut ProtocolState,
    freshness: &mut FreshnessTracker,
    lease: &mut ConnectionLease,
    cx: &mut StepContext<'_>,
) -> Result<(), RouteRefusal> {
    let Some(login) = login_state.limited.as_deref_mut() else { return Ok(()) };
    if let Some(reason) = login.failure.take() {
        return Err(RouteRefusal::new(reason, "run it in a new session"));
    }
    login.transfer_count += 1;
    if login.transfer_count > LOGIN_CHANGES_MAX {
        return Err(RouteRefusal::new(
            MEANING_DIFFERS_MESSAGE,
            "qualify its names with their schemas",
        ));
    }
    transfer::start_login_transfer(login_state, protocol, freshness, lease, cx);
    Ok(())
}

/// Returns true if a held statement may move or is on the main login, and so needs its approval before its Bind.
#[inline]
pub(crate) fn needs_approval_before_bind(
    login_state: &LoginState,
    decision: &PostgresDecision,
) -> bool {
    matches!(decision.policy.verdict, Verdict::Hold(_))
        && writer_session(login_state)
            .is_some_and(|login| login.main_login.is_some() || exceeds_writer_rights(decision))
}

/// Takes a statement that has just been approved through its last two steps. If the session's
/// writer role lacks the privileges for it, the session first moves to a connection under the "main
/// login". Then the statement's objects are locked and their definitions read again.
///
/// `held` has the decision that was approved, and `decision` is the current one. Returns `None` if
/// this must be called again after the next event, `Some(Ok(()))` if both steps are done, and
/// `Some(Err(reason))` if the statement must be refused.
pub(crate) fn route_and_recheck_approved<G: Gate>(
    session: &mut Session<G>,
    held: &mut HeldStatement<PostgresDecision>,
    decision: &PostgresDecision,
    sent_as: ProtocolKind,
    cx: &mut StepContext<'_>,
) -> Option<Result<(), String>> {
    // The locks belong to one connection, so the session can move only before they are taken.
    let has_check_begun = held.recheck != RecheckState::Open;
    let is_on_writer_role =
        writer_session(&session.login).is_some_and(|login| login.main_login.is_none());
    if !has_check_begun && is_on_writer_role {
        if !session.protocol.replies.check_all_answered_or_flush(cx) {
            return None;
        }

        if exceeds_writer_rights(decision) {
            let Session { gate, login, protocol, freshness, lease, .. } = session;
            if !can_move_approved_statement(login, decision, sent_as, gate, &protocol.replies) {
                return Some(Err(IN_TRANSACTION_MESSAGE.to_owned()));
            }
            // The move has only begun, so the statement waits.
            return match start_login_change(login, protocol, freshness, lease, cx) {
                Ok(()) => None,
                Err(refused) => Some(Err(refused.reason)),
            };
        }
    }

    // The statement was approved under the writer role, and its names can resolve differently under
    // the main login. It may run there only with the same SQL and the same policy rules (C4).
    let has_same_meaning = held.decision().sql_to_send() == decision.sql_to_send()
        && held.decision().policy.rules == decision.policy.rules;
    let is_on_main_login =
        writer_session(&session.login).is_some_and(|login| login.main_login.is_some());
    if is_on_main_login && !has_same_meaning {
        return Some(Err(MEANING_DIFFERS_MESSAGE.to_owned()));
    }

    session.advance_approval_recheck(&mut held.recheck, decision, sent_as, cx)
}

/// Returns true if an approved statement can move to another connection. A portal, which exists at
/// Execute, cannot move. Nor can temporary tables or transactions.
fn can_move_approved_statement(
    login_state: &LoginState,
    decision: &PostgresDecision,
    protocol: ProtocolKind,
    gate: &impl Gate,
    replies: &ReplyTracker,
) -> bool {
    protocol != ProtocolKind::Execute
        && !may_reference_temp_relation(gate, decision)
        && writer_session(login_state).is_some_and(|login| can_change_login(replies, login))
}
