//! Checks that this crate's parse tree equals the one that `pg_query` decodes from protobuf.

use prost_of_pg_query::Message;
use writ_postgres_tree::{ParseError, encode, parse, print, protobuf as pb};

/// Statements that together cover most node types of the grammar.
const TEXTS: &str = include_str!("statements.sql");

fn parse_with_pg_query(text: &str) -> Result<pb::ParseResult, String> {
    pg_query::parse(text, 0).map(|parsed| parsed.protobuf).map_err(|e| e.to_string())
}

fn statements() -> impl Iterator<Item = &'static str> {
    TEXTS.split(";;\n").map(str::trim).filter(|t| !t.is_empty())
}

#[test]
fn parse_trees_match_the_pg_query_crate() {
    let mut count = 0;
    let mut wrong = Vec::new();
    for text in statements() {
        count += 1;
        match (parse_with_pg_query(text), parse(text)) {
            (Ok(expected), Ok(found)) if expected == found => {}
            (Ok(_), Ok(_)) => wrong.push(format!("{text}: another tree")),
            (Err(why), _) => wrong.push(format!("{text}: no statement: {why}")),
            (Ok(_), Err(why)) => wrong.push(format!("{text}: {why}")),
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
    assert!(count > 150, "{count} statements");
}

#[test]
fn trees_survive_encoding_and_print_like_the_pg_query_crate() {
    let long = format!("SELECT '{}', -1, 0, NULL, 1.5, false, b'1'", "x".repeat(3 << 20));
    for text in std::iter::once(long.as_str()).chain(statements().collect::<Vec<_>>()) {
        let tree = parse(text).expect("a statement");
        assert!(pb::ParseResult::decode(&*encode(&tree)).is_ok_and(|read| read == tree), "{text}");
        let theirs = pg_query::deparse(&tree, pg_query::DeparseOptions::default());
        assert_eq!(print(&tree).ok(), theirs.ok());
    }
}

#[test]
fn parsing_fails_beyond_the_depth_limit() {
    for link in [" + 1", " UNION SELECT 1, 1", "::int"] {
        let chain = |links: usize| {
            writ_postgres_tree::parse_with_depth_limit(
                &format!("SELECT 1{}", link.repeat(links)),
                50,
            )
        };
        assert!(chain(40).is_ok(), "{link}");
        assert_eq!(chain(50), Err(ParseError::TooDeep), "{link}");
    }
}

#[test]
fn blank_or_comment_only_sql_parses_to_no_statements() {
    for text in ["", " ", "-- nothing", ";;"] {
        assert_eq!(parse(text).expect("no statement").stmts, Vec::new(), "{text}");
    }
}

#[test]
fn parse_errors_carry_the_postgres_message_and_position() {
    let Err(ParseError::Syntax { message, position }) = parse("SELECT 1 FORM t x") else {
        panic!("a syntax error");
    };
    assert_eq!(message, "syntax error at or near \"t\"");
    assert_eq!(position, 15);
    assert_eq!(parse("SELECT '\0'"), Err(ParseError::ZeroByte));
    assert!(matches!(parse("SELECT 'open"), Err(ParseError::Syntax { .. })));
}

#[test]
fn parser_recovers_from_errors_in_concurrent_threads() {
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for round in 0..200 {
                    assert!(parse("SELECT FROM WHERE").is_err());
                    let text = format!("SELECT a FROM t WHERE b = {round}");
                    assert_eq!(parse(&text).ok(), parse_with_pg_query(&text).ok());
                }
            });
        }
    });
}
