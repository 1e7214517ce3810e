//! Delta log checkpoints, which list all files of the table for external readers. The lake itself
//! uses its snapshots instead.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema};
use arrow::error::ArrowError;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};
use writ_node::atomic_file::{self, FileAccess};

use crate::delta::log::DeltaLog;
use crate::delta::table::file_error;
use crate::delta::{actions, log};
use crate::error::StoreError;
use crate::records::data_files;

/// The number of actions per written batch.
const ACTIONS_PER_BATCH: usize = 1_024;
/// The suffix after the version in a checkpoint's name.
const FILE_SUFFIX: &str = ".checkpoint.parquet";
/// The file that points to the newest checkpoint.
pub(crate) const LAST_CHECKPOINT_FILE: &str = "_last_checkpoint";

fn checkpoint_path(table: &Path, version: u64) -> PathBuf {
    table.join(log::DIRECTORY).join(format!("{version:020}{FILE_SUFFIX}"))
}

/// Returns the commit version in a checkpoint's file name.
pub(crate) fn version_from_name(name: &str) -> Option<u64> {
    name.strip_suffix(FILE_SUFFIX)?.parse().ok()
}

/// Returns true if `name` is that of a checkpoint or of `_last_checkpoint`. Does not check the
/// contents.
pub(crate) fn is_checkpoint_file(name: &str) -> bool {
    name == LAST_CHECKPOINT_FILE || version_from_name(name).is_some()
}

/// The columns of a checkpoint, by "Checkpoint Schema" in Delta's PROTOCOL.md: one for each kind of action.
fn schema() -> Schema {
    // Each row holds one action and leaves the other columns null.
    const NULLABLE: bool = true;
    const SORTED_KEYS: bool = false;
    fn text(name: &str) -> Field {
        Field::new(name, DataType::Utf8, NULLABLE)
    }
    fn long(name: &str) -> Field {
        Field::new(name, DataType::Int64, NULLABLE)
    }
    fn text_map(name: &str) -> Field {
        let key = Field::new("key", DataType::Utf8, !NULLABLE);
        Field::new_map(name, "key_value", key, text("value"), SORTED_KEYS, NULLABLE)
    }

    let data_change = Field::new("dataChange", DataType::Boolean, NULLABLE);
    let txn = vec![text("appId"), long("version")];
    let add = vec![
        text("path"),
        text_map("partitionValues"),
        long("size"),
        long("modificationTime"),
        data_change.clone(),
        text("stats"),
        text_map("tags"),
    ];
    let remove = vec![text("path"), long("deletionTimestamp"), data_change];

    let metadata = vec![
        text("id"),
        text("name"),
        text("description"),
        text("schemaString"),
        Field::new_struct("format", vec![text("provider"), text_map("options")], NULLABLE),
        Field::new_list("partitionColumns", text("element"), NULLABLE),
        long("createdTime"),
        text_map("configuration"),
    ];
    let protocol = vec![
        Field::new("minReaderVersion", DataType::Int32, NULLABLE),
        Field::new("minWriterVersion", DataType::Int32, NULLABLE),
    ];

    Schema::new(vec![
        Field::new_struct("txn", txn, NULLABLE),
        Field::new_struct("add", add, NULLABLE),
        Field::new_struct("remove", remove, NULLABLE),
        Field::new_struct("metaData", metadata, NULLABLE),
        Field::new_struct("protocol", protocol, NULLABLE),
    ])
}

fn to_batches(
    actions: &[Value],
) -> Result<impl Iterator<Item = Result<RecordBatch, StoreError>>, StoreError> {
    let mut decoder = arrow::json::ReaderBuilder::new(Arc::new(schema())).build_decoder()?;
    Ok(actions.chunks(ACTIONS_PER_BATCH).filter_map(move |actions| {
        let rows: Result<_, ArrowError> = decoder.serialize(actions).and_then(|()| decoder.flush());
        rows.map_err(StoreError::from).transpose()
    }))
}

/// Returns the name and the bytes of a checkpoint with these actions.
pub(crate) fn encode(version: u64, actions: &[Value]) -> Result<(String, Vec<u8>), StoreError> {
    let mut writer = ArrowWriter::try_new(Vec::new(), Arc::new(schema()), None)?;
    for batch in to_batches(actions)? {
        writer.write(&batch?)?;
    }
    Ok((format!("{version:020}{FILE_SUFFIX}"), writer.into_inner()?))
}

/// Writes a checkpoint of `log`, with the timestamp `millis`.
///
/// It has no tombstones. `deltalake` would keep one for each removed file for a week, about a
/// million in all. Only vacuum needs them, and the lake removes files itself.
pub(crate) fn create(table: &Path, log: &DeltaLog, millis: i64) -> Result<(), StoreError> {
    let mut all = vec![
        json!({ "protocol": actions::protocol_action() }),
        json!({ "metaData": log.metadata }),
    ];
    let heads = log.position.heads.iter();
    all.extend(
        heads.map(|(source, head)| json!({ "txn": { "appId": source, "version": head.seq } })),
    );
    all.extend(log.files.values().map(|listed| actions::build_add_action(listed, millis, false)));
    let whole = checkpoint_path(table, log.version);
    let directory = table.join(log::DIRECTORY);
    let beside = directory.join("checkpoint.tmp");
    // An interruption may have left one.
    let _none = std::fs::remove_file(&beside);
    data_files::write_batches(&beside, Arc::new(schema()), all.len() as u64, to_batches(&all)?)?;
    atomic_file::rename(&beside, &whole).map_err(file_error(&whole))?;
    let newest = json!({ "version": log.version, "size": all.len() }).to_string();
    atomic_file::write(&directory.join(LAST_CHECKPOINT_FILE), newest.as_bytes(), FileAccess::Shared)
        .map_err(file_error(&directory))
}

/// Returns true if a checkpoint exists for this commit.
pub(crate) fn exists(table: &Path, version: u64) -> bool {
    checkpoint_path(table, version).exists()
}

/// Removes the commits and checkpoints before `version`, whose checkpoint supersedes them.
pub(crate) fn prune_log_before(table: &Path, version: u64) -> std::io::Result<()> {
    let directory = table.join(log::DIRECTORY);
    // Remove in order, so that a crash leaves no gap.
    for name in log::sorted_file_names(&directory)? {
        if log::version_from_name(&name)
            .or_else(|| version_from_name(&name))
            .is_some_and(|old| old < version)
        {
            std::fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}

/// Checks that the checkpoint of `log`'s last commit, if there is one, agrees with the commits. The
/// error is the checkpoint's file name.
pub(crate) fn check_against_log(table: &Path, log: &DeltaLog) -> Result<(), String> {
    let path = checkpoint_path(table, log.version);
    if !path.exists() || read_rows(&path).is_some_and(|rows| rows_match_log(&rows, log)) {
        return Ok(());
    }
    Err(format!("{:020}{FILE_SUFFIX}", log.version))
}

/// Returns the rows of the checkpoint at `path`, or `None` if it is unreadable.
fn read_rows(path: &Path) -> Option<Vec<Value>> {
    let file = std::fs::File::open(path).ok()?;
    let rows = ParquetRecordBatchReaderBuilder::try_new(file).ok()?.build().ok()?;
    let mut json = arrow::json::LineDelimitedWriter::new(Vec::new());
    for batch in rows {
        json.write(&batch.ok()?).ok()?;
    }
    json.finish().ok()?;
    let json = json.into_inner();
    serde_json::Deserializer::from_slice(&json).into_iter().collect::<Result<_, _>>().ok()
}

/// Returns true if every action in `rows` follows from `log`, and none is repeated or missing.
fn rows_match_log(rows: &[Value], log: &DeltaLog) -> bool {
    let mut seen = BTreeSet::new();
    for (kind, action) in rows.iter().filter_map(Value::as_object).flatten() {
        let text = |field: &str| action[field].as_str().unwrap_or_default();
        let (is_valid, name) = match kind.as_str() {
            "add" => (is_add_for_visible_file(action, log), text("path")),
            "txn" => {
                let head = log.position.heads.get(text("appId"));
                (head.is_some_and(|head| action["version"] == head.seq), text("appId"))
            }
            "protocol" => (*action == actions::protocol_action(), ""),
            "metaData" => (is_json_equal_ignoring_empty(action, &log.metadata), ""),
            _ => return false,
        };

        if !is_valid || !seen.insert((kind, name)) {
            return false;
        }
    }

    // There is one `protocol` action and one `metaData` action.
    seen.len() == log.files.len() + log.position.heads.len() + 2
}

/// Returns true if `add` is the action that the lake writes for one of the visible files.
fn is_add_for_visible_file(add: &Value, log: &DeltaLog) -> bool {
    let listed = actions::parse_add_action(add).ok();
    listed.and_then(|listed| log.files.get(&listed.file.first)).is_some_and(|known| {
        let millis = actions::action_timestamp(add, "modificationTime");
        is_json_equal_ignoring_empty(
            add,
            &actions::build_add_action(known, millis, add["dataChange"] == true)["add"],
        )
    })
}

/// Compares two JSON values. A missing field equals null and an empty object, as it does in Parquet.
fn is_json_equal_ignoring_empty(one: &Value, other: &Value) -> bool {
    let is_empty = |value: &Value| value.is_null() || *value == json!({});
    match (one.as_object(), other.as_object()) {
        (Some(first), Some(second)) => first
            .keys()
            .chain(second.keys())
            .all(|field| is_json_equal_ignoring_empty(&one[field], &other[field])),
        _ => one == other || is_empty(one) && is_empty(other),
    }
}
