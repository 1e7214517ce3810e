//! The Streamable HTTP transport, as an OAuth protected resource (RFC 9728). It keeps no MCP sessions:
//! every request carries its own token.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use rmcp::model::{Extensions, JsonObject, Tool};
use rmcp::transport::streamable_http_server::session::never::NeverSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use serde_json::json;
use writ_node::client_address::FromTrustedProxy;
use writ_node::http_listener::HttpListener;

use crate::Refusal;
use crate::changes::Changes;
use crate::gateway::{Caller, Gateway, RefusedCall};
use crate::handler::{ToolRunner, ToolServer};
use crate::output::ToolOutput;
use crate::tools::Tools;

/// The path of the MCP endpoint, and the path of its OAuth metadata.
const PATH: &str = "/mcp";
const METADATA_PATH: &str = "/.well-known/oauth-protected-resource";
/// The part of an unauthorized request that is read, in bytes.
const DISCARDED_BYTES_MAX: usize = 64 * 1024;
/// The interval at which idle sessions are closed, and the number of those intervals between
/// searches for old files.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
const CLEANUPS_PER_FILE_SWEEP: u64 = 720;

/// The public addresses of an MCP server.
#[derive(Debug, Clone)]
pub struct ServerSettings {
    /// The URL at which clients reach the server. It is an origin followed by `/mcp`.
    pub url: String,
    /// The origin of the console, which is the OAuth authorization server. Without it, clients need
    /// a token from `writ agent run`.
    pub console_url: Option<String>,
}

impl ServerSettings {
    fn origin(&self) -> &str {
        self.url.trim_end_matches(PATH)
    }
}

#[async_trait::async_trait]
impl ToolRunner for Tools {
    async fn run(&self, tool: &str, arguments: JsonObject, extensions: &Extensions) -> ToolOutput {
        match caller_from_request(extensions) {
            Some(caller) => self.call(caller, tool, &arguments).await,
            None => Refusal::invalid_token("the request has no token").into(),
        }
    }

    async fn templates(&self, extensions: &Extensions) -> Vec<Tool> {
        let templates =
            caller_from_request(extensions).map(|caller| self.gateway.templates(caller));
        templates.iter().flatten().map(crate::schemas::template_tool).collect()
    }
}

fn caller_from_request(extensions: &Extensions) -> Option<&Caller> {
    extensions.get::<Parts>()?.extensions.get()
}

/// Serves MCP until `stop` completes. Proposed changes are tracked in `directory`.
pub async fn serve(
    listener: HttpListener,
    settings: ServerSettings,
    gateway: Arc<dyn Gateway>,
    directory: PathBuf,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let changes = Changes::new(Arc::clone(&gateway), directory);
    let tools = Arc::new(Tools::new(gateway, changes, settings.console_url.clone()));
    tokio::select! {
        () = listener.serve(routes(&tools, settings), stop) => {}
        () = run_cleanup_loop(&tools) => {}
    }
}

async fn run_cleanup_loop(tools: &Tools) {
    for round in 0..=u64::MAX {
        tools.evict_idle_and_expired();
        if round.is_multiple_of(CLEANUPS_PER_FILE_SWEEP) {
            let changes = Arc::clone(&tools.changes);
            tokio::task::spawn_blocking(move || changes.delete_expired_attempt_files());
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

/// Returns the routes of the MCP endpoint and of its OAuth metadata.
fn routes(tools: &Arc<Tools>, settings: ServerSettings) -> Router {
    // A check of the host name would guard against DNS rebinding, but would break access through a
    // load balancer. It is disabled because `authenticate` already defeats that attack: it checks
    // `Origin`, and requires a bearer token, which a browser never sends by itself.
    let config = StreamableHttpServerConfig::default()
        .with_legacy_session_mode(false)
        .with_json_response(true)
        .disable_allowed_hosts();
    let server = ToolServer(Arc::clone(tools) as Arc<dyn ToolRunner>);
    let service = StreamableHttpService::new(
        move || Ok(server.clone()),
        Arc::new(NeverSessionManager::default()),
        config,
    );

    // The metadata tells an OAuth client where to get a token (RFC 9728).
    let metadata = json!({
        "resource": settings.url,
        "resource_name": "Writ",
        "authorization_servers": settings.console_url.as_slice(),
        "bearer_methods_supported": ["header"],
    });
    let metadata_route = get(async move || Json(metadata));

    // The layer applies only to the routes before it, so the metadata needs no token.
    let state = Arc::new((Arc::clone(&tools.gateway), settings));
    Router::new()
        .route_service(PATH, service)
        .route_layer(middleware::from_fn_with_state(state, authenticate))
        .route(METADATA_PATH, metadata_route.clone())
        .route(&format!("{METADATA_PATH}{PATH}"), metadata_route)
}

/// Admits every client that accepts JSON. rmcp requires that it also accepts an event stream, which is never sent.
fn widen_accept_header(headers: &mut HeaderMap) {
    let accepted = headers.get(header::ACCEPT).map_or("*/*", |it| it.to_str().unwrap_or_default());
    let accepted = accepted.to_ascii_lowercase();
    if ["application/json", "application/*", "*/*"].iter().any(|it| accepted.contains(it)) {
        let both = HeaderValue::from_static("application/json, text/event-stream");
        headers.insert(header::ACCEPT, both);
    }
}

/// Passes a request with a valid token on, together with its [`Caller`].
async fn authenticate(
    State(state): State<Arc<(Arc<dyn Gateway>, ServerSettings)>>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let (gateway, settings) = &*state;

    // The check of `Origin` defeats DNS rebinding. Clients other than browsers omit the header.
    let origin = request.headers().get(header::ORIGIN);
    if origin.is_some_and(|origin| origin != settings.origin()) {
        return (StatusCode::FORBIDDEN, "requests from other web sites are not accepted")
            .into_response();
    }

    let token = bearer_token(request.headers());
    let Some(token) = token else {
        // This is how an OAuth client begins, so it is not recorded.
        let refusal = Refusal::invalid_token("the request has no bearer token");
        return unauthorized_response(settings, request, "", &refusal).await;
    };

    match gateway.authenticate(token.trim(), address) {
        Ok(caller) => {
            let is_behind_tls_proxy = request.extensions().get::<FromTrustedProxy>().is_some()
                && settings.origin().starts_with("https://");
            request.extensions_mut().insert(Caller { is_behind_tls_proxy, ..caller });
            widen_accept_header(request.headers_mut());
            next.run(request).await
        }
        Err(refusal) => {
            let sqlstate = &refusal.sqlstate;
            let reason = format!("MCP: {}", refusal.message);
            gateway.record_refusal(RefusedCall {
                address,
                agent: None,
                database: "",
                sqlstate,
                reason,
            });
            unauthorized_response(settings, request, r#"error="invalid_token", "#, &refusal).await
        }
    }
}

/// Returns the token in the `Authorization` header, if its scheme is `Bearer`.
fn bearer_token(headers: &axum::http::HeaderMap) -> Option<&str> {
    let authorization = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

/// Returns the response that tells a client where to get a token. `error` starts the challenge.
async fn unauthorized_response(
    settings: &ServerSettings,
    request: Request,
    error: &str,
    refusal: &Refusal,
) -> Response {
    // With unread data, the connection would be reset, and the client might never see the response.
    let _unused = axum::body::to_bytes(request.into_body(), DISCARDED_BYTES_MAX).await;
    let body = Json(json!({ "error": refusal }));
    if refusal.retry {
        return (StatusCode::SERVICE_UNAVAILABLE, body).into_response();
    }
    let challenge =
        format!(r#"Bearer {error}resource_metadata="{}{METADATA_PATH}{PATH}""#, settings.origin());
    (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)], body).into_response()
}
