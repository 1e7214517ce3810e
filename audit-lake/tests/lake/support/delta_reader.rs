//! Reads the lake's table with delta-rs, to check that other programs can use it.

use std::path::Path;
use std::process::Command;

/// A table as delta-rs reports it.
#[derive(serde::Deserialize)]
pub struct DeltaSummary {
    pub files: usize,
    pub rows: usize,
    pub columns: Vec<String>,
}

/// Reads the `records` table of the lake in the directory `lake`.
pub fn read_with_delta_rs(lake: &Path) -> DeltaSummary {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/read-delta-table");
    let output = Command::new(script).arg(lake.join("records")).output().expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("a summary in JSON")
}
