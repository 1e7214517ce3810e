//! Decides writes to SCIM users, and their effect on principals.

use std::collections::BTreeSet;

use serde_json::Value;
use writ_model::{Principal, PrincipalId};

use super::context::WriteContext;
use super::patch;
use crate::command::federation::ScimWrite;
use crate::decide::federation::memberships;
use crate::decide::identity::principals;
use crate::event::Event;
use crate::types::federation::ExternalAccount;
use crate::types::federation::provider::user_id_from_name;
use crate::types::federation::scim::schema::ResourceKind::User;
use crate::types::federation::scim::schema::{resource_not_found, scim_refusal};
use crate::types::federation::scim::{ScimResource, ScimUser};
use crate::types::refusal::Refusal;

pub(super) fn decide(
    context: WriteContext<'_>,
    id: &String,
    write: &ScimWrite,
) -> Result<Vec<Event>, Refusal> {
    let directory = &context.provider.directory;
    let require_user = || directory.users.get(id).ok_or_else(|| resource_not_found(User, id));
    let (before, attributes) = match write {
        ScimWrite::Create(body) => (None, User.normalize(body)?),
        ScimWrite::Replace(body) => (Some(require_user()?), User.normalize(body)?),
        ScimWrite::Patch(body) => {
            let user = require_user()?;
            let operations = patch::parse(User, body)?;
            let attributes = patch::apply(User, &user.resource.attributes, &operations)?;
            (Some(user), attributes)
        }
        ScimWrite::Delete => return deprovision_user(context, id, require_user()?),
    };

    let created = before.map_or(context.at, |user| user.resource.created);
    let mut resource = ScimResource { attributes, created, modified: context.at };
    if directory.by_name.get(&resource.lowercase_user_name()).is_some_and(|other| other != id) {
        return Err(scim_refusal("uniqueness", "another user has this userName"));
    }

    let active = resource.attributes.get("active").and_then(Value::as_bool);
    let (principal, mut events) = match before {
        Some(user) => (user.principal.clone(), Vec::new()),
        None => find_or_create_principal(context, id, &resource, active == Some(false))?,
    };
    let is_new = !events.is_empty();

    // C7: somebody who returns gets back no guarded group that was assigned by hand.
    let returning_user = if let Some(deleted) = directory.deleted.get(&principal)
        && context.state.are_all_groups_unguarded(&context.state.groups_of(&principal))
    {
        Some(&deleted.1)
    } else {
        None
    };

    let mut disabled_by_scim = before.or(returning_user).is_some_and(|user| user.disabled_by_scim);
    if is_new {
        disabled_by_scim = active == Some(false);
    } else if context.has_account_for(&principal) {
        let wants_enabling = active == Some(true) || returning_user.is_some();
        if active == Some(false) {
            events = principals::disable(context.state, &principal)?;
            disabled_by_scim |= !events.is_empty();
        } else if wants_enabling && disabled_by_scim {
            events = principals::enable(context.state, &principal)?;
            disabled_by_scim = false;
        }
    }
    if active == Some(false) {
        events.extend(context.disable_account_owner(&resource, &principal)?);
    }

    // Omitting the attribute enables nobody, and the answer must say so.
    if disabled_by_scim && !matches!(write, ScimWrite::Patch(_)) {
        resource.attributes.entry("active".to_owned()).or_insert(false.into());
    }

    let has_changed = before.is_none_or(|user| user.resource.attributes != resource.attributes);
    if !events.is_empty() || has_changed {
        let user = ScimUser { resource, principal, disabled_by_scim };
        events.push(Event::ScimUserSet { provider: context.name.clone(), id: id.clone(), user });
    }
    Ok(events)
}

/// Returns the principal for a new SCIM user, and the events that create it if it is new.
///
/// C6: only `externalId`, which must be the user's subject, selects an existing principal.
fn find_or_create_principal(
    context: WriteContext<'_>,
    scim_id: &str,
    resource: &ScimResource,
    disabled: bool,
) -> Result<(PrincipalId, Vec<Event>), Refusal> {
    let WriteContext { state, name: provider_name, provider, .. } = context;
    let issuer = provider.settings.issuer.url.clone();
    // Without an `externalId`, nobody can log in as the user until an administrator links them.
    let subject =
        resource.text_attribute("externalId").map_or_else(|| format!("scim:{scim_id}"), Into::into);

    if let Some(id) = state.credentials.federation.user_for_account(&issuer, &subject) {
        if provider.directory.by_principal.contains_key(id) {
            return Err(scim_refusal("uniqueness", format!("{id} already has this externalId")));
        }
        return Ok((id.clone(), Vec::new()));
    }

    let name = resource.text_attribute("userName").unwrap_or_default();
    let id = user_id_from_name(name)
        .map_err(|e| scim_refusal("invalidValue", format!("userName: {e}")))?;
    let id = if provider.directory.deleted.contains_key(&id) {
        next_unused_id(context, &id)
    } else {
        id
    };
    if state.principals.contains_key(&id) {
        return Err(scim_refusal(
            "uniqueness",
            format!(
                "{id} already exists in Writ with another account; send the user's subject as externalId, or link them with `writ identity-providers link {provider_name} {id} --subject SUBJECT`"
            ),
        ));
    }

    let principal = Principal {
        id: id.clone(),
        display_name: resource.text_attribute("displayName").unwrap_or(name).to_owned(),
        groups: BTreeSet::new(),
        on_behalf_of: None,
        disabled,
        token_generation: 0,
        temporary: Vec::new(),
    };

    let mut events = principals::add_principal(state, &principal)?;
    let account = ExternalAccount { issuer, subject, granted: BTreeSet::new() };
    events.push(Event::ExternalAccountSet { id: id.clone(), account });
    Ok((id, events))
}

/// Returns the ID for a new account with the name of a deleted user, such as `kim-2@example.com`.
///
/// C6: this may be another person, who must not get the first one's records or the rules that name them.
fn next_unused_id(context: WriteContext<'_>, first: &PrincipalId) -> PrincipalId {
    let (name, domain) =
        first.name().split_at(first.name().find('@').unwrap_or(first.name().len()));
    let mut numbered =
        (2..100).flat_map(|number| user_id_from_name(&format!("{name}-{number}{domain}")));
    numbered.find(|it| !context.state.principals.contains_key(it)).unwrap_or_else(|| first.clone())
}

/// Disables the principal and takes away its mapped groups. The principal stays, because the audit
/// log names it.
fn deprovision_user(
    context: WriteContext<'_>,
    id: &str,
    known: &ScimUser,
) -> Result<Vec<Event>, Refusal> {
    let user = &known.principal;
    let mut events = context.disable_account_owner(&known.resource, user)?;
    if context.has_account_for(user) {
        let disabled = principals::disable(context.state, user)?;
        if !disabled.is_empty() {
            events.push(Event::ScimUserSet {
                provider: context.name.clone(),
                id: id.to_owned(),
                user: ScimUser { disabled_by_scim: true, ..known.clone() },
            });
        }

        events.extend(disabled);
        let no_mappings = [(user, BTreeSet::new())];
        let withdrawn = memberships::replace_mappings(context.state, context.at, no_mappings)?;
        events.extend(withdrawn);
    }

    events.push(Event::ScimResourceDeleted { provider: context.name.clone(), id: id.to_owned() });
    Ok(events)
}
