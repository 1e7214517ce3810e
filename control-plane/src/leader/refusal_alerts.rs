//! Alerts about refused commands of nodes and of the system. No person sees the reply to such a command.

use writ_control_core::approvals::{ApprovalCommand, DeploymentCommand};
use writ_control_core::databases::DatabaseCommand;
use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::AlertSource;
use writ_control_core::{ActorName, Command, Refusal};
use writ_model::Timestamp;
use writ_model::detection::{Finding, Severity};

use super::refusal_log::command_name;

/// A description of a command that no principal sent. It contains none of the command's secrets.
pub(super) struct UnattendedCommand {
    /// The command's name and its sender.
    pub(super) name: String,
    subject: CommandSubject,
}

enum CommandSubject {
    /// The report on a deployment, with the columns that it asks to mask and their tags.
    DeploymentReport {
        copies: Vec<String>,
    },
    /// The tags that an edge has detected.
    ClassificationReport,
    Other,
}

impl UnattendedCommand {
    pub(super) fn describe(actor: &ActorName, command: &Command) -> Self {
        if let Command::Approvals(ApprovalCommand::Deployment { id, command }) = command
            && let DeploymentCommand::Report(report) = command
        {
            let copies = report.copies.iter().map(|(column, tag)| format!("{column} ({tag})"));
            let name = format!("report on deployment {id} from {actor}");
            return Self {
                name,
                subject: CommandSubject::DeploymentReport { copies: copies.collect() },
            };
        }

        let subject = match command {
            Command::Databases(DatabaseCommand::ReportClassification { .. }) => {
                CommandSubject::ClassificationReport
            }
            _ => CommandSubject::Other,
        };
        Self { name: format!("{} from {actor}", command_name(command)), subject }
    }

    /// Returns the text of the alert. Returns `None` if the refusal is an ordinary answer that the
    /// sender acts on, such as that a grant was already used or that a database was removed.
    pub(super) fn alert_summary(&self, refusal: &Refusal) -> Option<String> {
        let consequence = match (&self.subject, refusal) {
            (CommandSubject::DeploymentReport { copies }, _) if !copies.is_empty() => {
                format!(
                    ". Unmasked copies of sensitive columns ({}): {}",
                    copies.len(),
                    copies.join(", ")
                )
            }
            (CommandSubject::DeploymentReport { .. }, _)
            | (CommandSubject::ClassificationReport, Refusal::Invalid(_))
            | (_, Refusal::NotExempt { .. }) => String::new(),
            (CommandSubject::ClassificationReport | CommandSubject::Other, _) => return None,
        };

        Some(
            format!("Refused {}: {refusal}{consequence}", self.name).replace(char::is_control, " "),
        )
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
