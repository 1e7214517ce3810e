//! Refreshes a user's login. Each refresh asks the provider, so that its decisions about the user reach Writ.
//!
//! The control plane keeps the provider's refresh token. The client's refresh token only names the login (ADR 37).

use std::sync::Arc;

use oauth2::{RefreshToken, TokenResponse};
use serde::{Deserialize, Serialize};
use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::claims::Claims;
use writ_model::{Actor, AuthenticationFacts, DurationMs, ProviderName};

use super::oidc::{OidcClient, ProviderTokens};
use super::stored_logins::StoredLogin;
use super::{FederationService, LoginError, LoginProgress};

/// The purpose under which a [`RefreshGrant`] is sealed.
const GRANT_SEALING_PURPOSE: &str = "refresh token";
/// The maximum lifetime of a login, however long the provider would allow.
const LOGIN_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);
/// The longest that a renewal waits for others of the same login.
const RENEWAL_QUEUE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
/// The name under which the log records a refresh token that Writ cannot decrypt.
const UNKNOWN_TOKEN_LABEL: &str = "an unknown refresh token";

/// The contents of Writ's refresh token.
#[derive(Serialize, Deserialize)]
struct RefreshGrant {
    login: String,
    /// The name under which the log records a refusal after the login is forgotten.
    label: String,
    /// The number of renewals before this token. An old number reveals that the token was copied.
    serial: u64,
}

/// The provider's answer about a login that goes on.
pub(super) enum ProviderAnswer {
    /// The provider still accepts the user.
    Confirmed,
    /// The provider gave no usable answer, for this reason.
    Missing(String),
}

/// A user's account at an identity provider.
pub(super) struct ProviderAccount {
    /// The provider through which the user logged in.
    pub(super) provider: ProviderName,
    /// The issuer of the ID token.
    pub(super) issuer: String,
    /// The subject of the ID token.
    pub(super) subject: String,
}

fn login_ended_error() -> LoginError {
    LoginError::Refused("your login has ended or was revoked; run `writ login`".to_owned())
}

impl FederationService {
    /// Stores a new login. Returns its refresh token, or `None` if the provider issued none.
    pub(super) async fn store_new_login(
        &self,
        account: ProviderAccount,
        actor: &Actor,
        id: &str,
        authentication: &AuthenticationFacts,
        tokens: &ProviderTokens,
    ) -> Result<Option<String>, LoginError> {
        let ProviderAccount { provider, issuer, subject } = account;
        let now = self.leader.now();
        let login = StoredLogin {
            id: id.to_owned(),
            provider,
            issuer,
            subject,
            principal: actor.principal.id.clone(),
            generation: actor.token_generation(),
            authentication: authentication.clone(),
            expires_at: now.plus(LOGIN_LIFETIME_MAX),
            epoch: self.leader.state().epoch,
            provider_token: tokens.refresh_token().cloned(),
            was_interrupted: false,
            confirmed_at: now,
            renewed_at: now,
            serial: 0,
        };
        self.logins.save(&login).await?;

        login.provider_token.is_some().then(|| self.seal_grant(&login)).transpose()
    }

    fn seal_grant(&self, login: &StoredLogin) -> Result<String, LoginError> {
        let grant =
            RefreshGrant { login: login.id.clone(), label: login.label(), serial: login.serial };
        self.encrypt_login_state(GRANT_SEALING_PURPOSE, &grant)
    }

    fn open_grant(&self, refresh_token: &str) -> Result<RefreshGrant, LoginError> {
        let keys = self.keys.current_key_set();
        keys.client_values.open(GRANT_SEALING_PURPOSE, refresh_token).ok_or_else(login_ended_error)
    }

    /// Exchanges a refresh token for new tokens, if the provider still accepts the user, or if the provider is unavailable
    /// and the grace period is not over. After that period, the result is `Interrupted`.
    ///
    /// If the provider refuses, the login is ended, which revokes its tokens.
    pub(crate) async fn refresh(
        self: &Arc<Self>,
        refresh_token: &str,
    ) -> Result<LoginProgress, LoginError> {
        let service = Arc::clone(self);
        let refresh_token = refresh_token.to_owned();

        // A client that disconnects must not make the control plane lose the provider's new token.
        let renewal = tokio::spawn(async move { service.renew(refresh_token).await });
        renewal.await.map_err(|error| LoginError::Internal(error.to_string()))?
    }

    async fn renew(&self, refresh_token: String) -> Result<LoginProgress, LoginError> {
        let grant = self.open_grant(&refresh_token);
        let grant = self.record_if_login_refused(UNKNOWN_TOKEN_LABEL, grant).await?;

        // A long queue of renewals would keep the periodic check of this login waiting.
        let lock =
            tokio::time::timeout(RENEWAL_QUEUE_TIMEOUT, self.logins.lock(&grant.login)).await;
        let _lock =
            lock.map_err(|_| LoginError::Internal("this login is busy; try again".to_owned()))?;
        let login = self.logins.find(&grant.login)?.ok_or_else(login_ended_error);
        let mut login = self.record_if_login_refused(&grant.label, login).await?;

        // The previous token still works, because the reply with its successor may have been lost.
        let serial = grant.serial.saturating_add(1);
        if serial < login.serial {
            let reason = "this login was copied, and has ended for both copies; run `writ login`";
            return Err(self.end_login(&login, reason).await);
        }

        let client = self.reachable_client(&login.provider, &login.issuer, &self.issuers).await;
        if let ProviderAnswer::Missing(problem) = self.check_login(&mut login, &client).await? {
            self.record_refused_login(&login.label(), &problem).await;
            if self.leader.now() >= self.timing.end_of_grace(&login) {
                return Ok(LoginProgress::Interrupted { refresh_token, problem });
            }
        }

        login.serial = serial;
        login.renewed_at = self.leader.now();
        self.logins.save(&login).await?;

        let actor = self.leader.state().resolve_actor_chain(&login.principal).ok();
        let actor = actor.filter(|actor| actor.token_generation() == login.generation);
        let actor = actor.ok_or_else(login_ended_error)?;
        let token =
            self.sign_login_token(&actor, login.id.clone(), login.authentication.clone())?;
        Ok(LoginProgress::Done { token, refresh_token: Some(self.seal_grant(&login)?) })
    }

    /// Revokes all tokens of a login, and ends its sessions.
    pub(crate) async fn log_out(&self, refresh_token: &str) -> Result<(), LoginError> {
        self.revoke_login(self.open_grant(refresh_token)?.login).await
    }

    /// Revokes a login and forgets it. If only the first step succeeds, the next round of checks makes the second.
    pub(super) async fn revoke_login(&self, login: String) -> Result<(), LoginError> {
        self.submit(FederationCommand::EndLogin { login: login.clone() }).await?;
        self.logins.remove(vec![login]).await
    }

    /// Ends `login` with its sessions, and records `reason`. Returns the error for its client.
    pub(super) async fn end_login(&self, login: &StoredLogin, reason: &str) -> LoginError {
        self.record_refused_login(&login.label(), reason).await;
        match self.revoke_login(login.id.clone()).await {
            Ok(()) => LoginError::Refused(reason.to_owned()),
            Err(error) => error,
        }
    }

    /// Returns the client of a provider that has just answered a request.
    ///
    /// A stalled provider may use up a refresh token after the request has timed out, so it must not be sent one.
    pub(super) async fn reachable_client(
        &self,
        provider: &ProviderName,
        issuer: &str,
        issuers: &super::issuers::IssuerClients,
    ) -> Result<OidcClient, LoginError> {
        let client = self.client_for_issuer(provider, issuer, issuers).await?;
        client.check_reachable().await?;
        Ok(client)
    }

    /// Asks the provider about `login`, whose lock the caller holds, and stores what has changed. A refusal ends the login.
    pub(super) async fn check_login(
        &self,
        login: &mut StoredLogin,
        client: &Result<OidcClient, LoginError>,
    ) -> Result<ProviderAnswer, LoginError> {
        let state = self.leader.state();
        if login.is_revoked(&state) {
            self.record_refused_login(&login.label(), &login_ended_error().to_string()).await;
            return Err(login_ended_error());
        }
        if login.has_expired(&state, self.leader.now()) {
            return Err(self.end_login(login, &login_ended_error().to_string()).await);
        }

        // After an interrupted request, the provider may refuse only because that request used up its token. Such a
        // refusal must not end sessions while a token from the last confirmation is valid.
        let is_refusal_doubtful = login.was_interrupted
            && self.leader.now() < login.confirmed_at.plus(self.timing.token_valid);

        let result = match (client, login.provider_token.clone()) {
            (Err(error), _) => Err(error.clone()),
            (Ok(_), None) => Err(LoginError::IssuerUnavailable(format!(
                "{} issued no refresh token; enable refresh tokens there, or set up SCIM",
                login.provider
            ))),
            (Ok(client), Some(token)) => {
                let result = self.refresh_at_provider(client, login, &token).await;
                // The provider may have replaced its refresh token before a later step failed.
                self.logins.save(login).await?;
                result
            }
        };

        match result {
            Ok(()) => Ok(ProviderAnswer::Confirmed),
            Err(LoginError::IssuerUnavailable(problem)) => Ok(ProviderAnswer::Missing(problem)),
            Err(LoginError::Refused(problem)) if is_refusal_doubtful => {
                Ok(ProviderAnswer::Missing(problem))
            }
            Err(LoginError::Refused(reason)) => Err(self.end_login(login, &reason).await),
            Err(error @ (LoginError::NoProvider | LoginError::Internal(_))) => Err(error),
        }
    }

    async fn refresh_at_provider(
        &self,
        client: &OidcClient,
        login: &mut StoredLogin,
        token: &RefreshToken,
    ) -> Result<(), LoginError> {
        let tokens = client.refresh(token).await.inspect_err(|error| {
            login.was_interrupted |= matches!(error, LoginError::IssuerUnavailable(_));
        })?;
        login.was_interrupted = false;
        if let Some(rotated) = tokens.refresh_token() {
            login.provider_token = Some(rotated.clone());
        }

        let claims = self.refreshed_claims(client, login, &tokens).await?;
        let actor = self.upsert_user(&login.provider, client, claims, &tokens, None).await?;
        if actor.principal.id != login.principal || actor.token_generation() != login.generation {
            return Err(login_ended_error());
        }

        login.confirmed_at = self.leader.now();
        Ok(())
    }

    async fn refreshed_claims(
        &self,
        client: &OidcClient,
        login: &StoredLogin,
        tokens: &ProviderTokens,
    ) -> Result<Claims, LoginError> {
        match client.verified_id_token_claims(tokens, self.leader.now()).await? {
            Some(claims) if claims.subject()? == login.subject => Ok(claims),
            Some(_) => Err(LoginError::Refused("the new ID token is for another user".to_owned())),
            // A refresh need not return an ID token. The other claims then come from UserInfo.
            None => {
                let known = [("iss", &login.issuer), ("sub", &login.subject)];
                let known = known.map(|(claim, value)| (claim.to_owned(), value.clone().into()));
                Ok(Claims(known.into_iter().collect()))
            }
        }
    }
}
