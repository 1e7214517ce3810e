//! Whose bucket it is, and which one a lake's is. A slip in a configuration must neither begin a second lake nor leave the bucket behind.

use std::path::Path;

use object_store::PutMode;
use writ_audit::SigningKey;

use super::layout::{self, KEY};
use super::{Bucket, Object};
use crate::error::StoreError;
use crate::keys;

/// Says in a lake's directory that this is a copy, and of what.
const COPY_OF: &str = "copy-of";

/// The key of the lake in `lake`, made where the lake is new. From then on `bucket` is that lake's.
pub(crate) fn claim(
    bucket: Option<&Bucket>,
    lake: &Path,
    key_file: &Path,
) -> Result<SigningKey, StoreError> {
    let Some(bucket) = bucket else {
        let note = lake.join(COPY_OF);
        let Ok(address) = std::fs::read_to_string(&note) else {
            return keys::load_or_create(key_file);
        };
        let reason = format!(
            "this lake lies there, and no `bucket` is configured; configure it, or remove {} to go on with this disk alone",
            note.display()
        );
        return Err(StoreError::BucketSetup { address: address.trim().to_owned(), reason });
    };
    let anothers = || {
        bucket.refused(format!(
            "it is that of a lake with another checkpoint key; to go on with that lake, put its key at {}; for a new one, name another prefix",
            key_file.display()
        ))
    };
    let there = bucket.get(KEY)?;
    if there.is_some() && !key_file.exists() {
        return Err(anothers());
    }
    if there.is_none() && key_file.exists() && layout::here(lake)?.is_empty() {
        return Err(bucket.refused(format!(
            "no lake is in it, nor on this disk, and {0} is the key of one; look at the bucket's name and prefix. For a new lake, remove {0}",
            key_file.display()
        )));
    }
    let key = keys::load_or_create(key_file)?;
    let own = Object::signed(KEY, format!("{}\n", key.public()).into(), &key);
    // Compared first: a store that refuses nothing would lose the other lake's.
    if there.is_some_and(|there| there != own) || !bucket.create(KEY, &own)? {
        return Err(anothers());
    }
    // All else rests on this.
    if bucket.put(KEY, &own, PutMode::Create)? {
        return Err(bucket.refused(
            "it takes a write with `If-None-Match: *` although the object is there, so two lakes could write over each other; use a store \
             that has conditional writes",
        ));
    }
    layout::keep(lake, COPY_OF, format!("{}\n", bucket.address).as_bytes())?;
    Ok(key)
}
