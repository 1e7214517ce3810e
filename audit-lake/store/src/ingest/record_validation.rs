//! Validates the records that sources ship to the lake.

use std::collections::BTreeMap;

use writ_audit::chain::{ChainState, ChainedRecord};
use writ_audit::codec::DecodeError;
use writ_audit::detachable;
use writ_audit::record::{Record, RecordBody};
use writ_audit::stream_names::{is_stream_of, is_unnumbered_stream};

use crate::error::IngestError;
use crate::ingest::peer::{CONTROL_PLANE_PREFIX, LAKE_PREFIX};

/// The maximum number of unnumbered streams per node.
const UNNUMBERED_STREAMS_MAX: usize = 256;

/// Fails if `source` would exceed its node's limit of unnumbered streams. Every stream appears in
/// all later checkpoints, so their number must be bounded. `heads` holds the existing streams.
pub(crate) fn check_stream_limit(
    heads: &BTreeMap<String, ChainState>,
    source: &str,
) -> Result<(), IngestError> {
    if heads.contains_key(source) || !is_unnumbered_stream(source) {
        return Ok(());
    }
    let node = source.split('#').next().unwrap_or(source);
    let is_another = |name: &&String| is_unnumbered_stream(name) && is_stream_of(name, node);
    if heads.keys().filter(is_another).count() < UNNUMBERED_STREAMS_MAX {
        return Ok(());
    }
    Err(IngestError::Streams(node.to_owned()))
}

/// Fails if the lake does not know the version of a shipped record.
pub(crate) fn check_version(source: &str, frame: &ChainedRecord) -> Result<(), IngestError> {
    writ_audit::check_record_version(&frame.bytes).map_err(|error| IngestError::Malformed {
        source_name: source.to_owned(),
        seq: frame.seq,
        error,
    })
}

/// Decodes a shipped record, and checks that it is complete, matches its frame, and is of a kind
/// that `source` may send.
pub(crate) fn decode_and_validate(
    source: &str,
    frame: &ChainedRecord,
) -> Result<Record, IngestError> {
    let record = Record::decode(&frame.bytes).map_err(|error| IngestError::Malformed {
        source_name: source.to_owned(),
        seq: frame.seq,
        error,
    })?;

    // Only an erasure in the lake may remove a record's SQL and values.
    if detachable::is_detachable_stripped(&frame.bytes) {
        let error = DecodeError::Detachable("arrived without its SQL and values");
        return Err(IngestError::Malformed {
            source_name: source.to_owned(),
            seq: frame.seq,
            error,
        });
    }

    // C6: only control-plane nodes may send control events, and only the lake may send query and
    // retention records.
    let may_send = match record.body {
        RecordBody::ControlEvent(_) => source.starts_with(CONTROL_PLANE_PREFIX),
        RecordBody::Question(_) | RecordBody::Retention(_) => source.starts_with(LAKE_PREFIX),
        _ => true,
    };
    if !may_send {
        return Err(IngestError::NotItsEvent { source_name: source.to_owned(), seq: frame.seq });
    }

    // The record must state the same source and number as it was shipped under.
    if record.source != source || record.seq != frame.seq {
        return Err(IngestError::Mislabelled {
            source_name: source.to_owned(),
            seq: frame.seq,
            claimed_source: record.source,
            claimed_seq: record.seq,
        });
    }
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unnumbered_streams_are_limited_per_node() {
        let name = |node: &str, n: usize| format!("{node}#{n:016x}");
        let heads = (0..UNNUMBERED_STREAMS_MAX).map(|n| (name("edge-1", n), ChainState::default()));
        let heads: BTreeMap<String, ChainState> = heads.collect();
        let check = |source: &str| check_stream_limit(&heads, source);
        check(&name("edge-1", 999)).expect_err("one too many");
        assert_eq!(check(&name("edge-1", 7)), Ok(()), "it is there");
        assert_eq!(check(&name("edge-10", 999)), Ok(()), "another node");
        assert_eq!(check("edge-1#2"), Ok(()), "one with a number");
    }
}
