//! Tracks the time since the last contact with the control plane, even if the system clock changes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use prost::Message;
use writ_model::{DurationMs, Epoch, Timestamp};

/// The maximum amount by which the control plane's clock may be ahead of this machine's.
const CLOCK_AHEAD_MAX: DurationMs = DurationMs::from_seconds(300);

/// The minimum interval between writes to disk. After a restart, the configuration may appear older
/// by this much.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// The last time that the control plane confirmed that this node's configuration is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastContact {
    /// The wall-clock time of the contact.
    pub at: Timestamp,
    /// The monotonic time of the contact. Without it, a wall clock that was briefly ahead would
    /// hide staleness for hours (E5).
    instant: Instant,
}

impl LastContact {
    /// Returns the value for no contact yet, which exceeds any staleness limit.
    #[must_use]
    pub fn never() -> Self {
        Self::just_now(Timestamp::default())
    }

    /// Returns a contact that happened just now, at wall-clock time `at`.
    #[must_use]
    pub fn just_now(at: Timestamp) -> Self {
        Self { at, instant: Instant::now() }
    }

    /// Returns the contact implied by a stored configuration signed at `issued_at`. A time too far
    /// in the future counts as no contact.
    #[must_use]
    pub fn from_signing_time(issued_at: Timestamp, now: Timestamp) -> Self {
        if issued_at > now.plus(CLOCK_AHEAD_MAX) {
            Self::never()
        } else {
            Self::just_now(issued_at)
        }
    }

    /// Returns the time of the contact relative to `now`, using whichever of the two clocks shows
    /// more elapsed time.
    #[must_use]
    pub fn effective_time(&self, now: Timestamp) -> Timestamp {
        let micros = i64::try_from(self.instant.elapsed().as_micros()).unwrap_or(i64::MAX);
        self.at.min(Timestamp(now.0.saturating_sub(micros)))
    }
}

/// The on-disk form of the last contact.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct StoredContact {
    /// The epoch that the control plane confirmed as the latest.
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(int64, tag = "2")]
    at_micros: i64,
}

/// Persists the last contact across restarts. The signature only shows when a configuration was
/// created, which may be days ago (E5).
#[derive(Debug)]
pub(super) struct LastContactFile {
    path: PathBuf,
    last_saved: Option<(Epoch, Instant)>,
}

impl LastContactFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, last_saved: None }
    }

    /// Writes the contact to disk, unless this epoch was written recently. A failed write only
    /// makes the configuration appear older after a restart.
    pub(super) fn save_if_due(&mut self, epoch: Epoch, contact: LastContact) {
        let lately = |(of, at): &(Epoch, Instant)| *of == epoch && at.elapsed() < SAVE_INTERVAL;
        if self.last_saved.as_ref().is_some_and(lately) {
            return;
        }
        let row = StoredContact { epoch: epoch.0, at_micros: contact.at.0 };
        // No fsync: a partial file is treated as missing.
        if let Err(error) = std::fs::write(&self.path, row.encode_to_vec()) {
            tracing::debug!(%error, "could not save the time of the last control plane contact");
        }
        self.last_saved = Some((epoch, Instant::now()));
    }

    /// Returns the last time that `epoch` was confirmed as the latest. Falls back to `signed`, its
    /// signing time.
    pub(super) fn load_for_epoch(
        &self,
        epoch: Epoch,
        signed: Timestamp,
        now: Timestamp,
    ) -> LastContact {
        let signed = LastContact::from_signing_time(signed, now);
        let row = std::fs::read(&self.path).ok();
        let row = row.and_then(|bytes| StoredContact::decode(bytes.as_slice()).ok());
        match row.filter(|row| row.epoch == epoch.0) {
            Some(row) => {
                let kept = LastContact::from_signing_time(Timestamp(row.at_micros), now);
                if kept.at > signed.at { kept } else { signed }
            }
            None => signed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000);
    const HOUR: DurationMs = DurationMs::from_seconds(3_600);

    #[test]
    fn a_wall_clock_that_ran_ahead_does_not_hide_staleness() {
        let contact = LastContact::just_now(NOW.plus(HOUR));
        assert!(contact.effective_time(NOW) <= NOW, "it was right again afterwards");
        assert_eq!(
            LastContact::just_now(NOW).effective_time(NOW.plus(HOUR)),
            NOW,
            "it grows old by the clock too"
        );
    }

    #[test]
    fn a_signing_time_far_in_the_future_counts_as_no_contact() {
        assert_eq!(LastContact::from_signing_time(NOW.plus(HOUR), NOW).at, Timestamp::default());
        let ahead = NOW.plus(DurationMs::from_seconds(10));
        assert_eq!(LastContact::from_signing_time(ahead, NOW).at, ahead, "clocks differ a little");
    }

    #[test]
    fn the_last_contact_survives_a_restart_unless_its_file_is_invalid() {
        let dir = tempfile::tempdir().expect("a directory");
        let keeper = || LastContactFile::new(dir.path().join("last-contact.pb"));
        let signed = Timestamp(NOW.0 - 48 * 3_600_000_000);
        let epoch = Epoch(7);
        let since = |epoch, now| keeper().load_for_epoch(epoch, signed, now).at;
        assert_eq!(since(epoch, NOW), signed, "control: nothing was kept");
        keeper().save_if_due(epoch, LastContact::just_now(NOW));
        assert_eq!(since(epoch, NOW.plus(HOUR)), NOW);
        assert_eq!(since(Epoch(6), NOW), signed, "it was said of another configuration");
        assert_eq!(since(epoch, Timestamp(NOW.0 - 3_600_000_000)), signed, "it is from the future");
        std::fs::write(dir.path().join("last-contact.pb"), b"\xff").expect("written");
        assert_eq!(since(epoch, NOW), signed, "half a file is none");
    }

    #[test]
    fn last_contact_writes_are_throttled_unless_the_epoch_changes() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut keeper = LastContactFile::new(dir.path().join("last-contact.pb"));
        let contact_time = |keeper: &LastContactFile, epoch| {
            keeper.load_for_epoch(epoch, Timestamp(0), NOW.plus(HOUR)).at
        };
        keeper.save_if_due(Epoch(1), LastContact::just_now(NOW));
        keeper.save_if_due(Epoch(1), LastContact::just_now(NOW.plus(HOUR)));
        assert_eq!(contact_time(&keeper, Epoch(1)), NOW, "a moment ago");
        keeper.save_if_due(Epoch(2), LastContact::just_now(NOW.plus(HOUR)));
        assert_eq!(contact_time(&keeper, Epoch(2)), NOW.plus(HOUR), "of another one at once");
    }
}
