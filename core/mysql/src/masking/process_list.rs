//! The process list as a DBA sees it: the SQL of other sessions has no literals and no comments.
//!
//! How the server reads a backslash depends on the other session's `sql_mode`. The text therefore ends at the first
//! backslash, and at anything else that is not certain to be read in one way.

use crate::syntax::lexer::ServerVersion;

/// Matches everything from the first backslash.
const FROM_BACKSLASH: &str = r"(?s)\\.*";
/// Matches the next plain quoted name (group 1), string (its quote is group 2 or 3) or plain comment. Any other
/// comment or quoted name is matched with the rest of the text.
const QUOTED_PART: &str = r#"(?s)(`[A-Za-z0-9_$]*`)|(')[^']*'?|(")[^"]*"?|/\*(?![!+Mm])[^*]*\*/|(?:/\*|--|#|`|\$[A-Za-z0-9_]*\$).*"#;
/// Matches a number in any notation.
const NUMBER: &str = r"(?<![A-Za-z0-9_$])[0-9][A-Za-z0-9_.]*";

/// Returns a string constant that means the same in every `sql_mode` and character set.
fn text_constant(text: &str) -> String {
    let digits: String = text.bytes().map(|it| format!("{it:02x}")).collect();
    format!("CONVERT(x'{digits}' USING utf8mb4)")
}

/// Returns the query that stands for `information_schema.processlist`, with these names for its eight columns.
fn query_with_names(version: ServerVersion, names: [&str; 8]) -> String {
    let kept = if version.is_mariadb { r"\1\2\2\3\3" } else { "$1$2$2$3$3" };
    let steps = [(FROM_BACKSLASH, ""), (QUOTED_PART, kept), (NUMBER, "?")];
    let info =
        steps.into_iter().fold("CONVERT(info USING utf8mb4)".to_owned(), |text, (pattern, new)| {
            format!("REGEXP_REPLACE({text}, {}, {})", text_constant(pattern), text_constant(new))
        });
    let values = ["id", "user", "host", "db", "command", "time", "state", &info];
    let items: Vec<String> =
        values.iter().zip(names).map(|(value, name)| format!("{value} AS `{name}`")).collect();
    format!("SELECT {} FROM information_schema.processlist", items.join(", "))
}

pub(super) fn table_query(version: ServerVersion) -> String {
    query_with_names(version, ["ID", "USER", "HOST", "DB", "COMMAND", "TIME", "STATE", "INFO"])
}

/// Returns the query that stands for `SHOW PROCESSLIST`.
pub(super) fn show_query(version: ServerVersion) -> String {
    query_with_names(version, ["Id", "User", "Host", "db", "Command", "Time", "State", "Info"])
}
