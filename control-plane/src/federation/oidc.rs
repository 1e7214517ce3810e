//! The OpenID Connect flows with one provider: authorization code with PKCE, device code and
//! refresh.

use std::sync::Arc;
use std::time::Duration;

use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    DeviceAuthorizationUrl, EndpointMaybeSet, EndpointNotSet, EndpointSet, ErrorResponse,
    ExtraTokenFields, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken,
    RequestTokenError, Scope, StandardDeviceAuthorizationResponse, StandardRevocableToken,
    StandardTokenResponse, TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};
use writ_control_core::federation::IdentityProvider;
use writ_control_core::federation::claims::Claims;
use writ_control_core::federation::trust::DEFAULT_SCOPES;
use writ_model::Timestamp;

use super::LoginError;
use super::issuers::{IssuerClient, IssuerMetadata};

/// The errors that concern Writ's client or the provider itself (RFC 6749). Providers use many others to refuse a user.
const ERRORS_ABOUT_EVERY_USER: &[&str] = &[
    "invalid_client",
    "unauthorized_client",
    "unsupported_grant_type",
    "server_error",
    "temporarily_unavailable",
    "slow_down",
];

/// The field that OpenID Connect adds to an OAuth token response.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct IdTokenField {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdTokenField {}

/// A provider's token response.
pub(crate) type ProviderTokens = StandardTokenResponse<IdTokenField, BasicTokenType>;

type OauthClient = oauth2::Client<
    BasicErrorResponse,
    ProviderTokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointSet,
    EndpointMaybeSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

/// The secrets that tie an authorization code to the login that requested it.
#[derive(Serialize, Deserialize)]
pub(crate) struct BrowserFlow {
    redirect: RedirectUrl,
    verifier: PkceCodeVerifier,
    pub(crate) nonce: String,
}

/// The result of polling a device flow.
pub(crate) enum DevicePoll {
    Done(Box<ProviderTokens>),
    Pending { slow_down: bool },
}

/// Writ's client at one provider.
pub(crate) struct OidcClient {
    pub(super) provider: IdentityProvider,
    issuer: Arc<IssuerClient>,
    metadata: Arc<IssuerMetadata>,
    oauth: OauthClient,
}

impl OidcClient {
    /// Discovers the provider's endpoints. `secret` is the decrypted client secret.
    pub(crate) async fn discover(
        provider: IdentityProvider,
        issuer: Arc<IssuerClient>,
        secret: Option<String>,
    ) -> Result<Self, LoginError> {
        let metadata = issuer.metadata().await?;
        let discovery = &metadata.discovery;

        // A login needs the authorization and token endpoints. The device endpoint is optional.
        let no_login = || issuer.unavailable_error("it has no login for users");
        let authorize_url = discovery.authorization_endpoint.clone().ok_or_else(no_login)?;
        let token_url = discovery.token_endpoint.clone().ok_or_else(no_login)?;
        issuer.check_endpoint_is_secure(&authorize_url)?;

        let device_url = discovery.device_authorization_endpoint.clone();
        let mut oauth = oauth2::Client::new(ClientId::new(provider.settings.client_id.clone()))
            .set_auth_uri(AuthUrl::from_url(authorize_url))
            .set_token_uri(TokenUrl::from_url(token_url))
            .set_device_authorization_url_option(device_url.map(DeviceAuthorizationUrl::from_url));

        if let Some(secret) = secret {
            // HTTP Basic is preferred. It is also the default if the provider lists no methods.
            let methods = &discovery.token_endpoint_auth_methods_supported;
            let has_basic =
                methods.is_empty() || methods.iter().any(|name| name == "client_secret_basic");
            let method = if has_basic { AuthType::BasicAuth } else { AuthType::RequestBody };
            oauth = oauth.set_client_secret(ClientSecret::new(secret)).set_auth_type(method);
        }

        Ok(Self { provider, issuer, metadata, oauth })
    }

    fn scopes(&self) -> Vec<Scope> {
        let is_offered = |scope: &&str| match &self.metadata.discovery.scopes_supported {
            Some(offered) => offered.iter().any(|offered| offered == scope),
            None => *scope != "groups",
        };
        let usual = DEFAULT_SCOPES
            .into_iter()
            .filter(is_offered)
            .filter(|scope| self.provider.settings.omitted_scopes.iter().all(|it| it != scope));
        let extra = self.provider.settings.scopes.iter().map(String::as_str);
        ["openid"].into_iter().chain(usual).chain(extra).map(|s| Scope::new(s.to_owned())).collect()
    }

    /// Returns the URL of the provider's login page, and the values needed to finish the login.
    ///
    /// With `fresh`, the provider must authenticate the user again. `secret` generates the flow's
    /// random values.
    pub(crate) fn start_browser_flow(
        &self,
        redirect: RedirectUrl,
        state: String,
        fresh: bool,
        secret: impl Fn() -> String,
    ) -> (String, BrowserFlow) {
        // The PKCE verifier binds the authorization code to this flow, and the nonce binds the ID
        // token to it.
        let flow =
            BrowserFlow { redirect, verifier: PkceCodeVerifier::new(secret()), nonce: secret() };
        let mut request = self
            .oauth
            .authorize_url(|| CsrfToken::new(state))
            .add_scopes(self.scopes())
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&flow.verifier))
            .set_redirect_uri(std::borrow::Cow::Owned(flow.redirect.clone()))
            .add_extra_param("nonce", flow.nonce.clone());

        // Add the configured parameters. Those for a fresh login take precedence.
        let mut parameters = self.provider.settings.authorization_parameters.clone();
        if fresh {
            parameters.insert("prompt".to_owned(), "login".to_owned());
            parameters.insert("max_age".to_owned(), "0".to_owned());
        }
        for (name, value) in parameters {
            request = request.add_extra_param(name, value);
        }

        let (url, _) = request.url();
        (url.into(), flow)
    }

    /// Exchanges an authorization code for tokens.
    pub(crate) async fn redeem_code(
        &self,
        flow: BrowserFlow,
        code: String,
    ) -> Result<ProviderTokens, LoginError> {
        let request = self
            .oauth
            .exchange_code(AuthorizationCode::new(code))
            .set_pkce_verifier(flow.verifier)
            .set_redirect_uri(std::borrow::Cow::Owned(flow.redirect));
        request.request_async(&*self.issuer).await.map_err(|error| self.to_login_error(error))
    }

    /// Asks the provider for a device code.
    pub(crate) async fn start_device_flow(
        &self,
    ) -> Result<StandardDeviceAuthorizationResponse, LoginError> {
        let request = self.oauth.exchange_device_code().map_err(|_| {
            self.issuer
                .unavailable_error("it has no device flow; run `writ login` without --device")
        })?;
        let response = request.add_scopes(self.scopes()).request_async(&*self.issuer).await;
        response.map_err(|error| self.to_login_error(error))
    }

    /// Asks once whether the user has approved a device code. The CLI repeats the call, so that any
    /// control plane node can answer.
    pub(crate) async fn poll_device_flow(
        &self,
        flow: &StandardDeviceAuthorizationResponse,
    ) -> Result<DevicePoll, LoginError> {
        // The library calls `sleep` when the provider wants another request later.
        let (waits, mut waited) = tokio::sync::mpsc::unbounded_channel();
        let sleep = move |interval: Duration| {
            let _ = waits.send(interval);
            std::future::pending()
        };
        let request = self.oauth.exchange_device_access_token(flow);
        tokio::select! {
            biased;
            done = request.request_async(&*self.issuer, sleep, None) => {
                done.map(|tokens| DevicePoll::Done(Box::new(tokens))).map_err(|e| self.to_login_error(e))
            }
            wait = waited.recv() => {
                Ok(DevicePoll::Pending { slow_down: wait > Some(flow.interval()) })
            }
        }
    }

    /// Checks that the provider answers now.
    pub(crate) async fn check_reachable(&self) -> Result<(), LoginError> {
        self.issuer.fetch_discovery_document().await.map(drop)
    }

    /// Exchanges a refresh token for new tokens.
    pub(crate) async fn refresh(&self, token: &RefreshToken) -> Result<ProviderTokens, LoginError> {
        let response = self.oauth.exchange_refresh_token(token).request_async(&*self.issuer).await;
        response.map_err(|error| match error {
            // A wrong client secret must not end everyone's sessions.
            RequestTokenError::ServerResponse(rejection)
                if ERRORS_ABOUT_EVERY_USER.contains(&rejection.error().as_ref()) =>
            {
                self.issuer.unavailable_error(&rejection.to_string())
            }
            other => self.to_login_error(other),
        })
    }

    fn to_login_error<T: ErrorResponse>(
        &self,
        error: RequestTokenError<LoginError, T>,
    ) -> LoginError {
        match error {
            RequestTokenError::ServerResponse(rejection) => LoginError::Refused(format!(
                "the identity provider refused the login ({rejection}); run `writ login` again"
            )),
            RequestTokenError::Request(error) => error,
            // The body may contain tokens, so it is not shown.
            RequestTokenError::Parse(..) => {
                self.issuer.unavailable_error("its response is not valid")
            }
            RequestTokenError::Other(reason) => self.issuer.unavailable_error(&reason),
        }
    }

    /// Verifies the ID token in `tokens` and returns its claims, or `None` if there is none.
    pub(crate) async fn verified_id_token_claims(
        &self,
        tokens: &ProviderTokens,
        now: Timestamp,
    ) -> Result<Option<Claims>, LoginError> {
        let Some(token) = &tokens.extra_fields().id_token else { return Ok(None) };
        let client_id = &self.provider.settings.client_id;
        let claims = self.issuer.verify_token(token, client_id, now).await?;
        if claims.string_claim("azp").is_some_and(|party| party != client_id) {
            return Err(super::jwt::JwtError::Audience.into());
        }
        Ok(Some(claims))
    }

    /// Adds the claims from the UserInfo endpoint, if `claims` lacks any that a login needs.
    pub(crate) async fn add_userinfo_claims(
        &self,
        claims: Claims,
        tokens: &ProviderTokens,
    ) -> Result<Claims, LoginError> {
        let Some(url) = self.metadata.discovery.userinfo_endpoint.as_ref() else {
            return Ok(claims);
        };
        if !self.provider.lacks_login_claims(&claims) {
            return Ok(claims);
        }

        let bearer = Some(tokens.access_token().secret().as_str());
        let mut user_info: Claims = self.issuer.fetch_json(url.as_str(), bearer).await?;

        // The response must be about the same user as the ID token.
        if user_info.subject()? != claims.subject()? {
            let problem = "its UserInfo endpoint described another user";
            return Err(self.issuer.unavailable_error(problem));
        }

        // Only the signed ID token may say who the user is and how they authenticated.
        let id_token_only = ["auth_time", "acr", "amr", "oid"];
        user_info.0.retain(|claim, _| !id_token_only.contains(&claim.as_str()));

        // Where both have a claim, the ID token's value wins.
        user_info.0.extend(claims.0);
        Ok(user_info)
    }
}
