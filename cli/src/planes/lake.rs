//! Runs the lake, its SQL process and its workers, promotes a standby, and erases records in a stopped lake.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::net::TcpStream;
use writ_audit::SigningKey;
use writ_audit::erasure::ErasureFilter;
use writ_audit_lake::app::{self, LakeConfig, LakePorts};
use writ_audit_lake::eraser::{Eraser, ErasureCounts};
use writ_audit_lake::standby::{self, StandbyControl};
use writ_audit_lake::storage::{StorageConfig, import_checkpoint_key, rotate_checkpoint_key};
use writ_audit_lake::{CommitIntervals, LakeError, SqlHost, SqlProgram, worker};
use writ_evidence::Moment;
use writ_lake_pg_server::sql_process;
pub(crate) use writ_lake_pg_server::sql_process::configure_runtime as prepare_sql;
use writ_lake_query::workers::DEFAULT_SCAN_BYTES_PER_CORE;
use writ_lake_store::bucket::{Bucket, RemainingVersions};
use writ_lake_store::checkpoints::keys;
use writ_lake_store::error::StoreError;
use writ_lake_store::retention::RetentionConfig;
use writ_lake_store::witnessing::{DEFAULT_SUBMISSION_INTERVAL, WitnessConfig};
use writ_model::Timestamp;
use writ_node::directory::{DirectoryKind, check_format};
use writ_node::{KeyFiles, NodeConfig};
use writ_proto::v1::NodeKind;

use super::startup::{RunningPlane, clock, now};
use super::{LakeFile, WorkerFile, load_given_or_default_path, sd_notify, wait_for_stop_signal};
use crate::args::{EraseArgs, LakeKeyCommand};
use crate::commands::verify::witnesses::read_policy;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{ProgressReporter, format_time, print_note, print_result, say};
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

/// Validates the options of `lake.toml`, and converts them to the lake's own configuration.
fn config_from_file(file: LakeFile, key_files: KeyFiles) -> Result<LakeConfig> {
    if let Some(nice) = file.query_nice
        && nice > 19
    {
        return Err(Failure::usage(format!("query_nice is {nice}; set a value from 0 to 19")));
    }

    let witness_policy = file.witness_policy.as_deref().map(read_policy).transpose()?;
    let bucket = file.bucket.as_deref().map(open_bucket).transpose()?;

    // The lake has witnesses only if the file names a policy for them.
    let at_least_one_second = |seconds: u64| Duration::from_secs(seconds.max(1));
    let interval = match file.witness_seconds {
        Some(seconds) => at_least_one_second(seconds),
        None => DEFAULT_SUBMISSION_INTERVAL,
    };
    let witnesses = witness_policy.map(|policy| WitnessConfig { policy, interval });

    Ok(LakeConfig {
        witnesses,
        bucket,
        name: file.name,
        data_dir: file.data_dir,
        key_files,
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
    let key_files = file.keys.open_for_service(&file.data_dir).await?;
    Ok(RunningPlane::Lake(Box::new(
        app::start(config_from_file(file, key_files)?, ports).await.map_err(lake_failure)?,
    )))
}

/// Runs a lake (the audit log's server) until it receives a shutdown signal. Of the lakes that
/// share a storage bucket, only one is the writer. The others wait as standbys until they are
/// promoted.
pub(super) async fn run_server(file: LakeFile) -> Result<CommandOutcome> {
    let query_nice = file.query_nice;
    let key_files = file.keys.open_for_service(&file.data_dir).await?;
    let config = config_from_file(file, key_files)?;

    // `None` means that the signal arrived while this lake was still a standby.
    let started = start_when_writer(&config, || lake_ports(query_nice)).await?;
    let Some(StartedWriter { running, was_standby }) = started else {
        return Ok(CommandOutcome::Done);
    };
    sd_notify::notify_ready();

    // This lake is the writer until it is stopped or another lake takes over the bucket.
    let stop_result = tokio::select! {
        signal = wait_for_stop_signal() => signal,
        error = running.wait_superseded() => {
            // Another lake has written to the bucket. If that lake is now the writer, this one
            // restarts to become a standby. A lake that was promoted restarts too, because the
            // conflict may be only the former writer's last commit, arriving late.
            let was_replaced = matches!(error, StoreError::NotTheWriter(_));
            if was_standby || was_replaced {
                tracing::warn!(%error, "restarting the lake");
                running.abort().await;

                // `reexec_self` replaces this process, and returns only if that fails.
                return Err(reexec_self());
            }
            Err(Failure::other(error.to_string()))
        }
    };

    RunningPlane::Lake(Box::new(running)).shutdown().await;
    stop_result.map(|()| CommandOutcome::Done)
}

/// A lake that has started as the writer.
struct StartedWriter {
    running: app::RunningLake,
    /// True if this process was a standby first, and was then promoted.
    was_standby: bool,
}

/// Starts the lake (the audit log's server) as the only writer of its storage bucket. While another
/// lake is the writer, this one follows it as a standby, and tries again once it is promoted.
///
/// Returns `None` if a shutdown signal arrives while it is a standby.
async fn start_when_writer(
    config: &LakeConfig,
    make_ports: impl Fn() -> LakePorts,
) -> Result<Option<StartedWriter>> {
    // A standby holds a file lock, and `writ lake promote` takes its release to mean that the
    // promotion is over. The lock is therefore kept here until the lake has started.
    let mut standby_lock = None;
    loop {
        let writer = match app::start(config.clone(), make_ports()).await {
            Ok(running) => {
                return Ok(Some(StartedWriter { running, was_standby: standby_lock.is_some() }));
            }
            Err(LakeError::Store(StoreError::NotTheWriter(writer))) => writer,
            Err(error) => return Err(lake_failure(error)),
        };

        tracing::info!(
            writer,
            "this lake is a standby; to make it the writer, run `writ lake promote` on this machine"
        );

        // If the start after a promotion has failed, release the old lock before following again.
        drop(standby_lock.take());
        sd_notify::notify_ready();

        let clock = clock();
        let promotion = tokio::select! {
            promotion = standby::follow_until_promoted(config, &clock) => promotion,
            signal = wait_for_stop_signal() => return signal.map(|()| None),
        };
        standby_lock = Some(promotion.map_err(lake_failure)?);
    }
}

/// Makes the standby that runs on this machine the writer, and waits until it serves.
pub(super) async fn promote(settings: &ClientSettings, file: &LakeFile) -> Result<CommandOutcome> {
    check_format(&file.data_dir, DirectoryKind::Server)?;

    let control = StandbyControl::new(&file.data_dir);
    let name = &file.name;
    let started = Instant::now();

    // A lake that is not a standby is either stopped or already the writer.
    let is_standby = control.is_running().map_err(lake_failure)?;
    if !is_standby {
        if !is_serving(file).await {
            return Err(Failure::other(format!(
                "{name} is not running; start it first, and it follows the bucket as a standby"
            )));
        }
        let text = format!("{name} is not a standby. Nothing was changed.");
        print_result(settings.format, &text, &json!({ "writer": name, "promoted": false }));
        return Ok(CommandOutcome::Done);
    }

    control.request_promotion().map_err(lake_failure)?;
    print_note(&format!(
        "Promoting {name}: it stops the former writer and copies the newest files."
    ));
    wait_for_promotion(&control, file, started).await?;

    let seconds = started.elapsed().as_secs_f64();
    let text = format!(
        "{name} is the writer now ({seconds:.1} s). The former writer becomes a standby when it reaches the bucket."
    );
    let json = json!({ "writer": name, "promoted": true, "seconds": seconds });
    print_result(settings.format, &text, &json);
    Ok(CommandOutcome::Done)
}

/// Waits until the standby lake on this machine, which was asked at `started` to take over, has
/// become the writer of the audit log. A stop signal or a timeout withdraws the request.
async fn wait_for_promotion(
    control: &StandbyControl,
    file: &LakeFile,
    started: Instant,
) -> Result<()> {
    let name = &file.name;
    let stop_signal = wait_for_stop_signal();
    tokio::pin!(stop_signal);

    // `is_running` is true while the process is a standby, or is promoted but not yet serving.
    while control.is_running().map_err(lake_failure)? {
        // Waiting for the signal with a timeout is also the pause between two checks.
        let is_interrupted =
            tokio::time::timeout(PROMOTION_POLL_INTERVAL, &mut stop_signal).await.is_ok();
        // Once the promotion is recorded in the storage bucket, it is no longer pending, and the
        // remaining work may take any time.
        let is_overdue = || control.is_promotion_pending() && started.elapsed() > PROMOTION_TIMEOUT;
        if is_interrupted || is_overdue() {
            control.clear_request();
            return Err(Failure::other(format!(
                "{name} is not the writer yet, but may still become it; see its log, and run this command again"
            )));
        }
    }

    // The process also stops being a standby by exiting, so check that it now serves.
    if !is_serving(file).await {
        return Err(Failure::other(format!("{name} has stopped; its log says why")));
    }
    Ok(())
}

/// Returns true if the lake that `file` configures accepts connections on its ingest port.
async fn is_serving(file: &LakeFile) -> bool {
    TcpStream::connect(file.ingest_listen).await.is_ok()
}

/// Runs `writ lake key`.
pub(super) async fn run_key_command(
    settings: &ClientSettings,
    command: LakeKeyCommand,
) -> Result<CommandOutcome> {
    let (LakeKeyCommand::Rotate(args)
    | LakeKeyCommand::Export(args)
    | LakeKeyCommand::Import(args)) = &command;
    let file: LakeFile = load_given_or_default_path(args.config.as_deref())?;
    check_may_write(&file.data_dir)?;
    let key_files = file.keys.open(&file.data_dir).await?;
    let storage = config_from_file(file, key_files)?.storage_config();

    match command {
        LakeKeyCommand::Rotate(_) => rotate_key(settings, &storage).await?,
        LakeKeyCommand::Export(_) => {
            let key = keys::load(&storage.key_file, &storage.key_files).map_err(lake_failure)?;
            say!("{}", key.to_text().expose().trim_end());
        }
        LakeKeyCommand::Import(_) => {
            let text = crate::commands::auth::read_secret_from_stdin("checkpoint key")?;
            let key = SigningKey::from_text(&text).map_err(|it| Failure::usage(it.to_string()))?;
            import_checkpoint_key(&storage, &key).map_err(lake_failure)?;

            let id = key.public_key().id().0;
            let text =
                format!("Stored the checkpoint key {id}. Restart the lake if it is running.");
            print_result(settings.format, &text, &json!({ "key": id }));
        }
    }
    Ok(CommandOutcome::Done)
}

async fn rotate_key(settings: &ClientSettings, storage: &StorageConfig) -> Result<()> {
    let at = now();
    let keys = rotate_checkpoint_key(storage, at).await.map_err(lake_failure)?;

    let mut steps = vec!["Back up the new key: `writ lake key export`.".to_owned()];
    if storage.witnesses.is_some() {
        steps.push("Give the line from `writ lake log-key ORIGIN` to your witnesses, and add it to the witness policy.".to_owned());
    }
    steps.push("Start the lake.".to_owned());
    if storage.bucket.is_some() {
        steps.push("Import the key on each standby, and restart standbys and workers.".to_owned());
    }
    let public_file = keys::public_key_path(&storage.key_file);
    steps.push(format!("Give {} to your auditors.", public_file.display()));

    let id = keys.current.id().0;
    let mut text = format!(
        "The checkpoint key is now {id}. The old one is retired as of {}. Next:",
        format_time(at.0)
    );
    for (number, step) in (1..).zip(steps) {
        text += &format!("\n  {number}. {step}");
    }
    print_result(settings.format, &text, &json!({ "key": id, "public_keys": keys.to_string() }));
    Ok(())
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
        keys,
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

    // A worker gets the same process limits as the lake's own SQL process.
    sql_process::set_process_name("writ");
    sql_process::set_rlimits_and_oom_score().map_err(worker_failure)?;

    // A worker enrolls in the cluster as a lake node.
    let node = NodeConfig {
        kind: NodeKind::Lake,
        name,
        environment: None,
        host_names,
        control_plane,
        ca_file,
        join_token,
        key_files: keys.open_for_service(&data_dir).await?,
        data_dir,
    };
    let config = worker::WorkerConfig {
        node,
        listen,
        advertised_address,
        metrics_listen,
        bucket: open_bucket(&bucket)?,
        lake_ingest,
    };
    let running = worker::start(config, clock()).await.map_err(worker_failure)?;

    // Work that outlives its query can be stopped only by restarting the process.
    running.on_stuck(restart_stuck_worker).map_err(worker_failure)?;

    tracing::info!(address = %running.address(), "the worker is ready");
    sd_notify::notify_ready();
    wait_for_stop_signal().await?;
    Ok(CommandOutcome::Done)
}

fn worker_failure(error: impl std::fmt::Display) -> Failure {
    Failure::other(format!("worker: {error}"))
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

/// Runs `writ lake erase`, which removes the SQL text and values from the audit records that match
/// a filter. Without `--yes`, it only counts those records. Returns `No` if there are none.
pub(super) async fn erase(settings: &ClientSettings, erase: &EraseArgs) -> Result<CommandOutcome> {
    let reason = &erase.reason;
    let is_confirmed = erase.yes;
    if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX {
        return Err(Failure::usage(format!(
            "--reason must not be empty or longer than {REASON_BYTES_MAX} bytes"
        )));
    }

    let file: LakeFile = load_given_or_default_path(erase.config.as_deref())?;
    check_may_write(&file.data_dir)?;
    let filter = parse_erasure_filter(erase)?;

    // Scan the lake for matching records. Without a confirmation, they are only counted.
    let key_files = file.keys.open(&file.data_dir).await?;
    let storage = config_from_file(file, key_files)?.storage_config();
    let progress = ProgressReporter::new();
    let on_scanned = |done, total| progress.report("scanned up to record", done, total);
    let eraser = Eraser::open_and_find_records(&storage, filter, now(), &on_scanned)
        .await
        .map_err(|error| Failure::other(error.to_string()))?;
    let counts = eraser.counts();

    let old_versions = if is_confirmed {
        // A versioned bucket may still hold the erased text in old versions of its objects. The
        // function that lists them is obtained first, and called after the erasure. Its failure is
        // only reported, because the erasure has succeeded by then.
        let find_old_versions = eraser.remaining_versions_finder();
        let on_erased = |done, total| progress.report("erased up to record", done, total);
        tokio::task::block_in_place(|| eraser.erase(reason, &on_erased)).map_err(|error| {
            Failure::other(format!("{error}; run the same command again to resume"))
        })?;
        tokio::task::block_in_place(find_old_versions)
    } else {
        Ok(RemainingVersions::default())
    };

    let json = json!({
        "erased": is_confirmed,
        "records": counts.erasable,
        "approvals": counts.approvals,
        "old_versions": old_versions.as_ref().ok().map(remaining_versions_json),
    });
    let text = describe_erasure(counts, is_confirmed) + &describe_remaining_versions(&old_versions);
    print_result(settings.format, &text, &json);
    Ok(if counts.erasable == 0 { CommandOutcome::No } else { CommandOutcome::Done })
}

/// Parses the options that select the records to erase.
fn parse_erasure_filter(erase: &EraseArgs) -> Result<ErasureFilter> {
    let EraseArgs { statement, principal, environment, before, .. } = erase;
    Ok(ErasureFilter {
        principal: parse_optional(principal.as_ref())?,
        environment: parse_optional(environment.as_ref())?,
        statement: parse_optional(statement.as_ref())?,
        before: parse_optional(before.as_ref())?.map(|time: Moment| Timestamp(time.micros())),
    })
}

fn remaining_versions_json(versions: &RemainingVersions) -> serde_json::Value {
    json!({
        "count": versions.count,
        "derived": versions.derived,
        "locked": versions.locked,
        "locked_until": versions.locked_until,
        "held": versions.held,
    })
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

/// Returns a warning about the bucket's old object versions that may still hold erased text. The
/// warning is empty if there are none.
fn describe_remaining_versions(
    listing: &std::result::Result<RemainingVersions, StoreError>,
) -> String {
    let RemainingVersions { count, derived, locked, locked_until, held } = match listing {
        Ok(versions) => versions,
        Err(error) => {
            return format!(
                "\nOld object versions in the bucket may still hold the text. They could not be listed: {error}"
            );
        }
    };
    if *count == 0 {
        return String::new();
    }

    let record_versions = count - derived;
    let mut text = format!(
        "\nOld object versions in the bucket that may still hold the text: {count} ({record_versions} of the records, {derived} of the derived tables)."
    );

    // Explain what prevents their deletion.
    if let Some(until) = locked_until {
        text += &format!(" Object Lock keeps {locked} of them, the last until {until}.");
    }
    if *held > 0 {
        text += &format!(" A legal hold of the bucket keeps {held} of them.");
    }

    text + " A lifecycle rule for noncurrent versions deletes each one once it is unlocked."
}
