//! `writ cluster rotate-keys`, and the description of the keys in `writ cluster status`.

use serde_json::{Value, json};
use writ_proto::v1;

use crate::client;
use crate::failure::{CommandOutcome, Result};
use crate::output::{format_time, print_result};
use crate::settings::ClientSettings;

/// Rotates the keys. `overlap_ms` is the time for which the previous keys stay trusted.
pub(super) async fn rotate(
    settings: &ClientSettings,
    overlap_ms: Option<u64>,
) -> Result<CommandOutcome> {
    let request = v1::RotateKeysRequest { overlap_ms };
    let keys = client::connect_cluster(settings).await?.rotate_keys(request).await?.into_inner();
    let text = format!(
        "The CA and the signing keys are replaced. The previous ones stay trusted until {}.
Control plane nodes that have the new keys: {}.{}

Next steps:
  1. If the previous keys may be stolen, check that you know each of those nodes, and run
     `writ cluster rotate-keys --finish`. Until the overlap ends, a thief can still forge tokens.
  2. Run `writ cluster backup`. Earlier backups lack the new keys.
  3. After the overlap, copy ca.pem from the control plane's data directory to your clients.",
        format_time(keys.overlap_ends_micros),
        keys.holders.join(", "),
        describe_nodes_with_old_keys(&keys),
    );
    print_result(settings.format, &text, &to_json(&keys));
    Ok(CommandOutcome::Done)
}

/// Ends the overlap of the last rotation.
pub(super) async fn end_overlap(settings: &ClientSettings) -> Result<CommandOutcome> {
    let keys =
        client::connect_cluster(settings).await?.retire_keys(v1::Empty {}).await?.into_inner();

    // Somebody who believes that this command replaces the keys must not be reassured.
    let is_safe = keys.rotated_at_micros != 0 && keys.exposed_to_nodes.is_empty();
    let retired = match keys.rotated_at_micros {
        0 => "The keys have never been rotated, so there is no overlap to end.".to_owned(),
        at => format!(
            "The keys from before {} are no longer trusted, and neither are the tokens that they signed.",
            format_time(at)
        ),
    };
    let next_step = if is_safe {
        "Copy ca.pem from the control plane's data directory to your clients. An older copy also trusts the old CA."
    } else {
        "The current keys still need replacing: run `writ cluster rotate-keys`."
    };

    let text = format!("{retired}{}\n{next_step}", describe_nodes_with_old_keys(&keys));
    print_result(settings.format, &text, &to_json(&keys));
    Ok(if is_safe { CommandOutcome::Done } else { CommandOutcome::No })
}

/// Returns a line that names the edges and lakes that have not switched keys, or nothing.
fn describe_nodes_with_old_keys(keys: &v1::KeyStatus) -> String {
    if keys.outdated_nodes.is_empty() {
        return String::new();
    }
    format!(
        "\nThese nodes have not switched keys yet, and will when they connect: {}.",
        keys.outdated_nodes.join(", ")
    )
}

/// Describes the keys in one line.
pub(super) fn describe_keys(keys: &v1::KeyStatus) -> String {
    let mut parts = vec![match keys.rotated_at_micros {
        0 => "never rotated".to_owned(),
        at => format!("rotated {}", format_time(at)),
    }];
    if keys.overlap_ends_micros != 0 {
        parts
            .push(format!("previous keys trusted until {}", format_time(keys.overlap_ends_micros)));
    }
    if !keys.outdated_nodes.is_empty() {
        parts.push(format!("not switched yet: {}", keys.outdated_nodes.join(", ")));
    }
    if !keys.exposed_to_nodes.is_empty() {
        let nodes: Vec<String> = keys.exposed_to_nodes.iter().map(u64::to_string).collect();
        let nodes = nodes.join(" and ");
        parts.push(format!(
            "former node {nodes} has the current keys, so run `writ cluster rotate-keys`"
        ));
    }
    parts.join("; ")
}

/// Returns the JSON form of `keys`. Times that do not apply are null.
pub(super) fn to_json(keys: &v1::KeyStatus) -> Value {
    let v1::KeyStatus {
        rotated_at_micros,
        overlap_ends_micros,
        exposed_to_nodes: exposed_to,
        ca_sha256,
        outdated_nodes: outdated,
        holders,
    } = keys;
    let time = |micros: &i64| (*micros != 0).then(|| format_time(*micros));
    json!({
        "rotated_at": time(rotated_at_micros), "overlap_ends": time(overlap_ends_micros),
        "exposed_to": exposed_to, "ca_sha256": hex::encode(ca_sha256), "outdated": outdated,
        "holders": holders,
    })
}
