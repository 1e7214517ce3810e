//! The protocol between a session and a runner.
//!
//! Each query has its own connection. The session sends one [`RunnerRequest`] and then any number of
//! [`FetchRequest`] messages, and each gets a [`RunnerReply`]. Rows precede the reply, already encoded for the
//! client. The session ends the query by closing its side. The runner closes the other side once
//! all the query's work has stopped.

use std::collections::BTreeSet;
use std::io;

use datafusion::error::DataFusionError;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use writ_lake_pg_dialect::error::{PgError, pg_error};
use writ_lake_pg_dialect::values::{PgTimeZone, PgType};
use writ_lake_pg_dialect::{SettingChange, StatementContext};
use writ_model::sqlstate::{SqlState, TOO_LARGE};

use super::copy_out::CopyOutOptions;
use super::message_stream::MessageStream;
use super::parsing::ParsedCommand;
use super::rows::{COLUMN_METADATA_BYTES, FormatCodes, ResultColumn};
use crate::auditor::AuditorHeader;
use crate::query_report::TailPosition;

/// The type byte of these messages, which no PostgreSQL message uses.
pub(super) const RUNNER_MESSAGE_TYPE: u8 = b'!';

/// The maximum sizes of a [`RunnerReply`] and of an error message, in bytes. Both enter the process that
/// all sessions share.
const REPLY_BYTES_MAX: usize = 8 * 1024 * 1024;
const ERROR_BYTES_MAX: usize = 16 * 1024;

/// A snapshot of the lake, as serialized by a runner.
pub(super) type SerializedSnapshot = Box<RawValue>;

/// The first message on a connection. `T` is a query string and `Q` is a [`PlanRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RunnerRequest<T, Q> {
    Read(T),
    Plan(Q),
}

/// Everything that determines a query's meaning. Any runner can restart the query from it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PlanRequest {
    pub(super) auditor: AuditorHeader,
    /// The SQL of one statement, as it is recorded.
    pub(super) text: String,
    pub(super) context: StatementContext,
    pub(super) parameters: Vec<RawParameter>,
    pub(super) batch_rows: usize,
    pub(super) snapshot: SnapshotChoice,
}

/// A parameter as the client sent it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RawParameter {
    pub(super) kind: PgType,
    /// The hex-encoded value, or `None` for NULL.
    pub(super) bytes: Option<String>,
    pub(super) is_binary: bool,
}

/// The snapshot that a query reads.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum SnapshotChoice {
    /// The latest snapshot when the first row is requested.
    Newest,
    /// The transaction's snapshot. `None` pins the current one.
    Pinned(Option<SerializedSnapshot>),
}

/// A request for rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FetchRequest {
    /// The maximum number of rows, or `None` for all.
    pub(super) rows_max: Option<u64>,
    pub(super) encoding: RowEncoding,
    pub(super) zone: PgTimeZone,
}

/// The encoding of fetched rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RowEncoding {
    Rows(FormatCodes),
    Copy(CopyOutOptions),
    /// The rows are only counted, for `MOVE`.
    Passed,
}

/// The result of planning a query.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct PlanSummary {
    pub(super) columns: Vec<ResultColumn>,
    /// The parameter types. A type that could not be inferred is unknown.
    pub(super) parameters: Vec<PgType>,
    pub(super) changes: Vec<SettingChange>,
    /// The settings that the query reads, with their values.
    pub(super) settings: Vec<(String, String)>,
    /// The snapshot, if this query has pinned one.
    pub(super) snapshot: Option<SerializedSnapshot>,
    pub(super) tail_position: Option<TailPosition>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RunnerReply {
    /// An interim notice that the query reads the lake. It precedes any output that could reveal
    /// lake data.
    Reads,
    Statements(Vec<ParsedCommand>),
    Planned(PlanSummary),
    /// The number of rows sent. Fewer than requested means that there are no more.
    Sent(u64),
    /// An error, as (SQLSTATE, message).
    Failed(String, String),
}

impl RunnerReply {
    pub(super) fn from_error(error: &DataFusionError) -> Self {
        let PgError { state, mut text } = PgError::from_datafusion(error);
        text.truncate(text.floor_char_boundary(ERROR_BYTES_MAX));
        Self::Failed(state.0.to_owned(), text)
    }

    /// Queues the reply, or an error if the reply is too long.
    pub(super) fn queue_reply(&self, link: &mut MessageStream) {
        match serde_json::to_vec(self).ok().filter(|json| json.len() <= REPLY_BYTES_MAX) {
            Some(json) => link.queue_raw_message(RUNNER_MESSAGE_TYPE, &json),
            None => queue_message(
                link,
                &Self::from_error(&pg_error(
                    TOO_LARGE,
                    "the statement contains too many settings or names; split it into smaller statements",
                )),
            ),
        }
    }
}

/// Rebuilds the error from a [`RunnerReply::Failed`].
pub(super) fn error_from_failed_reply(state: String, text: String) -> DataFusionError {
    // The leak is bounded by the number of SQLSTATEs in the program.
    static KNOWN: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut known = KNOWN.lock();
    let state = known.get(state.as_str()).copied().unwrap_or_else(|| state.leak());
    known.insert(state);
    pg_error(SqlState(state), text)
}

pub(super) fn queue_message(link: &mut MessageStream, message: &impl Serialize) {
    // Serialization cannot fail, because all map keys are strings.
    link.queue_raw_message(RUNNER_MESSAGE_TYPE, &serde_json::to_vec(message).unwrap_or_default());
}

pub(super) async fn read_message<T: DeserializeOwned>(link: &mut MessageStream) -> io::Result<T> {
    Ok(serde_json::from_slice(&link.next_message().await?.1)?)
}

impl PlanRequest {
    /// Returns the approximate memory that a session uses for the query and its audit report, in
    /// bytes.
    pub(super) fn size_bytes(&self) -> usize {
        let values = self
            .parameters
            .iter()
            .map(|it| size_of_val(it) + it.bytes.as_ref().map_or(0, String::len));
        let settings = self.context.settings.iter().map(|(name, value)| name.len() + value.len());
        let moment = if let SnapshotChoice::Pinned(Some(moment)) = &self.snapshot {
            moment.get().len()
        } else {
            0
        };
        2 * (self.text.len() + values.chain(settings).sum::<usize>()) + moment
    }
}

impl PlanSummary {
    /// Returns the approximate memory that a session retains from this result, in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        let change = |it: &SettingChange| {
            size_of_val(it) + it.name.len() + it.value.as_ref().map_or(0, String::len)
        };
        COLUMN_METADATA_BYTES * self.columns.len() + self.changes.iter().map(change).sum::<usize>()
    }
}
