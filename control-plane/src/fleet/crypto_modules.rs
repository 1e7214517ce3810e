//! Logs which cryptographic modules the nodes use, so that an evidence pack can report them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use writ_control_core::ActorName;
use writ_control_core::fleet::FleetCommand;
use writ_model::crypto::module_description;

use super::FleetTracker;
use crate::leader::{LeaderHandle, SubmitError};

/// The interval at which the leader compares the nodes' reports with the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time after a change during which no module is dropped from the log's list.
const SETTLING_TIME: Duration = Duration::from_secs(3_600);
/// The most modules that an event lists, and the most characters of each. A compromised edge can report anything.
const MODULES_MAX: usize = 16;
const DESCRIPTION_CHARS_MAX: usize = 60;

/// Returns the part of a node's report that may be shown and logged.
pub(super) fn sanitize(description: &str) -> String {
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || " .-()".contains(*c);
    description.chars().filter(is_allowed).take(DESCRIPTION_CHARS_MAX).collect()
}

/// Returns the module of the control plane's member `id`, or an empty string if it has not reported one.
pub(crate) fn of_member(leader: &LeaderHandle, id: u64) -> String {
    let is_this_node = id == leader.cluster_view().borrow().own_id;
    if is_this_node { module_description() } else { leader.peers().crypto_module(id) }
}

pub(crate) async fn submit(
    leader: &LeaderHandle,
    modules: BTreeSet<String>,
) -> Result<(), SubmitError> {
    let command = FleetCommand::ReportCryptoModules { modules };
    leader.submit(ActorName::System, command.into()).await.map(drop)
}

/// Logs each change of the modules while this node is the leader.
pub(crate) async fn log_changes(leader: Arc<LeaderHandle>, fleet: Arc<FleetTracker>) {
    let mut changed_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        leader.wait_until_leader().await;

        let state = leader.state();
        let members: Vec<u64> = leader.cluster_view().borrow().nodes.keys().copied().collect();
        let of_members = members.into_iter().map(|id| of_member(&leader, id));
        let of_others = fleet.node_statuses(&state).into_iter().map(|node| node.crypto_module);
        let reported = of_members.chain(of_others).collect();

        let has_settled = changed_at.is_none_or(|at| at.elapsed() > SETTLING_TIME);
        let modules = modules_to_log(&state.log.crypto_modules, reported, has_settled);
        if modules == state.log.crypto_modules {
            continue;
        }
        match submit(&leader, modules).await {
            Ok(()) => changed_at = Some(Instant::now()),
            Err(error) => tracing::warn!(%error, "could not log the cryptographic modules"),
        }
    }
}

/// Returns the list that the log should have. `reported` has an empty string if a node has not reported.
///
/// A module is added at once. It is dropped only when no node can still be using it.
fn modules_to_log(
    logged: &BTreeSet<String>,
    mut reported: BTreeSet<String>,
    has_settled: bool,
) -> BTreeSet<String> {
    let has_silent_node = reported.remove("");
    if has_silent_node || !has_settled {
        let room = MODULES_MAX.saturating_sub(logged.len());
        return logged.iter().chain(reported.difference(logged).take(room)).cloned().collect();
    }
    reported.into_iter().take(MODULES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_is_dropped_only_when_every_node_has_reported() {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let logged = set(&["old"]);
        assert_eq!(modules_to_log(&logged, set(&["new", ""]), true), set(&["new", "old"]));
        assert_eq!(modules_to_log(&logged, set(&["new"]), false), set(&["new", "old"]));
        assert_eq!(modules_to_log(&logged, set(&["new"]), true), set(&["new"]));
    }
}
