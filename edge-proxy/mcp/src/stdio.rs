//! The transport over standard input and output. It forwards each tool call to an edge, and has no
//! access to a database itself.

use std::sync::Arc;
use std::time::Duration;

use rmcp::ServiceExt;
use rmcp::model::{Extensions, JsonObject, Tool};
use serde_json::{Value, json};
use writ_model::Secret;
use writ_node::error_chain;
use writ_node::http_client::{self, ProxyUse};

use crate::handler::{ToolRunner, ToolServer};
use crate::output::ToolOutput;
use crate::{CALL_TIME_MAX, Refusal};

/// The time that an edge may take beyond [`CALL_TIME_MAX`].
const CALL_TIMEOUT_GRACE: Duration = Duration::from_millis(4_500);

struct EdgeClient {
    http: reqwest::Client,
    url: String,
    token: Secret<String>,
}

impl EdgeClient {
    async fn post_json_rpc(
        &self,
        method: &str,
        params: Value,
    ) -> reqwest::Result<(reqwest::StatusCode, Value)> {
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let request = self.http.post(&self.url).bearer_auth(self.token.expose());
        let request = request
            .header("accept", "application/json, text/event-stream")
            .header("content-type", "application/json")
            .header("mcp-protocol-version", "2025-11-25");
        let response = request.body(call.to_string()).send().await?;
        let status = response.status();
        Ok((status, serde_json::from_slice(&response.bytes().await?).unwrap_or_default()))
    }
}

#[async_trait::async_trait]
impl ToolRunner for EdgeClient {
    /// Forwards a tool call to the edge, and returns its result or its refusal.
    async fn run(&self, tool: &str, arguments: JsonObject, _: &Extensions) -> ToolOutput {
        let params = json!({ "name": tool, "arguments": arguments });
        let (status, mut reply) = match self.post_json_rpc("tools/call", params).await {
            Ok(answer) => answer,
            Err(error) => {
                let message = format!("the edge did not answer: {}", error_chain(&error));
                return Refusal::unavailable(&message).into();
            }
        };

        // A result from the edge is passed on unchanged.
        if let Some(result) = reply.pointer_mut("/result/structuredContent") {
            return ToolOutput(result.take());
        }

        // A refusal is either the data of a JSON-RPC error, or the error of an HTTP response.
        for path in ["/error/data", "/error"] {
            if let Some(error) = reply.pointer(path)
                && let Ok(refusal) = serde_json::from_value::<Refusal>(error.clone())
            {
                return refusal.into();
            }
        }

        // Otherwise only the HTTP status shows what went wrong.
        let message = format!("{} answered with HTTP status {status}", self.url);
        if status.is_client_error() {
            let next_step = "send a smaller call, or ask the person you act for to check the URL";
            return Refusal::invalid_arguments(&message, next_step).into();
        }
        Refusal::unavailable(&message).into()
    }

    /// If the edge does not answer, the client still gets the built-in tools.
    async fn templates(&self, _: &Extensions) -> Vec<Tool> {
        let reply = self
            .post_json_rpc("tools/list", json!({}))
            .await
            .map(|(_, reply)| reply)
            .unwrap_or_default();
        let all: Vec<Tool> =
            serde_json::from_value(reply["result"]["tools"].clone()).unwrap_or_default();
        all.into_iter().skip(crate::schemas::builtin_tools().len()).collect()
    }
}

/// The reason why serving on standard input and output failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StdioError {
    /// The HTTP client for the edge cannot be built.
    HttpClient(String),
    /// The MCP handshake with the client failed.
    Handshake(String),
    /// The task that serves the client panicked or was cancelled.
    Task(String),
}

impl std::fmt::Display for StdioError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::HttpClient(message) | Self::Handshake(message) | Self::Task(message)) = self;
        f.write_str(message)
    }
}

impl std::error::Error for StdioError {}

/// Serves one client on standard input and output until it disconnects. Calls go to the MCP server
/// at `url`, with `token`.
pub async fn serve(url: String, token: Secret<String>) -> Result<(), StdioError> {
    let http = http_client::builder(&url, None, ProxyUse::ForHttps)
        .map_err(|error| StdioError::HttpClient(error.to_string()))?;
    let http = http
        .timeout(CALL_TIME_MAX + CALL_TIMEOUT_GRACE)
        .build()
        .map_err(|error| StdioError::HttpClient(http_client::describe_error(error)))?;
    let server = ToolServer(Arc::new(EdgeClient { http, url, token }));
    let running = server.serve((tokio::io::stdin(), tokio::io::stdout())).await;
    running
        .map_err(|error| StdioError::Handshake(error.to_string()))?
        .waiting()
        .await
        .map(drop)
        .map_err(|error| StdioError::Task(error.to_string()))
}
