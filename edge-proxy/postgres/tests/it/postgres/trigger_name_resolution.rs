//! Tests against a real PostgreSQL that a trigger runs only where its names resolve as intended,
//! and leaves no other user's data in the session (E3).

use std::sync::Arc;

use writ_edge_postgres::catalog::{CATALOG_QUERY, parse_catalog};
use writ_postgres::{DefaultSearchPath, NameContext, analyze};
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
fn opaque_parts(server: &PostgresServer, table: &str, path: &[&str]) -> Vec<String> {
    opaque_with_temp(server, table, path, &[])
}

/// Like `opaque_parts`, for `public.items` when the default search path is `public`.
fn opaque_from_public(server: &PostgresServer, path: &[&str]) -> Vec<String> {
    let public = DefaultSearchPath { schemas: vec!["public".into()], missing: vec![] };
    let names = NameContext { default_path: Arc::new(public), ..NameContext::default() };
    opaque_with_names(server, "public.items", path, names)
}

/// Like `opaque_parts`, in a session that has these temporary tables.
fn opaque_with_temp(
    server: &PostgresServer,
    table: &str,
    path: &[&str],
    temporary: &[&str],
) -> Vec<String> {
    let temp_relations = temporary.iter().map(|name| (*name).to_owned()).collect();
    opaque_with_names(server, table, path, NameContext { temp_relations, ..NameContext::default() })
}

fn opaque_with_names(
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
fn trigger_is_trusted_only_if_its_names_resolve_unambiguously() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(SCHEMA), "");
    for path in [&["public"][..], &["public", "other"]] {
        assert_eq!(opaque_parts(&server, "items", path), [""; 0], "{path:?}");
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
            assert_eq!(
                opaque_parts(&server, "items", &path),
                ["triggers of public.items"],
                "{makes}"
            );
        }
        assert_eq!(
            opaque_parts(&server, "items", &["public"]),
            [""; 0],
            "as sessions begin: {makes}"
        );
        assert_eq!(server.run_script(drops), "");
    }
    // The server's own relations are found behind temporary ones, too.
    for (temporary, found) in [
        ("log", &["triggers of public.items"][..]),
        ("pg_roles", &["triggers of public.items"]),
        ("mine", &[]),
    ] {
        assert_eq!(
            opaque_with_temp(&server, "items", &["public"], &[temporary]),
            found,
            "{temporary}"
        );
    }
    // The session would find the rows of others in a table that it takes for its own.
    for table in ["copied", "copied_too"] {
        let found = opaque_parts(&server, table, &["public"]);
        assert_eq!(found, [format!("triggers of public.{table}")]);
    }
}

#[test]
fn trigger_is_opaque_if_the_search_path_drops_overloads_it_may_use() {
    let server = PostgresServer::start();
    assert_eq!(server.run_script(SCHEMA), "");
    assert_eq!(server.run_script("CREATE EXTENSION pg_trgm; CREATE SCHEMA app"), "");
    for path in [&["app", "public"][..], &["app"], &["public"]] {
        assert_eq!(opaque_from_public(&server, path), [""; 0], "{path:?}");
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
        assert_eq!(opaque_from_public(&server, &["app"]), ["triggers of public.items"], "{makes}");
        assert_eq!(opaque_from_public(&server, &["public"]), [""; 0], "control: {makes}");
        assert_eq!(server.run_script(drops), "");
    }
}
