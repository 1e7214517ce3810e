//! Tests of names that look like other names.

use writ_control_core::{Refusal, check_not_confusable};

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
