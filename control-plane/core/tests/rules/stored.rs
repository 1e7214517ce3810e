//! Tests that the stored format does not change by accident, and that an altered byte is detected (C1).

use std::collections::BTreeSet;
use std::sync::LazyLock;

use proptest::prelude::*;
use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::{
    ActorName, ControlState, Event, EventEnvelope, EventHash, EventReadError, RecordedEvent,
    STATE_FORMAT, Submission, chain_events,
};
use writ_model::Epoch;

use crate::world::*;

/// A log of level 1, as it was first written. `UPDATE_EXPECT=1` replaces it with [`SAMPLE_LOG`].
const FROZEN_LOG_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/log_v1.jsonl");
/// Events without a hash chain, one on each line.
const SAMPLE_EVENTS: &str = include_str!("../data/events.jsonl");
/// A log that this version writes, with an event of every kind.
static SAMPLE_LOG: LazyLock<String> = LazyLock::new(write_sample_log);

fn write_sample_log() -> String {
    let mut world = World::new();
    let id = world.request("apr-1", request("agent:copilot", &["user:dana"]));
    world.ok(person("user:ben"), vote(&id, true));
    world.ok(node("edge-1"), use_grant(&id));

    // Only the actor and the time are used.
    let command = ApprovalCommand::ExpireDue.into();
    let submission = Submission { actor: ActorName::System, at: world.now, command };
    for line in SAMPLE_EVENTS.lines().filter(|line| !line.starts_with('#')) {
        let event = serde_json::from_str(line).expect(line);
        for envelope in chain_events(&world.state, &submission, vec![event]).expect(line) {
            world.state.apply(&envelope).expect(line);
            world.log.push(envelope);
        }
    }

    let lines: Vec<&str> = world.log.iter().map(EventEnvelope::stored_json).collect();
    lines.join("\n") + "\n"
}

fn replay<'a>(lines: impl IntoIterator<Item = &'a str>) -> Result<ControlState, String> {
    let mut state = ControlState::default();
    for line in lines {
        let envelope = EventEnvelope::from_stored_json(line).map_err(|e| e.to_string())?;
        state.apply(&envelope).map_err(|e| e.to_string())?;
    }
    Ok(state)
}

#[test]
fn frozen_log_keeps_its_format_and_replays_to_the_same_state() {
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(FROZEN_LOG_PATH, SAMPLE_LOG.as_str()).expect("written");
    }
    let log = std::fs::read_to_string(FROZEN_LOG_PATH).expect("the frozen log");

    // A renamed optional field would still parse, but would lose its value.
    for line in log.lines() {
        let envelope = EventEnvelope::from_stored_json(line).expect(line);
        assert_eq!(serde_json::to_string(&envelope.event).expect("json"), envelope.payload_json());
    }

    let state = replay(log.lines()).expect("replayed");
    let text = serde_json::to_vec(&state).expect("json");
    assert_eq!(serde_json::from_slice::<ControlState>(&text).expect("a state"), state);

    // If the digest changes, raise STATE_FORMAT: a node may start from a state that another version saved.
    let pinned = format!("format {STATE_FORMAT}: {:?}", EventHash::digest(&text));
    expect_test::expect![
        "format 1: 6a60d19051f8ddc11c4a703529904c6c9b430f23699c8ac754be3b53fdb06c50"
    ]
    .assert_eq(&pinned);
}

/// The lake and log followers receive the stored bytes, so that their hash chain stays valid too.
#[test]
fn parsed_event_serializes_to_its_original_bytes() {
    let first = SAMPLE_LOG.lines().next().expect("an event");
    let spaced = replace_and_rehash(first, r#""cluster":"#, r#""cluster": "#);
    assert_ne!(spaced, first, "control: this version would write other bytes");

    for line in SAMPLE_LOG.lines().chain([spaced.as_str()]) {
        let envelope = EventEnvelope::from_stored_json(line).expect("an event");
        assert_eq!(envelope.stored_json(), line);
        assert_eq!(serde_json::to_string(&envelope).expect("json"), line);
        let payload = format!(r#","event":{},"previous_hash":"#, envelope.payload_json());
        assert!(line.contains(&payload), "{payload}");
    }
}

/// The lake's records suffice to rebuild the log byte for byte.
#[test]
fn stored_event_can_be_rebuilt_from_its_lake_record() {
    let mut epoch = Epoch(0);
    let mut previous = EventHash::default();
    for line in SAMPLE_LOG.lines() {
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

/// Returns the names of all event kinds, taken from serde's error for an unknown variant.
fn all_event_kinds() -> BTreeSet<String> {
    let error = serde_json::from_str::<Event>(r#"{"type":"?"}"#).expect_err("no such kind");
    error.to_string().split('`').skip(3).step_by(2).map(str::to_owned).collect()
}

#[test]
fn every_event_kind_has_a_fixture_that_still_parses() {
    let kind = |line: &str| EventEnvelope::from_stored_json(line).expect(line).event.kind();
    let found: BTreeSet<String> = SAMPLE_LOG.lines().map(kind).collect();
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
    let line = SAMPLE_LOG.lines().nth(1).expect("a group");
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
    fn replay_detects_any_altered_byte(at in 0_usize..SAMPLE_LOG.len(), to in b' '..b'~') {
        let mut bytes = SAMPLE_LOG.as_bytes().to_vec();
        prop_assume!(bytes[at] != to && bytes[at] != b'\n');
        bytes[at] = to;
        let altered = String::from_utf8_lossy(&bytes);
        prop_assert!(replay(altered.lines()).is_err());
    }

    #[test]
    fn replay_detects_missing_duplicated_and_reordered_events(index in 0..SAMPLE_LOG.lines().count() - 1, what in 0..3) {
        let mut log: Vec<&str> = SAMPLE_LOG.lines().collect();
        match what {
            0 => { log.remove(index); }
            1 => log.insert(index, log[index]),
            _ => log.swap(index, index + 1),
        }
        prop_assert!(replay(log).is_err());
    }
}
