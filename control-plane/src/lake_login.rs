//! The control plane's own login to the lake's SQL endpoint, for detection rules and access reviews.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use writ_lake_client::{LakeConnection, LakeError};
use writ_model::{Actor, DurationMs};
use writ_node::token::Audience;

use crate::ids::IdGenerator;
use crate::leader::LeaderHandle;
use crate::pki::keys::ControlPlaneKeys;
use crate::pki::tokens;

const TOKEN_LIFETIME: DurationMs = DurationMs::from_seconds(60 * 60);
/// The timeout of connecting, and of small queries.
pub(crate) const LAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The reason why a node has no login.
pub(crate) const UNKNOWN_ADDRESS: &str =
    "the leader does not know the lake's address; set lake_sql in its configuration";

/// The address of the lake, and the means to sign a token for it.
#[derive(Clone)]
pub(crate) struct LakeLogin {
    /// The `host:port` of the SQL endpoints of the lake and its standbys, separated by commas.
    pub(crate) address: String,
    pub(crate) ca_file: PathBuf,
    pub(crate) keys: Arc<ControlPlaneKeys>,
    pub(crate) ids: IdGenerator,
    pub(crate) leader: Arc<LeaderHandle>,
}

impl LakeLogin {
    /// Opens a connection that works for an hour.
    pub(crate) async fn connect(&self, application: &str) -> Result<LakeConnection, LakeError> {
        let principal = writ_control_core::monitoring::detection_principal();
        let principal =
            principal.ok_or_else(|| LakeError("the detections have no principal".into()))?;
        let actor = Actor { principal, chain: Vec::new() };
        let epoch = self.leader.state().epoch;
        let now = self.leader.now();
        let expires_at = now.plus(TOKEN_LIFETIME);
        let token =
            tokens::sign(&self.keys, &self.ids, &actor, Audience::Lake, epoch, now, expires_at);
        let token = token.map_err(|error| LakeError(error.to_string()))?;
        let user = actor.principal.id.name();
        let tls =
            writ_lake_client::RustlsConnector::new(&self.ca_file, self.leader.enrolled_lake())?;
        let opening = LakeConnection::open(&self.address, &tls, user, &token, application);
        tokio::time::timeout(LAKE_TIMEOUT, opening).await.map_err(|_| timed_out())?
    }
}

pub(crate) fn timed_out() -> LakeError {
    LakeError(format!("no answer within {} s", LAKE_TIMEOUT.as_secs()))
}
