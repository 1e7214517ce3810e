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
pub(crate) struct TokenAuthenticator {
    pub(crate) config: watch::Receiver<Arc<EdgeConfig>>,
    /// The time of the last contact with the control plane.
    pub(crate) last_contact: watch::Receiver<LastContact>,
    /// Set once this lake is removed from the fleet, after which it gets no more access updates.
    pub(crate) removed: watch::Receiver<Option<NodeRemoval>>,
    /// The lake's bucket, if logins depend on it.
    pub(crate) mirror: Option<Arc<BucketMirror>>,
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
        if let Some(removal) = *self.removed.borrow() {
            let text = format!(
                "this lake no longer accepts queries: {removal}; its log tells the operator how to restore it"
            );
            return Err(AuthError::NotAllowed(text));
        }
        let config = Arc::clone(&self.config.borrow());
        if config.epoch.0 == 0 {
            let text = "the lake has no configuration yet and cannot check tokens; \
                        check its connection to the control plane";
            return Err(AuthError::NotAllowed(text.to_owned()));
        }
        let age = now.since(self.last_contact.borrow().effective_time(now));
        if age > CONFIGURATION_AGE_MAX {
            let text = format!(
                "the lake has not heard from its control plane for {} minutes and cannot check access; check its connection to the control plane",
                age.0 / 60_000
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
        let config = self.require_fresh_config(now)?;
        let token = TokenVerifier::from(&*config).verify(password, &Audience::Lake, now);
        let token = token.map_err(to_auth_error)?;
        let id = token.principal();
        if user != id.to_string() && user != id.name() {
            // Truncate the user name: it may be the token, passed in the wrong field.
            let text = format!(
                "this token belongs to {id}; connect as {} or {id}, not `{user:.63}`",
                id.name()
            );
            return Err(AuthError::BadToken(text));
        }
        // A client that knows several lakes takes the one that accepts its login.
        if self.mirror.as_ref().is_some_and(|it| !it.is_term_confirmed()) {
            return Err(AuthError::NotAllowed(
                "the lake cannot reach its bucket, so it cannot record queries; see the lake's log"
                    .to_owned(),
            ));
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

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use writ_model::config::TokenKey;
    use writ_model::{Epoch, Principal, PrincipalId};
    use writ_node::token::{TokenClaims, issue};

    use super::*;

    const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

    fn seconds_later(seconds: i64) -> Timestamp {
        Timestamp(NOW.0 + seconds * 1_000_000)
    }

    /// A fixture with an auditor, Erin, and an authenticator.
    struct World {
        config: watch::Sender<Arc<EdgeConfig>>,
        last_contact: watch::Sender<LastContact>,
        removed: watch::Sender<Option<NodeRemoval>>,
        authenticator: TokenAuthenticator,
        token: String,
    }

    impl World {
        fn new() -> Self {
            let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a seed");
            let key =
                TokenKey { id: "t1".into(), ed25519_public: pair.public_key().as_ref().to_vec() };
            let id: PrincipalId = "user:erin".parse().expect("an id");
            let erin = Principal {
                id: id.clone(),
                display_name: "Erin".into(),
                groups: ["auditors".parse().expect("a group")].into(),
                on_behalf_of: None,
                disabled: false,
                token_generation: 0,
                temporary: Vec::new(),
            };
            let config = EdgeConfig {
                epoch: Epoch(1),
                token_keys: vec![key],
                principals: [(id.clone(), erin)].into(),
                ..EdgeConfig::default()
            };
            let actor = config.actor(&id).expect("an actor");
            let claims = TokenClaims::new(
                &actor,
                None,
                Audience::Lake,
                (NOW, seconds_later(7_200)),
                "j".into(),
            );
            let pkcs8 = pair.to_pkcs8().expect("pkcs8");
            let token = issue(&claims, "t1", pkcs8.as_ref()).expect("issued");
            let (config, config_seen) = watch::channel(Arc::new(config));
            let (heard, last_heard) = watch::channel(LastContact::just_now(NOW));
            let (removed, removed_seen) = watch::channel(None);
            let authenticator = TokenAuthenticator {
                config: config_seen,
                last_contact: last_heard,
                removed: removed_seen,
                mirror: None,
            };
            Self { config, last_contact: heard, removed, authenticator, token }
        }

        /// Changes Erin's principal in the configuration.
        fn edit_principal(&self, change: impl Fn(&mut Principal)) {
            self.config.send_modify(|config| {
                Arc::make_mut(config).principals.values_mut().for_each(&change);
            });
        }
    }

    #[test]
    fn session_ends_on_token_expiry_group_removal_or_disabled_user() {
        let world = World::new();
        let log_in = || world.authenticator.authenticate("erin", &world.token, NOW);
        let session = log_in().expect("an auditor");
        let reads = || world.authenticator.check_read_access(&session, seconds_later(600));
        assert_eq!(reads(), Ok(()));
        world.last_contact.send_replace(LastContact::just_now(seconds_later(7_000)));
        let at = |seconds| world.authenticator.check_read_access(&session, seconds_later(seconds));
        assert_eq!(at(7_199), Ok(()));
        assert!(matches!(at(7_800), Err(AuthError::BadToken(_))), "it ends with its token's time");

        world.edit_principal(|erin| erin.groups.clear());
        let refused = reads().expect_err("no auditor any more").to_string();
        assert!(refused.contains("your access was reduced"), "{refused}");
        world.edit_principal(|erin| erin.groups = ["admins".parse().expect("a group")].into());
        assert_eq!(reads(), Ok(()), "the other group reads too");

        world.edit_principal(|erin| erin.disabled = true);
        reads().expect_err("disabled");
        // As the log does it when she is enabled again.
        world.edit_principal(|erin| (erin.disabled, erin.token_generation) = (false, 1));
        reads().expect_err("that session was over");
        log_in().expect_err("so was the token");
    }

    #[test]
    fn session_ends_when_its_read_scope_shrinks() {
        let world = World::new();
        let groups = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| name.parse().expect("a group")).collect();
            world.edit_principal(|erin| erin.groups = names.iter().cloned().collect());
        };
        let log_in = || world.authenticator.authenticate("erin", &world.token, NOW);
        let reads = |session| world.authenticator.check_read_access(session, NOW);
        let owns = |databases: &[&str]| {
            let databases = databases.iter().map(|name| name.parse().expect("a name")).collect();
            let owners = [("dba".parse().expect("a group"), databases)].into();
            world.config.send_modify(|config| Arc::make_mut(config).owners = owners);
        };
        groups(&["auditors-prod", "auditors-test", "dba"]);
        owns(&["shop"]);
        let of_two = log_in().expect("an auditor of two");
        assert_eq!(reads(&of_two), Ok(()));
        groups(&["auditors-prod", "dba"]);
        let refused = reads(&of_two).expect_err("it shows more");
        assert!(refused.to_string().contains("your access was reduced"), "{refused}");
        let of_one = log_in().expect("an auditor of one");
        owns(&["shop", "crm"]);
        assert_eq!(reads(&of_one), Ok(()), "who may read more goes on");
        owns(&["crm"]);
        reads(&of_one).expect_err("the database has another owner");
        groups(&[]);
        let own = log_in().expect("a person").scope;
        groups(&["auditors-"]);
        assert_eq!(log_in().expect("an auditor of none").scope, own);
        groups(&["auditors-prod", "auditors"]);
        assert_eq!(log_in().expect("an auditor").scope, ReadScope::ALL);
    }

    #[test]
    fn lake_removed_from_the_fleet_refuses_sessions_and_logins() {
        let world = World::new();
        let log_in = || world.authenticator.authenticate("erin", &world.token, NOW);
        let session = log_in().expect("control");
        world.removed.send_replace(Some(NodeRemoval { event: 57, replaced: false }));
        let refused =
            world.authenticator.check_read_access(&session, NOW).expect_err("out").to_string();
        assert!(refused.contains("removed from the fleet"), "{refused}");
        log_in().expect_err("nobody new either");
    }

    #[test]
    fn reads_are_refused_after_an_hour_without_control_plane_contact() {
        let world = World::new();
        let session = world.authenticator.authenticate("erin", &world.token, NOW).expect("in");
        let reads = |at| world.authenticator.check_read_access(&session, at);
        assert_eq!(reads(seconds_later(3_600)), Ok(()));
        let refused = reads(seconds_later(3_660)).expect_err("too long").to_string();
        assert!(refused.contains("for 61 minutes"), "{refused}");
        world.last_contact.send_replace(LastContact::just_now(seconds_later(3_650)));
        assert_eq!(reads(seconds_later(3_660)), Ok(()));
    }
}
