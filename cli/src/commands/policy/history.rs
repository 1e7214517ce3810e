//! Past policy sets, from the event log: `writ policy history`, `diff` and `rollback`.

use serde_json::{Value, json};
use writ_decision::replay::history::{DecisionInputEvent, PolicyHistory, PolicyVersion};
use writ_model::config::{PolicyFile, policy_digest};
use writ_node::text_diff;
use writ_policy::changed_files;
use writ_proto::v1;

use super::files;
use crate::args::PolicyApprovalArgs;
use crate::client::{self, AdminClient};
use crate::commands::databases::print_submit_result;
use crate::failure::{CommandOutcome, Failure, Result, decode_error};
use crate::output::{format_time, print_result, print_rows};
use crate::settings::ClientSettings;

/// Reads the history from the event log.
pub(super) async fn load(admin: &mut AdminClient) -> Result<PolicyHistory> {
    let mut history = PolicyHistory::default();
    let mut events =
        admin.list_events(v1::ListEventsRequest { from: 1, follow: false }).await?.into_inner();
    while let Some(event) = events.message().await? {
        if DecisionInputEvent::KINDS.contains(&event.kind.as_str()) {
            let change = serde_json::from_str(&event.payload_json).map_err(decode_error)?;
            history.apply_event(change, event.epoch, event.at_micros, event.actor);
        }
    }
    Ok(history)
}

fn previous_version(history: &PolicyHistory) -> Result<usize> {
    history.current_version().checked_sub(1).ok_or_else(|| {
        Failure::other("no policy has been applied yet, so there is no earlier version")
    })
}

fn version_files(history: &PolicyHistory, number: usize) -> Result<&[PolicyFile]> {
    let unknown =
        || Failure::other(format!("there is no version {number}; see `writ policy history`"));
    Ok(&history.versions.get(number).ok_or_else(unknown)?.files)
}

/// Runs `writ policy history`, which lists each applied version and the files that it changed.
pub(super) async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let history = load(&mut admin).await?;

    // Version 0 is the default pack alone. Nobody applied it, so it is not listed.
    let mut rows: Vec<Value> = Vec::new();
    for (number, version) in history.versions.iter().enumerate().skip(1) {
        let PolicyVersion { applied_at, applied_by, approved_by, files, epoch } = version;
        let previous_files = &history.versions[number - 1].files;

        let mut changes = Vec::new();
        for (name, (old_text, new_text)) in changed_files(previous_files, files) {
            let verb = match (old_text, new_text) {
                (None, _) => "added",
                (_, None) => "removed",
                _ => "changed",
            };
            changes.push(format!("{verb} {name}"));
        }

        rows.push(json!({
            "version": number,
            "at": format_time(*applied_at),
            "by": applied_by,
            "approved_by": approved_by,
            "epoch": epoch,
            "digest": policy_digest(files),
            "changes": changes,
        }));
    }

    let columns = [
        ("VERSION", "version"),
        ("APPLIED", "at"),
        ("BY", "by"),
        ("APPROVED BY", "approved_by"),
        ("DIGEST", "digest"),
        ("CHANGES", "changes"),
    ];
    let empty_text = "no policy has been applied yet; the default pack is in force";
    print_rows(settings.format, &columns, &rows, empty_text);
    Ok(CommandOutcome::Done)
}

/// Runs `writ policy diff`. Each of `from` and `to` is a version number or a path.
pub(super) async fn diff(
    settings: &ClientSettings,
    from: Option<String>,
    to: Option<String>,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let history = load(&mut admin).await?;

    let current = history.current_version().to_string();
    let (old_name, new_name) = match (from, to) {
        (Some(from), Some(to)) => (from, to),
        // A single path is a proposed change to the version in force.
        (Some(path), None) if path.parse::<usize>().is_err() => (current, path),
        // A single number shows what has changed since that version.
        (Some(number), None) => (number, current),
        // Without arguments, the diff shows the latest change.
        (None, _) => (previous_version(&history)?.to_string(), current),
    };
    let (old_label, old_files) = read_labelled_files(&history, &old_name)?;
    let (new_label, new_files) = read_labelled_files(&history, &new_name)?;

    let changes = changed_files(&old_files, &new_files);
    let patch = text_diff::unified_diff(&old_label, &new_label, changes);
    let text = if patch.is_empty() {
        format!("{old_label} and {new_label} are the same")
    } else {
        patch.trim_end().to_owned()
    };
    let value = json!({ "from": old_label, "to": new_label, "diff": patch });
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Returns a label for `name` and its policy files. A name is a version number, or else a path.
fn read_labelled_files(history: &PolicyHistory, name: &str) -> Result<(String, Vec<PolicyFile>)> {
    if let Ok(number) = name.parse() {
        let files = version_files(history, number)?.to_vec();
        return Ok((format!("version {number}"), files));
    }

    let in_force = version_files(history, history.current_version())?;
    let files = files::keep_declarations(files::read(&[name.into()])?, in_force)?;
    Ok((name.to_owned(), files))
}

/// Runs `writ policy rollback`. The earlier files become a new version.
pub(super) async fn roll_back(
    settings: &ClientSettings,
    number: Option<usize>,
    approval: &PolicyApprovalArgs,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let history = load(&mut admin).await?;
    let number = number.map_or_else(|| previous_version(&history), Ok)?;
    let reply = super::submit_policy_set(
        settings,
        &mut admin,
        version_files(&history, number)?,
        policy_digest(version_files(&history, history.current_version())?),
        approval,
    )
    .await?;
    print_submit_result(settings, &format!("the files of version {number} are in force"), reply)
}
