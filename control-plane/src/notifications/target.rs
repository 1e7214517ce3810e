//! The target of a channel: its validation, and delivery over HTTP.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use serde::{Deserialize, Serialize};
use url::Url;
use writ_control_core::notifications::ChannelKind;
use writ_control_core::notifications::message::Notification;
use writ_model::{PrincipalId, Timestamp};
use writ_node::http_client::{self, ProxyUse};

use super::address::{self, AddressError};
use super::delivery::{DeliveryError, FinishedRecipients};
use super::mail::MailTarget;
use super::payload;

/// The longest wait for an HTTP answer that the Standard Webhooks specification recommends.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The sizes of a signing key that the Standard Webhooks specification allows, in bytes.
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 24..=64;

/// The address and the credentials of a channel. All of it is secret, so it has no `Debug`.
#[derive(Serialize, Deserialize)]
pub(crate) enum ChannelTarget {
    Webhook {
        url: String,
        secret: Vec<u8>,
        /// The only principal that can read the secret. `None` if the caller supplied it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        issued_to: Option<PrincipalId>,
    },
    Slack {
        url: String,
    },
    Email(MailTarget),
}

impl ChannelTarget {
    pub(crate) fn kind(&self) -> ChannelKind {
        match self {
            Self::Webhook { .. } => ChannelKind::Webhook,
            Self::Slack { .. } => ChannelKind::Slack,
            Self::Email(_) => ChannelKind::Email,
        }
    }

    /// Returns the signing key, if Writ generated it for `reader`.
    pub(crate) fn signing_secret_for(&self, reader: &PrincipalId) -> Option<&[u8]> {
        match self {
            Self::Webhook { secret, issued_to, .. } => {
                (issued_to.as_ref() == Some(reader)).then_some(secret)
            }
            Self::Slack { .. } | Self::Email(_) => None,
        }
    }

    pub(crate) fn url(&self) -> Result<Url, String> {
        let text = match self {
            Self::Webhook { url, .. } | Self::Slack { url } => url,
            Self::Email(mail) => &mail.smtp_url,
        };
        let url = Url::parse(text).map_err(|error| format!("invalid URL: {error}"))?;
        if url.has_host() { Ok(url) } else { Err("the URL has no host".to_owned()) }
    }

    /// Checks the settings, and returns a description of the destination without secrets.
    pub(crate) fn validate_and_describe(&self, allow_private: bool) -> Result<String, String> {
        let url = self.url()?;
        match (self, url.scheme()) {
            (Self::Email(mail), _) => mail.validate_and_describe(&url),
            (Self::Webhook { secret, .. }, _) if !SECRET_BYTES.contains(&secret.len()) => {
                Err("the signing key must have 24 to 64 bytes".to_owned())
            }
            (_, "https") => Ok(url.origin().ascii_serialization()),
            (_, "http") if allow_private => Ok(url.origin().ascii_serialization()),
            _ => Err("the URL must start with https://; for a server in your own network, --allow-private also allows http://".to_owned()),
        }
    }

    /// Fails if the host has an address that is not allowed. A failed lookup may be temporary.
    pub(crate) async fn check_address(&self, allow_private: bool) -> Result<(), String> {
        match address::resolve_allowed_addresses(&self.url()?, 0, allow_private).await {
            Ok(_) | Err(AddressError::Unresolved(_)) => Ok(()),
            Err(refused) => Err(refused.to_string()),
        }
    }

    /// Makes one delivery attempt at the time `now`.
    pub(super) async fn send(
        &self,
        allow_private: bool,
        message: &Notification,
        link: Option<&str>,
        (now, finished): (Timestamp, &mut FinishedRecipients),
    ) -> Result<(), DeliveryError> {
        let url = self.url()?;
        let (body, headers) = match self {
            Self::Email(mail) => {
                return mail.send((&url, allow_private), message, link, finished).await;
            }
            Self::Slack { .. } => (payload::slack_body(message, link).to_string(), Vec::new()),
            Self::Webhook { secret, .. } => {
                let (body, time) =
                    (payload::webhook_body(message, link).to_string(), now.seconds());
                let headers = vec![
                    ("webhook-id", message.id.clone()),
                    ("webhook-timestamp", time.to_string()),
                    ("webhook-signature", webhook_signature(secret, &message.id, time, &body)),
                ];
                (body, headers)
            }
        };
        post((url, allow_private), headers, body, now).await
    }
}

/// Returns a symmetric signature as in the Standard Webhooks specification.
fn webhook_signature(secret: &[u8], id: &str, seconds: i64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    format!("v1,{}", STANDARD.encode(hmac::sign(&key, format!("{id}.{seconds}.{body}").as_bytes())))
}

async fn post(
    (url, allow_private): (Url, bool),
    headers: Vec<(&str, String)>,
    body: String,
    now: Timestamp,
) -> Result<(), DeliveryError> {
    let port = url.port_or_known_default().unwrap_or_default();
    let has_proxy = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]
        .iter()
        .any(|it| std::env::var_os(it).is_some());
    let addresses = match address::resolve_allowed_addresses(&url, port, allow_private).await {
        // Only the proxy may know outside names. Without addresses, a direct connection fails.
        Err(AddressError::Unresolved(_)) if has_proxy && url.scheme() == "https" => Vec::new(),
        resolved => resolved.map_err(|e| e.to_string())?,
    };
    let client = http_client::builder(url.as_str(), None, ProxyUse::ForHttps)?
        .resolve_to_addrs(url.host_str().unwrap_or_default(), &addresses);
    let request = client
        .build()
        .map_err(http_client::describe_error)?
        .post(url)
        .header(CONTENT_TYPE, "application/json");
    let request =
        headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
    let response = request
        .body(body)
        .timeout(RESPONSE_TIMEOUT)
        .send()
        .await
        .map_err(http_client::describe_error)?;
    let problem = format!("the target answered {}", response.status());
    let pause = response
        .headers()
        .get(RETRY_AFTER)
        .and_then(|it| parse_retry_after(it.to_str().ok()?, now));
    match (response.status().as_u16(), pause) {
        (200..300, _) => Ok(()),
        (300..400, _) => {
            Err(format!("{problem}, and redirects are not followed; use the final URL").into())
        }
        (_, Some(pause)) => Err(DeliveryError::Temporary(problem, pause)),
        // These can depend on the message: a firewall answers 403 to a summary that looks like SQL.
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
