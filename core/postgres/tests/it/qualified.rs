//! Tests that forwarded SQL names the relations that the analysis found, whatever the search path is by then (E9).

use writ_model::catalog::Volatility;
use writ_model::{Catalog, Function};
use writ_postgres::{NameContext, Rewrite, analyze};

use crate::shop::{catalog, masks};

/// Returns the SQL that is sent to the server.
fn forwarded_sql(text: &str, names: &NameContext) -> String {
    let catalog = catalog();
    let masks = masks();
    let analysis = analyze(text, &catalog, names);
    match analysis.rewrite(&catalog, names, &masks) {
        Ok(Rewrite::Unchanged) => analysis.qualified_sql(text).unwrap_or_else(|| text.to_owned()),
        Ok(Rewrite::Text(text)) => text,
        Err(reason) => reason.detail().to_owned(),
    }
}

fn path_context(path: &[&str], missing: &[&str]) -> NameContext {
    let all = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    NameContext { search_path: all(path), missing: all(missing), ..NameContext::default() }
}

#[test]
fn temporary_relations_are_qualified_with_pg_temp() {
    let names = NameContext {
        temp_relations: vec!["mine".into(), "customers".into()],
        ..NameContext::default()
    };
    for (text, expected) in [
        ("SELECT * FROM mine", r#"SELECT * FROM "pg_temp".mine"#),
        ("SELECT ssn FROM customers", r#"SELECT ssn FROM "pg_temp".customers"#),
        (
            "SELECT pg_sleep(3); DELETE FROM mine",
            r#"SELECT pg_sleep(3); DELETE FROM "pg_temp".mine"#,
        ),
        (
            "INSERT INTO mine VALUES (1) ON CONFLICT DO NOTHING",
            r#"INSERT INTO "pg_temp".mine VALUES (1) ON CONFLICT DO NOTHING"#,
        ),
        (
            "UPDATE ONLY \"mine\" m SET a = 'é' FROM orders o WHERE o.id = m.id",
            r#"UPDATE ONLY "pg_temp"."mine" m SET a = 'é' FROM "public".orders o WHERE o.id = m.id"#,
        ),
        (
            "TRUNCATE mine; DROP TABLE IF EXISTS nowhere, mine",
            r#"TRUNCATE "pg_temp".mine; DROP TABLE IF EXISTS nowhere, "pg_temp".mine"#,
        ),
        (
            "SELECT mine.id FROM orders JOIN mine USING (id) FOR UPDATE OF mine",
            r#"SELECT mine.id FROM "public".orders JOIN "pg_temp".mine USING (id) FOR UPDATE OF mine"#,
        ),
        (
            "WITH mine AS (SELECT 1) SELECT * FROM mine",
            "WITH mine AS (SELECT 1) SELECT * FROM mine",
        ),
        ("COPY mine FROM STDIN", r#"COPY "pg_temp".mine FROM STDIN"#),
    ] {
        assert_eq!(forwarded_sql(text, &names), expected);
    }
}

#[test]
fn names_are_qualified_so_that_later_objects_cannot_shadow_them() {
    let later = path_context(&["pg_catalog", "public"], &["evil"]);
    assert_eq!(forwarded_sql("DELETE FROM orders", &later), r#"DELETE FROM "public".orders"#);
    assert_eq!(
        forwarded_sql("CREATE TABLE t (id int); SELECT pg_sleep(3); DELETE FROM t", &later),
        r#"CREATE TABLE "public".t (id int); SELECT pg_sleep(3); DELETE FROM "public".t"#
    );
    // A view in the earlier one can come at any time.
    let two = path_context(&["pg_catalog", "private", "public"], &[]);
    assert_eq!(forwarded_sql("SELECT id FROM orders", &two), r#"SELECT id FROM "public".orders"#);
    // With masks written in, what is not masked has its schema too.
    let masked = forwarded_sql("SELECT ssn, total FROM customers JOIN orders USING (id)", &two);
    assert!(
        masked.contains(r#"JOIN "public".orders"#) && !masked.contains("FROM customers"),
        "{masked}"
    );
}

#[test]
fn every_kind_of_statement_is_qualified_under_the_default_path() {
    // `@` marks where a qualifier belongs.
    for marked in [
        "SELECT id FROM @orders",
        "TABLE @orders; LOCK @orders; ANALYZE @orders; COPY @orders TO STDOUT",
        "PREPARE p AS DELETE FROM @orders",
        "SELECT 1 INTO @t UNION SELECT 2",
        "CREATE TABLE @t (id int REFERENCES @orders (id)); CREATE INDEX ON @t (id)",
        "CREATE SEQUENCE @s; CREATE TYPE @pair AS (a int); CREATE VIEW @v AS TABLE @orders",
        "ALTER TABLE @orders RENAME TO purchases",
        "DROP TRIGGER IF EXISTS audit ON @orders; DROP TABLE IF EXISTS nowhere, @orders",
        "COMMENT ON COLUMN @orders.id IS 'a'; COMMENT ON TABLE public.orders IS 'b'",
        "GRANT SELECT ON @orders TO PUBLIC",
        "SELECT 1; DO $x$ BEGIN ALTER TABLE @orders ADD CHECK (id > 0); END $x$",
        "CREATE TEMP TABLE t (id int)",
        // The statement is opaque. If policy allows it, the server resolves the name.
        "SET search_path = private; SELECT id FROM orders",
    ] {
        let expected = marked.replace('@', "\"public\".");
        assert_eq!(forwarded_sql(&marked.replace('@', ""), &NameContext::default()), expected);
    }
    let names = NameContext::default();
    assert_eq!(
        forwarded_sql("SELECT 1 FROM pg_class", &names),
        r#"SELECT 1 FROM "pg_catalog".pg_class"#
    );
}

#[test]
fn a_view_of_a_temporary_table_is_temporary() {
    let names = NameContext { temp_relations: vec!["mine".into()], ..NameContext::default() };
    let text = "CREATE VIEW v AS TABLE mine";
    assert_eq!(forwarded_sql(text, &names), r#"CREATE VIEW "pg_temp".v AS TABLE "pg_temp".mine"#);
    assert!(analyze(text, &catalog(), &names).facts().ddl.creates.is_empty());
    // PostgreSQL makes this view permanent if `mine` has no columns.
    let named =
        analyze("CREATE VIEW public.v AS SELECT 1, (SELECT m FROM mine m).*", &catalog(), &names);
    assert!(named.facts().ddl.schemas.contains(&Some("public".to_owned())));
}

#[test]
fn all_names_of_a_drop_are_resolved_before_anything_is_dropped() {
    let names = NameContext { temp_relations: vec!["orders".into()], ..NameContext::default() };
    for (text, expected) in [
        ("DROP TABLE orders, orders", r#"DROP TABLE "pg_temp".orders, "pg_temp".orders"#),
        ("DROP TABLE pg_temp.orders, orders", r#"DROP TABLE pg_temp.orders, "pg_temp".orders"#),
    ] {
        assert_eq!(forwarded_sql(text, &names), expected);
        assert!(analyze(text, &catalog(), &names).facts().writes.is_empty(), "{text}");
    }
    // A name that is not on the path cannot reach the table of another schema.
    let text = "DROP TABLE IF EXISTS orders";
    assert_eq!(
        forwarded_sql(text, &path_context(&["own"], &[])),
        r#"DROP TABLE IF EXISTS "own".orders"#
    );
    assert_eq!(
        forwarded_sql(text, &path_context(&[], &[])),
        r#"DROP TABLE IF EXISTS "pg_temp".orders"#
    );
}

#[test]
fn numbered_temp_schemas_are_opaque_except_reads_of_the_sessions_own() {
    let names =
        NameContext { temp_relations: vec!["mine".into()], ..path_context(&["pg_temp_3"], &[]) };
    let is_opaque = |text: &str| !analyze(text, &catalog(), &names).facts().opaque.is_empty();
    assert!(is_opaque("TABLE pg_temp_4.mine") && !is_opaque("TABLE pg_temp_3.mine"));
    for text in ["DROP TABLE @.mine", "ALTER TABLE @.mine RENAME TO t", "CREATE TABLE @.t ()"] {
        assert!(is_opaque(&text.replace('@', "pg_temp_3")), "{text}");
        assert!(!is_opaque(&text.replace('@', "pg_temp")), "control: {text}");
    }
}

#[test]
fn alter_index_rename_of_a_table_is_qualified_or_opaque() {
    let names = NameContext { temp_relations: vec!["t".into()], ..NameContext::default() };
    assert_eq!(
        forwarded_sql("ALTER INDEX t RENAME TO u", &names),
        r#"ALTER INDEX "pg_temp".t RENAME TO u"#
    );

    // The path may have changed unseen, so that the name finds the table.
    let is_opaque =
        |text| !analyze(text, &catalog(), &path_context(&[], &[])).facts().opaque.is_empty();
    assert!(is_opaque("ALTER INDEX customers RENAME TO products"));
    assert!(!is_opaque("ALTER INDEX customers_pkey RENAME TO customers_key"), "control");
}

#[test]
fn a_do_block_that_depends_on_session_settings_is_opaque() {
    let is_opaque =
        |text| !analyze(text, &catalog(), &NameContext::default()).facts().opaque.is_empty();
    assert!(is_opaque("DO 'BEGIN ALTER TABLE orders ADD CHECK (id > 0); END'"));
    assert!(is_opaque(r"DO $$ BEGIN CREATE TYPE e AS ENUM ('\'); END $$"));
    assert!(!is_opaque("DO 'BEGIN ALTER TABLE public.orders ADD CHECK (id > 0); END'"));
}

#[test]
fn a_function_call_is_qualified_if_another_schema_has_the_same_name() {
    let function = |oid, schema: &str, name: &str| Function {
        oid,
        schema: schema.into(),
        name: name.into(),
        language: "internal".into(),
        volatility: Volatility::Immutable,
        security_definer: false,
    };
    let functions = vec![
        function(1, "pg_catalog", "lower"),
        function(2, "pg_catalog", "upper"),
        function(3, "pg_catalog", "md5"),
        function(20_000, "other", "lower"),
        function(20_001, "public", "md5"),
        function(20_002, "other", "md5"),
    ];
    let catalog = Catalog::new(150_000, Vec::new(), functions);
    let text = "SELECT lower('a'), upper('a'), md5('a')";
    let analysis = analyze(text, &catalog, &NameContext::default());
    assert_eq!(analysis.qualified_sql(text), Some(text.replace("lower", "\"pg_catalog\".lower")));
    // No qualifier selects both overloads of `md5` on the path, so the third counts as called.
    assert!(analysis.facts().functions.contains("other.md5"));
    assert!(!analysis.facts().functions.contains("other.lower"));
}

#[test]
fn bulk_inserts_are_qualified_before_and_after_their_rows() {
    let names = NameContext { temp_relations: vec!["mine".into()], ..NameContext::default() };
    let rows: Vec<String> = (0..60_000).map(|n| format!("({n}, 'a')")).collect();
    let text = format!(
        "INSERT INTO mine VALUES {} ON CONFLICT (id) DO UPDATE SET n = (SELECT 1 FROM mine)",
        rows.join(", ")
    );
    let expected = text
        .replace("INTO mine", "INTO \"pg_temp\".mine")
        .replace("FROM mine", "FROM \"pg_temp\".mine");
    let found = analyze(&text, &catalog(), &names).qualified_sql(&text).expect("qualified");
    assert!(found == expected, "{}", &found[found.len() - 120..]);
}

#[test]
fn temporary_targets_do_not_hide_unsafe_calls_or_permanent_tables() {
    let names = NameContext {
        temp_relations: vec!["mine".into(), "orders".into()],
        ..NameContext::default()
    };
    let is_opaque = |text| !analyze(text, &catalog(), &names).facts().opaque.is_empty();
    assert!(is_opaque("COPY mine FROM STDIN WHERE query_to_xml(a, true, true, '') IS NULL"));
    assert!(!is_opaque("COPY mine FROM STDIN WHERE lower(a) IS NULL"), "control");
    // The temporary `orders` is an index of `mine`.
    assert!(is_opaque(
        "DROP TABLE mine; PREPARE p AS SELECT INTO TEMP orders; DROP TRIGGER audit ON orders"
    ));
    assert_eq!(
        forwarded_sql("DROP INDEX orders, other", &names),
        r#"DROP INDEX "pg_temp".orders, other"#
    );
}
