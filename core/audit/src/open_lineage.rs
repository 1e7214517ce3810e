//! Describes runs as [OpenLineage](https://openlineage.io) events, version 2-0-2.
//!
//! A run has a `START` event, a `RUNNING` event for each statement with flows of sensitive data, and one that ends it. Consumers
//! add up the events of a run, so a flow that reaches the lake after the run's end is not lost.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use writ_model::crypto::Sha256;

const PRODUCER: &str = concat!("urn:writ:", env!("CARGO_PKG_VERSION"));
const EVENT_SCHEMA: &str = "https://openlineage.io/spec/2-0-2/OpenLineage.json#/$defs/RunEvent";
const RUN_FACET_SCHEMA: &str = "https://openlineage.io/spec/2-0-2/OpenLineage.json#/$defs/RunFacet";
const COLUMN_LINEAGE_SCHEMA: &str = "https://openlineage.io/spec/facets/1-2-0/ColumnLineageDatasetFacet.json#/$defs/ColumnLineageDatasetFacet";

/// Selects the starts, the flows and the ends of runs. The first column orders them.
pub const RUN_EVENTS_SQL: &str = r#"
SELECT lake_index, event, to_char(time, 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"') AS time, run_id, job, actor_user, environment, database,
  statement_id, kind, flow_source, flow_target, labels
FROM (
  SELECT lake_index, 'START' AS event, time, run_id, job, actor_user, environment, '' AS database, '' AS statement_id, '' AS kind,
    '' AS flow_source, '' AS flow_target, labels
  FROM runs
  UNION ALL
  SELECT end_index, CASE status WHEN 'succeeded' THEN 'COMPLETE' WHEN 'failed' THEN 'FAIL' ELSE 'ABORT' END, ended_at, run_id, job,
    actor_user, environment, '', '', '', '', '', labels
  FROM runs WHERE ended_at IS NOT NULL
  UNION ALL
  SELECT lake_index, 'RUNNING', time, run_id, job, actor_user, environment, database, statement_id, kind, flow_source, flow_target, ''
  FROM flows WHERE run_id IS NOT NULL
) events"#;

fn text<'r>(row: &'r Value, column: &str) -> &'r str {
    row.get(column).and_then(Value::as_str).unwrap_or_default()
}

/// Converts rows of [`RUN_EVENTS_SQL`], as JSON objects of texts. Returns each event with the lake index of its last row.
#[must_use]
pub fn events_from_rows(rows: &[Value]) -> Vec<(i64, Value)> {
    let is_same_statement = |a: &Value, b: &Value| {
        text(a, "event") == "RUNNING" && text(a, "statement_id") == text(b, "statement_id")
    };
    let event = |rows: &[Value]| {
        let last = rows.last()?;
        Some((text(last, "lake_index").parse().ok()?, build_event(last, rows)))
    };
    rows.chunk_by(is_same_statement).filter_map(event).collect()
}

fn build_event(last: &Value, rows: &[Value]) -> Value {
    let namespace = format!("writ://{}", text(last, "environment"));
    let dataset_and_field = |row: &Value, end: &str| {
        let name = text(row, end);
        if name.starts_with("job ") {
            return None;
        }
        let (table, column) = name.rsplit_once('.')?;
        Some((format!("{}.{table}", text(row, "database")), column.to_owned()))
    };

    // Only SQL shows which column fills which. A program's reads and writes are plain inputs and outputs.
    let mut inputs = BTreeSet::new();
    let mut outputs: BTreeMap<String, BTreeMap<String, Vec<Value>>> = BTreeMap::new();
    for row in rows {
        let source = dataset_and_field(row, "flow_source");
        inputs.extend(source.iter().map(|(dataset, _)| dataset.clone()));

        let Some((dataset, field)) = dataset_and_field(row, "flow_target") else { continue };
        let fields = outputs.entry(dataset).or_default();
        if let Some((name, input)) = source {
            fields
                .entry(field)
                .or_default()
                .push(json!({ "namespace": namespace, "name": name, "field": input }));
        }
    }

    let output = |(name, fields): (String, BTreeMap<String, Vec<Value>>)| {
        if fields.is_empty() {
            return json!({ "namespace": namespace, "name": name });
        }
        let fields: BTreeMap<_, _> = fields
            .into_iter()
            .map(|(field, inputs)| (field, json!({ "inputFields": inputs })))
            .collect();
        let lineage =
            json!({ "_producer": PRODUCER, "_schemaURL": COLUMN_LINEAGE_SCHEMA, "fields": fields });
        json!({ "namespace": namespace, "name": name, "facets": { "columnLineage": lineage } })
    };
    json!({
        "eventType": text(last, "event"),
        "eventTime": text(last, "time"),
        "producer": PRODUCER,
        "schemaURL": EVENT_SCHEMA,
        "job": { "namespace": namespace, "name": text(last, "job") },
        "run": describe_run(last),
        "inputs": Vec::from_iter(inputs.iter().map(|name| json!({ "namespace": namespace, "name": name }))),
        "outputs": Vec::from_iter(outputs.into_iter().map(output)),
    })
}

fn describe_run(row: &Value) -> Value {
    let id = text(row, "run_id");
    if text(row, "event") == "RUNNING" {
        return json!({ "runId": run_uuid(id) });
    }

    let labels: Value = serde_json::from_str(text(row, "labels")).unwrap_or_else(|_| json!({}));
    let facet = json!({
        "_producer": PRODUCER, "_schemaURL": RUN_FACET_SCHEMA, "id": id, "principal": text(row, "actor_user"), "labels": labels,
    });
    json!({ "runId": run_uuid(id), "facets": { "writ_run": facet } })
}

/// Derives a UUID of version 8 from a run's ID, because OpenLineage requires one (RFC 9562, appendix B.2).
fn run_uuid(id: &str) -> String {
    let digest = Sha256::digest(id)
        .into_iter()
        .take(16)
        .fold(0_u128, |bits, byte| bits << 8 | u128::from(byte));
    let bits = digest & !(0xf << 76 | 0x3 << 62) | 0x8 << 76 | 0x2 << 62;

    let mut uuid = format!("{bits:032x}");
    for position in [20, 16, 12, 8] {
        uuid.insert(position, '-');
    }
    uuid
}
