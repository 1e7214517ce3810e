//! Which refused logins are recorded. Anybody on the network can make one, and nobody may fill the lake with them.

use std::time::Duration;

use writ_audit::ConnectionRefused;

/// So many are recorded in a [`PERIOD`], and at its end the last one, with the number of the others.
const RECORDED_MAX: u64 = 60;
pub(super) const PERIOD: Duration = Duration::from_secs(60);
/// So much stays of a name that a client gives, in bytes: what PostgreSQL keeps, and less than any token.
pub(super) const NAME_BYTES_MAX: usize = 63;
/// And of the reason, which may quote the client.
const REASON_BYTES_MAX: usize = 256;

/// Those of one period.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    count: u64,
    /// Of those that are not recorded.
    last: Option<ConnectionRefused>,
}

impl Refusals {
    /// What is to be recorded of one more.
    pub(super) fn count(&mut self, mut refused: ConnectionRefused) -> Option<ConnectionRefused> {
        let ConnectionRefused { user, database, reason, .. } = &mut refused;
        for (text, most) in
            [(user, NAME_BYTES_MAX), (database, NAME_BYTES_MAX), (reason, REASON_BYTES_MAX)]
        {
            text.truncate(text.floor_char_boundary(most));
        }
        self.count += 1;
        self.last = Some(refused);
        self.last.take_if(|_| self.count <= RECORDED_MAX)
    }

    /// What is to be recorded at the end of the period. The number stands first, where no client can put one.
    pub(super) fn rest(self) -> Option<ConnectionRefused> {
        let last = self.last?;
        let reason =
            format!("the last of {} more in a minute, {}", self.count - RECORDED_MAX, last.reason);
        Some(ConnectionRefused { reason, ..last })
    }
}
