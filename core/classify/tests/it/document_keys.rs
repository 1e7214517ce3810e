//! Tests of the harmless keys of JSON documents.

use writ_classify::{ColumnFinding, classify_table};

use crate::common::{BASE62, Numbers, column, rows};

/// Classifies a column of documents that have an e-mail address and the entries that `make` returns.
fn classify_documents(name: &str, mut make: impl FnMut(&mut Numbers) -> String) -> ColumnFinding {
    let documents = rows(|n| format!(r#"{{"to": "u{}@example.org", {}}}"#, n.digits(4), make(n)));
    classify_table(&[column("jobs", name, "jsonb", documents)]).remove(0)
}

fn harmless_keys(make: impl FnMut(&mut Numbers) -> String) -> Vec<String> {
    classify_documents("args", make).keys.harmless.into_iter().collect()
}

#[test]
fn codes_numbers_and_flags_are_harmless_at_any_depth() {
    let keys = harmless_keys(|n| {
        format!(
            r#""state": "{}", "seen_at": 1799000000, "user_id": {}, "alerts": {{"email": true}}, "tags": ["new"], "items": [{{"count": 2}}]"#,
            n.pick(&["ready", "failed"]),
            n.below(5_000)
        )
    });
    assert_eq!(keys, ["alerts.email", "items.*.count", "seen_at", "state", "tags.*", "user_id"]);
}

#[test]
fn sensitive_and_uncertain_values_are_not_harmless() {
    let entries: [fn(&mut Numbers) -> String; 15] = [
        |n| format!(r#""ref": "{}""#, n.pick(&["4111111111111111", "5555555555554444"])),
        |n| format!(r#""pin": "{}""#, n.digits(4)),
        |n| format!(r#""who": "W{}""#, n.token(&BASE62[36..], 6).to_lowercase()),
        |n| {
            format!(
                r#""loc": [37.{}, -122.{}]"#,
                1 + 2 * n.below(400) + 100,
                101 + 2 * n.below(400)
            )
        },
        |n| format!(r#""via": 1250555{}"#, n.digits(4)),
        |n| format!(r#""reach_at": 250555{}"#, n.digits(4)),
        |n| format!(r#""code": 1{}"#, n.digits(5)),
        |n| format!(r#""salary": {}"#, n.below(90_000)),
        |n| format!(r#""peer": "198.51.100.{}""#, n.below(250)),
        |n| format!(r#""who": "{}""#, n.pick(&["Anna Smith", "Zbigniew Wrobel"])),
        |n| format!(r#""handle": "{}""#, n.token(&BASE62[36..], 9)),
        |n| format!(r#""remark": "call again in {} days""#, n.below(900)),
        |n| format!(r#""address": {{"floor": {}}}"#, n.below(9)),
        |n| format!(r#""change": {{"field": "salary", "new": {}}}"#, n.below(90_000)),
        |_| r#""diagnosis": true"#.to_owned(),
    ];
    for make in entries {
        let keys = harmless_keys(|n| format!(r#""attempts": 1, {}"#, make(n)));
        assert_eq!(keys, ["attempts"], "{}", make(&mut Numbers::new(1)));
    }
}

#[test]
fn keys_that_are_data_are_not_harmless() {
    let entries: [fn(&mut Numbers) -> String; 8] = [
        |_| r#""ann@example.org": 1"#.to_owned(),
        |_| r#""4711": {"count": 1}"#.to_owned(),
        |_| r#""user_17": 1"#.to_owned(),
        |_| r#""cus_Nf7aQ2bX": 1"#.to_owned(),
        |n| format!(r#""{}": 1"#, n.token(&BASE62[36..], 9)),
        |_| r#""votes": {"anna": 1, "david": 2}"#.to_owned(),
        |_| r#""votes_by_user": {"jsmith": 1}"#.to_owned(),
        |n| {
            format!(r#""votes": {{"{}": 1}}"#, n.pick(&["jsmith", "kdoe", "mlee", "tfox", "rkhan"]))
        },
    ];
    for make in entries {
        let keys = harmless_keys(|n| format!(r#""attempts": 1, {}"#, make(n)));
        assert_eq!(keys, ["attempts"], "{}", make(&mut Numbers::new(1)));
    }
}

#[test]
fn a_column_whose_name_is_sensitive_has_no_harmless_keys() {
    let finding = classify_documents("home_address", |_| r#""attempts": 1"#.to_owned());
    assert!(finding.tag.is_some() && finding.keys.harmless.is_empty());
}

#[test]
fn a_secret_under_a_key_tags_the_column() {
    let finding =
        classify_documents("args", |n| format!(r#""otp_secret": "{}""#, n.token(BASE62, 16)));
    let mut tags = finding.tag.iter().chain(&finding.other_tags);
    assert!(tags.any(|tag| tag.as_str().starts_with("secret.")), "{finding:?}");
}
