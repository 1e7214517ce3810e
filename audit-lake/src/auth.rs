//! Authenticates readers of the lake by token, and limits them to the scope that the current
//! configuration grants.

use std::sync::Arc;

use tokio::sync::watch;
use writ_lake_pg_server::{AuditorIdentity, AuthError, Authenticator};
use writ_lake_query::scope::{ENVIRONMENT_READER_PREFIX, PrincipalReach, READER_GROUPS, ReadScope};
use writ_lake_store::bucket::BucketMirror;
use writ_model::config::EdgeConfig;
use writ_model::{Actor, DurationMs, Timestamp};
use writ_node::token::{Audience, TokenError, TokenVerifier};
use writ_node::{FollowerHandle, LastContact, NodeRemoval};

/// The maximum age of the configuration. Beyond it all reads are refused, because access may have
/// been revoked in the meantime.
pub(crate) const CONFIGURATION_AGE_MAX: DurationMs = DurationMs::from_seconds(3_600);

/// Checks tokens against the followed configuration.
pub struct TokenAuthenticator {
    /// The followed configuration.
    pub config: watch::Receiver<Arc<EdgeConfig>>,
    /// The time of the last contact with the control plane.
    pub last_contact: watch::Receiver<LastContact>,
    /// Set once this lake is removed from the fleet, after which it gets no more access updates.
    pub removed: watch::Receiver<Option<NodeRemoval>>,
    /// The lake's bucket, if logins depend on it.
    pub mirror: Option<Arc<BucketMirror>>,
}

impl TokenAuthenticator {
    /// Creates an authenticator that uses the followed configuration.
    pub(crate) fn from_follower(
        followed: &FollowerHandle,
        mirror: Option<Arc<BucketMirror>>,
    ) -> Self {
        let FollowerHandle { config, last_contact, removed, .. } = followed;
        Self {
            config: config.clone(),
            last_contact: last_contact.clone(),
            removed: removed.clone(),
            mirror,
        }
    }

    /// Returns the configuration, if it is fresh enough to authorize readers.
    pub(crate) fn require_fresh_config(
        &self,
        now: Timestamp,
    ) -> Result<Arc<EdgeConfig>, AuthError> {
        // A lake that was removed from the fleet no longer learns of changes to access.
        if let Some(removal) = *self.removed.borrow() {
            let text = format!(
                "this lake no longer accepts queries: {removal}; its log tells the operator how to restore it"
            );
            return Err(AuthError::NotAllowed(text));
        }

        // The epoch is zero until the first configuration arrives.
        let config = Arc::clone(&self.config.borrow());
        if config.epoch.0 == 0 {
            let text = "the lake has no configuration yet and cannot check tokens; \
                        check its connection to the control plane";
            return Err(AuthError::NotAllowed(text.to_owned()));
        }

        // Access may have been revoked while the control plane was out of reach.
        let age = now.since(self.last_contact.borrow().effective_time(now));
        if age > CONFIGURATION_AGE_MAX {
            let minutes = age.0 / 60_000;
            let text = format!(
                "the lake has not heard from its control plane for {minutes} minutes and cannot check access; check its connection to the control plane"
            );
            return Err(AuthError::NotAllowed(text));
        }

        Ok(config)
    }
}

impl Authenticator for TokenAuthenticator {
    fn authenticate(
        &self,
        user: &str,
        password: &str,
        now: Timestamp,
    ) -> Result<AuditorIdentity, AuthError> {
        // The password is a token, which must have been issued for the lake.
        let config = self.require_fresh_config(now)?;
        let token = TokenVerifier::from(&*config)
            .verify(password, &Audience::Lake, now)
            .map_err(to_auth_error)?;

        // The user name must match the token's principal, by its full identifier or by its name.
        let id = token.principal();
        if user != id.to_string() && user != id.name() {
            // Truncate the user name: it may be the token, passed in the wrong field.
            let text = format!(
                "this token belongs to {id}; connect as {} or {id}, not `{user:.63}`",
                id.name()
            );
            return Err(AuthError::BadToken(text));
        }

        // A lake that cannot confirm that it is its bucket's writer refuses the login. A client
        // that knows several lakes then tries the next one.
        if self.mirror.as_ref().is_some_and(|mirror| !mirror.is_term_confirmed()) {
            let text =
                "the lake cannot reach its bucket, so it cannot record queries; see the lake's log";
            return Err(AuthError::NotAllowed(text.to_owned()));
        }

        let scope = readable_scope_for_actor(token.actor(), &config)?;
        Ok(AuditorIdentity { token, scope })
    }

    fn check_read_access(
        &self,
        identity: &AuditorIdentity,
        now: Timestamp,
    ) -> Result<(), AuthError> {
        let config = self.require_fresh_config(now)?;
        let AuditorIdentity { token, scope: begun_with } = identity;
        // C6: reading stops when the token is revoked or expires, or when the reader leaves the
        // group.
        token.check_still_valid(&*config, now).map_err(to_auth_error)?;
        let actor =
            config.actor(token.principal()).map_err(TokenError::Actor).map_err(to_auth_error)?;
        if readable_scope_for_actor(&actor, &config)?.covers(begun_with) {
            return Ok(());
        }
        let text = "your access was reduced after you logged in; reconnect";
        Err(AuthError::NotAllowed(text.to_owned()))
    }
}

fn to_auth_error(error: TokenError) -> AuthError {
    match error {
        TokenError::Actor(error) => AuthError::NotAllowed(error.to_string()),
        error => AuthError::BadToken(error.to_string()),
    }
}

/// Returns the scope that an actor may read. An agent may read only what every principal in its
/// chain may read.
fn readable_scope_for_actor(actor: &Actor, config: &EdgeConfig) -> Result<ReadScope, AuthError> {
    let all = std::iter::once(&actor.principal).chain(&actor.chain);
    let limited = all.filter_map(|principal| {
        Some((principal, PrincipalReach::for_principal(principal, config)?))
    });
    let checked = limited.map(|(principal, reach)| match reach.is_empty() {
        false => Ok(reach),
        true => Err(AuthError::NotAllowed(format!(
            "{0} is in none of the groups that may read the lake ({1}, {ENVIRONMENT_READER_PREFIX}ENVIRONMENT) and owns no database; an administrator can grant access with `writ identities groups {0} auditors`, listing all groups to keep",
            principal.id,
            READER_GROUPS.join(", ")
        ))),
    });
    checked.collect()
}
