//! Runs transactions through a session, for a profiler or an instruction counter.
//!
//! Usage: `hot_path MODE own|pooled COUNT`, where `MODE` is `simple`, `extended`, `prepared` or
//! `varied`. The caches are warm when `run_measured_transactions` starts.

use writ_edge_testkit::workload::{Hot, MODES};

const USAGE: &str = "usage: hot_path simple|extended|prepared|varied own|pooled COUNT";
const WARMING_TRANSACTIONS: u64 = 200;

/// Runs the measured transactions. This is a separate function so that an instruction counter can
/// exclude startup, whose cost varies with hash table order.
#[inline(never)]
fn run_measured_transactions(hot: &mut Hot, transactions: u64) {
    for _ in 0..transactions {
        hot.run_transaction();
    }
}

fn main() -> Result<(), String> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [mode, sharing, count] = args.as_slice() else { return Err(USAGE.into()) };
    let known = MODES.into_iter().find(|known| format!("{known:?}").eq_ignore_ascii_case(mode));
    let mut hot = Hot::new(known.ok_or(USAGE)?, sharing == "pooled");
    for _ in 0..WARMING_TRANSACTIONS {
        hot.run_transaction();
    }
    run_measured_transactions(&mut hot, count.parse::<u64>().map_err(|e| e.to_string())?);
    Ok(())
}
