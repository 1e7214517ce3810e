//! Login through a browser on this machine, which the provider redirects to a loopback port
//! (RFC 8252).

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Html;
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use writ_proto::v1;

use crate::failure::{Failure, Result};
use crate::output::print_note;
use crate::settings::ClientSettings;

/// The preferred port. Some providers accept only the exact redirect URI that was registered.
const CALLBACK_PORT: u16 = 8765;
/// The time that the user has to log in.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The time that the browser has to receive the final page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The browser's return from the identity provider.
struct Redirect {
    parameters: HashMap<String, String>,
    /// Tells the page whether the login then succeeded.
    succeeded: oneshot::Sender<bool>,
}

/// The loopback port that receives the provider's redirect.
pub(super) struct Callback {
    listener: TcpListener,
    pub(super) port: u16,
}

impl Callback {
    /// Listens on the preferred port, or on any free port if that one is taken.
    pub(super) async fn bind() -> Result<Self> {
        let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, CALLBACK_PORT)).await {
            Err(_) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
            bound => bound,
        };
        let bound =
            listener.and_then(|it| Ok(Self { port: it.local_addr()?.port(), listener: it }));
        bound.map_err(|error| {
            Failure::other(format!("cannot open a local port: {error}; run `writ login --device`"))
        })
    }

    /// Sends the user to the provider, waits for the redirect, and finishes the login.
    pub(super) async fn log_in(
        self,
        settings: &ClientSettings,
        start: v1::StartLoginReply,
    ) -> Result<v1::FederatedLoginReply> {
        let v1::StartLoginReply { attempt, url, state, .. } = start;
        if self.port != CALLBACK_PORT {
            print_note(&format!(
                "Port {CALLBACK_PORT} is in use. If your provider rejects the redirect URI, free that port or run `writ login --device`."
            ));
        }

        // A local web server receives the provider's redirect and passes it to this task.
        let (sender, mut redirects) = mpsc::channel(1);
        let router =
            Router::new().route("/callback", get(handle_redirect)).with_state((state, sender));
        let stop_server = CancellationToken::new();
        let stop_signal = stop_server.clone().cancelled_owned();
        let server = axum::serve(self.listener, router).with_graceful_shutdown(stop_signal);
        let server_task = tokio::spawn(server.into_future());

        print_note(&format!(
            "Log in with your browser. If it does not open, go to:\n\n    {url}\n"
        ));
        print_note(
            "Without a browser on this machine, press Ctrl-C and run `writ login --device`.",
        );
        open_url(&url);

        let Ok(Some(redirect)) = tokio::time::timeout(LOGIN_TIMEOUT, redirects.recv()).await else {
            return Err(Failure::other("the login timed out; run `writ login` again"));
        };
        let result = redeem_redirect(settings, attempt, redirect.parameters).await;

        // The browser is still waiting. The server gets a moment to send it the outcome.
        let _ = redirect.succeeded.send(result.is_ok());
        stop_server.cancel();
        let _ = tokio::time::timeout(PAGE_TIMEOUT, server_task).await;
        result
    }
}

/// Passes the provider's redirect to the waiting login, and shows the browser the outcome.
async fn handle_redirect(
    State((expected_state, redirects)): State<(String, mpsc::Sender<Redirect>)>,
    Query(parameters): Query<HashMap<String, String>>,
) -> (StatusCode, Html<String>) {
    // Any web page can request this port. Only the provider knows the state.
    if parameters.get("state") != Some(&expected_state) {
        let advice = "Open the address that your terminal shows.";
        let page = render_page("This page belongs to another login", advice);
        return (StatusCode::BAD_REQUEST, page);
    }

    let (sender, succeeded) = oneshot::channel();
    let _ = redirects.send(Redirect { parameters, succeeded: sender }).await;

    // A login that ends without an answer counts as failed.
    if succeeded.await.unwrap_or(false) {
        let page = render_page("You are logged in to Writ", "You can close this tab.");
        (StatusCode::OK, page)
    } else {
        let page = render_page("The login failed", "Your terminal shows the reason.");
        (StatusCode::FORBIDDEN, page)
    }
}

/// Finishes the login `attempt` with the authorization code in the redirect's `parameters`. Fails
/// if the provider sent an error instead.
async fn redeem_redirect(
    settings: &ClientSettings,
    attempt: String,
    mut parameters: HashMap<String, String>,
) -> Result<v1::FederatedLoginReply> {
    let error = parameters.remove("error").unwrap_or_default();
    if !error.is_empty() {
        let description = parameters.remove("error_description").unwrap_or_default();
        return Err(Failure::other(format!(
            "the identity provider refused the login ({error}): {description}"
        )));
    }

    let code = parameters.remove("code").unwrap_or_default();
    let issuer = parameters.remove("iss").unwrap_or_default();
    super::finish_login(settings, v1::FinishLoginRequest { attempt, code, issuer }).await
}

/// Renders a page. The texts are constants, so nothing needs escaping.
fn render_page(title: &'static str, text: &'static str) -> Html<String> {
    Html(format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=color-scheme content='light dark'>\
         <title>{title}</title><body style='font: 1rem system-ui; margin-top: 30vh; text-align: center'>\
         <h1 style='font-size: 1.5rem'>{title}</h1><p>{text}</p>"
    ))
}

/// Opens `url` with `$BROWSER` or the desktop's default browser. A failure is ignored, because the
/// URL has been printed.
pub(crate) fn open_url(url: &str) {
    let mut command = std::env::var_os("BROWSER")
        .map_or_else(writ_node::platform::browser, tokio::process::Command::new);
    let _ =
        command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
}
