//! Tests of the facts that guardrails use: cursors, uncounted writes, escapes from read-only mode,
//! and the schemas of new objects.

use writ_model::approval::deployment::DeploymentAllowance;
use writ_model::facts::{CursorUse, SessionEffect, ValueRetention};
use writ_postgres::{NameContext, analyze, guarded_effects};

use crate::shop::{analysis, catalog};

#[test]
fn every_switch_to_read_write_mode_is_detected() {
    for (text, leaves) in [
        ("SET default_transaction_read_only = off", true),
        ("SET DEFAULT_TRANSACTION_READ_ONLY TO 'off'", true),
        ("SET LOCAL transaction_read_only = 0", true),
        ("SET transaction_read_only TO DEFAULT", true),
        ("RESET transaction_read_only", true),
        ("SET TRANSACTION READ WRITE", true),
        ("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ WRITE", true),
        ("SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE", true),
        ("BEGIN READ WRITE", true),
        ("BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE", true),
        ("START TRANSACTION READ WRITE", true),
        ("SELECT set_config('transaction_read_only', 'off', true)", true),
        ("SELECT pg_catalog.set_config('Default_Transaction_Read_Only', 'off', false)", true),
        ("EXPLAIN ANALYZE SELECT set_config('transaction_read_only', 'off', true)", true),
        ("PREPARE p AS SELECT set_config('transaction_read_only', 'off', true)", true),
        // Must not be refused: these leave a read-only session as it is.
        ("BEGIN", false),
        ("BEGIN READ ONLY", false),
        ("SET TRANSACTION READ ONLY", false),
        ("SET default_transaction_read_only = on", false),
        ("RESET default_transaction_read_only", false),
        ("RESET ALL", false),
        ("DISCARD ALL", false),
        ("SET search_path = public", false),
        ("SELECT set_config('search_path', 'public', false)", false),
        ("SHOW transaction_read_only", false),
        ("SELECT current_setting('transaction_read_only')", false),
    ] {
        let analysis = analysis(text);
        let found = analysis.facts().session.contains(&SessionEffect::ReadWrite);
        assert_eq!(found, leaves, "{text}: {:?}", analysis.facts());
    }
}

#[test]
fn writes_missing_from_the_command_tag_are_flagged_as_uncounted() {
    for (text, uncounted) in [
        ("DELETE FROM orders WHERE id = 1", false),
        ("INSERT INTO orders SELECT * FROM orders", false),
        ("UPDATE orders SET note = 'x' WHERE id = 1 RETURNING id", false),
        ("INSERT INTO orders (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET note = 'x'", false),
        ("PREPARE p AS DELETE FROM orders WHERE id = 1", false),
        ("EXPLAIN DELETE FROM orders WHERE id = 1", false),
        ("COPY orders FROM STDIN", false),
        ("SELECT 1", false),
        ("WITH d AS (DELETE FROM orders WHERE id = 1 RETURNING id) SELECT 1", true),
        (
            "WITH d AS (DELETE FROM plain WHERE id = 1 RETURNING id) DELETE FROM orders WHERE id = 1",
            true,
        ),
        ("EXPLAIN ANALYZE DELETE FROM orders WHERE id = 1", true),
        ("COPY (DELETE FROM orders WHERE id = 1 RETURNING id) TO STDOUT", true),
        (
            "CREATE TABLE t AS WITH d AS (DELETE FROM orders WHERE id = 1 RETURNING id) SELECT * FROM d",
            true,
        ),
        ("TRUNCATE orders", true),
    ] {
        assert_eq!(analysis(text).facts().uncounted_changes, uncounted, "{text}");
    }
}

#[test]
fn a_check_may_reference_a_column_added_by_the_same_alter() {
    for text in [
        "ALTER TABLE orders ADD COLUMN weight int CHECK (weight > 0)",
        "ALTER TABLE orders ADD COLUMN a int, ADD COLUMN b int, ADD CHECK (a < b)",
        "ALTER TABLE orders ADD COLUMN a int NOT NULL DEFAULT 1 CHECK (a > 0 AND id > a)",
    ] {
        let opaque = analysis(text).facts().opaque.clone();
        assert!(opaque.is_empty(), "{text}: {opaque:?}");
    }
    let control = "ALTER TABLE orders ADD COLUMN weight int CHECK (wait > 0)";
    assert!(!analysis(control).facts().opaque.is_empty());
}

#[test]
fn statements_that_persist_read_data_are_flagged() {
    for (text, copies) in [
        ("SELECT note FROM orders", ValueRetention::No),
        ("INSERT INTO orders (id, note) VALUES (1, 'x'), (2, upper('y'))", ValueRetention::No),
        ("INSERT INTO orders (id, note) VALUES ($1, $2) RETURNING id, note", ValueRetention::No),
        (
            "INSERT INTO orders (id, note) SELECT a, upper(b) FROM (VALUES ($1, $2, 0)) AS v(a, b, n) ORDER BY n",
            ValueRetention::No,
        ),
        (
            "INSERT INTO orders (id, note) SELECT a, (SELECT note FROM orders LIMIT 1) FROM (VALUES (1)) AS v(a)",
            ValueRetention::Kept,
        ),
        ("UPDATE orders SET note = note || 'x' WHERE id = 1", ValueRetention::No),
        (
            "UPDATE orders SET note = 'x' FROM customers c WHERE c.id = orders.id",
            ValueRetention::No,
        ),
        (
            "INSERT INTO orders (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET note = excluded.note",
            ValueRetention::No,
        ),
        ("DELETE FROM orders WHERE id = 1 RETURNING note", ValueRetention::No),
        ("SELECT set_config('app.x', 'y', false)", ValueRetention::No),
        ("INSERT INTO orders SELECT * FROM orders", ValueRetention::Kept),
        (
            "INSERT INTO orders (id, note) VALUES (1, (SELECT name FROM customers LIMIT 1))",
            ValueRetention::Kept,
        ),
        ("INSERT INTO orders (id) TABLE plain", ValueRetention::Kept),
        ("UPDATE orders SET note = id::text WHERE id = 1", ValueRetention::Kept),
        (
            "UPDATE orders SET note = c.note FROM customers c WHERE c.id = orders.id",
            ValueRetention::Kept,
        ),
        (
            "UPDATE orders SET (note, id) = (SELECT name, id FROM customers LIMIT 1)",
            ValueRetention::Kept,
        ),
        (
            "MERGE INTO orders o USING customers c ON c.id = o.id WHEN MATCHED THEN UPDATE SET note = c.name",
            ValueRetention::Kept,
        ),
        (
            "WITH d AS (INSERT INTO plain SELECT id FROM orders RETURNING id) SELECT 1",
            ValueRetention::Kept,
        ),
        ("CREATE TABLE t AS SELECT * FROM orders", ValueRetention::Kept),
        ("SELECT * INTO TEMP t FROM orders", ValueRetention::Kept),
        ("DECLARE c CURSOR FOR SELECT * FROM orders", ValueRetention::Kept),
        ("SELECT set_config('app.x', note, false) FROM orders", ValueRetention::Kept),
        ("BEGIN; CREATE TABLE t AS SELECT * FROM orders; COMMIT", ValueRetention::Kept),
        ("COMMIT; CREATE TABLE t AS SELECT * FROM orders", ValueRetention::KeptBehindEnd),
    ] {
        assert_eq!(analysis(text).facts().rows.retention, copies, "{text}");
    }
}

#[test]
fn declare_fetch_and_close_report_the_cursor_name() {
    let uses = |text: &str| analysis(text).facts().cursors.iter().cloned().collect::<Vec<_>>();
    let declare = |hold| CursorUse::Declare { name: "c".into(), hold };
    assert_eq!(uses("DECLARE c CURSOR FOR SELECT 1"), [declare(false)]);
    assert_eq!(uses("DECLARE c CURSOR WITH HOLD FOR SELECT 1"), [declare(true)]);
    assert_eq!(uses("FETCH 10 FROM \"C d\""), [CursorUse::Fetch("C d".into())]);
    assert_eq!(uses("MOVE ALL IN c"), [CursorUse::Fetch("c".into())]);
    assert_eq!(uses("CLOSE c"), [CursorUse::Close(Some("c".into()))]);
    assert_eq!(uses("CLOSE ALL"), [CursorUse::Close(None)]);
}

/// After `SET search_path = PG_TEMP, public`, a new table is temporary although the statement does
/// not say so.
#[test]
fn a_new_table_is_temporary_if_pg_temp_leads_the_search_path() {
    let path = |path: &[&str]| NameContext {
        search_path: path.iter().map(|schema| (*schema).to_owned()).collect(),
        ..NameContext::default()
    };
    for (path, schema, names) in [
        (path(&["pg_temp", "pg_temp_3", "pg_catalog", "public"]), "pg_temp", true),
        (path(&["pg_temp_3", "pg_catalog", "public"]), "public", false),
    ] {
        let analysis = analyze("CREATE TABLE t (id int)", &catalog(), &path);
        let facts = analysis.facts();
        assert_eq!(facts.ddl.schemas, [Some(schema.to_owned())].into(), "{path:?}");
        assert_eq!(facts.session.contains(&SessionEffect::Names), names, "the edge asks again");
    }
}

#[test]
fn ddl_reports_the_schema_and_kind_of_its_objects() {
    for (text, expected) in [
        ("CREATE TABLE t (id int)", "public table"),
        ("CREATE TABLE reporting.t (id int)", "reporting table"),
        ("CREATE TABLE db.reporting.t (id int)", "reporting table"),
        ("CREATE TEMP TABLE t (id int)", "pg_temp table"),
        ("CREATE TABLE t AS SELECT 1", "public table"),
        ("SELECT 1 AS a INTO reporting.t", "reporting table"),
        ("CREATE VIEW reporting.v AS SELECT 1", "reporting view"),
        ("CREATE MATERIALIZED VIEW reporting.v AS SELECT 1", "reporting materialized_view"),
        ("CREATE INDEX ON orders (id)", "public index"),
        ("ALTER TABLE orders ADD x int", "public table"),
        ("ALTER TABLE orders SET SCHEMA private", "private,public table"),
        ("ALTER TABLE orders RENAME TO o", "public table"),
        ("DROP TABLE orders, private.x", "private,public table"),
        ("DROP TABLE nowhere", "? table"),
        ("DROP FUNCTION f(int)", "? function"),
        ("DROP FUNCTION reporting.f(int)", "reporting function"),
        ("DROP TRIGGER t ON orders", "public trigger"),
        ("DROP SCHEMA reporting CASCADE", "?,reporting schema"),
        ("CREATE SCHEMA reporting", "reporting schema"),
        ("ALTER SCHEMA reporting RENAME TO r2", "r2,reporting schema"),
        ("CREATE SEQUENCE s", "public sequence"),
        ("CREATE TYPE reporting.mood AS ENUM ('ok')", "reporting type"),
        ("ALTER TYPE reporting.mood ADD VALUE 'x'", "reporting type"),
        ("CREATE DOMAIN d AS int", "public domain"),
        (
            "CREATE FUNCTION reporting.f() RETURNS int LANGUAGE sql AS 'SELECT 1'",
            "reporting function",
        ),
        ("COMMENT ON COLUMN orders.id IS 'x'", "public table"),
        ("BEGIN; CREATE TABLE t (id int); COMMIT", "public table"),
        // E2: where the second object goes is not known.
        ("SET search_path = private; CREATE TABLE t (id int)", "? table"),
        ("SELECT set_config('search_path', 'private', false); CREATE TABLE t (id int)", "? table"),
        ("SELECT 1", ""),
    ] {
        let analysis = analysis(text);
        let facts = analysis.facts();
        let schemas = facts.ddl.schemas.iter().map(|s| s.as_deref().unwrap_or("?"));
        let kinds = facts.ddl.kinds.iter().map(String::as_str);
        let found = format!(
            "{} {}",
            schemas.collect::<Vec<_>>().join(","),
            kinds.collect::<Vec<_>>().join(",")
        );
        assert_eq!(found.trim(), expected, "{text}");
    }
}

#[test]
fn a_type_change_that_ignores_the_old_values_destroys_them() {
    let destroys = |using: &str| {
        let text = format!("ALTER TABLE orders ALTER note TYPE int {using}");
        let effects = guarded_effects(
            &text,
            &catalog(),
            &NameContext::default(),
            &DeploymentAllowance::default(),
        );
        !effects.expect("SQL").destroyed.0.is_empty()
    };
    assert_eq!(
        ["USING NULL", "USING id", "USING length(orders.note)", ""].map(destroys),
        [true, true, false, false]
    );
}
