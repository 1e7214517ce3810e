//! Tests the SQL text in audit records: literals are recorded only where bind values would be.

use writ_edge_testkit::gates::*;
use writ_enforcement::StopRequest;

fn recorded_text(gate: &mut PolicyGate, text: &str) -> Option<String> {
    gate.decide(text.as_bytes(), NOW).profile.plaintext_sql().map(str::to_owned)
}

#[test]
fn constants_beside_sensitive_columns_stay_out_of_the_record() {
    for who in ["user:dana", "user:ada"] {
        let mut gate = gate(who);
        for (text, expected) in [
            (
                "SELECT id FROM customers WHERE ssn = '123-45-6789' LIMIT 5 -- Ann",
                "SELECT id FROM customers WHERE ssn = '…' LIMIT 5 -- …",
            ),
            ("INSERT INTO customers VALUES (7, 'x')", "INSERT INTO customers VALUES ('…', '…')"),
            (
                "PREPARE p AS SELECT 1 FROM customers WHERE ssn = 'x'",
                "PREPARE p AS SELECT '…' FROM customers WHERE ssn = '…'",
            ),
            // Which columns it means is not known.
            ("SELECT * FROM custmers WHERE ssn = 'x'", "SELECT * FROM custmers WHERE ssn = '…'"),
            ("SELECT ssn FROM customers WHERE = 'x'", "SELECT ssn FROM customers WHERE = '…'"),
            (
                "DO $$ BEGIN DELETE FROM customers WHERE ssn = 'x'; END $$",
                "DO $$ BEGIN DELETE FROM customers WHERE ssn = '…'; END $$",
            ),
            (
                "SELECT id FROM customers WHERE ssn = \"123-45-6789\"",
                "SELECT id FROM customers WHERE ssn = \"…\"",
            ),
            // Controls: nothing personal is used.
            (
                "SELECT id FROM orders WHERE status = 'x' -- y",
                "SELECT id FROM orders WHERE status = 'x' -- y",
            ),
            ("SELECT pg_read_file('/etc/passwd')", "SELECT pg_read_file('/etc/passwd')"),
        ] {
            for _ in 0..3 {
                assert_eq!(recorded_text(&mut gate, text).as_deref(), Some(expected), "{text}");
            }
            // Approvers and the server have the whole text.
            assert_eq!(&*gate.decide(text.as_bytes(), NOW).text, text.as_bytes());
        }
        assert_eq!(recorded_text(&mut gate, "SELECT 'x"), None, "what cannot be read is not kept");
    }
}

#[test]
fn texts_that_differ_in_integers_are_recorded_with_only_their_keys() {
    let mut gate = gate("user:ada");
    for n in (1..20).chain(1..20) {
        let text = format!("SELECT ssn FROM customers WHERE -id > {n}");
        let expected = "SELECT ssn FROM customers WHERE -id > '…'";
        assert_eq!(recorded_text(&mut gate, &text).as_deref(), Some(expected));
        let text = format!("SELECT 1 FROM customers WHERE id = {n} AND ssn = '{n}'");
        let expected = format!("SELECT '…' FROM customers WHERE id = {n} AND ssn = '…'");
        assert_eq!(recorded_text(&mut gate, &text), Some(expected));
        let text = format!("SELECT status FROM orders WHERE id = {n}");
        assert_eq!(recorded_text(&mut gate, &text), Some(text), "control");
    }
}

#[test]
fn execute_arguments_are_redacted_if_the_prepared_statement_is_sensitive() {
    let mut gate = gate("user:ada");
    let kept = |gate: &mut PolicyGate, prepared: &str| {
        let outer = gate.decide(b"EXECUTE p('x')", NOW);
        let inner = gate.decide(prepared.as_bytes(), NOW);
        let decision = gate.decide_execute(&outer, &[Some(inner)], NOW);
        let text = decision.profile.plaintext_sql().map(str::to_owned)?;
        // What the protocol prepared is in no record of its own.
        let (outer, inner) = text.split_once("\n\n-- prepared before, and run by it:\n")?;
        assert_eq!(inner, prepared);
        Some(outer.to_owned())
    };
    let personal = "PREPARE p AS SELECT id FROM customers WHERE ssn = $1";
    assert_eq!(kept(&mut gate, personal).as_deref(), Some("EXECUTE p('…')"));
    let harmless = "PREPARE p AS SELECT id FROM orders WHERE status = $1";
    assert_eq!(kept(&mut gate, harmless).as_deref(), Some("EXECUTE p('x')"), "control");
}

#[test]
fn recorded_denial_does_not_quote_redacted_literals() {
    for text in [
        "SELECT id FROM customers WHERE ssn = 1 '12-34'",
        "SELECT id FROM customers WHERE ssn = \"12-34\"",
    ] {
        let decision = gate("user:dana").decide(text.as_bytes(), NOW);
        let record = format!("{:?}", decision.profile);
        let needle = format!("{:?}", b"12-34");
        let needle = needle.trim_matches(['[', ']']);
        assert!(!record.contains(needle), "{text}: {record}");
        // Control: the client reads what is wrong with its own text.
        let Verdict::Deny(denial) = &decision.policy.verdict else { panic!("{text} is denied") };
        assert!(denial.reason.contains("12-34"), "{}", denial.reason);
    }
}

/// Statements with the same facts share a cached analysis, but each has its own literals.
#[test]
fn secret_literals_are_redacted_even_with_a_cached_analysis() {
    let mut gate = gate("user:dana");
    let harmless = "SELECT upper('host=db user=x')";
    assert_eq!(recorded_text(&mut gate, harmless).as_deref(), Some(harmless), "control");
    for secret in ["password=Hunter2", "https://x:Hunter2@db", "Bearer Hunter2"] {
        let text = format!("SELECT upper('host=db {secret}')");
        let kept = recorded_text(&mut gate, &text).unwrap_or_default();
        assert!(!kept.contains("Hunter2"), "{kept}");
    }
    // Statements that differ only in integer constants share one decision.
    for number in 0..5 {
        let text = format!("SELECT upper('password=Hunter2') || {number}");
        let kept = recorded_text(&mut gate, &text).unwrap_or_default();
        assert!(!kept.contains("Hunter2"), "{kept}");
    }
}

#[test]
fn cancel_and_terminate_backend_calls_are_handled_by_the_edge() {
    let mut dana = gate("user:dana");
    dana.set_session_ownership_check(Box::new(|process_id| process_id == 7_000_000));
    assert!(
        dana.decide(b"SELECT pg_cancel_backend(7000001)", NOW)
            .sql_to_send()
            .starts_with(b"SELECT false")
    );
    let at_the_server = b"SELECT pg_terminate_backend(7)";
    assert!(matches!(dana.decide(at_the_server, NOW).policy.verdict, Verdict::Deny(_)));
    let by_admin = gate("user:ada").decide(at_the_server, NOW);
    assert!(by_admin.policy.verdict == Verdict::Allow && by_admin.changed_sql().is_none());
    for (text, terminates) in [
        ("SELECT pg_cancel_backend(7000000);", false),
        ("SELECT pg_terminate_backend(7000000)", true),
    ] {
        let decision = dana.decide(text.as_bytes(), NOW);
        assert_eq!(decision.policy.verdict, Verdict::Allow, "{text}");
        assert_eq!(decision.stop_request, Some(StopRequest { process_id: 7_000_000, terminates }));
        assert!(decision.sql_to_send().starts_with(b"SELECT true AS pg_"));
        assert_eq!(decision.profile.plaintext_sql(), Some(text), "the record has what was asked");
    }
    let all = dana.decide(b"SELECT pg_cancel_backend(pid) FROM pg_stat_activity", NOW);
    assert!(matches!(all.policy.verdict, Verdict::Deny(_)), "control");
}
