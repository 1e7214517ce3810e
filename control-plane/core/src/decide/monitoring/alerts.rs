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

/// Turns the `findings` of one detection rule into alerts. A finding repeats the rule's open alert
/// that has the same key, or else raises a new alert.
pub(super) fn decide_findings(
    state: &MonitoringState,
    source: &AlertSource,
    findings: &[Finding],
) -> Vec<Event> {
    let open_alerts = state
        .alerts
        .values()
        .filter(|alert| alert.closed.is_none() && alert.source.rule == source.rule);
    let mut numbers_by_key: BTreeMap<Vec<String>, u64> =
        open_alerts.map(|alert| (alert.finding.key.clone(), alert.number)).collect();

    // Assign each finding to an alert number, and merge the findings that get the same number.
    let mut last_number = state.last_alert;
    let mut merged = BTreeMap::<u64, Finding>::new();
    for mut finding in findings.iter().cloned() {
        // Once the rule has too many open alerts, all new keys share one overflow alert.
        let is_at_limit = numbers_by_key.len() >= OPEN_PER_RULE_MAX;
        if is_at_limit && !numbers_by_key.contains_key(&finding.key) {
            finding.key = vec![OVERFLOW_KEY.to_owned()];
        }

        let number = match numbers_by_key.get(&finding.key).copied() {
            Some(number) => number,
            None => {
                last_number = last_number.saturating_add(1);
                numbers_by_key.insert(finding.key.clone(), last_number);
                last_number
            }
        };
        merged.entry(number).and_modify(|earlier| earlier.merge(&finding)).or_insert(finding);
    }

    let mut events = Vec::new();
    for (number, finding) in merged {
        let finding = Box::new(finding);
        let is_new_alert = number > state.last_alert;
        if is_new_alert {
            events.push(Event::AlertRaised { number, source: source.clone(), finding });
        } else {
            events.push(Event::AlertRepeated { number, finding });
        }
    }
    events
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
