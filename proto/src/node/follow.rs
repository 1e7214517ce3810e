//! Following the control plane's configuration: one task, which reconnects for ever and never goes back (E5).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use writ_model::config::EdgeConfig;
use writ_model::{DurationMs, EnvironmentName, PrincipalId, Timestamp};

use super::heard::Keeper;
use super::identity::{chain, learn, renew};
use super::{Backoff, Clock, Heard, NodeConfig, NodeError, NodeIdentity, Removal, files};
use crate::GRPC_MESSAGE_BYTES_MAX;
use crate::parts::Joined;
use crate::peer::Role;
use crate::store::{ConfigStore, StoreError};
use crate::v1;
use crate::v1::edge_service_client::EdgeServiceClient;
use v1::control_to_edge::Message as FromControl;
use v1::edge_to_control::Message as ToControl;

/// How often a node tells how it is.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// How long after a certificate could not be renewed that is tried again, while it is good.
const RENEW_AGAIN_AFTER: DurationMs = DurationMs::from_seconds(5 * 60);
/// The same for one that has expired: the control plane takes no connection with it.
const RENEW_EXPIRED_AFTER: DurationMs = DurationMs::from_seconds(10);
/// Messages waiting to be sent to the control plane.
const OUTGOING_MESSAGES_MAX: usize = 16;
/// Commands waiting to be carried out by the node.
const COMMANDS_MAX: usize = 1_024;

/// The largest configuration that is said to a control plane which was restored, in bytes: it is one message.
const SAID_BYTES_MAX: usize = GRPC_MESSAGE_BYTES_MAX / 2;

/// Answers waiting to be sent to the control plane; more are dropped, and the control plane gives them up.
const ANSWERS_MAX: usize = 16;

/// What the control plane tells a node to do at once.
#[derive(Debug, Clone, PartialEq)]
pub enum NodeCommand {
    /// End the sessions of this principal and of every agent acting for it.
    EndSessions(PrincipalId),
    /// End what rests on a principal or a token, ahead of the configuration that says so.
    Revoke(v1::Revocation),
    /// Say which sessions there are, with [`Answers`].
    ListSessions(v1::ListSessions),
    /// End one session, and say whether it was there, with [`Answers`].
    EndSession(v1::EndSession),
    /// Whether to take new sessions; said at each connection.
    Drain(v1::Drain),
    /// What principals used of their budgets, as other edges counted it.
    Usage(v1::UsageReport),
    /// The changes that may run now: all of them.
    Changes(v1::ApprovedChanges),
}

/// What the node supplies.
#[derive(Clone)]
pub struct FollowPorts {
    /// The current time.
    pub clock: Clock,
    /// Makes a configuration effective, or says why it cannot be: then it is rejected, and the old one stays.
    pub apply: Arc<dyn Fn(Arc<EdgeConfig>) -> Result<(), String> + Send + Sync>,
    /// How the node is.
    pub heartbeat: Arc<dyn Fn() -> v1::EdgeHeartbeat + Send + Sync>,
}

/// Takes answers to [`NodeCommand`]s.
#[derive(Debug, Clone)]
pub struct Answers(mpsc::Sender<ToControl>);

impl Answers {
    /// Which sessions there are.
    pub fn sessions(&self, sessions: v1::LiveSessions) {
        self.give(ToControl::LiveSessions(sessions));
    }

    /// Whether the session was there.
    pub fn ended(&self, ended: v1::SessionEnded) {
        self.give(ToControl::SessionEnded(ended));
    }

    /// What principals used of their budgets, as this node counted it.
    pub fn usage(&self, report: v1::UsageReport) {
        self.give(ToControl::Usage(report));
    }

    fn give(&self, answer: ToControl) {
        if self.0.try_send(answer).is_err() {
            tracing::warn!("an answer to the control plane was dropped: too many wait");
        }
    }
}

/// A running follower. Dropping it ends the task.
pub struct Followed {
    /// The configuration in force; epoch 0 until there is one, and where the node is out.
    pub config: watch::Receiver<Arc<EdgeConfig>>,
    /// The current certificate.
    pub identity: watch::Receiver<Arc<NodeIdentity>>,
    /// When the control plane last said that what is in force here is the newest there is.
    pub last_heard: watch::Receiver<Heard>,
    /// That the node is out of the fleet: it serves nobody until it starts with a new join token.
    pub removed: watch::Receiver<Option<Removal>>,
    /// Commands, each to be carried out once.
    pub commands: mpsc::Receiver<NodeCommand>,
    /// Where answers to commands go.
    pub answers: Answers,
    task: JoinHandle<()>,
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Follower {
    node: NodeConfig,
    ports: FollowPorts,
    store: ConfigStore,
    last_known_good: PathBuf,
    /// The epoch that is applied, and not on the disk yet: the control plane hears of it once it is.
    unkept: Option<u64>,
    /// Whether the control plane was told over this connection what is held here.
    said_all: bool,
    heard: Keeper,
    config: watch::Sender<Arc<EdgeConfig>>,
    identity: watch::Sender<Arc<NodeIdentity>>,
    last_heard: watch::Sender<Heard>,
    removed: watch::Sender<Option<Removal>>,
    commands: mpsc::Sender<NodeCommand>,
    answers: mpsc::Receiver<ToControl>,
    renew_at: Timestamp,
}

/// Starts following. A last known good configuration on disk is applied before this returns.
///
/// `last_heard` starts where it was when the node stopped, or at the moment that configuration was signed: staleness counts from then.
pub fn follow(
    node: NodeConfig,
    identity: NodeIdentity,
    ports: FollowPorts,
) -> Result<Followed, NodeError> {
    let environment: Option<&EnvironmentName> = node.environment.as_ref();
    let store = ConfigStore::new(environment, &identity.config_key_id, &identity.config_key);
    let last_known_good = node.data_dir.join("last-known-good.pb");
    let heard = Keeper::new(node.data_dir.join("heard.pb"));
    let renew_at = identity.renew_at((ports.clock)());
    let (config, config_seen) = watch::channel(Arc::new(EdgeConfig::default()));
    let (identity, identity_seen) = watch::channel(Arc::new(identity));
    let (last_heard, last_heard_seen) = watch::channel(Heard::never());
    let (removed, removed_seen) = watch::channel(None);
    let (commands, commands_seen) = mpsc::channel(COMMANDS_MAX);
    let (give, answers) = mpsc::channel(ANSWERS_MAX);
    let mut follower = Follower {
        node,
        ports,
        store,
        last_known_good,
        unkept: None,
        said_all: false,
        heard,
        config,
        identity,
        last_heard,
        removed,
        commands,
        answers,
        renew_at,
    };
    follower.start_from_disk()?;
    let task = tokio::spawn(async move { follower.run().await });
    Ok(Followed {
        config: config_seen,
        identity: identity_seen,
        last_heard: last_heard_seen,
        removed: removed_seen,
        commands: commands_seen,
        answers: Answers(give),
        task,
    })
}

impl Follower {
    fn start_from_disk(&mut self) -> Result<(), NodeError> {
        match Removal::load(&self.node.data_dir)? {
            Some(removal) if self.is_certain(removal) => {
                self.announce(removal);
                return Ok(());
            }
            Some(_) => Removal::forget(&self.node.data_dir)?,
            None => {}
        }
        let Some(bytes) = files::read(&self.last_known_good)? else { return Ok(()) };
        let loaded = v1::Snapshot::decode(bytes.as_slice())
            .map_err(|e| StoreError::Decode(e.to_string()).to_string())
            .and_then(|snapshot| {
                let issued_at = issued_at(&snapshot);
                self.take(|store| store.accept_snapshot(snapshot)).map(|()| issued_at)
            });
        match loaded {
            Ok(issued_at) => {
                let now = (self.ports.clock)();
                let heard = self.heard.since(self.store.epoch(), issued_at, now);
                self.last_heard.send_replace(heard);
                tracing::info!(epoch = %self.store.epoch(), "started from the last known good configuration");
            }
            // A damaged or forged file is the same as none: closed until the control plane answers.
            Err(reason) => {
                tracing::warn!(%reason, "the last known good configuration is not usable")
            }
        }
        Ok(())
    }

    /// Whether this node was not let in again since.
    fn is_certain(&self, removal: Removal) -> bool {
        removal.event > self.identity.borrow().event
    }

    /// Takes note of what a status says of this node's end, if it says anything.
    fn hear_refusal(&self, status: &tonic::Status) {
        if let Some(removal) = Removal::told_by(status) {
            self.leave(removal);
        }
    }

    /// The node is out. It is on the disk before anybody hears it, so that a restart serves nobody either.
    fn leave(&self, removal: Removal) {
        if !self.is_certain(removal) {
            let event = removal.event;
            tracing::warn!(
                event,
                "the control plane does not know yet, or any more, that this node was let in again"
            );
            return;
        }
        let kept = removal.keep(&self.node.data_dir);
        for result in [kept, files::remove(&self.last_known_good)] {
            if let Err(error) = result {
                tracing::error!(%error, "that this node is out cannot be kept: a restart may forget it");
            }
        }
        self.announce(removal);
    }

    fn announce(&self, removal: Removal) {
        let (name, event, next_step) =
            (&self.node.name, removal.event, removal.next_step(&self.node));
        tracing::error!(%name, event, "this node serves nobody any more: {removal}; {next_step}");
        self.config.send_replace(Arc::default());
        self.removed.send_replace(Some(removal));
    }

    fn is_out(&self) -> bool {
        self.removed.borrow().is_some()
    }

    async fn run(&mut self) {
        let mut backoff = Backoff::new(&self.node.name);
        while !self.is_out() {
            match self.connected().await {
                Ok(()) => backoff.reset(),
                Err(_) if self.is_out() => break,
                Err(reason) => {
                    self.identity.borrow().places.ask_another();
                    tracing::warn!(%reason, "not connected to the control plane; going on with what is held");
                }
            }
            tokio::time::sleep(backoff.pause()).await;
        }
        // Only a new join token changes that, and it is read at the start. Who watches this task takes its end for a fault.
        std::future::pending().await
    }

    /// One connection, until it ends: `Ok` where it worked for a while.
    async fn connected(&mut self) -> Result<(), String> {
        self.renew_if_due().await;
        if self.is_out() {
            return Ok(());
        }
        let channel = self.identity.borrow().channel(&self.node.control_plane, Role::ControlPlane);
        let channel = channel.map_err(|e| e.to_string())?;
        let (send, outgoing) = mpsc::channel(OUTGOING_MESSAGES_MAX);
        let hello = v1::EdgeHello {
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            epoch: self.store.epoch().0,
            held: self.store.signed().cloned(),
            says_all: self.store.bytes() <= SAID_BYTES_MAX,
        };
        tell(&send, ToControl::Hello(hello)).await?;
        let mut incoming = EdgeServiceClient::new(channel)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .subscribe(ReceiverStream::new(outgoing))
            .await
            .inspect_err(|status| self.hear_refusal(status))
            .map_err(|status| chain(&status))?
            .into_inner();
        self.said_all = false;
        let mut beat = tokio::time::interval(HEARTBEAT);
        let mut joined = Joined::default();
        // What was asked over the last connection, nobody waits for any more.
        while self.answers.try_recv().is_ok() {}
        loop {
            tokio::select! {
                message = incoming.next() => match message {
                    None => return Ok(()),
                    Some(Err(status)) => {
                        self.hear_refusal(&status);
                        return Err(chain(&status));
                    }
                    Some(Ok(v1::ControlToEdge { message: Some(FromControl::Part(part)) })) => {
                        if let Some(whole) = joined.add(&part)? {
                            self.receive(whole.message, &send).await?;
                        }
                    }
                    Some(Ok(v1::ControlToEdge { message })) => self.receive(message, &send).await?,
                },
                Some(answer) = self.answers.recv() => tell(&send, answer).await?,
                _ = beat.tick() => {
                    tell(&send, ToControl::Heartbeat((self.ports.heartbeat)())).await?;
                    self.keep(&send).await?;
                    if self.renew_if_due().await || self.is_out() {
                        return Ok(()); // connects again with the new certificate
                    }
                }
            }
        }
    }

    async fn receive(
        &mut self,
        message: Option<FromControl>,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        let mut is_newest = false;
        let answer = match message {
            Some(FromControl::Snapshot(snapshot)) => {
                let offered = snapshot.signed.as_ref().map_or(0, offered_epoch);
                Some((offered, self.take(|store| store.accept_snapshot(snapshot))))
            }
            Some(FromControl::Delta(delta)) => {
                let offered = delta.signed.as_ref().map_or(0, offered_epoch);
                Some((offered, self.take_delta(delta)))
            }
            Some(FromControl::Alive(alive)) => {
                is_newest = self.hear(alive, send).await?;
                None
            }
            Some(FromControl::EndSessions(v1::EndSessions { principal })) => {
                let principal = principal.parse().map_err(|e| format!("end_sessions: {e}"))?;
                let _ = self.commands.send(NodeCommand::EndSessions(principal)).await;
                None
            }
            Some(FromControl::Revocation(revocation)) => {
                self.revoke(revocation).await;
                None
            }
            Some(FromControl::ListSessions(ask)) => {
                let _ = self.commands.send(NodeCommand::ListSessions(ask)).await;
                None
            }
            Some(FromControl::EndSession(order)) => {
                let _ = self.commands.send(NodeCommand::EndSession(order)).await;
                None
            }
            Some(FromControl::Drain(drain)) => {
                let _ = self.commands.send(NodeCommand::Drain(drain)).await;
                None
            }
            Some(FromControl::Changes(changes)) => {
                let _ = self.commands.send(NodeCommand::Changes(changes)).await;
                None
            }
            Some(FromControl::Usage(report)) => {
                let _ = self.commands.send(NodeCommand::Usage(report)).await;
                None
            }
            Some(FromControl::Part(_)) | None => {
                return Err(
                    "the control plane sent a message that this version does not know".into()
                );
            }
        };
        self.confirm(answer, is_newest, send).await
    }

    /// Unless the configuration that says the same was quicker.
    async fn revoke(&self, revocation: v1::Revocation) {
        if revocation.epoch > self.store.epoch().0 {
            let _ = self.commands.send(NodeCommand::Revoke(revocation)).await;
            // That configuration comes next, and keeps this thread for a while.
            tokio::task::yield_now().await;
        }
    }

    /// Says what became of an epoch that was offered. `is_newest`: the control plane said that it has no newer one than is held.
    async fn confirm(
        &mut self,
        answer: Option<(u64, Result<(), String>)>,
        is_newest: bool,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        // E5: a control plane that is heard and not obeyed is as good as silent. What is refused here, or was never sent, does not
        // keep the old rights in force for longer than the environment's rule says.
        if is_newest || matches!(answer, Some((_, Ok(())))) {
            let heard = Heard::at((self.ports.clock)());
            self.last_heard.send_replace(heard);
            self.heard.keep(self.store.epoch(), heard);
        }
        match answer {
            None => Ok(()),
            Some((epoch, Ok(()))) => {
                self.unkept = Some(epoch);
                self.keep(send).await
            }
            Some((epoch, Err(reason))) => {
                tracing::warn!(epoch, %reason, "rejected a configuration");
                tell(send, ToControl::Reject(v1::EpochReject { epoch, reason })).await
            }
        }
    }

    /// The control plane is there, and where; whether its newest epoch is held here.
    async fn hear(
        &mut self,
        v1::Alive { epoch, nodes }: v1::Alive,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<bool, String> {
        learn(&self.node, &self.identity.borrow(), nodes);
        let is_newest = epoch == self.store.epoch().0;
        self.say_known(epoch, send).await?;
        Ok(is_newest)
    }

    /// Says what is held here to a control plane whose newest epoch is older: it was restored, and nobody gets more rights by that.
    async fn say_known(
        &mut self,
        epoch: u64,
        send: &mpsc::Sender<v1::EdgeToControl>,
    ) -> Result<(), String> {
        let is_ahead = epoch < self.store.epoch().0 && self.store.bytes() <= SAID_BYTES_MAX;
        if is_ahead
            && !std::mem::replace(&mut self.said_all, true)
            && let Some(known) = self.store.to_snapshot()
        {
            return tell(send, ToControl::Known(known)).await;
        }
        Ok(())
    }

    /// Who comes back and holds the newest one is told just that.
    fn take_delta(&mut self, delta: v1::Delta) -> Result<(), String> {
        if self.store.renew(&delta) {
            return Ok(());
        }
        self.take(|store| store.accept_delta(delta))
    }

    /// Accepts into a copy and applies it; only then is it what is held.
    fn take(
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

    /// Keeps what is in force, then says so. Where the disk is full, that is tried again at each heartbeat: the connection stays.
    async fn keep(&mut self, send: &mpsc::Sender<v1::EdgeToControl>) -> Result<(), String> {
        let Some(epoch) = self.unkept else { return Ok(()) };
        if let Some(snapshot) = self.store.to_snapshot()
            && let Err(error) = files::write(&self.last_known_good, &snapshot.encode_to_vec())
        {
            tracing::warn!(epoch, %error, "the configuration is in force and not kept: a restart would begin with an older one");
            return Ok(());
        }
        self.unkept = None;
        tell(send, ToControl::Ack(v1::EpochAck { epoch })).await
    }

    /// True: there is a new certificate.
    async fn renew_if_due(&mut self) -> bool {
        let now = (self.ports.clock)();
        if now < self.renew_at {
            return false;
        }
        let identity = Arc::clone(&self.identity.borrow());
        match renew(&self.node, &identity, now).await {
            Ok(fresh) => {
                self.renew_at = fresh.renew_at(now);
                self.identity.send_replace(Arc::new(fresh));
                return true;
            }
            Err(NodeError::Removed(removal)) => self.leave(removal),
            Err(error) => {
                tracing::warn!(%error, "the certificate could not be renewed; will try again");
                let expired = now >= identity.expires_at;
                let wait = if expired { RENEW_EXPIRED_AFTER } else { RENEW_AGAIN_AFTER };
                self.renew_at = now.plus(wait);
            }
        }
        false
    }
}

fn offered_epoch(signed: &v1::SignedEpoch) -> u64 {
    v1::EpochStatement::decode(signed.statement.as_slice()).map_or(0, |s| s.epoch)
}

fn issued_at(snapshot: &v1::Snapshot) -> Timestamp {
    let statement = snapshot
        .signed
        .as_ref()
        .and_then(|signed| v1::EpochStatement::decode(signed.statement.as_slice()).ok());
    Timestamp(statement.map_or(0, |s| s.issued_at_micros))
}

async fn tell(send: &mpsc::Sender<v1::EdgeToControl>, message: ToControl) -> Result<(), String> {
    send.send(v1::EdgeToControl { message: Some(message) })
        .await
        .map_err(|_| "the connection to the control plane ended".to_owned())
}
