//! The subscription of one edge or lake: receives its reports and keeps its configuration up to
//! date.

use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Sleep};
use tonic::{Status, Streaming};
use writ_control_core::fleet::missing_object_names;
use writ_control_core::{
    ActorName, Command, ControlState, EventHash, FleetNode, HeldConfigVersion, NodeDrain, NodeKind,
    fleet, restore,
};
use writ_model::config::EdgeConfig;
use writ_model::{DurationMs, EdgeId, EnvironmentName, Epoch, Timestamp};
use writ_node::config_store::{ConfigStore, VerifiedEpoch};
use writ_proto::v1;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::v1::edge_to_control::Message as FromEdge;

use crate::fleet::edge_connections::EdgeConnections;
use crate::fleet::{FleetTracker, NodeReporter, not_enrolled_error};
use crate::leader::LeaderHandle;
use crate::leader::refusal_log::truncate_reason;
use crate::marker_files::is_restore_declared;
use crate::pki::keys::ControlPlaneKeys;
use crate::push::{ConfigFeed, ConfigPublisher, ConfigSet, ConfigSetVersion, frames};
use crate::raft::RaftStore;

/// Interval between `Keepalive` messages to a subscriber. The contract is 5 seconds. The message is
/// sent in reply to the node's heartbeat, which has the same interval, so that each side wakes once
/// for both.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for fleets larger than [`SMALL_FLEET_NODES_MAX`], where these messages are most of
/// the cost.
const LARGE_FLEET_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);
const SMALL_FLEET_NODES_MAX: usize = 1_000;
/// `Keepalive` is sent up to this much early if a heartbeat arrives, and this much late if none does.
const KEEPALIVE_LEEWAY: Duration = Duration::from_millis(500);
/// Delay before a node that rejected a set is offered the newest one again. The obstacle may be
/// gone by then, and a node becomes stale while it does not apply the newest set.
const REJECTED_CONFIG_RETRY_DELAY: DurationMs = DurationMs::from_seconds(10);

/// The channel of frames to a node.
pub(crate) type FrameSender = mpsc::Sender<Result<Bytes, Status>>;

/// The identity of a subscriber, from its certificate and its enrolment.
pub(crate) struct Subscriber {
    pub(crate) name: EdgeId,
    /// The SHA-256 of the public key that it authenticated with.
    pub(crate) key: EventHash,
    pub(crate) kind: NodeKind,
    pub(crate) environment: Option<EnvironmentName>,
}

/// The data that has been sent to a node over its connection.
#[derive(Default)]
struct SubscriptionProgress {
    /// True once the node has reported which set it holds. No configuration is sent before that,
    /// because the node may already have it.
    hello_received: bool,
    /// True once a configuration has been sent.
    config_sent: bool,
    /// The version that the node holds. `None` means that it needs a full snapshot.
    held_version: Option<ConfigSetVersion>,
    /// The oldest epoch that may be sent. The node may already hold it, and never goes back (E5).
    min_epoch: Epoch,
    /// The node's proven position, if it is ahead of this control plane's log. No configuration is
    /// sent until the node has uploaded its own.
    ahead_version: Option<HeldConfigVersion>,
    /// True if that position is not accepted, because nobody has declared a restore.
    awaits_declaration: bool,
    /// The time at which a rejected set is offered again.
    offer_again_at: Option<Timestamp>,
    /// The last drain order sent, or `None` if nothing has been sent yet.
    sent_drain: Option<Option<NodeDrain>>,
    /// The number of the last budget usage change sent.
    sent_usage: u64,
    /// The last approved changes sent, or `None` if nothing has been sent yet.
    sent_changes: Option<Arc<v1::ApprovedTemplates>>,
}

/// One node's subscription. Each report from the node is recorded before the node is sent the
/// newest set.
pub(crate) struct Subscription {
    subscriber: Subscriber,
    leader: Arc<LeaderHandle>,
    keys: Arc<ControlPlaneKeys>,
    fleet: Arc<FleetTracker>,
    connections: Arc<EdgeConnections>,
    publisher: Arc<ConfigPublisher>,
    store: Arc<RaftStore>,
    data_dir: Arc<Path>,
    feed: watch::Receiver<ConfigFeed>,
    sender: FrameSender,
    progress: SubscriptionProgress,
    /// The version of the keys when the node subscribed.
    key_version: u64,
}

/// The parts of a control plane node that a subscription uses.
pub(crate) struct SubscriptionServices<'s> {
    pub(crate) leader: &'s Arc<LeaderHandle>,
    pub(crate) keys: &'s Arc<ControlPlaneKeys>,
    pub(crate) fleet: &'s Arc<FleetTracker>,
    pub(crate) connections: &'s Arc<EdgeConnections>,
    pub(crate) publisher: &'s Arc<ConfigPublisher>,
    pub(crate) store: &'s Arc<RaftStore>,
    pub(crate) data_dir: &'s Arc<Path>,
}

impl Subscription {
    pub(crate) fn new(
        service: &SubscriptionServices<'_>,
        subscriber: Subscriber,
        sender: FrameSender,
    ) -> Self {
        let min_epoch = service.leader.state().epoch;
        Self {
            leader: Arc::clone(service.leader),
            keys: Arc::clone(service.keys),
            fleet: Arc::clone(service.fleet),
            connections: Arc::clone(service.connections),
            publisher: Arc::clone(service.publisher),
            store: Arc::clone(service.store),
            data_dir: Arc::clone(service.data_dir),
            feed: service.publisher.subscribe(subscriber.environment.as_ref()),
            subscriber,
            sender,
            key_version: service.keys.current_key_set().version(),
            progress: SubscriptionProgress { min_epoch, ..SubscriptionProgress::default() },
        }
    }

    /// Serves the connection over which an edge proxy or a lake subscribes to its configuration.
    /// Handles the node's messages and sends it updates, until either side ends the connection.
    pub(crate) async fn run(mut self, mut incoming: Streaming<v1::EdgeToControl>) {
        let fleet = Arc::clone(&self.fleet);
        let name = self.subscriber.name.clone();

        // The node counts as connected for as long as these guards live.
        let reporter = fleet.register_connection(&name, self.leader.now());
        let (_registration, mut outgoing) = self.connections.register(&name);

        // The keepalive timer and the configuration feed both fire at once, to start the exchange.
        let mut keepalive_timer = pin!(tokio::time::sleep(Duration::ZERO));
        self.feed.mark_changed();

        loop {
            // Each branch yields `Some(())` to keep running, or `None` to end the subscription.
            let keep_running = tokio::select! {
                message = incoming.next() => match message {
                    Some(Ok(v1::EdgeToControl { message: Some(message) })) => {
                        let is_heartbeat = matches!(message, FromEdge::Heartbeat(_));
                        // Periodic updates follow a heartbeat, so that one wakeup serves both.
                        match self.handle_message(message, &reporter).await {
                            Some(()) if is_heartbeat => self.send_periodic_updates(keepalive_timer.as_mut()).await,
                            keep_running => keep_running,
                        }
                    }
                    // An unknown message from a newer version.
                    Some(Ok(v1::EdgeToControl { message: None })) => Some(()),
                    Some(Err(_)) | None => None,
                },
                // The configuration has changed.
                changed = self.feed.changed() => {
                    if changed.is_err() { return }
                    self.push_updates().await
                },
                // Another task has a message for this node, such as a query.
                Some(message) = outgoing.recv() => self.send_message(*message).await,
                () = &mut keepalive_timer => self.send_periodic_updates(keepalive_timer.as_mut()).await,
                () = self.sender.closed() => None,
            };
            if keep_running.is_none() {
                return;
            }
        }
    }

    async fn handle_message(
        &mut self,
        message: FromEdge,
        connected: &NodeReporter<'_>,
    ) -> Option<()> {
        self.record_divergence(&message).await;
        match message {
            FromEdge::Hello(hello) => {
                self.handle_hello(&hello).await;
                connected.record_hello(hello, self.leader.now());
                self.push_updates().await
            }
            FromEdge::UploadedConfig(_) if self.progress.awaits_declaration => Some(()),
            FromEdge::UploadedConfig(known) => {
                self.adopt_uploaded_config(known).await;
                self.push_updates().await
            }
            message => {
                self.handle_report(message, connected);
                Some(())
            }
        }
    }

    /// Handles a node's first message, which reports the epoch (the version number) of the
    /// configuration that it already holds.
    ///
    /// Normally this only records that version. But if the control plane's log was restored from a
    /// backup, the node can be ahead of it. A node never accepts an older epoch (E5), so the log's
    /// epoch must then be advanced past the node's.
    async fn handle_hello(&mut self, hello: &v1::EdgeHello) {
        let v1::EdgeHello {
            software_version: _,
            crypto_module: _,
            epoch,
            signed_epoch,
            can_upload_config,
            key_version: _,
        } = hello;
        self.progress.hello_received = true;

        // The node's epoch counts only if it carries this control plane's signature.
        let verified_epoch = signed_epoch
            .as_ref()
            .and_then(|signed| self.publisher.verify_signed_epoch(signed).ok());
        self.progress.held_version = verified_epoch.map(ConfigSetVersion::from);

        let node = &self.subscriber.name;
        let log_epoch = self.leader.state().epoch;
        let Some(verified_epoch) = verified_epoch else {
            if *epoch > log_epoch.0 {
                tracing::error!(%node, %epoch, known = %log_epoch, "a node holds an epoch that this control plane does not know and sent no valid signature for it, so it will reject all configuration; give it a new data directory and a join token with --replace");
            }
            return;
        };

        // The rest applies only to a node that is ahead. It may be sent only later epochs.
        let Some(node_version) = self.version_ahead_of_log(&verified_epoch) else { return };
        let next_epoch = Epoch(node_version.epoch.0.saturating_add(1));
        self.progress.min_epoch = self.progress.min_epoch.max(next_epoch);

        // The node's version may not be accepted until an operator confirms ("declares") that the
        // log was restored. Until then, the node is sent no configuration.
        if !self.can_adopt_config(node_version).await {
            self.progress.ahead_version = Some(node_version);
            self.progress.awaits_declaration = true;
            return;
        }

        // A node that cannot upload its configuration has nothing more to offer, so advance now.
        if !can_upload_config {
            self.advance_epoch_past(node_version, None).await;
            return;
        }

        // Otherwise the epoch advances once the upload arrives, which shows what the log has lost.
        self.progress.ahead_version = Some(node_version);
        // Epoch 0 prompts the node to upload its configuration.
        let _ = self.send_keepalive(Epoch(0)).await;
    }

    /// Returns false if the node's newer configuration must wait until an operator declares a restore.
    async fn can_adopt_config(&self, node_version: HeldConfigVersion) -> bool {
        let node = &self.subscriber.name;
        let is_declared = is_restore_declared(&self.data_dir, self.leader.now());
        let command =
            fleet::FleetCommand::NoteNodeAhead { node: node.clone(), node_version, is_declared };
        if let Err(error) = self.leader.submit(ActorName::System, command.into()).await {
            tracing::warn!(%node, %error, "could not record that a node is ahead of the log");
        }
        let waits = restore::needs_restore_declaration(
            &self.leader.state(),
            self.leader.log_time(),
            node_version,
        );
        if waits {
            tracing::error!(%node, "{}", restore::UNDECLARED_RESTORE_REASON);
        }
        !waits
    }

    /// Returns the node's position if it holds a set that this control plane signed but the log
    /// lacks. That means that the log was restored from an older copy.
    fn version_ahead_of_log(&self, proven: &VerifiedEpoch) -> Option<HeldConfigVersion> {
        let &VerifiedEpoch { epoch, event, event_hash, signed_at, .. } = proven;
        let is_lost = match self.store.event_hash(event) {
            Ok(known) => known != Some(EventHash(event_hash)),
            Err(error) => {
                tracing::error!(%event, %error, "could not read an event to check whether a node is ahead of the log");
                false
            }
        };
        let event = is_lost.then_some(event);
        let is_ahead = is_lost || epoch > self.leader.state().epoch;
        is_ahead.then_some(HeldConfigVersion { epoch, event, signed_at })
    }

    /// Handles the configuration that a node uploads when it is newer than the control plane's log,
    /// which happens after the log was restored from a backup.
    ///
    /// Verifies the upload, advances the log's epoch (its configuration version) past the node's,
    /// and records which objects the log has lost. An upload that is invalid or unexpected is
    /// ignored.
    async fn adopt_uploaded_config(&mut self, snapshot: v1::Snapshot) {
        let keys = self.keys.current_key_set();
        let key_id = snapshot.signed.as_ref().map_or("", |signed| &signed.key_id);
        let signer = keys.config_verification_key(key_id);
        let mut store = ConfigStore::new(
            self.subscriber.environment.as_ref(),
            &signer.id,
            &signer.public_key(),
        );

        // `accept_snapshot` verifies that this control plane signed the upload. That is slow for a
        // large configuration, so it runs on a blocking thread.
        let task_result =
            tokio::task::spawn_blocking(move || store.accept_snapshot(snapshot)).await;
        let node = &self.subscriber.name;
        let verification = match task_result {
            Ok(verification) => verification,
            Err(error) => {
                tracing::error!(%node, %error, "could not read the configuration uploaded by a node");
                return;
            }
        };
        let uploaded = match verification {
            Ok(config) => Box::new(config),
            Err(error) => {
                tracing::error!(%node, %error, "a node claims to be ahead of this control plane, but its configuration failed verification");
                return;
            }
        };

        let state = self.leader.state();
        // The upload must be the epoch that the node proved in its hello.
        let Some(announced_version) = self.progress.ahead_version.take() else { return };
        if announced_version.epoch != uploaded.epoch {
            return;
        }

        // `has_advanced` is false if another node's upload has already advanced the log. Only the
        // first node reports what is missing, because a later one may hold objects that have since
        // been removed on purpose.
        let missing = missing_object_names(&state, &uploaded);
        let has_advanced = self.advance_epoch_past(announced_version, Some(uploaded)).await;
        if !has_advanced || missing.is_empty() {
            return;
        }

        let node = &self.subscriber.name;
        let reason = format!(
            "{node} has configuration that is missing from this log; add it again: {}",
            missing.join(", ")
        );
        let command = Command::Fleet(fleet::FleetCommand::ReportLogDiverged {
            source: node.clone(),
            reason: truncate_reason(&reason),
        });
        if let Err(error) = self.leader.submit(ActorName::System, command).await {
            tracing::warn!(%node, %error, ?missing, "could not record the items missing from the log");
        }
    }

    /// Records a node's report about itself, or passes its answer to the query that waits for it.
    fn handle_report(&mut self, message: FromEdge, connected: &NodeReporter<'_>) {
        let name = &self.subscriber.name;
        let now = self.leader.now();
        if !self.is_message_allowed(&message) {
            tracing::warn!(node = %name, "ignoring a message from a lake that only edges may send");
            return;
        }

        match message {
            // Handled in `handle_message`.
            FromEdge::Hello(_) | FromEdge::UploadedConfig(_) => {}
            FromEdge::Ack(v1::EpochAck { epoch }) => connected.record_epoch_ack(epoch, now),
            FromEdge::Reject(reject) => {
                tracing::warn!(node = %name, epoch = reject.epoch, reason = %reject.reason, "configuration rejected");
                connected.record_epoch_rejection(reject, now);
                // The node lacks the base for the next delta, so it needs a snapshot.
                self.progress.held_version = None;
                self.progress.offer_again_at = Some(now.plus(REJECTED_CONFIG_RETRY_DELAY));
            }
            FromEdge::LiveSessions(answer) => {
                self.connections.deliver_reply(name, answer.number, FromEdge::LiveSessions(answer));
            }
            FromEdge::SessionEnded(answer) => {
                self.connections.deliver_reply(name, answer.number, FromEdge::SessionEnded(answer));
            }
            FromEdge::RunUsage(mut answer) => {
                self.handle_budget_usage(answer.usage.take().unwrap_or_default(), now);
                self.connections.deliver_reply(name, answer.number, FromEdge::RunUsage(answer));
            }
            FromEdge::Heartbeat(heartbeat) => connected.record_heartbeat(heartbeat, now),
            FromEdge::Usage(report) => self.handle_budget_usage(report, now),
        }
    }

    /// Records an edge's usage. Most of it reaches the other edges with their next heartbeat. A
    /// delegation's reads and a run's new tables go out at once, because they decide its next write.
    fn handle_budget_usage(&self, report: v1::UsageReport, now: writ_model::Timestamp) {
        let Some(environment) = &self.subscriber.environment else { return };
        let Some(reads) = self.fleet.record_usage(environment, &self.subscriber.name, report, now)
        else {
            return;
        };
        let state = self.leader.state();
        let reads = ToEdge::Usage(reads);
        let peers =
            state.nodes.iter().filter(|(_, it)| it.environment.as_ref() == Some(environment));
        peers.for_each(|(name, _)| self.connections.send_to_edge(name, &reads));
    }

    /// Returns true if this kind of node may send `message`. The match is exhaustive, so that each
    /// new message gets a decision.
    fn is_message_allowed(&self, message: &FromEdge) -> bool {
        match message {
            FromEdge::Hello(_)
            | FromEdge::UploadedConfig(_)
            | FromEdge::Ack(_)
            | FromEdge::Reject(_)
            | FromEdge::Heartbeat(_) => true,
            FromEdge::LiveSessions(_)
            | FromEdge::SessionEnded(_)
            | FromEdge::Usage(_)
            | FromEdge::RunUsage(_) => self.subscriber.kind == NodeKind::Edge,
        }
    }

    /// Sends a subscribed node whatever is due: a `Keepalive`, a configuration that it rejected
    /// earlier, and how much of their budgets agents have used at other edges.
    ///
    /// This is called after each heartbeat from the node, and when `keepalive_timer` expires.
    /// Returns `Some(())` to continue, or `None` if the subscription must end.
    async fn send_periodic_updates(&mut self, keepalive_timer: Pin<&mut Sleep>) -> Option<()> {
        // To share a wakeup with a heartbeat, a keepalive may be sent up to one leeway early. The
        // timer is set one leeway late, so one is due from two leeways before its deadline.
        let now = Instant::now();
        let is_keepalive_due = keepalive_timer.deadline() <= now + 2 * KEEPALIVE_LEEWAY;
        if is_keepalive_due {
            let state = self.leader.state();
            let is_small_fleet = state.nodes.size() <= SMALL_FLEET_NODES_MAX;
            let interval =
                if is_small_fleet { KEEPALIVE_INTERVAL } else { LARGE_FLEET_KEEPALIVE_INTERVAL };
            keepalive_timer.reset(now + interval + KEEPALIVE_LEEWAY);

            // The epoch (the configuration version) in a keepalive confirms that the node is
            // current. A node that is ahead of a restored log may hold different contents under the
            // same number, so it is sent 0 instead (E5).
            let epoch = if self.progress.ahead_version.is_some() { Epoch(0) } else { state.epoch };
            self.send_keepalive(epoch).await?;
        }

        // Such a node may be waiting for an operator to declare the restore. Once that happens, end
        // the subscription, so that the node reconnects and reports its version again.
        if self.progress.awaits_declaration
            && is_restore_declared(&self.data_dir, self.leader.now())
        {
            return None;
        }

        // Offer the configuration again some time after the node rejected it.
        if let Some(retry_at) = self.progress.offer_again_at
            && retry_at <= self.leader.now()
        {
            self.progress.offer_again_at = None;
            self.push_updates().await?;
        }

        // Only edges have an environment, and only they need the budget usage.
        let Some(environment) = &self.subscriber.environment else { return Some(()) };
        let unsent_usage = self.fleet.usage_since(environment, self.progress.sent_usage);
        let Some((usage, last_sent)) = unsent_usage else { return Some(()) };
        self.progress.sent_usage = last_sent;
        self.send_message(ToEdge::Usage(usage)).await
    }

    /// L1: if an edge reports that the lake's records differ from its own, records that in the log,
    /// and thereby in the lake.
    async fn record_divergence(&self, message: &FromEdge) {
        let FromEdge::Heartbeat(v1::EdgeHeartbeat { diverged, .. }) = message else { return };
        if diverged.is_empty() {
            return;
        }
        let state = self.leader.state();
        let is_edge = |node: &&FleetNode| node.kind == NodeKind::Edge;
        let node = state.nodes.get(&self.subscriber.name).filter(is_edge);
        if node.is_none_or(|node| node.diverged) {
            return;
        }
        let reason = truncate_reason(diverged);
        let actor = ActorName::Node(self.subscriber.name.clone());
        let noted = self
            .leader
            .submit(actor, Command::Fleet(fleet::FleetCommand::ReportDivergence { reason }))
            .await;
        if let Err(error) = noted {
            tracing::warn!(node = %self.subscriber.name, %error, "could not yet record that a node's records diverged from the lake");
        }
    }

    /// Advances the log's epoch past the epoch that a node proved to hold. Returns false if another
    /// node has already caused this.
    ///
    /// E5: a node never goes back, so it would reject every set until the log caught up with its
    /// epoch. C6: any access that `node_config` does not grant is revoked at the same time.
    async fn advance_epoch_past(
        &self,
        node_version: HeldConfigVersion,
        node_config: Option<Box<EdgeConfig>>,
    ) -> bool {
        let actor = ActorName::Node(self.subscriber.name.clone());
        let command = Command::Fleet(fleet::FleetCommand::PassEpoch { node_version, node_config });
        let passed = self.leader.submit(actor, command).await;
        let node = &self.subscriber.name;
        let node_version = node_version.epoch;
        match passed {
            Ok(passed) if passed.events.is_empty() => return false,
            Ok(_) => {
                tracing::error!(%node, %node_version, "this control plane's log is older than its nodes' configuration: it was restored from a copy, and later changes are lost; review identities, databases and policies");
            }
            Err(error) => {
                tracing::error!(%node, %node_version, %error, "could not advance the log past a node's epoch; the node will receive no configuration until it reconnects");
            }
        }
        true
    }

    /// Sends the node any updates that it does not have yet. Returns `None` if the subscription
    /// must end.
    async fn push_updates(&mut self) -> Option<()> {
        // The node may have been removed or replaced since it subscribed.
        let state = self.leader.state();
        let node: Option<&FleetNode> = state.nodes.get(&self.subscriber.name);
        let is_enrolled = node.is_some_and(|node| node.is_bound_to_key(&self.subscriber.key));
        if !is_enrolled {
            let refusal = not_enrolled_error(&state, &self.subscriber.name, &self.subscriber.key);
            let _ = self.sender.send(Err(refusal)).await;
            return None;
        }

        self.push_drain_status(&state).await?;

        // E5: a node never goes back to an earlier epoch, so nothing more is sent until the
        // published configuration is new enough for it.
        let ConfigFeed { set, changes: templates, .. } = self.feed.borrow_and_update().clone();
        let Some(set) = set else { return Some(()) };
        if set.version().epoch < self.progress.min_epoch {
            return Some(());
        }

        self.push_approved_templates(templates).await?;
        self.push_config_set(&set).await
    }

    /// Sends a subscribed node the configuration `set`, as an update from the version that it
    /// holds. Returns `Some(())` to continue, even if nothing was sent, or `None` if the
    /// subscription must end.
    async fn push_config_set(&mut self, set: &Arc<ConfigSet>) -> Option<()> {
        // Nothing is sent twice. Nor is anything sent before the node has reported its version, or
        // while that version is ahead of this control plane's log, as it can be after a restore.
        let is_sent =
            self.progress.config_sent && self.progress.held_version == Some(set.version());
        let is_node_ready = self.progress.hello_received && self.progress.ahead_version.is_none();
        if is_sent || !is_node_ready {
            return Some(());
        }

        // A node that reconnects with the newest set gets a fresh signature, which confirms that it
        // is current.
        let previous_version = self.progress.held_version.replace(set.version());
        self.progress.config_sent = true;
        let update =
            set.encoded_update_since(previous_version, &self.keys, self.leader.now()).await?;
        for message in update.iter() {
            self.sender.send(Ok(message.clone())).await.ok()?;
        }
        drop(update);

        // End the sessions of the principals that were revoked since the node's previous set.
        if let Some(previous_version) = &previous_version {
            for principal in set.principals_revoked_since(previous_version) {
                let principal = principal.to_string();
                self.send_message(ToEdge::EndSessions(v1::EndSessions { principal })).await?;
            }
        }

        Some(())
    }

    /// Sends an edge its drain status, unless that is unchanged since it was last sent.
    async fn push_drain_status(&mut self, state: &ControlState) -> Option<()> {
        let edge =
            state.nodes.get(&self.subscriber.name).filter(|node| node.kind == NodeKind::Edge);
        let Some(node) = edge else { return Some(()) };
        if self.progress.sent_drain.as_ref() == Some(&node.drain) {
            return Some(());
        }
        let message = match &node.drain {
            None => v1::Drain::default(),
            Some(NodeDrain { started_by, deadline, reason, event }) => v1::Drain {
                event: event.0,
                draining: true,
                ends_in_ms: deadline.since(self.leader.now()).0,
                ordered_by: started_by.to_string(),
                reason: reason.clone(),
            },
        };
        self.progress.sent_drain = Some(node.drain.clone());
        self.send_message(ToEdge::Drain(message)).await
    }

    /// Sends an edge the approved templates, unless they are unchanged since they were last sent.
    async fn push_approved_templates(&mut self, changes: Arc<v1::ApprovedTemplates>) -> Option<()> {
        let is_sent =
            self.progress.sent_changes.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, &changes));
        if self.subscriber.kind != NodeKind::Edge || is_sent {
            return Some(());
        }
        let message = ToEdge::Templates((*changes).clone());
        self.progress.sent_changes = Some(changes);
        self.send_message(message).await
    }

    /// Sends `Keepalive`. Returns `None` if the keys have changed since the node subscribed. That ends
    /// the subscription, so the node renews its certificate and authenticates again (C6).
    async fn send_keepalive(&self, Epoch(epoch): Epoch) -> Option<()> {
        let nodes = self.leader.node_urls();
        let key_version = self.keys.current_key_set().version();
        self.send_message(ToEdge::Keepalive(v1::Keepalive { epoch, nodes, key_version })).await?;
        (key_version == self.key_version).then_some(())
    }

    async fn send_message(&self, message: ToEdge) -> Option<()> {
        for frame in frames::encode(message) {
            self.sender.send(Ok(frame)).await.ok()?;
        }
        Some(())
    }
}
