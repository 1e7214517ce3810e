//! What all secret stores share: their requests, their errors and a cache.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use reqwest::{Client, RequestBuilder, StatusCode};
use serde_json::Value;
use writ_model::Secret;
use writ_node::http_client::{self, ProxyUse};

/// The timeout of reading one secret, including connecting.
pub(super) const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum response size, in bytes.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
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

/// A phrase that follows the store's name. It never contains a secret.
#[derive(Debug, Clone)]
pub(in crate::upstream) enum StoreError {
    /// The secret does not exist, or access to it is denied. A cached copy is dropped.
    Refused(String),
    /// The store does not work. A cached copy stays in use until its lifetime ends.
    Unavailable(String),
}

/// How long a login can be used.
#[derive(Debug, Clone, Copy)]
pub(in crate::upstream) enum SecretLifetime {
    Unlimited,
    Expires(Duration),
    /// The store will replace it then. A store that is down does not, so the login stays usable.
    Rotates(Duration),
}

pub(in crate::upstream) type StoreAnswer = Result<(StoredLogin, SecretLifetime), StoreError>;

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
            Err(StoreError::Unavailable(format!("did not answer within {RESPONSE_WAIT_MAX:?}")))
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
            (Err(StoreError::Unavailable(reason)), Some(cached)) => {
                tracing::warn!(
                    secret = name,
                    reason,
                    "the secret store is unavailable; using the cached secret"
                );
                (cached.login, cached.expires_at)
            }
            (Err(StoreError::Unavailable(reason) | StoreError::Refused(reason)), _) => {
                (Err(reason), None)
            }
        };
        CacheEntry { login, answered_at: Instant::now(), ttl, expires_at }
    }
}

/// Returns an environment variable, unless it is empty.
pub(super) fn non_empty_env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.is_empty())
}

pub(super) fn build_http_client(url: &str) -> Result<Client, StoreError> {
    http_client::builder(url, None, ProxyUse::ForHttps)
        .map_err(|error| error.to_string())
        .and_then(|it| it.build().map_err(http_client::describe_error))
        .map_err(StoreError::Unavailable)
}

/// Returns a response's status and body. A body that is not JSON is null.
pub(in crate::upstream) async fn fetch_json(
    request: RequestBuilder,
) -> Result<(StatusCode, Value), StoreError> {
    let unreachable = |why: String| StoreError::Unavailable(format!("cannot be reached ({why})"));
    let response =
        request.send().await.map_err(http_client::describe_error).map_err(unreachable)?;
    let status = response.status();
    let body = http_client::read_body(response, RESPONSE_BYTES_MAX)
        .await
        .map_err(|error| unreachable(error.to_string()))?;
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}

/// Returns the error for a cloud provider's response without a secret. `code` is the provider's name for the error.
pub(super) fn provider_error(status: StatusCode, code: &Value) -> StoreError {
    let code =
        code.as_str().filter(|it| it.len() <= 100 && it.bytes().all(|it| it.is_ascii_graphic()));
    let reason =
        format!("returned {status} ({})", code.unwrap_or("the response is not understood"));
    match (status.as_u16(), code) {
        (400 | 401 | 403 | 404, Some(code)) if !code.contains("Throttl") => {
            StoreError::Refused(reason)
        }
        _ => StoreError::Unavailable(reason),
    }
}
