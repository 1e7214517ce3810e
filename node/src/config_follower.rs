//! The task that follows the control plane's configuration. It reconnects indefinitely and never
//! returns to an older epoch (E5).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use v1::control_to_edge::Message as FromControl;
use v1::edge_to_control::Message as ToControl;
use writ_model::config::EdgeConfig;
use writ_model::{DurationMs, EnvironmentName, PrincipalId, Timestamp};
use writ_proto::chunking::ChunkAssembler;
use writ_proto::v1::edge_service_client::EdgeServiceClient;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

use super::identity::{format_error_chain, renew_certificate, save_endpoints};
use super::last_contact::LastContactFile;
use super::{Backoff, Clock, LastContact, NodeConfig, NodeError, NodeIdentity, NodeRemoval, files};
use crate::config_store::{ConfigStore, StoreError};
use crate::peer::PeerRole;

/// The interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before retrying a failed renewal of a certificate that is still valid.
const RENEWAL_RETRY_DELAY: DurationMs = DurationMs::from_seconds(5 * 60);
/// The delay before retrying the renewal of an expired certificate, which the control plane no
/// longer accepts.
const EXPIRED_RENEWAL_RETRY_DELAY: DurationMs = DurationMs::from_seconds(10);
/// The maximum number of queued messages to the control plane.
const OUTGOING_MESSAGES_MAX: usize = 16;
/// The maximum number of queued commands for the node.
const QUEUED_COMMANDS_MAX: usize = 1_024;

/// The size of the largest configuration that a node sends to a restored control plane, in bytes.
/// It must fit in one message.
const SENT_CONFIG_BYTES_MAX: usize = GRPC_MESSAGE_BYTES_MAX / 2;

/// The maximum number of queued replies to the control plane. Further replies are dropped, and the
/// control plane stops waiting for them.
const QUEUED_REPLIES_MAX: usize = 16;

/// A command from the control plane that the node executes immediately.
#[derive(Debug, Clone, PartialEq)]
pub enum NodeCommand {
    /// End the sessions of this principal and of every agent acting for it.
    EndSessions(PrincipalId),
    /// End the sessions that depend on a principal or token, before the configuration with that
    /// revocation arrives.
    Revoke(v1::Revocation),
    /// List the open sessions, and reply through [`CommandReplies`].
    ListSessions(v1::ListSessions),
    /// End one session, and reply through [`CommandReplies`] whether it existed.
    EndSession(v1::EndSession),
    /// Stop or resume accepting new sessions. Sent on every connection.
    Drain(v1::Drain),
    /// The budget usage that other edges counted.
    Usage(v1::UsageReport),
    /// Save the counts of a run, and reply through [`CommandReplies`] with this node's own.
    RunUsage(v1::RunUsage),
    /// The complete set of approved changes that may run now.
    Templates(v1::ApprovedTemplates),
    /// Claim a query from the console, and run it.
    OfferQuery(v1::QueryOffer),
}

/// The callbacks that the node supplies to the follower.
#[derive(Clone)]
pub struct FollowPorts {
    /// Returns the current time.
    pub clock: Clock,
    /// Applies a configuration. On error, the configuration is rejected and the previous one stays
    /// in effect.
    pub apply: Arc<dyn Fn(Arc<EdgeConfig>) -> Result<(), String> + Send + Sync>,
    /// Returns the node's current status.
    pub heartbeat: Arc<dyn Fn() -> v1::EdgeHeartbeat + Send + Sync>,
}

/// A sender for replies to [`NodeCommand`]s.
#[derive(Debug, Clone)]
pub struct CommandReplies(mpsc::Sender<ToControl>);

impl CommandReplies {
    /// Sends the list of open sessions.
    pub fn send_sessions(&self, sessions: v1::LiveSessions) {
        self.queue_reply(ToControl::LiveSessions(sessions));
    }

    /// Reports whether the session to end existed.
    pub fn send_session_ended(&self, ended: v1::SessionEnded) {
        self.queue_reply(ToControl::SessionEnded(ended));
    }

    /// Sends the budget usage that this node counted.
    pub fn send_usage(&self, report: v1::UsageReport) {
        self.queue_reply(ToControl::Usage(report));
    }

    /// Sends the counts of the run that the control plane has asked about.
    pub fn send_run_usage(&self, usage: v1::RunUsage) {
        self.queue_reply(ToControl::RunUsage(usage));
    }

    fn queue_reply(&self, answer: ToControl) {
        if self.0.try_send(answer).is_err() {
            tracing::warn!("dropped a reply to the control plane: the queue is full");
        }
    }
}

/// A handle to the running follower. Dropping it aborts the task.
pub struct FollowerHandle {
    /// The configuration in effect. Its epoch is 0 until one is loaded, and after the node is
    /// removed.
    pub config: watch::Receiver<Arc<EdgeConfig>>,
    /// The current certificate.
    pub identity: watch::Receiver<Arc<NodeIdentity>>,
    /// The last time that the control plane confirmed that this node's configuration is current.
    pub last_contact: watch::Receiver<LastContact>,
    /// Set when the node is removed from the fleet. It then serves no clients until it restarts
    /// with a new join token.
    pub removed: watch::Receiver<Option<NodeRemoval>>,
    /// Commands, each to be executed once.
    pub commands: mpsc::Receiver<NodeCommand>,
    /// The sender for replies to commands.
    pub replies: CommandReplies,
    task: JoinHandle<()>,
}

impl Drop for FollowerHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct ConfigFollower {
    node: NodeConfig,
    ports: FollowPorts,
    store: ConfigStore,
    last_known_good: PathBuf,
    /// The epoch that is applied but not yet on disk. It is acknowledged once it has been written.
    unsaved_epoch: Option<u64>,
    /// True if this node has sent its configuration to the control plane on the current connection.
    has_sent_config: bool,
    contact_file: LastContactFile,
    config: watch::Sender<Arc<EdgeConfig>>,
    identity: watch::Sender<Arc<NodeIdentity>>,
    last_contact: watch::Sender<LastContact>,
    removed: watch::Sender<Option<NodeRemoval>>,
    commands: mpsc::Sender<NodeCommand>,
    replies: mpsc::Receiver<ToControl>,
    renew_at: Timestamp,
}

/// Starts the follower, a task that receives this node's configuration and commands from the
/// control plane. The returned handle gives access to them.
///
/// If an earlier run saved a configuration, it is applied before this returns, so that the node can
/// serve while the control plane is unreachable. Its staleness counts from the saved time of the
/// last contact, or else from the time that it was signed.
pub fn start_follower(
    node: NodeConfig,
    identity: NodeIdentity,
    ports: FollowPorts,
) -> Result<FollowerHandle, NodeError> {
    let environment: Option<&EnvironmentName> = node.environment.as_ref();
    let store = ConfigStore::new(environment, &identity.config_key_id, &identity.config_key);
    let last_known_good = node.data_dir.join("last-known-good.pb");
    let contact_file = LastContactFile::new(node.data_dir.join("last-contact.pb"));
    let renew_at = identity.renewal_due_at();

    // These channels connect the follower to its handle. Only replies flow to the follower.
    let (config, config_receiver) = watch::channel(Arc::new(EdgeConfig::default()));
    let (identity, identity_receiver) = watch::channel(Arc::new(identity));
    let (contact_sender, contact_receiver) = watch::channel(LastContact::never());
    let (removed, removed_receiver) = watch::channel(None);
    let (commands, command_receiver) = mpsc::channel(QUEUED_COMMANDS_MAX);
    let (reply_sender, replies) = mpsc::channel(QUEUED_REPLIES_MAX);

    let mut follower = ConfigFollower {
        node,
        ports,
        store,
        last_known_good,
        unsaved_epoch: None,
        has_sent_config: false,
        contact_file,
        config,
        identity,
        last_contact: contact_sender,
        removed,
        commands,
        replies,
        renew_at,
    };

    // Restore before the task starts, so that the caller sees the saved configuration at once.
    follower.restore_saved_state()?;
    let task = tokio::spawn(async move { follower.run().await });
    Ok(FollowerHandle {
        config: config_receiver,
        identity: identity_receiver,
        last_contact: contact_receiver,
        removed: removed_receiver,
        commands: command_receiver,
        replies: CommandReplies(reply_sender),
        task,
    })
}

impl ConfigFollower {
    /// Applies what an earlier run has saved on disk: the node's removal from the fleet, or else
    /// the last configuration that it accepted. This lets a node start while the control plane is
    /// unreachable. An unusable configuration is ignored.
    fn restore_saved_state(&mut self) -> Result<(), NodeError> {
        // A removed node serves nothing, unless it has been readmitted since.
        if let Some(removal) = NodeRemoval::load(&self.node.data_dir)? {
            if self.is_removal_still_in_effect(removal) {
                self.stop_serving_after_removal(removal);
                return Ok(());
            }
            NodeRemoval::delete_saved(&self.node.data_dir)?;
        }

        // The saved configuration is verified like one from the control plane.
        let Some(bytes) = self.node.read_key_file(&self.last_known_good)? else { return Ok(()) };
        let loaded = match v1::Snapshot::decode(bytes.as_slice()) {
            Ok(snapshot) => {
                let issued_at = snapshot_issue_time(&snapshot);
                let applied = self.verify_and_apply_config(|store| store.accept_snapshot(snapshot));
                applied.map(|()| issued_at)
            }
            Err(error) => Err(StoreError::Decode(error.to_string()).to_string()),
        };

        match loaded {
            Ok(issued_at) => {
                // A configuration becomes stale after too long without contact with the control
                // plane. A restart must not reset that time, so the last contact is restored.
                let now = (self.ports.clock)();
                let contact = self.contact_file.load_for_epoch(self.store.epoch(), issued_at, now);
                self.last_contact.send_replace(contact);
                tracing::info!(epoch = %self.store.epoch(), "started from the last known good configuration");
            }
            // Treat a damaged or forged file as missing: fail closed until the control plane
            // responds.
            Err(reason) => {
                tracing::warn!(%reason, "the last known good configuration is not usable")
            }
        }
        Ok(())
    }

    /// Returns true if the removal is newer than this node's certificate, so the node was not
    /// readmitted since.
    fn is_removal_still_in_effect(&self, removal: NodeRemoval) -> bool {
        removal.event > self.identity.borrow().event
    }

    /// Handles the removal notice in `status`, if it has one.
    fn handle_removal_status(&self, status: &tonic::Status) {
        if let Some(removal) = NodeRemoval::from_status(status) {
            self.apply_removal(removal);
        }
    }

    /// Takes the node out of service. The removal is persisted before it is announced, so that it
    /// survives a restart.
    fn apply_removal(&self, removal: NodeRemoval) {
        if !self.is_removal_still_in_effect(removal) {
            let event = removal.event;
            tracing::warn!(
                event,
                "ignoring a removal that predates this node's certificate; the control plane is lagging or was restored"
            );
            return;
        }
        let kept = removal.save(&self.node.data_dir);
        for result in [kept, files::remove(&self.last_known_good)] {
            if let Err(error) = result {
                tracing::error!(%error, "could not persist this node's removal; a restart may forget it");
            }
        }
        self.stop_serving_after_removal(removal);
    }

    fn stop_serving_after_removal(&self, removal: NodeRemoval) {
        let name = &self.node.name;
        let event = removal.event;
        let next_step = removal.readmit_instructions(&self.node);
        tracing::error!(%name, event, "this node has stopped serving clients: {removal}; {next_step}");
        self.config.send_replace(Arc::default());
        self.removed.send_replace(Some(removal));
    }

    fn is_removed(&self) -> bool {
        self.removed.borrow().is_some()
    }

    async fn run(&mut self) {
        let mut backoff = Backoff::CONTROL_PLANE;
        while !self.is_removed() {
            match self.run_connection().await {
                Ok(()) => backoff.reset(),
                Err(_) if self.is_removed() => break,
                Err(reason) => {
                    self.identity.borrow().endpoints.prefer_next();
                    tracing::warn!(%reason, "not connected to the control plane; continuing with the current configuration");
                }
            }
            backoff.wait().await;
        }
        // Only a restart with a new join token readmits the node. Do not return, because the task's
        // supervisor would treat that as a failure.
        std::future::pending().await
    }

    /// Runs one connection to the control plane: handles its messages, and sends it command replies
    /// and heartbeats. Returns `Ok` if the stream ended normally, the certificate was renewed, or
    /// the node was already known to be removed. The error describes any other end.
    async fn run_connection(&mut self) -> Result<(), String> {
        self.renew_certificate_if_due().await;
        if self.is_removed() {
            return Ok(());
        }

        let (outbox, outgoing) = mpsc::channel(OUTGOING_MESSAGES_MAX);
        let mut incoming = self.subscribe_to_control_plane(&outbox, outgoing).await?;

        self.has_sent_config = false;
        let mut heartbeat_timer = tokio::time::interval(HEARTBEAT_INTERVAL);
        // Large messages arrive in chunks, which this puts together.
        let mut assembler = ChunkAssembler::default();
        // Discard replies to requests from the previous connection.
        while self.replies.try_recv().is_ok() {}

        loop {
            tokio::select! {
                received = incoming.next() => match received {
                    Some(Ok(envelope)) => self.handle_envelope(envelope, &mut assembler, &outbox).await?,
                    Some(Err(status)) => {
                        // The error may say that this node was removed, which is then applied.
                        self.handle_removal_status(&status);
                        return Err(format_error_chain(&status));
                    }
                    None => return Ok(()),
                },
                Some(answer) = self.replies.recv() => send_to_control(&outbox, answer).await?,
                _ = heartbeat_timer.tick() => {
                    let now_micros = (self.ports.clock)().0;
                    let heartbeat = v1::EdgeHeartbeat { now_micros, ..(self.ports.heartbeat)() };
                    send_to_control(&outbox, ToControl::Heartbeat(heartbeat)).await?;

                    // Retry a configuration that could not be saved earlier.
                    self.persist_and_ack(&outbox).await?;

                    // End the connection to reconnect with a new certificate, or after a removal.
                    let is_renewed = self.renew_certificate_if_due().await;
                    if is_renewed || self.is_removed() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Subscribes to the control plane, and returns the stream of its messages. `outbox` and
    /// `outgoing` are the two ends of the channel for this node's messages.
    async fn subscribe_to_control_plane(
        &mut self,
        outbox: &mpsc::Sender<v1::EdgeToControl>,
        outgoing: mpsc::Receiver<v1::EdgeToControl>,
    ) -> Result<tonic::Streaming<v1::ControlToEdge>, String> {
        let channel =
            self.identity.borrow().channel(&self.node.control_plane, PeerRole::ControlPlane);
        let channel = channel.map_err(|error| error.to_string())?;

        // The first message tells the control plane which epoch this node has.
        let hello = v1::EdgeHello {
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            crypto_module: writ_model::crypto::module_description(),
            epoch: self.store.epoch().0,
            signed_epoch: self.store.signed_epoch().cloned(),
            can_upload_config: self.store.size_bytes() <= SENT_CONFIG_BYTES_MAX,
            key_version: self.identity.borrow().key_version,
        };
        send_to_control(outbox, ToControl::Hello(hello)).await?;

        let response = EdgeServiceClient::new(channel)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .subscribe(ReceiverStream::new(outgoing))
            .await
            .inspect_err(|status| self.handle_removal_status(status))
            .map_err(|status| format_error_chain(&status))?;
        Ok(response.into_inner())
    }

    /// Handles the message in `envelope`. A large message arrives in chunks, and is handled once it
    /// is complete.
    async fn handle_envelope(
        &mut self,
        envelope: v1::ControlToEdge,
        assembler: &mut ChunkAssembler,
        outbox: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        let message = match envelope.message {
            Some(FromControl::Chunk(chunk)) => {
                let assembled = assembler.add(&chunk).map_err(|error| error.to_string())?;
                let Some(complete) = assembled else { return Ok(()) };
                complete.message
            }
            message => message,
        };
        self.handle_message(message, outbox).await
    }

    /// Handles one message from the control plane. An error ends the connection.
    ///
    /// Each version of the configuration has a number, its epoch. It arrives whole (`Snapshot`) or
    /// as changes (`Delta`), and the node acknowledges or rejects it on `send`.
    async fn handle_message(
        &mut self,
        message: Option<FromControl>,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        self.fail_if_signing_key_changed(message.as_ref())?;

        match message {
            Some(FromControl::Snapshot(snapshot)) => {
                let epoch = snapshot.signed.as_ref().map_or(0, offered_epoch);
                let applied = self.verify_and_apply_config(|store| store.accept_snapshot(snapshot));
                self.ack_or_reject_epoch(epoch, applied, send).await?;
            }
            Some(FromControl::Delta(delta)) => {
                let epoch = delta.signed.as_ref().map_or(0, offered_epoch);
                let applied = self.apply_delta(delta);
                self.ack_or_reject_epoch(epoch, applied, send).await?;
            }
            Some(FromControl::Keepalive(keepalive)) => {
                let has_newest_epoch = self.handle_keepalive(keepalive, send).await?;
                // Contact keeps the configuration from becoming stale, so it counts only if the
                // node has the newest one.
                if has_newest_epoch {
                    self.record_contact();
                }
            }
            // The remaining messages are commands, which the node executes.
            Some(FromControl::EndSessions(v1::EndSessions { principal })) => {
                let principal =
                    principal.parse().map_err(|error| format!("end_sessions: {error}"))?;
                self.forward(NodeCommand::EndSessions(principal)).await;
            }
            Some(FromControl::Revocation(revocation)) => self.forward_revocation(revocation).await,
            Some(FromControl::ListSessions(command)) => {
                self.forward(NodeCommand::ListSessions(command)).await
            }
            Some(FromControl::EndSession(command)) => {
                self.forward(NodeCommand::EndSession(command)).await
            }
            Some(FromControl::Drain(command)) => self.forward(NodeCommand::Drain(command)).await,
            Some(FromControl::Templates(command)) => {
                self.forward(NodeCommand::Templates(command)).await
            }
            Some(FromControl::Usage(command)) => self.forward(NodeCommand::Usage(command)).await,
            Some(FromControl::RunUsage(command)) => {
                self.forward(NodeCommand::RunUsage(command)).await
            }
            Some(FromControl::QueryOffer(command)) => {
                self.forward(NodeCommand::OfferQuery(command)).await
            }
            // Chunks are assembled before this point. `None` is a message of an unknown type.
            Some(FromControl::Chunk(_)) | None => {
                return Err(
                    "the control plane sent a message that this version does not know".into()
                );
            }
        }
        Ok(())
    }

    /// Passes a command to the node.
    async fn forward(&self, command: NodeCommand) {
        // Sending fails only if the node is stopping.
        let _ = self.commands.send(command).await;
    }

    /// Ends the connection if a configuration has a new signing key. The renewal before the next connection brings that key.
    fn fail_if_signing_key_changed(&mut self, message: Option<&FromControl>) -> Result<(), String> {
        let signed = match message {
            Some(FromControl::Snapshot(snapshot)) => &snapshot.signed,
            Some(FromControl::Delta(delta)) => &delta.signed,
            _ => return Ok(()),
        };
        if signed.as_ref().is_some_and(|it| it.key_id != self.identity.borrow().config_key_id) {
            self.renew_at = Timestamp::default();
            return Err("its keys were rotated".to_owned());
        }
        Ok(())
    }

    /// Passes a revocation to the node, unless the configuration that contains it has already
    /// arrived.
    async fn forward_revocation(&self, revocation: v1::Revocation) {
        if revocation.epoch > self.store.epoch().0 {
            let _ = self.commands.send(NodeCommand::Revoke(revocation)).await;
            // That configuration arrives next and occupies this thread, so let the revocation run
            // first.
            tokio::task::yield_now().await;
        }
    }

    /// Acknowledges or rejects an offered `epoch`, depending on the result of applying it.
    async fn ack_or_reject_epoch(
        &mut self,
        epoch: u64,
        applied: Result<(), String>,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        match applied {
            Ok(()) => {
                self.record_contact();
                // An epoch is acknowledged only after it has been written to disk.
                self.unsaved_epoch = Some(epoch);
                self.persist_and_ack(send).await
            }
            Err(reason) => {
                tracing::warn!(epoch, %reason, "rejected a configuration");
                send_to_control(send, ToControl::Reject(v1::EpochReject { epoch, reason })).await
            }
        }
    }

    /// Records a contact with the control plane.
    ///
    /// E5: contact only counts if the node has the current configuration. A rejected or missing
    /// update must not keep old permissions in effect beyond the environment's staleness limit.
    fn record_contact(&mut self) {
        let contact = LastContact::just_now((self.ports.clock)());
        self.last_contact.send_replace(contact);
        self.contact_file.save_if_due(self.store.epoch(), contact);
    }

    /// Handles a keepalive, and records the control plane's addresses. Returns true if this node
    /// has the latest epoch.
    async fn handle_keepalive(
        &mut self,
        v1::Keepalive { epoch, nodes, key_version }: v1::Keepalive,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<bool, String> {
        save_endpoints(&self.node, &self.identity.borrow(), nodes);
        if key_version > self.identity.borrow().key_version {
            // The keys were rotated. A renewal brings a certificate from the current CA, and the
            // CAs to trust.
            self.renew_at = Timestamp::default();
        }
        let is_newest = epoch == self.store.epoch().0;
        self.send_config_to_stale_control(epoch, send).await?;
        Ok(is_newest)
    }

    /// Sends this node's configuration to a control plane that has an older epoch. That control
    /// plane was restored from a backup, and the restore must not give anyone more permissions.
    async fn send_config_to_stale_control(
        &mut self,
        epoch: u64,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        let is_ahead =
            epoch < self.store.epoch().0 && self.store.size_bytes() <= SENT_CONFIG_BYTES_MAX;
        if is_ahead
            && !std::mem::replace(&mut self.has_sent_config, true)
            && let Some(known) = self.store.to_snapshot()
        {
            return send_to_control(send, ToControl::UploadedConfig(known)).await;
        }
        Ok(())
    }

    /// Applies a delta. A node that reconnects with the latest epoch receives only a new signature.
    fn apply_delta(&mut self, delta: v1::Delta) -> Result<(), String> {
        if self.store.accept_new_signature(&delta) {
            return Ok(());
        }
        self.verify_and_apply_config(|store| store.accept_delta(delta))
    }

    /// Verifies an update on a copy of the store and applies it. The store is replaced only if both
    /// succeed.
    fn verify_and_apply_config(
        &mut self,
        accept: impl FnOnce(&mut ConfigStore) -> Result<EdgeConfig, StoreError>,
    ) -> Result<(), String> {
        let mut store = self.store.clone();
        let config = Arc::new(accept(&mut store).map_err(|e| e.to_string())?);
        (self.ports.apply)(Arc::clone(&config))?;
        self.store = store;
        self.config.send_replace(config);
        Ok(())
    }

    /// Persists the current configuration, then acknowledges it. If the write fails, as on a full
    /// disk, the connection stays open and each heartbeat retries it.
    async fn persist_and_ack(
        &mut self,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        let Some(epoch) = self.unsaved_epoch else { return Ok(()) };
        if let Some(snapshot) = self.store.to_snapshot()
            && let Err(error) =
                self.node.write_key_file(&self.last_known_good, &snapshot.encode_to_vec())
        {
            tracing::warn!(epoch, %error, "the configuration is in effect but could not be saved; a restart would load an older one");
            return Ok(());
        }
        self.unsaved_epoch = None;
        send_to_control(send, ToControl::Ack(v1::EpochAck { epoch })).await
    }

    /// Renews the certificate if that is due. Returns true if there is a new certificate.
    async fn renew_certificate_if_due(&mut self) -> bool {
        let now = (self.ports.clock)();
        let identity = Arc::clone(&self.identity.borrow());

        // After a clock was ahead, both the certificate and the time of its renewal lie in the future.
        if !identity.is_valid_at(now) && self.renew_at > now.plus(RENEWAL_RETRY_DELAY) {
            self.renew_at = now;
        }
        if now < self.renew_at {
            return false;
        }

        match renew_certificate(&self.node, &identity, now).await {
            Ok(renewed) => {
                // A clock that is weeks off must not cause a renewal on every heartbeat.
                let due_at = if renewed.is_valid_at(now) { renewed.renewal_due_at() } else { now };
                self.renew_at = due_at.max(now.plus(RENEWAL_RETRY_DELAY));

                // A renewal also brings the current key for verifying configurations.
                self.store.set_trusted_key(&renewed.config_key_id, &renewed.config_key);
                self.identity.send_replace(Arc::new(renewed));
                return true;
            }
            Err(NodeError::Removed(removal)) => self.apply_removal(removal),
            Err(error) => {
                tracing::warn!(%error, "the certificate could not be renewed; will try again");
                let delay = if identity.is_valid_at(now) {
                    RENEWAL_RETRY_DELAY
                } else {
                    EXPIRED_RENEWAL_RETRY_DELAY
                };
                self.renew_at = now.plus(delay);
            }
        }
        false
    }
}

fn offered_epoch(signed: &v1::SignedEpoch) -> u64 {
    v1::EpochStatement::decode(signed.statement.as_slice()).map_or(0, |s| s.epoch)
}

fn snapshot_issue_time(snapshot: &v1::Snapshot) -> Timestamp {
    let statement = snapshot
        .signed
        .as_ref()
        .and_then(|signed| v1::EpochStatement::decode(signed.statement.as_slice()).ok());
    Timestamp(statement.map_or(0, |s| s.issued_at_micros))
}

async fn send_to_control(
    send: &mpsc::Sender<v1::EdgeToControl>,
    message: ToControl,
) -> Result<(), String> {
    send.send(v1::EdgeToControl { message: Some(message) })
        .await
        .map_err(|_| "the connection to the control plane ended".to_owned())
}
