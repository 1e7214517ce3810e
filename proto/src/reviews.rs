//! Questions about the items of access reviews.

use crate::v1;

impl v1::ReviewItem {
    /// Returns true if somebody must still act on the membership.
    #[must_use]
    pub fn is_open(&self) -> bool {
        matches!(self.status.as_str(), "waiting" | "awaiting_provider")
    }

    /// Returns true if the item is open after its due date. `now` is in microseconds since the Unix epoch.
    #[must_use]
    pub fn is_overdue(&self, now: i64) -> bool {
        self.is_open() && self.due_at_micros < now
    }
}
