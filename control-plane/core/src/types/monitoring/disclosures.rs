//! The searches in the disclosure index.

use serde::{Deserialize, Serialize};
use writ_model::PrincipalId;

/// A search in the disclosure index. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "question", deny_unknown_fields)]
pub enum DisclosureSearch {
    /// Who saw these values? The log has only their number.
    Disclosed {
        /// The number of values.
        value_count: usize,
    },
    /// Whose data did this principal see?
    Exposure {
        /// The principal.
        principal: PrincipalId,
    },
}
