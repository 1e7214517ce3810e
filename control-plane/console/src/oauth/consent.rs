//! The consent page, on which a user starts a delegation for an MCP client.

use axum::extract::{Query, RawQuery};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;
use url::Url;
use writ_model::DelegationAmounts;
use writ_model::text::format_thousands;
use writ_proto::v1;

use super::client::{OAuthClient, is_loopback};
use super::code_binding_digest;
use crate::error::{PageError, PageResult};
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::{PrincipalName, Untrusted};
use crate::view::{Page, detail_entry, select, text_detail_entry};

/// The path of the authorization endpoint.
pub(crate) const AUTHORIZE_PATH: &str = "/oauth/authorize";
/// The length of a SHA-256 digest in base64.
const CHALLENGE_BYTES: usize = 43;
const DURATION_CHOICES: [(&str, &str); 3] = [("1", "1 hour"), ("8", "8 hours"), ("24", "24 hours")];

/// The query parameters of an authorization request.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuthorizationRequest {
    response_type: String,
    client_id: String,
    redirect_uri: String,
    code_challenge: String,
    code_challenge_method: String,
    state: Option<String>,
    /// The URL of the MCP server that the token is for (RFC 8707).
    resource: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConsentForm {
    allow: bool,
    agent: String,
    purpose: String,
    hours: u32,
}

/// A request that may be put to the user.
struct CheckedRequest {
    client_name: String,
    redirect: Url,
    environment: String,
    agents: Vec<String>,
}

/// Checks a request. An error is shown here, because a redirect would let anybody use the console to
/// forward browsers to a site of their choice.
async fn check_request(
    user: &SignedInUser,
    request: &AuthorizationRequest,
) -> PageResult<CheckedRequest> {
    let client = OAuthClient::from_id(&request.client_id).ok_or_else(|| {
        PageError::invalid(
            "This client is not registered. Remove Writ from the client, and add it again.",
        )
    })?;
    let redirect = client.registered_redirect(&request.redirect_uri);
    let redirect = redirect
        .ok_or_else(|| PageError::invalid("The client did not register this `redirect_uri`."))?;

    let has_pkce =
        request.code_challenge_method == "S256" && request.code_challenge.len() == CHALLENGE_BYTES;
    if request.response_type != "code" || !has_pkce {
        return Err(PageError::invalid(
            "The client must use the authorization code grant with PKCE (`S256`).",
        ));
    }

    let v1::ListDelegationsReply { agents, endpoints, .. } =
        user.control_plane_client().list_delegations(v1::Empty {}).await?.into_inner();

    // C6: a server that is not one of Writ's edges must not get a token that an edge accepts.
    let resource = request.resource.trim_end_matches('/');
    let requested_endpoints = endpoints.into_iter().filter(|endpoint| {
        request.resource.is_empty()
            || endpoint.url == resource
            || endpoint.url.strip_suffix("/mcp") == Some(resource)
    });
    let mut environments = requested_endpoints.map(|endpoint| endpoint.environment);
    // The request must identify one environment, so all of its endpoints have to agree.
    let environment = environments.next().filter(|first| environments.all(|other| other == *first));
    let environment = environment.ok_or_else(|| {
        PageError::forbidden(if request.resource.is_empty() {
            "The client sent no `resource`, so its environment is unknown. \
             Update the client, or use `writ mcp config` without --http."
        } else {
            "The client's `resource` is not the MCP server of an environment that you can use. \
             Compare the client's URL with `writ mcp config --http`."
        })
    })?;

    Ok(CheckedRequest { client_name: client.client_name, redirect, environment, agents })
}

/// Says who receives the token. The client's name is its own claim, so this is what the user can check.
fn render_token_recipient(redirect: &Url) -> Markup {
    html! {
        @if is_loopback(redirect) { "A program on this computer" }
        @else if redirect.scheme() == "https" { "The web site " strong { (Untrusted(redirect.host_str().unwrap_or_default())) } }
        @else { "The application that opens " code { (Untrusted(redirect.as_str())) } }
    }
}

pub(crate) async fn show_consent(
    Extension(user): CurrentUser,
    Query(request): Query<AuthorizationRequest>,
    RawQuery(query): RawQuery,
) -> PageResult {
    let CheckedRequest { client_name, redirect, environment, agents } =
        check_request(&user, &request).await?;
    let Some(default_agent) = agents.first() else {
        return Err(PageError::forbidden(
            "There is no agent yet. An administrator adds one with `writ identities add`.",
        ));
    };

    let DelegationAmounts { rows, rows_changed, statements, .. } =
        DelegationAmounts::DEFAULT_BUDGET;
    let budget = format!(
        "{} statements, {} rows read, {} rows changed",
        format_thousands(statements),
        format_thousands(rows),
        format_thousands(rows_changed)
    );

    let content = html! {
        section.card.consent {
            h1 { "Let an agent act for you?" }
            p.muted { "The agent can do only what both of you may do. Its statements are recorded under its name and yours." }
            @if !is_loopback(&redirect) {
                p.notice.warning { "Continue only if you started this yourself, and trust the destination below." }
            }
            @if request.resource.is_empty() {
                p.notice.warning { "The client did not name its MCP server. Continue only if you are connecting it to Writ now." }
            }
            dl.facts {
                (detail_entry("Client", &html! { (Untrusted(&client_name)) " " span.muted { "(name not verified)" } }))
                (detail_entry("Access goes to", &render_token_recipient(&redirect)))
                (detail_entry("Acts for", &html! { (PrincipalName(&user.principal.id)) }))
                (text_detail_entry("Environment", &environment))
                (text_detail_entry("Budget", &budget))
            }
            form.decision method="post" action={ (AUTHORIZE_PATH) "?" (query.unwrap_or_default()) } {
                (user.csrf_field())
                .field.whole {
                    label for="purpose" { "Purpose, shown to approvers and auditors" }
                    input #purpose name="purpose" required maxlength="200" placeholder="Find out why VAT is rounded wrongly";
                }
                (select("Agent", "agent", default_agent, agents.iter().map(|it| (it.as_str(), it.as_str()))))
                (select("Ends after", "hours", "8", DURATION_CHOICES))
                .whole {
                    button.primary name="allow" value="true" { "Allow" } " "
                    button name="allow" value="false" formnovalidate { "Cancel" }
                }
            }
            p.hint { "You can stop the agent at any time on the " a href="/agents" { "Agents" } " page." }
        }
    };
    Ok(Page::new("Authorize an agent", content))
}

pub(crate) async fn submit_consent(
    Extension(user): CurrentUser,
    Query(request): Query<AuthorizationRequest>,
    Form(form): Form<ConsentForm>,
) -> PageResult<Response> {
    let CheckedRequest { mut redirect, environment, .. } = check_request(&user, &request).await?;

    let (name, value, title) = if form.allow {
        let digest = super::redirect_digest(redirect.as_str());
        let start = v1::StartDelegationRequest {
            agent: form.agent,
            environment,
            purpose: form.purpose,
            valid_ms: u64::from(form.hours) * 3_600_000,
            budget: None,
            oauth_binding: code_binding_digest(
                &request.code_challenge,
                &request.client_id,
                &digest,
            ),
        };
        let started = user.control_plane_client().start_delegation(start).await?.into_inner();
        let code = started.code + "." + &digest;
        ("code", code, "The agent can now act for you")
    } else {
        ("error", "access_denied".to_owned(), "The agent was not authorized")
    };

    redirect
        .query_pairs_mut()
        .append_pair(name, &value)
        .append_pair("iss", &user.console.settings.url);
    if let Some(state) = &request.state {
        redirect.query_pairs_mut().append_pair("state", state);
    }

    let content = html! { .empty.card { h1 { (title) } p { a.button.primary href=(redirect) { "Return to the client" } } } };
    // The content security policy does not let a form redirect to another site.
    let headers = [(header::REFRESH, format!("0; url={redirect}"))];
    Ok((headers, Page::new(title, content)).into_response())
}
