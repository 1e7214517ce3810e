//! Tests that the server's activity counters, such as WAL positions and statistics, are hidden from
//! principals with masks (E3).

use std::collections::BTreeSet;

use writ_model::{Catalog, ColumnMasks, Function, OpaqueReason};
use writ_postgres::{NameContext, Rewrite, analyze, mask_server_activity, unclassified_builtins};
use writ_testkit::PostgresServer;

use crate::shop::{catalog, masks};

/// Lists the built-in functions that a query can call. Functions with internal argument or result
/// types are excluded.
const CALLABLE: &str = "
SELECT proname FROM pg_catalog.pg_proc WHERE pronamespace IN (11, 'information_schema'::regnamespace) AND prorettype NOT IN ('trigger'::regtype, 'internal'::regtype)
  AND NOT proargtypes::oid[] && ARRAY['internal', 'pg_ddl_command']::regtype[]::oid[];";

/// Lists all functions of the server, in the format of the edge's catalog snapshot.
const FUNCTIONS: &str = "
SELECT json_agg(json_build_object('oid', p.oid::int8, 'schema', n.nspname, 'name', p.proname, 'language', 'internal',
  'volatility', CASE p.provolatile WHEN 'i' THEN 'immutable' WHEN 's' THEN 'stable' ELSE 'volatile' END,
  'security_definer', false))
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace;";

#[test]
fn every_builtin_function_and_system_relation_is_classified() {
    let server = PostgresServer::start();
    let callable = server.run_script(CALLABLE);
    let callable: BTreeSet<&str> = callable.lines().collect();
    assert!(callable.contains("pg_current_wal_insert_lsn") && callable.len() > 2_000);
    let functions = server.run_script(FUNCTIONS);
    let functions: Vec<Function> = serde_json::from_str(functions.trim()).expect("functions");
    let relations = server.read_catalog().relations().to_vec();
    let found = unclassified_builtins(&Catalog::new(150_000, relations, functions));
    assert!(found.len() > 10, "what no query can call is on no list: {found:?}");
    let of_relations = |name: &&String| name.starts_with("relation ");
    let unsaid: Vec<&String> = found
        .iter()
        .filter(|name| of_relations(name) || callable.contains(name.as_str()))
        .collect();
    // Put each into one of the lists in core/postgres/src/known, by what it tells.
    assert!(unsaid.is_empty(), "{unsaid:?}");
}

fn activity_masks(catalog: &Catalog) -> ColumnMasks {
    let mut masks = masks();
    mask_server_activity(catalog, &mut masks);
    masks
}

/// Returns the reasons for refusing `text` to a principal with `masks`, formatted as `why detail`.
fn refusal_reasons(text: &str, catalog: &Catalog, masks: &ColumnMasks) -> Vec<String> {
    let analysis = analyze(text, catalog, &NameContext::default());
    let all =
        analysis.facts().opaque.iter().cloned().chain(analysis.mask_oracle_reasons(catalog, masks));
    all.map(|why: OpaqueReason| format!("{} {}", why.as_str(), why.detail())).collect()
}

/// Statements, each with the reason that is passed to policy for a principal with masks. Without
/// masks there is no such reason.
const TELLING: &[(&str, &str)] = &[
    ("SELECT pg_current_wal_insert_lsn()", "untrusted_function pg_current_wal_insert_lsn"),
    ("SELECT pg_catalog.pg_current_wal_lsn()", "untrusted_function pg_current_wal_lsn"),
    (
        "SELECT (1::oid).pg_stat_get_tuples_hot_updated",
        "untrusted_function pg_stat_get_tuples_hot_updated",
    ),
    (
        "CREATE VIEW v AS SELECT pg_current_wal_insert_lsn() AS at",
        "untrusted_function pg_current_wal_insert_lsn",
    ),
    (
        "CREATE TABLE t (at pg_lsn DEFAULT pg_current_wal_insert_lsn())",
        "untrusted_function pg_current_wal_insert_lsn",
    ),
    ("CREATE INDEX i ON customers (ssn, id)", "comparison public.customers"),
    ("CREATE INDEX i ON customers (id) INCLUDE (email)", "comparison public.customers"),
    ("CREATE INDEX i ON customers (ssn) WHERE id > 3", "comparison public.customers"),
    ("CLUSTER customers USING i", "comparison public.customers"),
    ("CLUSTER", "comparison all tables"),
    (
        "CREATE TRIGGER t BEFORE UPDATE ON customers FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "comparison public.customers",
    ),
];

/// Everyday statements.
const ORDINARY: &[&str] = &[
    "SELECT pg_relation_size('customers'), pg_size_pretty(pg_total_relation_size('customers'))",
    "SELECT count(*), now(), lower(name), txid_current() FROM customers GROUP BY name",
    "UPDATE customers SET ssn = '1' WHERE id = 1",
    "CREATE INDEX i ON customers (ssn)",
    "CREATE INDEX i ON customers (id, name)",
    "CREATE INDEX i ON orders (id, note) WHERE total > 1",
    "CLUSTER orders USING i",
    "SELECT relname, reltuples FROM pg_class",
    "EXPLAIN (ANALYZE, BUFFERS) SELECT id FROM orders",
];

#[test]
fn server_activity_is_refused_only_to_principals_with_masks() {
    let catalog = catalog();
    let open = ColumnMasks::default();
    let masks = activity_masks(&catalog);
    for (text, want) in TELLING {
        assert_eq!(refusal_reasons(text, &catalog, &masks), [*want], "{text}");
        assert_eq!(refusal_reasons(text, &catalog, &open), [""; 0], "{text}");
    }
    for text in ORDINARY {
        assert_eq!(refusal_reasons(text, &catalog, &masks), [""; 0], "{text}");
    }
}

/// Covers function calls in attribute notation, `(x).f`.
#[test]
fn unsafe_functions_are_refused_in_attribute_notation() {
    for text in
        ["SELECT (('SELECT 1'::text).ts_stat).word", "SELECT ('/etc/passwd'::text).pg_read_file"]
    {
        assert!(!refusal_reasons(text, &catalog(), &ColumnMasks::default()).is_empty(), "{text}");
    }
}

fn forwarded_sql(text: &str, catalog: &Catalog, masks: &ColumnMasks) -> String {
    match analyze(text, catalog, &NameContext::default()).rewrite(
        catalog,
        &NameContext::default(),
        masks,
    ) {
        Ok(Rewrite::Text(text)) => text,
        Ok(Rewrite::Unchanged) => "unchanged".to_owned(),
        Err(reason) => format!("refused {}", reason.detail()),
    }
}

#[test]
fn wal_buffers_and_verbose_options_are_removed_for_masked_tables() {
    let catalog = catalog();
    let masks = activity_masks(&catalog);
    let change = "UPDATE customers SET ssn = '1' WHERE id = 1";
    let cases = [
        (
            format!("EXPLAIN (ANALYZE, WAL, BUFFERS) {change}"),
            format!("EXPLAIN (ANALYZE, BUFFERS OFF) {}", change.replace("cust", "public.cust")),
        ),
        ("VACUUM (VERBOSE, ANALYZE) customers".into(), "VACUUM (ANALYZE) public.customers".into()),
        ("EXPLAIN (ANALYZE, BUFFERS) SELECT id FROM orders".into(), "unchanged".into()),
    ];
    for (text, want) in cases {
        assert_eq!(
            forwarded_sql(&text, &catalog, &masks).to_lowercase(),
            want.to_lowercase(),
            "{text}"
        );
        assert_eq!(forwarded_sql(&text, &catalog, &ColumnMasks::default()), "unchanged", "{text}");
    }
}

const SCHEMA: &str = "
CREATE TABLE customers (id int PRIMARY KEY, name text, email varchar(40), ssn varchar(5), born date, balance numeric(10,2));
CREATE INDEX ON customers (email);
INSERT INTO customers SELECT g, 'name', 'ada' || g || '@mail.example', g::text, NULL, 1 FROM generate_series(1, 9) g;
VACUUM ANALYZE customers;";

/// Statements that could reveal how much work an `UPDATE` did.
const LOOKS: [&str; 5] = [
    "EXPLAIN (ANALYZE, WAL, COSTS OFF, TIMING OFF, SUMMARY OFF) UPDATE customers SET email = '?' WHERE id = 3",
    "EXPLAIN (ANALYZE, BUFFERS, COSTS OFF, TIMING OFF, SUMMARY OFF) UPDATE customers SET email = '?' WHERE id = 3",
    "SELECT * FROM pg_stat_xact_user_tables",
    "SELECT t::text FROM pg_stat_xact_all_tables t WHERE relname = 'customers'",
    "SELECT count(*) FROM pg_stat_xact_user_tables WHERE n_tup_hot_upd > 0",
];

#[test]
fn server_activity_does_not_reveal_a_correct_guess_of_a_masked_value() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(SCHEMA), "");
    let catalog = server.read_catalog();
    let masks = activity_masks(&catalog);
    // The right guess is what the rows 3 and 4 hold.
    let look = |text: &str, right: bool| {
        let guess = |id: u32| {
            if right { format!("ada{id}@mail.example") } else { "bob7@post.exampel".into() }
        };
        let text = text.replace('?', &guess(3));
        let change = format!("UPDATE customers SET email = '{}' WHERE id = 4", guess(4));
        server.run_script(&format!("BEGIN;\n{change};\n{text};\nROLLBACK;\nVACUUM customers;"))
    };
    let mut leaks = 0;
    for text in LOOKS {
        let [right, wrong] =
            [true, false].map(|right| look(&forwarded_sql(text, &catalog, &masks), right));
        assert_eq!(right, wrong, "{text}");
        assert!(!right.contains("ERROR") && !right.is_empty(), "{text}\n{right}");
        // Without the edge they do not.
        let [right, wrong] = [true, false].map(|right| look(text, right));
        leaks += u32::from(right != wrong);
    }
    assert_eq!(leaks, 5, "ways that tell without the edge");
}

#[test]
fn an_unknown_function_is_opaque_unless_it_is_a_column_access() {
    // Where the snapshot has `count`, it has all functions of the server.
    let count = Function {
        oid: 2_147,
        schema: "pg_catalog".into(),
        name: "count".into(),
        language: "internal".into(),
        volatility: writ_model::catalog::Volatility::Immutable,
        security_definer: false,
    };
    let known = Catalog::new(150_000, catalog().relations().to_vec(), vec![count]);
    let facts = |text: &str| analyze(text, &known, &NameContext::default()).facts().clone();
    for text in [
        "SELECT spy(1)",
        "SELECT spy('x')",
        "SELECT spy($1)",
        "SELECT spy(id) FROM orders",
        "SELECT spy(o) FROM orders o",
        "SELECT spy(s) FROM (SELECT * FROM orders) s",
        "SELECT note(id) FROM orders",
        "SELECT id FROM orders WHERE note(1) = 'x'",
    ] {
        assert!(!facts(text).opaque.is_empty(), "{text}");
    }
    for text in ["SELECT note(o) FROM orders o", "SELECT note(orders) FROM orders"] {
        assert!(facts(text).opaque.is_empty(), "{text}: {:?}", facts(text));
    }
}
