//! Pre-encoded gRPC frames, shared between all subscribed nodes.
//!
//! tonic would encode each message once per node, and keep a buffer of the largest message for as
//! long as the node is connected. That would be ten thousand copies of the configuration.

use std::convert::Infallible;

use bytes::{BufMut, Bytes};
use futures::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::metadata::GRPC_CONTENT_TYPE;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::{chunking, v1};

/// Size of the gRPC message header, in bytes: the compression flag and the length.
pub(crate) const MESSAGE_HEADER_BYTES: usize = 5;

/// Encodes a message as gRPC frames. A large message is split into several.
pub(crate) fn encode(message: ToEdge) -> Vec<Bytes> {
    let frame = |part: v1::ControlToEdge| {
        let length = part.encoded_len();
        let mut frame = Vec::with_capacity(MESSAGE_HEADER_BYTES + length);
        frame.put_u8(0);
        frame.put_uint(length as u64, MESSAGE_HEADER_BYTES - 1);
        // Encoding into a `Vec` cannot fail.
        let _ = part.encode(&mut frame);
        Bytes::from(frame)
    };
    chunking::split_into_chunks(v1::ControlToEdge { message: Some(message) })
        .into_iter()
        .map(frame)
        .collect()
}

/// Returns a response that streams `frames` until an error or the end of the channel.
pub(crate) fn streaming_response(
    frames: mpsc::Receiver<Result<Bytes, Status>>,
) -> http::Response<Body> {
    let frames = stream::unfold(Some(frames), |frames| async move {
        let mut frames = frames?;
        let status = match frames.recv().await {
            Some(Ok(frame)) => return Some((Ok(Frame::data(frame)), Some(frames))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = http::HeaderMap::new();
        // Without a status trailer, the node assumes that the connection broke.
        let _ = status.add_header(&mut trailers);
        Some((Ok::<_, Infallible>(Frame::trailers(trailers)), None))
    });
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}
