//! Changes that are approved before they run (C4): asked for once, and used statement by statement.

use std::collections::BTreeSet;

use writ_model::ahead::{Ahead, FOOTING_MAX, STATEMENTS_MAX};
use writ_model::{ApprovalId, DurationMs, EdgeId, EnvironmentName, Timestamp};

use super::approval::{Approval, ApprovalRequest, ApprovalStatus};
use super::seats::WaitingSession;
use crate::event::Event;
use crate::refusal::Refusal;
use crate::state::State;

/// How long a request waits for votes that nobody waits for with an open session.
pub const AHEAD_EXPIRES: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
pub use writ_model::ahead::USABLE as AHEAD_USABLE;

/// A statement that is about to run, and where it is said to stand.
pub(crate) struct Place<'a> {
    pub(crate) change: &'a ApprovalId,
    pub(crate) number: u32,
    /// How many statements after that one are in the same query string.
    pub(crate) after: u32,
}

pub(crate) fn check(ahead: &Ahead) -> Result<(), Refusal> {
    let (statements, things) = (ahead.statements.0.len(), ahead.footing.0.len());
    if (1..=STATEMENTS_MAX).contains(&statements) && things <= FOOTING_MAX {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "a change has 1 to {STATEMENTS_MAX} statements, not {statements}, and its names stand for {FOOTING_MAX} things at most, not {things}"
    )))
}

impl State {
    /// The request for the same change that waits for votes or may run: asking again makes no other.
    #[must_use]
    pub fn same_change(&self, at: Timestamp, request: &ApprovalRequest) -> Option<&Approval> {
        let ahead = request.ahead.as_ref()?;
        let unused = |approval: &Approval| approval.seats.count(ApprovalStatus::Used) == 0;
        self.approvals.values().find(|approval| {
            approval.status.can_expire()
                && approval.expires_at > at
                && approval.request.principal == request.principal
                && approval.request.database == request.database
                && approval.request.ahead.as_ref() == Some(ahead)
                && unused(approval)
        })
    }

    /// The approved changes that may run in an environment.
    pub fn approved_changes(
        &self,
        environment: &EnvironmentName,
    ) -> impl Iterator<Item = (&Approval, &Ahead)> {
        let may_run = move |approval: &&Approval| {
            approval.status == ApprovalStatus::Granted
                && approval.request.environment == *environment
        };
        let with_change = |a: &'_ Approval| a.request.ahead.is_some();
        self.approvals
            .values()
            .filter(may_run)
            .filter(move |approval| with_change(approval))
            .filter_map(|approval| Some((approval, &**approval.request.ahead.as_ref()?)))
    }
}

impl Approval {
    /// The places of a change's statements that ran, or are about to.
    #[must_use]
    pub fn places_used(&self) -> BTreeSet<u32> {
        let taken = |status| matches!(status, ApprovalStatus::Granted | ApprovalStatus::Used);
        self.seats.iter().filter(|s| taken(s.status)).flat_map(|seat| seat.who.places()).collect()
    }
}

/// Gives a statement its place in a change: a grant of its own, used at once, or a refusal that says why it has to wait.
pub(crate) fn take_place(
    state: &State,
    at: Timestamp,
    edge: &EdgeId,
    place: &Place<'_>,
    request: &ApprovalRequest,
) -> Result<Vec<Event>, Refusal> {
    let no = |why| Err(Refusal::NotCovered(place.change.to_string(), why));
    let Some(approval) = state.approvals.get(place.change) else { return no("it is over") };
    let Some(ahead) = &approval.request.ahead else { return no("it is for one statement") };
    if let Some((_, seat)) = state.seat(edge, &request.idempotency_key, None) {
        if seat.who.place == Some(place.number) && seat.who.binding_digest == request.binding_digest
        {
            return Ok(Vec::new());
        }
        return no("the statement was asked for otherwise before");
    }
    if approval.status != ApprovalStatus::Granted || approval.expires_at <= at {
        return no("it may not run now");
    }
    let known = &approval.request;
    let same = (&known.principal, &known.database, &known.environment)
        == (&request.principal, &request.database, &request.environment);
    if !same {
        return no("it is for somebody else, or for another database");
    }
    let count = u32::try_from(ahead.statements.0.len()).unwrap_or(u32::MAX);
    let last = place.number.saturating_add(place.after);
    if last >= count || approval.places_used().range(place.number..=last).next().is_some() {
        return no("this statement of it has run");
    }
    // The rule that holds the statement now says who has to have approved it.
    let groups: Vec<&str> = request.approvers.iter().map(|group| group.as_str()).collect();
    let standing = state.standing_approvers(approval, at);
    let enough = standing.iter().filter(|id| state.is_member(id, &groups)).count();
    if u32::try_from(enough).unwrap_or(u32::MAX) < request.quorum {
        return no("the rule that holds this statement asks for other approvers, or for more");
    }
    let (place, places_after) = (Some(place.number), place.after);
    let who = WaitingSession { place, places_after, ..WaitingSession::of(edge, request) };
    Ok(vec![Event::ApprovalJoined { id: approval.id.clone(), session: Box::new(who) }])
}
