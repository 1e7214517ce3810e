//! Moves a session from the writer role to the main login for approved work, and back (E9).
//!
//! The main login gets a connection of its own, which is closed afterwards. `SET ROLE` would be no
//! barrier, because hidden SQL could run it too. [`routing`] decides where a statement runs, and
//! [`transfer`] gives the main login the session's settings. A session moves only between transactions.

pub(super) mod routing;
pub(super) mod transfer;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

pub use transfer::{on_main_login_connect_result, on_returned_to_writer};
use writ_enforcement::DiagnosticMessage;
use writ_model::config::LoginKind;
use writ_model::sqlstate::SqlState;

use super::pooling::lease::ConnectionLease;
use super::protocol::pending::PendingReply;
use super::{Session, StepContext};
use crate::gate::{Gate, PostgresDecision, SessionNames};
use crate::session::protocol::ProtocolState;
use crate::wire::frame::{self, server_tag};

/// The most settings that a session can carry to another connection.
const SETTINGS_MAX: usize = 256;

/// The database login that a session uses.
#[derive(Debug, Default)]
pub(crate) struct LoginState {
    /// Set if the session connected as the restricted role or the writer role.
    pub(crate) limited: Option<Box<LimitedSession>>,
}

/// The state of a session that connected as the restricted role or the writer role.
#[derive(Debug)]
pub(crate) struct LimitedSession {
    kind: LoginKind,
    /// The hint for PostgreSQL's `permission denied`.
    hint: String,
    /// True if the open transaction, which may be an implicit one, has run a statement.
    has_run_statement: bool,
    /// The names of the settings that the client has changed.
    settings: BTreeSet<String>,
    /// The move in progress.
    transfer: Option<transfer::Transfer>,
    /// Set while the session uses the main login.
    main_login: Option<MainLoginVisit>,
    /// The reason that the last move did not happen.
    failure: Option<String>,
    /// The number of moves since a statement was last forwarded or refused.
    transfer_count: u8,
    /// True once the client knows that `pg_stat_activity` is incomplete.
    sent_activity_notice: bool,
}

/// The state of the writer role's connection while it is set aside.
#[derive(Debug)]
struct MainLoginVisit {
    lease: ConnectionLease,
    names: Arc<SessionNames>,
}

impl LoginState {
    /// Returns true if the session will return to a connection that keeps its own prepared statements.
    pub(crate) fn has_connection_set_aside(&self) -> bool {
        self.limited.as_ref().is_some_and(|login| login.main_login.is_some())
    }
}

impl LimitedSession {
    /// Handles the end of a transaction. `pending` belongs to the next one.
    pub(crate) fn end_transaction(&mut self, pending: &VecDeque<PendingReply>) {
        self.has_run_statement = pending.iter().any(|it| it.running_statement().is_some());
    }

    /// Returns the body of an error with a hint added, if the role's privileges caused it.
    pub(crate) fn add_privilege_hint_to_error(&self, body: &[u8]) -> Option<Vec<u8>> {
        // The main login cannot read the protected system catalogs either.
        let is_of_catalog =
            |message: &[u8]| message.starts_with(b"permission denied for table pg_");
        let is_denied = frame::error_field(body, b'C') == Some(b"42501")
            && !frame::error_field(body, b'M').is_some_and(is_of_catalog);
        if !is_denied || self.main_login.is_some() {
            return None;
        }

        let fields = body.strip_suffix(b"\0")?;
        frame::error_field(body, b'H')
            .is_none()
            .then(|| [fields, b"H", self.hint.as_bytes(), b"\0\0"].concat())
    }
}

/// Tells a new session which login it connected with.
pub fn set_initial_login<G: Gate>(session: &mut Session<G>, kind: LoginKind) {
    // A limited login gets a hint that is added to the server's "permission denied" errors.
    let restrictions = match kind {
        LoginKind::Main => return,
        LoginKind::Writer => {
            "cannot read redacted columns and owns no table outside its own schemas"
        }
        LoginKind::Restricted => "cannot write or read redacted columns",
    };
    let hint = format!(
        "This session uses the {}, which {restrictions}. Leave masked columns out of the statement; for LIKE, write CREATE TABLE AS. \
         Send REFRESH and REINDEX outside a transaction. \
         If a trigger, a function, a view or a new table is the cause, `writ databases harden {} --check` says what to change.",
        kind.as_str(),
        session.profile().database
    );

    session.login.limited = Some(Box::new(LimitedSession {
        kind,
        hint,
        has_run_statement: false,
        settings: BTreeSet::new(),
        transfer: None,
        main_login: None,
        failure: None,
        transfer_count: 0,
        sent_activity_notice: false,
    }));
}

/// Tracks a statement that is being sent by a session on a "limited" database role: the read-only
/// role or the writer role, as opposed to the fully privileged main login.
///
/// Warns the client if that role makes the result incomplete, and records what is needed to move
/// the session to the main login later.
pub(super) fn note_statement_forwarded(
    login_state: &mut LoginState,
    decision: &Arc<PostgresDecision>,
    protocol: &ProtocolState,
    cx: &mut StepContext<'_>,
) {
    let Some(login) = login_state.limited.as_deref_mut() else { return };
    let facts = &decision.facts;

    // A limited role may not see other roles' sessions. The client is told so once.
    let reads_activity = facts
        .reads
        .iter()
        .any(|relation| relation.name == "pg_stat_activity" && relation.schema == "pg_catalog");
    let is_on_limited_login = login.main_login.is_none();
    if reads_activity && is_on_limited_login && !login.sent_activity_notice {
        login.sent_activity_notice = true;
        let notice = incomplete_activity_notice(login.kind);
        cx.out.send_diagnostic(&notice, protocol.charset, server_tag::NOTICE);
    }

    // Only a writer session can move to the main login.
    if login.kind != LoginKind::Writer {
        return;
    }

    // `transfer_count` limits the moves that are made for one statement, so it starts again.
    login.transfer_count = 0;
    login.has_run_statement = true;

    // The main login has another connection, so a move must copy the settings that the client has
    // changed. One name beyond the limit is kept, so that the move can detect that there are too
    // many.
    if is_on_limited_login {
        let room = (SETTINGS_MAX + 1).saturating_sub(login.settings.len());
        let transferred =
            facts.settings.iter().filter(|name| transfer::is_transferred_setting(name));
        login.settings.extend(transferred.take(room).cloned());
    }
}

/// Returns the notice that `pg_stat_activity` may omit sessions under a login of this kind.
#[inline]
fn incomplete_activity_notice(kind: LoginKind) -> DiagnosticMessage {
    let message = format!(
        "pg_stat_activity may show the state of only those sessions that use the {}",
        kind.as_str()
    );
    let hint =
        "if sessions are missing, ask the database's owner to grant pg_read_all_stats to that role";
    DiagnosticMessage {
        severity: "NOTICE",
        ..DiagnosticMessage::error(SqlState("00000"), message, hint)
    }
}

/// Starts the return to the writer role if the approved work is over. Call this after the server's replies
/// while the session uses the main login.
pub fn leave_main_login_if_done<G: Gate>(session: &mut Session<G>, cx: &mut StepContext<'_>) {
    let Some(login) = session.login.limited.as_deref() else { return };
    let has_run =
        login.main_login.is_some() && login.transfer.is_none() && login.transfer_count == 0;
    if has_run
        && session.is_idle()
        && session.end_reason.is_none()
        && !session.enforcer.usage.must_run_alone()
    {
        transfer::start_login_transfer(
            &mut session.login,
            &mut session.protocol,
            &mut session.freshness,
            &mut session.lease,
            cx,
        );
    }
}
