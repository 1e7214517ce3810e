//! `writ edges`: manages edges and lakes.

use std::time::Duration;

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::sessions;
use crate::args::EdgesCommand;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_ago, format_time, now_micros, print_result, print_rows};
use crate::settings::ClientSettings;

/// Runs `writ edges …`.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: EdgesCommand,
) -> Result<CommandOutcome> {
    match command {
        EdgesCommand::List => list(settings).await,
        EdgesCommand::Top { edge } => sessions::print_live_sessions(settings, edge).await,
        EdgesCommand::Drain { edge, deadline, reason, wait } => {
            drain(settings, edge, deadline, reason, wait).await
        }
        EdgesCommand::Resume { edge } => resume(settings, edge).await,
        EdgesCommand::Remove { node, force } => remove(settings, node, force).await,
        EdgesCommand::Kill { session, reason } => sessions::kill(settings, &session, &reason).await,
    }
}

/// Prints the edges and the lake nodes, each with its state.
async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let reply = client::connect(settings).await?.list_edges(v1::Empty {}).await?.into_inner();

    let now = now_micros();
    let mut rows = Vec::new();
    for edge in &reply.edges {
        rows.push(edge_row(edge, reply.epoch, now));
    }

    let columns = [
        ("NODE", "id"),
        ("KIND", "kind"),
        ("ENVIRONMENT", "environment"),
        ("STATE", "state"),
        ("EPOCH", "epoch_acknowledged"),
        ("SESSIONS", "sessions"),
        ("HELD", "held"),
        ("SPOOL BYTES ALLOCATED", "spool_bytes"),
        ("SEEN", "seen"),
        ("VERSION", "software_version"),
    ];
    let empty_text = "no edges yet; get a join token with `writ join-token edge`";
    print_rows(settings.format, &columns, &rows, empty_text);
    Ok(CommandOutcome::Done)
}

/// Interval at which the nodes' status is polled. Edges send a heartbeat every two seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Drains `edge` (a Writ proxy): it accepts no new sessions, and closes the existing ones as they
/// become idle. `deadline` is in milliseconds. If `wait` is set, waits until no session is left.
async fn drain(
    settings: &ClientSettings,
    edge: String,
    deadline: Option<u64>,
    reason: String,
    wait: bool,
) -> Result<CommandOutcome> {
    // A deadline of zero selects the control plane's default.
    let deadline_ms = deadline.unwrap_or(0);
    let drain = v1::DrainEdge { id: edge.clone(), deadline_ms, reason };
    let mut admin = client::connect(settings).await?;
    let reply = client::submit(&mut admin, Command::DrainEdge(drain)).await?;

    if wait {
        // An edge reports its sessions in periodic heartbeats. The latest one may describe a
        // previous drain or miss the newest session, so `is_drained` accepts only a later one.
        let initial_status = draining_edge_status(&mut admin, &edge).await?;
        while !is_drained(&mut admin, &edge, initial_status.last_seen_micros).await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    let state = if wait { "is drained and has no sessions" } else { "accepts no new sessions" };
    let text = format!("{edge} {state} (event {})", reply.last_event);
    let value = json!({ "edge": edge, "event": reply.last_event });
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Returns true if a heartbeat after `previous_report_micros` reports that the edge is draining and has no
/// sessions.
async fn is_drained(
    admin: &mut client::AdminClient,
    edge: &str,
    previous_report_micros: i64,
) -> Result<bool> {
    let status = draining_edge_status(admin, edge).await?;
    let news = status.last_seen_micros > previous_report_micros;
    Ok(news && status.connected && status.draining && status.sessions == 0)
}

/// Returns the status of an edge that is being drained. Fails if it was removed or resumed.
async fn draining_edge_status(
    admin: &mut client::AdminClient,
    edge: &str,
) -> Result<v1::EdgeStatus> {
    let reply = admin.list_edges(v1::Empty {}).await?.into_inner();
    let found = reply.edges.into_iter().find(|status| status.id == edge);
    let status = found.ok_or_else(|| Failure::other(format!("{edge} was removed")))?;
    if status.drained_by.is_empty() {
        return Err(Failure::other(format!("{edge} was resumed")));
    }
    Ok(status)
}

async fn resume(settings: &ClientSettings, edge: String) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let command = Command::ResumeEdge(v1::ResumeEdge { id: edge.clone() });
    let reply = client::submit(&mut admin, command).await?;
    let text = match reply.last_event {
        0 => format!("{edge} was not drained"),
        event => format!("{edge} accepts sessions again (event {event})"),
    };
    print_result(settings.format, &text, &json!({"edge": edge, "event": reply.last_event}));
    Ok(CommandOutcome::Done)
}

/// The longest wait for the last records of an edge that is being removed.
const SHIPPING_TIMEOUT: Duration = Duration::from_secs(20);

/// Ends an edge's sessions, and waits until the lake has its records. Does nothing for another kind of node.
async fn wait_for_last_records(admin: &mut client::AdminClient, name: &str) -> Result<()> {
    let nodes = admin.list_edges(v1::Empty {}).await?.into_inner().edges;
    let edge = nodes.into_iter().find(|it| it.id == name && it.kind() == v1::NodeKind::Edge);
    let Some(edge) = edge.filter(|it| !it.has_shipped_all) else { return Ok(()) };

    let way_out = "or add --force, which records a gap in the audit log";
    if !edge.connected {
        return Err(Failure::other(format!(
            "{name} is not connected, and may have records that the lake lacks; start it, {way_out}"
        )));
    }

    let drain = v1::DrainEdge {
        id: name.to_owned(),
        deadline_ms: 1,
        reason: "it is being removed".to_owned(),
    };
    client::submit(admin, Command::DrainEdge(drain)).await?;
    crate::output::print_note(&format!("waiting until the lake has the last records of {name}"));

    let started = std::time::Instant::now();
    while !draining_edge_status(admin, name).await?.has_shipped_all {
        if started.elapsed() > SHIPPING_TIMEOUT {
            return Err(Failure::other(format!(
                "{name} is drained, but its last records have not reached the lake; try again once the lake runs, {way_out}"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn remove(settings: &ClientSettings, node: String, force: bool) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    if !force {
        wait_for_last_records(&mut admin, &node).await?;
    }

    let command = Command::RemoveEdge(v1::RemoveEdge { id: node.clone() });
    let reply = client::submit(&mut admin, command).await?;
    let text =
        format!("{node} was removed and no longer serves clients (event {})", reply.last_event);
    print_result(settings.format, &text, &json!({"node": node, "event": reply.last_event}));
    Ok(CommandOutcome::Done)
}

/// How long nodes have to apply a new epoch before they are reported.
const EPOCH_APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the name and state of each node that has not applied `epoch` within [`EPOCH_APPLY_TIMEOUT`].
/// Revoked access may still work on those nodes.
pub(crate) async fn poll_for_lagging_nodes(
    admin: &mut client::AdminClient,
    epoch: u64,
) -> Result<Vec<String>> {
    let until = tokio::time::Instant::now() + EPOCH_APPLY_TIMEOUT;
    loop {
        let reply = admin.list_edges(v1::Empty {}).await?.into_inner();
        let late = reply.edges.into_iter().filter(|edge| !has_applied_epoch(edge, epoch));
        let late: Vec<String> = late
            .map(|edge| {
                let name = edge.id.clone();
                let newest = reply.epoch.max(epoch);
                let state = edge_row(&edge, newest, now_micros())["state"].take();
                format!("{name}: {}", state.as_str().unwrap_or_default())
            })
            .collect();

        if late.is_empty() || tokio::time::Instant::now() >= until {
            return Ok(late);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if the node is connected, has applied `epoch` or a later one, and has rejected none
/// since.
fn has_applied_epoch(edge: &v1::EdgeStatus, epoch: u64) -> bool {
    edge.connected && edge.epoch_rejected == 0 && edge.epoch_acknowledged >= epoch
}

/// Describes the progress of a drain.
fn describe_drain_progress(edge: &v1::EdgeStatus) -> String {
    let left = edge.sessions;
    match (edge.drained_by.as_str(), edge.draining, left) {
        ("", _, _) => format!("shutting down, {left} sessions left"),
        (_, false, _) => "to be drained".to_owned(),
        (by, true, 0) => format!("drained by {by}"),
        (by, true, _) => format!("being drained by {by}, {left} sessions left"),
    }
}

/// Describes a node, which is an edge (proxy) or a lake (audit server), for `writ edges list`.
/// `epoch` is the newest configuration version, which every node should have acknowledged.
fn edge_row(edge: &v1::EdgeStatus, epoch: u64, now: i64) -> Value {
    let kind = match edge.kind() {
        v1::NodeKind::Edge => "edge",
        v1::NodeKind::Lake => "lake",
        v1::NodeKind::Unspecified => "unknown",
    };

    // A node is draining if it says so itself, or if the control plane has recorded who ordered it.
    let has_drain = edge.draining || !edge.drained_by.is_empty();

    // The state names only the first condition that applies.
    let state = if !edge.connected {
        "away".to_owned()
    } else if !edge.diverged.is_empty() {
        format!("cannot ship records to the lake: {}", edge.diverged)
    } else if has_drain {
        describe_drain_progress(edge)
    } else if edge.epoch_rejected > 0 {
        format!("rejected epoch {}: {}", edge.epoch_rejected, edge.reject_reason)
    } else if edge.epoch_acknowledged < epoch {
        format!("behind (newest epoch: {epoch})")
    } else if edge.epoch_acknowledged > epoch {
        format!("ignores updates: its epoch is ahead of the control plane's ({epoch}); see its log")
    } else if !edge.unreachable_databases.is_empty() {
        let databases = edge.unreachable_databases.join(", ");
        format!("has not reached {databases}; see its log")
    } else {
        "up to date".to_owned()
    };

    json!({
        "id": edge.id,
        "kind": kind,
        "environment": edge.environment,
        "state": state,
        "connected": edge.connected,
        "epoch_acknowledged": edge.epoch_acknowledged,
        "epoch_rejected": edge.epoch_rejected,
        "reject_reason": edge.reject_reason,
        "sessions": edge.sessions,
        "held": edge.held_statements,
        "spool_bytes": edge.spool_bytes,
        "last_seen": format_time(edge.last_seen_micros),
        "seen": format_ago(edge.last_seen_micros, now),
        "certificate_expires_at": format_time(edge.certificate_expires_at_micros),
        "software_version": edge.software_version,
        "crypto_module": edge.crypto_module,
        "draining": edge.draining,
        "drained_by": edge.drained_by,
        "drain_reason": edge.drain_reason,
        "drain_deadline": format_time(edge.drain_deadline_micros),
        "diverged": edge.diverged,
        "unreachable_databases": edge.unreachable_databases,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_epoch_takes_precedence_in_the_edge_state() {
        let edge = v1::EdgeStatus {
            connected: true,
            epoch_acknowledged: 4,
            epoch_rejected: 5,
            reject_reason: "line 3".into(),
            ..v1::EdgeStatus::default()
        };
        assert_eq!(edge_row(&edge, 5, 0)["state"], "rejected epoch 5: line 3");
        // Also where it holds a later one, from before the control plane was restored.
        let ahead = v1::EdgeStatus { epoch_acknowledged: 26, ..edge.clone() };
        assert_eq!(edge_row(&ahead, 5, 0)["state"], "rejected epoch 5: line 3");
        assert!(!has_applied_epoch(&ahead, 5));
        let behind = v1::EdgeStatus { epoch_rejected: 0, ..edge.clone() };
        assert!(!has_applied_epoch(&behind, 5) && has_applied_epoch(&behind, 4));
        assert_eq!(edge_row(&behind, 5, 0)["state"], "behind (newest epoch: 5)");
        let drained = |draining, sessions| v1::EdgeStatus {
            drained_by: "user:ada".into(),
            draining,
            sessions,
            ..edge.clone()
        };
        assert_eq!(edge_row(&drained(false, 3), 5, 0)["state"], "to be drained");
        let going = edge_row(&drained(true, 3), 5, 0);
        assert_eq!(going["state"], "being drained by user:ada, 3 sessions left");
        assert_eq!(edge_row(&drained(true, 0), 5, 0)["state"], "drained by user:ada");
        let reaches = |name: &str| v1::EdgeStatus {
            epoch_rejected: 0,
            unreachable_databases: vec![name.into()],
            ..edge.clone()
        };
        let state = edge_row(&reaches("shop"), 4, 0)["state"].to_string();
        assert!(state.contains("has not reached shop"), "{state}");
        let away = v1::EdgeStatus { connected: false, ..edge };
        assert_eq!(edge_row(&away, 5, 0)["state"], "away");
    }
}
