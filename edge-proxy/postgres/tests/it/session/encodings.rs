//! Tests that the server parses the statement that was decided, even after `client_encoding`
//! changes (E1).

use writ_edge_testkit::rig::*;

/// A literal that is one character and a backslash in UTF-8. In SJIS it is two characters, and the
/// backslash is part of the second.
const ODD: &str = "select '\u{181}\\'";
/// `ODD`, escaped to ASCII.
const ODD_IN_ASCII: &str = "select  E'\\U00000181\\\\'";

fn extended_query(text: &str) -> Vec<u8> {
    [parse("", text), bind("", ""), execute("")].concat()
}

fn encoding_status(encoding: &str) -> Vec<u8> {
    frame(b'S', format!("client_encoding\0{encoding}\0").as_bytes())
}

/// Returns the reply to the name resolution query for a session with this client encoding.
fn names_reply(encoding: &str) -> Vec<u8> {
    let mut names = NAMES;
    names[7] = encoding.as_bytes();
    probe_reply(&names)
}

#[test]
fn pipelined_non_ascii_sql_is_forwarded_with_ascii_escapes() {
    let mut rig = Rig::new();
    // Whatever this is: a function of it may change the encoding, and nothing tells before the Sync.
    rig.client(&[extended_query("select 1"), extended_query(ODD), sync()].concat());
    let sent = rig.to_server();
    assert!(contains(&sent, ODD_IN_ASCII), "{}", sent.escape_ascii());
    assert!(sent.is_ascii());
    // Control: with everything answered it goes on as it came.
    rig.server(&[extended_reply("SELECT 1"), extended_reply("SELECT 1"), ready(b'I')].concat());
    rig.client(&[extended_query(ODD), sync()].concat());
    assert!(contains(&rig.to_server(), ODD));
}

#[test]
fn non_ascii_sql_waits_for_a_pending_encoding_change() {
    let mut rig = Rig::new();
    rig.client(&[extended_query("encode 1 sjis"), extended_query(ODD), sync()].concat());
    assert!(!contains(&rig.to_server(), "select '"), "it is not known what the text says");
    rig.server(&extended_reply("SET"));
    rig.to_server();
    rig.server(&names_reply("SJIS"));
    let sent = rig.to_server();
    // In SJIS the backslash is a part of the second character, and ends nothing.
    assert!(contains(&sent, "select  E'\\U0000ff86\\U00002015'"), "{}", sent.escape_ascii());
    assert!(sent.is_ascii());
}

#[test]
fn sql_is_decoded_in_the_client_encoding_or_refused_if_unsupported() {
    let mut rig = Rig::new();
    rig.server(&encoding_status("LATIN1"));
    rig.client(&frame(b'Q', b"select '\xe9'\0"));
    assert!(contains(&rig.to_server(), "select  E'\\U000000e9'"));
    rig.server(&[complete("SELECT 1"), encoding_status("JOHAB"), ready(b'I')].concat());
    rig.to_client();
    rig.client(&frame(b'Q', b"select '\xe9'\0"));
    assert_eq!(rig.to_server(), query("writ_refused"));
    rig.server(&[error("42601"), ready(b'I')].concat());
    assert!(contains(&rig.to_client(), "client_encoding JOHAB is not supported"));
    // Control: ASCII is the same in all of them.
    rig.client(&query("select 1"));
    assert_eq!(rig.to_server(), query("select 1"));
}

#[test]
fn pipelined_non_ascii_statement_and_portal_names_are_refused() {
    for message in [
        parse("é", "select 1"),
        bind("é", ""),
        frame(b'C', "Sé\0".as_bytes()),
        frame(b'D', "Pé\0".as_bytes()),
    ] {
        let mut rig = Rig::new();
        rig.client(&[extended_query("select 1"), message, sync()].concat());
        let sent = rig.to_server();
        assert!(sent.is_ascii() && contains(&sent, "writ_refused"), "{}", sent.escape_ascii());
    }
}

fn extended_reply(tag: &str) -> Vec<u8> {
    [PARSED, BOUND, &complete(tag)].concat()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}
