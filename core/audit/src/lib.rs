//! Audit records and the structures that make them verifiable.
//!
//! This crate defines the canonical encoding, each source's hash chain, the Merkle tree over a
//! lake's records, signed checkpoints, and the predefined audit questions. It does no I/O, and is
//! shared by the edge, the lake and the offline verifier.

pub mod detachable;
pub mod chain;
pub mod checkpoint;
pub mod codec;
mod encoding;
pub mod facts;
pub mod hot_path;
pub mod keys;
pub mod merkle;
pub mod ocsf;
pub mod questions;
pub mod record;
pub mod retirement;
pub mod bypass_detection;
pub mod signed;
pub mod stream_names;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod record_tests;

pub use detachable::{APART_VERSION, SALT_BYTES, Salt};
pub use chain::{ChainError, ChainHash, ChainState, ChainedRecord, ChainedRecordRef};
pub use checkpoint::{Checkpoint, CheckpointHash, SignedCheckpoint, SourceHead};
pub use codec::DecodeError;
pub use facts::{ColumnFacts, DecisionInputs, EncodedInputs, RecordedFacts, FactsDigest, RelationFacts};
pub use hot_path::{BindValueRef, BindValuesRef, EncodedSession, EncodedStatement, RecordHeader, IntentRef, OutcomeRef, SaltedDigest, encode_facts, encode_intent, encode_intent_apart, encode_outcome};
pub use keys::{KeyError, KeyId, PublicKey, SigningKey};
pub use merkle::{MerkleFrontier, MerkleHash, MerkleError};
pub use record::{
    BindValue, BindValues, RecordBody, ColumnUse, ConnectionRefused, ControlEvent, DecisionKind, StatementEffect,
    RecordGap, Intent, LEFT_OUT_FIELD, OpaquePart, Outcome, ProtocolKind, LakeQuery, Record, RelationUse,
    RetentionRule, SessionClosed, SessionOpened, SessionProfile, SourceStarted, StatementProfile,
    TextValue,
};
pub use retirement::{Retirement, SignedRetirement};
pub use bypass_detection::{LoginRole, ServerDatabase, ServerRoles, ServerSessions};
pub use signed::{SignableContent, SignatureError, Signed};
pub use stream_names::{LONE_ID_BYTES, STREAMS_MAX, is_lone_stream, is_stream_of, lone_stream_name, stream_name};
