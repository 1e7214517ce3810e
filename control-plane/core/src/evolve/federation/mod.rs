//! Applies federation events to the state.

pub(super) mod scim;

use std::collections::BTreeSet;

use writ_model::{PrincipalId, ProviderName};

use super::identity::invitation;
use crate::event::{Event, EventEnvelope};
use crate::persistent_map::PersistentMapExt;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::federation::provider::IdentityProvider;
use crate::types::federation::scim::ScimDirectory;
use crate::types::federation::trust::{Trust, TrustRemoval};
use crate::types::federation::{ExternalAccount, Federation, account_key};
use crate::types::hash::EventHash;

/// Applies a `TrustAdded` event, which stores one setting for logins through identity providers: a
/// provider, a group mapping, a SCIM token, a workload's login rule, or the link between a user and
/// an account at a provider.
pub(super) fn apply_trust_added(state: &mut ControlState, trust: &Trust) {
    let federation = &mut state.credentials.federation;
    match trust.clone() {
        Trust::Provider { name, settings } => match federation.providers.get_mut(&name) {
            // An existing provider keeps its mappings and its directory.
            Some(existing) => existing.settings = settings,
            None => {
                let provider = IdentityProvider {
                    settings,
                    mappings: BTreeSet::new(),
                    first_administrator: None,
                    directory: ScimDirectory::default(),
                };
                federation.providers.insert_mut(name, provider);
            }
        },
        Trust::Mapping { provider, mapping } => {
            if let Some(provider) = federation.providers.get_mut(&provider) {
                provider.mappings.insert(mapping);
            }
        }
        Trust::ScimToken { provider, hash } => set_scim_token(federation, &provider, Some(hash)),
        Trust::Workload { name, rule } => federation.workloads.insert_mut(name, rule),
        Trust::Link { provider, subject, user } => {
            let Some(provider) = federation.providers.get(&provider) else { return };
            let issuer = provider.settings.issuer.url.clone();

            // The groups that a previous account granted are carried over, so that the next login
            // withdraws them.
            let granted = match federation.accounts.get(&user) {
                Some(previous) => previous.granted.clone(),
                None => BTreeSet::new(),
            };
            let account = ExternalAccount { issuer, subject, granted };

            federation.linked.insert_mut(user.clone(), ());
            // From now on the user must log in through the provider. Their own login keys would
            // keep working after the provider has disabled the account, so they are removed (C6).
            invitation::remove_login_credentials(state, &user);
            store_account(state, &user, &account);
        }
    }
}

/// Applies a `TrustRemoved` event.
pub(super) fn apply_trust_removed(state: &mut ControlState, removal: &TrustRemoval) {
    let federation = &mut state.credentials.federation;
    match removal {
        TrustRemoval::Provider { name } => _ = federation.providers.remove_mut(name),
        TrustRemoval::Mapping { provider, mapping } => {
            if let Some(provider) = federation.providers.get_mut(provider) {
                provider.mappings.remove(mapping);
            }
        }
        TrustRemoval::ScimToken { provider } => set_scim_token(federation, provider, None),
        TrustRemoval::Workload { name } => _ = federation.workloads.remove_mut(name),
    }
}

fn set_scim_token(federation: &mut Federation, provider: &ProviderName, hash: Option<EventHash>) {
    if let Some(provider) = federation.providers.get_mut(provider) {
        provider.directory.token = hash;
    }
}

/// Applies a `FirstAdministratorNamed` event.
pub(super) fn apply_first_admin_named(
    state: &mut ControlState,
    provider: &ProviderName,
    id: &PrincipalId,
) {
    if let Some(provider) = state.credentials.federation.providers.get_mut(provider) {
        provider.first_administrator = Some(id.clone());
    }
}

/// Applies an `ExternalAccountSet` event.
pub(super) fn apply_account_set(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::ExternalAccountSet { id, account } = &envelope.event else { return };
    let is_unapproved = envelope.actor == ActorName::System && state.needs_two_administrators();
    let old = state.credentials.federation.accounts.get(id);
    let gained =
        account.granted.iter().filter(|it| old.is_none_or(|old| !old.granted.contains(it)));
    let gained: Vec<_> = gained
        .filter(|it| is_unapproved && !state.are_all_groups_unguarded([&it.group]))
        .cloned()
        .collect();
    state.credentials.federation.unapproved.update(id, |mappings| {
        mappings.retain(|it| account.granted.contains(it));
        mappings.extend(gained);
    });
    store_account(state, id, account);
}

fn store_account(state: &mut ControlState, id: &PrincipalId, new: &ExternalAccount) {
    let federation = &mut state.credentials.federation;
    if let Some(old) = federation.accounts.get(id) {
        federation.users.remove_mut(&account_key(&old.issuer, &old.subject));
    }
    federation.users.insert_mut(account_key(&new.issuer, &new.subject), id.clone());
    federation.accounts.insert_mut(id.clone(), new.clone());
}
