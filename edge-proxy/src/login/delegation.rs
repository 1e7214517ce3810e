//! The steps of a login that concern a delegation, and the origin of a session.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use writ_audit::RecordedDelegation;
use writ_enforcement::ConnectingClient;
use writ_model::{
    AuthenticationFacts, DelegatedContext, Delegation, PrincipalId, SessionChannel, SessionId,
    sqlstate,
};

use crate::control_plane::approvals::deployments::FollowedDeployment;
use crate::database::registry::served::ServedDatabase;
use crate::identity::verified::VerifiedIdentity;
use crate::login::LoginService;
use crate::open_sessions::mailbox::EventSender;
use crate::open_sessions::registry::{SessionEvent, TerminationNotice};
use crate::refusal::ClientRefusal;

/// The facts about a new session that the edge knows without asking the client.
pub(crate) struct ClientOrigin {
    /// The client's address. For an MCP call, it is that of the HTTP client.
    pub(crate) address: SocketAddr,
    /// True if the client's own connection uses TLS.
    pub(crate) is_tls: bool,
    pub(crate) channel: SessionChannel,
    /// The id that the session gets.
    pub(crate) session: SessionId,
    /// The approval of the script that the session runs. The edge has already used it.
    pub(crate) script: Option<writ_model::ApprovalId>,
}

impl ClientOrigin {
    /// Describes a client that has logged in from this origin to the gate.
    pub(crate) fn describe_client(
        &self,
        identity: &VerifiedIdentity,
        application_name: &str,
    ) -> ConnectingClient {
        describe_client_for_policy(
            identity.principal(),
            identity.sso_authentication_facts(),
            identity.delegation(),
            self.address,
            self.channel,
            application_name,
        )
    }
}

/// Describes an authenticated client to the gate.
pub(crate) fn describe_client_for_policy(
    principal: &PrincipalId,
    authentication: Option<&AuthenticationFacts>,
    delegation: Option<&Delegation>,
    address: SocketAddr,
    channel: SessionChannel,
    application_name: &str,
) -> ConnectingClient {
    ConnectingClient {
        principal: principal.clone(),
        address: Some(address.ip()),
        application_name: application_name.to_owned(),
        authentication: authentication.cloned().map(Arc::new),
        channel,
        delegated: delegation.map(|it| Arc::new(DelegatedContext::new(it.clone()))),
    }
}

/// Returns the name under which a client's sessions and statement rate are limited. An agent has
/// separate limits for each person, so that one person's agent cannot lock out another's.
pub(crate) fn session_and_rate_limit_key(
    own: &PrincipalId,
    delegation: Option<&Delegation>,
) -> PrincipalId {
    // A run shares the limits of its starter.
    let not_run = delegation.filter(|it| it.job.is_none());
    let for_person = not_run.map(|it| format!("{own}/{}", it.person.name()));
    for_person.and_then(|name| name.parse().ok()).unwrap_or_else(|| own.clone())
}

/// Returns the delegation for the session's audit records.
pub(crate) fn delegation_for_audit_record(
    proven: &VerifiedIdentity,
    channel: SessionChannel,
) -> Option<RecordedDelegation> {
    let Delegation { id, purpose, .. } = proven.delegation()?;
    let channel = channel.as_str().to_owned();
    Some(RecordedDelegation { id: id.clone(), purpose: purpose.clone(), channel })
}

impl LoginService {
    /// Returns the session's deployment, if any, once the database's earlier state is known.
    pub(crate) async fn begin_deployment(
        &self,
        proven: &VerifiedIdentity,
        served: &Arc<dyn ServedDatabase>,
    ) -> Result<Option<Arc<FollowedDeployment>>, ClientRefusal> {
        let Some(deployment) = proven.delegation().filter(|it| it.deployment.is_some()) else {
            return Ok(None);
        };
        let begun = self
            .services
            .approvals
            .start_tracking_deployment(deployment, served, &self.databases)
            .await;
        begun.map(Some).map_err(|reason| {
            let reason = format!("the schema could not be read before the deployment: {reason}");
            ClientRefusal::new(sqlstate::UNAVAILABLE, reason, "connect again")
        })
    }

    /// Ends a session when its delegation does, even if it is idle or its statement is running.
    pub(crate) fn spawn_delegation_expiry_task(
        &self,
        delegation: &Delegation,
        events: EventSender,
    ) -> AbortOnDropHandle<()> {
        let left = Duration::from_millis(delegation.expires_at.since((self.services.clock)()).0);
        let (kind, next_step) = match delegation.deployment {
            Some(_) => ("deployment", "run `writ migrate` again, with a longer --for"),
            None if delegation.job.is_some() => {
                ("run", "run `writ run` again, with a longer --for")
            }
            None => ("delegation", "ask the person you act for to start a new delegation"),
        };
        let notice = TerminationNotice {
            ended_by: "the edge".to_owned(),
            reason: format!("{kind} {} has ended", delegation.id),
            event: None,
            next_step,
        };

        AbortOnDropHandle::new(self.services.background_runtime.spawn(async move {
            tokio::time::sleep(left).await;
            // Sending fails only if the session has ended.
            let _ = events.send(SessionEvent::Killed(Arc::new(notice)));
        }))
    }
}
