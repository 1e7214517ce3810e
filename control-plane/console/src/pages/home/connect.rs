//! The settings with which database clients connect, and the token that is their password.

use axum::Extension;
use axum::extract::Query;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use serde::Deserialize;
use writ_proto::v1;

use crate::database_ref::{DatabaseRef, engine_label, is_mysql};
use crate::error::{PageError, PageResult};
use crate::login::{self, IssuedSecret, StepUpAction};
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::Untrusted;
use crate::view::{self, Page, copy_button, copyable, detail_entry, time};

/// The name under which the CA certificate is downloaded.
const CA_FILE: &str = "writ-ca.pem";
/// The text that stands for the token until there is one.
const TOKEN_PLACEHOLDER: &str = "TOKEN";

#[derive(Deserialize)]
pub(crate) struct ConnectQuery {
    database: DatabaseRef,
}

/// The values that a client needs.
struct ClientSettings<'a> {
    host: &'a str,
    port: &'a str,
    database: &'a str,
    user: &'a str,
    token: &'a str,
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
    render_page(&user, &find_database(&user, &query.database).await?, token).await
}

pub(crate) async fn issue_token(
    Extension(user): CurrentUser,
    Query(query): Query<ConnectQuery>,
) -> PageResult<Response> {
    let database = find_database(&user, &query.database).await?;
    login::check_link_sign_in_is_recent(&user.session, user.now())?;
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

async fn find_database(user: &SignedInUser, wanted: &DatabaseRef) -> PageResult<v1::Database> {
    let found = user.databases().await?.into_iter().find(|it| DatabaseRef::from(it) == *wanted);
    found.ok_or_else(|| {
        PageError::not_found("This database does not exist, or you may not connect to it.")
    })
}

async fn render_page(
    user: &SignedInUser,
    database: &v1::Database,
    token: Option<v1::ConnectionToken>,
) -> PageResult {
    let mut client = user.control_plane_client();
    let reference = DatabaseRef::from(database);
    let edges = client
        .find_edges(v1::FindEdgesRequest { database: reference.to_string() })
        .await?
        .into_inner()
        .addresses;

    let environments = user.environments().await?.environments;
    let issues_tokens = environments
        .iter()
        .any(|it| it.name == database.environment && it.console_connect.unwrap_or(true));

    let mcp = client.list_delegations(v1::Empty {}).await?.into_inner().endpoints;
    let mcp = mcp.iter().find(|it| it.environment == database.environment);

    let settings =
        edges.first().and_then(|it| it.rsplit_once(':')).map(|(host, port)| ClientSettings {
            host,
            port,
            database: &database.name,
            user: user.principal.id.strip_prefix("user:").unwrap_or_default(),
            token: token.as_ref().map_or(TOKEN_PLACEHOLDER, |it| &it.token),
        });

    let content = html! {
        header.heading {
            p.muted { a href="/" { "Databases" } " / " (Untrusted(&reference.to_string())) }
            h1 { "Connect to " (Untrusted(&database.name)) }
        }
        @if !issues_tokens {
            section.card {
                p { "The console issues no tokens for " (Untrusted(&database.environment)) ". Connect with the " code { "writ" } " command:" }
                (copyable("command", &format!("writ connect {}", shell_word(&reference.to_string()))))
            }
        } @else if let Some(settings) = &settings {
            .columns.settings {
                (render_settings(user, database, settings, &edges, token.as_ref()))
                section.card {
                    h2 { "Clients" }
                    @for (index, (name, advice, text)) in examples(&database.engine, settings).iter().enumerate() {
                        details.client name="client" open[index == 0] { summary { (name) } p.muted { (advice) } (copyable(name, text)) }
                    }
                }
            }
        } @else { p.notice.warning { "No edge serves this database now. Ask an operator." } }
        section.card {
            h2 { "MCP clients" }
            @if let Some(endpoint) = mcp {
                p.muted { "Add this server to your editor or AI assistant. It needs no token: the client opens this console, and you choose the agent's limits." }
                (copyable("MCP configuration", &format!("{:#}", serde_json::json!({ "mcpServers": { "writ": { "type": "http", "url": endpoint.url } } }))))
            } @else { p.muted { "No edge of this environment serves MCP." } }
        }
    };
    Ok(Page::new("Connect", content))
}

fn render_settings(
    user: &SignedInUser,
    database: &v1::Database,
    settings: &ClientSettings<'_>,
    edges: &[String],
    token: Option<&v1::ConnectionToken>,
) -> Markup {
    let entry = |title: &str, value: &str| {
        detail_entry(title, &html! { .copyable.inline { code { (value) } (copy_button(title)) } })
    };

    html! {
        section.card {
            h2 { "Settings " span.muted { (engine_label(&database.engine)) } }
            dl.facts {
                (entry("Host", settings.host)) (entry("Port", settings.port)) (entry("Database", settings.database)) (entry("User", settings.user))
                @if token.is_some() { (entry("Password", settings.token)) }
                (detail_entry("TLS", &html! { "Required. Download the CA certificate " a href={ "/connect/" (CA_FILE) } { (CA_FILE) } "." }))
                @if edges.len() > 1 { (detail_entry("Other edges", &view::chips(edges.iter().skip(1).take(8)))) }
            }
            @if let Some(token) = token {
                p.notice.info {
                    "The password is a token that is shown only once. It opens connections as you until " (time::render_time(token.expires_at_micros))
                    ", to any of your databases in " (Untrusted(&database.environment)) ". Open connections continue after that."
                }
            }
            form method="post" action=(DatabaseRef::from(database).url("/connect")) {
                (user.csrf_field())
                button.primary[token.is_none()] { @if token.is_some() { "Get a new token" } @else { "Get a token" } }
            }
        }
    }
}

/// Quotes a word for a POSIX shell, unless it needs no quotes.
fn shell_word(word: &str) -> String {
    let is_plain = word.bytes().all(|it| it.is_ascii_alphanumeric() || b"@._-/:".contains(&it));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

/// Returns the name, the advice and the text for each client of an engine.
fn examples(
    engine: &str,
    settings: &ClientSettings<'_>,
) -> Vec<(&'static str, &'static str, String)> {
    const IN_DIRECTORY: &str = "Run this in the directory that has the CA certificate.";
    const FULL_PATH: &str = "Replace the name of the CA certificate with its full path.";
    const DBEAVER: &str = "Create a connection, choose Connect by URL, and paste this URL with the full path of the CA certificate. Enter the user and the password from the settings.";

    let ClientSettings { host, port, database, user, token } = *settings;
    let [sh_host, sh_database, sh_user] = [host, database, user].map(shell_word);
    let [url_database, url_user] = [database, user]
        .map(|it| url::form_urlencoded::byte_serialize(it.as_bytes()).collect::<String>());
    let [py_host, py_database, py_user] = [host, database, user].map(|it| serde_json::json!(it));
    let arguments = |name| {
        format!(
            "host={py_host}, port={port}, {name}={py_database}, user={py_user},\n    password=\"{token}\","
        )
    };

    if is_mysql(engine) {
        let command = |name, verify| {
            format!(
                "MYSQL_PWD={token} \\\n  {name} --protocol tcp -h {sh_host} -P {port} -u {sh_user} --ssl-ca {CA_FILE} {verify} --comments {sh_database}"
            )
        };
        let jdbc = format!(
            "jdbc:mariadb://{host}:{port}/{url_database}?useSsl=true&sslMode=verify-full&serverSslCert={CA_FILE}"
        );
        return vec![
            ("mysql", IN_DIRECTORY, command("mysql", "--ssl-mode VERIFY_IDENTITY")),
            ("mariadb", IN_DIRECTORY, command("mariadb", "--ssl-verify-server-cert")),
            ("DBeaver", DBEAVER, jdbc.clone()),
            ("JDBC", FULL_PATH, format!("{jdbc}&user={user}&password={token}")),
            (
                "Python",
                IN_DIRECTORY,
                format!(
                    "import pymysql\n\nconnection = pymysql.connect(\n    {}\n    ssl={{\"ca\": \"{CA_FILE}\", \"check_hostname\": True}},\n)",
                    arguments("database")
                ),
            ),
        ];
    }

    let jdbc = format!(
        "jdbc:postgresql://{host}:{port}/{url_database}?sslmode=verify-full&sslrootcert={CA_FILE}"
    );
    vec![
        (
            "psql",
            IN_DIRECTORY,
            format!(
                "PGPASSWORD={token} \\\n  PGSSLMODE=verify-full PGSSLROOTCERT={CA_FILE} psql -h {sh_host} -p {port} -U {sh_user} -d {sh_database}"
            ),
        ),
        ("DBeaver", DBEAVER, jdbc.clone()),
        ("JDBC", FULL_PATH, format!("{jdbc}&user={url_user}&password={token}")),
        (
            "Python",
            IN_DIRECTORY,
            format!(
                "import psycopg\n\nconnection = psycopg.connect(\n    {}\n    sslmode=\"verify-full\", sslrootcert=\"{CA_FILE}\",\n)",
                arguments("dbname")
            ),
        ),
    ]
}
