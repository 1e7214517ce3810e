//! Tests of the query that resolves names in a client's own session.

use writ_edge_postgres::catalog::{
    APPLY_PROBE_SETTINGS_SQL, CATALOG_QUERY, CREATE_SAVEPOINT_SQL, LOCAL_CATALOG_QUERY,
    NAME_RESOLUTION_QUERY, NameResolutionRow, RELEASE_SAVEPOINT_SQL, RESTORE_SETTINGS_SQL,
    ROLLBACK_TO_SAVEPOINT_SQL, SAVE_AND_APPLY_SETTINGS_SQL, parse_catalog,
    parse_name_resolution_row, parse_partial_catalog,
};
use writ_model::Catalog;

use super::*;
use crate::engines::postgres::upstream::testing::{Postgres, query_one};

async fn names(upstream: &mut UpstreamConnection) -> NameResolutionRow {
    let rows = upstream.query(NAME_RESOLUTION_QUERY).await.expect("names");
    let row = rows.first().expect("a row");
    parse_name_resolution_row(&row.iter().map(Option::as_deref).collect::<Vec<_>>())
        .expect("readable")
}

#[tokio::test]
async fn names_query_reports_the_sessions_settings_despite_shadowing() {
    let server = Postgres::start();
    let mut upstream = server.connect().await;
    let row = names(&mut upstream).await;
    assert_eq!(row.search_path, ["pg_catalog", "public"]);
    assert!(row.standard_conforming_strings && row.temp_relations.is_empty());
    // A schema that shadows what the query uses must not change the answer.
    upstream
        .query(
            "CREATE SCHEMA \"e vil\"; CREATE ROLE dana; GRANT ALL ON SCHEMA \"e vil\" TO dana;
             CREATE FUNCTION \"e vil\".current_schemas(boolean) RETURNS name[] LANGUAGE sql AS 'SELECT NULL::name[]';
             CREATE FUNCTION \"e vil\".yes(oid, oid) RETURNS boolean LANGUAGE sql AS 'SELECT true';
             CREATE OPERATOR \"e vil\".= (LEFTARG = oid, RIGHTARG = oid, FUNCTION = \"e vil\".yes);
             CREATE TEMP TABLE \"or\"\"ders\" (a int); CREATE TEMP VIEW seen AS SELECT 1; SET standard_conforming_strings = off;
             SET search_path = \"e vil\", nowhere, public, pg_catalog; SET ROLE dana",
        )
        .await
        .expect("a session");
    let row = names(&mut upstream).await;
    let path: Vec<&str> = row.search_path.iter().map(String::as_str).collect();
    assert!(
        matches!(path.as_slice(), [temp, "e vil", "public", "pg_catalog"] if temp.starts_with("pg_temp_")),
        "{path:?}"
    );
    assert_eq!((row.role.as_str(), row.standard_conforming_strings), ("dana", false));
    assert_eq!(row.temp_relations, ["or\"ders", "seen"]);
    assert_eq!(row.temp_with_code, ["seen"]);
    assert_eq!(row.missing_schemas, ["nowhere"]);
    // Where what is made without a schema is temporary, the path begins with that, however it was written.
    for (path, temporary) in [("PG_Temp, public", true), ("public, pg_temp", false)] {
        upstream.query(&format!("SET search_path = {path}")).await.expect("set");
        let found = names(&mut upstream).await.search_path;
        assert_eq!(found.first().is_some_and(|first| first == "pg_temp"), temporary, "{found:?}");
    }
}

/// The catalog that a session reads inside its transaction must match the one that the edge reads
/// on its own connection.
#[tokio::test]
async fn session_catalog_matches_the_shared_one_despite_session_settings() {
    const SETTINGS: &str = "SELECT concat_ws('|', current_setting('search_path'), \
        current_setting('quote_all_identifiers'), current_setting('standard_conforming_strings'))";
    let server = Postgres::start();
    let mut shared = server.connect().await;
    let made = "CREATE DOMAIN shop.code AS text; CREATE VIEW shop.odd AS SELECT 'a\\b'::shop.code AS c FROM shop.people";
    shared.query(&format!("{SHOP}; {made}")).await.expect("the shop");
    shared.query("SET search_path = pg_catalog").await.expect("set");
    let expected = query_one(&mut shared, CATALOG_QUERY).await;

    let mut own = server.connect().await;
    own.query("SET standard_conforming_strings = off; SET quote_all_identifiers = on")
        .await
        .expect("set");
    own.query("BEGIN; SET search_path = shop, public").await.expect("a transaction");
    let before = query_one(&mut own, SETTINGS).await;
    assert_ne!(query_one(&mut own, CATALOG_QUERY).await, expected, "control");
    own.query(SAVE_AND_APPLY_SETTINGS_SQL).await.expect("set");
    assert_eq!(query_one(&mut own, CATALOG_QUERY).await, expected);
    own.query(RESTORE_SETTINGS_SQL).await.expect("set");
    assert_eq!(query_one(&mut own, SETTINGS).await, before);
    // What the client set for the session outlasts the transaction, as it would have.
    own.query("COMMIT").await.expect("committed");
    assert_eq!(query_one(&mut own, SETTINGS).await, before);
    assert_eq!(before, "\"shop\", \"public\"|on|off");
}

/// An internal query in a client's transaction must release its locks, or they would block other
/// sessions' DDL until the transaction ends.
#[tokio::test]
async fn internal_query_in_a_transaction_leaves_no_locks_or_settings() {
    const LOCKED: &str = "SELECT pg_catalog.count(*)::text FROM pg_catalog.pg_locks
        WHERE pid = pg_catalog.pg_backend_pid() AND locktype = 'relation'";
    let server = Postgres::start();
    let mut own = server.connect().await;
    own.query(SHOP).await.expect("a shop");
    own.query("SET search_path = pg_catalog").await.expect("set");
    let expected = query_one(&mut own, CATALOG_QUERY).await;
    own.query("BEGIN; SET LOCAL search_path = shop").await.expect("a transaction");
    let before = query_one(&mut own, LOCKED).await;
    // As a client may have it that tries plans out.
    own.query("SET LOCAL enable_seqscan = off; SET LOCAL quote_all_identifiers = on")
        .await
        .expect("set");
    own.query(CREATE_SAVEPOINT_SQL).await.expect("a savepoint");
    own.query(APPLY_PROBE_SETTINGS_SQL).await.expect("set");
    assert_eq!(query_one(&mut own, CATALOG_QUERY).await, expected, "as it is printed elsewhere");
    assert_eq!(query_one(&mut own, "SHOW enable_seqscan").await, "on");
    for text in [NAME_RESOLUTION_QUERY, ROLLBACK_TO_SAVEPOINT_SQL, RELEASE_SAVEPOINT_SQL] {
        own.query(text).await.expect(text);
    }
    assert_eq!(query_one(&mut own, "SHOW enable_seqscan").await, "off");
    assert_eq!(query_one(&mut own, LOCKED).await, before);
    assert_eq!(query_one(&mut own, "SHOW search_path").await, "shop");
    own.query(CATALOG_QUERY).await.expect("a catalog");
    assert_ne!(
        query_one(&mut own, LOCKED).await,
        before,
        "control: to print a view locks what it reads"
    );
}

/// A session that runs DDL sees its own changes, without waiting for other sessions' locks.
#[tokio::test]
async fn session_reads_its_own_ddl_despite_other_sessions_locks() {
    let server = Postgres::start();
    let mut own = server.connect().await;
    let mut other = server.connect().await;
    own.query(
        "CREATE TABLE people (id int, ssn text); CREATE TABLE plain (id int, note text);
         CREATE VIEW old AS SELECT ssn FROM people; CREATE VIEW named AS SELECT note FROM plain;
         CREATE VIEW replaced AS SELECT id FROM plain; SET search_path = pg_catalog; SET lock_timeout = '1s'",
    )
    .await
    .expect("made");
    let before = parse_catalog(&query_one(&mut own, CATALOG_QUERY).await).expect("a catalog");
    other.query("BEGIN; LOCK TABLE people IN ACCESS EXCLUSIVE MODE").await.expect("locked");
    own.query(
        "BEGIN; CREATE OR REPLACE VIEW public.replaced AS SELECT id FROM public.plain WHERE id > 1;
         ALTER TABLE public.plain RENAME COLUMN note TO remark",
    )
    .await
    .expect("defined");
    let output = query_one(&mut own, &LOCAL_CATALOG_QUERY).await;
    let now = parse_partial_catalog(&output, Some(&before)).expect("a catalog").catalog;
    let view = |catalog: &Catalog, name: &str| {
        let found = catalog.relations().iter().find(|relation| relation.name == name);
        found.and_then(|found| found.definition.clone()).unwrap_or_default()
    };
    assert!(view(&now, "replaced").contains("> 1"), "{}", view(&now, "replaced"));
    assert!(view(&now, "named").contains("remark"), "{}", view(&now, "named"));
    assert_eq!(view(&now, "old"), view(&before, "old"));
    own.query(CATALOG_QUERY).await.expect_err("control: the whole catalog waits");
}

/// User code attached to a temporary table runs as it does for any other table, but only the
/// session can see the table.
#[tokio::test]
async fn names_query_lists_temporary_tables_that_run_user_code() {
    let server = Postgres::start();
    let mut upstream = server.connect().await;
    upstream
        .query(
            "CREATE FUNCTION tells(text) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN true; END';
             CREATE FUNCTION as_mood(text) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
             CREATE DOMAIN told AS text CHECK (tells(VALUE)); CREATE DOMAIN above AS told; CREATE DOMAIN tame AS text CHECK (VALUE <> '');
             CREATE TYPE pair AS (a told); CREATE TYPE mood AS ENUM ('glad'); CREATE TYPE hue AS ENUM ('red');
             CREATE FUNCTION to_hue(text) RETURNS hue LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
             CREATE CAST (text AS hue) WITH FUNCTION to_hue(text) AS ASSIGNMENT;
             CREATE TABLE source (a boolean DEFAULT tells('x'), b text CHECK (tells(b)));
             CREATE TEMP TABLE plain (a int DEFAULT 1 PRIMARY KEY, b tame, c mood, d text[] CHECK (d <> '{}'));
             CREATE INDEX ON plain (lower(b));
             CREATE TEMP TABLE by_domain (a told); CREATE TEMP TABLE by_array (a told[]); CREATE TEMP TABLE by_above (a above);
             CREATE TEMP TABLE by_row (a pair); CREATE TEMP TABLE by_cast (a hue);
             CREATE TEMP TABLE by_default (LIKE source INCLUDING DEFAULTS); CREATE TEMP TABLE by_check (LIKE source INCLUDING CONSTRAINTS);
             CREATE TEMP TABLE by_parent () INHERITS (source);
             CREATE TEMP TABLE copied AS SELECT NULL::hue AS a",
        )
        .await
        .expect("a session");
    let mut row = names(&mut upstream).await;
    assert!(row.temp_relations.contains(&"plain".to_owned()), "control");
    row.temp_with_code.sort_unstable();
    assert_eq!(
        row.temp_with_code,
        [
            "by_above",
            "by_array",
            "by_cast",
            "by_check",
            "by_default",
            "by_domain",
            "by_parent",
            "by_row",
            "copied"
        ]
    );
}
