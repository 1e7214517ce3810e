//! Tests code that resolves names at run time, where the caller's search path determines what it
//! reads.

use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, MaskKind};
use writ_postgres::{NameContext, analyze};
use writ_testkit::PostgresServer;

const TWO_PEOPLE: &str = r#"
CREATE TABLE public.people (id int, ssn text); INSERT INTO public.people VALUES (1, 'CANARY');
CREATE SCHEMA z; CREATE TABLE z.people (zz int);
SET search_path = z;
CREATE FUNCTION z.whole() RETURNS text LANGUAGE sql AS 'SELECT max(people::text) FROM people';
CREATE FUNCTION z.looked() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT max(people::text) FROM people); END';
CREATE FUNCTION z.fixed() RETURNS bigint LANGUAGE sql RETURN (SELECT count(*) FROM z.people);
CREATE MATERIALIZED VIEW z.filled AS SELECT ascii(z.whole()) AS n;
CREATE MATERIALIZED VIEW z.counted AS SELECT z.fixed() AS n;
"#;

fn catalog(server: &PostgresServer) -> Catalog {
    let out = server.run_script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
    parse_catalog(out.trim()).expect("a catalog")
}

fn masks() -> ColumnMasks {
    let mut masks = ColumnMasks::default();
    let mask = ColumnMask { kind: MaskKind::Redact, tag: "pii.ssn".parse().expect("a tag") };
    masks.insert("public", "people", "ssn", mask);
    masks
}

#[test]
fn changing_search_path_beside_a_user_function_call_is_opaque() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(TWO_PEOPLE), "");
    let catalog = catalog(&server);
    let names = NameContext { search_path: vec!["z".into()], ..NameContext::default() };
    let moves = "set_config('search_path', 'public', true)";
    for (text, runs) in [
        ("SELECT z.whole(), z.looked(), z.fixed()".to_owned(), true),
        ("SELECT set_config('app.who', 'x', true), z.whole()".to_owned(), true),
        (format!("SELECT {moves}"), true),
        (format!("SELECT {moves}, lower('A')"), true),
        (format!("SELECT {moves}, z.whole()"), false),
        (format!("SELECT z.looked() WHERE {moves} = 'public'"), false),
        (format!("SELECT * FROM (SELECT {moves}) s, LATERAL z.whole()"), false),
        (format!("SELECT z.whole(); SELECT {moves}; SELECT z.whole()"), false),
    ] {
        let found = analyze(&text, &catalog, &names);
        assert_eq!(found.facts().opaque.is_empty(), runs, "{text}: {:?}", found.facts().opaque);
    }
}

#[test]
fn materialized_view_whose_source_depends_on_search_path_is_refused() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(TWO_PEOPLE), "");
    let catalog = catalog(&server);
    let names = NameContext { search_path: vec!["z".into()], ..NameContext::default() };
    for (text, open) in [("SELECT n FROM counted", true), ("SELECT n FROM filled", false)] {
        let found = analyze(text, &catalog, &names);
        let rewrite = found.rewrite(&catalog, &names, &masks());
        assert_eq!(rewrite.is_ok(), open, "{text}: {rewrite:?}");
    }
}
