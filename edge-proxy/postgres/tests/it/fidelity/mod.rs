//! Fidelity tests: the analysis of a statement must match PostgreSQL's own (E2).
//!
//! The observer is a proxy between psql and a server. It analyses each statement as an edge does,
//! runs it, and compares the facts with the server's query trees. `tests/run -k fidelity` runs
//! PostgreSQL's regression tests through it.

mod compare;
mod observe;
mod own;
mod seen;
mod session;
mod tally;
mod tree;
mod wire;

/// The environment variable with the path of `src/test/regress` in PostgreSQL's sources.
const REGRESS: &str = "WRIT_FIDELITY_REGRESS";
/// The environment variable with the path to write the full report to.
const REPORT: &str = "WRIT_FIDELITY_REPORT";
/// The environment variable that lists the files to run, in order: `-test_setup create_view`. A
/// file with a leading minus is run but not counted.
const FILES: &str = "WRIT_FIDELITY_FILES";

#[test]
fn slow_facts_match_postgres_query_trees_for_its_regression_suite() {
    let regress =
        std::env::var_os(REGRESS).expect("run this through tests/regress/test_fidelity.py");
    let regress = std::path::PathBuf::from(regress);
    let schedule = std::fs::read_to_string(regress.join("parallel_schedule")).expect("a schedule");
    let all: Vec<String> = schedule
        .lines()
        .filter_map(|l| l.strip_prefix("test: "))
        .flat_map(str::split_whitespace)
        .map(str::to_owned)
        .collect();
    let files = match std::env::var(FILES) {
        Ok(files) => files.split_whitespace().map(str::to_owned).collect(),
        Err(_) => all,
    };
    let observer = observe::Observer::start();
    observer.create_regression_db(&regress);
    for file in &files {
        let counted = !file.starts_with('-');
        observer.run_regression_file(&regress, file.trim_start_matches('-'));
        if !counted {
            *observer.tally() = tally::Tally::default();
        }
        eprintln!("{file}");
        if let Some(report) = std::env::var_os(REPORT) {
            std::fs::write(report, observer.tally().report()).expect("a report");
        }
    }
    let mut tally = observer.tally();
    for read in include_str!("unlisted_reads.txt").lines() {
        let prefix = format!("{read} | ");
        if let Some(index) = tally.wrong.iter().position(|line| line.starts_with(&prefix)) {
            tally.wrong.remove(index);
        }
    }
    eprintln!("{}", tally.summary());
    assert!(
        tally.wrong.is_empty(),
        "{} are wrong, such as:\n{}",
        tally.wrong.len(),
        tally.first_failures()
    );
}

#[test]
fn slow_facts_match_postgres_query_trees_for_every_statement_shape() {
    let observer = observe::Observer::start();
    let lines: Vec<&str> = own::STATEMENTS.lines().filter(|l| !l.is_empty()).collect();
    assert_eq!(observer.run_script(own::SCHEMA), "");
    let before = observer.tally().statements;
    assert_eq!(observer.run_script(&format!("{};\n", lines.join(";\n"))), "");
    let tally = observer.tally();
    assert_eq!(tally.statements - before, lines.len() as u64);
    assert!(
        tally.wrong.is_empty() && tally.extra.is_empty() && tally.opaque == 0,
        "{}",
        tally.report()
    );
    // The comparison is not idle: most of the statements have trees.
    assert!(tally.with_trees * 10 > tally.complete * 8, "{}", tally.summary());
}
