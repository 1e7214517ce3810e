//! The sessions that are open: found by cancel key, by principal, and all of them.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use writ_audit::SessionProfile;
use writ_edge_core::policy_gate::OwnSessions;
use writ_edge_core::rate::Rate;
use writ_edge_core::startup::CancelRequest;
use writ_edge_core::{Activity, ApprovalNews, EndReason, FIRST_PROCESS_ID, Stop};
use writ_model::config::EdgeConfig;
use writ_model::login::ClientCertificates;
use writ_model::{PrincipalId, Secret, SessionId, Timestamp};
use writ_proto::{grounds, v1};

use crate::limits::cancel_rate;
use crate::login::{Newest, Proven, client_cas};
use crate::mailbox::EventSender;

/// What reaches a session from outside its two connections.
#[derive(Debug)]
pub enum SessionEvent {
    /// The client asked to cancel, over another connection; whoever asked waits until this is dropped.
    Cancel(oneshot::Sender<()>),
    /// The planner was asked how many rows it expects.
    Estimate(Option<u64>),
    /// The turn of a statement that waits for it has come.
    Wake,
    /// A cancel request of its own is over.
    CancelSent,
    /// News of the approval it waits for.
    Approval(u64, ApprovalNews),
    /// The database was read again.
    DatabaseFresh,
    /// It could not be.
    DatabaseUnread,
    /// Somebody asks what it does.
    Describe(mpsc::UnboundedSender<Described>),
    /// Its principal may not go on.
    Revoked,
    /// An operator ends it, or the control plane ends the edge.
    Killed(Arc<Killed>),
    /// The edge is drained or shuts down: end as soon as nothing is under way.
    Drain,
    /// It is drained no more.
    Resume,
    /// End now.
    Kill,
}

/// What a session says of itself.
#[derive(Debug, Clone)]
pub struct Described {
    /// Which.
    pub session: SessionId,
    /// What it does.
    pub activity: Activity,
    /// Since when its statement waits for an approval, where one does.
    pub held_since: Option<Timestamp>,
}

/// Who ended a session, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Killed {
    /// The principal.
    pub by: String,
    /// In its words.
    pub reason: String,
    /// The event in the control plane's log; `None`: it does not know.
    pub event: Option<u64>,
    /// What its client may do.
    pub next_step: &'static str,
}

impl fmt::Display for Killed {
    /// As the session's record has it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {}: {}", EndReason::Killed.as_str(), self.by, self.reason)
    }
}

/// One session: whose it is, and how to reach it.
#[derive(Clone)]
pub struct Reach {
    /// Lets its client cancel; from a secure source of randomness.
    pub key: Secret<Vec<u8>>,
    /// Whose it is, and by what it was let in.
    pub proven: Arc<Proven>,
    /// Who and from where, as records have it.
    pub profile: Arc<SessionProfile>,
    /// When it began.
    pub opened_at: Timestamp,
    /// What reaches it.
    pub events: EventSender,
}

/// A session that is open.
struct Open {
    reach: Reach,
    cancels: Rate,
}

/// What became of a cancel request. Its sender is not told.
#[derive(Debug)]
pub enum Cancelled {
    /// The session knows; this ends when the request is over: the database had it, or there was nothing to cancel.
    Told(oneshot::Receiver<()>),
    /// There is no such session, or that is not its key.
    InVain,
    /// The session had too many in the last second: what they ask for is under way.
    TooMany,
}

/// All open sessions.
#[derive(Default)]
pub struct Sessions {
    next: AtomicI32,
    open: Mutex<HashMap<i32, Open>>,
    /// Whose certificates let clients in, at the last sweep.
    swept_for: Mutex<Option<ClientCertificates>>,
    /// Revocations that came ahead of their configuration.
    ahead: Mutex<Vec<v1::Revocation>>,
}

/// A session's place among the open ones; leaving it takes it out.
pub struct Place {
    sessions: Arc<Sessions>,
    /// The number that the client gets as its process id.
    pub process_id: i32,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.sessions.open.lock().remove(&self.process_id);
    }
}

impl Sessions {
    /// Takes a session in, unless what let it in has ended since it was looked at. A configuration is in force before its sweep,
    /// and is asked here after the session is among those that are swept: one of both finds it (C6).
    pub(crate) fn enter(self: &Arc<Self>, reach: Reach, newest: Newest<'_>) -> Option<Place> {
        let proven = Arc::clone(&reach.proven);
        let place = self.place(reach);
        // Before the configuration: a revocation is forgotten only once that says the same.
        let is_its = |revoked: &v1::Revocation| proven.grounds().any(|own| own == revoked.ground);
        let is_revoked = self.ahead.lock().iter().any(is_its);
        newest().is_some_and(|config| !is_revoked && proven.stands(&config)).then_some(place)
    }

    fn place(self: &Arc<Self>, reach: Reach) -> Place {
        let mut open = self.open.lock();
        let process_id = loop {
            let id = self.next.fetch_add(1, Ordering::Relaxed) & i32::MAX | FIRST_PROCESS_ID;
            if !open.contains_key(&id) {
                break id;
            }
        };
        open.insert(process_id, Open { reach, cancels: cancel_rate() });
        Place { sessions: Arc::clone(self), process_id }
    }

    /// Cancels what the session with this key runs. A wrong key does nothing, and nobody is told.
    pub fn cancel(&self, request: &CancelRequest, now: Timestamp) -> Cancelled {
        let open = self.open.lock();
        let Some(Open { reach, cancels }) = open.get(&request.process_id) else {
            return Cancelled::InVain;
        };
        // In constant time, and as a whole: the beginning of a key is none.
        let (key, given) = (reach.key.expose(), request.key.expose());
        if aws_lc_rs::constant_time::verify_slices_are_equal(key, given).is_err() {
            return Cancelled::InVain;
        }
        // Each is a connection to the database of its own.
        if !cancels.take_now(now) {
            return Cancelled::TooMany;
        }
        let (done, over) = oneshot::channel();
        let _ = reach.events.send(SessionEvent::Cancel(done));
        Cancelled::Told(over)
    }

    /// Returns a test for whether [`Self::stop`] would find a session of `principal` under a process id.
    pub fn of(self: &Arc<Self>, principal: PrincipalId) -> OwnSessions {
        let sessions = Arc::clone(self);
        Box::new(move |process_id| {
            let open = sessions.open.lock();
            open.get(&process_id).is_some_and(|open| open.reach.proven.rests_on(&principal))
        })
    }

    /// Stops the session with this number as `principal` asks, who or for whom it is. False: there is none.
    pub fn stop(&self, principal: &PrincipalId, stop: Stop, now: Timestamp) -> bool {
        let open = self.open.lock();
        let Some(Open { reach, cancels }) =
            open.get(&stop.process_id).filter(|open| open.reach.proven.rests_on(principal))
        else {
            return false;
        };
        if stop.ends {
            let (by, reason) = (principal.to_string(), "pg_terminate_backend".to_owned());
            let next_step = "connect again";
            let killed = Killed { by, reason, event: None, next_step };
            return reach.events.send(SessionEvent::Killed(Arc::new(killed))).is_ok();
        }
        // What a flood of them asks for is under way.
        !cancels.take_now(now)
            || reach.events.send(SessionEvent::Cancel(oneshot::channel().0)).is_ok()
    }

    /// Ends the sessions of `principal`, of everyone who acts for it, and those by tokens that it issued.
    pub fn revoke(&self, principal: &PrincipalId) {
        for Open { reach, .. } in
            self.open.lock().values().filter(|o| o.reach.proven.rests_on(principal))
        {
            let _ = reach.events.send(SessionEvent::Revoked);
        }
    }

    /// Ends what rests on a principal or a token, and lets nothing begin on it until the configuration is there that says so.
    pub(crate) fn revoke_ahead(&self, revocation: v1::Revocation, newest: Newest<'_>) {
        let (ground, epoch) = (revocation.ground.clone(), revocation.epoch);
        {
            let mut ahead = self.ahead.lock();
            // It is there already, and its sweep has done all of this.
            if newest().is_some_and(|config| config.epoch.0 >= epoch) {
                return;
            }
            ahead.push(revocation);
        }
        for (proven, events) in self.all() {
            if proven.grounds().any(|own| own == ground) {
                let _ = events.send(SessionEvent::Revoked);
            }
        }
    }

    /// What the open sessions rest on, as the control plane is told.
    #[must_use]
    pub fn grounds(&self) -> Vec<u32> {
        let all = self.all();
        let all = all.iter().flat_map(|(proven, _)| proven.grounds());
        grounds::bounded(all.map(|ground| grounds::digest(&ground)).collect())
    }

    /// A copy, so that looking through it holds nobody up.
    fn all(&self) -> Vec<(Arc<Proven>, EventSender)> {
        let open = self.open.lock();
        open.values().map(|o| (Arc::clone(&o.reach.proven), o.reach.events.clone())).collect()
    }

    /// Ends the sessions of everyone whom `config` lets in no more, whatever was missed of what was said about it (E5):
    /// also of who was disabled and enabled again in between.
    pub fn sweep(&self, config: &EdgeConfig) {
        let rule = config.environment.as_ref().and_then(|e| e.logins.certificates.clone());
        // Checking a chain takes some 100 µs: done where it may have another outcome, and without holding anybody up.
        let is_new = std::mem::replace(&mut *self.swept_for.lock(), rule.clone()) != rule;
        let cas = is_new.then(|| client_cas(config));
        self.ahead.lock().retain(|revocation| revocation.epoch > config.epoch.0);
        for (proven, events) in self.all() {
            let is_trusted = cas.as_ref().is_none_or(|cas| proven.is_trusted(cas.as_ref()));
            if !is_trusted || !proven.may_act(config) {
                let _ = events.send(SessionEvent::Revoked);
            }
        }
    }

    /// Asks the session of this id, or every one where it is empty, what it does: they tell `answers`. Returns whom it asked.
    pub fn describe(
        &self,
        session: &str,
        answers: &mpsc::UnboundedSender<Described>,
    ) -> Vec<Reach> {
        let open = self.open.lock();
        let wanted =
            |reach: &&Reach| session.is_empty() || reach.profile.session.as_str() == session;
        let asked: Vec<Reach> =
            open.values().map(|open| &open.reach).filter(wanted).cloned().collect();
        for reach in &asked {
            // One that is ending says nothing, and is listed without what it does.
            let _ = reach.events.send(SessionEvent::Describe(answers.clone()));
        }
        asked
    }

    /// Ends one session. False: there is none of this id.
    pub fn kill(&self, session: &SessionId, killed: &Arc<Killed>) -> bool {
        let open = self.open.lock();
        let found =
            open.values().map(|open| &open.reach).find(|reach| reach.profile.session == *session);
        found.is_some_and(|reach| {
            reach.events.send(SessionEvent::Killed(Arc::clone(killed))).is_ok()
        })
    }

    /// Tells every session.
    pub fn tell_all(&self, event: impl Fn() -> SessionEvent) {
        for Open { reach, .. } in self.open.lock().values() {
            let _ = reach.events.send(event());
        }
    }

    /// How many are open.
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
    use crate::mailbox::{EventReceiver, mailbox};

    pub(crate) fn config(who: &str, disabled: bool) -> EdgeConfig {
        let id: PrincipalId = who.parse().expect("an id");
        let principal = Principal {
            id: id.clone(),
            display_name: who.to_owned(),
            groups: [].into(),
            on_behalf_of: None,
            disabled,
            token_generation: 0,
        };
        EdgeConfig { principals: [(id, principal)].into(), ..EdgeConfig::default() }
    }

    pub(crate) fn reach(who: &str, session: &str, key: &[u8]) -> (Reach, EventReceiver) {
        let (events, incoming) = mailbox();
        let principal: PrincipalId = who.parse().expect("an id");
        let actor = config(who, false).actor(&principal).expect("an actor");
        let profile = SessionProfile {
            session: session.parse().expect("an id"),
            principal,
            on_behalf_of: vec![],
            client_address: "127.0.0.1:1".into(),
            application_name: "test".into(),
            database: "shop".parse().expect("a name"),
            environment: "prod".parse().expect("a name"),
            database_role: "app".into(),
        };
        let reach = Reach {
            key: Secret::new(key.to_vec()),
            proven: Arc::new(Proven::of_test(actor)),
            profile: Arc::new(profile),
            opened_at: Timestamp(1),
            events,
        };
        (reach, incoming)
    }

    /// Whatever the configuration says.
    pub(crate) fn take_in(sessions: &Arc<Sessions>, reach: Reach) -> Place {
        sessions.place(reach)
    }

    pub(crate) fn enter(
        sessions: &Arc<Sessions>,
        who: &str,
        session: &str,
    ) -> (Place, EventReceiver) {
        let (reach, incoming) = reach(who, session, &[0; 4]);
        (sessions.place(reach), incoming)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;
    use writ_model::Principal;

    use super::testing::{config, enter, reach};
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000);

    fn key(bytes: &[u8]) -> Secret<Vec<u8>> {
        Secret::new(bytes.to_vec())
    }

    #[test]
    fn only_the_whole_key_of_the_session_cancels() {
        let sessions = Arc::new(Sessions::default());
        let long: Vec<u8> = (0..32).collect();
        for own in [&long[..], &long[..4]] {
            let (reach, mut incoming) = reach("user:ada", "s", own);
            let place = sessions.place(reach);
            let mut cancels = |process_id, given: &[u8]| {
                let request = CancelRequest { process_id, key: key(given) };
                let cancelled = sessions.cancel(&request, NOW);
                let asked = incoming.try_recv();
                match cancelled {
                    // Who asked waits as long as the session deals with it.
                    Cancelled::Told(mut over) => {
                        assert_eq!(over.try_recv(), Err(TryRecvError::Empty));
                        assert!(asked.is_some());
                        true
                    }
                    Cancelled::InVain | Cancelled::TooMany => {
                        assert!(asked.is_none());
                        false
                    }
                }
            };
            let mut last_differs = own.to_vec();
            *last_differs.last_mut().expect("a byte") ^= 1;
            let too_long = [own, &[0]].concat();
            for wrong in [&own[..own.len() - 1], &own[..3], &last_differs, &too_long, &[]] {
                assert!(!cancels(place.process_id, wrong), "{wrong:?} of {own:?}");
            }
            assert_eq!(cancels(place.process_id, &long[..4]), own.len() == 4, "the beginning");
            assert!(!cancels(place.process_id + 1, own), "another session");
            assert!(cancels(place.process_id, own), "control");
        }
    }

    #[test]
    fn a_flood_of_cancel_requests_reaches_the_database_at_a_bounded_rate() {
        let sessions = Arc::new(Sessions::default());
        let flooding = |session| {
            let (reach, incoming) = reach("user:ada", session, &[7; 4]);
            (sessions.place(reach), incoming)
        };
        let ((flooded, mut incoming), (other, _incoming)) = (flooding("a"), flooding("b"));
        let cancel = |place: &Place, now| {
            let request = CancelRequest { process_id: place.process_id, key: key(&[7; 4]) };
            sessions.cancel(&request, now)
        };
        let told = |place, now| matches!(cancel(place, now), Cancelled::Told(_));
        assert_eq!((0..1_000).filter(|_| told(&flooded, NOW)).count(), 10);
        assert_eq!(std::iter::from_fn(|| incoming.try_recv()).count(), 10);
        assert!(matches!(cancel(&flooded, NOW), Cancelled::TooMany));
        assert!(told(&other, NOW), "control: another session");
        assert!(told(&flooded, Timestamp(NOW.0 + 1_000_000)), "later");
    }

    #[test]
    fn a_session_is_stopped_by_its_number_for_whom_it_is() {
        let sessions = Arc::new(Sessions::default());
        let (place, mut incoming) = enter(&sessions, "user:ada", "a");
        let mut stops = |who: &str, process_id, ends| {
            let who: PrincipalId = who.parse().expect("an id");
            (sessions.stop(&who, Stop { process_id, ends }, NOW), incoming.try_recv())
        };
        assert!(matches!(stops("user:dana", place.process_id, true), (false, None)), "another's");
        assert!(matches!(stops("user:ada", place.process_id + 1, true), (false, None)));
        let (stopped, event) = stops("user:ada", place.process_id, false);
        assert!(stopped && matches!(event, Some(SessionEvent::Cancel(_))), "{event:?}");
        let (stopped, event) = stops("user:ada", place.process_id, true);
        assert!(stopped && matches!(event, Some(SessionEvent::Killed(_))), "{event:?}");
    }

    #[test]
    fn who_is_disabled_while_it_logs_in_is_not_let_in() {
        let sessions = Arc::new(Sessions::default());
        let with = |token_generation| {
            let mut config = config("user:dana", false);
            config
                .principals
                .values_mut()
                .for_each(|dana| dana.token_generation = token_generation);
            Arc::new(config)
        };
        // Disabled and enabled again; the sweep was before the session came in.
        sessions.sweep(&with(1));
        let (late, _incoming) = reach("user:dana", "late", &[0; 4]);
        assert!(sessions.enter(late, &|| Some(with(1))).is_none());
        let (none, _incoming) = reach("user:dana", "none", &[0; 4]);
        assert!(sessions.enter(none, &|| None).is_none(), "nobody says that it may");
        assert_eq!(sessions.count(), 0);
        let (in_time, _incoming) = reach("user:dana", "early", &[0; 4]);
        assert!(sessions.enter(in_time, &|| Some(with(0))).is_some(), "control");
    }

    #[test]
    fn a_revocation_holds_until_its_configuration_is_there() {
        let sessions = Arc::new(Sessions::default());
        let at = |epoch| {
            Some(Arc::new(EdgeConfig {
                epoch: writ_model::Epoch(epoch),
                ..config("user:dana", false)
            }))
        };
        let enters =
            |epoch| sessions.enter(reach("user:dana", "new", &[0; 4]).0, &|| at(epoch)).is_some();
        let (_ada, mut of_ada) = enter(&sessions, "user:ada", "a");
        let (_dana, mut of_dana) = enter(&sessions, "user:dana", "d");
        assert!(sessions.grounds().contains(&grounds::digest("user:dana")));
        let revocation = v1::Revocation { ground: "user:dana".to_owned(), epoch: 8 };
        sessions.revoke_ahead(revocation.clone(), &|| at(8));
        assert!(
            enters(8) && of_dana.try_recv().is_none(),
            "control: it comes late, and is old news"
        );
        sessions.revoke_ahead(revocation, &|| at(6));
        assert!(matches!(of_dana.try_recv(), Some(SessionEvent::Revoked)));
        assert!(of_ada.try_recv().is_none(), "nobody else");
        sessions.sweep(&at(7).expect("one"));
        assert!(!enters(7), "that one does not know of it");
        sessions.sweep(&at(8).expect("one"));
        assert!(enters(8), "from here on the configuration decides");
    }

    #[test]
    fn a_configuration_ends_the_sessions_of_those_whom_it_lets_in_no_more() {
        let sessions = Arc::new(Sessions::default());
        let (_ada, mut of_ada) = enter(&sessions, "user:ada", "a");
        let (_dana, mut of_dana) = enter(&sessions, "user:dana", "d");
        let config = |disabled, token_generation| {
            let mut both = config("user:ada", false);
            let dana = config("user:dana", disabled).principals.into_values();
            let dana = dana.map(|dana| (dana.id.clone(), Principal { token_generation, ..dana }));
            both.principals.extend(dana);
            both
        };
        sessions.sweep(&config(false, 0));
        assert!(of_dana.try_recv().is_none(), "control: enabled");
        sessions.sweep(&config(true, 1));
        assert!(matches!(of_dana.try_recv(), Some(SessionEvent::Revoked)));
        sessions.sweep(&config(false, 1));
        assert!(matches!(of_dana.try_recv(), Some(SessionEvent::Revoked)), "enabled again");
        assert!(of_ada.try_recv().is_none(), "nobody else");
    }
}
