//! Tests that stored code and permanent DDL need an approval (E9), and that rules hold in errors and
//! where a hold is lifted.

use writ_audit::record::DecisionKind;
use writ_decision::mapped_role;
use writ_decision::simulation::default_agent_delegation;
use writ_edge_testkit::gates::*;
use writ_model::approval::access::{OBSERVE_GROUP, TemporaryMembership};

const SERVICE: &str = "service:app";
const EVERYBODY: [&str; 4] = ["user:dana", "user:ada", "agent:copilot", SERVICE];
const FUNCTION: &str = "CREATE FUNCTION f() RETURNS int LANGUAGE sql RETURN 1";

/// Returns a gate with these rules, after `change` has been applied to the configuration.
fn gate_after(who: &str, rules: &str, change: impl FnOnce(&mut EdgeConfig)) -> PolicyGate {
    let base = state_with(&[PolicyFile { name: "own.cedar".into(), text: rules.into() }]);
    let mut config = EdgeConfig::clone(&base.config);
    let service = principal(SERVICE, &[], None);
    config.principals.insert(service.id.clone(), service);
    change(&mut config);
    let policies = Arc::clone(&base.policies);
    let catalog = Arc::clone(&base.catalog);
    let known = KnownColumns::clone(&base.known_columns);
    let state =
        DatabaseState::new(Arc::new(config), policies, base.database.clone(), catalog, known);
    gate_on(Arc::new(state), who, NOW).expect("may connect")
}

fn in_environment(who: &str, name: &str, protected: bool) -> PolicyGate {
    gate_after(who, "", |config| {
        let environment = config.environment.as_mut().expect("an environment");
        environment.name = name.parse().expect("a name");
        environment.protected = protected;
    })
}

fn enable_observe_mode(config: &mut EdgeConfig) {
    let service = config.principals.get_mut(&SERVICE.parse().expect("an id")).expect("there");
    let group = OBSERVE_GROUP.parse().expect("a name");
    service.temporary.push(TemporaryMembership {
        request: "apr-1".parse().expect("an id"),
        group,
        until: Timestamp(i64::MAX),
    });
}

fn verdict(gate: &mut PolicyGate, text: &str) -> &'static str {
    gate.decide(text.as_bytes(), NOW).policy.verdict.as_str()
}

#[test]
fn storing_code_is_held_for_everybody_in_every_environment() {
    for (who, protected) in EVERYBODY.into_iter().flat_map(|who| [(who, true), (who, false)]) {
        let mut gate = in_environment(who, "eu", protected);
        for text in [FUNCTION, "CREATE TEMP TABLE t (a text DEFAULT set_config('a.b', 'c', false))"]
        {
            let decision = gate.decide(text.as_bytes(), NOW);
            assert_eq!(decision.policy.verdict.as_str(), "hold", "{who}: {text}");
            assert!(decision.joined_rule_ids().contains("pack.hold-code"), "{who}: {text}");
        }
        assert_eq!(
            verdict(&mut gate, "CREATE TEMP TABLE t (a date DEFAULT now())"),
            "allow",
            "{who}"
        );
    }
}

#[test]
fn only_an_exemption_by_name_lifts_the_hold_on_code() {
    let exemption = r#"@exempt_from("pack.hold-code") permit (principal == Service::"app", action == Action::"WithoutApproval", resource);"#;
    assert_eq!(verdict(&mut gate_after(SERVICE, exemption, |_| {}), FUNCTION), "allow");
    let unmasked = r#"permit (principal, action == Action::"Unmasked", resource);"#;
    let mut observed = gate_after(SERVICE, unmasked, enable_observe_mode);
    assert_eq!(verdict(&mut observed, "DROP TABLE orders"), "allow", "control");
    assert_eq!(verdict(&mut observed, FUNCTION), "hold");
}

#[test]
fn the_setting_decides_whether_an_environment_is_protected() {
    for (name, protected, expected) in [("staging", true, "hold"), ("prod", false, "allow")] {
        for text in ["DROP TABLE orders", "DELETE FROM orders", "CREATE INDEX ON orders (id)"] {
            let mut gate = in_environment("user:ada", name, protected);
            assert_eq!(verdict(&mut gate, text), expected, "{name}: {text}");
        }
    }
    let created = |who| verdict(&mut in_environment(who, "eu", true), "CREATE TABLE t (a int)");
    assert_eq!(EVERYBODY.map(created), ["hold", "hold", "hold", "allow"]);
}

#[test]
fn a_lifted_hold_keeps_the_limits() {
    let limit = r#"@max_rows("10") permit (principal is Service, action == Action::"WithoutApproval", resource);"#;
    let exemption = r#"@exempt_from("pack.hold-unbounded") permit (principal, action == Action::"WithoutApproval", resource);"#;
    let decided = |mut gate: PolicyGate| {
        let decision =
            gate.decide(b"UPDATE orders SET status = status; SELECT id FROM orders", NOW);
        (decision.policy.verdict.as_str(), decision.policy.limits.rows_max)
    };
    assert_eq!(
        decided(gate_after(SERVICE, &[limit, exemption].concat(), |_| {})),
        ("allow", Some(10))
    );
    assert_eq!(decided(gate_after(SERVICE, limit, enable_observe_mode)), ("allow", Some(10)));
    assert_eq!(
        decided(gate_after(SERVICE, limit, |_| {})),
        ("hold", None),
        "an approval may exceed it"
    );
}

#[test]
fn errors_quote_no_row_with_a_forbidden_column() {
    for condition in [
        r#"resource is Column && resource.name == "status""#,
        r#"resource == Table::"shop/public/orders""#,
    ] {
        let rule = format!(
            r#"forbid (principal == User::"dana", action == Action::"Read", resource) when {{ {condition} }};"#
        );
        let hides = |who| gate_with(who, &rule).must_redact_rows("public", "orders");
        assert_eq!(["user:dana", "agent:copilot", "user:ada"].map(hides), [true, true, false]);
    }
}

#[test]
fn a_delegation_has_the_role_of_its_person() {
    let state = state();
    let agent = state.config.actor(&"agent:copilot".parse().expect("an id")).expect("an actor");
    let delegation = default_agent_delegation(&agent);
    let role = |rules: &[&str], delegation| {
        let roles = rules.iter().map(|rule| rule.parse().expect("a rule")).collect();
        mapped_role(&Database { roles, ..state.database.clone() }, &agent, delegation)
            .ok()
            .flatten()
    };
    let both = ["agent:copilot=strong", "user:dana=weak"];
    assert_eq!(role(&both, delegation.as_ref()).as_deref(), Some("weak"));
    assert_eq!(role(&both[..1], delegation.as_ref()), None, "its person cannot connect");
    assert_eq!(role(&both, None).as_deref(), Some("strong"), "control: with its own token");
}

#[test]
fn a_statement_that_reveals_a_sensitive_value_is_not_recorded_as_masked() {
    let base = state_with(&[PolicyFile {
        name: "own.cedar".into(),
        text: r#"permit (principal, action == Action::"Unmasked", resource) when { resource.tag == "pii.salary" };"#.into(),
    }]);
    let found = [
        classified("customers", "id", None),
        classified("customers", "ssn", Some("pii.national_id")),
        classified("orders", "id", None),
        classified("orders", "status", Some("pii.salary")),
    ];
    let config = Arc::clone(&base.config);
    let policies = Arc::clone(&base.policies);
    let database = base.database.clone();
    let catalog = Arc::clone(&base.catalog);
    let state =
        DatabaseState::new(config, policies, database, catalog, KnownColumns::new(&[], &found));
    let mut gate = gate_on(Arc::new(state), "user:dana", NOW).expect("may connect");
    for (columns, decision) in [("ssn", DecisionKind::Mask), ("ssn, status", DecisionKind::Allow)] {
        let text = format!("SELECT {columns} FROM customers, orders");
        let record = gate.decide(text.as_bytes(), NOW).profile.decode_profile().expect("a record");
        assert_eq!(record.decision, decision, "{text}");
        assert_eq!(record.masked_columns, ["public.customers.ssn"]);
    }
}

#[test]
fn computations_on_constant_masks_are_refused() {
    let mut dana = gate("user:dana");
    for text in [
        "SELECT count(*) FROM customers WHERE ssn < '5'",
        "SELECT o.id FROM orders o JOIN customers c ON c.ssn = o.status",
        "SELECT count(*) FROM (SELECT status AS ssn FROM orders) o NATURAL JOIN customers",
        "SELECT ssn, count(*) FROM customers GROUP BY 1",
        "SELECT ssn, count(*) FROM customers GROUP BY ROLLUP (1)",
        "SELECT ssn AS s, count(*) FROM customers GROUP BY CUBE (s)",
        "SELECT ssn, 0, count(*) FROM customers GROUP BY (1, 2)",
        "SELECT ssn < '5' FROM customers",
        "SELECT length(ssn) FROM customers",
        "SELECT greatest(ssn, '5') FROM customers",
        "SELECT upper(md5(c::text)) FROM customers c",
        "SELECT max(j.ssn) FROM (customers JOIN orders USING (id)) AS j",
        "WITH RECURSIVE r (s) AS (SELECT ssn FROM customers UNION ALL SELECT s FROM r WHERE s < '5') TABLE r",
        "WITH gone AS (DELETE FROM customers WHERE id = 1 RETURNING ssn) SELECT max(ssn) FROM gone",
        "SELECT DISTINCT ssn FROM customers",
        "SELECT max(length(ssn)) FROM customers",
        "SELECT count(DISTINCT ssn) FROM customers",
        "SELECT 'x' IN (SELECT ssn FROM customers)",
        "SELECT CASE WHEN ssn < '5' THEN 'low' END FROM customers",
        "SELECT rank() OVER (ORDER BY ssn) FROM customers",
        "SELECT rank() OVER w FROM customers WINDOW w AS (ORDER BY ssn)",
        "SELECT ntile(4) OVER (ORDER BY ssn) FROM customers",
        "SELECT to_char(ssn::date, 'MM-DD') FROM customers",
        "SELECT count(ssn) FROM customers",
        "SELECT id FROM customers WHERE ssn IS NOT NULL",
        "SELECT id FROM customers ORDER BY ssn FETCH FIRST 1 ROW WITH TIES",
        "SELECT count(*) FILTER (WHERE ssn LIKE '9%') FROM customers",
        "SELECT id, row_number() OVER (PARTITION BY ssn) FROM customers",
        "SELECT ssn FROM customers EXCEPT SELECT status FROM orders",
        "SELECT id FROM orders WHERE status IN (SELECT ssn FROM customers)",
        "WITH gone AS (DELETE FROM orders USING customers c WHERE orders.id = 1 AND c.ssn = status) SELECT 1",
        "MERGE INTO orders USING customers c ON c.ssn = status WHEN MATCHED THEN DELETE",
    ] {
        let decision = dana.decide(text.as_bytes(), NOW);
        let Verdict::Deny(denial) = &decision.policy.verdict else { panic!("{text}") };
        assert!(denial.reason.contains("public.customers.ssn"), "{text}: {denial:?}");
        assert!(denial.next_step.contains("writ access request"), "{text}");
    }
    for text in [
        "SELECT ssn FROM customers",
        "SELECT ssn FROM customers ORDER BY ssn",
        "SELECT substring(ssn, 1, 9), jsonb_build_object('ssn', ssn) FROM customers ORDER BY length(ssn)",
        "SELECT id AS a, status AS b FROM orders GROUP BY CUBE ((a, b))",
        "SELECT 'SSN ' || ssn, to_jsonb(c) - 'id', id + 1 FROM customers c",
        "SELECT count(*), count(c.*) FROM customers c",
        "SELECT DISTINCT c.* FROM customers c JOIN orders o ON o.id = c.id",
        "SELECT c.id, ssn, count(*) FROM customers c, orders GROUP BY 1, 2",
        "SELECT json_agg(c ORDER BY ssn) FROM customers c",
        "SELECT to_char(ssn::date, 'YYYY-MM-DD') FROM customers",
        "SELECT id FROM orders o WHERE EXISTS (SELECT * FROM customers c WHERE c.id = o.id)",
    ] {
        assert_eq!(verdict(&mut dana, text), "allow", "{text}");
    }
}

#[test]
fn the_mask_and_the_rules_decide_whether_a_computation_is_refused() {
    let permit = |action: &str| {
        format!(r#"@id("own") permit (principal, action == Action::"{action}", resource);"#)
    };
    let mask = |kind: &str| {
        format!(
            r#"@id("own") @mask("{kind}") forbid (principal, action == Action::"Unmasked", resource);"#
        )
    };
    for (rule, condition, expected) in [
        (permit("ComputeOnMask"), "ssn < '5'", "allow"),
        (permit("Match"), "id > 1 AND ssn = '5'", "allow"),
        (permit("Match"), "id > 1 OR ssn = '5'", "deny"),
        (permit("Match"), "ssn < '5'", "deny"),
        (mask("partial(0,4)"), "ssn < '5'", "allow"),
        (mask("hash"), "ssn < '5'", "deny"),
        (mask("hash"), "ssn = '5'", "deny"),
        (mask("hash"), "lower(ssn) IN (SELECT ssn::text FROM customers)", "allow"),
        (mask("null"), "ssn IS NULL", "deny"),
    ] {
        let text = format!("SELECT id FROM customers WHERE {condition}");
        assert_eq!(verdict(&mut gate_with("user:dana", &rule), &text), expected, "{rule} {text}");
    }
}
