//! Reads and writes the two sockets of a PostgreSQL session.

use std::task::{Context, Poll};

use writ_edge_postgres::wire::frame::{FrameScan, scan_header};
use writ_edge_postgres::{Outbox, client_message_bytes_max};

use crate::stream::ClientStream;
use crate::upstream::UpstreamStream;
use crate::upstream::buffering::buffer_pool::release_buffer;
use crate::upstream::buffering::buffered_peer::{BACKLOG_BYTES_MAX, BufferedPeer};

/// The side whose connection failed.
pub(super) enum FailedPeer {
    /// The client connection.
    Client,
    /// The server connection.
    Upstream,
}

/// Writes queued output to the client and the server (`upstream`), and reads their input.
/// `upstream` is `None` while a pooled session has no connection.
///
/// Returns `Ready(Ok(()))` if a read completed, and `Ready(Err(_))` with the side that failed.
pub(super) fn poll_sockets(
    client: &mut BufferedPeer<ClientStream>,
    mut upstream: Option<&mut BufferedPeer<UpstreamStream>>,
    outbox: &mut Outbox,
    cx: &mut Context<'_>,
) -> Poll<Result<(), FailedPeer>> {
    // Send the queued output first.
    if let Poll::Ready(Err(_)) = client.poll_send(&mut outbox.to_client, cx) {
        return Poll::Ready(Err(FailedPeer::Client));
    }
    if let Some(upstream) = &mut upstream {
        // Read batching lets a large reply accumulate, so that it takes fewer reads. It applies to
        // one reply, so it stops when a new request is sent.
        if !outbox.upstream_bytes_mut().is_empty() {
            upstream.stop_read_batching();
        }
        if let Poll::Ready(Err(_)) = upstream.poll_send(outbox.upstream_bytes_mut(), cx) {
            return Poll::Ready(Err(FailedPeer::Upstream));
        }
    }

    // Read from the client, unless its input is piling up here or on the way to the server.
    let mut has_read = false;
    let wants_client_input = !client.eof
        && client.inbox.len() < receive_buffer_limit(&client.inbox)
        && outbox.upstream_bytes_mut().len() < BACKLOG_BYTES_MAX;
    if wants_client_input {
        match client.poll_receive(cx) {
            Poll::Ready(Ok(())) => has_read = true,
            Poll::Ready(Err(_)) => return Poll::Ready(Err(FailedPeer::Client)),
            Poll::Pending => {}
        }
    }

    // Read from the server, unless the client is not keeping up with its output.
    if let Some(upstream) = &mut upstream
        && !upstream.eof
        && outbox.to_client.len() < BACKLOG_BYTES_MAX
    {
        let bytes_before = upstream.inbox.len();
        match upstream.poll_receive(cx) {
            Poll::Ready(Ok(())) => {
                has_read = true;
                upstream.update_read_batching(upstream.inbox.len() - bytes_before);
            }
            Poll::Ready(Err(_)) => return Poll::Ready(Err(FailedPeer::Upstream)),
            Poll::Pending => upstream.poll_batch_timeout(cx),
        }
    }

    if has_read {
        return Poll::Ready(Ok(()));
    }

    // Sessions are idle most of the time, so return empty buffers to the pool.
    release_buffer(&mut client.inbox);
    if let Some(upstream) = upstream {
        release_buffer(&mut upstream.inbox);
    }
    release_buffer(&mut outbox.to_client);
    release_buffer(outbox.upstream_bytes_mut());
    Poll::Pending
}

/// Returns the size limit of the client's receive buffer. The limit is raised to fit a message that must
/// be inspected whole.
fn receive_buffer_limit(inbox: &[u8]) -> usize {
    match scan_header(inbox) {
        FrameScan::Frame(header) if header.total_len <= client_message_bytes_max(header.tag) => {
            header.total_len.max(BACKLOG_BYTES_MAX)
        }
        _ => BACKLOG_BYTES_MAX,
    }
}
