//! The registry of open sessions. It routes cancel requests, revocations and broadcasts to them.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use writ_audit::SessionProfile;
use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{
    ActivitySnapshot, ApprovalUpdate, CancelRequest, EndReason, FIRST_PROCESS_ID,
    OwnSessionPredicate, StopRequest,
};
use writ_model::config::EdgeConfig;
use writ_model::login::CertificateLogin;
use writ_model::{PrincipalId, Secret, SessionId, Timestamp};
use writ_proto::{session_credentials, v1};

use crate::identity::CurrentConfigFn;
use crate::identity::verified::{VerifiedIdentity, client_cas};
use crate::limits::new_cancel_limiter;
use crate::open_sessions::mailbox::EventSender;

/// An event that a session receives from outside its two sockets.
#[derive(Debug)]
pub enum SessionEvent {
    /// The client sent a cancel request on another connection. The requester waits until the sender
    /// is dropped.
    Cancel(oneshot::Sender<()>),
    /// The result of something that the session's engine asked for.
    Reply(EffectReply),
    /// The session may have reached one of its time limits.
    TimeLimit,
    /// An update on the approval request for the statement with this number.
    Approval(u64, ApprovalUpdate),
    /// A request for the session's current activity.
    Describe(mpsc::UnboundedSender<ActivityReport>),
    /// The session's principal or credential was revoked.
    Revoked,
    /// The configuration has changed or temporary access has ended, so a running statement may have lost its access.
    Recheck,
    /// The time that a `Recheck` left to a short write is over.
    GraceEnded,
    /// The session ends, because its audit records cannot be synced.
    SyncFailed,
    /// A principal terminated the session, or the control plane removed the edge.
    Killed(Arc<TerminationNotice>),
    /// The edge is draining or shutting down. The session should end as soon as it is idle.
    Drain,
    /// The drain was cancelled.
    Resume,
    /// The session must end. A second such event also ends its wait for a commit.
    Kill,
}

/// The result of an effect of a session's core. The event loop passes it to the engine unchanged.
#[derive(Debug)]
pub enum EffectReply {
    /// The planner's row estimate is ready.
    Estimate(Option<u64>),
    /// The dry run with this number is over.
    DryRun(u64, Box<writ_model::approval::impact::DryRunResult>),
    /// The delay of a rate-limited statement has elapsed.
    Wake,
    /// A cancel request that the session itself sent to the server has finished.
    CancelSent,
    /// The link and the history of a request for a later run. It precedes the request's first update.
    RequestDetails(Box<writ_enforcement::RequestDetails>),
    /// The database's catalog was reloaded.
    DatabaseFresh,
    /// Reloading the database's catalog failed.
    DatabaseUnread,
    /// The session ends if its client has not rolled back after a COMMIT or ROLLBACK that could not be recorded.
    RollbackOverdue,
}

/// A session's report of its current activity.
#[derive(Debug, Clone)]
pub struct ActivityReport {
    /// The session's id.
    pub session: SessionId,
    /// The session's current activity.
    pub activity: ActivitySnapshot,
    /// The time at which its statement began to wait for approval, if it is waiting.
    pub held_since: Option<Timestamp>,
}

/// Who ended a session, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminationNotice {
    /// The principal that ended the session, or "the control plane".
    pub ended_by: String,
    /// The stated reason.
    pub reason: String,
    /// The number of the event in the control plane's log, if there is one.
    pub event: Option<u64>,
    /// The hint for the client.
    pub next_step: &'static str,
}

impl fmt::Display for TerminationNotice {
    /// Formats the reason as it appears in the session's audit record.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {}: {}", EndReason::Killed.as_str(), self.ended_by, self.reason)
    }
}

/// A handle to an open session, with its identity and its mailbox.
#[derive(Clone)]
pub struct SessionHandle {
    /// The cancel key. It comes from a secure random source.
    pub cancel_key: Secret<Vec<u8>>,
    /// The client's verified identity and credential.
    pub identity: Arc<VerifiedIdentity>,
    /// The session's profile, as it appears in audit records.
    pub profile: Arc<SessionProfile>,
    /// The time at which the session opened.
    pub opened_at: Timestamp,
    /// The session's mailbox.
    pub events: EventSender,
}

/// A registry entry.
struct RegistryEntry {
    handle: SessionHandle,
    cancels: TokenBucket,
}

/// The outcome of a cancel request. It is not reported to the client.
#[derive(Debug)]
pub enum CancelDelivery {
    /// The session was notified. The receiver completes once the server has the request, or if
    /// there was nothing to cancel.
    Told(oneshot::Receiver<()>),
    /// The process id is unknown, or the key is wrong.
    InVain,
    /// The session's cancel rate limit was exceeded. An earlier request is already cancelling the
    /// statement.
    TooMany,
}

/// The registry of open sessions.
#[derive(Default)]
pub struct SessionRegistry {
    next_process_id: AtomicI32,
    open: Mutex<HashMap<i32, RegistryEntry>>,
    /// The client certificate rule at the last sweep.
    last_certificate_rule: Mutex<Option<CertificateLogin>>,
    /// Revocations that arrived before the configuration that contains them.
    early_revocations: Mutex<Vec<v1::Revocation>>,
}

/// A guard that keeps a session in the registry until it is dropped.
pub struct SessionRegistration {
    sessions: Arc<SessionRegistry>,
    /// The process id that the client receives.
    pub process_id: i32,
}

impl Drop for SessionRegistration {
    fn drop(&mut self) {
        self.sessions.open.lock().remove(&self.process_id);
    }
}

impl SessionRegistry {
    /// Registers a session. Returns `None` if its credential was revoked after authentication.
    ///
    /// A new configuration takes effect before its sweep, and this function reads the configuration
    /// after it registers the session. One of the two checks therefore sees every revocation (C6).
    pub(crate) fn register(
        self: &Arc<Self>,
        reach: SessionHandle,
        newest: CurrentConfigFn<'_>,
    ) -> Option<SessionRegistration> {
        let proven = Arc::clone(&reach.identity);
        let place = self.insert_session(reach);
        // Check early revocations before the configuration. One is dropped only after the
        // configuration contains it.
        let is_its = |revoked: &v1::Revocation| {
            proven.principal_and_token_ids().any(|own| own == revoked.credential)
        };
        let is_revoked = self.early_revocations.lock().iter().any(is_its);
        newest()
            .is_some_and(|config| !is_revoked && proven.is_valid_under(&config))
            .then_some(place)
    }

    fn insert_session(self: &Arc<Self>, handle: SessionHandle) -> SessionRegistration {
        let mut open = self.open.lock();
        let process_id = loop {
            let id =
                self.next_process_id.fetch_add(1, Ordering::Relaxed) & i32::MAX | FIRST_PROCESS_ID;
            if !open.contains_key(&id) {
                break id;
            }
        };
        open.insert(process_id, RegistryEntry { handle, cancels: new_cancel_limiter() });
        SessionRegistration { sessions: Arc::clone(self), process_id }
    }

    /// Cancels the running statement of the session with this key. A wrong key is silently ignored.
    pub fn cancel(&self, request: &CancelRequest, now: Timestamp) -> CancelDelivery {
        let open = self.open.lock();
        let Some(RegistryEntry { handle, cancels }) = open.get(&request.process_id) else {
            return CancelDelivery::InVain;
        };
        // Compare the whole key in constant time. A prefix must not match.
        let key = handle.cancel_key.expose();
        let given = request.key.expose();
        if aws_lc_rs::constant_time::verify_slices_are_equal(key, given).is_err() {
            return CancelDelivery::InVain;
        }
        // Rate limited, because each request opens a database connection.
        if !cancels.try_take_token(now) {
            return CancelDelivery::TooMany;
        }
        let (done, over) = oneshot::channel();
        let _ = handle.events.send(SessionEvent::Cancel(done));
        CancelDelivery::Told(over)
    }

    /// Returns a test for whether [`Self::stop_own_session`] would find a session of `principal` under a process id.
    pub fn session_ownership_check(
        self: &Arc<Self>,
        principal: PrincipalId,
    ) -> OwnSessionPredicate {
        let sessions = Arc::clone(self);
        Box::new(move |process_id| {
            let open = sessions.open.lock();
            open.get(&process_id)
                .is_some_and(|open| open.handle.identity.depends_on_principal(&principal))
        })
    }

    /// Cancels the running statement of a session, or terminates the session, as `principal` has
    /// asked in `stop`. `statement` is the SQL command that asked, which is recorded as the reason.
    ///
    /// A principal may stop only sessions whose access depends on it: its own, and those that act
    /// on its behalf or use its tokens. Returns false if the process id is not that of such a
    /// session.
    pub fn stop_own_session(
        &self,
        principal: &PrincipalId,
        stop: StopRequest,
        statement: &str,
        now: Timestamp,
    ) -> bool {
        let open_sessions = self.open.lock();
        let Some(RegistryEntry { handle, cancels }) = open_sessions.get(&stop.process_id) else {
            return false;
        };
        if !handle.identity.depends_on_principal(principal) {
            return false;
        }

        // A termination ends the session. Otherwise, only its running statement is cancelled.
        if stop.terminates {
            let ended_by = principal.to_string();
            let reason = statement.to_owned();
            let next_step = "connect again";
            let notice = TerminationNotice { ended_by, reason, event: None, next_step };
            return handle.events.send(SessionEvent::Killed(Arc::new(notice))).is_ok();
        }

        // If the rate limit is exceeded, an earlier request is already cancelling the statement.
        if !cancels.try_take_token(now) {
            return true;
        }

        // The caller does not wait for the cancellation, so the receiver is dropped.
        let (done, _) = oneshot::channel();
        handle.events.send(SessionEvent::Cancel(done)).is_ok()
    }

    /// Ends the sessions of `principal`, those that act on its behalf, and those that use a token
    /// that it issued.
    pub fn end_sessions_depending_on(&self, principal: &PrincipalId) {
        for RegistryEntry { handle, .. } in
            self.open.lock().values().filter(|o| o.handle.identity.depends_on_principal(principal))
        {
            let _ = handle.events.send(SessionEvent::Revoked);
        }
    }

    /// Ends the sessions that depend on a revoked principal or token. Refuses new ones until the
    /// configuration with that revocation arrives.
    pub(crate) fn apply_revocation_before_config(
        &self,
        revocation: v1::Revocation,
        newest: CurrentConfigFn<'_>,
    ) {
        let credential = revocation.credential.clone();
        let epoch = revocation.epoch;
        {
            let mut ahead = self.early_revocations.lock();
            // The configuration has already arrived, and its sweep has ended these sessions.
            if newest().is_some_and(|config| config.epoch.0 >= epoch) {
                return;
            }
            ahead.push(revocation);
        }
        for (proven, events) in self.snapshot() {
            if proven.principal_and_token_ids().any(|own| own == credential) {
                let _ = events.send(SessionEvent::Revoked);
            }
        }
    }

    /// Returns digests of the principals and tokens that open sessions depend on, for the
    /// heartbeat.
    #[must_use]
    pub fn credential_digests(&self) -> Vec<u32> {
        let all = self.snapshot();
        let all = all.iter().flat_map(|(proven, _)| proven.principal_and_token_ids());
        session_credentials::sort_dedup_truncate(
            all.map(|credential| session_credentials::fnv1a_hash(&credential)).collect(),
        )
    }

    /// Returns the single sign-on logins that have open sessions, for the heartbeat (ADR 37).
    #[must_use]
    pub fn single_sign_on_logins(&self) -> Vec<String> {
        let all = self.snapshot();
        let logins: std::collections::BTreeSet<&str> =
            all.iter().filter_map(|(proven, _)| proven.single_sign_on_login()).collect();
        logins
            .into_iter()
            .take(session_credentials::REPORTED_LOGINS_MAX)
            .map(str::to_owned)
            .collect()
    }

    /// Returns a snapshot of the sessions, so that the caller can iterate without holding the lock.
    fn snapshot(&self) -> Vec<(Arc<VerifiedIdentity>, EventSender)> {
        let open = self.open.lock();
        open.values().map(|o| (Arc::clone(&o.handle.identity), o.handle.events.clone())).collect()
    }

    /// Ends the sessions that `config` no longer admits, even if the edge missed the revocation
    /// message (E5). This includes principals that were disabled and then enabled again.
    pub fn end_revoked_sessions(&self, config: &EdgeConfig) {
        let rule = config.environment.as_ref().and_then(|e| e.logins.certificates.clone());
        // Verifying a chain takes about 100 µs, so do it only if the rule changed, and outside the
        // lock.
        let is_new =
            std::mem::replace(&mut *self.last_certificate_rule.lock(), rule.clone()) != rule;
        let cas = is_new.then(|| client_cas(config));
        self.early_revocations.lock().retain(|revocation| revocation.epoch > config.epoch.0);
        for (proven, events) in self.snapshot() {
            let is_trusted =
                cas.as_ref().is_none_or(|cas| proven.is_certificate_trusted(cas.as_ref()));
            if !is_trusted || !proven.are_principals_active(config) {
                let _ = events.send(SessionEvent::Revoked);
            }
        }
    }

    /// Asks the session with this id, or all sessions if `session` is empty, to send their activity
    /// to `answers`. Returns the sessions that were asked.
    pub fn request_activity(
        &self,
        session: &str,
        answers: &mpsc::UnboundedSender<ActivityReport>,
    ) -> Vec<SessionHandle> {
        let open = self.open.lock();
        let wanted = |reach: &&SessionHandle| {
            session.is_empty() || reach.profile.session.as_str() == session
        };
        let asked: Vec<SessionHandle> =
            open.values().map(|open| &open.handle).filter(wanted).cloned().collect();
        for reach in &asked {
            // A session that is ending does not reply, and is listed without its activity.
            let _ = reach.events.send(SessionEvent::Describe(answers.clone()));
        }
        asked
    }

    /// Terminates one session. Returns false if no session has this id.
    pub fn kill(&self, session: &SessionId, killed: &Arc<TerminationNotice>) -> bool {
        let open = self.open.lock();
        let found =
            open.values().map(|open| &open.handle).find(|reach| reach.profile.session == *session);
        found.is_some_and(|reach| {
            reach.events.send(SessionEvent::Killed(Arc::clone(killed))).is_ok()
        })
    }

    /// Sends an event to every session.
    pub fn broadcast(&self, event: impl Fn() -> SessionEvent) {
        for RegistryEntry { handle, .. } in self.open.lock().values() {
            let _ = handle.events.send(event());
        }
    }

    /// Returns the number of open sessions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.open.lock().len()
    }
}

/// Sessions for tests.
#[cfg(test)]
pub(crate) mod testing {
    use writ_model::Principal;

    use super::*;
    use crate::open_sessions::mailbox::{EventReceiver, mailbox};

    pub(crate) fn config_with_principal(who: &str, disabled: bool) -> EdgeConfig {
        let id: PrincipalId = who.parse().expect("an id");
        let principal = Principal {
            id: id.clone(),
            display_name: who.to_owned(),
            groups: [].into(),
            on_behalf_of: None,
            disabled,
            token_generation: 0,
            temporary: Vec::new(),
        };
        EdgeConfig { principals: [(id, principal)].into(), ..EdgeConfig::default() }
    }

    pub(crate) fn session_handle(
        who: &str,
        session: &str,
        key: &[u8],
    ) -> (SessionHandle, EventReceiver) {
        let (events, incoming) = mailbox();
        let principal: PrincipalId = who.parse().expect("an id");
        let actor = config_with_principal(who, false).actor(&principal).expect("an actor");
        let profile = SessionProfile {
            session: session.parse().expect("an id"),
            principal,
            on_behalf_of: vec![],
            client_address: "127.0.0.1:1".into(),
            application_name: "test".into(),
            database: "shop".parse().expect("a name"),
            environment: "prod".parse().expect("a name"),
            database_role: "app".into(),
            delegation: None,
        };
        let reach = SessionHandle {
            cancel_key: Secret::new(key.to_vec()),
            identity: Arc::new(VerifiedIdentity::for_test(actor)),
            profile: Arc::new(profile),
            opened_at: Timestamp(1),
            events,
        };
        (reach, incoming)
    }

    /// Registers a session without checking the configuration.
    pub(crate) fn register_unchecked(
        sessions: &Arc<SessionRegistry>,
        reach: SessionHandle,
    ) -> SessionRegistration {
        sessions.insert_session(reach)
    }

    pub(crate) fn register_session(
        sessions: &Arc<SessionRegistry>,
        who: &str,
        session: &str,
    ) -> (SessionRegistration, EventReceiver) {
        let (reach, incoming) = session_handle(who, session, &[0; 4]);
        (sessions.insert_session(reach), incoming)
    }
}

#[cfg(test)]
mod tests;
