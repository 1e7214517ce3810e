//! Checks that only an engine's own code names the engine. Other code asks for a capability.

use std::fs;

use crate::{is_code, root, sources};

/// The file that defines `DatabaseEngine`.
const DEFINITION: &str = "core/model/src/engine.rs";
/// The SQL that says which engines have a count of their sessions.
const VERIFIER_SQL: &str = "core/evidence/data/documents/0-results.sql";
/// The engines on which the tests of row limits, budgets and approvals run.
const SHARED_TESTS: &str = "tests/mysql/engines.py";
/// The crates of single engines, and the programs that only test Writ.
const EXEMPT_DIRECTORIES: &[&str] = &[
    "core/mysql/",
    "core/postgres/",
    "core/postgres-tree/",
    "edge-proxy/mysql/",
    "edge-proxy/postgres/",
    "fuzz/",
    "loadtest/",
];

/// Returns the variants of `DatabaseEngine`.
fn engine_variants() -> Vec<String> {
    let text = fs::read_to_string(root().join(DEFINITION)).expect("a source file");
    let lines = text.lines().skip_while(|line| *line != "pub enum DatabaseEngine {").skip(1);

    let body = lines.take_while(|line| *line != "}").filter(|line| is_code(line));
    body.map(|line| line.trim().trim_end_matches(',').to_owned()).collect()
}

fn may_name_an_engine(path: &str) -> bool {
    let is_exempt_part = |part: &str| {
        matches!(part, "engines" | "tests" | "testkit" | "testing.rs") || part.ends_with("tests.rs")
    };

    path == DEFINITION
        || EXEMPT_DIRECTORIES.iter().any(|it| path.starts_with(it))
        || path.split('/').any(is_exempt_part)
}

/// Returns the place of each line that names a variant where it may not, or that imports variants.
fn misplaced_variants(path: &str, text: &str, variants: &[String]) -> Vec<String> {
    if may_name_an_engine(path) {
        return Vec::new();
    }

    let names_variant = |line: &str| {
        line.split("DatabaseEngine::").skip(1).any(|rest| {
            rest.starts_with(['*', '{']) || variants.iter().any(|it| rest.starts_with(it.as_str()))
        })
    };

    let lines = (1..).zip(text.lines().take_while(|line| *line != "mod tests {"));
    lines
        .filter(|(_, line)| is_code(line) && names_variant(line))
        .map(|(number, _): (usize, &str)| format!("{path}:{number}"))
        .collect()
}

#[test]
fn only_an_engines_own_code_names_its_variant() {
    let variants = engine_variants();
    let mut found = Vec::new();
    for (path, text) in sources() {
        found.extend(misplaced_variants(&path, &text, &variants));
    }

    assert!(found.is_empty(), "read `EngineProperties`, or move this under `engines/`: {found:?}");
}

#[test]
fn a_variant_outside_an_engines_own_code_is_detected() {
    let variants = engine_variants();
    let shared = "edge-proxy/src/login/mod.rs";
    let text = "if engine == DatabaseEngine::Mysql {}\nuse DatabaseEngine::*;\nDatabaseEngine::ALL;\n\
                mod tests {\nDatabaseEngine::Postgresql;\n}\n";

    assert_eq!(
        misplaced_variants(shared, text, &variants),
        [1, 2].map(|it| format!("{shared}:{it}"))
    );
    assert!(misplaced_variants("edge-proxy/src/engines/mod.rs", text, &variants).is_empty());
}

/// The compiler checks neither the list of engines nor the SQL of the standalone evidence verifier.
#[test]
fn every_engine_is_listed_and_known_to_the_evidence_verifier() {
    let definition = fs::read_to_string(root().join(DEFINITION)).expect("a source file");
    let (_, rest) = definition.split_once("pub const ALL").expect("the list of engines");
    let (list, _) = rest.split_once("];\n").expect("the end of the list");
    let sql = fs::read_to_string(root().join(VERIFIER_SQL)).expect("an SQL file").to_lowercase();

    let variants = engine_variants();
    assert!(variants.len() > 1, "control");
    for variant in variants {
        assert!(list.contains(&format!("Self::{variant}")), "add {variant} to DatabaseEngine::ALL");
        assert!(sql.contains(&variant.to_lowercase()), "handle {variant} in {VERIFIER_SQL}");
    }
}

/// Only an engine can find the rows in its protocol, so the compiler cannot make it report them to the meter.
#[test]
fn the_shared_tests_run_on_every_engine() {
    let module = fs::read_to_string(root().join(SHARED_TESTS)).expect("a Python file");
    let list = module.lines().find(|line| line.starts_with("ENGINES = ")).expect("the list");

    for variant in engine_variants() {
        let name = format!("\"{}\"", variant.to_lowercase());
        assert!(list.contains(&name), "add {name} to ENGINES in {SHARED_TESTS}");
    }
}
