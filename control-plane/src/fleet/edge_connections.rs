//! Sends live queries and urgent orders to edges over the stream that each edge keeps open. These
//! messages are not recorded in the log.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use writ_model::EdgeId;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::v1::edge_to_control::Message as FromEdge;

use crate::leader::LeaderHandle;

/// Timeout for an edge's reply.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of messages queued for one edge. Further messages are dropped, and the edge
/// counts as unresponsive.
const QUEUED_MESSAGES_MAX: usize = 64;

/// The connections of the edges that are subscribed to this node.
#[derive(Debug)]
pub(crate) struct EdgeConnections {
    last_number: AtomicU64,
    open: Mutex<EdgeConnectionsState>,
}

#[derive(Debug, Default)]
struct EdgeConnectionsState {
    /// An edge briefly has several connections after it reconnects, or while one process takes over
    /// from another.
    senders: BTreeMap<EdgeId, BTreeMap<u64, mpsc::Sender<Box<ToEdge>>>>,
    queries: HashMap<u64, OutstandingQuery>,
    /// The time at which each edge last lost a connection to this node.
    lost_at: BTreeMap<EdgeId, Instant>,
    /// The time at which this node last became the leader. Until then, an edge may have reached another node.
    leader_since: Option<Instant>,
}

#[derive(Debug)]
struct OutstandingQuery {
    edge: EdgeId,
    answer: oneshot::Sender<FromEdge>,
}

/// The replies of an edge to one query.
#[derive(Debug)]
pub(crate) struct EdgeReplies {
    /// One reply from each process of the edge that responded.
    pub(crate) answers: Vec<FromEdge>,
    /// The reason why replies are missing. Empty if all processes replied.
    pub(crate) problem: String,
}

/// The registration of one edge connection. Dropping it unregisters the connection.
pub(crate) struct EdgeConnectionGuard {
    connections: Arc<EdgeConnections>,
    edge: EdgeId,
    number: u64,
}

impl Drop for EdgeConnectionGuard {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.lost_at.insert(self.edge.clone(), Instant::now());
        if let Some(of_edge) = open.senders.get_mut(&self.edge) {
            of_edge.remove(&self.number);
            if of_edge.is_empty() {
                open.senders.remove(&self.edge);
            }
        }
    }
}

/// A query that awaits its reply. Dropping it abandons the query.
struct PendingEdgeReply<'a> {
    connections: &'a EdgeConnections,
    number: u64,
    answer: oneshot::Receiver<FromEdge>,
}

impl Drop for PendingEdgeReply<'_> {
    fn drop(&mut self) {
        self.connections.open.lock().queries.remove(&self.number);
    }
}

impl EdgeConnections {
    /// Creates a registry whose query numbers begin after `start`, so that a reply to an earlier
    /// control plane process is not mistaken for a reply to this one.
    pub(crate) fn new(start: u64) -> Self {
        Self { last_number: AtomicU64::new(start), open: Mutex::default() }
    }

    fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }

    /// Registers a connection of `edge` and returns the receiver of its outgoing messages. The
    /// messages are boxed because a channel preallocates 32 slots.
    pub(crate) fn register(
        self: &Arc<Self>,
        edge: &EdgeId,
    ) -> (EdgeConnectionGuard, mpsc::Receiver<Box<ToEdge>>) {
        let (sender, messages) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let number = self.next_number();
        self.open.lock().senders.entry(edge.clone()).or_default().insert(number, sender);
        (
            EdgeConnectionGuard { connections: Arc::clone(self), edge: edge.clone(), number },
            messages,
        )
    }

    /// Returns true if any process of `edge` is subscribed to this node.
    pub(crate) fn is_connected(&self, edge: &EdgeId) -> bool {
        self.open.lock().senders.contains_key(edge)
    }

    /// Returns true if `edge`, which is not connected, may have heard from the control plane within `period`.
    pub(crate) fn may_be_lost_within(&self, edge: &EdgeId, period: Duration) -> bool {
        let open = self.open.lock();
        let Some(leader_since) = open.leader_since else { return true };
        open.lost_at.get(edge).into_iter().chain([&leader_since]).any(|at| at.elapsed() <= period)
    }

    /// Notes each time that this node becomes the leader.
    pub(crate) async fn follow_leadership(self: Arc<Self>, leader: Arc<LeaderHandle>) {
        loop {
            leader.wait_until_leader().await;
            self.open.lock().leader_since = Some(Instant::now());
            leader.wait_until_not_leader().await;
            self.open.lock().leader_since = None;
        }
    }

    /// Delivers the reply of `edge` to query `number`. Ignores replies to queries that were not
    /// sent to that edge.
    pub(crate) fn deliver_reply(&self, edge: &EdgeId, number: u64, answer: FromEdge) {
        let mut open = self.open.lock();
        if open.queries.get(&number).is_some_and(|pending| pending.edge == *edge)
            && let Some(pending) = open.queries.remove(&number)
        {
            // The receiver is gone if the reply came too late.
            let _ = pending.answer.send(answer);
        }
    }

    /// Sends `message` to every process of `edge` without waiting. A process whose queue is full is
    /// skipped.
    pub(crate) fn send_to_edge(&self, edge: &EdgeId, message: &ToEdge) {
        let open = self.open.lock();
        for sender in open.senders.get(edge).into_iter().flat_map(BTreeMap::values) {
            let _ = sender.try_send(Box::new(message.clone()));
        }
    }

    fn send_queries(
        &self,
        edge: &EdgeId,
        make: impl Fn(u64) -> ToEdge,
    ) -> Vec<PendingEdgeReply<'_>> {
        let mut open = self.open.lock();
        let senders: Vec<_> =
            open.senders.get(edge).into_iter().flat_map(BTreeMap::values).cloned().collect();
        let mut waiting = Vec::with_capacity(senders.len());
        for sender in senders {
            let number = self.next_number();
            let (give, answer) = oneshot::channel();
            open.queries.insert(number, OutstandingQuery { edge: edge.clone(), answer: give });
            waiting.push(PendingEdgeReply { connections: self, number, answer });
            // If the queue is full, the query times out later.
            let _ = sender.try_send(Box::new(make(number)));
        }
        waiting
    }

    /// Queries every process of `edge`, and waits until all have replied or [`REPLY_TIMEOUT`] has
    /// passed. `make_query` builds the message from the query's number.
    pub(crate) async fn query_edge(
        &self,
        edge: &EdgeId,
        make_query: impl Fn(u64) -> ToEdge,
    ) -> EdgeReplies {
        let queries = self.send_queries(edge, make_query);
        if queries.is_empty() {
            let problem = "is not connected to this node of the control plane".to_owned();
            return EdgeReplies { answers: Vec::new(), problem };
        }

        // All processes share one deadline. One that is late or has disconnected counts as silent.
        let process_count = queries.len();
        let deadline = tokio::time::Instant::now() + REPLY_TIMEOUT;
        let mut answers = Vec::with_capacity(process_count);
        for mut query in queries {
            let Ok(received) = tokio::time::timeout_at(deadline, &mut query.answer).await else {
                continue;
            };
            if let Ok(answer) = received {
                answers.push(answer);
            }
        }

        let silent_count = process_count - answers.len();
        let timeout_ms = REPLY_TIMEOUT.as_millis();
        let problem = if silent_count == 0 {
            String::new()
        } else if process_count == 1 {
            format!("did not answer within {timeout_ms} ms")
        } else {
            format!(
                "{silent_count} of its {process_count} processes did not answer within {timeout_ms} ms"
            )
        };
        EdgeReplies { answers, problem }
    }
}

#[cfg(test)]
mod tests {
    use writ_proto::v1;

    use super::*;

    fn edge(name: &str) -> EdgeId {
        name.parse().expect("a name")
    }

    fn query_message(number: u64) -> ToEdge {
        ToEdge::EndSession(v1::EndSession { number, ..v1::EndSession::default() })
    }

    fn reply_message(number: u64) -> FromEdge {
        FromEdge::SessionEnded(v1::SessionEnded { number, found: true })
    }

    async fn next_query_number(messages: &mut mpsc::Receiver<Box<ToEdge>>) -> u64 {
        match messages.recv().await.map(|message| *message) {
            Some(ToEdge::EndSession(order)) => order.number,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn query_reaches_all_processes_of_an_edge_and_ignores_foreign_replies() {
        let lines = Arc::new(EdgeConnections::new(7));
        let (_one, mut to_one) = lines.register(&edge("e"));
        let (_two, mut to_two) = lines.register(&edge("e"));
        let (_other, mut to_other) = lines.register(&edge("f"));
        let responder = async {
            let one = next_query_number(&mut to_one).await;
            let two = next_query_number(&mut to_two).await;
            lines.deliver_reply(&edge("f"), one, reply_message(one));
            lines.deliver_reply(&edge("e"), two, reply_message(two));
            lines.deliver_reply(&edge("e"), two, reply_message(two));
            lines.deliver_reply(&edge("e"), 1, reply_message(1));
        };
        let e = edge("e");
        let (replies, ()) = tokio::join!(lines.query_edge(&e, query_message), responder);
        assert_eq!(replies.answers.len(), 1, "another edge's answer does not count");
        assert_eq!(replies.problem, "1 of its 2 processes did not answer within 2000 ms");
        assert!(to_other.try_recv().is_err(), "nobody else was asked");
        assert!(lines.open.lock().queries.is_empty(), "nothing is left behind");
    }

    #[tokio::test]
    async fn query_to_a_disconnected_edge_fails_immediately() {
        let lines = Arc::new(EdgeConnections::new(0));
        let (line, _messages) = lines.register(&edge("e"));
        drop(line);
        let replies = lines.query_edge(&edge("e"), query_message).await;
        assert_eq!(replies.problem, "is not connected to this node of the control plane");
        assert!(lines.open.lock().senders.is_empty());
    }
}
