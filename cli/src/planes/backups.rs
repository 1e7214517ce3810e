//! `writ cluster backup` and `writ cluster restore`. Both run on a control plane node's machine.

use std::path::Path;

use super::ControlPlaneFile;
use crate::failure::{CommandOutcome, Result};
#[cfg(feature = "control-plane")]
use crate::output::OutputFormat;
use crate::settings::ClientSettings;

/// Backs up the control plane that runs on this machine.
#[cfg(feature = "control-plane")]
pub(crate) async fn create(
    settings: &ClientSettings,
    config: &ControlPlaneFile,
    file: &Path,
    renewed: bool,
) -> Result<CommandOutcome> {
    use writ_control_plane::backup::{BackupWriter, record_backup, store_recovery_public_key};
    use writ_proto::v1;

    let failed = |error: &dyn std::fmt::Display| crate::failure::Failure::other(error.to_string());
    crate::setup::layout::check_may_write(&config.data_dir)?;
    if let Some(directory) = file.parent()
        && directory != Path::new("")
        && !directory.is_dir()
    {
        return Err(failed(&format!(
            "the directory {} does not exist; create it first",
            directory.display()
        )));
    }

    let mut backup =
        BackupWriter::begin(file, &config.data_dir, renewed).map_err(|e| failed(&e))?;
    let proof = writ_control_plane::sign_backup_proof(&config.data_dir, super::startup::now())
        .map_err(|e| failed(&e))?;
    let machine = super::settings_with_proof(config, proof);
    let mut admin = crate::client::connect(&machine).await?;

    let mut log = admin.backup(v1::Empty {}).await?.into_inner();
    let mut last = 0;
    while let Some(v1::StoredEvents { events, end }) = log.message().await? {
        backup.append_events(events).map_err(|e| failed(&e))?;
        last = end;
    }
    let key = backup.finish(writ_model::EventSeq(last)).map_err(|e| failed(&e))?;

    let shown = key.as_ref().map(|key| key.expose_secret_text());
    let value = serde_json::json!({ "file": file, "last_event": last, "recovery_key": shown });
    let text = format!("{} contains the keys and the log up to event {last}", file.display());
    match &key {
        Some(key) if settings.format == OutputFormat::Table => {
            crate::output::print_note(&text);
            crate::output::print_note(
                "This recovery key is needed to restore this backup and all later ones. It will not be shown again: store it separately from the backups",
            );
            crate::output::say!("{}", key.expose_secret_text());
        }
        _ => crate::output::print_result(settings.format, &text, &value),
    }

    // Store the key only after it has been shown.
    if let Some(key) = key {
        store_recovery_public_key(&config.data_dir, &key).map_err(|e| failed(&e))?;
    }
    if let Err(error) = record_backup(&config.data_dir) {
        crate::output::print_note(&format!(
            "The backup is complete, but its time could not be recorded: {error}"
        ));
    }
    Ok(CommandOutcome::Done)
}

/// Restores the backup `file` into the data directory of `config`.
#[cfg(feature = "control-plane")]
pub(crate) async fn restore(
    settings: &ClientSettings,
    config: &ControlPlaneFile,
    file: &Path,
    without_lake: bool,
) -> Result<CommandOutcome> {
    use writ_control_plane::app::ControlPlanePorts;
    use writ_control_plane::backup::{LakeEndpoint, RestoreSummary, UnprovenEvents, restore};

    use crate::failure::Failure;
    use crate::output::format_time;

    crate::setup::layout::check_may_write(&config.data_dir)?;
    let key = crate::commands::auth::read_secret_from_stdin("recovery key")?;
    let key = key.parse().map_err(|e: writ_control_plane::backup::InvalidRecoveryKey| {
        Failure::usage(e.to_string())
    })?;
    let lake = match &config.lake_ingest {
        Some(address) if !without_lake => {
            Some(LakeEndpoint { address: address.clone(), node_id: config.node_id })
        }
        _ => None,
    };

    let ports = ControlPlanePorts::production();
    let RestoreSummary { cluster, last, at, epoch, recovered_events, unproven } =
        restore(file, &key, &config.data_dir, lake.as_ref(), &ports)
            .await
            .map_err(|error| Failure::other(error.to_string()))?;

    let at = format_time(at.0);
    let dir = config.data_dir.display();
    let missing = unproven.as_ref().map(|UnprovenEvents { source, first, last }| {
        serde_json::json!({ "source": source, "first_event": first, "last_event": last })
    });
    let value = serde_json::json!({
        "data_dir": config.data_dir, "cluster": cluster, "last_event": last.0, "at": at, "epoch": epoch.0,
        "events_from_lake": recovered_events, "unproven": missing,
    });

    let later_events = match (&lake, &unproven) {
        (None, _) => format!(
            "Events after {last} are lost; edges will report the principals that were disabled since. Earlier approvals, invitations and join tokens are no longer valid"
        ),
        (Some(_), None) => {
            format!(
                "{recovered_events} events were recovered from the lake: nothing that was recorded is missing"
            )
        }
        (Some(_), Some(UnprovenEvents { source, first, last })) => format!(
            "{recovered_events} events were recovered from the lake. The lake also has events {first} to {last} of {source}, but nothing proves that this control plane made them: review them with `writ audit sql`, and repeat the legitimate changes"
        ),
    };
    let text = format!(
        "Restored {cluster} into {dir}, up to event {last} of {at}.\n{later_events}.\n\
         Start the control plane. Edges and the lake reconnect automatically at its previous address"
    );
    crate::output::print_result(settings.format, &text, &value);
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
