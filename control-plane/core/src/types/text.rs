//! Limits the texts in commands and settings.

use super::refusal::Refusal;

/// The maximum length of free text in a command, such as a reason or a display name, in bytes.
pub const TEXT_BYTES_MAX: usize = 4_096;

pub(crate) fn check_length(what: &str, text: &str) -> Result<(), Refusal> {
    if text.len() <= TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "{what} has {} bytes; shorten it to at most {TEXT_BYTES_MAX}",
        text.len()
    )))
}

/// Checks that a setting is neither empty nor too long.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), Refusal> {
    if text.is_empty() {
        return Err(Refusal::Invalid(format!("{what} must not be empty")));
    }
    check_length(what, text)
}
