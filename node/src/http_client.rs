//! The HTTP client for every request that Writ sends. It never follows a redirect, because that
//! could carry a secret to an address that nobody checked.

use std::time::Duration;

use reqwest::{Certificate, ClientBuilder, Response, redirect};

use crate::error_chain;

/// Whether requests may pass through the proxy that `HTTPS_PROXY` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyUse {
    /// Connect directly.
    Never,
    /// Use the proxy for an `https` URL. A proxy never sees a request without TLS.
    ForHttps,
}

/// The reason why an HTTP request failed. It never contains the URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The CA file cannot be parsed.
    #[error("{0}")]
    InvalidCa(String),
    /// The CA file has no certificate.
    #[error("the CA file has no PEM certificate")]
    EmptyCa,
    /// The client cannot be built.
    #[error("{0}")]
    Client(String),
    /// The request was not sent, or the response was not received.
    #[error("{0}")]
    Transport(String),
    /// The body of the response has more than this number of bytes.
    #[error("the response is larger than {} KiB", .0 / 1024)]
    ResponseTooLarge(usize),
}

/// Returns a builder of a client for the server at `url`. The client trusts the certificates in
/// `ca_pem` if there are any, and otherwise the system's. Fails if `ca_pem` has no certificate.
pub fn builder(
    url: &str,
    ca_pem: Option<&[u8]>,
    proxy: ProxyUse,
) -> Result<ClientBuilder, HttpError> {
    // reqwest uses the process's provider. An error means that one is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let is_https = url.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
    let builder = ClientBuilder::new().user_agent("writ").redirect(redirect::Policy::none());
    let builder = match proxy {
        ProxyUse::ForHttps if is_https => builder,
        ProxyUse::ForHttps | ProxyUse::Never => builder.no_proxy(),
    };

    // A machine that uses only plain HTTP need not have any root certificates.
    let Some(pem) = ca_pem else {
        return Ok(if is_https { builder } else { builder.tls_certs_only([]) });
    };
    let roots =
        Certificate::from_pem_bundle(pem).map_err(describe_error).map_err(HttpError::InvalidCa)?;
    if roots.is_empty() {
        return Err(HttpError::EmptyCa);
    }
    Ok(builder.tls_certs_only(roots))
}

/// Reads the body of `response`. Fails if it has more than `bytes_max` bytes.
pub async fn read_body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, HttpError> {
    let mut body = Vec::new();
    while let Some(chunk) =
        response.chunk().await.map_err(describe_error).map_err(HttpError::Transport)?
    {
        if body.len() + chunk.len() > bytes_max {
            return Err(HttpError::ResponseTooLarge(bytes_max));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Posts `body` to `url`, and returns the status and the body of the response, which must have at most `bytes_max` bytes.
pub async fn post_text(
    url: &str,
    body: String,
    timeout: Duration,
    bytes_max: usize,
) -> Result<(u16, Vec<u8>), HttpError> {
    let client = builder(url, None, ProxyUse::ForHttps)?
        .timeout(timeout)
        .build()
        .map_err(describe_error)
        .map_err(HttpError::Client)?;
    let response = client
        .post(url)
        .body(body)
        .send()
        .await
        .map_err(describe_error)
        .map_err(HttpError::Transport)?;
    Ok((response.status().as_u16(), read_body(response, bytes_max).await?))
}

/// Formats an error with its causes. It omits the URL, which may contain a secret.
#[must_use]
pub fn describe_error(error: reqwest::Error) -> String {
    error_chain(&error.without_url())
}

#[cfg(test)]
mod tests {
    use axum::response::Redirect;
    use axum::routing::get;

    use super::*;

    #[tokio::test]
    async fn redirects_are_not_followed_and_bodies_are_limited() {
        let router = axum::Router::new()
            .route("/moved", get(|| async { Redirect::temporary("/long") }))
            .route("/long", get(|| async { "x".repeat(2_048) }));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        tokio::spawn(async { axum::serve(listener, router).await });
        let client = builder(&url, None, ProxyUse::ForHttps).expect("a builder");
        let client = client.build().expect("a client");
        let get = async |path| client.get(format!("{url}{path}")).send().await.expect("a response");
        assert_eq!(get("/moved").await.status(), 307);
        assert_eq!(read_body(get("/long").await, 2_048).await.map(|body| body.len()), Ok(2_048));
        let error = read_body(get("/long").await, 1_024).await.expect_err("too long").to_string();
        assert_eq!(error, "the response is larger than 1 KiB");
    }

    #[test]
    fn an_empty_ca_file_does_not_fall_back_to_the_system_roots() {
        assert!(builder("https://example.com", Some(b"text"), ProxyUse::Never).is_err());
    }
}
