//! Looks up administrators, delegations, credentials and their holders.

use std::collections::BTreeSet;

use writ_model::principal::DELEGATION_DEPTH_MAX;
use writ_model::{DelegationId, PrincipalId, PrincipalKind, Timestamp};

use super::ControlState;
use crate::GROUP_ADMINS;
use crate::types::actor::ActorName;
use crate::types::identity::administrator_rule::BOOTSTRAP_USER;
use crate::types::identity::delegations::IssuedDelegation;
use crate::types::identity::holders::{ASSUMED_SESSION_LIFETIME, Credential, Holding, local_part};
use crate::types::identity::invitation::{LOGIN_KEY_NOTICE, LoginKey};
use crate::types::identity::tokens::OutstandingToken;

impl ControlState {
    /// Returns true if the two-administrator rule is on.
    #[must_use]
    pub fn needs_two_administrators(&self) -> bool {
        self.user_history.rule.enabled
    }

    /// Returns true if `id` stands for one person. Any administrator may hold the bootstrap account.
    #[must_use]
    pub fn is_individual_human(&self, id: &PrincipalId) -> bool {
        id.kind() == PrincipalKind::User
            && (id.name() != BOOTSTRAP_USER || !self.needs_two_administrators())
    }

    /// Iterates over the people in `admins` who can log in. This only informs users; the rule does not depend on it.
    pub fn admins_able_to_log_in(&self, at: Timestamp) -> impl Iterator<Item = &PrincipalId> {
        let can_log_in = move |id| {
            self.credentials.federation.accounts.contains_key(id)
                || !self.valid_login_keys(id, at).is_empty()
        };
        self.principals.keys().filter(move |id| {
            self.is_individual_human(id) && self.is_member(id, &[GROUP_ADMINS]) && can_log_in(id)
        })
    }

    /// Returns true if `id` has logged in through an identity provider.
    pub(crate) fn has_logged_in_with_sso(&self, id: &PrincipalId) -> bool {
        self.user_history.rule.signed_in.contains_key(id)
    }

    pub(crate) fn has_ever_logged_in(&self, id: &PrincipalId) -> bool {
        self.credentials.keys.contains_key(id)
            || self.credentials.federation.accounts.contains_key(id)
            || self.user_history.people.contains_key(id)
    }

    /// Returns true if `by` is the system or is still an administrator. Invitations and join tokens
    /// are valid only while this holds for their issuer, so a former administrator leaves no back
    /// door (C6).
    pub(crate) fn is_system_or_current_admin(&self, by: &ActorName) -> bool {
        match by {
            ActorName::Principal(id) => self.is_member(id, &[GROUP_ADMINS]),
            ActorName::System => true,
            ActorName::Node(_) => false,
        }
    }

    /// Returns the delegations that have neither expired nor been stopped, each with its token.
    pub fn active_delegations(
        &self,
        at: Timestamp,
    ) -> impl Iterator<Item = (&OutstandingToken, &IssuedDelegation)> {
        self.credentials
            .tokens
            .outstanding
            .values()
            .filter_map(move |given| delegation_if_unexpired(given, at))
    }

    /// Returns one active delegation, with its token.
    #[must_use]
    pub fn find_active_delegation(
        &self,
        id: &DelegationId,
        at: Timestamp,
    ) -> Option<(&OutstandingToken, &IssuedDelegation)> {
        delegation_if_unexpired(self.credentials.tokens.outstanding.get(&id.to_string())?, at)
    }

    /// Returns the enabled agents. The one that `person` gets by default is first, if there is one:
    /// the only agent, or the only one that the person sponsors.
    #[must_use]
    pub fn enabled_agents_default_first(&self, person: &PrincipalId) -> (Vec<&PrincipalId>, bool) {
        let is_agent = |id: &PrincipalId| id.kind() == PrincipalKind::Agent;
        let agents = self.principals.values().filter(|it| is_agent(&it.id) && !it.disabled);
        let (own, others): (Vec<_>, Vec<_>) =
            agents.partition(|it| it.on_behalf_of.as_ref() == Some(person));
        let has_default = own.len() == 1 || (own.is_empty() && others.len() == 1);
        (own.into_iter().chain(others).map(|it| &it.id).collect(), has_default)
    }

    pub(crate) fn active_credential_holdings(
        &self,
        id: &PrincipalId,
        at: Timestamp,
    ) -> impl Iterator<Item = &Holding> + use<'_> {
        self.credentials.holders.for_owner(id).iter().filter(move |it| {
            it.expires_at.is_none_or(|ends| at < ends.plus(ASSUMED_SESSION_LIFETIME))
        })
    }

    /// Returns the other people who may have the login `key` of `id`. There are none once it is confirmed.
    #[must_use]
    pub fn login_key_holders(
        &self,
        id: &PrincipalId,
        key: &LoginKey,
        at: Timestamp,
    ) -> Vec<&PrincipalId> {
        let credential = Credential::LoginKey(key.invitation);
        let holdings = self.active_credential_holdings(id, at);
        holdings.filter(|it| it.credential == credential).map(|it| &it.holder).collect()
    }

    /// Returns true if an inviter could be acting as `id`.
    #[must_use]
    pub fn has_unconfirmed_key(&self, id: &PrincipalId, at: Timestamp) -> bool {
        let mut holdings = self.active_credential_holdings(id, at);
        holdings.any(|it| matches!(it.credential, Credential::LoginKey(_)))
    }

    /// Returns true for a person who is an administrator, has logged in, and has no unconfirmed key.
    pub(crate) fn is_confirmed_administrator(&self, id: &PrincipalId, at: Timestamp) -> bool {
        id.name() != BOOTSTRAP_USER
            && (self.has_logged_in_with_sso(id) || self.credentials.keys.contains_key(id))
            && self.is_member(id, &[GROUP_ADMINS])
            && !self.has_unconfirmed_key(id, at)
    }

    /// Returns one sentence for each credential with which another person could be acting as `id`.
    #[must_use]
    pub fn describe_credential_holders(&self, id: &PrincipalId, at: Timestamp) -> Vec<String> {
        let held = self
            .active_credential_holdings(id, at)
            .filter(|it| it.holder != *id)
            .map(|it| it.describe(&id.to_string()));
        let login = self.credentials.holders.login_names.get(id);
        held.chain(login.map(|it| format!("{id} logs in with the account of {}", it.name())))
            .collect()
    }

    /// Returns one reminder for each credential that `person` has held and that still works.
    #[must_use]
    pub fn credentials_to_replace(&self, person: &PrincipalId, at: Timestamp) -> Vec<String> {
        let all = self
            .credentials
            .holders
            .by_owner
            .iter()
            .flat_map(|(owner, all)| all.iter().map(move |it| (owner, it)));
        let own = all
            .filter(|(_, it)| it.holder == *person && it.expires_at.is_none_or(|ends| at < ends));
        own.filter_map(|(owner, it)| {
            Some(format!("{}, and {}", it.describe(owner), it.revocation_advice(owner)?))
        })
        .collect()
    }

    /// Returns `id`, the holders of its credentials, the holders of theirs, and so on.
    pub(crate) fn transitive_holders<'s>(
        &'s self,
        id: &'s PrincipalId,
        at: Timestamp,
    ) -> BTreeSet<&'s PrincipalId> {
        let mut found = BTreeSet::new();
        let mut next = vec![id];
        while let Some(id) = next.pop() {
            if found.insert(id) {
                next.extend(self.active_credential_holdings(id, at).map(|it| &it.holder));
            }
        }
        found
    }

    /// Returns true if one person could be acting as both `a` and `b`.
    pub(crate) fn may_be_one_person(
        &self,
        a: &PrincipalId,
        b: &PrincipalId,
        at: Timestamp,
    ) -> bool {
        let may_be_same = |a, b| {
            self.are_likely_same_user(a, b)
                || self.may_act_through_bootstrap(a, b, at)
                || self.may_act_through_bootstrap(b, a, at)
        };

        let [a, b] = [a, b].map(|it| self.transitive_holders(it, at));
        a.iter().any(|a| b.iter().any(|b| may_be_same(a, b)))
    }

    /// Returns true if `admin` could have the login key of `user`, because the bootstrap account invited that user.
    /// Any administrator may be behind that account.
    fn may_act_through_bootstrap(
        &self,
        admin: &PrincipalId,
        user: &PrincipalId,
        at: Timestamp,
    ) -> bool {
        let mut holdings = self.active_credential_holdings(user, at);
        let was_invited_by_bootstrap = holdings.any(|it| {
            matches!(it.credential, Credential::LoginKey(_)) && it.holder.name() == BOOTSTRAP_USER
        });
        was_invited_by_bootstrap && self.is_member(admin, &[GROUP_ADMINS])
    }

    /// Returns true if `a` and `b` are the same user, or are probably one person with two users.
    ///
    /// The second case is an invited user who also logs in with single sign-on, or a person with
    /// accounts at two providers. Only the name can reveal it: `ada` and `ada@example.com`.
    pub(crate) fn are_likely_same_user(&self, a: &PrincipalId, b: &PrincipalId) -> bool {
        let issuer = |id| self.credentials.federation.accounts.get(id).map(|it| &it.issuer);
        let are_users = [a, b].iter().all(|id| id.kind() == PrincipalKind::User);
        let names = |id| [id].into_iter().chain(self.credentials.holders.login_names.get(id));
        let is_alike = |x, y| {
            x == y || (are_users && issuer(a) != issuer(b) && local_part(x) == local_part(y))
        };
        names(a).any(|x| names(b).any(|y| is_alike(x, y)))
    }

    /// Returns the login keys of `id` that are valid at `at`. Access obtained with a key ends when
    /// the key expires.
    #[must_use]
    pub fn valid_login_keys(&self, id: &PrincipalId, at: Timestamp) -> Vec<&LoginKey> {
        let all = self.credentials.keys.get(id).map_or(&[][..], Vec::as_slice);
        all.iter().filter(|key| key.expires_at > at).collect()
    }

    /// Returns the users whose last login key expires within [`LOGIN_KEY_NOTICE`], each with that time.
    #[must_use]
    pub fn expiring_logins(&self, at: Timestamp) -> Vec<(&PrincipalId, Timestamp)> {
        let mut expiring = Vec::new();
        for (id, keys) in self.credentials.keys.iter() {
            let has_single_sign_on = self.credentials.federation.accounts.contains_key(id);
            if let Some(expires_at) = keys.iter().map(|key| key.expires_at).max()
                && (at..at.plus(LOGIN_KEY_NOTICE)).contains(&expires_at)
                && !has_single_sign_on
            {
                expiring.push((id, expires_at));
            }
        }
        expiring
    }

    /// Returns true if `id` may list and revoke the token: it is the issuer, the token's principal,
    /// or a principal that the latter acts for.
    #[must_use]
    pub fn can_manage_token(&self, id: &PrincipalId, given: &OutstandingToken) -> bool {
        let acts_for = match given.token.delegation {
            // The agent's sponsor has no part in another person's delegation.
            Some(_) => given.token.principal == *id,
            None => self.is_or_acts_for(&given.token.principal, id),
        };
        given.issued_by == ActorName::Principal(id.clone()) || acts_for
    }

    /// Returns true if `id` is `behind` or acts for it, even if either is disabled.
    pub(crate) fn is_or_acts_for(&self, id: &PrincipalId, behind: &PrincipalId) -> bool {
        let next = |id: &&PrincipalId| self.principals.get(id)?.on_behalf_of.as_ref();
        let chain = std::iter::successors(Some(id), next).take(DELEGATION_DEPTH_MAX + 1);
        chain.into_iter().any(|one| one == behind)
    }
}

fn delegation_if_unexpired(
    given: &OutstandingToken,
    at: Timestamp,
) -> Option<(&OutstandingToken, &IssuedDelegation)> {
    let delegation = given.token.delegation.as_deref()?;
    (given.token.expires_at > at).then_some((given, delegation))
}
