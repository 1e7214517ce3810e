//! Decides when the edge leaves a database without clients alone, so that its provider can pause it.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use writ_model::DatabaseName;

const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// When the edge reads its databases.
#[derive(Debug, Clone)]
pub struct WatchSettings {
    /// Interval at which each server is polled for its own session count.
    pub census_every: Duration,
    /// The time without clients after which the edge disconnects, if not the default. Zero means never.
    pub idle_after: Option<Duration>,
    /// The databases from which it never disconnects.
    pub always_watched: Vec<String>,
}

impl WatchSettings {
    pub(super) fn idle_timeout_for(&self, database: &DatabaseName) -> Option<Duration> {
        let is_exempt = self.always_watched.iter().any(|it| it == database.as_str());
        Some(self.idle_after.unwrap_or(DEFAULT_IDLE_TIMEOUT))
            .filter(|it| !it.is_zero() && !is_exempt)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WatchPhase {
    Watching,
    /// The edge has no connection of its own, so its catalog and classifications may be outdated.
    Idle,
    /// A client waits until they are current again.
    CatchingUp,
}

#[derive(Debug)]
struct ActivityState {
    phase: WatchPhase,
    clients: usize,
    last_session_end: Instant,
}

/// The clients of one database, and the phase of its watcher.
#[derive(Debug, Clone)]
pub(super) struct DatabaseActivity(watch::Sender<ActivityState>);

/// Keeps a database watched until it is dropped.
#[derive(Debug)]
pub struct DatabaseClient(DatabaseActivity);

impl Drop for DatabaseClient {
    fn drop(&mut self) {
        self.0.0.send_modify(|it| {
            it.clients -= 1;
            it.last_session_end = Instant::now();
        });
    }
}

impl Default for DatabaseActivity {
    fn default() -> Self {
        Self(watch::Sender::new(ActivityState {
            phase: WatchPhase::Watching,
            clients: 0,
            last_session_end: Instant::now(),
        }))
    }
}

impl DatabaseActivity {
    pub(super) fn register_client(&self) -> DatabaseClient {
        self.0.send_modify(|it| {
            it.clients += 1;
            if it.phase == WatchPhase::Idle {
                it.phase = WatchPhase::CatchingUp;
            }
        });
        DatabaseClient(self.clone())
    }

    pub(super) fn phase(&self) -> WatchPhase {
        self.0.borrow().phase
    }

    pub(super) async fn wait_for_phase(&self, phase: WatchPhase) {
        // This cannot fail, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(|it| it.phase == phase).await;
    }

    /// Notes that the watcher is current. Returns true if the database has had no client for `idle_after`, and is now idle.
    pub(super) fn mark_caught_up_and_check_idle(&self, idle_after: Option<Duration>) -> bool {
        let mut is_idle = false;
        self.0.send_modify(|it| {
            is_idle = it.clients == 0
                && idle_after.is_some_and(|after| it.last_session_end.elapsed() >= after);
            it.phase = if is_idle { WatchPhase::Idle } else { WatchPhase::Watching };
        });
        is_idle
    }
}
