//! Tests how the session relays notifications, notices, errors and parameter changes raised by code
//! in the database.

use writ_edge_postgres::Gate;
use writ_edge_postgres::message_redaction::RedactionRules;
use writ_edge_testkit::gates::Arc;
use writ_edge_testkit::rig::*;
use writ_model::ColumnMasks;
use writ_model::mask::{ColumnMask, MaskKind};

/// Returns a session in which `ssn` and every occurrence of `SECRETS` are masked.
fn masked() -> Rig {
    let mut masks = ColumnMasks::default();
    let tag = "pii.national_id".parse().expect("a tag");
    masks.insert("public", "customers", "ssn", ColumnMask { kind: MaskKind::Redact, tag });
    let hidden = RedactionRules::new(&masks, [0].into());
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().hidden_in_messages = Some(Arc::new(hidden)));
    rig
}

fn notification(payload: &str) -> Vec<u8> {
    frame(b'A', &[&b"\0\0\0\x07orders\0"[..], payload.as_bytes(), b"\0"].concat())
}

fn said(tag: u8, text: &str, context: &str) -> Vec<u8> {
    let context = if context.is_empty() { String::new() } else { format!("W{context}\0") };
    frame(tag, format!("SNOTICE\0CP0001\0M{text}\0{context}\0").as_bytes())
}

const ROW: &str = r#"{"id":7,"ssn":"1-2"}"#;

#[test]
fn a_payload_is_masked_and_said_to_be_once() {
    let mut rig = masked();
    rig.server(&notification(ROW));
    let seen = rig.to_client();
    assert_eq!(tags(&seen), "NA");
    assert!(field(&seen, b'M').expect("a notice").contains("masked for you"));
    assert!(seen.ends_with(&notification(r#"{"id":7,"ssn":"***"}"#)));
    // Between the answers to a query, in one piece with them, and not said again.
    let reply = |row: &str| {
        [complete("SELECT 0"), notification(row), notification("4711"), ready(b'I')].concat()
    };
    rig.client(&query("select")).server(&reply(ROW));
    assert_eq!(rig.to_client(), reply(r#"{"id":7,"ssn":"***"}"#));
}

#[test]
fn who_sees_everything_reads_every_payload() {
    let mut rig = Rig::new();
    let all = [notification(ROW), said(b'N', ROW, "PL/pgSQL function f()")].concat();
    rig.server(&all);
    assert_eq!(rig.to_client(), all);
}

#[test]
fn what_code_raises_is_masked() {
    let mut rig = masked();
    let context = "SQL statement \"SELECT 'x'\"";
    rig.client(&query("select"));
    rig.server(&said(b'N', "got SECRETS", context));
    assert_eq!(rig.to_client(), said(b'N', "got ***", "SQL statement \"SELECT '***'\""));
    rig.server(&[said(b'E', ROW, ""), ready(b'I')].concat());
    let seen = rig.to_client();
    assert_eq!(tags(&seen), "EZ");
    assert_eq!(field(&seen, b'M').as_deref(), Some(r#"{"id":7,"ssn":"***"}"#));
    assert_eq!(field(&seen, b'C').as_deref(), Some("P0001"));
    let failed =
        "SERROR\0C22P02\0Minvalid input syntax for type integer: \"Bo\"\0Wfunction f()\0\0";
    rig.client(&query("select")).server(&[frame(b'E', failed.as_bytes()), ready(b'I')].concat());
    let seen = field(&rig.to_client(), b'M').expect("an error");
    assert_eq!(seen, "invalid input syntax for type integer: \"***\"");
    // The server's own words, and what the application says without a value, stay.
    for own in [
        frame(b'N', b"SNOTICE\0C42P07\0Mrelation \"SECRETS\" exists\0\0"),
        // What the client itself has sent as a parameter.
        frame(b'N', b"SNOTICE\0C22P02\0Mno point: \"(Bo\"\0Wunnamed portal parameter $1\0\0"),
        said(b'N', "Not enough in stock: 3 left", "PL/pgSQL function f()"),
    ] {
        rig.server(&own);
        assert_eq!(rig.to_client(), own);
    }
}

#[test]
fn a_setting_that_code_changed_is_masked() {
    let reported = |value: &str| frame(b'S', format!("application_name\0{value}\0").as_bytes());
    let mut rig = masked();
    rig.client(&query("select")).server(&reported("of SECRETS"));
    assert_eq!(rig.to_client(), reported("of ***"));
    let plain = frame(b'S', b"TimeZone\0UTC\0");
    rig.server(&plain);
    assert_eq!(rig.to_client(), plain);
}

#[test]
fn the_policys_masks_say_what_is_hidden() {
    let hidden = |who: &str| writ_edge_testkit::gates::gate(who).hidden_in_messages();
    assert!(hidden("user:ada").is_none());
    let hidden = hidden("user:dana").expect("something is masked");
    let detect = writ_edge_testkit::rig::Secrets::default();
    let cleared =
        |text: &str| writ_edge_postgres::message_redaction::cleared(text, &hidden, &detect);
    assert_eq!(cleared(r#"{"ssn":1}"#).as_deref(), Some(r#"{"ssn":"***"}"#));
    assert_eq!(cleared(r#"{"status":"paid","query":"x"}"#), None);
}

#[test]
fn the_servers_errors_quote_nothing_of_what_is_looked_through() {
    let failed = "SERROR\0C22P02\0Minvalid input syntax for type integer: \"ask SECRETS\"\0\0";
    for (text, seen) in [("select screened", "\"ask ***\""), ("select it", "\"ask SECRETS\"")] {
        let mut rig = masked();
        rig.client(&query(text)).server(&[frame(b'E', failed.as_bytes()), ready(b'I')].concat());
        let said = field(&rig.to_client(), b'M').expect("an error");
        assert!(said.ends_with(seen), "{text}: {said}");
    }
}
