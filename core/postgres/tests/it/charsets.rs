//! Tests of client encodings. SQL must be decoded as the server decodes it, and rewritten SQL must
//! mean the same in every encoding.

use writ_postgres::{Charset, to_ascii_sql};
use writ_testkit::PostgresServer;

/// The supported single-byte encodings. `DOUBLE` lists the multibyte ones.
const SINGLE: &str = "LATIN1 LATIN2 LATIN3 LATIN4 LATIN5 LATIN6 LATIN7 LATIN8 LATIN9 LATIN10 ISO_8859_5 ISO_8859_6 \
    ISO_8859_7 ISO_8859_8 WIN866 WIN874 WIN1250 WIN1251 WIN1252 WIN1253 WIN1254 WIN1255 WIN1256 WIN1257 WIN1258 KOI8R KOI8U";
const DOUBLE: &str = "SJIS EUC_JP EUC_KR EUC_CN UHC GBK GB18030 BIG5";

/// Returns a script that makes the server convert every byte sequence that could be one character.
/// Each output line is `encoding bytes character`.
fn conversion_script() -> String {
    format!(
        "CREATE FUNCTION one(b bytea, e text) RETURNS text LANGUAGE plpgsql AS $$
           BEGIN RETURN encode(convert_to(convert_from(b, e), 'UTF8'), 'hex');
           EXCEPTION WHEN others THEN RETURN '-'; END $$;
         WITH one AS (SELECT to_hex(i) AS x FROM generate_series(128, 255) AS i),
           two AS (SELECT x || lpad(to_hex(j), 2, '0') AS x FROM one, generate_series(32, 255) AS j),
           three AS (SELECT '8f' || to_hex(i) || to_hex(j) AS x
             FROM generate_series(161, 254) AS i, generate_series(161, 254) AS j),
           four AS (SELECT to_hex(i) || to_hex(j) || to_hex(k) || to_hex(l) AS x
             FROM generate_series(129, 132) AS i, generate_series(48, 57) AS j, generate_series(129, 254) AS k,
               generate_series(48, 57) AS l),
           each AS (SELECT e, x FROM unnest(string_to_array('{SINGLE}', ' ')) AS e, one
             UNION ALL SELECT e, x FROM unnest(string_to_array('{DOUBLE}', ' ')) AS e, two
             UNION ALL SELECT e, x FROM unnest(string_to_array('{DOUBLE}', ' ')) AS e, one
             UNION ALL SELECT 'EUC_JP', x FROM three UNION ALL SELECT 'GB18030', x FROM four)
         SELECT e || ' ' || x || ' ' || one(decode(x, 'hex'), e) FROM each"
    )
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let pairs = (0..hex.len()).step_by(2).filter_map(|at| hex.get(at..at + 2));
    pairs.filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}

#[test]
fn slow_every_character_decodes_as_in_postgres() {
    let server = PostgresServer::start();
    let output = server.run_script(&conversion_script());
    let mut compared = 0;
    for line in output.lines() {
        let words: Vec<_> = line.split(' ').collect();
        let [encoding, sequence, character] = words.as_slice() else { continue };
        let charset = Charset::from_name(encoding).expect("one that the server has");
        let read = charset.decode(&decode_hex(sequence)).ok().map(|text| text.into_owned());
        let server = (*character != "-").then(|| decode_hex(character));
        assert_eq!(read, server, "{encoding} {sequence}");
        compared += 1;
    }
    assert!(compared > 200_000, "{compared}");
}

#[test]
fn non_ascii_sql_is_escaped_to_ascii_or_rejected() {
    for text in [
        "SELECT 'é', E'\\n\\é\\'é', $$a'\\é$$, $ü$é$$é$ü$, N'é', date'é', U&'\\0041é'",
        "SELECT \"É\".\"a\"\"\\é\", Éa AS ÑB FROM ÉÉ.tä -- it's é\n WHERE a = 'a' -- it's é\n 'é' /* é /* ü */ */",
        "DO $é$ BEGIN RAISE NOTICE 'é \\'; END $é$",
        "CREATE FUNCTION f() RETURNS text LANGUAGE sql AS 'SELECT ''é\\'''",
        "SELECT U&\"d\\0061é\", '漢字𠀀', '\\é'",
    ] {
        let written = to_ascii_sql(text).unwrap_or_else(|| panic!("{text}"));
        assert!(written.is_ascii(), "{written}");
    }
    assert_eq!(to_ascii_sql("SELECT 1").as_deref(), Some("SELECT 1"));
    // Nothing is guessed.
    assert_eq!(to_ascii_sql("SELECT U&'!0041é' UESCAPE '!'"), None);
    assert_eq!(to_ascii_sql("SELECT é é é 'é"), None);
}

#[test]
fn ascii_escaped_sql_gives_the_same_result_in_every_client_encoding() {
    let server = PostgresServer::start();
    let text = "SELECT encode(convert_to('é漢' || $$ü\\$$ || E'\\\\ß', 'UTF8'), 'hex')";
    let expected = server.run_script(text);
    assert!(expected.starts_with("c3a9"), "{expected}");
    let written = to_ascii_sql(text).expect("a text");
    for encoding in ["UTF8", "SJIS", "BIG5", "GBK", "LATIN1", "EUC_JP"] {
        let output = server.run_script(&format!("SET client_encoding = '{encoding}'; {written}"));
        assert!(output.ends_with(&expected), "{encoding}: {output}");
    }
}

#[test]
fn encoding_names_and_aliases_match_postgres() {
    for (name, expected) in [
        ("latin-1", "LATIN1"),
        ("ISO-8859-15", "LATIN9"),
        ("windows-1252", "WIN1252"),
        ("Shift_JIS", "SJIS"),
        ("koi8", "KOI8R"),
    ] {
        assert_eq!(Charset::from_name(name), Charset::from_name(expected), "{name}");
    }
    for name in ["utf-8", "UNICODE", "sql_ascii"] {
        assert_eq!(Charset::from_name(name), Some(Charset::UTF8), "{name}");
    }
    assert_eq!(Charset::from_name("johab").and_then(Charset::unsupported_name), Some("JOHAB"));
    assert_eq!(Charset::from_name("utf-9"), None);
}

#[test]
fn messages_are_written_in_the_clients_encoding() {
    let written = |name: &str, text: &str| Charset::from_name(name).expect("known").encode(text);
    assert_eq!(written("LATIN1", "é漢"), b"\xe9?");
    assert_eq!(written("SJIS", "a漢\\"), b"a\x8a\xbf\\");
    assert_eq!(written("UTF8", "é"), "é".as_bytes());
}
