//! The terms under which a user lets an agent act for that user (C6).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::Delegation;

/// A delegation as the log stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedDelegation {
    /// The terms that the token carries.
    #[serde(flatten)]
    pub terms: Delegation,
    /// The id of the person's single sign-on login, or of the token that started a run. The delegation ends when that is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
    /// The labels of a run. They are the client's claims, so policy never sees them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}
