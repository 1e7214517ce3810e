//! Command submission. The leader's single writer decides each command, and the reply is sent once
//! its events are durable and applied (C2, C3).

pub(crate) mod batch_writer;
pub(crate) mod refusal_log;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use writ_control_core::{
    ActorName, ChainError, Command, ControlState, Event, Refusal, RefusalKind, Submission, decide,
};
use writ_model::config::PolicyFile;
use writ_model::{DurationMs, Epoch, EventSeq, PrincipalId, Secret, Timestamp};
use writ_node::Clock;
use writ_node::token::SignatureCache;

use crate::fleet::shortened;
use crate::leader::batch_writer::{BatchWriter, OutcomeLookup, QueuedCommand};
use crate::leader::refusal_log::RefusalRateLimiter;
use crate::membership::cluster_view;
use crate::membership::cluster_view::{ClusterView, until};
use crate::raft::{PeerTracker, Raft, RaftNode};

/// Maximum number of queued commands. Further commands are refused and may be retried.
const WAITING_COMMANDS_MAX: usize = 4_096;

/// A function that checks whether a policy set compiles.
pub type PolicyPort = Arc<dyn Fn(&[PolicyFile]) -> Result<(), String> + Send + Sync>;

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandOutcome {
    /// The command's events. Empty if the command changed nothing.
    pub events: Vec<Event>,
    /// The last event in the log after the command.
    pub last: EventSeq,
    /// The epoch after the command.
    pub epoch: Epoch,
}

/// An error from submitting a command.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SubmitError {
    /// The state machine refused the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This node cannot write now.
    #[error("the control plane cannot write now: {0}; try again")]
    Unavailable(String),
    /// The command may or may not have been applied.
    #[error("outcome unknown: {0}; check whether the command was applied before retrying")]
    Unknown(String),
    /// The events could not be added to the hash chain.
    #[error(transparent)]
    Chain(#[from] ChainError),
}

/// A clock that is never earlier than the last event, so that a backward jump cannot revive
/// anything that has expired.
///
/// A brief forward jump keeps log time ahead, along with every deadline derived from it. Tokens
/// therefore use the system clock; otherwise nobody could log in to fix the problem.
pub(crate) struct LogClock {
    clock: Clock,
    seen: Mutex<(Timestamp, Instant)>,
}

impl LogClock {
    fn new(clock: Clock) -> Self {
        Self { clock, seen: Mutex::new((Timestamp::default(), Instant::now())) }
    }

    /// Returns the current log time, given that the last event was written at `last`.
    pub(crate) fn time(&self, last: Timestamp) -> Timestamp {
        let now = (self.clock)();
        let mut seen = self.seen.lock();
        if last > seen.0 {
            *seen = (last, Instant::now());
        }
        let (at, since) = *seen;
        let passed = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        now.max(at.plus(DurationMs(passed)))
    }
}

tokio::task_local! {
    /// The request that the current task serves. Its commands take effect once, even if the request
    /// is retried.
    pub(crate) static REQUEST: RequestId;
}

/// Two values that are the same for each attempt of a request, and differ for any other request.
#[derive(Debug, Clone)]
pub(crate) struct RequestDigest {
    /// The deduplication key. The Raft log stores it.
    key: String,
    /// The input of the secrets that the request generates. C6: it cannot be computed from `key`,
    /// so a node's disk does not reveal invitations or SCIM tokens.
    secret_seed: Secret<[u8; 32]>,
}

impl RequestDigest {
    /// Finishes `hash`, which has been given the whole request.
    pub(crate) fn of(hash: Sha256) -> Self {
        let secret_seed = Secret::new(hash.clone().chain_update("secret seed").finalize().into());
        Self { key: hex::encode(hash.finalize()), secret_seed }
    }
}

/// The id of a request, with a counter of the commands that it has submitted.
#[derive(Debug, Clone)]
pub(crate) struct RequestId(Arc<RequestIdState>);

#[derive(Debug)]
struct RequestIdState {
    request: RequestDigest,
    asked: AtomicU32,
    has_written: AtomicBool,
}

impl RequestId {
    pub(crate) fn new(id: &RequestDigest) -> Self {
        let (request, asked) = (id.clone(), AtomicU32::new(0));
        Self(Arc::new(RequestIdState { request, asked, has_written: AtomicBool::new(false) }))
    }

    /// Returns the input of the secrets that the request generates.
    pub(crate) fn secret_seed(&self) -> &[u8] {
        self.0.request.secret_seed.expose()
    }

    /// Returns true if the request has committed events, which proves that this node was the
    /// leader.
    pub(crate) fn has_written(&self) -> bool {
        self.0.has_written.load(Ordering::Relaxed)
    }

    /// Returns the deduplication key of the request's next command. C6: it includes the actor, so
    /// that nobody can obtain the result of another actor's request.
    fn next(&self, actor: &ActorName) -> String {
        let number = self.0.asked.fetch_add(1, Ordering::Relaxed);
        format!("{actor} {} {number}", self.0.request.key)
    }
}

/// The entry point for submitting commands and reading the replicated state.
pub struct LeaderHandle {
    raft: Raft,
    contact: PeerTracker,
    standing: watch::Receiver<ClusterView>,
    state: watch::Receiver<Arc<ControlState>>,
    clock: Clock,
    log_clock: Arc<LogClock>,
    check_policies: PolicyPort,
    /// Serializes policy compilation, which occupies a whole CPU core.
    compiles: tokio::sync::Mutex<()>,
    queue: mpsc::Sender<QueuedCommand>,
    refused: RefusalRateLimiter,
    signatures: SignatureCache,
}

impl LeaderHandle {
    /// Starts the writer task for `node` and returns the handle that submits commands to it.
    #[must_use]
    pub fn start(node: RaftNode, clock: Clock, check_policies: PolicyPort) -> Self {
        let RaftNode {
            raft,
            state,
            prepared,
            unchecked: _,
            answered,
            known_to_all,
            contact,
            store,
        } = node;
        let log_clock = Arc::new(LogClock::new(clock.clone()));
        let (queue, commands) = mpsc::channel(WAITING_COMMANDS_MAX);
        let standing = cluster_view::follow(&raft, contact.clone());
        let writer = BatchWriter {
            known_to_all,
            raft: raft.clone(),
            state: state.clone(),
            clock: Arc::clone(&log_clock),
            prepared,
            answered: OutcomeLookup { answered, store },
        };
        tokio::spawn(writer.run(commands));
        let compiles = tokio::sync::Mutex::default();
        let refused = RefusalRateLimiter::default();
        Self {
            raft,
            contact,
            standing,
            state,
            clock,
            log_clock,
            check_policies,
            compiles,
            queue,
            refused,
            signatures: SignatureCache::default(),
        }
    }

    /// Returns this node's observations of its peers.
    pub(crate) fn contact(&self) -> &PeerTracker {
        &self.contact
    }

    /// Returns the cache of recently verified token signatures.
    pub(crate) fn signatures(&self) -> &SignatureCache {
        &self.signatures
    }

    /// Returns a receiver of the cluster's current leader and membership.
    pub(crate) fn standing(&self) -> watch::Receiver<ClusterView> {
        self.standing.clone()
    }

    /// Returns the URLs of all control plane nodes. Empty for a single node, whose clients already
    /// know its address.
    pub(crate) fn urls(&self) -> Vec<String> {
        let standing = self.standing.borrow();
        let others = standing.nodes.values().filter(|_| !standing.is_alone());
        others.map(|address| format!("https://{address}")).collect()
    }

    /// Waits until this node is the leader.
    pub(crate) async fn leads(&self) {
        until(self.standing(), ClusterView::leads).await;
    }

    /// Waits until this node is not the leader.
    pub(crate) async fn leads_no_more(&self) {
        until(self.standing(), |standing| !standing.leads()).await;
    }

    /// Returns the current state.
    #[must_use]
    pub fn state(&self) -> Arc<ControlState> {
        Arc::clone(&self.state.borrow())
    }

    /// Returns a receiver of the current state and its changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<ControlState>> {
        self.state.clone()
    }

    /// Returns the Raft handle.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the current time of the system clock.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        (self.clock)()
    }

    /// Returns the time at which commands are decided. Use it for every comparison with timestamps
    /// from the log.
    #[must_use]
    pub fn log_time(&self) -> Timestamp {
        self.log_clock.time(self.state.borrow().log.at)
    }

    /// Decides `command` and returns once its events are durable. If a principal is refused for
    /// lack of permission, the refusal is logged too.
    pub async fn submit(
        &self,
        actor: ActorName,
        command: Command,
    ) -> Result<CommandOutcome, SubmitError> {
        let ActorName::Principal(person) = &actor else {
            return self.carry_out(actor, command).await;
        };
        let (person, name) = (person.clone(), refusal_log::name(&command));
        let outcome = self.carry_out(actor, command).await;
        if let Err(SubmitError::Refused(refusal)) = &outcome
            && refusal.kind() == RefusalKind::Forbidden
        {
            self.note_refused(&person, name, refusal.to_string()).await;
        }
        outcome
    }

    /// Records in the log that `person` was not permitted to run `command`, subject to a rate
    /// limit.
    pub(crate) async fn note_refused(&self, person: &PrincipalId, command: String, reason: String) {
        self.note(ActorName::Principal(person.clone()), &person.to_string(), command, reason).await;
    }

    /// Records in the log that a caller who is not a principal was refused. Each value of `command`
    /// has its own rate limit.
    pub(crate) async fn note_outside_refusal(&self, command: String, reason: &str) {
        tracing::warn!(command, reason = shortened(reason), "a request was refused");
        self.note(ActorName::System, &command, command.clone(), shortened(reason)).await;
    }

    async fn note(&self, actor: ActorName, limited_by: &str, command: String, reason: String) {
        if let Some(note) = self.refused.note(limited_by, (command, reason), self.log_time())
            && let Err(error) = self.carry_out(actor, note).await
        {
            tracing::warn!(who = limited_by, %error, "could not record a refused command");
        }
    }

    async fn carry_out(
        &self,
        actor: ActorName,
        command: Command,
    ) -> Result<CommandOutcome, SubmitError> {
        let key = |request: &RequestId| command.is_deduplicated().then(|| request.next(&actor));
        let request = REQUEST.try_with(key).ok().flatten();
        let submission = Submission { actor, at: self.log_time(), command };
        let policies = self.compile(&submission).await?;
        let (answer, answered) = oneshot::channel();
        let waiting = QueuedCommand { submission, policies, request, answer };
        self.queue.try_send(waiting).map_err(|refused| {
            SubmitError::Unavailable(match refused {
                TrySendError::Full(_) => format!("{WAITING_COMMANDS_MAX} commands are waiting"),
                TrySendError::Closed(_) => "it is stopping".to_owned(),
            })
        })?;
        let ended = || {
            SubmitError::Unknown("an internal error occurred while deciding the command".to_owned())
        };
        let outcome = answered.await.unwrap_or_else(|_| Err(ended()))?;
        if !outcome.events.is_empty() {
            let _ =
                REQUEST.try_with(|request| request.0.has_written.store(true, Ordering::Relaxed));
        }
        Ok(outcome)
    }

    /// Compiles the policies in a command, if it has any. This can take seconds, so it happens
    /// before the command is queued and delays no other command.
    async fn compile(
        &self,
        submission: &Submission,
    ) -> Result<Option<Result<(), String>>, SubmitError> {
        let Command::Policy(command) = &submission.command else { return Ok(None) };
        // Authorize first, so that an unauthorized caller cannot trigger a compilation.
        match decide(&self.state(), submission, &|_| Ok(())) {
            Ok(_) | Err(Refusal::NeedsApproval(_)) => {}
            Err(refusal) => return Err(refusal.into()),
        }
        let _turn = self.compiles.lock().await;
        let (check, files) = (Arc::clone(&self.check_policies), command.files().to_vec());
        let checked = tokio::task::spawn_blocking(move || check(&files)).await;
        Ok(Some(checked.unwrap_or_else(|_| Err("the policy compiler crashed".to_owned()))))
    }
}
