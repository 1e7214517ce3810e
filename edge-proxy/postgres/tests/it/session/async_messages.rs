//! Tests how the session relays notifications, notices, errors and parameter changes raised by code
//! in the database.

use writ_edge_postgres::Gate;
use writ_edge_postgres::message_redaction::RedactionRules;
use writ_edge_testkit::gates::Arc;
use writ_edge_testkit::rig::*;
use writ_model::ColumnMasks;
use writ_model::mask::{ColumnMask, MaskKind};

/// Returns a session in which `ssn` and every occurrence of `SECRETS` are masked.
fn masked_session() -> Rig {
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

fn diagnostic(tag: u8, text: &str, context: &str) -> Vec<u8> {
    let context = if context.is_empty() { String::new() } else { format!("W{context}\0") };
    frame(tag, format!("SNOTICE\0CP0001\0M{text}\0{context}\0").as_bytes())
}

const ROW: &str = r#"{"id":7,"ssn":"1-2"}"#;

#[test]
fn notification_payloads_are_masked_with_a_single_notice() {
    let mut rig = masked_session();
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
fn unmasked_user_receives_notifications_and_notices_unchanged() {
    let mut rig = Rig::new();
    let all = [notification(ROW), diagnostic(b'N', ROW, "PL/pgSQL function f()")].concat();
    rig.server(&all);
    assert_eq!(rig.to_client(), all);
}

#[test]
fn notices_and_errors_raised_by_functions_are_masked() {
    let mut rig = masked_session();
    let context = "SQL statement \"SELECT 'x'\"";
    rig.client(&query("select"));
    rig.server(&diagnostic(b'N', "got SECRETS", context));
    assert_eq!(rig.to_client(), diagnostic(b'N', "got ***", "SQL statement \"SELECT '***'\""));
    rig.server(&[diagnostic(b'E', ROW, ""), ready(b'I')].concat());
    let seen = rig.to_client();
    assert_eq!(tags(&seen), "EZ");
    assert_eq!(field(&seen, b'M').as_deref(), Some(r#"{"id":7,"ssn":"***"}"#));
    assert_eq!(field(&seen, b'C').as_deref(), Some("P0001"));
    let failed =
        "SERROR\0C22P02\0Minvalid input syntax for type integer: \"Bo\"\0Wfunction f()\0\0";
    rig.client(&query("select")).server(&[frame(b'E', failed.as_bytes()), ready(b'I')].concat());
    let seen = field(&rig.to_client(), b'M').expect("an error");
    assert!(seen.starts_with("the statement failed; the details are hidden"), "{seen}");
    // The server's own words, and what the application says without a value, stay.
    for own in [
        frame(b'N', b"SNOTICE\0C42P07\0Mrelation \"SECRETS\" exists\0\0"),
        // What the client itself has sent as a parameter.
        frame(b'N', b"SNOTICE\0C22P02\0Mno point: \"(Bo\"\0Wunnamed portal parameter $1\0\0"),
        frame(b'N', b"SNOTICE\0C22P02\0Minvalid json\0WJSON data, line 1: {Bo\0\0"),
        frame(b'N', b"SNOTICE\0C22023\0MToo late\0Wfunction f()\0Rexec_stmt_raise\0\0"),
        diagnostic(b'N', "Not enough in stock: 3 left", "PL/pgSQL function f()"),
    ] {
        rig.server(&own);
        assert_eq!(rig.to_client(), own);
    }
}

#[test]
fn text_raised_by_code_that_reads_masked_columns_is_replaced() {
    for (tag, severity, code) in
        [(b'E', "ERROR", "P0001"), (b'E', "ERROR", "23514"), (b'N', "INFO", "00000")]
    {
        let fields = format!(
            "S{severity}\0V{severity}\0C{code}\0Mx4711\0Dx4711\0Hx4711\0cx4711\0\
             WPL/pgSQL function reads_masked()\0Rexec_stmt_raise\0\0"
        );
        let raised = frame(tag, fields.as_bytes());

        let mut rig = masked_session();
        rig.client(&query("select")).server(&raised);
        let seen = rig.to_client();
        assert!(!String::from_utf8_lossy(&seen).contains("4711"), "{code}");
        assert_eq!(field(&seen, b'C').as_deref(), Some(code));
        assert!(field(&seen, b'H').expect("a hint").contains("unmasked access"));

        let mut unmasked = Rig::new();
        unmasked.client(&query("select")).server(&raised);
        assert_eq!(unmasked.to_client(), raised, "control");
    }
}

#[test]
fn sensitive_value_in_parameter_status_is_masked() {
    let reported = |value: &str| frame(b'S', format!("application_name\0{value}\0").as_bytes());
    let mut rig = masked_session();
    rig.client(&query("select")).server(&reported("of SECRETS"));
    assert_eq!(rig.to_client(), reported("of ***"));
    let plain = frame(b'S', b"TimeZone\0UTC\0");
    rig.server(&plain);
    assert_eq!(rig.to_client(), plain);
}

#[test]
fn message_redaction_follows_the_principals_masks() {
    let hidden = |who: &str| writ_edge_testkit::gates::gate(who).redaction_rules();
    assert!(hidden("user:ada").is_none());
    let hidden = hidden("user:dana").expect("something is masked");
    let detect = writ_edge_testkit::rig::Secrets::default();
    let cleared =
        |text: &str| writ_edge_postgres::message_redaction::redact_message(text, &hidden, &detect);
    assert_eq!(cleared(r#"{"ssn":1}"#).as_deref(), Some(r#"{"ssn":"***"}"#));
    assert_eq!(cleared(r#"{"status":"paid","query":"x"}"#), None);
}

#[test]
fn errors_of_screened_statements_are_redacted() {
    let failed = "SERROR\0C22P02\0Minvalid input syntax for type integer: \"ask SECRETS\"\0\0";
    for (text, seen) in [("select screened", "\"ask ***\""), ("select it", "\"ask SECRETS\"")] {
        let mut rig = masked_session();
        rig.client(&query(text)).server(&[frame(b'E', failed.as_bytes()), ready(b'I')].concat());
        let message = field(&rig.to_client(), b'M').expect("an error");
        assert!(message.ends_with(seen), "{text}: {message}");
    }
}
