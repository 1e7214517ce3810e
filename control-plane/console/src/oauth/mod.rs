//! The OAuth authorization server for MCP clients: the authorization code grant with PKCE. An access
//! token is the token of a delegation, which the user starts on the consent page.

mod client;
pub(crate) mod consent;

use std::sync::Arc;

use axum::extract::rejection::{FormRejection, JsonRejection};
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::{Value, json};
use writ_model::crypto::Sha256;
use writ_proto::v1;

use self::client::OAuthClient;
use crate::Console;
use crate::view::time;

const BODY_BYTES_MAX: usize = 16 * 1024;

/// Returns the endpoints that programs call. They use no cookie, and so need no CSRF token.
pub(crate) fn routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/.well-known/oauth-authorization-server", get(serve_metadata))
        .route("/oauth/register", post(register_client))
        .route("/oauth/token", post(exchange_code))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

/// Returns the digest that ties an authorization code to its PKCE challenge and its client.
fn code_binding_digest(challenge: &str, client_id: &str, redirect_digest: &str) -> String {
    hex::encode(Sha256::digest(json!([challenge, client_id, redirect_digest]).to_string()))
}

/// Returns the part of a code that stands for its `redirect_uri`. OAuth 2.1 omits that from the token request.
fn redirect_digest(uri: &str) -> String {
    let normalized = url::Url::parse(uri).map(String::from).unwrap_or_default();
    URL_SAFE_NO_PAD.encode(Sha256::digest(normalized))
}

fn json_reply(status: StatusCode, body: Value) -> Response {
    (status, [(header::CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

fn error_reply(error: &str, description: &str) -> Response {
    json_reply(StatusCode::BAD_REQUEST, json!({ "error": error, "error_description": description }))
}

/// Serves the server's metadata (RFC 8414).
async fn serve_metadata(State(console): State<Arc<Console>>) -> Json<Value> {
    let url = &console.settings.url;
    Json(json!({
        "issuer": url,
        "authorization_endpoint": format!("{url}{}", consent::AUTHORIZE_PATH),
        "token_endpoint": format!("{url}/oauth/token"),
        "registration_endpoint": format!("{url}/oauth/register"),
        "response_types_supported": ["code"],
        "grant_types_supported": ["authorization_code"],
        "code_challenge_methods_supported": ["S256"],
        "token_endpoint_auth_methods_supported": ["none"],
        "authorization_response_iss_parameter_supported": true,
    }))
}

async fn register_client(client: Result<Json<OAuthClient>, JsonRejection>) -> Response {
    let client = match client {
        Ok(Json(client)) => client,
        Err(rejection) => return error_reply("invalid_client_metadata", &rejection.body_text()),
    };
    let registered = |id| {
        json!({
            "client_id": id,
            "client_name": client.client_name,
            "redirect_uris": client.redirect_uris,
            "grant_types": ["authorization_code"],
            "response_types": ["code"],
            "token_endpoint_auth_method": "none",
        })
    };
    match client.encode_id() {
        Ok(id) => json_reply(StatusCode::CREATED, registered(id)),
        Err(reason) => error_reply("invalid_redirect_uri", reason),
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenRequest {
    grant_type: String,
    code: String,
    code_verifier: String,
    client_id: String,
    redirect_uri: String,
}

/// Serves OAuth's token endpoint. It exchanges an authorization code from the consent page for the
/// token with which an AI agent acts for the user.
async fn exchange_code(
    State(console): State<Arc<Console>>,
    form: Result<Form<TokenRequest>, FormRejection>,
) -> Response {
    let request = match form {
        Ok(Form(request)) => request,
        Err(rejection) => return error_reply("invalid_request", &rejection.body_text()),
    };
    if request.grant_type != "authorization_code" {
        let description = "a delegation is not renewed; authorize again";
        return error_reply("unsupported_grant_type", description);
    }

    // The code has the form `CODE.DIGEST`, where the digest is that of the redirect URI. It is used
    // for clients that do not repeat the URI in this request.
    let (code, digest_in_code) = request.code.rsplit_once('.').unwrap_or_default();
    let uri_digest = if request.redirect_uri.is_empty() {
        digest_in_code.to_owned()
    } else {
        redirect_digest(&request.redirect_uri)
    };

    // The control plane redeems the code like a one-time sign-in link, but only if `oauth_binding`
    // shows the same PKCE challenge, client and redirect URI as at the consent. `console` proves
    // that the call comes from the console, so it needs no user's token.
    let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&request.code_verifier));
    let redemption = v1::RedeemConsoleLinkRequest {
        code: code.to_owned(),
        console: (console.ports.proof)(),
        oauth_binding: code_binding_digest(&challenge, &request.client_id, &uri_digest),
    };
    let reply = console.control_plane_client("").redeem_console_link(redemption).await;

    match reply {
        Ok(reply) => {
            let v1::LogInReply { token, expires_at_micros, .. } = reply.into_inner();
            let remaining_micros = (expires_at_micros - console.now().0).max(0);
            let body = json!({
                "access_token": token,
                "token_type": "Bearer",
                "expires_in": remaining_micros / time::SECOND,
            });
            json_reply(StatusCode::OK, body)
        }
        Err(status) if status.code() == tonic::Code::PermissionDenied => {
            let description = "the code was already used, has expired, or is for another request";
            error_reply("invalid_grant", description)
        }
        Err(status) => {
            let body = json!({
                "error": "temporarily_unavailable",
                "error_description": status.message(),
            });
            json_reply(StatusCode::SERVICE_UNAVAILABLE, body)
        }
    }
}
