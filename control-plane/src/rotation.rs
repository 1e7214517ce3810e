//! Runs a key rotation on the leader, and follows it on every node.
//!
//! [`writ_control_core::key_rotation`] describes the steps. Private keys never enter the log. The
//! leader sends them to the address of each member, so a removed node cannot ask for them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::watch;
use writ_control_core::cluster::ClusterCommand;
use writ_control_core::key_rotation::KeyCommand;
use writ_control_core::{ActorName, ControlState, Event};
use writ_model::{DurationMs, EdgeId};
use writ_node::atomic_file;
use writ_node::atomic_file::FileAccess;
use writ_proto::v1;
use writ_proto::v1::replication_service_client::ReplicationServiceClient;

use crate::fleet::FleetTracker;
use crate::leader::{CommandOutcome, LeaderHandle, SubmitError};
use crate::pki::key_files::KeysError;
use crate::pki::keys::ControlPlaneKeys;
use crate::pki::staging::{StagingError, install_staged_keys};
use crate::raft::peer_connector::PeerConnector;

/// The time that the leader waits for a node to store new keys.
const KEY_INSTALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the leader checks whether the overlap has ended.
const OVERLAP_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The reason that a step of a rotation failed. The keys in use are unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RotationError {
    /// The log refused the step, or could not be written.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// A member did not confirm that it stored the new keys.
    #[error(
        "the keys were not rotated, because node {id} did not receive them: {reason}. Start that node, or remove it with `writ cluster remove {id}`"
    )]
    Node {
        /// The member's id.
        id: u64,
        /// The cause.
        reason: String,
    },
    /// The leader did not store the new keys.
    #[error(transparent)]
    Staging(#[from] StagingError),
    /// This node could not generate or store keys.
    #[error(transparent)]
    Keys(#[from] KeysError),
}

/// Runs the steps of a rotation on the leader.
pub(crate) struct KeyRotator {
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) connector: PeerConnector,
    pub(crate) fleet: Arc<FleetTracker>,
    /// The lifetime of a user's token.
    pub(crate) token_valid: DurationMs,
}

impl KeyRotator {
    /// Rotates the cluster's keys: generates new ones, distributes them, and activates them.
    ///
    /// `overlap` is how long the previous keys stay trusted afterwards. By default, that is until
    /// every token has expired.
    pub(crate) async fn rotate(
        &self,
        by: ActorName,
        overlap: Option<DurationMs>,
    ) -> Result<v1::KeyStatus, RotationError> {
        let keys = &self.connector.keys;
        let now = self.leader.now();
        let default_overlap =
            || self.leader.state().min_overlap_covering_tokens(now, self.token_valid);

        // Step 1: generate the keys, and announce their public parts in the log.
        let serialized_keys = keys.generate_next_keys(now)?;
        let new_keys = keys.parse_key_generation(serialized_keys.expose())?;
        let stage = KeyCommand::Stage {
            token_key: new_keys.token.token_key(),
            ca: new_keys.ca_digest(),
            overlap: overlap.unwrap_or_else(default_overlap),
        };

        // This call may be a retry, because the activation closes the connection on which a
        // follower forwarded it. In a retry, each `submit` first returns the stored outcome of the
        // next command of the earlier attempts. Keep submitting until the outcome is about the keys
        // generated above, or shows that the rotation is already complete.
        let staged = loop {
            let outcome = self.submit(by.clone(), stage.clone()).await?;
            match outcome.events.last() {
                // An earlier attempt staged other keys, so submit the command again.
                Some(Event::KeysStaged { token_key, .. }) if token_key.id != new_keys.token.id => {}
                // An earlier attempt has already completed the rotation.
                Some(Event::KeysRotated { .. }) => {
                    let nodes = self.fleet.recently_reporting_nodes(now);
                    return self.wait_for_nodes(&outcome, &nodes).await;
                }
                _ => break outcome,
            }
        };

        // Step 2: distribute the keys. Edges must know the new key before it signs a token.
        self.distribute_keys(serialized_keys.expose()).await?;
        self.fleet.wait_for_epoch(staged.epoch).await;

        // Step 3: activate the keys. The default overlap is computed again from the latest state.
        let overlap = overlap.unwrap_or_else(default_overlap);
        let activate = KeyCommand::Activate { token_key_id: new_keys.token.id, overlap };
        self.submit_and_wait(by, activate).await
    }

    /// Ends the overlap now.
    pub(crate) async fn retire_previous_keys(
        &self,
        by: ActorName,
    ) -> Result<v1::KeyStatus, RotationError> {
        // A client that trusts only the current CA would reject an edge that has not renewed yet.
        let version = self.connector.keys.current_key_set().version();
        self.fleet.wait_for_certificate_renewals(&self.fleet.connected_nodes(), version).await;
        self.submit_and_wait(by, KeyCommand::Retire).await
    }

    /// Submits an activation or a retirement, and waits for its effect.
    async fn submit_and_wait(
        &self,
        by: ActorName,
        step: KeyCommand,
    ) -> Result<v1::KeyStatus, RotationError> {
        let connected = self.fleet.connected_nodes();
        self.wait_for_nodes(&self.submit(by, step).await?, &connected).await
    }

    /// Waits until the edges and lakes in `nodes` have applied a step.
    async fn wait_for_nodes(
        &self,
        step: &CommandOutcome,
        nodes: &[EdgeId],
    ) -> Result<v1::KeyStatus, RotationError> {
        let keys = &self.connector.keys;
        keys.apply_rotations(&self.leader.state())?;
        self.fleet.wait_for_certificate_renewals(nodes, keys.current_key_set().version()).await;
        self.fleet.wait_for_epoch(step.epoch).await;
        Ok(key_status(&self.leader, keys, &self.fleet))
    }

    async fn submit(&self, by: ActorName, step: KeyCommand) -> Result<CommandOutcome, SubmitError> {
        self.leader.submit(by, ClusterCommand::Keys(step).into()).await
    }

    /// Stores the staged keys on every member, including learners.
    async fn distribute_keys(&self, stored: &[u8]) -> Result<(), RotationError> {
        let mut members = self.leader.cluster_view().borrow().nodes.clone();
        if let Some(&id) = nodes_outside_raft(&self.leader.state(), &members).first() {
            let reason = "it is still joining, or it was dropped by a restore".to_owned();
            return Err(RotationError::Node { id, reason });
        }
        members.remove(&self.connector.identity.id);
        let send = members.iter().map(async |(id, address)| {
            let sent = tokio::time::timeout(
                KEY_INSTALL_TIMEOUT,
                self.send_keys_to_peer(*id, address, stored),
            )
            .await;
            let sent = sent.unwrap_or_else(|_| Err("it did not answer".to_owned()));
            sent.map_err(|reason| RotationError::Node { id: *id, reason })
        });
        try_join_all(send).await?;
        Ok(install_staged_keys(&self.connector.keys, self.leader.watch_state(), stored).await?)
    }

    async fn send_keys_to_peer(&self, id: u64, address: &str, stored: &[u8]) -> Result<(), String> {
        let request = v1::InstallKeysRequest {
            call: Some(self.connector.call_header(id)),
            keys: stored.to_vec(),
        };
        let mut node = ReplicationServiceClient::new(self.connector.channel(id, address)?);
        node.install_keys(request).await.map(drop).map_err(|status| status.message().to_owned())
    }
}

/// Returns the nodes that received the keys when they joined, and are neither `members` nor removed. A restore drops
/// all other nodes in this way.
fn nodes_outside_raft(state: &ControlState, members: &BTreeMap<u64, String>) -> BTreeSet<u64> {
    let joined = state.log.nodes.joined.iter().copied();
    joined.filter(|id| !members.contains_key(id)).collect()
}

/// Describes the keys for `writ cluster status`.
pub(crate) fn key_status(
    leader: &LeaderHandle,
    keys: &ControlPlaneKeys,
    fleet: &FleetTracker,
) -> v1::KeyStatus {
    let state = leader.state();
    let members = leader.cluster_view().borrow().nodes.clone();
    let rotation = &state.log.keys;

    // After a rotation, a node is outdated until it reports a renewed certificate.
    let mut outdated_nodes = Vec::new();
    let has_rotated = rotation.version > 0;
    if has_rotated {
        for (name, _) in state.nodes.iter() {
            if !fleet.has_key_version(name, rotation.version) {
                outdated_nodes.push(name.to_string());
            }
        }
    }

    let mut former_members = nodes_outside_raft(&state, &members);
    former_members.extend(&rotation.exposed_to);

    v1::KeyStatus {
        rotated_at_micros: rotation.rotated_at.unwrap_or_default().0,
        overlap_ends_micros: rotation.overlap_ends.unwrap_or_default().0,
        exposed_to_nodes: former_members.into_iter().collect(),
        ca_sha256: keys.current_key_set().current.ca_digest().0.to_vec(),
        outdated_nodes,
        holders: members.iter().map(|(id, address)| format!("{id} ({address})")).collect(),
    }
}

/// Writes the trusted CA certificates to `path`, unless it already has them.
pub(crate) fn write_ca_file_if_changed(
    keys: &ControlPlaneKeys,
    path: &Path,
) -> Result<(), KeysError> {
    let pem = &keys.current_key_set().trusted_pem;
    if std::fs::read_to_string(path).is_ok_and(|there| there == *pem) {
        return Ok(());
    }
    // Clients read the file at any time, so it is replaced atomically.
    atomic_file::write(path, pem.as_bytes(), FileAccess::Shared)
        .map_err(|source| KeysError::File { path: path.to_owned(), source })
}

/// Applies each step of a rotation to this node's keys and to `ca_file`. Returns an error if the
/// node cannot switch keys. It must then stop, because it would trust retired ones.
pub(crate) async fn watch_and_apply_rotations(
    keys: Arc<ControlPlaneKeys>,
    mut state: watch::Receiver<Arc<ControlState>>,
    ca_file: PathBuf,
) -> Result<(), KeysError> {
    let mut applied = 0;
    loop {
        let changed = state.wait_for(|state| state.log.keys.version != applied).await;
        let Ok(newest) = changed.map(|state| Arc::clone(&state)) else { return Ok(()) };
        keys.apply_rotations(&newest)?;
        if let Err(error) = write_ca_file_if_changed(&keys, &ca_file) {
            tracing::error!(%error, "could not write the CA certificates for clients");
        }
        applied = newest.log.keys.version;
    }
}

/// Retires the previous keys when their overlap ends.
pub(crate) async fn retire_when_due(leader: Arc<LeaderHandle>) {
    let mut state = leader.watch_state();
    while state.wait_for(|state| state.log.keys.overlap_ends.is_some()).await.is_ok() {
        leader.wait_until_leader().await;
        if leader.state().log.keys.next_retirement().is_some_and(|ends| ends <= leader.log_time()) {
            let retire = ClusterCommand::Keys(KeyCommand::Retire).into();
            if let Err(error) = leader.submit(ActorName::System, retire).await {
                tracing::warn!(%error, "could not retire the previous keys; will try again");
            }
        }
        tokio::time::sleep(OVERLAP_POLL_INTERVAL).await;
    }
}
