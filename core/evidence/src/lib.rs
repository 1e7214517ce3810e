//! Builds and verifies evidence packs for auditors.
//!
//! A pack contains audit records with a proof of completeness, population tables, test results and a report. Everything
//! is derived deterministically from the records, so a verifier can re-create it offline. This crate performs no I/O of
//! its own: callers supply readers and writers.

pub mod anchor;
pub mod checkpoints;
pub mod checks;
pub mod derivations;
pub mod details;
pub mod evidence;
mod fedramp;
mod fold;
pub mod framework;
pub mod leavers;
pub mod merkle;
pub mod moment;
pub mod options;
mod oscal;
pub mod pack;
pub mod record_line;
mod redaction;
mod report;
pub mod responses;
pub mod sample;
pub mod tables;
pub mod text;
pub mod verify;

pub use anchor::Anchor;
pub use checkpoints::{CheckpointRange, IntegrityError};
pub use evidence::Evidence;
pub use fold::{DailyResult, FoldError};
pub use framework::Framework;
pub use moment::Moment;
pub use options::{ExportOptions, Thresholds};
pub use pack::{PackWriter, StoredRecord};
pub use redaction::RedactedKind;
