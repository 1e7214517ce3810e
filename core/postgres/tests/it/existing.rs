//! Tests of DDL that changes existing objects for everyone who uses them.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_model::StatementKind as Kind;
use writ_model::implicit_code::{FunctionBody, ImplicitCode};
use writ_postgres::{DefaultSearchPath, NameContext, analyze};

use crate::shop::{analysis, catalog};

#[test]
fn create_that_affects_existing_objects_counts_as_alter() {
    for (text, alters) in [
        ("CREATE POLICY open ON orders USING (true)", true),
        ("CREATE OR REPLACE VIEW people AS SELECT 1 AS n", true),
        ("CREATE UNIQUE INDEX ON orders (note)", true),
        ("CREATE INDEX ON orders ((1 / total))", true),
        ("CREATE INDEX ON orders (id) WHERE note::int > 1", true),
        ("CREATE STATISTICS s ON (1 / total), id FROM orders", true),
        ("CREATE PUBLICATION p FOR TABLE orders", true),
        ("CREATE TABLE more () INHERITS (orders)", true),
        ("CREATE SCHEMA app", true),
        ("CREATE SCHEMA AUTHORIZATION app", true),
        ("CREATE SCHEMA AUTHORIZATION CURRENT_USER", true),
        ("SELECT setval('orders_id_seq', 1)", true),
        // These change nothing that anybody else has.
        ("CREATE VIEW v AS SELECT 1 AS n", false),
        ("CREATE OR REPLACE VIEW v AS SELECT 1 AS n", false),
        ("CREATE OR REPLACE TEMP VIEW people AS SELECT 1 AS n", false),
        ("CREATE INDEX ON orders (id, note)", false),
        (
            "CREATE INDEX CONCURRENTLY ON orders (lower(note)) WHERE id IS NOT NULL AND total > 0",
            false,
        ),
        ("CREATE TABLE t (LIKE orders)", false),
        ("CREATE SCHEMA reporting", false),
        ("SELECT nextval('orders_id_seq')", false),
    ] {
        let names = NameContext { role: "app".into(), ..NameContext::default() };
        let found = analyze(text, &catalog(), &names);
        assert_eq!(found.facts().kinds.contains(&Kind::Alter), alters, "{text}");
    }
}

/// Tables, views, sequences and indexes share a namespace, and a name resolves to the first match
/// on the search path.
#[test]
fn shadowing_a_relation_on_the_default_path_counts_as_replacing_it() {
    let path: Vec<String> = ["reporting", "public"].map(str::to_owned).into();
    let names = NameContext {
        search_path: path.clone(),
        default_path: Arc::new(DefaultSearchPath { schemas: path, missing: Vec::new() }),
        ..NameContext::default()
    };
    for (text, takes) in [
        ("CREATE TABLE reporting.orders (id int)", "reporting.orders"),
        ("CREATE TABLE orders (id int)", "reporting.orders"),
        ("CREATE VIEW orders AS SELECT 1 AS id", "reporting.orders"),
        ("CREATE SEQUENCE orders", "reporting.orders"),
        ("CREATE TABLE t (id int CONSTRAINT orders PRIMARY KEY)", "reporting.orders"),
        ("CREATE TABLE t (id int, CONSTRAINT orders UNIQUE (id))", "reporting.orders"),
        (
            "CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME orders))",
            "reporting.orders",
        ),
        ("CREATE TABLE public.customers2 (id int)", ""),
        ("CREATE TABLE private.orders (id int)", ""),
        ("CREATE TEMP TABLE orders (id int)", ""),
        ("CREATE TABLE t (id int)", ""),
    ] {
        let found = analyze(text, &catalog(), &names);
        let found: BTreeSet<&str> = found.facts().ddl.replaces.iter().map(String::as_str).collect();
        let expected: BTreeSet<&str> = Some(takes).filter(|t| !t.is_empty()).into_iter().collect();
        assert_eq!(found, expected, "{text}");
    }
    let found = analysis("CREATE TABLE private.orders (id int)");
    assert!(found.facts().ddl.replaces.is_empty(), "nobody looks there first");
}

#[test]
fn create_schema_with_elements_is_opaque_and_counts_as_stored_code() {
    for text in [
        "CREATE SCHEMA AUTHORIZATION CURRENT_USER CREATE VIEW orders AS SELECT 1 AS id",
        "CREATE SCHEMA reporting CREATE TABLE orders (id int)",
    ] {
        let facts = analysis(text).facts().clone();
        assert!(!facts.opaque.is_empty() && !facts.ddl.code.is_empty(), "{text}");
    }
}

#[test]
fn create_extension_if_not_exists_is_a_plain_create_when_installed() {
    let body =
        FunctionBody { oid: 30_000, extension: Some("citext".into()), ..FunctionBody::default() };
    let behind = ImplicitCode { functions: vec![body], ..ImplicitCode::default() };
    let catalog = catalog().with_implicit_code(behind);
    let kinds = |text: &str| analyze(text, &catalog, &NameContext::default()).facts().kinds.clone();
    for text in ["CREATE EXTENSION IF NOT EXISTS citext", "CREATE EXTENSION IF NOT EXISTS plpgsql"]
    {
        assert_eq!(kinds(text), [Kind::Create].into(), "{text}");
    }
    for text in ["CREATE EXTENSION citext", "CREATE EXTENSION IF NOT EXISTS dblink"] {
        assert_eq!(kinds(text), [Kind::Server].into(), "{text}");
    }
}

#[test]
fn ddl_is_permanent_unless_it_only_touches_temporary_relations() {
    let names = NameContext { temp_relations: vec!["mine".into()], ..NameContext::default() };
    let is_permanent = |text| analyze(text, &catalog(), &names).facts().has_permanent_ddl();
    for text in [
        "CREATE TABLE t (id int)",
        "CREATE UNLOGGED TABLE t AS SELECT 1",
        "CREATE INDEX ON orders (id)",
        "CREATE SCHEMA s",
        "CREATE CAST (int AS text) WITH INOUT",
        "COMMENT ON TABLE orders IS 'a'",
        "EXPLAIN ANALYZE SELECT 1 INTO t",
        "CREATE TEMP TABLE t (id int); SELECT 1 INTO other UNION SELECT 2",
        "CREATE TEMP TABLE t (id int); DO $$ BEGIN CREATE TYPE e AS ENUM ('a'); END $$",
        "CREATE TEMP TABLE t (id int); CREATE INDEX ON orders (id)",
    ] {
        assert!(is_permanent(text), "{text}");
    }
    for text in [
        "CREATE TEMP TABLE t (id serial PRIMARY KEY)",
        "ALTER TABLE mine ADD n int",
        "DROP TABLE mine",
        "CREATE TABLE pg_temp.t AS SELECT id FROM orders",
        "SELECT 1 INTO TEMP t",
        "CREATE TEMP VIEW v AS SELECT id FROM orders",
        "CREATE UNIQUE INDEX ON mine (id)",
        "ALTER TABLE mine RENAME TO other",
        "EXPLAIN CREATE TABLE t AS SELECT 1",
        "ANALYZE orders",
    ] {
        assert!(!is_permanent(text), "{text}");
    }
}

#[test]
fn explain_analyze_of_create_as_is_an_uncounted_change() {
    for create in [
        "CREATE TABLE t AS SELECT 1",
        "SELECT 1 INTO t UNION SELECT 2",
        "CREATE MATERIALIZED VIEW t AS SELECT 1",
    ] {
        let is_uncounted =
            |prefix: &str| analysis(&format!("{prefix} {create}")).facts().uncounted_changes;
        assert_eq!(
            ["", "EXPLAIN", "EXPLAIN ANALYZE"].map(is_uncounted),
            [false, false, true],
            "{create}"
        );
    }
}

#[test]
fn the_bound_of_an_attached_partition_is_analysed() {
    let text = "ALTER TABLE orders ATTACH PARTITION products FOR VALUES IN (query_to_xml('SELECT 1', true, true, ''))";
    assert!(analysis(text).facts().opaque.iter().any(|why| why.as_str() == "dynamic_sql"));
}
