//! Tests of reusing the built-in objects when a catalog is reloaded.

use writ_edge_postgres::catalog::{BUILT_INS_FINGERPRINT_QUERY, BuiltInObjects, DefinitionOids};

use super::*;
use crate::engines::postgres::database::catalog_reader::read_catalog;
use crate::engines::postgres::upstream::testing::{Postgres, query_one};

#[tokio::test]
async fn a_reload_skips_the_built_in_objects_until_one_of_them_changes() {
    let server = Postgres::start();
    let mut upstream = server.connect().await;
    let before = catalog(&mut upstream).await;
    upstream.query(SHOP).await.expect("made");

    let json = query_one(&mut upstream, &BuiltInObjects::omit_from_query(CATALOG_QUERY)).await;
    let user_objects = parse_catalog(&json).expect("a catalog");
    assert_eq!(user_objects.functions().len(), 3);
    assert!(!user_objects.relations().iter().any(Relation::is_system));

    let built_ins = BuiltInObjects::from_catalog(&before);
    assert!(built_ins.is_some());
    let reloaded = read_catalog(&mut upstream, None, &DefinitionOids::default(), built_ins).await;
    let reloaded = reloaded.expect("a catalog").catalog;
    let complete = catalog(&mut upstream).await;
    assert_eq!(reloaded.functions(), complete.functions());
    assert_eq!(reloaded.relations().len(), complete.relations().len());
    for (reused, read) in reloaded.relations().iter().zip(complete.relations()) {
        assert_eq!(&Relation { row_estimate: read.row_estimate, ..reused.clone() }, read);
    }

    for (statement, changes_built_in) in [
        ("CREATE VIEW shop.roles AS SELECT upper(rolname) FROM pg_roles", false),
        ("CREATE TEMP TABLE scratch (note text)", false),
        ("CREATE SCHEMA extra", false),
        ("GRANT CREATE ON SCHEMA public TO PUBLIC", false),
        ("ALTER FUNCTION initcap(text) SET SCHEMA extra", true),
        ("ALTER SCHEMA extra RENAME TO renamed", true),
        ("ALTER FUNCTION upper(text) SECURITY DEFINER", true),
        ("ALTER VIEW information_schema.tables RENAME table_name TO other", true),
        ("ALTER SCHEMA information_schema RENAME TO moved", true),
    ] {
        let old = query_one(&mut upstream, BUILT_INS_FINGERPRINT_QUERY).await;
        upstream.query(statement).await.expect(statement);
        let new = query_one(&mut upstream, BUILT_INS_FINGERPRINT_QUERY).await;
        assert_eq!(old != new, changes_built_in, "{statement}");
    }
    assert!(BuiltInObjects::from_catalog(&catalog(&mut upstream).await).is_none());
}
