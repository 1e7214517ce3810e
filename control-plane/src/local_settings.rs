//! The settings of this node that appear in replies and metrics.

use std::path::PathBuf;

use writ_proto::v1;

use crate::leader::LeaderHandle;
use crate::pki::keys::ControlPlaneKeys;

/// The settings of this node that appear in replies.
pub(crate) struct LocalSettings {
    pub(crate) data_dir: PathBuf,
    pub(crate) lake_ingest: Option<String>,
    pub(crate) lake_sql: Option<String>,
    pub(crate) lake_public_address: Option<String>,
}

impl LocalSettings {
    pub(crate) fn cluster_address(
        &self,
        leader: &LeaderHandle,
        keys: &ControlPlaneKeys,
    ) -> v1::ClusterAddress {
        let nodes = leader.cluster_view().borrow().nodes.clone();
        v1::ClusterAddress {
            urls: nodes.values().map(|address| format!("https://{address}")).collect(),
            ca_sha256: keys.current_key_set().current.ca_digest().0.to_vec(),
            lake_ingest: self.lake_ingest.clone().unwrap_or_default(),
            lake_sql: self.lake_sql.clone().unwrap_or_default(),
        }
    }

    /// Returns the time of the newest backup made on this node or on a peer, or 0 if there is none.
    pub(crate) fn last_backup_micros(&self, leader: &LeaderHandle) -> i64 {
        crate::marker_files::last_backup_time(&self.data_dir)
            .0
            .max(leader.peers().last_backup_time().0)
    }
}
