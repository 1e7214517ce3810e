//! Tests against a real PostgreSQL: catalog queries, change detection and resampling.

mod built_ins;
mod census;
mod locks;
mod name_resolution;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch::Receiver;
use writ_edge_postgres::catalog::{CATALOG_FINGERPRINT_QUERY, CATALOG_QUERY, parse_catalog};
use writ_model::config::{ClassificationSource, ColumnClassification, Database};
use writ_model::{Catalog, ColumnRef, Relation, RelationKind, Timestamp};

use super::catalog_reader::start_watching;
use super::sample::row_counts::read_row_statistics;
use super::*;
use crate::database::sample::{DatabaseFindings, sample_due_tables};
use crate::database::tag_keeper::ClassificationInputs;
use crate::database::{
    ColumnClassifierFn, DatabaseView, DatabaseWatch, SampledColumn, TableSample,
};
use crate::engines::postgres::upstream::testing::{Postgres, query_one};
use crate::engines::postgres::upstream::{QueryParameters, UpstreamConnection};
use crate::upstream::UNRESTRICTED_SOURCES;

/// The maximum time to wait for the edge to notice a change in the database.
const FOLLOW_MAX: Duration = Duration::from_secs(60);

const SHOP: &str = "
    CREATE SCHEMA shop;
    CREATE TABLE shop.people (id int PRIMARY KEY, gone text, \"E mail\" varchar(80) NOT NULL,
        twice int GENERATED ALWAYS AS (id * 2) STORED);
    ALTER TABLE shop.people DROP COLUMN gone;
    ALTER TABLE shop.people ENABLE ROW LEVEL SECURITY;
    CREATE TABLE shop.orders (id int, at date, by text) PARTITION BY RANGE (at);
    CREATE TABLE shop.orders_1 PARTITION OF shop.orders FOR VALUES FROM ('2026-01-01') TO ('2027-01-01');
    CREATE VIEW shop.mails AS SELECT \"E mail\" AS m FROM shop.people;
    CREATE MATERIALIZED VIEW shop.many AS SELECT generate_series(1, 3) AS n;
    CREATE TYPE shop.pair AS (a int, b text);
    CREATE SEQUENCE shop.numbers;
    CREATE FUNCTION shop.f() RETURNS int LANGUAGE sql STABLE SECURITY DEFINER AS 'SELECT 1';
    CREATE FUNCTION shop.f(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
    CREATE FUNCTION shop.t() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER t BEFORE INSERT ON shop.orders_1 FOR EACH ROW EXECUTE FUNCTION shop.t();
    CREATE RULE r AS ON DELETE TO shop.people DO ALSO NOTIFY gone;
    INSERT INTO shop.people SELECT n, 'p' || n || '@example.com' FROM generate_series(1, 1000) AS n;
    ANALYZE shop.people";

async fn catalog(upstream: &mut UpstreamConnection) -> Catalog {
    upstream.query("SET search_path = pg_catalog").await.expect("set");
    parse_catalog(&query_one(upstream, CATALOG_QUERY).await).expect("readable")
}

fn column_names(relation: &Relation) -> Vec<(i16, &str)> {
    relation.columns.iter().map(|column| (column.number, column.name.as_str())).collect()
}

#[tokio::test]
async fn catalog_query_describes_created_relations_and_functions() {
    let server = Postgres::start();
    let mut upstream = server.connect().await;
    upstream.query(SHOP).await.expect("the shop");
    upstream.query("CREATE TEMP TABLE passing (a int)").await.expect("a table");
    let catalog = catalog(&mut upstream).await;
    assert!((150_000..160_000).contains(&catalog.server_version_num));
    let shop = |name: &str| catalog.relation("shop", name).expect("there");

    let people = shop("people");
    assert_eq!(column_names(people), [(1, "id"), (3, "E mail"), (4, "twice")]);
    let mail = people.column("E mail").expect("there");
    assert_eq!((mail.type_name.as_str(), mail.type_category), ("character varying(80)", 'S'));
    assert!(mail.not_null && !mail.generated && people.column("twice").expect("there").generated);
    assert!(people.has_triggers && people.row_security && people.row_estimate > 999.0);
    assert_eq!((people.owner.as_str(), people.definition.as_deref()), ("postgres", None));

    assert_eq!(shop("orders").kind, RelationKind::PartitionedTable);
    assert_eq!(shop("orders_1").parents, [shop("orders").oid]);
    assert_eq!(catalog.child_relation_oids(shop("orders").oid), [shop("orders_1").oid]);
    assert!(shop("orders_1").has_triggers && !shop("orders").has_triggers);
    let view = shop("mails");
    assert!(!view.has_triggers && view.kind == RelationKind::View);
    assert!(view.definition.as_deref().expect("text").contains("FROM shop.people"));
    assert_eq!(shop("many").kind, RelationKind::MaterializedView);
    assert_eq!(column_names(shop("pair")), [(1, "a"), (2, "b")]);
    assert_eq!(shop("numbers").kind, RelationKind::Sequence);
    assert!(!catalog.relations().iter().any(|relation| relation.name == "passing"));

    let system = catalog.relation("pg_catalog", "pg_stat_activity").expect("there");
    assert!(
        system.definition.is_none() && system.column("query").is_some() && !system.has_triggers
    );
    assert!(catalog.relation("information_schema", "tables").is_some());
    let functions: Vec<_> = catalog.functions_named("f").collect();
    assert_eq!(functions.iter().filter(|f| f.security_definer && f.language == "sql").count(), 1);
    assert_eq!(functions.len(), 2);
    // The server's own functions are there: any other name is not taken for the server's (E2).
    assert!(catalog.functions_named("upper").all(|f| f.schema == "pg_catalog"));
    assert!(catalog.functions_named("count").count() > 0);
    assert_eq!(catalog.functions_named("no_such_function").count(), 0);
}

#[tokio::test]
async fn every_ddl_changes_the_fingerprint_and_small_changes_of_data_do_not() {
    let server = Postgres::start();
    let mut upstream = server.connect().await;
    upstream.query(SHOP).await.expect("the shop");
    let mut before = query_one(&mut upstream, CATALOG_FINGERPRINT_QUERY).await;
    for sql in [
        "ALTER TABLE shop.people ADD COLUMN phone text",
        "ALTER TABLE shop.people RENAME COLUMN phone TO tel",
        "ALTER TABLE shop.people ALTER COLUMN tel TYPE varchar(20)",
        "ALTER TABLE shop.people DROP COLUMN tel",
        "ALTER TABLE shop.people OWNER TO CURRENT_USER; ALTER TABLE shop.people RENAME TO persons",
        "CREATE OR REPLACE VIEW shop.mails AS SELECT lower(\"E mail\")::varchar(80) AS m FROM shop.persons",
        "CREATE OR REPLACE FUNCTION shop.f() RETURNS int LANGUAGE sql AS 'SELECT 2'",
        "CREATE TRIGGER u BEFORE INSERT ON shop.persons FOR EACH ROW EXECUTE FUNCTION shop.t()",
        "DROP TRIGGER u ON shop.persons",
        "ALTER TABLE shop.orders DETACH PARTITION shop.orders_1",
        "ALTER SCHEMA shop RENAME TO store",
        "DROP TABLE store.orders_1",
        "DELETE FROM store.persons WHERE id > 10; ANALYZE store.persons",
    ] {
        upstream.query(sql).await.expect(sql);
        let after = query_one(&mut upstream, CATALOG_FINGERPRINT_QUERY).await;
        assert_ne!(before, after, "{sql}");
        before = after;
    }
    let quiet = "DELETE FROM store.persons WHERE id = 10; ANALYZE store.persons; CREATE TEMP TABLE passing (a int)";
    upstream.query(quiet).await.expect("changes of data");
    assert_eq!(query_one(&mut upstream, CATALOG_FINGERPRINT_QUERY).await, before);
}

#[tokio::test]
async fn fingerprint_changes_when_an_older_transaction_commits_later() {
    let server = Postgres::start();
    let mut early = server.connect().await;
    let mut late = server.connect().await;
    early.query("CREATE TABLE a (x int); CREATE TABLE b (x int)").await.expect("tables");
    early.query("BEGIN; ALTER TABLE a ALTER COLUMN x TYPE bigint").await.expect("begun");
    late.query("ALTER TABLE b ALTER COLUMN x TYPE bigint").await.expect("done");
    let before = query_one(&mut late, CATALOG_FINGERPRINT_QUERY).await;
    early.query("COMMIT").await.expect("done");
    assert_ne!(before, query_one(&mut late, CATALOG_FINGERPRINT_QUERY).await);
}

/// Returns a classifier that tags a column `pii.email` if any value contains `@`, and records its
/// input in `seen`.
fn email_classifier(seen: &Arc<Mutex<Vec<TableSample>>>) -> ColumnClassifierFn {
    let seen = Arc::clone(seen);
    Arc::new(move |tables| {
        seen.lock().extend_from_slice(tables);
        let columns = tables.iter().flat_map(|table| table.columns.iter().map(move |c| (table, c)));
        let classify = |(table, column): (&TableSample, &SampledColumn)| ColumnClassification {
            column: ColumnRef {
                schema: table.schema.clone(),
                relation: table.relation.clone(),
                column: column.name.clone(),
            },
            tag: column
                .values
                .iter()
                .any(|value| value.contains('@'))
                .then(|| "pii.email".parse().expect("a tag")),
            other_tags: [].into(),
            filled_from: [].into(),
            definition: None,
            pseudonym_length: None,
            keys: Default::default(),
            confidence_percent: 90,
            reason: "has an @".to_owned(),
            source: ClassificationSource::Detected,
        };
        columns.map(classify).collect()
    })
}

fn watch(database: Database, classifier: ColumnClassifierFn) -> DatabaseWatch {
    start_watching(
        database,
        Default::default(),
        Arc::clone(&UNRESTRICTED_SOURCES),
        ClassificationInputs { classifier, configured: Box::new(Vec::new) },
        Arc::new(now),
        None,
        None,
    )
}

fn now() -> Timestamp {
    let since = std::time::SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
    Timestamp(i64::try_from(since.as_micros()).expect("not so late"))
}

async fn sample_all(
    findings: &Mutex<DatabaseFindings>,
    upstream: &mut UpstreamConnection,
    catalog: &Catalog,
    classifier: &ColumnClassifierFn,
) {
    sample_due_tables(findings, upstream, catalog, classifier, || false).await.expect("examined");
}

fn all_findings(
    findings: &Mutex<DatabaseFindings>,
    catalog: &Catalog,
) -> Vec<ColumnClassification> {
    findings.lock().findings_for_catalog(catalog).0
}

fn tagged_columns(view: &DatabaseView) -> Vec<String> {
    let tagged = view.findings.iter().filter(|finding| finding.tag.is_some());
    tagged.map(|finding| finding.column.to_string()).collect()
}

async fn wait_for_view(
    views: &mut Receiver<Option<Arc<DatabaseView>>>,
    wanted: impl Fn(&DatabaseView) -> bool,
) -> Arc<DatabaseView> {
    let found = views.wait_for(|view| view.as_deref().is_some_and(&wanted));
    let found = tokio::time::timeout(FOLLOW_MAX, found).await.expect("in time");
    found.expect("watched").clone().expect("a view")
}

#[tokio::test]
async fn findings_are_updated_when_tables_change_or_are_dropped() {
    let server = Postgres::start();
    let mut admin = server.connect().await;
    admin.query(SHOP).await.expect("the shop");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let watch = watch(server.database(), email_classifier(&seen));
    let view = watch.refresh().await.expect("a view");
    assert_eq!((view.version, tagged_columns(&view)), (1, vec!["shop.people.E mail".to_owned()]));
    let sampled: Vec<TableSample> = std::mem::take(&mut *seen.lock());
    let people = sampled.iter().find(|table| table.relation == "people").expect("sampled");
    assert!(people.columns.iter().all(|column| column.values.len() == 200));
    let tables: Vec<&str> = sampled.iter().map(|table| table.relation.as_str()).collect();
    assert_eq!(tables.len(), 4, "{tables:?}");
    assert!(!format!("{sampled:?}").contains("example.com"));

    // Unchanged: neither a new view nor another look.
    let same = watch.refresh().await.expect("a view");
    assert!(Arc::ptr_eq(&view, &same) && seen.lock().is_empty());

    let change = "ALTER TABLE shop.people ADD COLUMN second text DEFAULT 'b@example.com'";
    admin.query(change).await.expect("a column");
    watch.refresh().await.expect("a view");
    let is_new = |view: &DatabaseView| view.is_classified && tagged_columns(view).len() == 2;
    let view = wait_for_view(&mut watch.subscribe_to_catalog_view(), is_new).await;
    assert_eq!(tagged_columns(&view), ["shop.people.E mail", "shop.people.second"]);
    assert!(view.catalog.relation("shop", "people").expect("there").column("second").is_some());
    let again: Vec<String> = seen.lock().iter().map(|table| table.relation.clone()).collect();
    assert_eq!(again, ["people"], "only the changed table is sampled again");

    // Without a refresh, the poll sees it.
    admin.query("DROP TABLE shop.people CASCADE").await.expect("dropped");
    let is_gone = |view: &DatabaseView| view.catalog.relation("shop", "people").is_none();
    let view = wait_for_view(&mut watch.subscribe_to_catalog_view(), is_gone).await;
    assert!(tagged_columns(&view).is_empty());
}

#[tokio::test]
async fn empty_tables_are_resampled_and_large_ones_sampled_throughout() {
    let server = Postgres::start();
    let mut upstream = server.connect().await;
    let tables = "CREATE TABLE mails (m text);
        CREATE TABLE large AS SELECT generate_series(0, 199999) AS n; ANALYZE large";
    upstream.query(tables).await.expect("tables");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let classifier = email_classifier(&seen);
    let catalog = catalog(&mut upstream).await;
    let findings = Mutex::new(DatabaseFindings::default());
    sample_all(&findings, &mut upstream, &catalog, &classifier).await;
    assert!(all_findings(&findings, &catalog).iter().all(|finding| finding.tag.is_none()));
    let sampled: Vec<TableSample> = std::mem::take(&mut *seen.lock());
    let large = sampled.iter().find(|table| table.relation == "large").expect("sampled");
    let values = large.columns.iter().flat_map(|column| &column.values);
    let values: Vec<u32> = values.map(|value| value.parse().expect("a number")).collect();
    let spread = values.iter().max().expect("a value") - values.iter().min().expect("a value");
    assert!(values.len() == 200 && spread > 10_000, "{} values, {spread} apart", values.len());

    upstream.query("INSERT INTO public.mails VALUES ('a@example.com')").await.expect("a row");
    sample_all(&findings, &mut upstream, &catalog, &classifier).await;
    assert!(seen.lock().is_empty(), "nothing new, nothing noted");
    findings.lock().schedule_empty_table_resampling();
    assert_eq!(findings.lock().tables_due_for_sampling(&catalog).len(), 1);
    sample_all(&findings, &mut upstream, &catalog, &classifier).await;
    assert_eq!(
        all_findings(&findings, &catalog).iter().filter(|finding| finding.tag.is_some()).count(),
        1
    );
    findings.lock().schedule_empty_table_resampling();
    assert!(findings.lock().tables_due_for_sampling(&catalog).is_empty(), "none is empty any more");
}

#[tokio::test]
async fn table_is_reclassified_after_it_grows() {
    let server = Postgres::start();
    let mut admin = server.connect().await;
    let tables = "CREATE TABLE later AS SELECT 'entry ' || n AS v FROM generate_series(1, 20) AS n;
        CREATE TABLE calm AS SELECT 'entry ' || n AS v FROM generate_series(1, 20) AS n;
        CREATE TABLE parts (v text) PARTITION BY LIST (v); CREATE TABLE part PARTITION OF parts DEFAULT;
        INSERT INTO parts SELECT 'entry' FROM generate_series(1, 20)";
    admin.query(tables).await.expect("tables");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let watch = watch(server.database(), email_classifier(&seen));
    let view = watch.refresh().await.expect("a view");
    assert!(tagged_columns(&view).is_empty() && view.findings.len() == 4);
    let fill = |table: &str| {
        format!("INSERT INTO {table} SELECT n || '@example.com' FROM generate_series(1, 500) AS n")
    };
    // A connection flushes its statistics when it closes.
    server
        .connect()
        .await
        .query(&format!("{}; {}", fill("later"), fill("parts")))
        .await
        .expect("rows");
    let view = wait_for_view(&mut watch.subscribe_to_catalog_view(), |view| {
        tagged_columns(view).len() == 3
    })
    .await;
    assert_eq!(tagged_columns(&view), ["public.later.v", "public.parts.v", "public.part.v"]);
}

#[tokio::test]
async fn a_column_that_was_empty_is_classified_when_a_few_rows_get_values() {
    let server = Postgres::start();
    let table = "CREATE TABLE parcels AS SELECT n AS id, NULL::text AS contact FROM generate_series(1, 20000) AS n";
    server.connect().await.query(&format!("{table}; ANALYZE parcels")).await.expect("a table");
    let watch = watch(server.database(), email_classifier(&Arc::default()));
    watch.refresh().await.expect("a view");
    let view =
        wait_for_view(&mut watch.subscribe_to_catalog_view(), |view| view.is_classified).await;
    assert!(tagged_columns(&view).is_empty());
    let fill = "UPDATE parcels SET contact = 'a@example.com' WHERE id = 12345";
    server.connect().await.query(fill).await.expect("a value");
    let view = wait_for_view(&mut watch.subscribe_to_catalog_view(), |view| {
        !tagged_columns(view).is_empty()
    })
    .await;
    assert_eq!(tagged_columns(&view), ["public.parcels.contact"]);
}

#[tokio::test]
async fn sensitive_tag_survives_flooding_the_table_with_harmless_rows() {
    let server = Postgres::start();
    let mut upstream = server.connect().await;
    let fill =
        "CREATE TABLE mails AS SELECT n || '@example.com' AS m FROM generate_series(1, 200) AS n";
    upstream.query(fill).await.expect("a table");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let classifier = email_classifier(&seen);
    let catalog = catalog(&mut upstream).await;
    let findings = Mutex::new(DatabaseFindings::default());
    sample_all(&findings, &mut upstream, &catalog, &classifier).await;
    let found = all_findings(&findings, &catalog);
    assert_eq!(found.iter().filter(|finding| finding.tag.is_some()).count(), 1);
    seen.lock().clear();
    let bury = "DELETE FROM public.mails WHERE m <> '7@example.com';
        INSERT INTO public.mails SELECT 'nothing' FROM generate_series(1, 9000)";
    server.connect().await.query(bury).await.expect("other rows");
    let outgrown = async {
        while findings.lock().tables_due_for_sampling(&catalog).is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let counts = read_row_statistics(&mut upstream).await.expect("asked");
            findings.lock().schedule_grown_table_resampling(&counts, &catalog, false);
        }
    };
    tokio::time::timeout(FOLLOW_MAX, outgrown).await.expect("in time");
    sample_all(&findings, &mut upstream, &catalog, &classifier).await;
    let values = seen.lock().iter().flat_map(|table| table.columns.clone()).next();
    assert!(values.is_some_and(|column| column.values.len() == 200), "control: it looked again");
    assert_eq!(all_findings(&findings, &catalog), found);
}

#[tokio::test]
async fn columns_stay_unclassified_until_the_edge_may_read_them() {
    let server = Postgres::start();
    let mut admin = server.connect().await;
    admin.query(SHOP).await.expect("the shop");
    admin
        .query("CREATE ROLE reader LOGIN IN ROLE pg_monitor; ALTER ROLE reader PASSWORD 'correct horse battery staple'")
        .await
        .expect("a role");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let database = Database { username: "reader".to_owned(), ..server.database() };
    let watch = watch(database, email_classifier(&seen));
    let view = watch.refresh().await.expect("a view");
    assert!(view.findings.iter().any(is_unclassified), "{:?}", view.findings);
    assert!(seen.lock().iter().all(|table| table.columns.iter().all(|c| c.values.is_empty())));
    // The right to read comes later, and nobody tells the edge.
    let grant = "GRANT pg_read_all_data TO reader; ALTER ROLE reader BYPASSRLS";
    admin.query(grant).await.expect("granted");
    let mut views = watch.subscribe_to_catalog_view();
    let looked = views.wait_for(|view| {
        view.as_ref().is_some_and(|view| !view.findings.iter().any(is_unclassified))
    });
    tokio::time::timeout(Duration::from_secs(30), looked).await.expect("in time").expect("a view");
}

fn is_unclassified(finding: &ColumnClassification) -> bool {
    finding.tag.as_ref().is_some_and(|tag| tag.as_str() == "unclassified")
}

#[tokio::test]
async fn a_refresh_succeeds_after_the_server_ended_the_connection_of_the_reader() {
    let server = Postgres::start();
    let watch = watch(server.database(), Arc::new(|_| Vec::new()));
    let mut admin = server.connect().await;
    watch.refresh().await.expect("connected");
    let terminate = format!(
        "SELECT count(pg_terminate_backend(pid, 30000)) > 0 FROM pg_stat_activity \
         WHERE application_name = '{APPLICATION_NAME}'"
    );
    assert_eq!(query_one(&mut admin, &terminate).await, "t");
    admin.query("CREATE TABLE later (a int)").await.expect("a table");
    let view = watch.refresh().await.expect("connected again");
    assert!(view.catalog.relation("public", "later").is_some());
}

#[tokio::test]
async fn watcher_keeps_its_catalog_during_an_outage_and_then_catches_up() {
    let server = Postgres::start();
    let looks = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&looks);
    let classifier: ColumnClassifierFn = Arc::new(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Vec::new()
    });
    let watch = watch(server.database(), classifier);
    let mut views = watch.subscribe_to_catalog_view();
    wait_for_view(&mut views, |view| view.version == 1).await;
    assert!(server.pg_ctl("stop"));
    let error = watch.refresh().await.expect_err("away").to_string();
    assert!(!error.is_empty());
    let error = watch.refresh().await.expect_err("still away").to_string();
    assert!(error.contains("cannot be reached"), "{error}");
    assert!(views.borrow().is_some());
    let as_of = watch.catalog_confirmed_at();
    let away = now();
    assert!(as_of.0 > 0 && as_of < away, "what nobody could ask for is not of now");
    assert!(server.pg_ctl("start"));
    server.connect().await.query("CREATE TABLE back (a int)").await.expect("a table");
    let is_back = |view: &DatabaseView| {
        view.is_classified && view.catalog.relation("public", "back").is_some()
    };
    wait_for_view(&mut views, is_back).await;
    assert_eq!(looks.load(Ordering::Relaxed), 1);
    watch.refresh().await.expect("back");
    assert!(watch.catalog_confirmed_at() > away);
}

#[tokio::test]
async fn estimate_returns_planner_rows_without_running_the_statement() {
    let server = Postgres::start();
    let mut admin = server.connect().await;
    admin
        .query(&format!("{SHOP}; DROP RULE r ON shop.people; CREATE TABLE shop.victim (a int)"))
        .await
        .expect("the shop");
    let database = server.database();
    let path = ["pg_temp_9".to_owned(), "pg_catalog".to_owned(), "shop".to_owned()];
    let principal = &"user:dana".parse().expect("an id");
    let session = EstimateRequest {
        search_path: &path,
        role: None,
        principal,
        sql: "",
        parameters: QueryParameters::default(),
    };
    let rows = async |sql: &str, tail: Option<&[u8]>| {
        let parameters = QueryParameters { types: &[], bind_tail: tail.unwrap_or_default() };
        estimate_rows(&database, EstimateRequest { sql, parameters, ..session })
            .await
            .map(f64::round)
    };
    assert_eq!(rows("DELETE FROM people", None).await, Some(1000.0));
    assert_eq!(rows("SELECT * FROM people WHERE id <= 100", None).await, Some(100.0));
    let one_id = b"\0\0\0\x01\0\0\0\x0242\0\0";
    assert_eq!(rows("UPDATE people SET id = id WHERE id = $1", Some(one_id)).await, Some(1.0));
    let up_to = b"\0\0\0\x01\0\0\0\x03500";
    assert_eq!(rows("DELETE FROM people WHERE id <= $1", Some(up_to)).await, Some(500.0));
    let binary = QueryParameters {
        types: &[20],
        bind_tail: b"\0\x01\0\x01\0\x01\0\0\0\x08\0\0\0\0\0\0\0\x01",
    };
    let sql = "DELETE FROM people WHERE id = $1";
    let request = EstimateRequest { sql, parameters: binary, ..session };
    assert_eq!(estimate_rows(&database, request).await, Some(1.0));

    // What follows is not explained but would run: it must not.
    assert_eq!(rows("SELECT 1; COMMIT; DROP TABLE shop.victim", None).await, None);
    assert_eq!(rows("SELECT 1", None).await, Some(1.0));
    assert_eq!(query_one(&mut admin, "SELECT count(*) FROM shop.victim").await, "0");
    assert_eq!(query_one(&mut admin, "SELECT count(*) FROM shop.people").await, "1000");
    assert_eq!(rows("DROP TABLE shop.victim", None).await, None);
    assert_eq!(rows("DELETE FROM people WHERE id = $1", None).await, None);
}
