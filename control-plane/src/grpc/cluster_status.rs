//! Describes the cluster: its status, and the address that new machines use.

use openraft::type_config::async_runtime::WatchReceiver;
use writ_control_core::{ControlState, GROUP_ADMINS, GROUP_DBA, restore};
use writ_model::Timestamp;
use writ_proto::v1;

use crate::event_shipper::ShippingStatus;
use crate::grpc::admin_handler::AdminHandler;
use crate::raft::cluster_view::{ReplicationProgress, replication_progress};
use crate::rotation;

fn unconfirmed_approvers(state: &ControlState, at: Timestamp) -> Vec<String> {
    let unconfirmed = state.principals.keys().filter(|id| state.has_unconfirmed_key(id, at));
    let approvers = unconfirmed.filter(|id| state.is_member(id, &[GROUP_ADMINS, GROUP_DBA]));
    approvers.map(ToString::to_string).collect()
}

impl AdminHandler {
    /// Returns this node's view of the cluster. `is_led` is false if no leader could be reached.
    pub(crate) fn local_cluster_status(&self, is_led: bool) -> v1::ClusterStatusReply {
        let state = self.leader.state();
        let metrics = self.leader.raft().metrics().borrow_watched().clone();
        let ShippingStatus { last_shipped, error: lake_problem } = self.shipping.borrow().clone();

        // Describe each member from its replication progress and its last report.
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let mut members = Vec::new();
        for (&id, node) in metrics.membership_config.nodes() {
            let ReplicationProgress { lag, is_silent } =
                replication_progress(self.leader.raft(), id);
            let report = self.leader.peers().last_report(id);

            // Clock skew is shown only if it is too large for the member to lead.
            let clock_ahead_ms =
                if report.exceeds_clock_skew() { report.clock_ahead_ms } else { 0 };

            // The level is the highest event format that the member's version supports.
            let is_this_node = id == metrics.id;
            let level =
                if is_this_node { writ_control_core::LATEST_FORMAT_LEVEL } else { report.level };
            members.push(v1::Member {
                id,
                address: node.addr.clone(),
                voter: voters.contains(&id),
                unresponsive: is_silent,
                entries_behind: lag,
                clock_ahead_ms,
                level,
                crypto_module: crate::fleet::crypto_modules::of_member(&self.leader, id),
            });
        }

        let open_groups = crate::convert::to_strings(&state.rule_options.open_groups);
        let rule_options = v1::RuleOptions {
            open_groups: Some(v1::GroupList { names: open_groups }),
            step_up: Some(state.rule_options.step_up),
        };

        // A restore that awaits its declaration takes precedence over any recorded divergence.
        let restore_undeclared = restore::awaits_restore_declaration(&state);
        let diverged = if restore_undeclared {
            restore::UNDECLARED_RESTORE_REASON.to_owned()
        } else {
            state.log.diverged.clone().unwrap_or_default()
        };

        let expiring = state.expiring_logins(self.leader.log_time()).into_iter();
        let expiring_logins = expiring.map(|(id, at)| (id.to_string(), at.0)).collect();

        let set_back = state.log.clock.set_backs.last();
        v1::ClusterStatusReply {
            node: metrics.id,
            rule_options: Some(rule_options),
            console_url: self.notifier.console_url.clone().unwrap_or_default(),
            two_administrators: state.needs_two_administrators(),
            leader: if is_led { metrics.current_leader.unwrap_or_default() } else { 0 },
            term: metrics.current_term,
            last_applied: metrics.last_applied.map_or(0, |id| id.index),
            last_event: state.last.0,
            last_event_hash: state.last_hash.0.to_vec(),
            epoch: state.epoch.0,
            members,
            last_event_in_lake: last_shipped,
            lake_problem,
            diverged,
            restore_undeclared,
            administrators: state.admins_able_to_log_in(self.leader.log_time()).count() as u64,
            level: state.log.level,
            now_micros: self.leader.now().0,
            log_ahead_ms: state.log.clock.at.since(self.leader.now()).0,
            clock_set_back_at_micros: set_back.map_or(0, |it| it.to.0),
            clock_set_back_ms: set_back.map_or(0, |it| it.step().0),
            expiring_logins,
            unconfirmed_approvers: unconfirmed_approvers(&state, self.leader.log_time()),
            last_backup_micros: self.local.last_backup_micros(&self.leader),
            cluster: Some(self.local.cluster_address(&self.leader, &self.keys)),
            keys: Some(rotation::key_status(&self.leader, &self.keys, &self.fleet)),
        }
    }
}
