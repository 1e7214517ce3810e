//! Tests that logs written by earlier versions replay, and that an altered byte is detected (C1).

use std::collections::BTreeSet;

use proptest::prelude::*;
use writ_control_core::{
    ApprovalStatus, ControlState, Event, EventEnvelope, EventHash, EventReadError, RecordedEvent,
    STATE_FORMAT,
};
use writ_model::Epoch;

/// A log from before databases had pooling and sessions could join requests.
const NOVEMBER: &str = include_str!("../data/log_2026_11.jsonl");
const DECEMBER: &str = include_str!("../data/log_2026_12.jsonl");
/// A log with every event kind that existed before log levels.
const BEFORE_LEVELS: &str = include_str!("../data/log_2026_12_24.jsonl");
/// Events of the kinds added later, without a hash chain.
const LATER: &str = include_str!("../data/events.jsonl");

fn replay<'a>(lines: impl IntoIterator<Item = &'a str>) -> Result<ControlState, String> {
    let mut state = ControlState::default();
    for line in lines {
        let envelope = EventEnvelope::from_stored_json(line).map_err(|e| e.to_string())?;
        state.apply(&envelope).map_err(|e| e.to_string())?;
    }
    Ok(state)
}

#[test]
fn logs_of_earlier_versions_replay() {
    let old = replay(NOVEMBER.lines()).expect("replayed");
    assert_eq!((old.last.0, old.databases.len(), old.approvals.len()), (36, 1, 4));
    assert!(
        old.approvals.values().any(|a| a.waiters.count_with_status(ApprovalStatus::Revoked) == 1)
    );
    let new = replay(DECEMBER.lines()).expect("replayed");
    assert_eq!((new.last.0, new.databases.len(), new.approvals.len()), (46, 1, 5));
    let whole = replay(BEFORE_LEVELS.lines()).expect("replayed");
    assert_eq!((whole.last.0, whole.databases.len(), whole.approvals.len()), (89, 2, 6));
}

/// A node may start from a state that another version saved.
#[test]
fn replayed_fixture_logs_match_the_pinned_state_digests() {
    let digest = |log: &str| {
        let state = replay(log.lines()).expect("replayed");
        let text = serde_json::to_vec(&state).expect("json");
        assert_eq!(serde_json::from_slice::<ControlState>(&text).expect("a state"), state);
        format!("{:?}", EventHash::digest(&text))
    };
    let digests = [NOVEMBER, DECEMBER, BEFORE_LEVELS].map(digest);
    let kept = (STATE_FORMAT, digests);
    // Where this changes, raise STATE_FORMAT: kept states of the old form must not be read as the new one.
    expect_test::expect![[r#"
        (
            6,
            [
                "ce8bd6ac6f3445e6bf4a7f3499b20327d10102b0366203276c4e4f615c2921fe",
                "b5343178a9ff3cddd2567f546b2b50e16c3f8c7d016acba3fe9a2eb658ff5a76",
                "8957cdab6150979d880741478699c3623ec79ded14772992f1b089ec22a668f2",
            ],
        )
    "#]]
    .assert_debug_eq(&kept);
}

/// The lake and log followers receive the stored bytes, so that their hash chain stays valid too.
#[test]
fn parsed_event_serializes_to_its_original_bytes() {
    for line in NOVEMBER.lines().chain(DECEMBER.lines()) {
        let envelope = EventEnvelope::from_stored_json(line).expect("an event");
        assert_eq!(envelope.stored_json(), line);
        assert_eq!(serde_json::to_string(&envelope).expect("json"), line);
        let payload = format!(r#","event":{},"previous_hash":"#, envelope.payload_json());
        assert!(line.contains(&payload), "{payload}");
    }
    let set = NOVEMBER.lines().find(|l| l.contains("database_set")).expect("a database");
    let envelope = EventEnvelope::from_stored_json(set).expect("an event");
    let today = serde_json::to_string(&envelope.event).expect("json");
    assert_ne!(today, envelope.payload_json(), "today's structs have more fields");
}

/// The lake's records suffice to rebuild the log byte for byte.
#[test]
fn stored_event_can_be_rebuilt_from_its_lake_record() {
    for log in [NOVEMBER, DECEMBER, BEFORE_LEVELS] {
        let mut epoch = Epoch(0);
        let mut previous = EventHash::default();
        for line in log.lines() {
            let envelope = EventEnvelope::from_stored_json(line).expect("an event");
            let actor = envelope.actor.to_string();
            let recorded = RecordedEvent {
                seq: envelope.seq,
                at: envelope.at,
                actor: &actor,
                payload_json: envelope.payload_json(),
                hash: envelope.hash(),
            };
            let other = RecordedEvent { actor: "user:eve", ..recorded };
            assert_eq!(other.rebuild_stored_json(epoch, previous), None, "another event");
            let stored = recorded.rebuild_stored_json(epoch, previous);
            assert_eq!(stored, Some((line.to_owned(), envelope.epoch)));
            epoch = envelope.epoch;
            previous = envelope.hash();
        }
    }
}

/// Returns the names of all event kinds, taken from serde's error for an unknown variant.
fn all_event_kinds() -> BTreeSet<String> {
    let error = serde_json::from_str::<Event>(r#"{"type":"?"}"#).expect_err("no such kind");
    error.to_string().split('`').skip(3).step_by(2).map(str::to_owned).collect()
}

#[test]
fn every_event_kind_has_a_fixture_that_still_parses() {
    let later = LATER.lines().filter(|line| !line.starts_with('#'));
    let later = later.map(|line| serde_json::from_str::<Event>(line).expect(line).kind());
    let logged = NOVEMBER.lines().chain(DECEMBER.lines());
    let logged = logged.map(|line| EventEnvelope::from_stored_json(line).expect(line).event.kind());
    let found: BTreeSet<String> = logged.chain(later).collect();
    assert!(found.len() >= 34, "{found:?}");
    assert_eq!(found, all_event_kinds(), "a new kind needs a line in tests/data/events.jsonl");
}

/// Returns `line` with `from` replaced by `to` and its hash recomputed.
fn replace_and_rehash(line: &str, from: &str, to: &str) -> String {
    let (body, links) = line.split_once(r#","previous_hash":""#).expect("its links");
    let body = body.replacen(from, to, 1);
    let previous = &links[..64];
    let mut bytes = hex::decode(previous).expect("a hash");
    bytes.extend(format!("{body}}}").into_bytes());
    let hash = hex::encode(EventHash::digest(&bytes).0);
    format!(r#"{body},"previous_hash":"{previous}","hash":"{hash}"}}"#)
}

#[test]
fn event_from_a_newer_version_is_distinguished_from_corruption() {
    let line = DECEMBER.lines().nth(1).expect("a group");
    assert_eq!(replace_and_rehash(line, "", ""), line, "control");
    for (from, to) in [("group_added", "group_painted"), (r#""name":"#, r#""colour":3,"name":"#)] {
        let newer = EventEnvelope::from_stored_json(&replace_and_rehash(line, from, to))
            .expect_err("not known here");
        assert!(matches!(newer, EventReadError::Newer(_)), "{newer}");
        let damaged = EventEnvelope::from_stored_json(&line.replacen(from, to, 1))
            .expect_err("not written so");
        assert!(matches!(damaged, EventReadError::Damaged(_)), "{damaged}");
    }
}

proptest! {
    #[test]
    fn replay_detects_any_altered_byte(at in 0_usize..DECEMBER.len(), to in b' '..b'~') {
        let mut bytes = DECEMBER.as_bytes().to_vec();
        prop_assume!(bytes[at] != to && bytes[at] != b'\n');
        bytes[at] = to;
        let altered = String::from_utf8_lossy(&bytes);
        prop_assert!(replay(altered.lines()).is_err());
    }

    #[test]
    fn replay_detects_missing_duplicated_and_reordered_events(index in 0_usize..45, what in 0..3) {
        let mut log: Vec<&str> = DECEMBER.lines().collect();
        match what {
            0 => { log.remove(index); }
            1 => log.insert(index, log[index]),
            _ => log.swap(index, index + 1),
        }
        prop_assert!(replay(log).is_err());
    }
}
