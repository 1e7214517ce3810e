//! Applies the events that start, extend and end links to Slack accounts, and records Slack messages.

use writ_model::DurationMs;

use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::types::identity::holders::ASSUMED_SESSION_LIFETIME;
use crate::types::notifications::slack::SlackLink;

/// How long a link works after its user's latest single sign-on. Without SCIM, only a login shows that the user's groups still apply.
const SINGLE_SIGN_ON_LIFETIME: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// How long any other link works. Whoever held the login that made it is remembered for as long.
const LOGIN_KEY_LIFETIME: DurationMs = ASSUMED_SESSION_LIFETIME;

/// Applies the events of Slack, and the effects that other events have on the links between users
/// and their Slack accounts.
pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    use crate::types::federation::trust::Trust;
    let links = &mut state.log.notifications.slack_links;
    let at = envelope.at;

    match &envelope.event {
        Event::SlackAccountLinked { id, account, single_sign_on } => {
            // The lifetime of a link depends on how the user logged in.
            let single_sign_on = *single_sign_on;
            let lifetime =
                if single_sign_on { SINGLE_SIGN_ON_LIFETIME } else { LOGIN_KEY_LIFETIME };
            let expires_at = at.plus(lifetime);
            let link = SlackLink { account: account.clone(), expires_at, single_sign_on };
            links.insert_mut(id.clone(), link);
        }
        // A login renews a link that was made with single sign-on.
        Event::LoggedIn { id, .. } => {
            if let Some(link) = links.get_mut(id)
                && link.single_sign_on
            {
                link.expires_at = at.plus(SINGLE_SIGN_ON_LIFETIME);
            }
        }
        Event::SlackAccountUnlinked { id }
        | Event::PrincipalDisabled { id }
        | Event::TokensEnded { id } => {
            links.remove_mut(id);
        }
        // Linking a user to a provider's account replaces every other way to act as the user.
        Event::TrustAdded { trust } => {
            if let Trust::Link { user, .. } = &**trust {
                links.remove_mut(user);
            }
        }
        Event::SlackMessagePosted { approval, message } => {
            if let Some(approval) = state.approvals.get_mut(approval) {
                approval.slack_messages.push(message.clone());
            }
        }
        _ => {}
    }
}
