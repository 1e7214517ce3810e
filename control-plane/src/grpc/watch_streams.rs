//! Server-side streams of approvals and events. Each stream is a task that ends when its reader
//! disconnects or the server stops.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use writ_control_core::{Approval, ApprovalStatus, ControlState, GROUP_ADMINS};
use writ_model::{ApprovalId, EdgeId, EventSeq, PrincipalId};
use writ_proto::v1;

use crate::convert::event_to_proto;
use crate::convert_approvals::{approval_to_proto, session_approval_to_proto};
use crate::grpc::stream_limits::EventStreamPermit;
use crate::grpc::visibility;
use crate::raft::RaftStore;

/// Returns an error if the state no longer allows a stream.
type StateCheck = Box<dyn Fn(&ControlState) -> Result<(), Status> + Send>;

/// Maximum number of messages queued for a slow reader.
pub(crate) const QUEUED_MESSAGES_MAX: usize = 64;
/// The number of events read in one page.
const PAGE_EVENTS: usize = 64;
/// Maximum number of events queued for a slow reader.
const QUEUED_EVENTS_MAX: usize = 8;
/// Soft limit on the stored events in one message, in bytes. The last event may exceed it.
const EVENT_BATCH_BYTES_MAX: usize = 1024 * 1024;

pub(crate) type WatchStream<T> = ReceiverStream<Result<T, Status>>;
type WatchSender<T> = mpsc::Sender<Result<T, Status>>;

/// A user's authorization to read a stream. It is checked before each batch of messages, because
/// permissions can be revoked while the stream is open (C6).
pub(crate) struct StreamAuthorization {
    /// Checks that the authorization still holds in the given state.
    pub(crate) check: StateCheck,
    /// The expiry of the user's token.
    pub(crate) expires_at: Instant,
}

/// Waits for a state change. Returns false if the reader disconnected, the server is stopping, or
/// the reader's token expired.
async fn wait_for_change<T>(
    state: &mut watch::Receiver<Arc<ControlState>>,
    sender: &WatchSender<T>,
    token_expires_at: Option<Instant>,
    stop: &CancellationToken,
) -> bool {
    // Without an expiry time, this future never completes.
    let token_expired = async {
        match token_expires_at {
            Some(deadline) => tokio::time::sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    };

    // A reader that is still connected is told why the stream ends, if its queue has room.
    tokio::select! {
        changed = state.changed() => changed.is_ok(),
        () = sender.closed() => false,
        () = token_expired => {
            let status = Status::unauthenticated("your token has expired; run `writ login`, then try again");
            let _ = sender.try_send(Err(status));
            false
        }
        () = stop.cancelled() => {
            let status = Status::unavailable("the control plane is stopping; connect again");
            let _ = sender.try_send(Err(status));
            false
        }
    }
}

/// Identifies a session that waits for an approval.
pub(crate) struct WaiterKey {
    pub(crate) edge: EdgeId,
    pub(crate) key: String,
    pub(crate) id: ApprovalId,
}

/// Streams the progress of an approval to the edge proxy of one database session that waits for it
/// (a "waiter"): first the current status, then each change until the status is final. Other
/// sessions joining or leaving do not count as changes.
pub(crate) fn stream_waiter_status(
    mut waiter_key: WaiterKey,
    mut state_updates: watch::Receiver<Arc<ControlState>>,
    stop: CancellationToken,
) -> WatchStream<v1::Approval> {
    let (sender, stream) = mpsc::channel(QUEUED_MESSAGES_MAX);
    tokio::spawn(async move {
        let mut sent_progress: Option<(ApprovalId, ApprovalStatus, usize)> = None;
        loop {
            // The stream ends if the session is no longer among the waiters of any approval.
            let current = Arc::clone(&state_updates.borrow_and_update());
            let waiting =
                current.find_waiter(&waiter_key.edge, &waiter_key.key, Some(&waiter_key.id));
            let Some((approval, waiter)) = waiting else { return };

            // Send an update only if the approval, the status or the number of votes has changed.
            let vote_count = count_votes_and_confirmations(approval);
            let progress = (approval.id.clone(), waiter.status, vote_count);
            if sent_progress.as_ref() != Some(&progress) {
                let update = session_approval_to_proto(approval, waiter);
                let is_sent = sender.send(Ok(update)).await.is_ok();
                if !is_sent || waiter.status.is_final() {
                    return;
                }
                // A waiter can be moved to a follow-up approval, so the next search starts at the
                // approval in which it was last seen.
                waiter_key.id = approval.id.clone();
                sent_progress = Some(progress);
            }

            let token_expires_at = None;
            let keep_streaming =
                wait_for_change(&mut state_updates, &sender, token_expires_at, &stop).await;
            if !keep_streaming {
                return;
            }
        }
    });

    ReceiverStream::new(stream)
}

/// Streams the approvals that `is_visible` accepts: first the pending ones, then each change.
pub(crate) fn stream_approvals(
    mut state: watch::Receiver<Arc<ControlState>>,
    is_visible: impl Fn(&ControlState, &Approval) -> bool + Send + 'static,
    authorization: StreamAuthorization,
    stop: CancellationToken,
) -> WatchStream<v1::Approval> {
    let (sender, stream) = mpsc::channel(QUEUED_MESSAGES_MAX);
    tokio::spawn(async move {
        let mut changes = ApprovalChanges::default();
        loop {
            // Permissions can be revoked while the stream is open, so check them on every pass.
            let current = Arc::clone(&state.borrow_and_update());
            if let Err(refusal) = (authorization.check)(&current) {
                let _ = sender.send(Err(refusal)).await;
                return;
            }

            let updates = changes.collect_updates(&current, &is_visible);
            for update in updates {
                if sender.send(Ok(update)).await.is_err() {
                    return;
                }
            }

            if !wait_for_change(&mut state, &sender, Some(authorization.expires_at), &stop).await {
                return;
            }
        }
    });

    ReceiverStream::new(stream)
}

/// Tracks which approvals have changed between the states that one stream sees.
#[derive(Default)]
struct ApprovalChanges {
    /// The status of each approval, its number of votes, and the logarithm of its waiting sessions.
    last_progress: BTreeMap<ApprovalId, (ApprovalStatus, usize, u32)>,
    has_seen_a_state: bool,
}

impl ApprovalChanges {
    /// Returns the approvals that a watching client must be sent for the new `state`.
    ///
    /// The first call returns the pending approvals. Later calls return those whose progress (the
    /// status, the votes or the number of waiting sessions) has changed. Approvals that
    /// `is_visible` rejects are left out.
    fn collect_updates(
        &mut self,
        state: &ControlState,
        is_visible: impl Fn(&ControlState, &Approval) -> bool,
    ) -> Vec<v1::Approval> {
        let mut updates = Vec::new();
        for approval in state.approvals.values() {
            if !is_visible(state, approval) {
                continue;
            }

            // When many sessions join, report each doubling of their number rather than each
            // session.
            let waiting_count = approval.waiters.count_with_status(ApprovalStatus::Pending);
            let doublings = waiting_count.checked_ilog2().unwrap_or_default();
            let progress = (approval.status, count_votes_and_confirmations(approval), doublings);

            // The first call also remembers the approvals that it does not report, so that they do
            // not look changed in the next call.
            let previous_progress = self.last_progress.insert(approval.id.clone(), progress);
            let is_wanted = self.has_seen_a_state || approval.status == ApprovalStatus::Pending;
            if is_wanted && previous_progress != Some(progress) {
                updates.push(approval_to_proto(approval));
            }
        }

        self.last_progress.retain(|id, _| state.approvals.contains_key(id));
        self.has_seen_a_state = true;
        updates
    }
}

/// The parameters of an event log stream.
pub(crate) struct EventStreamParams {
    pub(crate) store: Arc<RaftStore>,
    /// The first event to send.
    pub(crate) from: EventSeq,
    /// True to keep streaming new events.
    pub(crate) follow: bool,
    /// The reader. Only administrators see the locations of databases.
    pub(crate) reader: PrincipalId,
    /// The permit that counts this stream against the reader's limit.
    pub(crate) permit: EventStreamPermit,
}

/// Streams the event log to the principal `reader`, starting at event `from`, for as long as the
/// reader is authorized. With `follow`, the stream waits for new events at the end of the log.
pub(crate) fn stream_events(
    EventStreamParams { store, from, follow, reader, permit }: EventStreamParams,
    mut state_updates: watch::Receiver<Arc<ControlState>>,
    authorization: StreamAuthorization,
    stop: CancellationToken,
) -> WatchStream<v1::Event> {
    let (sender, stream) = mpsc::channel(QUEUED_EVENTS_MAX);
    tokio::spawn(async move {
        // The stream counts against the reader's limit until this task ends.
        let _permit = permit;
        let mut next_seq = EventSeq(from.0.max(1));
        loop {
            let current = Arc::clone(&state_updates.borrow_and_update());
            let page = match read_authorized_page(&store, next_seq, &current, &authorization) {
                Ok(page) => page,
                Err(status) => {
                    let _ = sender.send(Err(status)).await;
                    return;
                }
            };

            // Only administrators see the locations of databases in the events.
            let is_admin = current.is_member(&reader, &[GROUP_ADMINS]);
            for envelope in &page {
                let mut event = event_to_proto(envelope);
                if !is_admin {
                    event.payload_json = visibility::redacted_event_payload(envelope);
                }
                if sender.send(Ok(event)).await.is_err() {
                    return;
                }
                next_seq = EventSeq(envelope.seq.0.saturating_add(1));
            }

            // An empty page means that the reader has caught up with the log.
            if page.is_empty() {
                if !follow {
                    return;
                }
                let deadline = Some(authorization.expires_at);
                let keep_streaming =
                    wait_for_change(&mut state_updates, &sender, deadline, &stop).await;
                if !keep_streaming {
                    return;
                }
            }
        }
    });

    ReceiverStream::new(stream)
}

/// Reads a page of events starting at `from`, if `state` still authorizes the reader.
fn read_authorized_page(
    store: &RaftStore,
    from: EventSeq,
    state: &Arc<ControlState>,
    authorization: &StreamAuthorization,
) -> Result<Vec<writ_control_core::EventEnvelope>, Status> {
    // Permissions can be revoked while the stream is open, so check them for every page.
    (authorization.check)(state)?;

    let mut page = store
        .read_events(from, PAGE_EVENTS)
        .map_err(|error| Status::internal(error.to_string()))?;
    // Later events must be authorized against a later state.
    page.retain(|envelope| envelope.seq <= state.last);
    Ok(page)
}

/// Streams the event log from its start up to event `end`, in pages of events as they are stored. A
/// read error is sent as the last item of the stream.
pub(crate) fn stream_stored_events(
    store: Arc<RaftStore>,
    end: EventSeq,
    stop: CancellationToken,
) -> WatchStream<v1::StoredEvents> {
    // Pages are large, so only one is queued at a time.
    let (sender, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut last_sent = EventSeq(0);
        while last_sent < end {
            let page = match store.read_raw_events(last_sent, end, EVENT_BATCH_BYTES_MAX) {
                Ok(events) => Ok(v1::StoredEvents { events, end: end.0 }),
                Err(error) => Err(Status::internal(error.to_string())),
            };
            let event_count = page.as_ref().map_or(0, |page| page.events.len() as u64);

            let is_sent = tokio::select! {
                sent = sender.send(page) => sent.is_ok(),
                () = stop.cancelled() => false,
            };
            // An error or an empty page ends the stream.
            if event_count == 0 || !is_sent {
                return;
            }
            last_sent.0 += event_count;
        }
    });

    ReceiverStream::new(stream)
}

/// Returns the number of votes and confirmations that a request has received.
fn count_votes_and_confirmations(approval: &Approval) -> usize {
    approval.votes.len() + usize::from(approval.confirmed_at.is_some())
}
