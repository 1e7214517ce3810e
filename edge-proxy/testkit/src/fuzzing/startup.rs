//! Fuzzes startup packets, split in any way, and SCRAM authentication.

use writ_edge_postgres::auth::scram::{
    ChannelBindingData, ExpectClientFirst, NONCE_BYTES, SCRAM, SCRAM_PLUS,
};
use writ_edge_postgres::wire::startup::{
    CANCEL_KEY_BYTES, ProtocolVersion, STARTUP_BYTES_MAX, StartupAction, StartupNegotiation,
};
use writ_enforcement::login::passwords::ScramVerifier;
use writ_model::Secret;

use super::choices::Choices;

/// Valid and invalid request codes and protocol versions.
const CODES: [u32; 9] = [
    80_877_103, // TLS
    80_877_104, // GSS encryption
    80_877_102, // cancel
    0x0003_0000,
    0x0003_0002,
    0x0003_0063,
    0x0002_0000,
    0x0004_0000,
    80_877_105,
];
/// The size of a packet's length and code fields, in bytes.
const HEAD_BYTES: usize = 8;
/// The maximum number of responses: one each to a TLS and a GSS encryption request, and a final
/// one.
const ANSWERS_MAX: usize = 3;

pub fn startup(data: &[u8]) {
    let mut choices = Choices::new(data);
    match choices.below(4) {
        0 => check_scram_needs_password(&mut choices),
        1 => check_negotiation(choices.flag(), 1 + choices.below(7), choices.rest()),
        _ => {
            let direct = choices.flag();
            let piece = 1 + choices.below(7);
            let mut bytes = Vec::new();
            while !choices.is_empty() {
                bytes.extend(generate_packet(&mut choices));
            }
            check_negotiation(direct, piece, &bytes);
        }
    }
}

fn generate_packet(choices: &mut Choices<'_>) -> Vec<u8> {
    let code = choices.one_of(&CODES);
    let mut body = choices.bytes(0).to_vec();
    for _ in 0..choices.below(4) {
        let words: [&[u8]; 8] = [
            b"user\0",
            b"dana\0",
            b"database\0",
            b"_pq_.x\0",
            b"\0",
            b"\0\0\0\x07",
            b"\xff",
            b"replication\0",
        ];
        body.extend_from_slice(choices.one_of(&words));
    }

    let more = choices.below(4);
    body.extend_from_slice(choices.bytes(more));

    // Most say how long they are.
    let lie = [0, 0, 0, 0, 1, usize::MAX, STARTUP_BYTES_MAX, 1 << 31][choices.below(8)];
    let length = u32::try_from((HEAD_BYTES + body.len()).wrapping_add(lie) & 0xffff_ffff);
    [&length.expect("32 bits").to_be_bytes()[..], &code.to_be_bytes(), &body].concat()
}

/// Checks that startup negotiation ends, never nests TLS, and does not depend on how the input is
/// split.
fn check_negotiation(direct: bool, piece: usize, bytes: &[u8]) {
    let whole = negotiation_actions(direct, bytes.len().max(1), bytes);
    assert_eq!(whole, negotiation_actions(direct, piece, bytes), "in pieces of {piece}");
    assert!(whole.len() <= ANSWERS_MAX, "no end of it: {whole:?}");
    let tls = whole.iter().filter(|next| **next == StartupAction::StartTls).count();
    assert!(tls <= usize::from(!direct), "TLS in TLS: {whole:?}");
}

fn negotiation_actions(direct: bool, piece: usize, bytes: &[u8]) -> Vec<StartupAction> {
    let mut preamble = StartupNegotiation::new(direct);
    let mut answers = Vec::new();
    let mut from = 0;
    let mut to = 0;

    loop {
        let packet = &bytes[from..to];
        match preamble.next_action(packet) {
            StartupAction::Read(count) => {
                assert!(count > 0 && packet.len() + count <= STARTUP_BYTES_MAX + HEAD_BYTES);
                let come = count.min(piece).min(bytes.len() - to);
                if come == 0 {
                    return answers;
                }
                to += come;
            }
            next @ (StartupAction::StartTls | StartupAction::Decline) => {
                answers.push(next);
                assert!(answers.len() <= ANSWERS_MAX, "no end of it: {answers:?}");
                from = to;
            }
            last => {
                check_final_packet(packet, &last);
                answers.push(last);
                return answers;
            }
        }
    }
}

/// Checks that the parsed final packet accounts for all of its bytes.
fn check_final_packet(packet: &[u8], next: &StartupAction) {
    let body = packet.get(HEAD_BYTES..).unwrap_or_default();
    match next {
        StartupAction::Session(startup) => {
            assert_eq!(startup.version().major, ProtocolVersion::NEWEST.major);
            assert!(startup.get("user").is_some_and(|user| !user.is_empty()));
            if startup.unknown_options.is_empty() {
                let parameters = startup.parameters.iter();
                let read: String = parameters.map(|(n, v)| format!("{n}\0{v}\0")).collect();
                assert_eq!([read.as_bytes(), b"\0"].concat(), body);
            } else {
                assert!(startup.negotiation_message().is_some(), "what is not known is said");
            }
        }
        StartupAction::Cancel(cancel) => {
            assert!(CANCEL_KEY_BYTES.contains(&cancel.key.expose().len()));
            assert_eq!([&cancel.process_id.to_be_bytes(), &cancel.key.expose()[..]].concat(), body);
        }
        StartupAction::Refuse(_) | StartupAction::Close(_) => {}
        StartupAction::Read(_) | StartupAction::StartTls | StartupAction::Decline => {
            unreachable!("not an end")
        }
    }
}

/// Checks that no SCRAM exchange succeeds without the password.
fn check_scram_needs_password(choices: &mut Choices<'_>) {
    let link = if choices.flag() {
        ChannelBindingData::EndPoint(vec![7; 32])
    } else {
        ChannelBindingData::Unbound
    };
    let mechanism = choices.one_of(&[SCRAM, SCRAM_PLUS, "OAUTHBEARER"]);
    let nobodys = ScramVerifier::mock(&Secret::new([1; 32]), "dana");
    let awaits = ExpectClientFirst::new(&nobodys, link, &[2; NONCE_BYTES]);

    let header =
        choices.one_of(&["n,,", "y,,", "p=tls-server-end-point,,", "p=tls-unique,,", "n,a=x,", ""]);
    let start = choices.one_of(&["n=,r=", "n=dana,r=", "m=1,n=,r=", ""]);
    let length = choices.below(16);
    let first = [header.as_bytes(), start.as_bytes(), choices.bytes(length)].concat();
    let Ok((awaits, challenge)) = awaits.on_client_first(mechanism, &first) else { return };
    let nonce = challenge.split(',').next().expect("a nonce");
    assert!(nonce.starts_with("r=") && nonce.len() > NONCE_BYTES, "{challenge}");

    let binding = choices.one_of(&["c=biws", "c=eSws", "c=", ""]);
    let proof = [",p=", ",x=1,p=", ""][choices.below(3)];
    let rest = choices.rest();
    let last = [binding.as_bytes(), b",", nonce.as_bytes(), proof.as_bytes(), rest].concat();
    assert!(
        awaits.on_client_final(&nobodys, "dana", &last).is_err(),
        "proven by {}",
        last.escape_ascii()
    );
}
