//! Alerts. A finding raises one, or repeats the open alert that has its rule and key. A person closes it.

use std::collections::BTreeMap;

use writ_model::detection::Finding;

use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_group_member;
use crate::types::monitoring::MonitoringState;
use crate::types::monitoring::alerts::AlertSource;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;
use crate::{GROUP_ADMINS, GROUP_AUDITORS};

/// The most open alerts of one rule. Further findings share one more alert.
const OPEN_PER_RULE_MAX: usize = 100;
/// The key of that alert.
const OVERFLOW_KEY: &str = "(too many open alerts)";

pub(super) fn decide_findings(
    state: &MonitoringState,
    source: &AlertSource,
    findings: &[Finding],
) -> Vec<Event> {
    let open =
        state.alerts.values().filter(|it| it.closed.is_none() && it.source.rule == source.rule);
    let mut numbers: BTreeMap<Vec<String>, u64> =
        open.map(|it| (it.finding.key.clone(), it.number)).collect();

    let mut last = state.last_alert;
    let mut merged = BTreeMap::<u64, Finding>::new();
    for mut finding in findings.iter().cloned() {
        if numbers.len() >= OPEN_PER_RULE_MAX && !numbers.contains_key(&finding.key) {
            finding.key = vec![OVERFLOW_KEY.to_owned()];
        }
        let number = *numbers.entry(finding.key.clone()).or_insert_with(|| {
            last = last.saturating_add(1);
            last
        });
        merged.entry(number).and_modify(|it| it.merge(&finding)).or_insert(finding);
    }

    let event = |(number, finding)| match number > state.last_alert {
        true => Event::AlertRaised { number, source: source.clone(), finding: Box::new(finding) },
        false => Event::AlertRepeated { number, finding: Box::new(finding) },
    };
    merged.into_iter().map(event).collect()
}

pub(super) fn decide_close(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    number: u64,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    require_group_member(state, actor, &[GROUP_ADMINS, GROUP_AUDITORS])?;
    let alert = state.alert(number)?;
    if let Some(closed) = &alert.closed {
        return Err(Refusal::Conflict(format!("{} has already closed alert {number}", closed.by)));
    }
    state.check_may_close_alert(actor, at, alert)?;
    check_length("the reason", reason)?;
    if reason.trim().is_empty() {
        return Err(Refusal::Invalid("give a reason for closing the alert".to_owned()));
    }
    Ok(vec![Event::AlertClosed { number, reason: reason.trim().to_owned() }])
}
