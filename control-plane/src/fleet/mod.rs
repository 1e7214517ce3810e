//! The live status of edges and lakes, as they report it. It is kept in memory only, because the
//! nodes report it repeatedly.

pub(crate) mod crypto_modules;
pub(crate) mod edge_connections;
pub(crate) mod query_relay;
pub(crate) mod revocations;
pub(crate) mod subscription;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tonic::Status;
use writ_control_core::{ControlState, EventHash, FleetNode};
use writ_model::{
    DelegationId, EdgeId, EnvironmentName, Epoch, EventSeq, PrincipalId, Timestamp, Usage,
    UsageCounter,
};
use writ_node::NodeRemoval;
use writ_node::usage::UsageTable;
use writ_proto::{session_credentials, v1};

use crate::convert::node_kind_to_proto;
use crate::leader::refusal_log::truncate_reason;

/// The most listeners of one edge that are kept: its main port and 256 others.
const LISTENERS_MAX: usize = 257;
/// The longest id of a login that is kept from an edge's report, in bytes.
const LOGIN_ID_BYTES_MAX: usize = 64;

/// The longest wait for the fleet to apply an epoch, and the interval at which it is checked.
const EPOCH_APPLY_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The longest wait for nodes to renew their certificates during a key rotation.
const CERTIFICATE_RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the `host:port` of one of an edge's listeners.
fn listener_address(node: &FleetNode, listener: &v1::ClientListener) -> Option<String> {
    node.host_names.first().map(|host| format!("{host}:{}", listener.port))
}

/// Returns true if the clients of `database` can connect to `listener`.
fn serves_database(listener: &v1::ClientListener, database: &v1::Database) -> bool {
    listener.engine == database.engine
        && (listener.database.is_empty() || listener.database == database.name)
}

/// A process is ignored if it has been silent this much longer than another process of the same
/// node. It is presumed dead although its connection is still open. The value is three heartbeats,
/// in milliseconds.
const PROCESS_SILENCE_MS_MAX: u64 = 6_000;

/// The status reported by one process of a node.
#[derive(Debug, Clone, Default)]
struct ProcessReport {
    acknowledged_epoch: u64,
    rejected_epoch: u64,
    reject_reason: String,
    heartbeat: v1::EdgeHeartbeat,
    last_seen: Timestamp,
    software_version: String,
    crypto_module: String,
    key_version: u64,
    clock_ahead_ms: i64,
}

impl ProcessReport {
    /// Returns the event of the edge's drain, if it has no more sessions and the lake has all of its records.
    fn completed_drain(&self) -> Option<EventSeq> {
        let v1::EdgeHeartbeat { drain_event, sessions, unshipped_records, .. } = self.heartbeat;
        (drain_event > 0 && sessions == 0 && unshipped_records == 0)
            .then_some(EventSeq(drain_event))
    }

    /// Merges the status reports of two processes that run under one node name. `self` is the
    /// report of the older process.
    ///
    /// Counters are summed, and draining holds only if it holds for both. An epoch (a configuration
    /// version) counts as acknowledged only once both have acknowledged it.
    fn merge(self, newer: &Self) -> Self {
        let v1::EdgeHeartbeat {
            sessions,
            spool_bytes,
            held_statements,
            draining,
            diverged,
            epoch,
            unreachable_databases,
            behind_pooler,
            database_errors,
            credential_digests: _,
            logins: _,
            listeners,
            last_gap_micros,
            mcp_url,
            now_micros,
            audit_lag_ms,
            unshipped_records,
            drain_event,
        } = newer.heartbeat.clone();
        let older = self.heartbeat;

        // The reason must belong to the highest rejected epoch.
        let reject_reason = if newer.rejected_epoch >= self.rejected_epoch {
            newer.reject_reason.clone()
        } else {
            self.reject_reason
        };

        Self {
            acknowledged_epoch: self.acknowledged_epoch.min(newer.acknowledged_epoch),
            rejected_epoch: self.rejected_epoch.max(newer.rejected_epoch),
            reject_reason,
            heartbeat: v1::EdgeHeartbeat {
                sessions: older.sessions.saturating_add(sessions),
                spool_bytes: older.spool_bytes.saturating_add(spool_bytes),
                held_statements: older.held_statements.saturating_add(held_statements),
                draining: older.draining && draining,
                drain_event: older.drain_event.min(drain_event),
                diverged: if diverged.is_empty() { older.diverged } else { diverged },
                // These come from the newer process, because new sessions go to it.
                epoch,
                unreachable_databases,
                behind_pooler,
                database_errors,
                credential_digests: Vec::new(),
                logins: Vec::new(),
                listeners,
                mcp_url,
                now_micros,
                audit_lag_ms: older.audit_lag_ms.max(audit_lag_ms),
                unshipped_records: older.unshipped_records.saturating_add(unshipped_records),
                last_gap_micros: older.last_gap_micros.max(last_gap_micros),
            },
            last_seen: self.last_seen.max(newer.last_seen),
            software_version: newer.software_version.clone(),
            crypto_module: newer.crypto_module.clone(),
            key_version: self.key_version.min(newer.key_version),
            clock_ahead_ms: newer.clock_ahead_ms,
        }
    }
}

#[derive(Debug, Default)]
struct NodeReports {
    /// The node's connections, newest last. An edge has two while one process takes over from
    /// another. The value is `None` until the process has reported.
    connections: BTreeMap<u64, Option<Box<ProcessReport>>>,
    /// The final report of the most recently closed connection.
    last_closed: ProcessReport,
    last_seen: Timestamp,
}

impl NodeReports {
    fn merged_report(&self) -> ProcessReport {
        let all = || self.connections.values().flatten().map(|report| &**report);
        let newest = all().map(|report| report.last_seen).max().unwrap_or_default();
        let recent =
            all().filter(|report| newest.since(report.last_seen).0 <= PROCESS_SILENCE_MS_MAX);
        let merged = recent.fold(None, |all: Option<ProcessReport>, report| {
            Some(all.map_or_else(|| report.clone(), |all| all.merge(report)))
        });
        ProcessReport {
            last_seen: self.last_seen,
            ..merged.unwrap_or_else(|| self.last_closed.clone())
        }
    }
}

/// The status of every node that has connected since this process started.
#[derive(Debug, Default)]
pub(crate) struct FleetTracker {
    reports: Mutex<HashMap<EdgeId, NodeReports>>,
    /// Budget usage, aggregated over the edges of each environment. Edges of other environments do
    /// not serve its databases.
    usage: Mutex<BTreeMap<EnvironmentName, UsageTable>>,
}

impl FleetTracker {
    /// Registers a connection from a node's process. The node counts as connected until the result
    /// is dropped.
    pub(crate) fn register_connection<'a>(
        &'a self,
        name: &'a EdgeId,
        now: Timestamp,
    ) -> NodeReporter<'a> {
        let mut all = self.reports.lock();
        let live = all.entry(name.clone()).or_default();
        let number = live.connections.keys().last().map_or(0, |last| last.wrapping_add(1));
        live.connections.insert(number, None);
        live.last_seen = now;
        NodeReporter { fleet: self, name, number }
    }

    /// Records an edge's own budget usage. Usage that it relays for other edges is ignored, because
    /// they report it themselves. Returns the changes if the other edges need them at once, because
    /// a delegation has read a new tag, or a run has created a table.
    pub(crate) fn record_usage(
        &self,
        environment: &EnvironmentName,
        edge: &EdgeId,
        report: v1::UsageReport,
        now: Timestamp,
    ) -> Option<v1::UsageReport> {
        let mut all = self.usage.lock();
        let table = all.entry(environment.clone()).or_default();
        let before = table.last_change_seq();
        table.merge_from_node(edge.as_str(), report, now);
        let (mut changes, _) = table.changes_since(before, None)?;
        changes.counts.retain(|count| {
            DelegationId::is_tag_read_counter(&count.rule)
                || DelegationId::is_creation_counter(&count.rule)
        });
        (!changes.counts.is_empty()).then_some(changes)
    }

    /// Returns the counts of the run or deployment `id`, as the edges of `environment` have reported them.
    pub(crate) fn usage_of_run(&self, environment: &EnvironmentName, id: &str) -> v1::UsageReport {
        self.usage.lock().get(environment).map(|table| table.report_of_run(id)).unwrap_or_default()
    }

    /// Returns the counts of each principal, by environment. A counter may have several.
    pub(crate) fn usage_counts(
        &self,
    ) -> HashMap<(String, PrincipalId), Vec<(UsageCounter, Usage)>> {
        let mut counts: HashMap<_, Vec<_>> = HashMap::new();
        for (environment, table) in self.usage.lock().iter() {
            for (principal, counter, usage) in table.counts() {
                let place = (environment.to_string(), principal.clone());
                counts.entry(place).or_default().push((counter.clone(), usage));
            }
        }
        counts
    }

    /// Returns the environment's budget usage since change number `after`, and the number of the
    /// latest change. Returns `None` if nothing changed.
    pub(crate) fn usage_since(
        &self,
        environment: &EnvironmentName,
        after: u64,
    ) -> Option<(v1::UsageReport, u64)> {
        self.usage.lock().get(environment)?.changes_since(after, None)
    }

    /// Returns the edges whose latest heartbeat reports a session that depends on the credential
    /// with this digest.
    pub(crate) fn edges_using_credential(&self, digest: u32) -> Vec<EdgeId> {
        let has = |live: &NodeReports| {
            let mut processes = live.connections.values().flatten();
            processes
                .any(|report| report.heartbeat.credential_digests.binary_search(&digest).is_ok())
        };
        let all = self.reports.lock();
        let found = all.iter().filter(|(_, live)| has(live));
        found.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the single sign-on logins that have a session on each connected edge.
    pub(crate) fn logins_with_sessions(&self) -> HashMap<EdgeId, BTreeSet<String>> {
        let mut by_edge = HashMap::new();
        for (edge, reports) in self.reports.lock().iter() {
            let processes = reports.connections.values().flatten();
            let logins = processes.flat_map(|report| report.heartbeat.logins.iter().cloned());
            by_edge.insert(edge.clone(), logins.collect());
        }
        by_edge
    }

    /// Returns the `host:port` of each connected edge of `environment` that accepts new sessions.
    /// The host is the first name in the edge's certificate.
    pub(crate) fn edge_addresses(
        &self,
        state: &ControlState,
        database: &v1::Database,
        is_main_port: bool,
    ) -> Vec<String> {
        let address = |(_, node, heartbeat): (_, &FleetNode, v1::EdgeHeartbeat)| {
            node.environment.as_ref().filter(|own| own.as_str() == database.environment)?;
            let listener = match is_main_port {
                true => heartbeat.listeners.first()?,
                false => heartbeat.listeners.iter().find(|it| serves_database(it, database))?,
            };
            listener_address(node, listener)
        };
        self.edges_accepting_sessions(state).into_iter().filter_map(address).collect()
    }

    /// Returns the MCP address of each connected edge that has one and accepts new sessions.
    pub(crate) fn mcp_endpoints(&self, state: &ControlState) -> Vec<v1::McpEndpoint> {
        let endpoint = |(_, node, heartbeat): (_, &FleetNode, v1::EdgeHeartbeat)| {
            let environment = node.environment.as_ref()?.to_string();
            let url = heartbeat.mcp_url;
            (!url.is_empty()).then_some(v1::McpEndpoint { environment, url })
        };
        self.edges_accepting_sessions(state).into_iter().filter_map(endpoint).collect()
    }

    /// Returns the edges that can run a query on `database`, the least busy first. Those that cannot reach it come last,
    /// and explain the problem.
    pub(crate) fn edges_for_query(
        &self,
        state: &ControlState,
        database: &writ_model::config::Database,
    ) -> Vec<EdgeId> {
        let mut edges = self.edges_accepting_sessions(state);
        edges.retain(|(_, node, _)| node.environment.as_ref() == Some(&database.environment));
        edges.sort_by_key(|(.., it)| {
            (
                it.unreachable_databases.iter().any(|name| name == database.name.as_str()),
                it.sessions,
            )
        });
        edges.into_iter().map(|(name, ..)| name.clone()).collect()
    }

    fn edges_accepting_sessions<'s>(
        &self,
        state: &'s ControlState,
    ) -> Vec<(&'s EdgeId, &'s FleetNode, v1::EdgeHeartbeat)> {
        let all = self.reports.lock();
        let open = |(name, node): (&'s EdgeId, &'s FleetNode)| {
            let live = all.get(name).filter(|live| !live.connections.is_empty())?;
            let heartbeat = live.merged_report().heartbeat;
            (!heartbeat.draining && node.drain.is_none()).then_some((name, node, heartbeat))
        };
        state.nodes.iter().filter_map(open).collect()
    }

    /// Waits until every connected node has applied `epoch`, but at most [`EPOCH_APPLY_TIMEOUT`].
    pub(crate) async fn wait_for_epoch(&self, epoch: Epoch) {
        let is_behind = |live: &NodeReports| {
            live.connections.values().flatten().any(|report| report.acknowledged_epoch < epoch.0)
        };
        let deadline = Instant::now() + EPOCH_APPLY_TIMEOUT;
        while Instant::now() < deadline && self.reports.lock().values().any(is_behind) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns true if every process of a node is known to have applied `epoch`.
    pub(crate) fn has_applied_epoch(&self, name: &EdgeId, epoch: Epoch) -> bool {
        let all = self.reports.lock();
        let Some(live) = all.get(name) else { return false };

        let is_current = |report: &ProcessReport| report.acknowledged_epoch >= epoch.0;
        if live.connections.is_empty() {
            return is_current(&live.last_closed);
        }
        live.connections.values().all(|report| report.as_deref().is_some_and(is_current))
    }

    /// Returns the names of the connected nodes.
    pub(crate) fn connected_nodes(&self) -> Vec<EdgeId> {
        let all = self.reports.lock();
        let connected = all.iter().filter(|(_, live)| !live.connections.is_empty());
        connected.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the names of the nodes that reported in the last few seconds, including those that
    /// are reconnecting.
    pub(crate) fn recently_reporting_nodes(&self, now: Timestamp) -> Vec<EdgeId> {
        let all = self.reports.lock();
        let recent =
            all.iter().filter(|(_, live)| now.since(live.last_seen).0 <= PROCESS_SILENCE_MS_MAX);
        recent.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the event of the drain that an edge's latest report shows as complete. The report can be old.
    pub(crate) fn completed_drain(&self, name: &EdgeId) -> Option<EventSeq> {
        self.reports.lock().get(name)?.merged_report().completed_drain()
    }

    /// Returns the time of a node's last report, and the time of its last audit gap by its own clock.
    pub(crate) fn last_report_and_audit_gap_times(
        &self,
        name: &EdgeId,
    ) -> (Option<Timestamp>, Option<Timestamp>) {
        let report = self.reports.lock().get(name).map(NodeReports::merged_report);
        let gap =
            report.as_ref().map(|report| report.heartbeat.last_gap_micros).filter(|at| *at != 0);
        (report.map(|report| report.last_seen), gap.map(Timestamp))
    }

    /// Returns true if the node last reported a certificate with at least this key version.
    pub(crate) fn has_key_version(&self, name: &EdgeId, version: u64) -> bool {
        self.reports
            .lock()
            .get(name)
            .is_some_and(|live| live.merged_report().key_version >= version)
    }

    /// Waits until all of `nodes` have a certificate with this key version, or for
    /// [`CERTIFICATE_RENEWAL_TIMEOUT`].
    pub(crate) async fn wait_for_certificate_renewals(&self, nodes: &[EdgeId], version: u64) {
        let deadline = Instant::now() + CERTIFICATE_RENEWAL_TIMEOUT;
        while Instant::now() < deadline
            && !nodes.iter().all(|name| self.has_key_version(name, version))
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the status of every enrolled node.
    pub(crate) fn node_statuses(&self, state: &ControlState) -> Vec<v1::EdgeStatus> {
        let mut reports = self.reports.lock();
        // Forget the reports of nodes that were removed and are no longer connected.
        reports.retain(|name, live| !live.connections.is_empty() || state.nodes.contains_key(name));

        let mut statuses = Vec::new();
        for (name, node) in state.nodes.iter() {
            // A node that has not reported to this process gets an empty report.
            let live = reports.get(name);
            let report = live.map(NodeReports::merged_report).unwrap_or_default();
            let main_listener = report.heartbeat.listeners.first();
            let address = main_listener.and_then(|listener| listener_address(node, listener));
            let drain = node.drain.as_ref();

            statuses.push(v1::EdgeStatus {
                id: name.to_string(),
                address: address.unwrap_or_default(),
                clock_ahead_ms: report.clock_ahead_ms,
                audit_lag_ms: report.heartbeat.audit_lag_ms,
                has_shipped_all: drain.is_some_and(|it| report.completed_drain() == Some(it.event)),
                kind: node_kind_to_proto(node.kind).into(),
                environment: node.environment.as_ref().map(ToString::to_string).unwrap_or_default(),
                connected: live.is_some_and(|live| !live.connections.is_empty()),
                epoch_acknowledged: report.acknowledged_epoch,
                epoch_rejected: report.rejected_epoch,
                reject_reason: report.reject_reason,
                sessions: report.heartbeat.sessions,
                held_statements: report.heartbeat.held_statements,
                spool_bytes: report.heartbeat.spool_bytes,
                last_seen_micros: report.last_seen.0,
                certificate_expires_at_micros: node.certificate_expires_at.0,
                software_version: report.software_version,
                crypto_module: report.crypto_module,
                draining: report.heartbeat.draining,
                drained_by: drain.map(|drain| drain.started_by.to_string()).unwrap_or_default(),
                drain_reason: drain.map(|drain| drain.reason.clone()).unwrap_or_default(),
                drain_deadline_micros: drain.map_or(0, |drain| drain.deadline.0),
                diverged: report.heartbeat.diverged,
                served_epoch: report.heartbeat.epoch,
                unreachable_databases: report.heartbeat.unreachable_databases,
                database_errors: report.heartbeat.database_errors,
                behind_pooler: report.heartbeat.behind_pooler,
            });
        }
        statuses
    }
}

/// A guard for one open connection of a node. It records the reports that arrive on that
/// connection.
pub(crate) struct NodeReporter<'a> {
    fleet: &'a FleetTracker,
    name: &'a EdgeId,
    number: u64,
}

impl NodeReporter<'_> {
    fn update_report(&self, now: Timestamp, change: impl FnOnce(&mut ProcessReport)) {
        if let Some(live) = self.fleet.reports.lock().get_mut(self.name) {
            live.last_seen = now;
            let report = live.connections.entry(self.number).or_default().get_or_insert_default();
            report.last_seen = now;
            change(report);
        }
    }

    pub(crate) fn record_hello(&self, hello: v1::EdgeHello, now: Timestamp) {
        let v1::EdgeHello {
            software_version,
            crypto_module,
            epoch,
            signed_epoch: _,
            can_upload_config: _,
            key_version,
        } = hello;
        self.update_report(now, |report| {
            report.software_version = truncate_reason(&software_version);
            report.crypto_module = crypto_modules::sanitize(&crypto_module);
            report.acknowledged_epoch = epoch;
            report.key_version = key_version;
        });
    }

    pub(crate) fn record_epoch_ack(&self, epoch: u64, now: Timestamp) {
        self.update_report(now, |report| {
            report.acknowledged_epoch = epoch;
            // An acknowledgement supersedes any earlier rejection.
            report.rejected_epoch = 0;
            report.reject_reason.clear();
        });
    }

    pub(crate) fn record_epoch_rejection(&self, reject: v1::EpochReject, now: Timestamp) {
        let v1::EpochReject { epoch, reason } = reject;
        self.update_report(now, |report| {
            report.rejected_epoch = epoch;
            report.reject_reason = truncate_reason(&reason);
        });
    }

    pub(crate) fn record_heartbeat(&self, mut heartbeat: v1::EdgeHeartbeat, now: Timestamp) {
        heartbeat.diverged = truncate_reason(&heartbeat.diverged);
        heartbeat.mcp_url = truncate_reason(&heartbeat.mcp_url);
        heartbeat.credential_digests =
            session_credentials::sort_dedup_truncate(heartbeat.credential_digests);
        heartbeat.logins.retain(|id| id.len() <= LOGIN_ID_BYTES_MAX);
        heartbeat.logins.truncate(session_credentials::REPORTED_LOGINS_MAX);
        for names in [&mut heartbeat.unreachable_databases, &mut heartbeat.behind_pooler] {
            names.truncate(writ_proto::UNREACHABLE_DATABASES_MAX);
            names.iter_mut().for_each(|name| *name = truncate_reason(name));
        }
        heartbeat.listeners.truncate(LISTENERS_MAX);
        for listener in &mut heartbeat.listeners {
            listener.engine = truncate_reason(&listener.engine);
            listener.database = truncate_reason(&listener.database);
        }
        heartbeat.database_errors.retain(|name, _| heartbeat.unreachable_databases.contains(name));
        heartbeat.database_errors.values_mut().for_each(|it| *it = truncate_reason(it));
        let reported = Some(heartbeat.now_micros).filter(|at| *at != 0);
        let clock_ahead_ms = reported.map_or(0, |at| at.saturating_sub(now.0) / 1_000);
        self.update_report(now, |report| {
            report.heartbeat = heartbeat;
            report.clock_ahead_ms = clock_ahead_ms;
        });
    }
}

impl Drop for NodeReporter<'_> {
    fn drop(&mut self) {
        if let Some(live) = self.fleet.reports.lock().get_mut(self.name)
            && let Some(Some(report)) = live.connections.remove(&self.number)
        {
            live.last_closed = *report;
        }
    }
}

/// Returns the error for a node that is not enrolled. It names the event that removed or replaced
/// the node, if the log has one.
pub(crate) fn not_enrolled_error(state: &ControlState, name: &EdgeId, key: &EventHash) -> Status {
    let replace = match state.nodes.contains_key(name) {
        true => format!("writ join-token … --replace {name}"),
        false => "writ join-token …".to_owned(),
    };
    let text = format!(
        "{name} is not enrolled with this key, or was removed; put a join token from `{replace}` into its configuration"
    );
    match state.find_node_departure(name, key) {
        Some((event, gone)) => {
            NodeRemoval { event: event.0, replaced: gone.replaced }.to_status(text)
        }
        None => Status::permission_denied(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat_with(sessions: u64, draining: bool) -> v1::EdgeHeartbeat {
        v1::EdgeHeartbeat {
            sessions,
            spool_bytes: 10,
            held_statements: 1,
            draining,
            ..v1::EdgeHeartbeat::default()
        }
    }

    #[test]
    fn a_listener_serves_only_databases_of_its_engine() {
        let shop =
            v1::Database { name: "shop".into(), engine: "mysql".into(), ..Default::default() };
        let serves = |engine: &str, database: &str| {
            let listener =
                v1::ClientListener { engine: engine.into(), database: database.into(), port: 1 };
            serves_database(&listener, &shop)
        };

        assert!(serves("mysql", "shop") && serves("mysql", ""));
        assert!(!serves("mysql", "crm") && !serves("postgresql", ""));
    }

    fn hello(version: &str, epoch: u64) -> v1::EdgeHello {
        v1::EdgeHello { software_version: version.into(), epoch, ..v1::EdgeHello::default() }
    }

    fn report_of(fleet: &FleetTracker, name: &EdgeId) -> ProcessReport {
        fleet.reports.lock().get(name).map(NodeReports::merged_report).expect("heard")
    }

    #[test]
    fn reports_of_two_processes_of_an_edge_are_merged() {
        let fleet = FleetTracker::default();
        let name = "edge-1".parse().expect("a name");
        let at = |second: i64| Timestamp(second * 1_000_000);
        let old = fleet.register_connection(&name, at(0));
        old.record_hello(hello("1", 7), at(0));
        old.record_heartbeat(heartbeat_with(3, false), at(0));
        let new = fleet.register_connection(&name, at(1));
        assert_eq!(
            report_of(&fleet, &name).acknowledged_epoch,
            7,
            "the new one has not said who it is"
        );
        new.record_hello(hello("2", 8), at(2));
        new.record_heartbeat(heartbeat_with(4, false), at(2));
        old.record_heartbeat(heartbeat_with(2, true), at(3));
        let both = report_of(&fleet, &name);
        assert_eq!(
            (both.heartbeat.sessions, both.heartbeat.held_statements),
            (6, 2),
            "neither hides the other"
        );
        assert!(!both.heartbeat.draining, "the new one takes sessions");
        assert_eq!((both.acknowledged_epoch, both.software_version.as_str()), (7, "2"));
        drop(old);
        let one = report_of(&fleet, &name);
        assert_eq!((one.heartbeat.sessions, one.acknowledged_epoch, one.last_seen), (4, 8, at(3)));
        drop(new);
        assert_eq!(
            report_of(&fleet, &name).heartbeat.sessions,
            4,
            "as it was when it was last heard"
        );
    }

    #[test]
    fn stale_connection_is_excluded_from_the_session_count() {
        let fleet = FleetTracker::default();
        let name = "edge-1".parse().expect("a name");
        let dead = fleet.register_connection(&name, Timestamp(0));
        dead.record_heartbeat(heartbeat_with(3, false), Timestamp(0));
        let again = fleet.register_connection(&name, Timestamp(0));
        again.record_heartbeat(heartbeat_with(3, false), Timestamp(6_000_000));
        assert_eq!(report_of(&fleet, &name).heartbeat.sessions, 6, "it may be slow");
        again.record_heartbeat(heartbeat_with(3, false), Timestamp(6_001_000));
        assert_eq!(report_of(&fleet, &name).heartbeat.sessions, 3);
    }
}
