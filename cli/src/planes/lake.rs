//! Runs the lake, its SQL process and its workers, promotes a standby, and erases records in a stopped lake.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::net::TcpStream;
use writ_audit::erasure::ErasureFilter;
use writ_audit_lake::app::{self, LakeConfig, LakePorts};
use writ_audit_lake::eraser::{Eraser, ErasureCounts};
use writ_audit_lake::standby::{self, StandbyControl};
use writ_audit_lake::{CommitIntervals, LakeError, SqlHost, SqlProgram, worker};
use writ_evidence::Moment;
use writ_lake_pg_server::sql_process;
pub(crate) use writ_lake_pg_server::sql_process::configure_runtime as prepare_sql;
use writ_lake_query::workers::DEFAULT_SCAN_BYTES_PER_CORE;
use writ_lake_store::bucket::{Bucket, RemainingVersions};
use writ_lake_store::error::StoreError;
use writ_lake_store::retention::RetentionConfig;
use writ_lake_store::witnessing::{DEFAULT_SUBMISSION_INTERVAL, WitnessConfig};
use writ_model::Timestamp;
use writ_node::NodeConfig;
use writ_node::directory::{DirectoryKind, check_format};
use writ_proto::v1::NodeKind;

use super::startup::{RunningPlane, clock, now};
use super::{LakeFile, WorkerFile, load_given_or_default_path, sd_notify, wait_for_stop_signal};
use crate::args::EraseArgs;
use crate::commands::verify::witnesses::read_policy;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{ProgressReporter, print_note, print_result};
use crate::settings::ClientSettings;
use crate::setup::layout::check_may_write;

/// Under CPU contention, queries then get a third of the time that ingest gets.
const DEFAULT_QUERY_NICE: u8 = 5;

/// Maximum length of an erasure's reason, in bytes. The reason is stored in each commit of the
/// erasure and in every later snapshot of the table.
const REASON_BYTES_MAX: usize = 500;

/// The time that a standby has to record its promotion in the bucket.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(120);
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(100);

fn open_bucket(address: &str) -> Result<Arc<Bucket>> {
    Bucket::open(address).map(Arc::new).map_err(|error| Failure::usage(error.to_string()))
}

fn lake_failure(error: impl std::fmt::Display) -> Failure {
    Failure::other(format!("lake: {error}"))
}

fn config_from_file(file: LakeFile) -> Result<LakeConfig> {
    if let Some(nice @ 20..) = file.query_nice {
        return Err(Failure::usage(format!("query_nice is {nice}; set a value from 0 to 19")));
    }

    let policy = file.witness_policy.as_deref().map(read_policy).transpose()?;
    let bucket = file.bucket.as_deref().map(open_bucket).transpose()?;
    let at_least_one_second = |seconds: u64| Duration::from_secs(seconds.max(1));
    let interval = file.witness_seconds.map_or(DEFAULT_SUBMISSION_INTERVAL, at_least_one_second);

    Ok(LakeConfig {
        witnesses: policy.map(|policy| WitnessConfig { policy, interval }),
        bucket,
        name: file.name,
        data_dir: file.data_dir,
        ingest_listen: file.ingest_listen,
        sql_listen: file.sql_listen,
        metrics_listen: file.metrics_listen,
        host_names: file.host_names,
        control_plane: file.control_plane,
        ca_file: file.ca_file,
        join_token: file.join_token,
        intervals: CommitIntervals::default(),
        retention: RetentionConfig {
            days: file.retention_days,
            legal_hold: file.legal_hold,
            legal_hold_lifted: file.legal_hold_lifted,
        },
        worker_share_bytes: file.worker_share_bytes.unwrap_or(DEFAULT_SCAN_BYTES_PER_CORE),
        derive_delay: file.derive_seconds.map(at_least_one_second),
    })
}

fn lake_ports(query_nice: Option<u8>) -> LakePorts {
    // `/proc/self/exe` is this binary, even if an upgrade has replaced the file on disk.
    let program = SqlProgram {
        program: "/proc/self/exe".into(),
        arguments: vec!["lake-sql".into()],
        nice: query_nice.unwrap_or(DEFAULT_QUERY_NICE),
    };
    LakePorts { clock: clock(), sql: SqlHost::Process(program) }
}

/// Starts a lake that is the writer.
pub(super) async fn start(file: LakeFile) -> Result<RunningPlane> {
    let ports = lake_ports(file.query_nice);
    Ok(RunningPlane::Lake(Box::new(
        app::start(config_from_file(file)?, ports).await.map_err(lake_failure)?,
    )))
}

/// Runs a lake, as a standby and as the writer, until it receives a shutdown signal.
pub(super) async fn run_server(file: LakeFile) -> Result<CommandOutcome> {
    let query_nice = file.query_nice;
    let config = config_from_file(file)?;

    let mut standby_lock = None;
    let running = loop {
        let writer = match app::start(config.clone(), lake_ports(query_nice)).await {
            Ok(running) => break running,
            Err(LakeError::Store(StoreError::NotTheWriter(writer))) => writer,
            Err(error) => return Err(lake_failure(error)),
        };

        tracing::info!(
            writer,
            "this lake is a standby; to make it the writer, run `writ lake promote` on this machine"
        );
        drop(standby_lock.take());
        sd_notify::notify_ready();

        let clock = clock();
        let promoted = tokio::select! {
            promoted = standby::follow_until_promoted(&config, &clock) => promoted,
            signal = wait_for_stop_signal() => return signal.map(|()| CommandOutcome::Done),
        };
        let lock = promoted.map_err(lake_failure)?;
        standby_lock = Some(lock);
    };

    let was_standby = standby_lock.take().is_some();
    sd_notify::notify_ready();

    let ended = tokio::select! {
        signal = wait_for_stop_signal() => signal,
        error = running.wait_superseded() => {
            // After a promotion, the former writer's last commit may still arrive.
            if was_standby || matches!(error, StoreError::NotTheWriter(_)) {
                tracing::warn!(%error, "restarting the lake");
                running.abort().await;
                return Err(reexec_self());
            }
            Err(Failure::other(error.to_string()))
        }
    };
    RunningPlane::Lake(Box::new(running)).shutdown().await;
    ended.map(|()| CommandOutcome::Done)
}

/// Makes the standby that runs on this machine the writer, and waits until it serves.
pub(super) async fn promote(settings: &ClientSettings, file: &LakeFile) -> Result<CommandOutcome> {
    check_format(&file.data_dir, DirectoryKind::Server)?;

    let control = StandbyControl::new(&file.data_dir);
    let name = &file.name;
    let started = Instant::now();
    let is_standby = || control.is_running().map_err(lake_failure);
    let is_serving = async || TcpStream::connect(file.ingest_listen).await.is_ok();

    if !is_standby()? {
        if !is_serving().await {
            return Err(Failure::other(format!(
                "{name} is not running; start it first, and it follows the bucket as a standby"
            )));
        }
        print_result(
            settings.format,
            &format!("{name} is not a standby. Nothing was changed."),
            &json!({ "writer": name, "promoted": false }),
        );
        return Ok(CommandOutcome::Done);
    }

    control.request_promotion().map_err(lake_failure)?;
    print_note(&format!(
        "Promoting {name}: it stops the former writer and copies the newest files."
    ));

    let stopped = wait_for_stop_signal();
    tokio::pin!(stopped);
    while is_standby()? {
        let is_interrupted =
            tokio::time::timeout(PROMOTION_POLL_INTERVAL, &mut stopped).await.is_ok();
        if is_interrupted
            || (control.is_promotion_pending() && started.elapsed() > PROMOTION_TIMEOUT)
        {
            control.clear_request();
            return Err(Failure::other(format!(
                "{name} is not the writer yet, but may still become it; see its log, and run this command again"
            )));
        }
    }

    if !is_serving().await {
        return Err(Failure::other(format!("{name} has stopped; its log says why")));
    }

    let seconds = started.elapsed().as_secs_f64();
    let text = format!(
        "{name} is the writer now ({seconds:.1} s). The former writer becomes a standby when it reaches the bucket."
    );
    print_result(
        settings.format,
        &text,
        &json!({ "writer": name, "promoted": true, "seconds": seconds }),
    );
    Ok(CommandOutcome::Done)
}

/// Runs the SQL process for the lake that spawned this process.
pub(crate) async fn run_sql_process(tables: &Path) -> Result<CommandOutcome> {
    let served = sql_process::serve(tables).await;
    served
        .map(|()| CommandOutcome::Done)
        .map_err(|e| Failure::other(format!("lake SQL process: {e}")))
}

/// Runs a worker until it receives a shutdown signal.
pub(super) async fn run_worker(file: WorkerFile) -> Result<CommandOutcome> {
    let WorkerFile {
        name,
        data_dir,
        listen,
        advertised_address,
        metrics_listen,
        bucket,
        lake_ingest,
        host_names,
        control_plane,
        ca_file,
        join_token,
        workload_token_file: _,
    } = file;

    let kind = NodeKind::Lake;
    let environment = None;
    let node = NodeConfig {
        kind,
        name,
        environment,
        host_names,
        control_plane,
        ca_file,
        join_token,
        data_dir,
    };

    let failed = |error: &dyn std::fmt::Display| Failure::other(format!("worker: {error}"));
    sql_process::set_process_name("writ");
    sql_process::set_rlimits_and_oom_score().map_err(|error| failed(&error))?;

    let config = worker::WorkerConfig {
        node,
        listen,
        advertised_address,
        metrics_listen,
        bucket: open_bucket(&bucket)?,
        lake_ingest,
    };
    let running = worker::start(config, clock()).await;
    let running = running.map_err(|error| failed(&error))?;
    running.on_stuck(restart_stuck_worker).map_err(|error| failed(&error))?;

    tracing::info!(address = %running.address(), "the worker is ready");
    sd_notify::notify_ready();
    wait_for_stop_signal().await.map(|()| CommandOutcome::Done)
}

fn restart_stuck_worker() {
    tracing::warn!(
        "a statement kept running after it was ended, or used too much memory; restarting the worker"
    );
    tracing::error!(error = %reexec_self(), "the worker stops");
    std::process::exit(1)
}

/// Re-executes this program with its original arguments. Returns only if that fails.
fn reexec_self() -> Failure {
    let mut arguments = std::env::args_os();
    let mut program = std::process::Command::new("/proc/self/exe");
    let error = program.arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    Failure::other(format!("could not restart: {error}"))
}

fn parse_optional<T: std::str::FromStr<Err: ToString>>(text: Option<&String>) -> Result<Option<T>> {
    text.map(|text| text.parse().map_err(|error: T::Err| Failure::usage(error.to_string())))
        .transpose()
}

/// Counts the matching records, and erases their SQL text and values if `--yes` was given.
pub(super) async fn erase(settings: &ClientSettings, erase: &EraseArgs) -> Result<CommandOutcome> {
    let EraseArgs { config: file, statement, principal, environment, before, reason, yes } = erase;
    if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX {
        return Err(Failure::usage(format!(
            "--reason must not be empty or longer than {REASON_BYTES_MAX} bytes"
        )));
    }

    let file: LakeFile = load_given_or_default_path(file.as_deref())?;
    check_may_write(&file.data_dir)?;
    let filter = ErasureFilter {
        principal: parse_optional(principal.as_ref())?,
        environment: parse_optional(environment.as_ref())?,
        statement: parse_optional(statement.as_ref())?,
        before: parse_optional(before.as_ref())?.map(|at: Moment| Timestamp(at.micros())),
    };

    let storage = config_from_file(file)?.storage_config();
    let progress = ProgressReporter::new();
    let on_scanned = |done, all| progress.report("scanned up to record", done, all);
    let eraser = Eraser::open_and_find_records(&storage, filter, now(), &on_scanned).await;
    let eraser = eraser.map_err(|error| Failure::other(error.to_string()))?;
    let tally = eraser.counts();

    let mut remaining = Ok(RemainingVersions::default());
    if *yes {
        let find_remaining_versions = eraser.remaining_versions_finder();
        let erased = |done, all| progress.report("erased up to record", done, all);
        let done = tokio::task::block_in_place(|| eraser.erase(reason, &erased));
        done.map_err(|error| {
            Failure::other(format!("{error}; run the same command again to resume"))
        })?;
        remaining = tokio::task::block_in_place(find_remaining_versions);
    }

    let ErasureCounts { erasable, approvals } = tally;
    let old_versions = remaining.as_ref().ok().map(|versions| {
        json!({
            "count": versions.count,
            "derived": versions.derived,
            "locked": versions.locked,
            "locked_until": versions.locked_until,
            "held": versions.held,
        })
    });
    let json = json!({
        "erased": yes, "records": erasable, "approvals": approvals, "old_versions": old_versions,
    });
    let text = describe_erasure(tally, *yes) + &describe_remaining_versions(&remaining);
    print_result(settings.format, &text, &json);
    Ok(if erasable == 0 { CommandOutcome::No } else { CommandOutcome::Done })
}

fn describe_erasure(ErasureCounts { erasable, approvals }: ErasureCounts, is_done: bool) -> String {
    let records = if erasable == 1 { "1 record".to_owned() } else { format!("{erasable} records") };
    let mut text = match (erasable, is_done) {
        (0, _) => "Nothing to erase: no record matches, or the matching records are already erased. Look up IDs and names in the table `statements`.".to_owned(),
        (_, false) => {
            format!("The SQL text and values of {records} would be erased permanently. Add --yes to erase them.")
        }
        (_, true) => format!(
            "Erased the SQL text and values of {records}; start the lake again.\nNames quoted in a refusal remain in `reason` and `facts`. Copies may remain in backups, evidence packs with SQL text, a SIEM, edge spools and replicas of the bucket."
        ),
    };

    if approvals > 0 {
        text += &format!(
            "\n{approvals} of them had an approval request, which quotes the SQL and is not erased: see the table `approvals`."
        );
    }

    text
}

fn describe_remaining_versions(
    found: &std::result::Result<RemainingVersions, StoreError>,
) -> String {
    let RemainingVersions { count, derived, locked, locked_until, held } = match found {
        Ok(found) if found.count == 0 => return String::new(),
        Ok(found) => found,
        Err(error) => {
            return format!(
                "\nOld object versions in the bucket may still hold the text. They could not be listed: {error}"
            );
        }
    };

    let mut text = format!(
        "\nOld object versions in the bucket that may still hold the text: {count} ({} of the records, {derived} of the derived tables).",
        count - derived
    );
    if let Some(until) = locked_until {
        text += &format!(" Object Lock keeps {locked} of them, the last until {until}.");
    }
    if *held > 0 {
        text += &format!(" A legal hold of the bucket keeps {held} of them.");
    }

    text + " A lifecycle rule for noncurrent versions deletes each one once it is unlocked."
}
