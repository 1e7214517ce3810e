//! Tests databases that map principals to their own roles: no statement may switch role, whatever
//! policy permits.

use std::sync::{Arc, Mutex};

use writ_edge_testkit::gates::{
    ConnectingClient, DatabaseState, DatabaseStateSource, Gate, NOW, PolicyFile, PolicyGate,
    SessionNames, Timestamp, Verdict,
};
use writ_model::role::RoleRule;

/// A policy that permits everything, including opaque statements and SET ROLE.
const ALL: &str = "permit (principal, action, resource);";

/// Statements that change the session's role, or might.
const WAYS_OUT: &[&str] = &[
    "SET ROLE admin",
    "SET ROLE NONE",
    "SET SESSION ROLE 'admin'",
    "set local role admin",
    "RESET ROLE",
    "SET role TO DEFAULT",
    "SET SESSION AUTHORIZATION admin",
    "SET LOCAL SESSION AUTHORIZATION DEFAULT",
    "RESET SESSION AUTHORIZATION",
    "SET session_authorization = 'admin'",
    "SELECT set_config('role', 'admin', false)",
    "SELECT set_config('ROLE'::text, 'none', true)",
    "SELECT set_config('session_authorization', 'admin', false)",
    "SELECT set_config('ro' || 'le', 'admin', false)",
    "SELECT set_config(status, 'admin', false) FROM orders",
    "BEGIN; SET ROLE admin; DELETE FROM public.orders WHERE id = 1; RESET ROLE; COMMIT",
    "SELECT 1; SET ROLE admin",
    "DO $$ BEGIN SET ROLE admin; END $$",
    "DO $$ BEGIN EXECUTE 'RESET ' || 'ROLE'; END $$",
    "CALL change_role()",
    "SELECT my_function()",
    "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET role = 'admin' AS 'SELECT 1'",
    "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET session_authorization = 'admin' AS 'SELECT 1'",
    "CREATE PROCEDURE p() LANGUAGE sql SET ROLE TO admin AS 'SELECT 1'",
    "ALTER FUNCTION my_function() SET role = 'admin'",
    "ALTER ROLE analyst SET role = 'admin'",
    "ALTER DATABASE shop SET role = 'admin'",
    "SELECT * FROM dblink('', 'SET ROLE admin') AS t(a text)",
    "SELECT query_to_xml('SELECT set_config(''role'', ''admin'', false)', true, true, '')",
];

/// Statements that leave the role unchanged.
const KEPT: &[&str] = &[
    "SELECT status FROM orders WHERE id = 7",
    "UPDATE orders SET status = 'x' WHERE id = 7",
    "BEGIN",
    "ROLLBACK",
    "SHOW role",
    "SELECT current_user, session_user, current_setting('role')",
    "SELECT set_config('work_mem', '64kB', false)",
    "RESET ALL",
    "DISCARD ALL",
    "SET search_path = public",
];

fn state(rules: &[&str]) -> Arc<DatabaseState> {
    let file = PolicyFile { name: "all.cedar".into(), text: ALL.into() };
    let of = writ_edge_testkit::gates::state_with(&[file]);
    let mut database = of.database.clone();
    database.roles = rules.iter().map(|rule| rule.parse::<RoleRule>().expect("a rule")).collect();
    let known = writ_edge_testkit::gates::KnownColumns::new(
        &[],
        &[
            writ_edge_testkit::gates::classified("orders", "id", None),
            writ_edge_testkit::gates::classified("orders", "status", None),
        ],
    );
    let config = Arc::clone(&of.config);
    let policies = Arc::clone(&of.policies);
    Arc::new(DatabaseState::new(config, policies, database, Arc::clone(&of.catalog), known))
}

fn names(role: &str) -> SessionNames {
    SessionNames {
        role: role.into(),
        search_path: vec!["pg_catalog".into(), "public".into()],
        standard_conforming_strings: true,
        ..SessionNames::default()
    }
}

fn client(who: &str) -> ConnectingClient {
    ConnectingClient {
        principal: who.parse().expect("id"),
        address: None,
        application_name: String::new(),
        authentication: None,
        channel: Default::default(),
        delegated: None,
    }
}

fn connect(rules: &[&str], who: &str, role: &str) -> Result<PolicyGate, writ_model::Denial> {
    let current = Arc::new(writ_edge_testkit::gates::Fixed(state(rules), NOW));
    PolicyGate::connect(current, client(who), names(role), NOW)
}

fn denying_rule(gate: &mut PolicyGate, text: &str) -> Option<String> {
    let decision = gate.decide(text.as_bytes(), NOW);
    matches!(decision.policy.verdict, Verdict::Deny(_)).then(|| decision.joined_rule_ids())
}

#[test]
fn statements_that_leave_the_mapped_role_are_refused() {
    let mut acting = connect(&["user:ada=analyst"], "user:ada", "analyst").expect("may connect");
    assert_eq!(acting.role(), Some("analyst"));
    let mut free = connect(&[], "user:ada", "analyst").expect("may connect");
    assert_eq!(free.role(), None);
    for text in WAYS_OUT {
        let refused = acting.decide(text.as_bytes(), NOW);
        assert_eq!(denying_rule(&mut acting, text).as_deref(), Some("mapped-role"), "{text}");
        assert_eq!(refused.sqlstate.0, "42501", "{text}");

        let has_computed_name = text.contains("'ro' || 'le'") || text.contains("(status, ");
        let is_split_first = text.contains("DELETE") && text.ends_with("COMMIT");
        assert_eq!(
            denying_rule(&mut free, text).as_deref(),
            has_computed_name
                .then_some("rare-sql")
                .or(is_split_first.then_some("separate-statements")),
            "control: without roles policy lets it: {text}"
        );
    }
    for text in KEPT {
        assert_eq!(denying_rule(&mut acting, text), None, "{text}");
    }
}

#[test]
fn prepared_statement_cannot_leave_the_mapped_role() {
    let mut acting = connect(&["user:ada=analyst"], "user:ada", "analyst").expect("may connect");
    let outer = acting.decide(b"EXECUTE p", NOW);
    for (text, refused) in [("SET ROLE admin", true), ("SELECT status FROM orders", false)] {
        let inner = acting.decide(text.as_bytes(), NOW);
        let decision = acting.decide_execute(&outer, &[Some(inner)], NOW);
        assert_eq!(matches!(decision.policy.verdict, Verdict::Deny(_)), refused, "{text}");
    }
    let unknown = acting.decide_execute(&outer, &[None], NOW);
    assert!(matches!(unknown.policy.verdict, Verdict::Deny(_)), "of whom nothing is known");
}

#[test]
fn a_session_that_became_another_role_runs_nothing() {
    let mut gate = connect(&["user:ada=analyst"], "user:ada", "analyst").expect("may connect");
    assert_eq!(denying_rule(&mut gate, "SELECT 1"), None);
    // As the server says after DISCARD ALL, should one ever go back to its login.
    gate.set_names(names("login"));
    assert_eq!(denying_rule(&mut gate, "SELECT 1").as_deref(), Some("mapped-role"));
    gate.set_names(names("analyst"));
    assert_eq!(denying_rule(&mut gate, "SELECT 1"), None, "control");
}

#[test]
fn principal_without_a_mapped_role_cannot_connect() {
    let denial = connect(&["group:dba=admin"], "user:dana", "login").err().expect("a refusal");
    assert!(denial.reason.contains("user:dana"), "{}", denial.reason);
    assert!(connect(&["group:dba=admin", "*=app"], "user:dana", "app").is_ok());
    let agent =
        connect(&["user:dana=own"], "agent:copilot", "own").expect("as the person behind it");
    assert_eq!(agent.role(), Some("own"));
}

#[test]
fn a_session_ends_when_its_role_changes() {
    struct Switched(Mutex<Arc<DatabaseState>>);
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
    let current = Arc::new(Switched(Mutex::new(state(&["*=analyst"]))));
    let shared = Arc::clone(&current) as Arc<dyn DatabaseStateSource>;
    let mut gate =
        PolicyGate::connect(shared, client("user:ada"), names("analyst"), NOW).expect("may");
    let mut become_of = |rules: &[&str]| {
        *current.0.lock().expect("no panic") = state(rules);
        gate.refresh(NOW).map_err(|error| error.to_string())
    };
    become_of(&["*=analyst", "user:bob=admin"]).expect("control: the same role");
    assert!(become_of(&["*=other"]).expect_err("ended").contains("a different database role"));
    assert!(become_of(&["user:bob=admin"]).expect_err("ended").contains("no role"));
}
