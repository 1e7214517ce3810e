//! Decides the commands that wait, together: each on top of the one before, and all of them become one entry of the replicated log,
//! with one fsync (C2, C3).

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{mpsc, oneshot, watch};
use writ_control_core::{
    ActorName, Command, Event, EventEnvelope, Refusal, State, Submission, decide, identity, seal,
};
use writ_model::EventSeq;
use writ_model::config::PolicyFile;

use crate::leader::{LogClock, Outcome, SubmitError};
use crate::raft::{Answer, Answered, Applied, Batch, Prepared, Raft, Store};
use crate::versions::KnownToAll;

/// The most commands in one entry.
const BATCH_COMMANDS_MAX: usize = 256;
/// An entry takes no further command once its events have so many bytes.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How often commands are decided again when something else came first.
const ATTEMPTS_MAX: usize = 8;
/// How long a proposal may take before its fate counts as unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

type Reply = Result<Outcome, SubmitError>;

/// A command that waits for its decision.
pub(crate) struct Waiting {
    pub(crate) submission: Submission,
    /// Whether its policies compile; `None`: it has none.
    pub(crate) policies: Option<Result<(), String>>,
    /// Names the request that it came with, where that may be repeated.
    pub(crate) request: Option<String>,
    pub(crate) answer: oneshot::Sender<Reply>,
}

impl Waiting {
    /// Whether it is decided sooner than another thread is woken for it: it is about one person.
    fn is_quick(&self) -> bool {
        use identity::Command::{AddPrincipal, DisablePrincipal, EnablePrincipal, SetGroups};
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

/// What was decided, and nobody may know yet.
struct Decided {
    batch: Batch,
    /// The state after all of it.
    head: Arc<State>,
    commands: Vec<(Waiting, Reply)>,
    /// How many of them were decided on what is in the log; the others stand on the events of this batch.
    certain: usize,
}

impl Decided {
    /// What became of the same request: before, or in this batch.
    fn known(&self, request: &str, remembered: &Remembered) -> Option<Reply> {
        let is_it = |(waiting, _): &&(Waiting, Reply)| waiting.request.as_deref() == Some(request);
        let here = self.commands.iter().find(is_it).map(|(_, answer)| answer.clone());
        here.or_else(|| remembered.outcome(request).map(Ok))
    }
}

/// What was carried out lately.
#[derive(Clone)]
pub(crate) struct Remembered {
    pub(crate) answered: Answered,
    /// Has the events.
    pub(crate) store: Arc<Store>,
}

impl Remembered {
    /// What a request did that comes again.
    fn outcome(&self, request: &str) -> Option<Outcome> {
        let Answer { events, last, epoch, .. } = self.answered.get(request)?;
        let first = EventSeq(last.0.saturating_sub(events as u64).saturating_add(1));
        let events = self.store.events(first, events).ok()?;
        let events = events.into_iter().map(|envelope| envelope.event.clone()).collect();
        Some(Outcome { events, last, epoch })
    }
}

/// The one who writes.
pub(crate) struct Writer {
    pub(crate) raft: Raft,
    pub(crate) state: watch::Receiver<Arc<State>>,
    pub(crate) clock: Arc<LogClock>,
    pub(crate) prepared: Prepared,
    pub(crate) answered: Remembered,
    pub(crate) known_to_all: KnownToAll,
}

/// One command on top of `head`: its events, and the state after them.
fn decide_one(
    head: &Arc<State>,
    waiting: &Waiting,
    known_to_all: &KnownToAll,
) -> Result<(Outcome, Vec<EventEnvelope>, Arc<State>), SubmitError> {
    let unknown = || Err("they were not compiled".to_owned());
    let check = |_: &[PolicyFile]| waiting.policies.clone().unwrap_or_else(unknown);
    let events = decide(head, &waiting.submission, &check)?;
    let sealed = match events.is_empty() {
        true => Vec::new(),
        false => seal(head, &waiting.submission, events.clone())?,
    };
    if let Some(Event::LevelRaised { level, .. }) = sealed.first().map(|first| &first.event) {
        known_to_all.allows(*level, &waiting.submission.command)?;
    }
    // On a copy, which shares everything that stays: an error leaves no half of a command behind.
    let mut next = Arc::clone(head);
    if !sealed.is_empty() {
        let next = Arc::make_mut(&mut next);
        sealed.iter().try_for_each(|envelope| next.apply(envelope))?;
    }
    Ok((Outcome { events, last: next.last, epoch: next.epoch }, sealed, next))
}

/// C6: an answer that comes again goes to who may ask for it now. What the request itself has changed is no reason to refuse it.
fn may_still_ask(head: &Arc<State>, waiting: &Waiting, known: &Reply) -> Result<(), SubmitError> {
    let is_news = known.as_ref().is_ok_and(|outcome| outcome.last < head.last);
    let is_person = matches!(waiting.submission.actor, ActorName::Principal(_));
    match decide(head, &waiting.submission, &|_| Ok(())) {
        Err(refusal @ (Refusal::Forbidden { .. } | Refusal::Actor(_))) if is_news && is_person => {
            Err(refusal.into())
        }
        _ => Ok(()),
    }
}

/// Takes commands from the front until the batch is full.
fn decide_together(
    state: Arc<State>,
    (clock, remembered, known_to_all): (&LogClock, &Remembered, &KnownToAll),
    waiting: &mut VecDeque<Waiting>,
) -> Decided {
    let batch = Batch { after: state.last, events: Vec::new(), answered: Vec::new() };
    let mut decided = Decided { batch, head: state, commands: Vec::new(), certain: 0 };
    let mut bytes = 0;
    while bytes < BATCH_BYTES_MAX
        && let Some(mut next) = waiting.pop_front()
    {
        next.submission.at = clock.time(decided.head.log.at);
        if decided.batch.events.is_empty() {
            decided.certain += 1;
        }
        let request = next.request.clone();
        if let Some(known) = request.as_ref().and_then(|request| decided.known(request, remembered))
        {
            let answer = may_still_ask(&decided.head, &next, &known).and(known);
            decided.commands.push((next, answer));
            continue;
        }
        let answer =
            decide_one(&decided.head, &next, known_to_all).map(|(outcome, events, head)| {
                bytes += events.iter().map(|event| event.stored().len()).sum::<usize>();
                let request = request.filter(|_| !events.is_empty());
                decided.batch.answered.extend(request.map(|request| Answer {
                    request,
                    events: outcome.events.len(),
                    last: outcome.last,
                    epoch: outcome.epoch,
                }));
                decided.batch.events.extend(events);
                decided.head = head;
                outcome
            });
        decided.commands.push((next, answer));
    }
    decided
}

impl Writer {
    /// Runs until nobody is left who could ask.
    pub(crate) async fn run(self, mut queue: mpsc::Receiver<Waiting>) {
        let (mut waiting, mut attempts) = (VecDeque::new(), 0);
        loop {
            if waiting.is_empty() {
                let mut new = Vec::new();
                if queue.recv_many(&mut new, BATCH_COMMANDS_MAX).await == 0 {
                    return;
                }
                waiting.extend(new);
            }
            let (state, clock) = (Arc::clone(&self.state.borrow()), Arc::clone(&self.clock));
            let (remembered, known_to_all) = (self.answered.clone(), self.known_to_all.clone());
            let is_quick = waiting.len() == 1 && waiting.iter().all(Waiting::is_quick);
            let work = move || {
                (
                    decide_together(state, (&clock, &remembered, &known_to_all), &mut waiting),
                    waiting,
                )
            };
            // A hundred thousand columns take a while, and Raft needs the runtime's threads.
            let done = match is_quick {
                true => catch_unwind(AssertUnwindSafe(work)).ok(),
                false => tokio::task::spawn_blocking(work).await.ok(),
            };
            let Some((decided, left)) = done else {
                tracing::error!("commands could not be decided; who sent them is told to look");
                waiting = VecDeque::new();
                continue;
            };
            waiting = left;
            let Some(again) = self.write(decided, attempts == ATTEMPTS_MAX).await else {
                attempts = 0;
                continue;
            };
            attempts += 1;
            again.into_iter().rev().for_each(|command| waiting.push_front(command));
        }
    }

    /// Makes it durable, then answers. Commands that come back have to be decided again: something else came first.
    async fn write(&self, decided: Decided, is_last: bool) -> Option<Vec<Waiting>> {
        let Decided { batch, head, commands, certain } = decided;
        let written = match batch.events.is_empty() {
            true => Ok(Applied::Done),
            false => {
                self.prepared.put(head);
                self.propose(batch).await
            }
        };
        let failure = match written {
            Ok(Applied::Done) => None,
            Ok(Applied::Superseded) if !is_last => {
                return Some(commands.into_iter().map(|(waiting, _)| waiting).collect());
            }
            Ok(Applied::Superseded) => {
                Some(SubmitError::Unavailable("other commands came first".to_owned()))
            }
            Err(error) => Some(error),
        };
        for (number, (waiting, answer)) in commands.into_iter().enumerate() {
            let stands = number < certain && answer.as_ref().map_or(true, |o| o.events.is_empty());
            let answer = match &failure {
                Some(error) if !stands => Err(error.clone()),
                _ => answer,
            };
            // Who went away does not want to know.
            let _ = waiting.answer.send(answer);
        }
        None
    }

    async fn propose(&self, batch: Batch) -> Result<Applied, SubmitError> {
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
