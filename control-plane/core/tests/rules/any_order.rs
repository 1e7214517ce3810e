//! Property test of C4 under any order of commands. The log is checked by a predicate that shares
//! no code with the rules.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use writ_control_core::approvals::ApprovalCommand as Ask;
use writ_control_core::{ActorName, Command, Event, EventEnvelope, identity};
use writ_model::{ApprovalId, BindingDigest, JointDigest, Timestamp};

use crate::world::*;

const PEOPLE: [&str; 6] =
    ["user:admin", "user:dana", "user:ben", "user:carol", "agent:copilot", "service:batch"];
const REQUESTERS: [&str; 3] = ["user:dana", "agent:copilot", "user:ben"];
const SESSIONS: u8 = 4;

/// A requester and one of their sessions.
type Who = (usize, u8);

#[derive(Debug, Clone)]
enum Step {
    Request(Who, u32),
    /// A vote on the approval at this list index, covering the given number of sessions.
    Vote(usize, usize, bool, Option<u32>),
    Use(Who, bool),
    /// An attempt to use a session's grant with another approval, or for another session's
    /// statement.
    Misuse(Who, usize, u8),
    /// The edge reports the end of this session's statement, or of all statements if `None`.
    Finish(Option<Who>),
    Cancel(Who),
    Revoke(usize, usize),
    Disable(usize),
    Enable(usize),
    Wait(u64),
    Expire,
}

fn step_strategy() -> impl Strategy<Value = Step> {
    let place = 0..6_usize;
    let person = 0..PEOPLE.len();
    let who = (0..REQUESTERS.len(), 0..SESSIONS);
    prop_oneof![
        8 => (who.clone(), 1..3_u32).prop_map(|(w, quorum)| Step::Request(w, quorum)),
        8 => (place.clone(), person.clone(), prop::bool::weighted(0.9), prop::option::of(0..5_u32))
            .prop_map(|(a, p, yes, sessions)| Step::Vote(a, p, yes, sessions)),
        6 => (who.clone(), prop::bool::weighted(0.9)).prop_map(|(w, digest)| Step::Use(w, digest)),
        2 => (who.clone(), place.clone(), 0..SESSIONS).prop_map(|(w, a, s)| Step::Misuse(w, a, s)),
        1 => prop::option::of(who.clone()).prop_map(Step::Finish),
        2 => who.prop_map(Step::Cancel),
        1 => (place, person.clone()).prop_map(|(a, p)| Step::Revoke(a, p)),
        1 => person.clone().prop_map(Step::Disable),
        1 => person.prop_map(Step::Enable),
        2 => (0..20_000_u64).prop_map(Step::Wait),
        1 => Just(Step::Expire),
    ]
}

fn idempotency_key((n, session): Who) -> String {
    format!("st-{n}-{session}")
}

fn session_digest(session: u8) -> BindingDigest {
    BindingDigest([3 + session; 32])
}

/// For each approval, the number of sessions that each approving vote covered.
type Said = BTreeMap<String, Vec<u32>>;

struct Run {
    world: World,
    vote_coverage: Said,
}

impl Run {
    fn new() -> Self {
        Self { world: World::new(), vote_coverage: Said::new() }
    }

    fn approval_at(&self, place: usize) -> ApprovalId {
        let ids: Vec<&ApprovalId> = self.world.state.approvals.keys().collect();
        match ids.len() {
            0 => "apr-none".parse().expect("id"),
            count => ids[place % count].clone(),
        }
    }

    fn approval_of(&self, who: Who) -> ApprovalId {
        let edge = "edge-1".parse().expect("id");
        let found = self
            .world
            .state
            .find_waiter(&edge, &idempotency_key(who), None)
            .map(|(a, _)| a.id.clone());
        found.unwrap_or_else(|| "apr-none".parse().expect("id"))
    }

    fn apply_step(&mut self, step: &Step) {
        let fresh: ApprovalId = format!("apr-{}", self.world.log.len()).parse().expect("id");
        let someone = |n: usize| PEOPLE[n].parse().expect("id");
        let reason = || "r".to_owned();
        let edge = |command| (node("edge-1"), Command::Approvals(command));
        let uses = |id, who, binding_digest| {
            edge(Ask::UseGrant { id, key: idempotency_key(who), binding_digest })
        };
        let (actor, command) = match *step {
            Step::Request(who @ (n, session), quorum) => {
                let mut asked = request(REQUESTERS[n], &[]);
                asked.idempotency_key = idempotency_key(who);
                asked.session = format!("s-{n}-{session}").parse().expect("id");
                asked.binding_digest = session_digest(session);
                asked.merge_digest = Some(JointDigest([7; 32]));
                asked.quorum = quorum;
                edge(Ask::RequestApproval { id: fresh, request: Box::new(asked) })
            }
            Step::Vote(place, who, approve, sessions) => {
                let id = self.approval_at(place);
                let reason = reason();
                let vote = Ask::Vote {
                    id,
                    approve,
                    sessions,
                    reason,
                    follow_up: fresh,
                    authenticated_at: None,
                };
                return self.vote(person(PEOPLE[who]), Command::Approvals(vote));
            }
            Step::Use(who, digest) => {
                let digest = if digest { session_digest(who.1) } else { BindingDigest([99; 32]) };
                uses(self.approval_of(who), who, digest)
            }
            Step::Misuse(who, place, session) => {
                uses(self.approval_at(place), who, session_digest(session))
            }
            Step::Finish(who) => {
                let id = who.map(|who| self.approval_of(who));
                let key = who.map(idempotency_key).unwrap_or_default();
                edge(Ask::FinishApproval { id, key })
            }
            Step::Cancel(who) => {
                let id = self.approval_of(who);
                let key = idempotency_key(who);
                edge(Ask::CancelApproval { id, key, reason: reason() })
            }
            Step::Revoke(place, who) => {
                let revoke = Ask::RevokeApproval { id: self.approval_at(place), reason: reason() };
                (person(PEOPLE[who]), Command::Approvals(revoke))
            }
            Step::Disable(n) => (
                person("user:admin"),
                Command::Identity(identity::IdentityCommand::DisablePrincipal { id: someone(n) }),
            ),
            Step::Enable(n) => (
                person("user:admin"),
                Command::Identity(identity::IdentityCommand::EnablePrincipal { id: someone(n) }),
            ),
            Step::Wait(ms) => return self.world.advance_ms(ms),
            Step::Expire => (ActorName::System, Command::Approvals(Ask::ExpireDue)),
        };
        // Refused or not: what counts is what the log says afterwards.
        let _ = self.world.try_run(actor, command);
    }

    fn vote(&mut self, actor: ActorName, vote: Command) {
        let Command::Approvals(Ask::Vote { id, approve: yes, sessions, .. }) = &vote else {
            return;
        };
        let id = id.to_string();
        let yes = *yes;
        let sessions = sessions.unwrap_or(1);
        if self.world.try_run(actor, vote).is_ok() && yes {
            self.vote_coverage.entry(id).or_default().push(sessions);
        }
    }
}

#[derive(Default)]
struct Seen {
    requester: String,
    quorum: usize,
    approvers: BTreeSet<String>,
    requested_until: Timestamp,
    usable_until: Option<Timestamp>,
    has_ended: bool,
    /// The keys of the waiting sessions, with their binding digests. `joined` lists every session
    /// that ever joined, in order.
    waiting: BTreeMap<String, BindingDigest>,
    joined: Vec<String>,
    used: u32,
}

impl Seen {
    fn add_waiter(&mut self, key: &str, digest: BindingDigest) {
        self.waiting.insert(key.to_owned(), digest);
        self.joined.push(key.to_owned());
    }
}

/// Moves the sessions that joined at index `first` or later and are still waiting to the approval
/// `to`. Returns the number of violations.
fn move_waiters(seen: &mut BTreeMap<String, Seen>, id: &str, to: &str, first: usize) -> usize {
    let Some(from) = seen.get_mut(id) else { return 1 };
    let wrong = usize::from(from.usable_until.is_some());
    let tail = from.joined.split_off(first.min(from.joined.len()));
    let (gone, stay): (Vec<_>, Vec<_>) =
        tail.into_iter().partition(|key| from.waiting.contains_key(key));
    from.joined.extend(stay);
    let gone: Vec<_> =
        gone.into_iter().filter_map(|key| from.waiting.remove(&key).map(|d| (key, d))).collect();
    let Some(to) = seen.get_mut(to) else { return 1 };
    let first = gone.first().is_some_and(|(key, _)| to.joined == [key.as_str()]);
    for (key, digest) in gone.into_iter().skip(1) {
        to.add_waiter(&key, digest);
    }
    wrong + usize::from(!first)
}

/// Returns the number of statements that ran in violation of C4, and the number that ran in total.
fn count_violations(log: &[EventEnvelope], coverage: &Said) -> (usize, usize) {
    let mut seen: BTreeMap<String, Seen> = BTreeMap::new();
    let mut ran = BTreeSet::new();
    let mut runs = BTreeSet::new();
    let mut wrong = 0;
    for envelope in log {
        if let Event::PrincipalDisabled { id } = &envelope.event {
            // Disabling a voter permanently voids that voter's approvals.
            for entry in seen.values_mut() {
                entry.approvers.remove(&id.to_string());
            }
        }
        if let Event::ApprovalMoved { id, to, first_waiter } = &envelope.event {
            wrong += move_waiters(&mut seen, id.as_str(), to.as_str(), *first_waiter as usize);
            continue;
        }
        let Some(id) = envelope.event.approval_id() else { continue };
        let entry = seen.entry(id.to_string()).or_default();
        match &envelope.event {
            Event::ApprovalRequested { request, expires_at, .. } => {
                entry.requester = request.principal.to_string();
                entry.quorum = request.quorum as usize;
                entry.requested_until = *expires_at;
                entry.add_waiter(&request.idempotency_key, request.binding_digest);
            }
            Event::ApprovalJoined { session, .. } => {
                // No session may join a request that already has an approving vote.
                wrong += usize::from(!entry.approvers.is_empty() || entry.has_ended);
                entry.add_waiter(&session.idempotency_key, session.binding_digest);
            }
            Event::ApprovalLeft { key, .. } => {
                entry.waiting.remove(key);
            }
            Event::ApprovalVoted { vote, .. } if vote.approve => {
                // The eligible approvers for each requester, listed by hand.
                let may: &[&str] = match entry.requester.as_str() {
                    "user:ben" => &["user:carol"],
                    _ => &["user:ben", "user:carol"],
                };
                let late = envelope.at >= entry.requested_until;
                wrong += usize::from(!may.contains(&vote.approver.to_string().as_str()) || late);
                wrong += usize::from(!entry.approvers.insert(vote.approver.to_string()));
            }
            Event::ApprovalVoted { .. } => {}
            Event::ApprovalGranted { usable_until, .. } => {
                wrong += usize::from(entry.approvers.len() < entry.quorum || entry.has_ended);
                entry.usable_until = Some(*usable_until);
            }
            Event::ApprovalUsed { binding_digest, key, .. } => {
                let in_time = entry.usable_until.is_some_and(|until| envelope.at < until);
                let covered = entry.waiting.remove(key) == Some(*binding_digest);
                entry.used += 1;
                let shown =
                    coverage.get(id.as_str()).and_then(|counts| counts.iter().min().copied());
                let fits = entry.used <= shown.unwrap_or(0);
                wrong += usize::from(!in_time || !covered || !fits || entry.has_ended);
                wrong += usize::from(entry.approvers.len() < entry.quorum);
                wrong += usize::from(!ran.insert((id.to_string(), key.clone())));
                runs.insert((id.to_string(), key.clone()));
            }
            // Once each, and only what ran.
            Event::ApprovalFinished { key, .. } => {
                let ran = (id.to_string(), key.clone());
                wrong += usize::from(!runs.remove(&ran));
            }
            _ => entry.has_ended = true,
        }
    }
    (wrong, seen.values().map(|entry| entry.used as usize).sum())
}

proptest! {
    #[test]
    fn random_command_sequences_never_run_a_statement_without_a_valid_grant(steps in prop::collection::vec(step_strategy(), 1..80)) {
        let mut run = Run::new();
        for step in &steps {
            run.apply_step(step);
        }
        prop_assert_eq!(count_violations(&run.world.log, &run.vote_coverage).0, 0);
    }
}

#[test]
fn violation_checker_detects_reused_uncovered_and_self_approved_grants() {
    let mut run = Run::new();
    let [one, two, three] = [(0, 0), (0, 1), (0, 2)];
    for who in [one, two, three] {
        run.apply_step(&Step::Request(who, 1));
    }
    run.apply_step(&Step::Vote(0, 2, true, Some(2)));
    for who in [one, two, three] {
        run.apply_step(&Step::Use(who, true));
    }
    let log = run.world.log;
    let coverage = run.vote_coverage;
    assert_eq!(
        count_violations(&log, &coverage),
        (0, 2),
        "the proper way is open, to the two that were seen"
    );
    let mut twice = log.clone();
    twice.extend(log.last().cloned());
    assert!(count_violations(&twice, &coverage).0 > 0, "a second use");
    let less = coverage.keys().map(|id| (id.clone(), vec![1])).collect();
    assert_eq!(count_violations(&log, &less), (1, 2), "a voter who saw one");
    let mut unjoined = log.clone();
    unjoined.retain(|e| !matches!(e.event, Event::ApprovalJoined { .. }));
    assert_eq!(
        count_violations(&unjoined, &coverage).0,
        2,
        "one that did not join ran, one was moved"
    );
    let own = |e: &EventEnvelope| {
        let text =
            e.stored_json().replace(r#"{"approver":"user:ben""#, r#"{"approver":"user:dana""#);
        EventEnvelope::from_stored_json(&text).expect("an event")
    };
    let alone: Vec<EventEnvelope> = log.iter().map(own).collect();
    assert_eq!(count_violations(&alone, &coverage).0, 1, "a vote of the requester");
}
