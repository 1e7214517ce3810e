//! Tests of token logins and of the end of read access.

use std::sync::Arc;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use tokio::sync::watch;
use writ_audit_lake::{AuthError, Authenticator, TokenAuthenticator};
use writ_lake_query::scope::ReadScope;
use writ_model::config::{EdgeConfig, TokenKey};
use writ_model::{Epoch, Principal, PrincipalId, Timestamp};
use writ_node::token::{Audience, TokenClaims, issue};
use writ_node::{LastContact, NodeRemoval};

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
        let key = TokenKey { id: "t1".into(), ed25519_public: pair.public_key().as_ref().to_vec() };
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
        let claims =
            TokenClaims::new(&actor, None, Audience::Lake, NOW, seconds_later(7_200), "j".into());
        let pkcs8 = pair.to_pkcs8().expect("pkcs8");
        let token = issue(&claims, "t1", pkcs8.as_ref()).expect("issued");
        let (config, config_seen) = watch::channel(Arc::new(config));
        let (contact_sender, contact_receiver) = watch::channel(LastContact::just_now(NOW));
        let (removed, removed_seen) = watch::channel(None);
        let authenticator = TokenAuthenticator {
            config: config_seen,
            last_contact: contact_receiver,
            removed: removed_seen,
            mirror: None,
        };
        Self { config, last_contact: contact_sender, removed, authenticator, token }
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
    world.edit_principal(|erin| {
        erin.disabled = false;
        erin.token_generation = 1;
    });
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
