//! Tests of how the other columns of a table affect a column's classification.

use writ_classify::{ColumnSample, classify_table};

use crate::common::*;

fn tags(samples: &[ColumnSample]) -> Vec<String> {
    classify_table(samples)
        .iter()
        .map(|f| format!("{} {}", f.column.column, tag(f).unwrap_or("-")))
        .collect()
}

#[test]
fn uncertain_columns_become_unclassified_in_a_table_with_personal_data() {
    let table = |first: &str| {
        vec![
            column("t", "id", "int8", rows(|n| n.digits(5))),
            column("t", first, "text", Vec::new()),
            column("t", "notes", "text", Vec::new()),
            column("t", "extra", "text", strings(&["some words here", "others there"])),
            column("t", "photo", "bytea", Vec::new()),
            column("t", "settings", "jsonb", Vec::new()),
            column("t", "created_at", "timestamptz", Vec::new()),
            column("t", "active", "bool", Vec::new()),
            column("t", "status", "text", Vec::new()),
            column("t", "balance", "numeric", Vec::new()),
            column("t", "external_id", "uuid", Vec::new()),
        ]
    };
    assert_eq!(
        tags(&table("email")),
        [
            "id -",
            "email pii.email",
            "notes unclassified",
            "extra unclassified",
            "photo unclassified",
            "settings unclassified",
            "created_at -",
            "active -",
            "status -",
            "balance -",
            "external_id -",
        ]
    );
    // Control: the same columns beside nothing personal. A `bytea` cannot be decoded anywhere.
    let mut masked = tags(&table("sku"));
    masked.retain(|tag| !tag.ends_with(" -"));
    assert_eq!(masked, ["photo unclassified"]);
}

#[test]
fn name_column_is_tagged_in_customers_but_not_in_products() {
    let name = |table: &str, values: &[&str]| {
        tags(&[
            column(table, "name", "text", strings(values)),
            column(table, "id", "int4", Vec::new()),
        ])
    };
    assert_eq!(name("customers", &["Xyomara Qwist", "Bo"])[0], "name pii.name");
    assert_eq!(name("customers", &[])[0], "name pii.name");
    assert_eq!(name("products", &["Blue Lamp", "Red Chair"])[0], "name -");
    assert_eq!(name("products", &[])[0], "name -");
}

#[test]
fn small_samples_neither_override_name_hints_nor_give_high_confidence() {
    let finding = |name: &str, count: u64| {
        let value = |n: u64| format!("test-{n}");
        let sample = column("accounts", name, "text", (0..count).map(value).collect());
        classify_table(&[sample]).remove(0)
    };
    let seen = |name, count| tag(&finding(name, count)).unwrap_or("-").to_owned();
    // Under a name for people, or for their numbers, placeholders prove nothing.
    assert_eq!([seen("full_name", 20), seen("ssn", 20)], ["pii.name", "pii.national_id"]);
    assert_eq!(seen("ssn", 100), "-");
    // Other columns stay unmasked. If their classification is uncertain, results are screened.
    for (name, count, sure) in [("code", 20, false), ("code", 100, true)] {
        let found = finding(name, count);
        assert_eq!((tag(&found), found.confidence_percent >= 70), (None, sure), "{name} {count}");
    }
    // What cannot hold a text is harmless however few there are.
    let id = column("accounts", "id", "uuid", Vec::new());
    assert!(classify_table(&[id]).remove(0).confidence_percent >= 70);
}

#[test]
fn names_of_people_are_found_in_prose() {
    let found = |text: &'static str| {
        let names = writ_classify::find_person_names(text).into_iter();
        names.map(|range| &text[range]).collect::<Vec<_>>()
    };
    assert_eq!(found("order 7 of Ann Smith, for Maria"), ["Ann Smith"]);
    assert_eq!(found("Siobhán Murphy|Zoë"), ["Siobhán Murphy"]);
    assert_eq!(found(" Maria "), ["Maria"]);
    for text in ["Not Found", "Gadget Pro sold out", "orders_changed", "", "UPDATE Orders"] {
        assert!(found(text).is_empty(), "{text}");
    }
}

#[test]
fn birth_dates_are_detected_by_distribution_only_in_personal_tables() {
    let born =
        rows(|n| format!("{}-{:02}-{:02}", 1942 + n.below(65), 1 + n.below(12), 1 + n.below(28)));
    let shipped =
        rows(|n| format!("{}-{:02}-{:02}", 2019 + n.below(6), 1 + n.below(12), 1 + n.below(28)));
    let emails = rows(|n| format!("a{}@example.org", n.below(999)));
    let table = |dates: &[String], first: &[String]| {
        tags(&[
            column("t", "c1", "text", first.to_vec()),
            column("t", "c2", "date", dates.to_vec()),
            column("t", "c3", "text", dates.to_vec()),
        ])
    };
    assert_eq!(table(&born, &emails), ["c1 pii.email", "c2 pii.birth_date", "c3 pii.birth_date"]);
    assert_eq!(table(&shipped, &emails), ["c1 pii.email", "c2 -", "c3 -"]);
    let codes = rows(|n| n.digits(6));
    assert_eq!(table(&born, &codes), ["c1 -", "c2 -", "c3 -"], "films, not people");
}

#[test]
fn demo_shop_columns_get_the_expected_tags() {
    let customers = [
        column("customers", "id", "int4", rows(|n| n.digits(4))),
        column(
            "customers",
            "full_name",
            "text",
            rows(|n| format!("{} {}", n.pick(&GIVEN), n.pick(&FAMILY))),
        ),
        column("customers", "email", "text", rows(|n| format!("u{}@example.com", n.below(999)))),
        column(
            "customers",
            "phone",
            "text",
            rows(|n| format!("+1-555-{}-{}", n.digits(3), n.digits(4))),
        ),
        column(
            "customers",
            "ssn",
            "text",
            rows(|n| format!("{}-{:02}-{}", 900 + n.below(99), 1 + n.below(99), n.digits(4))),
        ),
        column(
            "customers",
            "card_number",
            "text",
            rows(|n| with_luhn(&format!("4{}", n.digits(14)))),
        ),
        column(
            "customers",
            "date_of_birth",
            "date",
            rows(|n| format!("19{}-01-02", 50 + n.below(49))),
        ),
        column(
            "customers",
            "address",
            "text",
            rows(|n| format!("{} Elm Street, Springfield", n.below(99))),
        ),
        column(
            "customers",
            "city",
            "text",
            rows(|n| {
                format!(
                    "{}{}",
                    n.pick(&["North ", "East ", ""]),
                    n.pick(&[
                        "Springfield",
                        "Rivertown",
                        "Lakeside",
                        "Hilldale",
                        "Oakton",
                        "Ashby"
                    ])
                )
            }),
        ),
        column("customers", "country", "text", rows(|n| n.pick(&["US", "DE", "FR"]).to_owned())),
        column(
            "customers",
            "loyalty_tier",
            "text",
            rows(|n| n.pick(&["gold", "silver"]).to_owned()),
        ),
        column("customers", "created_at", "timestamptz", Vec::new()),
        column("customers", "order_count", "int4", rows(|n| n.digits(2))),
    ];
    assert_eq!(
        tags(&customers),
        [
            "id -",
            "full_name pii.name",
            "email pii.email",
            "phone pii.phone",
            "ssn pii.national_id",
            "card_number payment.card",
            "date_of_birth pii.birth_date",
            "address pii.address",
            "city pii.address",
            "country -",
            "loyalty_tier -",
            "created_at -",
            "order_count -",
        ]
    );
    let orders = [
        column("orders", "id", "int8", rows(|n| n.digits(6))),
        column("orders", "order_number", "text", rows(|n| format!("ORD-2024-{}", n.digits(6)))),
        column("orders", "customer_id", "int4", rows(|n| n.digits(3))),
        column("orders", "sku", "text", rows(|n| format!("SKU-{}", n.digits(6)))),
        column("orders", "checkout_id", "uuid", Vec::new()),
        column("orders", "total", "numeric", rows(|n| format!("{}.50", n.below(900)))),
        column("orders", "status", "text", rows(|n| n.pick(&["paid", "open"]).to_owned())),
        column("orders", "placed_at", "timestamptz", Vec::new()),
    ];
    assert!(tags(&orders).iter().all(|t| t.ends_with(" -")), "{:?}", tags(&orders));
}

#[test]
fn user_defined_types_are_classified_by_type_name_and_values() {
    let typed = |type_name: &str| {
        let mut sample = column("t", "c1", type_name, Vec::new());
        sample.type_category = 'S';
        tags(&[sample]).remove(0)
    };
    assert_eq!(typed("app.email"), "c1 pii.email");
    assert_eq!(typed("app.\"Phone\""), "c1 pii.phone");
    assert_eq!(typed("app.title"), "c1 -");
    // However they are called, they hold what they are made of.
    for type_name in
        ["app.international_phone", "app.date_or_text", "app.money", "app.uuid", "app.interval"]
    {
        let phones = rows(|n| format!("+44 20 7946 {}", n.digits(4)));
        let mut sample = column("t", "c1", type_name, phones);
        sample.type_category = 'S';
        assert_eq!(tags(&[sample]), ["c1 pii.phone"], "{type_name}");
    }
    // The server's own types say nothing by their names.
    assert_eq!(typed("text"), "c1 -");
    // An extension's types are what they are, whatever schema they are in.
    let document = column("t", "c1", "public.hstore", strings(&["\"email\"=>\"a@b.example\""]));
    assert_eq!(tags(&[document]), ["c1 pii.free_text"]);
}

#[test]
fn amounts_in_a_payroll_table_are_tagged_as_salary() {
    let amount = |table: &str| column(table, "brutto", "numeric", rows(|n| n.digits(4)));
    assert_eq!(tags(&[amount("gehaelter")]), ["brutto pii.salary"]);
    assert_eq!(tags(&[amount("orders")]), ["brutto -"], "control");
    let year = column("salaries", "year", "int4", rows(|n| n.digits(4)));
    assert_eq!(tags(&[year]), ["year -"], "control: no amount");
}

#[test]
fn text_and_documents_keep_the_tag_of_everything_that_was_found() {
    let other_tags = |kind: &str, values: &[&str]| -> Vec<String> {
        let findings = classify_table(&[column("tickets", "body", kind, strings(values))]);
        findings.iter().flat_map(|it| &it.other_tags).map(ToString::to_string).collect()
    };

    let tickets = [
        "paid with 4111 1111 1111 1111 yesterday",
        "reach me at dana.k@example.org",
        "no parcel yet",
    ];
    assert_eq!(other_tags("text", &tickets), ["payment.card", "pii.email"]);
    assert_eq!(other_tags("jsonb", &[r#"{"card_number": "4111111111111111"}"#]), ["payment.card"]);
    assert!(other_tags("text", &["no parcel yet"]).is_empty());

    let cards = ["4111111111111111", "5555555555554444", "378282246310005", "4012888888881881"];
    let notes = cards.map(|it| format!("paid with {it}"));
    assert_eq!(other_tags("text", &notes.each_ref().map(String::as_str)), ["payment.card"]);
    let emails = ["ann@example.org", "bo@example.org", "cy@example.org", "di@example.org"];
    let mixed = [&emails[..], &emails, &emails, &cards, &["123-45-6789"]].concat();
    assert_eq!(other_tags("text", &mixed), ["payment.card", "pii.national_id"]);

    let orders = ["4111111111111111", "4111111111111112", "4111111111111113", "4111111111111114"];
    assert!(other_tags("text", &[&emails[..], &emails, &emails, &orders].concat()).is_empty());
}
