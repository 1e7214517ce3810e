//! Runs the edge's own queries on a database: simple queries, and extended queries with a client's
//! raw parameters.

use bytes::{Buf, Bytes, BytesMut};

use super::UpstreamConnection;
use super::error::{QueryError, parse_server_error};
use super::frames::{self, BackendFrame};
use crate::upstream::ResultRow;

/// The maximum size of one message in a result, in bytes.
const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The maximum total size of a result's values, in bytes.
const RESULT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The error for a query that does not fit in one message.
const QUERY_TOO_LONG_ERROR: QueryError = QueryError::Unsendable("it is too long for one message");

/// A client's parameters, as its Parse and Bind messages carry them.
#[derive(Debug, Clone, Copy, Default)]
pub struct QueryParameters<'a> {
    /// The parameter type OIDs from Parse. The server infers missing ones.
    pub types: &'a [u32],
    /// The end of the Bind message, starting at the parameter format codes: formats, values and
    /// result formats. The result formats are ignored. Empty means no parameters.
    pub bind_tail: &'a [u8],
}

impl UpstreamConnection {
    /// Runs `sql` as a simple query, and returns the rows of all its statements in text format.
    ///
    /// Not cancel-safe: if the future is dropped, drop the connection too.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<ResultRow>, QueryError> {
        let mut out = BytesMut::new();
        let sql = reject_nul_bytes(sql)?;
        frames::put_frame(&mut out, b'Q', &[sql, b"\0"]).ok_or(QUERY_TOO_LONG_ERROR)?;
        self.send_and_read_rows(&out).await
    }

    /// Runs the single statement `sql` with a client's parameters, and returns its rows in text
    /// format.
    ///
    /// Not cancel-safe: if the future is dropped, drop the connection too.
    pub async fn query_with_parameters(
        &mut self,
        sql: &str,
        parameters: QueryParameters<'_>,
    ) -> Result<Vec<ResultRow>, QueryError> {
        let values = match parameters.bind_tail {
            [] => &[0, 0, 0, 0],
            tail => strip_result_formats(tail)?,
        };
        let sql = reject_nul_bytes(sql)?;
        let types: Vec<u8> = parameters.types.iter().flat_map(|oid| oid.to_be_bytes()).collect();
        let count = u16::try_from(parameters.types.len())
            .map_err(|_| QueryError::Unsendable("it has too many parameter types"))?;

        let mut out = BytesMut::new();
        let put = |out: &mut BytesMut, tag, parts: &[&[u8]]| frames::put_frame(out, tag, parts);
        put(&mut out, b'P', &[b"\0", sql, b"\0", &count.to_be_bytes(), &types])
            .ok_or(QUERY_TOO_LONG_ERROR)?;
        put(&mut out, b'B', &[b"\0\0", values, b"\0\0"]).ok_or(QUERY_TOO_LONG_ERROR)?;
        put(&mut out, b'E', &[b"\0", b"\0\0\0\0"]).ok_or(QUERY_TOO_LONG_ERROR)?;
        put(&mut out, b'S', &[]).ok_or(QUERY_TOO_LONG_ERROR)?;

        self.send_and_read_rows(&out).await
    }

    /// Sends the messages in `out`, and returns the rows that arrive before ReadyForQuery.
    async fn send_and_read_rows(&mut self, out: &[u8]) -> Result<Vec<ResultRow>, QueryError> {
        self.send(out).await?;

        // After a failure, reading continues to ReadyForQuery, so that the connection stays usable.
        let mut rows = Vec::new();
        let mut result_bytes = 0_usize;
        let mut failure: Option<QueryError> = None;
        loop {
            let frame =
                frames::read_frame(&mut self.stream, &mut self.leftover, MESSAGE_BYTES_MAX).await;
            let BackendFrame { tag, body } = match frame {
                Ok(message) => message,
                // A server that ends the session first sends an ErrorResponse. That explains more
                // than the read error, so it is preferred.
                Err(error) => return Err(failure.unwrap_or_else(|| error.into())),
            };

            match tag {
                // ReadyForQuery
                b'Z' => match failure {
                    Some(error) => return Err(error),
                    None => return Ok(rows),
                },
                // DataRow
                b'D' => {
                    result_bytes = result_bytes.saturating_add(body.len());
                    if result_bytes > RESULT_BYTES_MAX {
                        rows.clear();
                        failure.get_or_insert(QueryError::TooLarge(RESULT_BYTES_MAX));
                    } else {
                        let row = parse_data_row(body)?;
                        rows.push(row);
                    }
                }
                // ErrorResponse
                b'E' => failure = Some(QueryError::Server(parse_server_error(&body))),
                // ParameterStatus
                b'S' => self.store_parameter_status(&body),
                // The server would now wait for COPY data, which the edge never sends.
                b'G' | b'W' => {
                    return Err(QueryError::Protocol("the query began a COPY".to_owned()));
                }
                _ => {}
            }
        }
    }
}

fn reject_nul_bytes(sql: &str) -> Result<&[u8], QueryError> {
    if sql.contains('\0') {
        return Err(QueryError::Unsendable("it contains a NUL byte"));
    }
    Ok(sql.as_bytes())
}

fn parse_data_row(mut body: Bytes) -> Result<ResultRow, QueryError> {
    let short = |_| QueryError::Protocol("truncated DataRow message".to_owned());
    let count = body.try_get_u16().map_err(short)?;
    let mut row = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        let length = body.try_get_i32().map_err(short)?;
        let Ok(length) = usize::try_from(length) else {
            row.push(None);
            continue;
        };
        if length > body.len() {
            return Err(QueryError::Protocol("truncated DataRow message".to_owned()));
        }
        row.push(Some(body.split_to(length).to_vec()));
    }
    Ok(row)
}

/// Returns the part of a Bind tail before the result formats, which apply to the client's statement
/// and not to the edge's.
fn strip_result_formats(tail: &[u8]) -> Result<&[u8], QueryError> {
    let short = |_| QueryError::Unsendable("its parameters are truncated");
    let cut = QueryError::Unsendable("its parameters are truncated");
    let mut rest = tail;
    let formats = usize::from(rest.try_get_u16().map_err(short)?) * 2;
    rest = rest.get(formats..).ok_or(cut)?;
    let count = rest.try_get_u16().map_err(short)?;
    for _ in 0..count {
        let length = rest.try_get_i32().map_err(short)?;
        let length = usize::try_from(length).unwrap_or(0);
        rest = rest.get(length..).ok_or(QueryError::Unsendable("its parameters are truncated"))?;
    }
    let end = tail.len().saturating_sub(rest.len());
    tail.get(..end).ok_or(QueryError::Unsendable("its parameters are truncated"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_formats_are_stripped_from_bind_parameters() {
        let tail = b"\0\x01\0\x01\0\x02\0\0\0\x02ab\xff\xff\xff\xff";
        let with_results = [tail.as_slice(), b"\0\x01\0\x01"].concat();
        assert_eq!(strip_result_formats(tail).expect("whole"), tail);
        assert_eq!(strip_result_formats(&with_results).expect("whole"), tail);
        for end in 0..tail.len() {
            let cut = tail.get(..end).expect("a part");
            assert!(strip_result_formats(cut).is_err(), "{end} bytes were taken");
        }
    }

    #[test]
    fn data_row_parsing_distinguishes_null_from_empty() {
        let read =
            parse_data_row(Bytes::from_static(b"\0\x02\xff\xff\xff\xff\0\0\0\0")).expect("whole");
        assert_eq!(read, [None, Some(Vec::new())]);
        assert!(parse_data_row(Bytes::from_static(b"\0\x01\0\0\0\x05ab")).is_err());
    }
}
