//! Defines the derived tables in SQL. The views over newer records use the same SQL, so the two
//! always agree. The query engine runs it; see [`Deriver`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema, SchemaRef};

use super::DerivedTable;
use crate::delta::format;
use crate::delta::log::sha256_hex;
use crate::delta::table::DataFile;
use crate::error::StoreError;
use crate::views::{ACCESS, DISCLOSURES, EVENTS, SESSIONS, STATEMENTS};

/// Computes the derived rows for a range of a lake's records, given the lake's directory, its
/// files, and the records that were open before the range.
///
/// Storage takes this function as an argument so that it does not depend on the query engine.
pub type Deriver =
    fn(&Path, &Arc<Vec<DataFile>>, Range<u64>, OpenRecords) -> Result<DerivedRows, StoreError>;

/// Selects statements or sessions that have ended, or never will because their process is gone.
pub const ENDED_ROWS_SQL: &str = r#"
SELECT s.* FROM ({all}) s
LEFT JOIN (
  SELECT source, max(lake_index) AS last FROM records WHERE kind = 'source_started' GROUP BY source
) b ON b.source = s.source
WHERE s.ended_at IS NOT NULL OR b.last > s.lake_index
ORDER BY s."time", s.lake_index"#;

/// Selects the start records that have no matching end record.
const OPEN_START_RECORDS_SQL: &str = r#"
SELECT i.* FROM records i WHERE i.kind = '{begin}'
  AND NOT EXISTS (SELECT 1 FROM records o
    WHERE o.kind = '{end}' AND o.source = i.source AND o.{id} = i.{id})
  AND NOT EXISTS (SELECT 1 FROM records b
    WHERE b.kind = 'source_started' AND b.source = i.source AND b.lake_index > i.lake_index)"#;

/// Selects the end records whose start record was set aside.
const LATE_END_RECORDS_SQL: &str = r#"
SELECT o.* FROM records o WHERE o.kind = '{end}'
  AND NOT EXISTS (SELECT 1 FROM records i
    WHERE i.kind = '{begin}' AND i.source = o.source AND i.{id} = o.{id})"#;

/// The start record kind, the end record kind, and the id column that links them.
const START_END_RECORD_KINDS: [[&str; 3]; 2] =
    [["intent", "outcome", "statement_id"], ["session_opened", "session_closed", "session_id"]];

/// Selects the latest receive time.
pub const LATEST_RECEIVE_TIME_SQL: &str = "SELECT max(received_at) FROM records";

/// A sort order that clusters the accesses to each column.
pub const ACCESS_ORDER: &str = r#"
ORDER BY relation_name, column_name, "time", source, seq, schema_name, operation, tag, masked"#;

/// Returns a hash of the table's format version and of all SQL that derives the tables.
pub(super) fn definition_hash() -> String {
    let texts = [
        STATEMENTS,
        ACCESS,
        ACCESS_ORDER,
        SESSIONS,
        EVENTS,
        DISCLOSURES,
        ENDED_ROWS_SQL,
        OPEN_START_RECORDS_SQL,
        LATE_END_RECORDS_SQL,
    ];
    sha256_hex(format!("{} {}", format::VERSION, texts.concat()).as_bytes())
}

/// The records of statements and sessions that were open at some lake index.
#[derive(Debug, Default)]
pub struct OpenRecords {
    /// The open records, excluding those that were set aside.
    pub records: Vec<RecordBatch>,
    /// True if other open records were set aside. Their end records may still arrive.
    pub has_set_aside: bool,
}

/// The rows that a range of records adds to each table.
#[derive(Debug)]
pub struct DerivedRows {
    /// For each table of [`DerivedTable::OF_PARTS`].
    pub parts: BTreeMap<DerivedTable, RecordBatch>,
    /// All records that are still open. They replace the previous open records.
    pub open: RecordBatch,
    /// True if `open` is too large to reread in every step. It is then set aside, and the next step
    /// starts with no open records.
    pub is_set_aside: bool,
    /// The receive time of the newest record, in microseconds of Unix time.
    pub newest: i64,
}

/// Returns the schema as files store it: names and types only, all nullable.
pub fn storage_schema(schema: &Schema) -> SchemaRef {
    let fields = schema.fields().iter();
    let fields = fields.map(|field| Field::new(field.name(), field.data_type().clone(), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Returns SQL that selects the open records. With `are_aside`, it also selects end records whose
/// start is missing.
pub fn open_records_sql(are_aside: bool) -> String {
    let kinds = [OPEN_START_RECORDS_SQL, LATE_END_RECORDS_SQL].into_iter().take(if are_aside {
        2
    } else {
        1
    });
    let of = |sql: &str, [begin, end, id]: [&str; 3]| {
        sql.replace("{begin}", begin).replace("{end}", end).replace("{id}", id)
    };
    let all = kinds.flat_map(|sql| START_END_RECORD_KINDS.map(|pair| of(sql, pair)));
    all.collect::<Vec<_>>().join(" UNION ALL ")
}
