//! Audit records and the structures that make them verifiable.
//!
//! This crate defines the canonical encoding, each source's hash chain, the Merkle tree over a
//! lake's records, signed checkpoints, and the predefined audit questions. It does no I/O, and is
//! shared by the edge, the lake and the offline verifier.

pub mod apart;
pub mod chain;
pub mod checkpoint;
pub mod codec;
mod encoding;
pub mod facts;
pub mod intent;
pub mod keys;
pub mod merkle;
pub mod ocsf;
pub mod questions;
pub mod record;
pub mod retirement;
pub mod server;
pub mod signed;
pub mod stream;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod record_tests;

pub use apart::{APART_VERSION, SALT_BYTES, Salt};
pub use chain::{ChainError, ChainHash, ChainState, Framed, FramedRef};
pub use checkpoint::{Checkpoint, CheckpointHash, SignedCheckpoint, SourceHead};
pub use codec::DecodeError;
pub use facts::{ColumnFacts, DecisionInputs, EncodedInputs, Facts, FactsDigest, RelationFacts};
pub use intent::{
    BindValueRef, BindValuesRef, EncodedSession, EncodedStatement, Header, IntentRef, OutcomeRef,
    Seal, encode_facts, encode_intent, encode_intent_apart, encode_outcome,
};
pub use keys::{KeyError, KeyId, PublicKey, SigningKey};
pub use merkle::{Frontier, Hash, MerkleError};
pub use record::{
    BindValue, BindValues, Body, ColumnUse, ConnectionRefused, ControlEvent, DecisionKind, Effect,
    Gap, Intent, LEFT_OUT_FIELD, OpaquePart, Outcome, ProtocolKind, Question, Record, RelationUse,
    RetentionRule, SessionClosed, SessionOpened, SessionProfile, SourceStarted, StatementProfile,
    TextValue,
};
pub use retirement::{Retirement, SignedRetirement};
pub use server::{LoginRole, ServerDatabase, ServerRoles, ServerSessions};
pub use signed::{Canonical, SignatureError, Signed};
pub use stream::{
    LONE_ID_BYTES, STREAMS_MAX, is_lone_stream, is_stream_of, lone_stream_name, stream_name,
};
