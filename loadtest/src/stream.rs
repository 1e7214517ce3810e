//! Streams one large result, and measures throughput in MB/s and the proxy's CPU time per MB.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::cpu;
use crate::report::RunResult;
use crate::target::BenchmarkTarget;

/// The kind of statement that streams the rows.
#[derive(Debug, Clone, Copy)]
pub(crate) enum StreamingMode {
    /// DataRow messages.
    Select,
    /// CopyData messages.
    CopyOut,
    /// CopyData messages from the client.
    CopyIn,
}

/// The target table of `COPY FROM`, which `loadtest/run throughput` creates.
const COPY_TABLE: &str = "loadtest_rows";

/// How many bytes are read from psql at a time.
const READ_BYTES: usize = 1 << 20;

impl StreamingMode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Select => "SELECT stream (MB/s)",
            Self::CopyOut => "COPY out (MB/s)",
            Self::CopyIn => "COPY in (MB/s)",
        }
    }

    fn sql(self, rows: u64) -> String {
        let query = format!(
            "SELECT i, 'row ' || i AS label, i * 7 AS amount, repeat('x', 60) AS pad FROM generate_series(1, {rows}) i"
        );
        match self {
            // FETCH_COUNT would turn it into a cursor; a plain \g streams into psql's buffer.
            Self::Select => query,
            Self::CopyOut => format!("COPY ({query}) TO STDOUT"),
            Self::CopyIn => format!("COPY {COPY_TABLE} FROM STDIN"),
        }
    }
}

/// Streams `rows` rows through psql and counts the bytes that it prints or reads.
pub(crate) fn run(
    bin_dir: &Path,
    target: &BenchmarkTarget,
    kind: StreamingMode,
    rows: u64,
) -> Result<RunResult> {
    let input = match kind {
        StreamingMode::CopyIn => generate_copy_rows(rows),
        StreamingMode::Select | StreamingMode::CopyOut => String::new(),
    };

    let before = target.pid.map(cpu::process_time_micros).transpose()?;
    let started = Instant::now();
    let mut child = Command::new(bin_dir.join("psql"))
        .args(["-X", "-q", "-A", "-t", "-c", &kind.sql(rows), &target.url])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("psql does not start")?;

    let mut bytes = input.len();
    child.stdin.take().context("no input")?.write_all(input.as_bytes())?;
    let mut output = child.stdout.take().context("no output")?;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match output.read(&mut buffer)? {
            0 => break,
            count => bytes += count,
        }
    }

    ensure!(child.wait()?.success(), "psql failed");
    let seconds = started.elapsed().as_secs_f64();
    let after = target.pid.map(cpu::process_time_micros).transpose()?;

    let megabytes = bytes as f64 / 1e6;
    let cpu_micros = before.zip(after).map(|(before, after)| (after - before) as f64 / megabytes);
    Ok(RunResult {
        per_second: megabytes / seconds,
        cpu_micros,
        p50_micros: None,
        p99_micros: None,
    })
}

/// Returns the rows that `Select` reads, in COPY text format.
fn generate_copy_rows(rows: u64) -> String {
    let pad = "x".repeat(60);
    let row = |i| format!("{i}\trow {i}\t{}\t{pad}\n", i * 7);
    (1..=rows).map(row).collect()
}
