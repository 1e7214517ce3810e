//! The edge's readiness check, and the gauges that are computed at scrape time.

use std::sync::Arc;

use writ_model::DatabaseName;
use writ_node::Clock;

use crate::database::registry::DatabaseRegistry;
use crate::drain::DrainController;
use crate::limits::ResourceLimiter;
use crate::open_sessions::registry::SessionRegistry;
use crate::spool::Spool;
use crate::takeover::EdgeReadiness;
use crate::telemetry::metrics::HealthSource;

/// The sources of the edge's readiness and status gauges.
pub(crate) struct EdgeHealth {
    pub(crate) databases: Arc<DatabaseRegistry>,
    pub(crate) spool: Spool,
    pub(crate) clock: Clock,
    pub(crate) drain: Arc<DrainController>,
    pub(crate) sessions: Arc<SessionRegistry>,
    pub(crate) limits: Arc<ResourceLimiter>,
}

/// Returns the configuration's epoch, and the names of the databases whose catalog has not been
/// loaded yet.
pub(crate) fn unready_databases(databases: &DatabaseRegistry) -> (u64, Vec<String>) {
    let config = databases.config();
    let unready = |name: &&DatabaseName| !databases.get(name).is_some_and(|one| one.is_ready());
    let names = config.iter().flat_map(|config| config.databases.keys());
    let epoch = config.as_ref().map_or(0, |config| config.epoch.0);
    (epoch, names.filter(unready).map(ToString::to_string).collect())
}

/// Returns those of the databases whose address is a connection pooler.
pub(crate) fn databases_behind_pooler(
    databases: &DatabaseRegistry,
    names: &[String],
) -> Vec<String> {
    let served = |name: &str| databases.get(&name.parse().ok()?);
    let is_behind =
        |name: &&String| served(name).is_some_and(|one| one.catalog_watcher().is_behind_pooler());
    names.iter().filter(is_behind).cloned().collect()
}

/// Returns the latest error of each of the first 100 databases. The control plane keeps no more.
pub(crate) fn database_errors(
    databases: &DatabaseRegistry,
    names: &[String],
) -> std::collections::BTreeMap<String, String> {
    let error = |name: &String| {
        Some((name.clone(), databases.get(&name.parse().ok()?)?.catalog_watcher().last_error()?))
    };
    names.iter().take(100).filter_map(error).collect()
}

impl EdgeHealth {
    /// Returns the process's epoch, its last control plane contact and its unready databases, for
    /// comparison during a takeover.
    pub(crate) fn takeover_readiness(&self) -> EdgeReadiness {
        let (epoch, unready) = unready_databases(&self.databases);
        let last_heard = self.databases.last_control_plane_contact((self.clock)());
        EdgeReadiness { epoch, last_heard_micros: last_heard.0, unready }
    }
}

impl HealthSource for EdgeHealth {
    fn gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        let spool = self.spool.stats();
        let epoch = self.databases.config().map_or(0, |config| config.epoch.0);
        let now = (self.clock)();
        let last_contact = self.databases.last_control_plane_contact(now);
        let behind_ms = now.since(last_contact).0;
        let is_draining = self.drain.new_session_refusal_reason().is_some();
        let buffer_bytes = self.limits.buffer_budget().used_bytes() as u64;

        // Each gauge has a name, a description and a value.
        vec![
            ("epoch", "The configuration's epoch", epoch),
            (
                "behind_milliseconds",
                "Time since the last contact with the control plane",
                behind_ms,
            ),
            ("spool_bytes", "Bytes in the spool", spool.bytes_used),
            ("spool_bytes_max", "Maximum size of the spool", spool.bytes_max),
            ("draining", "1 if the edge refuses new sessions", u64::from(is_draining)),
            ("buffer_bytes", "Bytes in sessions' buffers", buffer_bytes),
            (
                "records_unshipped",
                "Records not yet acknowledged by the lake",
                spool.records_unshipped,
            ),
        ]
    }

    fn not_ready_reason(&self) -> Option<String> {
        if let Some(reason) = self.drain.removal_reason() {
            return Some(format!("{reason}; see the edge's log for how to enroll it again"));
        }
        if let Some(reason) = self.drain.new_session_refusal_reason() {
            let left = self.sessions.count();
            return Some(format!("draining: {reason}; {left} sessions are left"));
        }
        self.databases.config().is_none().then(|| "no configuration yet".into())
    }

    fn unreached_database(&self) -> Option<String> {
        self.takeover_readiness().unready.into_iter().next()
    }
}
