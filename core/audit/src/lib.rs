//! Audit records and the structures that make them verifiable.
//!
//! This crate defines the canonical encoding, each source's hash chain, the Merkle tree over a
//! lake's records, signed checkpoints, and the predefined audit questions. It does no I/O, and is
//! shared by the edge, the lake and the offline verifier.

pub mod bypass_detection;
pub mod chain;
pub mod checkpoint;
pub mod codec;
pub mod detachable;
pub mod disclosure;
mod encoding;
pub mod erasure;
pub mod facts;
pub mod hot_path;
pub mod keys;
pub mod lineage;
pub mod merkle;
pub mod ocsf;
pub mod open_lineage;
pub mod questions;
pub mod record;
pub mod retirement;
pub mod signed;
pub mod stream_names;
pub mod witness;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod record_tests;

pub use bypass_detection::{LoginRole, ServerDatabase, ServerRoles, ServerSessions};
pub use chain::{ChainError, ChainHash, ChainState, ChainedRecord, ChainedRecordRef};
pub use checkpoint::{Checkpoint, CheckpointHash, SignedCheckpoint, SourceHead};
pub use codec::DecodeError;
pub use detachable::{NO_SALT, SALT_BYTES, Salt};
pub use encoding::check_record_version;
pub use facts::{
    ColumnFacts, DecisionInputs, EncodedInputs, FactsDigest, RecordedFacts, RelationFacts,
};
pub use hot_path::{
    BindValueRef, BindValuesRef, EncodedSession, EncodedStatement, IntentRef, OutcomeRef,
    RecordHeader, SaltedDigest, encode_facts, encode_intent, encode_outcome,
};
pub use keys::{CheckpointKeys, KeyError, KeyId, PublicKey, RetiredKey, SigningKey};
pub use merkle::{MerkleError, MerkleFrontier, MerkleHash};
pub use record::{
    BindValue, BindValues, ColumnUse, ConnectionRefused, ControlEvent, DecisionKind, Intent,
    LakeQuery, OpaquePart, Outcome, ProtocolKind, Record, RecordBody, RecordGap,
    RecordedDelegation, RelationUse, RetentionRule, SessionClosed, SessionOpened, SessionProfile,
    SourceStarted, StatementEffect, StatementProfile, TextValue,
};
pub use retirement::{Retirement, SignedRetirement};
pub use signed::{SignableContent, SignatureError, Signed};
pub use stream_names::{
    STREAMS_MAX, UNNUMBERED_ID_BYTES, is_stream_of, is_unnumbered_stream, stream_name,
    unnumbered_stream_name,
};
