//! Waits for a takeover, then drains this process's sessions so that it can exit.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::Instant;

use super::cancel_router::CancelRouter;
use super::predecessor::TakeoverServer;
use crate::drain::DrainController;
use crate::login::LoginService;

/// The grace period for clients that connected just before the handover, after which their idle
/// connections are closed. It lets a program run the statement that it connected for.
pub const NEW_CLIENT_GRACE: Duration = Duration::from_secs(1);
/// The interval at which logins in progress are checked.
const LOGIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The task that hands this process's work over to a successor and then drains it.
pub struct RetirementTask {
    /// The server that answers takeover requests.
    pub server: Arc<TakeoverServer>,
    /// The control socket. If `None`, no takeover is possible and this process runs until it is
    /// stopped.
    pub socket: Option<UnixListener>,
    /// The router for cancel requests that the new process forwards.
    pub cancels: Arc<CancelRouter>,
    /// Set to true to stop accepting connections.
    pub stop: watch::Sender<bool>,
    /// Ends the sessions.
    pub drain: Arc<DrainController>,
    /// The client login service, which reports logins in progress.
    pub login: Arc<LoginService>,
    /// The time for which sessions stay open after the takeover, before they are drained.
    pub keep_sessions: Duration,
    /// The time that sessions then get to finish their work.
    pub drain_timeout: Duration,
    /// Set to true once another process has taken over and no sessions remain.
    pub retired: watch::Sender<bool>,
}

impl RetirementTask {
    /// Waits for a process to take over, then drains.
    pub async fn run(self) {
        let Some(socket) = self.socket else {
            // Never return, so that the file descriptors and the serving lock stay open.
            return std::future::pending().await;
        };

        // Once a successor has taken over, stop accepting connections.
        let wire = self.server.serve(socket).await;
        self.stop.send_replace(true);
        tracing::info!(
            "another process has taken over; this one exits when its sessions have ended"
        );

        let forwarded_cancels = Arc::clone(&self.cancels).serve_cancels_from_successor(wire);

        // Let the logins in progress finish, give the sessions time to end by themselves, and
        // then drain those that remain.
        let drained = async {
            wait_for_logins_to_finish(&self.login).await;
            let sessions_ended = self.drain.wait_until_no_sessions();
            let _ = tokio::time::timeout(self.keep_sessions, sessions_ended).await;
            self.drain.drain_for_shutdown(self.drain_timeout).await;
        };

        // Meanwhile, serve the cancel requests that the successor forwards for these sessions.
        // This future never completes, so only the drain ends the wait below.
        let serve_cancels = async {
            if let Err(error) = forwarded_cancels.await {
                tracing::warn!(%error, "cancel requests from the new process can no longer be received");
            }
            std::future::pending::<()>().await;
        };

        tokio::select! {
            () = drained => {}
            () = serve_cancels => {}
        }
        self.retired.send_replace(true);
    }
}

/// Waits until no login has been in progress for [`NEW_CLIENT_GRACE`]. The wait is bounded, because a login
/// starts within the login timeout.
async fn wait_for_logins_to_finish(login: &LoginService) {
    let began = Instant::now();
    let mut quiet_since = began;
    while quiet_since.elapsed() < NEW_CLIENT_GRACE
        && began.elapsed() < login.limits.login_timeout() + NEW_CLIENT_GRACE
    {
        tokio::time::sleep(LOGIN_POLL_INTERVAL).await;
        if login.pending_login_count() > 0 {
            quiet_since = Instant::now();
        }
    }
}
