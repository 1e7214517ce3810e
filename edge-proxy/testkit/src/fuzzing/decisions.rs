//! Fuzzes the decision caches with near-identical statements. Each decision must equal that of a
//! gate with empty caches (E5).

use std::sync::OnceLock;

use super::choices::Choices;
use crate::gates::{Arc, DatabaseState, Gate, NOW, gate_on, state};

/// `#` stands for a literal.
const STATEMENTS: [&str; 20] = [
    "SELECT id, ssn FROM customers WHERE id = #",
    "SELECT id FROM customers WHERE id = # LIMIT #",
    "SELECT id FROM customers WHERE ssn = #",
    "SELECT #, ssn FROM customers WHERE id IN (#, #) ORDER BY #",
    "SELECT o.status, c.ssn FROM orders o JOIN customers c ON c.id = o.id AND c.id > # WHERE o.status = #",
    "SELECT status FROM orders WHERE status = #",
    "SELECT status FROM orders WHERE id = #::regclass",
    "SELECT length(current_setting(#)), $1",
    "SELECT length(current_setting($1)), #",
    "SELECT set_config(#, #, false)",
    "SELECT pg_cancel_backend(#)",
    "UPDATE customers SET ssn = # WHERE id = #",
    "UPDATE orders SET status = #, id = id + # WHERE id = #",
    "UPDATE orders SET status = c.ssn FROM customers c WHERE c.id = #",
    "DELETE FROM orders WHERE id = # OR id <> #",
    "DELETE FROM orders WHERE id BETWEEN # AND #",
    "INSERT INTO customers (id, ssn) VALUES (#, #)",
    "INSERT INTO customers (id, ssn) VALUES (#, #), (#, #) ON CONFLICT DO NOTHING",
    "INSERT INTO orders (id, status) VALUES (#, #)",
    "SET default_transaction_read_only = #",
];
const LITERALS: [&[&str]; 3] = [
    &["0", "1", "2", "7", "5000000"],
    &[
        "'a'",
        "'***-**-****'",
        "'work_mem'",
        "'writ.mask_key_inner'",
        "'customers'",
        "'password=x'",
        "'it''s'",
    ],
    &["1.5", "12345678901", "-1", "''", "NULL"],
];
const STATEMENTS_MAX: usize = 24;

/// Returns a state with empty caches.
fn fresh_state() -> Arc<DatabaseState> {
    static BASE: OnceLock<Arc<DatabaseState>> = OnceLock::new();
    let DatabaseState { config, policies, database, catalog, known_columns, .. } =
        &**BASE.get_or_init(state);
    let config = config.clone();
    let policies = policies.clone();
    let catalog = catalog.clone();
    Arc::new(DatabaseState::new(
        config,
        policies,
        database.clone(),
        catalog,
        (**known_columns).clone(),
    ))
}

pub fn decisions(data: &[u8]) {
    let mut choices = Choices::new(data);
    let who = choices.one_of(&["user:dana", "agent:copilot", "user:ada"]);
    let gate = || gate_on(fresh_state(), who, NOW).expect("may connect");
    let mut session = gate();

    let mut statement = choices.below(STATEMENTS.len());
    let mut classes = usize::from(choices.byte());
    for _ in 0..STATEMENTS_MAX {
        // A cache is used only when a shape comes again, so the shape mostly stays.
        match choices.below(8) {
            _ if choices.is_empty() => return,
            0 => {
                statement = choices.below(STATEMENTS.len());
                classes = choices.byte().into();
            }
            1 => statement = (statement + 1) % STATEMENTS.len(),
            _ => {}
        }

        let mut parts = STATEMENTS[statement].split('#');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (n, part) in (0..).zip(parts) {
            text += choices.one_of(LITERALS[classes / 3_usize.pow(n) % 3]);
            text += part;
        }

        assert_eq!(
            session.decide(text.as_bytes(), NOW),
            gate().decide(text.as_bytes(), NOW),
            "{text}"
        );
    }
}
