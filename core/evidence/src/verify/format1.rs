//! Verification of format 1 packs, whose documents this version can no longer render.
//!
//! Records, populations and test results are recomputed as for the current format, and the pack's SQL is pinned by its digest. The documents are
//! compared only with the manifest, which is not signed, so they are reported as unverified. `verify-evidence.py` does re-create them, from the
//! pinned SQL.

use std::collections::BTreeMap;
use std::io::{self, Read};

use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::{PackFiles, VerificationReport, WHOLE_BYTES_MAX};
use crate::evidence::{Evidence, RESULTS};
use crate::pack::{MANIFEST, ManifestEntry};

/// Equal to `FORMAT_1_SQL` in `deploy/verify-evidence.py`.
const SQL_DIGEST: &str = "95893bc2cd100a6904d962410e068798a646a497519a0db4d33172a05e5b0c22";
/// The one file that format 2 added.
const ADDED_FILE: &str = "documents/tests.json";

#[derive(Deserialize)]
struct StoredResults {
    tests: Vec<StoredTest>,
}

#[derive(Deserialize)]
struct StoredTest {
    id: String,
    cases: u64,
    items: Vec<String>,
}

fn is_sql(name: &str) -> bool {
    ["documents/", "queries/", "tables/"].iter().any(|directory| name.starts_with(directory))
}

/// Checks the files whose content changed after format 1, and leaves in `names` those that can still be re-created byte for byte.
pub(super) fn verify(
    files: &dyn PackFiles,
    listed: &[ManifestEntry],
    evidence: &Evidence,
    names: &mut Vec<String>,
    verdict: &mut VerificationReport,
) -> io::Result<()> {
    let sql: BTreeMap<&str, &str> =
        listed.iter().filter(|f| is_sql(&f.name)).map(|f| (&*f.name, &*f.sha256)).collect();
    let sql: String = sql.iter().map(|(name, hash)| format!("{hash}  {name}\0")).collect();
    if hex::encode(Sha256::digest(sql)) != SQL_DIGEST {
        verdict.add(MANIFEST, "the listed SQL files are not those of format 1");
    }
    if let Ok(file) = files.open(RESULTS) {
        let mut text = Vec::new();
        file.take(WHOLE_BYTES_MAX).read_to_end(&mut text)?;
        if !serde_json::from_slice(&text).is_ok_and(|stored| results_match(&stored, evidence)) {
            verdict.add(RESULTS, "the test results do not match the records");
        }
    }
    let is_population = |name: &String| name.starts_with("populations/");
    for name in names.iter().filter(|name| !is_population(name) && *name != ADDED_FILE) {
        if !listed.iter().any(|file| file.name == *name) {
            verdict.add(name, "file is missing");
        } else if !is_sql(name) {
            verdict.unverified_files.push(name.clone());
        }
    }
    names.retain(is_population);
    Ok(())
}

fn results_match(stored: &StoredResults, evidence: &Evidence) -> bool {
    // In format 1, the population of `reviewed` was that of `dormant`: every enabled account.
    let cases = |id: &str| {
        let id = if id == "reviewed" { "dormant" } else { id };
        evidence.result(id).map(|test| test.found.cases)
    };
    stored.tests.len() == evidence.results.len()
        && stored.tests.iter().zip(&evidence.results).all(|(stored, test)| {
            stored.id == test.id
                && Some(stored.cases) == cases(test.id)
                && stored.items.iter().eq(&test.found.items)
        })
}
