//! Benchmarks the lake's built-in questions, and prints the time, row count and peak memory of
//! each. Records that are not yet in the derived tables are derived first.
//!
//! Usage: `ask DIR [--times N] [--sql FILE]`. With `--sql`, the file's statements replace the
//! questions. `loadtest/run lake` runs this after `generate`.
//!
//! For comparison with another engine, it writes the queries and table definitions (`asked.json`)
//! and a copy of the small tables to `DIR`.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use arrow::array::RecordBatch;
use arrow::util::pretty::pretty_format_batches;
use writ_audit::questions::{QUESTIONS, QuestionParameter};
use writ_audit_lake::storage::{Lake, StorageConfig};
use writ_lake_store::views::{EVENTS, VIEWS};
use writ_model::Timestamp;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Arguments for the questions that take parameters.
const SAID: [(&str, &str); 2] = [("table", "t7"), ("person", "user:u7")];
/// The date of the first generated record, so that queries cover all records.
const SINCE: &str = "2026-01-01";

/// Records are derived in large steps, so fewer than this many may remain underived.
const STEP_RECORDS_MAX: u64 = 250_000;

/// Tables that have no files of their own.
const SMALL: [&str; 6] =
    ["approvals", "connections_refused", "control_events", "facts", "gaps", "questions"];

/// The same allocator as `writ`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// Returns this process's peak memory use since [`reset_peak_memory`], as reported by Linux.
fn peak_memory() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmHWM"));
    line.map_or_else(|| "?".to_owned(), |line| line.replace("VmHWM:", "").trim().to_owned())
}

fn reset_peak_memory() {
    // Where it cannot be forgotten, the peak is that of all before too.
    let _refused = std::fs::write("/proc/self/clear_refs", "5");
}

/// Runs `sql` `times` times, and returns the shortest time and the result.
async fn time_query(
    lake: &Lake,
    sql: &str,
    times: u32,
) -> Result<(Duration, Vec<RecordBatch>), Error> {
    let mut best = Duration::MAX;
    let mut rows = Vec::new();
    reset_peak_memory();
    for _ in 0..times {
        let begin = Instant::now();
        rows = lake.engine().query(sql).await?;
        best = best.min(begin.elapsed());
    }
    Ok((best, rows))
}

/// Returns the name and value to pass for `parameter`, if it is required.
fn required_argument(parameter: &QuestionParameter) -> Option<(&'static str, &'static str)> {
    if !parameter.is_required {
        return None;
    }
    SAID.iter().find(|(name, _)| *name == parameter.name).copied()
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut arguments = std::env::args().skip(1);
    let directory = std::path::PathBuf::from(arguments.next().ok_or("name a directory")?);
    let mut times = 2;
    let mut own = None;
    while let Some(option) = arguments.next() {
        match (option.as_str(), arguments.next()) {
            ("--times", Some(count)) => times = count.parse()?,
            ("--sql", Some(file)) => own = Some(std::fs::read_to_string(file)?),
            _ => return Err("only --times N and --sql FILE are known".into()),
        }
    }

    let config =
        StorageConfig::new(directory.join("tables"), directory.join("keys/checkpoint.key"));
    let lake = Lake::open(&config, Arc::new(now)).await?;

    if let Some(own) = own {
        for sql in own.split_terminator(";\n") {
            let (best, rows) = time_query(&lake, sql, times).await?;
            println!("{}\n{best:.1?}, {}", pretty_format_batches(&rows)?, peak_memory());
        }
        return Ok(lake.close().await?);
    }

    let begin = Instant::now();
    let mut before = u64::MAX;
    // A merge between two steps may take longer than is waited here.
    while !(before..STEP_RECORDS_MAX).contains(&lake.status().underived_records) {
        before = lake.status().underived_records;
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    println!(
        "{} records; the rest of the tables derived in {:.0?}",
        lake.status().records,
        begin.elapsed()
    );

    println!("{:>2}  {:<18} {:>10} {:>8} {:>12}", "", "question", "time", "rows", "memory");
    let mut logarithms = 0.0;
    let mut questions = Vec::new();
    for (place, question) in QUESTIONS.iter().enumerate() {
        let mut values: Vec<(&str, &str)> =
            question.parameters.iter().filter_map(required_argument).collect();
        values.push(("since", SINCE));
        let sql = question.render_sql(&values)?;

        let (best, rows) = time_query(&lake, &sql, times).await?;
        let rows: usize = rows.iter().map(RecordBatch::num_rows).sum();
        let name = question.name;
        let seconds = best.as_secs_f64();
        questions.push(
            serde_json::json!({ "name": name, "sql": sql, "seconds": seconds, "rows": rows }),
        );
        logarithms += best.as_secs_f64().ln();

        println!(
            "{:>2}  {:<18} {best:>10.1?} {rows:>8} {:>12}",
            place + 1,
            question.name,
            peak_memory()
        );
    }
    let mean = Duration::from_secs_f64((logarithms / QUESTIONS.len() as f64).exp());
    println!("geometric mean {mean:.1?}");

    let document = serde_json::json!({ "questions": questions, "events": EVENTS, "views": VIEWS });
    std::fs::write(directory.join("asked.json"), serde_json::to_vec(&document)?)?;
    for table in SMALL {
        let file = directory.join(format!("{table}.parquet"));
        let copy = format!("COPY {table} TO '{}'", file.display());
        lake.engine().unrestricted_session().await?.sql(&copy).await?.collect().await?;
    }

    lake.close().await?;
    Ok(())
}
