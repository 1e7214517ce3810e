//! Tests of the size limit of results.

use serde_json::json;
use writ_edge_mcp::{LIST_CHARS_MAX, ResultRows};

fn result(columns: usize, rows: usize, value: &str) -> ResultRows {
    let mut result = ResultRows::default();
    result.set_columns((0..columns).map(|n| format!("column_with_a_long_name_{n}")).collect());
    for _ in 0..rows {
        if result.has_room_for_rows() {
            result.add_row(vec![json!(value); columns]);
        }
    }
    (0..9).for_each(|_| result.add_notice(value));
    result
}

#[test]
fn large_result_is_truncated_to_the_size_limit_and_flagged() {
    let quotes = "\"".repeat(40_000);
    let controls = "\u{1}".repeat(300);
    for (columns, rows, value) in
        [(1, 600, "x"), (5, 200, "text"), (1, 1, &quotes), (1_600, 2, &controls)]
    {
        let result = result(columns, rows, value);
        let output = result.to_output().0;
        let whole =
            json!({ "content": [{ "text": output.to_string() }], "structuredContent": output });
        let size = whole.to_string().chars().count();
        assert!(size <= LIST_CHARS_MAX + 1_000, "{columns} columns: {size}");
        assert!(!output["rows"].as_array().expect("rows").is_empty(), "{columns} columns");
        assert_eq!(result.truncated, value != "text", "{columns} columns");
    }
}
