//! Closes the connection of a client that gets no session.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::stream::ClientStream;

/// Maximum number of bytes to read and discard from a refused client.
const DISCARDED_INPUT_BYTES_MAX: u64 = 64 * 1024;
/// Time that a refused client gets to finish sending and close the connection.
const DISCARD_INPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Closes a connection. Remaining input is read for a short time, because closing with unread data resets the connection
/// and the client would lose the last message.
pub(crate) async fn close_after_last_message(stream: &mut ClientStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut nothing = tokio::io::sink();
    let mut leftover = stream.take(DISCARDED_INPUT_BYTES_MAX);
    let read = tokio::io::copy(&mut leftover, &mut nothing);
    let _ = tokio::time::timeout(DISCARD_INPUT_TIMEOUT, read).await;
    Ok(())
}

/// Closes a connection with a TLS `close_notify`. Without it, libpq reports an error.
pub(crate) async fn close_gracefully(mut stream: ClientStream) {
    // Whether the client is still there to hear it does not matter any more.
    let _ = tokio::time::timeout(DISCARD_INPUT_TIMEOUT, stream.shutdown()).await;
}
