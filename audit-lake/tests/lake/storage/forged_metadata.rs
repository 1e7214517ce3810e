//! Tests that forged statistics are detected like an edited record (L2). Readers rely on the
//! statistics in the log and the files to skip data.

use std::sync::Arc;

use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};
use writ_audit_lake::verify::Finding;

use crate::storage::tamper::{
    forge_log, lake, read_batch, replace_column, verify_lake, write_batch,
};
use crate::support::files::{Files, filled_lake, parquet_files, query};
use crate::support::source::{Source, outcome};

/// Replaces `from` with the equally long `to` in a file's metadata, and leaves its rows unchanged.
fn edit_statistics(path: &std::path::Path, from: &str, to: &str) -> usize {
    assert_eq!(from.len(), to.len());
    let mut bytes = std::fs::read(path).expect("file");
    let file = std::fs::File::open(path).expect("file");
    let metadata =
        ParquetRecordBatchReaderBuilder::try_new(file).expect("parquet").metadata().clone();
    let columns = metadata.row_groups().iter().flat_map(|group| group.columns());
    let end = columns.map(|column| column.byte_range()).map(|(start, length)| start + length).max();
    let end = usize::try_from(end.expect("columns")).expect("small");
    let places: Vec<usize> = (end..bytes.len() - from.len())
        .filter(|at| bytes[*at..].starts_with(from.as_bytes()))
        .collect();
    for at in &places {
        bytes[*at..*at + to.len()].copy_from_slice(to.as_bytes());
    }
    std::fs::write(path, bytes).expect("written");
    places.len()
}

#[tokio::test]
async fn forged_statistics_that_hide_a_principal_are_reported() {
    let files = lake().await;
    for path in parquet_files(&files.lake()) {
        assert!(
            edit_statistics(&path, "agent:copilot", "agent:!!!!!!!") >= 2,
            "smallest and largest"
        );
    }
    forge_log(&files, |_, _| ());
    let opened = files.open().await;
    let hidden =
        query(&opened, "SELECT count(*) FROM records WHERE principal = 'agent:copilot'").await;
    assert_eq!(hidden, ["0"], "queries believe it");
    opened.close().await.expect("closed");
    let findings = verify_lake(&files).findings;
    let named = |finding: &&Finding| match finding {
        Finding::FileAltered { reason, .. } => reason.contains("statistics of column `principal`"),
        _ => false,
    };
    assert_eq!(findings.iter().filter(named).count(), 3, "{findings:?}");
}

#[tokio::test]
async fn forged_file_or_table_metadata_in_commits_is_reported() {
    let stats = json!({ "numRecords": 4, "minValues": { "principal": "a" }, "maxValues": { "principal": "b" } });
    type Edit = Box<dyn Fn(&mut Value)>;
    let add = |field: &'static str, value: Value| -> Edit {
        Box::new(move |action| {
            if let Some(add) = action.get_mut("add") {
                add[field] = value.clone();
            }
        })
    };
    let table = |field: &'static str, value: Value| -> Edit {
        Box::new(move |action| {
            if let Some(metadata) = action.get_mut("metaData") {
                metadata[field] = value.clone();
            }
        })
    };
    let without_text: Edit = Box::new(|action| {
        if let Some(metadata) = action.get_mut("metaData") {
            let text = metadata["schemaString"].as_str().expect("a schema");
            let mut schema: Value = serde_json::from_str(text).expect("json");
            let fields = schema["fields"].as_array_mut().expect("fields");
            fields.retain(|field| field["name"] != "statement_text");
            metadata["schemaString"] = schema.to_string().into();
        }
    });
    let edits = [
        add("stats", stats.to_string().into()),
        add("partitionValues", json!({ "principal": "user:ada" })),
        add("baseRowId", json!(7)),
        table("partitionColumns", json!(["principal"])),
        table(
            "configuration",
            json!({ "writ.format_version": "1", "delta.columnMapping.mode": "name" }),
        ),
        without_text,
    ];
    for (number, edit) in edits.iter().enumerate() {
        let files = lake().await;
        forge_log(&files, |_, action| edit(action));
        let findings = verify_lake(&files).findings;
        let named = |finding: &Finding| matches!(finding, Finding::CommitDamaged { .. });
        assert!(!findings.is_empty() && findings.iter().all(named), "edit {number}: {findings:?}");
    }
}

/// Two parsers may read different values from JSON with a duplicate field.
#[tokio::test]
async fn duplicate_json_field_in_a_commit_is_reported() {
    let files = lake().await;
    let log = files.lake().join("records/_delta_log/00000000000000000003.json");
    let text = std::fs::read_to_string(&log).expect("commit");
    let twice = text.replacen(
        "\"partitionValues\":{}",
        "\"partitionValues\":{\"a\":\"b\"},\"partitionValues\":{}",
        1,
    );
    assert_ne!(text, twice);
    std::fs::write(&log, twice).expect("written");
    let findings = verify_lake(&files).findings;
    assert!(
        matches!(&findings[..], [Finding::CommitDamaged { version: 3, .. }, ..]),
        "{findings:?}"
    );
}

#[tokio::test]
async fn only_the_clamped_value_of_an_extreme_timestamp_is_accepted() {
    let records = vec![Source::new("edge-1").next_at(i64::MAX, outcome("st-1", None))];
    let files: Files = filled_lake(vec![("edge-1", records)]).await;
    let path = &parquet_files(&files.lake())[0];
    let set = |at: i64| {
        let times = TimestampMicrosecondArray::from(vec![at]).with_timezone("UTC");
        let times: ArrayRef = Arc::new(times);
        write_batch(path, &replace_column(&read_batch(path), "at", times));
        forge_log(&files, |_, _| ());
        verify_lake(&files)
    };
    let report = verify_lake(&files);
    assert!(report.is_intact(), "{report}");
    assert!(!set(i64::MAX).is_intact());
    assert!(!set(7).is_intact());
}
