//! Decides federated logins: finds or creates the user for an issuer and a subject, applies the
//! group mappings, and matches workloads against their rules.

use std::collections::BTreeSet;

use writ_model::{
    AuthenticationFacts, DurationMs, GroupName, Principal, PrincipalId, ProviderName, Timestamp,
    WorkloadName,
};

use super::memberships::{groups_after_mapping, mappings_allowed_by_scim};
use crate::decide::identity::principals;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::federation::claims::Claims;
use crate::types::federation::provider::IdentityProvider;
use crate::types::federation::trust::GroupMapping;
use crate::types::federation::{ExternalAccount, no_workload_rule_refusal};
use crate::types::identity::holders::local_part;
use crate::types::refusal::Refusal;

/// How long an ended login stays on the revocation list. Its tokens expire much sooner, but an edge
/// that was disconnected must still learn that it has to end the login's sessions.
const LOGIN_REVOCATION_RETENTION: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The maximum length of a display name from a provider, in characters.
const DISPLAY_NAME_CHARS_MAX: usize = 200;

/// Returns the events for a single sign-on login at the identity provider `name`. They create or
/// update the Writ user for the token's `claims`, whose signature the caller has verified.
///
/// `login` is the ID of a new login, or `None` if an existing login is being refreshed.
pub(super) fn log_in_user(
    state: &ControlState,
    at: Timestamp,
    name: &ProviderName,
    claims: &Claims,
    login: Option<&str>,
) -> Result<Vec<Event>, Refusal> {
    let provider = state.credentials.federation.provider(name)?;
    let issuer = &provider.settings.issuer.url;
    let subject = provider.subject(claims)?;

    // The provider may have been replaced since the caller verified the claims.
    if claims.string_claim("iss") != Some(issuer) {
        return Err(Refusal::Login(format!("the token was not issued by {name}")));
    }
    if let Some(claim) = provider.settings.required_claims.first_unmet(claims) {
        return Err(Refusal::Login(format!(
            "your account may not use Writ: its `{claim}` claim does not have the required value"
        )));
    }

    // An account at a provider is identified by its issuer and its subject.
    let id = match state.credentials.federation.user_for_account(issuer, subject) {
        Some(id) => id.clone(),
        None => choose_id_for_new_account(state, name, provider, claims)?,
    };

    // A mapping gives the members of a provider's group a Writ group. Find those that apply now.
    let granted = mappings_at_login(state, provider, &id, claims)?;

    // An existing user can log in only while enabled. A new user is created at the first login.
    let groups = groups_after_mapping(state, &id, &granted);
    let mut events = if state.principals.contains_key(&id) {
        // This call is only a check. It fails if the user is disabled.
        state.resolve_actor_chain(&id)?;
        principals::set_groups(state, at, &id, &groups)?
    } else {
        principals::add_principal(state, &new_user(&id, claims, groups))?
    };

    // A known account may have been attached to this user by an administrator, so the user's name
    // is compared with the provider's. The account is logged only if it is new or has changed.
    let stored_account = state.credentials.federation.accounts.get(&id);
    let account = ExternalAccount { issuer: issuer.clone(), subject: subject.to_owned(), granted };
    if stored_account.is_some() {
        events.extend(check_name_matches_provider(name, provider, state, &id, claims)?);
    }
    if stored_account != Some(&account) {
        events.push(Event::ExternalAccountSet { id: id.clone(), account });
    }

    if let Some(login) = login {
        events.push(Event::LoggedIn {
            id,
            via: name.to_string(),
            subject: subject.to_owned(),
            login: login.to_owned(),
            authentication: claims.authentication_facts(),
        });
    }
    Ok(events)
}

/// Returns the group mappings that apply to the user `id`, from SCIM's groups and from `claims`.
fn mappings_at_login(
    state: &ControlState,
    provider: &IdentityProvider,
    id: &PrincipalId,
    claims: &Claims,
) -> Result<BTreeSet<GroupMapping>, Refusal> {
    let mut granted = mappings_allowed_by_scim(state, id, provider.provisioned_mappings(id));
    granted.retain(|mapping| !needs_confirmation_by_claims(state, id, mapping));

    // The groups claim is optional if SCIM has provisioned the user's groups.
    let may_omit_claim = provider.directory.knows_groups_of_user(id)
        && claims.is_absent(&provider.settings.groups_claim);
    match provider.matching_group_mappings(claims) {
        Ok(claimed) => granted.extend(claimed),
        Err(_) if may_omit_claim => {}
        Err(refusal) => return Err(refusal),
    }
    Ok(granted)
}

/// Returns true if the user `id` keeps `mapping` only while the claims of each login confirm it.
/// Under the two-administrator rule, that applies to a guarded group that nobody has approved.
fn needs_confirmation_by_claims(
    state: &ControlState,
    id: &PrincipalId,
    mapping: &GroupMapping,
) -> bool {
    let unapproved = state.credentials.federation.unapproved.get(id);
    let is_unapproved = unapproved.is_some_and(|mappings| mappings.contains(mapping));
    let is_guarded = !state.are_all_groups_unguarded([&mapping.group]);
    is_guarded && is_unapproved && state.needs_two_administrators()
}

/// Compares the name of the user `id` with the name in the `claims` of the provider `name`. Returns
/// the event that records a difference, or an error if the difference is not acceptable.
///
/// C7: through SCIM or a link, an administrator can give any name to an account of their own.
fn check_name_matches_provider(
    name: &ProviderName,
    provider: &IdentityProvider,
    state: &ControlState,
    id: &PrincipalId,
    claims: &Claims,
) -> Result<Option<Event>, Refusal> {
    let claimed_id = provider.user_id(claims).ok();
    let names_agree = claimed_id
        .as_ref()
        .is_some_and(|claimed| claimed == id || local_part(claimed) == id.name());
    if names_agree || is_name_already_examined(state, id) {
        return Ok(None);
    }

    if must_be_linked(state, id, claimed_id.as_ref()) {
        let subject = provider.subject(claims)?;
        return Err(Refusal::Login(format!(
            "SCIM named your account {id}, but it has another name at {name}; if that user is you, an administrator can run `writ identity-providers link {name} {id} --subject {subject:?}`"
        )));
    }

    Ok(claimed_id.map(|claimed| Event::LoginNameDiffered { id: id.clone(), name: claimed }))
}

/// Returns true if an earlier login has compared the names of the user `id`. Unless an
/// administrator has linked the account, that happens only at the first login.
fn is_name_already_examined(state: &ControlState, id: &PrincipalId) -> bool {
    let is_difference_recorded = state.credentials.holders.login_names.contains_key(id);
    let is_linked = state.credentials.federation.linked.contains_key(id);
    is_difference_recorded || (state.has_logged_in_with_sso(id) && !is_linked)
}

/// Returns true if the user `id`, whom the provider calls `claimed_id`, may log in only after an
/// administrator has linked the account. Under the two-administrator rule, SCIM alone cannot vouch
/// for a member of a guarded group, or for an account that may be a privileged person's.
fn must_be_linked(
    state: &ControlState,
    id: &PrincipalId,
    claimed_id: Option<&PrincipalId>,
) -> bool {
    let is_linked = state.credentials.federation.linked.contains_key(id);
    if is_linked || !state.needs_two_administrators() {
        return false;
    }
    let has_guarded_group = !state.are_all_groups_unguarded(&state.groups_of(id));
    has_guarded_group || may_belong_to_privileged_person(state, id, claimed_id)
}

/// Returns true if the account of `id` may really belong to an administrator or to a holder of a
/// SCIM token. It may if it has the name of one at the provider, or no usable name.
fn may_belong_to_privileged_person(
    state: &ControlState,
    id: &PrincipalId,
    claimed_id: Option<&PrincipalId>,
) -> bool {
    let Some(claimed_id) = claimed_id else { return true };
    let claimed_name = local_part(claimed_id);

    let administrators =
        state.principals.keys().filter(|other| state.is_member(other, &[crate::GROUP_ADMINS]));
    let mut privileged_names =
        state.credentials.holders.scim_token_holders().chain(administrators).map(local_part);
    claimed_name != local_part(id) && privileged_names.any(|name| name == claimed_name)
}

/// Returns the ID for an account that has no user yet.
///
/// C6: a name never selects an existing user, because users can often choose their names. The only
/// exception is the first administrator, once.
fn choose_id_for_new_account(
    state: &ControlState,
    name: &ProviderName,
    provider: &IdentityProvider,
    claims: &Claims,
) -> Result<PrincipalId, Refusal> {
    let id = provider.user_id(claims)?;
    // Different names can give the same ID, so compare the name too.
    let is_first = provider.first_administrator.as_ref() == Some(&id)
        && provider.user_name(claims)?.to_lowercase() == id.name()
        && !state.has_ever_logged_in(&id);
    if is_first || !state.principals.contains_key(&id) {
        return Ok(id);
    }
    let subject = provider.subject(claims)?;
    Err(Refusal::Login(format!(
        "{id} already exists and is not linked to your account at {name}; if that user is you, an administrator can run `writ identity-providers link {name} {id} --subject {subject:?}`"
    )))
}

fn new_user(id: &PrincipalId, claims: &Claims, groups: BTreeSet<GroupName>) -> Principal {
    let name = claims.string_claim("name").unwrap_or(id.name());
    Principal {
        id: id.clone(),
        display_name: name.chars().take(DISPLAY_NAME_CHARS_MAX).collect(),
        groups,
        on_behalf_of: None,
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    }
}

pub(super) fn log_in_workload(
    state: &ControlState,
    name: &WorkloadName,
    claims: &Claims,
    login: &str,
) -> Result<Vec<Event>, Refusal> {
    let rule = state.credentials.federation.workloads.get(name).filter(|rule| rule.matches(claims));
    let service = &rule.ok_or_else(|| no_workload_rule_refusal(claims))?.service;
    state.resolve_actor_chain(service)?;
    Ok(vec![Event::LoggedIn {
        id: service.clone(),
        via: name.to_string(),
        subject: claims.subject()?.to_owned(),
        login: login.to_owned(),
        authentication: AuthenticationFacts::default(),
    }])
}

pub(super) fn end_login(state: &ControlState, at: Timestamp, login: &str) -> Vec<Event> {
    let id = login.to_owned();
    if state.credentials.tokens.revoked.contains_key(&id) {
        return Vec::new();
    }
    vec![Event::TokenRevoked { id, expires_at: at.plus(LOGIN_REVOCATION_RETENTION) }]
}
