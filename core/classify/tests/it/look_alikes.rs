//! Tests that values which only resemble sensitive data are not tagged.

use crate::common::*;

fn assert_untagged(name: &str, kind: &str, values: Vec<String>) {
    let example = values.first().cloned();
    let sample = column("t", name, kind, values);
    assert_eq!(
        tag_of(&sample),
        None,
        "{name} {kind} {example:?}: {}",
        writ_classify::classify(&sample).reason
    );
}

/// Asserts that a text column is not tagged, either under a neutral name or under `name`.
fn assert_harmless(name: &str, make: impl FnMut(&mut Numbers) -> String) {
    let values = rows(make);
    assert_untagged("c1", "text", values.clone());
    assert_untagged(name, "text", values);
}

#[test]
fn order_tracking_and_product_numbers_are_not_tagged() {
    assert_harmless("order_number", |n| format!("ORD-2024-{}", n.digits(6)));
    assert_harmless("invoice_no", |n| format!("INV{}", n.digits(8)));
    assert_harmless("sku", |n| format!("SKU-{}-{}", n.token("ABCDEFGH", 3), n.digits(4)));
    assert_harmless("ean", |n| format!("40{}", n.digits(11)));
    assert_harmless("tracking_number", |n| format!("1Z999AA1{}", n.digits(10)));
    assert_harmless("tracking_number", |n| n.digits(22));
    assert_harmless("isbn", |n| format!("978-3-16-{}-{}", n.digits(6), n.digits(1)));
    assert_harmless("order_number", |n| format!("00{}", 100_000 + n.below(899_999)));
    assert_harmless("ticket", |n| format!("{}-{}", n.pick(&["OPS", "WEB", "API"]), n.below(9_999)));
}

#[test]
fn random_long_numbers_and_imeis_are_not_tagged_as_cards() {
    for length in [13, 14, 15, 16, 18, 19] {
        let values = rows(|n| format!("4{}", n.digits(length - 1)));
        assert_untagged("c1", "text", values.clone());
        assert_untagged("c1", "int8", values);
    }
    // IMEIs pass Luhn, every one.
    assert_harmless("imei", |n| with_luhn(&format!("35{}", n.digits(12))));
}

#[test]
fn random_nine_digit_numbers_are_not_tagged_as_ssns() {
    let values = rows(|n| format!("{}{}", 1 + n.below(9), n.digits(8)));
    assert_untagged("c1", "int4", values.clone());
    assert_untagged("c1", "text", values.clone());
    assert_untagged("amount_cents", "int4", values);
}

#[test]
fn customer_numbers_are_not_tagged_as_national_ids() {
    for length in [9, 10, 11, 12, 13, 15, 18] {
        assert_harmless("customer_number", |n| format!("2{}", n.digits(length - 1)));
    }
    // Few values that pass by chance prove nothing.
    assert_untagged("c1", "text", strings(&["111222333", "111222333", "111222333"]));
}

#[test]
fn random_ten_digit_numbers_are_not_tagged_as_phones() {
    let values = rows(|n| format!("{}{}", 2 + n.below(8), n.digits(9)));
    assert_untagged("c1", "int8", values.clone());
    assert_untagged("c1", "text", values);
}

#[test]
fn ids_and_hashes_are_not_tagged() {
    let hex = "0123456789abcdef";
    assert_harmless("uuid", |n| {
        format!(
            "{}-{}-4{}-a{}-{}",
            n.token(hex, 8),
            n.token(hex, 4),
            n.token(hex, 3),
            n.token(hex, 3),
            n.token(hex, 12)
        )
    });
    assert_harmless("md5", |n| n.token(hex, 32));
    assert_harmless("sha256", |n| n.token(hex, 64));
    assert_harmless("digest", |n| format!("{}=", n.token(BASE62, 43)));
    assert_harmless("snowflake_id", |n| format!("1{}", n.digits(18)));
    assert_harmless("public_id", |n| n.token(BASE62, 21));
    assert_harmless("ulid", |n| format!("01J{}", n.token("0123456789ABCDEFGHJKMNPQRSTVWXYZ", 23)));
    assert_untagged("c1", "uuid", strings(&["550e8400-e29b-41d4-a716-446655440000"]));
}

#[test]
fn times_amounts_and_versions_are_not_tagged() {
    assert_harmless("c2", |n| format!("2024-{:02}-{:02}", 1 + n.below(12), 1 + n.below(28)));
    assert_harmless("c2", |n| {
        format!("2024-03-{:02}T{:02}:{:02}:00Z", 1 + n.below(28), n.below(24), n.below(60))
    });
    assert_harmless("epoch", |n| format!("17{}", n.digits(8)));
    assert_harmless("amount", |n| format!("{}.{:02}", n.below(9_999), n.below(100)));
    assert_harmless("version", |n| format!("{}.{}.{}", n.below(9), n.below(30), n.below(99)));
    assert_harmless("version", |n| {
        format!("{}.{}.{}.{}", n.below(9), n.below(9), n.below(30), n.below(9))
    });
    assert_untagged("created_at", "timestamptz", strings(&["2024-03-01 10:00:00+00"]));
    assert_untagged("price", "numeric", rows(|n| format!("{}.99", n.below(500))));
    assert_untagged("active", "bool", strings(&["t", "f"]));
    assert_untagged("c1", "status_enum", strings(&["paid", "open"]));
}

#[test]
fn ordinary_words_are_not_tagged_as_person_names() {
    assert_harmless("status", |n| n.pick(&["open", "paid", "shipped", "cancelled"]).to_owned());
    assert_harmless("product", |n| {
        format!(
            "{} {} {}",
            n.pick(&["Red", "Large", "Classic"]),
            n.pick(&["Cotton", "Steel"]),
            n.pick(&["Shirt", "Bottle", "Lamp"])
        )
    });
    assert_harmless("country", |n| {
        n.pick(&["Germany", "France", "Japan", "Peru", "Kenya"]).to_owned()
    });
    assert_harmless("department", |n| {
        n.pick(&["Sales", "Engineering", "Support", "Legal", "Finance", "People"]).to_owned()
    });
    assert_harmless("color", |n| {
        format!(
            "{} {}",
            n.pick(&["Dark", "Light", "Pale"]),
            n.pick(&["Blue", "Red", "Yellow", "Teal"])
        )
    });
    assert_harmless("firm", |n| {
        format!(
            "{} {}",
            n.pick(&["Acme", "Globex", "Initech", "Umbrella", "Stark"]),
            n.pick(&["Ltd", "GmbH", "Inc", "Group"])
        )
    });
    assert_harmless("mime", |n| n.pick(&["image/png", "text/html", "application/json"]).to_owned());
    assert_harmless("locale", |n| n.pick(&["en_US", "de_DE", "fr_FR"]).to_owned());
    assert_harmless("size", |n| format!("{} {} Boxes", n.below(90), n.pick(&["Large", "Small"])));
    assert_harmless("status", |n| n.pick(&["已付款", "处理中", "已发货"]).to_owned());
    assert_harmless("url", |n| format!("https://example.org/p/{}", n.below(9_999)));
    assert_harmless("file", |n| format!("img_{}@2x.png", n.below(999)));
    assert_untagged(
        "city",
        "text",
        strings(&["Jackson", "Madison", "Charlotte", "Austin", "Lincoln", "Houston"]),
    );
}

#[test]
fn harmless_columns_with_sensitive_sounding_names_are_not_tagged() {
    assert_untagged("email_status", "text", strings(&["bounced", "ok", "ok"]));
    assert_untagged("email_verified_at", "timestamptz", Vec::new());
    assert_untagged("token_count", "int4", strings(&["12", "900"]));
    assert_untagged("max_tokens", "int4", strings(&["4096"]));
    assert_untagged("phone", "text", strings(&["Pixel 9", "iPhone 15", "Galaxy S24"]));
    assert_untagged("password_changed_at", "timestamp", Vec::new());
    assert_untagged("address_id", "int8", strings(&["1", "2"]));
    assert_untagged("gift_card_number", "text", rows(|n| n.digits(16)));
    assert_untagged("ip", "text", strings(&["patent", "trademark", "licence"]));
}

#[test]
fn the_state_of_a_data_loader_is_tagged_only_for_its_contents() {
    let tag = |table, value| tag_of(&column(table, "schema", "text", strings(&[value])));
    let definition = r#"{"columns": {"email": {"data_type": "text"}}}"#;

    assert!(tag("documents", definition).is_some());
    assert_eq!(tag("_dlt_version", definition), None);
    assert!(tag("_dlt_version", r#"{"last_value": "ann.lee@example.com"}"#).is_some());
}

#[test]
fn a_pseudonym_does_not_get_the_tag_of_its_name() {
    let is_tagged = |name: &str, length: usize| {
        let values = rows(|n| n.token("0123456789abcdef", length));
        writ_classify::classify_table(&[column("users", name, "text", values)])[0].tag.is_some()
    };

    for name in ["full_name", "name", "diagnosis", "ssn", "salary"] {
        assert!(!is_tagged(name, 30) && !is_tagged(name, 11), "{name}");
    }
    let passports =
        column("users", "passport_number", "text", rows(|n| format!("c{}", n.digits(8))));
    assert!(writ_classify::classify_table(&[passports])[0].tag.is_some(), "too few letters");
    assert!(is_tagged("diagnosis", 32), "MD5 has no key");
    assert!(is_tagged("api_key", 30) && is_tagged("password", 30), "a secret can be hexadecimal");
}
