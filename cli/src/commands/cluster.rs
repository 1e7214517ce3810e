//! `writ cluster`: manages the control plane's nodes, backups and event log.

use std::path::Path;

use serde_json::{Value, json};
use tokio_stream::StreamExt;
use writ_proto::v1;

use crate::args::ClusterCommand;
use crate::client;
use crate::commands::{identities, key_rotation};
use crate::failure::{CommandOutcome, Result};
use crate::output::{OutputFormat, format_time, print_object, print_rows};
use crate::planes::{self, ControlPlaneFile, backups, members};
use crate::settings::ClientSettings;
use crate::setup;

/// Runs a `writ cluster` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: ClusterCommand,
) -> Result<CommandOutcome> {
    match command {
        ClusterCommand::Status => print_status(settings).await,
        ClusterCommand::Events { from, follow } => print_events(settings, from, follow).await,
        ClusterCommand::Finalize => finalize_upgrade(settings).await,

        // These commands change the cluster's members or their roles.
        ClusterCommand::Join { config: path } => {
            let config = planes::load_given_or_default_path(path.as_deref())?;
            members::join(settings, &config).await
        }
        ClusterCommand::Promote { node: id } => {
            let request = v1::NodeRequest { id };
            client::connect_cluster(settings).await?.promote_node(request).await?;
            print_node_result(settings, id, "is now a voter")
        }
        ClusterCommand::Transfer { node: id } => {
            let request = v1::NodeRequest { id };
            client::connect_cluster(settings).await?.transfer_leadership(request).await?;
            print_node_result(settings, id, "is now the leader")
        }
        ClusterCommand::Remove { node: id } => {
            let request = v1::NodeRequest { id };
            client::connect_cluster(settings).await?.remove_node(request).await?;
            let message = "is removed; its ID will not be reused. Its disk still holds the cluster's keys: unless you have erased that disk and all its snapshots, run `writ cluster rotate-keys` now";
            print_node_result(settings, id, message)
        }

        // These commands change the cluster's keys and its two-administrator rule.
        ClusterCommand::RotateKeys { finish: true, .. } => {
            key_rotation::end_overlap(settings).await
        }
        ClusterCommand::RotateKeys { overlap, .. } => key_rotation::rotate(settings, overlap).await,
        ClusterCommand::TwoAdministrators { state: None, open_groups, step_up } => {
            let open_groups = open_groups.map(|names| v1::GroupList { names });
            set_two_admin_options(settings, v1::RuleOptions { open_groups, step_up }).await
        }
        ClusterCommand::TwoAdministrators { state: Some(state), .. } => {
            let enabled = state == "on";
            set_two_admin_rule(settings.format, settings, enabled).await
        }

        // These commands recover from the loss of access or of data.
        ClusterCommand::Recover { config: path, single_administrator: true, .. } => {
            let recovery_settings = members::recovery_settings(path.as_deref()).await?;
            let enabled = false;
            set_two_admin_rule(settings.format, &recovery_settings, enabled).await
        }
        ClusterCommand::Recover { config: path, id, .. } => {
            invite_for_recovery(settings, path.as_deref(), id).await
        }
        ClusterCommand::Backup { file, config: path, new_recovery_key } => {
            let config = planes::load_given_or_default_path(path.as_deref())?;
            backups::create(settings, &config, &file, new_recovery_key).await
        }
        ClusterCommand::Restore { file, config: path, without_lake } => {
            let config = planes::load_given_or_default_path(path.as_deref())?;
            backups::restore(settings, &config, &file, without_lake).await
        }
        ClusterCommand::DeclareRestore { config: path } => {
            backups::declare_restored(settings, path.as_deref())
        }
    }
}

async fn finalize_upgrade(settings: &ClientSettings) -> Result<CommandOutcome> {
    client::connect_cluster(settings).await?.finalize_upgrade(v1::Empty {}).await?;
    let message = "the upgrade is finalized: all features of this version are enabled, and older versions may no longer start on this log";
    crate::output::print_result(settings.format, message, &json!({ "final": true }));
    Ok(CommandOutcome::Done)
}

pub(crate) fn describe_two_admin_rule(enabled: bool) -> &'static str {
    match enabled {
        true => "the two-administrator rule is on",
        false => {
            "the two-administrator rule is off; it turns on when a further administrator logs in with single sign-on, or has a confirmed key"
        }
    }
}

/// Returns the options of the two-administrator rule under their names in `writ.yaml`.
pub(crate) fn two_admin_options_json(options: &v1::RuleOptions) -> serde_json::Value {
    json!({ "open_groups": options.open_groups.as_ref().map(|it| &it.names), "step_up": options.step_up })
}

/// Sets the options that `changed` has, and shows the rule.
async fn set_two_admin_options(
    settings: &ClientSettings,
    changed: v1::RuleOptions,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    if changed != v1::RuleOptions::default() {
        client::submit(&mut admin, v1::command::Command::SetRuleOptions(changed)).await?;
    }
    let status = admin.cluster_status(v1::Empty {}).await?.into_inner();
    let mut value = two_admin_options_json(&status.rule_options.unwrap_or_default());
    value["two_administrators"] = json!(status.two_administrators);
    let fields = [
        ("Rule is on", "two_administrators"),
        ("Open groups", "open_groups"),
        ("Step-up", "step_up"),
    ];
    crate::output::print_object(settings.format, &fields, &value);
    Ok(CommandOutcome::Done)
}

async fn set_two_admin_rule(
    format: OutputFormat,
    caller: &ClientSettings,
    enabled: bool,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(caller).await?;
    let request = v1::SetAdministratorRuleRequest { enabled: Some(enabled) };
    client::submit_with_approval(&mut admin, false, async |admin| {
        admin.set_administrator_rule(request).await
    })
    .await?;
    crate::output::print_result(
        format,
        describe_two_admin_rule(enabled),
        &json!({ "two_administrators": enabled }),
    );
    Ok(CommandOutcome::Done)
}

#[allow(clippy::unnecessary_wraps)] // as all commands answer
fn print_node_result(settings: &ClientSettings, node: u64, what: &str) -> Result<CommandOutcome> {
    let value = json!({ "node": node });
    crate::output::print_result(settings.format, &format!("node {node} {what}"), &value);
    Ok(CommandOutcome::Done)
}

/// Invites a user on the strength of access to the control plane's keys. Anyone who can read the
/// keys could sign anything anyway; this way, the recovery is recorded in the event log.
async fn invite_for_recovery(
    settings: &ClientSettings,
    config: Option<&Path>,
    id: Option<String>,
) -> Result<CommandOutcome> {
    let config: ControlPlaneFile = planes::load_given_or_default_path(config)?;
    let first_admin = config.bootstrap.first_admin.as_deref().unwrap_or("admin");
    let id = &id.unwrap_or_else(|| format!("user:{}", first_admin.to_lowercase()));

    let machine = planes::key_access_client_settings(&config, id).await?;
    let request = v1::InviteRequest { principal: id.to_owned(), valid_ms: 0 };
    let reply = client::connect(&machine).await?.invite(request).await?.into_inner();

    // `--control-plane` adds a URL to the invitation, for a user who cannot reach the nodes' own names.
    let invitation_settings =
        if settings.control_plane_url().is_ok() { settings } else { &machine };
    identities::print_invitation(settings.format, invitation_settings, reply);
    Ok(CommandOutcome::Done)
}

/// Describes a member of the cluster for `writ cluster status`.
fn member_status_row(member: &v1::Member, has_leader: bool) -> Value {
    const MINUTE_MS: u64 = 60_000;
    let v1::Member {
        id,
        address,
        voter,
        unresponsive,
        entries_behind,
        clock_ahead_ms,
        level,
        crypto_module,
    } = member;

    let role = if *voter { "voter" } else { "learner" };

    // A member's state is measured against the leader, so it is unknown without one.
    let state = if !has_leader {
        "not known".to_owned()
    } else if *unresponsive {
        "silent".to_owned()
    } else if *clock_ahead_ms != 0 {
        // A clock skew is reported only if it is too large. It is rounded to the nearest minute.
        let minutes = (clock_ahead_ms.unsigned_abs() + MINUTE_MS / 2) / MINUTE_MS;
        let direction = if *clock_ahead_ms > 0 { "ahead" } else { "behind" };
        format!("its clock is {minutes} min {direction}; synchronize it")
    } else if *entries_behind == 0 {
        "up to date".to_owned()
    } else {
        "catching up".to_owned()
    };

    json!({
        "id": id,
        "crypto_module": crypto_module,
        "address": address,
        "role": role,
        "state": state,
        "behind": entries_behind,
        "clock_ahead_ms": clock_ahead_ms,
        "level": level,
    })
}

/// Describes the state of a rolling upgrade. Returns an empty string if none is in progress.
fn describe_upgrade(status: &v1::ClusterStatusReply) -> &'static str {
    let newer = status.members.iter().filter(|member| member.level > status.level).count();
    match newer {
        _ if newer == 0 || status.members.len() == 1 => "",
        _ if newer == status.members.len() => {
            "all nodes are upgraded; `writ cluster finalize` enables the new features irreversibly"
        }
        _ => "only some nodes run the newer version; upgrade the rest, or downgrade the newer ones",
    }
}

/// Prints the state of the cluster and of each of its members.
async fn print_status(settings: &ClientSettings) -> Result<CommandOutcome> {
    let status = client::connect(settings).await?.cluster_status(v1::Empty {}).await?.into_inner();

    // The ID 0 means that there is no leader.
    let has_leader = status.leader != 0;
    let mut members = Vec::new();
    for member in &status.members {
        members.push(member_status_row(member, has_leader));
    }
    let value = status_to_json(settings, &status, &members);

    let mut fields = vec![
        ("Node", "node"),
        ("Leader", "leader"),
        ("No leader", "unled"),
        ("Term", "term"),
        ("Epoch", "epoch"),
        ("Last event", "last_event"),
        ("Its hash", "last_event_hash"),
        ("Log's level", "level"),
        ("In the lake", "recorded"),
        ("Lake error", "unrecorded"),
        ("Replaced log", "diverged"),
        ("Upgrade", "upgrade"),
        ("Changes", "rule_summary"),
        ("Keys", "keys_summary"),
        ("Address", "address"),
    ];
    // Omit problem fields that are empty.
    fields.retain(|(_, key)| value[*key].as_str() != Some(""));
    print_object(settings.format, &fields, &value);

    // The JSON output already includes the members.
    if settings.format == OutputFormat::Table {
        let columns = [
            ("MEMBER", "id"),
            ("ADDRESS", "address"),
            ("ROLE", "role"),
            ("STATE", "state"),
            ("KNOWS LEVEL", "level"),
        ];
        crate::output::say!("");
        print_rows(settings.format, &columns, &members, "no members");
    }

    // Exit with 1 if the cluster has no leader, or if its events do not reach the lake.
    let is_healthy = has_leader && status.lake_problem.is_empty();
    Ok(if is_healthy { CommandOutcome::Done } else { CommandOutcome::No })
}

/// Builds the JSON output of `writ cluster status`. `members` has one row for each member.
fn status_to_json(
    settings: &ClientSettings,
    status: &v1::ClusterStatusReply,
    members: &[Value],
) -> Value {
    // Electing a leader takes a majority of the voters.
    let voter_count = status.members.iter().filter(|member| member.voter).count();
    let quorum = voter_count / 2 + 1;
    let no_leader_advice = format!(
        "no changes are possible until a quorum of {quorum} voters is connected; start the missing nodes"
    );

    let has_leader = status.leader != 0;
    let leader_problem = if has_leader { "" } else { no_leader_advice.as_str() };
    let upgrade = if has_leader { describe_upgrade(status) } else { "" };
    let keys = status.keys.as_ref();

    json!({
        "node": status.node,
        "leader": status.leader,
        "unled": leader_problem,
        "term": status.term,
        "epoch": status.epoch,
        "last_applied": status.last_applied,
        "last_event": status.last_event,
        "last_event_hash": hex::encode(&status.last_event_hash),
        "members": members,
        "recorded": status.last_event_in_lake,
        "unrecorded": status.lake_problem,
        "diverged": status.diverged,
        "level": status.level,
        "upgrade": upgrade,
        "address": setup::token::encode_cluster_address(settings, status.cluster.clone()),
        "two_administrators": status.two_administrators,
        "rule_summary": describe_two_admin_rule(status.two_administrators),
        "keys": keys.map(key_rotation::to_json),
        "keys_summary": keys.map(key_rotation::describe_keys).unwrap_or_default(),
    })
}

/// Prints one event per line, also with `--json`, so that the output can be followed and piped.
async fn print_events(
    settings: &ClientSettings,
    from: u64,
    follow: bool,
) -> Result<CommandOutcome> {
    let request = v1::ListEventsRequest { from, follow };
    let mut events = client::connect(settings).await?.list_events(request).await?.into_inner();

    while let Some(event) = events.next().await {
        let row = event_row(event?);
        match settings.format {
            OutputFormat::Json => crate::output::print_json_line(&row),
            OutputFormat::Table => {
                // The columns have fixed widths, because later events are not known yet.
                let cell = |key: &str| crate::output::format_inline(row.get(key));
                crate::output::say!(
                    "{:>6}  {}  {:<20} {:<24} {}",
                    cell("seq"),
                    cell("at"),
                    cell("actor"),
                    cell("kind"),
                    row["payload"]
                );
            }
        }
    }
    Ok(CommandOutcome::Done)
}

fn event_row(event: v1::Event) -> Value {
    let v1::Event { seq, at_micros, actor, kind, payload_json, previous_hash, hash, epoch: _ } =
        event;
    json!({
        "seq": seq, "at": format_time(at_micros), "at_micros": at_micros, "actor": actor, "kind": kind,
        "payload": serde_json::from_str::<Value>(&payload_json).unwrap_or(Value::String(payload_json)),
        "previous_hash": hex::encode(previous_hash), "hash": hex::encode(hash),
    })
}
