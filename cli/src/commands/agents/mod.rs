//! `writ agent`: starts, lists and stops delegations.

pub(crate) mod jobs;
pub(crate) mod mcp;
pub(crate) mod program;

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::args::{AgentCommand, DelegationArgs};
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_relative, format_time, now_micros, print_result, print_rows};
use crate::settings::{ClientSettings, decode_claims};

/// Runs a `writ agent` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: AgentCommand,
) -> Result<CommandOutcome> {
    match command {
        AgentCommand::Run(args) => program::run(settings, &args).await,
        AgentCommand::List => list(settings).await,
        AgentCommand::Stop { id, .. } => stop_delegations(settings, id).await,
    }
}

fn delegation_request(
    purpose: &str,
    valid_ms: u64,
    terms: &DelegationArgs,
) -> v1::StartDelegationRequest {
    v1::StartDelegationRequest {
        agent: terms.agent.clone().unwrap_or_default(),
        environment: terms.environment.clone().unwrap_or_default(),
        purpose: purpose.to_owned(),
        valid_ms,
        budget: Some(v1::DelegationAmounts {
            rows: terms.max_rows,
            bytes: terms.max_bytes,
            rows_changed: terms.max_rows_changed,
            statements: terms.max_statements,
        }),
        ..Default::default()
    }
}

async fn fetch_delegations(admin: &mut AdminClient) -> Result<v1::ListDelegationsReply> {
    Ok(admin.list_delegations(v1::Empty {}).await?.into_inner())
}

/// Returns the URL of an MCP server in `environment`, or in the only environment that has one.
async fn find_mcp_url(admin: &mut AdminClient, environment: Option<&str>) -> Result<String> {
    let mut endpoints = fetch_delegations(admin).await?.endpoints;
    endpoints.retain(|it| environment.is_none_or(|name| name == it.environment));
    // Always the same one, because an edge knows only its own handles.
    endpoints.sort_by(|a, b| (&a.environment, &a.url).cmp(&(&b.environment, &b.url)));
    endpoints.dedup_by(|a, b| a.environment == b.environment);
    match endpoints.as_slice() {
        [only] => Ok(only.url.clone()),
        [] => Err(Failure::other(
            "no connected edge of the environment serves MCP; an administrator sets mcp_listen in edge.toml",
        )),
        several => {
            let names: Vec<&str> = several.iter().map(|it| it.environment.as_str()).collect();
            Err(Failure::usage(format!(
                "choose one environment with --environment: {}",
                names.join(", ")
            )))
        }
    }
}

async fn revoke_delegation(admin: &mut AdminClient, id: &str) -> Result<()> {
    client::submit(admin, Command::RevokeToken(v1::RevokeToken { id: id.to_owned() }))
        .await
        .map(drop)
}

async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let reply = fetch_delegations(&mut client::connect(settings).await?).await?;
    let now = now_micros();
    let list: Vec<Value> = reply.delegations.iter().map(|it| delegation_row(it, now)).collect();
    let columns = [
        ("DELEGATION", "id"),
        ("AGENT", "agent"),
        ("FOR", "person"),
        ("ENVIRONMENT", "environment"),
        ("PURPOSE", "purpose"),
        ("BUDGET USED", "most_used"),
        ("ENDS", "ends"),
    ];
    print_rows(
        settings.format,
        &columns,
        &list,
        "no active delegations; start one with `writ agent run`",
    );
    Ok(CommandOutcome::Done)
}

fn delegation_row(delegation: &v1::Delegation, now: i64) -> Value {
    let amounts = |it: Option<v1::DelegationAmounts>| {
        let v1::DelegationAmounts { rows, bytes, rows_changed, statements } =
            it.unwrap_or_default();
        json!({ "rows": rows, "bytes": bytes, "rows_changed": rows_changed, "statements": statements })
    };
    json!({
        "id": delegation.id,
        "agent": delegation.agent,
        "person": delegation.person,
        "environment": delegation.environment,
        "purpose": delegation.purpose,
        "budget": amounts(delegation.budget),
        "used": amounts(delegation.used),
        "most_used": delegation.most_used(),
        "has_read": delegation.tags_read,
        "started_at": format_time(delegation.started_at_micros),
        "expires_at": format_time(delegation.expires_at_micros),
        "ends": format_relative(delegation.expires_at_micros, now),
    })
}

/// Stops the delegation `id`. Without an `id`, stops all delegations that act for the caller.
async fn stop_delegations(settings: &ClientSettings, id: Option<String>) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let token = settings.session_token().await?;
    let caller = decode_claims(&token).map(|claims| claims.sub);
    let active = fetch_delegations(&mut admin).await?.delegations;

    let mut stopped: Vec<String> = Vec::new();
    for delegation in active {
        let is_wanted = match &id {
            Some(wanted_id) => delegation.id == *wanted_id,
            None => Some(&delegation.person) == caller.as_ref(),
        };
        if is_wanted {
            revoke_delegation(&mut admin, &delegation.id).await?;
            stopped.push(delegation.id);
        }
    }

    // Finding nothing to stop is an error only if a particular delegation was named.
    if stopped.is_empty()
        && let Some(id) = id
    {
        return Err(Failure::other(format!(
            "{id} is not an active delegation; see `writ agent list`"
        )));
    }

    let text = if stopped.is_empty() {
        "you have no active delegations".to_owned()
    } else {
        format!("stopped {}", stopped.join(", "))
    };
    print_result(settings.format, &text, &json!({ "stopped": stopped }));
    Ok(CommandOutcome::Done)
}
