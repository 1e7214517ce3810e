//! Detects sensitive data embedded in free text. Because free text can hold anything, one match in
//! any sample is enough.

use std::sync::LazyLock;

use crate::scan::Scanner;
use crate::tags::DataCategory;

static SCANNER: LazyLock<Scanner> = LazyLock::new(Scanner::new);

/// Returns the category of each sensitive value in `text`.
pub(crate) fn categories_in(text: &str) -> impl Iterator<Item = DataCategory> {
    // An IP or MAC address alone does not make text personal. Logs are full of them.
    let kinds = SCANNER.find(text.as_bytes()).map(|found| found.kind);
    kinds.filter(|kind| !matches!(kind, DataCategory::Ip | DataCategory::Mac))
}

/// Returns true if `text` has any value that the scanner recognizes.
pub(crate) fn has_recognized_value(text: &str) -> bool {
    SCANNER.find(text.as_bytes()).next().is_some()
}

/// Returns the most sensitive category found in `text`.
pub(crate) fn most_sensitive_category(text: &str) -> Option<DataCategory> {
    let mut worst = None;
    for kind in categories_in(text) {
        match kind {
            DataCategory::Key | DataCategory::Password => return Some(DataCategory::Key),
            _ => worst = Some(DataCategory::FreeText),
        }
    }
    worst
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn personal_data_and_secrets_are_found_in_free_text() {
        for (text, kind) in [
            ("customer asked us to call +49 170 1234567 back", DataCategory::FreeText),
            ("call (415) 555-2671 after lunch", DataCategory::FreeText),
            ("reach me at dana.k@example.org.", DataCategory::FreeText),
            ("SSN is 123-45-6789, please update", DataCategory::FreeText),
            ("paid with 4111 1111 1111 1111 yesterday", DataCategory::FreeText),
            ("my visa 4111111111111111 was declined", DataCategory::FreeText),
            ("refund to DE89 3704 0044 0532 0130 00 please", DataCategory::FreeText),
            ("key sk_live_4eC39HqLyjWDarjtT1zdp7dc leaked", DataCategory::Key),
            ("his password: hunter2!", DataCategory::Key),
            ("use postgres://app:s3cret@db/shop", DataCategory::Key),
            ("API_KEY=abc123def456", DataCategory::Key),
            ("AKIAIOSFODNN7EXAMPLE is in the repo", DataCategory::Key),
            (r#"{"password": "corr3ct-horse"}"#, DataCategory::Key),
            ("Authorization: Bearer abcdef0123456789abcdef", DataCategory::Key),
        ] {
            assert_eq!(most_sensitive_category(text), Some(kind), "{text}");
        }
    }

    #[test]
    fn harmless_free_text_has_no_category() {
        for text in [
            "order ORD-2024-000123 shipped with 1Z999AA10123456784",
            "customer 4532015112830366123 did not answer", // a long id, no word beside it
            "password reset requested, token expired",
            "the password is required",
            "see https://example.org/a/b?c=d and git@github.com:writ/writ.git",
            "delivered 2024-03-01 between 10:00 and 12:00, 3 parcels at 19.99",
            "id 550e8400-e29b-41d4-a716-446655440000, version 10.2.14",
            "icon@2x.png is missing",
        ] {
            assert_eq!(most_sensitive_category(text), None, "{text}");
        }
    }
}
