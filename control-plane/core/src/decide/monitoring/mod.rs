//! Decides the commands for detection rules, alerts and the disclosure index.

mod alerts;
mod disclosures;
mod rules;

use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::command::monitoring::MonitoringCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_group_member, require_system_caller};
use crate::types::refusal::Refusal;

/// Checks a monitoring command, and returns the events to append to the log.
///
/// Monitoring covers the disclosure index, which records who saw which sensitive values, and the
/// detection rules, which scan audit records and raise alerts for their findings.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &MonitoringCommand,
) -> Result<Vec<Event>, Refusal> {
    match command {
        MonitoringCommand::SetDisclosureIndex { settings } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            disclosures::decide_settings(state, settings)
        }
        MonitoringCommand::RecordSearch { search, reason } => {
            disclosures::decide_search(state, (actor, at), search, reason)
        }
        MonitoringCommand::SetRules { files, disabled } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            rules::decide_settings(state, files.as_deref(), disabled.as_ref())
        }
        MonitoringCommand::CloseAlert { number, reason } => {
            alerts::decide_close(state, (actor, at), *number, reason)
        }
        MonitoringCommand::ReportFindings { source, findings, progress } => {
            require_system_caller(actor)?;

            // `progress` is how far the rule has read. A sender that does not learn whether its
            // report was logged repeats it. A report that does not advance the progress is
            // therefore a duplicate, and is ignored.
            if let Some(old) = state.log.monitoring.progress.get(&source.rule)
                && let Some(new) = progress
                && old.next_record >= new.next_record
            {
                return Ok(Vec::new());
            }

            let mut events = alerts::decide_findings(&state.log.monitoring, source, findings);
            if let Some(progress) = progress.clone() {
                let rules = [(source.rule.clone(), progress)].into();
                events.push(Event::DetectionsRan { rules });
            }
            Ok(events)
        }
        MonitoringCommand::ReportProgress { rules } => {
            require_system_caller(actor)?;
            Ok(vec![Event::DetectionsRan { rules: rules.clone() }])
        }
    }
}
