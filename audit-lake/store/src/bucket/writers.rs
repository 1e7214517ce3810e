//! Names the one lake that may write to a bucket.
//!
//! Each promotion adds a signed, numbered object to `writers/`. A lake with another name than the newest one is a standby. A writer looks
//! for the next number after it uploads a commit and before it acknowledges it, so a promoted lake finds every acknowledged record.

use serde::{Deserialize, Serialize};
use writ_audit::keys::{CheckpointKeys, SigningKey};

use super::Bucket;
use super::layout::{self, WRITERS};
use crate::delta::log;
use crate::error::StoreError;

/// The period in which one lake is the writer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterTerm {
    /// 1 for the first writer, and one more after each promotion.
    pub number: u64,
    /// The writer's name.
    pub lake: String,
}

fn object_name(number: u64) -> String {
    format!("{WRITERS}/{}", log::commit_name(number))
}

impl Bucket {
    /// Returns the current term, or `None` if no lake has written to the bucket.
    pub fn current_term(&self, key: &CheckpointKeys) -> Result<Option<WriterTerm>, StoreError> {
        let latest =
            self.list(WRITERS)?.iter().filter_map(|name| layout::parse_term_number(name)).max();
        latest
            .map(|number| {
                self.read_term(number, key)?.ok_or_else(|| self.unsigned_term_error(number))
            })
            .transpose()
    }

    /// Returns the current term. If the bucket has none, `lake` becomes its first writer.
    pub fn current_or_first_term(
        &self,
        lake: &str,
        key: &SigningKey,
    ) -> Result<WriterTerm, StoreError> {
        if let Some(term) = self.current_term(key.public_keys())? {
            return Ok(term);
        }
        self.start_term(1, lake, key)?;
        self.read_term(1, key.public_keys())?.ok_or_else(|| self.unsigned_term_error(1))
    }

    /// Makes `lake` the writer, unless it is already.
    pub fn promote(&self, lake: &str, key: &SigningKey) -> Result<WriterTerm, StoreError> {
        self.check_key_is_current(key.public_keys())?;
        loop {
            let term = self.current_or_first_term(lake, key)?;
            if term.lake == lake {
                return Ok(term);
            }
            self.start_term(term.number.saturating_add(1), lake, key)?;
        }
    }

    /// Writes a term, unless its number is taken.
    fn start_term(&self, number: u64, lake: &str, key: &SigningKey) -> Result<(), StoreError> {
        let term = WriterTerm { number, lake: lake.to_owned() };
        self.put_signed_json(&object_name(number), &term, key).map(drop)
    }

    /// Returns the term `number`, if it exists and `key` has signed it.
    pub(super) fn read_term(
        &self,
        number: u64,
        key: &CheckpointKeys,
    ) -> Result<Option<WriterTerm>, StoreError> {
        self.get_signed_json(&object_name(number), key)
    }

    fn unsigned_term_error(&self, number: u64) -> StoreError {
        self.setup_error(format!("{} is not signed by this lake's key. Find out who else writes there, and delete that object", object_name(number)))
    }
}
