//! Tests of SQL syntax highlighting.

#[path = "../../src/view/sql.rs"]
mod sql;

use self::sql::colored_parts;

fn colored(sql: &str) -> String {
    let parts = colored_parts(sql);
    assert_eq!(parts.iter().map(|it| it.1).collect::<String>(), sql);
    parts
        .iter()
        .filter_map(|(class, text)| Some(format!("{}:{text}", (*class)?)))
        .collect::<Vec<_>>()
        .join("|")
}

#[test]
fn keywords_strings_numbers_and_comments_get_a_color() {
    let expected = "comment:/* why */|keyword:DELETE|keyword:from|keyword:WHERE|string:'é--'|keyword:OR|literal:12|comment:-- x";
    assert_eq!(
        colored("/* why */ DELETE from \"select\" WHERE a = 'é--' OR b1 = 12 -- x"),
        expected
    );
}

#[test]
fn sql_that_may_run_never_looks_like_a_comment_or_a_string() {
    for sql in [
        "'\\'', x; DROP TABLE t; --'",
        "/*! DROP TABLE t */",
        "/*M! DROP TABLE t */",
        "/* /* */ ' */ DROP TABLE t --'",
        "$$'$$; DROP TABLE t; --'",
        "a--b; DROP TABLE t",
        "-- a\rDROP TABLE t",
        "# '\nDROP TABLE t -- '",
        "`'`; DROP TABLE t; --'",
    ] {
        assert_eq!(colored(sql), "", "{sql}");
    }
}
