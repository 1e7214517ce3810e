//! Tests that usage counts against each rule that has a budget, and against every principal in a
//! delegation chain.

use writ_edge_testkit::gates::*;
use writ_enforcement::BudgetBalance;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_model::{Budget, BudgetWindow};

const BUDGETS: &str = r#"
@rows_per_hour("100") permit (principal is User, action == Action::"Read", resource);
@rows_per_hour("30") permit (principal is Agent, action == Action::"Read", resource);
@id("site.customers") @rows_per_day("10")
permit (principal is User, action == Action::"Read", resource == Table::"shop/public/customers");
@id("site.looked") forbid (principal is User, action == Action::"Write", resource)
when { context.rows_last_hour >= 50 };
"#;

const AN_HOUR_LATER: Timestamp = Timestamp(NOW.0 + 3_700 * 1_000_000);

/// A state source with a usage ledger.
struct Counting(Arc<DatabaseState>, Arc<UsageLedger>);

impl DatabaseStateSource for Counting {
    fn state(&self) -> Option<Arc<DatabaseState>> {
        Some(Arc::clone(&self.0))
    }
    writ_edge_testkit::source_stubs!(is_newest);
}

impl writ_enforcement::InputSource for Counting {
    fn last_contact_at(&self, _: Timestamp) -> Timestamp {
        AN_HOUR_LATER
    }
    fn ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.1)
    }
    writ_edge_testkit::input_stubs!();
}

/// Returns gates for dana and her agent that share one ledger.
fn user_and_agent_gates() -> (PolicyGate, PolicyGate) {
    let file = PolicyFile { name: "site.cedar".into(), text: BUDGETS.into() };
    let current = Arc::new(Counting(state_with(&[file]), Arc::default()));
    let connect = |who: &str| {
        let client = ConnectingClient {
            principal: who.parse().expect("id"),
            address: None,
            application_name: String::new(),
            authentication: None,
            channel: Default::default(),
            delegated: None,
        };
        let names = SessionNames {
            search_path: vec!["pg_catalog".into(), "public".into()],
            standard_conforming_strings: true,
            ..SessionNames::default()
        };
        let shared = Arc::clone(&current) as Arc<dyn DatabaseStateSource>;
        PolicyGate::connect(shared, client, names, NOW).expect("may connect")
    };
    (connect("user:dana"), connect("agent:copilot"))
}

fn budgets(gate: &mut PolicyGate, table: &str) -> Vec<Budget> {
    let decision = gate.decide(format!("SELECT * FROM {table}").as_bytes(), NOW);
    decision.policy.limits.budgets.clone()
}

fn rows_left(gate: &mut PolicyGate, table: &str) -> Option<(u64, BudgetWindow)> {
    let budgets = budgets(gate, table);
    gate.budgets()
        .remaining(&budgets, NOW)
        .rows
        .map(|BudgetBalance { remaining, position }| (remaining, budgets[position].span))
}

fn charge_rows(gate: &mut PolicyGate, table: &str, rows: u64) {
    let budgets = budgets(gate, table);
    gate.budgets().charge(NOW, rows, 0, &budgets);
}

fn hourly(left: u64) -> Option<(u64, BudgetWindow)> {
    Some((left, BudgetWindow::Hour))
}

#[test]
fn agent_usage_also_counts_against_its_users_budget() {
    let (mut dana, mut agent) = user_and_agent_gates();
    assert!(dana.counts_usage());
    let both = |dana: &mut PolicyGate, agent: &mut PolicyGate| {
        (rows_left(dana, "orders"), rows_left(agent, "orders"))
    };
    assert_eq!(both(&mut dana, &mut agent), (hourly(100), hourly(30)));
    charge_rows(&mut dana, "orders", 40);
    assert_eq!(both(&mut dana, &mut agent), (hourly(60), hourly(30)));
    charge_rows(&mut agent, "orders", 20);
    assert_eq!(both(&mut dana, &mut agent), (hourly(40), hourly(10)));
    charge_rows(&mut dana, "orders", 35);
    assert_eq!(rows_left(&mut agent, "orders"), hourly(5), "what dana has left is all there is");
}

#[test]
fn each_budget_counts_only_rows_that_its_rule_permitted() {
    let (mut dana, _) = user_and_agent_gates();
    charge_rows(&mut dana, "orders", 40);
    let in_a_day = |left| Some((left, BudgetWindow::Day));
    assert_eq!(rows_left(&mut dana, "customers"), in_a_day(10), "orders do not count");
    charge_rows(&mut dana, "customers", 7);
    assert_eq!(rows_left(&mut dana, "customers"), in_a_day(3));
    assert_eq!(rows_left(&mut dana, "orders"), hourly(53), "customers are of all that she reads");
}

#[test]
fn policy_can_deny_on_usage_in_the_last_hour() {
    let (mut dana, _) = user_and_agent_gates();
    charge_rows(&mut dana, "orders", 50);
    let insert = "INSERT INTO orders VALUES (1, 'x')";
    dana.refresh(Timestamp(NOW.0 + 10_000_000)).expect("still there");
    let refused = dana.decide(insert.as_bytes(), NOW);
    assert_eq!(
        (refused.policy.verdict.as_str(), &*refused.joined_rule_ids()),
        ("deny", "site.looked")
    );
    dana.refresh(AN_HOUR_LATER).expect("still there");
    let decision = dana.decide(insert.as_bytes(), AN_HOUR_LATER);
    assert!(matches!(decision.policy.verdict, Verdict::Allow), "an hour later");
}
