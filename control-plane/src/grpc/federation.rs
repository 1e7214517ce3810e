//! The gRPC calls for single sign-on and workload identity. They convert messages, and leave the
//! work to the `FederationService` and the state machine.

use tonic::Status;
use writ_control_core::EventHash;
use writ_control_core::federation::claims::ClaimConditions;
use writ_control_core::federation::trust::{
    GroupMapping, ProviderSettings, TokenIssuer, Trust, TrustRemoval, WorkloadRule,
};
use writ_control_core::federation::{Federation, FederationCommand};
use writ_model::ProviderName;
use writ_proto::v1;
use writ_proto::v1::federation_change::Change;
use writ_proto::v1::federation_setting::Kind;

use crate::auth::caller::Caller;
use crate::auth::secret_guesses::OfferedSecret;
use crate::convert::{invalid_argument, parse_id, require_field};
use crate::federation::{LoginError, LoginFlow, LoginProgress, LoginStart, LoginToken};
use crate::grpc::admin_handler::{AdminHandler, outcome_to_submit_reply};

impl From<LoginError> for Status {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Refused(reason) => Self::permission_denied(reason),
            LoginError::NoProvider => Self::failed_precondition(error.to_string()),
            // `Unavailable` would make clients repeat the request, and a code is valid only once.
            LoginError::IssuerUnavailable(reason) | LoginError::Internal(reason) => {
                Self::aborted(reason)
            }
        }
    }
}

impl From<LoginProgress> for v1::FederatedLoginReply {
    fn from(progress: LoginProgress) -> Self {
        match progress {
            LoginProgress::Done { token, refresh_token } => {
                let LoginToken { principal, token, expires_at } = token;
                Self {
                    principal: principal.to_string(),
                    token,
                    expires_at_micros: expires_at.0,
                    refresh_token: refresh_token.unwrap_or_default(),
                    ..Self::default()
                }
            }
            LoginProgress::Pending { slow_down } => Self { slow_down, ..Self::default() },
            LoginProgress::Interrupted { refresh_token, problem } => {
                Self { refresh_token, problem, ..Self::default() }
            }
        }
    }
}

impl AdminHandler {
    pub(crate) async fn begin_login(
        &self,
        request: v1::StartLoginRequest,
    ) -> Result<v1::StartLoginReply, Status> {
        let v1::StartLoginRequest { provider, callback_port, fresh, console } = request;
        let provider = non_empty(provider).map(|name| parse_id("provider", &name)).transpose()?;
        let flow = match u16::try_from(callback_port).map_err(invalid_argument)? {
            _ if !console.is_empty() => {
                let redirect = format!("{}/login/callback", self.verify_console_proof(&console)?);
                LoginFlow::Browser { redirect, fresh }
            }
            0 => LoginFlow::Device,
            // The caller chooses only the port, so the code cannot be sent to another machine.
            port => {
                LoginFlow::Browser { redirect: format!("http://127.0.0.1:{port}/callback"), fresh }
            }
        };
        let LoginStart { attempt, url, state, user_code, interval_seconds } =
            self.sso.start(provider, flow).await?;
        Ok(v1::StartLoginReply { attempt, url, state, user_code, interval_seconds })
    }

    pub(crate) async fn complete_login(
        &self,
        request: v1::FinishLoginRequest,
    ) -> Result<v1::FederatedLoginReply, Status> {
        let v1::FinishLoginRequest { attempt, code, issuer } = request;
        let before = self.leader.state().epoch;
        let progress = self.sso.finish(&attempt, code, &issuer).await?;
        // A first login creates the user, who expects to connect right away.
        let after = self.leader.state().epoch;
        if after > before {
            self.fleet.wait_for_epoch(after).await;
        }
        Ok(progress.into())
    }

    pub(crate) async fn apply_trust_change(
        &self,
        caller: &Caller,
        request: v1::FederationChange,
    ) -> Result<v1::SubmitReply, Status> {
        let secret = OfferedSecret::of_trust_change(&request);
        let command = self.parse_trust_change(request)?.into();
        self.limits.count_secret_guesses(&self.leader, caller, secret.as_slice()).await?;

        // Decide first, so that only an administrator can make this node contact a URL.
        if self.can_run_command(caller, &command) {
            self.probe_server_named_by_command(&command, None).await?;
        }
        Ok(outcome_to_submit_reply(
            &self.submit_or_request_approval(caller, command, String::new()).await?,
        ))
    }

    pub(crate) fn parse_trust_change(
        &self,
        request: v1::FederationChange,
    ) -> Result<FederationCommand, Status> {
        let remove = |removal| FederationCommand::RemoveTrust { removal };
        Ok(match require_field("change", request.change)? {
            Change::Add(trust) => {
                FederationCommand::AddTrust { trust: Box::new(self.parse_trust(trust)?) }
            }
            Change::RemoveProvider(name) => {
                remove(TrustRemoval::Provider { name: parse_id("name", &name)? })
            }
            Change::RemoveWorkload(name) => {
                remove(TrustRemoval::Workload { name: parse_id("name", &name)? })
            }
            Change::RemoveScimToken(name) => {
                remove(TrustRemoval::ScimToken { provider: parse_id("provider", &name)? })
            }
            Change::RemoveMapping(wire) => {
                let (provider, mapping) = parse_mapping(wire)?;
                remove(TrustRemoval::Mapping { provider, mapping })
            }
        })
    }

    /// Converts a federation setting from its wire form, and validates the names in it.
    fn parse_trust(&self, wire: v1::FederationSetting) -> Result<Trust, Status> {
        Ok(match require_field("trust", wire.kind)? {
            Kind::Provider(provider) => self.parse_provider(provider)?,
            Kind::Mapping(wire) => {
                let (provider, mapping) = parse_mapping(wire)?;
                Trust::Mapping { provider, mapping }
            }
            Kind::Workload(v1::WorkloadRule { name, issuer, audience, claims, service }) => {
                let issuer = parse_issuer(issuer)?;
                let service = parse_id("service", &service)?;
                let rule =
                    WorkloadRule { issuer, audience, claims: ClaimConditions(claims), service };
                Trust::Workload { name: parse_id("name", &name)?, rule }
            }
            Kind::ScimToken(v1::ScimToken { provider, sha256 }) => {
                let hash =
                    sha256.try_into().map_err(|_| invalid_argument("sha256 must be 32 bytes"))?;
                Trust::ScimToken {
                    provider: parse_id("provider", &provider)?,
                    hash: EventHash(hash),
                }
            }
            Kind::Link(v1::AccountLink { provider, subject, user }) => Trust::Link {
                provider: parse_id("provider", &provider)?,
                subject,
                user: parse_id("user", &user)?,
            },
        })
    }

    /// Converts an identity provider from its wire form, and encrypts its client secret.
    fn parse_provider(&self, wire: v1::IdentityProvider) -> Result<Trust, Status> {
        let v1::IdentityProvider {
            name,
            issuer,
            client_id,
            client_secret,
            scopes,
            omitted_scopes,
            authorization_parameters,
            name_claim,
            groups_claim,
            required_claims,
            subject_is_oid,
        } = wire;

        let issuer = parse_issuer(issuer)?;
        let defaults = ProviderSettings::new(issuer.url.clone(), client_id);
        let sealed_client_secret = match non_empty(client_secret) {
            Some(secret) => Some(self.sso.seal_client_secret(&defaults, &secret)?),
            None => None,
        };

        // On the wire, an empty string means that the setting is absent.
        let settings = ProviderSettings {
            issuer,
            sealed_client_secret,
            scopes,
            omitted_scopes,
            authorization_parameters,
            name_claim: non_empty(name_claim),
            subject_is_oid,
            groups_claim: non_empty(groups_claim).unwrap_or(defaults.groups_claim),
            required_claims: ClaimConditions(required_claims),
            client_id: defaults.client_id,
        };

        Ok(Trust::Provider { name: parse_id("name", &name)?, settings })
    }
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn parse_issuer(wire: Option<v1::TokenIssuer>) -> Result<TokenIssuer, Status> {
    let v1::TokenIssuer { url, ca_pem } = require_field("issuer", wire)?;
    let ca_pem = non_empty(ca_pem);
    if let Some(pem) = &ca_pem {
        // This also keeps a private key in the same file out of the log.
        crate::pki::client_ca::check(pem)
            .map_err(|why| invalid_argument(format!("invalid CA: {why}")))?;
    }
    Ok(TokenIssuer { url, ca_pem })
}

fn parse_mapping(wire: v1::GroupMapping) -> Result<(ProviderName, GroupMapping), Status> {
    let v1::GroupMapping { provider, provider_group, group } = wire;
    Ok((
        parse_id("provider", &provider)?,
        GroupMapping { provider_group, group: parse_id("group", &group)? },
    ))
}

/// Lists the providers, their SCIM tokens and mappings, and the workload rules.
pub(crate) fn list_trusts(federation: &Federation) -> v1::FederationSettings {
    let mut trusts = Vec::new();
    for (name, provider) in federation.providers.iter() {
        trusts.push(Trust::Provider { name: name.clone(), settings: provider.settings.clone() });
        let token = provider.directory.token;
        trusts.extend(token.map(|hash| Trust::ScimToken { provider: name.clone(), hash }));
        let mappings = provider.mappings.iter().cloned();
        trusts.extend(mappings.map(|mapping| Trust::Mapping { provider: name.clone(), mapping }));
    }
    let workloads = federation.workloads.iter().map(|(name, rule)| (name.clone(), rule.clone()));
    trusts.extend(workloads.map(|(name, rule)| Trust::Workload { name, rule }));
    let trusts = trusts.into_iter().map(trust_to_proto).collect();
    v1::FederationSettings { settings: trusts }
}

/// Converts a federation setting to its wire form. A provider's client secret is never included.
fn trust_to_proto(trust: Trust) -> v1::FederationSetting {
    let wire_issuer = |TokenIssuer { url, ca_pem }| {
        Some(v1::TokenIssuer { url, ca_pem: ca_pem.unwrap_or_default() })
    };

    let kind = match trust {
        Trust::Provider { name, settings } => Kind::Provider(v1::IdentityProvider {
            name: name.into(),
            issuer: wire_issuer(settings.issuer),
            client_id: settings.client_id,
            client_secret: String::new(),
            scopes: settings.scopes,
            omitted_scopes: settings.omitted_scopes,
            authorization_parameters: settings.authorization_parameters,
            name_claim: settings.name_claim.unwrap_or_default(),
            groups_claim: settings.groups_claim,
            required_claims: settings.required_claims.0,
            subject_is_oid: settings.subject_is_oid,
        }),
        Trust::Mapping { provider, mapping } => Kind::Mapping(v1::GroupMapping {
            provider: provider.into(),
            provider_group: mapping.provider_group,
            group: mapping.group.into(),
        }),
        Trust::Workload { name, rule } => Kind::Workload(v1::WorkloadRule {
            name: name.into(),
            issuer: wire_issuer(rule.issuer),
            audience: rule.audience,
            claims: rule.claims.0,
            service: rule.service.to_string(),
        }),
        Trust::ScimToken { provider, hash } => {
            Kind::ScimToken(v1::ScimToken { provider: provider.into(), sha256: hash.0.to_vec() })
        }
        Trust::Link { provider, subject, user } => Kind::Link(v1::AccountLink {
            provider: provider.into(),
            subject,
            user: user.to_string(),
        }),
    };
    v1::FederationSetting { kind: Some(kind) }
}
