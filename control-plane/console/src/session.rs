//! Browser sessions. A session keeps the user's tokens in this node's memory, and the browser gets
//! only a random id.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use parking_lot::Mutex;
use writ_model::crypto::Sha256;
use writ_model::{DurationMs, Timestamp};
use writ_proto::v1;

use crate::Console;
use crate::doctor::DoctorRun;
use crate::error::PageResult;
use crate::evidence_export::EvidenceExport;
use crate::lake::LakePool;
use crate::login::{PendingStepUp, WaitingSecret};
use crate::pages::request::impact::RecentUsersLookup;
use crate::query_runs::QueryHistory;

/// The maximum lifetime of a session.
pub(crate) const SESSION_LIFETIME: DurationMs = DurationMs::from_seconds(12 * 60 * 60);
/// The maximum number of sessions per user. A further one ends the oldest.
const SESSIONS_PER_USER_MAX: usize = 16;
/// The name of the session cookie, before [`Console::cookie_name`] qualifies it.
pub(crate) const SESSION_COOKIE: &str = "writ";

/// A token for the control plane, and the means to renew it.
struct SessionTokens {
    token: String,
    /// Empty unless the session comes from single sign-on.
    refresh_token: String,
    /// The middle of the token's lifetime.
    refresh_at: Timestamp,
}

impl SessionTokens {
    fn new(login: v1::FederatedLoginReply, now: Timestamp) -> Self {
        let refresh_at = Timestamp(now.0.midpoint(login.expires_at_micros));
        Self { token: login.token, refresh_token: login.refresh_token, refresh_at }
    }
}

/// The state of one signed-in browser.
pub(crate) struct BrowserSession {
    pub(crate) principal: String,
    /// The identity provider of the login. Empty after a sign-in with a link or a login key.
    pub(crate) provider: String,
    /// The fingerprint of this browser's login key. Empty after any other sign-in.
    pub(crate) key_fingerprint: String,
    /// The token that every form of this session must contain.
    pub(crate) csrf: String,
    /// Not a time of the system clock, which can go back.
    pub(crate) started_at: Instant,
    tokens: Arc<tokio::sync::Mutex<SessionTokens>>,
    pub(crate) lake: LakePool,
    /// The recent users of the tables in the request that was opened last.
    pub(crate) recent_users: Mutex<Option<RecentUsersLookup>>,
    pub(crate) step_up: Mutex<Option<PendingStepUp>>,
    /// The token for database clients that a fresh login has brought, until its page is shown.
    pub(crate) secret: Mutex<Option<WaitingSecret>>,
    pub(crate) queries: Arc<Mutex<QueryHistory>>,
    pub(crate) doctor: Mutex<Option<Arc<DoctorRun>>>,
    pub(crate) export: Mutex<Option<Arc<EvidenceExport>>>,
}

impl BrowserSession {
    fn is_unexpired(&self) -> bool {
        self.started_at.elapsed() < Duration::from_millis(SESSION_LIFETIME.0)
    }

    /// Returns the user's token, and renews it first if that is due.
    pub(crate) async fn fresh_token(&self, console: &Arc<Console>) -> PageResult<String> {
        let mut tokens = Arc::clone(&self.tokens).lock_owned().await;
        if tokens.refresh_token.is_empty() || console.now() < tokens.refresh_at {
            return Ok(tokens.token.clone());
        }

        let console = Arc::clone(console);
        // A refresh token works only once. A browser that disconnects must not lose its successor.
        let renewal = tokio::spawn(async move {
            let request = v1::RefreshLoginRequest { refresh_token: tokens.refresh_token.clone() };
            let reply = console.control_plane_client("").refresh_login(request).await;
            match reply.map(tonic::Response::into_inner) {
                Ok(login) if !login.token.is_empty() => {
                    *tokens = SessionTokens::new(login, console.now())
                }
                Ok(interrupted) => tokens.refresh_token = interrupted.refresh_token,
                // If the provider has ended the login, the control plane refuses the token as well.
                Err(status) => tracing::debug!(%status, "could not renew a console session"),
            }
            tokens.token.clone()
        });
        let token = renewal.await.map_err(|error| tonic::Status::internal(error.to_string()))?;
        Ok(token)
    }

    /// Revokes the session's login, if the console made it. A link shares the login of the CLI.
    pub(crate) async fn log_out(&self, console: &Console) {
        let refresh_token = self.tokens.lock().await.refresh_token.clone();
        if !refresh_token.is_empty()
            && let Err(status) = console
                .control_plane_client("")
                .log_out(v1::RefreshLoginRequest { refresh_token })
                .await
        {
            tracing::warn!(%status, "could not revoke the login of a console session");
        }
    }
}

/// The sessions, by the hash of their id.
#[derive(Default)]
pub(crate) struct SessionStore(Mutex<HashMap<[u8; 32], Arc<BrowserSession>>>);

impl Console {
    /// Starts a session in place of the request's own, and returns the `Set-Cookie` value for it.
    pub(crate) fn start_session(
        &self,
        headers: &HeaderMap,
        login: v1::FederatedLoginReply,
        provider: String,
    ) -> String {
        self.store_session(headers, login, provider, String::new())
    }

    fn store_session(
        &self,
        headers: &HeaderMap,
        login: v1::FederatedLoginReply,
        provider: String,
        key_fingerprint: String,
    ) -> String {
        let id = self.random_secret();
        let now = self.now();

        // If the same user signs in again, the new session inherits the CSRF token and the query
        // history. The forms in the user's other tabs must keep working.
        let ended = self.end_session(headers);
        let previous = ended.filter(|ended| ended.principal == login.principal);
        let (csrf, queries) = match previous {
            Some(previous) => (previous.csrf.clone(), Arc::clone(&previous.queries)),
            None => (self.random_secret(), Arc::default()),
        };

        let session = BrowserSession {
            principal: login.principal.clone(),
            provider,
            key_fingerprint,
            csrf,
            started_at: Instant::now(),
            tokens: Arc::new(SessionTokens::new(login, now).into()),
            lake: LakePool::default(),
            recent_users: Mutex::default(),
            step_up: Mutex::default(),
            secret: Mutex::default(),
            queries,
            doctor: Mutex::default(),
            export: Mutex::default(),
        };

        let mut sessions = self.sessions.0.lock();
        sessions.retain(|_, other| other.is_unexpired());

        // A user who already has the maximum number of sessions loses the oldest.
        let user_sessions =
            sessions.iter().filter(|(_, other)| other.principal == session.principal);
        let is_at_limit = user_sessions.clone().count() >= SESSIONS_PER_USER_MAX;
        let oldest = user_sessions.min_by_key(|(_, other)| other.started_at);
        if is_at_limit && let Some((&oldest_key, _)) = oldest {
            sessions.remove(&oldest_key);
        }

        // Only the browser has the id. The store keeps its hash.
        sessions.insert(Sha256::digest(&id), Arc::new(session));
        self.set_cookie_header(SESSION_COOKIE, &id, SESSION_LIFETIME)
    }

    /// Like [`Self::start_session`], after a sign-in with a link or a login key.
    pub(crate) fn start_session_without_provider(
        &self,
        headers: &HeaderMap,
        v1::LogInReply { principal, token, expires_at_micros, key_fingerprint }: v1::LogInReply,
    ) -> String {
        let login =
            v1::FederatedLoginReply { principal, token, expires_at_micros, ..Default::default() };
        self.store_session(headers, login, String::new(), key_fingerprint)
    }

    fn session_key(&self, headers: &HeaderMap) -> Option<[u8; 32]> {
        self.read_cookie(headers, SESSION_COOKIE).map(Sha256::digest)
    }

    /// Returns the session that the request's cookie names.
    pub(crate) fn session_from_cookie(&self, headers: &HeaderMap) -> Option<Arc<BrowserSession>> {
        let session = self.sessions.0.lock().get(&self.session_key(headers)?).cloned();
        session.filter(|session| session.is_unexpired())
    }

    /// Removes and returns the session that the request's cookie names.
    pub(crate) fn end_session(&self, headers: &HeaderMap) -> Option<Arc<BrowserSession>> {
        self.sessions.0.lock().remove(&self.session_key(headers)?)
    }

    /// Over HTTPS, the `__Host-` prefix keeps sibling hosts from setting the cookie. On loopback,
    /// the port keeps several consoles apart.
    fn cookie_name(&self, name: &str) -> String {
        match self.settings.url.strip_prefix("http://") {
            None => format!("__Host-{name}"),
            Some(address) => format!("{name}-{}", address.rsplit(':').next().unwrap_or_default()),
        }
    }

    /// Returns a `Set-Cookie` value. `Lax` lets a link in a notification open the page directly.
    pub(crate) fn set_cookie_header(&self, name: &str, value: &str, valid: DurationMs) -> String {
        let secure = if self.settings.url.starts_with("https:") { "; Secure" } else { "" };
        let name = self.cookie_name(name);
        let seconds = valid.0 / 1_000;
        format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}")
    }

    pub(crate) fn read_cookie<'h>(&self, headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
        let prefix = format!("{}=", self.cookie_name(name));
        // Another application on this host may have set a cookie that is not ASCII.
        let pairs = headers
            .get_all(header::COOKIE)
            .iter()
            .flat_map(|it| it.as_bytes().split(|b| *b == b';'));
        pairs
            .filter_map(|pair| str::from_utf8(pair).ok())
            .find_map(|pair| pair.trim().strip_prefix(&prefix))
    }
}
