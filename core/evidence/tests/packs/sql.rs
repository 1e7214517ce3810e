//! Tests that the verification script runs only SQL that it recognizes, and that no other pack
//! content can be injected as SQL.

use writ_evidence::pack::{MANIFEST_FILE, MANIFEST_HASH_FILE, manifest_hash};

use crate::attacks::{assert_detected, run_script};
use crate::pack::Pack;

/// Replaces `old` with `new` in the manifest, and updates the manifest's hash.
fn with_edited_manifest(whole: &Pack, old: &str, new: &str) -> Pack {
    let mut pack = whole.clone();
    let text = whole.read_text(MANIFEST_FILE);
    assert!(text.contains(old), "{old}");
    let text = text.replacen(old, new, 1);
    pack.set_file(MANIFEST_HASH_FILE, &manifest_hash(&text));
    pack.set_file(MANIFEST_FILE, &text);
    pack
}

/// Asserts that both verifiers reject the pack, that `writ` names `file`, and that the script runs
/// no SQL.
fn assert_sql_rejected(pack: &Pack, file: &str) {
    let findings = pack.verify().findings;
    assert!(findings.iter().any(|finding| finding.file == file), "{file}: {findings:?}");
    let (code, text) = run_script(pack, &[]);
    assert_eq!(code, 1, "{file}: {text}");
    assert!(text.contains("tables/: unrecognized SQL was not run"), "{file}: {text}");
}

#[test]
fn editing_or_removing_a_tables_derivation_sql_is_detected() {
    let (whole, _) = Pack::sample_quarter(false);
    let mut pack = whole.clone();
    let file = "tables/sessions.sql";
    pack.set_file(
        file,
        &(whole.read_text(file) + "DELETE FROM sessions WHERE session_id = 'c1';\n"),
    );
    assert_eq!(
        pack.remove_lines("populations/sessions.jsonl.gz", |line| line.contains("\"c1\"")),
        1
    );
    pack.rehash_manifest();
    assert_sql_rejected(&pack, file);
    let mut pack = whole;
    pack.0.remove(file);
    pack.rehash_manifest();
    assert_sql_rejected(&pack, file);
}

#[test]
fn slow_sql_that_the_script_does_not_know_is_not_run() {
    let (whole, _) = Pack::sample_quarter(false);
    let outside = tempfile::tempdir().expect("a directory");
    let trace = outside.path().join("written");
    let writes = format!("VACUUM INTO '{}';\n", trace.display());
    for file in ["tables/0-records.sql", "tables/accounts.sql", "queries/four-eyes.sql"] {
        let mut pack = whole.clone();
        pack.set_file(file, &(writes.clone() + &whole.read_text(file)));
        pack.rehash_manifest();
        assert_sql_rejected(&pack, file);
        assert!(!trace.exists(), "{file}");
    }
}

#[test]
fn manifest_table_and_column_names_cannot_inject_sql() {
    let (whole, _) = Pack::sample_quarter(false);
    for (old, new) in [("\"access\": [", "\"access (x); --\": ["), ("\"masked\"", "\"x]) --\"")] {
        let text = assert_detected(
            new,
            &with_edited_manifest(&whole, old, new),
            MANIFEST_FILE,
            "not in canonical form",
        );
        assert_eq!(text.lines().count(), 2, "nothing else fails of it: {text}");
    }
}

#[test]
fn a_non_canonical_period_timestamp_in_the_manifest_is_rejected() {
    // The same moment for Python, and as a text later than every record of that year.
    let (whole, _) = Pack::sample_quarter(false);
    let pack = with_edited_manifest(&whole, "2026-04-01T00:00:00.000000", "20260401");
    assert_detected("another way to write it", &pack, MANIFEST_FILE, "");
}
