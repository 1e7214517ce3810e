//! The record of the people who have held a credential that is not their own (C4, C7).
//!
//! A holder can act as the credential's principal. Votes therefore count the two as one person, requests name the
//! holder, and disabling the holder lists the credentials to replace.

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, PrincipalId, Timestamp, WorkloadName};

use super::invitation::invitation_name;
use crate::persistent_map::{PersistentMap, PersistentMapExt};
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
    /// The invitation with whose key the holder could have created the credential. Confirming that key ends the holding.
    pub(crate) through_key: Option<EventHash>,
}

/// Somebody who may have been acting as the principal that issues a credential.
#[derive(Debug, Clone)]
pub(crate) struct PossibleIssuer {
    pub(crate) person: PrincipalId,
    /// The invitation whose key lets `person` do that.
    pub(crate) through_key: Option<EventHash>,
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

    /// Records that each of `issuers` has seen `credential`.
    pub(crate) fn add(
        &mut self,
        owner: &impl ToString,
        issuers: &[PossibleIssuer],
        credential: &Credential,
        expires_at: Option<Timestamp>,
    ) {
        for PossibleIssuer { person, through_key } in issuers.iter().cloned() {
            let new =
                Holding { credential: credential.clone(), holder: person, expires_at, through_key };
            self.by_owner.update(&owner.to_string(), |all| {
                match all.iter_mut().find(|it| it.differs_only_in_expiry(&new)) {
                    Some(known) => {
                        known.expires_at =
                            expires_at.map(|new| new.max(known.expires_at.unwrap_or(new)))
                    }
                    None => all.push(new),
                }
            });
        }
    }

    /// Forgets what the other holders of `invitation` could have done with its key, because only its owner has that key.
    pub(crate) fn confirm_key(&mut self, invitation: EventHash) {
        self.by_owner.update_all(|all| all.retain(|it| it.unconfirmed_key() != Some(invitation)));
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
    /// Returns the invitation whose confirmation would end this holding.
    pub(crate) fn unconfirmed_key(&self) -> Option<EventHash> {
        match self.credential {
            Credential::LoginKey(invitation) => Some(invitation),
            Credential::Token
            | Credential::Password(_)
            | Credential::WorkloadRule(_)
            | Credential::ScimToken => self.through_key,
        }
    }

    fn differs_only_in_expiry(&self, other: &Self) -> bool {
        self.credential == other.credential
            && self.holder == other.holder
            && self.through_key == other.through_key
    }

    pub(crate) fn describe(&self, owner: &str) -> String {
        let holder = match &self.through_key {
            Some(hash) => format!(
                "somebody with the unconfirmed key of {}'s invitation {}",
                self.holder,
                invitation_name(hash)
            ),
            None => self.holder.to_string(),
        };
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
