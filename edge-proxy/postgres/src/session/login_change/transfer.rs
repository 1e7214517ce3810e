//! Moves a session between its two connections while it has no transaction.
//!
//! The edge reads the settings that the client has changed from the server, and gives them to the main login.

use std::sync::Arc;

use writ_enforcement::EndReason;
use writ_model::sqlstate;
use writ_postgres::hardening::hex_encoded_sql_text;

use super::{LimitedSession, MainLoginVisit, SETTINGS_MAX};
use crate::gate::{Gate, SessionNames};
use crate::outbox::Effect;
use crate::session::ending::SessionEnd;
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::{
    PROBE_STATEMENT_NAME, Probe, REPLIES_PER_PROBE_STATEMENT, encode_probe_messages,
};
use crate::session::login_change::LoginState;
use crate::session::pooling::lease::{BackendStatements, ConnectionLease};
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::{Session, StepContext};
use crate::wire::{frame, write};

/// A move in progress.
#[derive(Debug)]
pub(super) struct Transfer {
    step: TransferStep,
    /// The lease of the connection that the session is on.
    lease: ConnectionLease,
    /// The statements that restore the session's state.
    restore_sql: Vec<String>,
}

#[derive(Debug)]
enum TransferStep {
    /// The settings are being read.
    Reading,
    /// The shell is changing the connection.
    Connecting,
    /// The state is being restored.
    Restoring,
}

/// Returns true for a setting whose value moves with the session.
pub(super) fn is_transferred_setting(name: &str) -> bool {
    !matches!(name, "role" | "session_authorization" | "seed" | writ_postgres::UNBOUND_SETTING)
        && !name.starts_with("transaction_")
}

/// Returns a query with one row for each of the client's settings, in hexadecimal digits.
fn settings_query(login: &LimitedSession) -> String {
    let names: Vec<String> = login.settings.iter().map(|name| hex_encoded_sql_text(name)).collect();
    format!(
        "SELECT pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(name, true), 'UTF8'), 'hex') \
         FROM pg_catalog.unnest(ARRAY[{}]::pg_catalog.text[]) WITH ORDINALITY AS s (name, place) ORDER BY place",
        names.join(", ")
    )
}

/// Parses the rows of [`settings_query`]. A custom setting that does not exist is `None`.
fn parse_setting_values(rows: &[Vec<u8>]) -> Vec<Option<String>> {
    let value = |row: &Vec<u8>| {
        let digits = (*frame::read_data_row(row)?.first()?)?;
        digits
            .iter()
            .all(u8::is_ascii_hexdigit)
            .then(|| String::from_utf8_lossy(digits).into_owned())
    };
    rows.iter().map(value).collect()
}

fn set_config_sql(name: &str, digits: &str) -> String {
    let name = hex_encoded_sql_text(name);
    let value = format!("pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), 'UTF8')");
    format!("SELECT pg_catalog.set_config({name}, {value}, false) IS NULL")
}

/// Sends statements of the edge's own. Their Sync also ends the client's series, which has changed nothing.
fn send_internal_statements(
    tracker: &mut ReplyTracker,
    texts: &[String],
    freshness: &mut FreshnessTracker,
    cx: &mut StepContext<'_>,
) {
    let out = cx.out.control_buffer();
    texts.iter().for_each(|text| encode_probe_messages(PROBE_STATEMENT_NAME, text, out));
    write::empty_frame(b'S', out);
    let replies = tracker;
    replies.pending.extend(
        (0..REPLIES_PER_PROBE_STATEMENT * texts.len()).map(|_| PendingReply::Own { last: false }),
    );
    replies.pending.push_back(PendingReply::OwnSync);
    replies.end_series();
    freshness.probe = Some(Probe::for_login_change());
}

/// Starts to move the session to its other login. No reply may be pending.
pub(super) fn start_login_transfer(
    login_state: &mut LoginState,
    protocol: &mut ProtocolState,
    freshness: &mut FreshnessTracker,
    lease_state: &mut ConnectionLease,
    cx: &mut StepContext<'_>,
) {
    let Some(login) = login_state.limited.as_deref_mut() else { return };
    let lease = lease_state.take_for_parked_connection(&protocol.prepared);
    login.transfer = Some(Transfer { step: TransferStep::Reading, lease, restore_sql: Vec::new() });

    let carries_settings = login.main_login.is_none() && !login.settings.is_empty();
    if !carries_settings && protocol.replies.is_idle() {
        return request_other_login_connection(login, Vec::new(), cx);
    }
    let texts = [settings_query(login)];
    send_internal_statements(&mut protocol.replies, &texts, freshness, cx);
}

fn request_other_login_connection(
    login: &mut LimitedSession,
    restore: Vec<String>,
    cx: &mut StepContext<'_>,
) {
    let Some(transfer) = &mut login.transfer else { return };
    transfer.step = TransferStep::Connecting;
    transfer.restore_sql = restore;
    cx.out.effects.push(if login.main_login.is_some() {
        Effect::ReturnToWriter
    } else {
        Effect::ConnectMainLogin
    });
}

/// Continues a session's move between its two connections: that of the writer role, and that of the
/// privileged "main login". A move has three steps: `Reading` the session's settings, `Connecting`,
/// and `Restoring` the settings on the new connection.
///
/// Called when the edge's own queries of a step have been answered with `rows`. An error ends the
/// session.
pub(crate) fn advance_transfer_with_rows(
    state: &mut LoginState,
    rows: &[Vec<u8>],
    freshness: &mut FreshnessTracker,
    lease: &mut ConnectionLease,
    cx: &mut StepContext<'_>,
) -> Result<(), SessionEnd> {
    let Some(login) = state.limited.as_deref_mut() else { return Ok(()) };
    let Some(transfer) = &mut login.transfer else { return Ok(()) };

    // `Connecting` follows `Reading`. After `Restoring`, the move is over and its step is unused.
    let finished_step = std::mem::replace(&mut transfer.step, TransferStep::Connecting);
    match finished_step {
        // The session is returning to the writer role, whose connection has kept its settings.
        TransferStep::Reading if login.main_login.is_some() => {
            request_other_login_connection(login, Vec::new(), cx);
        }
        // Give up the move. The statement that caused it is refused with this reason.
        TransferStep::Reading if login.settings.len() > SETTINGS_MAX => {
            login.failure =
                Some("the session has too many settings to move to another login".to_owned());
            finish_login_transfer(state, freshness, lease);
        }
        // The settings have been read, and the main login's connection gets the same values.
        TransferStep::Reading => {
            let mut restore_statements = Vec::new();
            for (name, value) in login.settings.iter().zip(parse_setting_values(rows)) {
                if let Some(value) = value {
                    restore_statements.push(set_config_sql(name, &value));
                }
            }
            request_other_login_connection(login, restore_statements, cx);
        }
        TransferStep::Restoring => finish_login_transfer(state, freshness, lease),
        // No statement is sent while the connection changes, so no rows are expected.
        TransferStep::Connecting => {
            let why = "the session could not change its login";
            return Err(SessionEnd::error(sqlstate::UNAVAILABLE, why, EndReason::Unavailable));
        }
    }
    Ok(())
}

/// Continues a session's move from the writer role to the privileged "main login", which has a
/// connection of its own. Call [`Session::on_client_bytes`] afterwards.
///
/// `connected` is the result of [`Effect::ConnectMainLogin`]: the role and search path of the new
/// connection, or the reason that there is none. After a failure, the session must still have its
/// old connection.
pub fn on_main_login_connect_result<G: Gate>(
    session: &mut Session<G>,
    connected: Result<&SessionNames, String>,
    cx: &mut StepContext<'_>,
) {
    let Some(login) = session.login.limited.as_deref_mut() else { return };
    let Some(transfer) = &mut login.transfer else { return };

    match connected {
        Ok(names) => {
            // Keep what the edge knows about the writer role's connection (its "lease" and its
            // names), because the session returns to it later.
            let main_lease = ConnectionLease::unshared(BackendStatements::default());
            let writer_lease = std::mem::replace(&mut transfer.lease, main_lease);
            let writer_names = Arc::clone(session.gate.names());
            login.main_login = Some(MainLoginVisit { lease: writer_lease, names: writer_names });

            // From now on, statements are recorded and decided under the new role.
            session.enforcer.recorder.set_role(Some(&names.role));
            session.gate.set_names(names.clone());
        }
        // The statement that caused the move is refused with this reason.
        Err(reason) => login.failure = Some(reason),
    }

    // In both cases, go on to the last step of the move, which restores the session's settings.
    restore_session_state(
        &mut session.login,
        &mut session.protocol.replies,
        &mut session.freshness,
        &mut session.lease,
        cx,
    );
}

/// Reports that [`Effect::ReturnToWriter`] is done. Call [`Session::on_client_bytes`] afterwards.
pub fn on_returned_to_writer<G: Gate>(session: &mut Session<G>, cx: &mut StepContext<'_>) {
    let Some(login) = session.login.limited.as_deref_mut() else { return };
    let (Some(transfer), Some(visit)) = (&mut login.transfer, login.main_login.take()) else {
        return;
    };
    transfer.lease = visit.lease;
    session.enforcer.recorder.set_role(None);
    session.gate.set_names(SessionNames::clone(&visit.names));
    restore_session_state(
        &mut session.login,
        &mut session.protocol.replies,
        &mut session.freshness,
        &mut session.lease,
        cx,
    );
}

fn restore_session_state(
    login_state: &mut LoginState,
    replies: &mut ReplyTracker,
    freshness: &mut FreshnessTracker,
    lease: &mut ConnectionLease,
    cx: &mut StepContext<'_>,
) {
    let Some(transfer) =
        login_state.limited.as_deref_mut().and_then(|login| login.transfer.as_mut())
    else {
        return;
    };
    let texts = std::mem::take(&mut transfer.restore_sql);
    if texts.is_empty() {
        return finish_login_transfer(login_state, freshness, lease);
    }
    transfer.step = TransferStep::Restoring;
    send_internal_statements(replies, &texts, freshness, cx);
}

/// Ends the move, so that the client's messages are processed again.
fn finish_login_transfer(
    login_state: &mut LoginState,
    freshness: &mut FreshnessTracker,
    lease: &mut ConnectionLease,
) {
    let Some(login) = login_state.limited.as_deref_mut() else { return };
    let Some(transfer) = login.transfer.take() else { return };
    *lease = transfer.lease;
    login.has_run_statement = false;

    // The settings may have changed name resolution or the encoding.
    if !login.settings.is_empty() {
        freshness.stale.invalidate_name_resolution();
    }
}
