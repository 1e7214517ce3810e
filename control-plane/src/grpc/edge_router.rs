//! Routes `EdgeService` calls to the generated server, except for `Subscribe`. Ten thousand nodes
//! keep that call open, so it has a leaner implementation.

use std::sync::Arc;

use tonic::body::Body;
use tonic::codec::BufferSettings;
use tonic::codegen::{Service, http};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;
use writ_proto::v1;
use writ_proto::v1::edge_service_server::EdgeServiceServer;

use crate::grpc::edge_service::EdgeHandler;
use crate::grpc::leader_forwarding::GrpcResponseFuture;

const SUBSCRIBE_PATH: &str = "/writ.v1.EdgeService/Subscribe";
/// Initial size of the read buffer of a subscription, in bytes. Most messages are heartbeats.
const READ_BUFFER_BYTES: usize = 256;

/// Serves a call from an edge or a lake, whose messages may have up to `bytes_max` bytes.
pub(super) fn serve_call(
    edges: &Arc<EdgeHandler>,
    bytes_max: usize,
    request: http::Request<Body>,
) -> GrpcResponseFuture {
    if request.uri().path() != SUBSCRIBE_PATH {
        return EdgeServiceServer::from_arc(Arc::clone(edges))
            .max_decoding_message_size(bytes_max)
            .call(request);
    }
    let buffer = BufferSettings::new(READ_BUFFER_BYTES, READ_BUFFER_BYTES);
    let decoder = ProstCodec::<v1::ControlToEdge, v1::EdgeToControl>::raw_decoder(buffer);
    let read = |body| Streaming::new_request(decoder, body, None, Some(bytes_max));
    let answer = edges.start_subscription(Request::from_http(request.map(read)));
    Box::pin(std::future::ready(Ok(answer.unwrap_or_else(Status::into_http))))
}
