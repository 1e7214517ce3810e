//! Which refused logins are recorded. Anybody on the network can make one, and nobody may fill the lake with them.

use std::time::{Duration, Instant};

use writ_audit::ConnectionRefused;

/// So many are recorded in a [`PERIOD`]; the next record says how many others there were.
const RECORDED_MAX: u32 = 60;
const PERIOD: Duration = Duration::from_secs(60);
/// So much stays of each text, in bytes: strangers choose them.
const TEXT_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// When the period began, and how many were recorded in it.
    period: Option<(Instant, u32)>,
    unrecorded: u64,
}

impl Refusals {
    /// What is to be recorded of one that happens `now`.
    pub(super) fn count(
        &mut self,
        mut refused: ConnectionRefused,
        now: Instant,
    ) -> Option<ConnectionRefused> {
        self.period.take_if(|(began, _)| now - *began >= PERIOD);
        let (_, recorded) = self.period.get_or_insert((now, 0));
        if *recorded == RECORDED_MAX {
            self.unrecorded += 1;
            return None;
        }
        *recorded += 1;
        for text in [&mut refused.user, &mut refused.database, &mut refused.reason] {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        if let more @ 1.. = std::mem::take(&mut self.unrecorded) {
            refused.reason += &format!("; before it {more} others were refused");
        }
        Some(refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_not_kept() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        let (client_address, database, sqlstate) = Default::default();
        let (user, reason) = ("€".repeat(3_000), "no token".to_owned());
        let one = ConnectionRefused { client_address, user, database, sqlstate, reason };
        assert_eq!((0..1_000).filter_map(|_| refusals.count(one.clone(), now)).count(), 60);
        for reason in ["no token; before it 940 others were refused", "no token"] {
            let next = refusals.count(one.clone(), now + PERIOD).expect("recorded");
            assert_eq!((next.user.len(), &*next.reason), (255, reason));
        }
    }
}
