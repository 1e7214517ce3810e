//! Extracts a W3C `traceparent` from a trailing SQL comment in sqlcommenter format. It affects no
//! decision, and the SQL is forwarded unchanged.

/// The maximum distance in bytes from the end of a statement to the start of its comment.
pub const COMMENT_BYTES_MAX: usize = 1_024;

/// The client's span, which is the parent of a statement's span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id. It is never all zeros.
    pub trace_id: [u8; 16],
    /// The client's span id. It is never all zeros.
    pub span_id: [u8; 8],
    /// True if the client samples the trace.
    pub sampled: bool,
}

/// Returns the trace context in a comment at the end of `text`, or `None` if it is absent or
/// malformed.
#[must_use]
pub fn from_sql_comment(text: &[u8]) -> Option<TraceContext> {
    let comment = trailing_comment(text)?;

    // The comment is a list of `key='value'` pairs, in which a quote must be escaped.
    let mut context = None;
    for pair in comment.split(',') {
        let (key, quoted_value) = pair.trim().split_once('=')?;
        let value = quoted_value.strip_prefix('\'')?.strip_suffix('\'')?;
        if value.contains('\'') && !value.contains("\\'") {
            return None;
        }

        if key == "traceparent" {
            let is_duplicate = context.is_some();
            if is_duplicate {
                return None;
            }
            context = Some(parse_traceparent(value)?);
        }
    }

    context
}

/// Returns the contents of the block comment that ends `text`, apart from a final semicolon.
fn trailing_comment(text: &[u8]) -> Option<&str> {
    let trimmed = text.trim_ascii_end();
    let statement = trimmed.strip_suffix(b";").unwrap_or(trimmed).trim_ascii_end();
    let before_close = statement.strip_suffix(b"*/")?;

    let tail = before_close.get(before_close.len().saturating_sub(COMMENT_BYTES_MAX)..)?;
    let comment_start = tail.windows(2).rposition(|pair| pair == b"/*")? + "/*".len();
    std::str::from_utf8(tail.get(comment_start..)?).ok()
}

/// Parses `00-TRACE-SPAN-FLAGS` in lower-case hex. Only version 00 is supported.
fn parse_traceparent(value: &str) -> Option<TraceContext> {
    let mut parts = value.split('-');
    let version: [u8; 1] = decode_hex(parts.next()?)?;
    let trace_id = decode_hex(parts.next()?)?;
    let span_id = decode_hex(parts.next()?)?;
    let [flags]: [u8; 1] = decode_hex(parts.next()?)?;
    let known =
        version == [0] && trace_id != [0; 16] && span_id != [0; 8] && parts.next().is_none();
    known.then_some(TraceContext { trace_id, span_id, sampled: flags & 1 == 1 })
}

/// Decodes exactly `N` bytes of lower-case hex.
fn decode_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    if digits.len() != N * 2 {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, [high, low]) in bytes.iter_mut().zip(digits.as_bytes().as_chunks().0) {
        *byte = digit(*high)? << 4 | digit(*low)?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn context_in(text: &str) -> Option<TraceContext> {
        from_sql_comment(text.as_bytes())
    }

    #[test]
    fn trace_context_is_parsed_from_a_trailing_comment() {
        let expected = TraceContext {
            trace_id: 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c_u128.to_be_bytes(),
            span_id: 0xb7ad_6b71_6920_3331_u64.to_be_bytes(),
            sampled: true,
        };
        for text in [
            format!("SELECT 1 /*traceparent='{PARENT}'*/"),
            format!("SELECT 1 /*traceparent='{PARENT}'*/ ; \n"),
            format!("SELECT 1/*action='%2Fshop',traceparent='{PARENT}',tracestate='a%3D1'*/"),
            format!("/* a plan */ SELECT 1 /*route='x', traceparent='{PARENT}' */"),
            format!("SELECT 1 -- /*traceparent='{PARENT}'*/"),
        ] {
            assert_eq!(context_in(&text), Some(expected), "{text}");
        }
        let unsampled = PARENT.replace("-01", "-00");
        let context = context_in(&format!("SELECT 1 /*traceparent='{unsampled}'*/"));
        assert_eq!(context, Some(TraceContext { sampled: false, ..expected }));
    }

    #[test]
    fn malformed_or_misplaced_traceparent_is_ignored() {
        for value in [
            "",
            "00",
            &PARENT.to_uppercase(),
            &PARENT.replace("00-0a", "01-0a"),
            &PARENT.replace("00-0a", "ff-0a"),
            &format!("{PARENT}-00"),
            &format!("{PARENT}0"),
            &PARENT.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
            &PARENT.replace("b7ad6b7169203331", &"0".repeat(16)),
            &PARENT.replace("b7ad", "b7ag"),
            &format!("{PARENT}',traceparent='{PARENT}"),
            &format!("{PARENT}',other"),
        ] {
            assert_eq!(context_in(&format!("SELECT 1 /*traceparent='{value}'*/")), None, "{value}");
        }
        for text in [
            format!("/*traceparent='{PARENT}'*/ SELECT 1"),
            format!("SELECT '/*traceparent=''{PARENT}''*/'"),
            format!("SELECT 1 /*traceparent={PARENT}*/"),
            format!("SELECT 1 /*TRACEPARENT='{PARENT}'*/"),
            format!("SELECT 1 /*traceparent='{PARENT}'"),
            format!("/*traceparent='{PARENT}',a='{}'*/", "x".repeat(COMMENT_BYTES_MAX)),
            "*/".to_owned(),
            "/*/".to_owned(),
        ] {
            assert_eq!(context_in(&text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(text in prop::collection::vec(any::<u8>(), 0..100), tail in "[/*'=,; a-f0-9-]{0,80}") {
            let mut text = text;
            text.extend_from_slice(tail.as_bytes());
            let _ = from_sql_comment(&text);
        }
    }
}
