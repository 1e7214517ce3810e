//! The record of the people who have held a credential that is not their own (C4, C7).
//!
//! A holder can act as the credential's principal. Votes therefore count the two as one person, requests name the
//! holder, and disabling the holder lists the credentials to replace.

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, PrincipalId, Timestamp, WorkloadName};

use super::invitation::invitation_name;
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::types::actor::ActorName;
use crate::types::hash::EventHash;

/// How long a session is assumed to outlive the credential that opened it. The log does not record when sessions close.
pub const ASSUMED_SESSION_LIFETIME: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Credential {
    /// All tokens that the holder issued for the principal.
    Token,
    Password(u32),
    /// The key from this invitation, until it is confirmed with its owner.
    LoginKey(EventHash),
    WorkloadRule(WorkloadName),
    ScimToken,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) credential: Credential,
    pub(crate) holder: PrincipalId,
    /// The time from which the credential no longer works, if that is known.
    pub(crate) expires_at: Option<Timestamp>,
}

/// The record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialHolders {
    /// The key is the ID of the credential's principal, or the provider's name for a SCIM token.
    pub(crate) by_owner: PersistentMap<String, Vec<Holding>>,
    /// The provider's name for the account of each user who has another name in Writ.
    pub(crate) login_names: PersistentMap<PrincipalId, PrincipalId>,
}

impl CredentialHolders {
    pub(crate) fn for_owner(&self, owner: &impl ToString) -> &[Holding] {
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

    pub(crate) fn add(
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

    pub(crate) fn set_end_time(
        &mut self,
        owner: &impl ToString,
        credential: &Credential,
        at: Timestamp,
    ) {
        let all = self.by_owner.get_mut(&owner.to_string()).into_iter().flatten();
        all.filter(|it| it.credential == *credential)
            .for_each(|it| _ = it.expires_at.get_or_insert(at));
    }

    pub(crate) fn extend(
        &mut self,
        owner: &impl ToString,
        credential: &Credential,
        until: Timestamp,
    ) {
        for holding in self.by_owner.get_mut(&owner.to_string()).into_iter().flatten() {
            if holding.credential == *credential {
                holding.expires_at = holding.expires_at.max(Some(until));
            }
        }
    }

    pub(crate) fn remove_where(
        &mut self,
        owner: &impl ToString,
        is_selected: impl Fn(&Credential) -> bool,
    ) {
        if let Some(all) = self.by_owner.get_mut(&owner.to_string()) {
            all.retain(|it| !is_selected(&it.credential));
        }
    }
}

impl Holding {
    pub(crate) fn describe(&self, owner: &str) -> String {
        let holder = &self.holder;
        match &self.credential {
            Credential::Token => format!("{holder} issued a token of {owner}"),
            Credential::Password(number) => format!("{holder} set password {number} of {owner}"),
            Credential::LoginKey(hash) => {
                let name = invitation_name(hash);
                format!("{holder} had the invitation {name} of {owner}, whose key is unconfirmed")
            }
            Credential::WorkloadRule(name) => {
                format!("{holder} wrote the workload rule {name} of {owner}")
            }
            Credential::ScimToken => format!("{holder} created the SCIM token of {owner}"),
        }
    }

    /// Returns the step that takes the credential from its holder. Tokens end with their issuer.
    pub(crate) fn revocation_advice(&self, owner: &str) -> Option<String> {
        Some(match &self.credential {
            Credential::Token => return None,
            Credential::Password(number) => format!(
                "may know it: replace it with `writ identities password set {owner}`, then `writ identities password remove {owner} {number}`"
            ),
            Credential::LoginKey(_) => format!(
                "may have that key: run `writ identities confirm {owner}`, or else `writ token revoke --all {owner}`"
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
