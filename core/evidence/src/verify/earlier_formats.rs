//! Verification of packs in earlier formats, whose documents this version can no longer render.
//!
//! Records, populations and test results are recomputed as for the current format, and the pack's SQL is pinned by its digest. The documents are
//! compared only with the manifest, which is not signed, so they are reported as unverified. `verify-evidence.py` does re-create them, from the
//! pinned SQL.

use std::collections::BTreeMap;
use std::io::{self, Read};

use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::{IN_MEMORY_FILE_BYTES_MAX, PackFiles, VerificationReport};
use crate::evidence::{Evidence, RESULTS_FILE};
use crate::pack::{MANIFEST_FILE, Manifest};
use crate::tables::{PopulationTables, first_format_with_table};

/// The digests of the SQL of formats 1 to 9. They start `SQL_DIGESTS` in `deploy/verify-evidence.py`.
const SQL_DIGESTS: [&str; 9] = [
    "95893bc2cd100a6904d962410e068798a646a497519a0db4d33172a05e5b0c22",
    "6602f1f32efeab926ee88771fe89c81f96aa42b51bf5e8e60070af5e87985bab",
    "b99b2ba5ee6bd1210dfbaf5cb64eb09cf11faa738113c271d60c4dcb1e5aa464",
    "75deeec35af3aca6cd9160e1aae715c978ef3ce7b5fe5d60796af3f80c698028",
    "53b9e01d4a61d9dc0913963a220eedca026f950922b1b0d9782072eceb136faf",
    "72be6c0630ede81780f95bd90c10da9924b0904daaeb9087c1b9d9859456bf3c",
    "2fed8169944314c0106715684d385c05db28fc260dce8cc84aae31bba458f422",
    "78aee5b235ef15ce54435a712f47dbb3bf8b4c436116a2cce7d4842c308ce6b8",
    "a5d58733ad82427ad05bba751d1cb0aba9005629ec6db61cc5bb3f2c6be25a25",
];

/// Returns the format that added a file.
fn first_format_with_file(file: &str) -> u32 {
    match file {
        "documents/tests.json" => 2,
        "queries/break-glass.sql" | "queries/observe-mode.sql" => 3,
        "queries/second-factor.sql" | "queries/session-limits.sql" | "queries/login-notice.sql" => {
            6
        }
        "queries/ticket-referenced.sql"
        | "queries/exempt-truncates.sql"
        | "queries/deployment-approved.sql"
        | "queries/deployment-bounded.sql"
        | "queries/review-completed.sql"
        | "queries/review-independent.sql"
        | "queries/detections-ran.sql"
        | "queries/alerts-closed.sql"
        | "queries/alerts-independent.sql"
        | "tables/alerts.sql"
        | "tables/deployments.sql"
        | "tables/review_items.sql" => 9,
        _ => {
            let table =
                file.strip_prefix("populations/").and_then(|it| it.strip_suffix(".jsonl.gz"));
            table.map_or(1, first_format_with_table)
        }
    }
}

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

fn is_in_sql_directory(name: &str) -> bool {
    ["documents/", "queries/", "tables/"].iter().any(|directory| name.starts_with(directory))
}

/// Removes the columns that `format` did not have, so that the tables and the test results are those of that format.
pub(super) fn remove_newer_columns(tables: &mut PopulationTables, format: u32) {
    // A session with controls cannot be in an earlier format. Keeping them makes the verification fail.
    for row in &mut tables.sessions {
        row.controls.take_if(|it| format < 6 && it.notice_sent.is_none());
    }
    if format < 9 {
        tables.sessions.iter_mut().for_each(|row| row.client = None);
        tables.approvals.iter_mut().for_each(|row| row.ticket_required = None);
        tables.account_changes.iter_mut().for_each(|row| row.approval_id = None);
    }
    if format < 8 {
        tables.approvals.iter_mut().for_each(|row| row.ticket = None);
    }
    if format < 4 {
        tables.approvals.iter_mut().for_each(|row| row.confirmation_only = None);
        tables.statements.iter_mut().for_each(|row| row.protected = None);
    }
}

/// Checks the files whose content changed in later formats, and leaves in `names` those that can still be re-created byte for byte.
pub(super) fn verify_legacy_files(
    files: &dyn PackFiles,
    Manifest { format, files: listed, .. }: &Manifest,
    evidence: &Evidence,
    names: &mut Vec<String>,
    verdict: &mut VerificationReport,
) -> io::Result<()> {
    let sql: BTreeMap<&str, &str> = listed
        .iter()
        .filter(|f| is_in_sql_directory(&f.name))
        .map(|f| (&*f.name, &*f.sha256))
        .collect();
    let sql: String = sql.iter().map(|(name, hash)| format!("{hash}  {name}\0")).collect();
    let digest = hex::encode(Sha256::digest(sql));
    if !(1..).zip(SQL_DIGESTS).any(|known| known == (*format, digest.as_str())) {
        verdict.add_failure(
            MANIFEST_FILE,
            format!("the listed SQL files are not those of format {format}"),
        );
    }

    if let Ok(file) = files.open(RESULTS_FILE) {
        let mut text = Vec::new();
        file.take(IN_MEMORY_FILE_BYTES_MAX).read_to_end(&mut text)?;
        if !serde_json::from_slice(&text)
            .is_ok_and(|stored| stored_results_match_recomputed(&stored, evidence, *format))
        {
            verdict.add_failure(RESULTS_FILE, "the test results do not match the records");
        }
    }

    let is_population = |name: &String| name.starts_with("populations/");
    let is_newer = |name: &String| first_format_with_file(name) > *format;
    for name in names.iter().filter(|name| !is_population(name) && !is_newer(name)) {
        if !listed.iter().any(|file| file.name == *name) {
            verdict.add_failure(name, "file is missing");
        } else if !is_in_sql_directory(name) {
            verdict.unverified_files.push(name.clone());
        }
    }
    names.retain(|name| is_population(name) && !is_newer(name));
    Ok(())
}

fn stored_results_match_recomputed(
    stored: &StoredResults,
    evidence: &Evidence,
    format: u32,
) -> bool {
    // In format 1, the population of `reviewed` was that of `dormant`: every enabled account.
    let cases = |id: &str| {
        let id = if id == "reviewed" && format == 1 { "dormant" } else { id };
        evidence.result(id).map(|test| test.findings.cases)
    };

    // A test that came with its records cannot have a population in an earlier format. Those of format 9 came later.
    let expected = || {
        evidence.results.iter().filter(|test| {
            let first = first_format_with_file(&format!("queries/{}.sql", test.id));
            format >= first || (first < 9 && test.findings.cases > 0)
        })
    };

    stored.tests.len() == expected().count()
        && stored.tests.iter().zip(expected()).all(|(stored, test)| {
            stored.id == test.id
                && Some(stored.cases) == cases(test.id)
                && stored.items.iter().eq(&test.findings.items)
        })
}
