//! Client authentication. Sends the challenge that `writ_edge_postgres::auth::login` selects, and verifies
//! the response.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use writ_edge_postgres::auth::login::{self, AuthenticationRequest, SaslInitial};
use writ_edge_postgres::auth::oauthbearer;
use writ_edge_postgres::auth::scram::{ChannelBindingData, ExpectClientFirst, NONCE_BYTES};
use writ_edge_postgres::wire::startup::StartupMessage;
use writ_enforcement::DiagnosticMessage;
use writ_enforcement::login::LoginMethod;
use writ_enforcement::login::throttle::LoginFailureKind;
use writ_model::config::EdgeConfig;
use writ_model::login::OauthIssuer;
use writ_model::{Actor, Secret, sqlstate};
use writ_node::token::VerifiedToken;

use crate::accept::authenticator::{
    Authenticator, LoginAttempt, PASSWORD_HINT, authentication_timeout_refusal,
    disconnected_refusal, inactive_actor_refusal,
};
use crate::accept::tls::ServerTls;
use crate::identity::verified::{PresentedCredential, VerifiedIdentity};
use crate::identity::{CurrentConfigFn, client_certificates, login_options};
use crate::refusal::ClientRefusal;
use crate::stream::ClientStream;

#[cfg(test)]
mod tests;

/// Maximum size of a password message or SASL response, in bytes.
const PASSWORD_BYTES_MAX: usize = 8 * 1024;
/// Size of a message's length field, in bytes. The length includes the field itself.
const LENGTH_BYTES: usize = 4;

/// The authentication exchange with one client.
struct AuthExchange<'a> {
    attempt: LoginAttempt<'a>,
    stream: &'a mut ClientStream,
    /// The connection's channel binding data.
    channel_binding: &'a ChannelBindingData,
}

/// Returns the SCRAM channel binding data of the edge's certificate.
pub(super) fn channel_binding(tls: &ServerTls) -> ChannelBindingData {
    tls.certificate_hash.clone().map_or(ChannelBindingData::Unbound, ChannelBindingData::EndPoint)
}

/// Returns true if the environment accepts client certificates.
pub(super) fn accepts_certificates(config: Option<&EdgeConfig>) -> bool {
    config.and_then(login_options).is_some_and(|logins| logins.certificates.is_some())
}

/// Asks for a token and verifies it. Returns the token too, so that the edge can open a session with it.
pub(super) async fn authenticate_with_token(
    authenticator: &Authenticator,
    stream: &mut ClientStream,
    user: &str,
    current_config: CurrentConfigFn<'_>,
    address: IpAddr,
) -> Result<(Secret<String>, VerifiedToken), ClientRefusal> {
    let attempt = LoginAttempt { authenticator, user, current_config, address };
    let mut login = AuthExchange { attempt, stream, channel_binding: &ChannelBindingData::Unbound };
    let refusal =
        |reason: String| ClientRefusal::new(sqlstate::BAD_PASSWORD, reason, "run `writ login`");

    login.send(&AuthenticationRequest::Token.encode()).await?;
    let token =
        login.read_password().await?.ok_or_else(|| refusal("no token was supplied".to_owned()))?;
    let verified =
        login.attempt.verify_token(&token).await?.map_err(|it| refusal(it.to_string()))?;
    Ok((token, verified))
}

/// Runs the authentication exchange. `link` is the channel binding data, which is used only
/// over TLS.
pub(super) async fn authenticate(
    authenticator: &Authenticator,
    stream: &mut ClientStream,
    startup: &StartupMessage,
    current_config: CurrentConfigFn<'_>,
    address: IpAddr,
    link: &ChannelBindingData,
) -> Result<VerifiedIdentity, ClientRefusal> {
    let user = startup.get("user").unwrap_or_default();
    let link = if stream.is_tls() { link } else { &ChannelBindingData::Unbound };
    let attempt = LoginAttempt { authenticator, user, current_config, address };
    let mut login = AuthExchange { attempt, stream, channel_binding: link };
    tokio::time::timeout(authenticator.timeout, login.run())
        .await
        .unwrap_or_else(|_| Err(authentication_timeout_refusal()))
}

impl AuthExchange<'_> {
    async fn run(&mut self) -> Result<VerifiedIdentity, ClientRefusal> {
        if let Some(shown) = self.try_certificate_login()? {
            return Ok(VerifiedIdentity::new(shown, LoginMethod::Certificate));
        }
        let ask = AuthenticationRequest::for_user(
            self.attempt.user,
            self.channel_binding,
            self.oauth_issuer()?.is_some(),
        );
        self.send(&ask.encode()).await?;
        let proven = match &ask {
            AuthenticationRequest::Token => self.authenticate_token().await?,
            AuthenticationRequest::Sasl(offered) => self.authenticate_sasl(offered).await?,
        };
        self.attempt.record_success();
        Ok(proven)
    }

    /// Authenticates by client certificate. Returns `None` if the client sent none or the
    /// environment accepts none. An invalid certificate is an error: there is no fallback to
    /// another method.
    fn try_certificate_login(&self) -> Result<Option<PresentedCredential>, ClientRefusal> {
        let config = self.attempt.config()?;
        let rule = login_options(&config).and_then(|logins| logins.certificates.as_ref());
        let (Some(rule), Some(shown)) = (rule, client_certificates::presented_chain(self.stream))
        else {
            return Ok(None);
        };
        let now = (self.attempt.authenticator.clock)();
        let principal = client_certificates::verify_chain_and_principal(
            shown,
            rule,
            &config,
            self.attempt.user,
            now,
        )?;
        let actor = config.actor(&principal).map_err(inactive_actor_refusal)?;
        Ok(Some(PresentedCredential::Certificate(actor, shown.to_vec(), now)))
    }

    /// Returns the OAuth issuer, if one is configured and the connection uses TLS.
    fn oauth_issuer(&self) -> Result<Option<OauthIssuer>, ClientRefusal> {
        let config = self.attempt.config()?;
        if !self.stream.is_tls() {
            return Ok(None);
        }
        Ok(login_options(&config).and_then(|logins| logins.oauth.clone()))
    }

    async fn authenticate_token(&mut self) -> Result<VerifiedIdentity, ClientRefusal> {
        let Some(token) = self.read_password().await? else {
            return Err(ClientRefusal::new(
                sqlstate::BAD_PASSWORD,
                "no token was supplied as the password",
                "connect with `writ connect`, which gets a token itself, or put one from `writ token issue` into PGPASSWORD",
            ));
        };
        self.attempt.identity_from_token(&token).await
    }

    async fn authenticate_sasl(
        &mut self,
        offered: &[&'static str],
    ) -> Result<VerifiedIdentity, ClientRefusal> {
        let body = self.read_sasl_response().await?;
        let SaslInitial { mechanism, response: first } = SaslInitial::parse(body.expose())?;
        let method = login::chosen_login_method(offered, mechanism).ok_or_else(|| {
            ClientRefusal::new(
                sqlstate::PROTOCOL_VIOLATION,
                "client selected an invalid SASL authentication mechanism",
                "the client driver violated the protocol; try another driver or driver version",
            )
        })?;
        let shown = match method {
            LoginMethod::OauthBearer => {
                PresentedCredential::Token(self.authenticate_oauth_bearer(first).await?.into())
            }
            _ => PresentedCredential::Password(self.authenticate_scram(mechanism, first).await?),
        };
        Ok(VerifiedIdentity::new(shown, method))
    }

    /// Runs a SCRAM exchange that starts with `client_first`. Returns the actor whose password
    /// the client has proved.
    async fn authenticate_scram(
        &mut self,
        mechanism: &str,
        client_first: &[u8],
    ) -> Result<Actor, ClientRefusal> {
        // Answer the client's first message with a challenge.
        let mut nonce = [0; NONCE_BYTES];
        (self.attempt.authenticator.random)(&mut nonce);
        let verifier = self.attempt.scram_verifier()?;
        let exchange = ExpectClientFirst::new(&verifier, self.channel_binding.clone(), &nonce);

        let (exchange, challenge) = exchange.on_client_first(mechanism, client_first)?;
        self.send(&login::sasl_continue(&challenge)).await?;

        // Throttle right before the proof is checked, so that concurrent guesses are limited too.
        let client_final = self.read_sasl_response().await?;
        self.attempt.throttle_login(LoginFailureKind::Password).await?;

        // The password may have changed during the exchange, so the verifier is read again.
        let latest_verifier = self.attempt.scram_verifier()?;
        let user = self.attempt.user;
        let outcome = exchange.on_client_final(&latest_verifier, user, client_final.expose());
        let proven = match outcome {
            Ok(proven) => proven,
            Err(refused) => {
                if refused.code == sqlstate::BAD_PASSWORD {
                    self.attempt.record_failure(LoginFailureKind::Password);
                }
                return Err(with_password_hint(refused).into());
            }
        };

        self.send(&login::sasl_final(proven.message())).await?;
        self.attempt.named_actor()
    }

    async fn authenticate_oauth_bearer(
        &mut self,
        first: &[u8],
    ) -> Result<VerifiedToken, ClientRefusal> {
        let token = oauthbearer::parse_client_first(first)?;
        if let Some(token) = token {
            let verified = self.attempt.verify_token(&token).await?.ok();
            if let Some(token) =
                verified.filter(|token| self.attempt.user_name_matches_principal(token.principal()))
            {
                return Ok(token);
            }
        }
        // Every failure gets the same reply, which tells the client where to get a new token.
        let Some(issuer) = self.oauth_issuer()? else { return Err(expected_sasl_refusal()) };
        let failure = oauthbearer::failure_response(&issuer);
        self.send(&login::sasl_continue(&failure)).await?;
        let last = self.read_sasl_response().await?;
        Err(oauthbearer::error_after_failure_ack(self.attempt.user, last.expose()).into())
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), ClientRefusal> {
        self.stream.write_all(bytes).await.map_err(disconnected_refusal)?;
        self.stream.flush().await.map_err(disconnected_refusal)
    }

    /// Reads the body of the client's next SASL response.
    async fn read_sasl_response(&mut self) -> Result<Secret<Vec<u8>>, ClientRefusal> {
        read_auth_message(self.stream)
            .await
            .map_err(disconnected_refusal)?
            .ok_or_else(expected_sasl_refusal)
    }

    /// Reads a password message. Returns `None` if the client sent something else.
    async fn read_password(&mut self) -> Result<Option<Secret<String>>, ClientRefusal> {
        let body = read_auth_message(self.stream).await.map_err(disconnected_refusal)?;
        let text = body.as_ref().and_then(|body| body.expose().strip_suffix(&[0]));
        let text = text.filter(|text| !text.is_empty());
        Ok(text.and_then(|text| String::from_utf8(text.to_vec()).ok()).map(Secret::new))
    }
}

/// Adds a hint to a password failure. It is the same for every user, so it does not reveal who has
/// a password.
fn with_password_hint(mut message: DiagnosticMessage) -> DiagnosticMessage {
    if message.code == sqlstate::BAD_PASSWORD {
        message.hint = PASSWORD_HINT.to_owned();
    }
    message
}

fn expected_sasl_refusal() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::PROTOCOL_VIOLATION,
        "expected a SASL response",
        "the client driver violated the protocol; try another driver or driver version",
    )
}

/// Reads the body of a `p` message. Returns `None` if the message has another type or an invalid
/// length.
async fn read_auth_message(stream: &mut ClientStream) -> io::Result<Option<Secret<Vec<u8>>>> {
    let mut header = [0; 1 + LENGTH_BYTES];
    stream.read_exact(&mut header).await?;
    let [tag, length @ ..] = header;

    let length = match usize::try_from(i32::from_be_bytes(length)) {
        Ok(length) if tag == b'p' && (LENGTH_BYTES..=PASSWORD_BYTES_MAX).contains(&length) => {
            length - LENGTH_BYTES
        }
        _ => return Ok(None),
    };
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(Some(Secret::new(body)))
}
