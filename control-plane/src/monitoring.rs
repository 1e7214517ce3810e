//! The control plane's `/metrics`, `/livez` and `/readyz`.
//!
//! Only the leader knows the state of the fleet, so only the leader reports those metrics.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use writ_control_core::{Approval, ApprovalStatus, ControlState};
use writ_model::DurationMs;
use writ_proto::v1;

use crate::event_shipper::ShippingStatus;
use crate::fleet::FleetTracker;
use crate::leader::LeaderHandle;
use crate::local_settings::LocalSettings;
use crate::raft::cluster_view::replication_progress;

const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const MICROS_PER_SECOND: i64 = 1_000_000;
/// The period for which an expired request is counted.
const EXPIRED_APPROVALS_WINDOW: DurationMs = DurationMs::from_seconds(60 * 60);

/// The sources of the node's health and metrics.
pub(crate) struct NodeMonitor {
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) fleet: Arc<FleetTracker>,
    pub(crate) shipping: watch::Receiver<ShippingStatus>,
    pub(crate) local: Arc<LocalSettings>,
}

fn add_gauge(registry: &mut Registry, name: &str, help: &str, value: impl TryInto<i64>) {
    registry.register(name, help, ConstGauge::new(value.try_into().unwrap_or(i64::MAX)));
}

/// Returns the value of the `state` label for an edge or a lake.
fn node_state_label(node: &v1::EdgeStatus, epoch: u64) -> &'static str {
    match node {
        _ if !node.connected => "away",
        _ if node.epoch_acknowledged < epoch || node.epoch_rejected > 0 => "behind",
        _ => "current",
    }
}

impl NodeMonitor {
    pub(crate) fn router(self) -> Router {
        let metrics = async |State(node): State<Arc<Self>>| {
            ([(header::CONTENT_TYPE, CONTENT_TYPE)], node.render_metrics())
        };
        let ready = async |State(node): State<Arc<Self>>| match node
            .leader
            .cluster_view()
            .borrow()
            .leader
        {
            Some(_) => "ok\n".into_response(),
            None => {
                (StatusCode::SERVICE_UNAVAILABLE, "this node knows no leader\n").into_response()
            }
        };
        let routes = Router::new().route("/metrics", get(metrics)).route("/readyz", get(ready));
        routes.route("/livez", get(async || "ok\n")).with_state(Arc::new(self))
    }

    /// Returns this node's metrics in the Prometheus text format.
    fn render_metrics(&self) -> String {
        let state = self.leader.state();
        let view = self.leader.cluster_view().borrow().clone();

        let mut registry = Registry::with_prefix("writ_control_plane");
        let gauges = &mut registry;
        add_gauge(gauges, "has_leader", "1 if this node knows a leader", view.leader.is_some());
        add_gauge(gauges, "is_leader", "1 if this node is the leader", view.is_leader());
        add_gauge(gauges, "term", "The Raft term, which grows with each election", view.term);
        add_gauge(gauges, "voters", "Voting nodes", view.voters.len());
        add_gauge(gauges, "last_event", "Number of the last event in the log", state.last.0);
        add_gauge(gauges, "epoch", "The configuration's epoch", state.epoch.0);
        let backup_at = self.local.last_backup_micros(&self.leader) / MICROS_PER_SECOND;
        add_gauge(
            gauges,
            "last_backup_timestamp_seconds",
            "Time of the newest backup, or 0",
            backup_at,
        );

        // Only the leader reports on replication, shipping, approvals and the fleet.
        if view.is_leader() {
            let is_silent = |id: u64| replication_progress(self.leader.raft(), id).is_silent;
            let silent_count = view.voters.iter().filter(|id| is_silent(**id)).count();
            add_gauge(
                gauges,
                "voters_silent",
                "Voters that do not answer the leader",
                silent_count,
            );

            let unshipped = state.last.0.saturating_sub(self.shipping.borrow().last_shipped);
            add_gauge(gauges, "events_unshipped", "Events that the lake has not stored", unshipped);
            self.add_approval_metrics(gauges, &state);
            self.add_fleet_metrics(gauges, &state);
        }

        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
        text
    }

    fn add_approval_metrics(&self, all: &mut Registry, state: &ControlState) {
        let now = self.leader.log_time();
        let pending = state.approvals.values().filter(|it| it.status == ApprovalStatus::Pending);
        add_gauge(all, "approvals_pending", "Requests that wait for a decision", pending.count());
        let went_unanswered = |it: &&Approval| {
            it.status == ApprovalStatus::Expired
                && it.votes.is_empty()
                && now.since(it.expires_at) < EXPIRED_APPROVALS_WINDOW
        };
        let expired = state.approvals.values().filter(went_unanswered).count();
        add_gauge(
            all,
            "approvals_unanswered",
            "Requests that expired without a vote in the last hour",
            expired,
        );
    }

    /// Adds the metrics about edges and lakes to `registry`.
    fn add_fleet_metrics(&self, registry: &mut Registry, state: &ControlState) {
        let nodes = self.fleet.node_statuses(state);

        // Count the nodes by kind, environment and state.
        let counts = Family::<[(&str, String); 3], Gauge>::default();
        for node in &nodes {
            let kind = if node.kind() == v1::NodeKind::Lake { "lake" } else { "edge" };
            // Every state has a series, so that an alert sees 0 instead of nothing.
            for label in ["current", "behind", "away"] {
                let labels = [
                    ("kind", kind.to_owned()),
                    ("environment", node.environment.clone()),
                    ("state", label.to_owned()),
                ];
                let is_in_state = label == node_state_label(node, state.epoch.0);
                counts.get_or_create(&labels).inc_by(is_in_state.into());
            }
        }
        registry.register("nodes", "Enrolled edges and lakes", counts);

        // The remaining metrics cover only the nodes that are connected.
        let connected = || nodes.iter().filter(|node| node.connected);
        let unreached: usize = connected().map(|node| node.unreachable_databases.len()).sum();
        add_gauge(
            registry,
            "databases_unreached",
            "Pairs of an edge and a database that it has not reached",
            unreached,
        );

        let lag_ms = connected().map(|node| node.audit_lag_ms).max().unwrap_or(0);
        let help = "Longest wait of an edge's record for the lake";
        add_gauge(registry, "audit_lag_seconds", help, lag_ms / 1_000);

        let earliest_expiry = connected().map(|node| node.certificate_expires_at_micros).min();
        if let Some(expiry_micros) = earliest_expiry {
            let help = "Earliest expiry of a connected node's certificate";
            let expiry_seconds = expiry_micros / MICROS_PER_SECOND;
            add_gauge(registry, "certificate_expiry_timestamp_seconds", help, expiry_seconds);
        }
    }
}
