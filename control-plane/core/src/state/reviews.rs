//! Gives the status of a review item, and checks who may decide it.

use writ_model::{GroupName, PrincipalId, Timestamp};

use super::ControlState;
use super::callers::require_group_member;
use crate::GROUP_ADMINS;
use crate::types::actor::ActorName;
use crate::types::refusal::Refusal;
use crate::types::reviews::{ItemStatus, ReviewItem};

impl ControlState {
    /// Returns the progress of an item of `member`.
    #[must_use]
    pub fn review_status(&self, member: &PrincipalId, item: &ReviewItem) -> ItemStatus {
        let is_disabled = self.principals.get(member).is_none_or(|it| it.disabled);
        match (item.decision.as_ref().map(|it| it.keep), item.has_ended) {
            (Some(true), _) => ItemStatus::Kept,
            (Some(false), true) => ItemStatus::Removed,
            (None, true) => ItemStatus::Ended,
            (_, false) if is_disabled => ItemStatus::Disabled,
            (Some(false), false) => ItemStatus::AwaitingProvider,
            (None, false) => ItemStatus::Waiting,
        }
    }

    /// Checks that `actor` may decide on the membership of `member` in `group`.
    pub fn check_may_review(
        &self,
        actor: &ActorName,
        at: Timestamp,
        member: &PrincipalId,
        group: &GroupName,
    ) -> Result<(), Refusal> {
        // The actor must be a person among the group's reviewers. Administrators can stand in for
        // any reviewer.
        let mut groups = vec![self.log.reviews.settings.reviewer_of(group), GROUP_ADMINS];
        groups.dedup();
        let reviewer = require_group_member(self, actor, &groups)?;
        let refused = |why: String| Err(Refusal::NotPermitted(reviewer.to_string(), why));
        if !self.is_individual_human(reviewer) {
            return refused(
                "only a person can review access; log in under your own name".to_owned(),
            );
        }

        // The reviewer must be independent of the member, and of everyone whom it acts for.
        let involved = self.member_and_those_it_acts_for(member, at);
        let is_involved = involved.iter().any(|other| self.may_be_one_person(reviewer, other, at));
        if !is_involved {
            return Ok(());
        }
        if member == reviewer {
            return refused("nobody reviews their own access; ask another reviewer".to_owned());
        }
        refused(format!(
            "{member} acts for you, or one person has held the credentials of you both; ask another reviewer"
        ))
    }

    /// Returns `member` and every principal on whose behalf it can act at time `at`.
    ///
    /// An agent acts permanently for its sponsor (`on_behalf_of`), who may have a sponsor too. It
    /// also acts temporarily for each person who has given it a delegation token.
    fn member_and_those_it_acts_for<'a>(
        &'a self,
        member: &'a PrincipalId,
        at: Timestamp,
    ) -> Vec<&'a PrincipalId> {
        // Follow the sponsors. A chain cannot be longer than the number of principals unless it is
        // a cycle, so that length ends the loop.
        let mut involved: Vec<&PrincipalId> = Vec::new();
        let mut next = Some(member);
        while let Some(current) = next
            && involved.len() < self.principals.size()
        {
            involved.push(current);
            next = self.principals.get(current).and_then(|agent| agent.on_behalf_of.as_ref());
        }

        // Add the people whose delegations to `member` have not expired.
        for entry in self.credentials.tokens.outstanding.values() {
            let token = &entry.token;
            if token.principal == *member
                && at < token.expires_at
                && let Some(delegation) = &token.delegation
            {
                involved.push(&delegation.terms.person);
            }
        }
        involved
    }
}
