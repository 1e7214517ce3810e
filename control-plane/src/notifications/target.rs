//! The target of a channel: its validation, and delivery over HTTP.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use url::Url;
use writ_control_core::notifications::ChannelKind;
use writ_control_core::notifications::message::Notification;
use writ_model::{PrincipalId, Timestamp};

use super::address::{self, AddressError};
use super::delivery::{DeliveryError, FinishedRecipients};
use super::mail::MailTarget;
use super::slack::{SlackApi, SlackAppTarget};
use super::{http, payload};

/// The sizes of a signing key that the Standard Webhooks specification allows, in bytes.
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 24..=64;
/// The length of a PagerDuty integration key.
const ROUTING_KEY_BYTES: usize = 32;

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
    SlackApp(SlackAppTarget),
    Email(MailTarget),
    Teams {
        url: String,
    },
    Pagerduty {
        url: String,
        routing_key: String,
    },
}

impl ChannelTarget {
    pub(crate) fn kind(&self) -> ChannelKind {
        match self {
            Self::Webhook { .. } => ChannelKind::Webhook,
            Self::Slack { .. } => ChannelKind::Slack,
            Self::SlackApp(_) => ChannelKind::SlackApp,
            Self::Email(_) => ChannelKind::Email,
            Self::Teams { .. } => ChannelKind::Teams,
            Self::Pagerduty { .. } => ChannelKind::Pagerduty,
        }
    }

    /// Returns the signing key, if Writ generated it for `reader`.
    pub(crate) fn signing_secret_for(&self, reader: &PrincipalId) -> Option<&[u8]> {
        match self {
            Self::Webhook { secret, issued_to, .. } => {
                (issued_to.as_ref() == Some(reader)).then_some(secret)
            }
            Self::Slack { .. }
            | Self::SlackApp(_)
            | Self::Email(_)
            | Self::Teams { .. }
            | Self::Pagerduty { .. } => None,
        }
    }

    pub(crate) fn url(&self) -> Result<Url, String> {
        let text = match self {
            Self::Webhook { url, .. }
            | Self::Slack { url }
            | Self::Teams { url }
            | Self::Pagerduty { url, .. } => url,
            Self::SlackApp(app) => &app.api_url,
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
            (Self::Pagerduty { routing_key, .. }, _) if routing_key.len() != ROUTING_KEY_BYTES => {
                Err(format!("an integration key of the Events API v2 has {ROUTING_KEY_BYTES} characters"))
            }
            (_, scheme) if scheme != "https" && !(scheme == "http" && allow_private) => {
                Err("the URL must start with https://; for a server in your own network, --allow-private also allows http://".to_owned())
            }
            (Self::SlackApp(app), _) => app.validate_and_describe(&url),
            (Self::Webhook { .. } | Self::Slack { .. } | Self::Teams { .. } | Self::Pagerduty { .. }, _) => Ok(url.origin().ascii_serialization()),
        }
    }

    /// Fails if the host has an address that is not allowed. A failed lookup may be temporary.
    pub(crate) async fn check_address(&self, allow_private: bool) -> Result<(), String> {
        match address::resolve_allowed_addresses(&self.url()?, 0, allow_private).await {
            Ok(_) | Err(AddressError::Unresolved(_)) => Ok(()),
            Err(refused) => Err(refused.to_string()),
        }
    }

    /// Makes one delivery attempt at the time `now`. `allow_private` permits private addresses.
    /// `finished` collects the mail recipients that need no further attempt.
    pub(super) async fn send(
        &self,
        allow_private: bool,
        message: &Notification,
        link: Option<&str>,
        now: Timestamp,
        finished: &mut FinishedRecipients,
    ) -> Result<(), DeliveryError> {
        let url = self.url()?;

        // Mail and Slack apps have their own protocols. Every other target takes an HTTP POST.
        let (body, headers) = match self {
            Self::Email(mail) => {
                return mail.send(&url, allow_private, message, link, finished).await;
            }
            Self::SlackApp(target) => {
                let api = SlackApi { target, allow_private, now };
                let content = payload::slack_body(message, link);
                return api.post_message(&target.conversation, content).await.map(drop);
            }
            Self::Slack { .. } => (payload::slack_body(message, link).to_string(), Vec::new()),
            Self::Teams { .. } => (payload::teams_body(message, link).to_string(), Vec::new()),
            Self::Pagerduty { routing_key, .. } => {
                (payload::pagerduty_body(message, link, routing_key).to_string(), Vec::new())
            }
            Self::Webhook { secret, .. } => {
                // The signature covers the id, the time and the body.
                let body = payload::webhook_body(message, link).to_string();
                let time = now.seconds();
                let headers = vec![
                    ("webhook-id", message.id.clone()),
                    ("webhook-timestamp", time.to_string()),
                    ("webhook-signature", webhook_signature(secret, &message.id, time, &body)),
                ];
                (body, headers)
            }
        };

        http::post(url, allow_private, headers, body, now).await.map(drop)
    }
}

/// Returns a symmetric signature as in the Standard Webhooks specification.
fn webhook_signature(secret: &[u8], id: &str, seconds: i64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    format!("v1,{}", STANDARD.encode(hmac::sign(&key, format!("{id}.{seconds}.{body}").as_bytes())))
}
