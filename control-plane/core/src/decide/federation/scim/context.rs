//! The context that writes to SCIM users and groups share.

use writ_model::{PrincipalId, ProviderName, Timestamp};

use crate::decide::identity::principals;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::federation::provider::IdentityProvider;
use crate::types::federation::scim::ScimResource;
use crate::types::refusal::Refusal;

/// The provider that a write comes from, with the state and the time of the decision.
#[derive(Clone, Copy)]
pub(super) struct WriteContext<'a> {
    pub(super) state: &'a ControlState,
    pub(super) at: Timestamp,
    pub(super) name: &'a ProviderName,
    pub(super) provider: &'a IdentityProvider,
}

impl WriteContext<'_> {
    /// Returns true if `user` has an account at this provider. Administrators may since have linked
    /// a provisioned user to another provider.
    pub(super) fn has_account_for(&self, user: &PrincipalId) -> bool {
        let account = self.state.credentials.federation.accounts.get(user);
        account.is_some_and(|account| account.issuer == self.provider.settings.issuer.url)
    }

    /// Disables the user who logs in with the resource's `externalId`, unless that is `principal`.
    /// They differ if the provider first sent a wrong `externalId` and later corrected it.
    pub(super) fn disable_account_owner(
        &self,
        resource: &ScimResource,
        principal: &PrincipalId,
    ) -> Result<Vec<Event>, Refusal> {
        let federation = &self.state.credentials.federation;
        let issuer = &self.provider.settings.issuer.url;
        let owner = resource
            .text_attribute("externalId")
            .and_then(|id| federation.user_for_account(issuer, id));
        let other = owner.filter(|owner| *owner != principal);
        other.map_or(Ok(Vec::new()), |owner| principals::disable(self.state, owner))
    }
}
