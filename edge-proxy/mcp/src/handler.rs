//! The MCP methods. They are the same over HTTP and over standard input and output.

use std::sync::Arc;

use rmcp::model::{
    CallToolRequestParams, CallToolResponse, CallToolResult, Extensions, Implementation,
    JsonObject, ListToolsResult, PaginatedRequestParams, ServerCapabilities, ServerConfig, Tool,
};
use rmcp::service::RequestContext;
use rmcp::{ErrorData, RoleServer, ServerHandler};

use crate::output::ToolOutput;
use crate::schemas;

/// Runs tool calls, in this process or at an edge.
#[async_trait::async_trait]
pub(crate) trait ToolRunner: Send + Sync {
    /// Runs one call. `extensions` has the HTTP request, if there is one.
    async fn run(&self, tool: &str, arguments: JsonObject, extensions: &Extensions) -> ToolOutput;

    /// Returns the tools for the caller's approved templates.
    async fn templates(&self, extensions: &Extensions) -> Vec<Tool>;
}

/// An MCP server that has tools and nothing else. It never asks the client for input, because a
/// client's answer is not a person's.
#[derive(Clone)]
pub(crate) struct ToolServer(pub(crate) Arc<dyn ToolRunner>);

impl ServerHandler for ToolServer {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
            .with_server_info(Implementation::new("writ", env!("CARGO_PKG_VERSION")))
            .with_instructions(schemas::INSTRUCTIONS)
    }

    async fn list_tools(
        &self,
        _: Option<PaginatedRequestParams>,
        context: RequestContext<RoleServer>,
    ) -> Result<ListToolsResult, ErrorData> {
        let templates = self.0.templates(&context.extensions).await;
        Ok(ListToolsResult::with_all_items([schemas::builtin_tools(), templates].concat()))
    }

    async fn call_tool(
        &self,
        request: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        let arguments = request.arguments.unwrap_or_default();
        let output = self.0.run(&request.name, arguments, &context.extensions).await;
        // The specification makes this one a protocol error.
        if let Some(error) = output.0.get("error").filter(|it| it["code"] == "unknown_tool") {
            return Err(ErrorData::invalid_params("there is no such tool", Some(error.clone())));
        }
        let result = match output.is_error() {
            true => CallToolResult::structured_error(output.0),
            false => CallToolResult::structured(output.0),
        };
        Ok(result.into())
    }
}
