//! The inputs and output of the driver matrix. Each test case, or cell, prints one line of JSON.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::{Value, json};

/// Any error.
pub type Failed = Box<dyn std::error::Error + Send + Sync>;

/// The contents of `cells.json`.
pub struct Cells {
    /// Statements that run at the start of a session.
    pub setup: Vec<String>,
    /// Type names, each with sample values in text format.
    pub types: Vec<(String, Vec<String>)>,
    /// The name and SQL of each statement that must fail.
    pub errors: Vec<(String, String)>,
    /// The number of executions of a prepared statement.
    pub repeat_count: i32,
    /// The largest number of parameters in one statement.
    pub parameters: i32,
    /// A 5 MB string.
    pub large_text: String,
}

impl Cells {
    pub fn read(file: &str) -> Result<Self, Failed> {
        let read: Value = serde_json::from_str(&std::fs::read_to_string(file)?)?;
        let number = |name: &str| read[name].as_i64().unwrap_or_default();
        let pairs = |name: &str| read[name].as_object().cloned().unwrap_or_default().into_iter();
        Ok(Self {
            setup: texts(&read["setup"]),
            types: pairs("types").map(|(name, values)| (name, texts(&values))).collect(),
            errors: pairs("errors").map(|(name, value)| (name, text(&value))).collect(),
            repeat_count: i32::try_from(number("many"))?,
            parameters: i32::try_from(number("parameters"))?,
            large_text: "x漢".repeat(usize::try_from(number("big"))? / 4),
        })
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(text).collect()
}

/// Prints the result of a cell.
pub fn put(group: &str, cell: &str, result: Value) {
    println!("{}", json!({ "group": group, "cell": cell, "result": result }));
}

/// Prints that the driver does not support a cell.
pub fn unsupported(group: &str, cell: &str, why: &str) {
    println!("{}", json!({ "group": group, "cell": cell, "unsupported": why }));
}

/// Returns `bytes` as a hex string, or JSON null for SQL NULL.
pub fn hex(bytes: Option<&[u8]>) -> Value {
    bytes.map_or(Value::Null, |b| b.iter().map(|n| format!("{n:02x}")).collect::<String>().into())
}

/// Returns the length and hash of a long value.
pub fn digest(bytes: &[u8]) -> Value {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    format!("{} {:016x}", bytes.len(), hasher.finish()).into()
}

/// Returns `rows` rows in COPY text format.
pub fn lines(rows: i32) -> Vec<u8> {
    let line = |n: i32| {
        format!("{n}\t{}\t{}\n", if n % 3 == 0 { "\\N" } else { "x漢" }, f64::from(n) / 4.0)
    };
    (0..rows).map(line).collect::<String>().into_bytes()
}

/// The formats of COPY.
pub const FORMATS: [(&str, &str); 3] =
    [("text", ""), ("CSV", "(FORMAT csv, HEADER)"), ("binary", "(FORMAT binary)")];
