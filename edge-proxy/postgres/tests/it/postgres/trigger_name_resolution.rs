//! Tests against a real PostgreSQL that a trigger runs only where its names resolve as intended,
//! and leaves no other user's data in the session (E3).

use std::sync::Arc;

use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_sql::{DefaultSearchPath, NameContext, analyze};
use writ_testkit::PostgresServer;

/// The test schema. It has no user-defined operators, because those alone would determine the
/// result.
const SCHEMA: &str = "
CREATE TABLE log (what text); CREATE TABLE items (id int); CREATE TABLE copied (id int); CREATE TABLE copied_too (id int);
CREATE FUNCTION logs() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES ('x'); RETURN NEW; END $$;
CREATE FUNCTION copies() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN CREATE TEMP TABLE IF NOT EXISTS copy AS SELECT * FROM items; RETURN NEW; END $$;
CREATE FUNCTION calls_it() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM copies(); RETURN NEW; END $$;
CREATE TRIGGER t AFTER INSERT ON items FOR EACH ROW EXECUTE FUNCTION logs();
CREATE TRIGGER t AFTER INSERT ON copied FOR EACH ROW EXECUTE FUNCTION copies();
CREATE TRIGGER t AFTER INSERT ON copied_too FOR EACH ROW EXECUTE FUNCTION calls_it();
CREATE SCHEMA other; CREATE TABLE other.alone (a int);
";

/// Returns the opaque parts of an INSERT into `table` under this search path.
fn judged(server: &PostgresServer, table: &str, path: &[&str]) -> Vec<String> {
    judged_beside(server, table, path, &[])
}

/// Like `judged`, for `public.items` when the default search path is `public`.
fn judged_from_public(server: &PostgresServer, path: &[&str]) -> Vec<String> {
    let public = DefaultSearchPath { schemas: vec!["public".into()], missing: vec![] };
    let names = NameContext { default_path: Arc::new(public), ..NameContext::default() };
    judged_with(server, "public.items", path, names)
}

/// Like `judged`, in a session that has these temporary tables.
fn judged_beside(
    server: &PostgresServer,
    table: &str,
    path: &[&str],
    temporary: &[&str],
) -> Vec<String> {
    let temp_relations = temporary.iter().map(|name| (*name).to_owned()).collect();
    judged_with(server, table, path, NameContext { temp_relations, ..NameContext::default() })
}

fn judged_with(
    server: &PostgresServer,
    table: &str,
    path: &[&str],
    names: NameContext,
) -> Vec<String> {
    let out = server.run_script(&format!("SET search_path = pg_catalog;\n{CATALOG_QUERY};"));
    let catalog = parse_catalog(out.trim()).expect("a catalog");
    let search_path = path.iter().map(|schema| (*schema).to_owned()).collect();
    let names = NameContext { search_path, role: "dev".into(), ..names };
    let analysis = analyze(&format!("INSERT INTO {table} VALUES (1)"), &catalog, &names);
    analysis.facts().opaque.iter().map(|why| why.detail().to_owned()).collect()
}

#[test]
fn a_trigger_runs_unseen_only_where_it_finds_its_own() {
    let Some(server) = PostgresServer::start() else { return };
    assert_eq!(server.run_script(SCHEMA), "");
    for path in [&["public"][..], &["public", "other"]] {
        assert_eq!(judged(&server, "items", path), [""; 0], "{path:?}");
    }
    // A name that could mean two things: a table's, then a function's.
    for (makes, drops) in [
        ("CREATE TABLE other.log (what text)", "DROP TABLE other.log"),
        (
            "CREATE FUNCTION other.logs() RETURNS int LANGUAGE sql AS 'SELECT 1'",
            "DROP FUNCTION other.logs",
        ),
    ] {
        assert_eq!(server.run_script(makes), "");
        for path in [["public", "other"], ["other", "public"]] {
            assert_eq!(judged(&server, "items", &path), ["triggers of public.items"], "{makes}");
        }
        assert_eq!(judged(&server, "items", &["public"]), [""; 0], "as sessions begin: {makes}");
        assert_eq!(server.run_script(drops), "");
    }
    // The server's own relations are found behind temporary ones, too.
    for (temporary, found) in [
        ("log", &["triggers of public.items"][..]),
        ("pg_roles", &["triggers of public.items"]),
        ("mine", &[]),
    ] {
        assert_eq!(
            judged_beside(&server, "items", &["public"], &[temporary]),
            found,
            "{temporary}"
        );
    }
    // The session would find the rows of others in a table that it takes for its own.
    for table in ["copied", "copied_too"] {
        let found = judged(&server, table, &["public"]);
        assert_eq!(found, [format!("triggers of public.{table}")]);
    }
}

#[test]
fn what_extensions_bring_means_to_a_trigger_what_it_does_by_default() {
    let Some(server) = PostgresServer::start() else { return };
    assert_eq!(server.run_script(SCHEMA), "");
    assert_eq!(server.run_script("CREATE EXTENSION pg_trgm; CREATE SCHEMA app"), "");
    for path in [&["app", "public"][..], &["app"], &["public"]] {
        assert_eq!(judged_from_public(&server, path), [""; 0], "{path:?}");
    }
    // Without its schema a trigger would compare letters as they are, or call the server's function of that name.
    for (makes, drops) in [
        (
            "CREATE EXTENSION citext; CREATE TABLE words (word citext)",
            "DROP TABLE words; DROP EXTENSION citext",
        ),
        (
            "CREATE FUNCTION public.md5(varchar) RETURNS text LANGUAGE sql AS 'SELECT $1'",
            "DROP FUNCTION public.md5(varchar)",
        ),
    ] {
        assert_eq!(server.run_script(makes), "");
        assert_eq!(judged_from_public(&server, &["app"]), ["triggers of public.items"], "{makes}");
        assert_eq!(judged_from_public(&server, &["public"]), [""; 0], "control: {makes}");
        assert_eq!(server.run_script(drops), "");
    }
}
