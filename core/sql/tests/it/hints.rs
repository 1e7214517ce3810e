//! Tests of the analysis with what only a session knows: its new relations, bind values and approved changes.

use writ_model::facts::WriteExtent;
use writ_model::{Catalog, StatementFacts, StatementKind as Kind};
use writ_sql::{NameContext, ParameterValues, StatementHints, analyze, setting_name};

use crate::shop;

/// The OID of `plain`.
const PLAIN: u32 = 20_004;

fn facts(text: &str, hints: &StatementHints) -> StatementFacts {
    analyze(text, &shop::catalog(), &NameContext { hints: hints.clone(), ..NameContext::default() })
        .facts()
        .clone()
}

fn is_destructive(text: &str, hints: &StatementHints) -> bool {
    facts(text, hints)
        .kinds
        .iter()
        .any(|kind| matches!(kind, Kind::Alter | Kind::Drop | Kind::Truncate))
}

#[test]
fn ddl_is_not_destructive_if_all_its_targets_are_new() {
    let new = StatementHints { new_relations: [PLAIN].into(), ..StatementHints::default() };
    for text in [
        "ALTER TABLE plain ADD COLUMN c int",
        "ALTER TABLE public.plain RENAME TO renamed",
        "COMMENT ON COLUMN plain.id IS 'x'",
        "CREATE UNIQUE INDEX ON plain (id)",
        "TRUNCATE plain",
        "DROP TABLE plain",
        "CREATE TABLE t (a int); ALTER TABLE t ADD PRIMARY KEY (a); DROP TABLE t, plain",
    ] {
        assert!(!is_destructive(text, &new), "{text}");
        assert!(is_destructive(text, &StatementHints::default()), "the control: {text}");
    }
    for text in [
        "DROP TABLE plain, orders",
        "DROP TABLE plain CASCADE",
        "DROP TYPE plain",
        "TRUNCATE plain CASCADE",
        "ALTER TABLE plain DROP COLUMN id CASCADE",
        "ALTER TABLE plain INHERIT orders",
        "ALTER TABLE plain ATTACH PARTITION orders DEFAULT",
        "ALTER TABLE plain ADD COLUMN c int; ALTER TABLE orders ADD COLUMN c int",
        "SET search_path = other; DROP TABLE plain",
        "CREATE TABLE IF NOT EXISTS orders (a int); DROP TABLE orders",
        "CREATE TABLE t PARTITION OF orders DEFAULT; ALTER TABLE t ADD CHECK (false)",
        "CREATE TABLE t (a int); COMMIT; DROP TABLE t",
    ] {
        assert!(is_destructive(text, &new), "{text}");
    }
}

#[test]
fn only_relations_that_remain_count_as_created() {
    let created = |text| {
        facts(text, &StatementHints::default())
            .defined
            .creates
            .into_iter()
            .map(|(_, name)| name)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        created("CREATE TABLE a (); CREATE TABLE b (); DROP TABLE b; CREATE TEMP TABLE c ()"),
        ["a"]
    );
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
fn a_bound_name_is_analysed_like_a_constant() {
    let bound = |name: &str| StatementHints {
        parameters: ParameterValues::Bound(vec![setting_name(name.as_bytes())]),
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

#[test]
fn a_block_in_a_change_covers_only_statements_that_return_no_rows() {
    let in_change = StatementHints { in_change: true, ..StatementHints::default() };
    let with = |rest: &str, hints: &StatementHints| {
        facts(&format!("DO $$ BEGIN PERFORM 1; END $$; {rest}"), hints).has_do_block()
    };
    assert!(with("ALTER TABLE orders ADD COLUMN c int; UPDATE orders SET c = 1", &in_change));
    assert!(!with("", &StatementHints::default()));
    for rest in [
        "TABLE customers",
        "UPDATE customers SET id = id RETURNING ssn",
        "COPY customers TO STDOUT",
        "SHOW app.x",
        "SET writ.principal = 'x'",
        "FETCH c",
        "EXECUTE p",
        "GRANT ALL ON orders TO x",
    ] {
        assert!(!with(rest, &in_change), "{rest}");
    }
}
