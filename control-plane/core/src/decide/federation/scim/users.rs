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

/// Handles a SCIM request in which an identity provider creates, replaces, patches or deletes the
/// user `id`, and returns the events to log.
///
/// Each SCIM user corresponds to a principal (a Writ account), which the attribute `active`
/// disables or enables.
pub(super) fn decide(
    context: WriteContext<'_>,
    id: &String,
    write: &ScimWrite,
) -> Result<Vec<Event>, Refusal> {
    let directory = &context.provider.directory;
    let require_user = || directory.users.get(id).ok_or_else(|| resource_not_found(User, id));

    // Every write except a deletion determines the complete new attributes of the user.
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

    // An existing user keeps the creation time, and the user name must stay unique.
    let created = before.map_or(context.at, |user| user.resource.created);
    let mut resource = ScimResource { attributes, created, modified: context.at };
    let name_owner = directory.by_name.get(&resource.lowercase_user_name());
    if name_owner.is_some_and(|owner_id| owner_id != id) {
        return Err(scim_refusal("uniqueness", "another user has this userName"));
    }

    let (principal, PrincipalUpdate { mut events, disabled_by_scim }) =
        create_or_update_principal(context, id, before, &resource)?;

    // A write that omits `active` leaves a disabled user disabled. Unless it is a patch, it has
    // replaced all attributes, so `active: false` is put back.
    if disabled_by_scim && !matches!(write, ScimWrite::Patch(_)) {
        resource.attributes.entry("active".to_owned()).or_insert(false.into());
    }

    // A write that changes neither the principal nor the attributes is not logged.
    let has_changed = before.is_none_or(|user| user.resource.attributes != resource.attributes);
    if !events.is_empty() || has_changed {
        let user = ScimUser { resource, principal, disabled_by_scim };
        events.push(Event::ScimUserSet { provider: context.name.clone(), id: id.clone(), user });
    }
    Ok(events)
}

/// The effect of a SCIM write on the user's principal.
struct PrincipalUpdate {
    events: Vec<Event>,
    /// The new value of [`ScimUser::disabled_by_scim`].
    disabled_by_scim: bool,
}

/// Returns the principal (Writ account) of the SCIM user `id`, and the events that make it agree
/// with `resource`, the user as the identity provider has written it. `before` is the user's
/// previous state, or `None` if the user is new.
fn create_or_update_principal(
    context: WriteContext<'_>,
    id: &str,
    before: Option<&ScimUser>,
    resource: &ScimResource,
) -> Result<(PrincipalId, PrincipalUpdate), Refusal> {
    // The attribute `active` is optional.
    let active = resource.attributes.get("active").and_then(Value::as_bool);
    let is_deactivated = active == Some(false);

    // A new SCIM user may match an existing principal, in which case there are no creation events.
    let (principal, creation_events) = match before {
        Some(user) => (user.principal.clone(), Vec::new()),
        None => find_or_create_principal(context, id, resource, is_deactivated)?,
    };

    // A new principal is created in the right state. An existing one may have to change.
    let mut update = if creation_events.is_empty() {
        disable_or_enable_principal(context, &principal, before, active)?
    } else {
        PrincipalUpdate { events: creation_events, disabled_by_scim: is_deactivated }
    };

    // If the provider has corrected `externalId`, this person now logs in as another principal,
    // which must be disabled too.
    if is_deactivated {
        update.events.extend(context.disable_account_owner(resource, &principal)?);
    }
    Ok((principal, update))
}

/// Disables or enables an existing principal (Writ account) as an identity provider asks with the
/// optional SCIM attribute `active`. `before` is the SCIM user's previous state, or `None` if it is
/// new.
///
/// The result's `disabled_by_scim` records that SCIM, and not an administrator, disabled the
/// principal.
fn disable_or_enable_principal(
    context: WriteContext<'_>,
    principal: &PrincipalId,
    before: Option<&ScimUser>,
    active: Option<bool>,
) -> Result<PrincipalUpdate, Refusal> {
    // A returning user is one that the provider deleted earlier, and is now creating again.
    let returning_user = find_returning_user(context, principal);
    let was_disabled_by_scim = before.or(returning_user).is_some_and(|user| user.disabled_by_scim);
    let unchanged = PrincipalUpdate { events: Vec::new(), disabled_by_scim: was_disabled_by_scim };

    // A user who was linked to another provider is left alone.
    if !context.has_account_for(principal) {
        return Ok(unchanged);
    }

    if active == Some(false) {
        // There are no events if the principal is disabled already, possibly by an administrator.
        let events = principals::disable(context.state, principal)?;
        let disabled_by_scim = was_disabled_by_scim || !events.is_empty();
        return Ok(PrincipalUpdate { events, disabled_by_scim });
    }

    // SCIM enables only a principal that it has disabled itself, so that it never undoes an
    // administrator's decision.
    let wants_enabling = active == Some(true) || returning_user.is_some();
    if wants_enabling && was_disabled_by_scim {
        let events = principals::enable(context.state, principal)?;
        return Ok(PrincipalUpdate { events, disabled_by_scim: false });
    }
    Ok(unchanged)
}

/// Returns the deleted SCIM user of `principal`, if creating that user again may enable it again.
///
/// C7: that must not give back a guarded group that was assigned by hand, so a member of one does
/// not count as returning.
fn find_returning_user<'a>(
    context: WriteContext<'a>,
    principal: &PrincipalId,
) -> Option<&'a ScimUser> {
    let (_, deleted_user) = context.provider.directory.deleted.get(principal)?;
    let groups = context.state.groups_of(principal);
    context.state.are_all_groups_unguarded(&groups).then_some(deleted_user)
}

/// Returns the principal (Writ account) for a user that an identity provider creates through SCIM,
/// and the events that create it. There are no events if an existing principal is reused.
///
/// Only `externalId`, which must be the `sub` claim of the user's logins, selects an existing
/// principal. A matching name does not, because it may belong to another person (C6).
fn find_or_create_principal(
    context: WriteContext<'_>,
    scim_id: &str,
    resource: &ScimResource,
    disabled: bool,
) -> Result<(PrincipalId, Vec<Event>), Refusal> {
    let WriteContext { state, name: provider_name, provider, .. } = context;
    let issuer = provider.settings.issuer.url.clone();
    // Without an `externalId`, nobody can log in as the user until an administrator links them.
    let subject = match resource.text_attribute("externalId") {
        Some(external_id) => external_id.to_owned(),
        None => format!("scim:{scim_id}"),
    };

    // A principal that already has this account is reused, unless another SCIM user has it.
    if let Some(id) = state.credentials.federation.user_for_account(&issuer, &subject) {
        if provider.directory.by_principal.contains_key(id) {
            return Err(scim_refusal("uniqueness", format!("{id} already has this externalId")));
        }
        return Ok((id.clone(), Vec::new()));
    }

    // Otherwise the id comes from the user name. A deleted user's id is not given out again,
    // because this may be another person.
    let name = resource.text_attribute("userName").unwrap_or_default();
    let mut id = user_id_from_name(name)
        .map_err(|error| scim_refusal("invalidValue", format!("userName: {error}")))?;
    if provider.directory.deleted.contains_key(&id) {
        id = next_unused_id(context, &id);
    }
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

/// Deletes the SCIM user `id`, disables its principal and takes away its mapped groups. The
/// principal stays, because the audit log names it.
fn deprovision_user(
    context: WriteContext<'_>,
    id: &str,
    scim_user: &ScimUser,
) -> Result<Vec<Event>, Refusal> {
    let principal = &scim_user.principal;
    let mut events = context.disable_account_owner(&scim_user.resource, principal)?;

    // A principal that has since been linked to another provider is left alone.
    if context.has_account_for(principal) {
        let disable_events = principals::disable(context.state, principal)?;
        // Recording that SCIM disabled the principal allows SCIM to enable it if the user returns.
        if !disable_events.is_empty() {
            events.push(Event::ScimUserSet {
                provider: context.name.clone(),
                id: id.to_owned(),
                user: ScimUser { disabled_by_scim: true, ..scim_user.clone() },
            });
        }
        events.extend(disable_events);

        let no_mappings = [(principal, BTreeSet::new())];
        let withdrawn = memberships::replace_mappings(context.state, context.at, no_mappings)?;
        events.extend(withdrawn);
    }

    events.push(Event::ScimResourceDeleted { provider: context.name.clone(), id: id.to_owned() });
    Ok(events)
}
