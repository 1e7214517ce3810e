//! The background task that announces the expiry of login keys.

use std::sync::Arc;
use std::time::Duration;

use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::AlertSource;
use writ_control_core::{ActorName, Command, ControlState};
use writ_model::Timestamp;
use writ_model::detection::{Finding, Severity};

use super::LeaderHandle;

const CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The rule name of the alerts. No file can have this name.
const RULE: &str = "(login keys)";

/// Raises one alert for each user who will soon be unable to log in, while this node is the leader.
pub(crate) async fn announce_expiring_logins(leader: Arc<LeaderHandle>) {
    loop {
        leader.wait_until_leader().await;

        let findings = unannounced_expiries(&leader.state(), leader.log_time());
        if !findings.is_empty() {
            let title = "Login key expires soon".to_owned();
            let source = AlertSource { rule: RULE.to_owned(), title, severity: Severity::Low };
            let command = MonitoringCommand::ReportFindings { source, findings, progress: None };
            if let Err(error) = leader.submit(ActorName::System, Command::Monitoring(command)).await
            {
                tracing::warn!(%error, "could not announce the expiry of login keys");
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn unannounced_expiries(state: &ControlState, now: Timestamp) -> Vec<Finding> {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

    let mut findings = Vec::new();
    for (user, expires_at) in state.expiring_logins(now) {
        let key = vec![user.to_string(), expires_at.0.to_string()];
        if state.log.monitoring.alerts.values().any(|alert| alert.finding.key == key) {
            continue;
        }

        let days = writ_model::text::pluralize(expires_at.since(now).0.div_ceil(DAY_MS), "day");
        let summary = format!(
            "The login key of {user} expires within {days}, unless that user logs in before."
        );
        findings.push(Finding { key, summary, at: now, count: 1, ..Finding::default() });
    }
    findings
}
