//! Tests that names are schema-qualified in forwarded SQL wherever they could otherwise resolve
//! differently than they did in analysis.

use std::sync::Arc;

use writ_sql::{DefaultSearchPath, NameContext, Rewrite, analyze};

use crate::shop::{catalog, masks};

/// Returns the SQL that is sent to the server.
fn sent(text: &str, names: &NameContext) -> String {
    let (catalog, masks) = (catalog(), masks());
    let analysis = analyze(text, &catalog, names);
    match analysis.rewrite(&catalog, names, &masks) {
        Ok(Rewrite::Unchanged) => {
            analysis.qualified(text).map_or_else(|| text.to_owned(), |found| found.text)
        }
        Ok(Rewrite::Text(text)) => text,
        Err(reason) => reason.detail().to_owned(),
    }
}

fn path(path: &[&str], missing: &[&str]) -> NameContext {
    let all = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    NameContext { search_path: all(path), missing: all(missing), ..NameContext::default() }
}

#[test]
fn temporary_relations_are_asked_for_as_such() {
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
            r#"UPDATE ONLY "pg_temp"."mine" m SET a = 'é' FROM orders o WHERE o.id = m.id"#,
        ),
        (
            "TRUNCATE mine; DROP TABLE IF EXISTS nowhere, mine",
            r#"TRUNCATE "pg_temp".mine; DROP TABLE IF EXISTS nowhere, "pg_temp".mine"#,
        ),
        (
            "SELECT mine.id FROM orders JOIN mine USING (id) FOR UPDATE OF mine",
            r#"SELECT mine.id FROM orders JOIN "pg_temp".mine USING (id) FOR UPDATE OF mine"#,
        ),
        (
            "WITH mine AS (SELECT 1) SELECT * FROM mine",
            "WITH mine AS (SELECT 1) SELECT * FROM mine",
        ),
        ("COPY mine FROM STDIN", r#"COPY "pg_temp".mine FROM STDIN"#),
    ] {
        assert_eq!(sent(text, &names), expected);
    }
}

#[test]
fn a_schema_that_comes_later_changes_nothing() {
    let later = path(&["pg_catalog", "public"], &["evil"]);
    assert_eq!(sent("DELETE FROM orders", &later), r#"DELETE FROM "public".orders"#);
    assert_eq!(
        sent("CREATE TABLE t (id int); SELECT pg_sleep(3); DELETE FROM t", &later),
        r#"CREATE TABLE t (id int); SELECT pg_sleep(3); DELETE FROM "public".t"#
    );
    // A view in the earlier one can come at any time.
    let two = path(&["pg_catalog", "private", "public"], &[]);
    assert_eq!(sent("SELECT id FROM orders", &two), r#"SELECT id FROM "public".orders"#);
    // With masks written in, what is not masked has its schema too.
    let masked = sent("SELECT ssn, total FROM customers JOIN orders USING (id)", &two);
    assert!(
        masked.contains(r#"JOIN "public".orders"#) && !masked.contains("FROM customers"),
        "{masked}"
    );
}

#[test]
fn texts_stay_as_they_are_where_nobody_takes_a_name_unnoticed() {
    let usual = NameContext {
        default_path: Arc::new(DefaultSearchPath {
            schemas: vec!["private".into(), "public".into()],
            missing: vec!["extensions".into()],
        }),
        ..path(&["private", "public"], &["extensions"])
    };
    for names in [NameContext::default(), path(&["pg_catalog", "public", "private"], &[]), usual] {
        assert_eq!(sent("SELECT id FROM orders", &names), "SELECT id FROM orders");
        assert_eq!(sent("SELECT 1 FROM pg_class", &names), "SELECT 1 FROM pg_class");
    }
}

#[test]
fn long_inserts_are_qualified_where_they_are_longest() {
    let names = NameContext { temp_relations: vec!["mine".into()], ..NameContext::default() };
    let rows: Vec<String> = (0..60_000).map(|n| format!("({n}, 'a')")).collect();
    let text = format!(
        "INSERT INTO mine VALUES {} ON CONFLICT (id) DO UPDATE SET n = (SELECT 1 FROM mine)",
        rows.join(", ")
    );
    let expected = text
        .replace("INTO mine", "INTO \"pg_temp\".mine")
        .replace("FROM mine", "FROM \"pg_temp\".mine");
    let found = analyze(&text, &catalog(), &names).qualified(&text).expect("qualified").text;
    assert!(found == expected, "{}", &found[found.len() - 120..]);
}
