//! `writ templates`: proposes, lists and revokes templates.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};
use writ_model::approval::digest_list::DigestList;
use writ_model::approval::template::SUSPENDED_REASON;
use writ_model::approval::template::{Template, TemplateProposal};
use writ_model::config::DatabaseEngine;
use writ_model::{DurationMs, GroupName, PrincipalId};
use writ_proto::v1::command::Command;
use writ_proto::v1::{self, ApprovalStatus};

use super::{script, status_word};
use crate::args::{TemplatesCommand, parse_duration_ms};
use crate::client::{self, AdminClient};
use crate::edge_route::find_fastest_edge;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{format_relative, format_time, now_micros, print_result, print_rows};
use crate::settings::ClientSettings;
use crate::{engines, token_exchange};

/// The content of a template file. `docs/guides/templates.md` describes the keys.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TemplateFile {
    name: String,
    #[serde(default)]
    description: String,
    database: String,
    sql: String,
    #[serde(default)]
    parameters: Vec<String>,
    max_rows: u64,
    runs_per_hour: u32,
    expires_in: String,
    #[serde(default)]
    groups: BTreeSet<GroupName>,
    #[serde(default)]
    principals: BTreeSet<PrincipalId>,
}

/// Reads and validates a template file. Returns the name of its database and the proposal.
pub(crate) fn read_proposal(path: &Path) -> Result<(String, TemplateProposal)> {
    let text = std::fs::read_to_string(path).map_err(|error| file_error(path, error))?;
    let invalid_file = |reason: String| Failure::usage(format!("{}: {reason}", path.display()));
    let TemplateFile {
        name,
        description,
        database,
        sql,
        parameters,
        max_rows,
        runs_per_hour,
        expires_in,
        groups,
        principals,
    } = crate::apply::parse_yaml(&text).map_err(invalid_file)?;
    let lifetime_ms = parse_duration_ms(&expires_in).map_err(invalid_file)?;

    let template = Template {
        name,
        description,
        parameters,
        rows_max: max_rows,
        runs_per_hour,
        lifetime: DurationMs(lifetime_ms),
        groups,
        principals,
        // The edge sets these two fields when it receives the proposal.
        search_path: Vec::new(),
        definitions: DigestList::default(),
    };
    template.validate().map_err(|error| invalid_file(error.to_string()))?;

    let proposal = TemplateProposal { sql: sql.trim().to_owned(), template };
    Ok((database, proposal))
}

/// Runs a `writ templates` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: TemplatesCommand,
) -> Result<CommandOutcome> {
    match command {
        TemplatesCommand::Propose { file, edge, wait } => {
            propose(settings, &file, edge, wait).await
        }
        TemplatesCommand::List { all } => print_templates(settings, all).await,
        TemplatesCommand::Revoke { name, reason } => revoke_template(settings, &name, reason).await,
    }
}

/// Proposes a template through an edge, and returns the ID of the request.
pub(crate) async fn submit_proposal(
    settings: &ClientSettings,
    database: &str,
    edge: Option<String>,
    proposal: &TemplateProposal,
) -> Result<String> {
    let edge = match edge {
        Some(edge) => edge,
        None => find_fastest_edge(settings, database).await?,
    };
    let credentials = token_exchange::for_database(settings, database).await?;

    let engine = credentials.engine.unwrap_or(DatabaseEngine::USER_DEFAULT);
    let queries = engines::commands_for(engine).queries;
    let proposal = json!(proposal).to_string();
    queries.propose_template(settings, database, &edge, &credentials, &proposal).await
}

/// Proposes the template in the file at `path`, and prints the status of its approval request.
/// If `wait` is set, waits until the request is decided.
async fn propose(
    settings: &ClientSettings,
    path: &Path,
    edge: Option<String>,
    wait: bool,
) -> Result<CommandOutcome> {
    let (database, proposal) = read_proposal(path)?;
    let mut admin = client::connect(settings).await?;
    let id = submit_proposal(settings, &database, edge, &proposal).await?;

    let approval = if wait {
        script::wait_for_decision(&mut admin, &id).await?
    } else {
        let request = v1::ShowApprovalRequest { id: id.clone() };
        admin.show_approval(request).await?.into_inner()
    };

    let name = &proposal.template.name;
    let row = template_row(&approval).unwrap_or_default();
    let text = match approval.status() {
        ApprovalStatus::Pending => {
            let approvers = approval.waits_for.join(" or ");
            format!("template {name} waits for approval by {approvers}: writ approvals show {id}")
        }
        ApprovalStatus::Granted => {
            let expiry = format_time(approval.expires_at_micros);
            format!("template {name} is active until {expiry}")
        }
        ended => {
            let status = status_word(ended);
            format!("template {name} is {status}: {}", approval.ended_reason)
        }
    };
    print_result(settings.format, &text, &row);

    // A request that is still pending counts as a success.
    Ok(if is_active_or_pending(&row) { CommandOutcome::Done } else { CommandOutcome::No })
}

fn is_active_or_pending(template: &Value) -> bool {
    template["status"] == "active" || template["status"] == "pending"
}

async fn list(admin: &mut AdminClient) -> Result<Vec<Value>> {
    let reply = admin.list_approvals(v1::ListApprovalsRequest { all: true, recent: 0 }).await?;
    Ok(reply.into_inner().approvals.iter().filter_map(template_row).collect())
}

pub(crate) fn template_terms_json(template: &v1::Template) -> Value {
    json!({
        "name": template.name,
        "description": template.description,
        "parameters": template.parameters,
        "max_rows": template.rows_max,
        "runs_per_hour": template.runs_per_hour,
        "valid_seconds": template.lifetime_ms / 1_000,
        "users": template.groups.iter().chain(&template.principals).collect::<Vec<_>>(),
    })
}

fn template_row(approval: &v1::Approval) -> Option<Value> {
    let request = approval.request.as_ref()?;
    let mut value = template_terms_json(request.template.as_ref()?);
    let is_active = approval.status() == ApprovalStatus::Granted;
    value["status"] = json!(match approval.status() {
        ApprovalStatus::Granted => "active",
        _ if approval.ended_reason == SUSPENDED_REASON => "suspended",
        other => status_word(other),
    });
    value["id"] = json!(approval.id);
    value["sql"] = json!(request.statement_text);
    value["database"] = json!(request.database);
    value["environment"] = json!(request.environment);
    value["expires"] =
        json!(is_active.then(|| format_relative(approval.expires_at_micros, now_micros())));
    value["expires_at"] = json!(is_active.then(|| format_time(approval.expires_at_micros)));
    Some(value)
}

/// Prints the current templates. If `all` is set, also prints those that have ended.
async fn print_templates(settings: &ClientSettings, all: bool) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let templates = list(&mut admin).await?;

    let mut rows: Vec<Value> = Vec::new();
    for template in &templates {
        // A suspended template stays in the list until one with the same name replaces it.
        let is_suspended = template["status"] == "suspended";
        let is_replaced = templates
            .iter()
            .any(|other| other["name"] == template["name"] && is_active_or_pending(other));
        let needs_replacement = is_suspended && !is_replaced;

        if all || is_active_or_pending(template) || needs_replacement {
            rows.push(template.clone());
        }
    }

    let columns = [
        ("NAME", "name"),
        ("STATUS", "status"),
        ("DATABASE", "database"),
        ("FOR", "users"),
        ("MAX ROWS", "max_rows"),
        ("RUNS/HOUR", "runs_per_hour"),
        ("EXPIRES", "expires"),
        ("REQUEST", "id"),
    ];
    let empty_text = "no templates; propose one with `writ templates propose FILE`";
    print_rows(settings.format, &columns, &rows, empty_text);
    Ok(CommandOutcome::Done)
}

/// Revokes the one active or pending template whose name or request ID is `name`.
async fn revoke_template(
    settings: &ClientSettings,
    name: &str,
    reason: String,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let templates = list(&mut admin).await?;

    let mut matching_ids = Vec::new();
    for template in &templates {
        let matches_name = template["name"] == name || template["id"] == name;
        if matches_name && is_active_or_pending(template) {
            matching_ids.push(template["id"].clone());
        }
    }

    // The name must identify exactly one template.
    let [Value::String(id)] = matching_ids.as_slice() else {
        let count = matching_ids.len();
        return Err(Failure::other(format!(
            "{count} active or pending templates are called {name}; give a request ID from `writ templates list`"
        )));
    };

    // A template is revoked by revoking its approval.
    let revoke = v1::RevokeApproval { id: id.clone(), reason };
    client::submit(&mut admin, Command::RevokeApproval(revoke)).await?;

    let text = format!("template {name} is revoked");
    let value = json!({ "id": id, "status": "revoked" });
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}
