//! Fuzzes the session core between a model client and a model server. The input chooses the
//! actions, their order and how the bytes are split. The invariants must hold for every choice.

mod checks;
mod client;
mod gate;
mod pool;
mod programs;
mod server;
mod words;
mod world;

use checks::Checks;
pub use checks::assert_forward_order;
use client::Client;
pub use pool::{pooling, with_forgetful_pool, with_leaky_pool};
use server::Server;
use world::World;
use writ_enforcement::EndReason;

use super::choices::Choices;
use super::wire;
use crate::rig::frame;

/// The maximum number of steps in one run.
const STEPS_MAX: usize = 96;

/// The kind of run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The client sends arbitrary messages, and policy depends only on the SQL. The client must see
    /// what a server that enforces the policy itself would send.
    Reference,
    /// Adds approvals, limits, cancel requests, configuration changes and a full spool. The client
    /// sends whole units.
    Eventful,
    /// Like `Eventful`, but both sides may also violate the protocol.
    Rogue,
}

pub fn session(data: &[u8]) {
    let mut choices = Choices::new(data);
    let mode = [Mode::Reference, Mode::Eventful, Mode::Reference, Mode::Rogue][choices.below(4)];
    let piece = 1 + choices.below(13);
    let rest = choices.rest();

    let (whole, client) = run_scenario(mode, rest, usize::MAX);
    let (parts, _) = run_scenario(mode, rest, piece);
    if mode == Mode::Rogue {
        // What a server answers before it was asked means something else than what it answers then.
        return;
    }

    let closed = whole.server.closed || parts.server.closed;
    if !closed && !is_chunking_dependent(&whole, &client) {
        assert_eq!(whole.session.end_reason(), parts.session.end_reason(), "in pieces of {piece}");
        // How much of an answer came before a session was ended for its principal depends on the pieces.
        if whole.session.end_reason() != Some(EndReason::Revoked) {
            assert_eq!(
                client_replies(&whole, mode),
                client_replies(&parts, mode),
                "in pieces of {piece}"
            );
        }
    }

    // Around an error, what the server will ignore may be sent or not: it depends on what comes first.
    if !closed && !format_frames(&whole.client_received).iter().any(|line| line.starts_with('E')) {
        assert_eq!(
            sent_without_flush(&whole.sent),
            sent_without_flush(&parts.sent),
            "in pieces of {piece}"
        );
        assert_eq!(
            intents_and_outcomes(&whole),
            intents_and_outcomes(&parts),
            "in pieces of {piece}"
        );
    }

    if mode == Mode::Reference {
        check_against_reference(&whole, &client);
    } else {
        check_requests_answered(&whole, &client);
    }
}

/// Returns true if the run had both an error and a statement whose decision depends on earlier
/// messages. The messages sent after an error depend on how the input is split, so such runs cannot
/// be compared.
///
/// There are two such statements (E2). One that ends a transaction and then reads is refused if
/// name resolution may change midway. EXECUTE is refused if the statement was never prepared.
fn is_chunking_dependent(world: &World, client: &Client) -> bool {
    let depends = |line: &String| line.contains("end ") || line.contains("execute ");
    let failed = |line: &String| line.starts_with('E');
    format_frames(&world.client_received).iter().any(failed)
        && format_frames(&client.sent).iter().any(depends)
}

/// Returns the messages that the client received. In an eventful run, all errors after the first
/// compare as equal: depending on timing, either the policy or the server rejects a statement.
fn client_replies(world: &World, mode: Mode) -> Vec<String> {
    let mut failed = false;
    let mut line = |line: String| {
        let is_error = line.starts_with('E');
        let same = failed && is_error && mode == Mode::Eventful;
        failed |= is_error;
        if same { "E".to_owned() } else { line }
    };
    format_frames(&world.client_received).into_iter().map(&mut line).collect()
}

/// Returns the messages sent to the server, except Flush. The session sends Flush only while it
/// awaits a reply, which depends on how the input is split.
fn sent_without_flush(sent: &[u8]) -> Vec<String> {
    format_frames(sent).into_iter().filter(|line| !line.starts_with("H ")).collect()
}

/// Returns the intents and the outcomes separately, each in order. Their interleaving depends on
/// how the input is split.
fn intents_and_outcomes(world: &World) -> (Vec<&String>, Vec<&String>) {
    world.journal.lines.iter().partition(|line| line.starts_with("intent"))
}

fn run_scenario(mode: Mode, data: &[u8], piece: usize) -> (World, Client) {
    let mut choices = Choices::new(data);
    let mut world = World::new(piece);
    let mut client = Client::new(mode != Mode::Reference);
    if mode != Mode::Reference {
        world.checks.renewals = true;
        choose_limits(&mut world, &mut choices);
    }
    let mut steps = 0;
    while !choices.is_empty() && steps < STEPS_MAX && world.session.end_reason().is_none() {
        steps += 1;
        run_random_step(mode, &mut world, &mut client, &mut choices);
    }
    world.journal.full = false;
    let last = client.resync_messages();
    world.client_sends(&last);
    world.run_until_idle();
    check_idle_invariants(mode, &world);
    (world, client)
}

fn choose_limits(world: &mut World, choices: &mut Choices<'_>) {
    let chosen = choices.byte();
    let some = |bit: u8, max: u64| (chosen & bit > 0).then_some(max);
    world.with(|s, _| {
        let limits = &mut s.gate_mut().words.limits;
        limits.rows_max = some(1, u64::from(chosen >> 6));
        limits.rows_affected_max = some(2, u64::from(chosen >> 6));
        limits.bytes_max = some(4, 40);
    });
}

fn run_random_step(mode: Mode, world: &mut World, client: &mut Client, choices: &mut Choices<'_>) {
    match choices.below(16) {
        0..=2 if mode == Mode::Reference => world.client_sends(&client.arbitrary_message(choices)),
        0..=2 => world.client_sends(&client.complete_request(choices)),
        3 => world.client_sends(&client.typical_batch(choices)),
        4 => world.deliver_from_client(1 + usize::from(choices.byte())),
        5 => world.deliver_from_client(usize::MAX),
        6..=7 => world.step_server(1 + choices.below(8)),
        8 => world.deliver_from_server(1 + usize::from(choices.byte())),
        9 => world.deliver_from_server(usize::MAX),
        10..=11 => world.complete_effect(usize::from(choices.byte())),
        12 => {
            let frames = [
                frame(b'N', b"SNOTICE\0C00000\0Mhello\0\0"),
                frame(b'A', b"\0\0\0\x01channel\0text\0"),
                frame(b'S', b"TimeZone\0UTC\0"),
            ];
            world.server.send_async_message(&frames[choices.below(3)]);
        }
        13 => world.server.flush(),
        14 if mode == Mode::Reference => world.run_until_idle(),
        14 => inject_event(world, choices),
        _ if mode == Mode::Rogue => inject_garbage(world, choices),
        _ => world.run_until_idle(),
    }
}

/// Injects an external event, such as a cancel request or a configuration change.
fn inject_event(world: &mut World, choices: &mut Choices<'_>) {
    match choices.below(12) {
        0..=2 => {
            let mut asks_server = false;
            world.with(|s, cx| asks_server = s.on_cancel(cx));
            if asks_server {
                world.server.cancel();
            }
        }
        3 => world.with(|s, _| s.gate_mut().words.epoch += 1),
        4..=5 => {
            let mood = choices.below(gate::MOODS.len());
            world.with(|s, _| s.gate_mut().verdict_index = mood);
        }
        6 => world.journal.full = true,
        7 => world.journal.full = false,
        8..=9 => world.inject_approval_update(choices),
        10 if choices.below(8) == 0 => world.with(|s, _| s.gate_mut().is_revoked = true),
        10 if choices.below(8) == 1 => world.close_server(),
        10 if choices.below(8) == 2 => world.with(|s, cx| s.on_client_closed(cx)),
        11 if choices.below(4) == 0 => world.eof = true,
        _ => world.mark_durable(),
    }
}

/// Injects arbitrary bytes or frames from the client or the server.
fn inject_garbage(world: &mut World, choices: &mut Choices<'_>) {
    let tags = b"12345CDEGHIKNRSTVZcdnstvQPBFfX\0\xff";
    let tag = choices.one_of(tags);
    let length = choices.below(8);
    let body = choices.bytes(length);
    match choices.below(4) {
        0 => world.client_sends(&frame(tag, body)),
        1 => world.client_sends(body),
        2 => world.inject_server_bytes(body),
        _ => world.inject_server_bytes(&frame(tag, body)),
    }
}

/// Checks the invariants that hold once no message is in flight.
fn check_idle_invariants(mode: Mode, world: &World) {
    let ended = world.session.end_reason();
    Checks::check_outcomes(&world.journal, ended.is_some() || mode != Mode::Rogue);
    if mode == Mode::Rogue {
        return;
    }

    assert!(
        !String::from_utf8_lossy(&world.client_received).contains("SECRETS"),
        "E3: it was to be hidden"
    );

    let (frames, rest) = wire::split_complete_frames(&world.client_received);
    assert!(rest.is_empty() || ended.is_some(), "half a message");
    let mut after_error = false;
    for (tag, _) in frames.iter().filter(|(tag, _)| !b"NAS".contains(tag)) {
        assert!(
            !after_error || matches!(tag, b'Z' | b'E'),
            "E4: {} after an error",
            char::from(*tag)
        );
        after_error = *tag == b'E';
    }

    assert!(!world.eof || ended.is_some(), "the client is gone, and its session is not");
    if ended.is_none() {
        assert!(
            world.unread_client_bytes().is_empty(),
            "stuck: {:?}",
            format_frames(world.unread_client_bytes())
        );
        assert!(
            world.unread_server_bytes().is_empty(),
            "stuck: {:?}",
            format_frames(world.unread_server_bytes())
        );
        assert!(!world.session.has_pending_replies(), "something is still waited for");
        assert!(!world.session.is_held() && world.session.awaited_record_seq().is_none());
    }
}

/// Formats frames for comparison and display. Omits asynchronous messages, and reduces errors to
/// their SQLSTATE.
pub fn format_frames(bytes: &[u8]) -> Vec<String> {
    let (frames, rest) = wire::split_complete_frames(bytes);
    let mut all: Vec<String> = frames
        .into_iter()
        .filter(|(tag, _)| !b"NA".contains(tag))
        .map(|(tag, body)| match tag {
            b'E' if body.first() == Some(&b'S') => format!("E {}", wire::field(body, b'C')),
            _ => format!("{} {}", char::from(tag), body.escape_ascii()),
        })
        .filter(|line| !line.starts_with("S T"))
        .collect();
    if !rest.is_empty() {
        all.push(format!("… {}", rest.escape_ascii()));
    }
    all
}

/// Checks that the client received what a server that enforces the policy itself would send.
fn check_against_reference(world: &World, client: &Client) {
    let reference = Server::new(true);
    let mut reference = if world.lease.is_some() { reference.into_pooled() } else { reference };
    reference.send(&client.sent);
    while reference.step() {}
    reference.flush();

    let hide = |line: String| line.replace("SECRETS", "*******");
    let want: Vec<String> = format_frames(reference.flushed()).into_iter().map(hide).collect();
    let got = format_frames(&world.client_received);

    if world.session.end_reason().is_none() {
        assert!(!reference.closed, "the server would have closed the connection");
        assert_eq!(got, want, "what the client sees, and what it would see without a gateway");
        return;
    }

    assert!(reference.closed, "it ended: {:?} after {got:?}", world.session.end_reason());
    let same = got.iter().zip(&want).take_while(|(a, b)| a == b).count();
    let own = &got[same..];
    if world.session.end_reason() == Some(EndReason::Terminated)
        && !want.contains(&"E 08P01".into())
    {
        assert_eq!(got, want, "what the client saw before it said goodbye");
    }
    assert!(own.iter().all(|line| line.starts_with("E ")), "{own:?} after {same} of {want:?}");
}

/// Checks that each unit got exactly one ReadyForQuery, unless the session ended first.
fn check_requests_answered(world: &World, client: &Client) {
    let ready =
        format_frames(&world.client_received).iter().filter(|line| line.starts_with('Z')).count();
    if world.session.end_reason().is_none() {
        assert_eq!(
            ready,
            client.units,
            "answers, units: {:?}",
            format_frames(&world.client_received)
        );
    } else {
        assert!(ready <= client.units, "{ready} answers to {} units", client.units);
    }
}
