//! Tests of which writes can be proven to affect few rows.

use writ_model::facts::WriteExtent;
use writ_model::implicit_code::{
    FunctionBody, ImplicitCode, RelationConstraint, RelationConstraintKind, UserOperator,
};
use writ_model::{Catalog, StatementFacts};
use writ_postgres::{NameContext, analyze};

use crate::shop;

fn key(relation: u32, kind: RelationConstraintKind, columns: &[i16]) -> RelationConstraint {
    RelationConstraint {
        relation,
        name: "key".to_owned(),
        kind,
        columns: columns.to_vec(),
        referenced: 0,
        referenced_columns: Vec::new(),
        has_action: false,
    }
}

/// Returns the shop's keys: a single-column key on `orders`, a two-column key on `plain`, and a
/// possibly partial UNIQUE on `customers`.
fn shop_keys() -> ImplicitCode {
    ImplicitCode {
        keys: vec![
            key(20_001, RelationConstraintKind::Primary, &[1]),
            key(20_004, RelationConstraintKind::Primary, &[1, 2]),
            key(20_000, RelationConstraintKind::Unique, &[1]),
            key(20_010, RelationConstraintKind::Primary, &[1]),
        ],
        ..ImplicitCode::default()
    }
}

fn facts_in(catalog: &Catalog, text: &str) -> StatementFacts {
    let names = NameContext { temp_relations: vec!["mine".to_owned()], ..NameContext::default() };
    analyze(text, catalog, &names).facts().clone()
}

fn facts(text: &str) -> StatementFacts {
    facts_in(&shop::catalog().with_implicit_code(shop_keys()), text)
}

#[test]
fn writes_that_select_few_rows_by_key_are_bounded() {
    for text in [
        "DELETE FROM orders WHERE id = 1",
        "DELETE FROM orders WHERE 1 = id",
        "DELETE FROM orders WHERE id = $1 AND note = 'x'",
        "DELETE FROM orders WHERE id = 3000000000",
        "DELETE FROM orders WHERE id = '5'::int8",
        "DELETE FROM orders WHERE id IN (1, 2, $1)",
        "DELETE FROM orders o WHERE o.id = 1",
        "DELETE FROM \"public\".\"orders\" WHERE (\"public\".\"orders\".\"id\" = $1 AND 1=1)",
        "DELETE FROM orders WHERE id OPERATOR(pg_catalog.=) 1",
        "DELETE FROM orders WHERE ctid = '(0,1)'",
        "DELETE FROM orders WHERE CURRENT OF c",
        "DELETE FROM plain WHERE ssn_x = 'x' AND id = 7",
        "DELETE FROM events WHERE id = 1",
        "UPDATE orders SET note = 'x' WHERE id = 1",
        "UPDATE orders o SET note = p.ssn_x FROM plain p WHERE o.id = 5 AND p.id = o.id",
        "WITH d AS (DELETE FROM orders WHERE id = 1 RETURNING id) SELECT id FROM d",
        "MERGE INTO orders o USING plain p ON o.id = 5 AND p.id = o.id WHEN MATCHED THEN DELETE",
        "MERGE INTO orders o USING plain p ON true WHEN NOT MATCHED THEN INSERT VALUES (1)",
        "INSERT INTO orders SELECT * FROM orders",
        "INSERT INTO orders (id) VALUES (1), (2) ON CONFLICT (id) DO UPDATE SET note = 'x'",
        "INSERT INTO orders (id, note) VALUES (nextval('s'), upper($1)), ((SELECT max(id) FROM plain), now()) \
         ON CONFLICT (id) DO UPDATE SET note = 'x'",
        "INSERT INTO orders (id) VALUES (generate_series(1, 300))",
        "INSERT INTO orders SELECT * FROM orders ON CONFLICT DO NOTHING",
        "UPDATE mine SET a = 1",
        "EXPLAIN DELETE FROM orders",
        "SELECT 1",
        "BEGIN",
    ] {
        let facts = facts(text);
        assert!(facts.are_writes_bounded(), "{text}: {facts:?}");
    }
}

#[test]
fn writes_with_unknown_or_large_row_counts_are_only_filtered() {
    let many: Vec<String> = (0..101).map(|n| n.to_string()).collect();
    let rows = format!(
        "INSERT INTO orders (id) VALUES ({}) ON CONFLICT (id) DO UPDATE SET note = 'x'",
        many.join("), (")
    );
    let many = format!("DELETE FROM orders WHERE id IN ({})", many.join(", "));
    for text in [
        "UPDATE orders SET note = 'shipped' WHERE id > 100 AND note = 'paid'",
        "DELETE FROM orders WHERE id > 0",
        "DELETE FROM orders WHERE id <> -1",
        "DELETE FROM orders WHERE id = 1 OR id > 0",
        "DELETE FROM orders WHERE NOT id = 1",
        "DELETE FROM orders WHERE id NOT IN (1, 2)",
        "DELETE FROM orders WHERE id = id + 0",
        "DELETE FROM orders WHERE id = (SELECT orders.id)",
        "DELETE FROM orders WHERE id = ANY ($1)",
        "DELETE FROM orders WHERE id = 1.5",
        "DELETE FROM orders WHERE id = '1'::wide",
        "DELETE FROM plain WHERE id = 7",
        "DELETE FROM customers WHERE id = 7",
        "DELETE FROM orders USING app.customers WHERE app.customers.id = 7 AND orders.note = 'x'",
        "DELETE FROM ids WHERE id = 7",
        "DELETE FROM orders o USING plain p WHERE o.id = p.id AND p.id = 1",
        "DELETE FROM orders WHERE id = 1; DELETE FROM orders WHERE id > 0",
        "MERGE INTO orders o USING plain p ON o.id = p.id WHEN MATCHED THEN DELETE",
        "MERGE INTO orders o USING plain p ON o.id = 1 WHEN NOT MATCHED BY SOURCE THEN DELETE",
        "INSERT INTO orders SELECT * FROM orders ON CONFLICT (id) DO UPDATE SET note = 'x'",
        // One row in the text, and many in the server.
        "INSERT INTO orders (id) VALUES (generate_series(1, 300)) ON CONFLICT (id) DO UPDATE SET note = 'x'",
        "INSERT INTO orders (id, note) VALUES (1 + unnest($1::int[]), 'x') ON CONFLICT (id) DO UPDATE SET note = 'x'",
        "INSERT INTO orders (id) VALUES (peek('x')) ON CONFLICT (id) DO UPDATE SET note = 'x'",
        "INSERT INTO orders (id) VALUES (((SELECT array_agg(id) FROM orders)).unnest) ON CONFLICT (id) DO UPDATE SET note = 'x'",
        &rows,
        &many,
    ] {
        let facts = facts(text);
        assert_eq!(facts.extent, WriteExtent::Filtered, "{text}");
    }
}

#[test]
fn a_write_filtered_only_on_another_table_affects_all_rows() {
    for text in [
        "MERGE INTO orders o USING (VALUES (1)) v(x) ON true WHEN MATCHED THEN DELETE",
        "MERGE INTO orders o USING (VALUES (1)) v(x) ON v.x = 1 WHEN MATCHED THEN DELETE",
        "MERGE INTO orders o USING (VALUES (1)) v(x) ON true WHEN MATCHED AND o.id = 1 THEN DELETE \
         WHEN MATCHED THEN UPDATE SET note = 'x'",
        "MERGE INTO orders o USING (VALUES (1)) v(x) ON false WHEN NOT MATCHED BY SOURCE THEN DELETE",
        "DELETE FROM orders o USING (VALUES (1)) v(x) WHERE v.x = 1",
        "UPDATE orders SET note = 'x' FROM (VALUES (1)) v(x) WHERE x > 0",
        "DELETE FROM orders",
        "DELETE FROM orders WHERE id = 1; DELETE FROM orders",
    ] {
        let facts = facts(text);
        assert_eq!(facts.extent, WriteExtent::Everything, "{text}");
    }
    // Control: a clause's own condition counts.
    let text =
        "MERGE INTO orders o USING (VALUES (1)) v(x) ON true WHEN MATCHED AND o.id = 1 THEN DELETE";
    assert_eq!(facts(text).extent, WriteExtent::Filtered);
}

#[test]
fn a_user_defined_equality_operator_makes_a_write_unbounded() {
    let text = "DELETE FROM orders WHERE id = 1";
    let with = |extension: Option<&str>| {
        let operator = UserOperator { schema: "public".into(), name: "=".into(), function: 30_000 };
        let body = FunctionBody {
            oid: 30_000,
            extension: extension.map(str::to_owned),
            ..FunctionBody::default()
        };
        let behind =
            ImplicitCode { operators: vec![operator], functions: vec![body], ..shop_keys() };
        facts_in(&shop::catalog().with_implicit_code(behind), text).are_writes_bounded()
    };
    assert!(!with(None));
    assert!(with(Some("citext")), "an extension's is for its own types");
}

#[test]
fn only_changes_that_the_servers_counts_would_miss_are_unmeasurable() {
    for (text, is_unmeasurable) in [
        ("DELETE FROM orders WHERE id > 0; DELETE FROM plain WHERE id > 0", false),
        ("EXPLAIN ANALYZE DELETE FROM orders WHERE id > 0", false),
        ("WITH d AS (DELETE FROM orders WHERE id > 0 RETURNING id) SELECT id FROM d", false),
        ("TRUNCATE orders", true),
        ("CALL archive()", true),
        ("DO $$ BEGIN EXECUTE current_setting('app.sql'); COMMIT; END $$", true),
    ] {
        assert_eq!(facts(text).rows.is_unmeasurable, is_unmeasurable, "{text}");
    }
}

#[test]
fn an_insert_probes_one_value_per_listed_row() {
    let tried = |text: &str| {
        let catalog = shop::catalog();
        analyze(text, &catalog, &NameContext::default())
            .probed_value_count(&catalog, &shop::masks())
    };
    assert_eq!(tried("INSERT INTO orders (id) VALUES (1), (2), (3)"), Some(3));
    // Of many it is asked beforehand, those too that the analysis leaves out.
    for many in [101, 50_000] {
        let rows: Vec<String> = (0..many).map(|n| format!("({n}, 'x')")).collect();
        assert_eq!(
            tried(&format!("INSERT INTO orders (id, note) VALUES {}", rows.join(","))),
            None
        );
    }
    assert_eq!(tried("INSERT INTO orders (id) SELECT generate_series(1, 1000)"), None);
    let arrays = r#"unnest('{1,2}'::bigint[], '{a,"b,\",",c}'::text[]) AS t(i, n)"#;
    assert_eq!(tried(&format!("INSERT INTO orders (id, note) SELECT * FROM {arrays}")), Some(3));
    let long = format!("'{{{}0}}'::bigint[]", "0,".repeat(100));
    for array in ["$1::bigint[]", "'a b c'::tsvector", &long] {
        assert_eq!(tried(&format!("INSERT INTO orders (id) SELECT 1 FROM unnest({array})")), None);
    }
    let more = format!("INSERT INTO orders (id) SELECT i + generate_series(1, 9) FROM {arrays}");
    assert_eq!(tried(&more), None);
    // Whether a value is there is told of each row. Which row has it is told where that is changed.
    for (conflict, expected) in [
        ("DO NOTHING", Some(2)),
        ("(email) DO NOTHING", Some(2)),
        ("(id) DO UPDATE SET tier = 'x'", Some(2)),
        ("(email) DO UPDATE SET tier = 'x'", None),
        ("ON CONSTRAINT customers_email_key DO UPDATE SET tier = 'x'", None),
    ] {
        let text = format!(
            "INSERT INTO customers (id, email) VALUES (1, 'a'), (2, 'b') ON CONFLICT {conflict}"
        );
        assert_eq!(tried(&text), expected, "{conflict}");
    }
}

/// ORMs wrap VALUES in a query when rows must be returned in order.
#[test]
fn insert_rows_are_counted_through_a_select_from_values() {
    let tried = |text: &str| {
        let catalog = shop::catalog();
        analyze(text, &catalog, &NameContext::default())
            .probed_value_count(&catalog, &shop::masks())
    };
    let list = "(VALUES ($1, $2, 0), ($3, $4, 1)) AS v(a, b, n)";
    for (query, rows) in [
        (format!("SELECT a::int, upper(b) FROM {list} ORDER BY n"), Some(2)),
        (format!("SELECT v.a, v.b::varchar FROM {list} ORDER BY v.n DESC"), Some(2)),
        (format!("SELECT a, now()::text FROM {list}"), Some(2)),
        (format!("SELECT a, b::text[] FROM {list}"), Some(2)),
        (format!("SELECT a, generate_series(1, 9)::text FROM {list}"), None),
        (format!("SELECT a, b FROM {list} ORDER BY generate_series(1, 9)"), None),
        (format!("SELECT a, v.series FROM {list}"), None),
        (format!("SELECT a, b FROM {list}, generate_series(1, 9)"), None),
        (format!("SELECT a, b FROM {list} UNION ALL SELECT 1, 'x'"), None),
        (format!("WITH x AS (SELECT 1) SELECT a, b FROM {list}"), None),
        ("SELECT a, b FROM (SELECT id, note FROM orders) v(a, b)".to_owned(), None),
    ] {
        assert_eq!(tried(&format!("INSERT INTO orders (id, note) {query}")), rows, "{query}");
    }
    let rows: Vec<String> = (0..101).map(|n| format!("({n}, upper('x'), {n})")).collect();
    let many = format!("SELECT a, b FROM (VALUES {}) AS v(a, b, n) ORDER BY n", rows.join(","));
    assert_eq!(tried(&format!("INSERT INTO orders (id, note) {many}")), None);
}
