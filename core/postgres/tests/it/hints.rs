//! Tests of the analysis with what only a session knows: its new relations, bind values and approved changes.

use writ_model::facts::WriteExtent;
use writ_model::{Catalog, StatementFacts, StatementKind as Kind};
use writ_postgres::{
    NameContext, ParameterValues, StatementHints, analyze, setting_name_from_bind_value,
};

use crate::shop;

fn facts(text: &str, hints: &StatementHints) -> StatementFacts {
    analyze(text, &shop::catalog(), &NameContext { hints: hints.clone(), ..NameContext::default() })
        .facts()
        .clone()
}

#[test]
fn ddl_is_destructive_unless_its_table_is_temporary() {
    let names = NameContext { temp_relations: vec!["t".to_owned()], ..NameContext::default() };
    let is_destructive = |text: &str| {
        let kinds = analyze(text, &shop::catalog(), &names).facts().kinds.clone();
        kinds.iter().any(|kind| matches!(kind, Kind::Alter | Kind::Drop | Kind::Truncate))
    };

    for ddl in [
        "ALTER TABLE @ ADD COLUMN c int",
        "COMMENT ON COLUMN @.id IS 'x'",
        "TRUNCATE @",
        "DROP TABLE @",
    ] {
        assert!(!is_destructive(&ddl.replace('@', "t")), "{ddl}");
        assert!(is_destructive(&ddl.replace('@', "orders")), "{ddl}");
    }
    for ddl in ["DROP TABLE t, orders", "DROP TABLE t CASCADE", "ALTER TABLE t INHERIT orders"] {
        assert!(is_destructive(ddl), "{ddl}");
    }
}

#[test]
fn only_new_permanent_relations_count_as_created() {
    let created = |text| {
        facts(text, &StatementHints::default())
            .ddl
            .creates
            .into_iter()
            .map(|(_, name)| name)
            .collect::<Vec<_>>()
    };
    assert_eq!(created("CREATE TABLE a (); CREATE TEMP TABLE c ()"), ["a"]);
    for text in [
        "CREATE TABLE IF NOT EXISTS orders ()",
        "CREATE TABLE IF NOT EXISTS a ()",
        "CREATE INDEX a ON orders (id)",
        "EXPLAIN CREATE TABLE a AS SELECT 1",
    ] {
        assert!(created(text).is_empty(), "{text}");
    }
}

#[test]
fn a_write_to_a_table_with_one_row_counts_as_filtered() {
    let extent = |row_estimate| {
        let mut relations = shop::catalog().relations().to_vec();
        relations.iter_mut().for_each(|it| it.row_estimate = row_estimate);
        analyze(
            "UPDATE plain SET id = 2",
            &Catalog::new(150_000, relations, Vec::new()),
            &NameContext::default(),
        )
        .facts()
        .extent
    };
    assert_eq!(extent(1.0), WriteExtent::Filtered);
    assert_eq!([-1.0, 0.0, 2.0].map(extent), [WriteExtent::Everything; 3]);
}

#[test]
fn a_bound_setting_name_is_analysed_like_a_constant() {
    let bound = |name: &str| StatementHints {
        parameters: ParameterValues::Bound(vec![setting_name_from_bind_value(name.as_bytes())]),
        ..StatementHints::default()
    };
    for name in [
        "app.tenant",
        "Role",
        "search_path",
        "writ.principal",
        "session_replication_role",
        "transaction_read_only",
    ] {
        let constant =
            facts(&format!("SELECT set_config('{name}', $2, true)"), &StatementHints::default());
        assert_eq!(facts("SELECT set_config($1, $2, true)", &bound(name)), constant, "{name}");
    }
    for (text, name) in
        [("$1", "role "), ("$1", "röle"), ("$1::text", "app.tenant"), ("$2", "app.tenant")]
    {
        assert!(
            !facts(&format!("SELECT set_config({text}, 'x', true)"), &bound(name))
                .opaque
                .is_empty(),
            "{text} {name}"
        );
    }
}
