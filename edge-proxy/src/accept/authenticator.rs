//! Verifies a token or a password and throttles failures, whichever protocol the client speaks.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use writ_enforcement::login::LoginMethod;
use writ_enforcement::login::passwords::ScramVerifier;
use writ_enforcement::login::throttle::{
    LoginFailureKind, LoginThrottle, LoginVerdict, THROTTLE_DELAY,
};
use writ_model::config::{ActorError, EdgeConfig};
use writ_model::password::KEY_BYTES;
use writ_model::{Actor, PrincipalId, PrincipalKind, Secret, sqlstate};
use writ_node::Clock;
use writ_node::token::{Audience, SignatureCache, TokenError, TokenVerifier, VerifiedToken};

use crate::identity::CurrentConfigFn;
use crate::identity::verified::{PresentedCredential, VerifiedIdentity};
use crate::login::RandomSource;
use crate::refusal::{ClientRefusal, no_config_refusal};
use crate::telemetry::metrics::EdgeMetrics;

/// The hint after a wrong password.
pub(crate) const PASSWORD_HINT: &str = "check the service's name and password; an administrator can list passwords with `writ \
    identities password list`; with a token, connect with user=NAME, without `service:`";

/// Authenticates clients and throttles repeated failures.
pub struct Authenticator {
    pub(crate) clock: Clock,
    pub(crate) random: RandomSource,
    pub(crate) metrics: Arc<EdgeMetrics>,
    throttle: Mutex<LoginThrottle>,
    /// Fallback key for the mock SCRAM salts of unknown users. It is used only while no principal
    /// has a password, when comparing edges reveals nothing.
    mock_salt_key: Secret<[u8; KEY_BYTES]>,
    /// An MCP client presents its token with every request.
    signatures: SignatureCache,
    /// The time that a client has to authenticate.
    pub(crate) timeout: std::time::Duration,
}

impl Authenticator {
    /// Creates an authenticator with no recorded failures.
    #[must_use]
    pub fn new(
        clock: Clock,
        random: RandomSource,
        metrics: Arc<EdgeMetrics>,
        timeout: std::time::Duration,
    ) -> Self {
        // Unknown users get a fake SCRAM salt. This key derives it if the configuration has none.
        let mut mock_salt_key = [0; KEY_BYTES];
        random(&mut mock_salt_key);

        // The throttle hashes its keys with a secret random seed.
        let random_u64 = || {
            let mut bytes = [0; 8];
            random(&mut bytes);
            u64::from_ne_bytes(bytes)
        };
        let seed = [random_u64(), random_u64(), random_u64(), random_u64()];
        let throttle = Mutex::new(LoginThrottle::new(seed));

        let mock_salt_key = Secret::new(mock_salt_key);
        Self {
            clock,
            random,
            metrics,
            throttle,
            mock_salt_key,
            signatures: SignatureCache::default(),
            timeout,
        }
    }

    /// Verifies a token for this edge's environment.
    pub(crate) fn verify_token(
        &self,
        config: &EdgeConfig,
        token: &str,
    ) -> Result<VerifiedToken, TokenError> {
        // Without an environment, there is no audience that a token could match.
        let environment = config.environment.as_ref().map(|e| e.name.clone());
        let asked = Audience::Edge(environment.ok_or(TokenError::Signature)?);
        TokenVerifier::from(config).verify_cached(token, &asked, (self.clock)(), &self.signatures)
    }
}

/// One client's attempt to log in.
pub(crate) struct LoginAttempt<'a> {
    pub(crate) authenticator: &'a Authenticator,
    /// The user name that the client sent.
    pub(crate) user: &'a str,
    pub(crate) current_config: CurrentConfigFn<'a>,
    /// The client's IP address.
    pub(crate) address: IpAddr,
}

impl LoginAttempt<'_> {
    pub(crate) fn config(&self) -> Result<Arc<EdgeConfig>, ClientRefusal> {
        (self.current_config)().ok_or_else(no_config_refusal)
    }

    /// Verifies a token. Every login with a token goes through this function.
    pub(crate) async fn verify_token(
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

    /// Delays or refuses a login attempt after too many recent failures.
    ///
    /// For a password, call this right before verifying it, so that few concurrent guesses are
    /// verified before the first failures are counted. A token cannot be guessed, so call this only
    /// after one has been found invalid.
    pub(crate) async fn throttle_login(&self, kind: LoginFailureKind) -> Result<(), ClientRefusal> {
        let current_verdict = || {
            self.authenticator.throttle.lock().decide_login_attempt(
                self.user,
                self.address,
                (self.authenticator.clock)(),
            )
        };

        // A password attempt is slowed down after repeated failures. A token is not, because it has
        // already been found invalid.
        let is_token = kind == LoginFailureKind::Token;
        let must_delay = !is_token
            && matches!(current_verdict(), LoginVerdict::Wait(_) | LoginVerdict::RefuseIfWrong(_));
        if must_delay {
            tokio::time::sleep(Duration::from_millis(THROTTLE_DELAY.0)).await;
        }

        // Concurrent attempts may have failed during the delay, so the verdict is read again.
        let retry_after = match current_verdict() {
            LoginVerdict::Refuse(retry_after) => retry_after,
            // The failures on this network may be another client's, so only a wrong credential is
            // refused. A token is known to be wrong here, but a password has yet to be verified.
            LoginVerdict::RefuseIfWrong(retry_after) if is_token => retry_after,
            LoginVerdict::Go | LoginVerdict::Wait(_) | LoginVerdict::RefuseIfWrong(_) => {
                return Ok(());
            }
        };

        self.authenticator.metrics.logins_limited.add(1);
        Err(ClientRefusal::new(
            sqlstate::AUTHENTICATION,
            "too many logins failed from this address",
            format!("check your credentials and try again in {} s", retry_after.0.div_ceil(1_000)),
        ))
    }

    pub(crate) fn record_failure(&self, what: LoginFailureKind) {
        let now = (self.authenticator.clock)();
        self.authenticator.metrics.logins_failed.add(1);
        self.authenticator.throttle.lock().record_failure(what, self.user, self.address, now);
    }

    pub(crate) fn user_name_matches_principal(&self, principal: &PrincipalId) -> bool {
        self.user == principal.name() || self.user == principal.to_string()
    }

    /// Returns the SCRAM verifier for the user name, or a mock verifier if the user has no
    /// password.
    pub(crate) fn scram_verifier(&self) -> Result<ScramVerifier, ClientRefusal> {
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
    pub(crate) fn record_success(&self) {
        let now = (self.authenticator.clock)();
        self.authenticator.throttle.lock().record_success(self.user, self.address, now);
    }

    /// Returns the principal whose password was verified.
    pub(crate) fn named_actor(&self) -> Result<Actor, ClientRefusal> {
        // Only a valid principal id can have a password, so parsing succeeds.
        let id = self.user.parse::<PrincipalId>().map_err(|_| self.wrong_password_refusal())?;
        self.config()?.actor(&id).map_err(inactive_actor_refusal)
    }

    fn wrong_password_refusal(&self) -> ClientRefusal {
        let reason = format!("password authentication failed for user {:?}", self.user);
        ClientRefusal::new(sqlstate::BAD_PASSWORD, reason, PASSWORD_HINT)
    }

    pub(crate) async fn identity_from_token(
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

    /// Verifies a password that the client has sent in clear text. It is a service's own password
    /// if the user is `service:NAME`, and otherwise a token.
    pub(crate) async fn verify_clear_password(
        &self,
        password: &Secret<String>,
    ) -> Result<VerifiedIdentity, ClientRefusal> {
        let is_service = self
            .user
            .split_once(':')
            .is_some_and(|(kind, _)| kind == PrincipalKind::Service.as_str());

        let identity = if is_service {
            // A password can be guessed, so the attempt is throttled before it is verified.
            self.throttle_login(LoginFailureKind::Password).await?;
            let verifier = self.scram_verifier()?;
            if !verifier.accepts_password(password.expose()) {
                self.record_failure(LoginFailureKind::Password);
                return Err(self.wrong_password_refusal());
            }

            let actor = self.named_actor()?;
            VerifiedIdentity::new(PresentedCredential::Password(actor), LoginMethod::ClearPassword)
        } else {
            self.identity_from_token(password).await?
        };

        self.record_success();
        Ok(identity)
    }
}

pub(crate) fn authentication_timeout_refusal() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::AUTHENTICATION,
        "authentication timed out",
        "connect again, and have the token or password ready",
    )
}

/// Returns the error for a principal that is authenticated but is not allowed to act.
// The error is made here, and has no other use.
#[allow(clippy::needless_pass_by_value)]
pub(crate) fn inactive_actor_refusal(error: ActorError) -> ClientRefusal {
    ClientRefusal::new(sqlstate::REFUSED, error.to_string(), "ask an administrator")
}

// The error is the connection's own, and says nothing that the client could still read.
#[allow(clippy::needless_pass_by_value)]
pub(crate) fn disconnected_refusal(_: io::Error) -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::AUTHENTICATION,
        "the connection closed during authentication",
        "connect again; see the client's error message for the cause",
    )
}
