//! Delivers notifications by e-mail.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Tls, TlsParameters};
use lettre::{Message, SmtpTransport, Transport};
use serde::{Deserialize, Serialize};
use url::Url;
use writ_control_core::notifications::message::Notification;

use super::{address, payload};
use crate::leader::refusal_log::shortened;

/// The default ports for STARTTLS and for implicit TLS (RFC 8314).
const SUBMISSION_PORT: u16 = 587;
const SUBMISSIONS_PORT: u16 = 465;
/// The timeout of each step of the SMTP dialogue.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// An SMTP server with its credentials, a sender and the recipients.
#[derive(Serialize, Deserialize)]
pub(crate) struct MailTarget {
    pub(crate) smtp_url: String,
    pub(crate) password: String,
    /// True to send without TLS.
    pub(crate) plaintext: bool,
    pub(crate) from: String,
    pub(crate) to: Vec<String>,
}

fn mailbox(text: &str) -> Result<Mailbox, String> {
    text.parse().map_err(|_| format!("{text:?} is not an e-mail address"))
}

/// Stands for the requester's name in a recipient: alone if names are addresses, or before `@DOMAIN`.
const REQUESTER: &str = "{requester}";

impl MailTarget {
    /// Returns the recipients of a message. Only a user has an address.
    fn recipients(&self, message: &Notification) -> Vec<Mailbox> {
        let chain: Vec<String> =
            message.facts.on_behalf_of.iter().map(ToString::to_string).collect();
        let mut people = message.facts.requester.iter().chain(&chain);
        let name = people.find_map(|it| it.strip_prefix("user:"));
        let address = |to: &String| match to.strip_prefix(REQUESTER) {
            None => mailbox(to).ok(),
            Some(domain) => mailbox(name?).or(mailbox(&format!("{}{domain}", name?))).ok(),
        };
        self.to.iter().filter_map(address).collect()
    }

    /// Checks the settings, and returns the recipients and the server.
    pub(super) fn validate(&self, url: &Url) -> Result<String, String> {
        let has_password = !self.password.is_empty();
        let problems = [
            (
                !matches!(url.scheme(), "smtp" | "smtps"),
                "the SMTP URL must start with smtp:// or smtps://",
            ),
            (
                url.password().is_some(),
                "put the SMTP password into WRIT_SMTP_PASSWORD, not into the URL",
            ),
            (
                url.username().is_empty() == has_password,
                "an SMTP login needs both a user in the URL and WRIT_SMTP_PASSWORD",
            ),
            (
                self.plaintext && (has_password || url.scheme() == "smtps"),
                "--no-tls cannot be used with a password or with smtps://",
            ),
            (self.to.is_empty(), "the channel needs a recipient"),
        ];
        if let Some((_, problem)) = problems.into_iter().find(|(applies, _)| *applies) {
            return Err(problem.to_owned());
        }
        self.to
            .iter()
            .filter(|it| *it != REQUESTER)
            .chain([&self.from])
            .try_for_each(|address| mailbox(&address.replace(REQUESTER, "requester")).map(drop))?;
        let security = if self.plaintext { " without TLS" } else { "" };
        Ok(format!("{} via {}{security}", self.to.join(", "), url.host_str().unwrap_or_default()))
    }

    fn compose(&self, message: &Notification, link: Option<&str>) -> Result<Message, String> {
        let from = mailbox(&self.from)?;
        let mut mail = Message::builder()
            .message_id(Some(format!("<{}@{}>", message.id, from.email.domain())))
            .from(from)
            .subject(format!("[Writ] {}", payload::headline(message)))
            .header(ContentType::TEXT_PLAIN);
        for recipient in self.recipients(message) {
            mail = mail.to(recipient);
        }
        mail.body(payload::plain_text(message, link)).map_err(|error| error.to_string())
    }

    pub(super) async fn send(
        &self,
        (url, servers): (&Url, &SmtpLocks),
        allow_private: bool,
        message: &Notification,
        link: Option<&str>,
    ) -> Result<(), String> {
        if self.recipients(message).is_empty() {
            return Ok(());
        }
        let is_implicit = url.scheme() == "smtps";
        let port = if is_implicit { SUBMISSIONS_PORT } else { SUBMISSION_PORT };
        let addresses =
            address::resolve(url, port, allow_private).await.map_err(|e| e.to_string())?;
        let failed = |error: lettre::transport::smtp::Error| {
            match error.to_string() {
            text if text.contains("STARTTLS is not supported") => {
                "the SMTP server does not offer STARTTLS; use smtps://, or --no-tls for a relay that you trust".to_owned()
            }
            text => shortened(&format!("SMTP: {text}")),
        }
        };
        let parameters =
            || TlsParameters::new(url.host_str().unwrap_or_default().to_owned()).map_err(failed);
        let tls = match (self.plaintext, is_implicit) {
            (true, _) => Tls::None,
            (false, true) => Tls::Wrapper(parameters()?),
            (false, false) => Tls::Required(parameters()?),
        };
        // Every server has an IPv4 address in practice, while many networks have no IPv6 route.
        let server =
            addresses.iter().min_by_key(|address| address.is_ipv6()).ok_or("no address")?;
        let mut transport = SmtpTransport::builder_dangerous(server.ip().to_string())
            .port(server.port())
            .tls(tls)
            .timeout(Some(STEP_TIMEOUT));
        if !self.password.is_empty() {
            let user = percent_encoding::percent_decode_str(url.username()).decode_utf8_lossy();
            transport =
                transport.credentials(Credentials::new(user.into_owned(), self.password.clone()));
        }
        let mail = self.compose(message, link)?;
        // A server that answers byte by byte can hold a thread beyond every timeout. So the thread is
        // not from Tokio's pool, which Raft needs, and a server gets only one at a time.
        let turn = servers.turn(&self.smtp_url).lock_owned().await;
        let (result, sent) = tokio::sync::oneshot::channel();
        let send = move || {
            let _turn = turn;
            let _ = result.send(transport.build().send(&mail));
        };
        std::thread::Builder::new()
            .name("smtp".to_owned())
            .spawn(send)
            .map_err(|e| e.to_string())?;
        sent.await.map_err(|error| error.to_string())?.map(drop).map_err(failed)
    }
}

/// One lock for each SMTP server that is in use, by URL.
#[derive(Default)]
pub(crate) struct SmtpLocks(parking_lot::Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl SmtpLocks {
    fn turn(&self, url: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(url.to_owned()).or_default())
    }
}
