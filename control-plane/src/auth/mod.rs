//! Authenticates and authorizes each call as the table of operations says. Handlers only read the result.

pub(crate) mod caller;
pub(crate) mod machine_proofs;
pub(crate) mod nodes;
pub(crate) mod rate_limits;
pub(crate) mod secret_guesses;

use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};
use writ_control_core::{GROUP_ADMINS, NodeKind};
use writ_model::PrincipalId;

use crate::auth::caller::{Caller, has_scim_token, require_member};
use crate::auth::nodes::CallingNode;
use crate::leader::LeaderHandle;
use crate::operations::{Credential, Operation, SizeLimit};
use crate::pki::ca::CertificateSubject;
use crate::pki::keys::ControlPlaneKeys;

/// The credentials that came with a request.
pub(crate) struct PresentedCredentials {
    pub(crate) metadata: MetadataMap,
    pub(crate) certificate: Option<CertificateDer<'static>>,
}

/// The verified sender of a request. A handler finds it among the request's extensions.
#[derive(Clone)]
pub(crate) enum RequestSender {
    Anonymous,
    Principal(Box<Caller>),
    /// Somebody on a control plane machine, whose proof names this principal.
    Machine(PrincipalId),
    IdentityProvider,
    Node(Box<CallingNode>),
    ControlNode,
}

/// Returns the principal that sent `request`. Fails if the table admits other senders than the handler expects.
pub(crate) fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    match request.extensions().get() {
        Some(RequestSender::Principal(caller)) => Ok(Caller::clone(caller)),
        _ => Err(Status::unauthenticated("this call requires a principal's token")),
    }
}

/// Like [`caller`], for an edge or a lake.
pub(crate) fn calling_node<T>(request: &Request<T>) -> Result<CallingNode, Status> {
    match request.extensions().get() {
        Some(RequestSender::Node(node)) => Ok(CallingNode::clone(node)),
        _ => Err(Status::unauthenticated("this call requires a node certificate")),
    }
}

/// Checks credentials against this node's state.
#[derive(Clone)]
pub(crate) struct Authenticator {
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) keys: Arc<ControlPlaneKeys>,
}

impl Authenticator {
    /// Verifies that the sender has the kind of credential that `operation` needs.
    pub(crate) fn authenticate(
        &self,
        operation: &Operation,
        presented: &PresentedCredentials,
    ) -> Result<RequestSender, Status> {
        let state = self.leader.state();
        let metadata = &presented.metadata;
        let certificate = presented.certificate.as_ref();

        // A machine proof shows that the caller is on a machine of the control plane.
        let verify_machine =
            |purpose| machine_proofs::verify(metadata, purpose, &self.keys, self.leader.now());

        match operation.credential {
            // The method's handler verifies a secret that is in the message.
            Credential::Public | Credential::InMessage => Ok(RequestSender::Anonymous),
            Credential::Token => {
                let caller = Caller::authenticate(metadata, &state, &self.leader)?;
                Ok(RequestSender::Principal(Box::new(caller)))
            }
            Credential::TokenOrDelegation => {
                let caller = Caller::authenticate_any_token(metadata, &state, &self.leader)?;
                Ok(RequestSender::Principal(Box::new(caller)))
            }
            Credential::ScimToken => {
                if !has_scim_token(metadata, &state) {
                    return Err(Status::unauthenticated("the SCIM token is missing or not valid"));
                }
                Ok(RequestSender::IdentityProvider)
            }
            Credential::Machine(purpose) => {
                let Some(proof) = verify_machine(purpose) else {
                    return Err(Status::permission_denied(
                        "this call gives access to all keys; run `writ cluster backup` or `writ join-token control-plane` on a machine of the control plane",
                    ));
                };
                Ok(RequestSender::Machine(proof))
            }
            Credential::TokenOrMachine(purpose) => {
                if let Some(proof) = verify_machine(purpose) {
                    return Ok(RequestSender::Machine(proof));
                }
                let caller = Caller::authenticate(metadata, &state, &self.leader)?;
                Ok(RequestSender::Principal(Box::new(caller)))
            }
            Credential::Node => {
                let node = CallingNode::from_certificate(certificate, &state)?;
                Ok(RequestSender::Node(Box::new(node)))
            }
            Credential::Edge => {
                let node = CallingNode::from_certificate(certificate, &state)?;
                if node.enrolled.kind != NodeKind::Edge {
                    let message =
                        format!("{} is a lake, but only edges may make this call", node.name);
                    return Err(Status::permission_denied(message));
                }
                Ok(RequestSender::Node(Box::new(node)))
            }
            Credential::ControlNode => {
                let subject = certificate.and_then(CertificateSubject::from_certificate);
                if !matches!(subject, Some(CertificateSubject::ControlPlane(_))) {
                    return Err(Status::permission_denied(
                        "only control plane nodes may make this call",
                    ));
                }
                Ok(RequestSender::ControlNode)
            }
        }
    }

    /// Authenticates the sender, and checks that a principal is in one of the groups that
    /// `operation` requires.
    pub(crate) async fn authorize(
        &self,
        operation: &Operation,
        presented: &PresentedCredentials,
    ) -> Result<RequestSender, Status> {
        let sender = self.authenticate(operation, presented);

        // The log records a SCIM request with an invalid token.
        if operation.credential == Credential::ScimToken
            && let Err(refusal) = &sender
        {
            self.leader.record_anonymous_refusal("provision".to_owned(), refusal.message()).await;
        }

        if let Ok(RequestSender::Principal(caller)) = &sender
            && let Some(groups) = operation.groups
            && let Err(refusal) = require_member(&self.leader.state(), caller.id(), groups)
        {
            // The log records a refused change, but not a refused read.
            let is_change = operation.routes.iter().all(|route| route.verb != "GET");
            if is_change {
                let command = method_to_words(operation.method);
                let reason = refusal.message().to_owned();
                self.leader.record_refusal(caller.id(), command, reason).await;
            }
            return Err(refusal);
        }

        sender
    }

    /// Returns the size limit for a request whose body is still unread. `sender` is the result of
    /// [`Self::authenticate`].
    ///
    /// Only administrators and authenticated machines may send a request of the operation's full
    /// size. Everyone else gets the small limit. An error means that the request is refused at
    /// once.
    pub(crate) fn request_size_limit(
        &self,
        operation: &Operation,
        sender: Result<RequestSender, Status>,
    ) -> Result<SizeLimit, Status> {
        let may_send_full_size = match sender {
            Ok(RequestSender::Principal(caller)) => {
                self.leader.state().is_member(caller.id(), &[GROUP_ADMINS])
            }
            Ok(
                RequestSender::Machine(_)
                | RequestSender::IdentityProvider
                | RequestSender::Node(_)
                | RequestSender::ControlNode,
            ) => true,
            Ok(RequestSender::Anonymous) => false,
            Err(refusal) => {
                // With the small limit, a large request with an expired token would be reported as
                // too large. The Raft leader therefore reports the bad token now. A follower does
                // not, because its state may still lack a principal that the leader knows.
                let needs_token = operation.credential == Credential::Token;
                if needs_token && self.leader.cluster_view().borrow().is_leader() {
                    return Err(refusal);
                }
                false
            }
        };

        if may_send_full_size { Ok(operation.size) } else { Ok(SizeLimit::Small) }
    }
}

/// Turns `RotateKeys` into `rotate keys`.
fn method_to_words(method: &str) -> String {
    let spaced = method
        .chars()
        .flat_map(|c| c.is_uppercase().then_some(' ').into_iter().chain(c.to_lowercase()));
    spaced.skip(1).collect()
}
