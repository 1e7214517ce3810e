//! `writ cluster backup` and `writ cluster restore`. Both run on a control plane node's machine.

use std::path::Path;

use super::ControlPlaneFile;
#[cfg(feature = "control-plane")]
use crate::failure::Failure;
use crate::failure::{CommandOutcome, Result};
#[cfg(feature = "control-plane")]
use crate::output::OutputFormat;
use crate::settings::ClientSettings;

/// Backs up the control plane that runs on this machine to `file`. The backup can be decrypted only
/// with a recovery key. If `renews_key` is true, it gets a new key instead of the previous
/// backup's.
#[cfg(feature = "control-plane")]
pub(crate) async fn create(
    settings: &ClientSettings,
    config: &ControlPlaneFile,
    file: &Path,
    renews_key: bool,
) -> Result<CommandOutcome> {
    use writ_control_plane::backup::{BackupWriter, record_backup, store_recovery_public_key};
    use writ_proto::v1;

    use crate::output::print_note;

    crate::setup::layout::check_may_write(&config.data_dir)?;
    check_parent_exists(file)?;
    let key_files = config.keys.open(&config.data_dir).await?;
    let mut backup =
        BackupWriter::begin(file, &config.data_dir, renews_key, &key_files).map_err(to_failure)?;

    // Instead of logging in, the command proves that it can read this machine's keys.
    let proof =
        writ_control_plane::sign_backup_proof(&config.data_dir, super::startup::now(), &key_files)
            .map_err(to_failure)?;
    let machine_settings = super::settings_with_proof(config, proof);
    let mut admin = crate::client::connect(&machine_settings).await?;

    // The control plane streams its whole event log.
    let mut log = admin.backup(v1::Empty {}).await?.into_inner();
    let mut last_event = 0;
    while let Some(v1::StoredEvents { events, end }) = log.message().await? {
        backup.append_events(events).map_err(to_failure)?;
        last_event = end;
    }

    // `finish` returns a recovery key only if it is new, and the user must then be shown it.
    let new_key = backup.finish(writ_model::EventSeq(last_event)).map_err(to_failure)?;
    print_backup_result(settings.format, file, last_event, new_key.as_ref());

    // Later backups are encrypted with the stored public key. It is stored only after the user has
    // seen the recovery key, because otherwise nobody could decrypt them.
    if let Some(key) = new_key {
        store_recovery_public_key(&config.data_dir, &key).map_err(to_failure)?;
    }
    if let Err(error) = record_backup(&config.data_dir) {
        print_note(&format!("The backup is complete, but its time could not be recorded: {error}"));
    }
    Ok(CommandOutcome::Done)
}

/// Prints what the backup `file` contains, and the recovery key if the backup has generated one.
#[cfg(feature = "control-plane")]
fn print_backup_result(
    format: OutputFormat,
    file: &Path,
    last_event: u64,
    new_key: Option<&writ_control_plane::backup::RecoveryKey>,
) {
    use crate::output::{print_note, print_result, say};

    let text = format!("{} contains the keys and the log up to event {last_event}", file.display());
    if let Some(key) = new_key
        && format == OutputFormat::Table
    {
        print_note(&text);
        print_note(
            "This recovery key is needed to restore this backup and all later ones. It will not be shown again: store it separately from the backups",
        );
        say!("{}", key.expose_secret_text());
    } else {
        let key_text = new_key.map(|key| key.expose_secret_text());
        let json =
            serde_json::json!({ "file": file, "last_event": last_event, "recovery_key": key_text });
        print_result(format, &text, &json);
    }
}

/// Fails if `file` is in a directory that does not exist.
#[cfg(feature = "control-plane")]
fn check_parent_exists(file: &Path) -> Result<()> {
    // The parent of a bare file name is the empty path, which means the current directory.
    if let Some(directory) = file.parent()
        && directory != Path::new("")
        && !directory.is_dir()
    {
        let directory = directory.display();
        return Err(Failure::other(format!(
            "the directory {directory} does not exist; create it first"
        )));
    }
    Ok(())
}

#[cfg(feature = "control-plane")]
fn to_failure(error: impl std::fmt::Display) -> Failure {
    Failure::other(error.to_string())
}

/// Restores the backup `file` into the data directory of `config`. The recovery key is read from
/// standard input.
#[cfg(feature = "control-plane")]
pub(crate) async fn restore(
    settings: &ClientSettings,
    config: &ControlPlaneFile,
    file: &Path,
    without_lake: bool,
) -> Result<CommandOutcome> {
    use writ_control_plane::app::ControlPlanePorts;
    use writ_control_plane::backup::{
        InvalidRecoveryKey, LakeEndpoint, RestoreSummary, UnprovenEvents, restore,
    };

    crate::setup::layout::check_may_write(&config.data_dir)?;
    let key_text = crate::commands::auth::read_secret_from_stdin("recovery key")?;
    let recovery_key =
        key_text.parse().map_err(|error: InvalidRecoveryKey| Failure::usage(error.to_string()))?;

    // Events that were written after the backup can be recovered from the lake.
    let lake = match &config.lake.lake_ingest {
        Some(address) if !without_lake => {
            Some(LakeEndpoint { address: address.clone(), node_id: config.node_id })
        }
        _ => None,
    };

    let key_files = config.keys.open(&config.data_dir).await?;
    let ports = ControlPlanePorts { key_files, ..ControlPlanePorts::production() };
    let summary = restore(file, &recovery_key, &config.data_dir, lake.as_ref(), &ports).await;
    let RestoreSummary { cluster, last, at, epoch, recovered_events, unproven } =
        summary.map_err(to_failure)?;

    // The text tells the operator what became of the events after the backup.
    let later_events = match (&lake, &unproven) {
        (None, _) => format!(
            "Events after {last} are lost; edges will report the principals that were disabled since. Earlier approvals, invitations and join tokens are no longer valid"
        ),
        (Some(_), None) => format!(
            "{recovered_events} events were recovered from the lake: nothing that was recorded is missing"
        ),
        (Some(_), Some(UnprovenEvents { source, first, last })) => format!(
            "{recovered_events} events were recovered from the lake. The lake also has events {first} to {last} of {source}, but nothing proves that this control plane made them: review them with `writ audit sql`, and repeat the legitimate changes"
        ),
    };
    let last_event_time = crate::output::format_time(at.0);
    let data_dir = config.data_dir.display();
    let text = format!(
        "Restored {cluster} into {data_dir}, up to event {last} of {last_event_time}.\n{later_events}.\n\
         Start the control plane. Edges and the lake reconnect automatically at its previous address"
    );

    let unproven_json = unproven.as_ref().map(|UnprovenEvents { source, first, last }| {
        serde_json::json!({ "source": source, "first_event": first, "last_event": last })
    });
    let json = serde_json::json!({
        "data_dir": config.data_dir,
        "cluster": cluster,
        "last_event": last.0,
        "at": last_event_time,
        "epoch": epoch.0,
        "events_from_lake": recovered_events,
        "unproven": unproven_json,
    });
    crate::output::print_result(settings.format, &text, &json);
    Ok(CommandOutcome::Done)
}

/// Fails, because this build does not include the control plane.
#[cfg(not(feature = "control-plane"))]
pub(crate) async fn create(
    _settings: &ClientSettings,
    _config: &ControlPlaneFile,
    _file: &Path,
    _renewed: bool,
) -> Result<CommandOutcome> {
    Err(super::startup::missing_feature_error("control-plane"))
}

/// Fails, because this build does not include the control plane.
#[cfg(not(feature = "control-plane"))]
pub(crate) async fn restore(
    _settings: &ClientSettings,
    _config: &ControlPlaneFile,
    _file: &Path,
    _without_lake: bool,
) -> Result<CommandOutcome> {
    Err(super::startup::missing_feature_error("control-plane"))
}

/// Declares that the control plane on this machine was started from an older copy.
#[cfg(feature = "control-plane")]
pub(crate) fn declare_restored(
    settings: &ClientSettings,
    config: Option<&Path>,
) -> Result<CommandOutcome> {
    let ControlPlaneFile { data_dir, .. } = super::load_given_or_default_path(config)?;
    crate::setup::layout::check_may_write(&data_dir)?;
    writ_control_plane::backup::declare_restore(&data_dir)
        .map_err(|error| crate::failure::file_error(&data_dir, error))?;
    let text = "the restore is declared; for a day, this node recovers the newer configuration of the edges";
    crate::output::print_result(settings.format, text, &serde_json::json!({ "declared": true }));
    Ok(CommandOutcome::Done)
}

#[cfg(not(feature = "control-plane"))]
pub(crate) fn declare_restored(
    _settings: &ClientSettings,
    _config: Option<&Path>,
) -> Result<CommandOutcome> {
    Err(super::startup::missing_feature_error("control-plane"))
}
