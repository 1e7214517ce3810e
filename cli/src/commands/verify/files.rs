//! Reads a lake from its directory or its bucket.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::json;
use writ_audit::witness::CheckpointNote;
use writ_audit::{CheckpointKeys, SignedCheckpoint};
use writ_audit_lake::app::{CHECKPOINT_KEY_FILE, TABLES_DIRECTORY};
use writ_lake_store::bucket::{Bucket, fetch};
use writ_lake_store::checkpoints::{self, keys};
use writ_lake_store::verify::{VerifyOptions, VerifyReport};
use writ_lake_store::witnessing;
use writ_model::Timestamp;
use writ_node::directory::{DirectoryKind, check_format};

use super::{LakeSource, VerifiedLake};
use crate::args::VerifyArgs;
use crate::failure::{Failure, Result};
use crate::output::{ProgressReporter, now_micros};

const DAY_US: i64 = 24 * 3_600 * 1_000_000;

enum LakeLocation {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

/// A lake's files, and the options that apply only to files.
pub(super) struct StoredLake {
    location: LakeLocation,
    /// The checkpoints that the auditor has kept.
    external: Vec<SignedCheckpoint>,
    since: Option<Timestamp>,
}

fn to_failure(error: impl std::fmt::Display) -> Failure {
    Failure::other(error.to_string())
}

/// Returns the directory with `records/`, given that directory or a data directory.
fn tables_directory(dir: &Path) -> PathBuf {
    Some(dir.join(TABLES_DIRECTORY)).filter(|it| it.is_dir()).unwrap_or_else(|| dir.to_owned())
}

impl StoredLake {
    /// Opens a directory, or a bucket if `dir` is a URL.
    pub(super) fn open(dir: &Path, args: &VerifyArgs) -> Result<Self> {
        // Another format would look like tampering. An auditor's copy of the tables has no format file.
        if writ_node::is_enrolled(dir) {
            check_format(dir, DirectoryKind::Server)?;
        }

        let location = match dir.to_str().filter(|it| it.contains("://")) {
            Some(address) => LakeLocation::Bucket(Box::new(
                Bucket::open(address).map_err(|it| Failure::usage(it.to_string()))?,
            )),
            None => LakeLocation::Directory(dir.to_owned()),
        };
        let external = args
            .checkpoint
            .iter()
            .map(|it| checkpoints::read(it).map_err(to_failure))
            .collect::<Result<_>>()?;
        let since =
            args.days.map(|days| Timestamp(now_micros().saturating_sub(i64::from(days) * DAY_US)));
        Ok(Self { location, external, since })
    }

    fn verify_directory(
        &self,
        dir: &Path,
        key: &CheckpointKeys,
        tree_sizes: &[u64],
    ) -> Result<VerifyReport> {
        let reporter = ProgressReporter::new();
        let progress = |done, all| reporter.report("verified up to record", done, all);
        let options = VerifyOptions {
            external: &self.external,
            tree_sizes,
            since: self.since,
            progress: &progress,
        };
        writ_audit_lake::verify::verify_with(&tables_directory(dir), key, options)
            .map_err(to_failure)
    }

    /// Verifies the audit log in an object storage bucket by downloading it to a temporary
    /// directory. `key` checks the signatures, and the report has the Merkle root at each of
    /// `tree_sizes`.
    ///
    /// The second result names a kind of tampering that could not be checked for, if there is one.
    fn verify_bucket(
        &self,
        bucket: &Bucket,
        key: &CheckpointKeys,
        tree_sizes: &[u64],
    ) -> Result<(VerifyReport, Option<String>)> {
        // The copy contains audit records, so only this user may read it.
        let mut builder = tempfile::Builder::new();
        if let Some(owner_only) = writ_node::platform::permissions(0o700) {
            builder.permissions(owner_only);
        }
        let copy = builder.prefix("writ-verify-").tempdir().map_err(|error| {
            Failure::other(format!("could not create a temporary directory: {error}; set TMPDIR"))
        })?;

        // The copy does not keep the objects' signatures, so `fetch` checks them.
        let reporter = ProgressReporter::new();
        let on_progress = |done, total| reporter.report("copied file", done, total);
        let unsigned_objects = fetch(bucket, copy.path(), &on_progress).map_err(to_failure)?;

        let mut report = self.verify_directory(copy.path(), key, tree_sizes)?;
        report.findings.extend(unsigned_objects);

        // The copy cannot show that an object was deleted or overwritten. Only the bucket's version
        // history can, so without that history such tampering remains possible.
        let unchecked_tampering = match bucket.find_hidden_objects() {
            Ok(Some(hidden_objects)) => {
                report.findings.extend(hidden_objects);
                return Ok((report, None));
            }
            Ok(None) => "the deletion of the newest objects, because the bucket keeps no versions"
                .to_owned(),
            Err(error) => {
                format!("delete markers, because the versions could not be listed: {error}")
            }
        };
        Ok((report, Some(unchecked_tampering)))
    }
}

impl LakeSource for StoredLake {
    async fn own_key(&self) -> Result<CheckpointKeys> {
        match &self.location {
            LakeLocation::Directory(dir) => {
                keys::load_public(&keys::public_key_path(&dir.join(CHECKPOINT_KEY_FILE)))
                    .map_err(to_failure)
            }
            LakeLocation::Bucket(bucket) => bucket.read_checkpoint_key().map_err(to_failure),
        }
    }

    async fn latest_notes(&self) -> Result<Vec<CheckpointNote>> {
        match &self.location {
            LakeLocation::Directory(dir) => {
                witnessing::read_latest_notes(&tables_directory(dir)).map_err(to_failure)
            }
            LakeLocation::Bucket(bucket) => bucket.read_latest_notes().map_err(to_failure),
        }
    }

    /// Verifies the audit log's files, in a directory or a bucket, against the signing `key`. The
    /// result has the Merkle root at each of `tree_sizes`, for the caller to compare with its own.
    async fn verify(
        &self,
        key: &CheckpointKeys,
        tree_sizes: BTreeSet<u64>,
    ) -> Result<VerifiedLake> {
        // `not_excluded` names tampering that could not be checked for. This happens if a bucket's
        // version history is unavailable.
        let sizes = Vec::from_iter(tree_sizes);
        let (report, not_excluded) = match &self.location {
            LakeLocation::Directory(dir) => (self.verify_directory(dir, key, &sizes)?, None),
            LakeLocation::Bucket(bucket) => self.verify_bucket(bucket, key, &sizes)?,
        };

        let json = json!({
            "records": report.records,
            "skipped": report.skipped,
            "files": report.files,
            "checkpoints": report.checkpoints,
            "sources": report.sources,
            "erased": report.erased,
            "gaps": report.gaps,
            "leftovers": report.leftovers,
            "uncommitted": report.uncommitted,
        });
        let text = report.to_string();
        let findings = report.findings.iter().map(ToString::to_string).collect();

        Ok(VerifiedLake {
            id: report.lake,
            sealed: report.sealed,
            removed: report.removed,
            roots: report.roots,
            text,
            findings,
            not_excluded: not_excluded.into_iter().collect(),
            json,
        })
    }
}
