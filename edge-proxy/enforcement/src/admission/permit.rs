//! The proofs that a statement may reach the server (E1).

use writ_model::Verdict;

use crate::decision::StatementDecision;

/// Permission to run one statement. Only admission creates a permit, and forwarding consumes it.
#[derive(Debug)]
pub struct Permit {
    grant: Option<UsedGrant>,
}

/// The proof that a statement was admitted under a grant, which [`crate::admit_fetch_under_used_grant`] needs.
#[derive(Debug, Clone, Copy)]
pub struct UsedGrant(());

/// Permission to have the server parse or plan a statement without running it.
#[derive(Debug)]
pub struct PreparePermit(());

impl Permit {
    #[inline]
    pub(super) fn new(decision: &StatementDecision) -> Self {
        Self { grant: matches!(decision.policy.verdict, Verdict::Hold(_)).then_some(UsedGrant(())) }
    }

    /// Returns the grant, if policy held the statement.
    #[must_use]
    pub fn grant(&self) -> Option<UsedGrant> {
        self.grant
    }

    /// Returns the permission to plan the statement before it runs.
    #[must_use]
    pub fn to_prepare_permit(&self) -> PreparePermit {
        PreparePermit(())
    }
}

impl PreparePermit {
    /// Returns `None` if policy refuses the statement. A held statement may be prepared, because nothing runs yet.
    #[inline]
    #[must_use]
    pub fn new(decision: &StatementDecision) -> Option<Self> {
        (!decision.is_denied()).then_some(Self(()))
    }
}
