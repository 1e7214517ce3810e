//! `writ mcp`: serves an MCP client on standard input and output, or prints its configuration.

use aws_lc_rs::digest::{SHA256, digest};
use prost::Message;
use serde_json::{Value, json};
use url::Url;
use writ_model::Secret;
use writ_proto::v1;

use super::{delegation_request, find_mcp_url};
use crate::args::{McpArgs, McpClient, McpCommand};
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{print_json, print_note};
use crate::planes::is_tls_or_loopback;
use crate::settings::{ClientSettings, decode_claims, path_beside_saved_login, write_private};

/// Runs `writ mcp`.
pub(crate) async fn run(settings: &ClientSettings, args: McpArgs) -> Result<CommandOutcome> {
    if let Some(McpCommand::Config { client, http, environment, agent }) = args.command {
        return print_mcp_client_config(settings, client, http, environment, agent).await;
    }
    let token = reuse_or_issue_delegation_token(settings, &args).await?;
    let url = match args.url {
        Some(url) => url,
        None => {
            let audience = decode_claims(&token).map(|it| it.aud.to_string()).unwrap_or_default();
            let mut admin = client::connect(&settings.with_token(token.clone())).await?;
            find_mcp_url(&mut admin, audience.strip_prefix("edge/")).await?
        }
    };
    if !Url::parse(&url).is_ok_and(|url| is_tls_or_loopback(&url)) {
        return Err(Failure::usage(format!("invalid MCP URL {url}; use https://HOST/mcp")));
    }
    writ_edge_mcp::stdio::serve(url, Secret::new(token))
        .await
        .map_err(|error| Failure::other(error.to_string()))?;
    // The runtime would wait for its thread that reads standard input.
    std::process::exit(0)
}

/// Returns a token for a delegation, which lets an agent act for a person within set terms. If this
/// process was given such a token, it is used. Otherwise the delegation is for the logged-in
/// person.
///
/// An MCP client restarts its servers often. The token is therefore saved and reused, so that the
/// delegation's handles, its budget and what it has read carry over.
async fn reuse_or_issue_delegation_token(
    settings: &ClientSettings,
    args: &McpArgs,
) -> Result<String> {
    let session_token = settings.session_token().await?;
    let caller = decode_claims(&session_token)
        .ok_or_else(|| Failure::usage("the token is invalid; paste it again"))?;
    if caller.delegation.is_some() {
        return Ok(session_token);
    }

    // A saved token may be reused only for the same control plane, person and terms, so its file is
    // named after a hash of those.
    let request = delegation_request(&args.purpose, args.valid_ms, &args.terms);
    let url = settings.control_plane_url()?;
    let encoded_request = request.encode_to_vec();
    let separator = 0_u8;
    let terms = [url.as_bytes(), caller.sub.as_bytes(), &encoded_request].join(&separator);
    let terms_hash = hex::encode(digest(&SHA256, &terms));
    let path = path_beside_saved_login(&format!("delegations/{terms_hash:.16}"))?;

    // Any authenticated call shows whether the saved token is still valid.
    if let Ok(saved_token) = std::fs::read_to_string(&path) {
        let agent_settings = settings.with_token(saved_token.clone());
        let mut agent = client::connect(&agent_settings).await?;
        match agent.list_delegations(v1::Empty {}).await {
            Ok(_) => return Ok(saved_token),
            // The saved delegation has ended.
            Err(status) if status.code() == tonic::Code::Unauthenticated => {}
            Err(status) => return Err(status.into()),
        }
    }

    // There is no usable saved token, so we start a new delegation.
    if args.url.is_none() {
        // Fail now if there is no MCP server, because nothing would use the delegation.
        let mut admin = client::connect(settings).await?;
        find_mcp_url(&mut admin, args.terms.environment.as_deref()).await?;
    }

    let mut admin = client::connect(settings).await?;
    let token = admin.start_delegation(request).await?.into_inner().token;
    write_private(&path, &token)?;
    Ok(token)
}

/// Prints the JSON that adds Writ to an MCP client. With `is_http`, the client connects to an
/// edge's URL. Otherwise it starts this program, and uses standard input and output.
async fn print_mcp_client_config(
    settings: &ClientSettings,
    client: McpClient,
    is_http: bool,
    environment: Option<String>,
    agent: Option<String>,
) -> Result<CommandOutcome> {
    let server = if is_http {
        // The variable is used only if no particular environment was requested.
        let url = match std::env::var("WRIT_MCP_URL") {
            Ok(url) if environment.is_none() => url,
            _ => {
                let mut admin = client::connect(settings).await?;
                find_mcp_url(&mut admin, environment.as_deref()).await?
            }
        };
        json!({ "type": "http", "url": url })
    } else {
        stdio_server_config([("--environment", environment), ("--agent", agent)])
    };

    // Each client has its own configuration file and top-level key.
    let (key, file) = match client {
        McpClient::ClaudeCode => ("mcpServers", ".mcp.json"),
        McpClient::Cursor => ("mcpServers", ".cursor/mcp.json"),
        McpClient::Vscode => ("servers", ".vscode/mcp.json"),
    };

    print_json(&json!({ key: { "writ": server } }));
    if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        print_note(&format!("Add this to {file} in your project. It contains no secret."));
    }
    Ok(CommandOutcome::Done)
}

fn stdio_server_config(options: [(&str, Option<String>); 2]) -> Value {
    // An editor that was started from the desktop does not have the shell's PATH.
    let program = std::env::current_exe()
        .map_or_else(|_| "writ".to_owned(), |path| path.display().to_string());
    let options =
        options.into_iter().filter_map(|(option, value)| Some(format!("{option}={}", value?)));
    let arguments: Vec<String> = std::iter::once("mcp".to_owned()).chain(options).collect();
    json!({ "type": "stdio", "command": program, "args": arguments })
}
