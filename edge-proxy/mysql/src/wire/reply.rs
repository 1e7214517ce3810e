//! Follows the server's reply to one command, packet by packet.

use std::collections::BTreeMap;
use std::ops::Range;

use super::packet::{FieldReader, put_counted};
use super::parameters::ValueEncoding;

/// The first byte of an OK packet.
const OK_HEADER: u8 = 0;
/// The first byte of an EOF packet.
const EOF_HEADER: u8 = 0xfe;
/// The first byte of an error packet.
pub(crate) const ERROR_HEADER: u8 = 0xff;

/// The status flag of an open transaction.
pub const IN_TRANSACTION: u16 = 1;
/// The status flag of `autocommit`.
pub const AUTOCOMMIT: u16 = 1 << 1;
/// The status flag of a result that another one follows.
const MORE_RESULTS: u16 = 1 << 3;
/// The status flags that describe the transaction: the two above, and that of a read-only one.
const TRANSACTION_FLAGS: u16 = IN_TRANSACTION | AUTOCOMMIT | 1 << 13;
/// The flags which say that the plan had no good index, or none at all.
const PLAN_FLAGS: u16 = 1 << 4 | 1 << 5;

/// Returns the packets of a result with one text column. Its rows are the parts of `document`.
#[must_use]
pub fn document_packets(
    mut document: &str,
    status: u16,
    has_extended_metadata: bool,
) -> Vec<Vec<u8>> {
    /// The size of a part, in bytes.
    const PART_BYTES: usize = 32 * 1024;
    const NAMES: &[u8] = b"\x03def\0\0\0\x08document\0";
    /// A MEDIUMTEXT in utf8mb4.
    const TYPE: &[u8] = b"\x0c\x2d\0\xff\xff\xff\0\xfc\0\0\0\0\0";

    let metadata: &[u8] = if has_extended_metadata { b"\0" } else { b"" };
    let column = [NAMES, metadata, TYPE].concat();
    let end = eof_packet(status);
    let mut packets = vec![vec![1], column, end.clone()];
    while !document.is_empty() {
        let (part, rest) = document.split_at(document.floor_char_boundary(PART_BYTES));
        document = rest;
        let mut row = Vec::new();
        put_counted(&mut row, part.as_bytes());
        packets.push(row);
    }
    packets.push(end);
    packets
}

/// Returns an EOF packet without warnings.
pub(crate) fn eof_packet(status: u16) -> Vec<u8> {
    [&[EOF_HEADER, 0, 0][..], &(status & TRANSACTION_FLAGS).to_le_bytes()].concat()
}

/// Returns an OK packet without a count.
#[must_use]
pub fn ok_packet(status: u16) -> Vec<u8> {
    [&[0, 0, 0][..], &(status & TRANSACTION_FLAGS).to_le_bytes(), &[0, 0]].concat()
}

/// Returns the affected rows of an OK packet, and the offset of the status flags in an OK or EOF packet.
fn read_summary(payload: &[u8]) -> Option<(u64, usize)> {
    let mut fields = FieldReader(payload);
    let rows = match fields.byte()? {
        0 => fields.count().zip(fields.count())?.0,
        0xfe => fields.short().map(|_warnings| 0)?,
        _ => return None,
    };
    Some((rows, payload.len() - fields.0.len()))
}

/// Returns the number of duplicate keys that the OK packet of an INSERT or REPLACE reports. A statement with one row
/// reports none.
#[must_use]
pub fn duplicate_count(payload: &[u8]) -> Option<u64> {
    // The text is "Records: 3  Duplicates: 1  Warnings: 0", in the server's language.
    let (_, status_at) = read_summary(payload)?;
    let text = FieldReader(payload.get(status_at + 4..)?).counted()?;
    let field = text.split(|it| *it == b':').nth(2)?;
    let digits = field.trim_ascii_start().split(|it| !it.is_ascii_digit()).next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns the number of warnings in an OK or EOF packet.
pub(crate) fn warning_count(payload: &[u8]) -> Option<u16> {
    let (_, status_at) = read_summary(payload)?;
    FieldReader(payload.get(if payload.first() == Some(&0) { status_at + 2 } else { 1 }..)?).short()
}

/// Returns the position of each value in a row, and `None` for each NULL. Returns `None` if the row is malformed.
pub(crate) fn locate_values(
    row: &[u8],
    is_binary: bool,
    encodings: impl ExactSizeIterator<Item = ValueEncoding>,
) -> Option<Vec<Option<Range<usize>>>> {
    let mut fields = FieldReader(row);
    // A binary row starts with a zero byte, and its bitmap of NULLs with two unused bits.
    let nulls = if is_binary { fields.bytes(1 + (encodings.len() + 2).div_ceil(8))? } else { &[] };
    let locate = |(index, encoding): (usize, ValueEncoding)| {
        let value = match is_binary {
            true if nulls.get(1 + (index + 2) / 8)? & 1 << ((index + 2) % 8) != 0 => None,
            true => Some(encoding.read(&mut fields)?),
            false => fields.text_value()?,
        };
        let end = row.len() - fields.0.len();
        Some(value.map(|it| end - it.len()..end))
    };
    encodings.enumerate().map(locate).collect()
}

/// Replaces the transaction flags of an OK or EOF packet.
pub(crate) fn set_transaction_flags(payload: &mut [u8], status: u16) {
    replace_flags(payload, TRANSACTION_FLAGS, status);
}

/// Clears the flags of an OK or EOF packet that describe the statement's plan.
pub(crate) fn clear_plan_flags(payload: &mut [u8]) {
    replace_flags(payload, PLAN_FLAGS, 0);
}

/// Sets the flag of an OK or EOF packet which says that another result follows.
pub(crate) fn announce_more_results(payload: &mut [u8]) {
    replace_flags(payload, MORE_RESULTS, MORE_RESULTS);
}

fn replace_flags(payload: &mut [u8], flags: u16, status: u16) {
    let field =
        read_summary(payload).and_then(|(_, at)| payload.get_mut(at..)?.first_chunk_mut::<2>());
    if let Some(field) = field {
        *field = (u16::from_le_bytes(*field) & !flags | status & flags).to_le_bytes();
    }
}

/// The meaning of one packet of a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyPart {
    /// The start of a result set.
    ColumnCount,
    /// The definition of one of its columns.
    Column,
    /// One row.
    Row,
    /// The end of one result.
    End {
        /// The rows that it changed. It is 0 after a result set.
        changed_rows: u64,
        /// The status flags.
        status: u16,
    },
    /// An error, which ends the reply.
    Error,
    /// The start of the reply to a prepare command.
    Prepared {
        /// The statement's id.
        id: u32,
        /// The number of its parameters.
        parameters: u16,
    },
    /// Another description, or the end of a list of those.
    Metadata,
}

/// The position in a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyReader {
    /// Before a result.
    Result,
    /// Before the reply to a prepare command.
    Prepare,
    /// Before this many column definitions, and the packet that ends them.
    Columns(u64),
    /// Among the rows.
    Rows,
    /// Before this many packets that describe a prepared statement.
    Descriptions(u32),
    /// After the last packet.
    Done,
}

impl ReplyReader {
    /// Classifies the next packet of a server's reply, and moves this state machine past it. MySQL
    /// packets do not name their type, so their meaning depends on the position in the reply.
    ///
    /// Returns `None` if the packet is not valid at this position. A server's request for one of
    /// the client's files (`LOAD DATA LOCAL`) is never valid.
    pub fn advance(&mut self, payload: &[u8]) -> Option<ReplyPart> {
        let header = *payload.first()?;
        let is_ok = header == OK_HEADER;
        let is_error = header == ERROR_HEADER;
        // A row can start with the EOF byte too, but only as the length prefix of a value of at
        // least 16 MiB. A short packet that starts with it is therefore never a row.
        let is_eof = header == EOF_HEADER && payload.len() < 9;

        let (part, next_state) = match *self {
            Self::Done => return None,
            _ if is_error => (ReplyPart::Error, Self::Done),

            // A result starts with an OK packet, or with a packet that has only a column count.
            Self::Result if is_ok => Self::read_end(payload)?,
            Self::Result => {
                let mut fields = FieldReader(payload);
                let column_count = fields.count()?;
                let FieldReader(trailing_bytes) = fields;
                if !trailing_bytes.is_empty() {
                    return None;
                }
                (ReplyPart::ColumnCount, Self::Columns(column_count))
            }

            // `Columns(n)` expects `n` more column definitions. One EOF packet ends the
            // definitions, and another one ends the rows.
            Self::Columns(0) if is_eof => (ReplyPart::Metadata, Self::Rows),
            Self::Columns(0) => return None,
            Self::Columns(remaining) => (ReplyPart::Column, Self::Columns(remaining - 1)),
            Self::Rows if is_eof => Self::read_end(payload)?,
            Self::Rows => (ReplyPart::Row, Self::Rows),

            // The reply to a prepare command continues with descriptions of the statement.
            Self::Prepare => Self::read_prepared(payload)?,
            Self::Descriptions(remaining) => {
                (ReplyPart::Metadata, Self::descriptions(remaining.saturating_sub(1)))
            }
        };

        *self = next_state;
        Some(part)
    }

    /// Reads the first packet of a successful reply to a prepare command.
    fn read_prepared(payload: &[u8]) -> Option<(ReplyPart, Self)> {
        let mut fields = FieldReader(payload);
        if fields.byte()? != OK_HEADER {
            return None;
        }
        let id = fields.long()?;
        let columns = fields.short()?;
        let parameters = fields.short()?;

        // Each list of definitions that is not empty ends with an EOF packet.
        let packets_for = |count: u16| u32::from(count) + u32::from(count > 0);
        let packet_count = packets_for(columns) + packets_for(parameters);
        Some((ReplyPart::Prepared { id, parameters }, Self::descriptions(packet_count)))
    }

    fn descriptions(count: u32) -> Self {
        if count == 0 { Self::Done } else { Self::Descriptions(count) }
    }

    fn read_end(payload: &[u8]) -> Option<(ReplyPart, Self)> {
        let (changed_rows, at) = read_summary(payload)?;
        let status = FieldReader(payload.get(at..)?).short()?;
        Some((
            ReplyPart::End { changed_rows, status },
            if status & MORE_RESULTS == 0 { Self::Done } else { Self::Result },
        ))
    }
}

/// Reads the values of a row in the text protocol. NULL becomes an empty string.
#[must_use]
pub fn parse_text_row(payload: &[u8]) -> Option<Vec<String>> {
    let mut fields = FieldReader(payload);
    let mut row = Vec::new();
    while !fields.0.is_empty() {
        row.push(String::from_utf8_lossy(fields.text_value()?.unwrap_or_default()).into_owned());
    }
    Some(row)
}

/// The parts of a column definition that the edge uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnDefinition<'a> {
    /// The name of the column's table. It is empty for an expression.
    pub original_table: &'a [u8],
    /// The name of the column in its table. It is empty for an expression.
    pub original_name: &'a [u8],
    /// The name in the result.
    pub name: &'a [u8],
    /// The type's number.
    pub type_code: u8,
}

impl<'a> ColumnDefinition<'a> {
    /// Parses a definition.
    #[must_use]
    pub fn parse(payload: &'a [u8]) -> Option<Self> {
        let mut fields = FieldReader(payload);
        // The catalog, the schema and the table's alias come first.
        (0..3).try_for_each(|_| fields.counted().map(drop))?;
        let original_table = fields.counted()?;
        let name = fields.counted()?;
        let original_name = fields.counted()?;

        // MariaDB can put its extended metadata before the last field, which has the type.
        let next = fields.counted()?;
        let last = if fields.0.is_empty() { next } else { fields.counted()? };
        Some(Self { original_table, original_name, name, type_code: *last.get(6)? })
    }
}

/// Returns a column's definition with the schema and the name of its real table, if the server names a derived table that
/// stands for that table. `tables` has the real names by alias. Returns `None` for any other packet.
pub(crate) fn restore_original_table(
    payload: &[u8],
    tables: &BTreeMap<String, (String, String)>,
) -> Option<Vec<u8>> {
    let mut fields = FieldReader(payload);
    let catalog = fields.counted()?;
    let _schema = fields.counted()?;
    let alias = fields.counted()?;
    // MySQL names the innermost alias of a view's definition here, and nothing for a constant mask.
    let _original_table = fields.counted()?;
    let (schema, table) = tables.get(std::str::from_utf8(alias).ok()?)?;
    if catalog != b"def" {
        return None;
    }

    let mut restored = Vec::with_capacity(payload.len());
    for name in [catalog, schema.as_bytes(), alias, table.as_bytes()] {
        put_counted(&mut restored, name);
    }
    restored.extend_from_slice(fields.0);
    Some(restored)
}
