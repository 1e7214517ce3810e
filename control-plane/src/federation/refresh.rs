//! Refreshes a user's login. Each refresh asks the provider, so that its decisions about the user
//! reach Writ within one token lifetime.

use oauth2::{RefreshToken, TokenResponse};
use serde::{Deserialize, Serialize};
use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::claims::Claims;
use writ_model::config::PrincipalLookup;
use writ_model::{
    Actor, AuthenticationFacts, DurationMs, Epoch, PrincipalId, ProviderName, Timestamp,
};

use super::oidc::{OidcClient, ProviderTokens};
use super::{FederationService, LoginError, LoginProgress, LoginToken};

/// The purpose under which a [`RefreshGrant`] is sealed.
const GRANT_SEALING_PURPOSE: &str = "refresh token";
/// The maximum lifetime of a login, however long the provider would allow.
const LOGIN_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);

/// The contents of Writ's refresh token. The provider's own refresh token never leaves the control
/// plane unencrypted.
#[derive(Serialize, Deserialize)]
struct RefreshGrant {
    provider: ProviderName,
    issuer: String,
    subject: String,
    principal: PrincipalId,
    /// The user's token generation at the login. Revoking all tokens also ends this grant (C6).
    generation: u64,
    login: String,
    /// The facts of the original login. A refresh is not an authentication.
    authentication: AuthenticationFacts,
    expires_at: Timestamp,
    /// The epoch at the login. A later step back of the clock ends the grant (ADR 35).
    epoch: Epoch,
    provider_token: RefreshToken,
    /// The expiry time of the newest token of this login.
    token_expires_at: Timestamp,
    /// True if a refresh has failed for a temporary reason since that token was issued.
    was_interrupted: bool,
}

impl RefreshGrant {
    /// Returns true if a refusal at `now` ends the login.
    ///
    /// A slow provider may have used up its refresh token in a request that timed out, and then
    /// refuses the next one. That must not end sessions before their token expires.
    fn should_refusal_end_login(&self, now: Timestamp) -> bool {
        !self.was_interrupted || self.token_expires_at <= now
    }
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
    /// Returns the refresh token for a new login, or `None` if the provider issued none.
    pub(super) fn issue_initial_refresh_token(
        &self,
        account: ProviderAccount,
        actor: &Actor,
        login: &str,
        authentication: &AuthenticationFacts,
        tokens: &ProviderTokens,
    ) -> Result<Option<String>, LoginError> {
        let Some(provider_token) = tokens.refresh_token().cloned() else { return Ok(None) };

        // Writ's refresh token is an encrypted record of the login. It includes the provider's
        // refresh token, which must not leave the control plane unencrypted.
        let ProviderAccount { provider, issuer, subject } = account;
        let grant = RefreshGrant {
            provider,
            issuer,
            subject,
            principal: actor.principal.id.clone(),
            generation: actor.token_generation(),
            login: login.to_owned(),
            authentication: authentication.clone(),
            expires_at: self.leader.now().plus(LOGIN_LIFETIME_MAX),
            epoch: self.leader.state().epoch,
            provider_token,
            token_expires_at: self.leader.now().plus(self.token_valid),
            was_interrupted: false,
        };
        self.encrypt_login_state(GRANT_SEALING_PURPOSE, &grant).map(Some)
    }

    /// Exchanges a refresh token for a new Writ token, if the identity provider still accepts the
    /// user. The refresh token is an encrypted `RefreshGrant`, which describes the login.
    ///
    /// Returns `Done` with the new tokens, or `Interrupted` with a refresh token for another
    /// attempt if the failure may be temporary. If the provider definitely refuses, the login is
    /// ended, which revokes its tokens, and the refusal is returned.
    pub(crate) async fn refresh(&self, refresh_token: &str) -> Result<LoginProgress, LoginError> {
        let opened =
            self.keys.current_key_set().client_values.open(GRANT_SEALING_PURPOSE, refresh_token);
        let opened = opened.ok_or_else(login_ended_error);
        let mut grant: RefreshGrant =
            self.record_if_login_refused("an unknown refresh token", opened).await?;

        // The login has ended if it was revoked, if the user is disabled, or if all of the user's
        // tokens were revoked, which changes their generation.
        let state = self.leader.state();
        let login_label = format!("{} as {}", grant.provider, grant.principal);
        let generation =
            state.resolve_actor_chain(&grant.principal).map(|actor| actor.token_generation());
        if generation != Ok(grant.generation) || state.is_revoked(&grant.login) {
            return self.record_if_login_refused(&login_label, Err(login_ended_error())).await;
        }

        // Ask the provider whether the user may still log in.
        let renewed = self.refresh_at_provider(&mut grant).await;
        let renewed = self.record_if_login_refused(&login_label, renewed).await;
        match renewed {
            Ok(token) => {
                grant.token_expires_at = token.expires_at;
                grant.was_interrupted = false;
                let refresh_token = self.encrypt_login_state(GRANT_SEALING_PURPOSE, &grant)?;
                Ok(LoginProgress::Done { token, refresh_token: Some(refresh_token) })
            }
            // After an interrupted attempt, the provider may refuse only because that attempt used
            // up its token. Such a refusal counts as temporary until Writ's token expires.
            Err(refused @ LoginError::Refused(_))
                if grant.should_refusal_end_login(self.leader.now()) =>
            {
                let end = FederationCommand::EndLogin { login: grant.login, usable_until: None };
                self.submit(end).await?;
                Err(refused)
            }
            // The failure may be temporary, so the client gets a refresh token to try again with.
            Err(temporary) => {
                grant.was_interrupted = true;
                // The provider may have replaced its refresh token before a later step failed.
                let refresh_token = self.encrypt_login_state(GRANT_SEALING_PURPOSE, &grant)?;
                Ok(LoginProgress::Interrupted { refresh_token, problem: temporary.to_string() })
            }
        }
    }

    /// Revokes all tokens of a login, and ends its sessions.
    pub(crate) async fn log_out(&self, refresh_token: &str) -> Result<(), LoginError> {
        let grant: RefreshGrant = self
            .keys
            .current_key_set()
            .client_values
            .open(GRANT_SEALING_PURPOSE, refresh_token)
            .ok_or_else(login_ended_error)?;
        let login = grant.login;
        let usable_until = Some(grant.expires_at);
        self.submit(FederationCommand::EndLogin { login, usable_until }).await
    }

    async fn refresh_at_provider(
        &self,
        grant: &mut RefreshGrant,
    ) -> Result<LoginToken, LoginError> {
        let latest_set_back = self.leader.state().log.clock.set_backs.last().copied();
        let predates_set_back = latest_set_back.is_some_and(|step| step.epoch > grant.epoch);
        if predates_set_back || grant.expires_at <= self.leader.now() {
            return Err(login_ended_error());
        }
        let client = self.client_for_issuer(&grant.provider, &grant.issuer).await?;
        let tokens = client.refresh(&grant.provider_token).await?;
        if let Some(rotated) = tokens.refresh_token() {
            grant.provider_token = rotated.clone();
        }
        let claims = self.refreshed_claims(&client, grant, &tokens).await?;
        let actor = self.upsert_user(&grant.provider, &client, claims, &tokens, None).await?;
        if actor.principal.id != grant.principal || actor.token_generation() != grant.generation {
            return Err(login_ended_error());
        }
        self.sign_login_token(&actor, grant.login.clone(), grant.authentication.clone())
    }

    async fn refreshed_claims(
        &self,
        client: &OidcClient,
        grant: &RefreshGrant,
        tokens: &ProviderTokens,
    ) -> Result<Claims, LoginError> {
        match client.verified_id_token_claims(tokens, self.leader.now()).await? {
            Some(claims) if claims.subject()? == grant.subject => Ok(claims),
            Some(_) => Err(LoginError::Refused("the new ID token is for another user".to_owned())),
            // A refresh need not return an ID token. The other claims then come from UserInfo.
            None => {
                let known = [("iss", &grant.issuer), ("sub", &grant.subject)];
                let known = known.map(|(claim, value)| (claim.to_owned(), value.clone().into()));
                Ok(Claims(known.into_iter().collect()))
            }
        }
    }
}
