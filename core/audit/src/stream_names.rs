//! Names for the record streams of one source.
//!
//! During a takeover, two processes of an edge run at once, and each writes its own hash chain. A
//! record of one stream cannot pass as a record of another, and each chain proves its own
//! completeness (L1, L2).

/// The maximum number of numbered streams per source, and therefore of concurrent processes per
/// edge.
pub const STREAMS_MAX: u8 = 8;
/// The separator between a source's name and a stream number. Node names cannot contain it.
const STREAM_SEPARATOR: char = '#';

/// Returns the source name used by the records of stream `number`. The first stream uses the
/// source's own name.
#[must_use]
pub fn stream_name(source: &str, number: u8) -> String {
    match number {
        0 | 1 => source.to_owned(),
        _ => format!("{source}{STREAM_SEPARATOR}{number}"),
    }
}

/// The length, in bytes, of the random id of an unnumbered stream.
pub const UNNUMBERED_ID_BYTES: usize = 8;

/// Returns the name of a new, unnumbered stream with the random `id`. Used by a process that cannot
/// find out which sequence numbers its other streams have reached.
#[must_use]
pub fn unnumbered_stream_name(source: &str, id: [u8; UNNUMBERED_ID_BYTES]) -> String {
    format!("{source}{STREAM_SEPARATOR}{}", hex::encode(id))
}

/// Returns true if `name` is the name of an unnumbered stream of any source.
#[must_use]
pub fn is_unnumbered_stream(name: &str) -> bool {
    let is_hex = |c: char| matches!(c, '0'..='9' | 'a'..='f');
    let id = name.split_once(STREAM_SEPARATOR).map(|(_, id)| id);
    id.is_some_and(|id| id.len() == 2 * UNNUMBERED_ID_BYTES && id.chars().all(is_hex))
}

/// Returns true if `name` is the name of a stream of `source`.
#[must_use]
pub fn is_stream_of(name: &str, source: &str) -> bool {
    (1..=STREAMS_MAX).any(|number| name == stream_name(source, number))
        || (is_unnumbered_stream(name) && name.split(STREAM_SEPARATOR).next() == Some(source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_names_match_only_their_own_source_and_malformed_names_match_none() {
        let names: Vec<_> = (1..=STREAMS_MAX).map(|number| stream_name("edge-1", number)).collect();
        assert_eq!((names[0].as_str(), names[1].as_str()), ("edge-1", "edge-1#2"));
        for name in &names {
            assert!(is_stream_of(name, "edge-1"), "{name}");
            assert!(!is_stream_of(name, "edge-2") && !is_stream_of(name, "edge"), "{name}");
        }
        for name in
            ["", "edge", "edge-1#", "edge-1#1", "edge-1#02", "edge-1#9", "edge-1#2#2", "edge-10"]
        {
            assert!(!is_stream_of(name, "edge-1"), "{name}");
        }
        let lone = unnumbered_stream_name("edge-1", [7; UNNUMBERED_ID_BYTES]);
        assert_eq!(lone, "edge-1#0707070707070707");
        assert!(is_stream_of(&lone, "edge-1") && is_unnumbered_stream(&lone));
        assert!(!is_stream_of(&lone, "edge-2") && !is_stream_of(&lone, "edge"));
        for name in
            ["edge-1#07070707070707070", "edge-1#070707070707070X", "edge-1#07070707#070707"]
        {
            assert!(!is_stream_of(name, "edge-1"), "{name}");
        }
        assert!(
            "edge-1#2".parse::<writ_model::EdgeId>().is_err(),
            "no edge can have a stream's name"
        );
    }
}
