//! `writ approvals request`: requests approval for a whole SQL script before it runs.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use writ_model::pre_approval::{REQUEST_SQL_PREFIX, REQUEST_SQL_SUFFIX};
use writ_model::sqlstate;
use writ_proto::v1;

use super::status_word;
use crate::client::AdminClient;
use crate::commands::auth::connect_to_edge;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::print_result;
use crate::pg_client;
use crate::settings::ClientSettings;

/// Interval at which `--wait` polls for the decision.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A script to request approval for.
pub(super) struct ScriptRequest {
    /// The file that contains the SQL.
    pub(super) file: PathBuf,
    /// The database that the script will run on.
    pub(super) database: String,
    /// The edge's address, as `HOST:PORT`.
    pub(super) edge: Option<String>,
}

/// Submits the request through the edge. If `wait` is set, waits for the decision.
pub(super) async fn request_approval(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    change: &ScriptRequest,
    wait: bool,
) -> Result<CommandOutcome> {
    let text =
        std::fs::read_to_string(&change.file).map_err(|error| file_error(&change.file, error))?;
    let path = change.file.display();
    let edge = match &change.edge {
        Some(edge) => edge.clone(),
        None => crate::commands::connect::find_fastest_edge(settings, &change.database).await?,
    };
    let Some(id) =
        &submit_through_edge(settings, (&edge, &change.database), REQUEST_SQL_PREFIX, &text)
            .await?
    else {
        let what = format!("nothing in {path} needs approval; you can run it now");
        print_result(settings.format, &what, &json!({ "id": null, "status": "not needed" }));
        return Ok(CommandOutcome::Done);
    };
    if !wait {
        let what = format!(
            "{id} is requested. Once it is approved, run {path} unchanged within 8 hours: writ approvals show {id}"
        );
        print_result(settings.format, &what, &json!({ "id": id, "status": "pending" }));
        return Ok(CommandOutcome::Done);
    }
    let approval = wait_for_decision(admin, id).await?;
    let word = status_word(approval.status());
    let approved = approval.status() == v1::ApprovalStatus::Granted;
    let next = match approval.ended_reason.as_str() {
        _ if approved => format!(": run {path} within 8 hours"),
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    print_result(
        settings.format,
        &format!("{id} is {word}{next}"),
        &json!({ "id": id, "status": word }),
    );
    Ok(if approved { CommandOutcome::Done } else { CommandOutcome::No })
}

/// Sends an edge the call that begins with `start`. Returns the id of the resulting request, or `None` if
/// no approval is needed.
pub(super) async fn submit_through_edge(
    settings: &ClientSettings,
    (edge, database): (&str, &str),
    start: &str,
    argument: &str,
) -> Result<Option<String>> {
    let session = connect_to_edge(settings, edge, database).await?;
    let call = format!("{start}{}{REQUEST_SQL_SUFFIX}", argument.replace('\'', "''"));
    let Err(answer) = session.simple_query(&call).await else {
        return Err(Failure::other("the edge does not support this kind of request; upgrade it"));
    };
    let said = answer.as_db_error();
    if said.is_some_and(|said| said.code().code() == sqlstate::NO_DATA.0) {
        return Ok(None);
    }
    let mut words = said.and_then(|said| said.detail()).unwrap_or_default().split_whitespace();
    let id = words.find_map(|word| word.strip_prefix("request="));
    id.map(|id| Some(id.to_owned())).ok_or_else(|| Failure::other(pg_client::format_error(&answer)))
}

/// Waits until a request is no longer pending.
pub(crate) async fn wait_for_decision(admin: &mut AdminClient, id: &str) -> Result<v1::Approval> {
    eprintln!("{id} is waiting for approval; Ctrl-C stops waiting and leaves the request open");
    poll_until_decided(admin, id).await.map_err(|error| {
        Failure::usage(format!("{id} is requested, but --wait could not get its status: {error}"))
    })
}

async fn poll_until_decided(admin: &mut AdminClient, id: &str) -> Result<v1::Approval> {
    loop {
        let request = v1::ShowApprovalRequest { id: id.to_owned() };
        let approval = admin.show_approval(request).await?.into_inner();
        if approval.status() != v1::ApprovalStatus::Pending {
            return Ok(approval);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
