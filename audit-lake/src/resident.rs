//! What the process for SQL really has in memory. The engine asks for most of what it takes, and not for all: a window that looks a million rows
//! back keeps them unseen. Whatever else there is of that kind, the statements that ran while the process grew too large end, and the process
//! goes on with everybody's sessions.

use std::time::Duration;

/// What the process may have, without its program, in bytes. With ingest beside it that is less than a gigabyte.
pub(crate) const RESIDENT_BYTES_MAX: u64 = 600 * 1024 * 1024;
/// A statement is not ended where the process has grown by fewer bytes while it ran: a short question beside a large one gets its answer.
const GROWN_BYTES_MIN: u64 = 64 * 1024 * 1024;
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Says how many bytes a process has; `None`: nobody can tell.
pub(crate) type Resident = fn() -> Option<u64>;

/// Of this process.
pub(crate) fn of_this_process() -> Option<u64> {
    let said = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = said.split(' ').skip(1).map(str::parse::<u64>);
    let (all, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(all.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

/// The least that the process had while a statement ran, in bytes.
struct Least(u64);

impl Least {
    /// Whether the statement ends, now that the process has so many bytes.
    fn is_outgrown(&mut self, now: u64) -> bool {
        self.0 = self.0.min(now);
        now > RESIDENT_BYTES_MAX && now - self.0 >= GROWN_BYTES_MIN
    }
}

/// Returns when a statement that begins now has to end.
pub(crate) async fn outgrown(resident: Resident) {
    let mut least = Least(u64::MAX);
    while !resident().is_some_and(|now| least.is_outgrown(now)) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At which of these sizes, in MiB, a statement ends.
    fn ends_at(sizes: &[u64]) -> Option<u64> {
        let mut least = Least(u64::MAX);
        sizes.iter().copied().find(|size| least.is_outgrown(size * 1024 * 1024))
    }

    #[test]
    fn what_ran_while_the_process_grew_too_large_ends() {
        assert_eq!(ends_at(&[100, 400, 601, 700]), Some(601));
        assert_eq!(ends_at(&[100, 600, 100]), None);
        assert_eq!(ends_at(&[900, 950, 960]), None, "it was large before");
        assert_eq!(ends_at(&[900, 100, 700]), Some(700), "it got what others gave back");
    }
}
