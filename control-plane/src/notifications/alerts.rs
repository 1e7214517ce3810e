//! Logs an event when an edge falls silent, recovers or loses audit records.

use std::collections::HashMap;
use std::time::Duration;

use writ_control_core::notifications::NotificationCommand;
use writ_control_core::{ActorName, NodeKind};
use writ_model::{DurationMs, EdgeId, Timestamp};

use crate::fleet::FleetTracker;
use crate::leader::LeaderHandle;

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The time without a report after which an edge is silent. An edge reports every two seconds.
const EDGE_SILENCE_TIMEOUT: DurationMs = DurationMs::from_seconds(30);
/// The shortest time between two gap alerts for one edge. A full spool loses records continuously.
const GAP_ALERT_INTERVAL_MIN: DurationMs = DurationMs::from_seconds(10 * 60);

/// Checks the edges until the future is dropped. Call this when the node has become the leader.
pub(super) async fn watch_edges(leader: &LeaderHandle, fleet: &FleetTracker) {
    let mut watcher = EdgeWatcher::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let state = leader.state();
        let now = leader.now();
        if state.log.notifications.channels.is_empty() {
            continue;
        }

        let alerts = watcher.due_alerts(&state, fleet, now);
        for command in alerts {
            if let Err(error) = leader.submit(ActorName::System, command.into()).await {
                tracing::warn!(%error, "could not record an alert");
            }
        }
    }
}

/// What a leader remembers between its checks of the edges.
#[derive(Default)]
struct EdgeWatcher {
    /// When this leader first expected each edge. Edges need time to find a new leader, and a new
    /// edge needs time to connect.
    expected_since: HashMap<EdgeId, Timestamp>,
    /// When each edge last had an alert about a gap in its audit records.
    gap_alerts: HashMap<EdgeId, Timestamp>,
}

impl EdgeWatcher {
    /// Returns the commands that report new problems of edge proxies: an edge has lost audit
    /// records (a "gap"), has stopped reporting ("silent"), or is reporting again.
    ///
    /// `state` has what was already reported, and `fleet` has the edges' latest heartbeats.
    fn due_alerts(
        &mut self,
        state: &writ_control_core::ControlState,
        fleet: &FleetTracker,
        now: Timestamp,
    ) -> Vec<NotificationCommand> {
        // Forget removed edges, and gap alerts that are old enough to allow another one.
        self.expected_since.retain(|name, _| state.nodes.contains_key(name));
        self.gap_alerts.retain(|_, at| now.since(*at) < GAP_ALERT_INTERVAL_MIN);

        let notifications = &state.log.notifications;
        let mut commands = Vec::new();
        for (name, node) in state.nodes.iter().filter(|(_, node)| node.kind == NodeKind::Edge) {
            let (last_seen, last_gap) = fleet.last_report_and_audit_gap_times(name);

            // Report each gap once, and not while this edge has a recent gap alert.
            if let Some(gap_at) = last_gap
                && notifications.gaps.get(name) != Some(&gap_at)
                && !self.gap_alerts.contains_key(name)
            {
                self.gap_alerts.insert(name.clone(), now);
                commands.push(NotificationCommand::ReportGap { edge: name.clone(), at: gap_at });
            }

            // `expected_since` has the time at which this task first saw the edge. An edge is
            // silent if it has had time to connect since then but has no recent report. A drained
            // edge is being shut down, so its silence is expected.
            let first_expected_at = *self.expected_since.entry(name.clone()).or_insert(now);
            let had_time_to_connect = now.since(first_expected_at) > EDGE_SILENCE_TIMEOUT;
            let is_reporting = last_seen.is_some_and(|at| now.since(at) <= EDGE_SILENCE_TIMEOUT);
            let is_silent = had_time_to_connect && !is_reporting && node.drain.is_none();

            // Only a change between silent and reporting is reported.
            let was_silent = notifications.silent_edges.contains_key(name);
            if was_silent && is_reporting {
                commands.push(NotificationCommand::ReportRecovery { edge: name.clone() });
            } else if !was_silent && is_silent {
                commands.push(NotificationCommand::ReportSilence { edge: name.clone() });
            }
        }
        commands
    }
}
