//! A user's login through the browser or the device flow.

use oauth2::{RedirectUrl, StandardDeviceAuthorizationResponse};
use serde::{Deserialize, Serialize};
use writ_control_core::Refusal;
use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::claims::Claims;
use writ_model::{Actor, DurationMs, PrincipalId, ProviderName, Timestamp};

use super::oidc::{BrowserFlow, DevicePoll, OidcClient, ProviderTokens};
use super::refresh::ProviderAccount;
use super::{FederationService, LOGIN_ID_PREFIX, LoginError, LoginToken};

/// The purpose under which a [`LoginAttempt`] is sealed.
const ATTEMPT_SEALING_PURPOSE: &str = "login attempt";
/// The time that a user has to complete a login.
const ATTEMPT_LIFETIME: DurationMs = DurationMs::from_seconds(15 * 60);

/// The amount by which the provider's clock may be behind in a fresh login, in seconds.
const FRESH_LOGIN_SKEW_SECONDS_MAX: i64 = 2;

/// The way in which a user authenticates at the provider.
#[derive(Debug, Clone)]
pub(crate) enum LoginFlow {
    /// A browser, which is then redirected to this URI. The caller must not be free to choose it.
    /// With `fresh`, the provider authenticates the user again.
    Browser { redirect: String, fresh: bool },
    /// A browser on any device.
    Device,
}

/// The instructions for a user who has started a login.
#[derive(Default)]
pub(crate) struct LoginStart {
    /// The encrypted state to pass to [`FederationService::finish`].
    pub(crate) attempt: String,
    /// The page to open.
    pub(crate) url: String,
    /// The `state` parameter that the redirect must have. Empty for the device flow.
    pub(crate) state: String,
    /// The code to confirm on that page. Empty for the browser flow.
    pub(crate) user_code: String,
    /// The time between polls of the device flow, in seconds.
    pub(crate) interval_seconds: u32,
}

/// The result of finishing or refreshing a login.
pub(crate) enum LoginProgress {
    /// The user is logged in. There is no refresh token if the provider issued none.
    Done { token: LoginToken, refresh_token: Option<String> },
    /// The user has not approved the device code yet.
    Pending { slow_down: bool },
    /// A refresh failed for a temporary reason. The refresh token stays valid.
    Interrupted { refresh_token: String, problem: String },
}

/// A login in progress.
#[derive(Serialize, Deserialize)]
struct LoginAttempt {
    provider: ProviderName,
    /// The provider's issuer when the login began. Its secrets are never sent to another one.
    issuer: String,
    expires_at: Timestamp,
    /// For a fresh login, the earliest acceptable `auth_time`, in seconds since the Unix epoch.
    authenticated_after: Option<i64>,
    flow: FlowState,
}

#[derive(Serialize, Deserialize)]
enum FlowState {
    Browser(BrowserFlow),
    Device(StandardDeviceAuthorizationResponse),
}

impl FederationService {
    /// Starts a login at `provider`, or at the only provider if it is `None`.
    pub(crate) async fn start(
        &self,
        provider: Option<ProviderName>,
        flow: LoginFlow,
    ) -> Result<LoginStart, LoginError> {
        let (provider, issuer) = self.choose_provider(provider)?;
        let is_fresh = matches!(flow, LoginFlow::Browser { fresh: true, .. });
        let authenticated_after =
            is_fresh.then(|| self.leader.now().seconds() - FRESH_LOGIN_SKEW_SECONDS_MAX);
        let started =
            self.record_if_login_refused(provider.as_str(), self.start_flow(&provider, flow).await);
        let (start, flow) = started.await?;
        let expires_at = self.leader.now().plus(ATTEMPT_LIFETIME);
        let attempt = self.encrypt_login_state(
            ATTEMPT_SEALING_PURPOSE,
            &LoginAttempt { provider, issuer, expires_at, authenticated_after, flow },
        )?;
        Ok(LoginStart { attempt, ..start })
    }

    /// Returns the name and the issuer of the provider to log in with.
    fn choose_provider(
        &self,
        wanted: Option<ProviderName>,
    ) -> Result<(ProviderName, String), LoginError> {
        let state = self.leader.state();
        let providers = &state.credentials.federation.providers;
        let only = if providers.size() == 1 { providers.keys().next() } else { None };
        if let Some(name) = wanted.or_else(|| only.cloned())
            && let Some(provider) = providers.get(&name)
        {
            return Ok((name, provider.settings.issuer.url.clone()));
        }
        let names: Vec<&str> = providers.keys().map(ProviderName::as_str).collect();
        if names.is_empty() {
            return Err(LoginError::NoProvider);
        }
        let names = names.join(", ");
        Err(LoginError::Refused(format!("choose an identity provider with --provider: {names}")))
    }

    /// Starts a login at `provider`. Returns what the user needs to continue, and the state that is
    /// needed to complete the login.
    async fn start_flow(
        &self,
        provider: &ProviderName,
        flow: LoginFlow,
    ) -> Result<(LoginStart, FlowState), LoginError> {
        let client = self.oidc_client(provider, &self.issuers).await?;

        match flow {
            LoginFlow::Device => {
                let device = client.start_device_flow().await?;

                // The complete URL includes the user code, so the user need not type it.
                let url = match device.verification_uri_complete() {
                    Some(complete_url) => complete_url.secret().clone(),
                    None => device.verification_uri().to_string(),
                };
                let start = LoginStart {
                    url,
                    user_code: device.user_code().secret().clone(),
                    interval_seconds: u32::try_from(device.interval().as_secs())
                        .unwrap_or(u32::MAX),
                    ..LoginStart::default()
                };
                Ok((start, FlowState::Device(device)))
            }
            LoginFlow::Browser { redirect, fresh } => {
                let redirect = RedirectUrl::new(redirect)
                    .map_err(|error| LoginError::Internal(error.to_string()))?;
                let new_secret = || self.ids.new_secret("writ");
                let state = new_secret();
                let (url, browser) =
                    client.start_browser_flow(redirect, state.clone(), fresh, new_secret);

                let start = LoginStart { url, state, ..LoginStart::default() };
                Ok((start, FlowState::Browser(browser)))
            }
        }
    }

    /// Finishes a login. `code` and `issuer` are the parameters of the browser's redirect, and may
    /// be empty.
    pub(crate) async fn finish(
        &self,
        attempt: &str,
        code: String,
        issuer: &str,
    ) -> Result<LoginProgress, LoginError> {
        let attempt = self
            .keys
            .current_key_set()
            .client_values
            .open::<LoginAttempt>(ATTEMPT_SEALING_PURPOSE, attempt);
        let attempt = attempt.filter(|attempt| attempt.expires_at > self.leader.now());
        let attempt = attempt.ok_or_else(|| {
            LoginError::Refused("the login has expired; run `writ login` again".to_owned())
        })?;
        let via = attempt.provider.to_string();
        self.record_if_login_refused(&via, self.complete_login_attempt(attempt, code, issuer).await)
            .await
    }

    /// Finishes an OpenID Connect login at the identity provider, and issues Writ's tokens for it.
    ///
    /// In a browser login, `code` and `redirect_issuer` come from the redirect, and the issuer is
    /// empty if the provider sent none. In a device login, the provider is polled instead, and the
    /// result is `Pending` until the user has finished.
    async fn complete_login_attempt(
        &self,
        attempt: LoginAttempt,
        code: String,
        redirect_issuer: &str,
    ) -> Result<LoginProgress, LoginError> {
        let LoginAttempt { provider, issuer, expires_at: _, authenticated_after, flow } = attempt;
        // RFC 9207: one provider must not receive a code that another one issued.
        if !redirect_issuer.is_empty() && redirect_issuer != issuer {
            return Err(LoginError::Refused(format!("the redirect did not come from {provider}")));
        }

        // Obtain the provider's tokens.
        let client = self.client_for_issuer(&provider, &issuer, &self.issuers).await?;
        let (tokens, nonce) = match flow {
            FlowState::Browser(flow) => {
                let nonce = flow.nonce.clone();
                let tokens = client.redeem_code(flow, code).await?;
                (tokens, Some(nonce))
            }
            FlowState::Device(flow) => {
                let poll = client.poll_device_flow(&flow).await?;
                match poll {
                    DevicePoll::Done(tokens) => (*tokens, None),
                    DevicePoll::Pending { slow_down } => {
                        return Ok(LoginProgress::Pending { slow_down });
                    }
                }
            }
        };

        // In a browser login, the ID token must repeat the nonce. A device login has no nonce.
        let claims = client.verified_id_token_claims(&tokens, self.leader.now()).await?;
        let is_for_this_login =
            |claims: &Claims| nonce.is_none() || claims.string_claim("nonce") == nonce.as_deref();
        let Some(claims) = claims.filter(is_for_this_login) else {
            return Err(LoginError::Refused(format!("{provider} sent no ID token for this login")));
        };

        let login_id = self.new_retry_stable_id(LOGIN_ID_PREFIX);
        let authentication = claims.authentication_facts();

        // `authenticated_after` is set if the provider was asked to authenticate the user again.
        // That request passes through the browser, which can remove it, so check that it was met.
        if authenticated_after.is_some_and(|earliest| authentication.auth_time < earliest) {
            return Err(LoginError::Refused(format!(
                "{provider} did not authenticate you again; check that it supports max_age, and that its clock is right"
            )));
        }

        // Record the login, and issue the tokens.
        let subject = claims.subject()?.to_owned();
        let actor =
            self.upsert_user(&provider, &client, claims, &tokens, Some(login_id.clone())).await?;
        let account = ProviderAccount { provider, issuer, subject };
        let refresh_token =
            self.store_new_login(account, &actor, &login_id, &authentication, &tokens).await?;

        let token = self.sign_login_token(&actor, login_id, authentication)?;
        Ok(LoginProgress::Done { token, refresh_token })
    }

    /// Returns the client of a provider, unless that name now stands for another issuer.
    pub(super) async fn client_for_issuer(
        &self,
        provider: &ProviderName,
        issuer: &str,
        issuers: &super::issuers::IssuerClients,
    ) -> Result<OidcClient, LoginError> {
        if self.leader.state().credentials.federation.provider(provider)?.settings.issuer.url
            != issuer
        {
            return Err(LoginError::Refused(format!("{provider} was replaced; run `writ login`")));
        }
        self.oidc_client(provider, issuers).await
    }

    /// Creates or updates the Writ user for the verified `claims` of an identity provider, and
    /// returns that user. `login` is the id of a new login to record, if there is one.
    pub(super) async fn upsert_user(
        &self,
        provider: &ProviderName,
        client: &OidcClient,
        claims: Claims,
        tokens: &ProviderTokens,
        login: Option<String>,
    ) -> Result<Actor, LoginError> {
        let claims = client.add_userinfo_claims(claims, tokens).await?;
        let issuer = claims.string_claim("iss").unwrap_or_default().to_owned();
        let subject = client.provider.subject(&claims)?.to_owned();

        // A group is "withheld" if the provider's directory sync (SCIM) lists the user in it, but
        // Writ has not added them yet. Policies can forbid things to a group, so logging in without
        // it could widen access. In that case, first update the groups from `claims`, and fail
        // before a login is recorded if the group is still withheld.
        let state_before = self.leader.state();
        let known_user = state_before.credentials.federation.user_for_account(&issuer, &subject);
        if let Some(id) = known_user
            && check_withheld_groups(&state_before, id).is_err()
        {
            self.confirm_withheld_groups(provider, id, &claims).await?;
        }

        let command = FederationCommand::LogInUser { provider: provider.clone(), claims, login };
        self.submit(command).await?;

        // The provider or the link may have been removed since the command was decided.
        let state = self.leader.state();
        state.credentials.federation.provider(provider)?;
        let Some(id) = state.credentials.federation.user_for_account(&issuer, &subject) else {
            return Err(LoginError::Refused("your account was unlinked".to_owned()));
        };
        check_withheld_groups(&state, id)?;

        let actor = state.resolve_actor_chain(id).map_err(Refusal::from)?;
        Ok(actor)
    }

    /// Updates the user `id` from `claims`, and fails if they do not confirm the withheld groups.
    /// No login is recorded, because the log must not show one for a user who is then refused.
    async fn confirm_withheld_groups(
        &self,
        provider: &ProviderName,
        id: &PrincipalId,
        claims: &Claims,
    ) -> Result<(), LoginError> {
        let update_without_login = FederationCommand::LogInUser {
            provider: provider.clone(),
            claims: claims.clone(),
            login: None,
        };
        self.submit(update_without_login).await?;

        if let Err(refusal) = check_withheld_groups(&self.leader.state(), id) {
            let attempt = format!("log in as {id}");
            self.leader.record_anonymous_refusal(attempt, &refusal.to_string()).await;
            return Err(refusal.into());
        }
        Ok(())
    }
}

fn check_withheld_groups(
    state: &writ_control_core::ControlState,
    id: &PrincipalId,
) -> Result<(), Refusal> {
    let policies = std::cell::LazyCell::new(|| {
        writ_policy::Policies::compile(&writ_policy::with_default_pack(&state.policies)).ok()
    });
    state.check_no_withheld_restriction(id, |group| {
        policies.as_ref().is_none_or(|it| it.may_joining_group_restrict(group))
    })
}
