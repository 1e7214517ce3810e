//! HTTP requests to a channel's target.

use std::time::Duration;

use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Client, Response};
use url::Url;
use writ_model::Timestamp;
use writ_node::http_client::{self, ProxyUse};

use super::address::{self, AddressError};
use super::delivery::DeliveryError;

/// The longest wait for an HTTP answer that the Standard Webhooks specification recommends.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a client that connects only to the checked addresses of `url`, or to a proxy.
pub(super) async fn client_for(url: &Url, allow_private: bool) -> Result<Client, String> {
    let port = url.port_or_known_default().unwrap_or_default();
    let has_proxy = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]
        .iter()
        .any(|it| std::env::var_os(it).is_some());
    let addresses = match address::resolve_allowed_addresses(url, port, allow_private).await {
        // Only the proxy may know outside names. Without addresses, a direct connection fails.
        Err(AddressError::Unresolved(_)) if has_proxy && url.scheme() == "https" => Vec::new(),
        resolved => resolved.map_err(|e| e.to_string())?,
    };
    // A WebSocket needs HTTP/1.1.
    http_client::builder(url.as_str(), None, ProxyUse::ForHttps)
        .map_err(|error| error.to_string())?
        .http1_only()
        .resolve_to_addrs(url.host_str().unwrap_or_default(), &addresses)
        .build()
        .map_err(http_client::describe_error)
}

/// Posts a JSON notification to `url`. `allow_private` permits private addresses, and `now` is
/// needed to interpret a `Retry-After` date.
///
/// Any status but a success is an error. `Refused` means that this message will never be accepted.
/// An error made from a string (`.into()`) is `Temporary`, so the message is retried.
pub(super) async fn post(
    url: Url,
    allow_private: bool,
    headers: Vec<(&str, String)>,
    body: String,
    now: Timestamp,
) -> Result<Response, DeliveryError> {
    let client = client_for(&url, allow_private).await?;
    let mut request = client.post(url).header(CONTENT_TYPE, "application/json");
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let request = request.body(body).timeout(RESPONSE_TIMEOUT);
    let response = request.send().await.map_err(http_client::describe_error)?;

    let problem = format!("the target answered {}", response.status());
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let pause = retry_after.and_then(|text| parse_retry_after(text, now));

    // Classify a failure by whether a later attempt with the same message can succeed.
    match (response.status().as_u16(), pause) {
        (200..300, _) => Ok(response),
        (300..400, _) => {
            Err(format!("{problem}, and redirects are not followed; use the final URL").into())
        }
        // The target has asked for another attempt after a pause.
        (_, Some(pause)) => Err(DeliveryError::Temporary(problem, pause)),
        // These statuses can be caused by the message itself, so a retry would fail again. For
        // example, a firewall answers 403 to a summary that looks like SQL.
        (400 | 403 | 406 | 409 | 413 | 415 | 422 | 451, None) => {
            Err(DeliveryError::Refused(problem))
        }
        (_, None) => Err(problem.into()),
    }
}

/// Parses `Retry-After`, which is a number of seconds or a date.
fn parse_retry_after(header: &str, now: Timestamp) -> Option<Duration> {
    let now = std::time::UNIX_EPOCH + Duration::from_micros(now.0.unsigned_abs());
    let until_date =
        || Some(httpdate::parse_http_date(header).ok()?.duration_since(now).unwrap_or_default());
    header.parse().ok().map(Duration::from_secs).or_else(until_date)
}
