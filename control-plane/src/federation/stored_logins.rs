//! The control plane's record of each single sign-on login, in the replicated table of logins (ADR 37).

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use oauth2::RefreshToken;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;
use writ_control_core::ControlState;
use writ_model::config::PrincipalLookup;
use writ_model::{AuthenticationFacts, Epoch, PrincipalId, ProviderName, Timestamp};

use super::{LoginError, encrypt_with_sealer};
use crate::leader::LeaderHandle;
use crate::pki::keys::ControlPlaneKeys;
use crate::raft::{EventBatch, LoginChange, RaftStore};

/// The timeout of a write, after which its outcome is unknown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// One login of a user at an identity provider.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredLogin {
    /// The id of all tokens of this login.
    pub(super) id: String,
    pub(super) provider: ProviderName,
    pub(super) issuer: String,
    pub(super) subject: String,
    pub(super) principal: PrincipalId,
    /// The user's token generation at the login. Revoking all tokens also ends the login (C6).
    pub(super) generation: u64,
    /// The facts of the original login. A refresh is not an authentication.
    pub(super) authentication: AuthenticationFacts,
    pub(super) expires_at: Timestamp,
    /// The epoch at the login. A later step back of the clock ends the login (ADR 35).
    pub(super) epoch: Epoch,
    /// The provider's newest refresh token, if it issues any.
    pub(super) provider_token: Option<RefreshToken>,
    /// True if that token was sent to the provider, and no answer came.
    pub(super) was_interrupted: bool,
    /// The time at which the provider last accepted the user.
    pub(super) confirmed_at: Timestamp,
    /// The time at which the client last got a token.
    pub(super) renewed_at: Timestamp,
    /// The number of the client's newest refresh token.
    pub(super) serial: u64,
}

impl StoredLogin {
    /// Returns true if the login was revoked, alone or with all tokens of its user.
    pub(super) fn is_revoked(&self, state: &ControlState) -> bool {
        let actor = state.resolve_actor_chain(&self.principal);
        actor.map(|actor| actor.token_generation()) != Ok(self.generation)
            || state.is_revoked(&self.id)
    }

    /// Returns true if the login has reached its maximum age, or if a wrong clock has made its age unknown.
    pub(super) fn has_expired(&self, state: &ControlState, now: Timestamp) -> bool {
        let latest_set_back = state.log.clock.set_backs.last();
        latest_set_back.is_some_and(|step| step.epoch > self.epoch) || self.expires_at <= now
    }

    /// Returns the name under which the log records a refusal.
    pub(super) fn label(&self) -> String {
        format!("{} as {}", self.provider, self.principal)
    }
}

/// Reads and writes the table of logins.
pub(super) struct StoredLogins {
    leader: Arc<LeaderHandle>,
    keys: Arc<ControlPlaneKeys>,
    store: Arc<RaftStore>,
    locks: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

fn sealing_purpose(id: &str) -> String {
    format!("stored login {id}")
}

fn storage_error(error: impl std::fmt::Display) -> LoginError {
    LoginError::Internal(format!("the table of logins is not available: {error}"))
}

impl StoredLogins {
    pub(super) fn new(
        leader: Arc<LeaderHandle>,
        keys: Arc<ControlPlaneKeys>,
        store: Arc<RaftStore>,
    ) -> Self {
        Self { leader, keys, store, locks: Mutex::default() }
    }

    /// Waits until no other task is refreshing the login `id`. A provider treats the second use of a refresh token as theft.
    pub(super) async fn lock(&self, id: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(id).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(id.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    pub(super) fn find(&self, id: &str) -> Result<Option<StoredLogin>, LoginError> {
        let sealed = self.store.login(id).map_err(storage_error)?;
        let keys = self.keys.current_key_set();
        Ok(sealed.and_then(|sealed| keys.stored_values.open(&sealing_purpose(id), &sealed)))
    }

    /// Returns all logins, by id.
    pub(super) async fn all(&self) -> Result<BTreeMap<String, StoredLogin>, LoginError> {
        let store = Arc::clone(&self.store);
        let keys = self.keys.current_key_set();
        let read = move || {
            let mut all = BTreeMap::new();
            for (id, sealed) in store.logins().map_err(storage_error)? {
                if let Some(login) = keys.stored_values.open(&sealing_purpose(&id), &sealed) {
                    all.insert(id, login);
                }
            }
            Ok(all)
        };
        tokio::task::spawn_blocking(read).await.map_err(storage_error)?
    }

    pub(super) async fn save(&self, login: &StoredLogin) -> Result<(), LoginError> {
        let keys = self.keys.current_key_set();
        let sealed = encrypt_with_sealer(&keys.stored_values, &sealing_purpose(&login.id), login)?;
        self.write(vec![LoginChange { id: login.id.clone(), sealed: Some(sealed) }]).await
    }

    pub(super) async fn remove(&self, ids: Vec<String>) -> Result<(), LoginError> {
        if ids.is_empty() {
            return Ok(());
        }
        self.write(ids.into_iter().map(|id| LoginChange { id, sealed: None }).collect()).await
    }

    async fn write(&self, login_changes: Vec<LoginChange>) -> Result<(), LoginError> {
        let no_events = EventBatch::new(self.leader.state().last, Vec::new());
        let write = self.leader.raft().client_write(EventBatch { login_changes, ..no_events });
        let written = tokio::time::timeout(WRITE_TIMEOUT, write).await.map_err(storage_error)?;
        written.map(drop).map_err(storage_error)
    }
}
