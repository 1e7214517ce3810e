//! Account reviews. An administrator decides for each account whether to keep it, and signs off the
//! list as it was shown.

use std::collections::BTreeSet;

use super::principals;
use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_human_admin;
use crate::types::identity::review::{ACCOUNTS_PER_REVIEW_MAX, ReviewedAccount};
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// Records a review, and disables the accounts that are not kept.
pub(super) fn decide_access_review(
    state: &ControlState,
    (actor, _): CommandContext<'_>,
    accounts: &[ReviewedAccount],
) -> Result<Vec<Event>, Refusal> {
    let reviewer = require_human_admin(state, actor)?;
    let reviewer_chain = state.resolve_actor_chain(reviewer)?;
    if accounts.is_empty() || accounts.len() > ACCOUNTS_PER_REVIEW_MAX {
        let count = accounts.len();
        return Err(Refusal::Invalid(format!(
            "a review must have 1 to {ACCOUNTS_PER_REVIEW_MAX} accounts, not {count}"
        )));
    }

    // Validate every account before any is disabled.
    let mut seen = BTreeSet::new();
    for account in accounts {
        let ReviewedAccount { id, groups, on_behalf_of, keep: _, note } = account;
        check_length("a note", note)?;
        let principal = principals::find_principal(state, id)?;

        // Reviewers may not review themselves, anyone they act for, or anyone who acts for them.
        let acts_for_reviewer = principal.on_behalf_of.as_ref() == Some(reviewer)
            || state.resolve_actor_chain(id).is_ok_and(|account| account.is_or_acts_for(reviewer));
        if reviewer_chain.is_or_acts_for(id) || acts_for_reviewer {
            return Err(Refusal::Forbidden {
                actor: reviewer.to_string(),
                required: format!("{GROUP_ADMINS}, and a reviewer who is independent of {id}"),
            });
        }

        if !seen.insert(id) {
            return Err(Refusal::Invalid(format!("{id} is in the review twice")));
        }

        // The decision is valid only for the account as the reviewer saw it.
        let is_as_shown = principal.groups == *groups && principal.on_behalf_of == *on_behalf_of;
        if principal.disabled || !is_as_shown {
            return Err(Refusal::Conflict(format!(
                "{id} has changed since it was shown; review it again with `writ reviews accounts`"
            )));
        }
    }

    let mut events = vec![Event::AccessReviewed { accounts: accounts.to_vec() }];
    events.extend(disable_rejected_accounts(state, accounts)?);
    Ok(events)
}

/// Returns the events that disable the accounts which the reviewer does not keep.
fn disable_rejected_accounts(
    state: &ControlState,
    accounts: &[ReviewedAccount],
) -> Result<Vec<Event>, Refusal> {
    let mut events = Vec::new();
    for account in accounts.iter().filter(|account| !account.keep) {
        events.extend(principals::disable(state, &account.id)?);
    }

    // Two disabled accounts may be involved in the same request. Cancel it only once.
    let mut cancelled = BTreeSet::new();
    events.retain(|event| event.approval_id().is_none_or(|id| cancelled.insert(id.clone())));
    Ok(events)
}
