//! Writes the files of a stopped lake again, without some texts. What was derived goes first and each file is a commit of its own: wherever
//! this is interrupted the lake is intact, and the same order again does the rest.

use std::os::unix::fs::MetadataExt;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use writ_audit::{Body, Record, apart};
use writ_model::Timestamp;

use super::{Order, Selection};
use crate::error::{LakeError, StoreError};
use crate::hold::until_lifted;
use crate::ingest::blocking;
use crate::lake::Shared;
use crate::log::{Listed, sha256};
use crate::row::Row;
use crate::storage::{Held, StorageConfig};
use crate::table::{self, Change, file_error};
use crate::verify::Progress;
use crate::{columns, data_files, derived};

/// What a lake has of the selected records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Records whose texts and values can go.
    pub erasable: u64,
    /// Those of earlier versions, whose hashes are over the texts themselves: these go by retention alone.
    pub earlier: u64,
    /// Those that waited for an approval: the request quotes the text too, and is an event of the control plane, which stays.
    pub approvals: u64,
}

/// A stopped lake, and what of it is to be erased.
#[derive(Debug)]
pub struct Eraser {
    held: Held,
    of: Selection,
    now: Timestamp,
    tally: Tally,
    /// The files that have any of it.
    files: Vec<Listed>,
    /// The lake index from which on the derived tables have any of it.
    first: Option<u64>,
}

/// One row of a file of records.
struct Stored<'a> {
    index: u64,
    bytes: &'a [u8],
    chain: &'a [u8; 32],
    received_at: Option<i64>,
    record: Record,
}

fn damaged(what: &str) -> StoreError {
    StoreError::State(format!("{what}: nothing more is erased; run `writ audit verify`"))
}

fn rows(part: &RecordBatch) -> impl Iterator<Item = Result<Stored<'_>, StoreError>> {
    let binary = |name| part.column_by_name(name)?.as_binary_opt::<i32>();
    let received = part.column_by_name(columns::RECEIVED_COLUMN);
    let received = received.and_then(|times| times.as_primitive_opt::<TimestampMicrosecondType>());
    let stored = move |row| {
        let indexes = part.column_by_name("lake_index")?.as_primitive_opt::<Int64Type>()?;
        let bytes = binary(columns::RECORD_COLUMN)?.value(row);
        Some(Stored {
            index: indexes.value(row).try_into().ok()?,
            bytes,
            chain: binary("chain")?.value(row).try_into().ok()?,
            received_at: received.filter(|times| times.is_valid(row)).map(|it| it.value(row)),
            record: Record::decode(bytes).ok()?,
        })
    };
    (0..part.num_rows()).map(move |row| stored(row).ok_or_else(|| damaged("a record is damaged")))
}

impl Eraser {
    /// Opens the lake, which no other process may have, and looks for these records. Nothing is erased yet.
    pub async fn find(
        config: &StorageConfig,
        (of, now): (Selection, Timestamp),
        progress: Progress<'_>,
    ) -> Result<Self, LakeError> {
        let refused = |why: String| Err(StoreError::NotErased(why).into());
        if let Some(hold) = config.retention.legal_hold.as_ref().filter(|it| !it.is_empty()) {
            return refused(until_lifted(hold));
        }
        if !config.directory.join(table::DIRECTORY).is_dir() {
            return refused(format!("{} holds no lake", config.directory.display()));
        }
        // The lake could not read what another user writes there.
        let owner =
            std::fs::metadata(&config.directory).map_err(file_error(&config.directory))?.uid();
        if owner != rustix::process::geteuid().as_raw() {
            return refused(format!(
                "the lake's files are those of user {owner}; do it as that user"
            ));
        }
        let held = Held::open(config, now).await?;
        let mut eraser =
            Self { held, of, now, tally: Tally::default(), files: Vec::new(), first: None };
        blocking(|| eraser.look(progress))?;
        Ok(eraser)
    }

    /// What was found.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally
    }

    fn look(&mut self, progress: Progress<'_>) -> Result<(), StoreError> {
        let Held { opened, directory, key, .. } = &self.held;
        // Whatever options this command has: a hold ends in the record before anything is erased.
        let mut hold = None;
        for listed in opened.table.listed() {
            let before = self.tally.erasable;
            let file = std::slice::from_ref(&listed.file);
            for part in data_files::read(opened.table.directory(), file) {
                for row in rows(&part?) {
                    let Stored { index, bytes, record, .. } = row?;
                    if let Body::Retention(rule) = &record.body {
                        hold.clone_from(&rule.legal_hold);
                    }
                    if !self.of.has(&record) || record.without_quotes() == record {
                        continue;
                    }
                    let waited = matches!(&record.body, Body::Intent(it) if it.approval.is_some());
                    self.tally.approvals += u64::from(waited);
                    if apart::bare(bytes).is_some() && listed.file.schema == columns::VERSION {
                        self.tally.erasable += 1;
                        self.first.get_or_insert(index);
                    } else {
                        self.tally.earlier += 1;
                    }
                }
            }
            self.files.extend((self.tally.erasable > before).then(|| listed.clone()));
            progress(listed.file.end(), opened.position.frontier.size());
        }
        if let Some(hold) = hold {
            return Err(StoreError::NotErased(until_lifted(&hold)));
        }
        // What was running when older records went by rule is in the derived tables alone.
        for part in derived::open_at_begin(directory, key.public())? {
            for row in rows(&part) {
                let Stored { bytes, record, .. } = row?;
                if self.of.has(&record) && apart::bare(bytes).is_some() {
                    self.tally.erasable += 1;
                    self.first = Some(0);
                }
            }
        }
        Ok(())
    }

    /// Erases what was found, on the disk and in the bucket. `reason` is kept for auditors.
    pub fn erase(self, reason: &str, progress: Progress<'_>) -> Result<(), StoreError> {
        let Self { held, of, now, files, first, tally } = self;
        let Held { directory, key, mirror, opened, checkpoint, lock: _lock } = held;
        let (mut table, position) = (opened.table, opened.position);
        let Some(first) = first else { return Ok(()) };
        let (lake, records) = (table.id().to_owned(), position.frontier.size());
        let erasure =
            Order { lake, records, of, found: tally.erasable, reason: reason.to_owned(), at: now }
                .sign(&key);
        derived::cut(&directory, first, &key)?;
        for Listed { file, sha256: committed } in files {
            // Written again, a file that was tampered with would be one of the lake's own.
            let path = table.directory().join(&file.path);
            if sha256(&std::fs::read(&path).map_err(file_error(&path))?) != committed {
                return Err(damaged(&format!("{} was altered", file.path)));
            }
            let parts = data_files::read(table.directory(), std::slice::from_ref(&file));
            let parts = parts.map(|part| without(&part?, &erasure.order));
            let added = data_files::write(table.directory(), (file.first, file.count), parts)?;
            progress(file.end(), records);
            let change = Change::Erase { erasure: erasure.clone(), added, replaced: file };
            table.commit(change, checkpoint.as_ref().map_or(0, |last| last.number), now)?;
            table.remove_replaced();
        }
        let Some(mirror) = mirror else { return Ok(()) };
        let files = table.listed().map(|listed| listed.file.clone()).collect();
        let left = Shared::new((directory, key.public()), files, (position, None), checkpoint);
        mirror.follow(&left)
    }
}

/// The same records, without what the order is about. All columns are made of the bytes that are left.
fn without(part: &RecordBatch, order: &Order) -> Result<RecordBatch, StoreError> {
    let again = |row: Result<Stored<'_>, StoreError>| {
        let Stored { index, bytes, chain, received_at, record } = row?;
        let row = match apart::bare(bytes).filter(|_| order.covers(index, &record)) {
            Some(bare) => Row::new(index, &record.without_quotes(), bare.to_vec(), chain),
            None => Row::new(index, &record, bytes.to_vec(), chain),
        };
        Ok(Row { received_at, ..row })
    };
    Ok(columns::batch(&rows(part).map(again).collect::<Result<Vec<_>, StoreError>>()?)?)
}
