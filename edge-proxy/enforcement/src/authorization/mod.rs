//! Decides whether a principal may have a session, and checks that again when the configuration changes.

pub(crate) mod connect_cache;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use writ_model::config::{ActorError, Database, EdgeConfig, resolve_delegated_actor};
use writ_model::label::LabelText;
use writ_model::{
    Actor, AuthenticationFacts, ColumnRef, DelegatedContext, Delegation, Denial, Limits,
    PrincipalId, SessionChannel, Timestamp, Usage,
};
use writ_policy::session::{PolicyContext, SessionRules, mapped_role};
use writ_policy::{Policies, PolicySubject, RequestContext};

use crate::authorization::connect_cache::ConnectCache;
use crate::usage::accounts::UsageAccounts;
use crate::usage::ledger::UsageLedger;

/// The identity and connection details of a client.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ConnectingClient {
    /// The authenticated principal.
    pub principal: PrincipalId,
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The `application_name` that the client reported.
    pub application_name: String,
    /// The facts of the login, if the client's token comes from single sign-on.
    pub authentication: Option<Arc<AuthenticationFacts>>,
    /// The way in which the client reaches the edge.
    pub channel: SessionChannel,
    /// The delegation, if the client's token is for a delegation.
    pub delegated: Option<Arc<DelegatedContext>>,
}

impl ConnectingClient {
    /// Returns the person of the session's delegation, if it has one.
    pub fn delegating_person(&self) -> Option<&PrincipalId> {
        self.delegated.as_ref()?.delegation.acts_for()
    }

    /// Resolves the session's principal and its chain, with the groups that they have at `now`.
    fn actor(&self, config: &EdgeConfig, now: Timestamp) -> Result<Actor, ActorError> {
        Ok(resolve_delegated_actor(config, &self.principal, self.delegating_person())?
            .with_groups_at(now))
    }

    fn context(&self, now: Timestamp, usage: Usage) -> RequestContext {
        RequestContext {
            now,
            client_address: self.address,
            application_name: self.application_name.clone(),
            authentication: self.authentication.clone(),
            channel: self.channel,
            delegated: self.delegated.clone(),
            usage,
            rows_expected: None,
            rows_undone: None,
        }
    }

    fn check_may_connect(
        &self,
        inputs: PolicyInputs<'_>,
        now: Timestamp,
        usage: Usage,
    ) -> Result<(Actor, Limits), Denial> {
        let actor = self.actor(inputs.config, now).map_err(|error| Denial {
            reason: error.to_string(),
            next_step: "ask an administrator".into(),
        })?;
        let limits = inputs.authorize_connection_cached(self, &actor, &self.context(now, usage))?;
        Ok((actor, limits))
    }
}

/// The configuration of one database under one epoch (E5).
#[derive(Debug, Clone, Copy)]
pub struct PolicyInputs<'a> {
    /// The epoch's configuration.
    pub config: &'a EdgeConfig,
    /// Its policies, compiled.
    pub policies: &'a Policies,
    /// The database.
    pub database: &'a Database,
    /// The connections that were allowed under exactly these inputs.
    pub connect_cache: &'a ConnectCache,
}

impl<'a> PolicyInputs<'a> {
    /// Returns the subject of a question about `actor` in this database.
    #[must_use]
    pub fn subject(self, actor: &'a Actor) -> PolicySubject<'a> {
        let is_protected = self.config.environment.as_ref().is_none_or(|it| it.protected);
        PolicySubject { actor, database: self.database, is_protected, epoch: self.config.epoch }
    }
}

/// The reason why an open session is no longer authorized.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorizationError {
    /// The connection would now be denied, for this reason.
    #[error("{0}")]
    Denied(String),
    /// The database is no longer in the configuration.
    #[error("this edge no longer serves the database")]
    DatabaseRemoved,
    /// The session's database login no longer suits its principal, for this reason (E9).
    #[error("{0}")]
    LoginChanged(String),
    /// The session may write, but the principal no longer may.
    #[error("this principal's sessions are now read-only")]
    ReadOnly,
    /// The principal is now mapped to another database role.
    #[error("this principal now uses a different database role")]
    RoleChanged,
    /// The session's deployment has expired.
    #[error("the deployment has reached its time limit")]
    DeploymentExpired,
    /// The session's delegation has expired.
    #[error("the delegation has ended; its person can start a new one")]
    DelegationExpired,
}

impl AuthorizationError {
    /// Returns true if the gate has switched to the latest inputs all the same, so it can still check a statement in flight.
    #[must_use]
    pub fn leaves_inputs_current(&self) -> bool {
        match self {
            Self::Denied(_) | Self::ReadOnly | Self::RoleChanged => true,
            Self::DatabaseRemoved
            | Self::LoginChanged(_)
            | Self::DeploymentExpired
            | Self::DelegationExpired => false,
        }
    }
}

/// The reason why a statement in flight may not go on. Its session must end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LostAccess {
    /// The session itself is no longer authorized.
    #[error(transparent)]
    Session(AuthorizationError),
    /// The statement reads this column, which is now masked.
    #[error("the running statement reads {0}, which is now masked for you")]
    MaskedColumn(ColumnRef),
    /// Policy now denies the statement, for this reason.
    #[error("policy now refuses the running statement: {0}")]
    Denied(String),
    /// The statement would now be denied, or get stricter masks.
    #[error("the access that the running statement depends on has ended")]
    Reduced,
}

/// The proof that a client may connect, with the identity and the limits of its session.
pub struct Authorization {
    client: ConnectingClient,
    actor: Actor,
    /// The limits set by the rules that allowed the connection.
    limits: Box<Limits>,
    role: Option<String>,
    is_read_only: bool,
    accounts: UsageAccounts,
}

impl Authorization {
    /// Checks that the client may connect.
    pub(crate) fn connect(
        inputs: PolicyInputs<'_>,
        client: ConnectingClient,
        ledger: Arc<UsageLedger>,
        now: Timestamp,
    ) -> Result<Self, Denial> {
        let usage = ledger.account(&client.principal, now).local_usage_in_last_hour(now);
        let (actor, limits) = client.check_may_connect(inputs, now, usage)?;
        let delegated = client.delegated.as_deref();
        let role = mapped_role(inputs.database, &actor, delegated)?;
        let is_read_only = limits.forbids_all_changes() || client.channel.is_read_only();
        let delegation = delegated.map(|it| Arc::clone(&it.delegation));
        let mut accounts = UsageAccounts::new(ledger, delegation, &inputs.database.name, now);
        accounts.open_accounts_for_chain(&actor, now);
        Ok(Self { client, actor, limits: Box::new(limits), role, is_read_only, accounts })
    }

    /// Checks that an open session may continue under new policy `inputs`. An error ends the
    /// session.
    ///
    /// Returns true if the actor has changed. The actor is the session's principal and the chain of
    /// principals that delegated to it, each with its groups.
    pub(crate) fn reauthorize(
        &mut self,
        inputs: PolicyInputs<'_>,
        now: Timestamp,
    ) -> Result<bool, AuthorizationError> {
        let usage = self.accounts.usage_in_last_hour(now);
        let (actor, limits) = self
            .client
            .check_may_connect(inputs, now, usage)
            .map_err(|denial| AuthorizationError::Denied(denial.reason))?;

        // Read-only mode and the database role were set up at login, and cannot be changed now. If
        // policy requires either change, the session must end.
        if limits.forbids_all_changes() && !self.is_read_only {
            return Err(AuthorizationError::ReadOnly);
        }
        let role = mapped_role(inputs.database, &actor, self.client.delegated.as_deref())
            .map_err(|denial| AuthorizationError::Denied(denial.reason))?;
        if role != self.role {
            return Err(AuthorizationError::RoleChanged);
        }

        // The session goes on, with the current limits and delegation chain.
        *self.limits = limits;
        let has_changed = actor != self.actor;
        if has_changed {
            // Usage is charged to the accounts of the whole chain, which may have new members.
            self.accounts.open_accounts_for_chain(&actor, now);
            self.actor = actor;
        }
        Ok(has_changed)
    }

    /// Takes over the tags that the delegation has read in any session, and returns true if some are new. Fails if the
    /// delegation has ended.
    pub(crate) fn refresh_delegation_tags(
        &mut self,
        now: Timestamp,
    ) -> Result<bool, AuthorizationError> {
        let Some(known) = &mut self.client.delegated else { return Ok(false) };
        if now >= known.delegation.expires_at {
            return Err(match known.delegation.deployment {
                Some(_) => AuthorizationError::DeploymentExpired,
                None => AuthorizationError::DelegationExpired,
            });
        }
        let has_read = self.accounts.tags_read(now);
        let has_more = !has_read.is_subset(&known.has_read);
        if has_more {
            Arc::make_mut(known).has_read.extend(has_read);
        }
        Ok(has_more)
    }

    /// Returns true if the principal and its chain are the same under `config`.
    pub(crate) fn has_same_actor(&self, config: &EdgeConfig, now: Timestamp) -> bool {
        self.client.actor(config, now).is_ok_and(|actor| actor == self.actor)
    }

    /// Returns the context of a request at `now`.
    #[must_use]
    pub fn request_context(&self, now: Timestamp) -> RequestContext {
        self.client.context(now, self.accounts.usage_in_last_hour(now))
    }

    /// Returns everything that deciding a statement needs, other than its facts.
    pub(crate) fn policy_context<'a>(
        &'a self,
        inputs: PolicyInputs<'a>,
        context: &'a RequestContext,
        label: Option<&'a LabelText>,
    ) -> PolicyContext<'a> {
        let session = SessionRules {
            limits: &self.limits,
            read_only: self.is_read_only,
            role: self.role(),
            label,
        };
        PolicyContext {
            policies: inputs.policies,
            subject: inputs.subject(&self.actor),
            context,
            session,
        }
    }

    /// Returns the client, with the tags that its delegation has read.
    #[must_use]
    pub fn client(&self) -> &ConnectingClient {
        &self.client
    }

    /// Returns the principal and its delegation chain.
    #[must_use]
    pub fn actor(&self) -> &Actor {
        &self.actor
    }

    /// Returns the deployment that the session belongs to.
    #[must_use]
    pub fn deployment(&self) -> Option<&Delegation> {
        Some(&*self.client.delegated.as_ref()?.delegation).filter(|it| it.deployment.is_some())
    }

    /// Returns the database role that the session must use, or `None` for the edge's login role.
    #[must_use]
    pub fn role(&self) -> Option<&str> {
        self.role.as_deref()
    }

    /// Returns true if the session is read-only. The engine must also set this on the server.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Returns true if the session may change rows outside the schemas that it owns.
    #[must_use]
    pub fn needs_writer_role(&self) -> bool {
        !self.is_read_only && !self.limits.read_only
    }

    /// Returns the schemas in which the session manages tables and views.
    #[must_use]
    pub fn owned_schemas(&self) -> &BTreeSet<String> {
        static NO_SCHEMAS: BTreeSet<String> = BTreeSet::new();
        if self.is_read_only { &NO_SCHEMAS } else { &self.limits.owned_schemas }
    }

    /// Returns true if the session gets NULL for a redacted number, date or Boolean.
    #[must_use]
    pub fn prefers_null_masks(&self) -> bool {
        self.client.channel.prefers_null_masks(self.limits.read_only)
    }

    /// Returns the accounts that the session's usage is charged to.
    #[must_use]
    pub fn accounts(&self) -> &UsageAccounts {
        &self.accounts
    }
}
