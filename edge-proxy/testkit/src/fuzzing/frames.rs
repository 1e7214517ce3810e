//! Fuzzes the frame codec. Parsing must account for every byte, and must not depend on how the
//! input is split.

use writ_edge_postgres::client_message_bytes_max;
use writ_edge_postgres::wire::frame;
use writ_edge_postgres::wire::frame::{FRAME_BYTES_MAX, FrameHeader, FrameScan, HEADER_BYTES};

use super::choices::Choices;
use crate::rig::{Rig, query};

/// The largest server message that the session buffers whole, in bytes.
const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;

pub fn frames(data: &[u8]) {
    let mut choices = Choices::new(data);
    match choices.byte() % 3 {
        0 => {
            check_header_parsing(data);
            check_body_round_trip(choices.rest());
        }
        1 => fuzz_client_bytes(&mut choices),
        _ => fuzz_server_bytes(&mut choices),
    }
}

/// Checks that a header is parsed as soon as it is complete, regardless of the bytes after it.
fn check_header_parsing(data: &[u8]) {
    let whole = frame::scan_header(data);
    for end in 0..data.len().min(HEADER_BYTES + 3) {
        let found = frame::scan_header(&data[..end]);
        assert_eq!(found, if end < HEADER_BYTES { FrameScan::Incomplete } else { whole });
    }
    if let FrameScan::Frame(FrameHeader { tag, total_len }) = whole {
        assert!((HEADER_BYTES..=FRAME_BYTES_MAX).contains(&total_len));
        let length = u32::try_from(total_len - 1).expect("32 bits").to_be_bytes();
        assert_eq!([&[tag][..], &length].concat(), data[..HEADER_BYTES]);
    }
}

/// Checks that `read` equals `body`, unless a name is long enough for the server to truncate it.
fn assert_same_or_truncated(names: &[&[u8]], read: &[u8], body: &[u8]) {
    if names.iter().all(|name| name.len() < frame::NAME_BYTES) {
        assert_eq!(read, body);
    } else {
        assert!(read.len() <= body.len());
    }
}

/// Checks that each parsed body re-encodes to the original, so that no byte is ignored.
fn check_body_round_trip(body: &[u8]) {
    let nul = b"\0".as_slice();
    if let Some(text) = frame::query_text(body) {
        assert_eq!([text, nul].concat(), body);
    }

    if let Some(parts) = frame::read_parse_message(body) {
        let whole = [parts.name, nul, parts.text, nul, parts.types].concat();
        assert_same_or_truncated(&[parts.name], &whole, body);
    }

    if let Some(parts) = frame::read_bind(body) {
        let whole = [parts.portal, nul, parts.statement, nul, parts.tail].concat();
        assert_same_or_truncated(&[parts.portal, parts.statement], &whole, body);
        check_bind_values(parts.tail);
    }

    if let Some((portal, limit)) = frame::read_execute(body) {
        assert_same_or_truncated(&[portal], &[portal, nul, &limit.to_be_bytes()].concat(), body);
    }
    if let Some((what, name)) = frame::read_describe_or_close(body) {
        assert_same_or_truncated(&[name], &[&[what][..], name, nul].concat(), body);
    }

    if let Some(call) = frame::read_function_call(body) {
        assert_eq!(call.oid.to_be_bytes(), body[..4]);
        assert_eq!(frame::for_each_bind_value(&call.tail, |_, _| {}), Some(call.arguments));
        // One more count: of the results' formats.
        assert_eq!(call.tail.len() + 4, body.len() + 2);
    }

    if let Some(columns) = frame::read_data_row(body) {
        let bytes: usize = columns.iter().map(|c| 4 + c.map_or(0, <[u8]>::len)).sum();
        assert_eq!(bytes + 2, body.len());
    }

    for code in *b"CMDst" {
        let _ = frame::error_field(body, code);
    }
    let _ = frame::command_tag_row_count(body);

    for more in [&body[..body.len().saturating_sub(1)], &[body, nul].concat()] {
        check_exact_body_length(body, more);
    }
}

/// Checks that a valid body becomes invalid with one byte more or less (E1: the server reads what
/// was decided).
fn check_exact_body_length(body: &[u8], other: &[u8]) {
    if body.is_empty() || body == other {
        return;
    }
    let both = |one: bool, other: bool| assert!(!(one && other), "{body:?}");
    both(frame::query_text(body).is_some(), frame::query_text(other).is_some());
    both(frame::read_parse_message(body).is_some(), frame::read_parse_message(other).is_some());
    both(frame::read_bind(body).is_some(), frame::read_bind(other).is_some());
    both(frame::read_execute(body).is_some(), frame::read_execute(other).is_some());
    both(
        frame::read_describe_or_close(body).is_some(),
        frame::read_describe_or_close(other).is_some(),
    );
    both(frame::read_function_call(body).is_some(), frame::read_function_call(other).is_some());
    both(frame::read_data_row(body).is_some(), frame::read_data_row(other).is_some());
}

fn check_bind_values(tail: &[u8]) {
    let mut bytes = 0;
    let mut seen = 0;
    let count = frame::for_each_bind_value(tail, |_, value| {
        seen += 1;
        bytes += 4 + value.map_or(0, <[u8]>::len);
    });
    assert_eq!(count, Some(seen));
    let formats = usize::from(u16::from_be_bytes([tail[0], tail[1]]));
    let at = 2 + formats * 2 + 2 + bytes;
    let results = usize::from(u16::from_be_bytes([tail[at], tail[at + 1]]));
    assert_eq!(at + 2 + results * 2, tail.len());
}

/// Feeds arbitrary client bytes to a session, whole and in chunks, and compares the results.
fn fuzz_client_bytes(choices: &mut Choices<'_>) {
    let sizes = [1 + choices.below(16), 1 + choices.below(16)];
    let bytes = choices.rest();

    let play = |sizes: &[usize]| {
        let mut rig = Rig::new();
        for piece in split_into_chunks(bytes, sizes) {
            rig.client(piece);
        }
        rig
    };

    let mut whole = play(&[bytes.len().max(1)]);
    let mut parts = play(&sizes);
    assert_same_output(&mut whole, &mut parts);

    for rig in [&whole, &parts] {
        let waiting = rig.unread_client_bytes();
        if let (FrameScan::Frame(header), None) =
            (frame::scan_header(waiting), rig.session.end_reason())
            && waiting.len() < header.total_len
        {
            // Data that a statement may ask for stays where it is, however long it says it is.
            let data = header.tag == b'd' && rig.session.has_pending_replies();
            // A refusal has its place after the answers to what was sent before.
            let turn = matches!(header.tag, b'Q' | b'F') && !rig.session.is_idle();
            let max = client_message_bytes_max(header.tag);
            assert!(data || turn || header.total_len <= max, "{header:?} is waited for");
        }
    }
}

/// Feeds arbitrary server bytes to a session, whole and in chunks, and compares the results.
fn fuzz_server_bytes(choices: &mut Choices<'_>) {
    let sizes = [1 + choices.below(16), 1 + choices.below(16)];
    let texts = ["select 1", "select screened", "mask 1", "deny 1", "strict 1", "copyin 1"];
    // At most one: a second would go on as soon as the first seems to be answered, which depends on the pieces.
    let asked: Vec<Vec<u8>> =
        (0..choices.below(2)).map(|_| query(choices.one_of(&texts))).collect();
    let limit = choices.below(4) as u64;
    let bytes = choices.rest();

    let play = |sizes: &[usize]| {
        let mut rig = Rig::new();
        rig.with(|s, _| s.gate_mut().limits.rows_max = (limit > 0).then_some(limit));
        rig.client(&asked.concat());
        for piece in split_into_chunks(bytes, sizes) {
            rig.server_part(piece);
        }
        rig
    };

    let mut whole = play(&[bytes.len().max(1)]);
    let mut parts = play(&sizes);
    assert_same_output(&mut whole, &mut parts);

    for rig in [&whole, &parts] {
        let waiting = rig.unread_server_bytes();
        if let (FrameScan::Frame(header), None) =
            (frame::scan_header(waiting), rig.session.end_reason())
        {
            assert!(waiting.len() < header.total_len, "{header:?} was not looked at");
            assert!(header.total_len <= REPLY_BYTES_MAX, "{header:?} is waited for");
        }
    }
}

fn split_into_chunks<'a>(bytes: &'a [u8], sizes: &'a [usize]) -> impl Iterator<Item = &'a [u8]> {
    let mut rest = bytes;
    let mut turn = 0;
    std::iter::from_fn(move || {
        let (piece, after) = rest.split_at(rest.len().min(sizes[turn % sizes.len()]));
        rest = after;
        turn += 1;
        (!piece.is_empty()).then_some(piece)
    })
}

fn assert_same_output(one: &mut Rig, other: &mut Rig) {
    assert_eq!(one.session.end_reason(), other.session.end_reason());
    assert_eq!(one.to_client(), other.to_client());
    assert_eq!(one.to_server(), other.to_server());
    assert_eq!(one.effects(), other.effects());
    assert_eq!(one.journal.lines, other.journal.lines);
    assert_eq!(one.out.values_screened, other.out.values_screened);
    if one.session.end_reason().is_none() {
        assert_eq!(one.unread_client_bytes(), other.unread_client_bytes());
        assert_eq!(one.unread_server_bytes(), other.unread_server_bytes());
    }
}
