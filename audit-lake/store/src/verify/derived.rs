//! Verifies the derived tables against their records, because auditors query them instead of the
//! records.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::Schema;
use bytes::Bytes;
use writ_audit::keys::CheckpointKeys;

use super::{Finding, records};
use crate::delta::log::{DeltaLog, sha256_hex};
use crate::delta::table::DataFile;
use crate::derived::{
    self, DIRECTORY, DerivedFile, DerivedManifest, DerivedPart, DerivedRows, DerivedTable, Deriver,
    MANIFEST_FILE, OpenRecords,
};
use crate::records::columns;

/// Checks the derived tables, which summarize the audit records, by deriving them again from the
/// records. Each difference is added to `findings`.
///
/// The tables are stored in parts, each covering a range of records. `begun` is the first record
/// that the caller has verified, and the parts before it are skipped. `manifest` lists the parts,
/// or says why it cannot be trusted. It must be read before `log`, because the lake may be running.
pub fn check(
    lake: &Path,
    manifest: Result<DerivedManifest, String>,
    keys: &CheckpointKeys,
    log: &DeltaLog,
    begun: u64,
    derive: Deriver,
    findings: &mut Vec<Finding>,
) {
    let mut report_altered = |name: &str, reason: String| {
        findings.push(Finding::DerivedAltered { path: format!("{DIRECTORY}/{name}"), reason });
    };
    let mut manifest = match manifest {
        Ok(manifest) => manifest,
        Err(reason) => return report_altered(MANIFEST_FILE, reason),
    };

    let files: Vec<DataFile> = log.files.values().map(|listed| listed.file.clone()).collect();
    if let Err(reason) = check_manifest_range(&manifest, &files) {
        return report_altered(MANIFEST_FILE, reason);
    }
    drop_parts_without_records(&mut manifest, &files, begun);

    // Derive each remaining part again, and compare it with its files.
    let mut verifier = match DerivedVerifier::from_manifest(lake, Arc::new(files), &manifest) {
        Ok(verifier) => verifier,
        Err((path, reason)) => return report_altered(&path, reason),
    };
    for part in &manifest.parts {
        if let Err(error) = verifier.verify_part(part, derive, &mut report_altered) {
            let reason = format!("it cannot be compared with the records: {error}");
            return report_altered(MANIFEST_FILE, reason);
        }
    }

    // Finally, check the files that hold the records of unfinished statements and sessions.
    check_open_record_files(&verifier, &manifest, keys, &mut report_altered);
}

/// Fails if the manifest ends after the records in `files`, or begins after their start.
fn check_manifest_range(manifest: &DerivedManifest, files: &[DataFile]) -> Result<(), String> {
    let derived_end = manifest.derived_end_index();
    let lake_end = files.last().map_or(0, DataFile::end_index);
    if derived_end > lake_end {
        return Err(format!("it covers {derived_end} records, more than the lake has"));
    }

    let first = files.first().map_or(0, |file| file.first);
    if manifest.begin > first {
        return Err(format!("it begins at record {}, the lake at {first}", manifest.begin));
    }
    Ok(())
}

/// Drops the parts whose records were deleted, or lie before the record `first_read`.
fn drop_parts_without_records(manifest: &mut DerivedManifest, files: &[DataFile], first_read: u64) {
    // Retention deletes the records first, and their derived parts later.
    let first_retained = files.first().map_or(0, |file| file.first);
    manifest.drop_parts_before(first_retained);

    let part_ends = manifest.parts.iter().map(DerivedPart::end_index);
    let skipped_end = part_ends.take_while(|end| *end <= first_read).last().unwrap_or(0);
    manifest.drop_parts_before(skipped_end);
}

/// Compares the files of open records with the records that the verifier's last step left open.
fn check_open_record_files(
    verifier: &DerivedVerifier<'_>,
    manifest: &DerivedManifest,
    keys: &CheckpointKeys,
    report_altered: &mut impl FnMut(&str, String),
) {
    let open_count = manifest.open.len();
    if open_count != verifier.open.len() {
        let reason = format!("it has an unexpected number of files of open records: {open_count}");
        return report_altered(MANIFEST_FILE, reason);
    }

    let lake = verifier.lake;
    for (stored, expected) in manifest.open.iter().zip(&verifier.open) {
        let Err(reason) = compare_file_with_expected_rows(lake, stored, expected) else { continue };

        // A running lake may have replaced and removed the file in the meantime.
        let current_manifest = derived::read_verified_manifest(lake, keys);
        if current_manifest.is_ok_and(|current| current.open.contains(stored)) {
            report_altered(&stored.path, reason);
        }
    }
}

/// The state of the verifier's own derivation of the tables.
struct DerivedVerifier<'a> {
    lake: &'a Path,
    files: Arc<Vec<DataFile>>,
    /// The lake index after the last record that was read.
    from: u64,
    /// The records that were open at that index, one batch per file.
    open: Vec<RecordBatch>,
    /// True if any open records have been set aside.
    has_set_aside: bool,
}

impl<'a> DerivedVerifier<'a> {
    /// Starts where the derived tables start. The open records there are trusted, because their
    /// originals are gone. The error is a file name and its problem.
    fn from_manifest(
        lake: &'a Path,
        files: Arc<Vec<DataFile>>,
        manifest: &DerivedManifest,
    ) -> Result<Self, (String, String)> {
        let first = manifest.parts.first();
        let before = match first {
            Some(part) => part.open_at_start.as_ref(),
            None => manifest.open.last(),
        };
        let open = before.map(|stored| {
            read_verified_file(lake, stored, &columns::schema())
                .map_err(|reason| (stored.path.clone(), reason))
        });
        let open = open.transpose()?.into_iter().collect();
        let has_set_aside = first.is_some_and(|part| part.set_aside_count > 0);
        Ok(Self { lake, files, from: manifest.begin, open, has_set_aside })
    }

    /// Derives one part of the derived tables again from the records, and calls `report_altered`
    /// with the path and the problem of each file that differs. Fails only if the part cannot be
    /// derived.
    ///
    /// The part was built in steps, each for a range of records, and we repeat the same steps. A
    /// step passes the records of unfinished statements and sessions (the open records) to the
    /// next, as the last element of `self.open`.
    fn verify_part(
        &mut self,
        part: &DerivedPart,
        derive: Deriver,
        report_altered: &mut impl FnMut(&str, String),
    ) -> Result<(), crate::error::StoreError> {
        // The part stores the open records that it started from. Once retention has deleted the
        // earlier records, verification has to trust this file, so we check it while we can.
        if let Some(open_file) = &part.open_at_start
            && let Some(expected) = self.open.last()
            && let Err(reason) = compare_file_with_expected_rows(self.lake, open_file, expected)
        {
            report_altered(&open_file.path, reason);
        }

        let mut comparisons: BTreeMap<DerivedTable, FileComparison> = BTreeMap::new();
        for end in &part.steps {
            // Repeat the step, starting from the records that the previous step left open.
            let records = self.open.pop().into_iter().collect();
            let open_before = OpenRecords { records, has_set_aside: self.has_set_aside };
            let DerivedRows { parts, open, is_set_aside, .. } =
                derive(self.lake, &self.files, self.from..*end, open_before)?;
            self.from = *end;

            // Open records that are too large are set aside, and the next step starts with none.
            let schema = open.schema();
            self.open.push(open);
            if is_set_aside {
                self.open.push(RecordBatch::new_empty(schema));
                self.has_set_aside = true;
            }

            // A table's file holds the rows of all steps in order. It is read at the first step.
            for (table, expected) in parts {
                let Some(file) = part.files.get(&table) else { continue };
                let comparison = comparisons.entry(table).or_insert_with(|| {
                    let rows = read_verified_file(self.lake, file, &expected.schema());
                    FileComparison { rows, checked: 0 }
                });
                comparison.compare_next_rows(&expected);
            }
        }

        // Report each file that differed in some step, or that has rows left over.
        for (table, comparison) in comparisons {
            if let Err(reason) = comparison.finish()
                && let Some(file) = part.files.get(&table)
            {
                report_altered(&file.path, reason);
            }
        }
        Ok(())
    }
}

/// The rows of a derived file, and the number of them verified so far.
struct FileComparison {
    rows: Result<RecordBatch, String>,
    checked: usize,
}

impl FileComparison {
    /// Compares the next rows.
    fn compare_next_rows(&mut self, expected: &RecordBatch) {
        let Ok(rows) = &self.rows else { return };
        let next = expected.num_rows();
        let is_right = rows.num_rows() - self.checked >= next
            && rows.slice(self.checked, next).columns() == expected.columns();
        self.checked += next;
        if !is_right {
            self.rows = Err("its rows differ from those derived from the records".to_owned());
        }
    }

    fn finish(self) -> Result<(), String> {
        let rows = self.rows?.num_rows();
        if rows == self.checked {
            Ok(())
        } else {
            Err(format!("it has {rows} rows, but the records yield {}", self.checked))
        }
    }
}

/// Compares a file with the expected rows. The error describes the difference.
fn compare_file_with_expected_rows(
    lake: &Path,
    stored: &DerivedFile,
    expected: &RecordBatch,
) -> Result<(), String> {
    let mut found =
        FileComparison { rows: read_verified_file(lake, stored, &expected.schema()), checked: 0 };
    found.compare_next_rows(expected);
    found.finish()
}

/// Reads all rows of a file, and checks the file against its manifest entry.
fn read_verified_file(
    lake: &Path,
    stored: &DerivedFile,
    schema: &Arc<Schema>,
) -> Result<RecordBatch, String> {
    let path = lake.join(DIRECTORY).join(&stored.path);
    let contents = std::fs::read(path).map_err(|error| error.to_string())?;
    let bytes = Bytes::from(contents);

    let size = bytes.len();
    if size as u64 != stored.size_bytes {
        return Err(format!("it has {size} bytes, {MANIFEST_FILE} says {}", stored.size_bytes));
    }
    if sha256_hex(&bytes) != stored.sha256 {
        return Err(format!("its SHA-256 is not the one that {MANIFEST_FILE} says"));
    }

    // Decoding also checks the Parquet metadata against the rows.
    let records::DecodedFile { batches, metadata_check } = records::decode_file(&bytes, schema)?;
    metadata_check?;

    let rows = concat_batches(schema, &batches).map_err(|error| error.to_string())?;
    let row_count = rows.num_rows();
    if row_count as u64 != stored.rows {
        return Err(format!("it has {row_count} rows, {MANIFEST_FILE} says {}", stored.rows));
    }

    Ok(rows)
}
