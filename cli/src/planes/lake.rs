//! Runs the lake, its SQL process and its workers, and erases records in a stopped lake.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use writ_audit::erasure::ErasureFilter;
use writ_audit_lake::app::{self, LakeConfig, LakePorts};
use writ_audit_lake::eraser::{Eraser, ErasureCounts};
use writ_audit_lake::{CommitIntervals, SqlHost, SqlProgram, worker};
use writ_evidence::Moment;
use writ_lake_pg_server::sql_process;
pub(crate) use writ_lake_pg_server::sql_process::configure_runtime as prepare_sql;
use writ_lake_query::workers::{DEFAULT_SCAN_BYTES_PER_CORE, WorkerPoolConfig};
use writ_lake_store::bucket::{Bucket, RemainingVersions};
use writ_lake_store::error::StoreError;
use writ_lake_store::retention::RetentionConfig;
use writ_lake_store::witnessing::{DEFAULT_SUBMISSION_INTERVAL, WitnessConfig};
use writ_model::Timestamp;
use writ_node::NodeConfig;
use writ_proto::v1::NodeKind;

use super::startup::{RunningPlane, clock, now};
use super::{LakeFile, WorkerFile, load_given_or_default_path, sd_notify, wait_for_stop_signal};
use crate::args::EraseArgs;
use crate::commands::verify::witnesses::read_policy;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{ProgressReporter, print_result};
use crate::settings::ClientSettings;
use crate::setup::layout::check_root_may_write;

/// Maximum length of an erasure's reason, in bytes. The reason is stored in each commit of the
/// erasure and in every later snapshot of the table.
const REASON_BYTES_MAX: usize = 500;

fn config_from_file(file: LakeFile) -> Result<LakeConfig> {
    let bucket = file.bucket.as_deref().map(Bucket::open).transpose();
    let share_bytes = file.worker_share_bytes.unwrap_or(DEFAULT_SCAN_BYTES_PER_CORE);
    let policy = file.witness_policy.as_deref().map(read_policy).transpose()?;
    let interval = file
        .witness_seconds
        .map_or(DEFAULT_SUBMISSION_INTERVAL, |it| Duration::from_secs(it.max(1)));
    Ok(LakeConfig {
        witnesses: policy.map(|policy| WitnessConfig { policy, interval }),
        bucket: bucket.map_err(|error| Failure::usage(error.to_string()))?.map(Arc::new),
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
        workers: WorkerPoolConfig { addresses: file.workers, share_bytes },
    })
}

/// Starts a lake.
pub(super) async fn start(file: LakeFile) -> Result<RunningPlane> {
    // `/proc/self/exe` is this binary, even if an upgrade has replaced the file on disk.
    let program =
        SqlProgram { program: "/proc/self/exe".into(), arguments: vec!["lake-sql".into()] };
    let running = app::start(
        config_from_file(file)?,
        LakePorts { clock: clock(), sql: SqlHost::Process(program) },
    )
    .await
    .map_err(|e| Failure::other(format!("lake: {e}")))?;
    Ok(RunningPlane::Lake(Box::new(running)))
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
        tables,
        host_names,
        control_plane,
        ca_file,
        join_token,
    } = file;
    let (kind, environment) = (NodeKind::Lake, None);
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
    let running = worker::start(worker::WorkerConfig { node, listen, tables }, clock()).await;
    let running = running.map_err(|error| failed(&error))?;
    running.on_stuck(reexec_self).map_err(|error| failed(&error))?;
    tracing::info!(address = %running.address(), "the worker is ready; add it to a lake's `workers` to use it");
    sd_notify::notify_ready();
    wait_for_stop_signal().await.map(|()| CommandOutcome::Done)
}

/// Re-executes this program with its original arguments.
fn reexec_self() {
    tracing::warn!(
        "a statement kept running after it was ended, or used too much memory; restarting the worker"
    );
    let mut arguments = std::env::args_os();
    let mut program = std::process::Command::new("/proc/self/exe");
    let error = program.arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    tracing::error!(%error, "could not restart the worker");
    std::process::exit(1)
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
    check_root_may_write(&file.data_dir)?;
    let of = ErasureFilter {
        principal: parse_optional(principal.as_ref())?,
        environment: parse_optional(environment.as_ref())?,
        statement: parse_optional(statement.as_ref())?,
        before: parse_optional(before.as_ref())?.map(|at: Moment| Timestamp(at.micros())),
    };
    let (storage, progress) = (config_from_file(file)?.storage_config(), ProgressReporter::new());
    let looked = |done, all| progress.report("scanned up to record", done, all);
    let eraser = Eraser::open_and_find_records(&storage, (of, now()), &looked).await;
    let eraser = eraser.map_err(|error| Failure::other(error.to_string()))?;
    let (tally, mut remaining) = (eraser.counts(), Ok(RemainingVersions::default()));
    if *yes {
        let find_remaining_versions = eraser.remaining_versions_finder();
        let erased = |done, all| progress.report("erased up to record", done, all);
        let done = tokio::task::block_in_place(|| eraser.erase(reason, &erased));
        done.map_err(|error| {
            Failure::other(format!("{error}; run the same command again to resume"))
        })?;
        remaining = tokio::task::block_in_place(find_remaining_versions);
    }
    let ErasureCounts { erasable, legacy, approvals } = tally;
    let versions = remaining.as_ref().ok().map(|it| json!({ "count": it.count, "locked": it.locked, "locked_until": it.locked_until, "held": it.held }));
    let json = json!({ "erased": yes, "records": erasable, "earlier": legacy, "approvals": approvals, "old_versions": versions });
    print_result(
        settings.format,
        &(describe_erasure(tally, *yes) + &describe_remaining_versions(&remaining)),
        &json,
    );
    Ok(if erasable == 0 { CommandOutcome::No } else { CommandOutcome::Done })
}

fn describe_erasure(
    ErasureCounts { erasable, legacy, approvals }: ErasureCounts,
    is_done: bool,
) -> String {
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
    if legacy > 0 {
        text += &format!(
            "\nRecords written by older versions of Writ ({legacy}) cannot be erased; only `retention_days` deletes them."
        );
    }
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
    let RemainingVersions { count, locked, locked_until, held } = match found {
        Ok(found) if found.count == 0 => return String::new(),
        Ok(found) => found,
        Err(error) => {
            return format!(
                "\nOld object versions in the bucket may still hold the text. They could not be listed: {error}"
            );
        }
    };
    let mut text =
        format!("\nOld object versions in the bucket that still hold the text: {count}.");
    if let Some(until) = locked_until {
        text += &format!(" Object Lock keeps {locked} of them, the last until {until}.");
    }
    if *held > 0 {
        text += &format!(" A legal hold of the bucket keeps {held} of them.");
    }
    text + " A lifecycle rule for noncurrent versions deletes each one once it is unlocked."
}
