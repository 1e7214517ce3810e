//! Builds Delta log actions, and checks that stored actions are exactly as the lake writes them.
//! Readers trust every field of an action.

use arrow::datatypes::{DataType, Fields, TimeUnit};
use arrow::error::ArrowError;
use serde_json::{Value, json};

use crate::delta::format;
use crate::delta::log::CommittedFile;
use crate::delta::table::{DataFile, LakePosition};
use crate::records::columns;
use crate::records::data_files::parse_index_range_from_name;

/// The tag of an add action that holds the file's SHA-256.
pub(crate) const SHA256_TAG: &str = "writ.sha256";
/// The tag of an add action that holds the total length of the canonical bytes of the file's
/// records.
pub(crate) const RECORD_BYTES_TAG: &str = "writ.record_bytes";
/// The tag of an add action that holds the sizes of the file's long values, if it has any.
const LONG_VALUE_SIZES_TAG: &str = "writ.long_value_sizes";

/// Returns the add action that makes a file visible.
pub(crate) fn build_add_action(listed: &CommittedFile, millis: i64, data_change: bool) -> Value {
    let CommittedFile { file, sha256 } = listed;
    let mut tags = json!({ SHA256_TAG: sha256, RECORD_BYTES_TAG: file.record_bytes.to_string() });
    if !file.long_values.is_empty() {
        tags[LONG_VALUE_SIZES_TAG] = file.long_values.to_string().into();
    }
    json!({ "add": {
        "path": file.path,
        "partitionValues": {},
        "size": file.size_bytes,
        "modificationTime": millis,
        "dataChange": data_change,
        "stats": json!({ "numRecords": file.count }).to_string(),
        "tags": tags,
    } })
}

/// Returns the remove action for a file. `data_change` is true if its records leave the table too.
pub(crate) fn build_remove_action(file: &DataFile, millis: i64, data_change: bool) -> Value {
    json!({ "remove": {
        "path": file.path,
        "deletionTimestamp": millis,
        "dataChange": data_change,
        "extendedFileMetadata": true,
        "partitionValues": {},
        "size": file.size_bytes,
    } })
}

/// Returns the protocol action, which requires only the basic Delta reader and writer features.
pub(crate) fn protocol_action() -> Value {
    json!({ "minReaderVersion": 1, "minWriterVersion": 2 })
}

/// Returns the Delta schema of the table.
fn delta_schema() -> Result<Value, ArrowError> {
    to_delta_struct_type(columns::schema().fields())
}

/// Returns a Delta schema with these columns.
pub(crate) fn to_delta_struct_type(fields: &Fields) -> Result<Value, ArrowError> {
    let fields = fields.iter().map(|field| {
        Ok(json!({
            "name": field.name(),
            "type": delta_type(field.data_type())?,
            "nullable": field.is_nullable(),
            "metadata": {},
        }))
    });
    Ok(json!({ "type": "struct", "fields": fields.collect::<Result<Vec<_>, ArrowError>>()? }))
}

/// Returns a type in the Delta protocol's "Schema Serialization Format".
fn delta_type(data_type: &DataType) -> Result<Value, ArrowError> {
    Ok(match data_type {
        DataType::Utf8 => "string".into(),
        DataType::Int64 => "long".into(),
        DataType::Boolean => "boolean".into(),
        DataType::Binary => "binary".into(),
        DataType::Timestamp(TimeUnit::Microsecond, Some(_)) => "timestamp".into(),
        DataType::Struct(fields) => to_delta_struct_type(fields)?,
        DataType::List(item) => json!({
            "type": "array",
            "elementType": delta_type(item.data_type())?,
            "containsNull": item.is_nullable(),
        }),
        other => return Err(ArrowError::SchemaError(format!("no Delta type for {other}"))),
    })
}

/// Returns the actions of commit 0, which creates an empty table.
pub(crate) fn create_table_actions(id: &str, millis: i64) -> Result<[Value; 3], ArrowError> {
    let metadata = json!({
        "id": id,
        "name": "records",
        "description": "Audit records of Writ",
        "format": { "provider": "parquet", "options": {} },
        "partitionColumns": [],
        "createdTime": millis,
        "configuration": format::table_properties(),
        "schemaString": delta_schema()?.to_string(),
    });
    Ok([
        json!({ "commitInfo": { "timestamp": millis, "operation": "CREATE TABLE" } }),
        json!({ "protocol": protocol_action() }),
        json!({ "metaData": metadata }),
    ])
}

/// Reads the actions of a commit's file.
pub(crate) fn parse_commit(bytes: &[u8]) -> Result<Vec<Value>, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    let action = |line: &str| {
        let action: Value = serde_json::from_str(line).map_err(|error| error.to_string())?;
        // Reject duplicate keys: some readers take the first, others the last.
        if byte_histogram(line) != byte_histogram(&action.to_string()) {
            return Err(
                "it has a duplicate field, or is not serialized as the lake writes it".to_owned()
            );
        }
        Ok(action)
    };
    text.lines().filter(|line| !line.is_empty()).map(action).collect()
}

/// Counts each byte value, ignoring white space. The result does not depend on the order of fields.
fn byte_histogram(text: &str) -> [usize; 256] {
    let mut counts = [0; 256];
    for byte in text.bytes().filter(|byte| !byte.is_ascii_whitespace()) {
        if let Some(count) = counts.get_mut(usize::from(byte)) {
            *count += 1;
        }
    }
    counts
}

/// Checks that an action equals the one the lake would write (L2). Readers trust every field,
/// including statistics and partition values.
pub(crate) fn check_matches_expected(found: &Value, written: &Value) -> Result<(), String> {
    if found == written {
        return Ok(());
    }
    let of = |value: &Value| value.as_object().cloned().unwrap_or_default();
    let found = of(found);
    let written = of(written);
    let differs = |key: &&String| found.get(*key) != written.get(*key);
    let field = found.keys().chain(written.keys()).find(differs).map_or("?", String::as_str);
    Err(format!("`{field}` of its file is not what the lake wrote"))
}

/// Returns an action's timestamp, the only field that a verifier cannot recompute.
pub(crate) fn action_timestamp(action: &Value, field: &str) -> i64 {
    action.get(field).and_then(Value::as_i64).unwrap_or_default()
}

/// Returns the action of this kind, if there is exactly one.
fn only_action_of_kind<'a>(actions: &'a [Value], kind: &str) -> Option<&'a Value> {
    let mut found = actions.iter().filter_map(|action| action.get(kind));
    let first = found.next()?;
    if found.next().is_some() {
        return None;
    }
    Some(first)
}

/// Fails if any action is of a kind that is not in `known`.
pub(crate) fn check_action_kinds(actions: &[Value], known: &[&str]) -> Result<(), String> {
    let kinds = actions.iter().filter_map(Value::as_object).flat_map(|action| action.keys());
    match kinds.into_iter().find(|kind| !known.contains(&kind.as_str())) {
        Some(foreign) => Err(format!("the lake never writes a `{foreign}` action there")),
        None => Ok(()),
    }
}

/// Returns the table metadata in the first commit.
pub(crate) fn metadata_in_first_commit(actions: &[Value]) -> Result<&Value, String> {
    check_action_kinds(actions, &["protocol", "metaData", "commitInfo"])?;
    let (Some(protocol), Some(metadata)) =
        (only_action_of_kind(actions, "protocol"), only_action_of_kind(actions, "metaData"))
    else {
        return Err("it must have exactly one protocol and one metaData action".to_owned());
    };
    check_matches_expected(protocol, &self::protocol_action())?;
    Ok(metadata)
}

/// Checks that the table metadata has the lake's columns and properties, and no partitions or
/// format options.
pub(crate) fn check_table_metadata(metadata: &Value) -> Result<(), String> {
    let of = |field: &str| metadata.get(field).cloned().unwrap_or_default();
    let plain = json!({
        "partitionColumns": [], "configuration": format::table_properties(),
        "format": { "provider": "parquet", "options": {} },
    });
    let found = json!({
        "partitionColumns": of("partitionColumns"), "configuration": of("configuration"),
        "format": of("format"),
    });
    check_matches_expected(&found, &plain)?;
    let found: Value = serde_json::from_str(of("schemaString").as_str().unwrap_or_default())
        .map_err(|error| format!("its schema: {error}"))?;
    if delta_schema().is_ok_and(|schema| schema == found) {
        Ok(())
    } else {
        Err("its schema is not the lake's".to_owned())
    }
}

/// Checks that each source's `txn` version equals its chain's sequence number. This makes appends
/// idempotent (L1).
pub(crate) fn check_txn_versions_match_heads(
    position: &LakePosition,
    actions: &[Value],
) -> Result<(), String> {
    let mut transactions: Vec<(&str, u64)> = actions
        .iter()
        .filter_map(|action| action.get("txn"))
        .filter_map(|txn| Some((txn.get("appId")?.as_str()?, txn.get("version")?.as_u64()?)))
        .collect();
    transactions.sort_unstable();
    let heads = position.heads.iter().map(|(source, head)| (source.as_str(), head.seq));
    if transactions.into_iter().eq(heads) {
        Ok(())
    } else {
        Err("its txn actions disagree with the lake position that it records".to_owned())
    }
}

/// Returns the file that an add action makes visible.
pub(crate) fn parse_add_action(add: &Value) -> Result<CommittedFile, String> {
    let path = add.get("path").and_then(Value::as_str).ok_or("its file has no path")?;
    let (first, count) = parse_index_range_from_name(path)
        .ok_or_else(|| format!("`{path}` is not a valid data file name"))?;
    if add.get("deletionVector").is_some_and(|vector| !vector.is_null()) {
        return Err("a deletion vector hides records of its file".to_owned());
    }

    let size_bytes = add.get("size").and_then(Value::as_u64).ok_or("its file has no size")?;
    let tag = |name: &str| add.get("tags")?.get(name)?.as_str();
    let sha256 = tag(SHA256_TAG).ok_or("its file has no SHA-256")?.to_owned();
    let record_bytes = tag(RECORD_BYTES_TAG).and_then(|bytes| bytes.parse().ok());
    let record_bytes = record_bytes.ok_or("its file has no size of its records")?;
    let long_values = tag(LONG_VALUE_SIZES_TAG)
        .and_then(|long_values| long_values.parse().ok())
        .unwrap_or_default();

    let file =
        DataFile { first, count, path: path.to_owned(), size_bytes, record_bytes, long_values };
    Ok(CommittedFile { file, sha256 })
}
