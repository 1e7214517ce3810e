//! Compares transaction throughput on one thread and on two. Usage: `scaling ROUNDS SECONDS`.
//!
//! The benchmark includes the state that sessions share: the analysis and decision caches, and the
//! spool with its hash chain and files. It excludes sockets, because the client and server run in
//! the process. It prints one Markdown line per mode, with transactions per second and the ratio of
//! each round.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use writ_edge_postgres::policy_gate::state::DatabaseState;
use writ_edge_proxy::spool::journal::SpoolJournal;
use writ_edge_proxy::spool::{Spool, SpoolConfig};
use writ_edge_proxy::telemetry::metrics::EdgeMetrics;
use writ_edge_testkit::workload::{Hot, MODES, Mode};

const USAGE: &str = "usage: scaling ROUNDS SECONDS";
/// The number of sessions per thread.
const SESSIONS: usize = 16;
/// The spool's capacity. Records are acknowledged without being shipped.
const SPOOL_BYTES: u64 = 1 << 30;
const SEGMENT_BYTES: u64 = 16 << 20;
/// How often records are acknowledged.
const ACKNOWLEDGED_EVERY: Duration = Duration::from_millis(10);

struct Bench {
    journal: SpoolJournal,
    state: Arc<DatabaseState>,
    time: Duration,
}

impl Bench {
    /// Returns the transactions per second on `threads` threads.
    fn measure_throughput(&self, mode: Mode, threads: usize) -> f64 {
        let stop = AtomicBool::new(false);
        let (done, took) = thread::scope(|scope| {
            let work = || {
                let of_session = || {
                    let profile = writ_edge_testkit::workload::profile();
                    let journal = self.journal.for_session(&profile, self.state.database.engine);
                    Hot::with_journal(journal, Arc::clone(&self.state), mode, true)
                };
                let mut sessions: Vec<_> = (0..SESSIONS).map(|_| of_session()).collect();
                let mut done = 0u32;
                while !stop.load(Ordering::Relaxed) {
                    sessions.iter_mut().for_each(Hot::run_transaction);
                    done += SESSIONS as u32;
                }
                done
            };

            let began = Instant::now();
            let running: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
            thread::sleep(self.time);
            stop.store(true, Ordering::Relaxed);

            let done =
                running.into_iter().map(|t| f64::from(t.join().expect("it ends"))).sum::<f64>();
            (done, began.elapsed())
        });
        done / took.as_secs_f64()
    }
}

fn min_median_max(mut values: Vec<f64>) -> (f64, f64, f64) {
    values.sort_by(f64::total_cmp);
    (values[0], values[values.len() / 2], values[values.len() - 1])
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [rounds, seconds] = args.as_slice() else { return Err(USAGE.into()) };
    let rounds = rounds.parse::<usize>()?;
    let time = Duration::from_secs_f64(seconds.parse()?);

    let dir = tempfile::tempdir()?;
    let (spool, _) = Spool::open(SpoolConfig {
        dir: dir.path().join("spool"),
        source: "edge-1".into(),
        bytes_max: SPOOL_BYTES,
        segment_bytes: SEGMENT_BYTES,
    })?;

    let shipped = spool.clone();
    thread::spawn(move || {
        loop {
            thread::sleep(ACKNOWLEDGED_EVERY);
            shipped.acknowledge(shipped.last_seq());
        }
    });

    let journal = SpoolJournal::new(spool, Arc::new(EdgeMetrics::default()), None);
    let bench = Bench { journal, state: writ_edge_testkit::gates::state(), time };

    println!(
        "| mode | one thread | two threads | ratio, smallest / median / largest |\n|---|---|---|---|"
    );
    for mode in MODES {
        let rounds: Vec<_> = (0..rounds.max(1))
            .map(|_| (bench.measure_throughput(mode, 1), bench.measure_throughput(mode, 2)))
            .collect();
        let (_, one, _) = min_median_max(rounds.iter().map(|(one, _)| *one).collect());
        let (_, two, _) = min_median_max(rounds.iter().map(|(_, two)| *two).collect());
        let (least, middle, most) =
            min_median_max(rounds.iter().map(|(one, two)| two / one).collect());
        println!("| {mode:?} | {one:.0} | {two:.0} | {least:.2} / {middle:.2} / {most:.2} |");
    }

    Ok(())
}
