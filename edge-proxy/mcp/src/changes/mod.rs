//! Proposed changes. Each runs in a task and a session of its own, so it outlives the call and the
//! client that proposed it.
//!
//! An attempt is written to disk before its statement is sent. A repeated call finds it, even after
//! a restart of the edge, and starts a new attempt only if the earlier one is known not to have run.

mod handle;
mod state;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use writ_model::delegation::LIFETIME_MAX;
use writ_model::{DurationMs, SessionChannel, SessionId, Timestamp};

pub use self::handle::{ChangeKey, Handle, handle_prefix};
pub use self::state::ChangeState;
use crate::Refusal;
use crate::gateway::{
    Caller, Completed, Failed, Gateway, GatewaySession, HeldRequest, RequestStage, SessionRequest,
};

/// The time for which a result is kept, and for which the same call does not run again.
const RESULT_TTL: DurationMs = DurationMs::from_seconds(60 * 60);
/// The maximum number of unfinished changes per delegation. Each has a session.
const OPEN_PER_DELEGATION_MAX: usize = 10;
/// The maximum number of attempts in memory. The outcome of an evicted one is still on disk, without
/// its rows.
const ATTEMPTS_IN_MEMORY_MAX: usize = 4_096;
/// The longest wait for one answer from the control plane. A call may need three.
const CONTROL_PLANE_TIMEOUT: Duration = Duration::from_millis(1_200);
/// The interval at which a cancel request is repeated. One that arrives too early has no effect.
const CANCEL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// An attempt that this process started.
struct Attempt {
    session: SessionId,
    state: watch::Sender<ChangeState>,
    cancelled: CancellationToken,
    finished_at: Mutex<Option<Timestamp>>,
}

/// The file of an attempt. It has no SQL and no values.
#[derive(Serialize, Deserialize)]
struct SavedAttempt {
    session: SessionId,
    /// The command tag and the time, once the statement has committed.
    done: Option<(String, Timestamp)>,
}

/// The changes of all delegations at this edge.
pub(crate) struct Changes {
    gateway: Arc<dyn Gateway>,
    directory: PathBuf,
    /// The latest attempt at each change.
    attempts: Mutex<HashMap<ChangeKey, Arc<Attempt>>>,
}

impl Changes {
    pub(crate) fn new(gateway: Arc<dyn Gateway>, directory: PathBuf) -> Arc<Self> {
        Arc::new(Self { gateway, directory, attempts: Mutex::default() })
    }

    /// Starts an attempt to run `sql`, a change that an agent has proposed. Agents repeat their
    /// calls, so `key` identifies the change, and nothing is started if an earlier attempt with
    /// that key has run or may have run.
    ///
    /// Returns `(handle, is_repeat)`. The handle identifies the attempt, and `is_repeat` is true if
    /// that is the earlier attempt instead of a new one.
    pub(crate) async fn propose(
        self: &Arc<Self>,
        caller: &Caller,
        key: ChangeKey,
        database: String,
        sql: String,
    ) -> Result<(Handle, bool), Refusal> {
        // Memory loses attempts in a restart or an eviction, so a key that is missing there is
        // looked up on disk.
        let is_in_memory = self.attempts.lock().contains_key(&key);
        if !is_in_memory && let Some(handle) = self.find_saved_attempt(caller, &key).await? {
            return Ok((handle, true));
        }

        // The lock is held from here on, so that concurrent calls start only one attempt.
        let mut attempts = self.attempts.lock();
        if let Some(earlier) = attempts.get(&key)
            && !earlier.state.borrow().did_not_run()
        {
            return Ok((Handle { session: earlier.session.clone(), key }, true));
        }

        Self::make_room_for_attempt(&mut attempts, &key)?;

        let attempt = Arc::new(Attempt {
            session: self.gateway.new_session_id(),
            state: watch::Sender::new(ChangeState::Running),
            cancelled: CancellationToken::new(),
            finished_at: Mutex::default(),
        });
        attempts.insert(key.clone(), Arc::clone(&attempt));
        let handle = Handle { key, session: attempt.session.clone() };

        // The attempt runs in a task of its own, so that it outlives this call.
        let changes = Arc::clone(self);
        let caller = caller.clone();
        let task_handle = handle.clone();
        tokio::spawn(async move {
            let state =
                changes.run_change_attempt(&caller, &task_handle, &attempt, &database, &sql).await;
            changes.finish_attempt(&task_handle, &attempt, state).await;
        });

        Ok((handle, false))
    }

    /// Makes room in `attempts` for the change `key`. Fails if its delegation has too many
    /// unfinished changes, each of which has a session.
    fn make_room_for_attempt(
        attempts: &mut HashMap<ChangeKey, Arc<Attempt>>,
        key: &ChangeKey,
    ) -> Result<(), Refusal> {
        let unfinished_count = attempts
            .iter()
            .filter(|(other, _)| other.delegation == key.delegation)
            .filter(|(_, attempt)| attempt.finished_at.lock().is_none())
            .count();
        if unfinished_count >= OPEN_PER_DELEGATION_MAX {
            let message =
                format!("{OPEN_PER_DELEGATION_MAX} changes of this delegation are unfinished");
            return Err(Refusal::too_many_requests(&message, "wait for them, or cancel some"));
        }
        if attempts.len() >= ATTEMPTS_IN_MEMORY_MAX {
            Self::evict_first_finished(attempts);
        }
        Ok(())
    }

    /// Returns the handle of the attempt on disk, unless it has expired or is known not to have
    /// run.
    async fn find_saved_attempt(
        &self,
        caller: &Caller,
        key: &ChangeKey,
    ) -> Result<Option<Handle>, Refusal> {
        let Some(SavedAttempt { session, done }) = self.load_attempt(key)? else { return Ok(None) };
        let handle = Handle { key: key.clone(), session };
        let still_stands = if let Some((_, done_at)) = done {
            done_at.plus(RESULT_TTL) > self.gateway.now()
        } else {
            let state = self.recover_attempt_state(caller, &handle).await;
            !state.did_not_run()
        };
        Ok(still_stands.then_some(handle))
    }

    /// Forgets the attempt that finished first, if any has finished.
    fn evict_first_finished(attempts: &mut HashMap<ChangeKey, Arc<Attempt>>) {
        let finished = attempts.iter().filter_map(|(key, attempt)| {
            let finished_at = *attempt.finished_at.lock();
            finished_at.map(|time| (time, key))
        });
        let oldest_key = finished.min_by_key(|(time, _)| *time).map(|(_, key)| key.clone());
        if let Some(oldest_key) = oldest_key {
            attempts.remove(&oldest_key);
        }
    }

    /// Runs the statement of a proposed change in a new database session.
    ///
    /// Returns `Done` if it succeeded, `NotRun` if it is certain to have had no effect, and
    /// `Unknown` if the session was lost and the statement may have committed.
    async fn run_change_attempt(
        &self,
        caller: &Caller,
        handle: &Handle,
        attempt: &Attempt,
        database: &str,
        sql: &str,
    ) -> ChangeState {
        let channel = SessionChannel::ProposeChange;
        let request = SessionRequest { database, channel, session: handle.session.clone() };
        let mut connection = match self.gateway.connect(caller, request).await {
            Ok(connection) => connection,
            Err(refusal) => return ChangeState::NotRun(refusal),
        };

        // If the edge restarts, a repeated call must not run the statement twice. The attempt is
        // therefore saved to disk, with no result yet, before the statement is sent.
        if let Err(refusal) = self.save_attempt(handle, None).await {
            return ChangeState::NotRun(refusal);
        }

        let result = Self::run_cancellable(&mut *connection, sql, attempt).await;
        match result {
            Ok(completed) => ChangeState::Done(completed),
            Err(Failed::Rejected(refusal) | Failed::NeedsApproval(refusal)) => {
                ChangeState::NotRun(refusal)
            }
            // A lost session does not say whether the statement ran. The control plane keeps the
            // session's approval requests, and only those can prove that it did not.
            Err(Failed::Lost(refusal)) => {
                let recorded_state = self.state_from_control_plane(caller, &handle.session).await;
                match recorded_state {
                    ChangeState::NotRun(_) => ChangeState::NotRun(refusal),
                    _ => ChangeState::Unknown,
                }
            }
        }
    }

    /// Runs `sql`, and cancels it if `attempt` is cancelled. The attempt's state shows any approval
    /// request that the statement waits for.
    async fn run_cancellable(
        connection: &mut dyn GatewaySession,
        sql: &str,
        attempt: &Attempt,
    ) -> Result<Completed, Failed> {
        const NO_ROW_LIMIT: i32 = 0;

        // A cancel request that arrives too early has no effect, so it is repeated. This future
        // never finishes: the result always comes from the statement.
        let send_cancel = connection.cancel_handle();
        let cancel_when_asked = async {
            attempt.cancelled.cancelled().await;
            loop {
                send_cancel();
                tokio::time::sleep(CANCEL_RETRY_INTERVAL).await;
            }
        };

        let on_held = |id: &str| {
            attempt.state.send_replace(ChangeState::Held(id.to_owned()));
        };
        let run_statement = async {
            let first_result = connection.run(sql, NO_ROW_LIMIT, &on_held).await;
            match first_result {
                // The statement was rolled back, and its next run is held for approval.
                Err(Failed::NeedsApproval(_)) => connection.run(sql, NO_ROW_LIMIT, &on_held).await,
                result => result,
            }
        };
        tokio::select! {
            result = run_statement => result,
            never = cancel_when_asked => never,
        }
    }

    async fn finish_attempt(&self, handle: &Handle, attempt: &Attempt, state: ChangeState) {
        let now = self.gateway.now();
        // If either step fails, the file still says that the statement may have run.
        match &state {
            ChangeState::Done(it) => {
                drop(self.save_attempt(handle, Some((it.command.clone(), now))).await)
            }
            ChangeState::NotRun(_) => {
                drop(tokio::fs::remove_file(self.attempt_file_path(&handle.key)).await)
            }
            _ => {}
        }
        *attempt.finished_at.lock() = Some(now);
        attempt.state.send_replace(state);
    }

    fn find_attempt(&self, handle: &Handle) -> Option<Arc<Attempt>> {
        self.attempts.lock().get(&handle.key).filter(|it| it.session == handle.session).cloned()
    }

    /// Waits up to `patience` for the change to be in a state that satisfies `is_wanted`, and returns
    /// the state that it is in.
    pub(crate) async fn wait_for_state(
        &self,
        caller: &Caller,
        handle: &Handle,
        patience: Duration,
        is_wanted: fn(&ChangeState) -> bool,
    ) -> ChangeState {
        let Some(attempt) = self.find_attempt(handle) else {
            let began = tokio::time::Instant::now();
            let state = self.recover_attempt_state(caller, handle).await;
            if !is_wanted(&state) {
                // Another edge has the change. The agent must not poll in a tight loop.
                tokio::time::sleep_until(began + patience / 4).await;
            }
            return state;
        };
        let mut states = attempt.state.subscribe();
        let _elapsed = timeout(patience, async { drop(states.wait_for(is_wanted).await) }).await;
        attempt.state.borrow().clone()
    }

    /// Asks a change to stop. It has no effect on one that has finished.
    pub(crate) fn cancel(&self, handle: &Handle) {
        self.find_attempt(handle).inspect(|attempt| attempt.cancelled.cancel());
    }

    /// Returns the approval requests of a session, or none if the control plane does not answer.
    pub(crate) async fn approval_requests(
        &self,
        caller: &Caller,
        session: &SessionId,
    ) -> Vec<HeldRequest> {
        let found =
            timeout(CONTROL_PLANE_TIMEOUT, self.gateway.approval_requests(caller, session)).await;
        found.ok().flatten().unwrap_or_default()
    }

    /// Returns the state of an attempt that is not in memory.
    async fn recover_attempt_state(&self, caller: &Caller, handle: &Handle) -> ChangeState {
        match self.load_attempt(&handle.key) {
            Ok(Some(SavedAttempt { session, done: Some((command, _)) }))
                if session == handle.session =>
            {
                ChangeState::committed(command)
            }
            _ => self.state_from_control_plane(caller, &handle.session).await,
        }
    }

    /// Finds out from the control plane whether a session that is not here ran its statement.
    async fn state_from_control_plane(&self, caller: &Caller, session: &SessionId) -> ChangeState {
        let requests = self.approval_requests(caller, session).await;
        let Some(orphan) =
            requests.last().filter(|it| it.stage == RequestStage::Open { is_local: true })
        else {
            return ChangeState::from_approval_requests(&requests);
        };
        // The grant is bound to the session, so nobody could use it. Approvers are spared the request.
        let reason = "its session ended while it waited";
        let _elapsed =
            timeout(CONTROL_PLANE_TIMEOUT, self.gateway.cancel_approval(orphan, reason)).await;
        ChangeState::from_approval_requests(&self.approval_requests(caller, session).await)
    }

    fn attempt_file_path(&self, key: &ChangeKey) -> PathBuf {
        self.directory.join(key.file_name())
    }

    fn load_attempt(&self, key: &ChangeKey) -> Result<Option<SavedAttempt>, Refusal> {
        let bytes = writ_node::read_file(&self.attempt_file_path(key))
            .map_err(|error| disk_failure_refusal(&error))?;
        bytes
            .map(|bytes| {
                serde_json::from_slice(&bytes).map_err(|error| disk_failure_refusal(&error))
            })
            .transpose()
    }

    async fn save_attempt(
        &self,
        handle: &Handle,
        done: Option<(String, Timestamp)>,
    ) -> Result<(), Refusal> {
        let saved = SavedAttempt { session: handle.session.clone(), done };
        let path = self.attempt_file_path(&handle.key);
        let bytes = serde_json::to_vec(&saved).unwrap_or_default();
        let written =
            tokio::task::spawn_blocking(move || writ_node::write_file(&path, &bytes)).await;
        written
            .map_err(|error| disk_failure_refusal(&error))?
            .map_err(|error| disk_failure_refusal(&error))
    }

    /// Drops the results that are older than [`RESULT_TTL`].
    pub(crate) fn drop_expired_results(&self) {
        let now = self.gateway.now();
        let is_kept =
            |it: &Attempt| it.finished_at.lock().is_none_or(|at| at.plus(RESULT_TTL) > now);
        self.attempts.lock().retain(|_, attempt| is_kept(attempt));
    }

    /// Deletes the files of delegations that must have ended. It blocks.
    pub(crate) fn delete_expired_attempt_files(&self) {
        let lifetime = Duration::from_millis(LIFETIME_MAX.0);
        for file in std::fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let age =
                file.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
            if age.is_some_and(|age| age > lifetime) {
                // The next pass tries again.
                let _ = std::fs::remove_file(file.path());
            }
        }
    }
}

fn disk_failure_refusal(error: &dyn std::fmt::Display) -> Refusal {
    tracing::error!(%error, "could not read or write the file of a proposed change");
    Refusal::unavailable("the edge cannot keep track of changes, so this one did not run")
}
