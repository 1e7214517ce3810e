//! Idempotent retries of requests to a multi-node control plane.
//!
//! If a node fails, the request is resent to another node. Each request has an id that all nodes
//! use for deduplication, so it takes effect only once.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The header that carries the request id.
pub const REQUEST_ID_HEADER: &str = "writ-request";
/// The maximum length of a request id, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 100;
/// The total time for retries. It is longer than a node waits for a leader, so a partitioned node
/// is not the only one tried.
const RETRY_WINDOW: Duration = Duration::from_secs(12);
/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A function that opens a channel to a different node than the last one.
type ChannelFactory = Arc<dyn Fn() -> Option<Channel> + Send + Sync>;

/// A channel that retries on other nodes. It buffers the request body, so it does not suit
/// streaming requests.
#[derive(Clone)]
pub struct RetryingChannel {
    /// The channel to the node that responded last, so that a partitioned node is not always tried
    /// first.
    channel: Arc<Mutex<Channel>>,
    channel_factory: Option<ChannelFactory>,
}

impl std::fmt::Debug for RetryingChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RetryingChannel")
            .field("has_others", &self.channel_factory.is_some())
            .finish_non_exhaustive()
    }
}

impl From<Channel> for RetryingChannel {
    /// Wraps a channel to a single node, without retries. If a request gets no response, the caller
    /// must check its outcome.
    fn from(channel: Channel) -> Self {
        Self { channel: Arc::new(Mutex::new(channel)), channel_factory: None }
    }
}

impl RetryingChannel {
    /// Creates a channel that tries `channel` first, and then the channels returned by `others`.
    pub fn new(
        channel: Channel,
        others: impl Fn() -> Option<Channel> + Send + Sync + 'static,
    ) -> Self {
        Self { channel_factory: Some(Arc::new(others)), ..channel.into() }
    }

    /// Sends a request, and retries it on other nodes until one answers or the retry window ends.
    async fn send_with_retries(
        self,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, StdError> {
        let Self { channel: preferred, channel_factory } = self;
        let mut channel = preferred.lock().clone();

        // Without a way to reach another node, there is only one attempt.
        let Some(new_channel) = channel_factory else {
            return send_once(&mut channel, request).await;
        };

        // Buffer the body so that it can be resent. All attempts carry the same request id, so the
        // request takes effect only once.
        let (mut parts, body) = request.into_parts();
        let body_bytes = body.collect().await?.to_bytes();
        let request_id = random_request_id()?;
        let header_value = http::HeaderValue::from_str(&request_id)?;
        parts.headers.insert(REQUEST_ID_HEADER, header_value);

        // A connection error is turned into a gRPC status, so that all failures are handled alike.
        // `failures` remembers them, to choose the response if every attempt fails.
        let deadline = Instant::now() + RETRY_WINDOW;
        let mut failures = RetryOutcome::default();
        loop {
            let body = Body::new(Full::new(body_bytes.clone()));
            let attempt = http::Request::from_parts(parts.clone(), body);
            let answer = match send_once(&mut channel, attempt).await {
                Ok(response) => response,
                Err(error) => transport_error_status(&*error).into_http(),
            };
            if !is_retryable(&answer) {
                // The next request starts with the node that has answered.
                *preferred.lock() = channel;
                return Ok(answer);
            }

            failures.record_failure(&answer);
            if Instant::now() >= deadline {
                return Ok(failures.final_response(answer));
            }

            tokio::time::sleep(RETRY_DELAY).await;
            channel = new_channel().unwrap_or(channel);
        }
    }
}

/// Tracks whether any attempt of a retried request may have taken effect. The last error alone does
/// not show that.
#[derive(Debug, Default)]
pub struct RetryOutcome {
    is_unknown: bool,
}

impl RetryOutcome {
    /// Records a failed attempt.
    pub fn record_failure(&mut self, answer: &http::Response<Body>) {
        let status = Status::from_header_map(answer.headers());
        self.is_unknown |= status.is_some_and(|status| status.code() == Code::Unknown);
    }

    /// Returns the final response after all attempts failed: `Unknown` if any may have taken
    /// effect, otherwise `last`.
    #[must_use]
    pub fn final_response(&self, last: http::Response<Body>) -> http::Response<Body> {
        if self.is_unknown { unknown_outcome_status().into_http() } else { last }
    }
}

/// Returns the status for a request whose node failed before it responded.
#[must_use]
pub fn unknown_outcome_status() -> Status {
    Status::unknown(
        "outcome unknown: the connection to the control plane node was lost; check whether the command was applied before retrying",
    )
}

/// Converts a transport error to a status: `Unavailable` if nothing was sent, otherwise `Unknown`.
#[must_use]
pub fn transport_error_status(error: &(dyn std::error::Error + 'static)) -> Status {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return Status::unavailable(format!("the control plane cannot be reached: {error}"));
        }
        cause = error.source();
    }
    unknown_outcome_status()
}

async fn send_once(
    channel: &mut Channel,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, StdError> {
    std::future::poll_fn(|context| channel.poll_ready(context)).await?;
    Ok(channel.call(request).await?)
}

fn random_request_id() -> Result<String, StdError> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Returns true if the request should be retried on another node.
#[must_use]
pub fn is_retryable(response: &http::Response<Body>) -> bool {
    let status = Status::from_header_map(response.headers());
    status.is_some_and(|status| matches!(status.code(), Code::Unavailable | Code::Unknown))
}

impl Service<http::Request<Body>> for RetryingChannel {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<http::Response<Body>, StdError>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.clone().send_with_retries(request))
    }
}
