//! A frame parser that is independent of the code under test.

/// Splits `bytes` into tags and bodies. Panics if the last frame is incomplete.
pub fn split_frames(bytes: &[u8]) -> Vec<(u8, &[u8])> {
    let (frames, rest) = split_complete_frames(bytes);
    assert!(rest.is_empty(), "half a frame at the end: {rest:?}");
    frames
}

/// Returns the complete frames at the start of `bytes`, and the remaining bytes.
pub fn split_complete_frames(bytes: &[u8]) -> (Vec<(u8, &[u8])>, &[u8]) {
    let mut frames = Vec::new();
    let mut rest = bytes;
    while let Some((tag, body)) = first_frame(rest) {
        frames.push((tag, body));
        rest = &rest[body.len() + 5..];
    }
    (frames, rest)
}

/// Returns the first frame of `bytes`, if it is complete.
pub fn first_frame(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let [tag, a, b, c, d, ..] = *bytes else { return None };
    let end = u32::from_be_bytes([a, b, c, d]) as usize + 1;
    assert!(end >= 5, "a frame of {end} bytes");
    Some((tag, bytes.get(5..end)?))
}

/// The zero-terminated text at the start of `body`, and what follows it.
pub fn split_cstr(body: &[u8]) -> (&[u8], &[u8]) {
    let end = body.iter().position(|b| *b == 0).expect("a text ends");
    (&body[..end], &body[end + 1..])
}

/// Returns the field `code` of an error or notice, or an empty string if it is missing.
pub fn field(body: &[u8], code: u8) -> String {
    let mut rest = body;
    while let [found, after @ ..] = rest {
        if *found == 0 {
            break;
        }
        let Some(end) = after.iter().position(|b| *b == 0) else { break };
        if *found == code {
            return String::from_utf8_lossy(&after[..end]).into_owned();
        }
        rest = &after[end + 1..];
    }
    String::new()
}
