//! Benchmarks Writ side by side with other proxies. Targets are measured in turn within one run (A
//! B C A B C …) and reported as ratios, so that machine noise affects all of them alike.

mod cpu;
mod forward;
mod pgbench;
mod report;
mod stream;
mod target;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use report::BenchmarkReport;
use target::BenchmarkTarget;

/// Measures PostgreSQL endpoints against each other.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    /// An endpoint, as NAME=URL or NAME=URL,PID. PID is the proxy process whose CPU time is
    /// measured. The first endpoint is the baseline for throughput ratios.
    #[arg(long = "target", required_unless_present = "forward", value_parser = target::parse)]
    targets: Vec<BenchmarkTarget>,
    /// A second baseline target, for throughput and CPU time per transaction.
    #[arg(long)]
    peer: Option<String>,
    /// Runs a pass-through proxy between two addresses, FROM=TO, instead of measuring. This shows
    /// the minimum cost of any proxy.
    #[arg(long, value_parser = forward::parse)]
    forward: Option<forward::ForwardRoute>,
    /// How many times each target is measured.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// How long one pgbench run lasts.
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// Client counts.
    #[arg(long, value_delimiter = ',', default_value = "1,8,32")]
    clients: Vec<u32>,
    /// pgbench query modes. `simple-quoted` is `simple` with a string literal, and `connect` is `simple` with a connection for
    /// each query. `masked-simple` (`-extended`, `-prepared`) reads a masked column. `tpcb-simple` (`-extended`, `-prepared`) is
    /// pgbench's own transaction with writes.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "simple,simple-quoted,extended,prepared,masked-simple,masked-extended"
    )]
    modes: Vec<String>,
    /// The number of rows in the streamed result. 0 skips the streaming benchmarks.
    #[arg(long, default_value_t = 1_000_000)]
    stream_rows: u64,
    /// The directory that contains psql and pgbench.
    #[arg(long, default_value = "/usr/lib/postgresql/15/bin")]
    bin_dir: std::path::PathBuf,
    /// Print JSON instead of Markdown.
    #[arg(long)]
    json: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if let Some(route) = args.forward {
        return forward::run(route);
    }
    ensure!(args.rounds > 0, "--rounds must be at least 1");
    let mut report = BenchmarkReport::default();
    let measured = run_benchmarks(&args, &mut report);
    // Print partial results even after a failure: they took minutes to collect.
    if args.json {
        println!("{:#}", report.to_json());
    } else {
        print!("{}", report.to_markdown(&args.targets, args.peer.as_deref()));
    }
    measured
}

/// Runs all pgbench modes, then the streaming benchmarks.
fn run_benchmarks(args: &Args, report: &mut BenchmarkReport) -> Result<()> {
    for mode in &args.modes {
        for &clients in &args.clients {
            let name = format!("{mode}, {clients} clients");
            eprintln!("pgbench: {name}");
            for _ in 0..args.rounds {
                for target in &args.targets {
                    let run = pgbench::run(&args.bin_dir, target, mode, clients, args.seconds)
                        .with_context(|| format!("{} ({name})", target.name))?;
                    report.add(&name, target, run);
                }
            }
        }
    }

    if args.stream_rows > 0 {
        for kind in [
            stream::StreamingMode::Select,
            stream::StreamingMode::CopyOut,
            stream::StreamingMode::CopyIn,
        ] {
            eprintln!("stream: {}", kind.name());
            for _ in 0..args.rounds {
                for target in &args.targets {
                    let run = stream::run(&args.bin_dir, target, kind, args.stream_rows)
                        .with_context(|| format!("{} ({})", target.name, kind.name()))?;
                    report.add(kind.name(), target, run);
                }
            }
        }
    }

    Ok(())
}
