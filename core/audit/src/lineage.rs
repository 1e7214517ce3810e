//! The record of a flow of sensitive data, and the lineage that such records add up to (E12).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use writ_model::StatementId;
use writ_model::flow::{ColumnFlow, FlowKind, qualified_source_name};

use crate::codec::{
    CanonicalCodec, CanonicalReader, DecodeError, put_blob, wire_enum, wire_struct,
};
use crate::encoding::{decode_length_prefixed, put_header, tag};
use crate::hot_path::{EncodedSession, RecordHeader};
use crate::record::{RECORD_VERSION, SessionProfile};

/// The two ends of a flow. Each is `schema.table.column`, or a name such as `job nightly`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlowEnds {
    /// The way in which the data gets from one end to the other.
    pub kind: FlowKind,
    /// The origin of the data.
    pub source: String,
    /// Its destination.
    pub target: String,
    /// Its tags, comma-separated.
    pub tags: String,
}

impl FlowEnds {
    /// Describes a flow for its record.
    #[must_use]
    pub fn new(kind: FlowKind, flow: &ColumnFlow) -> Self {
        let tags: Vec<&str> = flow.tags.iter().map(|tag| tag.as_str()).collect();
        Self {
            kind,
            source: qualified_source_name(&flow.source),
            target: qualified_source_name(&flow.target),
            tags: tags.join(","),
        }
    }
}

/// The first statement of a session that was sent to the database with one flow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlowRecord {
    /// The statement.
    pub statement: StatementId,
    /// The principal and client.
    pub session: SessionProfile,
    /// The flow.
    pub flow: FlowEnds,
}

wire_enum!(FlowKind "flow kind" { Copy = 1, Read = 2, Derived = 3, Possible = 4 });
wire_struct!(FlowEnds { kind, source, target, tags });

impl CanonicalCodec for FlowRecord {
    fn put(&self, out: &mut Vec<u8>) {
        self.statement.put(out);
        out.extend_from_slice(EncodedSession::from(&self.session).profile_bytes());
        self.flow.put(out);
    }

    fn take(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            statement: CanonicalCodec::take(reader)?,
            session: decode_length_prefixed(reader, "session")?,
            flow: CanonicalCodec::take(reader)?,
        })
    }
}

/// A borrowed [`FlowRecord`].
#[derive(Debug, Clone, Copy)]
pub struct FlowRef<'a> {
    /// The statement's id.
    pub statement: &'a str,
    /// The principal and client.
    pub session: &'a EncodedSession,
    /// The flow.
    pub flow: &'a FlowEnds,
}

/// Appends the canonical bytes of a flow's record.
pub fn encode_flow(header: RecordHeader<'_>, record: &FlowRef<'_>, out: &mut Vec<u8>) {
    out.push(RECORD_VERSION);
    put_header(tag::FLOW, header.source, header.seq, header.at, out);
    put_blob(record.statement.as_bytes(), out);
    out.extend_from_slice(record.session.profile_bytes());
    record.flow.put(out);
}

/// The most arrows that a lineage has in each direction.
pub const ARROWS_MAX: usize = 200;

/// The most characters that are read of a statement.
const SQL_CHARS_MAX: usize = 400;

/// Selects the latest record of each flow, with the columns that [`Arrow::from_row`] reads.
pub const LATEST_FLOWS_SQL: &str = "\
SELECT DISTINCT ON (environment, database, flow_source, flow_target) environment, database, flow_source, flow_target, kind, tags, \
actor_user, run_id, job, statement_id, time, lake_index FROM flows \
ORDER BY environment, database, flow_source, flow_target, lake_index DESC";

/// A column of one database, or the program of a job, which can read one database and write another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineageNode {
    /// `ENVIRONMENT/DATABASE`, or only the environment for a job.
    pub place: String,
    /// `schema.table.column`, or `job NAME`.
    pub name: String,
    /// True for a job.
    pub is_job: bool,
}

/// One flow in a lineage, with the row of [`LATEST_FLOWS_SQL`] that it comes from.
#[derive(Debug, Clone)]
pub struct Arrow<R> {
    /// The origin of the data.
    pub source: LineageNode,
    /// Its destination.
    pub target: LineageNode,
    /// The row.
    pub row: R,
}

impl<R> Arrow<R> {
    /// Reads a row of [`LATEST_FLOWS_SQL`]. `text` returns the value of one of its columns.
    pub fn from_row(row: R, text: impl for<'r> Fn(&'r R, &str) -> &'r str) -> Self {
        let environment = text(&row, "environment");
        let kind = text(&row, "kind");
        let node = |column: &str, is_job: bool| LineageNode {
            place: if is_job {
                environment.to_owned()
            } else {
                format!("{environment}/{}", text(&row, "database"))
            },
            name: text(&row, column).to_owned(),
            is_job,
        };

        // A job that reads another job's table reads what that job has read.
        let is_read = kind == FlowKind::Read.as_str();
        let is_from_job =
            kind != FlowKind::Copy.as_str() && text(&row, "flow_source").starts_with("job ");
        let source = node("flow_source", is_from_job);
        let target = node("flow_target", is_read);
        Self { source, target, row }
    }
}

/// Describes a value of the lake's column `flows.kind`.
#[must_use]
pub fn describe_kind(kind: &str) -> &str {
    match kind {
        "copy" => "copied",
        "read" => "read unmasked",
        "may_derive" => "may derive",
        "possible" => "possibly written",
        other => other,
    }
}

/// Returns SQL without the comment with which tools such as dbt start it.
#[must_use]
pub fn without_leading_comment(sql: &str) -> &str {
    let after_comment = sql.trim_start().strip_prefix("/*").and_then(|rest| rest.split_once("*/"));
    after_comment.map_or(sql, |(_, rest)| rest).trim_start()
}

/// The arrows that lead to a column and away from it, nearest first. Each has its distance, which starts at 1.
#[derive(Debug)]
pub struct Lineage<'a, R> {
    /// Where the column's data came from.
    pub upstream: Vec<(usize, &'a Arrow<R>)>,
    /// Where it went.
    pub downstream: Vec<(usize, &'a Arrow<R>)>,
}

impl<'a, R> Lineage<'a, R> {
    /// Follows `arrows` in both directions from `column`. Each arrow is listed at most once in each, so a cycle ends.
    #[must_use]
    pub fn of_column(arrows: &'a [Arrow<R>], column: &LineageNode) -> Self {
        Self {
            upstream: follow(arrows, column, |arrow| (&arrow.target, &arrow.source)),
            downstream: follow(arrows, column, |arrow| (&arrow.source, &arrow.target)),
        }
    }

    /// Returns a query for the `statement_id`, the `lake_index` and the start of the `sql` of each arrow's statement.
    pub fn statements_sql(&self, text: impl for<'r> Fn(&'r R, &str) -> &'r str) -> String {
        let arrows = self.upstream.iter().chain(&self.downstream);
        let ids = arrows.map(|(_, arrow)| text(&arrow.row, "statement_id").replace('\'', "''"));
        format!(
            "SELECT statement_id, lake_index, left(statement_text, {SQL_CHARS_MAX}) AS sql FROM statements WHERE statement_id IN ('{}')",
            Vec::from_iter(ids).join("', '")
        )
    }

    /// Returns true if a direction has more than [`ARROWS_MAX`] arrows, of which only the nearest are listed.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.upstream.len().max(self.downstream.len()) == ARROWS_MAX
    }
}

/// Searches breadth first. `ends` returns the near and the far end of an arrow.
fn follow<'a, R>(
    arrows: &'a [Arrow<R>],
    start: &LineageNode,
    ends: fn(&Arrow<R>) -> (&LineageNode, &LineageNode),
) -> Vec<(usize, &'a Arrow<R>)> {
    let mut by_near_end: BTreeMap<&LineageNode, Vec<&Arrow<R>>> = BTreeMap::new();
    for arrow in arrows {
        by_near_end.entry(ends(arrow).0).or_default().push(arrow);
    }

    let mut found = Vec::new();
    let mut seen = BTreeSet::from([start]);
    let mut pending = VecDeque::from([(start, 1)]);
    while let Some((node, distance)) = pending.pop_front() {
        for arrow in by_near_end.get(node).into_iter().flatten() {
            found.push((distance, *arrow));
            if seen.insert(ends(arrow).1) {
                pending.push_back((ends(arrow).1, distance + 1));
            }
        }
    }

    found.truncate(ARROWS_MAX);
    found
}
