//! `writ doctor`: checks an installation, and says how to fix each problem. It changes nothing.

mod cluster;
mod databases;
pub(crate) mod machine;
mod web;

use writ_proto::v1;

use crate::client;
use crate::doctor_report::{Report, Severity};
use crate::failure::{CommandOutcome, Result};
use crate::output::now_micros;
use crate::settings::ClientSettings;

/// Runs `writ doctor`.
pub(crate) async fn run(settings: &ClientSettings) -> CommandOutcome {
    let mut report = Report::default();
    let has_services = machine::check_local_services(&mut report).await;
    if !settings.has_login() {
        let severity = if has_services { Severity::Warning } else { Severity::Failure };
        report.add(
            severity,
            "control plane",
            "you are not logged in, so the cluster was not checked",
            "Run `writ doctor` where an administrator is logged in, such as the machine that ran `writ init`.",
        );
    } else if let Err(failure) = check_cluster(&mut report, settings).await {
        let fix = "Only an administrator can check the cluster. If you are one, see `journalctl -u writ-control-plane`.";
        report.fail("control plane", failure.to_string(), fix);
    }

    report.print(settings.format);
    if report.count_with_severity(Severity::Failure) == 0 {
        CommandOutcome::Done
    } else {
        CommandOutcome::No
    }
}

/// Runs all checks that need the control plane, and adds their findings to `report`.
async fn check_cluster(report: &mut Report, settings: &ClientSettings) -> Result<()> {
    let mut admin = client::connect(settings).await?;
    let status = admin.cluster_status(v1::Empty {}).await?.into_inner();

    // The local time is read right after the reply, so that the two clocks can be compared.
    let local_now = now_micros();

    // Without a leader, the remaining checks are skipped.
    cluster::check_control_plane_members(report, &status);
    let has_leader = status.leader != 0;
    if !has_leader {
        return Ok(());
    }

    let edges_reply = admin.list_edges(v1::Empty {}).await?.into_inner();
    let nodes = &edges_reply.edges;
    cluster::check_edges_and_lakes(report, &edges_reply);
    machine::check_client_ports_reachable(report, &status, nodes).await;

    // Check the cluster's own certificates, and then those of its web servers.
    let ca_expiry = machine::ca_expiry(settings.ca_path()?);
    cluster::check_certificates(report, &status, nodes, ca_expiry);
    let mcp_servers = admin.list_delegations(v1::Empty {}).await?.into_inner().endpoints;
    web::check_certificates(report, &status, &mcp_servers).await;

    cluster::check_clock_skew(report, &status, nodes, local_now);
    cluster::check_audit_delivery(report, &status, nodes);
    cluster::check_cryptography(report, &status, nodes);
    cluster::check_backup(report, &status);
    cluster::check_manual_recovery_needed(report, &status);

    let environments = admin.list_environments(v1::Empty {}).await?.into_inner().environments;
    databases::check_environments_protected(report, &environments);

    let entries = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    databases::check_reachability_and_roles(report, settings, &entries, nodes).await;
    Ok(())
}
