//! What the requests to all secret stores and key services share.

use std::time::Duration;

use reqwest::{Client, RequestBuilder, StatusCode};
use serde_json::Value;

use crate::http_client::{self, ProxyUse};

/// The timeout of one request, including connecting.
pub const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum response size, in bytes.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// A phrase that follows the store's name. It never contains a secret.
#[derive(Debug, Clone)]
pub enum SecretStoreError {
    /// The secret does not exist, or access to it is denied. A cached copy is dropped.
    Refused(String),
    /// The store does not work. A cached copy stays in use until its lifetime ends.
    Unavailable(String),
}

/// Returns an environment variable, unless it is empty.
#[must_use]
pub fn non_empty_env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.is_empty())
}

/// Returns a client for `url` that trusts the system's CAs.
pub fn build_http_client(url: &str) -> Result<Client, SecretStoreError> {
    http_client::builder(url, None, ProxyUse::ForHttps)
        .map_err(|error| error.to_string())
        .and_then(|it| it.build().map_err(http_client::describe_error))
        .map_err(SecretStoreError::Unavailable)
}

/// Returns a response's status and body. A body that is not JSON is null.
pub async fn fetch_json(request: RequestBuilder) -> Result<(StatusCode, Value), SecretStoreError> {
    let unreachable =
        |why: String| SecretStoreError::Unavailable(format!("cannot be reached ({why})"));
    let response =
        request.send().await.map_err(http_client::describe_error).map_err(unreachable)?;
    let status = response.status();
    let body = http_client::read_body(response, RESPONSE_BYTES_MAX)
        .await
        .map_err(|error| unreachable(error.to_string()))?;
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}

/// Returns the error for a cloud provider's response without a secret. `code` is the provider's name for the error.
#[must_use]
pub fn provider_error(status: StatusCode, code: &Value) -> SecretStoreError {
    let code =
        code.as_str().filter(|it| it.len() <= 100 && it.bytes().all(|it| it.is_ascii_graphic()));
    let reason =
        format!("returned {status} ({})", code.unwrap_or("the response is not understood"));
    match (status.as_u16(), code) {
        (400 | 401 | 403 | 404, Some(code)) if !code.contains("Throttl") => {
            SecretStoreError::Refused(reason)
        }
        _ => SecretStoreError::Unavailable(reason),
    }
}
