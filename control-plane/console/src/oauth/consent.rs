//! The consent page, on which a user starts a delegation for an MCP client.

use axum::extract::{Query, RawQuery};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use url::Url;
use writ_model::DelegationAmounts;
use writ_model::text::format_thousands;
use writ_proto::v1;

use super::client::{OAuthClient, is_loopback};
use super::code_binding_digest;
use crate::error::{PageError, PageResult};
use crate::session::BrowserSession;
use crate::user::{ControlPlaneClient, CurrentUser, SignedInUser};
use crate::view::text::{PrincipalName, Untrusted};
use crate::view::{Page, detail_entry, query_url, select, text_detail_entry};
use crate::{Console, login};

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

/// Validates the OAuth authorization request of an MCP client, which wants to act for the user as
/// an AI agent. Returns the client's name and redirect URI, the environment that it asks for, and
/// the agent identities that the user can choose from.
///
/// Errors are shown on a page. Redirecting them to the client would let anybody use the console to
/// forward browsers to a site of their choice.
async fn check_request(
    mut control_plane: ControlPlaneClient,
    request: &AuthorizationRequest,
) -> PageResult<CheckedRequest> {
    let Some(client) = OAuthClient::from_id(&request.client_id) else {
        return Err(PageError::invalid(
            "This client is not registered. Remove Writ from the client, and add it again.",
        ));
    };
    let Some(redirect) = client.registered_redirect(&request.redirect_uri) else {
        return Err(PageError::invalid("The client did not register this `redirect_uri`."));
    };

    let has_pkce =
        request.code_challenge_method == "S256" && request.code_challenge.len() == CHALLENGE_BYTES;
    if request.response_type != "code" || !has_pkce {
        return Err(PageError::invalid(
            "The client must use the authorization code grant with PKCE (`S256`).",
        ));
    }

    let v1::ListDelegationsReply { agents, endpoints, .. } =
        control_plane.list_delegations(v1::Empty {}).await?.into_inner();

    // `resource` is the server to which the client will send its token. It must be the MCP endpoint
    // of one of Writ's edges (proxies), or a foreign server would get a usable token (C6).
    let Some(environment) = environment_of_resource(&request.resource, &endpoints) else {
        let message = if request.resource.is_empty() {
            "The client sent no `resource`, so its environment is unknown. \
             Update the client, or use `writ mcp config` without --http."
        } else {
            "The client's `resource` is not the MCP server of an environment that you can use. \
             Compare the client's URL with `writ mcp config --http`."
        };
        return Err(PageError::forbidden(message));
    };

    Ok(CheckedRequest { client_name: client.client_name, redirect, environment, agents })
}

/// Returns the environment of the endpoints that `resource` names. An empty `resource` names all of
/// them. Returns `None` unless they identify exactly one environment.
fn environment_of_resource(resource: &str, endpoints: &[v1::McpEndpoint]) -> Option<String> {
    let url = resource.trim_end_matches('/');
    let mut named_endpoints = endpoints.iter().filter(|endpoint| {
        resource.is_empty() || endpoint.url == url || endpoint.url.strip_suffix("/mcp") == Some(url)
    });

    let environment = &named_endpoints.next()?.environment;
    let all_agree = named_endpoints.all(|endpoint| endpoint.environment == *environment);
    all_agree.then(|| environment.clone())
}

/// Says who receives the token. The client's name is its own claim, so this is what the user can check.
fn render_token_recipient(redirect: &Url) -> Html {
    html! {
        @if is_loopback(redirect) { "A program on this computer" }
        @else if redirect.scheme() == "https" { "The web site " strong { (Untrusted(redirect.host_str().unwrap_or_default())) } }
        @else { "The application that opens " code { (Untrusted(redirect.as_str())) } }
    }
}

/// Asks the user whether the MCP client that sent `request` may act for them as an agent.
pub(crate) async fn show_consent(
    Extension(user): CurrentUser,
    Query(request): Query<AuthorizationRequest>,
    RawQuery(query): RawQuery,
) -> PageResult<Response> {
    if let Some(sign_in) =
        redirect_unless_sign_in_is_recent(&user.session, &user.console, query.as_deref())
    {
        return Ok(sign_in);
    }

    let CheckedRequest { client_name, redirect, environment, agents } =
        check_request(user.control_plane_client(), &request).await?;
    let Some(default_agent) = agents.first() else {
        return Err(PageError::forbidden(
            "There is no agent yet. An administrator adds one with `writ identities add`.",
        ));
    };

    // The form repeats the query, so that the request is checked again when it is submitted.
    let form = render_consent_form(&user, &query.unwrap_or_default(), default_agent, &agents);
    let client = html! { (Untrusted(&client_name)) " " span.muted { "(name not verified)" } };

    let content = html! {
        section.card.consent {
            h1 { "Let an agent act for you?" }
            p.muted {
                "The agent can do only what both of you may do. "
                "Its statements are recorded under its name and yours."
            }

            // Access that leaves the user's own machine calls for a warning.
            @if !is_loopback(&redirect) {
                p.notice.warning {
                    "Continue only if you started this yourself, and trust the destination below."
                }
            }
            @if request.resource.is_empty() {
                p.notice.warning {
                    "The client did not name its MCP server. "
                    "Continue only if you are connecting it to Writ now."
                }
            }

            dl.facts {
                (detail_entry("Client", &client))
                (detail_entry("Access goes to", &render_token_recipient(&redirect)))
                (detail_entry("Acts for", &html! { (PrincipalName(&user.principal.id)) }))
                (text_detail_entry("Environment", &environment))
                (text_detail_entry("Budget", &describe_default_budget()))
            }
            (form)
            p.hint {
                "You can stop the agent at any time on the " a href="/agents" { "Agents" } " page."
            }
        }
    };
    Ok(Page::new("Authorize an agent", content).into_response())
}

/// Returns the limits of a delegation that is started on the consent page.
fn describe_default_budget() -> String {
    let budget = DelegationAmounts::DEFAULT_BUDGET;
    format!(
        "{} statements, {} rows read, {} rows changed",
        format_thousands(budget.statements),
        format_thousands(budget.rows),
        format_thousands(budget.rows_changed)
    )
}

/// Renders the form that allows or cancels the authorization request in `query`.
fn render_consent_form(
    user: &SignedInUser,
    query: &str,
    default_agent: &str,
    agents: &[String],
) -> Html {
    let agent_choices = agents.iter().map(|agent| (agent.as_str(), agent.as_str()));
    let default_hours = "8";
    html! {
        form.decision method="post" action={ (AUTHORIZE_PATH) "?" (query) } {
            (user.csrf_field())
            .field.whole {
                label for="purpose" { "Purpose, shown to approvers and auditors" }
                input #purpose name="purpose" required maxlength="200"
                    placeholder="Find out why VAT is rounded wrongly";
            }
            (select("Agent", "agent", default_agent, agent_choices))
            (select("Ends after", "hours", default_hours, DURATION_CHOICES))
            .whole {
                button.primary name="allow" value="true" { "Allow" } " "
                button name="allow" value="false" formnovalidate { "Cancel" }
            }
        }
    }
}

/// Receives the user's answer on the OAuth consent page. If the user allows it, this starts a
/// delegation, which lets an AI agent act for the user for a limited time. The browser is then sent
/// back to the client with an authorization code, or with a refusal.
pub(crate) async fn submit_consent(
    Extension(user): CurrentUser,
    Query(request): Query<AuthorizationRequest>,
    RawQuery(query): RawQuery,
    Form(form): Form<ConsentForm>,
) -> PageResult<Response> {
    const MILLIS_PER_HOUR: u64 = 3_600_000;

    if let Some(sign_in) =
        redirect_unless_sign_in_is_recent(&user.session, &user.console, query.as_deref())
    {
        return Ok(sign_in);
    }

    let CheckedRequest { mut redirect, environment, .. } =
        check_request(user.control_plane_client(), &request).await?;

    let title = if form.allow {
        // The code can be redeemed only with this PKCE challenge, client and redirect URI.
        let redirect_digest = super::redirect_digest(redirect.as_str());
        let oauth_binding =
            code_binding_digest(&request.code_challenge, &request.client_id, &redirect_digest);
        let delegation = v1::StartDelegationRequest {
            agent: form.agent,
            environment,
            purpose: form.purpose,
            valid_ms: u64::from(form.hours) * MILLIS_PER_HOUR,
            oauth_binding,
            ..Default::default()
        };
        let reply = user.control_plane_client().start_delegation(delegation).await?.into_inner();

        // An OAuth 2.1 token request omits the redirect URI, but the token endpoint needs its
        // digest to check the binding above. The digest is therefore appended to the code.
        let code = format!("{}.{redirect_digest}", reply.code);
        redirect.query_pairs_mut().append_pair("code", &code);
        "The agent can now act for you"
    } else {
        redirect.query_pairs_mut().append_pair("error", "access_denied");
        "The agent was not authorized"
    };

    redirect.query_pairs_mut().append_pair("iss", &user.console.settings.url);
    if let Some(state) = &request.state {
        redirect.query_pairs_mut().append_pair("state", state);
    }

    // The content security policy does not let a form redirect to another site, so the page
    // forwards the browser with a refresh.
    let headers = [(header::REFRESH, format!("0; url={redirect}"))];
    let content = html! {
        .empty.card {
            h1 { (title) }
            p { a.button.primary href=(redirect) { "Return to the client" } }
        }
    };
    Ok((headers, Page::new(title, content)).into_response())
}

/// Sends a user whose session is old to the sign-in page, and then back to the consent page with `query`. A delegation
/// outlasts the session, so the session's cookie alone must not start one.
fn redirect_unless_sign_in_is_recent(
    session: &BrowserSession,
    console: &Console,
    query: Option<&str>,
) -> Option<Response> {
    if login::is_sign_in_recent(session) {
        return None;
    }
    let next = format!("{AUTHORIZE_PATH}?{}", query.unwrap_or_default());
    Some(login::redirect(console, &query_url("/login", &[("recent", "true"), ("next", &next)])))
}
