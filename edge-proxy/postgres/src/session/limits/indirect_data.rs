//! Applies limits to the data that is in neither a statement's SQL nor its rows: the text of errors,
//! and the input of COPY.

use writ_enforcement::StatementMeter;

use crate::gate::Gate;
use crate::session::StepContext;
use crate::session::limits::metering::MeteredReply;
use crate::wire::{frame, write};

/// The maximum length of a field in the error of a statement whose output is limited, in bytes.
const FIELD_BYTES_MAX: usize = 2_048;
/// The reason for failing a COPY. The server adds it to its error.
const READ_DURING_COPY_MESSAGE: &[u8] =
    b"the agent read other data after policy allowed this COPY; nothing was changed, so run it again\0";

/// Keeps an error message from bypassing a limit on a statement's output. An error can quote any
/// value, even a whole table in one string, so its long fields are cut off.
///
/// `body` is that of the ErrorResponse, and `meter` has the statement's limits, if there are any.
/// Returns the new body, or `None` if the error can stay as it is.
pub(crate) fn truncate_error_fields(
    meter: Option<&StatementMeter<MeteredReply>>,
    body: &[u8],
) -> Option<Vec<u8>> {
    // Only a statement whose output is limited has its errors shortened.
    let is_output_limited = meter?.limits.needs_output_counting();
    if !is_output_limited || body.len() <= FIELD_BYTES_MAX {
        return None;
    }

    // Each field is a type code and a null-terminated value. A zero code ends the list.
    let mut unread = body;
    let mut shortened = Vec::new();
    while let Some([code]) = frame::take_array(&mut unread)
        && code != 0
    {
        let Some(value) = frame::take_cstr(&mut unread) else { break };
        shortened.push(code);
        if value.len() > FIELD_BYTES_MAX {
            // The cut must not split a multibyte character. In every client encoding, a byte below
            // ASCII `0` is a whole character, so cut after the last such byte.
            let last_boundary = value.iter().take(FIELD_BYTES_MAX).rposition(|byte| *byte < b'0');
            let kept_len = last_boundary.map_or(0, |boundary| boundary + 1);
            shortened.extend(value.iter().take(kept_len));
            shortened.extend_from_slice(b"...");
        } else {
            shortened.extend_from_slice(value);
        }
        shortened.push(0);
    }

    shortened.push(0);
    Some(shortened)
}

/// Forwards CopyDone or CopyFail. The data was chosen after the COPY was decided, so the COPY
/// fails if the delegation has read something since that could change the decision.
pub(crate) fn finish_or_fail_copy_in(gate: &impl Gate, whole: &[u8], cx: &mut StepContext<'_>) {
    if whole.first() == Some(&b'c') && gate.has_read_new_tags(cx.now) {
        write::framed(b'f', cx.out.control_buffer(), |out| {
            out.extend_from_slice(READ_DURING_COPY_MESSAGE)
        });
    } else {
        cx.out.control_buffer().extend_from_slice(whole);
    }
}
