//! The external PostgreSQL database of `writ dev --database-url`.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use writ_proto::v1;

use crate::failure::{Failure, Result, file_error};
use crate::pg_client::{self, PgTarget};

/// An SSLRequest: its length, and the request code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// The time in which an external database must say whether it offers TLS.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Parses the libpq URL of an external database into a target and a TLS mode. The mode is `None` if
/// the URL leaves it to the server. Fails for a mode that the edge could only weaken.
pub(super) fn parse_external_url(url: &str) -> Result<(PgTarget, Option<v1::UpstreamTls>)> {
    let mut url = url::Url::parse(url).map_err(|_| {
        Failure::usage("invalid database URL; use postgresql://USER:PASSWORD@HOST:PORT/DB")
    })?;

    let ssl_mode = pg_client::url_parameter(&url, "sslmode");
    let root_certificate = pg_client::url_parameter(&url, "sslrootcert");
    let tls = upstream_tls(ssl_mode.as_deref(), root_certificate.as_deref())?;

    // The value `system` means the system's trusted CAs. Any other value names a file.
    let mut ca = None;
    if let Some(file) = root_certificate
        && file != "system"
        && tls != Some(v1::UpstreamTls::Disable)
    {
        let path = std::path::absolute(&file).map_err(|error| file_error(file.as_ref(), error))?;
        ca = Some(path);
    }

    // The TLS options are already handled. `PgTarget::parse` would otherwise require a CA file.
    url.set_query(Some("sslmode=disable"));
    let target = PgTarget::parse(url.as_str())?;
    Ok((PgTarget { ca, ..target }, tls))
}

/// Translates libpq's `sslmode` and `sslrootcert` into the edge's TLS mode. Returns `None` if they
/// leave the choice to the server.
fn upstream_tls(
    ssl_mode: Option<&str>,
    root_certificate: Option<&str>,
) -> Result<Option<v1::UpstreamTls>> {
    match (ssl_mode, root_certificate) {
        (Some("disable"), _) => Ok(Some(v1::UpstreamTls::Disable)),
        (Some("verify-full"), _) | (None, Some("system")) => Ok(Some(v1::UpstreamTls::VerifyFull)),
        (Some("require"), None) => Ok(Some(v1::UpstreamTls::Require)),
        (None | Some("prefer" | "allow"), None) => Ok(None),

        // With a CA file, libpq treats the other modes as verify-ca.
        (None | Some("verify-ca" | "require" | "prefer" | "allow"), Some(file))
            if file != "system" =>
        {
            Ok(Some(v1::UpstreamTls::VerifyCa))
        }

        // The remaining known modes ask for a verification, but have no CA file for it.
        (Some("verify-ca"), _) | (None | Some("require" | "prefer" | "allow"), Some(_)) => {
            Err(Failure::usage(
                "the database URL names no CA file; add sslrootcert=FILE, or use sslmode=verify-full",
            ))
        }
        (Some(mode), _) => Err(Failure::usage(format!(
            "unknown sslmode \"{mode}\" in the database URL; use verify-full, verify-ca, require, prefer or disable"
        ))),
    }
}

/// Asks the server whether it accepts TLS, as libpq does for `sslmode=prefer`.
pub(super) async fn offers_tls(PgTarget { host, port, .. }: &PgTarget) -> Result<bool> {
    let ask = async {
        let mut server = TcpStream::connect((host.trim_matches(['[', ']']), *port)).await?;
        server.write_all(&SSL_REQUEST).await?;
        server.read_u8().await
    };
    let answer =
        tokio::time::timeout(PROBE_TIMEOUT, ask).await.unwrap_or_else(|late| Err(late.into()));
    answer.map(|answer| answer == b'S').map_err(|error| {
        Failure::other(format!(
            "the database at {host}:{port} cannot be reached: {error}; check the URL"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sslmode_in_a_url_selects_the_tls_mode_and_is_never_weakened() {
        let tls = |query: &str| {
            parse_external_url(&format!("postgresql://u:p@h:1/d{query}")).map(|(_, tls)| tls)
        };
        for query in ["", "?sslmode=prefer", "?sslmode=allow"] {
            assert_eq!(tls(query).expect("a URL"), None, "the server decides");
        }
        assert_eq!(tls("?sslmode=disable").expect("a URL"), Some(v1::UpstreamTls::Disable));
        assert_eq!(tls("?sslmode=require").expect("a URL"), Some(v1::UpstreamTls::Require));
        assert_eq!(tls("?sslmode=verify-full").expect("a URL"), Some(v1::UpstreamTls::VerifyFull));
        assert_eq!(
            tls("?sslmode=require&sslrootcert=ca.pem").expect("a URL"),
            Some(v1::UpstreamTls::VerifyCa)
        );
        for query in ["?sslmode=verify-ca", "?sslmode=require&sslrootcert=system", "?sslmode=on"] {
            assert!(tls(query).is_err(), "{query} must not be weakened");
        }
        let private_ca =
            parse_external_url("postgresql://u:p@h:1/d?sslmode=verify-full&sslrootcert=/ca.pem");
        assert_eq!(private_ca.expect("a URL").0.ca, Some("/ca.pem".into()));
        assert!(parse_external_url("nonsense").is_err());
    }

    #[tokio::test]
    async fn prefer_uses_tls_if_the_server_offers_it() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("postgresql://u:p@{}/d", listener.local_addr().expect("an address"));
        let (target, _) = parse_external_url(&url).expect("a URL");
        for (answer, expected) in [(b'S', true), (b'N', false)] {
            let serve = async {
                let (mut client, _) = listener.accept().await.expect("a client");
                assert_eq!(client.read_u64().await.expect("a request").to_be_bytes(), SSL_REQUEST);
                client.write_u8(answer).await.expect("sent");
            };
            assert_eq!(tokio::join!(offers_tls(&target), serve).0.expect("an answer"), expected);
        }
    }
}
