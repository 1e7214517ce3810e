//! The HTTP connections to token issuers, and the cache of their discovery documents and keys.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::jwk::Jwk;
use oauth2::http::StatusCode;
use oauth2::{AsyncHttpClient, HttpRequest, HttpResponse};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use url::Url;
use writ_control_core::federation::claims::Claims;
use writ_control_core::federation::trust::{TokenIssuer, is_loopback_url};
use writ_model::Timestamp;
use writ_node::error_chain;
use writ_node::http_client::{self, ProxyUse};

use super::LoginError;
use super::jwt::{self, ExpectedToken, JwtError};
use crate::kubernetes::KubernetesApi;

/// The timeout of one request to an issuer, including the wait for a turn.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent requests to one issuer.
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// How long keys are cached. A key that the issuer withdraws is accepted for at most this long.
const KEY_CACHE_TTL: Duration = Duration::from_secs(5 * 60);
/// The minimum time between two downloads, so that forged tokens cannot flood the issuer.
const DOWNLOAD_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The maximum number of cached issuers. The cache is cleared when it is full.
const ISSUERS_MAX: usize = 256;

/// The used parts of a discovery document (OpenID Connect Discovery, section 3).
#[derive(Debug, Deserialize)]
pub(crate) struct Discovery {
    issuer: String,
    jwks_uri: Url,
    pub(crate) authorization_endpoint: Option<Url>,
    pub(crate) token_endpoint: Option<Url>,
    pub(crate) device_authorization_endpoint: Option<Url>,
    pub(crate) userinfo_endpoint: Option<Url>,
    pub(crate) scopes_supported: Option<Vec<String>>,
    #[serde(default)]
    pub(crate) token_endpoint_auth_methods_supported: Vec<String>,
}

/// An issuer's discovery document and keys.
#[derive(Debug)]
pub(crate) struct IssuerMetadata {
    pub(crate) discovery: Discovery,
    keys: Vec<Jwk>,
    downloaded_at: Instant,
}

/// The clients of the issuers that are in use.
#[derive(Default)]
pub(crate) struct IssuerClients(Mutex<HashMap<TokenIssuer, Arc<IssuerClient>>>);

impl IssuerClients {
    /// Returns the client for `issuer`, and creates it if needed.
    pub(crate) fn get_or_create(
        &self,
        issuer: &TokenIssuer,
    ) -> Result<Arc<IssuerClient>, LoginError> {
        let mut clients = self.0.lock();
        if let Some(client) = clients.get(issuer) {
            return Ok(Arc::clone(client));
        }
        if clients.len() >= ISSUERS_MAX {
            clients.clear();
        }
        let client = Arc::new(IssuerClient::new(issuer, None)?);
        clients.insert(issuer.clone(), Arc::clone(&client));
        Ok(client)
    }
}

/// A finished download of an issuer's metadata.
struct Download {
    finished_at: Instant,
    result: Result<Arc<IssuerMetadata>, LoginError>,
}

/// An HTTP client for one issuer.
pub(crate) struct IssuerClient {
    url: String,
    /// The API server that has the keys, if the issuer is the local Kubernetes cluster. Its issuer URL
    /// is often unreachable.
    kubernetes: Option<KubernetesApi>,
    http: reqwest::Client,
    request_permits: Semaphore,
    cached: Mutex<Option<Arc<IssuerMetadata>>>,
    /// The last download. The lock is held during the next one, so that callers share it.
    last_download: tokio::sync::Mutex<Option<Download>>,
}

impl IssuerClient {
    pub(super) fn new(
        issuer: &TokenIssuer,
        kubernetes: Option<KubernetesApi>,
    ) -> Result<Self, LoginError> {
        let proxy = if kubernetes.is_some() { ProxyUse::Never } else { ProxyUse::ForHttps };
        let http =
            http_client::builder(&issuer.url, issuer.ca_pem.as_deref().map(str::as_bytes), proxy)
                .map_err(|error| error.to_string())
                .and_then(|builder| builder.build().map_err(http_client::describe_error))
                .map_err(|reason| issuer_unavailable(&issuer.url, &reason))?;
        Ok(Self {
            url: issuer.url.clone(),
            kubernetes,
            http,
            request_permits: Semaphore::new(CONCURRENT_REQUESTS_MAX),
            cached: Mutex::default(),
            last_download: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the issuer URL.
    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Returns the error for an issuer that does not answer as expected.
    pub(crate) fn unavailable_error(&self, reason: &str) -> LoginError {
        issuer_unavailable(&self.url, reason)
    }

    /// Checks that `url` is safe for secrets: it uses TLS, or it and the issuer are on this machine.
    pub(crate) fn check_endpoint_is_secure(&self, url: &Url) -> Result<(), LoginError> {
        if url.scheme() == "https" || (is_loopback_url(&self.url) && is_loopback_url(url.as_str()))
        {
            return Ok(());
        }
        Err(self.unavailable_error(&format!("its endpoint {url} does not use https")))
    }

    async fn send(&self, request: reqwest::Request) -> Result<HttpResponse, LoginError> {
        self.check_endpoint_is_secure(request.url())?;
        let failed = |error: reqwest::Error| self.unavailable_error(&error_chain(&error));
        let exchange = async {
            let _turn = self.request_permits.acquire().await;
            let response = self.http.execute(request).await.map_err(failed)?;
            let mut reply = HttpResponse::new(Vec::new());
            *reply.status_mut() = response.status();
            *reply.headers_mut() = response.headers().clone();
            let body = http_client::read_body(response, RESPONSE_BYTES_MAX).await;
            *reply.body_mut() = body.map_err(|error| self.unavailable_error(&error.to_string()))?;
            Ok(reply)
        };
        let late = |_| self.unavailable_error(&format!("no response within {REQUEST_TIMEOUT:?}"));
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.map_err(late)?
    }

    /// Downloads a JSON document, optionally with a bearer token.
    pub(crate) async fn fetch_json<T: DeserializeOwned>(
        &self,
        url: &str,
        bearer: Option<&str>,
    ) -> Result<T, LoginError> {
        let request = bearer.into_iter().fold(self.http.get(url), |get, it| get.bearer_auth(it));
        let request =
            request.build().map_err(|error| self.unavailable_error(&error_chain(&error)))?;
        let response = self.send(request).await?;
        if !response.status().is_success() {
            return Err(self.unavailable_error(&format!("{url} returned {}", response.status())));
        }
        let unexpected =
            |_| self.unavailable_error(&format!("{url} returned an unexpected document"));
        serde_json::from_slice(response.body()).map_err(unexpected)
    }

    /// Returns the issuer's metadata, from the cache if it is recent.
    pub(crate) async fn metadata(&self) -> Result<Arc<IssuerMetadata>, LoginError> {
        let cached = self.cached.lock().clone();
        match cached.filter(|cached| cached.downloaded_at.elapsed() < KEY_CACHE_TTL) {
            Some(cached) => Ok(cached),
            None => self.reload_metadata().await,
        }
    }

    /// Returns the result of a download that finishes after this call began.
    async fn reload_metadata(&self) -> Result<Arc<IssuerMetadata>, LoginError> {
        let started_at = Instant::now();
        let mut last = self.last_download.lock().await;
        match &*last {
            Some(Download { finished_at, result }) if *finished_at > started_at => {
                return result.clone();
            }
            Some(Download { finished_at, .. }) => {
                tokio::time::sleep_until(*finished_at + DOWNLOAD_INTERVAL_MIN).await;
            }
            None => {}
        }
        let result = self.download_metadata().await.map(Arc::new);
        if let Ok(metadata) = &result {
            *self.cached.lock() = Some(Arc::clone(metadata));
        }
        *last = Some(Download { finished_at: Instant::now(), result: result.clone() });
        result
    }

    /// Returns the discovery document, and the bearer token that the download of the keys needs.
    pub(super) async fn fetch_discovery_document(
        &self,
    ) -> Result<(Discovery, Option<String>), LoginError> {
        if let Some(api) = &self.kubernetes {
            let document = serde_json::json!({ "issuer": self.url, "jwks_uri": format!("{}/openid/v1/jwks", api.url) });
            let discovery = serde_json::from_value(document)
                .map_err(|it| self.unavailable_error(&it.to_string()))?;
            return Ok((
                discovery,
                Some(api.read_credential("token").map_err(|it| self.unavailable_error(&it))?),
            ));
        }
        let url = format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/'));
        let discovery: Discovery = self.fetch_json(&url, None).await?;
        if discovery.issuer != self.url {
            let reason =
                format!("its issuer URL is {:?}; configure exactly that", discovery.issuer);
            return Err(self.unavailable_error(&reason));
        }
        Ok((discovery, None))
    }

    async fn download_metadata(&self) -> Result<IssuerMetadata, LoginError> {
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<serde_json::Value>,
        }
        let (discovery, bearer) = self.fetch_discovery_document().await?;
        let KeySet { keys } =
            self.fetch_json(discovery.jwks_uri.as_str(), bearer.as_deref()).await?;
        // A key of an unknown type must not make the others unusable.
        let keys = keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect();
        Ok(IssuerMetadata { discovery, keys, downloaded_at: Instant::now() })
    }

    /// Verifies a token of this issuer for `audience`, and returns its claims.
    pub(crate) async fn verify_token(
        &self,
        token: &str,
        audience: &str,
        now: Timestamp,
    ) -> Result<Claims, LoginError> {
        let expected = ExpectedToken { issuer: &self.url, audience };
        let mut verified = jwt::verify(token, &self.metadata().await?.keys, expected, now);
        // The issuer may have rotated its key.
        if verified == Err(JwtError::Signature) {
            verified = jwt::verify(token, &self.reload_metadata().await?.keys, expected, now);
        }
        Ok(verified?)
    }
}

impl<'c> AsyncHttpClient<'c> for IssuerClient {
    type Error = LoginError;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, LoginError>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let request =
                request.try_into().map_err(|error| self.unavailable_error(&error_chain(&error)))?;
            let response = self.send(request).await?;

            let status = response.status();
            if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
                return Err(self.unavailable_error(&format!("it answered with {status}")));
            }
            // Some providers, such as Glewlwyd, refuse a grant without naming an error.
            if status == StatusCode::BAD_REQUEST && response.body().is_empty() {
                return Ok(response.map(|_| br#"{"error":"invalid_request"}"#.to_vec()));
            }
            Ok(response.map(coerce_duration_fields))
        })
    }
}

/// Converts the durations in an OAuth response to numbers. Some of Microsoft's endpoints send them as strings.
fn coerce_duration_fields(body: Vec<u8>) -> Vec<u8> {
    let Ok(mut fields) = serde_json::from_slice::<serde_json::Map<_, _>>(&body) else {
        return body;
    };
    for name in ["expires_in", "interval"] {
        if let Some(seconds) = fields.get(name).and_then(|it| it.as_str()?.parse::<u64>().ok()) {
            fields.insert(name.to_owned(), seconds.into());
        }
    }
    serde_json::to_vec(&fields).unwrap_or(body)
}

fn issuer_unavailable(issuer: &str, reason: &str) -> LoginError {
    LoginError::IssuerUnavailable(format!("the issuer {issuer} cannot be used: {reason}"))
}
