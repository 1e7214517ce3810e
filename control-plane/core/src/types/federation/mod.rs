//! The trusted issuers, and the accounts that users have at them.

pub mod claims;
pub(crate) mod provider;
pub(crate) mod scim;
pub mod trust;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{PrincipalId, ProviderName, WorkloadName};

use self::claims::Claims;
use self::provider::IdentityProvider;
use self::trust::{GroupMapping, Trust, WorkloadRule};
use super::hash::EventHash;
use super::refusal::Refusal;
use crate::persistent_map::PersistentMap;

/// The maximum length of a claim in an error message, in characters.
const SHOWN_CLAIM_CHARS_MAX: usize = 120;

/// A user's account at an identity provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAccount {
    /// The provider's issuer URL.
    pub issuer: String,
    /// The `sub` claim, which the provider never reassigns.
    pub subject: String,
    /// The mappings that applied at the last login or refresh.
    pub granted: BTreeSet<GroupMapping>,
}

/// The trusted issuers, and the users' accounts at them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Federation {
    /// The identity providers. No two have the same issuer.
    pub providers: PersistentMap<ProviderName, IdentityProvider>,
    /// The workload rules.
    pub workloads: PersistentMap<WorkloadName, WorkloadRule>,
    /// Each user's account. Accounts outlive their provider, so that nobody else can take them.
    pub accounts: PersistentMap<PrincipalId, ExternalAccount>,
    /// The inverse of `accounts`, keyed by `account_key`.
    pub(crate) users: PersistentMap<String, PrincipalId>,
    /// The mappings that each user got without an approval while the two-administrator rule was on.
    pub(crate) unapproved: PersistentMap<PrincipalId, BTreeSet<GroupMapping>>,
    /// The users whose accounts an administrator linked.
    pub(crate) linked: PersistentMap<PrincipalId, ()>,
}

/// Joins an issuer and a subject. The result is unambiguous, because an issuer has no space.
pub(crate) fn account_key(issuer: &str, subject: &str) -> String {
    format!("{issuer} {subject}")
}

impl Federation {
    /// Returns the user who has this account.
    #[must_use]
    pub fn user_for_account(&self, issuer: &str, subject: &str) -> Option<&PrincipalId> {
        self.users.get(&account_key(issuer, subject))
    }

    /// Returns the provider with this name.
    pub fn provider(&self, name: &ProviderName) -> Result<&IdentityProvider, Refusal> {
        self.providers.get(name).ok_or_else(|| not_found("identity provider", name))
    }

    /// Returns true if `trust` is already in effect.
    pub(crate) fn has_trust(&self, trust: &Trust) -> bool {
        let provider = |name| self.providers.get(name);
        match trust {
            Trust::Provider { name, settings } => {
                provider(name).is_some_and(|known| known.settings == *settings)
            }
            Trust::Mapping { provider: name, mapping } => {
                provider(name).is_some_and(|known| known.mappings.contains(mapping))
            }
            Trust::ScimToken { provider: name, hash } => {
                provider(name).is_some_and(|known| known.directory.token == Some(*hash))
            }
            Trust::Workload { name, rule } => self.workloads.get(name) == Some(rule),
            Trust::Link { provider: name, subject, user } => {
                self.linked.contains_key(user)
                    && provider(name).is_some_and(|known| {
                        self.user_for_account(&known.settings.issuer.url, subject) == Some(user)
                    })
            }
        }
    }

    /// Returns the workload rule that matches `claims`. Fails if none does, or if the matching
    /// rules name different services.
    pub fn match_workload_rule(
        &self,
        claims: &Claims,
    ) -> Result<(&WorkloadName, &WorkloadRule), Refusal> {
        let mut matching = self.workloads.iter().filter(|(_, rule)| rule.matches(claims));
        let first = matching.next().ok_or_else(|| no_workload_rule_refusal(claims))?;
        if matching.any(|(_, other)| other.service != first.1.service) {
            return Err(Refusal::Login(
                "the token matches the workload rules of several services; an administrator must narrow them".to_owned(),
            ));
        }
        Ok(first)
    }

    /// Returns the provider whose SCIM token has this hash.
    #[must_use]
    pub fn find_provider_by_scim_token(
        &self,
        token: EventHash,
    ) -> Option<(&ProviderName, &IdentityProvider)> {
        self.providers.iter().find(|(_, provider)| provider.directory.token == Some(token))
    }
}

pub(crate) fn not_found(kind: &'static str, name: &impl ToString) -> Refusal {
    Refusal::NotFound { kind, name: name.to_string(), list: "writ identity-providers list" }
}

pub(crate) fn no_workload_rule_refusal(claims: &Claims) -> Refusal {
    // The claims are not verified yet, so they are shortened and quoted.
    let shown = |claim| {
        claims
            .claim_as_strings(claim)
            .join(" ")
            .chars()
            .take(SHOWN_CLAIM_CHARS_MAX)
            .collect::<String>()
    };
    let [issuer, audience, subject] = ["iss", "aud", "sub"].map(shown);
    Refusal::Login(format!(
        "no workload rule matches the token (iss {issuer:?}, aud {audience:?}, sub {subject:?}); an administrator can compare its claims with `writ identity-providers list`"
    ))
}
