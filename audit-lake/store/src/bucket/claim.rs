//! Binds a lake and a bucket to each other, so that a configuration mistake can neither start a
//! second lake nor abandon the bucket.

use std::path::Path;

use object_store::PutMode;
use writ_audit::keys::{CheckpointKeys, SigningKey};
use writ_node::KeyFiles;

use super::layout::{self, PUBLIC_KEY_OBJECT};
use super::{Bucket, SignedObject};
use crate::checkpoints::keys;
use crate::delta::{format, log};
use crate::error::StoreError;

/// The marker file in a lake's directory that names the bucket of which the directory is a copy.
const BUCKET_MARKER_FILE: &str = "copy-of";

/// Binds `bucket` to the lake `name` in the directory `lake`, and returns the lake's signing key. Creates
/// the key if the lake is new.
///
/// A lake claims a bucket by storing its public key there. This prevents a configuration mistake
/// from starting a second lake in the same bucket, or from abandoning the bucket.
pub fn claim(
    bucket: Option<&Bucket>,
    name: &str,
    lake: &Path,
    key_file: &Path,
    key_files: &KeyFiles,
) -> Result<SigningKey, StoreError> {
    let Some(bucket) = bucket else {
        check_not_stored_in_bucket(lake)?;
        return keys::load_or_create(key_file, key_files);
    };

    let existing_claim = bucket.get(PUBLIC_KEY_OBJECT)?;
    let is_claimed = existing_claim.is_some();
    check_table_format(bucket)?;

    // A claimed bucket can be used only with the key that claimed it.
    if is_claimed && !key_file.exists() {
        return Err(other_lake_error(bucket, key_file));
    }

    // A key without a lake anywhere suggests that the bucket's address is wrong.
    if !is_claimed && key_file.exists() && layout::list_local_metadata(lake)?.is_empty() {
        return Err(bucket.setup_error(format!(
            "no lake is in it or on this disk, but the checkpoint key {0} exists; check the bucket's name and prefix, or remove {0} to start a new lake",
            key_file.display()
        )));
    }

    // The claim is the lake's signed public key.
    let key = keys::load_or_create(key_file, key_files)?;
    let public_key_line = format!("{}\n", key.public_keys());
    let own_claim = SignedObject::sign(PUBLIC_KEY_OBJECT, public_key_line.into(), &key);

    // Compare first: a store without conditional writes would overwrite the other lake's key.
    if let Some(existing) = existing_claim
        && existing != own_claim
    {
        bucket.check_key_is_current(key.public_keys())?;
        let stored_keys = parse_claim(&existing);
        if !stored_keys.is_some_and(|stored| key.public_keys().succeeds(&stored)) {
            return Err(other_lake_error(bucket, key_file));
        }

        // The lake has rotated its key. If that was interrupted, another lake may have gone on with the old one.
        if bucket.current_term(key.public_keys())?.is_some_and(|term| term.lake != name) {
            return Err(bucket.setup_error(format!(
                "another lake became its writer before this one had finished a key rotation; delete {}, and give this lake the writer's key with `writ lake key import`",
                key_file.display()
            )));
        }
        bucket.put(PUBLIC_KEY_OBJECT, &own_claim, PutMode::Overwrite)?;
    }
    // Another lake may have claimed the bucket since we looked, so the write must not overwrite.
    let holds_own_claim = bucket.put_immutable(PUBLIC_KEY_OBJECT, &own_claim, key.public_keys())?;
    if !holds_own_claim {
        return Err(other_lake_error(bucket, key_file));
    }
    // The lake's commits rely on such conditional writes, so we test that the store has them.
    check_conditional_writes(bucket, &own_claim)?;

    // Note the bucket in the directory, so that a later start without it is refused.
    let marker_text = format!("{}\n", bucket.address);
    layout::store_download(lake, BUCKET_MARKER_FILE, marker_text.as_bytes())?;
    Ok(key)
}

fn parse_claim(claim: &SignedObject) -> Option<CheckpointKeys> {
    String::from_utf8_lossy(&claim.bytes).parse().ok()
}

impl Bucket {
    /// Fails if the writer has replaced `keys`. A standby that signed with them would write checkpoints that do not verify.
    pub fn check_key_is_current(&self, keys: &CheckpointKeys) -> Result<(), StoreError> {
        let stored_keys = self.get(PUBLIC_KEY_OBJECT)?.as_ref().and_then(parse_claim);
        if stored_keys.is_some_and(|stored| stored.succeeds(keys)) {
            return Err(self.setup_error(
                "its checkpoint key was rotated; copy the new key to this lake with `writ lake key export` and `writ lake key import`, and restart it",
            ));
        }
        Ok(())
    }
}

/// Refuses a directory that is the copy of a bucket, because it must not continue without it.
fn check_not_stored_in_bucket(lake: &Path) -> Result<(), StoreError> {
    let marker = lake.join(BUCKET_MARKER_FILE);
    let Ok(address) = std::fs::read_to_string(&marker) else { return Ok(()) };
    let reason = format!(
        "this lake is stored there, but no `bucket` is configured; configure it, or remove {} to use only the local disk",
        marker.display()
    );
    Err(StoreError::BucketSetup { address: address.trim().to_owned(), reason })
}

/// Checks that the store supports conditional writes, by trying to create the existing `claim`.
fn check_conditional_writes(bucket: &Bucket, claim: &SignedObject) -> Result<(), StoreError> {
    let was_overwritten = bucket.put(PUBLIC_KEY_OBJECT, claim, PutMode::Create)?;
    if was_overwritten {
        return Err(bucket.setup_error(
            "it accepts a write with `If-None-Match: *` to an existing object, so two lakes could overwrite each other; use a store that supports conditional writes",
        ));
    }
    Ok(())
}

/// Returns the error for a bucket that was not claimed with the key in `key_file`.
fn other_lake_error(bucket: &Bucket, key_file: &Path) -> StoreError {
    bucket.setup_error(format!(
        "it belongs to a lake with another checkpoint key; to use that lake, put its key at {}; for a new lake, choose another prefix",
        key_file.display()
    ))
}

/// Checks the format version of the bucket's table, if it has one.
fn check_table_format(bucket: &Bucket) -> Result<(), StoreError> {
    let first_commit = format!("{}/{}", layout::DELTA_LOG_DIRECTORY, log::commit_name(0));
    for name in std::iter::once(first_commit).chain(bucket.list(layout::SNAPSHOTS)?) {
        let Some(oldest) = bucket.get(&name)? else { continue };
        return format::check_commit_or_snapshot(&oldest.bytes)
            .map_err(|error| StoreError::Format { location: bucket.address.clone(), error });
    }
    Ok(())
}
