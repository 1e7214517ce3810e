//! Tests that the server parses the statement that was decided, even after `client_encoding`
//! changes (E1).

use writ_edge_testkit::rig::*;

/// A literal that is one character and a backslash in UTF-8. In SJIS it is two characters, and the
/// backslash is part of the second.
const ODD: &str = "select '\u{181}\\'";
/// `ODD`, escaped to ASCII.
const ODD_IN_ASCII: &str = "select  E'\\U00000181\\\\'";

fn run(text: &str) -> Vec<u8> {
    [parse("", text), bind("", ""), execute("")].concat()
}

fn told(encoding: &str) -> Vec<u8> {
    frame(b'S', format!("client_encoding\0{encoding}\0").as_bytes())
}

/// Returns the reply to the name resolution query for a session with this client encoding.
fn names_in(encoding: &str) -> Vec<u8> {
    let mut names = NAMES;
    names[7] = encoding.as_bytes();
    answer(&names)
}

#[test]
fn a_text_behind_anything_that_runs_is_read_alike_in_every_encoding() {
    let mut rig = Rig::new();
    // Whatever this is: a function of it may change the encoding, and nothing tells before the Sync.
    rig.client(&[run("select 1"), run(ODD), sync()].concat());
    let sent = rig.to_server();
    assert!(contains(&sent, ODD_IN_ASCII), "{}", sent.escape_ascii());
    assert!(sent.is_ascii());
    // Control: with everything answered it goes on as it came.
    rig.server(&[ran("SELECT 1"), ran("SELECT 1"), ready(b'I')].concat());
    rig.client(&[run(ODD), sync()].concat());
    assert!(contains(&rig.to_server(), ODD));
}

#[test]
fn what_may_have_changed_the_encoding_is_waited_for() {
    let mut rig = Rig::new();
    rig.client(&[run("encode 1 sjis"), run(ODD), sync()].concat());
    assert!(!contains(&rig.to_server(), "select '"), "it is not known what the text says");
    rig.server(&ran("SET"));
    rig.to_server();
    rig.server(&names_in("SJIS"));
    let sent = rig.to_server();
    // In SJIS the backslash is a part of the second character, and ends nothing.
    assert!(contains(&sent, "select  E'\\U0000ff86\\U00002015'"), "{}", sent.escape_ascii());
    assert!(sent.is_ascii());
}

#[test]
fn texts_are_decided_in_the_characters_of_the_client() {
    let mut rig = Rig::new();
    rig.server(&told("LATIN1"));
    rig.client(&frame(b'Q', b"select '\xe9'\0"));
    assert!(contains(&rig.to_server(), "select  E'\\U000000e9'"));
    rig.server(&[complete("SELECT 1"), told("JOHAB"), ready(b'I')].concat());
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
fn names_that_may_be_read_otherwise_are_refused() {
    for message in [
        parse("é", "select 1"),
        bind("é", ""),
        frame(b'C', "Sé\0".as_bytes()),
        frame(b'D', "Pé\0".as_bytes()),
    ] {
        let mut rig = Rig::new();
        rig.client(&[run("select 1"), message, sync()].concat());
        let sent = rig.to_server();
        assert!(sent.is_ascii() && contains(&sent, "writ_refused"), "{}", sent.escape_ascii());
    }
}

fn ran(tag: &str) -> Vec<u8> {
    [PARSED, BOUND, &complete(tag)].concat()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}
