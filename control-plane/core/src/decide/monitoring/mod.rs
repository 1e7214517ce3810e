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

            let known = state.log.monitoring.progress.get(&source.rule);
            // A run whose report had an unknown outcome is repeated.
            if known
                .zip(progress.as_ref())
                .is_some_and(|(old, new)| old.next_record >= new.next_record)
            {
                return Ok(Vec::new());
            }

            let mut events = alerts::decide_findings(&state.log.monitoring, source, findings);
            let rules = progress.clone().map(|it| [(source.rule.clone(), it)].into());
            events.extend(rules.map(|rules| Event::DetectionsRan { rules }));
            Ok(events)
        }
        MonitoringCommand::ReportProgress { rules } => {
            require_system_caller(actor)?;
            Ok(vec![Event::DetectionsRan { rules: rules.clone() }])
        }
    }
}
