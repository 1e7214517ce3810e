//! Tests of rendering untrusted text.

use maud::ToHtml;
use writ_console::{SqlText, Untrusted};

fn sql(text: &str) -> String {
    SqlText(text).to_html().into_string()
}

#[test]
fn markup_and_hidden_characters_are_shown_as_text() {
    let shown = Untrusted("<b>a\u{202e}b\u{200b}é").to_html().into_string();
    assert_eq!(shown, "<bdi>&lt;b&gt;a<mark>U+202E</mark>b<mark>U+200B</mark>é</bdi>");
}

#[test]
fn a_carriage_return_cannot_hide_sql_in_a_comment() {
    assert_eq!(sql("-- a\rDROP TABLE t"), "-- a<mark>U+000D</mark>\nDROP TABLE t");
    assert_eq!(sql("-- a\r\n  b"), "<span class=\"comment\">-- a</span>\n  b");
}

#[test]
fn white_space_cannot_push_sql_out_of_sight() {
    assert_eq!(sql(&format!("a;{}b", " ".repeat(500))), "a; <mark>500 blanks</mark> b");
    let shown = sql(&format!("a;{}b", " \n".repeat(900)));
    assert_eq!(shown, "a;\n<mark>white space with 900 line breaks</mark>\nb");
}
