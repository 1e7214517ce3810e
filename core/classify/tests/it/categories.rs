//! Categories that depend on the table, encoded values, and telephone numbers in national formats.

use base64::Engine as _;
use writ_classify::{ColumnSample, DataCategory, Scanner, classify_table};

use crate::common::{BASE62, column, rows};

/// Returns the tag of the last column, or `-`.
fn last_column_tag(columns: &[ColumnSample]) -> String {
    let last = classify_table(columns).pop().expect("a column");
    last.tag.map_or("-".to_owned(), |tag| tag.to_string())
}

fn emails() -> Vec<String> {
    rows(|n| format!("user{}@example.org", n.digits(4)))
}

fn one_of(words: &[&str]) -> Vec<String> {
    rows(|n| n.pick(words).to_owned())
}

#[test]
fn column_category_depends_on_table_name_and_sibling_columns() {
    let amounts = || rows(|n| format!("1{}", n.digits(3)));
    let tokens = || rows(|n| n.token(&BASE62[..16], 32));
    let codes = || rows(|n| format!("3{}-{}-{}", n.digits(4), n.digits(7), n.digits(1)));
    let signed = || rows(|n| format!(".eJx{}:1tAbCd:{}", n.token(BASE62, 90), n.token(BASE62, 43)));
    let expiry = || rows(|n| format!("0{}/2{}", 1 + n.below(9), n.digits(1)));
    let person = Some(("email", "text", emails()));
    let pay = Some(("salary", "int4", amounts()));
    for (table, beside, name, kind, values, expected) in [
        ("accounts", &person, "gender", "status_enum", one_of(&["m", "f"]), "pii.gender"),
        ("shoes", &None, "gender", "text", one_of(&["m", "f"]), "-"),
        ("visas", &None, "nationality", "text", one_of(&["DE", "FR"]), "pii.nationality"),
        ("contracts", &pay, "bonus", "numeric", amounts(), "pii.salary"),
        ("contracts", &pay, "equity_units", "int4", amounts(), "pii.salary"),
        ("coupons", &None, "bonus", "numeric", amounts(), "-"),
        ("payments", &None, "card_exp", "text", expiry(), "payment.card_expiry"),
        ("cards", &None, "exp_year", "int4", amounts(), "payment.card_expiry"),
        ("gift_cards", &None, "expiry", "text", expiry(), "-"),
        ("sessions", &None, "id", "text", tokens(), "secret.key"),
        ("refresh_tokens", &None, "value", "text", tokens(), "secret.key"),
        ("django_session", &None, "session_data", "text", signed(), "secret.key"),
        ("sessions", &None, "payload", "text", Vec::new(), "secret.key"),
        ("session", &None, "sess", "json", one_of(&["{\"cart\": 1}"]), "secret.key"),
        ("training_sessions", &None, "data", "json", one_of(&["{\"laps\": 1}"]), "-"),
        ("commits", &None, "id", "text", tokens(), "-"),
        (
            "absences",
            &None,
            "reason",
            "text",
            one_of(&["vacation", "chemotherapy"]),
            "health.diagnosis",
        ),
        ("absences", &None, "reason", "text", one_of(&["vacation", "training"]), "-"),
        ("staff_file", &person, "cnic", "text", codes(), "unclassified"),
        ("staff_file", &person, "order_no", "text", codes(), "-"),
        ("parts", &None, "cnic", "text", codes(), "-"),
    ] {
        let beside = beside.clone().map(|(name, kind, values)| column(table, name, kind, values));
        let columns: Vec<_> =
            beside.into_iter().chain([column(table, name, kind, values)]).collect();
        assert_eq!(last_column_tag(&columns), expected, "{table}.{name}");
    }
}

#[test]
fn undecodable_columns_and_encoded_personal_data_are_tagged() {
    let base64 = |text: &String| base64::engine::general_purpose::STANDARD.encode(text);
    let each = |values: Vec<String>, encode: &dyn Fn(&String) -> String| {
        values.iter().map(encode).collect()
    };
    for (kind, values, expected) in [
        ("bytea", rows(|n| format!("\\x{}", n.digits(12))), "unclassified"),
        ("public.blob", rows(|n| format!("\\x{}", n.digits(12))), "unclassified"),
        ("public.pair", rows(|n| format!("(x,\"\\\\x{}\")", n.digits(12))), "unclassified"),
        ("jsonb", each(emails(), &|v| format!("{{\"v\": \"{}\"}}", base64(v))), "pii.free_text"),
        ("jsonb", rows(|n| format!("{{\"v\": \"{}\"}}", n.token(&BASE62[..16], 32))), "-"),
        ("tsvector", one_of(&["'liam':1 'smith':2"]), "unclassified"),
        ("text", each(emails(), &|v| hex::encode(v)), "pii.free_text"),
        ("text", each(emails(), &|v| v.replace('@', "%40")), "pii.free_text"),
        ("text", each(one_of(&["Liam Smith", "Emma Novak"]), &base64), "unclassified"),
        ("text", rows(|n| n.token(&BASE62[..16], 32)), "-"),
        ("text", one_of(&["delivered", "returned"]), "-"),
    ] {
        let first = values[0].clone();
        assert_eq!(
            last_column_tag(&[column("events", "extra", kind, values)]),
            expected,
            "{first}"
        );
    }
}

#[test]
fn national_phone_numbers_are_found_in_text() {
    let scanner = Scanner::new();
    let found = |text: &'static str| {
        let phone = scanner.find(text.as_bytes()).find(|found| found.kind == DataCategory::Phone);
        phone.map(|found| &text[found.range])
    };
    for (text, number) in [
        ("reach us at 0049/5235/3-00 please", Some("0049/5235/3-00")),
        ("his line is 0033/1/34317000", Some("0033/1/34317000")),
        ("evenings on 06 12 34 56 78, thanks", Some("06 12 34 56 78")),
        ("Tel. 030 23125 148 (office)", Some("030 23125 148")),
        ("try (0)20 7946 0958 ext 12", Some("(0)20 7946 0958")),
        ("the desk is 020 7946 0958", Some("020 7946 0958")),
        ("mobile 612 345 678", Some("612 345 678")),
        ("lot 0049-5235-3 of batch 17", None),
        ("call on 2026-11-21 08:39", None),
        ("due 01/02/2026 10:00", None),
        ("sum 12 045 678 900,90 in total", None),
    ] {
        assert_eq!(found(text), number, "{text}");
    }
}
