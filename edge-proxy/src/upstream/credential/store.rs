//! The logins that secret stores return, and a cache of them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use writ_model::Secret;
use writ_node::secrets::store::{RESPONSE_WAIT_MAX, SecretStoreError};

/// The time after which a store is asked again. A shorter lifetime reduces it.
const SECRET_CACHE_TTL: Duration = Duration::from_secs(60);
/// The maximum number of cached secrets.
const SECRETS_MAX: usize = 4_096;

/// A password, and its user if the source names one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::upstream) struct StoredLogin {
    pub(in crate::upstream) username: Option<String>,
    pub(in crate::upstream) password: Secret<String>,
}

impl StoredLogin {
    pub(in crate::upstream) fn new(username: Option<&str>, password: &str) -> Self {
        Self { username: username.map(str::to_owned), password: Secret::new(password.to_owned()) }
    }
}

/// How long a login can be used.
#[derive(Debug, Clone, Copy)]
pub(in crate::upstream) enum SecretLifetime {
    Unlimited,
    Expires(Duration),
    /// The store will replace it then. A store that is down does not, so the login stays usable.
    Rotates(Duration),
}

pub(in crate::upstream) type StoreAnswer = Result<(StoredLogin, SecretLifetime), SecretStoreError>;

#[derive(Debug)]
struct CacheEntry {
    login: Result<StoredLogin, String>,
    answered_at: Instant,
    ttl: Duration,
    expires_at: Option<Instant>,
}

impl CacheEntry {
    fn is_usable(&self) -> bool {
        self.login.is_ok() && self.expires_at.is_none_or(|end| Instant::now() < end)
    }
}

/// The secrets that were read recently, by name.
#[derive(Debug, Default)]
pub(in crate::upstream) struct SecretCache(
    parking_lot::Mutex<HashMap<String, Arc<tokio::sync::Mutex<Option<CacheEntry>>>>>,
);

impl SecretCache {
    /// Returns a secret. Runs `read` if the cached copy is stale or `bypass_cache` is true.
    /// Concurrent callers share one read.
    pub(in crate::upstream) async fn get_or_fetch(
        &self,
        name: &str,
        bypass_cache: bool,
        read: impl Future<Output = StoreAnswer>,
    ) -> Result<StoredLogin, String> {
        let asked_at = Instant::now();

        // Each secret has a slot with its own lock. A cache that has grown too large is emptied.
        let shared_slot = {
            let mut slots = self.0.lock();
            if slots.len() >= SECRETS_MAX {
                slots.clear();
            }
            Arc::clone(slots.entry(name.to_owned()).or_default())
        };

        // The slot stays locked during a read. A caller that waited for the lock uses that answer.
        let mut slot = shared_slot.lock().await;
        if let Some(entry) = slot.as_ref() {
            let was_read_meanwhile = entry.answered_at > asked_at;
            let is_fresh = entry.is_usable() && entry.answered_at.elapsed() < entry.ttl;
            if was_read_meanwhile || (is_fresh && !bypass_cache) {
                return entry.login.clone();
            }
        }

        // Ask the secret store, and cache its answer even if that is an error.
        let answer = tokio::time::timeout(RESPONSE_WAIT_MAX, read).await.unwrap_or_else(|_| {
            Err(SecretStoreError::Unavailable(format!(
                "did not answer within {RESPONSE_WAIT_MAX:?}"
            )))
        });
        let entry = Self::entry_for_answer(name, answer, asked_at, slot.take());
        slot.insert(entry).login.clone()
    }

    /// Returns the cache entry that replaces `previous` after the secret store has given `answer`.
    ///
    /// The entry has two time limits. After `ttl`, the store is asked again. After `expires_at`,
    /// the secret itself is invalid, and cannot be used even if the store is unavailable.
    fn entry_for_answer(
        name: &str,
        answer: StoreAnswer,
        asked_at: Instant,
        previous: Option<CacheEntry>,
    ) -> CacheEntry {
        // An answer is cached at most until the secret's next rotation.
        let ttl = match answer {
            Ok((_, SecretLifetime::Rotates(after))) => after.min(SECRET_CACHE_TTL),
            _ => SECRET_CACHE_TTL,
        };

        let (login, expires_at) = match (answer, previous.filter(CacheEntry::is_usable)) {
            (Ok((login, SecretLifetime::Expires(after))), _) => {
                (Ok(login), asked_at.checked_add(after))
            }
            (Ok((login, SecretLifetime::Unlimited | SecretLifetime::Rotates(_))), _) => {
                (Ok(login), None)
            }
            // The cached copy survives an outage of the store, but not a refusal.
            (Err(SecretStoreError::Unavailable(reason)), Some(cached)) => {
                tracing::warn!(
                    secret = name,
                    reason,
                    "the secret store is unavailable; using the cached secret"
                );
                (cached.login, cached.expires_at)
            }
            (Err(SecretStoreError::Unavailable(reason) | SecretStoreError::Refused(reason)), _) => {
                (Err(reason), None)
            }
        };
        CacheEntry { login, answered_at: Instant::now(), ttl, expires_at }
    }
}
