//! `writ audit verify`: verifies a lake's files offline, trusting only the checkpoint key.

use std::path::{Path, PathBuf};

use crate::failure::{CommandOutcome, Failure, Result};
use crate::settings::ClientSettings;

#[cfg(feature = "lake")]
const DAY_US: i64 = 24 * 3_600 * 1_000_000;

/// Verifies the lake in `dir` against `key` and the externally `kept` checkpoints. If `days` is
/// set, reads only the records of that many days.
#[cfg(feature = "lake")]
pub(crate) fn run(
    settings: &ClientSettings,
    dir: &Path,
    key: Option<&Path>,
    (kept, days): (&[PathBuf], Option<u32>),
) -> Result<CommandOutcome> {
    use writ_audit_lake::app::{CHECKPOINT_KEY_FILE, TABLES_DIRECTORY};
    use writ_lake_store::checkpoints::keys;
    use writ_lake_store::{checkpoints, verify};
    use writ_model::Timestamp;

    use crate::output::{ProgressReporter, now_micros, print_result};

    let read = |path: &PathBuf| checkpoints::read(path).map_err(|e| Failure::other(e.to_string()));
    let kept = kept.iter().map(read).collect::<Result<Vec<_>>>()?;
    let own_key = key.is_none();
    let said = ProgressReporter::new();
    let copy = download_if_bucket(dir, &|done, all| said.report("copied file", done, all))?;
    let dir = copy.as_ref().map_or(dir, |(copy, _)| copy.path());
    let beside = keys::public_key_path(&dir.join(CHECKPOINT_KEY_FILE));
    let key =
        keys::load_public(key.unwrap_or(&beside)).map_err(|e| Failure::other(e.to_string()))?;
    let tables = dir.join(TABLES_DIRECTORY);
    let tables = if tables.is_dir() { tables } else { dir.to_owned() };
    let progress = |done, all| said.report("verified up to record", done, all);
    let ago = |days| Timestamp(now_micros().saturating_sub(i64::from(days) * DAY_US));
    let extent =
        verify::VerifyOptions { external: &kept, since: days.map(ago), progress: &progress };
    let mut report = writ_audit_lake::verify::verify_with(&tables, &[key], extent)
        .map_err(|e| Failure::other(e.to_string()))?;
    report.findings.extend(copy.into_iter().flat_map(|(_, unsigned)| unsigned));
    let findings: Vec<String> = report.findings.iter().map(ToString::to_string).collect();
    let json = serde_json::json!({
        "intact": report.is_intact(),
        "key_of_the_lake": own_key,
        "lake": report.lake,
        "records": report.records,
        "sealed": report.sealed,
        "skipped": report.skipped,
        "files": report.files,
        "checkpoints": report.checkpoints,
        "sources": report.sources,
        "erased": report.erased,
        "gaps": report.gaps,
        "leftovers": report.leftovers,
        "uncommitted": report.uncommitted,
        "findings": findings,
    });
    let mut text = report.to_string();
    if own_key {
        text.push_str(
            "\nThe key was read from the lake itself; use --key FILE to verify against a key that you trust.",
        );
    }
    print_result(settings.format, &text, &json);
    Ok(if report.is_intact() { CommandOutcome::Done } else { CommandOutcome::No })
}

/// If `dir` is a bucket URL, downloads the bucket into a temporary directory. Returns that
/// directory and the findings about unsigned content.
#[cfg(feature = "lake")]
fn download_if_bucket(
    dir: &Path,
    progress: &dyn Fn(u64, u64),
) -> Result<Option<(tempfile::TempDir, Vec<writ_audit_lake::verify::Finding>)>> {
    use std::os::unix::fs::PermissionsExt;

    use writ_lake_store::bucket::{Bucket, fetch};
    let Some(address) = dir.to_str().filter(|dir| dir.contains("://")) else { return Ok(None) };
    let bucket = Bucket::open(address).map_err(|error| Failure::usage(error.to_string()))?;
    let private = std::fs::Permissions::from_mode(0o700);
    let copy = tempfile::Builder::new().prefix("writ-verify-").permissions(private).tempdir();
    let copy = copy.map_err(|e| {
        Failure::other(format!("could not create a temporary directory: {e}; set TMPDIR"))
    })?;
    let unsigned =
        fetch(&bucket, copy.path(), progress).map_err(|e| Failure::other(e.to_string()))?;
    Ok(Some((copy, unsigned)))
}

/// Fails, because this build does not include the lake.
#[cfg(not(feature = "lake"))]
pub(crate) fn run(
    _settings: &ClientSettings,
    _dir: &Path,
    _key: Option<&Path>,
    _extent: (&[PathBuf], Option<u32>),
) -> Result<CommandOutcome> {
    Err(Failure::other("this build has no lake; build it with `--features lake`"))
}
