//! The settings and the last record of a session census, in which an engine records its server's own count of sessions.

use std::sync::Arc;
use std::time::Duration;

use writ_audit::{RecordBody, ServerDatabase, ServerSessions};
use writ_model::Timestamp;
use writ_model::config::Database;

use crate::upstream::{CredentialSources, session_counter_key};

/// Appends an audit record, and returns true if it did. Records are accepted only once this
/// process has started its own records.
pub type AuditRecordSink = Arc<dyn Fn(RecordBody) -> bool + Send + Sync>;

/// Settings and dependencies shared by the censuses of all databases.
#[derive(Clone)]
pub struct CensusPorts {
    /// The sink for audit records.
    pub records: AuditRecordSink,
    /// The time at which this process started counting the connections that it opens.
    pub process_since: Timestamp,
    /// The interval between queries to a server.
    pub interval: Duration,
}

pub(crate) fn census_target(database: &Database, server: &str) -> ServerDatabase {
    ServerDatabase {
        database: database.name.clone(),
        environment: database.environment.clone(),
        server: server.to_owned(),
    }
}

/// Records, for each server of a database, that this process opens no more connections to it.
pub(crate) fn record_census_end(
    ports: &CensusPorts,
    database: &Database,
    credentials: &CredentialSources,
) {
    for server in database.servers().unwrap_or_default() {
        let place = census_target(database, &session_counter_key(&server, database));
        let count = credentials.connection_counts.counter_for(&place.server);
        (ports.records)(RecordBody::ServerSessions(ServerSessions {
            database: place,
            server_count: None,
            counted_since: None,
            process_since: ports.process_since,
            opened_count: count.opened_lower_bound(),
            opened_max: count.opened_upper_bound(),
            is_last: true,
        }));
    }
}
