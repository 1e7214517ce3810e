//! The lists of sessions, transactions and lock waits as a DBA sees them: the SQL of other sessions has no literals and no comments.
//!
//! How the server reads a backslash depends on the other session's `sql_mode`. The text therefore ends at the first
//! backslash, and at anything else that is not certain to be read in one way.

use crate::syntax::lexer::ServerVersion;

/// The tables in `information_schema` that a DBA can read, with the columns that are kept. The others have sizes, or the
/// positions of rows.
const ACTIVITY_TABLES: [(&str, &str); 3] = [
    ("processlist", "ID USER HOST DB COMMAND TIME STATE INFO"),
    (
        "innodb_trx",
        "trx_id trx_state trx_started trx_wait_started trx_mysql_thread_id trx_query trx_isolation_level",
    ),
    ("innodb_lock_waits", "requesting_trx_id blocking_trx_id"),
];
/// The columns of those tables that hold SQL.
const SQL_COLUMNS: [&str; 2] = ["info", "trx_query"];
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

/// Returns the expression for the SQL in `column`, without its literals.
fn without_literals(version: ServerVersion, column: &str) -> String {
    let kept = if version.is_mariadb { r"\1\2\2\3\3" } else { "$1$2$2$3$3" };
    let steps = [(FROM_BACKSLASH, ""), (QUOTED_PART, kept), (NUMBER, "?")];
    steps.into_iter().fold(format!("CONVERT({column} USING utf8mb4)"), |text, (pattern, new)| {
        format!("REGEXP_REPLACE({text}, {}, {})", text_constant(pattern), text_constant(new))
    })
}

/// Returns a query for these columns of a table in `information_schema`.
fn select_columns(version: ServerVersion, table: &str, columns: &str) -> String {
    let item = |name: &str| match SQL_COLUMNS.iter().any(|it| it.eq_ignore_ascii_case(name)) {
        true => format!("{} AS `{name}`", without_literals(version, name)),
        false => format!("`{name}` AS `{name}`"),
    };
    let items: Vec<String> = columns.split_whitespace().map(item).collect();
    format!("SELECT {} FROM information_schema.{table}", items.join(", "))
}

/// Returns true if a table in `information_schema` describes other sessions, and has a replacement.
pub(crate) fn is_activity_table(name: &str) -> bool {
    ACTIVITY_TABLES.iter().any(|(table, _)| *table == name)
}

/// Returns the query that stands for such a table.
pub(super) fn table_query(version: ServerVersion, name: &str) -> Option<String> {
    let (table, columns) = ACTIVITY_TABLES.into_iter().find(|(table, _)| *table == name)?;
    Some(select_columns(version, table, columns))
}

/// Returns the query that stands for `SHOW PROCESSLIST`.
pub(super) fn show_query(version: ServerVersion) -> String {
    select_columns(version, "processlist", "Id User Host db Command Time State Info")
}
