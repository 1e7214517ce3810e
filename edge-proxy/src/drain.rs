//! Draining: the edge refuses new sessions and closes the existing ones.
//!
//! An edge drains on an operator's order, which persists across restarts, and during shutdown. Each
//! session ends as soon as it has no open transaction. Those that remain at the deadline are
//! terminated.
//!
//! An edge that was removed from the fleet also refuses new sessions. It terminates the existing
//! ones immediately, because the lake no longer accepts its audit records.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use writ_model::sqlstate;
use writ_node::{NodeError, NodeRemoval, read_file, remove_file, write_file};
use writ_proto::v1;

use crate::open_sessions::registry::{SessionEvent, SessionRegistry, TerminationNotice};
use crate::refusal::ClientRefusal;

/// The file in the data directory that marks the edge as drained.
const DRAIN_STATE_FILE: &str = "drained.json";
/// Interval for checking whether all sessions have ended.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time that terminated sessions get to learn the outcome of a commit, and to send their final error message.
const TERMINATION_GRACE: Duration = Duration::from_millis(4_500);
/// The hint for clients of a removed edge.
const EDGE_REMOVED_HINT: &str =
    "connect to another edge; this edge's log tells its operator how to enroll it again";

/// An operator's order to drain the edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainDirective {
    /// The principal that gave the order.
    pub ordered_by: String,
    /// The stated reason. It may be empty.
    pub reason: String,
}

/// The conditions under which the edge refuses new sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct DrainStatus {
    directive: Option<DrainDirective>,
    /// The event that ordered the drain, or 0 until the control plane has named one.
    event: u64,
    shutting_down: bool,
    /// Set if the edge was removed from the fleet. Holds the reason that its sessions end with.
    removed: Option<Arc<TerminationNotice>>,
}

/// Tracks whether the edge is draining, and ends its sessions when it is.
pub struct DrainController {
    file: PathBuf,
    sessions: Arc<SessionRegistry>,
    state: watch::Sender<DrainStatus>,
    deadline: Mutex<Option<JoinHandle<()>>>,
}

impl DrainController {
    /// Loads the persisted state, so that a drained edge stays drained after a restart.
    pub fn open(
        data_dir: &std::path::Path,
        sessions: Arc<SessionRegistry>,
    ) -> Result<Self, NodeError> {
        let file = data_dir.join(DRAIN_STATE_FILE);
        // Only a drain writes this file, so an unparsable one counts as drained. The control plane
        // soon sends the real state.
        let unknown = || DrainDirective { ordered_by: "unknown".to_owned(), reason: String::new() };
        let directive = read_file(&file)?
            .map(|bytes| serde_json::from_slice(&bytes).unwrap_or_else(|_| unknown()));
        if let Some(DrainDirective { ordered_by, .. }) = &directive {
            tracing::warn!(%ordered_by, "this edge is drained; run `writ edges resume` to accept sessions again");
        }
        let (state, _) = watch::channel(DrainStatus { directive, ..DrainStatus::default() });
        Ok(Self { file, sessions, state, deadline: Mutex::default() })
    }

    /// Applies a drain or resume order from the control plane.
    ///
    /// Draining takes the edge out of service: it refuses new sessions, and asks the open ones to
    /// end within `ends_in_ms`. An order with `draining` false resumes service.
    pub fn apply_drain_or_resume(self: &Arc<Self>, command: v1::Drain) {
        let v1::Drain { draining, ends_in_ms, ordered_by, reason, event } = command;

        // A new order cancels the deadline of the previous one.
        if let Some(timer) = self.deadline.lock().take() {
            timer.abort();
        }

        let order = if draining { Some(DrainDirective { ordered_by, reason }) } else { None };
        if let Err(error) = self.save_directive(order.as_ref()) {
            tracing::error!(%error, "could not save the drain state; the change will be lost on restart");
        }

        let was_draining = self.state.borrow().directive.is_some();
        self.state.send_modify(|state| {
            state.directive = order;
            state.event = event;
        });
        if draining {
            tracing::info!(ends_in_ms, "this edge is drained");

            // Ask the sessions to end, and kill those that remain at the deadline.
            self.sessions.broadcast(|| SessionEvent::Drain);
            let sessions = Arc::clone(&self.sessions);
            let timer = tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(ends_in_ms)).await;
                sessions.broadcast(|| SessionEvent::Kill);
            });
            *self.deadline.lock() = Some(timer);
        } else if was_draining {
            tracing::info!("this edge is accepting sessions again");
            // During a shutdown, the sessions must go on draining.
            if !self.state.borrow().shutting_down {
                self.sessions.broadcast(|| SessionEvent::Resume);
            }
        }
    }

    /// Returns the event that ordered the current drain, or 0.
    pub fn drain_event(&self) -> u64 {
        self.state.borrow().event
    }

    fn save_directive(&self, order: Option<&DrainDirective>) -> Result<(), NodeError> {
        match order {
            Some(order) => {
                let failed = |source| NodeError::File { path: self.file.clone(), source };
                let bytes = serde_json::to_vec(order).map_err(|e| failed(e.into()))?;
                write_file(&self.file, &bytes)
            }
            None => remove_file(&self.file),
        }
    }

    /// Handles removal from the fleet. Terminates all sessions, and refuses new ones until the edge
    /// restarts with a new join token.
    pub fn handle_removal_from_fleet(&self, removal: NodeRemoval) {
        let killed = Arc::new(TerminationNotice {
            ended_by: "the control plane".to_owned(),
            reason: format!("this edge is out of service: {removal}"),
            event: Some(removal.event),
            next_step: EDGE_REMOVED_HINT,
        });
        self.state.send_modify(|state| state.removed = Some(Arc::clone(&killed)));
        self.sessions.broadcast(|| SessionEvent::Killed(Arc::clone(&killed)));
    }

    /// Drains for shutdown. Returns when all sessions have ended, and terminates those that remain
    /// after `patience`.
    pub async fn drain_for_shutdown(&self, patience: Duration) {
        self.state.send_modify(|state| state.shutting_down = true);
        self.sessions.broadcast(|| SessionEvent::Drain);
        if tokio::time::timeout(patience, self.wait_until_no_sessions()).await.is_err() {
            self.sessions.broadcast(|| SessionEvent::Kill);
            let _ = tokio::time::timeout(TERMINATION_GRACE, self.wait_until_no_sessions()).await;
        }
    }

    /// Waits until no session is open.
    pub(crate) async fn wait_until_no_sessions(&self) {
        while self.sessions.count() > 0 {
            tokio::time::sleep(SESSION_POLL_INTERVAL).await;
        }
    }

    /// Returns the reason that the edge was removed from the fleet, if it was.
    #[must_use]
    pub fn removal_reason(&self) -> Option<String> {
        self.state.borrow().removed.as_ref().map(|killed| killed.reason.clone())
    }

    /// Returns the drain or removal event that a newly registered session may have missed.
    pub(crate) fn current_drain_or_removal_event(&self) -> Option<SessionEvent> {
        let removed = self.state.borrow().removed.clone();
        let drained = || self.new_session_refusal_reason().map(|_| SessionEvent::Drain);
        removed.map(SessionEvent::Killed).or_else(drained)
    }

    /// Returns the reason that new sessions are refused, or `None` if they are accepted.
    #[must_use]
    pub fn new_session_refusal_reason(&self) -> Option<String> {
        let DrainStatus { directive, shutting_down, removed, event: _ } = &*self.state.borrow();
        if let Some(killed) = removed {
            return Some(killed.reason.clone());
        }
        match directive {
            _ if *shutting_down => Some("this edge is shutting down".to_owned()),
            None => None,
            // The reader is unauthenticated, so omit the operator and the reason. `writ edges list`
            // shows both.
            Some(_) => Some("this edge is being drained".to_owned()),
        }
    }

    /// Returns an error if the edge is not accepting new sessions.
    pub(crate) fn check_accepting_sessions(&self) -> Result<(), ClientRefusal> {
        let hint = match self.removal_reason() {
            Some(_) => EDGE_REMOVED_HINT,
            None => "connect to another edge, or try again when this one is back in service",
        };
        let refused = |reason| ClientRefusal::new(sqlstate::CANNOT_CONNECT_NOW, reason, hint);
        self.new_session_refusal_reason().map_or(Ok(()), |reason| Err(refused(reason)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::open_sessions::registry::testing::register_session;

    fn directive(draining: bool, ends_in_ms: u64) -> v1::Drain {
        v1::Drain {
            draining,
            ends_in_ms,
            ordered_by: "user:ada".into(),
            reason: "new kernel".into(),
            event: 7,
        }
    }

    fn drain(dir: &std::path::Path) -> (Arc<DrainController>, Arc<SessionRegistry>) {
        let sessions = Arc::new(SessionRegistry::default());
        let drain = DrainController::open(dir, Arc::clone(&sessions)).expect("opened");
        (Arc::new(drain), sessions)
    }

    #[tokio::test]
    async fn drain_persists_across_restarts_until_resumed() {
        let dir = tempfile::tempdir().expect("a directory");
        let (first, _) = drain(dir.path());
        assert!(first.check_accepting_sessions().is_ok(), "control");
        first.apply_drain_or_resume(directive(true, 60_000));
        let refused = first.check_accepting_sessions().expect_err("drained");
        assert_eq!(refused.code, sqlstate::CANNOT_CONNECT_NOW);
        assert_eq!(refused.reason, "this edge is being drained");
        let (restarted, sessions) = drain(dir.path());
        assert!(restarted.check_accepting_sessions().is_err(), "the file says so");
        let (_place, mut events) = register_session(&sessions, "user:dana", "s");
        restarted.apply_drain_or_resume(directive(false, 0));
        assert!(restarted.check_accepting_sessions().is_ok());
        assert!(matches!(events.try_recv(), Some(SessionEvent::Resume)));
        restarted.apply_drain_or_resume(directive(false, 0));
        assert!(events.try_recv().is_none(), "nothing new");
        assert!(drain(dir.path()).0.check_accepting_sessions().is_ok());
    }

    #[tokio::test]
    async fn removed_edge_ends_its_sessions_and_refuses_new_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let (drain, sessions) = drain(dir.path());
        let (_place, mut events) = register_session(&sessions, "user:dana", "s");
        assert!(
            drain.current_drain_or_removal_event().is_none() && drain.removal_reason().is_none(),
            "control"
        );
        drain.handle_removal_from_fleet(NodeRemoval { event: 57, replaced: false });
        let Some(SessionEvent::Killed(killed)) = events.try_recv() else { panic!("not told") };
        assert_eq!(killed.event, Some(57));
        assert!(killed.reason.contains("removed from the fleet"), "{}", killed.reason);
        assert!(
            matches!(drain.current_drain_or_removal_event(), Some(SessionEvent::Killed(_))),
            "whoever just came in"
        );
        // An operator who resumes it does not bring it back.
        drain.apply_drain_or_resume(directive(false, 0));
        let refused = drain.check_accepting_sessions().expect_err("removed");
        assert_eq!(refused.code, sqlstate::CANNOT_CONNECT_NOW);
        assert_eq!(Some(refused.reason), drain.removal_reason());
    }

    #[tokio::test]
    async fn corrupt_drain_file_counts_as_drained() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join(DRAIN_STATE_FILE), b"{").expect("written");
        assert!(drain(dir.path()).0.check_accepting_sessions().is_err());
    }

    #[tokio::test]
    async fn drain_notifies_sessions_at_once_and_kills_them_at_the_deadline() {
        let dir = tempfile::tempdir().expect("a directory");
        let (drain, sessions) = drain(dir.path());
        let (_place, mut events) = register_session(&sessions, "user:dana", "s");
        let began = Instant::now();
        drain.apply_drain_or_resume(directive(true, 300));
        assert!(matches!(events.recv().await, Some(SessionEvent::Drain)));
        assert!(matches!(events.recv().await, Some(SessionEvent::Kill)));
        assert!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
        drain.apply_drain_or_resume(directive(true, 60_000));
        let timer = drain.deadline.lock().as_ref().map(JoinHandle::abort_handle);
        drain.apply_drain_or_resume(directive(false, 0));
        assert!(matches!(events.recv().await, Some(SessionEvent::Drain)));
        assert!(matches!(events.recv().await, Some(SessionEvent::Resume)));
        let timer = timer.expect("a deadline");
        while !timer.is_finished() {
            tokio::task::yield_now().await;
        }
        assert!(events.try_recv().is_none(), "no deadline after it was resumed");
    }

    #[tokio::test]
    async fn shutdown_waits_for_sessions_up_to_the_grace_period() {
        let dir = tempfile::tempdir().expect("a directory");
        let (drain, sessions) = drain(dir.path());
        let (place, mut events) = register_session(&sessions, "user:dana", "s");
        let goes = async {
            let event = events.recv().await;
            drop(place);
            event
        };
        let began = Instant::now();
        let ((), event) = tokio::join!(drain.drain_for_shutdown(Duration::from_secs(60)), goes);
        assert!(matches!(event, Some(SessionEvent::Drain)));
        assert!(began.elapsed() < Duration::from_secs(30), "{:?}", began.elapsed());
        let (_stays, mut events) = register_session(&sessions, "user:dana", "s");
        drain.drain_for_shutdown(Duration::from_millis(50)).await;
        assert!(matches!(events.try_recv(), Some(SessionEvent::Drain)));
        assert!(matches!(events.try_recv(), Some(SessionEvent::Kill)), "its time was over");
        // An operator who resumes it does not stop a process that ends.
        drain.apply_drain_or_resume(directive(false, 0));
        assert!(drain.check_accepting_sessions().is_err());
    }
}
