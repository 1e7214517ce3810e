//! Parses PostgreSQL protocol frames (tag, length, body) from raw bytes. Each function decodes only
//! what its caller needs.

/// The bytes before a frame's body: the tag and the length.
pub const HEADER_BYTES: usize = 5;
/// The largest frame that the protocol can express and the server accepts, in bytes (1 GiB).
pub const FRAME_BYTES_MAX: usize = 1 << 30;

/// The types of the messages that a client sends.
pub(crate) mod client_tag {
    pub(crate) const BIND: u8 = b'B';
    pub(crate) const CLOSE: u8 = b'C';
    pub(crate) const COPY_DATA: u8 = b'd';
    pub(crate) const COPY_DONE: u8 = b'c';
    pub(crate) const COPY_FAIL: u8 = b'f';
    pub(crate) const DESCRIBE: u8 = b'D';
    pub(crate) const EXECUTE: u8 = b'E';
    pub(crate) const FLUSH: u8 = b'H';
    pub(crate) const FUNCTION_CALL: u8 = b'F';
    pub(crate) const PARSE: u8 = b'P';
    pub(crate) const QUERY: u8 = b'Q';
    pub(crate) const SYNC: u8 = b'S';
    pub(crate) const TERMINATE: u8 = b'X';
}

/// The kinds of object that a Describe or a Close refers to.
pub(crate) mod target_kind {
    pub(crate) const PORTAL: u8 = b'P';
    pub(crate) const STATEMENT: u8 = b'S';
}

/// The types of the messages that the server sends.
pub(crate) mod server_tag {
    pub(crate) const BIND_COMPLETE: u8 = b'2';
    pub(crate) const CLOSE_COMPLETE: u8 = b'3';
    pub(crate) const COMMAND_COMPLETE: u8 = b'C';
    pub(crate) const COPY_DATA: u8 = b'd';
    pub(crate) const COPY_DONE: u8 = b'c';
    pub(crate) const COPY_IN_RESPONSE: u8 = b'G';
    pub(crate) const COPY_OUT_RESPONSE: u8 = b'H';
    pub(crate) const DATA_ROW: u8 = b'D';
    pub(crate) const ERROR: u8 = b'E';
    pub(crate) const FUNCTION_CALL_RESPONSE: u8 = b'V';
    pub(crate) const NO_DATA: u8 = b'n';
    pub(crate) const NOTICE: u8 = b'N';
    pub(crate) const NOTIFICATION: u8 = b'A';
    pub(crate) const PARAMETER_DESCRIPTION: u8 = b't';
    pub(crate) const PARAMETER_STATUS: u8 = b'S';
    pub(crate) const PARSE_COMPLETE: u8 = b'1';
    pub(crate) const PORTAL_SUSPENDED: u8 = b's';
    pub(crate) const READY_FOR_QUERY: u8 = b'Z';
    pub(crate) const ROW_DESCRIPTION: u8 = b'T';
}

/// The types of the fields of an error or a notice.
pub(crate) mod field_tag {
    pub(crate) const COLUMN: u8 = b'c';
    pub(crate) const CONSTRAINT: u8 = b'n';
    pub(crate) const CONTEXT: u8 = b'W';
    pub(crate) const DATA_TYPE: u8 = b'd';
    pub(crate) const DETAIL: u8 = b'D';
    pub(crate) const HINT: u8 = b'H';
    pub(crate) const INTERNAL_POSITION: u8 = b'p';
    pub(crate) const INTERNAL_QUERY: u8 = b'q';
    pub(crate) const MESSAGE: u8 = b'M';
    pub(crate) const POSITION: u8 = b'P';
    pub(crate) const SCHEMA: u8 = b's';
    /// The severity that is never localized.
    pub(crate) const SEVERITY: u8 = b'V';
    pub(crate) const SQLSTATE: u8 = b'C';
    pub(crate) const TABLE: u8 = b't';
}

/// The transaction statuses in ReadyForQuery.
pub(crate) mod tx_status {
    pub(crate) const FAILED: u8 = b'E';
    pub(crate) const IDLE: u8 = b'I';
    pub(crate) const OPEN: u8 = b'T';
}

/// One frame's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// The message type.
    pub tag: u8,
    /// The whole frame's length, header included.
    pub total_len: usize,
}

/// The result of scanning the start of a buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameScan {
    /// Fewer than [`HEADER_BYTES`] bytes.
    Incomplete,
    /// A valid header. The body may be incomplete.
    Frame(FrameHeader),
    /// An invalid length. The edge does not try to recover from it (E1).
    Malformed(i32),
}

/// Reads the header at the start of `input`.
#[must_use]
#[inline]
pub fn scan_header(input: &[u8]) -> FrameScan {
    let Some((head, _)) = input.split_first_chunk::<HEADER_BYTES>() else {
        return FrameScan::Incomplete;
    };
    let [tag, a, b, c, d] = *head;
    let length = i32::from_be_bytes([a, b, c, d]);
    match usize::try_from(length) {
        Ok(length) if (4..FRAME_BYTES_MAX).contains(&length) => {
            FrameScan::Frame(FrameHeader { tag, total_len: length + 1 })
        }
        _ => FrameScan::Malformed(length),
    }
}

/// The body of a complete frame.
#[must_use]
pub fn body(frame: &[u8]) -> &[u8] {
    frame.get(HEADER_BYTES..).unwrap_or_default()
}

/// Takes a NUL-terminated string off the front of `rest`.
#[inline]
pub fn take_cstr<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    take_cstr_ending_at(rest.iter().position(|b| *b == 0)?, rest)
}

/// Like [`take_cstr`], but uses a vectorized search, which is faster for long strings such as SQL.
fn take_long_cstr<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    take_cstr_ending_at(memchr::memchr(0, rest)?, rest)
}

#[inline]
fn take_cstr_ending_at<'a>(end: usize, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let text = rest.get(..end)?;
    *rest = rest.get(end + 1..)?;
    Some(text)
}

/// Takes `N` bytes off the front of `rest`.
pub fn take_array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = rest.split_first_chunk::<N>()?;
    *rest = tail;
    Some(*head)
}

/// The format code of binary values.
const BINARY_FORMAT_CODE: u16 = 1;

/// One column of a RowDescription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescribedColumn<'a> {
    /// The name in the result.
    pub name: &'a [u8],
    /// The OID of the source relation, or 0 for a computed column.
    pub table: u32,
    /// The column's number in that relation.
    pub column: i16,
    /// The OID of the column's type.
    pub type_oid: u32,
    /// True if values are sent in binary format.
    pub is_binary: bool,
}

/// Parses the body of a RowDescription. Returns `None` if it is malformed.
#[must_use]
pub fn read_row_description(body: &[u8]) -> Option<Vec<DescribedColumn<'_>>> {
    let mut rest = body;
    let count = u16::from_be_bytes(take_array(&mut rest)?);
    let mut columns = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        let name = take_cstr(&mut rest)?;
        let table = u32::from_be_bytes(take_array(&mut rest)?);
        let column = i16::from_be_bytes(take_array(&mut rest)?);
        let type_oid = u32::from_be_bytes(take_array(&mut rest)?);
        // Size and modifier.
        take_array::<6>(&mut rest)?;
        let is_binary = u16::from_be_bytes(take_array(&mut rest)?) == BINARY_FORMAT_CODE;
        columns.push(DescribedColumn { name, table, column, type_oid, is_binary });
    }
    Some(columns)
}

/// Returns the SQL of a Query message, or `None` unless the body is exactly one NUL-terminated
/// string.
#[must_use]
pub fn query_text(body: &[u8]) -> Option<&[u8]> {
    let mut rest = body;
    let text = take_long_cstr(&mut rest)?;
    rest.is_empty().then_some(text)
}

/// A Parse message's parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParseMessage<'a> {
    /// The statement's name; empty for the unnamed one.
    pub name: &'a [u8],
    /// The SQL.
    pub text: &'a [u8],
    /// The parameter types as sent: a count and OIDs.
    pub types: &'a [u8],
}

/// Reads a Parse message's body.
#[must_use]
pub fn read_parse_message(body: &[u8]) -> Option<ParseMessage<'_>> {
    let mut rest = body;
    let name = take_truncated_name(&mut rest)?;
    let text = take_long_cstr(&mut rest)?;
    let types = rest;
    let count = usize::from(u16::from_be_bytes(take_array(&mut rest)?));
    (rest.len() == count * 4).then_some(ParseMessage { name, text, types })
}

/// The number of significant bytes in a statement or portal name.
pub const NAME_BYTES: usize = 63;

/// Takes a statement or portal name and truncates it as PostgreSQL does, so that the edge and the
/// server agree on which names are equal (E1).
fn take_truncated_name<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let name = take_cstr(rest)?;
    Some(name.get(..NAME_BYTES).unwrap_or(name))
}

/// A Bind message's parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BindMessage<'a> {
    /// The portal's name.
    pub portal: &'a [u8],
    /// The statement's name.
    pub statement: &'a [u8],
    /// Formats and values as sent: the part that an approval is bound to.
    pub tail: &'a [u8],
}

/// Parses a Bind message's body. Values are checked for length but not decoded.
#[must_use]
pub fn read_bind(body: &[u8]) -> Option<BindMessage<'_>> {
    let mut rest = body;
    let portal = take_truncated_name(&mut rest)?;
    let statement = take_truncated_name(&mut rest)?;
    let tail = rest;
    for_each_bind_value(tail, |_, _| {})?;
    Some(BindMessage { portal, statement, tail })
}

/// The values of a Bind message.
#[derive(Debug, Clone, Copy, Default)]
pub struct BindParameters<'a> {
    /// The format codes and values, as received.
    pub tail: &'a [u8],
    /// The parameter types: a count, then one OID each. An unknown type is missing or 0.
    pub types: &'a [u8],
}

impl BindParameters<'_> {
    /// Returns the type OID of the value at `index`, or 0 if it is unknown.
    #[must_use]
    pub fn type_at(&self, index: u32) -> u32 {
        let at = usize::try_from(index).map_or(usize::MAX, |index| 2 + 4 * index);
        let oid = self.types.get(at..).and_then(|rest| rest.first_chunk());
        oid.map_or(0, |oid| u32::from_be_bytes(*oid))
    }
}

/// Calls `each` for every value in a Bind message's tail, with a flag for binary format and the
/// bytes (`None` for NULL). Returns the number of values, or `None` if the tail is malformed.
pub fn for_each_bind_value<'a>(
    tail: &'a [u8],
    each: impl FnMut(bool, Option<&'a [u8]>),
) -> Option<u32> {
    let mut rest = tail;
    let count = take_bind_values(&mut rest, each)?;
    let results = usize::from(u16::from_be_bytes(take_array(&mut rest)?));
    (rest.len() == results * 2).then_some(count)
}

/// Takes formats and values off the front of `rest`. Calls `each` for every value, with a flag for
/// binary format and the bytes (`None` for NULL). Returns how many values there are.
fn take_bind_values<'a>(
    rest: &mut &'a [u8],
    mut each: impl FnMut(bool, Option<&'a [u8]>),
) -> Option<u32> {
    const FORMAT_CODE_BYTES: usize = 2;
    const BINARY_FORMAT: u8 = 1;
    const NULL_LENGTH: i32 = -1;

    let format_count = usize::from(u16::from_be_bytes(take_array(rest)?));
    let format_codes = rest.get(..format_count * FORMAT_CODE_BYTES)?;
    *rest = rest.get(format_codes.len()..)?;

    // A single format code applies to all values. Without any code, all values are text.
    let is_binary = |value_index: usize| {
        let code_index = if format_count == 1 { 0 } else { value_index };
        let low_byte = format_codes.get(code_index * FORMAT_CODE_BYTES + 1);
        low_byte == Some(&BINARY_FORMAT)
    };

    // Each value is a length followed by that many bytes.
    let value_count = usize::from(u16::from_be_bytes(take_array(rest)?));
    for index in 0..value_count {
        let length = i32::from_be_bytes(take_array(rest)?);
        if length == NULL_LENGTH {
            each(is_binary(index), None);
            continue;
        }

        let length = usize::try_from(length).ok()?;
        each(is_binary(index), Some(rest.get(..length)?));
        *rest = rest.get(length..)?;
    }

    u32::try_from(value_count).ok()
}

/// A FunctionCall message's parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FunctionCall {
    /// `pg_proc.oid` of the function.
    pub oid: u32,
    /// The number of arguments.
    pub arguments: u32,
    /// The format codes and values, encoded like the tail of a Bind message.
    pub tail: Vec<u8>,
}

/// Reads a FunctionCall message's body.
#[must_use]
pub fn read_function_call(body: &[u8]) -> Option<FunctionCall> {
    let mut rest = body;
    let oid = u32::from_be_bytes(take_array(&mut rest)?);
    let values = rest;
    let arguments = take_bind_values(&mut rest, |_, _| {})?;
    let format: [u8; 2] = take_array(&mut rest)?;
    if !rest.is_empty() {
        return None;
    }
    // One result, in the format asked for.
    let tail = [values.get(..values.len() - format.len())?, &[0, 1], &format].concat();
    Some(FunctionCall { oid, arguments, tail })
}

/// An Execute message's parts: the portal and the row limit.
#[must_use]
pub fn read_execute(body: &[u8]) -> Option<(&[u8], i32)> {
    let mut rest = body;
    let portal = take_truncated_name(&mut rest)?;
    let limit = i32::from_be_bytes(take_array(&mut rest)?);
    rest.is_empty().then_some((portal, limit))
}

/// A Describe or Close message's parts: `S` or `P`, and the name.
#[must_use]
pub fn read_describe_or_close(body: &[u8]) -> Option<(u8, &[u8])> {
    let mut rest = body;
    let [what] = take_array(&mut rest)?;
    let name = take_truncated_name(&mut rest)?;
    (rest.is_empty() && matches!(what, b'S' | b'P')).then_some((what, name))
}

/// The value of one field of an ErrorResponse or NoticeResponse.
#[must_use]
pub fn error_field(body: &[u8], wanted: u8) -> Option<&[u8]> {
    let mut rest = body;
    loop {
        let [code] = take_array(&mut rest)?;
        if code == 0 {
            return None;
        }
        let value = take_cstr(&mut rest)?;
        if code == wanted {
            return Some(value);
        }
    }
}

/// Returns the columns of a DataRow, with `None` for NULL.
#[must_use]
pub fn read_data_row(body: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    let mut rest = body;
    let count = usize::from(u16::from_be_bytes(take_array(&mut rest)?));
    let mut columns = Vec::with_capacity(count.min(64));
    for _ in 0..count {
        let length = i32::from_be_bytes(take_array(&mut rest)?);
        if length == -1 {
            columns.push(None);
            continue;
        }
        let length = usize::try_from(length).ok()?;
        columns.push(Some(rest.get(..length)?));
        rest = rest.get(length..)?;
    }
    rest.is_empty().then_some(columns)
}

/// Returns the row count of a command tag: the last word of `SELECT 5`, `INSERT 0 3` or `DELETE 2`.
#[must_use]
pub fn command_tag_row_count(tag: &[u8]) -> u64 {
    let digits = tag.rsplit(|b| *b == b' ').next().unwrap_or_default();
    if digits.is_empty() || digits.len() > 19 || !digits.iter().all(u8::is_ascii_digit) {
        return 0;
    }
    digits.iter().fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_length_out_of_range_is_malformed() {
        assert_eq!(scan_header(b"Q\0\0\0"), FrameScan::Incomplete);
        assert_eq!(
            scan_header(b"Q\0\0\0\x04"),
            FrameScan::Frame(FrameHeader { tag: b'Q', total_len: 5 })
        );
        assert_eq!(scan_header(b"Q\0\0\0\x03"), FrameScan::Malformed(3));
        assert_eq!(scan_header(b"Q\xff\xff\xff\xff"), FrameScan::Malformed(-1));
        assert_eq!(scan_header(b"Q\x7f\xff\xff\xff"), FrameScan::Malformed(i32::MAX));
    }

    #[test]
    fn query_body_must_be_exactly_one_terminated_string() {
        assert_eq!(query_text(b"select 1\0"), Some(&b"select 1"[..]));
        assert_eq!(query_text(b"select 1\0; drop table t\0"), None);
        assert_eq!(query_text(b"select 1"), None);
    }

    #[test]
    fn all_bind_values_are_visited_and_truncation_is_rejected() {
        let tail = b"\0\x01\0\x01\0\x02\0\0\0\x02hi\xff\xff\xff\xff\0\0";
        let mut seen = Vec::new();
        assert_eq!(for_each_bind_value(tail, |binary, value| seen.push((binary, value))), Some(2));
        assert_eq!(seen, vec![(true, Some(&b"hi"[..])), (true, None)]);
        assert_eq!(for_each_bind_value(&tail[..tail.len() - 1], |_, _| {}), None);
        assert_eq!(for_each_bind_value(b"\0\0\0\x01\x7f\xff\xff\xff", |_, _| {}), None);
    }

    #[test]
    fn function_call_arguments_parse_like_bind_values() {
        let body = b"\0\0\x03\xba\0\x01\0\x01\0\x01\0\0\0\x02hi\0\x01";
        let call = read_function_call(body).expect("a call");
        assert_eq!((call.oid, call.arguments), (954, 1));
        let mut seen = Vec::new();
        assert_eq!(
            for_each_bind_value(&call.tail, |binary, value| seen.push((binary, value))),
            Some(1)
        );
        assert_eq!(seen, vec![(true, Some(&b"hi"[..]))]);
        assert_eq!(read_function_call(&body[..body.len() - 1]), None);
        assert_eq!(read_function_call(&[&body[..], b"\0"].concat()), None);
    }

    #[test]
    fn row_count_is_parsed_from_the_command_tag() {
        assert_eq!(command_tag_row_count(b"SELECT 5"), 5);
        assert_eq!(command_tag_row_count(b"INSERT 0 3"), 3);
        assert_eq!(command_tag_row_count(b"CREATE TABLE"), 0);
        assert_eq!(command_tag_row_count(b"X 99999999999999999999"), 0);
    }

    #[test]
    fn error_fields_are_looked_up_by_type() {
        let body = b"SERROR\0C42501\0Mno\0\0";
        assert_eq!(error_field(body, b'C'), Some(&b"42501"[..]));
        assert_eq!(error_field(body, b'D'), None);
        assert_eq!(error_field(b"C42", b'C'), None);
    }
}
