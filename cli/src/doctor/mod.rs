//! `writ doctor`: checks an installation, and says how to fix each problem. It changes nothing.

mod cluster;
mod databases;
pub(crate) mod machine;
mod web;

use serde_json::{Value, json};
use writ_proto::v1;

use crate::client;
use crate::failure::{CommandOutcome, Result};
use crate::output::{OutputFormat, now_micros, print_json, say};
use crate::settings::ClientSettings;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Ok,
    Warning,
    Failure,
}

/// The result of one check.
#[derive(Debug)]
struct Finding {
    severity: Severity,
    check: &'static str,
    message: String,
    /// What to do about it. Empty if the check passed.
    fix: String,
}

/// The findings so far, in the order in which they are shown.
#[derive(Debug, Default)]
struct Report(Vec<Finding>);

impl Report {
    fn add(
        &mut self,
        severity: Severity,
        check: &'static str,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        self.0.push(Finding { severity, check, message: message.into(), fix: fix.into() });
    }

    fn warn(&mut self, check: &'static str, message: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Warning, check, message, fix);
    }

    fn fail(&mut self, check: &'static str, message: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Failure, check, message, fix);
    }

    /// Records that `check` passed, unless it has found a problem.
    fn pass_if_no_findings(&mut self, check: &'static str, message: impl Into<String>) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.add(Severity::Ok, check, message, "");
        }
    }

    fn count_with_severity(&self, severity: Severity) -> usize {
        self.0.iter().filter(|finding| finding.severity == severity).count()
    }

    fn print(&self, format: OutputFormat) {
        let status = |finding: &Finding| match finding.severity {
            Severity::Ok => "ok",
            Severity::Warning => "warn",
            Severity::Failure => "fail",
        };

        if format == OutputFormat::Json {
            let row = |it: &Finding| json!({ "status": status(it), "check": it.check, "message": it.message, "fix": it.fix });
            return print_json(&self.0.iter().map(row).collect::<Value>());
        }

        for finding in &self.0 {
            say!(
                "{:<5} {:<16} {}",
                status(finding),
                finding.check,
                finding.message.replace('\n', " ")
            );
            if !finding.fix.is_empty() {
                say!("{:22} → {}", "", finding.fix);
            }
        }

        match (
            self.count_with_severity(Severity::Failure),
            self.count_with_severity(Severity::Warning),
        ) {
            (0, 0) => say!("\nAll checks passed."),
            (failures, warnings) => say!("\nFailures: {failures}. Warnings: {warnings}."),
        }
    }
}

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

async fn check_cluster(report: &mut Report, settings: &ClientSettings) -> Result<()> {
    let mut admin = client::connect(settings).await?;
    let status = admin.cluster_status(v1::Empty {}).await?.into_inner();
    let local_now = now_micros();
    cluster::check_control_plane_members(report, &status);
    if status.leader == 0 {
        return Ok(());
    }

    let nodes = admin.list_edges(v1::Empty {}).await?.into_inner();
    cluster::check_edges_and_lakes(report, &nodes);
    machine::check_client_ports_reachable(report, &status, &nodes.edges).await;
    cluster::check_certificates(
        report,
        &status,
        &nodes.edges,
        machine::ca_expiry(settings.ca_path()?),
    );

    let mcp_servers = admin.list_delegations(v1::Empty {}).await?.into_inner().endpoints;
    web::check_certificates(report, &status, &mcp_servers).await;

    cluster::check_clock_skew(report, &status, &nodes.edges, local_now);
    cluster::check_audit_delivery(report, &status, &nodes.edges);
    cluster::check_backup(report, &status);
    cluster::check_manual_recovery_needed(report, &status);

    let environments = admin.list_environments(v1::Empty {}).await?.into_inner().environments;
    databases::check_environments_protected(report, &environments);
    let databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    databases::check_reachability_and_roles(report, settings, &databases, &nodes.edges).await;
    Ok(())
}
