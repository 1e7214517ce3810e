//! Tests that the verification script runs only SQL that it recognizes, and that no other pack
//! content can be injected as SQL.

use writ_evidence::pack::{MANIFEST, MANIFEST_HASH, manifest_hash};

use crate::attacks::{found, script};
use crate::pack::Pack;

/// Replaces `old` with `new` in the manifest, and updates the manifest's hash.
fn reworded(whole: &Pack, old: &str, new: &str) -> Pack {
    let (mut pack, text) = (whole.clone(), whole.text(MANIFEST));
    assert!(text.contains(old), "{old}");
    let text = text.replacen(old, new, 1);
    pack.put(MANIFEST_HASH, &manifest_hash(&text));
    pack.put(MANIFEST, &text);
    pack
}

/// Asserts that both verifiers reject the pack, that `writ` names `file`, and that the script runs
/// no SQL.
fn unknown(pack: &Pack, file: &str) {
    let findings = pack.verify().findings;
    assert!(findings.iter().any(|finding| finding.file == file), "{file}: {findings:?}");
    let (code, text) = script(pack, &[]);
    assert_eq!(code, 1, "{file}: {text}");
    assert!(text.contains("tables/: unrecognized SQL was not run"), "{file}: {text}");
}

#[test]
fn a_derivation_that_was_changed_with_its_table_is_found() {
    let (whole, _) = Pack::quarter(false);
    let (mut pack, file) = (whole.clone(), "tables/sessions.sql");
    pack.put(file, &(whole.text(file) + "DELETE FROM sessions WHERE session_id = 'c1';\n"));
    assert_eq!(pack.without("populations/sessions.jsonl.gz", |line| line.contains("\"c1\"")), 1);
    pack.list_anew();
    unknown(&pack, file);
    let mut pack = whole;
    pack.0.remove(file);
    pack.list_anew();
    unknown(&pack, file);
}

#[test]
fn sql_that_the_script_does_not_know_is_not_run() {
    let (whole, _) = Pack::quarter(false);
    let outside = tempfile::tempdir().expect("a directory");
    let trace = outside.path().join("written");
    let writes = format!("VACUUM INTO '{}';\n", trace.display());
    for file in ["tables/0-records.sql", "tables/accounts.sql", "queries/four-eyes.sql"] {
        let mut pack = whole.clone();
        pack.put(file, &(writes.clone() + &whole.text(file)));
        pack.list_anew();
        unknown(&pack, file);
        assert!(!trace.exists(), "{file}");
    }
}

#[test]
fn names_of_the_manifest_do_not_become_sql() {
    let (whole, _) = Pack::quarter(false);
    for (old, new) in [("\"access\": [", "\"access (x); --\": ["), ("\"masked\"", "\"x]) --\"")] {
        let text = found(new, &reworded(&whole, old, new), MANIFEST, "not in canonical form");
        assert_eq!(text.lines().count(), 2, "nothing else fails of it: {text}");
    }
}

#[test]
fn a_period_that_is_written_otherwise_is_found() {
    // The same moment for Python, and as a text later than every record of that year.
    let (whole, _) = Pack::quarter(false);
    let pack = reworded(&whole, "2026-04-01T00:00:00.000000", "20260401");
    found("another way to write it", &pack, MANIFEST, "");
}
