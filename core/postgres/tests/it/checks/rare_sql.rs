//! Tests of the constructs that are refused instead of being modelled (E11).

use writ_postgres::{NameContext, RareSql, analyze};

use crate::shop::{analysis, catalog};

fn rare_sql(text: &str) -> Vec<RareSql> {
    analysis(text).rare_sql().cloned().collect()
}

#[test]
fn execute_takes_only_constants_and_parameters_wherever_it_appears() {
    for start in ["", "EXPLAIN ", "EXPLAIN ANALYZE ", "CREATE TEMP TABLE t AS "] {
        for argument in ["1", "-1.5", "-1::int", "'a'::text", "NULL", "$1", "DATE '2020-01-01'"] {
            let text = format!("{start}EXECUTE p ({argument})");
            assert_eq!(rare_sql(&text), [], "{text}");
        }
        for argument in ["1 + 1", "set_config('search_path', 'app', false)", "now()::text"] {
            let text = format!("{start}EXECUTE p ({argument})");
            assert!(rare_sql(&text).contains(&RareSql::ExecuteArgument), "{text}");
        }
    }
}

#[test]
fn a_cursor_cannot_change_a_setting() {
    let change = "SELECT set_config('search_path', 'app', false)";
    assert_eq!(rare_sql(&format!("DECLARE c CURSOR FOR {change}")), [RareSql::SettingInCursor]);
    assert_eq!(rare_sql(&format!("{change}; DECLARE c CURSOR FOR SELECT 1")), []);
}

#[test]
fn a_key_or_a_sequence_of_a_temporary_table_hides_no_relation() {
    for column in
        ["CONSTRAINT orders PRIMARY KEY", "GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME orders)"]
    {
        let text = format!("CREATE TEMP TABLE t (n int {column})");
        assert_eq!(rare_sql(&text), [RareSql::HiddenRelation("orders".to_owned())], "{text}");
    }

    let names = NameContext { temp_relations: vec!["t".to_owned()], ..NameContext::default() };
    let renamed = analyze("ALTER TABLE t RENAME CONSTRAINT k TO orders", &catalog(), &names);
    assert!(renamed.rare_sql().eq([&RareSql::HiddenRelation("orders".to_owned())]));
}

#[test]
fn alter_table_if_exists_is_forwarded_unless_it_could_read_rows() {
    let is_opaque = |text: &str| !analysis(text).facts().opaque.is_empty();

    assert!(!is_opaque("ALTER TABLE IF EXISTS nowhere ADD n int NOT NULL, DROP CONSTRAINT c"));
    assert!(is_opaque("ALTER TABLE IF EXISTS nowhere ADD CHECK (ssn::int > 0)"));
    assert!(is_opaque("ALTER TABLE nowhere ADD n int"));
}

#[test]
fn a_setting_must_be_listed_or_have_an_applications_prefix() {
    let forms = |name: &str| {
        [
            format!("SET {name} = 'on'"),
            format!("SET LOCAL {name} TO 'on'"),
            format!("SELECT set_config('{name}', 'on', true)"),
        ]
    };

    for name in
        ["statement_timeout", "TimeZone", "enable_seqscan", "app.tenant_id", "hnsw.ef_search"]
    {
        for text in forms(name) {
            assert_eq!(rare_sql(&text), [], "{text}");
        }
    }
    for name in ["log_statement", "track_counts", "plpgsql.extra_errors", "pgaudit.log", "writ.key"]
    {
        for text in forms(name) {
            assert_eq!(rare_sql(&text), [RareSql::UnlistedSetting(name.to_owned())], "{text}");
        }
    }
}

#[test]
fn the_grammars_own_forms_of_set_are_ordinary() {
    for text in [
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY",
        "SET TRANSACTION SNAPSHOT '00000003-0000001B-1'",
        "SET TIME ZONE 'UTC'",
        "SET NAMES 'UTF8'",
        "SET SCHEMA 'app'",
        "SET XML OPTION DOCUMENT",
        "SET CONSTRAINTS ALL DEFERRED",
        "RESET ALL",
    ] {
        assert_eq!(rare_sql(text), [], "{text}");
    }
}

#[test]
fn a_computed_setting_name_is_refused_except_in_a_tools_exact_statement() {
    let pg_dump = "SELECT set_config(name, 'view, foreign-table', false) FROM pg_settings \
                   WHERE name = 'restrict_nonsystem_relation_kind'";
    assert_eq!(rare_sql(pg_dump), []);

    for text in [
        format!("{pg_dump} OR name = 'search_path'"),
        "SELECT set_config('search' || '_path', 'app', false)".to_owned(),
    ] {
        assert_eq!(rare_sql(&text), [RareSql::ComputedSettingName], "{text}");
    }
}

#[test]
fn a_temporary_relation_hides_neither_a_type_nor_a_permanent_relation() {
    let names = NameContext { temp_relations: vec!["mine".to_owned()], ..NameContext::default() };
    let rare_sql = |text: &str| -> Vec<RareSql> {
        analyze(text, &catalog(), &names).rare_sql().cloned().collect()
    };

    for form in [
        "CREATE TEMP TABLE @ (a int)",
        "CREATE TABLE pg_temp.@ (a int)",
        "CREATE TEMP TABLE @ AS SELECT 1",
        "SELECT 1 INTO TEMP @",
        "CREATE TEMP SEQUENCE @",
        "ALTER TABLE mine RENAME TO @",
    ] {
        let named = |name: &str| rare_sql(&form.replace("@", name));
        assert_eq!(named("scratch"), [], "{form}");
        assert_eq!(named("text"), [RareSql::HiddenType("text".to_owned())], "{form}");
        assert_eq!(named("orders"), [RareSql::HiddenRelation("orders".to_owned())], "{form}");
    }
}

#[test]
fn a_temporary_view_can_be_approved() {
    let [view] = &rare_sql("CREATE TEMP VIEW v AS SELECT id FROM orders")[..] else {
        panic!("one finding")
    };
    assert!(view.approvable_reason().is_some() && view.denial().is_none());
    assert_eq!(rare_sql("CREATE VIEW v AS SELECT id FROM orders"), []);
}
