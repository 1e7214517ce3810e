//! Records a database server's session count and login roles in the audit log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use writ_audit::bypass_detection::LOGIN_ROLES_MAX;
use writ_audit::{LoginRole, RecordBody, ServerDatabase, ServerRoles, ServerSessions};
use writ_model::Timestamp;
use writ_model::config::Database;

use super::{PostgresReadError, run_query};
use crate::database::CensusPorts;
use crate::database::census::{census_target, record_census_end};
use crate::engines::postgres::upstream::UpstreamConnection;
use crate::upstream::{CredentialSources, ResultRow, session_counter_key};

/// The longest delay between a server accepting a session and counting it in its statistics.
const STATISTICS_LAG_MAX: Duration = Duration::from_secs(11);
/// The interval at which the roles are recorded again, even if none has changed.
const ROLES_RECORD_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Selects the database's session count and the time of the last statistics reset. A crash resets
/// all statistics, but only the cluster-wide ones record when. The count is NULL on servers that do
/// not count sessions.
const SESSION_COUNT_QUERY: &str = "SELECT to_jsonb(d) ->> 'sessions', \
    (extract(epoch FROM greatest(d.stats_reset, b.stats_reset)) * 1000000)::int8 \
    FROM pg_stat_database d LEFT JOIN pg_stat_bgwriter b ON true WHERE d.datname = current_database()";
/// Selects all roles that can log in, and marks the session's own role.
const LOGIN_ROLES_QUERY: &str = "SELECT rolname, rolname = session_user, rolsuper, \
    CASE WHEN isfinite(rolvaliduntil) THEN (extract(epoch FROM rolvaliduntil) * 1000000)::int8 END \
    FROM pg_roles WHERE rolcanlogin ORDER BY rolname";

/// The periodic session and role census of one database.
pub(super) struct ServerCensus {
    ports: CensusPorts,
    database: Database,
    credentials: Arc<CredentialSources>,
    /// Recent values of this process's connection count, oldest first. The front is the newest
    /// value that the server must already have counted.
    opened_history: VecDeque<(Timestamp, u64)>,
    last_polled: Option<Timestamp>,
    /// The roles that were last recorded, and when.
    roles: Option<(Timestamp, ServerRoles)>,
}

fn has_elapsed(since: Timestamp, now: Timestamp, wait: Duration) -> bool {
    u128::from(now.0.abs_diff(since.0)) >= wait.as_micros()
}

fn text_column(row: &ResultRow, at: usize) -> Option<&str> {
    std::str::from_utf8(row.get(at)?.as_deref()?).ok()
}

fn is_true_column(row: &ResultRow, at: usize) -> bool {
    text_column(row, at) == Some("t")
}

fn timestamp_column(row: &ResultRow, at: usize) -> Option<Timestamp> {
    text_column(row, at)?.parse().ok().map(Timestamp)
}

impl ServerCensus {
    pub(super) fn new(
        ports: CensusPorts,
        database: Database,
        credentials: Arc<CredentialSources>,
    ) -> Self {
        Self {
            ports,
            database,
            credentials,
            opened_history: Default::default(),
            last_polled: Default::default(),
            roles: Default::default(),
        }
    }

    /// Takes a census if one is due: writes to the audit log how many sessions the server has
    /// counted, and how many connections this process has opened. A surplus on the server reveals
    /// clients that bypass the edge. The server's login roles are recorded too.
    pub(super) async fn poll_if_due(
        &mut self,
        upstream: &mut UpstreamConnection,
        now: Timestamp,
    ) -> Result<(), PostgresReadError> {
        // The columns of `SESSION_COUNT_QUERY`.
        const SESSION_COUNT: usize = 0;
        const STATISTICS_RESET: usize = 1;

        let database_key = session_counter_key(&upstream.cancel_key.server, &self.database);
        let target = census_target(&self.database, &database_key);

        // The server's statistics lag, so they are compared with an earlier count of ours. Add the
        // current count to the history, and drop entries until the first is the newest one that is
        // at least `STATISTICS_LAG_MAX` old.
        let counter = self.credentials.connection_counts.counter_for(&target.server);
        self.opened_history.push_back((now, counter.opened_lower_bound()));
        while let Some((counted_at, _)) = self.opened_history.get(1)
            && has_elapsed(*counted_at, now, STATISTICS_LAG_MAX)
        {
            self.opened_history.pop_front();
        }

        let is_due = self
            .last_polled
            .is_none_or(|polled_at| has_elapsed(polled_at, now, self.ports.interval));
        if !is_due {
            return Ok(());
        }

        // Record the server's count next to the number of connections that this process opened.
        let rows = run_query(upstream, SESSION_COUNT_QUERY).await?;
        let row = rows.first();
        let sessions = ServerSessions {
            database: target.clone(),
            server_count: row.and_then(|row| text_column(row, SESSION_COUNT)?.parse().ok()),
            counted_since: row.and_then(|row| timestamp_column(row, STATISTICS_RESET)),
            process_since: self.ports.process_since,
            opened_count: self.opened_history.front().map_or(0, |(_, opened)| *opened),
            opened_max: counter.opened_upper_bound(),
            is_last: false,
        };

        // `records` writes to the audit log. If it declines the record, the census stays due.
        let is_recorded = (self.ports.records)(RecordBody::ServerSessions(sessions));
        if is_recorded {
            self.last_polled = Some(now);
            self.record_login_roles(upstream, target, now).await?;
        }
        Ok(())
    }

    /// Records a last reading before the edge disconnects, so that its silence is not taken for a crash.
    pub(super) async fn record_census_before_disconnect(
        &mut self,
        upstream: &mut UpstreamConnection,
        now: Timestamp,
    ) {
        self.last_polled = None;
        // The counter is cumulative, so the next reading covers a failed one.
        let _ = self.poll_if_due(upstream, now).await;
        self.last_polled = None;
        record_census_end(&self.ports, &self.database, &self.credentials);
    }

    /// Writes the server's login roles to the audit log, along with which of them the edge itself
    /// uses. The other roles could connect without going through the edge.
    async fn record_login_roles(
        &mut self,
        upstream: &mut UpstreamConnection,
        target: ServerDatabase,
        now: Timestamp,
    ) -> Result<(), PostgresReadError> {
        // The columns of `LOGIN_ROLES_QUERY`.
        const NAME: usize = 0;
        const IS_SESSION_USER: usize = 1;
        const IS_SUPERUSER: usize = 2;
        const VALID_UNTIL: usize = 3;

        let rows = run_query(upstream, LOGIN_ROLES_QUERY).await?;
        let parse_role = |row: &ResultRow| LoginRole {
            name: text_column(row, NAME).unwrap_or_default().to_owned(),
            superuser: is_true_column(row, IS_SUPERUSER),
            valid_until: timestamp_column(row, VALID_UNTIL),
        };

        // This connection uses the main login, so that login is the session's own role.
        let main_login = match rows.iter().find(|row| is_true_column(row, IS_SESSION_USER)) {
            Some(row) => parse_role(row).name,
            None => String::new(),
        };

        // The edge may also have logins with fewer privileges than the main one.
        let mut limited_roles: Vec<String> = rows.iter().map(|row| parse_role(row).name).collect();
        let settings = self.database.limited_roles.as_deref();
        limited_roles.retain(|name| settings.is_some_and(|it| it.kind_of_role(name).is_some()));
        limited_roles.truncate(LOGIN_ROLES_MAX);

        let roles = ServerRoles {
            target,
            limited_roles,
            main_login,
            roles: rows.iter().take(LOGIN_ROLES_MAX).map(parse_role).collect(),
            omitted_count: rows.len().saturating_sub(LOGIN_ROLES_MAX) as u64,
        };

        // Unchanged roles are recorded again only after an interval.
        if let Some((recorded_at, recorded_roles)) = &self.roles
            && *recorded_roles == roles
            && !has_elapsed(*recorded_at, now, ROLES_RECORD_INTERVAL)
        {
            return Ok(());
        }

        let is_recorded = (self.ports.records)(RecordBody::ServerRoles(roles.clone()));
        if is_recorded {
            self.roles = Some((now, roles));
        }
        Ok(())
    }
}
