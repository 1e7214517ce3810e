//! Records refused commands in the log, so that auditors can see who attempted what. A rate limit
//! keeps one principal from flooding the log.

use std::collections::HashMap;
use std::fmt;
use std::fmt::Write;

use parking_lot::Mutex;
use writ_control_core::{Command, TEXT_BYTES_MAX, identity};
use writ_model::{DurationMs, Timestamp};

/// Maximum number of refusals recorded per principal within [`RATE_LIMIT_WINDOW`]. The next recorded refusal
/// counts those that were omitted.
const REFUSALS_PER_WINDOW_MAX: u32 = 10;
const RATE_LIMIT_WINDOW: DurationMs = DurationMs::from_seconds(60 * 60);
/// A command's name lies within this many leading bytes of its `Debug` output.
const NAME_BYTES_MAX: usize = 80;

/// The refusals of one principal in the current window.
#[derive(Debug)]
struct RefusalWindow {
    started_at: Timestamp,
    recorded_count: u32,
    suppressed: u64,
}

/// The rate limiter for recording refusals, by principal or by login method.
#[derive(Debug, Default)]
pub(crate) struct RefusalRateLimiter(Mutex<HashMap<String, RefusalWindow>>);

/// A writer that keeps only the beginning of its input.
struct PrefixWriter(String);

impl Write for PrefixWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.push_str(text);
        if self.0.len() < NAME_BYTES_MAX { Ok(()) } else { Err(fmt::Error) }
    }
}

/// Returns a command's name, such as `set groups`, without any of its arguments.
pub(crate) fn command_name(command: &Command) -> String {
    let mut begin = PrefixWriter(String::new());
    // The write fails on purpose once there are enough bytes.
    let _ = write!(begin, "{command:?}");
    let mut words = begin.0.split(|letter: char| !letter.is_ascii_alphanumeric());
    let first = words.next().unwrap_or_default();
    let second = words.next().unwrap_or_default();
    let variant = if second.is_empty() { first } else { second };
    let mut name = String::new();
    for letter in variant.chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push(' ');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

impl RefusalRateLimiter {
    /// Returns the command that records in the event log that `who` was refused `command`, or
    /// `None` if the refusal must not be recorded.
    ///
    /// To keep a sender from flooding the log, only a limited number of its refusals is recorded in
    /// each time window. The others are counted, and the next record reports their number.
    pub(crate) fn refusal_command_if_under_limit(
        &self,
        who: &str,
        command: String,
        reason: String,
        at: Timestamp,
    ) -> Option<Command> {
        // Forget the windows that have ended, unless they have suppressed refusals to report.
        let mut windows = self.0.lock();
        windows.retain(|_, window| {
            window.suppressed > 0 || window.started_at.plus(RATE_LIMIT_WINDOW) > at
        });

        // Find the sender's window, and restart it if it has ended.
        let new_window = || RefusalWindow { started_at: at, recorded_count: 0, suppressed: 0 };
        let window = windows.entry(who.to_owned()).or_insert_with(new_window);
        if !(window.started_at..window.started_at.plus(RATE_LIMIT_WINDOW)).contains(&at) {
            window.started_at = at;
            window.recorded_count = 0;
        }

        if window.recorded_count >= REFUSALS_PER_WINDOW_MAX {
            window.suppressed += 1;
            return None;
        }

        // The record also reports how many refusals were suppressed since the previous one.
        window.recorded_count += 1;
        let unnamed = std::mem::take(&mut window.suppressed);
        Some(Command::Identity(identity::IdentityCommand::NoteRefused { command, reason, unnamed }))
    }
}

/// Truncates a reason from outside to the stored length.
pub(crate) fn truncate_reason(reason: &str) -> String {
    reason.chars().take(TEXT_BYTES_MAX / 4).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_logging_is_rate_limited_and_counts_suppressed_refusals() {
        let id = "user:dana".parse().expect("id");
        let groups = identity::IdentityCommand::SetGroups { id, groups: [].into() };
        let name = command_name(&Command::Identity(groups));
        assert_eq!(name, "set groups");
        let refused = RefusalRateLimiter::default();
        let note = |at: i64| {
            refused.refusal_command_if_under_limit(
                "user:dana",
                name.clone(),
                "no".to_owned(),
                Timestamp(at),
            )
        };
        assert_eq!((0..100).filter_map(note).count(), 10);
        let later = note(3_600_000_001).expect("noted");
        let Command::Identity(identity::IdentityCommand::NoteRefused { unnamed, .. }) = later
        else {
            panic!("{later:?}")
        };
        assert_eq!(unnamed, 90);
    }
}
