//! The settings with which database clients connect, and the token that is their password.

use axum::Extension;
use axum::extract::Query;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use serde::Deserialize;
use writ_engines::{ClientSettings, shell_word};
use writ_model::engine::DatabaseEngine;
use writ_proto::v1;

use crate::database_ref::{DatabaseRef, engine_label, engine_of};
use crate::error::PageResult;
use crate::login::{self, IssuedSecret, StepUpAction};
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::Untrusted;
use crate::view::{self, Page, copy_button, copyable, detail_entry, time};

/// The most edges that the page lists besides the one in the settings.
const OTHER_EDGES_MAX: usize = 8;
/// The name under which the CA certificate is downloaded.
const CA_FILE: &str = "writ-ca.pem";
/// The text that stands for the token until there is one.
const TOKEN_PLACEHOLDER: &str = "TOKEN";

#[derive(Deserialize)]
pub(crate) struct ConnectQuery {
    database: DatabaseRef,
}

pub(crate) async fn show_settings(
    Extension(user): CurrentUser,
    headers: HeaderMap,
    Query(query): Query<ConnectQuery>,
) -> PageResult {
    let token = match login::take_issued_secret(&user, &headers) {
        Some(IssuedSecret::Connection(environment, token))
            if environment == query.database.environment =>
        {
            Some(token)
        }
        _ => None,
    };
    render_page(&user, &user.find_database(&query.database).await?, token).await
}

pub(crate) async fn issue_token(
    Extension(user): CurrentUser,
    Query(query): Query<ConnectQuery>,
) -> PageResult<Response> {
    let database = user.find_database(&query.database).await?;
    login::check_link_sign_in_is_recent(&user.session)?;
    match user.issue_connection_token(&database.environment, String::new()).await? {
        None => login::renew_login(&user, StepUpAction::Connect(query.database)).await,
        token => Ok(render_page(&user, &database, token).await?.into_response()),
    }
}

pub(crate) async fn download_ca(Extension(user): CurrentUser) -> PageResult<Response> {
    let pem = tokio::fs::read(&user.console.settings.ca_file).await;
    let pem = pem.map_err(|error| {
        tonic::Status::internal(format!("could not read the CA certificate: {error}"))
    })?;
    let disposition = format!("attachment; filename=\"{CA_FILE}\"");
    Ok((
        [
            (header::CONTENT_TYPE, "application/x-pem-file"),
            (header::CONTENT_DISPOSITION, &disposition),
        ],
        pem,
    )
        .into_response())
}

/// Renders the page that tells the user how to connect a client or an AI agent to `database`
/// through an edge (Writ's proxy). `token` is the password to show, if one has just been issued.
async fn render_page(
    user: &SignedInUser,
    database: &v1::Database,
    token: Option<v1::ConnectionToken>,
) -> PageResult {
    let mut client = user.control_plane_client();
    let reference = DatabaseRef::from(database);
    let request = v1::FindEdgesRequest { database: reference.to_string(), main_port: false };
    let edges = client.find_edges(request).await?.into_inner().addresses;

    // The page offers a token unless the environment turns that off. It then shows a command
    // instead.
    let environments = user.environments().await?.environments;
    let issues_tokens = environments.iter().any(|environment| {
        environment.name == database.environment && environment.console_connect.unwrap_or(true)
    });

    // Agents connect to the MCP server of the database's environment, if it has one.
    let endpoints = client.list_delegations(v1::Empty {}).await?.into_inner().endpoints;
    let mcp = endpoints.iter().find(|endpoint| endpoint.environment == database.environment);
    let mcp_url = mcp.map(|endpoint| endpoint.url.as_str());

    // The settings name the first edge. There are none if no edge serves the database.
    let host_and_port = edges.first().and_then(|address| address.rsplit_once(':'));
    let settings = host_and_port.map(|(host, port)| ClientSettings {
        host,
        port,
        database: &database.name,
        user: user.principal.id.strip_prefix("user:").unwrap_or_default(),
        token: token.as_ref().map_or(TOKEN_PLACEHOLDER, |issued| &issued.token),
        ca_file: CA_FILE,
    });
    let engine = engine_of(database)?;

    let content = html! {
        header.heading {
            p.muted { a href="/" { "Databases" } " / " (Untrusted(&reference.to_string())) }
            h1 { "Connect to " (Untrusted(&database.name)) }
        }
        @if !issues_tokens {
            (render_connect_command(database))
        } @else if let Some(settings) = &settings {
            .columns.settings {
                (render_settings(user, database, settings, &edges, token.as_ref()))
                (render_client_examples(engine, settings))
            }
        } @else {
            p.notice.warning { "No edge serves this database now. Ask an operator." }
        }
        (render_mcp_configuration(mcp_url))
    };
    Ok(Page::new("Connect", content))
}

/// Renders the card that shows how to connect with each client. The first example is expanded.
fn render_client_examples(engine: DatabaseEngine, settings: &ClientSettings<'_>) -> Html {
    let examples = writ_engines::support_for(engine).client_examples(settings);
    html! {
        section.card {
            h2 { "Clients" }
            @for (index, example) in examples.iter().enumerate() {
                details.client name="client" open[index == 0] {
                    summary { (example.client) }
                    p.muted { (example.advice) }
                    (copyable(example.client, &example.text))
                }
            }
        }
    }
}

/// Renders the `writ connect` command, for an environment in which the console issues no tokens.
fn render_connect_command(database: &v1::Database) -> Html {
    let reference = DatabaseRef::from(database).to_string();
    let command = format!("writ connect {}", shell_word(&reference));
    html! {
        section.card {
            p {
                "The console issues no tokens for " (Untrusted(&database.environment))
                ". Connect with the " code { "writ" } " command:"
            }
            (copyable("command", &command))
        }
    }
}

/// Renders the configuration for MCP clients. `url` is `None` if no edge serves MCP.
fn render_mcp_configuration(url: Option<&str>) -> Html {
    html! {
        section.card {
            h2 { "MCP clients" }
            @if let Some(url) = url {
                @let server = serde_json::json!({ "type": "http", "url": url });
                @let configuration = serde_json::json!({ "mcpServers": { "writ": server } });
                p.muted {
                    "Add this server to your editor or AI assistant. It needs no token: "
                    "the client opens this console, and you choose the agent's limits."
                }
                (copyable("MCP configuration", &format!("{configuration:#}")))
            } @else {
                p.muted { "No edge of this environment serves MCP." }
            }
        }
    }
}

/// Renders the connection settings, and the button that issues a token. `settings` names the first
/// of `edges`, and `token` is set if one has just been issued.
fn render_settings(
    user: &SignedInUser,
    database: &v1::Database,
    settings: &ClientSettings<'_>,
    edges: &[String],
    token: Option<&v1::ConnectionToken>,
) -> Html {
    let tls_advice = html! {
        "Required. Download the CA certificate " a href={ "/connect/" (CA_FILE) } { (CA_FILE) } "."
    };
    let other_edges = edges.iter().skip(1).take(OTHER_EDGES_MAX);

    html! {
        section.card {
            h2 { "Settings " span.muted { (engine_label(&database.engine)) } }
            dl.facts {
                (copyable_entry("Host", settings.host))
                (copyable_entry("Port", settings.port))
                (copyable_entry("Database", settings.database))
                (copyable_entry("User", settings.user))
                @if token.is_some() { (copyable_entry("Password", settings.token)) }
                (detail_entry("TLS", &tls_advice))
                @if edges.len() > 1 { (detail_entry("Other edges", &view::chips(other_edges))) }
            }

            @if let Some(token) = token {
                p.notice.info {
                    "The password is a token that is shown only once. "
                    "It opens connections as you until "
                    (time::render_time(token.expires_at_micros))
                    ", to any of your databases in " (Untrusted(&database.environment))
                    ". Open connections continue after that."
                }
            }

            form method="post" action=(DatabaseRef::from(database).url("/connect")) {
                (user.csrf_field())
                button.primary[token.is_none()] {
                    @if token.is_some() { "Get a new token" } @else { "Get a token" }
                }
            }
        }
    }
}

/// Renders one setting with a button that copies its value.
fn copyable_entry(title: &str, value: &str) -> Html {
    detail_entry(title, &html! { .copyable.inline { code { (value) } (copy_button(title)) } })
}
