//! Rejects confusable names (Unicode UTS 39): those that mix scripts or look like an existing name.
//!
//! Only commands are checked. Names that are already in a log stay valid (C1).

use unicode_security::confusable_detection::skeleton;
use unicode_security::{RestrictionLevel, RestrictionLevelDetection};

use crate::refusal::Refusal;

/// Returns an error if `name` mixes scripts, or looks like one of the existing names in `known`.
pub(crate) fn check_not_confusable<'a>(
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

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [&str; 3] = ["dbora", "modem", "анна"];

    fn check(name: &str) -> Result<(), Refusal> {
        check_not_confusable(name, KNOWN.into_iter())
    }

    #[test]
    fn mixed_script_and_lookalike_names_are_refused() {
        let mixed = check("db\u{43e}ra").expect_err("a Cyrillic о").to_string();
        assert!(mixed.contains(r"db\u{43e}ra"), "{mixed}");
        // Greek, full-width and mathematical letters; then wholly Cyrillic, and Latin that looks like Cyrillic.
        for name in ["dan\u{3b1}", "\u{ff44}ana", "\u{1d41d}ana", "m\u{3bf}dem"] {
            assert!(matches!(check(name), Err(Refusal::Invalid(_))), "{name}");
        }
        let whole = check_not_confusable("\u{430}\u{441}\u{435}", ["ace"].into_iter());
        assert!(matches!(whole, Err(Refusal::Conflict(_))), "{whole:?}");
    }

    #[test]
    fn single_script_names_are_accepted() {
        let names = [
            "dana",
            "modern",
            "dbora",
            "анна",
            "Ζωή",
            "josé",
            "łukasz",
            "田中",
            "tanaka.田中",
            "김민수",
        ];
        for name in names.into_iter().chain([
            "عمر",
            "विक्रम",
            "анна@example.org",
            "orders-prod",
            "dana_2",
            "a/b.c",
        ]) {
            assert_eq!(check(name), Ok(()), "{name}");
        }
    }
}
