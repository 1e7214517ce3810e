//! Signing in with an invitation, and afterwards with the key that it registered (C6).
//!
//! A browser is one of the user's machines. `sign-in.js` generates a login key that cannot be exported, and signs the same
//! proof as the `writ` command. The console only passes the invitation and the proof on.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use maud::{Html, html};
use serde::Deserialize;
use serde_json::json;
use tonic::Code;
use writ_proto::v1;

use crate::session::BrowserSession;
use crate::view::Page;
use crate::view::text::PrincipalName;
use crate::{Console, assets};

/// The page that accepts an invitation.
pub(crate) const INVITATION_PATH: &str = "/login/invitation";
const INVALID_INVITATION: &str = "This invitation is no longer valid.";
/// The maximum size of a request, in bytes.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// The script's request to sign in.
#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum BrowserCredential {
    /// An invitation, and the new login key with its signature of the invitation, in base64url.
    Invitation { invitation: String, public_key: String, signature: String },
    /// A proof that the browser has a login key of `principal`.
    Proof { principal: String, proof: String },
}

/// The script's request for the name of an invited account.
#[derive(Deserialize)]
struct InvitationQuery {
    invitation: String,
}

/// Returns the routes that the script calls. It has no session yet, so it cannot have a CSRF token.
pub(crate) fn routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/login/key", post(sign_in))
        .route("/login/invited", post(describe_invitation))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

/// Returns the address of an invitation. A browser does not send the fragment, so no log and no link preview gets the secret.
pub(crate) fn invitation_url(console: &Console, invitation: &str) -> String {
    format!("{}{INVITATION_PATH}#{invitation}", console.settings.url)
}

/// Renders the place where the script lists the browser's keys. After signing in, it opens `next`.
pub(crate) fn render_saved_logins(next: &str) -> Html {
    html! { #saved-logins.stack data-next=(next) hidden {} (render_script()) }
}

fn render_script() -> Html {
    html! {
        p #sign-in-error .notice.bad role="alert" hidden {}
        script src=(assets::versioned_url("sign-in.js")) defer {}
    }
}

pub(crate) async fn show_invitation_form(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
) -> Page {
    let content = html! {
        .card.sign-in {
            h1 { "Accept your invitation" }
            @if let Some(session) = console.session_from_cookie(&headers) {
                p.notice.warning { "You are signed in as " (PrincipalName(&session.principal)) ". An invitation can switch this browser to another account." }
            }
            p.muted { "Accept only an invitation from your administrator, on a computer that you do not share. This browser can then sign you in, until you have not done so for two or three months." }
            form #invitation .stack method="dialog" {
                .field { label for="secret" { "Invitation" } input #secret name="invitation" type="password" required autocomplete="off"; }
                p #invited-account .notice.info role="status" hidden {}
                button.primary { "Accept and sign in" }
            }
            noscript { p.notice.warning { "This page needs JavaScript. Or accept the invitation with " code { "writ join" } "." } }
            (render_script())
        }
    };
    Page::new("Accept your invitation", content)
}

/// Names the account that an invitation is for, so that nobody is led to work in the sender's account.
async fn describe_invitation(
    State(console): State<Arc<Console>>,
    Json(query): Json<InvitationQuery>,
) -> Response {
    let invitation = writ_node::token_secret(&query.invitation).to_owned();
    let request = v1::ShowInvitationRequest { invitation };
    match console.control_plane_client("").show_invitation(request).await {
        Ok(reply) => {
            let v1::ShowInvitationReply { principal, issued_by } = reply.into_inner();
            Json(json!({ "principal": principal, "issued_by": issued_by })).into_response()
        }
        Err(status) => failed_call(status, INVALID_INVITATION),
    }
}

/// Renders the fingerprint of the key with which `session` began, while that key is among the `unconfirmed` ones.
pub(crate) fn render_unconfirmed_key(session: &BrowserSession, unconfirmed: &[String]) -> Html {
    html! {
        @if unconfirmed.contains(&session.key_fingerprint) {
            p #unconfirmed-key .notice.info {
                "This browser's login key is unconfirmed, so you and your inviter count as one person in approvals. "
                "Read out its fingerprint to another administrator: " code { (session.key_fingerprint) }
            }
        }
    }
}

/// Starts a session for a browser that presents an invitation or proves that it has a login key.
/// The sign-in page's script calls this, so the reply is in JSON.
async fn sign_in(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Json(credential): Json<BrowserCredential>,
) -> Response {
    // Another site must not sign this browser in to an account of its choice.
    let origin = headers.get(header::ORIGIN);
    let is_from_console = origin.is_some_and(|origin| *origin == *console.settings.url);
    if !is_from_console {
        return refusal(StatusCode::FORBIDDEN, &format!("Sign in at {}.", console.settings.url));
    }

    // The control plane verifies the credential. The call itself is anonymous.
    let mut client = console.control_plane_client("");
    let (reply, message_if_rejected) = match credential {
        BrowserCredential::Invitation { invitation, public_key, signature } => {
            let request = v1::UseInvitationRequest {
                invitation: writ_node::token_secret(&invitation).to_owned(),
                public_key: URL_SAFE_NO_PAD.decode(public_key).unwrap_or_default(),
                signature: URL_SAFE_NO_PAD.decode(signature).unwrap_or_default(),
                trusted_cas: Vec::new(),
            };
            let reply = client.use_invitation(request).await;
            (reply, INVALID_INVITATION)
        }
        BrowserCredential::Proof { principal, proof } => {
            let reply = client.log_in(v1::LogInRequest { principal, proof }).await;
            (reply, "This browser can no longer sign in to that account.")
        }
    };

    match reply {
        Ok(reply) => {
            let login = reply.into_inner();
            let body = Json(json!({ "principal": login.principal }));
            let cookie = console.start_session_without_provider(&headers, login);
            ([(header::SET_COOKIE, cookie)], body).into_response()
        }
        Err(status) => failed_call(status, message_if_rejected),
    }
}

/// Returns the script's reply for a call that failed with `status`.
fn failed_call(status: tonic::Status, message_if_rejected: &str) -> Response {
    if status.code() == Code::Unauthenticated {
        let message = format!("{message_if_rejected} Ask an administrator for a new invitation.");
        return refusal(StatusCode::UNAUTHORIZED, &message);
    }

    let error = crate::error::PageError::from(status);
    refusal(error.status, &format!("{}: {}", error.title, error.message))
}

/// Returns an error reply for the sign-in page's script.
fn refusal(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({ "error": message }))).into_response()
}
