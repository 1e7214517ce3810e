//! Counts the connections that this process opened, per server and database. Sessions that a server
//! counts beyond these have bypassed Writ.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use writ_model::config::Database;
use writ_model::server::ServerAddress;

use super::error::ConnectError;

/// The connection counters of this process, by server and database.
#[derive(Debug, Default)]
pub struct ConnectionCounters(Mutex<HashMap<String, Arc<ConnectionCounter>>>);

/// The number of connections opened to one database on one server.
#[derive(Debug, Default)]
pub(crate) struct ConnectionCounter {
    opened: AtomicU64,
    /// Also includes interrupted logins, which the server may have counted.
    opened_max: AtomicU64,
}

/// Returns the key of the server's counter that has the sessions of `database`: `host:port/name`, or `host:port/*` if the
/// server has one counter for all.
pub(crate) fn session_counter_key(server: &ServerAddress, database: &Database) -> String {
    let is_by_database = database.engine.properties().counts_sessions_by_database;
    format!("{server}/{}", if is_by_database { &database.dbname } else { "*" })
}

impl ConnectionCounters {
    /// Returns the counter for this key, creating it if needed.
    pub(crate) fn counter_for(&self, name: &str) -> Arc<ConnectionCounter> {
        let mut counts = self.0.lock();
        if let Some(count) = counts.get(name) {
            return Arc::clone(count);
        }
        Arc::clone(counts.entry(name.to_owned()).or_default())
    }
}

impl ConnectionCounter {
    /// Records the start of a login. If its end is never recorded, the server may have counted it.
    pub(crate) fn begin_login(&self) {
        self.opened_max.fetch_add(1, Ordering::SeqCst);
    }

    /// Records the result of a login.
    pub(crate) fn end_login<T>(&self, login: &Result<T, ConnectError>) {
        match login {
            Ok(_) => drop(self.opened.fetch_add(1, Ordering::SeqCst)),
            // The login was refused, so the server counted no session.
            Err(
                ConnectError::CredentialMissing { .. }
                | ConnectError::AuthenticationRefused { .. }
                | ConnectError::Server(_),
            ) => drop(self.opened_max.fetch_sub(1, Ordering::SeqCst)),
            Err(
                ConnectError::NotAllowed(_)
                | ConnectError::Unreachable { .. }
                | ConnectError::Tls { .. }
                | ConnectError::Protocol(_)
                | ConnectError::Unsuitable { .. }
                | ConnectError::NoServer(_)
                | ConnectError::Timeout { .. },
            ) => {}
        }
    }

    /// Returns the number of connections that were definitely opened.
    pub(crate) fn opened_lower_bound(&self) -> u64 {
        self.opened.load(Ordering::SeqCst)
    }

    /// Returns the upper bound, which includes logins that the server may have counted.
    pub(crate) fn opened_upper_bound(&self) -> u64 {
        self.opened_max.load(Ordering::SeqCst)
    }
}
