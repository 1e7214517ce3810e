//! How this node of the control plane reaches the others, and the lake.

use std::sync::Arc;
use std::time::Duration;

use tonic::transport::{Channel, Endpoint, Identity};
use writ_proto::node::Clock;
use writ_proto::peer::{self, Enrolled, Expected, Role};
use writ_proto::v1;

use crate::ca::Subject;
use crate::keys::Keys;
use crate::member::Member;

/// How long one connection attempt may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// So often an idle connection to another node is checked; one that is dead begins anew.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How long a check may take.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// So many requests go over one connection to another node at one time: it takes no more than 200.
pub(crate) const REQUESTS_PER_CONNECTION: usize = 100;
/// So much of one answer may be on its way unread, in bytes.
const ANSWER_WINDOW_BYTES: u32 = 1024 * 1024;
/// The connection has room for all of them: edges that read slowly hold up no other one whose stream is passed on beside theirs.
const CONNECTION_WINDOW_BYTES: u32 = (REQUESTS_PER_CONNECTION as u32 + 1) * ANSWER_WINDOW_BYTES;

/// A connection is made anew after this: the certificate that it shows ends.
pub(crate) const CHANNEL_LASTS: Duration = Duration::from_secs(8 * 60 * 60);

/// What it takes to call others.
#[derive(Clone)]
pub(crate) struct Nodes {
    pub(crate) keys: Arc<Keys>,
    pub(crate) clock: Clock,
    pub(crate) own: Member,
}

impl Nodes {
    /// What goes with each call to `to`.
    pub(crate) fn call(&self, to: u64) -> v1::NodeCall {
        v1::NodeCall { log: self.own.log.clone(), from: self.own.id, to }
    }

    /// The way to another node of the control plane: nobody else may answer there.
    pub(crate) fn channel(&self, id: u64, address: &str) -> Result<Channel, String> {
        let name = id.to_string();
        let is_it: Enrolled = Arc::new(move |peer, _| peer.name == name);
        let expected = Expected::enrolled(Role::ControlPlane, is_it);
        let endpoint = self.endpoint(self.own.id, address, expected)?;
        let endpoint = endpoint
            .initial_stream_window_size(ANSWER_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        Ok(endpoint.connect_lazy())
    }

    /// The way to the lake, which knows the control plane by the name of one node, whichever calls.
    pub(crate) fn lake(&self, address: &str) -> Result<Channel, String> {
        Ok(self.endpoint(self.own.recorded_as, address, Role::Lake)?.connect_lazy())
    }

    fn endpoint(
        &self,
        id: u64,
        address: &str,
        expected: impl Into<Expected>,
    ) -> Result<Endpoint, String> {
        let subject = Subject::ControlPlane(id);
        let own = self.keys.ca.own(&subject, &[], (self.clock)()).map_err(|e| e.to_string())?;
        let own = Identity::from_pem(own.certificate_pem, own.key_pem);
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .map_err(|e| e.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true);
        let ca = self.keys.ca.pem().as_bytes();
        peer::tls(endpoint, ca, expected, Some(own)).map_err(|e| e.to_string())
    }
}
