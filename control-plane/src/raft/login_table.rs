//! The table of single sign-on logins. Raft replicates it, but it is not part of the event log (ADR 37).
//!
//! A provider may replace a login's refresh token every few minutes, and the event log is never shortened. The values
//! here are overwritten instead. They are encrypted, and mean nothing to this module.

use std::io;

use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};

use super::store::{META_FAMILY, RaftStore};

/// The beginning of each key, and the first key after all that begin with it.
const KEY_PREFIX: &str = "login/";
const KEYS_END: &str = "login0";

/// A write to the table. It does not depend on the earlier value, so repeating the log on a newer table is harmless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginChange {
    /// The login's id.
    pub id: String,
    /// The new value. `None` removes the login.
    pub sealed: Option<String>,
}

impl RaftStore {
    /// Returns the value of the login `id`.
    pub(crate) fn login(&self, id: &str) -> io::Result<Option<String>> {
        let value = self.get_meta(&format!("{KEY_PREFIX}{id}"))?;
        value.map(|bytes| String::from_utf8(bytes).map_err(io::Error::other)).transpose()
    }

    /// Returns the id and the value of each login.
    pub(crate) fn logins(&self) -> io::Result<Vec<(String, String)>> {
        self.meta_texts_with_prefix(KEY_PREFIX)
    }

    pub(super) fn put_login_changes(
        &self,
        write: &mut WriteBatch,
        changes: &[LoginChange],
    ) -> io::Result<()> {
        let family = self.column_family(META_FAMILY)?;
        for LoginChange { id, sealed } in changes {
            let key = format!("{KEY_PREFIX}{id}");
            match sealed {
                Some(value) => write.put_cf(family, key, value),
                None => write.delete_cf(family, key),
            }
        }
        Ok(())
    }

    /// Replaces the whole table.
    pub(super) fn put_login_table(
        &self,
        write: &mut WriteBatch,
        logins: &[LoginChange],
    ) -> io::Result<()> {
        write.delete_range_cf(self.column_family(META_FAMILY)?, KEY_PREFIX, KEYS_END);
        self.put_login_changes(write, logins)
    }
}
