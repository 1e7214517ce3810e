//! Runs every control test against rows with known results.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde::de::DeserializeOwned;
use serde_json::Value;
use sha2::{Digest, Sha256};
use writ_evidence::checks::{CHECKS, OF_LEAVERS};
use writ_evidence::tables::{PopulationTables, SHAPES};

use crate::pack::Pack;

const SCRIPT: &str = include_str!("../../../../deploy/verify-evidence.py");

fn fixture() -> Value {
    serde_json::from_str(include_str!("fixture.json")).expect("the fixture")
}

fn rows<T: DeserializeOwned>(table: &str) -> Vec<T> {
    serde_json::from_value(fixture()["tables"][table].clone()).expect(table)
}

fn tables() -> PopulationTables {
    PopulationTables {
        settings: rows("settings").remove(0),
        statements: rows("statements"),
        access: rows("access"),
        sessions: rows("sessions"),
        connections_refused: rows("connections_refused"),
        approvals: rows("approvals"),
        approval_uses: rows("approval_uses"),
        accounts: rows("accounts"),
        account_changes: rows("account_changes"),
        rule_changes: rows("rule_changes"),
        refused_commands: rows("refused_commands"),
        streams: rows("streams"),
        server_sessions: rows("server_sessions"),
        server_roles: rows("server_roles"),
        record_reads: rows("record_reads"),
    }
}

#[test]
fn every_test_finds_what_was_planted() {
    let (tables, answers) = (tables(), &fixture()["answers"]);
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
fn databases_are_told_of_the_columns_that_there_are() {
    let tables = tables();
    for shape in SHAPES {
        let mut text = Vec::new();
        tables.write(shape.name, &mut text).expect(shape.name);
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
fn the_script_knows_the_sql_of_a_pack() {
    let (pack, _) = Pack::quarter(false);
    let is_sql =
        |name: &str| ["documents/", "queries/", "tables/"].iter().any(|its| name.starts_with(its));
    let mut listed = Sha256::new();
    for (name, text) in pack.0.iter().filter(|(name, _)| is_sql(name)) {
        listed.update(format!("{}  {name}\0", hex::encode(Sha256::digest(text))));
    }
    let known = format!("KNOWN_SQL = \"{}\"", hex::encode(listed.finalize()));
    assert!(SCRIPT.contains(&known), "write this into deploy/verify-evidence.py: {known}");
    // The script lets these be missing where no list of leavers was given.
    let of_leavers = CHECKS.iter().map(|check| check.id).filter(|id| id.starts_with("leaver-"));
    assert_eq!(of_leavers.collect::<Vec<_>>(), OF_LEAVERS);
}

#[test]
fn the_script_is_one_short_file_that_the_report_names() {
    assert!(SCRIPT.lines().count() <= 400, "somebody is to read it");
    assert_eq!(SCRIPT.lines().find(|line| line.len() > 150), None);
    let (pack, _) = Pack::quarter(false);
    assert!(pack.text("report.html").contains(&hex::encode(Sha256::digest(SCRIPT))));
    let alone = tempfile::tempdir().expect("a directory");
    std::fs::write(alone.path().join("verify-evidence.py"), SCRIPT).expect("written");
    pack.write_to(&alone.path().join("pack"));
    // Neither its own directory nor installed packages are on Python's path.
    let arguments = ["-I", "-S", "verify-evidence.py", "pack"];
    let run = Command::new("python3").args(arguments).current_dir(alone.path()).output();
    let run = run.expect("python3 runs");
    assert!(run.status.success(), "{run:?}");
}
