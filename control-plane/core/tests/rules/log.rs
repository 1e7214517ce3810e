//! Tests of deterministic replay and of the log format (C1, C2).

use expect_test::expect;
use writ_control_core::{ChainError, ControlState, Event, EventEnvelope};

use crate::world::*;

fn full_log() -> World {
    let mut world = World::new();
    let id = world.request("apr-1", request("agent:copilot", &["user:dana"]));
    world.ok(person("user:ben"), vote(&id, true));
    world.ok(node("edge-1"), use_grant(&id));
    world
}

fn replay(log: &[EventEnvelope]) -> Result<ControlState, ChainError> {
    let mut state = ControlState::default();
    log.iter().try_for_each(|envelope| state.apply(envelope))?;
    Ok(state)
}

#[test]
fn replay_gives_the_same_state_byte_for_byte() {
    let world = full_log();
    let log: Vec<EventEnvelope> = world
        .log
        .iter()
        .map(|e| serde_json::to_string(e).expect("json"))
        .map(|json| serde_json::from_str(&json).expect("an event"))
        .collect();
    let state = replay(&log).expect("replayed");
    assert_eq!(state, world.state);
    let bytes = serde_json::to_vec(&state).expect("json");
    assert_eq!(bytes, serde_json::to_vec(&world.state).expect("json"));
    let back: ControlState = serde_json::from_slice(&bytes).expect("a state");
    assert_eq!(back, state);
}

#[test]
fn events_of_one_command_share_one_epoch() {
    let world = World::new();
    let mut last = 0;
    for envelope in &world.log {
        assert!(envelope.epoch.0 == last || envelope.epoch.0 == last + 1);
        last = envelope.epoch.0;
    }
    let bootstrap: Vec<u64> = world.log.iter().take(7).map(|e| e.epoch.0).collect();
    assert_eq!(bootstrap, [1; 7], "seven events, one epoch");
}

#[test]
fn event_json_format_is_stable() {
    let world = full_log();
    let first = serde_json::to_string(&world.log[0]).expect("json");
    expect![[r#"{"seq":1,"at":1000000,"actor":{"by":"system"},"epoch":1,"event":{"type":"cluster_bootstrapped","cluster":"c1"},"previous_hash":"0000000000000000000000000000000000000000000000000000000000000000","hash":"eba1439475ba48047d9d6759bf113395d3bfdc57d974eaeb1a0595862dc16d5b"}"#]].assert_eq(&first);
    let granted = world.log.iter().find(|e| matches!(e.event, Event::ApprovalGranted { .. }));
    expect![[r#"{"type":"approval_granted","id":"apr-1","usable_until":61000000}"#]]
        .assert_eq(&serde_json::to_string(&granted.map(|e| &e.event)).expect("json"));
}
