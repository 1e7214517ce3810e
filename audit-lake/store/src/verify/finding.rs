//! The problems that verification can find, each with its location.

use writ_audit::signed::SignatureError;

/// A way in which the lake differs from what it wrote. Record ranges are lake indices, counted from
/// 0.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    /// A commit between others is gone.
    #[error("commit {version} is missing from _delta_log: it was removed")]
    CommitMissing {
        /// The commit's version.
        version: u64,
    },
    /// A commit's file cannot be read as the lake writes it.
    #[error("commit {version} is damaged: {reason}")]
    CommitDamaged {
        /// The commit's version.
        version: u64,
        /// The problem with the commit.
        reason: String,
    },
    /// A commit's file does not match the hash in the next commit.
    #[error("commit {version} was edited: its SHA-256 differs from the one in commit {next}")]
    CommitAltered {
        /// The commit's version.
        version: u64,
        /// The commit after it.
        next: u64,
    },
    /// A file in the log that the lake did not write, but that readers would trust.
    #[error("_delta_log/{name} was not written by the lake")]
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
    /// A versioned bucket has an object that is no longer visible, and that the lake has not deleted.
    #[error(
        "{name} in the bucket is hidden by {by} of {at}; an earlier version of it still exists"
    )]
    Hidden {
        /// Its name below the prefix.
        name: String,
        /// What hides it.
        by: &'static str,
        /// The time at which it was hidden, in RFC 3339 format.
        at: String,
    },
    /// A snapshot of the table is not what the lake wrote.
    #[error("snapshots/{version:020}.json was altered: {reason}")]
    SnapshotDamaged {
        /// The snapshot's commit version.
        version: u64,
        /// The problem with the snapshot.
        reason: String,
    },
    /// A derived table disagrees with the records.
    #[error(
        "{path} was altered: {reason}; do not trust answers from the derived tables. To rebuild them from the records, stop the lake and remove the directory `derived`"
    )]
    DerivedAltered {
        /// The file, inside the lake.
        path: String,
        /// The difference.
        reason: String,
    },
    /// Records were deleted without a valid retention proof.
    #[error("the first {records} records were removed without a valid retention proof: {reason}")]
    Removed {
        /// The number of deleted records.
        records: u64,
        /// The problem with the proof.
        reason: String,
    },
    /// Text was erased under an order that the lake did not sign.
    #[error("the log has an erasure order that the lake did not sign: {order}")]
    Erased {
        /// A description of the order.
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
        /// The difference.
        reason: String,
    },
    /// A record is invalid, or does not continue its source's chain.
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
        /// The problem with the record.
        reason: String,
    },
    /// A column disagrees with the record's signed bytes.
    #[error(
        "record {index} in {path} (source {source_name}, number {seq}): column `{column}` was edited: \
         it disagrees with the record's canonical bytes"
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
        /// The column's name.
        column: String,
    },
    /// A commit's records do not match the Merkle tree that it recorded.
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
        /// The problem with the file.
        reason: String,
    },
    /// A checkpoint that no trusted key signed.
    #[error("checkpoint {number}: {error}")]
    CheckpointForged {
        /// Its number.
        number: u64,
        /// The signature error.
        error: SignatureError,
    },
    /// A checkpoint is gone.
    #[error("checkpoint {number} is missing: it was removed")]
    CheckpointMissing {
        /// Its number.
        number: u64,
    },
    /// A checkpoint is inconsistent with the others.
    #[error("checkpoint {number}: {reason}")]
    CheckpointMisplaced {
        /// Its number.
        number: u64,
        /// The inconsistency.
        reason: String,
    },
    /// The table has fewer records than a checkpoint seals.
    #[error(
        "the table was rolled back or truncated: checkpoint {number} seals {sealed} records, {found} are there; \
         records {found} to {} are gone", sealed - 1
    )]
    RolledBack {
        /// The checkpoint.
        number: u64,
        /// The number of records that it seals.
        sealed: u64,
        /// The number of records in the table.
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
    /// A source's chain head differs from the one in the checkpoint.
    #[error("checkpoint {number}: the records of source {source_name} are not the ones it sealed")]
    Head {
        /// The checkpoint.
        number: u64,
        /// The source's name.
        source_name: String,
    },
    /// A control plane's signed log head does not match its events.
    #[error(
        "heads/{source_name}, which proves the control plane's events, was altered, or the events were: {reason}; a control plane that is \
         restored from a backup would not get them back"
    )]
    LogHead {
        /// The log's source name.
        source_name: String,
        /// The mismatch.
        reason: String,
    },
    /// A node reported, in the control plane's log, that the lake holds records under its name that
    /// it did not write.
    #[error(
        "the records of source {source_name} are not all its own (event {event}): {reason}; this lake alone cannot distinguish its own records from the others"
    )]
    Diverged {
        /// The node's source name.
        source_name: String,
        /// The control plane's event.
        event: u64,
        /// The node's description of the problem.
        reason: String,
    },
    /// There are records, but no checkpoint to verify them against.
    #[error(
        "no checkpoint seals the {records} records: they prove nothing; a lake that has just started \
         seals within seconds, otherwise its checkpoints were removed"
    )]
    Unsealed {
        /// The number of records.
        records: u64,
    },
}
