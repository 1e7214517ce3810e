//! Tests that analysis returns a result for every input, even on the smallest supported stack.

use proptest::prelude::*;
use writ_model::{Catalog, OpaqueReason};
use writ_postgres::{NameContext, Rewrite, analyze};

use crate::shop::{catalog, masks};

/// The smallest stack that a caller may have, in bytes.
const CALLER_STACK_BYTES: usize = 1 << 20;

#[test]
fn deeply_nested_sql_does_not_overflow_the_stack() {
    let work = || {
        let names = NameContext::default();
        for count in [10, 61, 450, 2_000, 7_900, 20_000] {
            for (open, close) in [
                ("NOT ", ""),
                ("(", ")"),
                ("- ", ""),
                ("CASE WHEN true THEN ", " END"),
                ("(SELECT ", ")"),
                ("1 + ", ""),
                ("ssn || ", ""),
                ("f(", ")"),
                ("ARRAY[", "]"),
                ("1 UNION SELECT ", ""),
                ("1, 1 UNION SELECT ", ""),
                ("", "::text"),
                ("", " IS NULL"),
            ] {
                let text = format!(
                    "SELECT {}ssn{} FROM customers",
                    open.repeat(count),
                    close.repeat(count)
                );
                let analysis = analyze(&text, &catalog(), &names);
                let _ = analysis.rewrite(&catalog(), &names, &masks());
            }
        }
    };
    let thread = std::thread::Builder::new().stack_size(CALLER_STACK_BYTES).spawn(work);
    thread.expect("a thread").join().expect("no overflow");
}

/// Returns the reason why analysis or rewriting rejects `text`, if any.
fn rejection_reason(text: &str) -> Option<OpaqueReason> {
    let analysis = analyze(text, &catalog(), &NameContext::default());
    let rewrite = analysis.rewrite(&catalog(), &NameContext::default(), &masks());
    analysis.facts().opaque.first().cloned().or(rewrite.err())
}

#[test]
fn deep_trees_with_few_open_parentheses_are_rejected() {
    let behind =
        format!("SELECT {}1{}", "(".repeat(490), format!("{})", "+1".repeat(1_000)).repeat(490));
    let unions = format!("SELECT 1,1{}", " UNION SELECT 1,1".repeat(60_000));
    for text in [behind, unions] {
        assert!(matches!(rejection_reason(&text), Some(OpaqueReason::Limit(_))));
    }
    // The scan does not see that these lie within each other.
    let within = "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; ";
    let functions = format!("{}{}END", within.repeat(700), "END; ".repeat(699));
    let small = std::thread::Builder::new().stack_size(4 * CALLER_STACK_BYTES);
    let found = small.spawn(move || rejection_reason(&functions)).expect("a thread").join();
    assert!(found.expect("no overflow").is_some());
    let ordinary =
        format!("SELECT id, ssn FROM customers{}", " UNION ALL SELECT 1, 'a'".repeat(300));
    assert_eq!(rejection_reason(&ordinary), None, "control");
}

#[test]
fn superlinear_analysis_stops_at_the_work_budget() {
    let list = |count: usize, item: &dyn Fn(usize) -> String| {
        (0..count).map(item).collect::<Vec<_>>().join(",")
    };
    let tables = |count| list(count, &|n| format!("customers a{n}"));
    let same = |count, item: &'static str| list(count, &|_| item.to_owned());
    let texts: [(&dyn Fn(usize) -> String, usize); 5] = [
        (&|n| format!("SELECT a0.ssn AS z FROM {} GROUP BY {}", tables(n), same(n, "z")), 2_000),
        (&|n| format!("SELECT a0.ctid, {} FROM {}", same(n, "*"), tables(n)), 500),
        (&|n| format!("SELECT a0.ssn FROM {}", tables(n)), 40_000),
        (&|n| format!("SELECT 1 FROM orders{}", " NATURAL JOIN orders".repeat(n)), 700),
        (
            &|n| {
                format!(
                    "WITH {} SELECT FROM {}",
                    list(n, &|n| format!("c{n} AS (SELECT)")),
                    same(n, "c0")
                )
            },
            20_000,
        ),
    ];
    for (text, hostile) in texts {
        assert_eq!(rejection_reason(&text(5)), None, "control: {}", text(5));
        assert!(
            matches!(rejection_reason(&text(hostile)), Some(OpaqueReason::Limit(_))),
            "{}",
            text(2)
        );
    }
}

#[test]
fn invalid_type_modifiers_are_syntax_errors_and_are_not_rewritten() {
    let names = NameContext::default();
    for modifier in ["ssn || 'x'", "f(1)", "(SELECT 1)", "$1", "1, NOT true"] {
        for of in ["public.code", "pg_catalog.timestamptz", "pg_catalog.interval", "pg_catalog.bit"]
        {
            let text = format!("SELECT ssn, {of}({modifier}) 'a' FROM customers");
            let analysis = analyze(&text, &catalog(), &names);
            let opaque = &analysis.facts().opaque;
            assert!(opaque.iter().any(|why| matches!(why, OpaqueReason::Syntax(_))), "{text}");
            assert!(analysis.rewrite(&catalog(), &names, &masks()).is_err(), "{text}");
        }
    }
    let text = "SELECT ssn, numeric(10, -2) '7', public.geometry(point) 'x' FROM customers";
    assert_eq!(analyze(text, &catalog(), &names).facts().opaque, [].into());
}

#[test]
fn a_deeply_nested_view_is_masked_without_stack_overflow() {
    let deep = format!(" SELECT {}ssn AS secret FROM public.customers;", "NOT ".repeat(300));
    let shop = catalog();
    let relations = shop.relations().iter().cloned().map(|mut relation| {
        if relation.name == "people" {
            relation.definition = Some(deep.clone());
        }
        relation
    });
    let catalog = Catalog::new(150_000, relations.collect(), Vec::new());
    let work = move || {
        let analysis = analyze("SELECT secret FROM top_people", &catalog, &NameContext::default());
        assert_eq!(analysis.facts().opaque, [].into());
        let rewrite = analysis.rewrite(&catalog, &NameContext::default(), &masks());
        assert!(matches!(rewrite, Ok(Rewrite::Text(text)) if text.contains("***")));
    };
    let thread = std::thread::Builder::new().stack_size(CALLER_STACK_BYTES).spawn(work);
    thread.expect("a thread").join().expect("no overflow");
}

const WORDS: &[&str] = &[
    "SELECT",
    "FROM",
    "WHERE",
    "customers",
    "orders",
    "c",
    "ssn",
    "id",
    "*",
    ".",
    ",",
    "(",
    ")",
    "=",
    "'1'",
    "$1",
    "AS",
    "JOIN",
    "ON",
    "USING",
    "NATURAL",
    "LATERAL",
    "WITH",
    "RECURSIVE",
    "x",
    "UNION",
    "ALL",
    "INSERT",
    "INTO",
    "VALUES",
    "UPDATE",
    "SET",
    "DELETE",
    "RETURNING",
    "MERGE",
    "WHEN",
    "MATCHED",
    "THEN",
    "COPY",
    "TO",
    "STDOUT",
    "STDIN",
    "CREATE",
    "TABLE",
    "VIEW",
    "INDEX",
    "ALTER",
    "ADD",
    "COLUMN",
    "DROP",
    "ORDER",
    "BY",
    "GROUP",
    "LIMIT",
    "1",
    "::",
    "text",
    "[",
    "]",
    "CASE",
    "END",
    "ELSE",
    "NULL",
    "IS",
    "NOT",
    "people",
    "top_people",
    "\"",
    "'",
    "E'",
    "$$",
    "--",
    "/*",
    "*/",
    "\n",
    ";",
    "EXPLAIN",
    "PREPARE",
    "p",
    "EXECUTE",
    "DECLARE",
    "CURSOR",
    "FOR",
    "row_to_json",
    "count",
    "events",
    "ONLY",
];

const STARTS: &[&str] = &[
    "",
    "SELECT ssn FROM customers ",
    "SELECT * FROM customers c JOIN orders o ",
    "WITH x AS (",
    "UPDATE customers SET name = 'x' ",
    "INSERT INTO orders SELECT ",
    "SELECT ",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn random_sql_tokens_never_panic_or_bypass_masking(
        start in prop::sample::select(STARTS),
        words in prop::collection::vec(prop::sample::select(WORDS), 0..14),
    ) {
        let text = format!("{start}{}", words.join(" "));
        let catalog = catalog();
        let masks = masks();
        let names = NameContext::default();
        let analysis = analyze(&text, &catalog, &names);
        if analysis.reads_masked_columns(&catalog, &masks) {
            // What reads a masked column is rewritten or refused.
            let passed = analysis.rewrite(&catalog, &names, &masks) == Ok(Rewrite::Unchanged);
            prop_assert!(!passed, "{}", text);
        }
    }

    #[test]
    fn arbitrary_text_always_yields_facts(text in "\\PC{0,60}") {
        let analysis = analyze(&text, &catalog(), &NameContext::default());
        prop_assert!(analysis.facts().statements > 0 || !analysis.facts().kinds.is_empty());
    }
}
