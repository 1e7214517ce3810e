//! Checkpoints of the table's log as Delta has them: all files of the table in one place, for programs that read the table without
//! the lake. The lake itself goes by its snapshots.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use arrow::error::ArrowError;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};

use crate::error::StoreError;
use crate::log::{self, Log};
use crate::table::{file_error, sync};
use crate::{actions, data_files};

/// So many actions are written at once.
const ACTIONS_AT_ONCE: usize = 1_024;
/// What comes after the version in a checkpoint's name.
const ENDING: &str = ".checkpoint.parquet";
/// Says which checkpoint is the newest.
pub(crate) const NEWEST: &str = "_last_checkpoint";

fn path(table: &Path, version: u64) -> PathBuf {
    table.join(log::DIRECTORY).join(format!("{version:020}{ENDING}"))
}

/// After which commit a checkpoint was made, by its name.
pub(crate) fn version_of(name: &str) -> Option<u64> {
    name.strip_suffix(ENDING)?.parse().ok()
}

/// Whether a file of the table's log is a checkpoint or says which is the newest. What it says is another question.
pub(crate) fn is_one(name: &str) -> bool {
    name == NEWEST || version_of(name).is_some()
}

/// The columns of a checkpoint, by "Checkpoint Schema" in Delta's PROTOCOL.md: one for each kind of action.
fn schema() -> Schema {
    let field = |name: &str, kind| Field::new(name, kind, true);
    let (text, long) = (|name| field(name, DataType::Utf8), |name| field(name, DataType::Int64));
    let map = |name| {
        let key = Field::new("key", DataType::Utf8, false);
        Field::new_map(name, "key_value", key, text("value"), false, true)
    };
    let of = |name, fields: Vec<Field>| Field::new_struct(name, fields, true);
    let change = || field("dataChange", DataType::Boolean);
    let versions =
        ["minReaderVersion", "minWriterVersion"].map(|name| field(name, DataType::Int32));
    let mut table: Vec<Field> = ["id", "name", "description", "schemaString"].map(text).into();
    table.extend([
        of("format", vec![text("provider"), map("options")]),
        Field::new_list("partitionColumns", text("element"), true),
        long("createdTime"),
        map("configuration"),
    ]);
    let mut add = vec![text("path"), map("partitionValues"), long("size")];
    add.extend([long("modificationTime"), change(), text("stats"), map("tags")]);
    Schema::new(vec![
        of("txn", vec![text("appId"), long("version")]),
        of("add", add),
        of("remove", vec![text("path"), long("deletionTimestamp"), change()]),
        of("metaData", table),
        of("protocol", versions.into()),
    ])
}

/// Makes the checkpoint of the table as `log` says it is, at a time in milliseconds. It names no file that went: the library's would
/// name each for a week, which are a million, and only for programs that remove such files. The lake does that itself.
pub(crate) fn create(table: &Path, log: &Log, millis: i64) -> Result<(), StoreError> {
    let mut all =
        vec![json!({ "protocol": actions::protocol() }), json!({ "metaData": log.metadata })];
    let heads = log.position.heads.iter();
    all.extend(
        heads.map(|(source, head)| json!({ "txn": { "appId": source, "version": head.seq } })),
    );
    all.extend(log.files.values().map(|listed| actions::add(listed, millis, false)));
    let schema = Arc::new(schema());
    let mut decoder = arrow::json::ReaderBuilder::new(Arc::clone(&schema)).build_decoder()?;
    let rows = all.chunks(ACTIONS_AT_ONCE).filter_map(|actions| {
        let rows: Result<_, ArrowError> = decoder.serialize(actions).and_then(|()| decoder.flush());
        rows.map_err(StoreError::from).transpose()
    });
    let (whole, directory) = (path(table, log.version), table.join(log::DIRECTORY));
    let beside = directory.join("checkpoint.tmp");
    // An interruption may have left one.
    let _none = std::fs::remove_file(&beside);
    data_files::write_parts(&beside, schema, all.len() as u64, rows)?;
    std::fs::rename(&beside, &whole).map_err(file_error(&whole))?;
    sync(&directory)?;
    let newest = json!({ "version": log.version, "size": all.len() }).to_string();
    std::fs::write(&beside, newest).map_err(file_error(&beside))?;
    sync(&beside)?;
    std::fs::rename(&beside, directory.join(NEWEST)).map_err(file_error(&beside))?;
    sync(&directory)
}

/// Whether there is one for this commit.
pub(crate) fn exists(table: &Path, version: u64) -> bool {
    path(table, version).exists()
}

/// Removes what the log has from before `version`: its checkpoint stands for that.
pub(crate) fn remove_before(table: &Path, version: u64) -> std::io::Result<()> {
    let directory = table.join(log::DIRECTORY);
    // In their order, so that what is left by an interruption has no hole.
    for name in log::names(&directory)? {
        if log::version_of(&name).or_else(|| version_of(&name)).is_some_and(|old| old < version) {
            std::fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}

/// Whether the checkpoint after `log`'s last commit, where there is one, says what the commits say. An error: its name.
pub(crate) fn check(table: &Path, log: &Log) -> Result<(), String> {
    let path = path(table, log.version);
    if !path.exists() || says(&path, log).is_some_and(|says| says) {
        return Ok(());
    }
    Err(format!("{:020}{ENDING}", log.version))
}

/// `None`: it cannot be read.
fn says(path: &Path, log: &Log) -> Option<bool> {
    let file = std::fs::File::open(path).ok()?;
    let rows = ParquetRecordBatchReaderBuilder::try_new(file).ok()?.build().ok()?;
    let mut json = arrow::json::LineDelimitedWriter::new(Vec::new());
    for batch in rows {
        json.write(&batch.ok()?).ok()?;
    }
    json.finish().ok()?;
    let (mut files, mut is_table) = (BTreeSet::new(), false);
    for line in json.into_inner().split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let action: Value = serde_json::from_slice(line).ok()?;
        if let Some(add) = action.get("add") {
            let listed = actions::data_file(add, log.schema).ok()?;
            let known = log.files.get(&listed.file.first)?;
            let written = actions::add(known, actions::moment(add, "modificationTime"), false);
            let differs = |field: &str| {
                let none = |value: &Value| value.is_null() || *value == serde_json::json!({});
                let (found, written) = (&add[field], &written["add"][field]);
                found != written && !(none(found) && none(written)) && field != "dataChange"
            };
            let mut fields = add.as_object()?.keys().chain(written["add"].as_object()?.keys());
            if !files.insert(listed.file.first) || fields.any(|field| differs(field)) {
                return Some(false);
            }
        } else if let Some(metadata) = action.get("metaData") {
            is_table = actions::version_of(metadata).ok()? == log.schema;
        }
    }
    Some(is_table && files.len() == log.files.len())
}
