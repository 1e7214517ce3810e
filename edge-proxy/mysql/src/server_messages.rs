//! Replaces the text of errors and warnings that could quote a masked value (E3).
//!
//! The server prints expressions in its messages, with the values of a row that it found by its key. After a mask has
//! read its column, a message therefore keeps its text only if its number is listed here. Stored code can give its own
//! text any number, so the list does not apply after code that can see a masked value.

use crate::wire::error::ErrorPacket;
use crate::wire::packet::put_counted;
use crate::wire::reply::parse_text_row;

/// The text that replaces the server's.
const HIDDEN_MESSAGE: &str =
    "the details are hidden because they can contain data that you may not read";

/// The note of every `OPTIMIZE TABLE` on InnoDB.
const REBUILD_NOTE: &str = "Table does not support optimize, doing recreate + analyze instead";

/// The messages that name only objects, or quote only the client's SQL.
#[rustfmt::skip]
const NUMBERS_WITHOUT_VALUES: &[u16] = &[
    // Names and syntax.
    1046, 1051, 1052, 1054, 1056, 1060, 1064, 1066, 1109, 1110, 1111, 1136, 1146, 1222, 1241, 1242, 1247, 1248,
    1305, 1582,
    // Definitions.
    1050, 1061, 1067, 1068, 1071, 1072, 1075, 1091, 1170, 1553, 1828, 1829, 1845, 1846, 3730,
    // Grouping.
    1055, 1140, 3065,
    // Privileges and read-only sessions.
    1044, 1142, 1143, 1227, 1792,
    // Locks, time limits and cancellation.
    1099, 1100, 1205, 1213, 1317, 1969, 3024, 3572,
    // Values that a column does not accept. These name the column.
    1048, 1264, 1265, 1364, 1365, 1406, 1451, 1452,
];

/// Returns the payload of an error with Writ's own text, or `None` if it can stay as it is.
pub(crate) fn hide_error_text(payload: &[u8]) -> Option<Vec<u8>> {
    let error = ErrorPacket::parse(payload)?;
    if NUMBERS_WITHOUT_VALUES.contains(&error.number) {
        return None;
    }
    Some(
        ErrorPacket { message: format!("the statement failed; {HIDDEN_MESSAGE}"), ..error }
            .encode(),
    )
}

/// Returns the payload of an error with Writ's own text, whatever its number is. Returns `None` if it is malformed.
pub(crate) fn hide_signaled_text(payload: &[u8]) -> Option<Vec<u8>> {
    let error = ErrorPacket::parse(payload)?;
    let message = "the statement failed; the message is hidden because a trigger or function can read data that is masked for you; \
                   to see it, ask an administrator for unmasked access";
    Some(ErrorPacket { message: message.to_owned(), ..error }.encode())
}

/// Returns a text row of `SHOW WARNINGS` with Writ's own message, unless its number is listed and stored code cannot have
/// chosen it. Returns `None` if the row does not have a level, a number and a message.
pub(crate) fn hide_warning_text(payload: &[u8], may_be_signaled: bool) -> Option<Vec<u8>> {
    let [level, number, _] = <[String; 3]>::try_from(parse_text_row(payload)?).ok()?;
    if !may_be_signaled && NUMBERS_WITHOUT_VALUES.contains(&number.parse().ok()?) {
        return Some(payload.to_vec());
    }

    Some(encode_text_row(&[&level, &number, HIDDEN_MESSAGE]))
}

/// Returns a text row of `OPTIMIZE TABLE` or a similar command with Writ's own message, unless it reports a status.
/// Returns `None` if the row does not have a table, a command, a level and a message.
pub(crate) fn hide_maintenance_text(payload: &[u8]) -> Option<Vec<u8>> {
    let [table, command, level, message] =
        <[String; 4]>::try_from(parse_text_row(payload)?).ok()?;
    if level == "status" || message == REBUILD_NOTE {
        return Some(payload.to_vec());
    }

    Some(encode_text_row(&[&table, &command, &level, HIDDEN_MESSAGE]))
}

/// Returns a text row of `SHOW GRANTS` without the account's credential, which MariaDB lists. Returns `None` if the row does
/// not have one value.
pub(crate) fn hide_password_hash(payload: &[u8]) -> Option<Vec<u8>> {
    const GRANT_OPTION: &str = " WITH GRANT OPTION";

    let [grant] = <[String; 1]>::try_from(parse_text_row(payload)?).ok()?;
    let Some((privileges, rest)) = grant.split_once(" IDENTIFIED ") else {
        return Some(payload.to_vec());
    };
    let option = if rest.contains(GRANT_OPTION) { GRANT_OPTION } else { "" };
    Some(encode_text_row(&[&format!("{privileges}{option}")]))
}

fn encode_text_row(values: &[&str]) -> Vec<u8> {
    let mut row = Vec::new();
    for value in values {
        put_counted(&mut row, value.as_bytes());
    }
    row
}
