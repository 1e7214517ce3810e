//! Errors that prevent a lake process from starting or serving.

use datafusion::error::DataFusionError;
use writ_lake_store::error::StoreError;

/// Wraps a storage error so that a query can return it.
pub(crate) fn from_store_error(error: StoreError) -> DataFusionError {
    DataFusionError::External(error.into())
}

/// An error that prevents the lake from starting or serving.
#[derive(Debug, thiserror::Error)]
pub enum LakeError {
    /// A storage error.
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
        /// The underlying error.
        source: std::io::Error,
    },
    /// The certificate cannot be used: the lake does not serve without one.
    #[error(
        "TLS: {0}; the lake does not serve without TLS: remove identity.pb from its data directory and enrol again"
    )]
    Tls(String),
    /// The data directory was refused, or enrolment or the configuration watch failed.
    #[error(transparent)]
    Node(#[from] writ_node::NodeError),
    /// The SQL engine could not be set up.
    #[error("SQL: {0}")]
    Sql(#[from] DataFusionError),
    /// The process that runs auditors' SQL could not be set up.
    #[error(
        "the process for auditors' SQL: {0}; check that this user may start processes and write the data directory"
    )]
    SqlProcess(std::io::Error),
}
