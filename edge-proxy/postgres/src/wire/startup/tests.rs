//! Tests the parsing of the packets that precede a session, and the responses to them.

use proptest::prelude::*;

use super::*;
use crate::wire::frame::{body, error_field};
use crate::wire::write::DiagnosticFrame;

const DANA: &[u8] = b"user\0dana\0database\0shop\0\0";

fn packet(code: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(LENGTH_BYTES + CODE_BYTES + body.len()).expect("a length");
    [&length.to_be_bytes(), &code.to_be_bytes(), body].concat()
}

fn version(major: u16, minor: u16) -> u32 {
    ProtocolVersion { major, minor }.code()
}

/// Feeds `bytes` to a preamble, at most `step(n)` at a time. Returns its action and the number of
/// bytes read.
fn drive(
    preamble: &mut StartupNegotiation,
    bytes: &[u8],
    mut step: impl FnMut(usize) -> usize,
) -> (Option<StartupAction>, usize) {
    let mut read = 0;
    loop {
        let received = bytes.get(..read).expect("no more than there is");
        match preamble.next_action(received) {
            StartupAction::Read(count) => {
                assert!(count > 0 && count <= STARTUP_BYTES_MAX, "reads {count}");
                let come = step(count).clamp(1, count).min(bytes.len() - read);
                if come == 0 {
                    return (None, read);
                }
                read += come;
            }
            next => return (Some(next), read),
        }
    }
}

fn first_action(bytes: &[u8]) -> StartupAction {
    drive(&mut StartupNegotiation::new(false), bytes, |count| count).0.expect("a whole packet")
}

fn accepted_startup(code: u32, body: &[u8]) -> StartupMessage {
    match first_action(&packet(code, body)) {
        StartupAction::Session(startup) => startup,
        other => panic!("{other:?}"),
    }
}

fn refusal(bytes: &[u8]) -> DiagnosticMessage {
    match first_action(bytes) {
        StartupAction::Refuse(message) => message,
        other => panic!("{other:?}"),
    }
}

#[test]
fn startup_parameters_keep_their_order_and_the_last_duplicate_wins() {
    let startup = accepted_startup(version(3, 0), DANA);
    let expected = [("user", "dana"), ("database", "shop")];
    assert_eq!(startup.parameters, expected.map(|(n, v)| (n.to_owned(), v.to_owned())));
    assert_eq!((startup.get("database"), startup.get("options")), (Some("shop"), None));
    let twice = accepted_startup(version(3, 0), b"user\0dana\0user\0ada\0\0");
    assert_eq!(twice.get("user"), Some("ada"), "the last one counts, as at the server");
}

#[test]
fn protocol_versions_are_negotiated_as_in_postgres() {
    // Asked for, spoken, told by NegotiateProtocolVersion, bytes of the cancel key.
    let table = [
        ((3, 0), (3, 0), false, 4),
        ((3, 1), (3, 1), false, 4),
        ((3, 2), (3, 2), false, 32),
        ((3, 3), (3, 2), true, 32),
        ((3, 9_999), (3, 2), true, 32),
        ((3, u16::MAX), (3, 2), true, 32),
    ];
    for (request, agreed_version, is_negotiated, key) in table {
        let startup = accepted_startup(version(request.0, request.1), DANA);
        assert_eq!(
            startup.version(),
            ProtocolVersion { major: agreed_version.0, minor: agreed_version.1 },
            "{request:?}"
        );
        assert_eq!(startup.cancel_key_bytes(), key, "{request:?}");
        let expected = is_negotiated.then_some(&b"v\0\0\0\x0c\0\x03\0\x02\0\0\0\0"[..]);
        assert_eq!(startup.negotiation_message().as_deref(), expected, "{request:?}");
    }
}

#[test]
fn unknown_protocol_options_are_listed_in_the_negotiation_reply() {
    let options = b"user\0dana\0_pq_.a\0on\0_pq_.bc\0\0\0";
    // The version told is the one asked for, where it is spoken.
    for (minor, reported_minor) in [(0, 0), (1, 1), (2, 2), (7, 2)] {
        let startup = accepted_startup(version(3, minor), options);
        let expected =
            [b"v\0\0\0\x1b\0\x03\0", &[reported_minor][..], b"\0\0\0\x02_pq_.a\0_pq_.bc\0"];
        assert_eq!(
            startup.negotiation_message().as_deref(),
            Some(&expected.concat()[..]),
            "3.{minor}"
        );
        assert_eq!(startup.parameters.len(), 1, "none goes on to a database");
    }
}

#[test]
fn unsupported_major_version_is_refused_with_the_supported_range() {
    for major in [0, 1, 2, 4, 1_234, u16::MAX] {
        let message = refusal(&packet(version(major, 7), DANA));
        assert_eq!((message.severity, message.code.0), ("FATAL", "0A000"));
        let expected =
            format!("unsupported frontend protocol {major}.7: this edge speaks 3.0 to 3.2");
        assert_eq!(message.message, expected);
        let mut out = BytesMut::new();
        message.write_frame(b'E', &mut out);
        assert_eq!(error_field(body(&out), b'C'), Some(&b"0A000"[..]));
    }
}

#[test]
fn malformed_startup_packet_is_refused_with_a_reason() {
    let bad: [&[u8]; 6] =
        [b"", b"user\0dana", b"user\0dana\0", b"user\0dana\0\0x\0", b"user\0\0x", b"u\0\xff\0\0"];
    for bad in bad {
        let message = refusal(&packet(version(3, 0), bad));
        assert_eq!(message.code.0, "08P01", "{bad:?}");
        assert!(!message.message.is_empty() && !message.hint.is_empty(), "{bad:?}");
    }
    for nobody in [&b"\0"[..], b"user\0\0\0", b"database\0shop\0\0"] {
        assert_eq!(refusal(&packet(version(3, 0), nobody)).code.0, "28000", "{nobody:?}");
    }
}

#[test]
fn invalid_packet_length_is_rejected_before_the_body_is_read() {
    let filler = |length: usize| {
        let value = "x".repeat(length - b"user\0d\0x\0\0\0".len());
        packet(version(3, 0), format!("user\0d\0x\0{value}\0\0").as_bytes())
    };
    let longest = STARTUP_BYTES_MAX - CODE_BYTES;
    assert!(matches!(first_action(&filler(longest)), StartupAction::Session(_)));
    let head = |length: u32, code: u32| [length.to_be_bytes(), code.to_be_bytes()].concat();
    let message = refusal(&head(10_005, version(3, 2)));
    assert_eq!(message.code.0, "08P01");
    assert!(message.message.contains("10005 bytes"), "{}", message.message);
    assert!(matches!(refusal(&head(u32::MAX, version(3, 0))).code.0, "08P01"));
    // Nothing shows that these are PostgreSQL's.
    assert!(matches!(first_action(b"GET / HTTP/1.1\r\n\r\n"), StartupAction::Close(_)));
    for length in [0, 4, 7] {
        assert!(
            matches!(first_action(&u32::to_be_bytes(length)), StartupAction::Close(_)),
            "{length}"
        );
    }
    let mut preamble = StartupNegotiation::new(false);
    let more = [packet(version(3, 0), DANA), vec![0]].concat();
    assert!(
        matches!(preamble.next_action(&more), StartupAction::Close(_)),
        "more than was asked for"
    );
}

#[test]
fn cancel_keys_must_be_4_to_256_bytes_long() {
    for length in [4, 5, 32, 255, 256] {
        let key = vec![7; length];
        let request = packet(CANCEL_REQUEST, &[&b"\0\0\x01\x02"[..], &key].concat());
        let expected = CancelRequest { process_id: 258, key: Secret::new(key) };
        assert_eq!(first_action(&request), StartupAction::Cancel(expected), "{length}");
    }
    for length in [0, 1, 3, 257, 9_000] {
        let request = packet(CANCEL_REQUEST, &[&b"\0\0\x01\x02"[..], &vec![7; length]].concat());
        assert!(matches!(first_action(&request), StartupAction::Close(_)), "{length}");
    }
    assert!(matches!(first_action(&packet(CANCEL_REQUEST, b"\0\0\x01")), StartupAction::Close(_)));
    let request = first_action(&packet(CANCEL_REQUEST, b"\0\0\x01\x02key!"));
    assert!(!format!("{request:?}").contains("107"), "keys are not printed: {request:?}");
}

/// Sends these request codes one by one, and returns the action for each.
fn actions_for(direct_tls: bool, codes: &[u32]) -> Vec<StartupAction> {
    let mut preamble = StartupNegotiation::new(direct_tls);
    codes.iter().map(|code| preamble.next_action(&packet(*code, b""))).collect()
}

#[test]
fn repeated_encryption_request_is_refused() {
    let again =
        |next: &StartupAction| matches!(next, StartupAction::Refuse(m) if m.code.0 == "0A000");
    assert_eq!(actions_for(false, &[SSL_REQUEST]), [StartupAction::StartTls]);
    assert_eq!(
        actions_for(false, &[GSSENC_REQUEST, SSL_REQUEST]),
        [StartupAction::Decline, StartupAction::StartTls]
    );
    assert!(again(&actions_for(false, &[GSSENC_REQUEST, GSSENC_REQUEST])[1]));
    // Over TLS that was asked for, there is nothing more to ask for.
    for second in [SSL_REQUEST, GSSENC_REQUEST] {
        assert!(again(&actions_for(false, &[SSL_REQUEST, second])[1]), "{second}");
    }
    // Over TLS that was not asked for, both are declined once.
    let direct = actions_for(true, &[SSL_REQUEST, GSSENC_REQUEST, SSL_REQUEST]);
    assert_eq!(direct[..2], [StartupAction::Decline, StartupAction::Decline]);
    assert!(again(&direct[2]));
    for code in [SSL_REQUEST, GSSENC_REQUEST] {
        assert!(
            matches!(first_action(&packet(code, b"x")), StartupAction::Close(_)),
            "a request is eight bytes"
        );
    }
}

#[test]
fn direct_tls_requires_the_postgresql_alpn() {
    assert!(is_direct_tls(0x16) && !is_direct_tls(0));
    assert!(is_postgres_alpn(Some(b"postgresql")));
    for other in [None, Some(&b""[..]), Some(b"postgres"), Some(b"h2")] {
        assert!(!is_postgres_alpn(other), "{other:?}");
    }
}

/// Generates byte strings that are mostly near-valid packets.
fn near_valid_packets() -> impl Strategy<Value = Vec<u8>> {
    let code = prop_oneof![
        Just(CANCEL_REQUEST),
        Just(SSL_REQUEST),
        Just(GSSENC_REQUEST),
        (0_u16..5, 0_u16..5).prop_map(|(major, minor)| version(major, minor)),
        any::<u32>(),
    ];
    let text = prop_oneof![Just("user"), Just("_pq_.x"), Just("é"), Just(""), Just("\u{1}")];
    let texts = prop::collection::vec(text, 0..6);
    let texts = texts.prop_map(|texts| texts.join("\0").into_bytes());
    let body = prop_oneof![texts, prop::collection::vec(any::<u8>(), 0..300)];
    (code, body, -4_i32..4, any::<bool>()).prop_map(|(code, mut body, off, ends)| {
        if ends {
            body.extend([0, 0]);
        }
        let mut bytes = packet(code, &body);
        let length = i32::try_from(bytes.len()).expect("a length") + if ends { 0 } else { off };
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        bytes
    })
}

/// Any name but those of the protocol's options.
fn parameter_name() -> impl Strategy<Value = String> {
    "[a-zA-Z_.é]{1,8}".prop_filter("an option", |name| !name.starts_with("_pq_."))
}

proptest! {
    /// The result does not depend on how the input is split, and nothing is read beyond the packet.
    #[test]
    fn result_does_not_depend_on_how_the_input_is_split(
        bytes in prop_oneof![near_valid_packets(), prop::collection::vec(any::<u8>(), 0..40)],
        direct in any::<bool>(),
        steps in prop::collection::vec(1_usize..40, 1..40),
    ) {
        let whole = drive(&mut StartupNegotiation::new(direct), &bytes, |count| count);
        let mut next = steps.iter().cycle().copied();
        let split = drive(&mut StartupNegotiation::new(direct), &bytes, |_| next.next().expect("endless"));
        prop_assert_eq!(&whole, &split);
        let bytewise = drive(&mut StartupNegotiation::new(direct), &bytes, |_| 1);
        prop_assert_eq!(&whole, &bytewise);
        let trailed = [&bytes[..], &[0x16; 64]].concat();
        let trailed = drive(&mut StartupNegotiation::new(direct), &trailed, |count| count);
        if whole.0.is_some() {
            prop_assert_eq!(whole, trailed);
        }
    }

    /// Startup parameters round-trip.
    #[test]
    fn startup_parameters_round_trip(
        minor in any::<u16>(),
        parameters in prop::collection::vec((parameter_name(), "[^\0]{0,9}"), 0..9),
        options in prop::collection::vec("_pq_\\.[a-z]{0,5}", 0..3),
    ) {
        let user = ("user".to_owned(), "dana".to_owned());
        let parameters: Vec<_> = parameters.into_iter().chain([user]).collect();
        let mut body: Vec<u8> = Vec::new();
        for (name, value) in &parameters {
            body.extend([name.as_bytes(), b"\0", value.as_bytes(), b"\0"].concat());
        }
        for name in &options {
            body.extend([name.as_bytes(), b"\0on\0"].concat());
        }
        body.push(0);
        let startup = accepted_startup(version(3, minor), &body);
        prop_assert_eq!(startup.requested, ProtocolVersion { major: 3, minor });
        prop_assert_eq!(startup.parameters, parameters);
        prop_assert_eq!(startup.unknown_options, options);
    }
}
