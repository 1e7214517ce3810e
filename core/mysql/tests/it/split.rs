//! Tests of the splitting of a query into statements.

use writ_mysql::{NameScope, ServerVersion, split_first_statement, split_statements};

const MARIADB: ServerVersion = ServerVersion { number: 101_119, is_mariadb: true };

#[test]
fn a_semicolon_in_a_body_a_literal_or_a_comment_ends_no_statement() {
    for statement in [
        "SELECT ';', `;`, \";\" /* ; */ -- ;\n, 1",
        "BEGIN",
        "CREATE TABLE t (begin int, end int)",
        "CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW SET NEW.end = IF(1, CASE WHEN 1 THEN 2 END, 3)",
        "CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW IF (1) THEN SET @a = 1; ELSEIF 2 THEN DO 1; END IF",
        "CREATE DEFINER = `a`@`%` PROCEDURE p() l: BEGIN DECLARE end, begin int; SET begin = end; BEGIN END; END l",
        "CREATE PROCEDURE p() BEGIN DROP TABLE IF EXISTS t; CASE WHEN IF(1, 2, 3) THEN DO 1; ELSE DO 2; END CASE; END",
        "CREATE PROCEDURE p() REPEAT DO REPEAT('a', 2); UNTIL 1 END REPEAT",
        "CREATE FUNCTION f() RETURNS int BEGIN a: LOOP WHILE 1 DO LEAVE a; END WHILE; END LOOP; RETURN 1; END",
        "CREATE OR REPLACE PROCEDURE p() FOR r IN (SELECT 1) DO SELECT 1 FOR UPDATE; END FOR",
        "ALTER EVENT e DO BEGIN DO 1; END",
        "/*!50003 CREATE*/ /*!50003 TRIGGER g BEFORE INSERT ON t FOR EACH ROW BEGIN DO 1; END */",
    ] {
        let text = format!("{statement}; SELECT 2;;");
        assert_eq!(split_statements(&text, MARIADB), Ok(vec![statement, "SELECT 2"]));
    }
}

#[test]
fn an_unreadable_statement_keeps_the_rest_of_the_text() {
    for text in
        ["SELECT (1; SELECT 2)", "SELECT 'a; SELECT 2", "CREATE PROCEDURE p() BEGIN DO 1; DO 2"]
    {
        let (first, rest) = split_first_statement(text.as_bytes(), MARIADB, &NameScope::default());
        assert_eq!((first, rest.len()), (text.as_bytes(), 0));
    }
}

#[test]
fn a_backslash_escapes_nothing_in_an_ansi_name() {
    let text = br#"SELECT "a\"; SELECT "b""#;
    let ansi = NameScope { has_ansi_quotes: true, ..NameScope::default() };
    assert_eq!(split_first_statement(text, MARIADB, &ansi).1, br#"SELECT "b""#);
    assert!(split_first_statement(text, MARIADB, &NameScope::default()).1.is_empty());
}
