//! Keeps one person from counting as two through single sign-on (C4, C7).
//!
//! Anyone who can create an account at the provider can create a user in Writ. Such a user may
//! approve or confirm through a mapped group, because two administrators trusted the mapping. A
//! group that one administrator assigned by hand counts only once a second one confirms the user.

use serde::{Deserialize, Serialize};
use writ_model::{PrincipalId, PrincipalKind, Timestamp};

use super::ExternalAccount;
use crate::decide::CommandContext;
use crate::event::{ActorName, Event};
use crate::identity::administrators;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The parties that have stated that an account belongs to a separate, real person.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Vouching {
    /// Only the provider. No administrator has assigned a group to the user.
    #[default]
    Provider,
    /// Groups were assigned by hand, and a second administrator has not confirmed the user.
    Pending {
        /// The first administrator, or `None` if a service or agent assigned the groups.
        by: Option<PrincipalId>,
    },
    /// Two administrators, or the only one.
    Confirmed,
}

impl Vouching {
    /// Returns true for the default, which is not stored.
    #[must_use]
    pub fn is_provider(&self) -> bool {
        *self == Self::Provider
    }
}

impl ControlState {
    /// Returns an error if `id` holds `groups` only by an assignment that is not confirmed.
    pub(crate) fn vouched(&self, id: &PrincipalId, groups: &[&str]) -> Result<(), Refusal> {
        let Some(account) = self.credentials.federation.accounts.get(id) else { return Ok(()) };
        let is_mapped = account.granted.iter().any(|it| groups.contains(&it.group.as_str()));
        if is_mapped || !matches!(account.vouching, Vouching::Pending { .. }) {
            return Ok(());
        }
        Err(Refusal::Conflict(format!(
            "{id} cannot approve or confirm yet, because only one administrator assigned their groups; another administrator must run `writ identities confirm {id}`"
        )))
    }

    /// Returns true if `user` has no mapped groups, and only `administrator` vouches for them.
    pub(crate) fn alone_vouches_for(
        &self,
        administrator: &PrincipalId,
        user: &PrincipalId,
    ) -> bool {
        self.credentials.federation.accounts.get(user).is_some_and(|account| {
            let pending = Vouching::Pending { by: Some(administrator.clone()) };
            account.granted.is_empty() && account.vouching == pending
        })
    }

    /// Returns true if `a` and `b` are the same user, or are probably one person with two users.
    ///
    /// The second case is an invited user who also logs in with single sign-on, or a person with
    /// accounts at two providers. Only the name can reveal it: `ada` and `ada@example.com`.
    pub(crate) fn may_be_same_person(&self, a: &PrincipalId, b: &PrincipalId) -> bool {
        let issuer = |id| self.credentials.federation.accounts.get(id).map(|it| &it.issuer);
        let local_part = |id: &PrincipalId| id.name().split('@').next().map(str::to_lowercase);
        let are_users = [a, b].iter().all(|id| id.kind() == PrincipalKind::User);
        a == b || (are_users && issuer(a) != issuer(b) && local_part(a) == local_part(b))
    }

    /// Like [`Self::may_be_same_person`], for the actors of two commands.
    pub(crate) fn may_be_same_actor(&self, a: &ActorName, b: &ActorName) -> bool {
        match (a, b) {
            (ActorName::Principal(a), ActorName::Principal(b)) => self.may_be_same_person(a, b),
            _ => a == b,
        }
    }
}

/// Returns the vouching after `actor` has added theirs to `before`.
fn with_voucher(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    before: &Vouching,
) -> Vouching {
    let person = administrators::in_person(state, actor, at).ok();
    match (before, person) {
        (Vouching::Confirmed, _) | (Vouching::Pending { .. }, None) => before.clone(),
        (_, Some(_)) if !state.has_another_administrator(actor, at) => Vouching::Confirmed,
        (Vouching::Pending { by: Some(first) }, Some(second)) => {
            let is_second = !state.may_be_same_person(first, second);
            if is_second { Vouching::Confirmed } else { before.clone() }
        }
        (_, person) => Vouching::Pending { by: person.cloned() },
    }
}

fn changed(id: &PrincipalId, account: &ExternalAccount, vouching: Vouching) -> Option<Event> {
    let account =
        (vouching != account.vouching).then(|| ExternalAccount { vouching, ..account.clone() });
    Some(Event::ExternalAccountSet { id: id.clone(), account: account? })
}

/// Returns the event that records who assigned a group to `id` by hand, if `id` has an account.
/// An assignment never confirms what another administrator assigned.
pub(crate) fn assigned(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &PrincipalId,
) -> Option<Event> {
    let account = state.credentials.federation.accounts.get(id)?;
    let is_first = matches!(account.vouching, Vouching::Provider | Vouching::Pending { by: None });
    is_first.then(|| changed(id, account, with_voucher(state, actor, at, &account.vouching)))?
}

/// Decides `writ identities confirm` for a user with an account at a provider.
pub(crate) fn confirm(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &PrincipalId,
) -> Result<Vec<Event>, Refusal> {
    let confirmer = administrators::in_person(state, actor, at)?;
    let account = state.credentials.federation.accounts.get(id).ok_or_else(|| {
        Refusal::Invalid(format!(
            "{id} does not use single sign-on; confirm their invitation by its name instead"
        ))
    })?;
    let vouching = with_voucher(state, actor, at, &account.vouching);
    let is_repeated = vouching == account.vouching && vouching != Vouching::Confirmed;
    if is_repeated || state.may_be_same_person(confirmer, id) {
        return Err(administrators::needs_someone_else(actor, actor));
    }
    Ok(changed(id, account, vouching).into_iter().collect())
}
