//! Relays messages between an auditor's client and its session after login.
//!
//! Authorization is checked again whenever either side sends data. Losing it also ends an idle
//! session.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::net::UnixStream;
use writ_model::sqlstate::{CANNOT_CONNECT_NOW, CONNECTION_FAILURE, TOO_LARGE};

use super::wire::{ERROR_RESPONSE_TYPE, FatalError, FrameTracker, SessionOutput, TERMINATE_TYPE};

/// The size of the relay's buffer, in bytes.
const CHUNK_BYTES: usize = 16 * 1024;
/// The maximum size of a client message, in bytes. It exceeds the limits on SQL and parameter
/// values, so that exceeding those gives an error without ending the session.
pub const MESSAGE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// The time limit for a session to start.
const SESSION_START_TIME_MAX: Duration = Duration::from_secs(15);
/// The time limit for sending the final error. Without it, a client that does not read would keep
/// its session slot.
const FINAL_ERROR_SEND_TIME_MAX: Duration = Duration::from_secs(1);

/// The interval at which a client is probed while the relay is not reading from it. If it has
/// closed with data still unread, only a write reveals that.
const CLIENT_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The probe: a `ParameterStatus`, which is valid between any two messages, for a setting that
/// never changes.
const CLIENT_PROBE_MESSAGE: &[u8] = b"S\0\0\0\x19server_encoding\0UTF8\0";

/// State that the client-to-session direction shares with the opposite direction.
#[derive(Debug, Default)]
struct RelayFlags {
    /// True if the client has sent `Terminate`.
    sent_terminate: AtomicBool,
    /// True while the session has not accepted all of the client's data.
    is_backpressured: AtomicBool,
}

/// Authorization and audit hooks for the relay.
pub(super) trait RelayHooks {
    /// Checks that the client is still authorized.
    fn check_authorized(&self) -> Result<(), FatalError>;

    /// Completes when the session must end, regardless of any traffic in flight.
    async fn wait_for_end(&self) -> FatalError;

    /// Handles a query that the session reports. The client receives nothing more until this
    /// returns.
    async fn on_query(&self, question: &[u8]) -> Result<(), FatalError>;
}

/// Relays messages until one side closes or `hooks` refuses. Returns the refusal, if any, after
/// trying to send it to the client.
pub(super) async fn relay<C: AsyncRead + AsyncWrite>(
    client: C,
    mut session: UnixStream,
    startup: &[u8],
    hooks: &impl RelayHooks,
) -> io::Result<Option<FatalError>> {
    let (mut from_client, mut to_client) = split(client);
    let mut responses = ResponseForwarder::default();
    let flags = RelayFlags::default();

    // Both directions run concurrently, and the first one to end stops the other.
    let forwarding = async {
        if let Err(refusal) = start_session(&mut session, startup).await {
            return Ok(Some(refusal));
        }
        let (mut from_session, mut to_session) = session.into_split();
        tokio::select! {
            refusal = forward_requests(&mut from_client, &mut to_session, hooks, &flags) => refusal,
            refusal = responses.forward_responses(
                &mut from_session, &mut to_client, hooks, &flags,
            ) => refusal,
        }
    };

    // The hooks can also end a session that is idle.
    let refusal = tokio::select! {
        refusal = forwarding => refusal?,
        refusal = hooks.wait_for_end() => Some(refusal),
    };

    // The time limit keeps a client that does not read from holding on to its session slot.
    if let Some(refusal) = &refusal {
        let closing = responses.close_with_error(&mut to_client, refusal);
        let _delivery = tokio::time::timeout(FINAL_ERROR_SEND_TIME_MAX, closing).await;
    }
    Ok(refusal)
}

/// Starts a session. Fails if it does not respond within [`SESSION_START_TIME_MAX`].
async fn start_session(session: &mut UnixStream, startup: &[u8]) -> Result<(), FatalError> {
    let begun = async {
        session.write_all(startup).await?;
        session.readable().await
    };
    match tokio::time::timeout(SESSION_START_TIME_MAX, begun).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => {
            let text = "the lake's SQL process is not responding; try again, and check the lake's log if the problem persists";
            Err(FatalError::new(CANNOT_CONNECT_NOW, text))
        }
    }
}

/// Forwards the client's messages to the session. Returns the error that ends the session, or
/// `None` if the client disconnects.
async fn forward_requests<C: AsyncRead>(
    from_client: &mut ReadHalf<C>,
    to_session: &mut (impl AsyncWrite + Unpin),
    hooks: &impl RelayHooks,
    flags: &RelayFlags,
) -> io::Result<Option<FatalError>> {
    let mut frames = FrameTracker::default();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let byte_count = from_client.read(&mut chunk).await?;
        let bytes = &chunk[..byte_count];
        if bytes.is_empty() {
            return Ok(None);
        }

        // Check in the middle of a message too: a statement that was started while authorized may
        // be completed much later.
        if let Err(refusal) = hooks.check_authorized() {
            return Ok(Some(refusal));
        }

        // A message that is too long is refused as soon as its header arrives.
        let longest = frames.advance(bytes);
        if longest > MESSAGE_BYTES_MAX {
            let text = format!(
                "a message has {longest} bytes, but the maximum is {MESSAGE_BYTES_MAX}; split it into smaller statements"
            );
            return Ok(Some(FatalError::new(TOO_LARGE, text)));
        }

        // After `Terminate`, the opposite direction expects the session to close.
        let is_terminate = frames.last_message_type() == TERMINATE_TYPE;
        flags.sent_terminate.store(is_terminate, Ordering::Relaxed);

        // A disconnect goes unnoticed while this write waits, so the opposite direction probes the
        // client in the meantime.
        flags.is_backpressured.store(true, Ordering::Relaxed);
        to_session.write_all(bytes).await?;
        flags.is_backpressured.store(false, Ordering::Relaxed);
    }
}

/// The state of the session-to-client direction.
#[derive(Debug, Default)]
struct ResponseForwarder {
    frames: FrameTracker,
    /// True if a write to the client may be incomplete.
    is_mid_write: bool,
}

impl ResponseForwarder {
    /// Forwards the SQL session's messages to the client until the session ends. Returns the error
    /// to send to the client, or `None` if the session closed in an orderly way.
    ///
    /// A session closes only after the client's `Terminate` or after sending its own error. Any
    /// other close means that its process died.
    async fn forward_responses<C: AsyncWrite>(
        &mut self,
        from_session: &mut (impl AsyncRead + Unpin),
        to_client: &mut WriteHalf<C>,
        hooks: &impl RelayHooks,
        flags: &RelayFlags,
    ) -> io::Result<Option<FatalError>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let reading = from_session.read(&mut chunk);
            let Ok(read_result) = tokio::time::timeout(CLIENT_PROBE_INTERVAL, reading).await else {
                // The session is silent. If the other direction is blocked writing to it, nothing
                // reads from the client, and only a write can reveal a disconnect. So we send a
                // probe, but never in the middle of another message.
                let is_backpressured = flags.is_backpressured.load(Ordering::Relaxed);
                if is_backpressured && self.frames.is_at_message_boundary() {
                    self.write_to_client(to_client, CLIENT_PROBE_MESSAGE).await?;
                }
                continue;
            };

            // A read error counts as a close, because a process that dies may reset the connection.
            let byte_count = read_result.unwrap_or(0);
            if byte_count == 0 {
                let is_expected = flags.sent_terminate.load(Ordering::Relaxed)
                    || self.frames.last_message_type() == ERROR_RESPONSE_TYPE;
                if is_expected {
                    return Ok(None);
                }
                let text = "the lake's SQL process exited unexpectedly, perhaps because this statement needs too many resources; connect again, and query less data at a time";
                return Ok(Some(FatalError::new(CONNECTION_FAILURE, text)));
            }

            // Results may come long after the request: a query string can have many statements, and
            // a client may read slowly.
            if let Err(refusal) = hooks.check_authorized() {
                return Ok(Some(refusal));
            }

            // Before a query's results, the session sends a report of the query (`Question`) for
            // the audit log. It is not meant for the client. No results (`Answer`) may be forwarded
            // until `on_query` has accepted it.
            for output in self.frames.split_query_reports_from_output(&chunk[..byte_count]) {
                match output {
                    SessionOutput::Question(question) => {
                        if let Err(refusal) = hooks.on_query(&question).await {
                            return Ok(Some(refusal));
                        }
                    }
                    SessionOutput::Answer(answer) => {
                        self.write_to_client(to_client, &answer).await?
                    }
                }
            }
        }
    }

    async fn write_to_client<C: AsyncWrite>(
        &mut self,
        to_client: &mut WriteHalf<C>,
        bytes: &[u8],
    ) -> io::Result<()> {
        self.is_mid_write = true;
        to_client.write_all(bytes).await?;
        to_client.flush().await?;
        self.is_mid_write = false;
        Ok(())
    }

    /// Sends the final error, unless a message is partly written, and closes the connection.
    async fn close_with_error<C: AsyncWrite>(
        &self,
        to_client: &mut WriteHalf<C>,
        refusal: &FatalError,
    ) -> io::Result<()> {
        if !self.is_mid_write && self.frames.is_at_message_boundary() {
            to_client.write_all(&refusal.to_message()).await?;
        }
        to_client.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::duplex;
    use writ_model::sqlstate::AUTHENTICATION;

    use super::*;
    use crate::wire::{QUERY_REPORT_TYPE, encode_message};

    /// Asks only for the right to read.
    struct AuthorizationOnly<F>(F);

    impl<F: Fn() -> Result<(), FatalError>> RelayHooks for AuthorizationOnly<F> {
        fn check_authorized(&self) -> Result<(), FatalError> {
            self.0()
        }
        async fn wait_for_end(&self) -> FatalError {
            std::future::pending().await
        }
        async fn on_query(&self, question: &[u8]) -> Result<(), FatalError> {
            let refused = FatalError::new(AUTHENTICATION, "it cannot be recorded");
            if question == b"recorded" { Ok(()) } else { Err(refused) }
        }
    }

    /// What a client hears that says this, one after the other, to a session that answers so.
    async fn run_relay(
        messages: &[Vec<u8>],
        answer: impl AsyncFnOnce(UnixStream),
        may_go_on: impl Fn() -> Result<(), FatalError>,
    ) -> (Option<FatalError>, Vec<u8>) {
        let (mut client, relayed) = duplex(1024);
        let (theirs, ours) = UnixStream::pair().expect("a pair");
        let client = async {
            let mut received = Vec::new();
            client.read_buf(&mut received).await.expect("it is ready");
            for message in messages {
                client.write_all(message).await.expect("said");
                client.read_buf(&mut received).await.expect("an answer");
            }
            let _rest = client.read_to_end(&mut received).await.expect("the end");
            received
        };
        let right = AuthorizationOnly(may_go_on);
        let relaying = relay(relayed, ours, b"start", &right);
        let (refusal, received, ()) = tokio::join!(relaying, client, answer(theirs));
        (refusal.expect("no broken connection"), received)
    }

    async fn echo(mut session: UnixStream) {
        session.read_exact(&mut [0; 5]).await.expect("the start");
        session.write_all(&encode_message(b'Z', b"I")).await.expect("ready");
        let mut chunk = [0; 64];
        while let Ok(read @ 1..) = session.read(&mut chunk).await {
            session.write_all(&chunk[..read]).await.expect("said");
        }
    }

    #[tokio::test]
    async fn access_is_rechecked_for_each_statement() {
        // For the greeting, for two statements and their answers, and for a third.
        let left = Cell::new(6);
        let right = || {
            left.set(left.get() - 1);
            let lost = FatalError::new(AUTHENTICATION, "no auditor any more");
            if left.get() > 0 { Ok(()) } else { Err(lost) }
        };
        let query = encode_message(b'Q', b"SELECT 1\0");
        let (refusal, received) = run_relay(&vec![query.clone(); 3], echo, right).await;
        let refusal = refusal.expect("refused");
        assert_eq!(refusal.text, "no auditor any more");
        let all = [encode_message(b'Z', b"I"), query.clone(), query, refusal.to_message()].concat();
        assert_eq!(received, all);
    }

    #[tokio::test]
    async fn no_output_is_forwarded_after_access_is_revoked() {
        for is_lost in [true, false] {
            let answer = encode_message(b'D', b"a row of a query sent in time");
            let late = async |mut session: UnixStream| {
                session.read_exact(&mut [0; 5]).await.expect("the start");
                session.write_all(&answer).await.expect("said");
            };
            let lost = || FatalError::new(AUTHENTICATION, "no auditor any more");
            let (_, received) =
                run_relay(&[], late, || if is_lost { Err(lost()) } else { Ok(()) }).await;
            assert_eq!(received.starts_with(&answer), !is_lost);
        }
    }

    #[tokio::test]
    async fn dead_session_is_reported_to_the_client_as_a_connection_failure() {
        let dying = async |mut session: UnixStream| {
            session.read_exact(&mut [0; 5]).await.expect("the start");
            session.write_all(&encode_message(b'Z', b"I")).await.expect("ready");
        };
        let (refusal, received) = run_relay(&[], dying, || Ok(())).await;
        let refusal = refusal.expect("it is said");
        assert_eq!(refusal.state, CONNECTION_FAILURE);
        assert!(received.ends_with(&refusal.to_message()));
        // It ended because its client said so.
        let in_order = async |mut session: UnixStream| {
            session.write_all(&encode_message(b'Z', b"I")).await.expect("ready");
            session.read_exact(&mut [0; 10]).await.expect("the start and the end");
        };
        assert_eq!(
            run_relay(&[encode_message(TERMINATE_TYPE, b"")], in_order, || Ok(())).await.0,
            None
        );
        // Nothing can be said in the middle of a message.
        let cut = async |mut session: UnixStream| {
            session.write_all(&encode_message(b'D', b"half of it")[..9]).await.expect("half");
            session.read_exact(&mut [0; 5]).await.expect("the start");
        };
        assert_eq!(run_relay(&[], cut, || Ok(())).await.1.len(), 9);
    }

    #[tokio::test]
    async fn result_is_withheld_if_its_query_cannot_be_recorded() {
        let session = async |mut session: UnixStream| {
            let output = [
                encode_message(QUERY_REPORT_TYPE, b"recorded"),
                encode_message(b'D', b"an answer"),
                encode_message(QUERY_REPORT_TYPE, b"lost"),
                encode_message(b'D', b"another"),
            ];
            session.write_all(&output.concat()).await.expect("said");
        };
        let (refusal, received) = run_relay(&[], session, || Ok(())).await;
        let refusal = refusal.expect("refused");
        assert_eq!(refusal.text, "it cannot be recorded");
        assert_eq!(received, [encode_message(b'D', b"an answer"), refusal.to_message()].concat());
    }

    #[tokio::test]
    async fn oversized_message_is_refused_from_its_header() {
        let mut huge = encode_message(b'Q', b"");
        huge[1..].copy_from_slice(&u32::MAX.to_be_bytes());
        let (refusal, _) = run_relay(&[huge], echo, || Ok(())).await;
        assert_eq!(refusal.expect("refused").state, TOO_LARGE);
    }
}
