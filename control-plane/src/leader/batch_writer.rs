//! Group commit. The writer decides the queued commands in order, each on the state left by the
//! previous one, and writes them as one Raft entry with one fsync (C2, C3).

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{mpsc, oneshot, watch};
use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::cluster::ClusterCommand;
use writ_control_core::{
    ActorName, Command, ControlState, Event, EventEnvelope, Refusal, Submission, chain_events,
    decide, identity,
};
use writ_model::EventSeq;
use writ_model::Timestamp;
use writ_model::config::PolicyFile;
use writ_node::Clock;

use crate::ids::split_dedup_key;
use crate::leader::outcome::{CommandOutcome, SubmitError};
use crate::raft::feature_level::PeerFeatureLevel;
use crate::raft::{
    ApplyOutcome, DedupCache, DedupEntry, EventBatch, PreparedStateSlot, Raft, RaftStore,
};

/// Maximum number of commands in one entry.
const BATCH_COMMANDS_MAX: usize = 256;
/// An entry accepts no further commands once its events reach this size, in bytes.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of times that commands are decided again after their batch was superseded.
const ATTEMPTS_MAX: usize = 8;
/// Timeout for a proposal, after which its outcome is unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

type CommandResult = Result<CommandOutcome, SubmitError>;

/// A queued command.
pub(crate) struct QueuedCommand {
    pub(crate) submission: Submission,
    /// The result of compiling the command's policies, or `None` if it has none.
    pub(crate) policy_check: Option<Result<(), String>>,
    /// The deduplication key, if the request may be retried.
    pub(crate) dedup_key: Option<String>,
    pub(crate) reply: oneshot::Sender<CommandResult>,
}

impl QueuedCommand {
    /// Returns true if the command concerns a single principal. Deciding it inline is faster than
    /// waking another thread.
    fn can_decide_inline(&self) -> bool {
        use identity::IdentityCommand::{
            AddPrincipal, DisablePrincipal, EnablePrincipal, SetGroups,
        };
        let Command::Identity(command) = &self.submission.command else { return false };
        matches!(
            command,
            AddPrincipal { .. }
                | SetGroups { .. }
                | DisablePrincipal { .. }
                | EnablePrincipal { .. }
        )
    }
}

/// A batch that has been decided but not committed. Its results must not be revealed yet.
struct DecidedBatch {
    batch: EventBatch,
    /// The state after the whole batch.
    head: Arc<ControlState>,
    commands: Vec<(QueuedCommand, CommandResult)>,
    /// The number of leading commands that were decided on committed state. The rest depend on this
    /// batch's events or idempotency keys.
    independent_count: usize,
}

impl DecidedBatch {
    /// Returns the result of an earlier attempt of `request`, from this batch or an earlier one.
    fn previous_result(&self, request: &str, remembered: &OutcomeLookup) -> Option<CommandResult> {
        if let Some((scope, digest)) = split_dedup_key(request) {
            let applied = remembered.dedup.key_starting_with(scope);
            let earlier = self.batch.dedup_entries.iter().map(|it| &it.request).chain(&applied);
            if earlier
                .filter_map(|it| split_dedup_key(it))
                .any(|it| it.0 == scope && it.1 != digest)
            {
                let reason = "an earlier request with this idempotency key had another path, body or token; use a new key for a new request";
                return Some(Err(Refusal::Invalid(reason.to_owned()).into()));
            }
        }
        let is_it = |(waiting, _): &&(QueuedCommand, CommandResult)| {
            waiting.dedup_key.as_deref() == Some(request)
        };
        let here = self.commands.iter().find(is_it).map(|(_, answer)| answer.clone());
        here.or_else(|| remembered.outcome(request).map(Ok))
    }
}

/// Looks up the outcomes of recently applied requests.
#[derive(Clone)]
pub(crate) struct OutcomeLookup {
    pub(crate) dedup: DedupCache,
    /// The store that holds their events.
    pub(crate) store: Arc<RaftStore>,
}

impl OutcomeLookup {
    /// Returns the outcome of `request` if it has already been applied.
    fn outcome(&self, request: &str) -> Option<CommandOutcome> {
        let DedupEntry { events, last, epoch, approval, .. } = self.dedup.get(request)?;
        let first = EventSeq(last.0.saturating_sub(events as u64).saturating_add(1));
        let events = self.store.read_events(first, events).ok()?;
        let events = events.into_iter().map(|envelope| envelope.event.clone()).collect();
        Some(CommandOutcome { events, last, epoch, awaited_approval: approval })
    }
}

/// The single task that decides commands and proposes them to Raft.
pub(crate) struct BatchWriter {
    pub(crate) raft: Raft,
    pub(crate) state: watch::Receiver<Arc<ControlState>>,
    pub(crate) clock: Clock,
    pub(crate) prepared: PreparedStateSlot,
    pub(crate) outcomes: OutcomeLookup,
    pub(crate) peer_level: PeerFeatureLevel,
}

/// Computes the effect of one command on `head`, the state after the commands before it. Nothing is
/// committed yet.
///
/// Returns the outcome for the caller, the command's events linked into the log's hash chain, and
/// the state after those events. Fails if the command is refused.
fn decide_one(
    head: &Arc<ControlState>,
    queued: &QueuedCommand,
    peer_level: &PeerFeatureLevel,
) -> Result<(CommandOutcome, Vec<EventEnvelope>, Arc<ControlState>), SubmitError> {
    // `decide` validates the command and returns its events. It may ask whether new policies
    // compile. That is slow, so it was done before the command was queued.
    let submission = &queued.submission;
    let check_policies = |_: &[PolicyFile]| match &queued.policy_check {
        Some(result) => result.clone(),
        None => Err("the policies were not compiled".to_owned()),
    };
    let events = decide(head, submission, &check_policies)?;
    let envelopes = if events.is_empty() {
        Vec::new()
    } else {
        chain_events(head, submission, events.clone())?
    };

    // An event of a newer format is preceded by `LevelRaised`. The other nodes must be able to read
    // it, so the level may rise only as far as all of them support.
    if let Some(first) = envelopes.first()
        && let Event::LevelRaised { level, .. } = &first.event
    {
        peer_level.check_level_raise(*level, &submission.command)?;
    }

    // Apply to a copy that shares all unchanged data, so that an error leaves no partial command
    // behind.
    let mut next_state = Arc::clone(head);
    for envelope in &envelopes {
        Arc::make_mut(&mut next_state).apply(envelope)?;
    }

    // For a change request, report the pending approval, which may have existed already.
    let awaited_approval = match &submission.command {
        Command::Approvals(ApprovalCommand::RequestChange { change, .. }) => {
            let pending = next_state.find_pending_config_change(change.digest, submission.at);
            pending.map(|approval| approval.id.clone())
        }
        _ => None,
    };
    let outcome =
        CommandOutcome { events, last: next_state.last, epoch: next_state.epoch, awaited_approval };
    Ok((outcome, envelopes, next_state))
}

/// C6: checks that the sender of a retried request is still authorized. A change made by the
/// request itself is no reason to refuse it.
fn reauthorize_retry(
    head: &Arc<ControlState>,
    waiting: &QueuedCommand,
    known: &CommandResult,
) -> Result<(), SubmitError> {
    let is_news = known.as_ref().is_ok_and(|outcome| outcome.last < head.last);
    let is_person = matches!(waiting.submission.actor, ActorName::Principal(_));
    match decide(head, &waiting.submission, &|_| Ok(())) {
        Err(refusal @ (Refusal::Forbidden { .. } | Refusal::Actor(_))) if is_news && is_person => {
            Err(refusal.into())
        }
        _ => Ok(()),
    }
}

/// Takes commands from the front of `waiting` until the batch is full, and computes the events and
/// the answer of each. The batch is later committed as one Raft entry.
///
/// Each command sees `decided.head`, which is `state` plus the events of the commands before it.
/// `remembered` has the outcomes of earlier commands, with which retries are answered.
fn decide_batch(
    state: Arc<ControlState>,
    clock: &Clock,
    remembered: &OutcomeLookup,
    peer_level: &PeerFeatureLevel,
    waiting: &mut VecDeque<QueuedCommand>,
) -> DecidedBatch {
    let batch = EventBatch::new(state.last, Vec::new());
    let mut decided =
        DecidedBatch { batch, head: state, commands: Vec::new(), independent_count: 0 };

    let mut batch_bytes = 0;
    while batch_bytes < BATCH_BYTES_MAX {
        let Some(mut queued) = waiting.pop_front() else { break };
        queued.submission.at = decision_time(&queued.submission.command, clock(), &decided.head);

        // Count the leading commands that rely on nothing uncommitted. If they cause no events,
        // their answers stay valid even if the commit fails.
        if is_independent_of_batch(&queued, &decided) {
            decided.independent_count += 1;
        }

        // A retry gets the result of its first attempt, provided that it is still authorized.
        if let Some(key) = &queued.dedup_key
            && let Some(previous) = decided.previous_result(key, remembered)
        {
            let answer = reauthorize_retry(&decided.head, &queued, &previous).and(previous);
            decided.commands.push((queued, answer));
            continue;
        }

        match decide_one(&decided.head, &queued, peer_level) {
            Ok((outcome, events, next_state)) => {
                batch_bytes += events.iter().map(|event| event.stored_json().len()).sum::<usize>();
                decided.batch.dedup_entries.extend(entry_for_retries(&queued, &outcome, &events));
                decided.batch.events.extend(events);
                decided.commands.push((queued, Ok(outcome)));
                // The next command is decided on the state that this one leaves.
                decided.head = next_state;
            }
            Err(error) => decided.commands.push((queued, Err(error))),
        }
    }

    decided
}

/// Returns the time at which `command` is decided. Only the command that records a step back of the clock can precede the
/// latest event, so that what has expired stays expired.
fn decision_time(command: &Command, now: Timestamp, state: &ControlState) -> Timestamp {
    if matches!(command, Command::Cluster(ClusterCommand::SetClockBack { .. })) {
        return now;
    }
    now.max(state.log.clock.at)
}

/// Returns true if neither `queued` nor any command before it can depend on the events or the
/// idempotency keys of this batch.
fn is_independent_of_batch(queued: &QueuedCommand, decided: &DecidedBatch) -> bool {
    let are_all_independent = decided.independent_count == decided.commands.len();
    decided.batch.events.is_empty() && !has_idempotency_key(queued) && are_all_independent
}

/// Returns true if the client sent the command with an idempotency key.
fn has_idempotency_key(queued: &QueuedCommand) -> bool {
    queued.dedup_key.as_deref().and_then(split_dedup_key).is_some()
}

/// Returns the entry from which a retry of the command is answered, if it needs one.
fn entry_for_retries(
    queued: &QueuedCommand,
    outcome: &CommandOutcome,
    events: &[EventEnvelope],
) -> Option<DedupEntry> {
    // With an idempotency key, the result is remembered even if nothing changed. The client may
    // retry much later, when the command would change something.
    if events.is_empty() && !has_idempotency_key(queued) {
        return None;
    }
    Some(DedupEntry {
        request: queued.dedup_key.clone()?,
        events: outcome.events.len(),
        last: outcome.last,
        epoch: outcome.epoch,
        approval: outcome.awaited_approval.clone(),
    })
}

impl BatchWriter {
    /// The single task that writes to the log. It takes queued commands in batches, computes
    /// ("decides") their events, commits those through Raft, and replies. Runs until all senders of
    /// `queue` are dropped.
    pub(crate) async fn run(self, mut queue: mpsc::Receiver<QueuedCommand>) {
        let mut waiting = VecDeque::new();
        let mut superseded_count = 0;
        loop {
            // Take new commands only when the earlier ones are done. Zero means a closed queue.
            if waiting.is_empty() {
                let mut received = Vec::new();
                let received_count = queue.recv_many(&mut received, BATCH_COMMANDS_MAX).await;
                if received_count == 0 {
                    return;
                }
                waiting.extend(received);
            }

            // A batch has a size limit, so some commands may be left for the next one.
            let Some((decided, undecided)) = self.decide_next_batch(waiting).await else {
                tracing::error!(
                    "deciding a batch of commands panicked; their senders are told that the outcome is unknown"
                );
                waiting = VecDeque::new();
                continue;
            };
            waiting = undecided;

            let is_last_attempt = superseded_count == ATTEMPTS_MAX;
            if let Some(superseded) = self.commit_and_reply(decided, is_last_attempt).await {
                // Another batch was applied first, so this one was computed from an outdated state
                // and had no effect. Put its commands back at the front, in their order.
                superseded_count += 1;
                for command in superseded.into_iter().rev() {
                    waiting.push_front(command);
                }
            } else {
                superseded_count = 0;
            }
        }
    }

    /// Decides one batch, and returns it with the commands that did not fit in it. Returns `None`
    /// if deciding panicked.
    async fn decide_next_batch(
        &self,
        mut waiting: VecDeque<QueuedCommand>,
    ) -> Option<(DecidedBatch, VecDeque<QueuedCommand>)> {
        let is_quick = waiting.len() == 1 && waiting.iter().all(QueuedCommand::can_decide_inline);

        // The closure owns its inputs, because it may run on another thread.
        let state = Arc::clone(&self.state.borrow());
        let clock = Arc::clone(&self.clock);
        let remembered = self.outcomes.clone();
        let peer_level = self.peer_level.clone();
        let work = move || {
            let decided = decide_batch(state, &clock, &remembered, &peer_level, &mut waiting);
            (decided, waiting)
        };

        // Deciding can be slow, and Raft needs the runtime's threads. Only a single quick command
        // is therefore decided on this thread.
        if is_quick {
            catch_unwind(AssertUnwindSafe(work)).ok()
        } else {
            tokio::task::spawn_blocking(work).await.ok()
        }
    }

    /// Commits a batch of commands through Raft, then sends each command's answer to its caller.
    ///
    /// Returns `None` once all commands are answered. A batch is "superseded" if another was
    /// applied after its events were computed, and then has no effect. In that case this returns
    /// the unanswered commands for another attempt, unless `is_last_attempt` makes them fail.
    async fn commit_and_reply(
        &self,
        decided: DecidedBatch,
        is_last_attempt: bool,
    ) -> Option<Vec<QueuedCommand>> {
        let DecidedBatch { batch, head, commands, independent_count } = decided;

        // A batch with nothing to record needs no Raft entry.
        let is_empty = batch.events.is_empty() && batch.dedup_entries.is_empty();
        let written = if is_empty {
            Ok(ApplyOutcome::Done)
        } else {
            // `head` is the state after the batch. The state machine can take it from this slot
            // instead of applying the events again.
            self.prepared.put(head);
            self.propose(batch).await
        };

        let failure = match written {
            Ok(ApplyOutcome::Done) => None,
            Ok(ApplyOutcome::Superseded) if !is_last_attempt => {
                return Some(commands.into_iter().map(|(queued, _)| queued).collect());
            }
            Ok(ApplyOutcome::Superseded) => Some(SubmitError::Unavailable(
                "the command was repeatedly superseded by concurrent commands".to_owned(),
            )),
            Err(error) => Some(error),
        };

        // If the commit failed, the error replaces every answer that relied on the batch. The first
        // `independent_count` commands saw only committed state, so their answers stay valid unless
        // they caused events.
        for (index, (queued, mut answer)) in commands.into_iter().enumerate() {
            let has_events = answer.as_ref().is_ok_and(|outcome| !outcome.events.is_empty());
            let depends_on_commit = index >= independent_count || has_events;
            if depends_on_commit && let Some(error) = &failure {
                answer = Err(error.clone());
            }
            // The caller may have disconnected.
            let _ = queued.reply.send(answer);
        }
        None
    }

    async fn propose(&self, batch: EventBatch) -> Result<ApplyOutcome, SubmitError> {
        let answer = tokio::time::timeout(PROPOSE_TIMEOUT, self.raft.client_write(batch)).await;
        match answer {
            Ok(Ok(written)) => Ok(written.data),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                let leader = forward.leader_id.map_or("nobody".to_owned(), |id| id.to_string());
                Err(SubmitError::Unavailable(format!("the leader is node {leader}")))
            }
            Ok(Err(error)) => Err(SubmitError::Unknown(error.to_string())),
            Err(_) => Err(SubmitError::Unknown(format!("no answer in {PROPOSE_TIMEOUT:?}"))),
        }
    }
}
