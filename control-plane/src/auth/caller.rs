//! Verifies bearer tokens (C6).

use tonic::Status;
use tonic::metadata::MetadataMap;
use writ_control_core::{ActorName, ControlState, EventHash};
use writ_model::{Actor, AuthenticationFacts, Delegation, EnvironmentName, PrincipalId, Timestamp};
use writ_node::token;
use writ_node::token::{Audience, TokenError, TokenVerifier, VerifiedToken};

use crate::leader::LeaderHandle;

/// Returns the bearer token of a request.
pub(crate) fn bearer_token(metadata: &MetadataMap) -> Result<&str, Status> {
    let header = metadata.get("authorization").and_then(|value| value.to_str().ok());
    header.and_then(|value| value.strip_prefix("Bearer ")).map(str::trim).ok_or_else(|| {
        Status::unauthenticated("send a token as `authorization: Bearer …`; see `writ login`")
    })
}

/// Returns true if the bearer token of a request is a provider's SCIM token.
pub(crate) fn has_scim_token(metadata: &MetadataMap, state: &ControlState) -> bool {
    let provider = |token: &str| {
        state
            .credentials
            .federation
            .find_provider_by_scim_token(EventHash::digest(token.as_bytes()))
    };
    bearer_token(metadata).is_ok_and(|token| provider(token).is_some())
}

/// A caller that has been authenticated by a token for the control plane.
#[derive(Clone)]
pub(crate) struct Caller {
    token: VerifiedToken,
    /// The id of the key that signed the token.
    key_id: String,
}

impl Caller {
    /// Verifies the bearer token of a request. It must be a token for the control plane.
    pub(super) fn authenticate(
        metadata: &MetadataMap,
        state: &ControlState,
        leader: &LeaderHandle,
    ) -> Result<Self, Status> {
        let caller = Self::authenticate_any_token(metadata, state, leader)?;
        if caller.delegation().is_none() {
            return Ok(caller);
        }
        Err(Status::permission_denied(format!(
            "{} may not do this with a delegation's token; runs and agents cannot approve, confirm or manage Writ, only users can",
            caller.id()
        )))
    }

    /// Like [`Self::authenticate`], for a second token in a request's message.
    pub(crate) fn from_token(
        token: &str,
        state: &ControlState,
        leader: &LeaderHandle,
    ) -> Result<Self, Status> {
        let header = format!("Bearer {token}").parse();
        let mut metadata = MetadataMap::new();
        metadata.insert(
            "authorization",
            header.map_err(|_| Status::unauthenticated("the token is malformed"))?,
        );
        Self::authenticate(&metadata, state, leader)
    }

    /// Authenticates the bearer token of a call.
    ///
    /// A token names its audience, the server that may accept it. Unlike [`Self::authenticate`],
    /// this also accepts a token for an edge proxy if it belongs to a delegation, in which an agent
    /// acts for a person. An edge could replay that token, so the call must reveal nothing that the
    /// edge does not know (C6).
    pub(super) fn authenticate_any_token(
        metadata: &MetadataMap,
        state: &ControlState,
        leader: &LeaderHandle,
    ) -> Result<Self, Status> {
        let text = bearer_token(metadata)?;
        let verifier = TokenVerifier { keys: &state.token_keys, principals: state };
        let verify = |expected| {
            verifier.verify_cached(text, expected, leader.now(), leader.signature_cache())
        };

        let for_control_plane = verify(&Audience::ControlPlane);
        let verified = match &for_control_plane {
            // The token is meant for an edge, so verify it again with that audience.
            Err(TokenError::Audience { found: edge @ Audience::Edge(_), .. }) => {
                let for_edge = verify(edge);
                let is_only_for_edge = match &for_edge {
                    Ok(token) => token.delegation().is_none_or(|it| it.deployment.is_some()),
                    Err(_) => false,
                };
                // An ordinary edge token is refused with the error about its audience.
                if is_only_for_edge { for_control_plane.clone() } else { for_edge }
            }
            _ => for_control_plane.clone(),
        };

        let token = verified.map_err(|error| Status::unauthenticated(error.to_string()))?;
        let key_id =
            token::key_id(text).map_err(|error| Status::unauthenticated(error.to_string()))?;
        Ok(Self { token, key_id })
    }

    pub(crate) fn actor(&self) -> &Actor {
        self.token.actor()
    }

    pub(crate) fn id(&self) -> &PrincipalId {
        self.token.principal()
    }

    pub(crate) fn actor_name(&self) -> ActorName {
        ActorName::Principal(self.id().clone())
    }

    pub(crate) fn delegation(&self) -> Option<&Delegation> {
        self.token.delegation()
    }

    /// Returns true if the caller's token may be used to learn about `environment`.
    pub(crate) fn can_see_environment(&self, environment: &EnvironmentName) -> bool {
        !matches!(self.token.audience(), Audience::Edge(own) if own != environment)
    }

    /// Returns the id of the caller's login, if it is a federated one.
    pub(crate) fn login_id(&self) -> Option<&str> {
        self.authentication_facts().map(|_| self.token.id())
    }

    /// Returns the facts of the caller's login, if it is a federated one.
    pub(crate) fn authentication_facts(&self) -> Option<&AuthenticationFacts> {
        self.token.authentication()
    }

    /// Returns the time at which the caller authenticated at an identity provider, if it used one.
    pub(crate) fn authenticated_at(&self) -> Option<Timestamp> {
        self.authentication_facts()
            .map(|facts| Timestamp(facts.auth_time.saturating_mul(1_000_000)))
    }

    pub(crate) fn token_id(&self) -> &str {
        self.token.id()
    }

    pub(crate) fn key_id(&self) -> &str {
        &self.key_id
    }

    pub(crate) fn token_expires_at(&self) -> Timestamp {
        self.token.expires_at()
    }

    /// Checks that the caller's token is still valid in `state` at `now`.
    pub(crate) fn check_still_valid(
        &self,
        state: &ControlState,
        now: Timestamp,
    ) -> Result<(), Status> {
        let is_trusted = state.token_keys.iter().any(|key| key.id == self.key_id);
        let holds = if is_trusted {
            self.token.check_still_valid(state, now)
        } else {
            Err(TokenError::Signature)
        };
        holds.map_err(|e| Status::unauthenticated(e.to_string()))
    }
}

pub(crate) fn require_member(
    state: &ControlState,
    id: &PrincipalId,
    groups: &[&str],
) -> Result<(), Status> {
    if state.is_member(id, groups) {
        return Ok(());
    }
    let needs = groups.join(" or ");
    Err(Status::permission_denied(format!(
        "{id} may not do this; it requires membership in {needs}"
    )))
}
