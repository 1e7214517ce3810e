//! The parts of the PostgreSQL wire protocol that the relay needs: message framing and errors.

use writ_model::sqlstate::SqlState;

/// The size of a message header: the type byte and the length field.
const HEADER_BYTES: usize = 5;
/// The size of the length field, which the length includes.
const LENGTH_BYTES: usize = 4;
/// The type byte of `ErrorResponse`.
pub(super) const ERROR_RESPONSE_TYPE: u8 = b'E';
/// The type byte of `NotificationResponse`, which a session uses to report a query for auditing.
pub(super) const QUERY_REPORT_TYPE: u8 = b'A';
/// The type byte of `Terminate`.
pub(super) const TERMINATE_TYPE: u8 = b'X';

/// The error with which a connection is closed, as it is sent to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FatalError {
    pub(super) state: SqlState,
    pub(super) text: String,
}

impl FatalError {
    pub(super) fn new(state: SqlState, text: impl Into<String>) -> Self {
        Self { state, text: text.into() }
    }

    /// Encodes an `ErrorResponse` with severity FATAL.
    pub(super) fn to_message(&self) -> Vec<u8> {
        let fields = [('S', "FATAL"), ('V', "FATAL"), ('C', self.state.0), ('M', &self.text)];
        let mut body = String::new();
        for (kind, value) in fields {
            body.push(kind);
            // A NUL byte would end the field early.
            body.extend(value.chars().filter(|c| *c != '\0'));
            body.push('\0');
        }
        body.push('\0');
        encode_message(ERROR_RESPONSE_TYPE, body.as_bytes())
    }
}

/// Encodes a message with this type byte and body.
pub(super) fn encode_message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + LENGTH_BYTES).unwrap_or(u32::MAX);
    [[kind].as_slice(), &length.to_be_bytes(), body].concat()
}

/// Tracks message boundaries in a byte stream.
#[derive(Debug, Default)]
pub(super) struct FrameTracker {
    header: Vec<u8>,
    /// The number of bytes of the current message that are still to come.
    remaining: usize,
    /// The type of the last message that began.
    kind: u8,
    /// The part of a query report that has been received so far.
    partial_report: Vec<u8>,
}

/// A piece of a session's output.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SessionOutput {
    /// Bytes to forward to the client.
    Answer(Vec<u8>),
    /// The body of a query report.
    Question(Vec<u8>),
}

impl FrameTracker {
    /// Advances over `bytes`. Returns the length of the longest message that starts in them.
    pub(super) fn advance(&mut self, bytes: &[u8]) -> usize {
        self.advance_with_callback(bytes, |_, _, _| {})
    }

    /// Advances over `bytes`, and returns the length of the longest message that starts in them.
    ///
    /// Calls `on_piece` with the message type, each piece of the message, and whether it is the
    /// last piece. The first piece is the header.
    fn advance_with_callback(
        &mut self,
        mut bytes: &[u8],
        mut on_piece: impl FnMut(u8, &[u8], bool),
    ) -> usize {
        let mut longest = 0;
        while !bytes.is_empty() {
            // The first bytes continue the body of the current message, if it is incomplete.
            let body_len = self.remaining.min(bytes.len());
            let (body_piece, after_body) = bytes.split_at(body_len);
            if body_len > 0 {
                self.remaining -= body_len;
                on_piece(self.kind, body_piece, self.remaining == 0);
            }

            // The next header may be split across calls, so it is buffered until it is complete.
            let missing_len = HEADER_BYTES - self.header.len();
            let header_len = missing_len.min(after_body.len());
            let (header_piece, after_header) = after_body.split_at(header_len);
            self.header.extend(header_piece);
            bytes = after_header;

            // A complete header has a type byte and a length, which includes the length field.
            if let Some(header) = self.header.first_chunk::<HEADER_BYTES>() {
                let [kind, length_field @ ..] = *header;
                let length = u32::from_be_bytes(length_field) as usize;
                self.kind = kind;
                self.remaining = length.saturating_sub(LENGTH_BYTES);
                longest = longest.max(length);
                on_piece(kind, &self.header, self.remaining == 0);
                self.header.clear();
            }
        }

        longest
    }

    /// Splits a session's output into bytes for the client and query reports, in order.
    pub(super) fn split_query_reports_from_output(&mut self, bytes: &[u8]) -> Vec<SessionOutput> {
        let mut outputs = Vec::new();
        let mut question = std::mem::take(&mut self.partial_report);
        self.advance_with_callback(bytes, |kind, part, is_last| {
            if kind != QUERY_REPORT_TYPE {
                match outputs.last_mut() {
                    Some(SessionOutput::Answer(answer)) => answer.extend(part),
                    _ => outputs.push(SessionOutput::Answer(part.to_vec())),
                }
                return;
            }
            question.extend(part);
            if is_last {
                outputs.push(SessionOutput::Question(question.split_off(HEADER_BYTES)));
                question.clear();
            }
        });
        self.partial_report = question;
        outputs
    }

    /// Returns true if the stream is at a message boundary.
    pub(super) fn is_at_message_boundary(&self) -> bool {
        self.remaining == 0 && self.header.is_empty()
    }

    /// Returns the type of the last message that began, or 0 if there was none.
    pub(super) fn last_message_type(&self) -> u8 {
        self.kind
    }
}

#[cfg(test)]
mod tests {
    use writ_model::sqlstate::TOO_LARGE;

    use super::*;

    #[test]
    fn message_boundaries_are_tracked_for_any_chunk_size() {
        let error = FatalError::new(TOO_LARGE, "a\0b").to_message();
        assert!(error.ends_with(b"Mab\0\0"));
        let stream = [
            encode_message(b'Z', b"I"),
            encode_message(b'n', b""),
            encode_message(b'D', &[7; 300]),
            error,
        ]
        .concat();
        let ends = [6, 11, 316, stream.len()];
        for size in 1..=stream.len() {
            let mut frames = FrameTracker::default();
            let mut longest = 0;
            let mut at = 0;
            for chunk in stream.chunks(size) {
                longest = longest.max(frames.advance(chunk));
                at += chunk.len();
                assert_eq!(frames.is_at_message_boundary(), ends.contains(&at), "{size}: {at}");
            }
            assert_eq!((longest, frames.last_message_type()), (304, ERROR_RESPONSE_TYPE), "{size}");
        }
    }
    #[test]
    fn query_reports_are_extracted_for_any_chunk_size() {
        let stream = [
            encode_message(b'Z', b"I"),
            encode_message(QUERY_REPORT_TYPE, b"one"),
            encode_message(QUERY_REPORT_TYPE, b"two"),
            encode_message(b'D', &[7; 30]),
            encode_message(QUERY_REPORT_TYPE, b""),
            encode_message(b'C', b"x"),
        ]
        .concat();
        let answer = [
            encode_message(b'Z', b"I"),
            encode_message(b'D', &[7; 30]),
            encode_message(b'C', b"x"),
        ]
        .concat();
        for size in 1..=stream.len() {
            let mut frames = FrameTracker::default();
            let mut received = Vec::new();
            let mut questions = Vec::new();
            for output in
                stream.chunks(size).flat_map(|chunk| frames.split_query_reports_from_output(chunk))
            {
                match output {
                    SessionOutput::Answer(bytes) => received.extend(bytes),
                    // Where it stands among the answers.
                    SessionOutput::Question(text) => questions.push((received.len(), text)),
                }
            }
            assert_eq!(received, answer, "{size}");
            let expected = [(6, b"one".to_vec()), (6, b"two".to_vec()), (41, Vec::new())];
            assert_eq!(questions, expected, "{size}");
        }
    }
}
