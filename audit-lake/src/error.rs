//! Errors of the lake, one enum per operation, each with its next step.

use std::path::PathBuf;

use writ_audit::{ChainError, ChainHash, DecodeError};
use writ_model::EnvironmentName;

/// Why records were not taken in.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IngestError {
    /// The batch does not follow what the lake has of this source (L1).
    #[error("source {source_name}: {error}")]
    Chain {
        /// Whose records.
        source_name: String,
        /// What is wrong.
        error: ChainError,
    },
    /// A record's bytes are not canonical.
    #[error("source {source_name}, record {seq}: {error}")]
    Malformed {
        /// Whose record.
        source_name: String,
        /// Which record.
        seq: u64,
        /// What is wrong.
        error: DecodeError,
    },
    /// A record says that it is another source's or another number.
    #[error(
        "source {source_name}, record {seq}: its bytes say source `{said_source}`, record {said_seq}; ship it as what it is"
    )]
    Mislabelled {
        /// As shipped.
        source_name: String,
        /// As shipped.
        seq: u64,
        /// As its bytes say.
        said_source: String,
        /// As its bytes say.
        said_seq: u64,
    },
    /// An event of the control plane, or a question to the lake, from somebody else.
    #[error(
        "source {source_name}, record {seq} says what happened elsewhere: only the control plane's nodes ship its events, and only the lake \
         says what it was asked"
    )]
    NotItsEvent {
        /// Whose record.
        source_name: String,
        /// Which record.
        seq: u64,
    },
    /// A record of an environment that the source does not serve.
    #[error(
        "source {source_name} serves {serves}, and record {seq} is of {said}: an edge writes of the environment that it is enrolled for; \
         one that begins anew elsewhere needs an empty data directory"
    )]
    NotItsEnvironment {
        /// Whose record.
        source_name: String,
        /// Which record.
        seq: u64,
        /// As its bytes say.
        said: String,
        /// As the control plane says.
        serves: EnvironmentName,
    },
    /// It has begun anew too often while the lake was away.
    #[error(
        "{0} has too many streams: it began so often with an empty disk while the lake was away; give it a data directory that stays, or \
         another name"
    )]
    Streams(String),
    /// The source ships another record under a number that the lake has already.
    #[error(
        "source {source_name}: record {seq} is in the lake already with another content (its chain hash there is \
         {committed}, here {shipped}); this source has forked, for instance from a restored disk: give it a new name"
    )]
    Forked {
        /// Whose record.
        source_name: String,
        /// Which record.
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
    #[error("the lake is shutting down; ship the batch again to the next one")]
    Stopping,
}

/// Why the lake cannot open or write its files.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file of the lake.
    #[error("{path}: {source}; check that the directory exists and that this user may write it")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Parquet.
    #[error("Parquet: {0}")]
    Parquet(#[from] parquet::errors::ParquetError),
    /// Arrow.
    #[error("Arrow: {0}")]
    Arrow(#[from] arrow::error::ArrowError),
    /// What the table's last commit says of itself is not usable.
    #[error("the lake's last commit is damaged ({0}); run `writ audit verify`")]
    State(String),
    /// The options say both of one legal hold.
    #[error(
        "`{0}` is in legal_hold and in legal_hold_lifted; take it out of one, in the file or the variables"
    )]
    HeldAndLifted(String),
    /// Somebody else has written the commit that was due.
    #[error(
        "_delta_log/{0} was written by another program; nothing is taken in until that program is stopped and this file is moved \
         away: only the lake may write its table"
    )]
    Foreign(String),
    /// The bucket does not answer, or says no.
    #[error("{object}: {reason}")]
    Bucket {
        /// What was asked for.
        object: String,
        /// What came of it.
        reason: String,
    },
    /// The bucket is not one for this lake.
    #[error("the bucket `{address}`: {reason}")]
    BucketSetup {
        /// Which.
        address: String,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// Another process has written the commit or the checkpoint that was due.
    #[error(
        "another lake has written to {0}, so this one writes no more; nothing that was acknowledged is lost. Run one lake on a bucket: the \
         one that is started goes on from what is there"
    )]
    Superseded(String),
    /// A checkpoint file is not usable.
    #[error("checkpoint {path}: {reason}; run `writ audit verify`")]
    Checkpoint {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The key file is not usable.
    #[error("{path}: {reason}")]
    Key {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// Tables could not be derived from the records.
    #[error("deriving tables: {0}")]
    Derived(datafusion::error::DataFusionError),
    /// Another process has the lake's lock.
    #[error("{0} is in use by another lake process; stop that first")]
    InUse(PathBuf),
    /// Texts may not be erased.
    #[error("nothing is erased: {0}")]
    NotErased(String),
}

impl From<StoreError> for IngestError {
    /// Auditors hear it too: where the bucket is, and what it says, is for the lake's log.
    fn from(error: StoreError) -> Self {
        Self::Commit(match error {
            StoreError::Bucket { .. } => "its bucket takes nothing at the moment".to_owned(),
            StoreError::Superseded(_) => "another lake has written to its bucket".to_owned(),
            error => error.to_string(),
        })
    }
}

impl From<StoreError> for datafusion::error::DataFusionError {
    fn from(error: StoreError) -> Self {
        Self::External(error.into())
    }
}

/// Why the lake cannot start or serve.
#[derive(Debug, thiserror::Error)]
pub enum LakeError {
    /// Its files.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A port cannot be listened on.
    #[error(
        "cannot listen on {address}: {source}; stop what uses the port, or set another `{option}`"
    )]
    Listen {
        /// The address.
        address: String,
        /// The option that sets it.
        option: &'static str,
        /// Why not.
        source: std::io::Error,
    },
    /// The certificate cannot be used: the lake does not serve without one.
    #[error(
        "TLS: {0}; the lake does not serve without TLS: remove identity.pb from its data directory and enrol again"
    )]
    Tls(String),
    /// Enrolment, or the configuration to follow.
    #[error(transparent)]
    Node(#[from] writ_proto::node::NodeError),
    /// One of `workers` is no address.
    #[error(
        "`{0}` in `workers` is no address; write HOST:PORT, with a name that the worker has in its `host_names`"
    )]
    Worker(String),
    /// A worker does not find the lake's files.
    #[error(
        "{0} has no records/ and derived/; mount the `tables` of the lake's data directory there, to be read only"
    )]
    NoTables(PathBuf),
    /// The SQL engine could not be set up.
    #[error("SQL: {0}")]
    Sql(#[from] datafusion::error::DataFusionError),
    /// The process that runs auditors' SQL could not be set up.
    #[error(
        "the process for auditors' SQL: {0}; check that this user may start processes and write the data directory"
    )]
    SqlProcess(std::io::Error),
}
