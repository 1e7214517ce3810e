//! Reads a witness policy, and asks its witnesses for their latest trees.

use std::path::Path;

use serde_json::json;
use writ_audit::witness::{
    CosignedTree, VerifierKey, WitnessPolicy, WitnessReply, WitnessTestimony,
};
use writ_evidence::Moment;
use writ_node::http_client::post_text;

use super::LakeSource;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::print_result;
use crate::settings::ClientSettings;

/// The maximum number of requests to a witness. A running lake can submit a checkpoint between any two.
const REQUESTS_MAX: usize = 6;

/// Reads a policy file.
pub(crate) fn read_policy(path: &Path) -> Result<WitnessPolicy> {
    let text = std::fs::read_to_string(path).map_err(|error| file_error(path, error))?;
    text.parse().map_err(|error| file_error(path, error))
}

/// Prints the policy's line for the lake with this origin and public key.
pub(crate) fn print_log_line(
    settings: &ClientSettings,
    origin: &str,
    key: &Path,
) -> Result<CommandOutcome> {
    let key = VerifierKey::for_lake(origin, super::read_public_key(key)?.current)
        .map_err(|it| Failure::usage(format!("invalid origin: {it}")))?;
    print_result(
        settings.format,
        &format!("log {key}"),
        &json!({ "origin": origin, "key": key.to_string() }),
    );
    Ok(CommandOutcome::Done)
}

/// Lists the witnesses of a tree with the times of their cosignatures.
pub(crate) fn describe_cosigners(tree: &CosignedTree) -> String {
    let all: Vec<_> = tree
        .witnesses
        .iter()
        .map(|(name, at)| format!("{name} ({} UTC)", Moment::from(*at).short()))
        .collect();
    all.join(", ")
}

/// Asks each witness that has a URL which checkpoint of the audit log it saw last, and adds the
/// replies to `testimony`. This reveals a lake that was rolled back to an earlier state.
///
/// A witness is an independent server that cosigns checkpoints. A note is a checkpoint in the
/// signed text form that witnesses accept.
pub(super) async fn ask_all<'p>(
    policy: &'p WitnessPolicy,
    testimony: &mut WitnessTestimony<'p>,
    lake: &impl LakeSource,
) -> Result<()> {
    for _ in 0..REQUESTS_MAX {
        // All witnesses are asked at the same time.
        let mut calls = Vec::new();
        for witness in policy.witnesses() {
            let Some(url) = witness.submission_url.as_deref() else { continue };
            let Some(note) = testimony.next_question(witness).cloned() else { continue };

            calls.push(async move {
                // The question is a submission of the note, with its own size as the previous size,
                // which changes nothing. The witness cosigns the note again if it is its latest,
                // and otherwise reports the size of the latest one.
                let request = note.submission(note.size, &[]);
                let response =
                    post_text(url, request, WitnessReply::TIMEOUT, WitnessReply::BYTES_MAX)
                        .await
                        .map_err(|error| error.to_string());
                (witness, note, WitnessReply::from_response(response))
            });
        }

        let replies = futures::future::join_all(calls).await;
        for (witness, note, reply) in replies {
            testimony.add_reply(witness, note, reply);
        }

        // A running lake may have submitted a newer checkpoint meanwhile. In that case, read its
        // notes and ask again.
        if !testimony.needs_newer_notes() {
            break;
        }
        let notes = lake.latest_notes().await?;
        testimony.add_notes(notes);
    }

    Ok(())
}
