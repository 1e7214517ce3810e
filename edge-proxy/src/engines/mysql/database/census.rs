//! Records a server's count of logins in the audit log, next to the number of connections that this process has opened.
//!
//! The server counts every connection when it accepts it, and a failed login again when that ends. The difference is
//! too high while a login that will fail is in progress. A census therefore takes the lower of two consecutive readings.

use writ_audit::{RecordBody, ServerSessions};
use writ_model::Timestamp;

use super::MysqlReadError;
use crate::database::CensusPorts;
use crate::database::census::{census_target, record_census_end};
use crate::engines::mysql::upstream::MysqlConnection;
use crate::upstream::{ConnectTarget, session_counter_key};

const MICROSECONDS_PER_SECOND: i64 = 1_000_000;

/// One reading of the server's counters.
#[derive(Clone)]
struct Reading {
    /// The key of the server's counter.
    server: String,
    logins: u64,
    /// The server's start, or its last `FLUSH STATUS`.
    counted_since: Timestamp,
    /// The number of connections that this process had certainly opened before the reading.
    opened: u64,
}

/// The periodic census of one database's server.
pub(super) struct LoginCensus {
    ports: CensusPorts,
    recorded_at: Option<Timestamp>,
    /// The first reading of the census that is due.
    first: Option<Reading>,
}

impl LoginCensus {
    pub(super) fn new(ports: CensusPorts) -> Self {
        Self { ports, recorded_at: None, first: None }
    }

    /// Takes a reading if a census is due, and records the census after its second reading.
    pub(super) async fn poll_if_due(
        &mut self,
        connection: &mut MysqlConnection,
        target: ConnectTarget<'_>,
        now: Timestamp,
    ) -> Result<(), MysqlReadError> {
        let interval_micros = self.ports.interval.as_micros();
        if self.recorded_at.is_some_and(|at| u128::from(now.0.abs_diff(at.0)) < interval_micros) {
            return Ok(());
        }

        let Some(second) = read_counters(connection, target).await? else { return Ok(()) };
        let first = self.first.replace(second.clone());
        let is_comparable =
            |it: &Reading| it.server == second.server && it.counted_since == second.counted_since;
        let Some(first) = first.filter(is_comparable) else { return Ok(()) };

        let lower = if second.logins < first.logins { second } else { first };
        let counter = target.credentials.connection_counts.counter_for(&lower.server);
        let sessions = ServerSessions {
            database: census_target(target.database, &lower.server),
            server_count: Some(lower.logins),
            counted_since: Some(lower.counted_since),
            process_since: self.ports.process_since,
            opened_count: lower.opened,
            opened_max: counter.opened_upper_bound(),
            is_last: false,
        };

        // If the audit log declines the record, the census stays due.
        if (self.ports.records)(RecordBody::ServerSessions(sessions)) {
            self.recorded_at = Some(now);
            self.first = None;
        }
        Ok(())
    }

    /// Records a last census before the edge disconnects, so that its silence is not taken for a crash.
    pub(super) async fn record_before_disconnect(
        &mut self,
        connection: &mut MysqlConnection,
        target: ConnectTarget<'_>,
        now: Timestamp,
    ) {
        self.recorded_at = None;
        self.first = None;
        // The counters are cumulative, so the next census covers a failed one.
        for _ in 0..2 {
            let _ = self.poll_if_due(connection, target, now).await;
        }

        self.recorded_at = None;
        self.first = None;
        record_census_end(&self.ports, target.database, target.credentials);
    }
}

/// Returns `None` if the server lacks one of the counters.
async fn read_counters(
    connection: &mut MysqlConnection,
    target: ConnectTarget<'_>,
) -> Result<Option<Reading>, MysqlReadError> {
    let server = session_counter_key(&connection.server, target.database);
    let opened = target.credentials.connection_counts.counter_for(&server).opened_lower_bound();

    // Every account may read these tables. The server computes the uptime from the statement's own start.
    let is_mariadb = connection.greeting.version.contains("MariaDB");
    let schema = if is_mariadb { "information_schema" } else { "performance_schema" };
    let query = format!(
        "SELECT variable_value, UNIX_TIMESTAMP() FROM {schema}.global_status WHERE variable_name IN \
         ('Aborted_connects', 'Connections', 'Uptime_since_flush_status') ORDER BY variable_name"
    );
    let rows = connection.query(query).await?;

    let numbers: Vec<i64> = rows.iter().flatten().filter_map(|text| text.parse().ok()).collect();
    let [failed, _, accepted, _, uptime, now] = numbers[..] else { return Ok(None) };
    Ok(Some(Reading {
        server,
        logins: u64::try_from(accepted - failed).unwrap_or(0),
        counted_since: Timestamp((now - uptime).saturating_mul(MICROSECONDS_PER_SECOND)),
        opened,
    }))
}
