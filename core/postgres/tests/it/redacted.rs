//! Tests of redacting literal values from SQL.

use proptest::prelude::*;
use writ_postgres::redact_literals;

#[test]
fn redaction_replaces_literals_and_comments_and_keeps_the_structure() {
    for (text, expected) in [
        (
            "SELECT id FROM customers WHERE ssn = '123-45-6789' AND id > -5 LIMIT 10 OFFSET 20",
            "SELECT id FROM customers WHERE ssn = '…' AND id > -'…' LIMIT 10 OFFSET 20",
        ),
        ("SELECT ssn AS \"Mine\", $1 FROM t -- Ann, 123", "SELECT ssn AS \"Mine\", $1 FROM t -- …"),
        ("SELECT /* /* 1 */ Ann */ 1.5", "SELECT /* … */ '…'"),
        (
            "INSERT INTO t VALUES (1, E'a\\'b', U&'\\0041', b'1', x'ff'), ($q$it's$q$, date'2001-02-03', 1e5, N'a', null)",
            "INSERT INTO t VALUES ('…', '…', '…', '…', '…'), ('…', date '…', '…', N '…', null)",
        ),
        ("SELECT 'a'\n  'b', 'it''s'", "SELECT '…', '…'"),
        (
            "SELECT city, count(*) FROM t GROUP BY 1 ORDER BY 2 DESC, 1, city, 7 FETCH FIRST 3 ROWS ONLY",
            "SELECT city, count(*) FROM t GROUP BY 1 ORDER BY 2 DESC, 1, city, '…' FETCH FIRST 3 ROWS ONLY",
        ),
        ("EXECUTE find('Ann', 1)", "EXECUTE find('…', '…')"),
        ("", ""),
        (" \n\u{b}", " \n\u{b}"),
        ("--", "-- …"),
    ] {
        assert_eq!(redact_literals(text).as_deref(), Some(expected), "{text}");
    }
}

#[test]
fn dollar_quoted_code_is_redacted_inside_and_other_strings_entirely() {
    for (text, expected) in [
        (
            "DO $$ BEGIN /* Ann */ DELETE FROM t WHERE a = 'Ann'; EXECUTE $q$Ann$q$; END $$",
            "DO $$ BEGIN /* … */ DELETE FROM t WHERE a = '…'; EXECUTE '…'; END $$",
        ),
        (
            "CREATE FUNCTION f(a text DEFAULT $$Ann$$) RETURNS text LANGUAGE sql AS $f$SELECT 'Ann'$f$",
            "CREATE FUNCTION f(a text DEFAULT '…') RETURNS text LANGUAGE sql AS $f$SELECT '…'$f$",
        ),
        ("SELECT $$Ann$$; DO 'Ann'", "SELECT '…'; DO '…'"),
        // Python's constants are names to the server.
        ("DO LANGUAGE plpython3u $$ x = \"Ann\" $$", "DO LANGUAGE plpython3u '…'"),
        ("DO $$ it's Ann $$", "DO '…'"),
    ] {
        assert_eq!(redact_literals(text).as_deref(), Some(expected), "{text}");
    }
}

#[test]
fn redaction_fails_for_sql_that_cannot_be_tokenized() {
    for text in ["SELECT 'Ann", "SELECT $$Ann", "SELECT /* Ann", "SELECT \"Ann", "SELECT '\0'"] {
        assert_eq!(redact_literals(text), None, "{text}");
    }
}

proptest! {
    #[test]
    fn no_string_or_comment_content_survives_redaction(word in "[b-df-hj-np-tv-z]{12}", quote in 0_usize..7, before in "[ (,=]{0,3}") {
        let (open, close) = [("'", "'"), ("E'", "'"), ("$$", "$$"), ("$a$", "$a$"), ("--", "\n"), ("/*", "*/"), ("n'", "'")]
            [quote];
        let text = format!("SELECT {before}{open}{word}{close} FROM t");
        let shown = redact_literals(&text).expect("it scans");
        prop_assert!(!shown.contains(&word), "{shown}");
        prop_assert!(shown.contains("FROM t"), "{shown}");
    }
}
