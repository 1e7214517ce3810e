//! A PostgreSQL client with TLS, used to connect to the lake's SQL endpoint and to edges.

use std::path::{Path, PathBuf};

use rustls::pki_types::ServerName;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};
use tokio_rustls::TlsConnector;
use writ_lake_client::RustlsConnector;
pub(crate) use writ_lake_client::format_error;
use writ_node::peer::PeerRole;

use crate::failure::{Failure, Result, chain};

/// The application name that servers see.
const APPLICATION_NAME: &str = "writ";
/// The port of a URL that names none.
const DEFAULT_PORT: u16 = 5432;
/// Timeout for one connection attempt.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The address and credentials of a PostgreSQL connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PgTarget {
    /// Host name or address, checked against the server's certificate.
    pub(crate) host: String,
    /// TCP port.
    pub(crate) port: u16,
    /// User name.
    pub(crate) user: String,
    /// Password or token.
    pub(crate) password: String,
    /// Database name.
    pub(crate) dbname: String,
    /// The CA file. `None` disables TLS.
    pub(crate) ca: Option<PathBuf>,
}

impl PgTarget {
    /// Parses a libpq URL. Only the parameters that Writ itself writes are supported.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let url = url::Url::parse(text).map_err(|_| invalid_url("cannot be parsed"))?;
        if !matches!(url.scheme(), "postgresql" | "postgres") {
            return Err(invalid_url("is not for PostgreSQL"));
        }

        let host = url.host_str().ok_or_else(|| invalid_url("names no host"))?.to_owned();
        let port = url.port().unwrap_or(DEFAULT_PORT);
        let user = percent_decode(url.username())
            .ok_or_else(|| invalid_url("has an invalid user name"))?;
        let password = percent_decode(url.password().unwrap_or_default())
            .ok_or_else(|| invalid_url("has an invalid password"))?;
        let dbname = percent_decode(url.path().trim_start_matches('/'))
            .ok_or_else(|| invalid_url("has an invalid database name"))?;

        // Unless TLS is disabled, the URL must name the CA that verifies the server.
        let ssl_mode = url_parameter(&url, "sslmode");
        let ca = if ssl_mode.as_deref() == Some("disable") {
            None
        } else {
            let path = url_parameter(&url, "sslrootcert")
                .ok_or_else(|| invalid_url("has no sslrootcert"))?;
            Some(PathBuf::from(path))
        };

        Ok(Self { host, port, user, password, dbname, ca })
    }

    /// The libpq URL of this target.
    pub(crate) fn url(&self) -> String {
        let Self { host, port, user, password, dbname, ca } = self;
        let user = percent_encode(user);
        let password = percent_encode(password);
        let dbname = percent_encode(dbname);
        let tls = match ca {
            Some(ca) => {
                format!(
                    "sslmode=verify-full&sslrootcert={}",
                    percent_encode(&ca.display().to_string())
                )
            }
            None => "sslmode=disable".to_owned(),
        };
        format!("postgresql://{user}:{password}@{host}:{port}/{dbname}?{tls}")
    }
}

/// Percent-encodes everything that is not unreserved.
pub(crate) fn percent_encode(text: &str) -> String {
    let byte = |b: u8| match b {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
            char::from(b).to_string()
        }
        b => format!("%{b:02X}"),
    };
    text.bytes().map(byte).collect()
}

/// Returns the usage error for a libpq URL that has `problem`.
fn invalid_url(problem: &str) -> Failure {
    Failure::usage(format!(
        "the URL {problem}; use postgresql://USER:PASSWORD@HOST:PORT/DB?sslmode=verify-full&sslrootcert=FILE"
    ))
}

/// Returns the first value of the query parameter `name` in `url`.
pub(crate) fn url_parameter(url: &url::Url, name: &str) -> Option<String> {
    let (_, value) = url.query_pairs().find(|(key, _)| key == name)?;
    Some(value.into_owned())
}

pub(crate) fn percent_decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let digits = [rest.next()?, rest.next()?];
        bytes.push(u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?);
    }
    String::from_utf8(bytes).ok()
}

/// Connects to a plane, whose certificate must have `role`. The connection closes when the client
/// is dropped.
pub(crate) async fn connect(target: &PgTarget, role: PeerRole) -> Result<tokio_postgres::Client> {
    connect_with_app_name(target, role, APPLICATION_NAME).await
}

/// Like [`connect`], with another application name.
pub(crate) async fn connect_with_app_name(
    target: &PgTarget,
    role: PeerRole,
    application: &str,
) -> Result<tokio_postgres::Client> {
    let Some(ca) = &target.ca else { return connect_without_tls(target).await };
    let mut config = driver_config(target);
    config.application_name(application);
    config.ssl_mode(tokio_postgres::config::SslMode::Require);
    let connected = config.connect(RustlsConnector::new(ca, role)?).await;
    let (client, connection) = connected.map_err(|error| connect_error(target, &error))?;
    tokio::spawn(connection);
    Ok(client)
}

/// Like [`connect`], and prints the plane's notices, such as the one that says who can approve a held statement.
pub(crate) async fn connect_and_print_notices(
    target: &PgTarget,
    role: PeerRole,
) -> Result<tokio_postgres::Client> {
    let Some(ca) = &target.ca else { return connect_without_tls(target).await };
    let mut config = driver_config(target);
    config.ssl_mode(tokio_postgres::config::SslMode::Require);
    let connected = config.connect(RustlsConnector::new(ca, role)?).await;
    let (client, mut connection) = connected.map_err(|error| connect_error(target, &error))?;

    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
            if let tokio_postgres::AsyncMessage::Notice(notice) = message {
                crate::output::print_note(notice.message());
            }
        }
    });
    Ok(client)
}

/// Runs the TLS handshake with a plane that has accepted an `SSLRequest`.
pub(crate) async fn start_tls(
    stream: tokio::net::TcpStream,
    host: &str,
    ca: &Path,
    role: PeerRole,
) -> Result<tokio_rustls::client::TlsStream<tokio::net::TcpStream>> {
    let failed =
        |error: &dyn std::error::Error| Failure::other(format!("{host}: {}", chain(error)));
    let name = ServerName::try_from(host.to_owned()).map_err(|error| failed(&error))?;
    let connector = TlsConnector::from(RustlsConnector::new(ca, role)?.config());
    connector.connect(name, stream).await.map_err(|error| failed(&error))
}

/// Connects without TLS, for a database on this machine.
pub(crate) async fn connect_without_tls(target: &PgTarget) -> Result<tokio_postgres::Client> {
    let connected = driver_config(target).connect(tokio_postgres::NoTls).await;
    let (client, connection) = connected.map_err(|error| connect_error(target, &error))?;
    tokio::spawn(connection);
    Ok(client)
}

fn connect_error(target: &PgTarget, error: &tokio_postgres::Error) -> Failure {
    Failure::other(format!("{}:{}: {}", target.host, target.port, format_error(error)))
}

fn driver_config(target: &PgTarget) -> tokio_postgres::Config {
    let mut config = tokio_postgres::Config::new();
    config
        .host(&target.host)
        .port(target.port)
        .user(&target.user)
        .password(&target.password)
        .dbname(&target.dbname)
        .application_name(APPLICATION_NAME)
        .connect_timeout(CONNECT_TIMEOUT);
    config
}

/// Runs a query with the simple protocol, and returns its rows.
pub(crate) async fn query_rows(
    session: &tokio_postgres::Client,
    query: &str,
) -> Result<Vec<SimpleQueryRow>> {
    let messages =
        session.simple_query(query).await.map_err(|error| Failure::other(format_error(&error)))?;
    let row = |message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    };
    Ok(messages.into_iter().filter_map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_round_trip() {
        let target = PgTarget {
            host: "127.0.0.1".into(),
            port: 7403,
            user: "user:audrey".into(),
            password: "a.b-c/@%".into(),
            dbname: "lake".into(),
            ca: Some("/some dir/ca.pem".into()),
        };
        assert_eq!(PgTarget::parse(&target.url()).expect("a URL"), target);
        let plain = PgTarget { ca: None, ..target };
        assert_eq!(PgTarget::parse(&plain.url()).expect("a URL"), plain);
    }

    #[test]
    fn malformed_urls_and_tls_urls_without_a_ca_are_usage_errors() {
        assert_eq!(PgTarget::parse("postgresql://u:p@h/db").expect_err("no CA").exit_code(), 2);
        assert_eq!(PgTarget::parse("https://h/").expect_err("no PostgreSQL").exit_code(), 2);
        assert_eq!(
            PgTarget::parse("postgresql://u:%zz@h/db?sslmode=disable")
                .expect_err("broken")
                .exit_code(),
            2
        );
    }
}
