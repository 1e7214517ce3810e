//! Issues join tokens for edges and lakes.

use tonic::Status;
use writ_control_core::EventHash;
use writ_control_core::fleet::FleetCommand;
use writ_model::DurationMs;
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::convert;
use crate::convert::parse_id;
use crate::grpc::admin_handler::AdminHandler;

/// Default lifetime of a join token.
const DEFAULT_JOIN_TOKEN_LIFETIME: DurationMs = DurationMs::from_seconds(60 * 60);

impl AdminHandler {
    /// Issues a token with which an edge or a lake can enroll.
    pub(crate) async fn new_join_token(
        &self,
        caller: &Caller,
        request: v1::IssueJoinTokenRequest,
    ) -> Result<v1::IssueJoinTokenReply, Status> {
        let v1::IssueJoinTokenRequest { kind, environment, valid_ms, replaces } = request;

        // An empty `replaces` means a new node. A `valid_ms` of zero means the default lifetime.
        let replaces =
            if replaces.is_empty() { None } else { Some(parse_id("replaces", &replaces)?) };
        let lifetime =
            if valid_ms == 0 { DEFAULT_JOIN_TOKEN_LIFETIME } else { DurationMs(valid_ms) };

        // Only the caller receives the token. The log stores its hash.
        let join_token = self.keys.derive_retry_stable_secret("writ-join", &self.ids);
        let hash = EventHash::digest(join_token.as_bytes());
        let expires_at = self.leader.log_time().plus(lifetime);
        let kind = convert::parse_node_kind(kind)?;
        let environment = convert::parse_environment(&environment)?;

        let command =
            FleetCommand::IssueJoinToken { hash, kind, environment, expires_at, replaces };
        let no_policy_plan = String::new();
        let outcome =
            self.submit_or_request_approval(caller, command.into(), no_policy_plan).await?;

        // A retried call must report the expiry that its first attempt logged.
        let expires_at = outcome.invitation_or_token_expiry().unwrap_or(expires_at);
        let cluster = Some(self.local.cluster_address(&self.leader, &self.keys));
        Ok(v1::IssueJoinTokenReply { join_token, expires_at_micros: expires_at.0, cluster })
    }
}
