//! Tests of ingest, storage, retention and verification.

pub(crate) mod bucket;
pub(crate) mod clocks;
pub(crate) mod derived;
pub(crate) mod erasure;
pub(crate) mod forged_metadata;
pub(crate) mod ingest;
pub(crate) mod log_snapshots;
pub(crate) mod merges;
pub(crate) mod partial_verification;
pub(crate) mod publication;
pub(crate) mod read_back;
pub(crate) mod redaction;
pub(crate) mod retention;
pub(crate) mod standby;
pub(crate) mod tamper;
pub(crate) mod versions;
