//! The two SIEM transports, both over TLS: syslog (RFC 5424 messages with RFC 5425 framing), and
//! HTTP POST with newline-delimited JSON.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use time::format_description::well_known::Rfc3339;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::{Position, Url};
use writ_node::http_client::{self, ProxyUse};

use crate::args::{StreamArgs, StreamFormat};
use crate::failure::{Failure, Result, chain, file_error};

const SYSLOG_SCHEME: &str = "syslog+tls";
const SYSLOG_PORT: u16 = 6_514;
/// Facility 13, log audit, at severity 6, informational.
const SYSLOG_PRIORITY: u8 = 13 * 8 + 6;
/// Timeout for delivering one batch of events.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

type DeliveryError = Box<dyn std::error::Error>;

/// A SIEM endpoint that receives events.
pub(super) struct SiemReceiver {
    url: Url,
    name: ServerName<'static>,
    tls: TlsConnector,
    http: reqwest::Client,
    authorization: Option<HeaderValue>,
    content_type: &'static str,
}

/// Omits the URL's path, which may contain a secret.
impl fmt::Display for SiemReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url[..Position::BeforePath])
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_file_iter(path).map_err(|error| file_error(path, error))?;
    let all: Vec<_> = all.flatten().collect();
    if all.is_empty() { Err(file_error(path, "no PEM certificate found")) } else { Ok(all) }
}

fn tls_config(stream: &StreamArgs) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &stream.receiver_ca {
        Some(file) => read_certificates(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let builder = writ_node::peer::client_config_builder()
        .map_err(|error| Failure::other(error.to_string()))?
        .with_root_certificates(roots);
    let Some(own) = &stream.client_certificate else { return Ok(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_file(own)
        .map_err(|_| file_error(own, "no PEM private key found"))?;
    builder
        .with_client_auth_cert(read_certificates(own)?, key)
        .map_err(|error| file_error(own, error))
}

fn read_auth_header(path: &Path) -> Result<HeaderValue> {
    let text = std::fs::read_to_string(path).map_err(|error| file_error(path, error))?;
    let wrong = |_| file_error(path, "expected a single line, such as `Bearer TOKEN`");
    let mut value = HeaderValue::from_str(text.trim()).map_err(wrong)?;
    value.set_sensitive(true);
    Ok(value)
}

/// Formats an event as a length-prefixed syslog message. Serialized JSON contains no line breaks or
/// control characters.
fn syslog_frame(event: &Value) -> String {
    let nanos = i128::from(event["time"].as_i64().unwrap_or_default()) * 1_000_000;
    let at = time::OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
    let at = at.and_then(|at| at.format(&Rfc3339).ok()).unwrap_or_else(|| "-".to_owned());
    let message = format!("<{SYSLOG_PRIORITY}>1 {at} - writ - ocsf - {event}");
    format!("{} {message}", message.len())
}

impl SiemReceiver {
    /// Validates the receiver's URL, and prepares its TLS and HTTP clients without connecting.
    pub(super) fn from_args(stream: &StreamArgs) -> Result<Self> {
        let invalid_url = || {
            Failure::usage(format!(
                "--to must be {SYSLOG_SCHEME}://HOST:PORT or https://HOST/PATH; put credentials in --authorization-file"
            ))
        };

        let url = Url::parse(&stream.to).map_err(|_| invalid_url())?;
        let is_syslog = url.scheme() == SYSLOG_SCHEME;
        let is_supported_scheme = is_syslog || url.scheme() == "https";
        let has_credentials = url.authority().contains('@');
        if !is_supported_scheme || has_credentials {
            return Err(invalid_url());
        }
        if is_syslog && stream.authorization_file.is_some() {
            return Err(Failure::usage(
                "syslog does not support --authorization-file; use --client-certificate",
            ));
        }

        let content_type = match stream.format {
            StreamFormat::Ocsf => "application/x-ndjson",
            StreamFormat::Openlineage if is_syslog => {
                return Err(Failure::usage("OpenLineage needs --to https://HOST/PATH"));
            }
            StreamFormat::Openlineage => "application/json",
        };

        let tls = tls_config(stream)?;
        let http_builder = http_client::builder(url.as_str(), None, ProxyUse::ForHttps)
            .map_err(|error| Failure::other(error.to_string()))?;

        // A URL has brackets around an IPv6 address, but a TLS server name does not.
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| invalid_url())?;

        // Each batch gets a new connection, because the receiver may close an idle one.
        let http = http_builder
            .use_preconfigured_tls(tls.clone())
            .pool_max_idle_per_host(0)
            .build()
            .map_err(|error| Failure::other(http_client::describe_error(error)))?;

        let authorization = match stream.authorization_file.as_deref() {
            Some(path) => Some(read_auth_header(path)?),
            None => None,
        };
        Ok(Self { name, url, tls: Arc::new(tls).into(), http, authorization, content_type })
    }

    /// Delivers a batch of events. After an error, the batch may or may not have arrived.
    pub(super) async fn send(&self, events: &[Value]) -> std::result::Result<(), String> {
        let send = async {
            match self.url.scheme() {
                SYSLOG_SCHEME => self.send_syslog(events).await,
                _ => self.send_http(events).await,
            }
        };
        let sent = tokio::time::timeout(DELIVERY_TIMEOUT, send).await;
        let late = |_| format!("no answer within {} s", DELIVERY_TIMEOUT.as_secs());
        sent.map_err(late)?.map_err(|error| match chain(&*error) {
            reason if reason.contains("certificate") => {
                format!("{reason} (use --receiver-ca FILE to trust the receiver's CA)")
            }
            reason => reason,
        })
    }

    async fn send_http(&self, events: &[Value]) -> std::result::Result<(), DeliveryError> {
        let lines: String = events.iter().map(|event| format!("{event}\n")).collect();
        let request = self.http.post(self.url.clone()).header(CONTENT_TYPE, self.content_type);
        let request =
            self.authorization.iter().fold(request, |it, value| it.header(AUTHORIZATION, value));
        match request.body(lines).send().await.map_err(http_client::describe_error)?.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("the receiver responded with {status}").into()),
        }
    }

    /// Sends events over syslog, which has no acknowledgements. A receiver that closes the connection
    /// after we do has read everything; one with unread data resets it.
    async fn send_syslog(&self, events: &[Value]) -> std::result::Result<(), DeliveryError> {
        let port = self.url.port().unwrap_or(SYSLOG_PORT);
        let socket = TcpStream::connect((&*self.name.to_str(), port)).await?;
        let mut connection = self.tls.connect(self.name.clone(), socket).await?;
        connection
            .write_all(events.iter().map(syslog_frame).collect::<String>().as_bytes())
            .await?;
        connection.shutdown().await?;
        match connection.read(&mut [0]).await {
            Ok(0) => Ok(()),
            Ok(_) => {
                Err("the receiver sent a response, which syslog servers do not; check the port"
                    .into())
            }
            // Many receivers close without a TLS close_notify.
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
