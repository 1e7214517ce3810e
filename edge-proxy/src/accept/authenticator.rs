//! Verifies a token or a password and throttles failures, whichever protocol the client speaks.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use writ_edge_postgres::auth::scram::ScramVerifier;
use writ_enforcement::login::LoginMethod;
use writ_enforcement::login::throttle::{LoginFailureKind, LoginVerdict, THROTTLE_DELAY};
use writ_model::config::EdgeConfig;
use writ_model::{Actor, PrincipalId, PrincipalKind, Secret, sqlstate};
use writ_node::token::{TokenError, VerifiedToken};

use super::{Authenticator, inactive_actor_refusal};
use crate::identity::CurrentConfigFn;
use crate::identity::verified::{PresentedCredential, VerifiedIdentity};
use crate::refusal::{ClientRefusal, no_config_refusal};

/// One client's attempt to log in.
pub(in crate::accept) struct LoginAttempt<'a> {
    pub(in crate::accept) authenticator: &'a Authenticator,
    /// The user name that the client sent.
    pub(in crate::accept) user: &'a str,
    pub(in crate::accept) current_config: CurrentConfigFn<'a>,
    /// The client's IP address.
    pub(in crate::accept) address: IpAddr,
}

impl LoginAttempt<'_> {
    pub(super) fn config(&self) -> Result<Arc<EdgeConfig>, ClientRefusal> {
        (self.current_config)().ok_or_else(no_config_refusal)
    }

    /// Verifies a token. Every login with a token goes through this function.
    pub(super) async fn verify_token(
        &self,
        token: &Secret<String>,
    ) -> Result<Result<VerifiedToken, TokenError>, ClientRefusal> {
        let verified = self.authenticator.verify_token(&*self.config()?, token.expose());
        // A correctly signed token is not a guess, so its other errors do not count as failures.
        if let Err(TokenError::Malformed | TokenError::Signature) = verified {
            self.throttle_login(LoginFailureKind::Token).await?;
            self.record_failure(LoginFailureKind::Token);
        }
        Ok(verified)
    }

    /// Applies login throttling, which may delay or refuse the attempt.
    ///
    /// Call it right before verifying a password, so that few concurrent attempts are verified before the first failures are
    /// counted. A token cannot be guessed, so call it only for an invalid one.
    pub(super) async fn throttle_login(&self, kind: LoginFailureKind) -> Result<(), ClientRefusal> {
        let verdict = || {
            self.authenticator.throttle.lock().decide_login_attempt(
                self.user,
                self.address,
                (self.authenticator.clock)(),
            )
        };

        let is_token = kind == LoginFailureKind::Token;
        if !is_token && matches!(verdict(), LoginVerdict::Wait(_) | LoginVerdict::RefuseIfWrong(_))
        {
            tokio::time::sleep(Duration::from_millis(THROTTLE_DELAY.0)).await;
        }

        // Concurrent attempts may have reached the name's limit during the wait.
        let left = match verdict() {
            LoginVerdict::Refuse(left) => left,
            LoginVerdict::RefuseIfWrong(left) if is_token => left,
            LoginVerdict::Go | LoginVerdict::Wait(_) | LoginVerdict::RefuseIfWrong(_) => {
                return Ok(());
            }
        };

        self.authenticator.metrics.logins_limited.add(1);
        Err(ClientRefusal::new(
            sqlstate::AUTHENTICATION,
            "too many logins failed from this address",
            format!("check your credentials and try again in {} s", left.0.div_ceil(1_000)),
        ))
    }

    pub(super) fn record_failure(&self, what: LoginFailureKind) {
        let now = (self.authenticator.clock)();
        self.authenticator.metrics.logins_failed.add(1);
        self.authenticator.throttle.lock().record_failure(what, self.user, self.address, now);
    }

    pub(super) fn user_name_matches_principal(&self, principal: &PrincipalId) -> bool {
        self.user == principal.name() || self.user == principal.to_string()
    }

    /// Returns the SCRAM verifier for the user name, or a mock verifier if the user has no
    /// password.
    pub(super) fn scram_verifier(&self) -> Result<ScramVerifier, ClientRefusal> {
        let config = self.config()?;
        let known = self.user.parse::<PrincipalId>().ok();
        let passwords = known.and_then(|id| config.passwords.get(&id));
        let mock_salts = config.mock_salts.as_ref().unwrap_or(&self.authenticator.mock_salt_key);
        Ok(match passwords.filter(|passwords| !passwords.keys.is_empty()) {
            Some(passwords) => ScramVerifier::from_passwords(passwords),
            None => ScramVerifier::mock(mock_salts, self.user),
        })
    }

    /// Resets the failure count. Call it only after a login, because another principal's valid token must not reset it.
    pub(super) fn record_success(&self) {
        let now = (self.authenticator.clock)();
        self.authenticator.throttle.lock().record_success(self.user, self.address, now);
    }

    /// Returns the principal whose password was verified.
    pub(super) fn named_actor(&self) -> Result<Actor, ClientRefusal> {
        // Only a valid principal id can have a password, so parsing succeeds.
        let id = self.user.parse::<PrincipalId>().map_err(|_| self.wrong_password_refusal())?;
        self.config()?.actor(&id).map_err(inactive_actor_refusal)
    }

    fn wrong_password_refusal(&self) -> ClientRefusal {
        let reason = format!("password authentication failed for user {:?}", self.user);
        ClientRefusal::new(sqlstate::BAD_PASSWORD, reason, super::PASSWORD_HINT)
    }

    pub(super) async fn identity_from_token(
        &self,
        token: &Secret<String>,
    ) -> Result<VerifiedIdentity, ClientRefusal> {
        let token = self.verify_token(token).await?.map_err(|e| {
            if let TokenError::Actor(error) = e {
                return inactive_actor_refusal(error);
            }
            let hint =
                "then connect again; with a service's password, connect with user=service:NAME";
            ClientRefusal::new(sqlstate::BAD_PASSWORD, e.to_string(), hint)
        })?;

        let principal = token.principal();
        if !self.user_name_matches_principal(principal) {
            return Err(ClientRefusal::new(
                sqlstate::AUTHENTICATION,
                format!("the token belongs to {principal}, not to {:?}", self.user),
                format!("connect with user={}", principal.name()),
            ));
        }

        Ok(VerifiedIdentity::new(PresentedCredential::Token(token.into()), LoginMethod::Token))
    }

    /// Verifies a password that the client has sent as it is: a service's own if the user is `service:NAME`, and
    /// otherwise a token.
    pub(in crate::accept) async fn verify_clear_password(
        &self,
        password: &Secret<String>,
    ) -> Result<VerifiedIdentity, ClientRefusal> {
        let identity = if self
            .user
            .split_once(':')
            .is_some_and(|(kind, _)| kind == PrincipalKind::Service.as_str())
        {
            self.throttle_login(LoginFailureKind::Password).await?;
            if !self.scram_verifier()?.accepts_password(password.expose()) {
                self.record_failure(LoginFailureKind::Password);
                return Err(self.wrong_password_refusal());
            }
            VerifiedIdentity::new(
                PresentedCredential::Password(self.named_actor()?),
                LoginMethod::ClearPassword,
            )
        } else {
            self.identity_from_token(password).await?
        };

        self.record_success();
        Ok(identity)
    }
}
