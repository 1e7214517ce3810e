//! The service behind single sign-on, workload identity and SCIM. It does not depend on gRPC, so
//! other front ends can use it.
//!
//! The control plane is the OpenID Connect client. It receives ID tokens only from the provider's
//! token endpoint, so a caller cannot replay one. It stores nothing about a login in progress: the
//! caller holds that state in encrypted form, and any node can continue from it.

mod issuers;
mod jwt;
pub(crate) mod login_checks;
pub(crate) mod node_admission;
mod oidc;
mod refresh;
mod scim;
mod stored_logins;
mod user_login;

use std::sync::Arc;

use self::issuers::IssuerClients;
use self::login_checks::LoginTiming;
use self::oidc::OidcClient;
use self::stored_logins::StoredLogins;
use serde::Serialize;
use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::trust::{ProviderSettings, Trust};
use writ_control_core::{ActorName, Refusal};
use writ_model::{Actor, AuthenticationFacts, PrincipalId, ProviderName, Timestamp};
use writ_node::token::{Audience, TokenClaims};

use crate::ids::IdGenerator;
use crate::leader::{LeaderHandle, SubmitError};
use crate::pki::keys::ControlPlaneKeys;
use crate::pki::value_sealer::ValueSealer;
use crate::raft::RaftStore;

pub(crate) use self::scim::ScimError;
pub(crate) use self::user_login::{LoginFlow, LoginProgress, LoginStart};

/// The number of hexadecimal digits in the id of a login or a SCIM resource.
const ID_DIGITS: usize = 26;
/// The first word of a login's id.
const LOGIN_ID_PREFIX: &str = "login";

/// Returns true if `id` has the form of a login's id.
fn is_login_id(id: &str) -> bool {
    id.strip_prefix(LOGIN_ID_PREFIX).is_some_and(|rest| rest.len() == 1 + ID_DIGITS)
}

/// The reason that a federated login failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoginError {
    /// The login is refused. Repeating the request does not help.
    #[error("{0}")]
    Refused(String),
    /// No identity provider is configured.
    #[error(
        "single sign-on is not set up; ask an administrator for an invitation, and run `writ login --invitation`"
    )]
    NoProvider,
    /// The issuer is down, slow or misconfigured.
    #[error("{0}")]
    IssuerUnavailable(String),
    /// The control plane could not complete the login.
    #[error("{0}")]
    Internal(String),
}

impl From<Refusal> for LoginError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}

impl From<jwt::JwtError> for LoginError {
    fn from(error: jwt::JwtError) -> Self {
        Self::Refused(format!("the issuer's token is not valid: {error}"))
    }
}

impl From<SubmitError> for LoginError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Refused(refusal) => refusal.into(),
            other => Self::Internal(other.to_string()),
        }
    }
}

/// A token for the control plane, from a federated login.
pub(crate) struct LoginToken {
    pub(crate) principal: PrincipalId,
    pub(crate) token: String,
    pub(crate) expires_at: Timestamp,
}

/// Logs users and workloads in, and provisions users.
pub(crate) struct FederationService {
    leader: Arc<LeaderHandle>,
    keys: Arc<ControlPlaneKeys>,
    ids: IdGenerator,
    timing: LoginTiming,
    logins: StoredLogins,
    issuers: IssuerClients,
    /// The clients of the periodic checks. A flood of logins must not make a provider look unavailable to them.
    issuers_for_checks: IssuerClients,
}

/// Returns the purpose under which a client secret is sealed. A secret cannot be moved to another
/// issuer.
fn client_secret_sealing_purpose(settings: &ProviderSettings) -> String {
    format!("client secret {} {}", settings.issuer.url, settings.client_id)
}

impl FederationService {
    pub(crate) fn new(
        leader: Arc<LeaderHandle>,
        keys: Arc<ControlPlaneKeys>,
        ids: IdGenerator,
        store: Arc<RaftStore>,
        timing: LoginTiming,
    ) -> Self {
        let logins = StoredLogins::new(Arc::clone(&leader), Arc::clone(&keys), store);
        Self {
            leader,
            keys,
            ids,
            timing,
            logins,
            issuers: IssuerClients::default(),
            issuers_for_checks: IssuerClients::default(),
        }
    }

    /// Encrypts the client secret for a provider's settings.
    pub(crate) fn seal_client_secret(
        &self,
        settings: &ProviderSettings,
        secret: &str,
    ) -> Result<String, LoginError> {
        let state = self.leader.state();
        let federation = &state.credentials.federation;
        let known = federation
            .providers
            .values()
            .flat_map(|it| &it.settings.sealed_client_secret)
            .chain(state.proposed_secrets());
        let sealed = self.keys.current_key_set().stored_values.seal_or_reuse(
            &client_secret_sealing_purpose(settings),
            &secret,
            known,
        );
        sealed.map_err(|_| LoginError::Internal("could not encrypt a secret".to_owned()))
    }

    /// Downloads the metadata of a new trust's issuer, so that a mistyped URL is reported at once.
    /// Call this only for an administrator.
    pub(crate) async fn probe_issuer_metadata(&self, trust: &Trust) -> Result<(), LoginError> {
        let issuer = match trust {
            Trust::Provider { settings, .. } => &settings.issuer,
            Trust::Workload { rule, .. } => &rule.issuer,
            Trust::Mapping { .. } | Trust::Link { .. } | Trust::ScimToken { .. } => return Ok(()),
        };
        self.issuers.get_or_create(issuer)?.metadata().await.map(drop)
    }

    /// Exchanges a platform's JWT for a token of the service that its workload rule names.
    pub(crate) async fn log_in_workload(&self, jwt: &str) -> Result<LoginToken, LoginError> {
        self.record_if_login_refused("workload identity", self.exchange_workload_jwt(jwt).await)
            .await
    }

    async fn exchange_workload_jwt(&self, jwt: &str) -> Result<LoginToken, LoginError> {
        let state = self.leader.state();
        // Only the issuer of a matching rule is contacted, never a URL from the token.
        let (name, rule) =
            state.credentials.federation.match_workload_rule(&jwt::unverified_claims(jwt)?)?;
        let issuer = self.issuers.get_or_create(&rule.issuer)?;
        let claims = issuer.verify_token(jwt, &rule.audience, self.leader.now()).await?;
        let login = self.new_retry_stable_id(LOGIN_ID_PREFIX);
        let rule_name = name.clone();
        let command =
            FederationCommand::LogInWorkload { rule: rule_name, claims, login: login.clone() };
        self.submit(command).await?;
        // The earlier state's token generation makes the token invalid if the rule has changed.
        let actor = state.resolve_actor_chain(&rule.service).map_err(Refusal::from)?;
        self.sign_login_token(&actor, login, AuthenticationFacts::default())
    }

    async fn oidc_client(
        &self,
        name: &ProviderName,
        issuers: &IssuerClients,
    ) -> Result<OidcClient, LoginError> {
        let provider = self.leader.state().credentials.federation.provider(name)?.clone();
        let settings = &provider.settings;
        let open = |sealed: &String| {
            self.keys
                .current_key_set()
                .stored_values
                .open(&client_secret_sealing_purpose(settings), sealed)
                .ok_or_else(|| {
                    LoginError::Internal(format!(
                        "the client secret of {name} cannot be decrypted; add the provider again"
                    ))
                })
        };
        let secret = settings.sealed_client_secret.as_ref().map(open).transpose()?;
        let issuer = issuers.get_or_create(&settings.issuer)?;
        OidcClient::discover(provider, issuer, secret).await
    }

    /// Returns a new id that is the same for each attempt of a retried request.
    fn new_retry_stable_id(&self, prefix: &str) -> String {
        self.keys
            .derive_retry_stable_secret(prefix, &self.ids)
            .chars()
            .take(prefix.len() + 1 + ID_DIGITS)
            .collect()
    }

    async fn submit(&self, command: FederationCommand) -> Result<(), LoginError> {
        self.leader.submit(ActorName::System, command.into()).await?;
        Ok(())
    }

    /// Encrypts login state that the client holds.
    fn encrypt_login_state(
        &self,
        purpose: &str,
        value: &impl Serialize,
    ) -> Result<String, LoginError> {
        encrypt_with_sealer(&self.keys.current_key_set().client_values, purpose, value)
    }

    fn sign_login_token(
        &self,
        actor: &Actor,
        login: String,
        authentication: AuthenticationFacts,
    ) -> Result<LoginToken, LoginError> {
        let now = self.leader.now();
        let expires_at = now.plus(self.timing.token_valid);
        let claims = TokenClaims {
            authentication: Some(authentication),
            ..TokenClaims::new(actor, None, Audience::ControlPlane, now, expires_at, login)
        };
        let key = &self.keys.current_key_set().current.token;
        let token = crate::pki::tokens::sign_claims(key, &claims, self.leader.state().epoch)
            .map_err(|error| LoginError::Internal(error.to_string()))?;
        Ok(LoginToken { principal: claims.sub, token, expires_at })
    }

    /// Logs a failed login, and passes the result on. `via` must not be chosen by the caller,
    /// because each value has its own rate limit.
    async fn record_if_login_refused<T>(
        &self,
        via: &str,
        result: Result<T, LoginError>,
    ) -> Result<T, LoginError> {
        if let Err(error) = &result {
            self.record_refused_login(via, &error.to_string()).await;
        }
        result
    }

    async fn record_refused_login(&self, via: &str, reason: &str) {
        self.leader.record_anonymous_refusal(format!("log in with {via}"), reason).await;
    }
}

fn encrypt_with_sealer(
    sealer: &ValueSealer,
    purpose: &str,
    value: &impl Serialize,
) -> Result<String, LoginError> {
    let failed = |_| LoginError::Internal("could not encrypt a secret".to_owned());
    sealer.seal(purpose, value).map_err(failed)
}
