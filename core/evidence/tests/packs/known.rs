//! Runs every control test against rows with known results.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde::de::DeserializeOwned;
use serde_json::Value;
use sha2::{Digest, Sha256};
use writ_evidence::checks::{CHECKS, LEAVER_TESTS};
use writ_evidence::tables::{PopulationTables, TABLE_SCHEMAS};

use crate::pack::Pack;

const SCRIPT: &str = include_str!("../../../../deploy/verify-evidence.py");

fn fixture() -> Value {
    serde_json::from_str(include_str!("fixture.json")).expect("the fixture")
}

fn fixture_rows<T: DeserializeOwned>(table: &str) -> Vec<T> {
    serde_json::from_value(fixture()["tables"][table].clone()).expect(table)
}

fn fixture_tables() -> PopulationTables {
    PopulationTables {
        settings: fixture_rows("settings").remove(0),
        statements: fixture_rows("statements"),
        access: fixture_rows("access"),
        sessions: fixture_rows("sessions"),
        connections_refused: fixture_rows("connections_refused"),
        approvals: fixture_rows("approvals"),
        approval_uses: fixture_rows("approval_uses"),
        accounts: fixture_rows("accounts"),
        account_changes: fixture_rows("account_changes"),
        rule_changes: fixture_rows("rule_changes"),
        crypto_modules: fixture_rows("crypto_modules"),
        refused_commands: fixture_rows("refused_commands"),
        streams: fixture_rows("streams"),
        server_sessions: fixture_rows("server_sessions"),
        server_roles: fixture_rows("server_roles"),
        record_reads: fixture_rows("record_reads"),
        alerts: fixture_rows("alerts"),
        detection_days: fixture_rows("detection_days"),
        review_items: fixture_rows("review_items"),
        deployments: fixture_rows("deployments"),
    }
}

#[test]
fn every_check_finds_exactly_the_fixtures_expected_items() {
    let tables = fixture_tables();
    let answers = &fixture()["answers"];
    assert_eq!(answers.as_object().map(serde_json::Map::len), Some(CHECKS.len()));
    for check in CHECKS {
        let expected: BTreeSet<String> =
            serde_json::from_value(answers[check.id].clone()).expect(check.id);
        let found = check.run(&tables);
        assert_eq!(found.items, expected, "{}", check.id);
        assert!(found.cases >= expected.len() as u64, "{}: {found:?}", check.id);
    }
}

#[test]
fn declared_table_columns_match_the_serialized_rows_in_order() {
    let tables = fixture_tables();
    for shape in TABLE_SCHEMAS {
        let mut text = Vec::new();
        tables.write_table(shape.name, &mut text).expect(shape.name);
        let text = String::from_utf8(text).expect("a text");
        let first = text.lines().next().expect("a row");
        let row: BTreeMap<String, Value> = serde_json::from_str(first).expect("a row");
        let names: BTreeSet<&str> = shape.columns.iter().map(|(name, _)| *name).collect();
        assert_eq!(
            row.keys().map(String::as_str).collect::<BTreeSet<_>>(),
            names,
            "{}",
            shape.name
        );
        let places = shape.columns.iter().map(|(name, _)| first.find(&format!("\"{name}\":")));
        assert!(places.collect::<Vec<_>>().is_sorted(), "{}: in their order", shape.name);
    }
}

#[test]
fn the_scripts_pinned_sql_hash_matches_the_packs_sql_files() {
    let (pack, _) = Pack::sample_quarter(false);
    let is_sql =
        |name: &str| ["documents/", "queries/", "tables/"].iter().any(|its| name.starts_with(its));
    let mut listed = Sha256::new();
    for (name, text) in pack.0.iter().filter(|(name, _)| is_sql(name)) {
        listed.update(format!("{}  {name}\0", hex::encode(Sha256::digest(text))));
    }
    let known = format!("SQL_DIGEST = \"{}\"\n", hex::encode(listed.finalize()));
    assert!(SCRIPT.contains(&known), "write this into deploy/verify-evidence.py: {known}");
    // The script lets these be missing where no list of leavers was given.
    let of_leavers = CHECKS.iter().map(|check| check.id).filter(|id| id.starts_with("leaver-"));
    assert_eq!(of_leavers.collect::<Vec<_>>(), LEAVER_TESTS);
}

#[test]
fn the_script_is_short_runs_standalone_and_its_hash_is_in_the_report() {
    assert!(SCRIPT.lines().count() <= 400, "somebody is to read it");
    assert_eq!(SCRIPT.lines().find(|line| line.len() > 150), None);
    let (pack, _) = Pack::sample_quarter(false);
    assert!(pack.read_text("report.html").contains(&hex::encode(Sha256::digest(SCRIPT))));
    let alone = tempfile::tempdir().expect("a directory");
    std::fs::write(alone.path().join("verify-evidence.py"), SCRIPT).expect("written");
    pack.write_to(&alone.path().join("pack"));
    // Neither its own directory nor installed packages are on Python's path.
    let arguments = ["-I", "-S", "verify-evidence.py", "pack"];
    let run = Command::new("python3").args(arguments).current_dir(alone.path()).output();
    let run = run.expect("python3 runs");
    assert!(run.status.success(), "{run:?}");
}
