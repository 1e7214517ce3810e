//! Command submission. The leader's single writer decides each command, and the reply is sent once
//! its events are durable and applied (C2, C3).

pub(crate) mod batch_writer;
pub(crate) mod clock_watch;
pub(crate) mod expiry_notices;
mod outcome;
pub(crate) mod policy_trial;
mod refusal_alerts;
pub(crate) mod refusal_log;

pub use outcome::{CommandOutcome, SubmitError};

use std::sync::Arc;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use writ_control_core::{
    ActorName, Command, ControlState, Refusal, RefusalKind, Submission, decide,
};
use writ_model::config::PolicyFile;
use writ_model::{EdgeId, PrincipalId, Timestamp};
use writ_node::Clock;
use writ_node::peer::{EnrollmentCheck, ExpectedPeer, PeerRole};
use writ_node::token::SignatureCache;

use crate::ids::{REQUEST, RequestId};
use crate::leader::batch_writer::{BatchWriter, OutcomeLookup, QueuedCommand};
use crate::leader::policy_trial::PolicyTrial;
use crate::leader::refusal_alerts::UnattendedCommand;
use crate::leader::refusal_log::{RefusalRateLimiter, truncate_reason};
use crate::raft::cluster_view::{ClusterView, wait_until};
use crate::raft::{PeerTracker, Raft, RaftNode, cluster_view};

/// Maximum number of queued commands. Further commands are refused and may be retried.
const QUEUED_COMMANDS_MAX: usize = 4_096;

/// A function that checks whether a policy set compiles.
pub type PolicyPort = Arc<dyn Fn(&[PolicyFile]) -> Result<(), String> + Send + Sync>;

/// The entry point for submitting commands and reading the replicated state.
pub struct LeaderHandle {
    raft: Raft,
    peers: PeerTracker,
    view: watch::Receiver<ClusterView>,
    state: watch::Receiver<Arc<ControlState>>,
    clock: Clock,
    check_policies: PolicyPort,
    /// Serializes policy compilation, which occupies a whole CPU core.
    compile_lock: tokio::sync::Mutex<()>,
    queue: mpsc::Sender<QueuedCommand>,
    refusal_limiter: RefusalRateLimiter,
    signatures: SignatureCache,
}

impl LeaderHandle {
    /// Starts the writer task for `node` and returns the handle that submits commands to it.
    #[must_use]
    pub fn start(node: RaftNode, clock: Clock, check_policies: PolicyPort) -> Self {
        let RaftNode { raft, state, prepared, last_unverified: _, dedup, peer_level, peers, store } =
            node;
        let (queue, commands) = mpsc::channel(QUEUED_COMMANDS_MAX);
        let view = cluster_view::spawn_watcher(&raft, peers.clone());

        // One task decides all commands, in the order in which they are queued.
        let writer = BatchWriter {
            peer_level,
            raft: raft.clone(),
            state: state.clone(),
            clock: clock.clone(),
            prepared,
            outcomes: OutcomeLookup { dedup, store },
        };
        tokio::spawn(writer.run(commands));

        Self {
            raft,
            peers,
            view,
            state,
            clock,
            check_policies,
            compile_lock: tokio::sync::Mutex::default(),
            queue,
            refusal_limiter: RefusalRateLimiter::default(),
            signatures: SignatureCache::default(),
        }
    }

    /// Returns this node's observations of its peers.
    pub(crate) fn peers(&self) -> &PeerTracker {
        &self.peers
    }

    /// Returns the cache of recently verified token signatures.
    pub(crate) fn signature_cache(&self) -> &SignatureCache {
        &self.signatures
    }

    /// Returns a receiver of the cluster's current leader and membership.
    pub(crate) fn cluster_view(&self) -> watch::Receiver<ClusterView> {
        self.view.clone()
    }

    /// Returns the URLs of all control plane nodes. Empty for a single node, whose clients already
    /// know its address.
    pub(crate) fn node_urls(&self) -> Vec<String> {
        let standing = self.view.borrow();
        if standing.is_single_node() {
            return Vec::new();
        }
        standing.nodes.values().map(|address| format!("https://{address}")).collect()
    }

    /// Waits until this node is the leader.
    pub(crate) async fn wait_until_leader(&self) {
        wait_until(self.cluster_view(), ClusterView::is_leader).await;
    }

    /// Waits until this node is not the leader.
    pub(crate) async fn wait_until_not_leader(&self) {
        wait_until(self.cluster_view(), |standing| !standing.is_leader()).await;
    }

    /// Returns the current state.
    #[must_use]
    pub fn state(&self) -> Arc<ControlState> {
        Arc::clone(&self.state.borrow())
    }

    /// Returns a receiver of the current state and its changes.
    #[must_use]
    pub fn watch_state(&self) -> watch::Receiver<Arc<ControlState>> {
        self.state.clone()
    }

    /// Returns the requirement that a server is a lake that is still enrolled. Its certificate can outlive its removal (C6).
    pub(crate) fn enrolled_lake(&self) -> ExpectedPeer {
        let state = self.watch_state();
        let is_enrolled: EnrollmentCheck = Arc::new(move |peer, key| {
            let Ok(name) = peer.name.parse::<EdgeId>() else { return false };
            state.borrow().nodes.get(&name).is_some_and(|node| node.key.0 == *key)
        });
        ExpectedPeer::require_enrolled(PeerRole::Lake, is_enrolled)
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
    /// from the log. It is the system clock's time, unless that has just gone back.
    #[must_use]
    pub fn log_time(&self) -> Timestamp {
        self.now().max(self.state.borrow().log.clock.at)
    }

    /// Decides `command` and returns once its events are durable. If a principal is refused for
    /// lack of permission, the refusal is logged too.
    pub async fn submit(
        &self,
        actor: ActorName,
        command: Command,
    ) -> Result<CommandOutcome, SubmitError> {
        let ActorName::Principal(person) = &actor else {
            return self.submit_unattended(actor, command).await;
        };
        let person = person.clone();
        let name = refusal_log::command_name(&command);
        let outcome = self.enqueue_and_wait(actor, command).await;
        if let Err(SubmitError::Refused(refusal)) = &outcome
            && refusal.kind() == RefusalKind::Forbidden
        {
            self.record_refusal(&person, name, refusal.to_string()).await;
        }
        outcome
    }

    /// Submits a command of a node or of the system, and returns its outcome.
    ///
    /// No person sees the refusal of such a command. An unexpected refusal is therefore also
    /// recorded in the event log and raises an alert, subject to a rate limit.
    async fn submit_unattended(
        &self,
        actor: ActorName,
        command: Command,
    ) -> Result<CommandOutcome, SubmitError> {
        let sender = actor.to_string();
        let described = UnattendedCommand::describe(&actor, &command);
        let outcome = self.enqueue_and_wait(actor, command).await;

        // Only an unexpected refusal has an alert summary. Any other outcome is simply returned.
        let Err(SubmitError::Refused(refusal)) = &outcome else { return outcome };
        let Some(summary) = described.alert_summary(refusal) else { return outcome };
        tracing::error!(summary, "refused a command of a node or of the system");

        // The limiter returns no command if this sender has had too many refusals recently.
        let now = self.log_time();
        let summary = truncate_reason(&summary);
        let record_refusal = self.refusal_limiter.refusal_command_if_under_limit(
            &sender,
            described.name.clone(),
            summary.clone(),
            now,
        );
        let Some(record_refusal) = record_refusal else { return outcome };

        // Record the refusal and raise the alert. A failure here does not change the outcome.
        let raise_alert = described.into_alert(summary, now);
        for command in [record_refusal, raise_alert] {
            if let Err(error) = self.enqueue_and_wait(ActorName::System, command).await {
                tracing::warn!(who = sender, %error, "could not record a refused command");
            }
        }
        outcome
    }

    /// Records in the log that `person` was not permitted to run `command`, subject to a rate
    /// limit.
    pub(crate) async fn record_refusal(
        &self,
        person: &PrincipalId,
        command: String,
        reason: String,
    ) {
        self.submit_refusal_event(
            ActorName::Principal(person.clone()),
            &person.to_string(),
            command,
            reason,
        )
        .await;
    }

    /// Records in the log that a caller who is not a principal was refused. Each value of `command`
    /// has its own rate limit.
    pub(crate) async fn record_anonymous_refusal(&self, command: String, reason: &str) {
        tracing::warn!(command, reason = truncate_reason(reason), "a request was refused");
        self.submit_refusal_event(
            ActorName::System,
            &command,
            command.clone(),
            truncate_reason(reason),
        )
        .await;
    }

    async fn submit_refusal_event(
        &self,
        actor: ActorName,
        limited_by: &str,
        command: String,
        reason: String,
    ) {
        if let Some(note) = self.refusal_limiter.refusal_command_if_under_limit(
            limited_by,
            command,
            reason,
            self.log_time(),
        ) && let Err(error) = self.enqueue_and_wait(actor, note).await
        {
            tracing::warn!(who = limited_by, %error, "could not record a refused command");
        }
    }

    /// Queues `command` for the writer task, and waits for its outcome.
    async fn enqueue_and_wait(
        &self,
        actor: ActorName,
        command: Command,
    ) -> Result<CommandOutcome, SubmitError> {
        // The key lets the writer answer a retry with the first attempt's result. The task-local
        // `REQUEST` is unset, and there is no key, unless the command comes from a client's call.
        let dedup_key = if command.can_reuse_result_on_retry() {
            REQUEST.try_with(|request_id| request_id.next_dedup_key(&actor)).ok()
        } else {
            None
        };
        let submission = Submission { actor, at: self.log_time(), command };
        let policy_check = self.compile_policies(&submission).await?;

        // A full queue refuses the command instead of making the caller wait.
        let (reply, reply_receiver) = oneshot::channel();
        let queued = QueuedCommand { submission, policy_check, dedup_key, reply };
        if let Err(error) = self.queue.try_send(queued) {
            let reason = match error {
                TrySendError::Full(_) => format!("{QUEUED_COMMANDS_MAX} commands are waiting"),
                TrySendError::Closed(_) => "it is stopping".to_owned(),
            };
            return Err(SubmitError::Unavailable(reason));
        }

        // If the writer drops the command without an answer, its outcome is unknown.
        let Ok(answer) = reply_receiver.await else {
            let reason = "an internal error occurred while deciding the command";
            return Err(SubmitError::Unknown(reason.to_owned()));
        };
        let outcome = answer?;
        if !outcome.events.is_empty() {
            let _ = REQUEST.try_with(RequestId::mark_events_committed);
        }
        Ok(outcome)
    }

    /// Checks that the policies in a command compile, and can be evaluated. This can take seconds, so it happens before
    /// the command is queued and delays no other command. The result is one of:
    ///
    /// - `Ok(None)`: the command has no policies.
    /// - `Ok(Some(result))`: the compiler's verdict, with its error message if it failed.
    /// - `Err(_)`: the command is refused, and nothing was compiled.
    pub(crate) async fn compile_policies(
        &self,
        submission: &Submission,
    ) -> Result<Option<Result<(), String>>, SubmitError> {
        // Find the policy command, which may be part of a batch.
        let commands = match &submission.command {
            Command::Batch(commands) => commands,
            command => std::slice::from_ref(command),
        };
        let mut policies = commands.iter().filter_map(|command| match command {
            Command::Policy(policy_command) => Some(policy_command),
            _ => None,
        });
        let Some(command) = policies.next() else { return Ok(None) };
        if policies.next().is_some() {
            let refusal = Refusal::Invalid("a batch can replace the policy only once".to_owned());
            return Err(refusal.into());
        }

        // An unauthorized caller must not be able to trigger a compilation, so first check the
        // command as if its policies compiled. One that only lacks an approval is compiled too.
        match decide(&self.state(), submission, &|_| Ok(())) {
            Ok(_) | Err(Refusal::NeedsApproval(_)) => {}
            Err(refusal) => return Err(refusal.into()),
        }

        // Only one compilation runs at a time, on a thread that may block.
        let _compile_guard = self.compile_lock.lock().await;
        let check = Arc::clone(&self.check_policies);
        let files = command.files().to_vec();
        let state = self.state();
        let now = self.now();
        let checked = tokio::task::spawn_blocking(move || {
            check(&files)?;
            PolicyTrial::new(&state, &files, now).map_or(Ok(()), |trial| trial.check_evaluation())
        })
        .await;
        Ok(Some(checked.unwrap_or_else(|_| Err("the policy compiler crashed".to_owned()))))
    }
}
