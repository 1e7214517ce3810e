//! Signing in and out, and the fresh login that a `@step_up` vote or a token for database clients needs.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use maud::html;
use serde::Deserialize;
use writ_model::DurationMs;
use writ_proto::v1;

use crate::database_ref::DatabaseRef;
use crate::error::{PageError, PageResult};
use crate::pages::home::slack::SlackLinkCalls;
use crate::session::{BrowserSession, SESSION_COOKIE};
use crate::user::SignedInUser;
use crate::view::{Page, query_url};
use crate::{Console, browser_login};

/// The cookie that ties the provider's redirect to the browser that started the login.
const LOGIN_COOKIE: &str = "writ-login";
/// The same for a fresh login. The session cookie does not do, because a thief may share it.
const STEP_UP_COOKIE: &str = "writ-step-up";
const LOGIN_COOKIE_LIFETIME: DurationMs = DurationMs::from_seconds(15 * 60);
/// The maximum length of the path to return to, in bytes. It must fit into the login cookie.
const RETURN_PATH_BYTES_MAX: usize = 1_600;

/// The query parameters of the sign-in routes.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LoginQuery {
    next: String,
    /// True if only a recent sign-in is enough.
    recent: bool,
    provider: String,
    code: String,
    state: String,
    iss: String,
    error: String,
}

/// An action that needs a fresh login.
pub(crate) enum StepUpAction {
    /// An approving vote or a confirmation: the request's id, and the command to submit for it.
    Vote(String, Box<v1::command::Command>),
    /// A token for database clients.
    Connect(DatabaseRef),
    /// The code that links a Slack account.
    LinkSlack,
}

/// An action that waits for its user to log in again.
pub(crate) struct PendingStepUp {
    login: v1::StartLoginReply,
    /// The value of the step-up cookie in the browser in which the button was pressed.
    step_up_cookie: String,
    action: StepUpAction,
}

/// A secret that a fresh login has brought.
pub(crate) enum IssuedSecret {
    /// An environment, and the token for its database clients.
    Connection(String, v1::ConnectionToken),
    SlackCode(v1::SlackLinkCode),
}

/// A secret that only the browser with this step-up cookie may see.
pub(crate) struct WaitingSecret {
    step_up_cookie: String,
    secret: IssuedSecret,
}

/// Returns the secret that this browser's fresh login has brought. It is returned only once.
pub(crate) fn take_issued_secret(user: &SignedInUser, headers: &HeaderMap) -> Option<IssuedSecret> {
    let cookie = user.console.read_cookie(headers, STEP_UP_COOKIE);
    user.session.secret.lock().take_if(|it| cookie == Some(&it.step_up_cookie)).map(|it| it.secret)
}

/// Returns true if a session began in the last 15 minutes. A stolen cookie cannot start one.
pub(crate) fn is_sign_in_recent(session: &BrowserSession) -> bool {
    session.started_at.elapsed() <= Duration::from_mins(15)
}

/// Fails if the user signed in with a link or a login key, and not recently. The control plane checks the age of a single sign-on.
pub(crate) fn check_link_sign_in_is_recent(session: &BrowserSession) -> PageResult<()> {
    if session.provider.is_empty() && !is_sign_in_recent(session) {
        return Err(old_sign_in_error());
    }
    Ok(())
}

fn old_sign_in_error() -> PageError {
    PageError::forbidden(
        "This needs a sign-in from the last 15 minutes. Sign out, and sign in again.",
    )
}

/// Renews a login that the control plane finds too old for `action`.
pub(crate) async fn renew_login(user: &SignedInUser, action: StepUpAction) -> PageResult<Response> {
    if user.session.provider.is_empty() {
        Err(old_sign_in_error())
    } else {
        start_step_up_login(user, action).await
    }
}

/// Redirects to a path of the console. The origin is always the console's own.
pub(crate) fn redirect(console: &Console, path: &str) -> Response {
    Redirect::to(&format!("{}{}", console.settings.url, local_path_or_root(path))).into_response()
}

fn local_path_or_root(path: &str) -> &str {
    let is_valid =
        path.len() <= RETURN_PATH_BYTES_MAX && path.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid && path.starts_with('/') { path } else { "/" }
}

/// Shows the ways to sign in. `query.next` is the page to open afterwards.
pub(crate) async fn show_sign_in(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Query(query): Query<LoginQuery>,
) -> PageResult<Response> {
    let session = console.session_from_cookie(&headers);
    let is_outdated = query.recent && session.as_ref().is_some_and(|it| !is_sign_in_recent(it));
    if session.is_some() && !is_outdated {
        return Ok(redirect(&console, &query.next));
    }

    let mut anonymous_client = console.control_plane_client("");
    let providers = anonymous_client.list_providers(v1::Empty {}).await?.into_inner().names;
    let next_path = local_path_or_root(&query.next);

    let content = html! {
        .card.sign-in {
            h1 { "Sign in to Writ" }
            @if is_outdated { p.notice { "Sign in again to continue. The next step needs a sign-in from the last 15 minutes." } }
            (browser_login::render_saved_logins(next_path))
            @for name in &providers {
                @let sso_path = query_url("/login/sso", &[("provider", name), ("next", next_path)]);
                a.button.primary href={ (console.settings.url) (sso_path) } {
                    "Continue with " (name)
                }
            }
            a.button href=(browser_login::INVITATION_PATH) { "I have an invitation" }

            p.muted { "Or get a one-time link from a terminal:" }
            pre.sql { "writ console" }
            // A one-time link always opens the home page.
            @if next_path != "/" {
                p.muted { "Then reload this page to continue." }
            }
        }
    };
    Ok(Page::new("Sign in", content).into_response())
}

pub(crate) async fn redeem_sign_in_link(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Query(query): Query<LoginQuery>,
) -> PageResult<Response> {
    // Another site must not sign this browser in to an account of its choice.
    if headers.get("sec-fetch-site").is_some_and(|site| site != "none" && site != "same-origin") {
        return Err(PageError::forbidden(
            "A sign-in link cannot be opened from another web page. If you made it with `writ console`, paste it into the address bar.",
        ));
    }
    let request = v1::RedeemConsoleLinkRequest {
        code: query.code,
        console: (console.ports.proof)(),
        oauth_binding: String::new(),
    };
    let reply = console.control_plane_client("").redeem_console_link(request).await?.into_inner();
    let cookie = console.start_session_without_provider(&headers, reply);
    Ok(([(header::SET_COOKIE, cookie)], redirect(&console, "/")).into_response())
}

async fn start_login(
    console: &Console,
    provider: &str,
    fresh: bool,
) -> PageResult<v1::StartLoginReply> {
    let provider = provider.to_owned();
    let proof = (console.ports.proof)();
    let request = v1::StartLoginRequest { provider, callback_port: 0, fresh, console: proof };
    Ok(console.control_plane_client("").start_login(request).await?.into_inner())
}

async fn finish_login(
    console: &Console,
    attempt: &str,
    query: LoginQuery,
) -> PageResult<v1::FederatedLoginReply> {
    if !query.error.is_empty() {
        return Err(PageError::forbidden(format!(
            "the identity provider refused the login ({})",
            query.error
        )));
    }
    let request =
        v1::FinishLoginRequest { attempt: attempt.to_owned(), code: query.code, issuer: query.iss };
    let login = console.control_plane_client("").finish_login(request).await?.into_inner();
    if login.token.is_empty() { Err(unknown_login_error()) } else { Ok(login) }
}

/// Returns the name of one login's cookie. Several tabs can log in at the same time.
fn login_cookie_name(state: &str) -> String {
    format!(
        "{LOGIN_COOKIE}-{}",
        state.chars().filter(char::is_ascii_alphanumeric).take(8).collect::<String>()
    )
}

fn unknown_login_error() -> PageError {
    PageError::forbidden("This login has expired or was started in another browser. Start again.")
}

pub(crate) async fn redirect_to_provider(
    State(console): State<Arc<Console>>,
    Query(query): Query<LoginQuery>,
) -> PageResult<Response> {
    let login = start_login(&console, &query.provider, false).await?;
    let next = URL_SAFE_NO_PAD.encode(local_path_or_root(&query.next));
    let provider = URL_SAFE_NO_PAD.encode(&query.provider);
    let name = login_cookie_name(&login.state);
    let value = [login.state, login.attempt, next, provider].join(".");
    let cookie = console.set_cookie_header(&name, &value, LOGIN_COOKIE_LIFETIME);
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&login.url)).into_response())
}

/// Handles the browser's return from the identity provider. This ends one of two flows: a step-up,
/// in which a signed-in user logs in again to confirm a sensitive action, or an ordinary sign-in.
///
/// `query.state` is the OAuth `state` value, which identifies the login that was started.
pub(crate) async fn handle_callback(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Query(query): Query<LoginQuery>,
) -> PageResult<Response> {
    // If the session is waiting for this very login, it is a step-up.
    if let Some(session) = console.session_from_cookie(&headers) {
        let matching_step_up =
            session.step_up.lock().take_if(|pending| pending.login.state == query.state);
        if let Some(pending) = matching_step_up {
            // Somebody who has stolen the session could start an action, and trick the owner into
            // doing the login. The step-up cookie proves that this browser started the action (C6).
            if console.read_cookie(&headers, STEP_UP_COOKIE) != Some(&pending.step_up_cookie) {
                return Err(PageError::forbidden(
                    "This login was started in another browser, so nothing was approved or issued. If you did not start it, sign out and tell an administrator.",
                ));
            }
            return finish_step_up(&console, &headers, pending, query).await;
        }
    }

    // Otherwise it is a sign-in. The browser that started it received a cookie with four fields, so
    // a missing cookie or another `state` means that it was started elsewhere.
    let cookie_name = login_cookie_name(&query.state);
    let login_cookie = console.read_cookie(&headers, &cookie_name).unwrap_or_default();
    let fields: Vec<&str> = login_cookie.split('.').collect();
    let [state, attempt, encoded_next_path, encoded_provider] = fields[..] else {
        return Err(unknown_login_error());
    };
    if state != query.state {
        return Err(unknown_login_error());
    }

    let login = finish_login(&console, attempt, query).await?;
    let provider = decode_cookie_field(encoded_provider);
    let next_path = decode_cookie_field(encoded_next_path);

    // The session cookie replaces the login cookie, which a lifetime of zero deletes.
    let cookies = AppendHeaders([
        (header::SET_COOKIE, console.start_session(&headers, login, provider)),
        (header::SET_COOKIE, console.set_cookie_header(&cookie_name, "", DurationMs(0))),
    ]);
    Ok((cookies, redirect(&console, &next_path)).into_response())
}

/// Decodes a base64 field of the login cookie. An invalid field reads as empty.
fn decode_cookie_field(field: &str) -> String {
    let bytes = URL_SAFE_NO_PAD.decode(field).unwrap_or_default();
    String::from_utf8(bytes).unwrap_or_default()
}

/// Sends the user to the identity provider, and carries out `action` when the user returns.
pub(crate) async fn start_step_up_login(
    user: &SignedInUser,
    action: StepUpAction,
) -> PageResult<Response> {
    let is_fresh = true;
    let login = start_login(&user.console, &user.session.provider, is_fresh).await?;

    let consequence = match action {
        StepUpAction::Vote(..) => "Your approval counts",
        StepUpAction::Connect(_) => "You get your token",
        StepUpAction::LinkSlack => "You get your code",
    };
    let content = html! {
        .empty.card {
            h1 { "Confirm that it is you" }
            p { (consequence) " after you log in at your identity provider again." }
            p { a.button.primary href=(login.url) { "Continue to your identity provider" } }
        }
    };

    // The content security policy does not let a form redirect to another site, so the page
    // forwards the browser with a refresh.
    let refresh = format!("0; url={}", login.url);

    // The action waits in the session. The cookie ties it to this browser.
    let step_up_cookie = user.console.random_secret();
    let set_cookie =
        user.console.set_cookie_header(STEP_UP_COOKIE, &step_up_cookie, LOGIN_COOKIE_LIFETIME);
    *user.session.step_up.lock() = Some(PendingStepUp { login, step_up_cookie, action });

    let headers = [(header::REFRESH, refresh), (header::SET_COOKIE, set_cookie)];
    Ok((headers, Page::new("Confirm that it is you", content)).into_response())
}

/// Completes a step-up, in which a signed-in user logs in at the identity provider again to confirm
/// a sensitive `action`. `query` is the provider's redirect.
///
/// The action is carried out with the token of that fresh login. The session does not keep the
/// token, so a stolen session cookie gains nothing from it.
async fn finish_step_up(
    console: &Arc<Console>,
    headers: &HeaderMap,
    PendingStepUp { login, step_up_cookie, action }: PendingStepUp,
    query: LoginQuery,
) -> PageResult<Response> {
    // The fresh login must be that of the session's own user.
    let fresh_login = finish_login(console, &login.attempt, query).await?;
    let user = SignedInUser::authenticate(console, headers).await?;
    if fresh_login.principal != user.session.principal {
        let message = format!(
            "You are signed in as {}, but you logged in as {}. Nothing was approved or issued. Sign in to Writ with single sign-on, and log in again with the same account.",
            user.session.principal, fresh_login.principal
        );
        return Err(PageError::new(StatusCode::FORBIDDEN, "That is another account", message));
    }

    // A vote is complete once it is submitted. The other actions issue a secret.
    let (secret, next_path) = match action {
        StepUpAction::Vote(request_id, command) => {
            let mut client = console.control_plane_client(&fresh_login.token);
            client.submit(v1::Command { command: Some(*command) }).await?;
            return Ok(redirect(console, &format!("/approvals/{request_id}")));
        }
        StepUpAction::Connect(database) => {
            let environment = &database.environment;
            let token = user.issue_connection_token(environment, fresh_login.token).await?;
            let secret = token.map(|token| IssuedSecret::Connection(environment.clone(), token));
            (secret, database.url("/connect"))
        }
        StepUpAction::LinkSlack => {
            let code = SlackLinkCalls(&user).issue_code(fresh_login.token).await?;
            (code.map(IssuedSecret::SlackCode), "/slack".to_owned())
        }
    };

    // No secret is issued if the control plane does not consider the login recent enough.
    let Some(secret) = secret else {
        return Err(PageError::forbidden(
            "Your identity provider did not report a recent login, so nothing was issued.",
        ));
    };

    // The next page shows the secret once, and only to the browser with the step-up cookie.
    *user.session.secret.lock() = Some(WaitingSecret { step_up_cookie, secret });
    Ok(redirect(console, &next_path))
}

pub(crate) async fn sign_out(State(console): State<Arc<Console>>, headers: HeaderMap) -> Response {
    if let Some(session) = console.end_session(&headers) {
        session.queries.lock().cancel_all();
        session.log_out(&console).await;
    }
    let cookie = console.set_cookie_header(SESSION_COOKIE, "", DurationMs(0));
    ([(header::SET_COOKIE, cookie)], redirect(&console, "/login")).into_response()
}
