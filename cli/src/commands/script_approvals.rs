//! `writ approvals request`: requests approval for a whole SQL script before it runs.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use writ_model::pre_approval::{REQUEST_END, REQUEST_START};
use writ_model::sqlstate;
use writ_proto::v1;

use super::approvals::status_word;
use super::auth::connect_to_edge;
use crate::client::AdminClient;
use crate::failure::{CommandOutcome, Failure, Result, file};
use crate::output::sentence;
use crate::pg_client;
use crate::settings::ClientSettings;

/// Interval at which `--wait` polls for the decision.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// A script to request approval for.
pub(super) struct ScriptRequest {
    /// The file that contains the SQL.
    pub(super) file: PathBuf,
    /// The database that the script will run on.
    pub(super) database: String,
    /// The edge's address, as `HOST:PORT`.
    pub(super) edge: String,
}

/// Submits the request through the edge. If `wait` is set, waits for the decision.
pub(super) async fn request(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    change: &ScriptRequest,
    wait: bool,
) -> Result<CommandOutcome> {
    let text = std::fs::read_to_string(&change.file).map_err(|error| file(&change.file, error))?;
    let session = connect_to_edge(settings, &change.edge, &change.database).await?;
    let asked = format!("{REQUEST_START}{}{REQUEST_END}", text.replace('\'', "''"));
    let Err(answer) = session.simple_query(&asked).await else {
        return Err(Failure::no(
            "the edge does not support approval requests for scripts; upgrade it",
        ));
    };
    let said = answer.as_db_error();
    let path = change.file.display();
    if said.is_some_and(|said| said.code().code() == sqlstate::NO_DATA.0) {
        let what = format!("nothing in {path} needs approval; you can run it now");
        sentence(settings.format, &what, &json!({ "id": null, "status": "not needed" }));
        return Ok(CommandOutcome::Done);
    }
    let words = said.and_then(|said| said.detail()).unwrap_or_default().split_whitespace();
    let Some(id) = words.filter_map(|word| word.strip_prefix("request=")).next() else {
        return Err(Failure::no(pg_client::explain(&answer)));
    };
    if !wait {
        let what = format!(
            "{id} is requested. Once it is approved, run {path} unchanged within 8 hours: writ approvals show {id}"
        );
        sentence(settings.format, &what, &json!({ "id": id, "status": "pending" }));
        return Ok(CommandOutcome::Done);
    }
    eprintln!("{id} is waiting for approval; Ctrl-C stops waiting and leaves the request open");
    let approval = decided(admin, id).await.map_err(|error| {
        Failure::usage(format!("{id} is requested, but --wait could not get its status: {error}"))
    })?;
    let word = status_word(approval.status());
    let approved = approval.status() == v1::ApprovalStatus::Granted;
    let next = match approval.ended_reason.as_str() {
        _ if approved => format!(": run {path} within 8 hours"),
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    sentence(
        settings.format,
        &format!("{id} is {word}{next}"),
        &json!({ "id": id, "status": word }),
    );
    Ok(if approved { CommandOutcome::Done } else { CommandOutcome::No })
}

async fn decided(admin: &mut AdminClient, id: &str) -> Result<v1::Approval> {
    loop {
        let request = v1::ShowApprovalRequest { id: id.to_owned() };
        let approval = admin.show_approval(request).await?.into_inner();
        if approval.status() != v1::ApprovalStatus::Pending {
            return Ok(approval);
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}
