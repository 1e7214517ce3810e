//! Carrying out commands: decided by the leader's one writer, and answered once they are durable and applied (C2, C3).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use writ_control_core::{
    ActorName, ChainError, Command, Event, Refusal, RefusalKind, State, Submission, decide, policy,
};
use writ_model::config::PolicyFile;
use writ_model::{DurationMs, Epoch, EventSeq, PrincipalId, Timestamp};
use writ_proto::node::Clock;
use writ_proto::token::Signatures;

use crate::leading::{self, Standing, until};
use crate::raft::{Contact, Node, Raft};
use crate::refused::{self, RefusedCommands};
use crate::writer::{Remembered, Waiting, Writer};

/// The most commands that wait; further ones are refused, and may come again.
const WAITING_COMMANDS_MAX: usize = 4_096;

/// Says whether a policy set compiles.
pub type PolicyPort = Arc<dyn Fn(&[PolicyFile]) -> Result<(), String> + Send + Sync>;

/// What a command did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The events, none where it asked for what was so already.
    pub events: Vec<Event>,
    /// The last event after it.
    pub last: EventSeq,
    /// The epoch after it.
    pub epoch: Epoch,
}

/// Why a command was not carried out.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SubmitError {
    /// The rules say no.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This node cannot write now.
    #[error("the control plane cannot write now: {0}; try again")]
    Unavailable(String),
    /// Whether it was carried out is not known.
    #[error("whether this was carried out is not known: {0}; look before you try again")]
    Unknown(String),
    /// The event cannot be made.
    #[error(transparent)]
    Chain(#[from] ChainError),
}

/// Never goes back behind an event. A clock that does would give back what has expired. One that was ahead for a moment keeps the log's
/// time ahead, and everything that is counted from it; tokens go by the clock alone, or nobody could log in to see to it.
pub(crate) struct LogClock {
    clock: Clock,
    seen: Mutex<(Timestamp, Instant)>,
}

impl LogClock {
    fn new(clock: Clock) -> Self {
        Self { clock, seen: Mutex::new((Timestamp::default(), Instant::now())) }
    }

    /// The time after an event at `last`.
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
    /// The request that a task answers. What it submits may be asked for again, and has its effect once.
    pub(crate) static REQUEST: RequestId;
}

/// Names a request, and counts the commands that come of it.
#[derive(Debug, Clone)]
pub(crate) struct RequestId(Arc<Commands>);

#[derive(Debug)]
struct Commands {
    request: String,
    asked: AtomicU32,
    has_written: AtomicBool,
}

impl RequestId {
    pub(crate) fn new(id: &str) -> Self {
        let (request, asked) = (id.to_owned(), AtomicU32::new(0));
        Self(Arc::new(Commands { request, asked, has_written: AtomicBool::new(false) }))
    }

    /// The request's name, which no other has.
    pub(crate) fn name(&self) -> &str {
        &self.0.request
    }

    /// Whether something of it is in the log: only a leader gets that far.
    pub(crate) fn has_written(&self) -> bool {
        self.0.has_written.load(Ordering::Relaxed)
    }

    /// C6: nobody hears what became of others' requests.
    fn next(&self, actor: &ActorName) -> String {
        let number = self.0.asked.fetch_add(1, Ordering::Relaxed);
        format!("{actor} {} {number}", self.0.request)
    }
}

/// Takes commands.
pub struct Leader {
    raft: Raft,
    contact: Contact,
    standing: watch::Receiver<Standing>,
    state: watch::Receiver<Arc<State>>,
    clock: Clock,
    log_clock: Arc<LogClock>,
    check_policies: PolicyPort,
    /// Policies compile one set at a time: they take a whole processor.
    compiles: tokio::sync::Mutex<()>,
    queue: mpsc::Sender<Waiting>,
    refused: RefusedCommands,
    signatures: Signatures,
}

impl Leader {
    /// The leader's side of `node`, with its writer running.
    #[must_use]
    pub fn start(node: Node, clock: Clock, check_policies: PolicyPort) -> Self {
        let Node { raft, state, prepared, unchecked: _, answered, known_to_all, contact, store } =
            node;
        let log_clock = Arc::new(LogClock::new(clock.clone()));
        let (queue, commands) = mpsc::channel(WAITING_COMMANDS_MAX);
        let standing = leading::follow(&raft, contact.clone());
        let writer = Writer {
            known_to_all,
            raft: raft.clone(),
            state: state.clone(),
            clock: Arc::clone(&log_clock),
            prepared,
            answered: Remembered { answered, store },
        };
        tokio::spawn(writer.run(commands));
        let compiles = tokio::sync::Mutex::default();
        let refused = RefusedCommands::default();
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
            signatures: Signatures::default(),
        }
    }

    /// What this node hears of the others.
    pub(crate) fn contact(&self) -> &Contact {
        &self.contact
    }

    /// Those of the tokens that callers have shown lately.
    pub(crate) fn signatures(&self) -> &Signatures {
        &self.signatures
    }

    /// Who leads.
    pub(crate) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.clone()
    }

    /// Where the control plane's nodes are; of one that is alone, its clients know.
    pub(crate) fn urls(&self) -> Vec<String> {
        let standing = self.standing.borrow();
        let others = standing.nodes.values().filter(|_| !standing.is_alone());
        others.map(|address| format!("https://{address}")).collect()
    }

    /// Returns once this node leads.
    pub(crate) async fn leads(&self) {
        until(self.standing(), Standing::leads).await;
    }

    /// Returns once it does not.
    pub(crate) async fn leads_no_more(&self) {
        until(self.standing(), |standing| !standing.leads()).await;
    }

    /// The current state.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// The state, now and whenever it changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.state.clone()
    }

    /// The replicated log.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The current time, by the clock.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        (self.clock)()
    }

    /// The time at which commands are decided: what is compared with the log's times is compared with this.
    #[must_use]
    pub fn log_time(&self) -> Timestamp {
        self.log_clock.time(self.state.borrow().log.at)
    }

    /// Decides `command` and makes its events durable. What this returns is in the log for good. That a person was refused is too.
    pub async fn submit(&self, actor: ActorName, command: Command) -> Result<Outcome, SubmitError> {
        let ActorName::Principal(person) = &actor else {
            return self.carry_out(actor, command).await;
        };
        let (person, name) = (person.clone(), refused::name(&command));
        let outcome = self.carry_out(actor, command).await;
        if let Err(SubmitError::Refused(refusal)) = &outcome
            && refusal.kind() == RefusalKind::Forbidden
        {
            self.note_refused(&person, name, refusal.to_string()).await;
        }
        outcome
    }

    /// Writes down that a person may not do what they asked for.
    pub(crate) async fn note_refused(&self, person: &PrincipalId, command: String, reason: String) {
        if let Some(note) = self.refused.note(person, (command, reason), self.log_time())
            && let Err(error) = self.carry_out(ActorName::Principal(person.clone()), note).await
        {
            tracing::warn!(%person, %error, "a refused command could not be noted");
        }
    }

    async fn carry_out(&self, actor: ActorName, command: Command) -> Result<Outcome, SubmitError> {
        let request = REQUEST.try_with(|request| request.next(&actor)).ok();
        let submission = Submission { actor, at: self.log_time(), command };
        let policies = self.compile(&submission).await?;
        let (answer, answered) = oneshot::channel();
        let waiting = Waiting { submission, policies, request, answer };
        self.queue.try_send(waiting).map_err(|refused| {
            SubmitError::Unavailable(match refused {
                TrySendError::Full(_) => format!("{WAITING_COMMANDS_MAX} commands are waiting"),
                TrySendError::Closed(_) => "it is stopping".to_owned(),
            })
        })?;
        let ended = || SubmitError::Unknown("its decision ended with an error".to_owned());
        let outcome = answered.await.unwrap_or_else(|_| Err(ended()))?;
        if !outcome.events.is_empty() {
            let _ =
                REQUEST.try_with(|request| request.0.has_written.store(true, Ordering::Relaxed));
        }
        Ok(outcome)
    }

    /// Whether the policies of a command compile. Before it waits for its turn: that takes seconds, and nobody waits behind it.
    async fn compile(
        &self,
        submission: &Submission,
    ) -> Result<Option<Result<(), String>>, SubmitError> {
        let Command::Policy(policy::Command::ApplyPolicies { files }) = &submission.command else {
            return Ok(None);
        };
        // Whoever may not apply them makes no work with them.
        decide(&self.state(), submission, &|_| Ok(()))?;
        let _turn = self.compiles.lock().await;
        let (check, files) = (Arc::clone(&self.check_policies), files.clone());
        let checked = tokio::task::spawn_blocking(move || check(&files)).await;
        Ok(Some(checked.unwrap_or_else(|_| Err("the compiler failed on them".to_owned()))))
    }
}
