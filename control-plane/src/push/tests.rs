//! Tests of configuration publishing, with a changing state and nodes that catch up at different
//! times.

use tempfile::TempDir;
use writ_control_core::federation::FederationCommand;
use writ_control_core::{
    ActorName, Command, EventHash, NodeKind, Submission, chain_events, databases, decide, fleet,
    identity, policy,
};
use writ_model::config::{self, EdgeConfig, Environment, StaleConfigAction};
use writ_model::{ColumnRef, DurationMs, Principal, Timestamp};
use writ_node::config_store::ConfigStore;
use writ_proto::chunking::ChunkAssembler;
use writ_proto::v1::control_to_edge::Message as ToEdge;

use super::*;
use crate::ports::ControlPlanePorts;

const NOW: Timestamp = Timestamp(1_000_000);

struct World {
    keys: Arc<ControlPlaneKeys>,
    state: ControlState,
    _dir: TempDir,
}

fn prod() -> EnvironmentName {
    "prod".parse().expect("id")
}

fn person(id: &str) -> Principal {
    Principal {
        id: id.parse().expect("id"),
        display_name: "somebody".repeat(20),
        groups: ["admins".parse().expect("group")].into(),
        on_behalf_of: None,
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    }
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let random = ControlPlanePorts::production().random;
        let keys = ControlPlaneKeys::load_or_generate(
            &dir.path().join("keys"),
            NOW,
            &random,
            &writ_node::KeyFiles::PLAIN,
        )
        .expect("keys");
        let mut world = Self { keys: Arc::new(keys), state: ControlState::default(), _dir: dir };
        let cluster = "c".to_owned();
        let admin = person("user:admin");
        let token_key = world.keys.current_key_set().current.token.token_key();
        world.run(ActorName::System, Command::Bootstrap { cluster, admin, token_key });
        let environment = Environment {
            name: prod(),
            staleness_max: DurationMs(60_000),
            when_stale: StaleConfigAction::Refuse,
            protected: true,
            console: Default::default(),
            logins: writ_model::login::LoginOptions::default(),
        };
        world.run_as_admin(Command::Databases(databases::DatabaseCommand::SetEnvironment {
            environment,
        }));
        world.enroll("edge-1");
        world
    }

    fn run(&mut self, actor: ActorName, command: Command) {
        let submission = Submission { actor, at: NOW, command };
        let events = decide(&self.state, &submission, &|_| Ok(())).expect("decided");
        for envelope in chain_events(&self.state, &submission, events).expect("sealed") {
            self.state.apply(&envelope).expect("applied");
        }
    }

    fn run_as_admin(&mut self, command: Command) {
        self.run(ActorName::Principal("user:admin".parse().expect("id")), command);
    }

    fn add(&mut self, id: &str) {
        self.run_as_admin(Command::Identity(identity::IdentityCommand::AddPrincipal {
            principal: person(id),
        }));
    }

    fn disable(&mut self, id: &str) {
        self.run_as_admin(Command::Identity(identity::IdentityCommand::DisablePrincipal {
            id: id.parse().expect("id"),
        }));
    }

    fn enroll(&mut self, name: &str) {
        let hash = EventHash::digest(name.as_bytes());
        let environment = Some(prod());
        let expires_at = NOW.plus(DurationMs(1_000));
        let kind = NodeKind::Edge;
        self.run_as_admin(Command::Fleet(fleet::FleetCommand::IssueJoinToken {
            hash,
            kind,
            environment: environment.clone(),
            expires_at,
            replaces: None,
        }));
        let name: EdgeId = name.parse().expect("id");
        let command = Command::Fleet(fleet::FleetCommand::Enroll {
            token_hash: hash,
            name: name.clone(),
            kind,
            environment,
            host_names: vec!["localhost".to_owned()],
            certificate_expires_at: expires_at,
            key: hash,
        });
        self.run(ActorName::Node(name), command);
    }

    fn build_set(&self, before: Option<&Arc<ConfigSet>>) -> Arc<ConfigSet> {
        let state = Arc::new(self.state.clone());
        Arc::new(ConfigSet::build(&self.keys, Some(&prod()), state, before.map(|set| &**set)))
    }

    fn store(&self) -> ConfigStore {
        let signer = &self.keys.current_key_set().current.config;
        ConfigStore::new(Some(&prod()), &signer.id, &signer.public_key())
    }
}

/// Applies `frames` as a node would. Returns the configuration, and true if it came as a full
/// snapshot.
fn apply_frames(store: &mut ConfigStore, frames: &[bytes::Bytes]) -> (EdgeConfig, bool) {
    let mut joined = ChunkAssembler::default();
    for frame in frames {
        let message: v1::ControlToEdge =
            prost::Message::decode(&frame[frames::MESSAGE_HEADER_BYTES..]).expect("a message");
        let whole = match &message.message {
            Some(ToEdge::Chunk(part)) => joined.add(part).expect("joined"),
            _ => Some(message.clone()),
        };
        match whole.and_then(|whole| whole.message) {
            None => {}
            Some(ToEdge::Snapshot(all)) => return (store.accept_snapshot(all).expect("all"), true),
            Some(ToEdge::Delta(delta)) => {
                return (store.accept_delta(delta).expect("a delta"), false);
            }
            Some(other) => panic!("{other:?}"),
        }
    }
    panic!("nothing came")
}

#[tokio::test]
async fn node_reaches_the_newest_config_by_delta_or_snapshot_from_any_version() {
    let mut world = World::new();
    let mut sets = vec![world.build_set(None)];
    for n in 0..8 {
        match n {
            3 => world.disable("user:p1"),
            5 => {
                world.run_as_admin(Command::Identity(identity::IdentityCommand::EnablePrincipal {
                    id: "user:p1".parse().expect("id"),
                }))
            }
            _ => world.add(&format!("user:p{n}")),
        }
        sets.push(world.build_set(sets.last()));
    }
    let newest = sets.last().expect("made");
    assert_eq!(newest.version(), world.build_set(None).version(), "whatever was there before it");
    for set in &sets {
        let mut store = world.store();
        let first = set.encoded_update_since(None, &world.keys, NOW).await.expect("encoded");
        let (_, was_all) = apply_frames(&mut store, &first);
        assert!(was_all);
        let held = set.version();
        let messages =
            newest.encoded_update_since(Some(held), &world.keys, NOW).await.expect("encoded");
        let again =
            newest.encoded_update_since(Some(held), &world.keys, NOW).await.expect("encoded");
        assert!(Arc::ptr_eq(&messages, &again), "encoded once for all that hold it");
        let (mut config, was_all) = apply_frames(&mut store, &messages);
        // The key of the index is not part of the state.
        let index = config.disclosure_index.take().expect("on by default");
        assert_eq!(index.settings, *world.state.log.monitoring.disclosure_index);
        assert_eq!((config, was_all), (world.state.edge_config(Some(&prod())), false));
        let is_over = held.epoch < sets[4].version().epoch;
        assert_eq!(newest.principals_revoked_since(&held).len(), usize::from(is_over), "{held:?}");
    }
    let unknown = ConfigSetVersion { root: [0; 32], ..sets[0].version() };
    let messages =
        newest.encoded_update_since(Some(unknown), &world.keys, NOW).await.expect("encoded");
    assert!(
        apply_frames(&mut world.store(), &messages).1,
        "control: who holds something else gets all"
    );
}

#[tokio::test]
async fn config_signature_is_cached_briefly_and_then_renewed() {
    let world = World::new();
    let set = world.build_set(None);
    let issued = async |at: Timestamp| {
        let mut store = world.store();
        apply_frames(
            &mut store,
            &set.encoded_update_since(None, &world.keys, at).await.expect("encoded"),
        );
        store.signed_epoch().expect("held").clone()
    };
    let first = issued(NOW).await;
    assert_eq!(first, issued(NOW.plus(DurationMs(10_000))).await);
    assert_ne!(first, issued(NOW.plus(DurationMs(60_000))).await);
}

#[test]
fn feed_notifies_nodes_only_of_changes_that_affect_them() {
    let mut world = World::new();
    world.enroll("edge-2");
    let prod = prod();
    let mut feed = ConfigFeed::default();
    assert!(feed.refresh(&world.state, Some(&prod)));
    feed.replace_config_set(world.build_set(None), Some(&prod));
    assert!(!feed.refresh(&world.state, Some(&prod)) && !feed.is_outdated(&world.state));
    let mut look =
        |world: &World| (feed.refresh(&world.state, Some(&prod)), feed.is_outdated(&world.state));
    let key = EventHash::digest(b"edge-2");
    let certificate_expires_at = NOW.plus(DurationMs(99_000));
    let edge = ActorName::Node("edge-2".parse().expect("id"));
    world.run(edge, Command::Fleet(fleet::FleetCommand::RenewNode { certificate_expires_at, key }));
    assert_eq!(look(&world), (false, false), "a renewal is its own");
    let name = "edge-2".parse().expect("id");
    let deadline = DurationMs(1);
    let reason = String::new();
    world.run_as_admin(Command::Fleet(fleet::FleetCommand::DrainEdge { name, deadline, reason }));
    assert_eq!(look(&world), (true, false));
    world.run_as_admin(Command::Fleet(fleet::FleetCommand::RemoveNode {
        completed_drain: None,
        name: "edge-2".parse().expect("id"),
    }));
    assert_eq!(look(&world), (true, true), "it has to hear that it is out, and others know it");
    world.add("user:new");
    assert_eq!(look(&world), (false, true), "once the set is made");
}

#[test]
fn delta_history_is_bounded_by_size() {
    let mut world = World::new();
    let first = world.build_set(None);
    let mut last = Arc::clone(&first);
    for n in 0..8 {
        let text = format!("permit(principal, action, resource); // {n} {}", "x".repeat(300_000));
        let files = vec![writ_model::config::PolicyFile { name: "a.cedar".into(), text }];
        world.run_as_admin(Command::Policy(policy::PolicySetCommand::ApplyPolicies { files }));
        last = world.build_set(Some(&last));
    }
    assert!(last.deltas_since(&first.version()).is_none(), "that is long ago");
    assert!(last.deltas_since(&last.version()).is_some());
}

#[tokio::test]
async fn new_leader_has_deltas_for_recent_epochs() {
    let mut world = World::new();
    let (state, states) = watch::channel(Arc::new(world.state.clone()));
    let publisher = Arc::new(ConfigPublisher::new(Arc::clone(&world.keys)));
    let mut running = std::pin::pin!(Arc::clone(&publisher).run(states));
    // It follows the log, while the edges are told by another node.
    let mut versions = Vec::new();
    for n in 0..=RECENT_EPOCHS_MAX {
        world.add(&format!("user:p{n}"));
        state.send_replace(Arc::new(world.state.clone()));
        assert!(futures::poll!(&mut running).is_pending());
        versions.push(world.build_set(None).version());
    }
    let mut feed = publisher.subscribe(Some(&prod()));
    let set = tokio::select! {
        feed = feed.wait_for(|feed| feed.set.is_some()) => feed.expect("fed").set.clone(),
        () = running => None,
    };
    let set = set.expect("made");
    assert!(versions[1..].iter().all(|held| set.deltas_since(held).is_some()));
    assert!(set.deltas_since(&versions[0]).is_none(), "control: that is too long ago");
}

fn shop() -> config::Database {
    config::Database {
        engine: config::DatabaseEngine::Postgresql,
        name: "shop".parse().expect("id"),
        environment: prod(),
        owner: "dba".into(),
        tags: Default::default(),
        host: "db".into(),
        port: 5432,
        dbname: "shop".into(),
        username: "app".into(),
        credential: config::CredentialRef::None,
        tls: config::UpstreamTls::Disable,
        pooling: Default::default(),
        session_attrs: Default::default(),
        label: Default::default(),
        client_certificate: None,
        roles: Vec::new(),
        limited_roles: None,
    }
}

impl World {
    /// Reports the tables with these numbers, and revokes one token for each.
    fn grow(&mut self, numbers: std::ops::Range<u32>) {
        let column = |number: u32| config::ColumnClassification {
            column: ColumnRef {
                schema: "public".into(),
                relation: format!("t{number}"),
                column: "id".into(),
            },
            tag: None,
            other_tags: Default::default(),
            filled_from: Default::default(),
            definition: None,
            pseudonym_length: None,
            keys: Default::default(),
            confidence_percent: 90,
            reason: String::new(),
            source: config::ClassificationSource::Detected,
        };
        let columns = (0..numbers.end).map(column).collect();
        let report =
            databases::DatabaseCommand::ReportClassification { database: shop().name, columns };
        self.run(ActorName::Node("edge-1".parse().expect("id")), report.into());

        for number in numbers {
            let end = FederationCommand::EndLogin { login: format!("login-{number}") };
            self.run(ActorName::System, end.into());
        }
    }
}

#[tokio::test]
async fn a_new_table_and_a_revocation_are_sent_without_the_others() {
    let mut world = World::new();
    world.run_as_admin(databases::DatabaseCommand::SetDatabase { database: shop() }.into());
    world.grow(0..200);
    let old = world.build_set(None);
    world.grow(200..201);
    let new = world.build_set(Some(&old));

    let snapshot = old.encoded_update_since(None, &world.keys, NOW).await.expect("encoded");
    let delta =
        new.encoded_update_since(Some(old.version()), &world.keys, NOW).await.expect("encoded");
    let size = |frames: &[bytes::Bytes]| frames.iter().map(bytes::Bytes::len).sum::<usize>();
    assert!(
        size(&delta) < 1_000 && size(&snapshot) > 15_000,
        "{} and {}",
        size(&delta),
        size(&snapshot)
    );

    let mut store = world.store();
    apply_frames(&mut store, &snapshot);
    let (received, _) = apply_frames(&mut store, &delta);
    let expected = world.state.edge_config(Some(&prod()));
    assert_eq!(received.classifications, expected.classifications);
    assert_eq!(received.revoked_tokens, expected.revoked_tokens);
}
