//! The terms under which a user lets an agent act for that user (C6).

use serde::{Deserialize, Serialize};
use writ_model::Delegation;

/// A delegation as the log stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedDelegation {
    /// The terms that the token carries.
    #[serde(flatten)]
    pub terms: Delegation,
    /// The id of the person's single sign-on login. The delegation ends when that login does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
}
