//! Measures the gate's latency for three kinds of statement: a new one (parsing, analysis, decision
//! and mask rewrite), one that differs from a cached statement only in a number, and a cached one.
//! Prints the medians in microseconds, as Markdown.

use std::hint::black_box;
use std::time::Instant;

use writ_edge_postgres::Gate;
use writ_edge_testkit::gates::{NOW, PolicyGate, gate};

/// The number of statements of each kind that are timed individually.
const NEW_TEXTS: u32 = 4_000;
/// The batch size for cached statements, which are too fast to time individually.
const TOGETHER: u32 = 1_000;
/// The number of batches.
const GROUPS: u32 = 200;

/// Typical application statements. `{}` is replaced by a different value each time.
const TEXTS: [(&str, &str); 5] = [
    ("point read", "SELECT status FROM orders WHERE id = {}"),
    ("point read, a masked column", "SELECT id, ssn FROM customers WHERE id = {}"),
    ("UPDATE", "UPDATE orders SET status = 'sent' WHERE id = {}"),
    ("INSERT", "INSERT INTO orders (id, status) VALUES ({}, 'new')"),
    (
        "join",
        "SELECT o.id, o.status, c.id FROM orders o JOIN customers c ON c.id = o.id WHERE o.id = {} ORDER BY o.id LIMIT 10",
    ),
];

fn median(mut nanos: Vec<f64>) -> f64 {
    nanos.sort_by(f64::total_cmp);
    nanos.get(nanos.len() / 2).copied().unwrap_or(f64::NAN) / 1_000.0
}

/// Decides each statement once. Returns the median latency in microseconds.
fn time_distinct_statements(gate: &mut PolicyGate, texts: impl Iterator<Item = String>) -> f64 {
    let timed = texts.map(|text| {
        let began = Instant::now();
        black_box(gate.decide(text.as_bytes(), NOW));
        began.elapsed().as_nanos() as f64
    });
    median(timed.collect())
}

/// Decides one statement repeatedly, in batches. Returns the median latency per decision in
/// microseconds.
fn time_repeated_statement(gate: &mut PolicyGate, text: &str) -> f64 {
    let group = |_| {
        let began = Instant::now();
        for _ in 0..TOGETHER {
            black_box(gate.decide(black_box(text.as_bytes()), NOW));
        }
        began.elapsed().as_nanos() as f64 / f64::from(TOGETHER)
    };
    median((0..GROUPS).map(group).collect())
}

fn main() {
    println!("| text | never seen | another number | known |\n|---|---|---|---|");
    for (name, pattern) in TEXTS {
        let mut gate = gate("user:dana");
        // In quotes nothing is shared: each is analysed, decided and, where columns are masked, written anew.
        let quoted = |n: u32| pattern.replace("{}", &format!("'{n}'"));
        let plain = |n: u32| pattern.replace("{}", &n.to_string());

        let decision = gate.decide(quoted(0).as_bytes(), NOW);
        assert!(
            decision.facts.opaque.is_empty(),
            "{name} is understood: {:?}",
            decision.facts.opaque
        );

        time_distinct_statements(&mut gate, (1..NEW_TEXTS / 10).map(quoted));
        let never = time_distinct_statements(&mut gate, (NEW_TEXTS..2 * NEW_TEXTS).map(quoted));
        time_distinct_statements(&mut gate, (0..10).map(plain));
        let other = time_distinct_statements(&mut gate, (NEW_TEXTS..2 * NEW_TEXTS).map(plain));

        println!(
            "| {name} | {never:.1} | {other:.2} | {:.3} |",
            time_repeated_statement(&mut gate, &plain(1))
        );
    }
}
