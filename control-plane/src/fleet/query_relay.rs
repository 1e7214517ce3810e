//! Relays the console's queries to edges.
//!
//! Edges need no inbound connection from the control plane. An edge learns of a query on its subscription, and claims it
//! with a call of its own. Only the first claim gets the query, so it never runs twice.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use writ_model::{EdgeId, PrincipalId};
use writ_proto::v1;
use writ_proto::v1::control_to_edge::Message as ToEdge;

use crate::fleet::edge_connections::EdgeConnections;

/// The time that an edge has to claim a query before the next edge is asked as well.
const CLAIM_WAIT: Duration = Duration::from_secs(2);
/// The further wait after the last edge was asked.
const LAST_CLAIM_WAIT: Duration = Duration::from_secs(6);
/// The most edges that are asked.
const OFFERS_MAX: usize = 3;
/// The most unfinished queries of one user, and of all users. Each can bring a result of several megabytes.
const QUERIES_PER_USER_MAX: usize = 8;
const QUERIES_MAX: usize = 512;

/// The two directions of an edge's call.
struct EdgeCall {
    updates: Streaming<v1::QueryUpdate>,
    jobs: mpsc::Sender<Result<v1::QueryJob, Status>>,
}

struct OpenQuery {
    user: PrincipalId,
    /// The edges that may claim the query.
    edges: Vec<EdgeId>,
    /// `None` once an edge has claimed it.
    claim: Option<oneshot::Sender<EdgeCall>>,
}

/// The unfinished queries, by their secret id.
#[derive(Default)]
pub(crate) struct QueryRelay(Mutex<HashMap<String, OpenQuery>>);

/// A query's entry in the relay. Dropping it removes the entry.
struct Registration(Arc<QueryRelay>, String);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// A query whose edge waits for the job.
pub(crate) struct ClaimedQuery {
    call: EdgeCall,
    registration: Registration,
}

impl QueryRelay {
    /// Offers the query `id` to `edges` one after the other, until one claims it. If this fails,
    /// nothing has run.
    pub(crate) async fn find_edge(
        self: &Arc<Self>,
        connections: &EdgeConnections,
        id: String,
        user: &PrincipalId,
        mut edges: Vec<EdgeId>,
    ) -> Result<ClaimedQuery, Status> {
        edges.truncate(OFFERS_MAX);

        // Register the query first, so that any of the edges can claim it.
        let (claim, mut claimed) = oneshot::channel();
        let query = OpenQuery { user: user.clone(), edges: edges.clone(), claim: Some(claim) };
        let registration = self.register(id.clone(), query)?;

        // An offer stays open while later edges are asked. The wait after the last one is longer.
        let offer = ToEdge::QueryOffer(v1::QueryOffer { id });
        for (index, edge) in edges.iter().enumerate() {
            connections.send_to_edge(edge, &offer);

            let is_last = index + 1 == edges.len();
            let wait = if is_last { CLAIM_WAIT + LAST_CLAIM_WAIT } else { CLAIM_WAIT };
            if let Ok(Ok(call)) = tokio::time::timeout(wait, &mut claimed).await {
                return Ok(ClaimedQuery { call, registration });
            }
        }

        Err(Status::aborted(
            "no edge of this environment is available; try again, or ask an operator",
        ))
    }

    fn register(self: &Arc<Self>, id: String, query: OpenQuery) -> Result<Registration, Status> {
        let mut open = self.0.lock();
        if open.values().filter(|it| it.user == query.user).count() >= QUERIES_PER_USER_MAX {
            return Err(Status::resource_exhausted(format!(
                "you have {QUERIES_PER_USER_MAX} unfinished queries; wait for them, or cancel some"
            )));
        }
        if open.len() >= QUERIES_MAX {
            return Err(Status::resource_exhausted(
                "the console is running too many queries; try again in a moment",
            ));
        }
        open.insert(id.clone(), query);
        Ok(Registration(Arc::clone(self), id))
    }

    /// Serves an edge's call, whose first message claims a query. Returns the messages for the edge.
    pub(crate) async fn accept_claim(
        &self,
        edge: &EdgeId,
        mut updates: Streaming<v1::QueryUpdate>,
    ) -> Result<ReceiverStream<Result<v1::QueryJob, Status>>, Status> {
        let taken = || Status::not_found("another edge has this query, or its user has gone");
        let Some(v1::query_update::Update::Claim(id)) =
            updates.message().await?.and_then(|it| it.update)
        else {
            return Err(Status::invalid_argument("the first message must claim a query"));
        };
        let claim = self
            .0
            .lock()
            .get_mut(&id)
            .filter(|it| it.edges.contains(edge))
            .and_then(|it| it.claim.take());
        let (jobs, stream) = mpsc::channel(2);
        claim.ok_or_else(taken)?.send(EdgeCall { updates, jobs }).map_err(|_| taken())?;
        Ok(ReceiverStream::new(stream))
    }
}

impl ClaimedQuery {
    /// Relays one SQL query between the web console and the edge proxy that has claimed it.
    ///
    /// A background task sends `job` to the edge, and copies the edge's updates to the returned
    /// stream. `requests` carries the console's further messages, which can only cancel the query.
    pub(crate) fn run(
        self,
        job: v1::QueryJob,
        mut requests: Streaming<v1::QueryRequest>,
        stop: CancellationToken,
    ) -> ReceiverStream<Result<v1::QueryUpdate, Status>> {
        let Self { call: EdgeCall { mut updates, jobs: to_edge }, registration } = self;
        let (to_console, stream) = mpsc::channel(1);

        tokio::spawn(async move {
            // The query stays registered for as long as this task runs.
            let _registration = registration;

            let instruct_edge = async {
                // If the edge has gone, its updates end too.
                let _ = to_edge.send(Ok(job)).await;

                // Any further request, or the end of the console's call, cancels the statement.
                let _ = requests.message().await;
                let cancellation = v1::QueryJob::default();
                let _ = to_edge.send(Ok(cancellation)).await;
                // Keep relaying, so that the console still receives the edge's last updates.
                to_console.closed().await;
            };

            let forward_updates = async {
                while let Ok(Some(update)) = updates.message().await {
                    if to_console.send(Ok(update)).await.is_err() {
                        break;
                    }
                }
            };

            // The relay ends when the console or the edge has finished, or when this node stops.
            tokio::select! {
                () = instruct_edge => {}
                () = forward_updates => {}
                () = stop.cancelled() => {}
            }
        });

        ReceiverStream::new(stream)
    }
}
