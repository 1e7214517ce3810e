//! Tests redaction for each message format.

use writ_model::Tag;
use writ_model::mask::{ColumnMask, MaskKind};

use super::*;

/// A detector that knows a few numbers and one person's name.
struct Few(Vec<Tag>);

impl ValueDetector for Few {
    fn tags(&self) -> &[Tag] {
        &self.0
    }

    fn find(&self, text: &[u8], each: &mut dyn FnMut(usize, Range<usize>)) {
        let text = std::str::from_utf8(text).unwrap_or_default();
        for known in ["123-45-6789", "card 4111"] {
            text.match_indices(known).for_each(|(at, _)| each(0, at..at + known.len()));
        }
    }

    fn find_person_names(&self, text: &str, each: &mut dyn FnMut(Range<usize>)) {
        text.match_indices("Ann Lee").for_each(|(at, name)| each(at..at + name.len()));
    }
}

fn masks(columns: &[(&str, &str)]) -> ColumnMasks {
    let mut masks = ColumnMasks::default();
    for (column, tag) in columns {
        let tag = tag.parse().expect("a tag");
        let mask = ColumnMask { kind: MaskKind::Redact, tag };
        masks.insert("public", "customers", column, mask);
    }
    masks
}

fn redact(text: &str) -> String {
    let masked = [
        ("name", "pii.name"),
        ("full_name", "pii.name"),
        ("ssn", "pii.national_id"),
        ("nick", "unclassified"),
    ];
    let mut masks = masks(&masked);
    let tag = "system.sensitive".parse().expect("a tag");
    masks.insert("pg_catalog", "pg_authid", "query", ColumnMask { kind: MaskKind::Redact, tag });
    let hidden = RedactionRules::new(&masks, [0].into());
    redact_message(text, &hidden, &Few(Vec::new())).unwrap_or_else(|| text.to_owned())
}

#[test]
fn values_in_the_same_format_as_a_detected_one_are_redacted() {
    for (text, seen) in [
        ("it is 123-45-6789,885-00-3575, 1-2 and 14:30", "it is ***,***, 1-2 and 14:30"),
        ("885-00-3575 alone is a number of parts", "885-00-3575 alone is a number of parts"),
    ] {
        assert_eq!(redact(text), seen);
    }
}

#[test]
fn masked_column_values_are_redacted_in_every_structured_format() {
    for (text, seen) in [
        (
            r#"{"id":1,"full_name":"Bo","ssn":7,"nick":"b","city":"Rome","name": null}"#,
            r#"{"id":1,"full_name":"***","ssn":"***","nick":"***","city":"Rome","name": null}"#,
        ),
        (
            r#"{"table": "customers", "new": [{"fullName": "Bo", "id": 4}]}"#,
            r#"{"table": "customers", "new": [{"fullName": "***", "id": 4}]}"#,
        ),
        (r#"{"ssn":{"old":"a","new":2}}"#, r#"{"ssn":{"old":"***","new":"***"}}"#),
        (r#"{"row":"{\"ssn\":\"7\"}"}"#, r#"{"row":"{\"ssn\":\"***\"}"}"#),
        (r#""id"=>"1", "ssn"=>"7", "x"=>NULL"#, r#""id"=>"1", "ssn"=>"***", "x"=>NULL"#),
        ("<row><id>1</id><ssn>7</ssn></row>", "<row><id>1</id><ssn>***</ssn></row>"),
        ("changed id=4 full_name=Bo Li age=3", "changed id=4 full_name=*** age=3"),
        (r#"old: (1,"Bo Li",987654321,paid)"#, "old: (1,***,***,paid)"),
        ("{Bo,Li}", "{***,***}"),
    ] {
        assert_eq!(redact(text), seen, "{text}");
    }
}

#[test]
fn detected_values_are_redacted_anywhere_in_a_message() {
    for (text, seen) in [
        ("123-45-6789", "***"),
        ("paid by Ann Lee (123-45-6789) today", "paid by *** (***) today"),
        (r#"{"who":"Ann Lee","n":["123-45-6789"]}"#, r#"{"who":"***","n":["***"]}"#),
        ("416e6e204c6565", "***"),
        ("4,Ann Lee,x", "4,***,x"),
    ] {
        assert_eq!(redact(text), seen, "{text}");
    }
}

#[test]
fn messages_without_sensitive_values_are_unchanged() {
    for text in [
        "",
        "4711",
        "orders,4711,UPDATE",
        "9b2fd2a2-0f6e-4b0e-a6a7-4b1b6e0c1f00",
        r#"{"table":"orders","id":4711,"op":"UPDATE","at":"2026-12-21T03:00:00Z"}"#,
        r#"{"name":"orders_changed","ids":[1,2,3]}"#,
        r#"{"nick":"a doubtful column alone","query":"q"}"#,
        "Not enough of \"Gadget Pro\" in stock (3 left, 5 wanted)",
        "(4711,paid)",
        "cache:user:4711:v3",
        "a { b [ c ( d < e \" f",
        "2fd4e1c67a2d28fced849ee1bb76e7391b93eb12",
    ] {
        assert_eq!(redact(text), text);
    }
}

#[test]
fn unparsable_or_oversized_text_is_redacted_entirely() {
    assert_eq!(redact(&"[{".repeat(PARSE_FAILURES_MAX)), REDACTION_MARKER);
    assert_eq!(redact(&"x".repeat(TEXT_BYTES_MAX + 1)), REDACTION_MARKER);
    let mut text = "7".to_owned();
    for _ in 0..STRING_NESTING_MAX + 3 {
        text = serde_json::json!([text]).to_string();
    }
    assert!(redact(&text).contains(REDACTION_MARKER), "{text}");
    let everything = redact_message("4711", &RedactionRules::redact_all(), &Few(Vec::new()));
    assert_eq!(everything.as_deref(), Some(REDACTION_MARKER));
}

#[test]
fn quoted_values_in_messages_are_redacted() {
    let text = "SQL statement \"INSERT INTO log VALUES ('Ann', 7, '')\"";
    let seen = "SQL statement \"INSERT INTO log VALUES ('***', 7, '')\"";
    assert_eq!(redact_quoted(text, '\'').as_deref(), Some(seen));
    let text = "invalid input syntax for type integer: \"Ann\"";
    let seen = "invalid input syntax for type integer: \"***\"";
    assert_eq!(redact_quoted(text, '"').as_deref(), Some(seen));
    assert_eq!(redact_quoted("PL/pgSQL function f() line 3 at RAISE", '\''), None);
}
