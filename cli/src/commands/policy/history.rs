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

/// Runs `writ policy history`.
pub(super) async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let history = load(&mut admin).await?;

    let mut list: Vec<Value> = Vec::new();
    for (number, pair) in (1_usize..).zip(history.versions.windows(2)) {
        let previous_files = &pair[0].files;
        let PolicyVersion { applied_at, applied_by, approved_by, files, epoch } = &pair[1];

        let mut changes = Vec::new();
        for (name, texts) in changed_files(previous_files, files) {
            let verb = match texts {
                (None, _) => "added",
                (_, None) => "removed",
                _ => "changed",
            };
            changes.push(format!("{verb} {name}"));
        }

        list.push(json!({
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
    print_rows(
        settings.format,
        &columns,
        &list,
        "no policy has been applied yet; the default pack is in force",
    );
    Ok(CommandOutcome::Done)
}

/// Runs `writ policy diff`. A single path is compared with the version in force.
pub(super) async fn diff(
    settings: &ClientSettings,
    from: Option<String>,
    to: Option<String>,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let history = load(&mut admin).await?;

    let current = history.current_version().to_string();
    let (from, to) = match (from, to) {
        (Some(from), Some(to)) => (from, to),
        (Some(path), None) if path.parse::<usize>().is_err() => (current, path),
        (Some(from), None) => (from, current),
        (None, _) => (previous_version(&history)?.to_string(), current),
    };

    // A name is a version number, or else a path.
    let read_labelled_files = |name: &str| -> Result<_> {
        if let Ok(number) = name.parse() {
            let files = version_files(&history, number)?.to_vec();
            return Ok((format!("version {number}"), files));
        }
        let files = files::read(&[name.into()])?;
        Ok((name.to_owned(), files))
    };
    let (from, before) = read_labelled_files(&from)?;
    let (to, after) = read_labelled_files(&to)?;

    let patch = text_diff::unified_diff(&from, &to, changed_files(&before, &after));
    let text = if patch.is_empty() {
        format!("{from} and {to} are the same")
    } else {
        patch.trim_end().to_owned()
    };
    print_result(settings.format, &text, &json!({ "from": from, "to": to, "diff": patch }));
    Ok(CommandOutcome::Done)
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
