//! The settings of the disclosure index, and the searches in it.

use serde::{Deserialize, Serialize};
use writ_model::disclosure::DisclosureSettings;
use writ_model::principal::lake_reach::ENVIRONMENT_READER_PREFIX;
use writ_model::{DurationMs, EnvironmentName, PrincipalId, PrincipalKind, Timestamp};

use super::MonitoringState;
use crate::GROUP_AUDITORS;
use crate::databases::classifications::check_tag_typo;
use crate::decide::{CommandContext, check_length};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The most values in one search, and the most searches of one auditor in an hour. Without limits, an auditor could find the
/// value behind a digest by trying all national IDs.
const SEARCH_VALUES_MAX: usize = 10;
const SEARCHES_PER_HOUR_MAX: u32 = 100;
const HOUR: DurationMs = DurationMs::from_seconds(60 * 60);
/// The most tags, and the most services, in the settings.
const SELECTED_MAX: usize = 1_000;

/// A search in the disclosure index. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "question", deny_unknown_fields)]
pub enum DisclosureSearch {
    /// Who saw these values? The log has only their number.
    Disclosed {
        /// The number of values.
        value_count: usize,
    },
    /// Whose data did this principal see?
    Exposure {
        /// The principal.
        principal: PrincipalId,
    },
}

impl ControlState {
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

pub(super) fn decide_settings(
    state: &ControlState,
    settings: &DisclosureSettings,
) -> Result<Vec<Event>, Refusal> {
    let old = &*state.log.monitoring.disclosure_index;
    if settings.tags.len().max(settings.services.len()) > SELECTED_MAX {
        return Err(Refusal::Invalid(format!("select at most {SELECTED_MAX} tags and services")));
    }

    // A misspelled name would silently index nothing.
    settings.tags.difference(&old.tags).try_for_each(|tag| check_tag_typo(state, tag))?;
    for id in settings.services.difference(&old.services) {
        if id.kind() != PrincipalKind::Service {
            return Err(Refusal::Invalid(format!(
                "{id} is not a service; users and agents are always indexed"
            )));
        }
        if !state.principals.contains_key(id) {
            let name = id.to_string();
            let list = "writ identities list";
            return Err(Refusal::NotFound { kind: "service", name, list });
        }
    }

    let changed = (settings != old).then(|| settings.clone());
    Ok(changed.map(|settings| Event::DisclosureIndexSet { settings }).into_iter().collect())
}

pub(super) fn decide_search(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    search: &DisclosureSearch,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    let auditor = match actor {
        ActorName::Principal(id) if state.searchable_environments(id).next().is_some() => id,
        ActorName::Principal(_) | ActorName::Node(_) | ActorName::System => {
            let required = format!("{GROUP_AUDITORS} or {ENVIRONMENT_READER_PREFIX}ENVIRONMENT");
            return Err(Refusal::Forbidden { actor: actor.to_string(), required });
        }
    };

    check_length("the reason", reason)?;
    match search {
        DisclosureSearch::Disclosed { value_count: 1..=SEARCH_VALUES_MAX } => {}
        DisclosureSearch::Disclosed { .. } => {
            return Err(Refusal::Invalid(format!("search for 1 to {SEARCH_VALUES_MAX} values")));
        }
        // A misspelled name would look like proof that nothing was seen.
        DisclosureSearch::Exposure { principal } if !state.principals.contains_key(principal) => {
            let name = principal.to_string();
            let list = "writ identities list";
            return Err(Refusal::NotFound { kind: "principal", name, list });
        }
        DisclosureSearch::Exposure { .. } => {}
    }

    if current_hour(&state.log.monitoring, auditor, at).1 >= SEARCHES_PER_HOUR_MAX {
        return Err(Refusal::Conflict(format!(
            "you have reached the limit of {SEARCHES_PER_HOUR_MAX} searches in an hour; try again later"
        )));
    }

    Ok(vec![Event::DisclosuresSearched { search: search.clone(), reason: reason.to_owned() }])
}

/// Returns the start of an auditor's hour of searches at `at`, and the number of searches in it.
fn current_hour(state: &MonitoringState, auditor: &PrincipalId, at: Timestamp) -> (Timestamp, u32) {
    let known = state.searches.get(auditor).copied();
    known.filter(|(start, _)| at < start.plus(HOUR)).unwrap_or((at, 0))
}

pub(super) fn apply_searched(state: &mut MonitoringState, envelope: &EventEnvelope) {
    if let ActorName::Principal(auditor) = &envelope.actor {
        let (start, count) = current_hour(state, auditor, envelope.at);
        state.searches.insert_mut(auditor.clone(), (start, count.saturating_add(1)));
    }
}
