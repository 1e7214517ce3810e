//! The page on which a user links a Slack account.

use axum::Extension;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use writ_proto::v1;

use crate::error::PageResult;
use crate::login::{self, IssuedSecret, StepUpAction};
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::Untrusted;
use crate::view::{self, Page, Tone, badge, copyable, live_region, time};

/// The interval at which the page checks whether the user has entered the code in Slack.
const REFRESH_SECONDS: u32 = 3;

/// Makes a user's calls about their link.
pub(crate) struct SlackLinkCalls<'u>(pub(crate) &'u SignedInUser);

impl SlackLinkCalls<'_> {
    fn request(&self, fresh_login_token: String) -> v1::SlackLinkRequest {
        v1::SlackLinkRequest { console: (self.0.console.ports.proof)(), fresh_login_token }
    }

    pub(super) async fn load(&self) -> PageResult<v1::SlackLink> {
        Ok(self.0.console_client().show_slack_link(self.request(String::new())).await?.into_inner())
    }

    /// Returns a one-time code, or `None` if the user must log in at the identity provider again.
    pub(crate) async fn issue_code(
        &self,
        fresh_login_token: String,
    ) -> PageResult<Option<v1::SlackLinkCode>> {
        let reply =
            self.0.console_client().issue_slack_code(self.request(fresh_login_token)).await?;
        Ok(Some(reply.into_inner()).filter(|it| !it.code.is_empty()))
    }
}

pub(crate) async fn show_link(Extension(user): CurrentUser, headers: HeaderMap) -> PageResult {
    let code = match login::take_issued_secret(&user, &headers) {
        Some(IssuedSecret::SlackCode(code)) => Some(code),
        _ => None,
    };
    render_page(&user, code).await
}

pub(crate) async fn issue_code(Extension(user): CurrentUser) -> PageResult<Response> {
    login::check_link_sign_in_is_recent(&user.session)?;
    match SlackLinkCalls(&user).issue_code(String::new()).await? {
        None => login::renew_login(&user, StepUpAction::LinkSlack).await,
        code => Ok(render_page(&user, code).await?.into_response()),
    }
}

pub(crate) async fn remove_link(Extension(user): CurrentUser) -> PageResult<Response> {
    user.console_client().remove_slack_link(SlackLinkCalls(&user).request(String::new())).await?;
    Ok(login::redirect(&user.console, "/slack"))
}

/// Renders the state of a link in one line, at the time `now`.
pub(super) fn render_status(link: &v1::SlackLink, now: i64) -> Html {
    html! {
        @if link.slack_user.is_empty() { (badge(Tone::Neutral, "Not linked")) }
        @else if now < link.expires_at_micros { (badge(Tone::Good, "Linked")) }
        @else { (badge(Tone::Warning, "Expired")) }
    }
}

/// Renders the state of the user's Slack link, and the way to make a new one. `code` is set if a
/// one-time code has just been issued.
async fn render_page(user: &SignedInUser, code: Option<v1::SlackLinkCode>) -> PageResult {
    let link = SlackLinkCalls(user).load().await?;
    let is_linked = !link.slack_user.is_empty();

    let current_link = html! {
        h2 { "Your Slack account " (render_status(&link, user.now())) }
        @if is_linked {
            p {
                "The account " code { (Untrusted(&link.slack_user)) }
                " can vote as you until " (time::render_time(link.expires_at_micros)) ". "
                @if link.is_renewed_by_login { "Each sign-in to Writ extends that." }
                @else { "After that, link it again." }
            }
            form method="post" action="/slack/unlink" { (user.csrf_field()) button { "Unlink" } }
        } @else {
            p.muted {
                "With a link, you can decide requests in Slack, "
                "and get a direct message when your own are decided."
            }
        }
    };

    // Linking has two steps: the user gets a code here, and then enters it in Slack.
    let next_step = html! {
        @if let Some(code) = &code {
            p {
                "Send this command in any conversation in Slack. Only you see it there. "
                "It works once, until " (time::render_time(code.expires_at_micros)) "."
            }
            (copyable("command", &format!("/writ link {}", code.code)))
            p.notice.warning {
                "Give the code to nobody. Whoever uses it can approve requests in your name."
            }
        } @else if link.is_available {
            p.muted {
                "Writ never matches accounts by their e-mail address. "
                "You get a one-time code here, and enter it in Slack."
            }
            form method="post" action="/slack" {
                (user.csrf_field())
                button.primary[!is_linked] { "Get a code" }
            }
        } @else {
            p.muted {
                "No Slack app is set up. An administrator can add one with "
                code { "writ channels add --slack-app" } "."
            }
        }
    };

    let content = html! {
        (view::heading("Slack", "Decide requests in Slack, and hear about your own."))
        section.card { (live_region("slack-link", &current_link)) }
        section.card {
            h2 {
                @if is_linked { "Link it again, or link another account" }
                @else { "Link your account" }
            }
            (next_step)
        }
    };
    let refresh_seconds = link.is_available.then_some(REFRESH_SECONDS);
    Ok(Page::new("Slack", content).with_refresh(refresh_seconds))
}
