//! Token issuance (C6): who may request a token, for which principal and audience,
//! and for how long.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use writ_control_core::identity::tokens::OutstandingToken;
use writ_control_core::{Command, ControlState, Event, IssuedToken, identity};
use writ_model::ids::PrincipalKind;
use writ_model::{DurationMs, PrincipalId, Timestamp};
use writ_node::token::{Audience, TokenClaims, TokenError};
use writ_proto::v1;

use crate::auth::caller::{Caller, require_member};
use crate::convert::{invalid_argument, parse_id};
use crate::grpc::admin_handler::AdminHandler;
use crate::grpc::watch_streams::StreamAuthorization;
use crate::operations::READERS;
use crate::pki::tokens::{TOKEN_LIFETIME_MAX, sign_claims};

/// Returns the claims of the token `issued`, which `caller` has requested at the time `now`.
fn build_claims(
    state: &ControlState,
    caller: &Caller,
    issued: IssuedToken,
    now: Timestamp,
) -> Result<TokenClaims, Status> {
    let IssuedToken { id, principal, audience, expires_at, .. } = issued;
    let audience: Audience = audience.parse().map_err(invalid_argument)?;
    let actor = state
        .resolve_actor_chain(&principal)
        .map_err(|e| Status::failed_precondition(e.to_string()))?;
    if principal != *caller.id() {
        return Ok(TokenClaims::new(&actor, Some(caller.actor()), audience, now, expires_at, id));
    }

    let mut claims = TokenClaims::new(&actor, None, audience, now, expires_at, id);
    if let Some(authentication) = caller.authentication_facts() {
        // The shared id lets one revocation end everything that a federated login opened.
        caller.token_id().clone_into(&mut claims.jti);
        claims.authentication = Some(authentication.clone());
    }
    Ok(claims)
}

impl AdminHandler {
    /// Returns the unexpired issued tokens that `reader` may see.
    pub(crate) fn visible_tokens(&self, reader: &PrincipalId) -> Vec<v1::IssuedToken> {
        let state = self.leader.state();
        let now = self.leader.now();
        let all = state.is_member(reader, &READERS);
        let is_seen = |given: &&OutstandingToken| {
            given.token.expires_at > now && (all || state.can_manage_token(reader, given))
        };
        let wire = |given: &OutstandingToken| {
            let OutstandingToken { token, issued_by, at, .. } = given;
            let IssuedToken { id, principal, audience, expires_at, delegation: _ } = token;
            v1::IssuedToken {
                id: id.clone(),
                principal: principal.to_string(),
                audience: audience.clone(),
                issued_by: issued_by.to_string(),
                issued_at_micros: at.0,
                expires_at_micros: expires_at.0,
            }
        };
        state.credentials.tokens.outstanding.values().filter(is_seen).map(wire).collect()
    }

    /// Issues a token if the caller is permitted to. Only a token for a service may outlive the
    /// caller's own token. Delegations have their own call.
    pub(crate) async fn issue_for_caller(
        &self,
        caller: &Caller,
        request: &v1::IssueTokenRequest,
    ) -> Result<v1::IssueTokenReply, Status> {
        let v1::IssueTokenRequest { principal, valid_ms, audience } = request;
        let state = self.leader.state();

        // The token is for the caller, unless the request names another principal.
        let target: PrincipalId = if principal.is_empty() {
            caller.id().clone()
        } else {
            parse_id("principal", principal)?
        };

        let audience = parse_audience(&state, audience)?;
        let is_for_caller = target == *caller.id();
        if is_for_caller {
            check_token_exchange(caller, &audience)?;
        }

        let now = self.leader.now();
        let expires_at = self.choose_token_expiry(caller, &target, *valid_ms, now)?;
        let requested = IssuedToken {
            id: self.ids.new_id("tok", now),
            principal: target,
            audience: audience.to_string(),
            expires_at,
            delegation: None,
        };

        // Only a token for another principal is recorded in the log.
        let (issued, state) = if is_for_caller {
            (requested, state)
        } else {
            self.record_token(caller, requested).await?
        };

        let expires_at_micros = issued.expires_at.0;
        let claims = build_claims(&state, caller, issued, now)?;
        let token =
            self.sign_for_caller(caller, &claims).map_err(|e| Status::internal(e.to_string()))?;
        Ok(v1::IssueTokenReply { token, expires_at_micros })
    }

    /// Returns the expiry of a token for `target`. A `valid_ms` of zero means the default lifetime,
    /// which is shortened to fit. An explicit lifetime that is too long is an error.
    fn choose_token_expiry(
        &self,
        caller: &Caller,
        target: &PrincipalId,
        valid_ms: u64,
        now: Timestamp,
    ) -> Result<Timestamp, Status> {
        // C6: only a token issued to a service may outlive its issuer's session.
        let may_outlive_caller = target != caller.id() && target.kind() == PrincipalKind::Service;
        let latest_expiry = if may_outlive_caller {
            now.plus(TOKEN_LIFETIME_MAX)
        } else {
            caller.token_expires_at()
        };

        let expires_at = match valid_ms {
            0 => now.plus(self.token_valid).min(latest_expiry),
            _ => now.plus(DurationMs(valid_ms)),
        };
        if expires_at > latest_expiry {
            let minutes = latest_expiry.since(now).0 / 60_000;
            return Err(invalid_argument(format!(
                "this token can last {minutes} minutes at most; request a shorter lifetime, or run `writ login` for a new session first"
            )));
        }
        Ok(expires_at)
    }

    /// Records a token in the log. Returns the token to sign, and a state in which it is outstanding.
    pub(super) async fn record_token(
        &self,
        caller: &Caller,
        token: IssuedToken,
    ) -> Result<(IssuedToken, Arc<ControlState>), Status> {
        let command = Command::Identity(identity::IdentityCommand::IssueToken { token });
        let outcome = self.submit_or_request_approval(caller, command, String::new()).await?;

        // Sign the token as it was recorded in the log, which also holds for a retried request.
        let given = outcome.events.into_iter().find_map(|e| match e {
            Event::TokenIssued { token } => Some(token),
            _ => None,
        });
        let issued = given.ok_or_else(|| Status::internal("no token was issued"))?;

        // Use the current state, so that a retry cannot revive a token that has since been revoked.
        let state = self.leader.state();
        if !state.credentials.tokens.outstanding.contains_key(&issued.id) {
            return Err(Status::failed_precondition(
                "the token issued for this request is no longer valid; request a new one",
            ));
        }
        Ok((issued, state))
    }

    /// Signs a token that `caller` requested.
    ///
    /// C6: a token that ends with the caller's session gets the caller's key. Otherwise the holder
    /// of a stolen key could exchange a forged token for one that outlives the key's retirement.
    /// Only a service's token gets the current key, and the log lists those.
    pub(super) fn sign_for_caller(
        &self,
        caller: &Caller,
        claims: &TokenClaims,
    ) -> Result<String, TokenError> {
        let keys = self.keys.current_key_set();
        let key = if claims.requested_by.is_some() && claims.sub.kind() == PrincipalKind::Service {
            &keys.current.token
        } else {
            keys.token_key(caller.key_id()).ok_or(TokenError::Signature)?
        };
        sign_claims(key, claims, self.leader.state().epoch)
    }
}

/// C6: a session can be exchanged only for a narrower token, and only by a user or a workload.
/// Other services and agents are issued their tokens by someone else.
fn check_token_exchange(caller: &Caller, audience: &Audience) -> Result<(), Status> {
    let own = caller.id();
    if own.kind() != PrincipalKind::User && caller.authentication_facts().is_none() {
        return Err(Status::permission_denied(format!(
            "{own} cannot issue tokens to itself; a user who is responsible for it can, with `writ token issue {own}`"
        )));
    }
    if *audience == Audience::ControlPlane {
        return Err(Status::permission_denied(
            "a token cannot be exchanged for one of the same type; run `writ login` for a new session",
        ));
    }
    Ok(())
}

fn parse_audience(state: &ControlState, text: &str) -> Result<Audience, Status> {
    if !text.is_empty() {
        return text.parse().map_err(invalid_argument);
    }
    let mut environments = state.environments.keys();
    match (environments.next(), environments.next()) {
        (Some(only), None) => Ok(Audience::Edge(only.clone())),
        _ => Err(invalid_argument(
            "specify the token's audience: edge/ENVIRONMENT, lake or control-plane",
        )),
    }
}

impl AdminHandler {
    /// Returns the authorization that keeps the caller's stream open. Unless `groups` is empty, the
    /// caller must remain a member of one of them.
    pub(super) fn stream_authorization(
        &self,
        caller: Caller,
        groups: &'static [&'static str],
    ) -> StreamAuthorization {
        let now = self.leader.now();
        let lasts = Duration::from_millis(caller.token_expires_at().since(now).0);
        let leader = Arc::clone(&self.leader);
        let holds = move |state: &ControlState| {
            caller.check_still_valid(state, leader.now())?;
            if groups.is_empty() { Ok(()) } else { require_member(state, caller.id(), groups) }
        };
        StreamAuthorization { check: Box::new(holds), expires_at: Instant::now() + lasts }
    }
}
