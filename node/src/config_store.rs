//! The configuration store of an edge or lake. It turns signed snapshots and deltas into one
//! consistent [`EdgeConfig`], and does no I/O.
//!
//! The signature covers the epoch and the root hash of all resources. A delta is therefore accepted
//! only if the resulting set is exactly the control plane's (E5).

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};
use prost::Message;
use writ_model::config::{EdgeConfig, EnrolledNode};
use writ_model::crypto::Sha256;
use writ_model::time::ClockSetBack;
use writ_model::{EnvironmentName, Epoch, EventSeq, Timestamp};
use writ_proto::convert::ConvertError;
use writ_proto::v1;

/// The reason that a configuration is rejected. The message is sent to the control plane and shown
/// to operators.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The configuration cannot be decoded.
    #[error("could not decode the configuration: {0}")]
    Decode(String),
    /// The signature is missing or invalid.
    #[error("the configuration's signature does not verify with key {0}")]
    Signature(String),
    /// The configuration is for a different environment.
    #[error("the configuration is for environment {found}, this node serves {expected}")]
    Environment {
        /// The configuration's environment.
        found: String,
        /// This node's environment.
        expected: String,
    },
    /// The configuration is older than the current one (E5).
    #[error("epoch {found} is older than the current epoch {current}")]
    Older {
        /// The offered epoch.
        found: u64,
        /// The current epoch.
        current: u64,
    },
    /// The delta does not start from the current epoch.
    #[error(
        "the delta starts from epoch {from}, but the current epoch is {current}; a snapshot is needed"
    )]
    Gap {
        /// The epoch that the delta starts from.
        from: u64,
        /// The current epoch.
        current: u64,
    },
    /// The resources do not match the signed root hash.
    #[error("the resources do not match the signed root hash of epoch {0}")]
    Root(u64),
    /// A resource cannot be converted.
    #[error("resource {key}: {source}")]
    Resource {
        /// The resource's key.
        key: String,
        /// The conversion error.
        source: ConvertError,
    },
}

/// Returns the root hash of a resource set: the SHA-256 of each length-prefixed key and its
/// resource's hash, in key order.
#[must_use]
pub fn root_hash(resources: &BTreeMap<String, Vec<u8>>) -> [u8; 32] {
    root_hash_from_digests(
        resources.iter().map(|(key, bytes)| (key.as_str(), Sha256::digest(bytes))),
    )
}

/// Returns the same root hash from precomputed resource hashes.
#[must_use]
pub fn root_hash_from_digests<'a>(
    resources: impl Iterator<Item = (&'a str, [u8; 32])>,
) -> [u8; 32] {
    let mut hash = Sha256::new();
    for (key, digest) in resources {
        hash.update((key.len() as u64).to_be_bytes());
        hash.update(key.as_bytes());
        hash.update(digest);
    }
    hash.finalize()
}

/// Signs `resources` as `environment`'s set at `epoch`, without a position in the log. For tests.
#[must_use]
pub fn sign_resources(
    environment: &str,
    epoch: Epoch,
    issued_at_micros: i64,
    resources: &BTreeMap<String, Vec<u8>>,
    key_id: &str,
    key: &Ed25519KeyPair,
) -> v1::SignedEpoch {
    let statement = v1::EpochStatement {
        environment: environment.to_owned(),
        epoch: epoch.0,
        root: root_hash(resources).to_vec(),
        issued_at_micros,
        event: 0,
        event_hash: vec![0; 32],
    };
    sign_epoch_statement(&statement, key_id, key)
}

/// Signs an epoch statement.
#[must_use]
pub fn sign_epoch_statement(
    statement: &v1::EpochStatement,
    key_id: &str,
    key: &Ed25519KeyPair,
) -> v1::SignedEpoch {
    let statement = statement.encode_to_vec();
    let signature = key.sign(&statement).as_ref().to_vec();
    v1::SignedEpoch { statement, key_id: key_id.to_owned(), signature }
}

/// Verifies `signed` with a 32-byte Ed25519 public key, and decodes its statement.
fn verify_epoch_statement(
    signed: &v1::SignedEpoch,
    key_id: &str,
    key: &[u8],
) -> Result<v1::EpochStatement, StoreError> {
    let bad = |_| StoreError::Signature(signed.key_id.clone());
    if signed.key_id != key_id {
        return Err(StoreError::Signature(signed.key_id.clone()));
    }
    let key = UnparsedPublicKey::new(&ED25519, key);
    key.verify(&signed.statement, &signed.signature).map_err(bad)?;
    v1::EpochStatement::decode(signed.statement.as_slice())
        .map_err(|e| StoreError::Decode(e.to_string()))
}

/// The configuration version that a node has proved it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerifiedEpoch {
    /// The epoch.
    pub epoch: Epoch,
    /// The [`root_hash`] of the resource set.
    pub root: [u8; 32],
    /// The last log event that the configuration reflects.
    pub event: EventSeq,
    /// That event's hash.
    pub event_hash: [u8; 32],
    /// The time at which the control plane signed it.
    pub signed_at: Timestamp,
}

/// Verifies `signed` and returns the version that it proves. The control plane uses this to check
/// its own signatures.
pub fn verify_epoch(
    signed: &v1::SignedEpoch,
    key_id: &str,
    key: &[u8],
) -> Result<VerifiedEpoch, StoreError> {
    let v1::EpochStatement { epoch, root, event, event_hash, issued_at_micros, .. } =
        verify_epoch_statement(signed, key_id, key)?;
    let hash = |bytes: Vec<u8>| {
        bytes.try_into().map_err(|_| StoreError::Decode("a hash has the wrong length".to_owned()))
    };
    Ok(VerifiedEpoch {
        epoch: Epoch(epoch),
        root: hash(root)?,
        event: EventSeq(event),
        event_hash: hash(event_hash)?,
        signed_at: Timestamp(issued_at_micros),
    })
}

/// An encoded resource with its SHA-256, so that a delta only hashes and copies the resources that
/// it changes.
#[derive(Debug)]
struct HashedResource {
    bytes: Vec<u8>,
    digest: [u8; 32],
}

type ResourceMap = BTreeMap<Arc<str>, Arc<HashedResource>>;

fn hash_resource(
    v1::KeyedResource { key, resource }: v1::KeyedResource,
) -> (Arc<str>, Arc<HashedResource>) {
    (key.into(), Arc::new(HashedResource { digest: Sha256::digest(&resource), bytes: resource }))
}

/// A verified configuration. Its content comes only from [`ConfigStore::accept_snapshot`] and
/// [`ConfigStore::accept_delta`].
#[derive(Debug, Clone)]
pub struct ConfigStore {
    environment: String,
    key_id: String,
    key: Vec<u8>,
    signed: Option<v1::SignedEpoch>,
    epoch: Epoch,
    resources: Arc<ResourceMap>,
}

impl ConfigStore {
    /// Creates an empty store for `environment` (`None` for a lake) that trusts one 32-byte Ed25519
    /// key.
    #[must_use]
    pub fn new(environment: Option<&EnvironmentName>, key_id: &str, key: &[u8]) -> Self {
        Self {
            environment: environment.map(ToString::to_string).unwrap_or_default(),
            key_id: key_id.to_owned(),
            key: key.to_vec(),
            signed: None,
            epoch: Epoch(0),
            resources: Arc::default(),
        }
    }

    /// Replaces the trusted key after a rotation. The stored configuration stays.
    pub fn set_trusted_key(&mut self, key_id: &str, key: &[u8]) {
        self.key_id = key_id.to_owned();
        self.key = key.to_vec();
    }

    /// Returns the current epoch, or 0 if the store is empty.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the signed statement of the current epoch, or `None` if the store is empty.
    #[must_use]
    pub fn signed_epoch(&self) -> Option<&v1::SignedEpoch> {
        self.signed.as_ref()
    }

    /// Returns the size of the stored configuration, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.resources.iter().map(|(key, resource)| key.len() + resource.bytes.len()).sum()
    }

    /// Returns a snapshot to save as the last known good configuration, or `None` if the store is
    /// empty.
    #[must_use]
    pub fn to_snapshot(&self) -> Option<v1::Snapshot> {
        let signed = self.signed.clone()?;
        let resources = self
            .resources
            .iter()
            .map(|(key, resource)| v1::KeyedResource {
                key: key.to_string(),
                resource: resource.bytes.clone(),
            })
            .collect();
        Some(v1::Snapshot { signed: Some(signed), resources })
    }

    /// Accepts a full snapshot, from the network or from disk. On error, the store is unchanged.
    pub fn accept_snapshot(&mut self, snapshot: v1::Snapshot) -> Result<EdgeConfig, StoreError> {
        let v1::Snapshot { signed, resources } = snapshot;
        self.verify_and_store(signed, resources.into_iter().map(hash_resource).collect())
    }

    /// Accepts a delta. On error, the store is unchanged.
    pub fn accept_delta(&mut self, delta: v1::Delta) -> Result<EdgeConfig, StoreError> {
        let v1::Delta { from_epoch, signed, upserts, removes } = delta;
        if from_epoch != self.epoch.0 {
            return Err(StoreError::Gap { from: from_epoch, current: self.epoch.0 });
        }
        let mut resources = ResourceMap::clone(&self.resources);
        for key in &removes {
            resources.remove(key.as_str());
        }
        resources.extend(upserts.into_iter().map(hash_resource));
        self.verify_and_store(signed, resources)
    }

    /// Accepts a delta that only re-signs the current configuration. For any other delta, returns
    /// false and changes nothing.
    pub fn accept_new_signature(&mut self, delta: &v1::Delta) -> bool {
        let v1::Delta { from_epoch, signed: Some(signed), upserts, removes } = delta else {
            return false;
        };
        let same = *from_epoch == self.epoch.0 && upserts.is_empty() && removes.is_empty();
        let held = self.signed.as_ref().and_then(|held| self.verify_for_environment(held).ok());
        let set = |s: v1::EpochStatement| (s.epoch, s.root);
        let is_held = held.is_some_and(|held| {
            same && self.verify_for_environment(signed).is_ok_and(|new| set(new) == set(held))
        });
        if is_held {
            self.signed = Some(signed.clone());
        }
        is_held
    }

    fn verify_and_store(
        &mut self,
        signed: Option<v1::SignedEpoch>,
        resources: ResourceMap,
    ) -> Result<EdgeConfig, StoreError> {
        let signed = signed.ok_or_else(|| StoreError::Signature("none".to_owned()))?;
        let statement = self.verify_for_environment(&signed)?;

        // E5: an edge never goes back to an older epoch.
        if statement.epoch < self.epoch.0 {
            return Err(StoreError::Older { found: statement.epoch, current: self.epoch.0 });
        }
        let digests = resources.iter().map(|(key, resource)| (&**key, resource.digest));
        if statement.root != root_hash_from_digests(digests) {
            return Err(StoreError::Root(statement.epoch));
        }

        let config = config_from_resources(Epoch(statement.epoch), &resources)?;

        self.epoch = Epoch(statement.epoch);
        self.resources = Arc::new(resources);
        self.signed = Some(signed);
        Ok(config)
    }

    fn verify_for_environment(
        &self,
        signed: &v1::SignedEpoch,
    ) -> Result<v1::EpochStatement, StoreError> {
        let statement = verify_epoch_statement(signed, &self.key_id, &self.key)?;
        if statement.environment != self.environment {
            return Err(StoreError::Environment {
                found: statement.environment,
                expected: self.environment.clone(),
            });
        }
        Ok(statement)
    }
}

fn config_from_resources(epoch: Epoch, resources: &ResourceMap) -> Result<EdgeConfig, StoreError> {
    let mut config = EdgeConfig { epoch, ..EdgeConfig::default() };
    for (key, resource) in resources {
        let resource = v1::Resource::decode(resource.bytes.as_slice())
            .map_err(|e| StoreError::Decode(format!("{key}: {e}")))?;
        add_resource(&mut config, resource)
            .map_err(|source| StoreError::Resource { key: key.to_string(), source })?;
    }

    // These lists arrive in parts.
    config.clock_set_backs.sort_by_key(|step| step.epoch);
    for columns in config.classifications.values_mut() {
        columns.sort_by(|a, b| a.column.cmp(&b.column));
    }
    Ok(config)
}

/// Converts one resource from its wire format, and adds it to the matching part of `config`.
fn add_resource(config: &mut EdgeConfig, resource: v1::Resource) -> Result<(), ConvertError> {
    use v1::resource::Kind;
    // A kind from a newer control plane decodes as `None`. Fail closed instead of skipping it.
    match resource.kind.ok_or(ConvertError::Missing("resource.kind"))? {
        Kind::Principal(wire) => {
            let principal: writ_model::Principal = wire.try_into()?;
            config.principals.insert(principal.id.clone(), principal);
        }
        Kind::Group(v1::Group { name, owns }) => {
            let name: writ_model::GroupName = parse_id("group.name", &name)?;
            for database in owns {
                let database = parse_id("group.owns", &database)?;
                config.owners.entry(name.clone()).or_default().insert(database);
            }
            config.groups.insert(name);
        }
        Kind::Database(wire) => {
            let database: writ_model::config::Database = wire.try_into()?;
            config.databases.insert(database.name.clone(), database);
        }
        Kind::Classification(v1::DatabaseClassification { database, columns }) => {
            let database = parse_id("classification.database", &database)?;
            let columns =
                columns.into_iter().map(TryInto::try_into).collect::<Result<Vec<_>, _>>()?;
            config.classifications.entry(database).or_default().extend(columns);
        }
        Kind::Flows(v1::DatabaseFlows { database, flows }) => {
            let database = parse_id("flows.database", &database)?;
            let flows = flows.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
            config.flows.insert(database, flows);
        }
        Kind::Policies(v1::PolicySet { files }) => {
            config.policies = files.into_iter().map(Into::into).collect();
        }
        Kind::Environment(wire) => config.environment = Some(wire.try_into()?),
        Kind::TokenKey(wire) => config.token_keys.push(wire.into()),
        Kind::Passwords(wire) => {
            let (principal, passwords) = writ_proto::passwords::from_wire(wire)?;
            config.passwords.insert(principal, passwords);
        }
        Kind::MockSalts(v1::MockSalts { secret }) => {
            config.mock_salts =
                Some(writ_proto::passwords::parse_key("mock_salts.secret", &secret)?);
        }
        Kind::DisclosureIndex(wire) => config.disclosure_index = Some(wire.try_into()?),
        Kind::RevokedToken(v1::RevokedToken { id }) => _ = config.revoked_tokens.insert(id),
        Kind::ClockSetBack(wire) => config.clock_set_backs.push(parse_clock_set_back(wire)),
        Kind::Node(v1::EnrolledNode { name, key, environment }) => {
            let name = parse_id("node.name", &name)?;
            // An empty string means that the node serves no environment.
            let environment = if environment.is_empty() {
                None
            } else {
                Some(parse_id("node.environment", &environment)?)
            };
            let key = parse_node_key(&key)?;
            config.nodes.insert(name, EnrolledNode { key, environment });
        }
        Kind::DepartedNode(v1::DepartedNode { name, key }) => {
            let name = parse_id("departed_node.name", &name)?;
            let key = parse_node_key(&key)?;
            config.departed_nodes.insert((name, key));
        }
    }

    Ok(())
}

/// Parses an identifier. The error names the wire format's `field`.
fn parse_id<T>(field: &'static str, text: &str) -> Result<T, ConvertError>
where
    T: std::str::FromStr<Err = writ_model::ids::IdError>,
{
    text.parse().map_err(|source| ConvertError::Id { field, source })
}

fn parse_clock_set_back(wire: v1::ClockSetBack) -> ClockSetBack {
    let v1::ClockSetBack { epoch, from_micros, to_micros, wrong_since_micros } = wire;
    ClockSetBack {
        epoch: Epoch(epoch),
        from: Timestamp(from_micros),
        to: Timestamp(to_micros),
        wrong_since: wrong_since_micros.map(Timestamp),
    }
}

fn parse_node_key(bytes: &[u8]) -> Result<[u8; 32], ConvertError> {
    let word = |_| {
        let reason = format!("got {} bytes, expected 32", bytes.len());
        ConvertError::Word { field: "node.key", reason }
    };
    bytes.try_into().map_err(word)
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::KeyPair;

    use super::*;

    fn key() -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a seed")
    }

    fn resources(names: &[&str]) -> BTreeMap<String, Vec<u8>> {
        names
            .iter()
            .map(|name| {
                let group = v1::Group { name: (*name).to_owned(), owns: Vec::new() };
                let resource = v1::Resource { kind: Some(v1::resource::Kind::Group(group)) };
                (format!("group/{name}"), resource.encode_to_vec())
            })
            .collect()
    }

    fn snapshot(epoch: u64, names: &[&str]) -> v1::Snapshot {
        let resources = resources(names);
        let signed = sign_resources("prod", Epoch(epoch), 0, &resources, "k1", &key());
        let resources =
            resources.into_iter().map(|(key, resource)| v1::KeyedResource { key, resource });
        v1::Snapshot { signed: Some(signed), resources: resources.collect() }
    }

    fn store() -> ConfigStore {
        let prod = "prod".parse().expect("id");
        ConfigStore::new(Some(&prod), "k1", key().public_key().as_ref())
    }

    #[test]
    fn applying_a_delta_yields_the_signed_resource_set() {
        let mut store = store();
        store.accept_snapshot(snapshot(1, &["a", "b"])).expect("accepted");
        let after = resources(&["b", "c"]);
        let delta = v1::Delta {
            from_epoch: 1,
            signed: Some(sign_resources("prod", Epoch(2), 0, &after, "k1", &key())),
            upserts: vec![v1::KeyedResource {
                key: "group/c".into(),
                resource: after["group/c"].clone(),
            }],
            removes: vec!["group/a".into()],
        };
        let config = store.accept_delta(delta).expect("accepted");
        assert_eq!(config.epoch, Epoch(2));
        assert_eq!(config.groups.iter().map(|g| g.as_str()).collect::<Vec<_>>(), ["b", "c"]);
        // What is kept on disk is accepted by a store that starts anew.
        let kept = store.to_snapshot().expect("held");
        assert!(self::store().accept_snapshot(kept).is_ok());
    }

    #[test]
    fn forged_or_older_snapshots_are_rejected_and_leave_the_store_unchanged() {
        let mut store = store();
        store.accept_snapshot(snapshot(5, &["a"])).expect("accepted");
        let mut forged = snapshot(6, &["a"]);
        forged.resources.extend(snapshot(6, &["admins"]).resources);
        assert_eq!(store.accept_snapshot(forged), Err(StoreError::Root(6)));
        let mut unsigned = snapshot(6, &["a"]);
        if let Some(signed) = &mut unsigned.signed {
            signed.signature[0] ^= 1;
        }
        assert_eq!(store.accept_snapshot(unsigned), Err(StoreError::Signature("k1".into())));
        assert_eq!(
            store.accept_snapshot(snapshot(4, &["a"])),
            Err(StoreError::Older { found: 4, current: 5 })
        );
        assert_eq!(store.epoch(), Epoch(5));
    }

    #[test]
    fn a_signed_epoch_verifies_without_its_resources_and_not_when_altered() {
        let mut store = store();
        assert!(store.signed_epoch().is_none());
        store.accept_snapshot(snapshot(26, &["a"])).expect("accepted");
        let key = key();
        let proven = |signed: &v1::SignedEpoch| {
            self::verify_epoch(signed, "k1", key.public_key().as_ref()).ok()
        };
        let held = store.signed_epoch().expect("held");
        let statement = v1::EpochStatement::decode(held.statement.as_slice()).expect("a statement");
        let root = root_hash(&resources(&["a"]));
        let signed_at = Timestamp(statement.issued_at_micros);
        let set = VerifiedEpoch {
            epoch: Epoch(26),
            root,
            event: EventSeq(0),
            event_hash: [0; 32],
            signed_at,
        };
        assert_eq!(proven(held), Some(set));
        let mut higher = held.clone();
        let statement = v1::EpochStatement { epoch: u64::MAX, ..v1::EpochStatement::default() };
        higher.statement = statement.encode_to_vec();
        assert_eq!(proven(&higher), None);
    }

    #[test]
    fn a_new_signature_is_accepted_only_for_the_current_epoch_and_resources() {
        let mut store = store();
        store.accept_snapshot(snapshot(5, &["a"])).expect("accepted");
        let delta = |epoch, at, names: &[&str]| v1::Delta {
            from_epoch: 5,
            signed: Some(sign_resources("prod", Epoch(epoch), at, &resources(names), "k1", &key())),
            ..v1::Delta::default()
        };
        assert!(store.accept_new_signature(&delta(5, 7, &["a"])));
        assert_eq!(store.signed_epoch(), delta(5, 7, &["a"]).signed.as_ref());
        for other in [delta(6, 8, &["a"]), delta(5, 8, &["b"]), v1::Delta::default()] {
            assert!(!store.accept_new_signature(&other), "{other:?}");
        }
        assert_eq!(store.signed_epoch(), delta(5, 7, &["a"]).signed.as_ref());
    }

    #[test]
    fn another_environments_configuration_is_refused() {
        let staging = "staging".parse().expect("id");
        let mut store = ConfigStore::new(Some(&staging), "k1", key().public_key().as_ref());
        assert!(matches!(
            store.accept_snapshot(snapshot(1, &["a"])),
            Err(StoreError::Environment { .. })
        ));
    }
}
