//! The checks that need only the control plane's view of the cluster.

use std::collections::BTreeSet;

use writ_model::crypto::{describes_fips_mode, module_description};
use writ_proto::v1;

use super::Report;
use crate::output::{format_ago, format_duration, format_relative};

const DAY_MICROS: i64 = 24 * 3_600 * 1_000_000;
/// A clock that is off by more gets a warning, in milliseconds.
const SKEW_WARNING_MS: u64 = 5_000;
/// A clock that is off by more fails, because tokens are then about to be refused.
const SKEW_FAILURE_MS: u64 = 30_000;
/// The longest acceptable wait of an audit record, in milliseconds.
const AUDIT_LAG_MS_MAX: u64 = 30_000;

/// Checks that the control plane has a leader, and enough healthy voters to survive a failure.
pub(super) fn check_control_plane_members(report: &mut Report, status: &v1::ClusterStatusReply) {
    const CHECK: &str = "control plane";
    const FAULT_TOLERANT_NODES_MIN: usize = 3;
    let members = &status.members;

    // The ID 0 means that there is no leader, and then the members' state is unknown.
    if status.leader == 0 {
        let fix = "Start the stopped nodes; `writ cluster status` lists all nodes.";
        report.fail(CHECK, "there is no leader", fix);
        return;
    }

    for member in members {
        let v1::Member { id, address, .. } = member;
        if member.unresponsive {
            let fix = format!(
                "Start it, and check that the leader can reach it. If it is gone, run `writ cluster remove {id}`."
            );
            report.fail(CHECK, format!("node {id} at {address} does not answer the leader"), fix);
        } else if !member.voter {
            let fix = format!("If this lasts, run `writ cluster promote {id}`.");
            report.warn(CHECK, format!("node {id} is not a voter yet"), fix);
        }
    }

    if members.len() < FAULT_TOLERANT_NODES_MIN {
        let fix = "For production, add nodes with `writ join-token control-plane`.";
        report.warn(CHECK, "with fewer than 3 nodes, it cannot survive the loss of one", fix);
    }

    // A level is a version of the event log's format. After a rolling upgrade, every node supports
    // a higher level than the log uses, until an administrator finalizes the upgrade.
    let are_all_upgraded = members.iter().all(|member| member.level > status.level);
    if members.len() > 1 && are_all_upgraded {
        let fix = "When you no longer need to roll back, run `writ cluster finalize`.";
        report.warn(CHECK, "all nodes are upgraded, but the new features are off", fix);
    }

    let voter_count = members.iter().filter(|member| member.voter).count();
    let summary = format!("{voter_count} voters; node {} is the leader", status.leader);
    report.pass_if_no_findings(CHECK, summary);
}

/// Checks that there is an edge and a lake, and that every such node is in service.
pub(super) fn check_edges_and_lakes(report: &mut Report, reply: &v1::ListEdgesReply) {
    const CHECK: &str = "edges and lakes";

    // The reply lists lakes as well as edges.
    let nodes = &reply.edges;
    let has_node = |kind: v1::NodeKind| nodes.iter().any(|node| node.kind() == kind);
    if !has_node(v1::NodeKind::Lake) {
        report.fail(CHECK, "there is no lake", "Add one with `writ join-token lake`.");
    }
    if !has_node(v1::NodeKind::Edge) {
        let fix = "Add one with `writ join-token edge --environment NAME`.";
        report.fail(CHECK, "there is no edge", fix);
    }

    // Only the first problem of each node is reported.
    for node in nodes {
        let id = &node.id;
        if !node.connected {
            let fix = format!(
                "Start it, and check that it can reach the control plane. Only if its machine and data are gone for good, run `writ edges remove --force {id}`."
            );
            report.fail(CHECK, format!("{id} is not connected"), fix);
        } else if node.epoch_rejected > 0 {
            let message = format!("{id} rejected the configuration: {}", node.reject_reason);
            report.fail(CHECK, message, "Upgrade that node, or undo the last change.");
        } else if !node.drained_by.is_empty() {
            let fix = format!("After the maintenance, run `writ edges resume {id}`.");
            report.warn(CHECK, format!("{id} is drained"), fix);
        }
    }

    report.pass_if_no_findings(CHECK, format!("all {} are connected", nodes.len()));
}

/// Checks the nodes' certificates, and the client's copy of the CA, which expires at `ca_expiry`.
pub(super) fn check_certificates(
    report: &mut Report,
    status: &v1::ClusterStatusReply,
    nodes: &[v1::EdgeStatus],
    ca_expiry: Option<i64>,
) {
    const CHECK: &str = "certificates";
    const CA_WARNING_MICROS: i64 = 90 * DAY_MICROS;
    let now = status.now_micros;

    // A node renews its certificate while more than two days are left.
    let renewal_horizon = now + 2 * DAY_MICROS;
    for node in nodes {
        if node.certificate_expires_at_micros < renewal_horizon {
            let id = &node.id;
            let expiry = format_relative(node.certificate_expires_at_micros, now);
            let message =
                format!("the certificate of {id} was not renewed; its expiry is {expiry}");
            report.fail(CHECK, message, "Start the node, and look for renewal errors in its log.");
        }
    }

    if let Some(expiry) = ca_expiry
        && expiry < now + CA_WARNING_MICROS
    {
        let message = format!("the expiry of the CA is {}", format_relative(expiry, now));
        let fix = "Run `writ cluster rotate-keys`, and distribute the new ca.pem.";
        report.warn(CHECK, message, fix);
    }

    if let Some(keys) = &status.keys
        && !keys.exposed_to_nodes.is_empty()
    {
        let fix = "Unless you have erased that disk, run `writ cluster rotate-keys`.";
        report.warn(CHECK, "the disk of a former node holds the current keys", fix);
    }

    report.pass_if_no_findings(CHECK, "those of the CA, the edges and the lake are valid");
}

/// Compares the clock of each node, and of this machine, with the leader's. `local_now` is this
/// machine's time when it received `status`, in microseconds.
pub(super) fn check_clock_skew(
    report: &mut Report,
    status: &v1::ClusterStatusReply,
    nodes: &[v1::EdgeStatus],
    local_now: i64,
) {
    const CHECK: &str = "clocks";

    // Collect how far each clock is ahead. A negative value means that it is behind.
    let mut clocks = Vec::new();
    for member in &status.members {
        clocks.push((format!("node {}", member.id), member.clock_ahead_ms));
    }
    for node in nodes.iter().filter(|node| node.connected) {
        clocks.push((node.id.clone(), node.clock_ahead_ms));
    }
    let local_ahead_ms = (local_now - status.now_micros) / 1_000;
    clocks.push(("this machine".to_owned(), local_ahead_ms));
    clocks.push(("the event log".to_owned(), status.log_ahead_ms.try_into().unwrap_or(i64::MAX)));

    for (name, ahead_ms) in clocks {
        let skew_ms = ahead_ms.unsigned_abs();
        if skew_ms <= SKEW_WARNING_MS {
            continue;
        }
        let severity = if skew_ms > SKEW_FAILURE_MS {
            super::Severity::Failure
        } else {
            super::Severity::Warning
        };

        let skew = format_duration(skew_ms);
        let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let message = format!("the clock of {name} is {skew} {direction} the leader's");
        let fix = "Enable time synchronization on both machines: `timedatectl set-ntp true`.";
        report.add(severity, CHECK, message, fix);
    }

    let mut summary = "all agree with the leader's".to_owned();
    if status.clock_set_back_ms > 0 {
        let step = format_duration(status.clock_set_back_ms);
        let when = format_ago(status.clock_set_back_at_micros, status.now_micros);
        summary = format!("{summary}, which was set back by {step} ({when})");
    }
    report.pass_if_no_findings(CHECK, summary);
}

/// Checks that the control plane's events and the edges' audit records reach the lake in time.
pub(super) fn check_audit_delivery(
    report: &mut Report,
    status: &v1::ClusterStatusReply,
    nodes: &[v1::EdgeStatus],
) {
    const CHECK: &str = "audit lag";

    // The control plane must have the lake's address, and must be able to deliver to it.
    let lake_address = match &status.cluster {
        Some(cluster) => cluster.lake_ingest.as_str(),
        None => "",
    };
    if lake_address.is_empty() {
        let fix = "Set lake_ingest on every control plane node, and restart it.";
        report.fail(CHECK, "the control plane sends its events to no lake", fix);
    } else if !status.lake_problem.is_empty() {
        let problem = &status.lake_problem;
        let message = format!("the control plane's events do not reach the lake: {problem}");
        let fix =
            format!("Check that the lake runs, and that the leader can reach {lake_address}.");
        report.fail(CHECK, message, fix);
    }

    // A node that is not connected is reported by another check.
    for node in nodes.iter().filter(|node| node.connected) {
        let id = &node.id;
        if !node.diverged.is_empty() {
            let message = format!("the lake refuses the records of {id}: {}", node.diverged);
            let fix = "See \"If an edge and the lake disagree\" in the operations guide.";
            report.fail(CHECK, message, fix);
        } else if node.audit_lag_ms > AUDIT_LAG_MS_MAX {
            let lag = format_duration(node.audit_lag_ms);
            let message = format!("records of {id} have waited {lag} for the lake");
            let fix =
                "Check that the lake runs, and that the edge can reach its lake_ingest address.";
            report.fail(CHECK, message, fix);
        }
    }

    let lag_max = format_duration(AUDIT_LAG_MS_MAX);
    report.pass_if_no_findings(CHECK, format!("no record has waited longer than {lag_max}"));
}

/// Reports the cryptographic modules, and the nodes that are not in FIPS mode while others are.
pub(super) fn check_cryptography(
    report: &mut Report,
    status: &v1::ClusterStatusReply,
    nodes: &[v1::EdgeStatus],
) {
    const CHECK: &str = "cryptography";

    let members =
        status.members.iter().map(|it| (format!("node {}", it.id), it.crypto_module.clone()));
    let others = nodes.iter().map(|it| (it.id.clone(), it.crypto_module.clone()));
    let mut modules: Vec<(String, String)> = members.chain(others).collect();
    modules.retain(|(_, module)| !module.is_empty());

    if modules.iter().any(|(_, module)| describes_fips_mode(module)) {
        modules.push(("this command".to_owned(), module_description()));
        for (name, module) in modules.iter().filter(|(_, module)| !describes_fips_mode(module)) {
            let message = format!("{name} uses {module}, but other nodes are in FIPS mode");
            report.warn(CHECK, message, "Install the FIPS build there.");
        }
    }

    let distinct: BTreeSet<String> = modules.into_iter().map(|(_, module)| module).collect();
    report.pass_if_no_findings(CHECK, Vec::from_iter(distinct).join(", "));
}

pub(super) fn check_backup(report: &mut Report, status: &v1::ClusterStatusReply) {
    const CHECK: &str = "backup";
    let fix = "On a control plane machine, run `sudo -u writ writ cluster backup /var/backups/writ/$(date +%F)` every day.";
    let last = format!(
        "the last one was made {}",
        format_ago(status.last_backup_micros, status.now_micros)
    );
    match status.last_backup_micros {
        0 => report.warn(
            CHECK,
            "the control plane has never been backed up, or not since it was restored",
            fix,
        ),
        at if at < status.now_micros - 2 * DAY_MICROS => report.warn(CHECK, last, fix),
        _ => report.pass_if_no_findings(CHECK, last),
    }
}

/// Reports the states that only a command on a control plane machine ends.
pub(super) fn check_manual_recovery_needed(report: &mut Report, status: &v1::ClusterStatusReply) {
    if status.restore_undeclared {
        let fix = "If you started the control plane from an older copy, run `writ cluster declare-restore` on its machines. Otherwise rotate the keys and remove the node.";
        report.fail(
            "restore",
            "a node has a newer configuration than the control plane, and gets no updates",
            fix,
        );
    }

    for (user, expires_at) in &status.expiring_logins {
        let expiry = format_relative(*expires_at, status.now_micros);
        let fix = format!(
            "Ask {user} to run `writ login`, or to sign in to the console. That renews the key."
        );
        report.warn("login keys", format!("the login key of {user} expires {expiry}"), fix);
    }

    for user in &status.unconfirmed_approvers {
        let fix = format!(
            "Ask that person for the fingerprint in `writ whoami`. An administrator other than the inviter then runs `writ identities confirm {user} --fingerprint FINGERPRINT`."
        );
        report.warn("login keys", format!("a login key of {user} is unconfirmed"), fix);
    }

    if status.two_administrators && status.administrators < 2 {
        let fix = "On a control plane machine, run `writ cluster recover USER` to invite the other one again, or `writ cluster recover --single-administrator`.";
        report.fail(
            "administrators",
            "the two-administrator rule is on, but fewer than two administrators can log in",
            fix,
        );
    }

    report.pass_if_no_findings(
        "administrators",
        crate::commands::cluster::describe_two_admin_rule(status.two_administrators),
    );
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    const NOW: i64 = 1_000 * DAY_MICROS;

    /// Returns the checks that do not pass after `damage` was done to a healthy cluster.
    fn failing_checks(
        damage: impl FnOnce(&mut v1::ClusterStatusReply, &mut v1::EdgeStatus),
    ) -> Vec<(&'static str, Severity)> {
        let mut status = v1::ClusterStatusReply {
            leader: 1,
            members: (1..=3)
                .map(|id| v1::Member { id, voter: true, ..Default::default() })
                .collect(),
            now_micros: NOW,
            last_backup_micros: NOW - DAY_MICROS,
            cluster: Some(v1::ClusterAddress {
                lake_ingest: "lake:7402".into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let node = |kind: v1::NodeKind| v1::EdgeStatus {
            kind: kind.into(),
            connected: true,
            certificate_expires_at_micros: NOW + 3 * DAY_MICROS,
            ..Default::default()
        };
        let mut edge = node(v1::NodeKind::Edge);
        damage(&mut status, &mut edge);
        let edges = vec![edge, node(v1::NodeKind::Lake)];
        let mut report = Report::default();
        check_control_plane_members(&mut report, &status);
        check_certificates(&mut report, &status, &edges, None);
        check_clock_skew(&mut report, &status, &edges, NOW);
        check_audit_delivery(&mut report, &status, &edges);
        check_backup(&mut report, &status);
        check_cryptography(&mut report, &status, &edges);
        check_edges_and_lakes(&mut report, &v1::ListEdgesReply { edges, epoch: 0 });
        report
            .0
            .iter()
            .filter(|it| it.severity != Severity::Ok)
            .map(|it| (it.check, it.severity))
            .collect()
    }

    #[test]
    fn each_cluster_fault_triggers_only_its_own_check() {
        use Severity::{Failure, Warning};
        assert_eq!(failing_checks(|_, _| {}), []);
        assert_eq!(
            failing_checks(|status, _| status.members[2].unresponsive = true),
            [("control plane", Failure)]
        );
        assert_eq!(
            failing_checks(|status, _| status.members.truncate(1)),
            [("control plane", Warning)]
        );
        assert_eq!(
            failing_checks(|status, _| status.last_backup_micros -= 2 * DAY_MICROS),
            [("backup", Warning)]
        );
        assert_eq!(
            failing_checks(|status, _| status.now_micros += 60_000_000),
            [("clocks", Failure)]
        );
        assert_eq!(failing_checks(|_, edge| edge.clock_ahead_ms = -9_000), [("clocks", Warning)]);
        assert_eq!(
            failing_checks(|_, edge| edge.connected = false),
            [("edges and lakes", Failure)]
        );
        let mixed = failing_checks(|status, edge| {
            status.members[0].crypto_module = "AWS-LC-FIPS 4.2.0 (FIPS mode)".into();
            edge.crypto_module = "AWS-LC 5.1.0 (not in FIPS mode)".into();
        });
        assert_eq!(mixed.first(), Some(&("cryptography", Warning)));
        assert_eq!(failing_checks(|_, edge| edge.audit_lag_ms = 60_000), [("audit lag", Failure)]);
        assert_eq!(
            failing_checks(|_, edge| edge.certificate_expires_at_micros = NOW),
            [("certificates", Failure)]
        );
    }
}
