//! Alerts. A finding raises one, or repeats the open alert that has its rule and key. A person closes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::detection::{Finding, Severity};
use writ_model::{PrincipalId, Timestamp};

use super::MonitoringState;
use crate::decide::{CommandContext, check_length, require_group_member};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event};
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_AUDITORS};

/// The most open alerts of one rule. Further findings share one more alert.
const OPEN_PER_RULE_MAX: usize = 100;
/// The key of that alert.
const OVERFLOW_KEY: &str = "(too many open alerts)";
/// The number of closed alerts that the state keeps. The log has all of them.
const CLOSED_KEPT_MAX: usize = 500;

/// The rule that an alert comes from. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertSource {
    /// The rule's name.
    pub rule: String,
    /// The alert's title.
    pub title: String,
    /// The alert's severity.
    pub severity: Severity,
}

/// An alert with all its repeats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The alert's number.
    pub number: u64,
    /// Its rule.
    pub source: AlertSource,
    /// Its findings, merged.
    pub finding: Finding,
    /// The time at which it was raised.
    pub raised_at: Timestamp,
    /// `None` while it is open.
    pub closed: Option<AlertClosure>,
}

/// The end of an alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertClosure {
    /// The person who closed it.
    pub by: ActorName,
    /// The time.
    pub at: Timestamp,
    /// The person's reason.
    pub reason: String,
}

impl ControlState {
    /// Returns the alert with this number.
    pub fn alert(&self, number: u64) -> Result<&Alert, Refusal> {
        self.log.monitoring.alerts.get(&number).ok_or_else(|| Refusal::NotFound {
            kind: "alert",
            name: number.to_string(),
            list: "writ alerts list --all",
        })
    }

    /// Fails unless `actor` may close `alert`.
    pub fn check_may_close_alert(
        &self,
        actor: &ActorName,
        at: Timestamp,
        alert: &Alert,
    ) -> Result<(), Refusal> {
        let id = require_group_member(self, actor, &[GROUP_ADMINS, GROUP_AUDITORS])?;
        let refused = |why: &str| Err(Refusal::NotAReviewer(id.to_string(), why.to_owned()));
        let is_same = |other: &PrincipalId| self.may_be_one_person(id, other, at);
        if !self.is_individual_human(id) {
            return refused("only a person can close an alert; log in under your own name");
        }
        if alert.finding.involved.contains(id) {
            return refused("the alert is about you; ask another administrator or an auditor");
        }
        match alert.finding.involved.iter().find(|it| is_same(it)) {
            Some(other) => refused(&format!(
                "the alert is about {other}, and one person could be acting as both of you; ask another administrator or an auditor"
            )),
            None => Ok(()),
        }
    }
}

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

pub(super) fn evolve(state: &mut MonitoringState, envelope: &EventEnvelope) {
    let by = envelope.actor.clone();
    let at = envelope.at;

    match envelope.event.clone() {
        Event::AlertRaised { number, source, finding } => {
            let alert = Alert { number, source, finding: *finding, raised_at: at, closed: None };
            state.alerts.insert_mut(number, alert);
            state.last_alert = number;
        }
        Event::AlertRepeated { number, finding } => {
            state.alerts.get_mut(&number).into_iter().for_each(|it| it.finding.merge(&finding));
        }
        Event::AlertClosed { number, reason } => {
            if let Some(alert) = state.alerts.get_mut(&number) {
                alert.closed = Some(AlertClosure { by, at, reason });
            }

            let closed =
                state.alerts.values().filter_map(|it| Some((it.closed.as_ref()?.at, it.number)));
            let closed: Vec<_> = closed.collect();
            if closed.len() > CLOSED_KEPT_MAX
                && let Some((_, oldest)) = closed.iter().min()
            {
                state.alerts.remove_mut(oldest);
            }
        }
        _ => {}
    }
}
