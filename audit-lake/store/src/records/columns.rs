//! The physical columns of the `records` table. One list defines both the schema and the data.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, BooleanBuilder, Int64Array, ListBuilder, RecordBatch,
    StringArray, StringBuilder, StructBuilder, TimestampMicrosecondArray,
};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit};
use arrow::error::ArrowError;

use crate::records::row::{ColumnAccessRow, RecordRow, clamp_count, clamp_time};

enum ColumnAccessor {
    Text(fn(&RecordRow) -> Option<&str>),
    Integer(fn(&RecordRow) -> Option<i64>),
    Flag(fn(&RecordRow) -> Option<bool>),
    Bytes(fn(&RecordRow) -> Option<&[u8]>),
    Time(fn(&RecordRow) -> Option<i64>),
    /// The one nested column: every column of every relation that a statement used.
    Access,
}

/// Each column's name and accessor. All columns are nullable, which demands the least of Delta
/// readers. Changing them requires a new [format version](crate::delta::format).
#[rustfmt::skip]
const COLUMNS: &[(&str, ColumnAccessor)] = &[
    ("lake_index", ColumnAccessor::Integer(|r| Some(r.lake_index))),
    ("source", ColumnAccessor::Text(|r| Some(&r.source))),
    ("seq", ColumnAccessor::Integer(|r| Some(r.seq))),
    ("at", ColumnAccessor::Time(|r| Some(r.at))),
    ("kind", ColumnAccessor::Text(|r| Some(r.kind))),
    ("chain", ColumnAccessor::Bytes(|r| Some(&r.chain))),
    (RECORD_COLUMN, ColumnAccessor::Bytes(|r| Some(&r.record))),
    ("statement_id", ColumnAccessor::Text(|r| r.statement_id.as_deref())),
    ("session_id", ColumnAccessor::Text(|r| r.session_id.as_deref())),
    ("principal", ColumnAccessor::Text(|r| r.principal.as_deref())),
    ("principal_kind", ColumnAccessor::Text(|r| r.principal_kind)),
    ("on_behalf_of", ColumnAccessor::Text(|r| r.on_behalf_of.as_deref())),
    ("client_address", ColumnAccessor::Text(|r| r.client_address.as_deref())),
    ("application_name", ColumnAccessor::Text(|r| r.application_name.as_deref())),
    ("environment", ColumnAccessor::Text(|r| r.environment.as_deref())),
    ("database_name", ColumnAccessor::Text(|r| r.database_name.as_deref())),
    ("database_role", ColumnAccessor::Text(|r| r.database_role.as_deref())),
    ("statement_text", ColumnAccessor::Text(|r| r.statement_text.as_deref())),
    ("statement_kinds", ColumnAccessor::Text(|r| r.statement_kinds.as_deref())),
    ("protocol", ColumnAccessor::Text(|r| r.protocol)),
    ("decision", ColumnAccessor::Text(|r| r.decision)),
    ("effect", ColumnAccessor::Text(|r| r.effect)),
    ("rules", ColumnAccessor::Text(|r| r.rules.as_deref())),
    ("reason", ColumnAccessor::Text(|r| r.reason.as_deref())),
    ("epoch", ColumnAccessor::Integer(|r| r.epoch)),
    ("approval_id", ColumnAccessor::Text(|r| r.approval_id.as_deref())),
    ("masked_columns", ColumnAccessor::Text(|r| r.masked_columns.as_deref())),
    ("relations_read", ColumnAccessor::Text(|r| r.relations_read.as_deref())),
    ("relations_written", ColumnAccessor::Text(|r| r.relations_written.as_deref())),
    ("functions", ColumnAccessor::Text(|r| r.functions.as_deref())),
    ("opaque", ColumnAccessor::Text(|r| r.opaque.as_deref())),
    ("rewritten", ColumnAccessor::Flag(|r| r.rewritten)),
    ("bind_values", ColumnAccessor::Text(|r| r.bind_values.as_deref())),
    ("sqlstate", ColumnAccessor::Text(|r| r.sqlstate.as_deref())),
    ("rows", ColumnAccessor::Integer(|r| r.rows)),
    ("bytes", ColumnAccessor::Integer(|r| r.bytes)),
    ("duration_us", ColumnAccessor::Integer(|r| r.duration_us)),
    ("cancelled", ColumnAccessor::Flag(|r| r.cancelled)),
    ("command_tag", ColumnAccessor::Text(|r| r.command_tag.as_deref())),
    ("authentication", ColumnAccessor::Text(|r| r.authentication.as_deref())),
    ("tls", ColumnAccessor::Flag(|r| r.tls)),
    ("statements", ColumnAccessor::Integer(|r| r.statements)),
    ("event_seq", ColumnAccessor::Integer(|r| r.event_seq)),
    ("event_kind", ColumnAccessor::Text(|r| r.event_kind.as_deref())),
    ("actor", ColumnAccessor::Text(|r| r.actor.as_deref())),
    ("payload", ColumnAccessor::Text(|r| r.payload.as_deref())),
    ("event_hash", ColumnAccessor::Text(|r| r.event_hash.as_deref())),
    (ACCESS_COLUMN, ColumnAccessor::Access),
    (RECEIVED_COLUMN, ColumnAccessor::Time(|r| r.received_at)),
    ("facts", ColumnAccessor::Text(|r| r.facts.as_deref())),
    ("rows_expected", ColumnAccessor::Integer(|r| r.rows_expected)),
    ("delegation_id", ColumnAccessor::Text(|r| r.delegation_id.as_deref())),
    ("purpose", ColumnAccessor::Text(|r| r.purpose.as_deref())),
    ("ticket", ColumnAccessor::Text(|r| r.ticket.as_deref())),
    ("schema_name", ColumnAccessor::Text(|r| Some(&r.disclosure.as_ref()?.source.column.schema))),
    ("relation_name", ColumnAccessor::Text(|r| Some(&r.disclosure.as_ref()?.source.column.relation))),
    ("column_name", ColumnAccessor::Text(|r| Some(&r.disclosure.as_ref()?.source.column.column))),
    ("tag", ColumnAccessor::Text(|r| r.flow.as_ref().map(|it| &*it.tags).or_else(|| Some(r.disclosure.as_ref()?.source.tag.as_str())))),
    ("actor_groups", ColumnAccessor::Text(|r| Some(&r.disclosure.as_ref()?.groups))),
    ("value_count", ColumnAccessor::Integer(|r| Some(r.disclosure.as_ref()?.value_count))),
    ("digests", ColumnAccessor::Text(|r| r.disclosure.as_ref()?.digests.as_deref())),
    ("server", ColumnAccessor::Text(|r| Some(&r.server_sessions.as_ref()?.database.server))),
    ("server_count", ColumnAccessor::Integer(|r| r.server_sessions.as_ref()?.server_count.map(clamp_count))),
    ("counted_since", ColumnAccessor::Time(|r| r.server_sessions.as_ref()?.counted_since.map(clamp_time))),
    ("process_since", ColumnAccessor::Time(|r| Some(clamp_time(r.server_sessions.as_ref()?.process_since)))),
    ("opened_count", ColumnAccessor::Integer(|r| Some(clamp_count(r.server_sessions.as_ref()?.opened_count)))),
    ("opened_max", ColumnAccessor::Integer(|r| Some(clamp_count(r.server_sessions.as_ref()?.opened_max)))),
    ("is_last", ColumnAccessor::Flag(|r| Some(r.server_sessions.as_ref()?.is_last))),
    ("rows_changed", ColumnAccessor::Text(|r| r.rows_changed.as_deref())),
    ("flow_source", ColumnAccessor::Text(|r| Some(&r.flow.as_ref()?.source))),
    ("flow_target", ColumnAccessor::Text(|r| Some(&r.flow.as_ref()?.target))),
    ("labels", ColumnAccessor::Text(|r| r.labels.as_deref())),
];

/// The column that holds the canonical bytes.
pub const RECORD_COLUMN: &str = "record";
/// The column that lists the columns that a statement used.
pub const ACCESS_COLUMN: &str = "access";

/// The column that holds the time at which the lake committed a record, by the lake's clock.
pub const RECEIVED_COLUMN: &str = "received_at";

fn access_struct_fields() -> Fields {
    let text = |name| Field::new(name, DataType::Utf8, true);
    Fields::from(vec![
        text("schema_name"),
        text("relation_name"),
        text("column_name"),
        text("operation"),
        text("tag"),
        Field::new("masked", DataType::Boolean, true),
    ])
}

fn access_list_element_field() -> Field {
    Field::new("element", DataType::Struct(access_struct_fields()), true)
}

impl ColumnAccessor {
    fn data_type(&self) -> DataType {
        match self {
            Self::Text(_) => DataType::Utf8,
            Self::Integer(_) => DataType::Int64,
            Self::Flag(_) => DataType::Boolean,
            Self::Bytes(_) => DataType::Binary,
            Self::Time(_) => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            Self::Access => DataType::List(Arc::new(access_list_element_field())),
        }
    }

    fn build_array(&self, rows: &[RecordRow]) -> ArrayRef {
        match self {
            Self::Text(get) => Arc::new(rows.iter().map(get).collect::<StringArray>()),
            Self::Integer(get) => Arc::new(rows.iter().map(get).collect::<Int64Array>()),
            Self::Flag(get) => Arc::new(rows.iter().map(get).collect::<BooleanArray>()),
            Self::Bytes(get) => Arc::new(rows.iter().map(get).collect::<BinaryArray>()),
            Self::Time(get) => {
                let times: TimestampMicrosecondArray = rows.iter().map(get).collect();
                Arc::new(times.with_timezone("UTC"))
            }
            Self::Access => build_column_access_array(rows),
        }
    }
}

/// The schema of the `records` table.
#[must_use]
pub fn schema() -> SchemaRef {
    let fields = COLUMNS.iter().map(|(name, column)| Field::new(*name, column.data_type(), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// The rows as one batch of [`schema`].
pub fn to_batch(rows: &[RecordRow]) -> Result<RecordBatch, ArrowError> {
    let arrays = COLUMNS.iter().map(|(_, column)| column.build_array(rows)).collect();
    RecordBatch::try_new(schema(), arrays)
}

fn build_column_access_array(rows: &[RecordRow]) -> ArrayRef {
    let structs = StructBuilder::from_fields(access_struct_fields(), rows.len());
    let mut lists = ListBuilder::new(structs).with_field(access_list_element_field());
    for row in rows {
        for access in row.access.iter().flatten() {
            append_column_access(lists.values(), access);
        }
        lists.append(row.access.is_some());
    }
    Arc::new(lists.finish())
}

fn append_column_access(builder: &mut StructBuilder, access: &ColumnAccessRow) {
    let texts = [
        Some(access.schema_name.as_str()),
        Some(access.relation_name.as_str()),
        Some(access.column_name.as_str()),
        Some(access.operation),
        access.tag.as_deref(),
    ];
    for (index, text) in texts.into_iter().enumerate() {
        if let Some(field) = builder.field_builder::<StringBuilder>(index) {
            field.append_option(text);
        }
    }
    if let Some(field) = builder.field_builder::<BooleanBuilder>(texts.len()) {
        field.append_value(access.masked);
    }
    builder.append(true);
}
