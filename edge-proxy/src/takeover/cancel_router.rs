//! Routes cancel requests. They arrive at the process that accepts connections, but may target a
//! session of the process that it took over from.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use writ_enforcement::CancelRequest;
use writ_model::Secret;
use writ_node::Clock;

use super::wire::TakeoverConnection;
use super::{PredecessorMessage, SuccessorMessage};
use crate::open_sessions::registry::{CancelDelivery, SessionRegistry};

/// The maximum time to wait for a cancel request to reach the database.
pub const CANCEL_WAIT_MAX: Duration = Duration::from_secs(10);
/// The maximum number of requests in flight between two processes. Further requests are rejected.
const REQUESTS_MAX: usize = 64;

/// The outcome of a cancel request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CancelRequestOutcome {
    /// The session received the request, and the wait for its delivery has ended.
    Reached,
    /// There is no such session, or the key is wrong.
    InVain,
    /// Too many requests are in flight.
    TooMany,
}

type ForwardedCancel = (CancelRequest, oneshot::Sender<CancelRequestOutcome>);

/// Routes cancel requests to a local session or to the previous process.
pub struct CancelRouter {
    sessions: Arc<SessionRegistry>,
    clock: Clock,
    /// The channel to the previous process, while it is running.
    predecessor: OnceLock<mpsc::Sender<ForwardedCancel>>,
}

impl CancelRouter {
    /// Creates a router for these sessions.
    #[must_use]
    pub fn new(sessions: Arc<SessionRegistry>, clock: Clock) -> Self {
        Self { sessions, clock, predecessor: OnceLock::new() }
    }

    /// Cancels the running statement of the session with this key, in this process or the previous
    /// one, and waits for the outcome.
    pub async fn cancel(&self, request: &CancelRequest) -> CancelRequestOutcome {
        match self.sessions.cancel(request, (self.clock)()) {
            CancelDelivery::Told(over) => {
                let _ = tokio::time::timeout(CANCEL_WAIT_MAX, over).await;
                CancelRequestOutcome::Reached
            }
            CancelDelivery::TooMany => CancelRequestOutcome::TooMany,
            CancelDelivery::InVain => self.cancel_in_predecessor(request).await,
        }
    }

    async fn cancel_in_predecessor(&self, request: &CancelRequest) -> CancelRequestOutcome {
        let Some(before) = self.predecessor.get() else { return CancelRequestOutcome::InVain };
        let (answer, heard) = oneshot::channel();
        match before.try_send((request.clone(), answer)) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return CancelRequestOutcome::TooMany,
            Err(mpsc::error::TrySendError::Closed(_)) => return CancelRequestOutcome::InVain,
        }
        let heard = tokio::time::timeout(CANCEL_WAIT_MAX, heard).await;
        heard.ok().and_then(Result::ok).unwrap_or(CancelRequestOutcome::InVain)
    }

    /// Forwards requests to the previous process until it exits.
    pub async fn forward_cancels_to_predecessor(&self, mut wire: TakeoverConnection) {
        let (asks, mut asked) = mpsc::channel(REQUESTS_MAX);
        if self.predecessor.set(asks).is_err() {
            return;
        }
        match relay_cancels(&mut wire, &mut asked).await {
            Ok(()) => tracing::info!("the previous process has exited"),
            Err(error) => {
                tracing::warn!(%error, "cancel requests can no longer be forwarded to the previous process");
            }
        }
    }

    /// Executes the cancel requests that the successor process forwards over `wire`, until it
    /// exits.
    ///
    /// After a restart, the successor accepts all new connections, including cancel requests for
    /// sessions that are still in this process. Requests can finish in any order, so each reply
    /// carries the number of its request.
    pub async fn serve_cancels_from_successor(
        self: Arc<Self>,
        mut wire: TakeoverConnection,
    ) -> io::Result<()> {
        let mut running = JoinSet::new();
        loop {
            // Wait until a request is refused or has finished. In the other cases there is nothing
            // to reply yet, so the loop continues.
            let (number, outcome) = tokio::select! {
                received = wire.receive::<SuccessorMessage>() => {
                    let Some((message, _)) = received? else { return Ok(()) };
                    // Other messages from a newer process need no action here.
                    let SuccessorMessage::Cancel { number, process_id, key } = message else {
                        continue;
                    };

                    // Run the request in the background, or refuse it if too many are running.
                    if running.len() < REQUESTS_MAX {
                        let router = Arc::clone(&self);
                        let request = CancelRequest { process_id, key: Secret::new(key) };
                        running.spawn(async move { (number, router.cancel(&request).await) });
                        continue;
                    }
                    (number, CancelRequestOutcome::TooMany)
                }
                Some(joined) = running.join_next() => match joined {
                    Ok(finished) => finished,
                    Err(_) => continue,
                },
            };

            wire.send(&PredecessorMessage::Cancelled { number, outcome }, &[]).await?;
        }
    }
}

/// Forwards cancel requests to the previous process, and passes each outcome back to its
/// requester. Returns when that process closes the connection.
async fn relay_cancels(
    wire: &mut TakeoverConnection,
    requests: &mut mpsc::Receiver<ForwardedCancel>,
) -> io::Result<()> {
    // Requests are numbered, so that each outcome can be matched to its requester.
    let mut waiting: HashMap<u64, oneshot::Sender<CancelRequestOutcome>> = HashMap::new();
    let mut number = 0;

    loop {
        tokio::select! {
            received = wire.receive::<PredecessorMessage>() => {
                let Some((message, _)) = received? else { return Ok(()) };
                if let PredecessorMessage::Cancelled { number, outcome } = message
                    && let Some(reply_to) = waiting.remove(&number)
                {
                    // The requester may have given up.
                    let _ = reply_to.send(outcome);
                }
            }
            Some((request, reply_to)) = requests.recv() => {
                // Forget the requesters that have stopped waiting.
                waiting.retain(|_, reply_to| !reply_to.is_closed());
                number += 1;
                waiting.insert(number, reply_to);
                let CancelRequest { process_id, key } = request;
                let key = key.expose().clone();
                wire.send(&SuccessorMessage::Cancel { number, process_id, key }, &[]).await?;
            }
        }
    }
}
