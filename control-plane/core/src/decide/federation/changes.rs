//! Decides changes to the trusted issuers.

use writ_model::{PrincipalId, PrincipalKind, ProviderName, Timestamp};

use super::memberships::replace_mappings;
use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::decide::confusable_names;
use crate::decide::identity::principals;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_group_member, require_human_admin};
use crate::types::federation::trust::{GroupMapping, ProviderSettings, Trust, TrustRemoval};
use crate::types::federation::{ExternalAccount, not_found};
use crate::types::refusal::Refusal;
use crate::types::text::check_text;

pub(super) fn add_trust(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    trust: &Trust,
) -> Result<Vec<Event>, Refusal> {
    require_human_admin(state, actor)?;
    check_trust(state, trust)?;
    let federation = &state.credentials.federation;
    if federation.has_trust(trust) {
        return Ok(Vec::new());
    }
    add_trust_events(trust, state, at)
}

pub(super) fn bootstrap_provider(
    state: &ControlState,
    at: Timestamp,
    name: &ProviderName,
    settings: &ProviderSettings,
    admin: &PrincipalId,
) -> Result<Vec<Event>, Refusal> {
    // Otherwise a changed configuration file could hand over an administrator who is in use.
    if state.principals.size() != 1 || state.has_ever_logged_in(admin) {
        return Err(Refusal::Conflict("the cluster is already in use".to_owned()));
    }
    principals::find_principal(state, admin)?;
    let trust = Trust::Provider { name: name.clone(), settings: settings.clone() };
    check_trust(state, &trust)?;
    let mut events = add_trust_events(&trust, state, at)?;
    events.push(Event::FirstAdministratorNamed { provider: name.clone(), id: admin.clone() });
    Ok(events)
}

/// Checks that a new `trust` is valid, and does not conflict with the existing ones. A trust is a
/// setting that lets an outside identity act in Writ, such as an identity provider or a mapping
/// from one of its groups to a Writ group.
fn check_trust(state: &ControlState, trust: &Trust) -> Result<(), Refusal> {
    let federation = &state.credentials.federation;
    match trust {
        Trust::Provider { name, settings } => {
            settings.validate()?;
            let names = federation.providers.keys().map(ProviderName::as_str);
            confusable_names::check_not_confusable(name.as_str(), names)?;

            // Group mappings refer to a provider by name. If a name could get another issuer, that
            // issuer would inherit the mappings, so names and issuers must correspond one to one.
            for (other, existing) in federation.providers.iter() {
                let has_same_name = other == name;
                let has_same_issuer = existing.settings.issuer.url == settings.issuer.url;
                if has_same_name != has_same_issuer {
                    return Err(Refusal::Conflict(format!(
                        "identity provider {other} already exists with issuer {}; use that name and issuer together, or remove it first",
                        existing.settings.issuer.url
                    )));
                }
            }
            Ok(())
        }
        Trust::Mapping { provider, mapping } => {
            // These two calls are only checks, and their results are discarded. The provider must
            // exist, and the group must exist or be possible to add.
            federation.provider(provider)?;
            principals::add_missing_groups(state, &[mapping.group.clone()].into())?;
            check_text("the provider's group", &mapping.provider_group)
        }
        Trust::ScimToken { provider, hash } => {
            federation.provider(provider)?;

            // A SCIM token selects its provider, so two providers cannot share one.
            if let Some((other, _)) = federation.find_provider_by_scim_token(*hash)
                && other != provider
            {
                return Err(Refusal::Conflict(format!("{other} has this SCIM token")));
            }
            Ok(())
        }
        Trust::Workload { name: _, rule } => {
            check_principal_kind(state, &rule.service, PrincipalKind::Service)?;
            rule.validate()
        }
        Trust::Link { provider, subject, user } => {
            check_principal_kind(state, user, PrincipalKind::User)?;
            check_text("the subject", subject)?;

            // An account at a provider belongs to at most one user.
            let issuer = &federation.provider(provider)?.settings.issuer.url;
            if let Some(owner) = federation.user_for_account(issuer, subject)
                && owner != user
            {
                return Err(Refusal::Conflict(format!(
                    "this account at {provider} already belongs to {owner}"
                )));
            }
            Ok(())
        }
    }
}

fn check_principal_kind(
    state: &ControlState,
    id: &PrincipalId,
    kind: PrincipalKind,
) -> Result<(), Refusal> {
    if id.kind() != kind {
        return Err(Refusal::Invalid(format!("{id} is not a {}", kind.as_str())));
    }
    principals::find_principal(state, id).map(drop)
}

/// Returns the events that put a validated `trust` into effect. A trust is a setting that lets an
/// outside identity act in Writ, such as an identity provider or a mapping from one of its groups
/// to a Writ group.
fn add_trust_events(
    trust: &Trust,
    state: &ControlState,
    at: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    let mut events = vec![Event::TrustAdded { trust: Box::new(trust.clone()) }];
    match trust {
        Trust::Provider { .. } | Trust::ScimToken { .. } => {}
        Trust::Mapping { provider, mapping } => {
            // Policies can name the group before its first member logs in.
            let groups = [mapping.group.clone()].into();
            events.extend(principals::add_missing_groups(state, &groups)?);

            // Users whom SCIM has put in the provider's group get the Writ group now. `granted` is
            // the set of mappings that apply to a user. One who has since been linked to another
            // provider is skipped.
            let federation = &state.credentials.federation;
            let provider = federation.provider(provider)?;
            let mut new_mappings_by_user = Vec::new();
            for id in provider.directory.members_for_mapping(mapping) {
                let Some(account) = federation.accounts.get(id) else { continue };
                if account.issuer == provider.settings.issuer.url {
                    let mut granted = account.granted.clone();
                    granted.insert(mapping.clone());
                    new_mappings_by_user.push((id, granted));
                }
            }
            events.extend(replace_mappings(state, at, new_mappings_by_user)?);
        }
        // The new rule may be narrower than the one that it replaces, so the old tokens must end.
        Trust::Workload { name, .. } => {
            if let Some(replaced) = state.credentials.federation.workloads.get(name) {
                events.push(Event::TokensEnded { id: replaced.service.clone() });
            }
        }
        // From now on, only the provider vouches for the user, so the user's earlier tokens end.
        Trust::Link { user, .. } => events.push(Event::TokensEnded { id: user.clone() }),
    }

    Ok(events)
}

/// Returns the events that remove a trust, and withdraw the groups and the tokens that depended on
/// it. A trust is a setting that lets an outside identity act in Writ, such as an identity provider
/// or a mapping from one of its groups to a Writ group.
pub(super) fn remove_trust(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    removal: &TrustRemoval,
) -> Result<Vec<Event>, Refusal> {
    require_group_member(state, actor, &[GROUP_ADMINS])?;
    let federation = &state.credentials.federation;
    let mut events = vec![Event::TrustRemoved { removal: removal.clone() }];

    match removal {
        // The provider's users lose all of their mapped groups, and their tokens.
        TrustRemoval::Provider { name } => {
            let issuer = &federation.provider(name)?.settings.issuer.url;
            events.extend(withdraw_mapped_groups(issuer, state, at, |_| true)?);
            for (id, account) in federation.accounts.iter() {
                if account.issuer == *issuer {
                    events.push(Event::TokensEnded { id: id.clone() });
                }
            }
        }
        // The provider's users lose the group that this mapping gave them.
        TrustRemoval::Mapping { provider, mapping } => {
            let provider = federation.provider(provider)?;
            if !provider.mappings.contains(mapping) {
                let name = format!("{} to {}", mapping.provider_group, mapping.group);
                return Err(not_found("group mapping", &name));
            }
            let issuer = &provider.settings.issuer.url;
            events.extend(withdraw_mapped_groups(issuer, state, at, |granted| granted == mapping)?);
        }
        // If the provider has no token, there is nothing to remove.
        TrustRemoval::ScimToken { provider } => {
            if federation.provider(provider)?.directory.token.is_none() {
                return Ok(Vec::new());
            }
        }
        // The tokens of the rule's service end with the rule.
        TrustRemoval::Workload { name } => {
            let Some(rule) = federation.workloads.get(name) else {
                return Err(not_found("workload rule", name));
            };
            events.push(Event::TokensEnded { id: rule.service.clone() });
        }
    }

    Ok(events)
}

/// Returns the events that take away the groups that users of `issuer` hold through the selected
/// mappings.
fn withdraw_mapped_groups(
    issuer: &str,
    state: &ControlState,
    at: Timestamp,
    is_withdrawn: impl Fn(&GroupMapping) -> bool,
) -> Result<Vec<Event>, Refusal> {
    let accounts =
        state.credentials.federation.accounts.iter().filter(|(_, known)| known.issuer == issuer);
    let kept = |account: &ExternalAccount| {
        account.granted.iter().filter(|mapping| !is_withdrawn(mapping)).cloned().collect()
    };
    replace_mappings(state, at, accounts.map(|(id, account)| (id, kept(account))))
}
