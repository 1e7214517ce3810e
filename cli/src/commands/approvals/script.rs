//! `writ approvals request` and `run`: one approval for a whole SQL script, which an edge then runs.

use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use serde_json::{Value, json};
use tokio_postgres::SimpleQueryMessage;
use tokio_stream::StreamExt;
use writ_model::approval::script::SCRIPT_APPLICATION_NAME;
use writ_model::sqlstate;
use writ_node::peer::PeerRole;
use writ_proto::v1::{self, query_update::Update};

use super::status_word;
use crate::client::AdminClient;
use crate::edge_route::{edge_target, find_fastest_main_port};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{
    OutputFormat, escape_unprintable, format_inline, print_json, print_result, render_grid, say,
};
use crate::pg_client;
use crate::settings::ClientSettings;

/// Interval at which `--wait` polls for the decision.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The part of a statement that is printed beside its result, in characters.
const SHOWN_SQL_CHARS_MAX: usize = 70;

/// A script to request approval for.
pub(super) struct ScriptRequest {
    /// The file that contains the SQL.
    pub(super) file: PathBuf,
    /// The database that the script will run on.
    pub(super) database: String,
    /// The edge's address, as `HOST:PORT`.
    pub(super) edge: Option<String>,
    /// True if all statements commit together.
    pub(super) is_transaction: bool,
}

/// Submits the request through an edge. If `wait` is set, waits for the decision and then runs the script.
pub(super) async fn request_approval(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    request: ScriptRequest,
    wait: bool,
) -> Result<CommandOutcome> {
    let ScriptRequest { file, database, edge, is_transaction } = request;
    let sql = std::fs::read_to_string(&file).map_err(|error| file_error(&file, error))?;
    let script = v1::QueryScript { sql, is_transaction, approval: String::new() };

    // Without an approval's id, the edge only requests approval and runs no steps.
    let reply = send_script(settings, edge.as_deref(), &database, &script, &mut |_| {}).await?;
    let id = match reply {
        Some(Update::Requested(id)) => id,
        // The edge uses this code to say that no statement needs approval.
        Some(Update::Error(error)) if error.sqlstate == sqlstate::NO_DATA.0 => {
            let text = format!("nothing in {} needs approval; you can run it now", file.display());
            print_result(settings.format, &text, &json!({ "id": null, "status": "not needed" }));
            return Ok(CommandOutcome::Done);
        }
        Some(Update::Error(error)) => return Err(Failure::other(describe_error(&error))),
        _ => return Err(Failure::other("the edge did not answer; try again")),
    };

    if !wait {
        let text = format!(
            "{id} is requested. Once it is approved, start it within 8 hours: writ approvals run {id}"
        );
        print_result(settings.format, &text, &json!({ "id": id, "status": "pending" }));
        return Ok(CommandOutcome::Done);
    }

    let approval = wait_for_decision(admin, &id).await?;
    run_if_granted(settings, &approval, edge.as_deref(), &database).await
}

/// Runs the approved script `id`.
pub(super) async fn run_approved(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    id: String,
    edge: Option<&str>,
) -> Result<CommandOutcome> {
    let approval = admin.show_approval(v1::ShowApprovalRequest { id }).await?.into_inner();
    let database =
        approval.request.as_ref().map(|it| format!("{}/{}", it.environment, it.database));
    run_if_granted(settings, &approval, edge, &database.unwrap_or_default()).await
}

/// Runs the SQL script that `approval` was requested for, and prints each statement's result. The
/// script runs through `edge` (a Writ proxy), or else through the fastest one.
///
/// Returns `No` if the request is not granted, and an error if the script does not succeed.
async fn run_if_granted(
    settings: &ClientSettings,
    approval: &v1::Approval,
    edge: Option<&str>,
    database: &str,
) -> Result<CommandOutcome> {
    let id = &approval.id;
    let request = approval.request.clone().unwrap_or_default();
    let script_options = request
        .script()
        .ok_or_else(|| Failure::usage(format!("{id} is not a request for a script")))?;
    if approval.status() != v1::ApprovalStatus::Granted {
        print_why_not_runnable(settings.format, approval);
        return Ok(CommandOutcome::No);
    }

    let script = v1::QueryScript {
        sql: request.statement_text,
        is_transaction: script_options.is_transaction,
        approval: id.clone(),
    };

    // A table prints each step as it arrives. JSON output collects the steps for the end.
    let mut steps = Vec::new();
    let mut on_step = |step: v1::ScriptStep| match settings.format {
        OutputFormat::Table => print_step(&step, script_options.statements),
        OutputFormat::Json => steps.push(step_json(step)),
    };
    let final_update = send_script(settings, edge, database, &script, &mut on_step).await?;

    // The edge's final update says how the script ended. A failure's text is returned as the error,
    // so the table format prints only the text of a success.
    let (status, text) = describe_script_end(id, final_update);
    let has_succeeded = status == "succeeded";
    if settings.format == OutputFormat::Json {
        print_json(&json!({ "id": id, "status": status, "outcome": text, "statements": steps }));
    } else if has_succeeded {
        say!("{text}");
    }
    if has_succeeded { Ok(CommandOutcome::Done) } else { Err(Failure::other(text)) }
}

/// Prints why the script of a request that is not granted cannot be started.
fn print_why_not_runnable(format: OutputFormat, approval: &v1::Approval) {
    let id = &approval.id;
    let status = status_word(approval.status());
    let text = match (approval.script_outcome(), approval.ended_reason.as_str()) {
        (Some(outcome), _) => format!("{id} was already started, and runs only once. {outcome}"),
        (None, "") => format!("{id} is {status}"),
        (None, reason) => format!("{id} is {status}: {reason}"),
    };
    print_result(format, &text, &json!({ "id": id, "status": status }));
}

/// Returns the status of the script `id` after its last update, and a text for the user. A script
/// counts as interrupted if it is unknown whether it has committed.
fn describe_script_end(id: &str, last_update: Option<Update>) -> (&'static str, String) {
    match last_update {
        Some(Update::Result(result)) => ("succeeded", result.command),
        Some(Update::Error(error)) if error.is_outcome_unknown => {
            ("interrupted", describe_error(&error))
        }
        Some(Update::Error(error)) => ("failed", describe_error(&error)),
        _ => (
            "interrupted",
            format!(
                "the connection to the edge was lost; for the outcome: writ approvals show {id}"
            ),
        ),
    }
}

/// Sends a SQL script to `edge` (a Writ proxy), or else to the fastest one, and calls `on_step` for
/// each step that the edge reports.
///
/// Returns the update that ends the exchange, such as an error or the ID of a new approval request.
/// Returns `None` if the connection ends, or an update cannot be decoded, before that one arrives.
async fn send_script(
    settings: &ClientSettings,
    edge: Option<&str>,
    database: &str,
    script: &v1::QueryScript,
    on_step: &mut (dyn FnMut(v1::ScriptStep) + Send),
) -> Result<Option<Update>> {
    let edge = match edge {
        Some(edge) => edge.to_owned(),
        None => find_fastest_main_port(settings, database).await?,
    };
    let login = crate::token_exchange::for_database(settings, database).await?;
    let target = edge_target(settings, &edge, &login)?;
    let client =
        pg_client::connect_with_app_name(&target, PeerRole::Edge, SCRIPT_APPLICATION_NAME).await?;

    // The script is sent as the text of a query, and each row of the reply holds one update. Both
    // are Protobuf messages in hexadecimal.
    let to_failure = |error| Failure::other(pg_client::format_error(&error));
    let script_hex = hex::encode(script.encode_to_vec());
    let messages = client.simple_query_raw(&script_hex).await.map_err(to_failure)?;
    let mut messages = std::pin::pin!(messages);

    while let Some(message) = messages.next().await {
        let message = match message {
            Ok(message) => message,
            Err(error) if error.as_db_error().is_some() => return Err(to_failure(error)),
            // Any error that the edge did not send means that the connection has ended.
            Err(_) => return Ok(None),
        };
        let SimpleQueryMessage::Row(row) = message else { continue };

        let update_hex = row.try_get(0).map_err(to_failure)?.unwrap_or_default();
        let update_bytes = hex::decode(update_hex).unwrap_or_default();
        let Ok(decoded) = v1::QueryUpdate::decode(update_bytes.as_slice()) else { return Ok(None) };
        match decoded.update {
            Some(Update::Step(step)) => on_step(step),
            Some(Update::Session(_)) => {}
            // Only steps and session details are intermediate. Any other update is the final one.
            last_update => return Ok(last_update),
        }
    }
    Ok(None)
}

fn describe_error(error: &v1::QueryError) -> String {
    match error.hint.as_str() {
        "" => error.message.clone(),
        hint => format!("{}\n{hint}", error.message),
    }
}

fn print_step(step: &v1::ScriptStep, statements: u32) {
    let result = step.result.clone().unwrap_or_default();
    let lines = step.sql.lines().filter(|it| !it.trim_start().starts_with("--"));
    let sql = lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
    let shown: String = sql.chars().take(SHOWN_SQL_CHARS_MAX).collect();
    let ellipsis = if shown.len() < sql.len() { "…" } else { "" };
    say!("[{}/{statements}] {shown}{ellipsis}  →  {}", step.number, result.command);

    for notice in &result.notices {
        say!("notice: {notice}");
    }
    if !result.rows.is_empty() {
        let titles: Vec<String> =
            result.columns.iter().map(|it| format_inline(Some(&json!(it.name)))).collect();
        let cell = |it: &v1::QueryValue| escape_unprintable(it.text.as_deref().unwrap_or("NULL"));
        let cells = result.rows.iter().map(|row| row.values.iter().map(cell).collect()).collect();
        say!("{}", render_grid(&titles.iter().map(String::as_str).collect::<Vec<_>>(), cells));
    }
    if result.has_more_rows {
        say!("the statement returned more rows than a script shows");
    }
}

fn step_json(step: v1::ScriptStep) -> Value {
    let result = step.result.unwrap_or_default();
    let rows =
        result.rows.iter().map(|row| row.values.iter().map(|it| json!(it.text)).collect::<Value>());
    json!({
        "sql": step.sql,
        "command": result.command,
        "columns": result.columns.iter().map(|it| json!(it.name)).collect::<Value>(),
        "rows": rows.collect::<Value>(),
        "has_more_rows": result.has_more_rows,
        "notices": result.notices,
    })
}

/// Waits until a request is no longer pending.
pub(crate) async fn wait_for_decision(admin: &mut AdminClient, id: &str) -> Result<v1::Approval> {
    eprintln!("{id} is waiting for approval; Ctrl-C stops waiting and leaves the request open");
    poll_until_decided(admin, id).await.map_err(|error| {
        Failure::usage(format!("{id} is requested, but --wait could not get its status: {error}"))
    })
}

async fn poll_until_decided(admin: &mut AdminClient, id: &str) -> Result<v1::Approval> {
    let mut has_warned = false;
    loop {
        let request = v1::ShowApprovalRequest { id: id.to_owned() };
        let approval = admin.show_approval(request).await?.into_inner();
        if approval.status() != v1::ApprovalStatus::Pending {
            return Ok(approval);
        }

        if !has_warned && !approval.missing_approvers.is_empty() {
            eprintln!("warning: {}", approval.missing_approvers);
            has_warned = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
