//! Tests of when statements that differ only in literals may share their facts and rewrite.

use proptest::prelude::*;
use writ_model::StatementFacts;
use writ_postgres::{NameContext, Rewrite, SHAPED_TEXT_BYTES_MAX, ShapeTemplate, StatementShape};

use crate::shop::{analysis, catalog, masks};

fn shape(text: &str) -> Option<String> {
    let mut shape = StatementShape::default();
    shape.scan(text.as_bytes()).then(|| {
        String::from_utf8_lossy(shape.as_bytes()).replace(['\u{1}', '\u{2}', '\u{3}', '\u{4}'], "#")
    })
}

/// Returns true if the decision for `first` is reused for `second`, which has the same shape.
fn shares_decision(first: &str, second: &str) -> bool {
    let mut shape = StatementShape::default();
    let template = ShapeTemplate::new(first, None, true, |_| Some(None));
    shape.scan(second.as_bytes()) && template.is_some_and(|t| t.apply(&shape, second).is_some())
}

/// Returns true if every integer in `text` may vary without a new analysis.
fn integers_are_operands(text: &str) -> bool {
    let next = |c: char| c.to_digit(10).and_then(|d| char::from_digit(d % 9 + 1, 10)).unwrap_or(c);
    shares_decision(text, &text.chars().map(next).collect::<String>())
}

fn facts(text: &str) -> StatementFacts {
    analysis(text).facts().clone()
}

/// Replaces each `#` in `text` with the next of `integers`, cycling through them.
fn fill_integers(text: &str, integers: &[u32]) -> String {
    let mut next = integers.iter().cycle();
    let mut parts = text.split('#').map(str::to_owned);
    let first = parts.next().unwrap_or_default();
    parts.fold(first, |all, part| format!("{all}{}{part}", next.next().expect("endless")))
}

#[test]
fn shapes_replace_only_literals_and_require_plain_sql() {
    for (text, expected) in [
        ("SELECT a FROM t WHERE id = 17;", Some("SELECT a FROM t WHERE id = #;")),
        (
            "select t1.a2, 1.5, 1e5, 0x1f, 1_0 from t1 where a=1",
            Some("select t1.a2, #, 1e5, 0x1f, 1_0 from t1 where a=#"),
        ),
        ("SELECT a FROM t WHERE b IN (1,22)", Some("SELECT a FROM t WHERE b IN (#,#)")),
        ("UPDATE t SET a = a + -5", Some("UPDATE t SET a = a + -#")),
        ("SELECT 12345678901, 'it''s'", Some("SELECT #, #")),
        ("SELECT a FROM t WHERE id = 5AND b = 6", Some("SELECT a FROM t WHERE id = 5AND b = #")),
        ("SELECT a FROM t", None),
        ("SELECT E'a1'", None),
        ("SELECT 'a\\'", None),
        ("SELECT $$a$$, 1", None),
        ("SELECT 1 -- 2", None),
        ("SELECT 1 /* 2 */", None),
        ("SELECT $1 + 1", Some("SELECT $1 + #")),
        ("SELECT 1::int", Some("SELECT #::int")),
        ("SELECT \"1\" + 1", Some("SELECT \"1\" + #")),
        ("SELECT a[1] FROM t", None),
        ("SELECT é1 + 1", None),
        ("SELECT \u{1}", None),
    ] {
        assert_eq!(shape(text).as_deref(), expected, "{text}");
    }
    let long = format!("SELECT {}1", " ".repeat(SHAPED_TEXT_BYTES_MAX));
    assert_eq!(shape(&long), None);
}

const SHARED: &[&str] = &[
    "SELECT total FROM orders WHERE id = #",
    "SELECT total FROM orders WHERE # < id AND (total > # AND customer_id = -#)",
    "SELECT total FROM orders WHERE id IN (#, #) AND total BETWEEN # AND #;",
    "SELECT o.total FROM orders o JOIN customers c ON c.id = o.customer_id AND c.id = # WHERE o.id <> #",
    "UPDATE orders SET total = total + #, customer_id = # WHERE id = #",
    "UPDATE orders SET total = total + -# WHERE id = #",
    "DELETE FROM orders WHERE id = #",
    "INSERT INTO orders (id, customer_id, total) VALUES (#, #, - #), (#, 1, #)",
];

#[test]
fn changing_integer_operands_preserves_shape_and_facts() {
    for text in SHARED {
        let first = fill_integers(text, &[1, 1]);
        assert!(integers_are_operands(&first), "{first}");
        let expected = facts(&first);
        assert!(expected.opaque.is_empty(), "{first}: {:?}", expected.opaque);
        for integers in [&[0, 0][..], &[1, 2, 3], &[3, 999_999_999]] {
            let other = fill_integers(text, integers);
            assert_eq!(shape(&other), shape(&first));
            assert_eq!(facts(&other), expected, "{other}");
        }
    }
}

#[test]
fn limits_positions_and_other_significant_literals_are_not_operands() {
    for text in [
        "SELECT 1",
        "SELECT total FROM orders LIMIT 1",
        "SELECT total FROM orders WHERE id = 1 LIMIT 1",
        "SELECT total FROM orders WHERE id = 1 OFFSET 2",
        "SELECT total FROM orders WHERE id = 1 FETCH FIRST 2 ROWS ONLY",
        "SELECT total, note FROM orders WHERE id = 1 ORDER BY 2",
        "SELECT total, count(*) FROM orders WHERE id = 1 GROUP BY 1",
        "SELECT total FROM orders WHERE 1 = 1",
        "DELETE FROM orders WHERE id = 1 OR 1 < 2",
        // Whether this is a condition depends on both integers together.
        "DELETE FROM orders WHERE id = 1 OR id <> 2",
        "DELETE FROM orders WHERE id = 1 OR NOT id = 2",
        "DELETE FROM orders WHERE NOT (id = 1 AND id <> 2)",
        "SELECT CAST(total AS numeric(10, 2)) FROM orders WHERE id = 1",
        "SELECT CAST(total AS float(24)) FROM orders WHERE id = 1",
        "SELECT total FROM orders WHERE pg_sleep(5) IS NULL AND id = 1",
        "SELECT total FROM orders WHERE id = (SELECT 1)",
        "SELECT total FROM orders TABLESAMPLE BERNOULLI (1) WHERE id = 1",
        "SELECT sum(total) OVER (ORDER BY id ROWS 1 PRECEDING) FROM orders WHERE id = 1",
        "SELECT total FROM orders WHERE id = 1; SELECT total FROM orders WHERE id = 2",
        // The integer of ten digits is a constant beside a column too: it must not stand in for another.
        "SELECT total FROM orders WHERE id = 1234567890 LIMIT 5",
        "INSERT INTO orders SELECT id, customer_id, total FROM orders WHERE id = 1 LIMIT 3",
        "SET work_mem = 64",
        "FETCH 5 FROM c",
        "EXPLAIN SELECT total FROM orders WHERE id = 1",
        "SELECT total FROM orders WHERE id = 1 AND",
        "SELECT 'x1' FROM orders WHERE id = 1",
        "SELECT total FROM orders WHERE id = 't1'::regclass",
        "UPDATE orders SET note = 'a1' WHERE id = 1",
    ] {
        assert!(!integers_are_operands(text), "{text}");
    }
}

#[test]
fn a_rewrite_template_is_reused_for_other_operand_values() {
    let rewrite =
        |text: &str| match analysis(text).rewrite(&catalog(), &NameContext::default(), &masks()) {
            Ok(Rewrite::Text(sql)) => sql,
            other => panic!("{text}: {other:?}"),
        };
    let first = "SELECT ssn FROM customers WHERE id = 1 AND ssn <> 'a' LIMIT 3";
    let template =
        ShapeTemplate::new(first, Some(&rewrite(first)), false, |text| Some(Some(rewrite(text))));
    let apply = |text: &str| {
        let mut shape = StatementShape::default();
        assert!(shape.scan(text.as_bytes()));
        template.as_ref().expect("a template").apply(&shape, text)
    };
    let other = "SELECT ssn FROM customers WHERE id = 25 AND ssn <> 'it''s' LIMIT 3";
    assert_eq!(apply(other), Some(Some(rewrite(other))));
    assert_eq!(apply(&other.replace("LIMIT 3", "LIMIT 4")), None, "a limit is no operand");
}

/// Generates statements with integers both in ordinary positions and where PostgreSQL's grammar
/// gives them a special meaning.
fn statement_strategy() -> impl Strategy<Value = String> {
    let head = prop::sample::select(vec![
        "SELECT total FROM orders",
        "SELECT #, total FROM orders",
        "SELECT total FROM orders o JOIN customers c ON c.id = #",
        "SELECT max(#) FROM orders",
        "UPDATE orders SET total = total + #",
        "UPDATE orders SET total = lpad(note, #)",
        "DELETE FROM orders",
        "SELECT g FROM generate_series(#, #) AS g",
        "INSERT INTO orders (id, total) VALUES (#, #), (#, total)",
        "SELECT total FROM orders TABLESAMPLE BERNOULLI (#)",
    ]);
    let condition = prop::sample::select(vec![
        "id = #",
        "# = #",
        "id <> #",
        "# <> total",
        "customer_id IN (#, #)",
        "customer_id IN (#, id)",
        "total BETWEEN # AND -#",
        "total BETWEEN SYMMETRIC # AND #",
        "NOT id > #",
        "id + # = total",
        "pg_sleep(#) IS NULL",
        "EXISTS (SELECT # FROM customers WHERE id = #)",
        "CASE id WHEN # THEN total ELSE # END = id",
        "CAST(total AS numeric(#, #)) = id",
        "total = ANY (ARRAY(SELECT #))",
        "(id, total) = (#, #)",
        "id IS DISTINCT FROM #",
        "#",
    ]);
    let tail = prop::sample::select(vec![
        "",
        "",
        "",
        "",
        "LIMIT #",
        "OFFSET #",
        "ORDER BY #",
        "GROUP BY #",
        "HAVING # > #",
        "FOR UPDATE",
        "FETCH FIRST # ROWS ONLY",
        "UNION SELECT #",
        "; SELECT #",
        "RETURNING #",
    ]);
    let joined = prop::sample::select(vec![" AND ", " AND ", " OR ", " OR NOT "]);
    let parts = (head, prop::collection::vec(condition, 0..4), joined, tail);
    parts.prop_map(|(head, conditions, joined, tail)| {
        let conditions = conditions.join(joined);
        let filter = if conditions.is_empty() { "" } else { " WHERE " };
        format!("{head}{filter}{conditions} {tail}")
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]
    /// The facts of a statement hold for every other statement of the same shape.
    #[test]
    fn facts_do_not_depend_on_operands(
        text in statement_strategy(),
        // Often equal, often not.
        one in prop::collection::vec(prop_oneof![0_u32..3, 0_u32..1_000_000_000], 1..5),
        two in prop::collection::vec(0_u32..3, 1..5),
    ) {
        let first = fill_integers(&text, &one);
        let second = fill_integers(&text, &two);
        prop_assert_eq!(shape(&first), shape(&second));
        if shares_decision(&first, &second) {
            prop_assert_eq!(facts(&first), facts(&second));
        }
    }
}

/// A negative control for the property above: in other positions, integers do change the facts.
#[test]
fn integers_that_are_not_operands_can_change_the_facts() {
    let either = |n: u32| facts(&format!("DELETE FROM orders WHERE id = 1 OR id <> {n}"));
    assert_ne!(either(1), either(2), "control");
    let set = |n: u32| format!("SET default_transaction_read_only = {n}");
    assert_eq!(shape(&set(0)), shape(&set(1)));
    assert_ne!(facts(&set(0)), facts(&set(1)), "control");
    assert!(!integers_are_operands(&set(1)));
}
