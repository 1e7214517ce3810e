//! Tests what the default policy pack lets a developer, an administrator, an agent and an auditor
//! do in production.

use writ_edge_testkit::gates::*;

fn verdict(who: &str, text: &str) -> String {
    let decision = gate(who).decide(text.as_bytes(), NOW);
    match &decision.policy.verdict {
        Verdict::Allow if decision.rewritten.is_some() => "mask".into(),
        other => other.as_str().into(),
    }
}

#[test]
fn developer_reads_are_masked_and_risky_statements_held_or_denied() {
    for (text, expected) in [
        ("SELECT * FROM customers", "mask"),
        ("SELECT * FROM orders", "allow"),
        ("SELECT count(*) FROM customers WHERE ssn LIKE '1%'", "deny"),
        ("COPY customers TO STDOUT", "mask"),
        ("UPDATE orders SET status = 'x' WHERE id = 1", "allow"),
        ("INSERT INTO orders VALUES (1, 'x')", "allow"),
        ("CREATE TEMP TABLE t (id int)", "allow"),
        ("CREATE TABLE t (id int)", "hold"),
        ("BEGIN", "allow"),
        ("SET search_path = public", "allow"),
        ("EXPLAIN DELETE FROM orders", "allow"),
        ("DELETE FROM orders", "hold"),
        ("DELETE FROM orders WHERE true", "hold"),
        ("UPDATE orders SET status = 'x'", "hold"),
        ("DROP TABLE orders", "hold"),
        ("TRUNCATE orders", "hold"),
        ("ALTER TABLE orders ADD x int", "hold"),
        ("GRANT SELECT ON orders TO public", "deny"),
        ("CREATE ROLE x", "deny"),
        ("COPY orders TO PROGRAM 'cat'", "deny"),
        ("COPY orders TO '/tmp/x'", "deny"),
        ("SELECT pg_read_file('/etc/passwd')", "deny"),
        ("DO $$ BEGIN END $$", "deny"),
        ("SELECT my_function()", "deny"),
        ("SELECT * FROM nowhere", "deny"),
        ("UPDATE customers SET id = 2 WHERE ssn = 'x'", "deny"),
        ("this is not sql", "deny"),
    ] {
        assert_eq!(verdict("user:dana", text), expected, "{text}");
    }
}

#[test]
fn errors_quote_no_row_with_masked_columns() {
    let hides = |who: &str, relation: &str| gate(who).must_redact_rows("public", relation);
    assert!(hides("user:dana", "customers"));
    assert!(!hides("user:dana", "orders"));
    assert!(hides("user:dana", "made_behind_our_back"));
    assert!(!gate("user:dana").must_redact_rows("pg_temp_3", "mine"));
    assert!(!hides("user:ada", "customers"));
}

#[test]
fn an_administrator_reads_unmasked() {
    assert_eq!(verdict("user:ada", "SELECT * FROM customers"), "allow");
}

#[test]
fn agent_is_denied_statements_that_are_held_for_its_user() {
    assert_eq!(verdict("agent:copilot", "SELECT * FROM customers"), "mask");
    assert_eq!(verdict("agent:copilot", "DROP TABLE orders"), "deny");
    assert_eq!(verdict("agent:copilot", "DELETE FROM orders"), "deny");
}

#[test]
fn agent_of_an_administrator_does_not_read_unmasked() {
    assert_ne!(verdict("agent:helper", "SELECT * FROM customers"), "allow");
}

#[test]
fn auditors_and_unknown_users_cannot_connect() {
    assert!(try_gate("user:audrey", NOW).is_err());
    assert!(try_gate("user:nobody", NOW).is_err());
}

#[test]
fn edge_past_its_staleness_limit_allows_only_reads() {
    let long_ago = Timestamp(NOW.0 - 61_000_000);
    let mut gate = try_gate("user:dana", long_ago).expect("may connect");
    gate.refresh(NOW).expect("still there");
    let read = gate.decide(b"SELECT * FROM orders", NOW);
    assert!(matches!(read.policy.verdict, Verdict::Allow));
    let write = gate.decide(b"INSERT INTO orders VALUES (1, 'x')", NOW);
    assert!(matches!(write.policy.verdict, Verdict::Deny(_)));
    assert_eq!(write.sqlstate.0, "58000");
}

#[test]
fn stale_edge_still_refuses_writes_after_the_name_context_changes() {
    let state = state();
    let write = b"INSERT INTO orders VALUES (1, 'x')";
    // Someone decided it in time; what that scope remembers is for those who hear the control plane.
    let mut fresh = gate_on(Arc::clone(&state), "user:dana", NOW).expect("may connect");
    fresh.refresh(NOW).expect("still there");
    for _ in 0..2 {
        assert!(matches!(fresh.decide(write, NOW).policy.verdict, Verdict::Allow), "control");
    }
    let long_ago = Timestamp(NOW.0 - 61_000_000);
    let mut stale = gate_on(state, "user:dana", long_ago).expect("may connect");
    stale.refresh(NOW).expect("still there");
    let names = SessionNames::clone(stale.names());
    stale.set_names(SessionNames { role: "other".into(), ..names.clone() });
    stale.set_names(names);
    stale.refresh(NOW).expect("still there");
    assert_eq!(stale.decide(write, NOW).sqlstate.0, "58000");
    // And what it refused is remembered nowhere else.
    assert!(matches!(fresh.decide(write, NOW).policy.verdict, Verdict::Allow));
}

#[test]
fn repeated_statement_reuses_its_cached_decision() {
    let mut gate = gate("user:dana");
    let text = b"SELECT * FROM orders";
    let _seen = gate.decide(text, NOW);
    let remembered = gate.decide(text, NOW);
    assert!(Arc::ptr_eq(&remembered, &gate.decide(text, NOW)));
    let other = gate.decide(b"SELECT * FROM  orders", NOW);
    assert!(!Arc::ptr_eq(&remembered, &other), "the key is the exact text");
}

#[test]
fn cached_decisions_expire_only_if_a_rule_depends_on_time() {
    let text = b"SELECT * FROM orders";
    let lasts = |mut gate: PolicyGate| {
        let _seen = gate.decide(text, NOW);
        let before = gate.decide(text, NOW);
        let later = Timestamp(NOW.0 + 30_000_000);
        gate.refresh(later).expect("still there");
        Arc::ptr_eq(&before, &gate.decide(text, later))
    };
    assert!(lasts(gate("user:dana")));
    assert!(!lasts(gate_with("user:dana", TIMED)), "control");
}

const TIMED: &str =
    r#"forbid (principal, action == Action::"Write", resource) when { context.hour > 24 };"#;

#[test]
fn cache_scopes_of_past_time_periods_are_evicted() {
    let mut gate = gate_with("user:dana", TIMED);
    for seconds in 0..100 {
        gate.refresh(Timestamp(NOW.0 + seconds * 5_000_000)).expect("still there");
        gate.decide(b"SELECT * FROM orders", NOW);
        assert!(
            gate.state().cached_scope_count() <= 1,
            "{} scopes",
            gate.state().cached_scope_count()
        );
    }
}

#[test]
fn slow_statements_sharing_cached_facts_forward_and_record_their_own_text() {
    let mut gate = gate("user:dana");
    // The second time by what was noted of the text, and later by itself.
    for n in (1..50).chain(1..50).chain(1..50) {
        let text = format!("SELECT status FROM orders WHERE id = {n}");
        let decision = gate.decide(text.as_bytes(), NOW);
        assert_eq!(decision.sql_to_send(), text.replace("orders", "\"public\".orders").as_bytes());
        assert!(matches!(decision.policy.verdict, Verdict::Allow));
        let kept = format!("{:?}", decision.profile);
        let whole = {
            let mut fresh = self::gate("user:dana");
            format!("{:?}", fresh.decide(text.as_bytes(), NOW).profile)
        };
        assert_eq!(kept, whole, "the record is the same as if it had been analysed");
        let masked = format!("SELECT ssn FROM customers WHERE id = {n}");
        let decision = gate.decide(masked.as_bytes(), NOW);
        let sent = String::from_utf8_lossy(decision.sql_to_send()).into_owned();
        assert!(sent.ends_with(&format!("WHERE id = {n}")), "{sent}");
    }
}

#[test]
fn texts_with_the_same_facts_are_decided_alike_and_others_are_not() {
    let mut gate = gate("user:dana");
    let bounded = gate.decide(b"DELETE FROM orders WHERE id = 1", NOW);
    let other = gate.decide(b"DELETE FROM orders WHERE id = 2", NOW);
    assert_eq!(bounded.policy, other.policy);
    assert_eq!(other.sql_to_send(), br#"DELETE FROM "public".orders WHERE id = 2"#);
    let unbounded = gate.decide(b"DELETE FROM orders WHERE 1 = 1", NOW);
    assert!(matches!(unbounded.policy.verdict, Verdict::Hold(_)));
}

#[test]
fn cached_shape_decision_is_not_reused_for_different_statements() {
    let mut gate = gate("user:dana");
    let verdict_of = |gate: &mut PolicyGate, text: &str| {
        let decision = gate.decide(text.as_bytes(), NOW);
        assert_eq!(&*decision.text, text.as_bytes());
        decision.policy.verdict.as_str()
    };
    for n in 1..5 {
        for text in ["DELETE FROM orders WHERE id = #", "SELECT status FROM orders WHERE id = #"] {
            assert_eq!(verdict_of(&mut gate, &text.replace('#', &n.to_string())), "allow");
        }
        // Every integer counts here: the condition says nothing about a row.
        let everything = format!("DELETE FROM orders WHERE {n} = {n}");
        assert_eq!(verdict_of(&mut gate, &everything), "hold");
    }
    for (text, expected) in [
        ("DELETE FROM orders WHERE id = \u{1}", "deny"),
        ("DELETE FROM orders WHERE id = 9 OR 1 = 1", "hold"),
        ("DELETE FROM orders WHERE id = 9 OR id <> 9", "hold"),
        ("DELETE FROM orders WHERE 9 = 9", "hold"),
        ("DELETE FROM customers WHERE id = 9", "allow"),
        ("DELETE FROM orders WHERE id = 9; DELETE FROM orders", "hold"),
        ("DELETE FROM orders WHERE id = 9 -- ", "allow"),
        ("DELETE FROM orders WHERE id = 9'", "deny"),
    ] {
        let mut fresh = self::gate("user:dana");
        assert_eq!(verdict_of(&mut fresh, text), expected, "control: {text}");
        assert_eq!(verdict_of(&mut gate, text), expected, "{text}");
    }
}

#[test]
fn a_rule_keeps_text_and_binds_out_of_the_record() {
    let text = "@id(\"quiet\") @record(\"redact\") permit (principal, action == Action::\"Read\", resource);";
    let file = PolicyFile { name: "quiet.cedar".into(), text: text.into() };
    let mut gate = gate_on(state_with(&[file]), "user:dana", NOW).expect("may connect");
    let kept = |gate: &mut PolicyGate, text: &str| {
        let decision = gate.decide(text.as_bytes(), NOW);
        (decision.redact_binds, decision.profile.clone(), decision.profile.without_text())
    };
    for id in [7_001, 7_002] {
        let sql = format!("SELECT status FROM orders WHERE id = {id}");
        let (redacted, profile, without) = kept(&mut gate, &sql);
        assert!(redacted && Some(profile) == without, "{sql}");
        // Negative control: without the rule the text is there.
        let (redacted, profile, without) = kept(&mut self::gate("user:dana"), &sql);
        assert!(!redacted && Some(profile) != without, "{sql}");
    }
}

fn verdict_and_rules(gate: &mut PolicyGate, text: &str) -> (String, String) {
    let decision = gate.decide(text.as_bytes(), NOW);
    (decision.policy.verdict.as_str().to_owned(), decision.joined_rule_ids())
}

const READ_ONLY: &str = "@access_mode(\"read_only\") permit (principal == User::\"dana\", action == Action::\"Connect\", resource);";

#[test]
fn read_only_session_cannot_switch_to_read_write() {
    let mut reader = gate_with("user:dana", READ_ONLY);
    assert!(reader.is_read_only());
    assert!(!gate_with("user:ada", READ_ONLY).is_read_only());
    for text in [
        "SET default_transaction_read_only = off",
        "SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE",
        "SET TRANSACTION READ WRITE",
        "BEGIN READ WRITE",
        "START TRANSACTION ISOLATION LEVEL SERIALIZABLE READ WRITE",
        "RESET transaction_read_only",
        "SELECT set_config('transaction_read_only', 'off', false)",
        "SELECT set_config('default_' || 'transaction_read_only', 'off', false)",
        "BEGIN; SET transaction_read_only = off; COMMIT",
        "ALTER ROLE CURRENT_USER SET default_transaction_read_only = off",
        "SET ROLE postgres",
        "INSERT INTO orders VALUES (1, 'x')",
        "WITH d AS (DELETE FROM orders WHERE id = 1 RETURNING id) SELECT id FROM d",
        "SELECT id INTO t FROM orders",
        "CREATE TEMP TABLE t (id int)",
        "EXPLAIN ANALYZE DELETE FROM orders WHERE id = 1",
        "COPY orders FROM STDIN",
        "COMMIT PREPARED 'x'",
        "SELECT my_function()",
        "PREPARE p AS DELETE FROM orders WHERE id = 1",
        "VACUUM orders",
    ] {
        assert_eq!(verdict_and_rules(&mut reader, text).0, "deny", "{text}");
    }
    for text in [
        "SELECT * FROM orders",
        "SELECT * FROM customers",
        "BEGIN",
        "BEGIN READ ONLY",
        "COMMIT",
        "RESET ALL",
        "DISCARD ALL",
        "SET search_path = public",
        "SET default_transaction_read_only = on",
        "SHOW transaction_read_only",
        "EXPLAIN DELETE FROM orders WHERE id = 1",
        "COPY orders TO STDOUT",
        "DECLARE c CURSOR FOR SELECT id FROM orders",
    ] {
        assert_eq!(verdict_and_rules(&mut reader, text).0, "allow", "{text}");
    }
    // Even what policy opens by name stays shut: what it changes is not known.
    let opened = format!("{READ_ONLY} permit (principal, action == Action::\"Call\", resource);");
    let decision = verdict_and_rules(&mut gate_with("user:dana", &opened), "SELECT my_function()");
    assert_eq!(decision, ("deny".into(), "read-only-session".into()));
    // Control: without the annotation these are allowed.
    for text in [
        "BEGIN READ WRITE",
        "SET default_transaction_read_only = off",
        "INSERT INTO orders VALUES (1, 'x')",
    ] {
        assert_eq!(verdict("user:dana", text), "allow", "{text}");
    }
}

#[test]
fn a_session_ends_when_its_principal_becomes_read_only() {
    struct Switched(std::sync::Mutex<Arc<DatabaseState>>);
    impl DatabaseStateSource for Switched {
        fn state(&self) -> Option<Arc<DatabaseState>> {
            Some(Arc::clone(&self.0.lock().expect("no panic")))
        }
        writ_edge_testkit::source_stubs!(is_newest);
    }
    impl writ_enforcement::InputSource for Switched {
        fn last_contact_at(&self, _: Timestamp) -> Timestamp {
            NOW
        }
        writ_edge_testkit::input_stubs!(ledger);
    }
    let current = Arc::new(Switched(std::sync::Mutex::new(state())));
    let client = ConnectingClient {
        principal: "user:dana".parse().expect("id"),
        address: None,
        application_name: String::new(),
        authentication: None,
        channel: Default::default(),
        delegated: None,
    };
    let shared = Arc::clone(&current) as Arc<dyn DatabaseStateSource>;
    let mut gate = PolicyGate::connect(shared, client, SessionNames::default(), NOW).expect("may");
    gate.refresh(NOW).expect("still there");
    let file = PolicyFile { name: "site.cedar".into(), text: READ_ONLY.into() };
    *current.0.lock().expect("no panic") = state_with(&[file]);
    let error = gate.refresh(NOW).expect_err("ended").to_string();
    assert!(error.contains("are now read-only"));
}

#[test]
fn statement_and_session_limits_are_combined() {
    let text = "@max_rows(\"100\") permit (principal, action == Action::\"Connect\", resource);
        @max_rows(\"10\") permit (principal, action == Action::\"Export\", resource);
        @max_rows_affected(\"5\") permit (principal, action == Action::\"Write\", resource);";
    let mut gate = gate_with("user:dana", text);
    let limits = |gate: &mut PolicyGate, text: &str| {
        let limits = gate.decide(text.as_bytes(), NOW).policy.limits.clone();
        (limits.rows_max, limits.rows_affected_max)
    };
    assert_eq!(limits(&mut gate, "SELECT * FROM orders"), (Some(100), None));
    assert_eq!(limits(&mut gate, "SELECT id FROM orders WHERE id = 7"), (Some(100), None));
    assert_eq!(limits(&mut gate, "SELECT id FROM orders WHERE id = 8"), (Some(100), None));
    assert_eq!(limits(&mut gate, "COPY orders TO STDOUT"), (Some(10), None));
    let update = "UPDATE orders SET status = 'x' WHERE id = 1";
    assert_eq!(limits(&mut gate, update), (Some(100), Some(5)));
    for nested in [
        "WITH d AS (DELETE FROM orders WHERE id = 1 RETURNING id) SELECT id FROM d",
        "EXPLAIN ANALYZE DELETE FROM orders WHERE id = 1",
    ] {
        assert_eq!(limits(&mut gate, nested), (Some(100), Some(5)), "{nested}");
    }
    let found = verdict_and_rules(&mut gate, "TRUNCATE orders");
    assert_eq!(found, ("deny".into(), "bounded-changes".into()));
    assert_eq!(verdict("user:dana", "TRUNCATE orders"), "hold", "control");
    // What EXECUTE runs is bounded as it would be alone.
    let outer = gate.decide(b"EXECUTE p", NOW);
    let inner = gate.decide(format!("PREPARE p AS {update}").as_bytes(), NOW);
    let decision = gate.decide_execute(&outer, &[Some(inner)], NOW);
    assert_eq!(decision.policy.limits.rows_affected_max, Some(5));
}

#[test]
fn execute_inherits_the_charges_of_its_prepared_statement() {
    let known = state();
    let key = |relation, kind, column| RelationConstraint {
        relation,
        name: "key".into(),
        kind,
        columns: vec![column],
        referenced: 0,
        referenced_columns: vec![],
        has_action: false,
    };
    let orders_of = RelationConstraint {
        referenced: 20_000,
        referenced_columns: vec![1],
        has_action: true,
        ..key(20_001, RelationConstraintKind::Foreign, 1)
    };
    let keys = vec![
        key(20_000, RelationConstraintKind::Primary, 1),
        key(20_000, RelationConstraintKind::Unique, 2),
        key(20_001, RelationConstraintKind::Primary, 1),
        orders_of,
    ];
    let catalog = Catalog::clone(&known.catalog)
        .with_implicit_code(ImplicitCode { keys, ..ImplicitCode::default() });
    let found = [classified("customers", "ssn", Some("pii.national_id"))];
    let state = DatabaseState::new(
        Arc::clone(&known.config),
        Arc::clone(&known.policies),
        known.database.clone(),
        Arc::new(catalog),
        KnownColumns::new(&[], &found),
    );
    let mut gate = gate_on(Arc::new(state), "user:dana", NOW).expect("may connect");
    let counts = |decision: &writ_edge_postgres::PostgresDecision| {
        (decision.guesses_per_row, decision.values_tested, decision.is_measured)
    };
    for (text, expected) in [
        ("INSERT INTO customers VALUES (7, 'x'), (8, 'y')", (1, 2, true)),
        ("DELETE FROM customers WHERE id = 1", (0, 1, true)),
        ("UPDATE customers SET ssn = 'x' WHERE ctid IN ('(0,1)', '(0,2)', '(0,3)')", (1, 3, true)),
    ] {
        assert_eq!(counts(&gate.decide(text.as_bytes(), NOW)), expected, "{text}");
        let outer = gate.decide(b"EXECUTE p", NOW);
        let inner = gate.decide(format!("PREPARE p AS {text}").as_bytes(), NOW);
        let executed = gate.decide_execute(&outer, &[Some(inner)], NOW);
        assert_eq!(counts(&executed), expected, "executed: {text}");
    }
}

/// A transaction that has run DDL uses its own catalog until it ends (E5).
#[test]
fn concurrent_reclassification_outdates_a_transactions_own_catalog() {
    struct Changing(std::sync::Mutex<Arc<DatabaseState>>);
    impl DatabaseStateSource for Changing {
        fn state(&self) -> Option<Arc<DatabaseState>> {
            Some(Arc::clone(&self.0.lock().expect("not poisoned")))
        }
        writ_edge_testkit::source_stubs!(is_newest);
    }
    impl writ_enforcement::InputSource for Changing {
        fn last_contact_at(&self, _: Timestamp) -> Timestamp {
            NOW
        }
        writ_edge_testkit::input_stubs!(ledger);
    }
    let before = state();
    let with = |found: &[writ_model::config::ColumnClassification]| {
        let config = Arc::clone(&before.config);
        let policies = Arc::clone(&before.policies);
        let known = KnownColumns::new(&[], found);
        Arc::new(DatabaseState::new(
            config,
            policies,
            before.database.clone(),
            Arc::clone(&before.catalog),
            known,
        ))
    };
    let current = Arc::new(Changing(std::sync::Mutex::new(with(&[]))));
    let client = ConnectingClient {
        principal: "user:dana".parse().expect("id"),
        address: None,
        application_name: String::new(),
        authentication: None,
        channel: Default::default(),
        delegated: None,
    };
    let shared = Arc::clone(&current) as Arc<dyn DatabaseStateSource>;
    let mut gate =
        PolicyGate::connect(shared, client, SessionNames::default(), NOW).expect("may connect");
    let own = br#"{"server_version_num":150018,"relations":[],"functions":[],"created_oids":[],"has_fixed_snapshot":false}"#;
    let own = writ_edge_postgres::gate::LocalCatalogResult { json: own, transaction_start: NOW };
    gate.set_local_catalog(Some(own)).expect("readable");
    gate.refresh(NOW).expect("still there");
    assert!(!gate.is_local_catalog_stale(), "control: nothing has changed");
    *current.0.lock().expect("not poisoned") =
        with(&[classified("customers", "ssn", Some("pii.national_id"))]);
    gate.refresh(NOW).expect("still there");
    assert!(gate.is_local_catalog_stale());
    gate.set_local_catalog(Some(own)).expect("readable");
    assert!(!gate.is_local_catalog_stale());
}

#[test]
fn policy_can_scope_ddl_by_schema_and_permit_functions_by_name() {
    let text = "@id(\"site.scope\") forbid (principal is User, action == Action::\"Define\", resource)
        unless { resource in Schema::\"shop/scratch\" };
        @id(\"site.call\") permit (principal is User, action == Action::\"Call\", resource == Function::\"shop/public/my_function\");";
    let mut gate = gate_with("user:dana", text);
    for (text, expected) in [
        ("CREATE TABLE scratch.t (id int)", "hold"),
        ("CREATE TABLE t (id int)", "deny"),
        ("SELECT id INTO public.t FROM orders", "deny"),
        ("DROP FUNCTION f()", "deny"),
        ("SET search_path = scratch; CREATE TABLE t (id int)", "deny"),
        ("SELECT my_function()", "allow"),
        ("SELECT public.my_function(), pg_read_file('x')", "deny"),
    ] {
        assert_eq!(verdict_and_rules(&mut gate, text).0, expected, "{text}");
    }
}

#[test]
fn rule_can_hold_a_statement_on_the_planners_row_estimate() {
    let text = "@id(\"site.big\") @approvers(\"dba\") forbid (principal, action == Action::\"WithoutApproval\", resource)
        when { context has rows_expected && context.rows_expected > 1000 };";
    let mut gate = gate_with("user:dana", text);
    for sql in
        ["SELECT id FROM orders", "SELECT id FROM orders WHERE id = 7", "SELECT ssn FROM customers"]
    {
        let first = gate.decide(sql.as_bytes(), NOW);
        assert!(gate.needs_estimate(&first), "{sql}");
        let big = gate.decide_with_estimate(sql.as_bytes(), Some(5_000), NOW);
        assert_eq!(big.policy.verdict.as_str(), "hold", "{sql}");
        assert!(big.joined_rule_ids().ends_with("site.big"), "{}", big.joined_rule_ids());
        let again = gate.decide(sql.as_bytes(), NOW);
        assert!(!gate.needs_estimate(&again) && again.policy.verdict.as_str() == "hold", "{sql}");
    }
    // Another integer is another estimate.
    let other = gate.decide(b"SELECT id FROM orders WHERE id = 8", NOW);
    assert!(gate.needs_estimate(&other));
    // What runs nothing, is refused, or is no one query is not asked about (E1).
    for sql in [
        "BEGIN",
        "SET search_path = public",
        "GRANT SELECT ON orders TO public",
        "SELECT 1; SELECT 2",
    ] {
        let decision = gate.decide(sql.as_bytes(), NOW);
        assert!(!gate.needs_estimate(&decision), "{sql}");
    }
    // Control: without such a rule nobody asks.
    let mut plain = self::gate("user:dana");
    let decision = plain.decide(b"SELECT id FROM orders", NOW);
    assert!(!plain.needs_estimate(&decision));
}

#[test]
fn denials_use_postgres_sqlstates_for_unknown_names_and_syntax_errors() {
    let mut gate = gate("user:dana");
    for (text, code, words) in [
        ("SELECT * FROM nowhere", "42P01", "relation \"nowhere\" does not exist"),
        ("SELECT * FROM app.nowhere", "42P01", "relation \"app.nowhere\" does not exist"),
        ("SELECT nothing FROM orders", "42703", "column \"nothing\" does not exist"),
        ("SELECT orders.nothing FROM orders", "42703", "column orders.nothing does not exist"),
        ("SELEC", "42601", "syntax error at or near \"SELEC\""),
        ("DO $$ BEGIN END $$", "42501", "DO runs dynamic SQL that cannot be analysed"),
        (
            "GRANT SELECT ON orders TO x",
            "42501",
            "no policy permits GRANT or REVOKE through the gateway",
        ),
    ] {
        let decision = gate.decide(text.as_bytes(), NOW);
        let Verdict::Deny(denial) = &decision.policy.verdict else { panic!("{text} passed") };
        assert_eq!((decision.sqlstate.0, denial.reason.as_str()), (code, words), "{text}");
    }
}

#[test]
fn fast_path_function_oid_is_decided_as_an_equivalent_select() {
    let gate = gate("user:dana");
    let text = |oid| gate.function_call_text(oid, 2);
    let open = text(952).expect("the server's own");
    assert_eq!(open, "SELECT \"pg_catalog\".\"lo_open\"($1, $2) /* function 952 */");
    assert_eq!(verdict("user:dana", &open), "deny", "opaque, as in SQL");
    assert_eq!(text(2026), None, "pg_backend_pid, which no library calls this way");
}
