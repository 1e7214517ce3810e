//! Tests of the function tables.

use writ_lake_pg_dialect::functions::{callable_function_names, unusable_signatures};

#[test]
fn every_function_appears_in_a_postgresql_comparison_case() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/lake/answers");
    let files = std::fs::read_dir(directory).expect("the cases");
    let read = |file: std::io::Result<std::fs::DirEntry>| std::fs::read_to_string(file?.path());
    let cases = files.map(read).collect::<std::io::Result<String>>().expect("read").to_lowercase();
    let words: Vec<&str> =
        cases.split(|letter: char| !letter.is_alphanumeric() && letter != '_').collect();
    assert_eq!(
        callable_function_names().filter(|name| !words.contains(name)).collect::<Vec<_>>(),
        [""; 0],
        "these have no case"
    );
}

#[test]
fn all_signatures_parse_and_are_unique() {
    assert_eq!(unusable_signatures(), [""; 0]);
}
