//! Tests of the lexer.

use proptest::prelude::*;
use writ_mysql::{ServerVersion, TokenKind, Tokens, replace_row_count, tokenize};

const MYSQL: ServerVersion = ServerVersion { number: 80_402, is_mariadb: false };
const MARIADB: ServerVersion = ServerVersion { number: 101_119, is_mariadb: true };

fn sent(text: &str, version: ServerVersion) -> String {
    match tokenize(text.as_bytes(), version, false) {
        Ok(tokens) => String::from_utf8_lossy(&tokens.sql).into_owned(),
        Err(reason) => reason.detail().to_owned(),
    }
}

#[test]
fn comments_and_hints_become_one_space() {
    assert_eq!(sent("a/*+ INDEX(t i) */b # c\nd -- e\rf\ng", MYSQL), "a b  \nd  \ng");
    assert_eq!(sent("'/* a */' `-- b` \"#\"", MYSQL), "'/* a */' `-- b` \"#\"");
}

#[test]
fn a_replaced_row_count_keeps_the_name_of_its_column() {
    for (sql, expected) in [
        ("SELECT 1, Row_Count() FROM t", "SELECT 1, CAST(7 AS SIGNED) AS `Row_Count()` FROM t"),
        ("SELECT row_count() n, 'row_count()'", "SELECT CAST(7 AS SIGNED) n, 'row_count()'"),
        (
            "SELECT a FROM t ORDER BY a, row_count()",
            "SELECT a FROM t ORDER BY a, CAST(7 AS SIGNED)",
        ),
        ("SET @n = row_count() + app.row_count()", "SET @n = CAST(7 AS SIGNED) + app.row_count()"),
    ] {
        let replaced = replace_row_count(sql.as_bytes(), MYSQL, false, 7).expect("valid SQL");
        assert_eq!(String::from_utf8_lossy(&replaced), expected);
    }
}

#[test]
fn removing_a_comment_does_not_start_another() {
    assert_eq!(sent("1--/**/1", MYSQL), "1- - 1");
}

#[test]
fn executable_comments_follow_the_version_of_the_server() {
    let text = "/*!a*/ /*!50503 b*/ /*!80000 c*/ /*M!100100 d*/ /*!999999 '*/";
    let words = |version| sent(text, version).split_whitespace().collect::<String>();
    assert_eq!((words(MYSQL).as_str(), words(MARIADB).as_str()), ("abc", "abd"));
}

#[test]
fn input_that_servers_read_differently_is_refused() {
    let texts = [
        "FROM db 1.e.t",
        "1e5from t",
        "1.5union",
        "FROM .t",
        "FROM.`t`",
        "`t`.1a",
        "\\N",
        "{oj t}",
        "[a]",
        "$$a$$",
        "a\0",
        "/*! /*! a */ */",
        "/*! a",
        "/* a",
        "'a\\'",
        "(",
        ")",
        "@é",
    ];
    for text in texts {
        assert!(sent(text, MARIADB).starts_with("syntax error"), "{text}");
    }
    assert!(tokenize(b"SELECT a\xa0FROM t", MYSQL, true).is_err());
    assert!(tokenize(b"SELECT `\xe2`", MYSQL, false).is_err());
    assert!(tokenize(b"SELECT _binary'\xe2\0'", MYSQL, false).is_ok());
}

#[test]
fn words_that_touch_a_dot_are_not_keywords() {
    let tokens = tokenize(b"from.where t.1e2 1abc 0x1F .5", MYSQL, false).expect("valid");
    let kinds: Vec<_> = tokens.list.iter().map(|it| it.kind).collect();
    let name = TokenKind::Name;
    let dot = TokenKind::Symbol(b'.');
    let number = TokenKind::Number;
    assert_eq!(kinds, [name, dot, name, name, dot, name, TokenKind::Word, number, number]);
}

proptest! {
    #[test]
    fn the_sql_that_is_sent_has_the_same_tokens(text in r#"(/\*!?|\*/|--|[-a1e.@#'"`\\ \n*/()]){0,16}"#) {
        if let Ok(first) = tokenize(text.as_bytes(), MYSQL, false) {
            let second = tokenize(&first.sql, MYSQL, false).expect("still valid");
            let shape = |it: &Tokens| it.list.iter().map(|it| (it.kind, it.start, it.end)).collect::<Vec<_>>();
            prop_assert_eq!((shape(&first), &first.sql), (shape(&second), &second.sql));
        }
    }
}
