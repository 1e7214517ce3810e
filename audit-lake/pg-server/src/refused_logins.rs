//! Rate-limits the recording of refused logins. Anyone on the network can cause one, and must not
//! be able to fill the lake with them.

use std::time::Duration;

use writ_audit::record::ConnectionRefused;

/// The number of refusals recorded per [`RATE_LIMIT_PERIOD`]. Of the rest, only the last is recorded, with
/// their count, when the period ends.
const RECORDS_PER_PERIOD_MAX: u64 = 60;
pub(super) const RATE_LIMIT_PERIOD: Duration = Duration::from_secs(60);
/// The length to which client-supplied names are truncated, in bytes. It is PostgreSQL's limit, and
/// shorter than any token.
pub(super) const NAME_BYTES_MAX: usize = 63;
/// The length to which the reason is truncated, in bytes. The reason may quote the client.
const REASON_BYTES_MAX: usize = 256;

/// The refused logins of one period.
#[derive(Debug, Default)]
pub(super) struct RefusalLimiter {
    count: u64,
    /// The latest refusal that was not recorded.
    last: Option<ConnectionRefused>,
}

impl RefusalLimiter {
    /// Counts a refusal. Returns it, truncated, if it should be recorded.
    pub(super) fn count_and_rate_limit_refusal(
        &mut self,
        mut refused: ConnectionRefused,
    ) -> Option<ConnectionRefused> {
        let ConnectionRefused { user, database, reason, .. } = &mut refused;
        for (text, most) in
            [(user, NAME_BYTES_MAX), (database, NAME_BYTES_MAX), (reason, REASON_BYTES_MAX)]
        {
            text.truncate(text.floor_char_boundary(most));
        }
        self.count += 1;
        self.last = Some(refused);
        self.last.take_if(|_| self.count <= RECORDS_PER_PERIOD_MAX)
    }

    /// Returns the summary to record at the end of the period. The count starts the reason, where a
    /// client cannot forge it.
    pub(super) fn into_suppressed_refusals_summary(self) -> Option<ConnectionRefused> {
        let last = self.last?;
        let reason = format!(
            "the last of {} more in a minute, {}",
            self.count - RECORDS_PER_PERIOD_MAX,
            last.reason
        );
        Some(ConnectionRefused { reason, ..last })
    }
}
