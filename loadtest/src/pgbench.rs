//! Runs pgbench once, and measures throughput, latency and the proxy's CPU time.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::cpu;
use crate::report::RunResult;
use crate::target::BenchmarkTarget;

/// The largest client count at which every transaction's latency is logged. With more clients,
/// logging would distort the result.
const LOG_LATENCY_CLIENTS_MAX: u32 = 1;

/// `simple` with the number in quotes, as drivers that interpolate their parameters send it.
const QUOTED_MODE: &str = "simple-quoted";
/// The prefix of modes such as `masked-simple`, which run a point query that reads a masked column.
const MASKED_PREFIX: &str = "masked-";
/// The rows of `pgbench -i -s 10`.
const ACCOUNT_ROWS: u32 = 1_000_000;

/// `connect`: a connection for each `SELECT`.
const CONNECT_MODE: &str = "connect";
/// The prefix of modes such as `tpcb-simple`, which run pgbench's built-in transaction of three
/// UPDATEs, a SELECT and an INSERT.
const WRITE_MODE_PREFIX: &str = "tpcb-";

/// Returns pgbench's arguments for `mode`. A custom script, if needed, is written to `scratch`.
fn mode_arguments(mode: &str, scratch: &Path) -> Result<Vec<String>> {
    if let Some(protocol) = mode.strip_prefix(WRITE_MODE_PREFIX) {
        return Ok(["-b", "tpcb-like", "-M", protocol].map(str::to_owned).to_vec());
    }
    if mode == CONNECT_MODE {
        return Ok(["-S", "-C", "-M", "simple"].map(str::to_owned).to_vec());
    }
    let (query, protocol) = match mode.strip_prefix(MASKED_PREFIX) {
        Some(protocol) => ("SELECT email FROM loadtest_people WHERE aid = :aid;", protocol),
        None if mode == QUOTED_MODE => {
            ("SELECT abalance FROM pgbench_accounts WHERE aid = ':aid';", "simple")
        }
        None => return Ok(["-S", "-M", mode].map(str::to_owned).to_vec()),
    };
    let path = scratch.join("point.sql");
    std::fs::write(&path, format!("\\set aid random(1, {ACCOUNT_ROWS})\n{query}\n"))?;
    Ok(vec!["-f".into(), path.display().to_string(), "-M".into(), protocol.into()])
}

/// Returns the number of pgbench threads.
///
/// pgbench blocks a whole thread while it waits for a Parse. In write modes each client therefore
/// needs its own thread, or it could wait for a connection held by another client's transaction on
/// that thread.
fn thread_count(mode: &str, clients: u32) -> u32 {
    if mode.starts_with(WRITE_MODE_PREFIX) { clients } else { clients.min(2) }
}

/// Runs pgbench against `target`. Its tables must exist (`pgbench -i`).
pub(crate) fn run(
    bin_dir: &Path,
    target: &BenchmarkTarget,
    mode: &str,
    clients: u32,
    seconds: u32,
) -> Result<RunResult> {
    let scratch = tempfile::tempdir()?;
    let mut command = Command::new(bin_dir.join("pgbench"));
    command
        .args(mode_arguments(mode, scratch.path())?)
        .args(["-n", "-c", &clients.to_string(), "-j", &thread_count(mode, clients).to_string()])
        .args(["-T", &seconds.to_string()])
        .current_dir(scratch.path());

    let logged = clients <= LOG_LATENCY_CLIENTS_MAX;
    if logged {
        command.args(["-l", "--log-prefix", "latency"]);
    }

    let before = target.pid.map(cpu::process_time_micros).transpose()?;
    let output = command.arg(&target.url).output().context("pgbench does not start")?;
    let after = target.pid.map(cpu::process_time_micros).transpose()?;

    let text = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        bail!("pgbench failed: {}{}", text, String::from_utf8_lossy(&output.stderr));
    }

    let transactions =
        parse_number_after_label(&text, "number of transactions actually processed: ")?;
    let per_second = parse_number_after_label(&text, "tps = ")?;
    let cpu_micros =
        before.zip(after).map(|(before, after)| (after - before) as f64 / transactions);
    let (p50_micros, p99_micros) =
        if logged { latency_percentiles(scratch.path())? } else { (None, None) };
    Ok(RunResult { per_second, cpu_micros, p50_micros, p99_micros })
}

fn parse_number_after_label(text: &str, label: &str) -> Result<f64> {
    let (_, rest) =
        text.split_once(label).with_context(|| format!("pgbench did not print `{label}`"))?;
    let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
    rest[..end].parse().with_context(|| format!("pgbench printed no number after `{label}`"))
}

/// Returns the median and 99th percentile latency from the pgbench logs in `dir`, whose third
/// column is the latency in microseconds.
fn latency_percentiles(dir: &Path) -> Result<(Option<f64>, Option<f64>)> {
    let mut latencies: Vec<u64> = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        for line in BufReader::new(std::fs::File::open(entry?.path())?).lines() {
            latencies.extend(line?.split(' ').nth(2).and_then(|l| l.parse::<u64>().ok()));
        }
    }
    latencies.sort_unstable();
    let at =
        |share: f64| latencies.get((latencies.len() as f64 * share) as usize).map(|l| *l as f64);
    Ok((at(0.50), at(0.99)))
}
