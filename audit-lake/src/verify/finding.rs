//! What verification finds, each kind with its place.

use writ_audit::SignatureError;

/// One thing that is not as the lake left it. Record ranges are lake indices, counted from 0.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    /// A commit between others is gone.
    #[error("commit {version} is missing from _delta_log: it was removed")]
    CommitMissing {
        /// Which.
        version: u64,
    },
    /// A commit's file cannot be read as the lake writes it.
    #[error("commit {version} is damaged: {reason}")]
    CommitDamaged {
        /// Which.
        version: u64,
        /// What is wrong.
        reason: String,
    },
    /// A commit's file is not the one that the next commit followed.
    #[error("commit {version} was edited: its SHA-256 is not the one that commit {next} repeats")]
    CommitAltered {
        /// Which.
        version: u64,
        /// The commit after it.
        next: u64,
    },
    /// A file in the log that the lake does not write, but that readers would believe.
    #[error("_delta_log/{name} is not the lake's: it was put there")]
    LogForeign {
        /// Its name.
        name: String,
    },
    /// An object in the lake's bucket lacks its signature.
    #[error(
        "{name} in the bucket is not signed by the key in its checkpoint.pub: somebody else wrote one of the two, or it was copied without its metadata"
    )]
    Unsigned {
        /// Its name below the prefix.
        name: String,
    },
    /// A snapshot of the table is not what the lake wrote.
    #[error("snapshots/{version:020}.json was altered: {reason}")]
    SnapshotDamaged {
        /// After which commit it was made.
        version: u64,
        /// What is wrong.
        reason: String,
    },
    /// A derived table does not say what the records say.
    #[error(
        "{path} was altered: {reason}; answers from the derived tables are not to be trusted. The records are another matter: \
         stop the lake and remove the directory `derived`, and it is made again from them"
    )]
    DerivedAltered {
        /// The file, inside the lake.
        path: String,
        /// In which way.
        reason: String,
    },
    /// Records went, and not by the lake's rule.
    #[error("the first {records} records were removed, and the lake did not do it: {reason}")]
    Removed {
        /// How many.
        records: u64,
        /// What is wrong with the proof.
        reason: String,
    },
    /// Texts went, and not by the lake's order.
    #[error("the log has an order to erase that the lake did not sign: {order}")]
    Erased {
        /// What it says.
        order: String,
    },
    /// A data file is gone.
    #[error("file {path} (records {first} to {last}) is missing: it was removed")]
    FileMissing {
        /// The file, inside the table.
        path: String,
        /// Its first record.
        first: u64,
        /// Its last record.
        last: u64,
    },
    /// A data file's bytes are not those that were committed.
    #[error("file {path} (records {first} to {last}) was altered: {reason}")]
    FileAltered {
        /// The file, inside the table.
        path: String,
        /// Its first record.
        first: u64,
        /// Its last record.
        last: u64,
        /// In which way.
        reason: String,
    },
    /// A record does not follow from the one before it at its source.
    #[error("record {index} in {path} (source {source_name}, number {seq}): {reason}")]
    Record {
        /// The file, inside the table.
        path: String,
        /// Its lake index.
        index: u64,
        /// Its source.
        source_name: String,
        /// Its number at that source.
        seq: u64,
        /// What is wrong.
        reason: String,
    },
    /// A column does not say what the record's signed bytes say.
    #[error(
        "record {index} in {path} (source {source_name}, number {seq}): column `{column}` was edited: \
         it does not say what the record's canonical bytes say"
    )]
    Column {
        /// The file, inside the table.
        path: String,
        /// Its lake index.
        index: u64,
        /// Its source.
        source_name: String,
        /// Its number at that source.
        seq: u64,
        /// Which column.
        column: String,
    },
    /// The records of a commit are not those that its author counted into the tree.
    #[error(
        "records {first} to {last} ({path}) are not the ones that were committed: \
         one of them was edited, removed, inserted or moved"
    )]
    Commit {
        /// Their file.
        path: String,
        /// Its first record.
        first: u64,
        /// Its last record.
        last: u64,
    },
    /// A checkpoint's file is not readable or was edited.
    #[error("checkpoint file {name}: {reason}")]
    CheckpointDamaged {
        /// The file's name.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// A checkpoint that no trusted key signed.
    #[error("checkpoint {number}: {error}")]
    CheckpointForged {
        /// Its number.
        number: u64,
        /// What is wrong.
        error: SignatureError,
    },
    /// A checkpoint is gone.
    #[error("checkpoint {number} is missing: it was removed")]
    CheckpointMissing {
        /// Its number.
        number: u64,
    },
    /// A checkpoint that does not go with the others.
    #[error("checkpoint {number}: {reason}")]
    CheckpointMisplaced {
        /// Its number.
        number: u64,
        /// In which way.
        reason: String,
    },
    /// The table has fewer records than were signed for.
    #[error(
        "the table was rolled back or truncated: checkpoint {number} seals {sealed} records, {found} are there; \
         records {found} to {} are gone", sealed - 1
    )]
    RolledBack {
        /// The checkpoint.
        number: u64,
        /// How many it seals.
        sealed: u64,
        /// How many are there.
        found: u64,
    },
    /// The records are not those that were signed.
    #[error(
        "records {first} to {last} are not what checkpoint {number} sealed: \
         one of them was edited, removed, inserted or moved, and everything after it recomputed"
    )]
    Root {
        /// The checkpoint.
        number: u64,
        /// The first record that it seals and the last good one does not.
        first: u64,
        /// The last record that it seals.
        last: u64,
    },
    /// A source's chain is not where the checkpoint says.
    #[error("checkpoint {number}: the records of source {source_name} are not the ones it sealed")]
    Head {
        /// The checkpoint.
        number: u64,
        /// Which source.
        source_name: String,
    },
    /// What proves the control plane's own events does not go with them.
    #[error(
        "heads/{source_name}, which proves the control plane's events, was altered, or they were: {reason}; a control plane that is \
         restored from a backup would not get them back"
    )]
    LogHead {
        /// Whose log.
        source_name: String,
        /// In which way.
        reason: String,
    },
    /// A node said, through the control plane's log, that the lake has other records under its name than it wrote.
    #[error(
        "the records of source {source_name} are not all its own (event {event}): {reason}; those from before and after \
         cannot be told apart by this lake alone"
    )]
    Diverged {
        /// Whose name they are under.
        source_name: String,
        /// The control plane's event.
        event: u64,
        /// What the node found.
        reason: String,
    },
    /// There are records and nothing to hold them against.
    #[error(
        "no checkpoint seals the {records} records: they prove nothing; a lake that has just started \
         seals within seconds, otherwise its checkpoints were removed"
    )]
    Unsealed {
        /// How many there are.
        records: u64,
    },
}
