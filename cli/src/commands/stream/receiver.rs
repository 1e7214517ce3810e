//! The two ways to a SIEM, both over TLS: syslog (RFC 5424 in the frames of RFC 5425), and POST with lines of JSON.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use time::format_description::well_known::Rfc3339;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use url::{Position, Url};

use crate::args::Stream;
use crate::failure::{Failure, Result, chain, file};

const SYSLOG: &str = "syslog+tls";
const SYSLOG_PORT: u16 = 6_514;
/// Facility 13, log audit, at severity 6, informational.
const PRIORITY: u8 = 13 * 8 + 6;
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";
/// How long a receiver has for some events.
const TAKES_WITHIN: Duration = Duration::from_secs(60);

type Error = Box<dyn std::error::Error>;

/// Where events go.
pub(super) struct Receiver {
    url: Url,
    name: ServerName<'static>,
    tls: TlsConnector,
    authorization: Option<HeaderValue>,
}

/// Without its path, which may be a secret.
impl fmt::Display for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url[..Position::BeforePath])
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_file_iter(path).map_err(|error| file(path, error))?;
    let all: Vec<_> = all.flatten().collect();
    if all.is_empty() { Err(file(path, "it holds no certificate in PEM")) } else { Ok(all) }
}

fn tls(stream: &Stream) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let trusted = stream.receiver_ca.as_deref().unwrap_or(Path::new(SYSTEM_ROOTS));
    roots.add_parsable_certificates(certificates(trusted)?);
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let Some(own) = &stream.client_certificate else { return Ok(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_file(own).map_err(|_| file(own, "it holds no key in PEM"))?;
    builder.with_client_auth_cert(certificates(own)?, key).map_err(|error| file(own, error))
}

fn authorization(path: &Path) -> Result<HeaderValue> {
    let text = std::fs::read_to_string(path).map_err(|error| file(path, error))?;
    let wrong = |_| file(path, "it is to be one line, such as `Bearer TOKEN`");
    let mut value = HeaderValue::from_str(text.trim()).map_err(wrong)?;
    value.set_sensitive(true);
    Ok(value)
}

/// One message of syslog, with its length in front. JSON has no line break and no control character in it.
fn framed(event: &Value) -> String {
    let nanos = i128::from(event["time"].as_i64().unwrap_or_default()) * 1_000_000;
    let at = time::OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
    let at = at.and_then(|at| at.format(&Rfc3339).ok()).unwrap_or_else(|| "-".to_owned());
    let message = format!("<{PRIORITY}>1 {at} - writ - ocsf - {event}");
    format!("{} {message}", message.len())
}

impl Receiver {
    pub(super) fn of(stream: &Stream) -> Result<Self> {
        let wrong = || {
            Failure::usage(format!(
                "write --to as {SYSLOG}://HOST:PORT or https://HOST/PATH; what lets you in goes into --authorization-file"
            ))
        };
        let url = Url::parse(&stream.to).map_err(|_| wrong())?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        if ![SYSLOG, "https"].contains(&url.scheme()) || url.authority().contains('@') {
            return Err(wrong());
        }
        if url.scheme() == SYSLOG && stream.authorization_file.is_some() {
            return Err(Failure::usage(
                "syslog has no authorization; it knows you by --client-certificate",
            ));
        }
        Ok(Self {
            name: ServerName::try_from(host).map_err(|_| wrong())?,
            url,
            tls: Arc::new(tls(stream)?).into(),
            authorization: stream.authorization_file.as_deref().map(authorization).transpose()?,
        })
    }

    /// Returns when the receiver has these. An error says why that is not known.
    pub(super) async fn send(&self, events: &[Value]) -> std::result::Result<(), String> {
        let send = async {
            let port = self.url.port_or_known_default().unwrap_or(SYSLOG_PORT);
            let socket = TcpStream::connect((&*self.name.to_str(), port)).await?;
            let connection = self.tls.connect(self.name.clone(), socket).await;
            let hint =
                |error| format!("TLS: {error} (--receiver-ca FILE says whose certificates count)");
            let connection = connection.map_err(hint)?;
            match self.url.scheme() {
                SYSLOG => syslog(connection, events).await,
                _ => self.post(connection, events).await,
            }
        };
        let sent = tokio::time::timeout(TAKES_WITHIN, send).await;
        let late = |_| format!("no answer within {} s", TAKES_WITHIN.as_secs());
        sent.map_err(late)?.map_err(|error| chain(&*error))
    }

    async fn post(
        &self,
        connection: TlsStream<TcpStream>,
        events: &[Value],
    ) -> std::result::Result<(), Error> {
        let lines: String = events.iter().map(|event| format!("{event}\n")).collect();
        let mut request = Request::post(&self.url[Position::BeforePath..Position::AfterQuery])
            .header(HOST, self.url.authority())
            .header(CONTENT_TYPE, "application/x-ndjson")
            .body(Full::new(Bytes::from(lines)))?;
        request.headers_mut().extend(self.authorization.clone().map(|it| (AUTHORIZATION, it)));
        let (mut sender, driven) =
            hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
        let _ends_with_this = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(driven));
        match sender.send_request(request).await?.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("it answers {status}").into()),
        }
    }
}

/// Syslog acknowledges nothing. A receiver that closes its side after ours has read all that came before; one that has not resets it.
async fn syslog(
    mut connection: TlsStream<TcpStream>,
    events: &[Value],
) -> std::result::Result<(), Error> {
    connection.write_all(events.iter().map(framed).collect::<String>().as_bytes()).await?;
    connection.shutdown().await?;
    match connection.read(&mut [0]).await {
        Ok(0) => Ok(()),
        Ok(_) => Err("it answers, which syslog does not: is this its port?".into()),
        // Many close without saying so in TLS.
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(error.into()),
    }
}
