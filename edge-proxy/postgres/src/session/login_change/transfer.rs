//! Carries a session's settings and its empty transaction from one connection to another.
//!
//! The edge rolls the transaction back, and reads from the server the settings that the client changed before it.
//! The other connection gets these values, and then repeats the transaction's SET and SAVEPOINT statements. A later
//! COMMIT or ROLLBACK therefore has the same effect as on one connection.

use std::sync::Arc;

use writ_decision::hardening::hex_encoded_sql_text;
use writ_enforcement::EndReason;
use writ_model::sqlstate;

use super::{LimitedSession, MainLoginVisit, SETTINGS_MAX};
use crate::gate::{Gate, SessionNames};
use crate::outbox::Effect;
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::{
    PROBE_STATEMENT_NAME, Probe, REPLIES_PER_PROBE_STATEMENT, encode_probe_messages,
};
use crate::session::login_change::LoginState;
use crate::session::pooling::lease::{BackendStatements, ConnectionLease};
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::{Session, StepContext};
use crate::wire::{frame, write};

/// Selects how to begin the same transaction again, and whether it has changed nothing.
const TRANSACTION_MODE_QUERY: &str = "SELECT pg_catalog.current_setting('transaction_isolation'), \
    pg_catalog.current_setting('transaction_read_only'), pg_catalog.current_setting('transaction_deferrable'), \
    pg_catalog.txid_current_if_assigned() IS NULL";
const ISOLATION_LEVELS: [&str; 4] =
    ["read committed", "read uncommitted", "repeatable read", "serializable"];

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
    /// The state of the open transaction, if there is one, is being read.
    Reading,
    /// The transaction is being rolled back, and the settings from before it are being read.
    RollingBack { begin: String },
    /// The shell is changing the connection.
    Connecting,
    /// The state is being restored.
    Restoring,
}

/// Returns true for a setting whose value moves with the session.
pub(super) fn is_transferred_setting(name: &str) -> bool {
    !matches!(name, "role" | "session_authorization" | "seed" | writ_sql::UNBOUND_SETTING)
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
    let (name, value) = (
        hex_encoded_sql_text(name),
        format!("pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), 'UTF8')"),
    );
    format!("SELECT pg_catalog.set_config({name}, {value}, false) IS NULL")
}

/// Parses the row of [`TRANSACTION_MODE_QUERY`] into a BEGIN statement. Fails if the transaction cannot move.
fn begin_sql_for_same_tx_mode(row: &[u8], has_read: bool) -> Result<String, &'static str> {
    let columns = frame::read_data_row(row).unwrap_or_default();
    let [Some(level), Some(read_only), Some(deferrable), Some(b"t")] = columns.as_slice() else {
        return Err("the transaction has already changed data, so it cannot move to another login");
    };
    let level =
        ISOLATION_LEVELS.into_iter().find(|it| it.as_bytes() == *level).unwrap_or("serializable");
    if has_read && !level.starts_with("read") {
        return Err(
            "the transaction has read from its snapshot, so it cannot move to another login",
        );
    }
    let access = if *read_only == b"on" { "READ ONLY" } else { "READ WRITE" };
    let deferrable = if *deferrable == b"on" { "DEFERRABLE" } else { "NOT DEFERRABLE" };
    Ok(format!("BEGIN ISOLATION LEVEL {level}, {access}, {deferrable}"))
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
    let is_unchanged = login
        .main_login
        .as_ref()
        .map_or(login.settings.is_empty(), |visit| !visit.has_changed_settings);
    let lease = lease_state.take_for_parked_connection(&protocol.prepared);
    login.transfer = Some(Transfer { step: TransferStep::Reading, lease, restore_sql: Vec::new() });
    if is_unchanged && protocol.replies.is_idle() {
        return request_other_login_connection(login, Vec::new(), cx);
    }
    let texts = [TRANSACTION_MODE_QUERY.to_owned(), settings_query(login)];
    send_internal_statements(&mut protocol.replies, &texts, freshness, cx);
}

fn request_other_login_connection(
    login: &mut LimitedSession,
    restore: Vec<String>,
    cx: &mut StepContext<'_>,
) {
    let Some(transfer) = &mut login.transfer else { return };
    (transfer.step, transfer.restore_sql) = (TransferStep::Connecting, restore);
    cx.out.effects.push(if login.main_login.is_some() {
        Effect::ReturnToWriter
    } else {
        Effect::ConnectMainLogin
    });
}

/// Continues the move with the rows of the statements that were sent last.
pub(crate) fn advance_transfer_with_rows<G: Gate>(
    session: &mut Session<G>,
    rows: &[Vec<u8>],
    cx: &mut StepContext<'_>,
) {
    let Session { login: state, protocol, freshness, lease, .. } = session;
    let Some(login) = state.limited.as_deref_mut() else { return };
    let Some(transfer) = &mut login.transfer else { return };
    let settings = |rows: &[Vec<u8>]| -> Vec<String> {
        let named = login.settings.iter().zip(parse_setting_values(rows));
        named.filter_map(|(name, value)| Some(set_config_sql(name, &value?))).collect()
    };
    match std::mem::replace(&mut transfer.step, TransferStep::Connecting) {
        TransferStep::Reading => {
            let Some((first, rest)) =
                rows.split_first().filter(|_| login.settings.len() <= SETTINGS_MAX)
            else {
                login.failure =
                    Some("the session has too many settings to move to another login".to_owned());
                return finish_login_transfer(state, &protocol.replies, freshness, lease);
            };
            if protocol.replies.transaction == TransactionStatus::Idle {
                let restore = settings(rest);
                return request_other_login_connection(login, restore, cx);
            }
            match begin_sql_for_same_tx_mode(first, login.log.has_read_table()) {
                Ok(begin) => transfer.step = TransferStep::RollingBack { begin },
                Err(reason) => {
                    login.failure = Some(reason.to_owned());
                    return finish_login_transfer(state, &protocol.replies, freshness, lease);
                }
            }
            // Its locks would block the other connection.
            let texts = ["ROLLBACK".to_owned(), settings_query(login)];
            send_internal_statements(&mut protocol.replies, &texts, freshness, cx);
        }
        TransferStep::RollingBack { begin } => {
            let mut restore = settings(rows);
            // Without a transaction of their own, the settings would take the snapshot of the client's.
            if !restore.is_empty() {
                restore.insert(0, "BEGIN".to_owned());
                restore.push("COMMIT".to_owned());
            }
            restore.push(begin);
            restore.extend(login.log.statements_to_replay().unwrap_or_default());
            request_other_login_connection(login, restore, cx);
        }
        TransferStep::Restoring => {
            finish_login_transfer(state, &protocol.replies, freshness, lease)
        }
        TransferStep::Connecting => {
            session.end_with_error(
                sqlstate::UNAVAILABLE,
                "the session could not change its login",
                EndReason::Unavailable,
                cx,
            );
        }
    }
}

/// Reports the result of [`Effect::ConnectMainLogin`]: the new connection's names, or the reason that there is
/// none. After a failure the session must still have its old connection. Call [`Session::on_client_bytes`] afterwards.
pub fn on_main_login_connect_result<G: Gate>(
    session: &mut Session<G>,
    connected: Result<&SessionNames, String>,
    cx: &mut StepContext<'_>,
) {
    let Some(login) = session.login.limited.as_deref_mut() else { return };
    let Some(transfer) = &mut login.transfer else { return };
    match connected {
        Ok(names) => {
            let lease = std::mem::replace(
                &mut transfer.lease,
                ConnectionLease::unshared(BackendStatements::default()),
            );
            login.main_login = Some(MainLoginVisit {
                lease,
                names: Arc::clone(session.gate.names()),
                has_changed_settings: login.log.changes_settings(),
                has_deallocated: false,
            });
            session.enforcer.recorder.set_role(Some(&names.role));
            session.gate.set_names(names.clone());
        }
        Err(reason) => login.failure = Some(reason),
    }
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
    if let ConnectionLease::Shared { pin, backend } = &mut transfer.lease {
        if visit.has_changed_settings && !login.settings.is_empty() {
            pin.get_or_insert("SET");
        }
        // Only PREPARE leaves names that the lease does not track, and it has pinned the connection.
        if visit.has_deallocated && !session.protocol.prepared.by_sql.is_empty() {
            transfer.restore_sql.push("DEALLOCATE ALL".to_owned());
            backend.mark_all_unknown();
        }
    }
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
        return finish_login_transfer(login_state, replies, freshness, lease);
    }
    transfer.step = TransferStep::Restoring;
    send_internal_statements(replies, &texts, freshness, cx);
}

/// Ends the move, so that the client's messages are processed again.
fn finish_login_transfer(
    login_state: &mut LoginState,
    replies: &ReplyTracker,
    freshness: &mut FreshnessTracker,
    lease: &mut ConnectionLease,
) {
    let Some(login) = login_state.limited.as_deref_mut() else { return };
    let Some(transfer) = login.transfer.take() else { return };
    *lease = transfer.lease;
    if replies.transaction == TransactionStatus::Idle {
        login.log.keep_last(0);
    }
    // The settings may have changed name resolution or the encoding.
    if !login.settings.is_empty() {
        freshness.stale.invalidate_name_resolution();
    }
}
