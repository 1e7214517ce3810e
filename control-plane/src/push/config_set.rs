//! The configuration of one environment under one epoch (E5). It is encoded and signed once for all
//! of that environment's nodes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use writ_control_core::identity::password::ServicePasswords;
use writ_control_core::{ControlState, EventHash};
use writ_model::config::{ColumnClassification, EdgeConfig, EnrolledNode};
use writ_model::disclosure::DisclosureIndex;
use writ_model::time::ClockSetBack;
use writ_model::{DurationMs, EnvironmentName, Epoch, PrincipalId, Timestamp};
use writ_node::config_store::{VerifiedEpoch, root_hash_from_digests, sign_epoch_statement};
use writ_proto::session_credentials::fnv1a_hash;
use writ_proto::v1;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::v1::resource::Kind;

use super::frames;
use crate::pki::key_files::SigningKey;
use crate::pki::keys::ControlPlaneKeys;

/// An older signature is renewed for the next node that connects, because a node that starts
/// without the control plane may measure its staleness from the signature.
const SIGNATURE_AGE_MAX: DurationMs = DurationMs::from_seconds(30);
/// Maximum total size of the deltas kept for reconnecting nodes, in bytes. The newest delta is
/// always kept.
const DELTA_HISTORY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of deltas kept: half an hour at one change per second.
const DELTAS_MAX: usize = 1_800;

/// The most resources into which the columns of one database are split.
const CLASSIFICATION_PARTS_MAX: u32 = 1_024;

/// The version of a configuration set. A node proves which version it holds with the control
/// plane's signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ConfigSetVersion {
    pub(crate) epoch: Epoch,
    /// The digest over all resources.
    pub(crate) root: [u8; 32],
}

impl From<VerifiedEpoch> for ConfigSetVersion {
    fn from(
        VerifiedEpoch { epoch, root, event: _, event_hash: _, signed_at: _ }: VerifiedEpoch,
    ) -> Self {
        Self { epoch, root }
    }
}

/// The encoded frames that bring a node up to date with a set.
pub(crate) type EncodedFrames = Arc<[Bytes]>;

/// An encoded resource. It does not implement `Debug`, because some resources are secret.
#[derive(Clone)]
struct EncodedResource {
    bytes: Bytes,
    digest: [u8; 32],
}

/// The difference between one set and the next.
pub(super) struct ConfigSetDelta {
    from: ConfigSetVersion,
    /// The changed resources by key. `None` marks a removed resource.
    changed: Vec<(Arc<str>, Option<Bytes>)>,
    /// The principals whose sessions must end, because they were disabled or their tokens were
    /// revoked.
    revoked_principals: Vec<PrincipalId>,
}

impl ConfigSetDelta {
    fn size_bytes(&self) -> usize {
        let of = |(key, bytes): &(Arc<str>, Option<Bytes>)| {
            key.len() + bytes.as_ref().map_or(0, Bytes::len)
        };
        self.changed.iter().map(of).sum()
    }
}

/// The cached signature of a set, and the messages encoded with it.
struct SignedMessageCache {
    at: Timestamp,
    signed: v1::SignedEpoch,
    /// The messages, keyed by the version that the node holds. `None` is the full snapshot.
    messages: HashMap<Option<ConfigSetVersion>, EncodedFrames>,
}

/// The configuration of one environment at one epoch.
pub(crate) struct ConfigSet {
    version: ConfigSetVersion,
    /// The state that the set was built from. Resources that are unchanged in the next state are
    /// not encoded again.
    state: Arc<ControlState>,
    environment: Option<EnvironmentName>,
    resources: BTreeMap<Arc<str>, EncodedResource>,
    /// The deltas that lead to this set, newest last.
    deltas: Vec<Arc<ConfigSetDelta>>,
    message_cache: tokio::sync::Mutex<Option<SignedMessageCache>>,
}

impl ConfigSet {
    /// Builds the set of `environment` (`None` for lakes) from `state`, with the delta from the set
    /// `before`.
    pub(crate) fn build(
        keys: &ControlPlaneKeys,
        environment: Option<&EnvironmentName>,
        state: Arc<ControlState>,
        before: Option<&Self>,
    ) -> Self {
        let resources = encode_resources(keys, environment, &state, before);
        let summaries = resources.iter().map(|(key, resource)| (&**key, resource.digest));
        let version =
            ConfigSetVersion { epoch: state.epoch, root: root_hash_from_digests(summaries) };

        let deltas =
            before.map(|before| before.next_delta_history(&state, &resources)).unwrap_or_default();
        let environment = environment.cloned();

        Self {
            version,
            state,
            environment,
            resources,
            deltas,
            message_cache: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn version(&self) -> ConfigSetVersion {
        self.version
    }

    /// Returns the state that the set was built from.
    pub(crate) fn state(&self) -> &ControlState {
        &self.state
    }

    /// Returns the delta history of the next set, which is built from `state` and has `resources`.
    fn next_delta_history(
        &self,
        state: &ControlState,
        resources: &BTreeMap<Arc<str>, EncodedResource>,
    ) -> Vec<Arc<ConfigSetDelta>> {
        // Collect the new and modified resources, and then the removed ones, which have no bytes.
        let mut changed = Vec::new();
        for (key, resource) in resources {
            let old_digest = self.resources.get(key).map(|old| old.digest);
            if old_digest != Some(resource.digest) {
                changed.push((Arc::clone(key), Some(resource.bytes.clone())));
            }
        }
        for key in self.resources.keys() {
            if !resources.contains_key(key) {
                changed.push((Arc::clone(key), None));
            }
        }

        // The new delta also names the principals whose sessions must end.
        let revoked_principals = state.principals_revoked_since(&self.state).cloned().collect();
        let mut deltas = self.deltas.to_vec();
        deltas.push(Arc::new(ConfigSetDelta { from: self.version, changed, revoked_principals }));

        // The oldest deltas are dropped until the limits hold. The newest one always stays.
        let mut history_bytes: usize = deltas.iter().map(|delta| delta.size_bytes()).sum();
        while deltas.len() > 1
            && (deltas.len() > DELTAS_MAX || history_bytes > DELTA_HISTORY_BYTES_MAX)
        {
            let oldest = deltas.remove(0);
            history_bytes -= oldest.size_bytes();
        }
        deltas
    }

    /// Returns the deltas from version `held` to this set, or `None` if `held` is not in the
    /// history.
    pub(super) fn deltas_since(&self, held: &ConfigSetVersion) -> Option<&[Arc<ConfigSetDelta>]> {
        let first = self.deltas.iter().position(|step| step.from == *held);
        match first {
            Some(first) => self.deltas.get(first..),
            None => (*held == self.version).then(Default::default),
        }
    }

    /// Returns the principals whose sessions have ended since version `held`.
    pub(crate) fn principals_revoked_since(
        &self,
        held: &ConfigSetVersion,
    ) -> BTreeSet<&PrincipalId> {
        let steps = self.deltas_since(held).unwrap_or_default();
        steps.iter().flat_map(|step| &step.revoked_principals).collect()
    }

    /// Returns the messages that update a node from the configuration version `held` to this one:
    /// the changes since `held` if they are still known, and a full snapshot otherwise.
    ///
    /// Many nodes hold the same version, so the messages are cached by starting version. Returns
    /// `None` if the encoding task fails.
    pub(crate) async fn encoded_update_since(
        self: &Arc<Self>,
        held: Option<ConfigSetVersion>,
        keys: &Arc<ControlPlaneKeys>,
        now: Timestamp,
    ) -> Option<EncodedFrames> {
        // `None` selects the full snapshot.
        let delta_base = held.filter(|held| self.deltas_since(held).is_some());

        // The cached messages contain a signature. Start a new cache if that signature is too old
        // or was made with another key.
        let mut cache_slot = self.message_cache.lock().await;
        let signer = &keys.current_key_set().current.config;
        let is_fresh = cache_slot.as_ref().is_some_and(|cache| {
            cache.signed.key_id == signer.id && now.since(cache.at) <= SIGNATURE_AGE_MAX
        });
        if !is_fresh {
            *cache_slot = None;
        }
        let cache = cache_slot.get_or_insert_with(|| {
            let signed = self.sign_epoch(signer, now);
            SignedMessageCache { at: now, signed, messages: HashMap::new() }
        });

        if let Some(cached) = cache.messages.get(&delta_base) {
            return Some(Arc::clone(cached));
        }

        // Encoding a large set is slow, and Raft needs the runtime's threads.
        let set = Arc::clone(self);
        let signed = cache.signed.clone();
        let encoding =
            tokio::task::spawn_blocking(move || set.encode_snapshot_or_delta(delta_base, signed));
        let encoded = encoding.await.ok()?;
        cache.messages.insert(delta_base, Arc::clone(&encoded));
        Some(encoded)
    }

    fn sign_epoch(&self, signer: &SigningKey, now: Timestamp) -> v1::SignedEpoch {
        let environment = self.environment.as_ref().map(ToString::to_string).unwrap_or_default();
        let ConfigSetVersion { epoch, root } = self.version;
        let statement = v1::EpochStatement {
            environment,
            epoch: epoch.0,
            root: root.to_vec(),
            issued_at_micros: now.0,
            event: self.state.last.0,
            event_hash: self.state.last_hash.0.to_vec(),
        };
        sign_epoch_statement(&statement, &signer.id, &signer.pair)
    }

    /// Encodes the changes since version `from`, or the whole set if `from` is `None`.
    fn encode_snapshot_or_delta(
        &self,
        from: Option<ConfigSetVersion>,
        signed: v1::SignedEpoch,
    ) -> EncodedFrames {
        let keyed_resource = |key: &str, bytes: &Bytes| v1::KeyedResource {
            key: key.to_owned(),
            resource: bytes.to_vec(),
        };

        let signed = Some(signed);
        let message = match from {
            None => {
                let mut resources = Vec::with_capacity(self.resources.len());
                for (key, resource) in &self.resources {
                    resources.push(keyed_resource(key, &resource.bytes));
                }
                ToEdge::Snapshot(v1::Snapshot { signed, resources })
            }
            Some(from) => {
                // Merge the deltas in order, so that the latest change of each key wins.
                let mut changed = BTreeMap::new();
                for step in self.deltas_since(&from).unwrap_or_default() {
                    for (key, bytes) in &step.changed {
                        changed.insert(key, bytes);
                    }
                }

                // A change without bytes is a removal.
                let mut delta =
                    v1::Delta { from_epoch: from.epoch.0, signed, ..v1::Delta::default() };
                for (key, bytes) in changed {
                    match bytes {
                        Some(bytes) => delta.upserts.push(keyed_resource(key, bytes)),
                        None => delta.removes.push(key.to_string()),
                    }
                }
                ToEdge::Delta(delta)
            }
        };

        frames::encode(message).into()
    }
}

/// Encodes resources, and reuses the unchanged ones from the previous set.
struct ResourceEncoder<'a> {
    previous: Option<&'a ConfigSet>,
    resources: BTreeMap<Arc<str>, EncodedResource>,
}

impl ResourceEncoder<'_> {
    fn put(&mut self, key: String, kind: Kind) {
        let bytes = Bytes::from(v1::Resource { kind: Some(kind) }.encode_to_vec());
        let digest = EventHash::digest(&bytes).0;
        self.resources.insert(key.into(), EncodedResource { bytes, digest });
    }

    /// Adds the previous set's resources whose keys start with `prefix`. Returns false if it has none.
    fn reuse_with_prefix(&mut self, prefix: &str) -> bool {
        let Some(previous) = self.previous else { return false };
        let from_prefix = previous.resources.range(Arc::<str>::from(prefix)..);
        let count_before = self.resources.len();
        for (key, resource) in from_prefix.take_while(|(key, _)| key.starts_with(prefix)) {
            self.resources.insert(Arc::clone(key), resource.clone());
        }
        self.resources.len() > count_before
    }

    /// Adds a resource, reusing its encoding if it is unchanged. `then` finds the value in the
    /// previous state. States share unchanged values, so comparing pointers is enough.
    fn put_or_reuse<T>(
        &mut self,
        key: String,
        now: &T,
        then: impl Fn(&ControlState) -> Option<&T>,
        kind: impl Fn(&T) -> Kind,
    ) {
        let is_same =
            |before: &&ConfigSet| then(&before.state).is_some_and(|then| std::ptr::eq(then, now));
        let known = self.previous.filter(is_same);
        match known.and_then(|before| before.resources.get_key_value(key.as_str())) {
            Some((key, resource)) => {
                self.resources.insert(Arc::clone(key), resource.clone());
            }
            None => self.put(key, kind(now)),
        }
    }
}

/// Encodes the configuration of the edges of `environment`, or of the lakes if it is `None`.
/// Returns the resources by key.
fn encode_resources(
    keys: &ControlPlaneKeys,
    environment: Option<&EnvironmentName>,
    state: &ControlState,
    previous: Option<&ConfigSet>,
) -> BTreeMap<Arc<str>, EncodedResource> {
    let mut encoder = ResourceEncoder { previous, resources: BTreeMap::new() };
    put_principals(&mut encoder, state);

    let mut config = state.base_config(environment);
    if let Some(environment) = environment {
        put_classifications(&mut encoder, state, environment);
        add_edge_secrets(&mut config, keys, state, environment);
    }

    put_base_resources(&mut encoder, &config);
    encoder.resources
}

/// Adds the stored principals. They are numerous, so unchanged ones keep their previous encoding.
fn put_principals(encoder: &mut ResourceEncoder<'_>, state: &ControlState) {
    for (id, principal) in state.principals.iter() {
        encoder.put_or_reuse(
            format!("principal/{id}"),
            principal,
            |old_state| old_state.principals.get(id),
            |principal| Kind::Principal(principal.into()),
        );
    }
}

/// Adds the classifications and the flows of an environment. Unchanged ones keep their previous encoding.
fn put_classifications(
    encoder: &mut ResourceEncoder<'_>,
    state: &ControlState,
    environment: &EnvironmentName,
) {
    for (database_key, name, columns) in state.classifications_of(environment) {
        let prefix = format!("classification/{name}/");
        let before = encoder.previous.and_then(|it| it.state.classifications.get(database_key));
        let is_unchanged = before.is_some_and(|before| std::ptr::eq(before, columns));
        if !is_unchanged || !encoder.reuse_with_prefix(&prefix) {
            for (number, columns) in split_by_table(&columns.effective_classifications()) {
                let part = v1::DatabaseClassification { database: name.to_string(), columns };
                encoder.put(format!("{prefix}{number}"), Kind::Classification(part));
            }
        }

        if columns.flows.count() > 0 {
            encoder.put_or_reuse(
                format!("flows/{name}"),
                &columns.flows,
                |old_state| old_state.classifications.get(database_key).map(|it| &it.flows),
                |flows| {
                    let flows = flows.to_list().iter().map(Into::into).collect();
                    Kind::Flows(v1::DatabaseFlows { database: name.to_string(), flows })
                },
            );
        }
    }
}

/// Splits a database's columns into numbered parts, so that a new table changes only one of them. A table is always in the
/// same part. There is at least one part.
fn split_by_table(
    columns: &[ColumnClassification],
) -> BTreeMap<u32, Vec<v1::ColumnClassification>> {
    let mut parts = BTreeMap::from([(0, Vec::new())]);
    for entry in columns {
        let number = fnv1a_hash(&entry.column.relation) % CLASSIFICATION_PARTS_MAX;
        parts.entry(number).or_default().push(entry.into());
    }
    parts
}

/// Adds to `config` the secrets that the edge proxies of `environment` need: those for checking the
/// passwords of services, and the key for recording which sensitive values were disclosed.
fn add_edge_secrets(
    config: &mut EdgeConfig,
    keys: &ControlPlaneKeys,
    state: &ControlState,
    environment: &EnvironmentName,
) {
    let keys = keys.current_key_set();
    let sealer = &keys.password_sealer;

    // Edges receive the password verifiers of their own environment only.
    let applies_here = |passwords: &ServicePasswords| {
        passwords.list.iter().any(|password| password.is_for_environment(environment))
    };
    config.passwords = state
        .passwords
        .iter()
        .filter(|(_, passwords)| applies_here(passwords))
        .map(|(id, passwords)| (id.clone(), sealer.decrypt_verifiers(id, passwords, environment)))
        .collect();

    // An edge answers a login for an unknown name with a mock salt that it derives from this
    // secret, so that a client cannot tell which names have passwords.
    config.mock_salts =
        if config.passwords.is_empty() { None } else { Some(sealer.mock_salt_secret()) };

    // They receive the key of the disclosure index only if the index covers some tags.
    let settings = state.log.monitoring.disclosure_index.to_value();
    config.disclosure_index = if settings.tags.is_empty() {
        None
    } else {
        Some(DisclosureIndex { settings, key: keys.disclosure_key(state, environment) })
    };
}

/// Adds all resources except the numerous ones: stored principals and classifications.
fn put_base_resources(encoder: &mut ResourceEncoder<'_>, config: &EdgeConfig) {
    for (id, principal) in &config.principals {
        encoder.put(format!("principal/{id}"), Kind::Principal(principal.into()));
    }
    if let Some(index) = &config.disclosure_index {
        encoder.put("disclosure_index".to_owned(), Kind::DisclosureIndex(index.into()));
    }
    for name in &config.groups {
        let owned = config.owners.get(name).into_iter().flatten();
        let owns = owned.map(ToString::to_string).collect();
        encoder
            .put(format!("group/{name}"), Kind::Group(v1::Group { name: name.to_string(), owns }));
    }
    for key in &config.token_keys {
        encoder.put(format!("token_key/{}", key.id), Kind::TokenKey(key.into()));
    }
    for (name, database) in &config.databases {
        encoder.put(format!("database/{name}"), Kind::Database(database.into()));
    }

    for id in &config.revoked_tokens {
        encoder.put(
            format!("revoked_token/{id}"),
            Kind::RevokedToken(v1::RevokedToken { id: id.clone() }),
        );
    }
    for ClockSetBack { epoch, from, to, wrong_since } in &config.clock_set_backs {
        let step = v1::ClockSetBack {
            epoch: epoch.0,
            from_micros: from.0,
            to_micros: to.0,
            wrong_since_micros: wrong_since.map(|it| it.0),
        };
        encoder.put(format!("clock_set_back/{}", epoch.0), Kind::ClockSetBack(step));
    }

    // Only edges check passwords; a lake has none.
    for (id, passwords) in &config.passwords {
        let passwords = writ_proto::passwords::to_wire(id, passwords);
        encoder.put(format!("passwords/{id}"), Kind::Passwords(passwords));
    }
    if let Some(secret) = &config.mock_salts {
        let secret = secret.expose().to_vec();
        encoder.put("mock_salts".to_owned(), Kind::MockSalts(v1::MockSalts { secret }));
    }

    // A certificate can outlive its node's enrolment, so nodes are told their peers' keys.
    for (name, EnrolledNode { key, environment }) in &config.nodes {
        let key = key.to_vec();
        let environment = environment.as_ref().map(ToString::to_string).unwrap_or_default();
        let node = v1::EnrolledNode { name: name.to_string(), key, environment };
        encoder.put(format!("node/{name}"), Kind::Node(node));
    }
    for (name, key) in &config.departed_nodes {
        let node = v1::DepartedNode { name: name.to_string(), key: key.to_vec() };
        encoder.put(format!("departure/{name}/{}", hex::encode(key)), Kind::DepartedNode(node));
    }

    // Only an environment's nodes decide statements; a lake has none.
    if let Some(environment) = &config.environment {
        encoder.put(
            format!("environment/{}", environment.name),
            Kind::Environment(environment.into()),
        );
        let files = config.policies.iter().map(Into::into).collect();
        encoder.put("policies".to_owned(), Kind::Policies(v1::PolicySet { files }));
    }
}
