//! Approvals (C4): requests, votes, and the grants that they become.

use writ_model::{ApprovalId, BindingDigest};

pub mod ahead;
pub mod approval;
pub mod decide;
pub mod evolve;
pub mod join;
pub mod seats;

use approval::ApprovalRequest;
pub(crate) use decide::decide;

/// What can be asked about approvals.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// `id` is fresh; where the idempotency key is known, or the session joins a request, `id` is not used.
    RequestApproval {
        id: ApprovalId,
        request: Box<ApprovalRequest>,
    },
    /// A statement that is one of a change that was approved before it runs.
    RunOfChange {
        change: ApprovalId,
        place: u32,
        /// How many statements after that one are in the same query string.
        places_after: u32,
        request: Box<ApprovalRequest>,
    },
    /// `sessions`: how many waiting sessions the voter saw. `follow_up` is fresh: those that came after wait there.
    Vote {
        id: ApprovalId,
        approve: bool,
        sessions: Option<u32>,
        reason: String,
        follow_up: ApprovalId,
    },
    /// `key`: the idempotency key that the session asked with, here and below.
    UseGrant {
        id: ApprovalId,
        key: String,
        binding_digest: BindingDigest,
        /// The edge will say when what runs with it is over.
        end_is_told: bool,
    },
    /// What a session ran with an approval is over. No `id`: the edge's process began anew, and with it ended all that ran there.
    FinishApproval {
        id: Option<ApprovalId>,
        key: String,
    },
    CancelApproval {
        id: ApprovalId,
        key: String,
        reason: String,
    },
    RevokeApproval {
        id: ApprovalId,
        reason: String,
    },
    /// Ends what is due; only the system.
    ExpireDue,
}
