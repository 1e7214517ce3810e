//! Authenticates edges and lakes by their certificates.

use rustls_pki_types::CertificateDer;
use tonic::Status;
use writ_control_core::{ControlState, EventHash, FleetNode};
use writ_model::EdgeId;
use writ_node::peer;

use crate::convert::invalid_argument;
use crate::fleet::not_enrolled_error;
use crate::pki::ca::CertificateSubject;

/// An enrolled edge or lake that has presented its certificate.
#[derive(Clone)]
pub(crate) struct CallingNode {
    pub(crate) name: EdgeId,
    /// The SHA-256 of the certificate's public key.
    pub(crate) key: EventHash,
    pub(crate) enrolled: FleetNode,
}

impl CallingNode {
    /// Identifies the holder of a certificate that TLS has verified, and checks that it is still enrolled.
    pub(crate) fn from_certificate(
        certificate: Option<&CertificateDer<'static>>,
        state: &ControlState,
    ) -> Result<Self, Status> {
        let Some(certificate) = certificate else {
            return Err(Status::unauthenticated(
                "this call requires a node certificate; enrol with a join token first",
            ));
        };
        let Some(CertificateSubject::Node(kind, name)) =
            CertificateSubject::from_certificate(certificate)
        else {
            return Err(Status::unauthenticated(
                "the certificate does not belong to an edge or a lake",
            ));
        };

        let key_digest = peer::public_key_digest(certificate).map_err(invalid_argument)?;
        let key = EventHash(key_digest);
        match state.nodes.get(&name) {
            // C6: an unexpired certificate is not enough once the name has been bound to another key.
            Some(node) if node.kind == kind && node.is_bound_to_key(&key) => {
                Ok(Self { name, key, enrolled: node.clone() })
            }
            _ => Err(not_enrolled_error(state, &name, &key)),
        }
    }
}
