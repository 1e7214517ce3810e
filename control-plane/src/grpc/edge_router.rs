//! Routes `EdgeService` calls to the generated server, except for `Subscribe`. Ten thousand nodes
//! keep that call open, so it has a leaner implementation.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codec::BufferSettings;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;
use writ_proto::v1;
use writ_proto::v1::edge_service_server::EdgeServiceServer;

use crate::grpc::edge_service::EdgeHandler;
use crate::grpc::leader_forwarding::{GrpcResponseFuture, SUBSCRIBE};

/// Initial size of the read buffer of a subscription, in bytes. Most messages are heartbeats.
const READ_BUFFER_BYTES: usize = 256;

/// The router for calls from edges and lakes.
#[derive(Clone)]
pub(crate) struct EdgeRouter {
    edges: Arc<EdgeHandler>,
    calls: EdgeServiceServer<EdgeHandler>,
    /// Maximum size of an incoming message, in bytes.
    bytes_max: usize,
}

impl EdgeRouter {
    pub(crate) fn new(edges: &Arc<EdgeHandler>, bytes_max: usize) -> Self {
        let calls = EdgeServiceServer::from_arc(Arc::clone(edges));
        let calls = calls.max_decoding_message_size(bytes_max);
        Self { edges: Arc::clone(edges), calls, bytes_max }
    }
}

impl Service<http::Request<Body>> for EdgeRouter {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = GrpcResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> GrpcResponseFuture {
        if request.uri().path() != SUBSCRIBE {
            return self.calls.call(request);
        }
        let buffer = BufferSettings::new(READ_BUFFER_BYTES, READ_BUFFER_BYTES);
        let decoder = ProstCodec::<v1::ControlToEdge, v1::EdgeToControl>::raw_decoder(buffer);
        let read = |body| Streaming::new_request(decoder, body, None, Some(self.bytes_max));
        let answer = self.edges.subscribed(Request::from_http(request.map(read)));
        Box::pin(std::future::ready(Ok(answer.unwrap_or_else(Status::into_http))))
    }
}

impl NamedService for EdgeRouter {
    const NAME: &'static str = EdgeServiceServer::<EdgeHandler>::NAME;
}
