//! Records who has held a credential that is not their own (C4, C7).

use writ_model::Timestamp;

use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::federation::trust::{Trust, TrustRemoval};
use crate::types::identity::CredentialRegistry;
use crate::types::identity::holders::{Credential, PossibleIssuer};

/// Updates `holders`, the record of who has seen another principal's credential (C4, C7).
///
/// Whoever issues a token or a password has seen it, and could use it to act as its owner. Approval
/// checks read this record, so that one person cannot both request and approve. `holders.add` takes
/// the owner, the holders, the credential and its expiry time, if any.
///
/// Call this before the event changes the rest of the state, because it reads the invitation or
/// rule that the event removes.
pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    use Credential::{LoginKey, Password, ScimToken, Token, WorkloadRule};
    let mut issuers = possible_issuers(state, envelope);
    let CredentialRegistry { holders, invitations, federation, .. } = &mut state.credentials;
    let at = envelope.at;

    match &envelope.event {
        // A delegation's token is not recorded. Its requests name the delegating person, so it is
        // no way to act in another's name.
        Event::TokenIssued { token } if token.delegation.is_none() => {
            // A principal's own tokens end with the credential that it got them with, whose holders are on record.
            if issuers.first().is_some_and(|actor| actor.person == token.principal) {
                issuers.truncate(1);
            }
            holders.add(&token.principal, &issuers, &Token, Some(token.expires_at))
        }
        Event::PasswordSet { id, number, .. } => {
            holders.add(id, &issuers, &Password(*number), None)
        }
        Event::PasswordRemoved { id, number } => holders.set_end_time(id, &Password(*number), at),
        // Whoever had the invitation could have redeemed it and kept the login key.
        Event::InvitationUsed { hash, expires_at, .. } => {
            let Some(invitation) = invitations.get(hash) else { return };
            for person in invitation.holders.iter().cloned() {
                let holder = [PossibleIssuer { person, through_key: None }];
                holders.add(&invitation.principal, &holder, &LoginKey(*hash), Some(*expires_at));
            }
        }
        Event::LoginKeyConfirmed { invitation, .. } => holders.confirm_key(*invitation),
        // A holder of the key holds the renewed key too.
        Event::LoginKeyUsed { id, invitation, expires_at, .. } => {
            holders.extend(id, &LoginKey(*invitation), *expires_at)
        }
        // Disabling a user ends their keys, sessions and requests.
        Event::PrincipalDisabled { id } => {
            holders.remove_where(id, |credential| matches!(credential, LoginKey(_)))
        }
        Event::LoginNameDiffered { id, name } => {
            holders.login_names.insert_mut(id.clone(), name.clone())
        }
        Event::TrustAdded { trust } => {
            record_added_trust(&mut state.credentials, &issuers, trust, at)
        }
        Event::TrustRemoved { removal: TrustRemoval::Workload { name } } => {
            if let Some(old) = federation.workloads.get(name) {
                holders.set_end_time(&old.service, &WorkloadRule(name.clone()), at);
            }
        }
        Event::TrustRemoved {
            removal: TrustRemoval::Provider { name } | TrustRemoval::ScimToken { provider: name },
        } => holders.set_end_time(name, &ScimToken, at),
        _ => {}
    }
}

/// Returns the event's actor, followed by everybody who could be acting as that principal.
///
/// They keep a credential that they issue after they have lost the actor's account, so each is recorded as its holder.
fn possible_issuers(state: &ControlState, envelope: &EventEnvelope) -> Vec<PossibleIssuer> {
    let ActorName::Principal(actor) = &envelope.actor else { return Vec::new() };

    let mut issuers = vec![PossibleIssuer { person: actor.clone(), through_key: None }];
    for holding in state.active_credential_holdings(actor, envelope.at) {
        let person = holding.holder.clone();
        issuers.push(PossibleIssuer { person, through_key: holding.unconfirmed_key() });
    }
    issuers
}

/// Updates `holders`, the record of who could use another principal's credential, when the identity
/// provider setting `trust` is added.
///
/// The author of a workload's login rule or of a SCIM token counts as its holder, with no expiry. A
/// credential that the setting replaces ends at the time of the event.
fn record_added_trust(
    credentials: &mut CredentialRegistry,
    issuers: &[PossibleIssuer],
    trust: &Trust,
    at: Timestamp,
) {
    use Credential::{ScimToken, WorkloadRule};
    let CredentialRegistry { holders, federation, .. } = credentials;

    match trust {
        Trust::Workload { name, rule } => {
            // A rule that now names another service gives no more access to the old one.
            if let Some(old) = federation.workloads.get(name)
                && old.service != rule.service
            {
                holders.set_end_time(&old.service, &WorkloadRule(name.clone()), at);
            }
            holders.add(&rule.service, issuers, &WorkloadRule(name.clone()), None);
        }
        // A new SCIM token replaces the provider's previous one.
        Trust::ScimToken { provider, .. } => {
            holders.set_end_time(provider, &ScimToken, at);
            holders.add(provider, issuers, &ScimToken, None);
        }
        // A link replaces every other way to log in as the user.
        Trust::Link { user, .. } => {
            holders.remove_where(user, |_| true);
            holders.login_names.remove_mut(user);
        }
        Trust::Provider { .. } | Trust::Mapping { .. } => {}
    }
}
