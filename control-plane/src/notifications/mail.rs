//! Delivers notifications by e-mail.

use std::time::Duration;

use lettre::Message;
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailParameter};
use serde::{Deserialize, Serialize};
use url::Url;
use writ_control_core::notifications::message::Notification;

use super::delivery::{DeliveryError, FinishedRecipients};
use super::{address, payload};
use crate::leader::refusal_log::truncate_reason;

/// The default ports for STARTTLS and for implicit TLS (RFC 8314).
const STARTTLS_PORT: u16 = 587;
const IMPLICIT_TLS_PORT: u16 = 465;
/// The timeout for opening the TCP connection, and for the answer to QUIT.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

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

fn parse_mailbox(text: &str) -> Result<Mailbox, String> {
    text.parse().map_err(|_| format!("{text:?} is not an e-mail address"))
}

/// Stands for the requester's name in a recipient: alone if names are addresses, or before `@DOMAIN`.
const REQUESTER_PLACEHOLDER: &str = "{requester}";

impl MailTarget {
    /// Returns the recipients of a message. Only a user has an address.
    fn recipients(&self, message: &Notification) -> Vec<Mailbox> {
        let chain: Vec<String> =
            message.facts.on_behalf_of.iter().map(ToString::to_string).collect();
        let mut people = message.facts.requester.iter().chain(&chain);
        let name = people.find_map(|it| it.strip_prefix("user:"));
        let address = |to: &String| match to.strip_prefix(REQUESTER_PLACEHOLDER) {
            None => parse_mailbox(to).ok(),
            Some(domain) => {
                parse_mailbox(name?).or(parse_mailbox(&format!("{}{domain}", name?))).ok()
            }
        };
        self.to.iter().filter_map(address).collect()
    }

    /// Checks the settings, and returns the recipients and the server.
    pub(super) fn validate_and_describe(&self, url: &Url) -> Result<String, String> {
        let has_user = !url.username().is_empty();
        let has_password = !self.password.is_empty();

        if !matches!(url.scheme(), "smtp" | "smtps") {
            return Err("the SMTP URL must start with smtp:// or smtps://".to_owned());
        }
        if url.password().is_some() {
            return Err(
                "put the SMTP password into WRIT_SMTP_PASSWORD, not into the URL".to_owned()
            );
        }

        if has_user != has_password {
            return Err(
                "an SMTP login needs both a user in the URL and WRIT_SMTP_PASSWORD".to_owned()
            );
        }
        // A password is never sent without TLS, and `smtps` always uses TLS.
        if self.plaintext && (has_password || url.scheme() == "smtps") {
            return Err("--no-tls cannot be used with a password or with smtps://".to_owned());
        }
        if self.to.is_empty() {
            return Err("the channel needs a recipient".to_owned());
        }

        // Every address must parse. The placeholder alone stands for a whole address and is
        // skipped. As part of an address, it is replaced by a sample name.
        let recipients = self.to.iter().filter(|address| *address != REQUESTER_PLACEHOLDER);
        for address in recipients.chain([&self.from]) {
            parse_mailbox(&address.replace(REQUESTER_PLACEHOLDER, "requester"))?;
        }

        let host = url.host_str().unwrap_or_default();
        let security = if self.plaintext { " without TLS" } else { "" };
        Ok(format!("{} via {host}{security}", self.to.join(", ")))
    }

    fn compose(&self, message: &Notification, link: Option<&str>) -> Result<Message, String> {
        let from = parse_mailbox(&self.from)?;
        let mut mail = Message::builder()
            .message_id(Some(format!("<{}@{}>", message.id, from.email.domain())))
            .from(from)
            .subject(format!("[Writ] {}", payload::headline(message)))
            .header(ContentType::TEXT_PLAIN);
        for recipient in self.recipients(message) {
            mail = mail.to(recipient);
        }
        mail.body(payload::plain_text_body(message, link)).map_err(|error| error.to_string())
    }

    /// Sends the message to the recipients that are not `finished`, and adds those that need no further attempt.
    pub(super) async fn send(
        &self,
        url: &Url,
        allow_private: bool,
        message: &Notification,
        link: Option<&str>,
        finished: &mut FinishedRecipients,
    ) -> Result<(), DeliveryError> {
        if self.recipients(message).is_empty() {
            return Ok(());
        }
        let mail = self.compose(message, link).map_err(DeliveryError::Refused)?;
        let mut server = self.connect(url, allow_private).await?;
        let outcome = run_smtp_transaction(&mut server, &mail, finished).await;
        tokio::spawn(tokio::time::timeout(CONNECT_TIMEOUT, async move { server.abort().await }));
        outcome?;
        finished
            .values()
            .flatten()
            .next()
            .map_or(Ok(()), |it| Err(DeliveryError::Refused(it.clone())))
    }

    /// Connects to the SMTP server at `url`, sets up TLS, and logs in if there is a password.
    /// `allow_private` permits private addresses.
    async fn connect(&self, url: &Url, allow_private: bool) -> Result<AsyncSmtpConnection, String> {
        let is_implicit_tls = url.scheme() == "smtps";
        let port = if is_implicit_tls { IMPLICIT_TLS_PORT } else { STARTTLS_PORT };
        let mut addresses = address::resolve_allowed_addresses(url, port, allow_private)
            .await
            .map_err(|e| e.to_string())?;
        // Many networks have no IPv6 route.
        addresses.sort_by_key(std::net::SocketAddr::is_ipv6);

        let tls_parameters = || TlsParameters::new(url.host_str().unwrap_or_default().to_owned());
        // The greeting names the sender's domain. Relays refuse a loopback name, and a container's
        // host name means nothing to them.
        let hello = ClientId::Domain(parse_mailbox(&self.from)?.email.domain().to_owned());

        let opened = async {
            // With `smtps`, TLS starts at once. With `smtp`, it starts by STARTTLS unless disabled.
            let implicit_tls = if is_implicit_tls { Some(tls_parameters()?) } else { None };
            let local_address = None;
            let mut server = AsyncSmtpConnection::connect_tokio1(
                &addresses[..],
                Some(CONNECT_TIMEOUT),
                &hello,
                implicit_tls,
                local_address,
            )
            .await?;
            if !is_implicit_tls && !self.plaintext {
                server.starttls(tls_parameters()?, &hello).await?;
            }

            if !self.password.is_empty() {
                let user = percent_encoding::percent_decode_str(url.username()).decode_utf8_lossy();
                let credentials = Credentials::new(user.into_owned(), self.password.clone());
                server.auth(DEFAULT_MECHANISMS, &credentials).await?;
            }
            Ok(server)
        };

        opened.await.map_err(|error| describe_error(&error))
    }
}

fn describe_error(error: &SmtpError) -> String {
    match error.to_string() {
        text if text.contains("STARTTLS is not supported") => "the SMTP server does not offer STARTTLS; use smtps://, or --no-tls for a relay that you trust".to_owned(),
        text => truncate_reason(&format!("SMTP: {text}")),
    }
}

/// Returns true if an answer to RCPT is final. Corrected settings can provide a login, and "too many recipients" asks for
/// another transaction (RFC 5321, section 4.5.3.1.10).
fn is_permanent_rejection(error: &SmtpError) -> bool {
    let text = error.to_string().to_lowercase();
    error.is_permanent()
        && error.status().map(u16::from) != Some(530)
        && !["authentication required", "too many recipients"].iter().any(|it| text.contains(it))
}

/// Sends `mail` in one SMTP transaction to those of its recipients that are not in `finished`.
///
/// The server answers for each recipient separately (RFC 5321, section 3.3). A recipient that needs
/// no further attempt is added to `finished`, with `None` if it got the mail and with the refusal
/// if it was rejected permanently. If any recipient failed temporarily, this returns an error, so
/// that the caller tries again for the rest.
async fn run_smtp_transaction(
    server: &mut AsyncSmtpConnection,
    mail: &Message,
    finished: &mut FinishedRecipients,
) -> Result<(), DeliveryError> {
    let envelope = mail.envelope();
    let content = mail.formatted();

    // MAIL FROM starts the transaction.
    let mut parameters = Vec::new();
    if !content.is_ascii() && server.server_info().supports_feature(Extension::SmtpUtfEight) {
        parameters.push(MailParameter::SmtpUtfEight);
    }
    let start = Mail::new(envelope.from().cloned(), parameters);
    server.command(start).await.map_err(|error| describe_error(&error))?;

    // RCPT TO names each remaining recipient once. Only a permanent rejection is not retried.
    let mut accepted = FinishedRecipients::new();
    let mut temporary_problem = None;
    for recipient in envelope.to() {
        let name = recipient.to_string();
        if finished.contains_key(&name) || accepted.contains_key(&name) {
            continue;
        }

        let answer = server.command(Rcpt::new(recipient.clone(), Vec::new())).await;
        match answer {
            Ok(_) => {
                accepted.insert(name, None);
            }
            Err(error) if is_permanent_rejection(&error) => {
                let refusal = format!("{recipient} was refused: {}", describe_error(&error));
                finished.insert(name, Some(refusal));
            }
            Err(error) => {
                temporary_problem = Some(format!("{recipient}: {}", describe_error(&error)))
            }
        }
    }

    // DATA sends the message. The accepted recipients are finished only once that succeeds.
    if !accepted.is_empty() {
        let to_delivery_error = |error: SmtpError| {
            if error.is_permanent() {
                DeliveryError::Refused(describe_error(&error))
            } else {
                describe_error(&error).into()
            }
        };
        server.command(Data).await.map_err(to_delivery_error)?;
        server.message(&content).await.map_err(to_delivery_error)?;
        finished.append(&mut accepted);
    }

    match temporary_problem {
        Some(problem) => Err(problem.into()),
        None => Ok(()),
    }
}
