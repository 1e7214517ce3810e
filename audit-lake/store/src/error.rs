//! The lake's errors: one enum per operation. Each message says what to do next.

use std::path::PathBuf;

use writ_audit::chain::{ChainError, ChainHash};
use writ_audit::codec::DecodeError;
use writ_model::ids::EnvironmentName;

use crate::delta::format::TableFormatError;

/// An error that causes a batch of records to be rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IngestError {
    /// The batch does not continue the source's hash chain (L1).
    #[error("source {source_name}: {error}")]
    Chain {
        /// The source's name.
        source_name: String,
        /// The chain violation.
        error: ChainError,
    },
    /// A record's bytes are not canonical.
    #[error("source {source_name}, record {seq}: {error}")]
    Malformed {
        /// The source's name.
        source_name: String,
        /// The record's sequence number.
        seq: u64,
        /// The decoding error.
        error: DecodeError,
    },
    /// A record's bytes contain a different source or sequence number than its frame.
    #[error(
        "source {source_name}, record {seq}: its bytes contain source `{claimed_source}`, record {claimed_seq}; ship it under that source and number"
    )]
    Mislabelled {
        /// The source that shipped it.
        source_name: String,
        /// The sequence number in the frame.
        seq: u64,
        /// The source in the record's bytes.
        claimed_source: String,
        /// The sequence number in the record's bytes.
        claimed_seq: u64,
    },
    /// A control event or a lake query record came from a source that may not send it.
    #[error(
        "source {source_name}, record {seq} is of a kind that this source may not send: only control-plane nodes ship control events, and only the lake records its queries"
    )]
    NotItsEvent {
        /// The source's name.
        source_name: String,
        /// The record's sequence number.
        seq: u64,
    },
    /// A record of an environment that the source does not serve.
    #[error(
        "source {source_name} serves {enrolled}, but record {seq} belongs to {claimed}: an edge may ship records only for the environment it is enrolled in; to move an edge, give it an empty data directory"
    )]
    NotItsEnvironment {
        /// The source's name.
        source_name: String,
        /// The record's sequence number.
        seq: u64,
        /// The environment in the record.
        claimed: String,
        /// The environment for which the source is enrolled.
        enrolled: EnvironmentName,
    },
    /// A node has started too many new streams while the lake was unreachable.
    #[error(
        "{0} has too many streams: it started too often with an empty disk while the lake was unreachable; give it a persistent data directory, or another name"
    )]
    Streams(String),
    /// The source shipped a different record under a sequence number that is already committed.
    #[error(
        "source {source_name}: record {seq} is in the lake already with different content (committed chain hash {committed}, shipped {shipped}); this source has forked, for instance from a restored disk: give it a new name"
    )]
    Forked {
        /// The source's name.
        source_name: String,
        /// The record's sequence number.
        seq: u64,
        /// The chain hash in the lake.
        committed: ChainHash,
        /// The chain hash as shipped now.
        shipped: ChainHash,
    },
    /// The commit failed; nothing of the batch is in the lake.
    #[error("the lake could not commit: {0}; ship the batch again")]
    Commit(String),
    /// The lake is shutting down.
    #[error("the lake is shutting down; ship the batch again once a lake is running")]
    Stopping,
}

/// An error in opening or writing the lake's files.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// An I/O error on one of the lake's files.
    #[error("{path}: {source}; check that the directory exists and that this user may write it")]
    File {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// An error from the Parquet library.
    #[error("Parquet: {0}")]
    Parquet(#[from] parquet::errors::ParquetError),
    /// An error from the Arrow library.
    #[error("Arrow: {0}")]
    Arrow(#[from] arrow::error::ArrowError),
    /// The state in the table's last commit is unusable.
    #[error("the lake's last commit is damaged ({0}); run `writ audit verify`")]
    State(String),
    /// The table has a format that this build cannot read.
    #[error(
        "{location}: {error}; nothing was written to it. Run the build that wrote it, or give this lake a new data directory and, if it uses a bucket, a new prefix"
    )]
    Format {
        /// The lake's directory, or the bucket's address.
        location: String,
        /// The mismatch.
        error: TableFormatError,
    },
    /// The options both set and lift the same legal hold.
    #[error(
        "`{0}` is in both legal_hold and legal_hold_lifted; remove it from one, in the configuration file or the environment"
    )]
    HeldAndLifted(String),
    /// Another program has written the next commit.
    #[error(
        "_delta_log/{0} was written by another program; ingest is paused until that program is stopped and this file is moved away: only the lake may write its table"
    )]
    Foreign(String),
    /// A bucket request failed or timed out.
    #[error("{object}: {reason}")]
    Bucket {
        /// The requested object.
        object: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The bucket is misconfigured, or belongs to another lake.
    #[error("the bucket `{address}`: {reason}")]
    BucketSetup {
        /// The bucket's address.
        address: String,
        /// The problem and its remedy.
        reason: String,
    },
    /// Another lake has written the next commit or checkpoint to the bucket.
    #[error(
        "another lake has written to {0}, so this one has stopped writing; no acknowledged record is lost. Run only one lake per bucket. If this lake has just replaced one that crashed, the last write of that one arrived late: start this lake again, and it resumes from the bucket"
    )]
    Superseded(String),
    /// The bucket names another lake as its writer.
    #[error("this lake is a standby, because {0} writes to the bucket")]
    NotTheWriter(String),
    /// A checkpoint file is not usable.
    #[error("checkpoint {path}: {reason}; run `writ audit verify`")]
    Checkpoint {
        /// The file's path.
        path: PathBuf,
        /// The problem with the file.
        reason: String,
    },
    /// The key file is not usable.
    #[error("{path}: {reason}")]
    Key {
        /// The file's path.
        path: PathBuf,
        /// The problem with the file.
        reason: String,
    },
    /// The witness policy does not fit the lake.
    #[error("{0}")]
    Witnesses(String),
    /// Tables could not be derived from the records.
    #[error("deriving tables: {0}")]
    Derived(Box<dyn std::error::Error + Send + Sync>),
    /// Another process has the lake's lock.
    #[error("{0} is in use by another lake process; stop that first")]
    InUse(PathBuf),
    /// An erasure was refused.
    #[error("nothing was erased: {0}")]
    NotErased(String),
}

impl From<StoreError> for IngestError {
    /// Hides bucket addresses and responses, because auditors see this error too. The lake's log
    /// has the details.
    fn from(error: StoreError) -> Self {
        Self::Commit(match error {
            StoreError::Bucket { .. } | StoreError::BucketSetup { .. } => {
                "its bucket is not accepting writes".to_owned()
            }
            StoreError::Superseded(_) | StoreError::NotTheWriter(_) => {
                "another lake has written to its bucket".to_owned()
            }
            error => error.to_string(),
        })
    }
}
