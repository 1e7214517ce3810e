//! Outgoing connections from this node to the other control plane nodes and to the lake.

use std::sync::Arc;
use std::time::Duration;

use tonic::transport::{Channel, Endpoint, Identity};
use writ_model::{DurationMs, Timestamp};
use writ_node::peer::{EnrollmentCheck, ExpectedPeer, PeerRole};
use writ_node::{Clock, endpoints, peer};
use writ_proto::v1;
use writ_proto::v1::ingest_service_client::IngestServiceClient;

use crate::pki::ca::CertificateSubject;
use crate::pki::keys::{ControlPlaneKeys, KeySet};
use crate::raft::member_identity::MemberIdentity;

/// Timeout for one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between keep-alive pings to another node. A dead connection is re-established.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a keep-alive ping.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between keep-alive pings to the lake. Each has 20 seconds.
const LAKE_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of concurrent requests on one connection to another node. The server allows at
/// most 200.
pub(crate) const REQUESTS_PER_CONNECTION: usize = 100;
/// The HTTP/2 flow control window of one response, in bytes.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// The connection window fits all stream windows, so that a slow edge cannot stall other streams
/// forwarded over the same connection.
const CONNECTION_WINDOW_BYTES: u32 = (REQUESTS_PER_CONNECTION as u32 + 1) * STREAM_WINDOW_BYTES;

/// The age at which this node replaces a certificate of its own, and the connection that uses it.
/// It is a third of [`OWN_CERTIFICATE_LIFETIME`](crate::pki::ca::OWN_CERTIFICATE_LIFETIME).
const OWN_CERTIFICATE_RENEWAL_AGE: DurationMs = DurationMs::from_seconds(8 * 60 * 60);

/// Records when, and with which keys, this node issued a certificate to itself.
pub(crate) struct CertificateStamp {
    /// The wall clock time, because a monotonic clock stops while the machine is suspended.
    at: Timestamp,
    keys: Arc<KeySet>,
}

/// Opens authenticated connections to other control plane nodes and to the lake.
#[derive(Clone)]
pub(crate) struct PeerConnector {
    pub(crate) keys: Arc<ControlPlaneKeys>,
    pub(crate) clock: Clock,
    pub(crate) identity: MemberIdentity,
}

impl PeerConnector {
    /// Returns the stamp for a certificate or a channel that is about to be created.
    pub(crate) fn current_certificate_stamp(&self) -> CertificateStamp {
        CertificateStamp { at: (self.clock)(), keys: self.keys.current_key_set() }
    }

    /// Returns false if the certificate or channel with this stamp must be replaced.
    pub(crate) fn is_certificate_stamp_current(&self, stamp: &CertificateStamp) -> bool {
        (stamp.at..stamp.at.plus(OWN_CERTIFICATE_RENEWAL_AGE)).contains(&(self.clock)())
            && self.keys.is_latest(&stamp.keys)
    }

    /// Returns the header that identifies this node and its log in a call to node `to`.
    pub(crate) fn call_header(&self, to: u64) -> v1::NodeCall {
        v1::NodeCall { log: self.identity.log.clone(), from: self.identity.id, to }
    }

    /// Returns a channel to node `id`. The server's certificate must name exactly that node.
    pub(crate) fn channel(&self, id: u64, address: &str) -> Result<Channel, String> {
        let name = id.to_string();
        let is_it: EnrollmentCheck = Arc::new(move |peer, _| peer.name == name);
        let expected = ExpectedPeer::require_enrolled(PeerRole::ControlPlane, is_it);
        // C6: a node that was removed before a rotation holds the previous CA's key.
        let keys = self.keys.current_key_set();
        let endpoint =
            self.build_mtls_endpoint(self.identity.id, address, expected, keys.current.ca.pem())?;
        let endpoint = endpoint
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        Ok(endpoint.connect_lazy())
    }

    /// Returns a gRPC channel to the lake (the audit store).
    ///
    /// `addresses` is comma-separated. It may list standby lakes besides the one that accepts
    /// writes, and the channel leads to the latter. Every node authenticates to the lake with the
    /// id of the node that created the cluster (`founder_id`).
    pub(crate) async fn lake_channel(
        &self,
        addresses: &str,
        expected: &ExpectedPeer,
    ) -> Result<Channel, String> {
        let mut attempts = Vec::new();
        let has_standby = endpoints::split_urls(addresses).nth(1).is_some();
        for address in endpoints::split_urls(addresses) {
            let endpoint = self.build_mtls_endpoint(
                self.identity.founder_id,
                address,
                expected.clone(),
                &self.keys.current_key_set().trusted_pem,
            )?;
            let channel = endpoint
                .http2_keep_alive_interval(LAKE_KEEP_ALIVE_INTERVAL)
                .keep_alive_while_idle(true)
                .connect_lazy();

            // Only the lake that accepts writes answers a `resume` call, so that call serves as the
            // test. A single address is used without being tested.
            let request =
                v1::ResumeRequest { source: format!("control-plane:{}", self.identity.founder_id) };
            let attempt = async move {
                if has_standby {
                    IngestServiceClient::new(channel.clone())
                        .resume(request)
                        .await
                        .map_err(|status| status.message().to_owned())?;
                }
                Ok(channel)
            };
            attempts.push((address.to_owned(), attempt));
        }

        endpoints::first_to_answer(attempts).await.map_err(|error| error.to_string())
    }

    fn build_mtls_endpoint(
        &self,
        id: u64,
        address: &str,
        expected: impl Into<ExpectedPeer>,
        ca_pem: &str,
    ) -> Result<Endpoint, String> {
        let subject = CertificateSubject::ControlPlane(id);
        let own = self
            .keys
            .current_key_set()
            .own_issuer
            .ca
            .issue_own_certificate(&subject, &[], (self.clock)())
            .map_err(|e| e.to_string())?;
        let own = Identity::from_pem(own.certificate_pem, own.key_pem);

        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .map_err(|e| e.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true);
        peer::configure_tls(endpoint, ca_pem.as_bytes(), expected, Some(own))
            .map_err(|e| e.to_string())
    }
}
