//! Random ids and secrets, and the id of the request that a task serves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use writ_control_core::ActorName;
use writ_model::crypto::Sha256;
use writ_model::{Secret, Timestamp};

/// Fills a buffer with random bytes.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) + Send + Sync>;

/// A generator of ids and secrets.
#[derive(Clone)]
pub(crate) struct IdGenerator {
    pub(crate) random: RandomSource,
}

impl IdGenerator {
    /// Returns `prefix-` followed by a ULID, which sorts by time and is unique without
    /// coordination.
    pub(crate) fn new_id(&self, prefix: &str, now: Timestamp) -> String {
        let mut bytes = [0; 16];
        (self.random)(&mut bytes);
        let millis = u64::try_from(now.0 / 1_000).unwrap_or(0);
        let ulid = ulid::Ulid::from_parts(millis, u128::from_be_bytes(bytes));
        format!("{prefix}-{}", ulid.to_string().to_lowercase())
    }

    /// Returns `prefix-` followed by 256 random bits in hex.
    pub(crate) fn new_secret(&self, prefix: &str) -> String {
        let mut bytes = [0; 32];
        (self.random)(&mut bytes);
        format!("{prefix}-{}", hex::encode(bytes))
    }
}

tokio::task_local! {
    /// The request that the current task serves. Its commands take effect once, even if the request
    /// is retried.
    pub(crate) static REQUEST: RequestId;
}

/// Two values that are the same for each attempt of a request, and differ for any other request.
#[derive(Debug, Clone)]
pub(crate) struct RequestDigest {
    /// The deduplication key. The Raft log stores it.
    key: String,
    /// The input of the secrets that the request generates. C6: it cannot be computed from `key`,
    /// so a node's disk does not reveal invitations or SCIM tokens.
    secret_seed: Secret<[u8; 32]>,
}

impl RequestDigest {
    /// Finishes `hash`, which has been given the whole request.
    pub(crate) fn from_hasher(hash: Sha256) -> Self {
        let secret_seed = Secret::new(hash.clone().chain_update("secret seed").finalize());
        Self { key: hex::encode(hash.finalize()), secret_seed }
    }

    /// Ties the digest to the request's id if that stands for an idempotency key, which no other request may use.
    pub(crate) fn with_idempotency_key(mut self, request_id: &str) -> Self {
        if request_id.starts_with(IDEMPOTENCY_PREFIX) {
            self.key = format!(
                "{}{IDEMPOTENCY_SCOPE_SEPARATOR}{}",
                hex::encode(Sha256::digest(request_id)),
                self.key
            );
        }
        self
    }
}

/// The id of a request, with a counter of the commands that it has submitted.
#[derive(Debug, Clone)]
pub(crate) struct RequestId(Arc<RequestIdState>);

#[derive(Debug)]
struct RequestIdState {
    request: RequestDigest,
    command_count: AtomicU32,
    has_written: AtomicBool,
}

impl RequestId {
    pub(crate) fn new(id: &RequestDigest) -> Self {
        let request = id.clone();
        let command_count = AtomicU32::new(0);
        Self(Arc::new(RequestIdState {
            request,
            command_count,
            has_written: AtomicBool::new(false),
        }))
    }

    /// Returns the input of the secrets that the request generates.
    pub(crate) fn secret_seed(&self) -> &[u8] {
        self.0.request.secret_seed.expose()
    }

    pub(crate) fn mark_events_committed(&self) {
        self.0.has_written.store(true, Ordering::Relaxed);
    }

    /// Returns true if the request has committed events, which proves that this node was the
    /// leader.
    pub(crate) fn has_committed_events(&self) -> bool {
        self.0.has_written.load(Ordering::Relaxed)
    }

    /// Gives the next command the key of the last one, which was refused.
    pub(crate) fn reuse_last_dedup_key(&self) {
        self.0.command_count.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the deduplication key of the request's next command. C6: it includes the actor, so
    /// that nobody can obtain the result of another actor's request.
    pub(crate) fn next_dedup_key(&self, actor: &ActorName) -> String {
        let number = self.0.command_count.fetch_add(1, Ordering::Relaxed);
        format!("{actor} {} {number}", self.0.request.key)
    }
}

const IDEMPOTENCY_PREFIX: &str = "idempotency-";
/// The end of the part of a deduplication key that stands for an actor's idempotency key. No name contains it.
const IDEMPOTENCY_SCOPE_SEPARATOR: char = '\n';

/// Returns the request id that stands for a client's idempotency key.
pub(crate) fn request_id_for_idempotency_key(key: &[u8]) -> String {
    format!("{IDEMPOTENCY_PREFIX}{}", hex::encode(Sha256::digest(key)))
}

/// Splits a deduplication key into its idempotency key, with its actor, and the digest of its request.
pub(crate) fn split_dedup_key(key: &str) -> Option<(&str, &str)> {
    let (scope, rest) = key.split_once(IDEMPOTENCY_SCOPE_SEPARATOR)?;
    Some((scope, rest.split(' ').next()?))
}
