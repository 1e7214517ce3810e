//! Rejects confusable names (Unicode UTS 39): those that mix scripts or look like an existing name.
//!
//! Only commands are checked. Names that are already in a log stay valid (C1).

use unicode_security::confusable_detection::skeleton;
use unicode_security::{RestrictionLevel, RestrictionLevelDetection};

use crate::types::refusal::Refusal;

/// Returns an error if `name` mixes scripts, or looks like one of the existing names in `known`.
pub fn check_not_confusable<'a>(
    name: &str,
    mut known: impl Iterator<Item = &'a str>,
) -> Result<(), Refusal> {
    // Check each side of an email address separately: анна@example.org is fine.
    if !name.split('@').all(is_single_script) {
        return Err(Refusal::Invalid(format!(
            "`{name}` ({}) mixes letters of several scripts, so it could be mistaken for another name; use a single script",
            escape_non_ascii(name)
        )));
    }
    // Two ASCII names never conflict: `modern` and `modem` are both fine.
    let is_plain = name.is_ascii();
    let like =
        known.find(|known| !(is_plain && known.is_ascii()) && is_confusable_with(name, known));
    like.map_or(Ok(()), |like| {
        Err(Refusal::Conflict(format!(
            "`{name}` looks like `{like}`, which already exists; choose another name"
        )))
    })
}

fn is_single_script(part: &str) -> bool {
    let letters: String = part.chars().filter(|c| c.is_alphanumeric()).collect();
    // Japanese, Chinese and Korean are written with Latin letters among them; nothing there looks like a Latin letter.
    letters.check_restriction_level(RestrictionLevel::HighlyRestrictive)
}

#[cold]
fn is_confusable_with(name: &str, known: &str) -> bool {
    name != known && skeleton(name).eq(skeleton(known))
}

/// Escapes non-ASCII characters, to reveal those that only look like ASCII.
fn escape_non_ascii(name: &str) -> String {
    let shown = |c: char| if c.is_ascii() { c.to_string() } else { c.escape_unicode().to_string() };
    name.chars().map(shown).collect()
}
