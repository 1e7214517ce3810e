//! The interfaces between planes: generated gRPC messages and services, and fail-closed conversions
//! to the model.

mod alerts;
pub mod approvals;
mod channels;
pub mod chunking;
pub mod classification_reports;
pub mod convert;
mod delegations;
mod disclosures;
mod flows;
pub mod logins;
pub mod passwords;
pub mod redaction;
mod reviews;
pub mod session_credentials;

/// Generated from `writ/v1/*.proto`.
#[allow(missing_docs, clippy::all, unreachable_pub, rust_2018_idioms)]
pub mod v1 {
    tonic::include_proto!("writ.v1");
}

/// The largest gRPC message either side accepts, in bytes.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The encoded `FileDescriptorSet` of [`v1`], with its comments.
pub static DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The key of the metadata with which the refusal of an unknown tag names the tag that was probably meant.
pub const SUGGESTED_TAG_METADATA_KEY: &str = "writ-suggested-tag-bin";

/// The most unreachable databases that an edge reports.
pub const UNREACHABLE_DATABASES_MAX: usize = 100;

impl v1::EdgeStatus {
    /// Returns whether the edge has read a database's catalog, or `None` if it has more unreachable
    /// databases than it reports.
    #[must_use]
    pub fn has_reached(&self, database: &str) -> Option<bool> {
        if self.unreachable_databases.iter().any(|listed| listed == database) {
            return Some(false);
        }
        (self.unreachable_databases.len() < UNREACHABLE_DATABASES_MAX).then_some(true)
    }
}
