//! The record of an account review.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{GroupName, PrincipalId};

/// The maximum number of accounts in one review. A longer list is split into several reviews.
pub const ACCOUNTS_PER_REVIEW_MAX: usize = 1_000;

/// An account as it was shown to the reviewer, with the reviewer's decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReviewedAccount {
    /// The account's principal.
    pub id: PrincipalId,
    /// Its groups.
    pub groups: BTreeSet<GroupName>,
    /// The principal that it acts for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_behalf_of: Option<PrincipalId>,
    /// True to keep the account, false to disable it.
    pub keep: bool,
    /// The reviewer's note.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}
