//! Looks up alerts, and who may close them or search the disclosure index.

use writ_model::principal::lake_reach::ENVIRONMENT_READER_PREFIX;
use writ_model::{DurationMs, EnvironmentName, PrincipalId, PrincipalKind, Timestamp};

use super::ControlState;
use super::callers::require_group_member;
use crate::types::actor::ActorName;
use crate::types::monitoring::MonitoringState;
use crate::types::monitoring::alerts::Alert;
use crate::types::refusal::Refusal;
use crate::{GROUP_ADMINS, GROUP_AUDITORS};

const HOUR: DurationMs = DurationMs::from_seconds(60 * 60);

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
        let refused = |why: &str| Err(Refusal::NotPermitted(id.to_string(), why.to_owned()));
        let is_same = |other: &PrincipalId| self.may_be_one_person(id, other, at);
        if !self.is_individual_human(id) {
            return refused("only a person can close an alert; log in under your own name");
        }

        let number = alert.number;
        if alert.finding.involved.contains(id) {
            return refused(&format!(
                "alert {number} is about you; ask another administrator or an auditor"
            ));
        }

        // Without the two-administrator rule, the only administrator holds the credentials of every service.
        let is_exempt = |other: &PrincipalId| {
            other.kind() == PrincipalKind::Service && !self.needs_two_administrators()
        };
        match alert.finding.involved.iter().find(|it| is_same(it) && !is_exempt(it)) {
            Some(other) => refused(&format!(
                "alert {number} is about {other}, whose credentials you may have held; ask another administrator or an auditor"
            )),
            None => Ok(()),
        }
    }

    /// Returns the environments in whose disclosures `id` may search. Being an administrator is not enough.
    pub fn searchable_environments<'s>(
        &'s self,
        id: &'s PrincipalId,
    ) -> impl Iterator<Item = &'s EnvironmentName> {
        self.environments.keys().filter(move |name| {
            self.is_member(id, &[GROUP_AUDITORS, &format!("{ENVIRONMENT_READER_PREFIX}{name}")])
        })
    }
}

/// Returns the start of an auditor's hour of searches at `at`, and the number of searches in it.
pub(crate) fn current_hour(
    state: &MonitoringState,
    auditor: &PrincipalId,
    at: Timestamp,
) -> (Timestamp, u32) {
    let known = state.searches.get(auditor).copied();
    known.filter(|(start, _)| at < start.plus(HOUR)).unwrap_or((at, 0))
}
