//! The settings of the disclosure index, and the searches in it.

use writ_model::PrincipalKind;
use writ_model::disclosure::DisclosureSettings;
use writ_model::principal::lake_reach::ENVIRONMENT_READER_PREFIX;

use crate::GROUP_AUDITORS;
use crate::command::CommandContext;
use crate::decide::databases::classifications::check_tag_typo;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::monitoring::current_hour;
use crate::types::actor::ActorName;
use crate::types::monitoring::disclosures::DisclosureSearch;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// The most values in one search, and the most searches of one auditor in an hour. Without limits, an auditor could find the
/// value behind a digest by trying all national IDs.
const SEARCH_VALUES_MAX: usize = 10;
const SEARCHES_PER_HOUR_MAX: u32 = 100;
/// The most tags, and the most services, in the settings.
const SELECTED_MAX: usize = 1_000;

/// Decides a change to the tags and services whose disclosures are indexed. Returns no event if the
/// settings are unchanged.
pub(super) fn decide_settings(
    state: &ControlState,
    settings: &DisclosureSettings,
) -> Result<Vec<Event>, Refusal> {
    let old = &*state.log.monitoring.disclosure_index;
    if settings.tags.len() > SELECTED_MAX || settings.services.len() > SELECTED_MAX {
        return Err(Refusal::Invalid(format!("select at most {SELECTED_MAX} tags and services")));
    }

    // Check the names that are new, because a misspelled name would silently index nothing.
    for tag in settings.tags.difference(&old.tags) {
        check_tag_typo(state, tag)?;
    }
    for id in settings.services.difference(&old.services) {
        if id.kind() != PrincipalKind::Service {
            return Err(Refusal::Invalid(format!(
                "{id} is not a service; users and agents are always indexed"
            )));
        }
        if !state.principals.contains_key(id) {
            return Err(Refusal::NotFound {
                kind: "service",
                name: id.to_string(),
                list: "writ identities list",
            });
        }
    }

    if settings == old {
        return Ok(Vec::new());
    }
    Ok(vec![Event::DisclosureIndexSet { settings: settings.clone() }])
}

/// Checks that the caller may run `search` in the disclosure index, and returns the event that
/// records the search.
pub(super) fn decide_search(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    search: &DisclosureSearch,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    // The caller must have the right to search in at least one environment.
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
            return Err(Refusal::NotFound {
                kind: "principal",
                name: principal.to_string(),
                list: "writ identities list",
            });
        }
        DisclosureSearch::Exposure { .. } => {}
    }

    let (_, searches_this_hour) = current_hour(&state.log.monitoring, auditor, at);
    if searches_this_hour >= SEARCHES_PER_HOUR_MAX {
        return Err(Refusal::Conflict(format!(
            "you have reached the limit of {SEARCHES_PER_HOUR_MAX} searches in an hour; try again later"
        )));
    }

    Ok(vec![Event::DisclosuresSearched { search: search.clone(), reason: reason.to_owned() }])
}
