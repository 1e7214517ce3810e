//! Copies of personal data in documents, credentials, and the records of employees.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use writ_classify::{ColumnSample, classify_table};

use crate::common::{BASE62, FAMILY, GIVEN, Numbers, column, rows};

/// Returns the tag of the last column, or `-`.
fn last_column_tag(columns: &[ColumnSample]) -> String {
    let last = classify_table(columns).pop().expect("a column");
    last.tag.map_or("-".to_owned(), |tag| tag.to_string())
}

fn random_name(n: &mut Numbers) -> String {
    format!("{} {}", n.pick(&GIVEN), n.pick(&FAMILY))
}

fn one_of(words: &[&str]) -> Vec<String> {
    rows(|n| n.pick(words).to_owned())
}

#[test]
fn personal_data_is_found_inside_documents() {
    for (kind, form, expected) in [
        ("text", "---\nid: 7\nborn_on: 1980-02-03\n", "pii.free_text"),
        ("text", "---\nowner:\n- nobody\n- NAME\n", "pii.free_text"),
        ("text", r#"{"last_name": "x"}"#, "pii.free_text"),
        ("text", r#""id"=>"7", "surname"=>"x""#, "pii.free_text"),
        ("text", r#"a:1:{s:5:"owner";s:9:"NAME";}"#, "pii.free_text"),
        ("text", "{'last_name': 'x', 'n': 1}", "pii.free_text"),
        ("jsonb", r#"{"args": "{\"birth_date\": \"1950-11-26\"}"}"#, "pii.free_text"),
        ("text", "<row><dob>1980-02-03</dob></row>", "pii.free_text"),
        ("jsonb", r#"{"job": "Welcome", "arguments": ["NAME"]}"#, "pii.free_text"),
        ("jsonb", r#"{"field": "last_name", "to": "x"}"#, "pii.free_text"),
        ("text", "---\nid: 7\nstate: shipped\n", "-"),
        ("jsonb", r#"{"provider": "email"}"#, "-"),
    ] {
        let values = rows(|n| form.replace("NAME", &random_name(n)));
        assert_eq!(
            last_column_tag(&[column("history", "object", kind, values)]),
            expected,
            "{form}"
        );
    }
}

#[test]
fn personal_data_is_found_in_compressed_documents() {
    let signed = |key: &str| {
        let values = rows(|n| {
            let json =
                format!(r#"{{"{key}": "{}", "items": [{}]}}"#, n.digits(3), "1, 2, ".repeat(9));
            let packed = miniz_oxide::deflate::compress_to_vec_zlib(json.as_bytes(), 6);
            format!(".{}:{}", URL_SAFE_NO_PAD.encode(packed), n.token(BASE62, 6))
        });
        last_column_tag(&[column("carts", "data", "text", values)])
    };
    assert_eq!(signed("street"), "pii.free_text");
    assert_eq!(signed("coupon"), "-", "control");
}

#[test]
fn key_value_table_values_are_tagged_if_a_key_names_personal_data() {
    let values = |keys: &[&str]| {
        let values = column("meta", "meta_value", "text", one_of(&["true", "0", "x"]));
        last_column_tag(&[column("meta", "meta_key", "text", one_of(keys)), values])
    };
    assert_eq!(values(&["theme", "locale", "last_name"]), "pii.free_text");
    assert_eq!(values(&["theme", "locale"]), "-", "control");
}

#[test]
fn credentials_and_records_of_employees_are_found() {
    let random = |length| rows(|n| n.token(&BASE62[36..], length));
    let numbers = |digits| rows(|n| format!("1{}", n.digits(digits)));
    for (table, name, kind, values, expected) in [
        ("logins", "sms_code", "text", numbers(5), "secret.password"),
        ("logins", "otp", "int4", numbers(5), "secret.password"),
        ("flows", "auth_code", "text", random(16), "secret.key"),
        ("refresh_tokens", "parent", "text", random(12), "secret.key"),
        ("api_keys", "digest", "text", rows(|n| n.token(&BASE62[..16], 64)), "secret.key"),
        ("phone_verifications", "code", "text", numbers(5), "secret.password"),
        ("mfa_challenges", "code", "int4", numbers(5), "secret.password"),
        ("oauth_device_grants", "user_code", "text", random(8), "secret.password"),
        ("login_errors", "code", "text", one_of(&["locked", "expired"]), "-"),
        ("coupons", "code", "text", random(8), "-"),
        ("staff_raises", "before", "int4", numbers(5), "pii.salary"),
        ("appraisals", "verdict", "text", one_of(&["below", "exceeds"]), "pii.employment"),
        ("folders", "parent", "text", random(12), "-"),
        ("employees", "ote", "numeric", numbers(5), "pii.salary"),
        ("employee_comp_changes", "old_amount", "numeric", numbers(5), "pii.salary"),
        ("employee_expenses", "amount", "numeric", numbers(3), "-"),
        ("employees", "performance_rating", "int4", numbers(0), "pii.employment"),
        ("staff", "exit_reason", "text", one_of(&["misconduct", "retired"]), "pii.employment"),
        ("films", "rating", "int4", numbers(0), "-"),
    ] {
        assert_eq!(
            last_column_tag(&[column(table, name, kind, values)]),
            expected,
            "{table}.{name}"
        );
    }
}

#[test]
fn job_titles_and_companies_stay_readable_beside_personal_data() {
    let beside_email = |name| {
        let emails = rows(|n| format!("user{}@example.org", n.digits(4)));
        let values = rows(|n| format!("Head of {}", n.token(&BASE62[36..], 6)));
        last_column_tag(&[
            column("contacts", "email", "text", emails),
            column("contacts", name, "text", values),
        ])
    };
    assert_eq!(["title", "job_title", "company_name"].map(beside_email), ["-"; 3]);
    assert_eq!(beside_email("other"), "unclassified", "control");
}

#[test]
fn a_search_vector_is_untagged_only_if_its_words_come_from_harmless_columns() {
    let vector = |lexemes: &str| {
        let many = |text: &str| vec![text.to_owned(); 120];
        let text = column("films", "summary", "text", many("The academy of flying sharks"));
        last_column_tag(&[text, column("films", "words", "tsvector", many(lexemes))])
    };
    assert_eq!(vector("'academi':2 'fli':4 'shark':5"), "-");
    assert_eq!(vector("'academi':2 'shark':5 'kowalski':6"), "unclassified");
}

#[test]
fn the_value_under_a_key_decides_whether_a_document_is_personal() {
    for (document, expected) in [
        (r#"{"path": "/home", "ip": "198.51.100.7"}"#, "pii.free_text"),
        (r#"{"request": "{\"clientIp\": \"2001:db8::7\"}"}"#, "pii.free_text"),
        (r#""ip"=>"10.0.0.7""#, "pii.free_text"),
        ("---\nlast_ip: 10.0.0.7\n", "pii.free_text"),
        (r#"{"lat": 52.52001, "lng": 13.40495}"#, "pii.free_text"),
        (r#"{"mac": "00:00:5e:00:53:af"}"#, "pii.free_text"),
        (r#"{"annual_income": 52000}"#, "pii.free_text"),
        (r#"{"ip": "patent", "mac": "yes", "lat": 12}"#, "-"),
        (r#"{"browser": "Chrome/124.0.0.0"}"#, "-"),
        // A Boolean is a setting, unless it is itself a fact about health or finances.
        (r#"{"notifications":{"email":true}}"#, "-"),
        (r#"{"email": {"digest": true, "news": false}, "phone": false}"#, "-"),
        (r#""email"=>"true""#, "-"),
        ("---\nemail: false\n", "-"),
        ("<show><address>true</address></show>", "-"),
        (r#"{"email": true, "last_name": "x"}"#, "pii.free_text"),
        (r#"{"address": {"verified": true, "line": "x"}}"#, "pii.free_text"),
        (r#"{"street": "True North"}"#, "pii.free_text"),
        (r#"{"last_name": null}"#, "pii.free_text"),
        (r#"{"allergies": true}"#, "pii.free_text"),
        (r#"{"bankrupt": true}"#, "pii.free_text"),
    ] {
        let columns = [column("events", "properties", "jsonb", one_of(&[document]))];
        assert_eq!(last_column_tag(&columns), expected, "{document}");
    }
}

#[test]
fn a_document_keeps_the_tag_of_its_ip_address_but_not_of_its_settings() {
    let values = one_of(&[r#"{"email": true, "ip": "198.51.100.7"}"#]);
    let finding = classify_table(&[column("events", "properties", "jsonb", values)]).remove(0);
    let other_tags: Vec<_> = finding.other_tags.iter().map(|tag| tag.as_str()).collect();
    assert_eq!(other_tags, ["pii.ip"]);
}
