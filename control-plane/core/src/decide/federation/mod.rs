//! Federated login: users log in through an OpenID Connect provider, and workloads with the JWT of
//! their platform (C6).
//!
//! The shell talks to the issuers and verifies their signatures. This module decides which issuers
//! are trusted, and which principal and groups a set of verified claims stands for.

mod changes;
mod login;
mod memberships;
mod scim;

use crate::command::CommandContext;
use crate::command::federation::FederationCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_system_caller;
use crate::types::refusal::Refusal;

/// Decides a command for federated login: a change of trust, a login or a SCIM request.
pub(super) fn decide(
    state: &ControlState,
    context: CommandContext<'_>,
    command: &FederationCommand,
) -> Result<Vec<Event>, Refusal> {
    let (actor, at) = context;
    match command {
        // Administrators send these commands. The functions check their rights.
        FederationCommand::AddTrust { trust } => changes::add_trust(state, context, trust),
        FederationCommand::RemoveTrust { removal } => {
            changes::remove_trust(state, context, removal)
        }

        // Only the control plane itself sends these. It has already verified any claims in them.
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
        FederationCommand::EndLogin { login } => {
            require_system_caller(actor)?;
            Ok(login::end_login(state, at, login))
        }
    }
}
