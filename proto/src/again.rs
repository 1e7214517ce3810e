//! Requests to a control plane of several nodes that are sent again where the one was lost that was asked. Each has an id, by which all nodes
//! know what was carried out already: it has its effect once.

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

/// Names a request.
pub const REQUEST_HEADER: &str = "writ-request";
/// The longest name, in bytes.
pub const REQUEST_BYTES_MAX: usize = 100;
/// How long a request is sent again: longer than a node waits for a leader, so that one which is cut off from the others is not the only
/// one that is asked.
const AGAIN_WITHIN: Duration = Duration::from_secs(12);
/// The pause before that.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A way to another node than the last.
type Others = Arc<dyn Fn() -> Option<Channel> + Send + Sync>;

/// A channel for requests that are known as a whole when they are sent.
#[derive(Clone)]
pub struct Again {
    /// To the node that answered last: one that is cut off from the others is not asked first for ever.
    channel: Arc<Mutex<Channel>>,
    others: Option<Others>,
}

impl std::fmt::Debug for Again {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Again").field("has_others", &self.others.is_some()).finish_non_exhaustive()
    }
}

impl From<Channel> for Again {
    /// There is one node: who asks looks what became of a request that got no answer.
    fn from(channel: Channel) -> Self {
        Self { channel: Arc::new(Mutex::new(channel)), others: None }
    }
}

impl Again {
    /// Begins at `channel`, and goes on with what `others` gives.
    pub fn new(
        channel: Channel,
        others: impl Fn() -> Option<Channel> + Send + Sync + 'static,
    ) -> Self {
        Self { others: Some(Arc::new(others)), ..channel.into() }
    }

    async fn send(self, request: http::Request<Body>) -> Result<http::Response<Body>, StdError> {
        let Self { channel: preferred, others } = self;
        let mut channel = preferred.lock().clone();
        let Some(others) = others else { return ask(&mut channel, request).await };
        let (mut parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        parts.headers.insert(REQUEST_HEADER, http::HeaderValue::from_str(&id()?)?);
        let give_up = Instant::now() + AGAIN_WITHIN;
        let mut fate = Fate::default();
        loop {
            let body = Body::new(Full::new(body.clone()));
            let answer = ask(&mut channel, http::Request::from_parts(parts.clone(), body)).await;
            let answer = answer.unwrap_or_else(|error| no_answer(&*error).into_http());
            if !is_lost(&answer) {
                *preferred.lock() = channel;
                return Ok(answer);
            }
            fate.note(&answer);
            if Instant::now() >= give_up {
                return Ok(fate.tell(answer));
            }
            tokio::time::sleep(AGAIN_AFTER).await;
            channel = others().unwrap_or(channel);
        }
    }
}

/// What is known of a request that was sent more than once: where one try may have done something, the last error does not say so.
#[derive(Debug, Default)]
pub struct Fate {
    is_unknown: bool,
}

impl Fate {
    /// Takes note of an answer that was none.
    pub fn note(&mut self, answer: &http::Response<Body>) {
        let status = Status::from_header_map(answer.headers());
        self.is_unknown |= status.is_some_and(|status| status.code() == Code::Unknown);
    }

    /// What to answer in the end, where the last answer was none.
    #[must_use]
    pub fn tell(&self, last: http::Response<Body>) -> http::Response<Body> {
        if self.is_unknown { unknown().into_http() } else { last }
    }
}

/// A node was lost that was asked.
#[must_use]
pub fn unknown() -> Status {
    Status::unknown(
        "the control plane's node that was asked is gone, and whether this was carried out is not known; look before you try again",
    )
}

/// Why a channel has no answer: `Unavailable` where nothing was sent.
#[must_use]
pub fn no_answer(error: &(dyn std::error::Error + 'static)) -> Status {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return Status::unavailable(format!("the control plane cannot be reached: {error}"));
        }
        cause = error.source();
    }
    unknown()
}

async fn ask(
    channel: &mut Channel,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, StdError> {
    std::future::poll_fn(|context| channel.poll_ready(context)).await?;
    Ok(channel.call(request).await?)
}

fn id() -> Result<String, StdError> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Whether another node may have an answer where this one has none.
#[must_use]
pub fn is_lost(response: &http::Response<Body>) -> bool {
    let status = Status::from_header_map(response.headers());
    status.is_some_and(|status| matches!(status.code(), Code::Unavailable | Code::Unknown))
}

impl Service<http::Request<Body>> for Again {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<http::Response<Body>, StdError>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}
