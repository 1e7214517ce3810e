//! Handles the control plane's commands and updates while the edge runs, and sends the edge's
//! replies.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use writ_model::Timestamp;
use writ_model::config::EdgeConfig;
use writ_node::{FollowerHandle, NodeCommand, NodeIdentity};
use writ_proto::v1;

use crate::control_plane::shared_usage::{SharedUsage, USAGE_REPORT_INTERVAL};
use crate::database::registry::DatabaseRegistry;
use crate::drain::DrainController;
use crate::open_sessions::listing;
use crate::open_sessions::registry::{SessionEvent, SessionRegistry};

/// The interval at which the edge looks for temporary access that has expired.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns true if somebody's temporary membership of a group ends during `period`.
fn any_membership_expires_during(config: &EdgeConfig, period: &RangeInclusive<Timestamp>) -> bool {
    let mut memberships = config.principals.values().flat_map(|principal| &principal.temporary);
    memberships.any(|membership| period.contains(&membership.until))
}

/// The parts of the edge that the control plane's messages act on.
pub(crate) struct CommandTargets {
    /// Receives the edge's identity when it changes.
    pub(crate) identity: watch::Sender<Arc<NodeIdentity>>,
    /// The databases that this edge serves.
    pub(crate) databases: Arc<DatabaseRegistry>,
    /// Open sessions.
    pub(crate) sessions: Arc<SessionRegistry>,
    /// The drain state.
    pub(crate) drain: Arc<DrainController>,
    /// Stops the shipping of audit records when it is cancelled.
    pub(crate) shipping: CancellationToken,
    /// The queue of queries that the control plane offers to this edge.
    pub(crate) queries: mpsc::Sender<v1::QueryOffer>,
}

/// Dispatches messages from the control plane, and periodically reports budget usage, until the
/// edge stops.
///
/// `follower` is the connection to the control plane, and `targets` has the components that its
/// messages act on. A budget limits a principal's use across all edges, so `usage` is shared.
pub(crate) async fn run_command_loop(
    mut follower: FollowerHandle,
    targets: CommandTargets,
    usage: SharedUsage,
) {
    let CommandTargets { identity, databases, drain, shipping, .. } = &targets;
    let mut listing_tasks = JoinSet::new();
    let mut usage_timer = tokio::time::interval(USAGE_REPORT_INTERVAL);
    let mut expiry_timer = tokio::time::interval(EXPIRY_CHECK_INTERVAL);
    let mut memberships_checked_at = databases.now();

    loop {
        // Requests to list sessions run as separate tasks. Remove those that have finished.
        while listing_tasks.try_join_next().is_some() {}
        tokio::select! {
            // Budget usage is reported at intervals, or at once if it is urgent.
            () = usage.urgent_signal.notified() => usage_timer.reset_immediately(),
            _ = usage_timer.tick() => usage.report_and_save(|it| follower.replies.send_usage(it)),
            // When a temporary group membership expires, sessions must check their access again.
            _ = expiry_timer.tick() => {
                memberships_checked_at =
                    recheck_expired_memberships(&targets, memberships_checked_at);
            }
            // A closed channel means that the follower has stopped, which ends this loop too.
            changed = follower.last_contact.changed() => {
                if changed.is_err() { return; }
                databases.note_control_plane_contact(*follower.last_contact.borrow_and_update());
            }
            // This edge was removed from the fleet.
            changed = follower.removed.changed() => {
                if changed.is_err() { return; }
                if let Some(removal) = *follower.removed.borrow_and_update() {
                    drain.handle_removal_from_fleet(removal);
                    // The audit store no longer accepts its records, so they stay on local disk.
                    shipping.cancel();
                }
            }
            // The edge has a new identity, which the other components must use too.
            changed = follower.identity.changed() => {
                if changed.is_err() { return; }
                identity.send_replace(Arc::clone(&follower.identity.borrow_and_update()));
            }
            command = follower.commands.recv() => {
                let Some(command) = command else { return };
                execute_command(command, &targets, &usage, &follower, &mut listing_tasks);
            }
        }
    }
}

/// Makes all sessions check their access again if a temporary membership of a group has ended since
/// `checked_at`. Returns the time of this check.
fn recheck_expired_memberships(targets: &CommandTargets, checked_at: Timestamp) -> Timestamp {
    let now = targets.databases.now();
    if let Some(config) = targets.databases.config()
        && any_membership_expires_during(&config, &(checked_at..=now))
    {
        targets.sessions.broadcast(|| SessionEvent::Recheck);
    }
    now
}

/// Executes one command from the control plane. Any reply is sent through `follower`.
fn execute_command(
    command: NodeCommand,
    targets: &CommandTargets,
    usage: &SharedUsage,
    follower: &FollowerHandle,
    listing_tasks: &mut JoinSet<()>,
) {
    let CommandTargets { databases, sessions, drain, queries, .. } = targets;
    match command {
        NodeCommand::EndSessions(principal) => sessions.end_sessions_depending_on(&principal),
        NodeCommand::Revoke(revocation) => {
            sessions.apply_revocation_before_config(revocation, &|| databases.config());
        }
        NodeCommand::ListSessions(request) => {
            // Run in a separate task, so that listing sessions cannot delay a revocation.
            let sessions = Arc::clone(sessions);
            let replies = follower.replies.clone();
            listing_tasks.spawn(async move {
                let list = listing::list_sessions(&sessions, request).await;
                replies.send_sessions(list);
            });
        }
        // Every connection starts with this command.
        NodeCommand::Drain(order) => {
            drain.apply_drain_or_resume(order);
            usage.request_full_report();
        }
        NodeCommand::Usage(report) => usage.merge_report(&report),
        NodeCommand::RunUsage(request) => {
            follower.replies.send_run_usage(usage.exchange_run_usage(request));
        }
        NodeCommand::Templates(changes) => databases.set_approved_templates(changes),
        NodeCommand::EndSession(order) => {
            let outcome = listing::end_session(sessions, order);
            follower.replies.send_session_ended(outcome);
        }
        // If the queue is full, the control plane asks another edge.
        NodeCommand::OfferQuery(offer) => drop(queries.try_send(offer)),
    }
}
