//! Alerts about refused commands of nodes and of the system. No person sees the reply to such a command.

use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::approvals::deployments::DeploymentCommand;
use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::AlertSource;
use writ_control_core::{ActorName, Command, Refusal};
use writ_model::Timestamp;
use writ_model::detection::{Finding, Severity};

use super::refusal_log::{command_name, truncate_reason};

/// A description of a command that no principal sent. It contains none of the command's secrets.
pub(super) struct UnattendedCommand {
    /// The command's name and its sender.
    pub(super) name: String,
    /// For the report on a deployment: the columns that it asks to mask, each with its tag.
    reported_copies: Option<Vec<String>>,
}

impl UnattendedCommand {
    pub(super) fn describe(actor: &ActorName, command: &Command) -> Self {
        if let Command::Approvals(ApprovalCommand::Deployment { id, command }) = command
            && let DeploymentCommand::Report(report) = command
        {
            let copies = report.copies.iter().map(|(column, tag)| format!("{column} ({tag})"));
            let name = format!("report on deployment {id} from {actor}");
            return Self { name, reported_copies: Some(copies.collect()) };
        }

        Self { name: format!("{} from {actor}", command_name(command)), reported_copies: None }
    }

    /// Returns the text of the alert. Returns `None` if the refusal is an ordinary answer that the
    /// sender acts on, such as that a grant was already used.
    pub(super) fn alert_summary(&self, refusal: &Refusal) -> Option<String> {
        if self.reported_copies.is_none() && !matches!(refusal, Refusal::NotExempt { .. }) {
            return None;
        }

        let mut summary = format!("Refused {}: {refusal}", self.name);
        if let Some(copies) = &self.reported_copies
            && !copies.is_empty()
        {
            summary += ". These copies of sensitive columns are not masked: ";
            summary += &copies.join(", ");
        }
        Some(truncate_reason(&summary).replace(char::is_control, " "))
    }

    /// Returns the command that raises the alert, or repeats it while it is open.
    pub(super) fn into_alert(self, summary: String, at: Timestamp) -> Command {
        let source = AlertSource {
            rule: "refused-node-command".to_owned(),
            title: "The control plane refused one of Writ's own commands".to_owned(),
            severity: Severity::High,
        };
        let finding = Finding { key: vec![self.name], summary, at, count: 1, ..Finding::default() };

        let findings = vec![finding];
        Command::Monitoring(MonitoringCommand::ReportFindings { source, findings, progress: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_by_the_two_administrator_rule_alerts_and_an_ordinary_answer_does_not() {
        let command =
            UnattendedCommand::describe(&ActorName::System, &ApprovalCommand::ExpireDue.into());
        let by_rule = Refusal::NotExempt { actor: "system".into(), event: "database_set".into() };

        let summary = command.alert_summary(&by_rule).expect("an alert");
        assert!(summary.contains("expire due") && summary.contains("database_set"), "{summary}");
        assert_eq!(command.alert_summary(&Refusal::Conflict("already used".into())), None);
    }
}
