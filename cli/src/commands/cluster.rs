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
        ClusterCommand::Invite { config } => {
            members::invite(settings, &planes::load_given_or_default_path(config.as_deref())?).await
        }
        ClusterCommand::Join { config } => {
            members::join(settings, &planes::load_given_or_default_path(config.as_deref())?).await
        }
        ClusterCommand::Promote { node: id } => {
            client::connect_cluster(settings).await?.promote_node(v1::NodeRequest { id }).await?;
            print_node_result(settings, id, "is now a voter")
        }
        ClusterCommand::Transfer { node: id } => {
            client::connect_cluster(settings)
                .await?
                .transfer_leadership(v1::NodeRequest { id })
                .await?;
            print_node_result(settings, id, "is now the leader")
        }
        ClusterCommand::Remove { node: id } => {
            client::connect_cluster(settings).await?.remove_node(v1::NodeRequest { id }).await?;
            let message = "is removed; its ID will not be reused. Its disk still holds the cluster's keys: unless you have erased that disk and all its snapshots, run `writ cluster rotate-keys` now";
            print_node_result(settings, id, message)
        }
        ClusterCommand::RotateKeys { finish: true, .. } => {
            key_rotation::end_overlap(settings).await
        }
        ClusterCommand::RotateKeys { overlap, .. } => key_rotation::rotate(settings, overlap).await,
        ClusterCommand::Finalize => finalize_upgrade(settings).await,
        ClusterCommand::TwoAdministrators { state: None, open_groups, step_up } => {
            let open_groups = open_groups.map(|names| v1::GroupList { names });
            set_two_admin_options(settings, v1::RuleOptions { open_groups, step_up }).await
        }
        ClusterCommand::TwoAdministrators { state: Some(state), .. } => {
            set_two_admin_rule(settings.format, settings, state == "on").await
        }
        ClusterCommand::Recover { config, single_administrator: true, .. } => {
            set_two_admin_rule(
                settings.format,
                &members::recovery_settings(config.as_deref())?,
                false,
            )
            .await
        }
        ClusterCommand::Recover { config, id, .. } => {
            invite_for_recovery(settings, config.as_deref(), id).await
        }
        ClusterCommand::Backup { file, config, new_recovery_key } => {
            let config = planes::load_given_or_default_path(config.as_deref())?;
            backups::create(settings, &config, &file, new_recovery_key).await
        }
        ClusterCommand::Restore { file, config, without_lake } => {
            let config = planes::load_given_or_default_path(config.as_deref())?;
            backups::restore(settings, &config, &file, without_lake).await
        }
        ClusterCommand::DeclareRestore { config } => {
            backups::declare_restored(settings, config.as_deref())
        }
        ClusterCommand::Events { from, follow } => print_events(settings, from, follow).await,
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
            "the two-administrator rule is off; it turns on when a further administrator logs in"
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

    let machine = planes::key_access_client_settings(&config, id)?;
    let request = v1::InviteRequest { principal: id.to_owned(), valid_ms: 0 };
    let reply = client::connect(&machine).await?.invite(request).await?.into_inner();

    // `--control-plane` adds a URL to the invitation, for a user who cannot reach the nodes' own names.
    let invitation_settings =
        if settings.control_plane_url().is_ok() { settings } else { &machine };
    identities::print_invitation(settings.format, invitation_settings, reply);
    Ok(CommandOutcome::Done)
}

fn member_status_row(member: &v1::Member, is_led: bool) -> Value {
    let v1::Member {
        id,
        address,
        voter,
        unresponsive: silent,
        entries_behind: behind,
        clock_ahead_ms,
        level,
    } = member;

    let role = if *voter { "voter" } else { "learner" };
    let state = if !is_led {
        "not known".to_owned()
    } else if *silent {
        "silent".to_owned()
    } else if *clock_ahead_ms != 0 {
        let direction = if *clock_ahead_ms > 0 { "ahead" } else { "behind" };
        let minutes = (clock_ahead_ms.unsigned_abs() + 30_000) / 60_000;
        format!("its clock is {minutes} min {direction}; synchronize it")
    } else if *behind == 0 {
        "up to date".to_owned()
    } else {
        "catching up".to_owned()
    };

    json!({
        "id": id, "address": address, "role": role, "state": state, "behind": behind,
        "clock_ahead_ms": clock_ahead_ms, "level": level,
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

async fn print_status(settings: &ClientSettings) -> Result<CommandOutcome> {
    let reply = client::connect(settings).await?.cluster_status(v1::Empty {}).await?.into_inner();
    let is_led = reply.leader != 0;
    let needed = reply.members.iter().filter(|member| member.voter).count() / 2 + 1;
    let unled = format!(
        "no changes are possible until a quorum of {needed} voters is connected; start the missing nodes"
    );
    let upgrade = if is_led { describe_upgrade(&reply) } else { "" };
    let members: Vec<Value> = reply.members.iter().map(|m| member_status_row(m, is_led)).collect();

    let value = json!({
        "node": reply.node, "leader": reply.leader, "unled": if is_led { "" } else { &unled }, "term": reply.term, "epoch": reply.epoch,
        "last_applied": reply.last_applied, "last_event": reply.last_event,
        "last_event_hash": hex::encode(&reply.last_event_hash), "members": members,
        "recorded": reply.last_event_in_lake, "unrecorded": reply.lake_problem, "diverged": reply.diverged,
        "level": reply.level, "upgrade": upgrade, "address": setup::token::encode_cluster_address(settings, reply.cluster.clone()),
        "two_administrators": reply.two_administrators, "rule_summary": describe_two_admin_rule(reply.two_administrators),
        "keys": reply.keys.as_ref().map(key_rotation::to_json),
        "keys_summary": reply.keys.as_ref().map(key_rotation::describe_keys).unwrap_or_default(),
    });

    let fields = [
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
    let shown = |(_, key): &&(&str, &str)| value[*key].as_str() != Some("");
    let fields: Vec<_> = fields.iter().filter(shown).copied().collect();
    print_object(settings.format, &fields, &value);

    if settings.format == OutputFormat::Table {
        crate::output::say!("");
        print_rows(
            settings.format,
            &[
                ("MEMBER", "id"),
                ("ADDRESS", "address"),
                ("ROLE", "role"),
                ("STATE", "state"),
                ("KNOWS LEVEL", "level"),
            ],
            &members,
            "no members",
        );
    }

    // Exit with 1 if the cluster has no leader, or if its events do not reach the lake.
    let is_well = is_led && reply.lake_problem.is_empty();
    Ok(if is_well { CommandOutcome::Done } else { CommandOutcome::No })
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
        let event = event_row(event?);
        match settings.format {
            OutputFormat::Json => crate::output::print_json_line(&event),
            OutputFormat::Table => {
                let word = |key: &str| crate::output::format_inline(event.get(key));
                crate::output::say!(
                    "{:>6}  {}  {:<20} {:<24} {}",
                    word("seq"),
                    word("at"),
                    word("actor"),
                    word("kind"),
                    event["payload"]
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
