//! Federated login: users log in through an OpenID Connect provider, and workloads with the JWT of
//! their platform (C6).
//!
//! The shell talks to the issuers and verifies their signatures. This module decides which issuers
//! are trusted, and which principal and groups a set of verified claims stands for.

mod changes;
pub mod claims;
pub(crate) mod evolve;
mod login;
pub(crate) mod memberships;
pub mod trust;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{PrincipalId, ProviderName, Timestamp, WorkloadName};

use self::claims::Claims;
use self::trust::{GroupMapping, ProviderSettings, Trust, TrustRemoval, WorkloadRule};
use crate::decide::{CommandContext, require_system_caller};
use crate::event::Event;
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::scim::{self, ScimCommand, ScimDirectory};
use crate::state::ControlState;

/// A command that changes the trusted issuers, or that reports a federated login.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum FederationCommand {
    /// Adds or replaces a trust.
    AddTrust { trust: Box<Trust> },
    /// Removes a trust.
    RemoveTrust { removal: TrustRemoval },
    /// Adds the provider from the configuration file to a new cluster.
    BootstrapProvider { name: ProviderName, settings: Box<ProviderSettings>, admin: PrincipalId },
    /// Creates or updates the user with these verified claims. `login` is the id of a new login, or
    /// `None` for a refresh.
    #[serde(skip)]
    LogInUser { provider: ProviderName, claims: Claims, login: Option<String> },
    /// Records the login of a workload with these verified claims.
    #[serde(skip)]
    LogInWorkload { rule: WorkloadName, claims: Claims, login: String },
    /// Applies a SCIM request. The token in the request authorizes it.
    #[serde(skip)]
    Provision { request: ScimCommand },
    /// Revokes all tokens of one login, and ends its sessions. `usable_until` is the expiry of its
    /// refresh token, if the provider would still accept that token.
    EndLogin { login: String, usable_until: Option<Timestamp> },
}

/// An OpenID Connect provider through which users log in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityProvider {
    /// The issuer and the client registration.
    pub settings: ProviderSettings,
    /// The provider's groups that grant a group in Writ. All others are ignored.
    pub mappings: BTreeSet<GroupMapping>,
    /// The administrator from the configuration file, whose first login claims this ID by name.
    pub first_administrator: Option<PrincipalId>,
    /// The users and groups that the provider has pushed with SCIM.
    pub directory: ScimDirectory,
}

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
    users: PersistentMap<String, PrincipalId>,
    /// The mappings that each user got without an approval while the two-administrator rule was on.
    unapproved: PersistentMap<PrincipalId, BTreeSet<GroupMapping>>,
    /// The users whose accounts an administrator linked.
    linked: PersistentMap<PrincipalId, ()>,
}

/// Joins an issuer and a subject. The result is unambiguous, because an issuer has no space.
fn account_key(issuer: &str, subject: &str) -> String {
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
}

fn not_found(kind: &'static str, name: &impl ToString) -> Refusal {
    Refusal::NotFound { kind, name: name.to_string(), list: "writ identity-providers list" }
}

pub(crate) fn decide(
    state: &ControlState,
    by: CommandContext<'_>,
    command: &FederationCommand,
) -> Result<Vec<Event>, Refusal> {
    let (actor, at) = by;
    match command {
        FederationCommand::AddTrust { trust } => changes::add_trust(state, by, trust),
        FederationCommand::RemoveTrust { removal } => changes::remove_trust(state, by, removal),
        FederationCommand::BootstrapProvider { name, settings, admin } => {
            require_system_caller(actor)?;
            changes::bootstrap_provider(state, at, name, settings, admin)
        }
        FederationCommand::LogInUser { provider, claims, login } => {
            require_system_caller(actor)?;
            login::log_in_user(state, at, provider, claims, login.as_deref())
        }
        FederationCommand::LogInWorkload { rule, claims, login } => {
            require_system_caller(actor)?;
            login::log_in_workload(state, rule, claims, login)
        }
        FederationCommand::Provision { request } => {
            require_system_caller(actor)?;
            scim::decide(state, at, request)
        }
        FederationCommand::EndLogin { login, usable_until } => {
            require_system_caller(actor)?;
            Ok(login::end_login(state, at, login, *usable_until))
        }
    }
}
