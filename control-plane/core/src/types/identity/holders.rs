//! The record of the people who have held a credential that is not their own (C4, C7).
//!
//! A holder can act as the credential's principal. Votes therefore count the two as one person, requests name the
//! holder, and disabling the holder lists the credentials to replace.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, PrincipalId, PrincipalKind, Timestamp, WorkloadName};

use super::invitation::invitation_name;
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event, EventHash};
use crate::federation::trust::{Trust, TrustRemoval};
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::state::ControlState;

/// How long a session is assumed to outlive the credential that opened it. The log does not record when sessions close.
pub const ASSUMED_SESSION_LIFETIME: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Credential {
    /// All tokens that the holder issued for the principal.
    Token,
    Password(u32),
    /// The key from an invitation that no second administrator approved, and that was redeemed while the rule was on.
    LoginKey(EventHash),
    WorkloadRule(WorkloadName),
    ScimToken,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Holding {
    credential: Credential,
    holder: PrincipalId,
    /// The time from which the credential no longer works, if that is known.
    expires_at: Option<Timestamp>,
}

/// The record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialHolders {
    /// The key is the ID of the credential's principal, or the provider's name for a SCIM token.
    by_owner: PersistentMap<String, Vec<Holding>>,
    /// The provider's name for the account of each user who has another name in Writ.
    pub(crate) login_names: PersistentMap<PrincipalId, PrincipalId>,
}

impl CredentialHolders {
    fn for_owner(&self, owner: &impl ToString) -> &[Holding] {
        self.by_owner.get(&owner.to_string()).map_or(&[], Vec::as_slice)
    }

    /// Returns everyone who has ever held a SCIM token. The users that it created outlive the token and its provider.
    pub(crate) fn scim_token_holders(&self) -> impl Iterator<Item = &PrincipalId> {
        self.by_owner
            .values()
            .flatten()
            .filter(|it| it.credential == Credential::ScimToken)
            .map(|it| &it.holder)
    }

    fn add(
        &mut self,
        owner: &impl ToString,
        by: &ActorName,
        credential: Credential,
        expires_at: Option<Timestamp>,
    ) {
        let ActorName::Principal(holder) = by else { return };
        self.by_owner.update(&owner.to_string(), |all| {
            match all.iter_mut().find(|it| it.credential == credential && it.holder == *holder) {
                Some(known) => {
                    known.expires_at =
                        expires_at.map(|new| new.max(known.expires_at.unwrap_or(new)))
                }
                None => all.push(Holding { credential, holder: holder.clone(), expires_at }),
            }
        });
    }

    fn set_end_time(&mut self, owner: &impl ToString, credential: &Credential, at: Timestamp) {
        let all = self.by_owner.get_mut(&owner.to_string()).into_iter().flatten();
        all.filter(|it| it.credential == *credential)
            .for_each(|it| _ = it.expires_at.get_or_insert(at));
    }

    fn remove_where(&mut self, owner: &impl ToString, is_selected: impl Fn(&Credential) -> bool) {
        if let Some(all) = self.by_owner.get_mut(&owner.to_string()) {
            all.retain(|it| !is_selected(&it.credential));
        }
    }
}

impl Holding {
    fn describe(&self, owner: &str) -> String {
        let holder = &self.holder;
        match &self.credential {
            Credential::Token => format!("{holder} issued a token of {owner}"),
            Credential::Password(number) => format!("{holder} set password {number} of {owner}"),
            Credential::LoginKey(hash) => {
                format!("{holder} alone issued the invitation {} of {owner}", invitation_name(hash))
            }
            Credential::WorkloadRule(name) => {
                format!("{holder} wrote the workload rule {name} of {owner}")
            }
            Credential::ScimToken => format!("{holder} created the SCIM token of {owner}"),
        }
    }

    /// Returns the step that takes the credential from its holder. Tokens end with their issuer.
    fn revocation_advice(&self, owner: &str) -> Option<String> {
        Some(match &self.credential {
            Credential::Token => return None,
            Credential::Password(number) => format!(
                "may know it: replace it with `writ identities password set {owner}`, then `writ identities password remove {owner} {number}`"
            ),
            Credential::LoginKey(_) => format!(
                "may have its key: run `writ token revoke --all {owner}`, and invite the user again"
            ),
            Credential::WorkloadRule(name) => format!(
                "may control its workload: check that, or run `writ identity-providers remove-workload {name}`"
            ),
            Credential::ScimToken => {
                format!("may know it: replace it with `writ identity-providers scim-token {owner}`")
            }
        })
    }
}

/// Returns the part of a user's name before any `@`, in lower case.
pub(crate) fn local_part(id: &PrincipalId) -> String {
    id.name().split('@').next().unwrap_or_default().to_lowercase()
}

impl ControlState {
    fn active_credential_holdings(
        &self,
        id: &PrincipalId,
        at: Timestamp,
    ) -> impl Iterator<Item = &Holding> {
        self.credentials.holders.for_owner(id).iter().filter(move |it| {
            it.expires_at.is_none_or(|ends| at < ends.plus(ASSUMED_SESSION_LIFETIME))
        })
    }

    /// Returns one sentence for each credential with which another person could be acting as `id`.
    #[must_use]
    pub fn describe_credential_holders(&self, id: &PrincipalId, at: Timestamp) -> Vec<String> {
        let held = self
            .active_credential_holdings(id, at)
            .filter(|it| it.holder != *id)
            .map(|it| it.describe(&id.to_string()));
        let login = self.credentials.holders.login_names.get(id);
        held.chain(login.map(|it| format!("{id} logs in with the account of {}", it.name())))
            .collect()
    }

    /// Returns one reminder for each credential that `person` has held and that still works.
    #[must_use]
    pub fn credentials_to_replace(&self, person: &PrincipalId, at: Timestamp) -> Vec<String> {
        let all = self
            .credentials
            .holders
            .by_owner
            .iter()
            .flat_map(|(owner, all)| all.iter().map(move |it| (owner, it)));
        let own = all
            .filter(|(_, it)| it.holder == *person && it.expires_at.is_none_or(|ends| at < ends));
        own.filter_map(|(owner, it)| {
            Some(format!("{}, and {}", it.describe(owner), it.revocation_advice(owner)?))
        })
        .collect()
    }

    /// Returns `id`, the holders of its credentials, the holders of theirs, and so on.
    fn transitive_holders<'s>(
        &'s self,
        id: &'s PrincipalId,
        at: Timestamp,
    ) -> BTreeSet<&'s PrincipalId> {
        let mut found = BTreeSet::new();
        let mut next = vec![id];
        while let Some(id) = next.pop() {
            if found.insert(id) {
                next.extend(self.active_credential_holdings(id, at).map(|it| &it.holder));
            }
        }
        found
    }

    /// Returns true if one person could be acting as both `a` and `b`.
    pub(crate) fn may_be_one_person(
        &self,
        a: &PrincipalId,
        b: &PrincipalId,
        at: Timestamp,
    ) -> bool {
        let [a, b] = [a, b].map(|it| self.transitive_holders(it, at));
        a.iter().any(|a| b.iter().any(|b| self.are_likely_same_user(a, b)))
    }

    /// Returns true if `a` and `b` are the same user, or are probably one person with two users.
    ///
    /// The second case is an invited user who also logs in with single sign-on, or a person with
    /// accounts at two providers. Only the name can reveal it: `ada` and `ada@example.com`.
    pub(crate) fn are_likely_same_user(&self, a: &PrincipalId, b: &PrincipalId) -> bool {
        let issuer = |id| self.credentials.federation.accounts.get(id).map(|it| &it.issuer);
        let are_users = [a, b].iter().all(|id| id.kind() == PrincipalKind::User);
        let names = |id| [id].into_iter().chain(self.credentials.holders.login_names.get(id));
        let is_alike = |x, y| {
            x == y || (are_users && issuer(a) != issuer(b) && local_part(x) == local_part(y))
        };
        names(a).any(|x| names(b).any(|y| is_alike(x, y)))
    }
}

/// Updates the record. Call this before the event changes the rest of the state.
pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    use Credential::{LoginKey, Password, ScimToken, Token, WorkloadRule};
    let crate::CredentialRegistry { holders, invitations, federation, .. } = &mut state.credentials;
    let by = &envelope.actor;
    let at = envelope.at;

    match &envelope.event {
        // A delegation's requests name its person, so its token is no way to act in another's name.
        Event::TokenIssued { token } if token.delegation.is_none() => {
            holders.add(&token.principal, by, Token, Some(token.expires_at))
        }
        Event::PasswordSet { id, number, .. } => holders.add(id, by, Password(*number), None),
        Event::PasswordRemoved { id, number } => holders.set_end_time(id, &Password(*number), at),
        Event::InvitationUsed { hash, expires_at, confirmed: false, .. } => {
            if let Some(it) = invitations.get(hash) {
                holders.add(&it.principal, &it.issued_by, LoginKey(*hash), Some(*expires_at));
            }
        }
        // This ends the user's keys, sessions and requests.
        Event::PrincipalDisabled { id } => holders.remove_where(id, |it| matches!(it, LoginKey(_))),
        Event::LoginNameDiffered { id, name } => {
            holders.login_names.insert_mut(id.clone(), name.clone())
        }
        Event::TrustAdded { trust } => {
            match &**trust {
                Trust::Workload { name, rule } => {
                    if let Some(old) =
                        federation.workloads.get(name).filter(|it| it.service != rule.service)
                    {
                        holders.set_end_time(&old.service, &WorkloadRule(name.clone()), at);
                    }
                    holders.add(&rule.service, by, WorkloadRule(name.clone()), None);
                }
                Trust::ScimToken { provider, .. } => {
                    holders.set_end_time(provider, &ScimToken, at);
                    holders.add(provider, by, ScimToken, None);
                }
                // A link replaces every other way to log in as the user.
                Trust::Link { user, .. } => {
                    holders.remove_where(user, |_| true);
                    holders.login_names.remove_mut(user);
                }
                Trust::Provider { .. } | Trust::Mapping { .. } => {}
            }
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
