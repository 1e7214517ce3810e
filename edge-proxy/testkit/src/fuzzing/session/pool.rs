//! Fuzzes pooled sessions of one principal. Each client must see what it would see on a dedicated
//! connection.

use writ_enforcement::EndReason;

use super::world::{FakePool, Fault, World};
use super::{
    Client, Mode, STEPS_MAX, check_against_reference, check_idle_invariants,
    check_requests_answered, choose_limits, format_frames, run_random_step,
};
use crate::fuzzing::choices::Choices;

/// The number of sessions in one run.
const SESSIONS: usize = 3;

type Pair = (World, Client);

pub fn pooling(data: &[u8]) {
    run_pooled_sessions(data, Fault::Nothing);
}

/// Runs the target with a faulty pool that forgets its connections' prepared statements.
pub fn with_forgetful_pool(data: &[u8]) {
    run_pooled_sessions(data, Fault::Forgets);
}

/// Runs the target with a faulty pool that reuses connections which sessions did not release.
pub fn with_leaky_pool(data: &[u8]) {
    run_pooled_sessions(data, Fault::Leaks);
}

fn run_pooled_sessions(data: &[u8], fault: Fault) {
    let mut choices = Choices::new(data);
    let mode = [Mode::Reference, Mode::Eventful][choices.below(2)];
    let piece = 1 + choices.below(13);
    let pool = FakePool::new(1 + choices.below(2), fault);
    let mut pairs: Vec<Pair> = (0..SESSIONS)
        .map(|at| {
            let client = Client::new(mode == Mode::Eventful).with_index(at, SESSIONS);
            (World::pooled(piece, &pool), client)
        })
        .collect();
    if mode == Mode::Eventful {
        pairs.iter_mut().for_each(|(world, _)| choose_limits(world, &mut choices));
    }

    let mut steps = 0;
    while !choices.is_empty() && steps < 2 * STEPS_MAX {
        steps += 1;
        let (world, client) = &mut pairs[choices.below(SESSIONS)];
        if world.session.end_reason().is_some() {
            continue;
        }
        match choices.below(8) {
            0..=3 => run_random_step(mode, world, client, &mut choices),
            4 => world.client_sends(&client.named_statement_batch(&mut choices)),
            5 => world.try_attach(choices.below(2)),
            _ => world.run_until_idle(),
        }
    }

    terminate_all(&mut pairs);
    for (world, client) in &pairs {
        check_ended_session(mode, world, client);
    }
    assert!(pool.borrow().is_idle(), "a connection that somebody waits for, or has");
}

/// Terminates every client, and gives each waiting session a connection in turn.
fn terminate_all(pairs: &mut [Pair]) {
    for (world, client) in pairs.iter_mut() {
        world.journal.full = false;
        let last = client.terminate_messages();
        world.client_sends(&last);
    }
    for _ in 0..=SESSIONS {
        pairs.iter_mut().for_each(|(world, _)| world.run_until_idle());
    }
}

fn check_ended_session(mode: Mode, world: &World, client: &Client) {
    let ended = world.session.end_reason();
    assert!(ended.is_some(), "a session that does not end");
    check_idle_invariants(mode, world);
    if mode == Mode::Reference {
        return check_against_reference(world, client);
    }
    check_requests_answered(world, client);
    let ready =
        format_frames(&world.client_received).iter().filter(|line| line.starts_with('Z')).count();
    let goodbye = ended == Some(EndReason::Terminated);
    assert!(!goodbye || ready == client.units, "{ready} answers to {} units", client.units);
}
