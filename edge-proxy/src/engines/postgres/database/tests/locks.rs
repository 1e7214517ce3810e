//! Tests of reading a database while other sessions hold locks on its objects.

use std::sync::Arc;

use writ_edge_postgres::catalog::{DefinitionOids, ParsedCatalog};

use super::*;
use crate::engines::postgres::database::catalog_reader::read_catalog;
use crate::engines::postgres::upstream::testing::Postgres;

const MADE: &str = "
    CREATE TABLE people (name text, ssn text);
    CREATE VIEW kept AS SELECT name FROM people;
    CREATE VIEW changed AS SELECT name FROM people;
    CREATE FUNCTION counted() RETURNS bigint BEGIN ATOMIC SELECT count(*) FROM people; END;
    CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'";

/// Opens a session with the settings of the edge's own sessions.
async fn reader(server: &Postgres) -> UpstreamConnection {
    let database = server.database();
    open_read_only_connection((&database).into()).await.expect("connected")
}

fn view<'a>(catalog: &'a Catalog, name: &str) -> &'a str {
    let relation = catalog.relation("public", name).expect("there");
    relation.definition.as_deref().expect("a definition")
}

fn body<'a>(catalog: &'a Catalog, name: &str) -> &'a str {
    let function = catalog.functions_named(name).next().expect("there");
    catalog.function_body(function.oid).and_then(|body| body.body.as_deref()).expect("a body")
}

fn is_unread(text: &str) -> bool {
    text.starts_with('(')
}

async fn read_after(upstream: &mut UpstreamConnection, before: &ParsedCatalog) -> ParsedCatalog {
    let catalog = Arc::new(before.catalog.clone());
    read_catalog(upstream, Some(catalog), &before.omitted, None).await.expect("a catalog")
}

#[tokio::test]
async fn catalog_read_skips_locked_definitions_and_updates_the_rest() {
    let server = Postgres::start();
    let mut edge = reader(&server).await;
    let mut other = server.connect().await;
    other.query(MADE).await.expect("made");
    let before =
        read_catalog(&mut edge, None, &DefinitionOids::default(), None).await.expect("a catalog");
    assert!(before.omitted.is_empty());

    other
        .query(
            "CREATE OR REPLACE VIEW changed AS SELECT ssn AS name FROM people;
             CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 2'",
        )
        .await
        .expect("replaced");
    other.query("BEGIN; LOCK TABLE people IN ACCESS EXCLUSIVE MODE").await.expect("locked");
    let waits = edge.query(CATALOG_QUERY).await.expect_err("control: the whole catalog waits");
    assert!(matches!(&waits, QueryError::Server(error) if error.sqlstate == "55P03"), "{waits}");

    let now = read_after(&mut edge, &before).await;
    assert_eq!(body(&now.catalog, "f"), "SELECT 2");
    assert_eq!(view(&now.catalog, "kept"), view(&before.catalog, "kept"));
    assert_eq!(body(&now.catalog, "counted"), body(&before.catalog, "counted"));
    assert!(is_unread(view(&now.catalog, "changed")));
    assert_eq!((now.omitted.views.len(), now.omitted.functions.len()), (2, 1));

    other.query("ROLLBACK").await.expect("let go");
    let after = read_after(&mut edge, &now).await;
    assert!(after.omitted.is_empty() && view(&after.catalog, "changed").contains("ssn"));
}

/// A definition is printed with the current names. One that was printed before a rename may refer
/// to a different column.
#[tokio::test]
async fn locked_view_definition_is_discarded_after_a_column_rename() {
    let server = Postgres::start();
    let mut edge = reader(&server).await;
    let mut other = server.connect().await;
    other.query(MADE).await.expect("made");
    let before =
        read_catalog(&mut edge, None, &DefinitionOids::default(), None).await.expect("a catalog");
    let swap = "ALTER TABLE people RENAME ssn TO passing; ALTER TABLE people RENAME name TO ssn;
        ALTER TABLE people RENAME passing TO name";
    other.query(swap).await.expect("renamed");
    other.query("BEGIN; LOCK TABLE people IN ACCESS EXCLUSIVE MODE").await.expect("locked");
    let now = read_after(&mut edge, &before).await;
    assert!(is_unread(view(&now.catalog, "kept")));
    other.query("ROLLBACK").await.expect("let go");
    let after = read_after(&mut edge, &now).await;
    assert!(view(&after.catalog, "kept").contains("ssn"), "control: the same column");
}

/// PostgreSQL does not record which views depend on system relations.
#[tokio::test]
async fn untraceable_lock_marks_all_view_definitions_unread() {
    let server = Postgres::start();
    let mut edge = reader(&server).await;
    let mut other = server.connect().await;
    let over_system = "CREATE VIEW large AS SELECT oid FROM pg_catalog.pg_largeobject_metadata";
    other.query(&format!("{MADE}; {over_system}")).await.expect("made");
    let before =
        read_catalog(&mut edge, None, &DefinitionOids::default(), None).await.expect("a catalog");
    let change = "CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 2'";
    other.query(change).await.expect("replaced");
    let lock = "BEGIN; LOCK TABLE pg_catalog.pg_largeobject_metadata IN ACCESS EXCLUSIVE MODE";
    other.query(lock).await.expect("locked");
    let now = read_after(&mut edge, &before).await;
    assert_eq!(body(&now.catalog, "f"), "SELECT 2");
    assert_eq!((now.omitted.views.len(), now.omitted.functions.len()), (3, 1));
    for name in ["kept", "changed", "large"] {
        assert_eq!(view(&now.catalog, name), view(&before.catalog, name));
    }
}

#[tokio::test]
async fn view_definition_is_loaded_once_its_lock_is_released() {
    let server = Postgres::start();
    let mut admin = server.connect().await;
    let mut other = server.connect().await;
    admin.query(MADE).await.expect("made");
    other.query("BEGIN; LOCK TABLE people IN ACCESS EXCLUSIVE MODE").await.expect("locked");
    let watch = watch(server.database(), email_classifier(&Arc::default()));
    let first = watch.refresh().await.expect("a view");
    assert!(is_unread(view(&first.catalog, "kept")));

    let asked = now();
    let change = "CREATE FUNCTION fresh() RETURNS int LANGUAGE sql AS 'SELECT 1'";
    admin.query(change).await.expect("a function");
    let second = watch.refresh().await.expect("a view");
    assert_eq!(body(&second.catalog, "fresh"), "SELECT 1");
    assert!(is_unread(view(&second.catalog, "kept")) && watch.catalog_confirmed_at() >= asked);
    // The view is unchanged, so no decisions are invalidated while the lock is held.
    assert!(Arc::ptr_eq(&second, &watch.refresh().await.expect("a view")));

    other.query("ROLLBACK").await.expect("let go");
    let is_whole = |known: &DatabaseView| !is_unread(view(&known.catalog, "kept"));
    wait_for_view(&mut watch.subscribe_to_catalog_view(), is_whole).await;
}

/// A client that keeps creating and locking tables neither delays other sessions nor exposes any
/// data.
#[tokio::test]
async fn locked_new_tables_stay_masked_and_do_not_delay_a_refresh() {
    const TABLES: u32 = 40;
    let server = Postgres::start();
    let mut admin = server.connect().await;
    let mut other = server.connect().await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let watch = watch(server.database(), email_classifier(&seen));
    watch.refresh().await.expect("a view");
    let all = |what: &dyn Fn(u32) -> String| (1..=TABLES).map(what).collect::<Vec<_>>().join("; ");
    let make = |n| format!("CREATE TABLE t{n} AS SELECT 'plain' AS v, 1 AS n");
    let lock = |n| format!("LOCK TABLE t{n} IN ACCESS EXCLUSIVE MODE");
    other.query(&format!("BEGIN; {}", all(&make))).await.expect("tables");
    other.query(&format!("COMMIT; BEGIN; {}", all(&lock))).await.expect("locked");

    let change = "CREATE FUNCTION fresh() RETURNS int LANGUAGE sql AS 'SELECT 1'";
    admin.query(change).await.expect("a function");
    let known = watch.refresh().await.expect("a view");
    assert_eq!(body(&known.catalog, "fresh"), "SELECT 1");
    assert!(!known.is_classified, "control: the looks take longer than that");
    let is_masked = |known: &DatabaseView, name: &str| {
        let column = |finding: &&ColumnClassification| finding.column.to_string() == name;
        known.findings.iter().find(column).is_none_or(|finding| finding.tag.is_some())
    };
    assert!((1..=TABLES).all(|n| is_masked(&known, &format!("public.t{n}.v"))));
    assert!(!is_masked(&known, "public.t1.n"), "a number is no text");

    other.query("ROLLBACK").await.expect("let go");
    let all_seen = |known: &DatabaseView| known.is_classified && tagged_columns(known).is_empty();
    wait_for_view(&mut watch.subscribe_to_catalog_view(), all_seen).await;
}
