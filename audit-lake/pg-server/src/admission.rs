//! Admission control for the SQL port.
//!
//! Unauthenticated connections take no session slot and are evicted by newer ones. Sessions are
//! counted per responsible person.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use writ_model::ids::PrincipalId;
use writ_model::sqlstate::SqlState;

use super::wire::FatalError;

/// The maximum number of connections that have not logged in yet. One more evicts the oldest.
pub const PENDING_LOGINS_MAX: usize = 256;
/// The maximum number of concurrent auditor sessions. All other users share a separate limit of the
/// same size.
pub const SESSIONS_MAX: usize = 128;
/// The maximum number of concurrent sessions for one person, including their agents' sessions.
pub const SESSIONS_PER_PERSON_MAX: usize = 32;
/// The number of slots reserved for people with fewer than [`SESSIONS_PER_CLIENT_TOOL`], so that a few
/// dashboards cannot lock everyone else out.
const SESSIONS_RESERVED: usize = 32;
/// The number of sessions that a client tool needs: one for the catalog and one for queries.
const SESSIONS_PER_CLIENT_TOOL: usize = 2;

/// PostgreSQL's SQLSTATE `too_many_connections`.
const TOO_MANY_CONNECTIONS: SqlState = SqlState("53300");

/// Tracks the pending logins and open sessions on the port.
#[derive(Debug, Default)]
pub(super) struct SessionAdmission {
    logins: Mutex<PendingLogins>,
    /// Session counts, keyed by (is an auditor, responsible person).
    sessions: Mutex<HashMap<(bool, PrincipalId), usize>>,
}

#[derive(Debug, Default)]
struct PendingLogins {
    /// Pending logins by sequence number, oldest first.
    pending: BTreeMap<u64, CancellationToken>,
    last: u64,
}

/// A connection that has not logged in yet.
#[derive(Debug)]
pub(super) struct LoginSlot {
    admission: Arc<SessionAdmission>,
    number: u64,
    /// Cancelled when a newer connection evicts this one.
    pub(super) evicted: CancellationToken,
}

impl Drop for LoginSlot {
    fn drop(&mut self) {
        self.admission.logins.lock().pending.remove(&self.number);
    }
}

/// A session's slot, which is released on drop.
#[derive(Debug)]
pub(super) struct SqlSessionSlot {
    admission: Arc<SessionAdmission>,
    person: (bool, PrincipalId),
}

impl Drop for SqlSessionSlot {
    fn drop(&mut self) {
        let mut sessions = self.admission.sessions.lock();
        if let Some(count) = sessions.get_mut(&self.person) {
            *count -= 1;
            if *count == 0 {
                sessions.remove(&self.person);
            }
        }
    }
}

impl SessionAdmission {
    /// Admits a connection to the login phase. At the limit, the oldest pending login is evicted,
    /// so idle connections cannot lock anyone out.
    pub(super) fn admit_login_evicting_oldest(self: &Arc<Self>) -> LoginSlot {
        let evicted = CancellationToken::new();
        let mut logins = self.logins.lock();
        if logins.pending.len() >= PENDING_LOGINS_MAX
            && let Some((_, oldest)) = logins.pending.pop_first()
        {
            oldest.cancel();
        }
        logins.last += 1;
        let number = logins.last;
        logins.pending.insert(number, evicted.clone());
        LoginSlot { admission: Arc::clone(self), number, evicted }
    }

    /// Returns the number of open sessions.
    pub(super) fn session_count(&self) -> usize {
        self.sessions.lock().values().sum()
    }

    /// Reserves a slot for a session that `person` is responsible for. Fails if that person, or all
    /// people together, have too many sessions open.
    pub(super) fn admit_session(
        self: &Arc<Self>,
        person: &PrincipalId,
        is_auditor: bool,
    ) -> Result<SqlSessionSlot, FatalError> {
        let mut sessions = self.sessions.lock();
        let key = (is_auditor, person.clone());
        let person_count = sessions.get(&key).copied().unwrap_or(0);

        // Auditors and other people have separate limits, so we count only this person's kind.
        let mut open_count: usize = 0;
        for ((holder_is_auditor, _), count) in sessions.iter() {
            if *holder_is_auditor == is_auditor {
                open_count += count;
            }
        }

        // A few people could otherwise take all sessions. When only the reserved slots are left,
        // the limit per person therefore drops to what a single client tool needs.
        let is_crowded = open_count + SESSIONS_RESERVED >= SESSIONS_MAX;
        let person_max =
            if is_crowded { SESSIONS_PER_CLIENT_TOOL } else { SESSIONS_PER_PERSON_MAX };
        if person_count >= person_max {
            let message = format!(
                "{person} has {person_count} sessions with the lake already, and {open_count} of {SESSIONS_MAX} are open; close some of them first"
            );
            return Err(FatalError::new(TOO_MANY_CONNECTIONS, message));
        }

        if open_count >= SESSIONS_MAX {
            let message = format!(
                "{open_count} sessions with the lake are open already; try again when some have ended"
            );
            return Err(FatalError::new(TOO_MANY_CONNECTIONS, message));
        }

        sessions.insert(key.clone(), person_count + 1);
        Ok(SqlSessionSlot { admission: Arc::clone(self), person: key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn person(name: &str) -> PrincipalId {
        format!("user:{name}").parse().expect("an id")
    }

    #[test]
    fn oldest_pending_login_is_evicted_at_the_limit() {
        let admission = Arc::new(SessionAdmission::default());
        let mut logins: Vec<LoginSlot> =
            (0..PENDING_LOGINS_MAX).map(|_| admission.admit_login_evicting_oldest()).collect();
        assert!(logins.iter().all(|login| !login.evicted.is_cancelled()));
        // One that has logged in makes room.
        drop(logins.pop());
        let next = admission.admit_login_evicting_oldest();
        assert!(!logins[0].evicted.is_cancelled());
        let another = admission.admit_login_evicting_oldest();
        assert!(logins[0].evicted.is_cancelled());
        assert!([&logins[1], &next, &another].iter().all(|login| !login.evicted.is_cancelled()));
        drop((logins, next, another));
        assert!(admission.logins.lock().pending.is_empty());
    }

    #[test]
    fn sessions_are_limited_per_person_and_in_total() {
        let admission = Arc::new(SessionAdmission::default());
        let open = |name: &str| admission.admit_session(&person(name), false);
        let mut places: Vec<SqlSessionSlot> =
            (0..SESSIONS_PER_PERSON_MAX).map(|_| open("erin").expect("a place")).collect();
        assert_eq!(open("erin").expect_err("too many").state, TOO_MANY_CONNECTIONS);
        places.push(open("root").expect("another's"));
        for n in places.len()..SESSIONS_MAX {
            places.push(open(&format!("u{}", n / SESSIONS_PER_CLIENT_TOOL)).expect("a place"));
        }
        assert_eq!(open("last").expect_err("all are taken").state, TOO_MANY_CONNECTIONS);
        admission.admit_session(&person("last"), true).expect("auditors have places of their own");
        drop(places.remove(0));
        open("last").expect("one has ended");
        drop(places);
        assert!(admission.sessions.lock().is_empty());
    }

    #[test]
    fn per_person_session_limit_shrinks_as_slots_run_out() {
        let admission = Arc::new(SessionAdmission::default());
        let all_of = |n| {
            let open = || admission.admit_session(&person(&format!("u{n}")), true).ok();
            std::iter::from_fn(open).collect::<Vec<_>>()
        };
        let mut places: Vec<_> = (0..11).map(all_of).collect();
        let counts: Vec<_> = places.iter().map(Vec::len).collect();
        assert_eq!(counts, [32, 32, 32, 2, 2, 2, 2, 2, 2, 2, 2]);
        places.truncate(1);
        places[0].pop();
        assert_eq!(all_of(0).len(), 1, "one of theirs has ended");
    }
}
