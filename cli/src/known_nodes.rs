//! Remembers the control plane's nodes for the saved login, which may be older than some of them.
//!
//! The list is a file of its own, because concurrent commands must not overwrite a renewed token.

use std::time::Duration;

use tonic::transport::Channel;
use writ_node::endpoints::{self, KnownEndpoints};
use writ_proto::v1;
use writ_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::failure::Result;
use crate::settings::{ClientSettings, path_beside_saved_login, write_private};

/// The file beside the saved login. Its first line is the login's URLs, and its second the nodes' URLs.
const NODES_FILE: &str = "nodes";
/// The longest time that asking for the nodes may add to a command.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

fn read_saved_urls() -> String {
    path_beside_saved_login(NODES_FILE)
        .ok()
        .and_then(|path| std::fs::read_to_string(path).ok())
        .unwrap_or_default()
}

/// Returns the configured URLs followed by the remembered ones, separated by commas.
pub(crate) fn configured_and_saved_urls(settings: &ClientSettings) -> Result<String> {
    let configured = settings.control_plane_url()?;
    let known = KnownEndpoints::default();
    if settings.is_saved_cluster()
        && let Some((_, nodes)) =
            read_saved_urls().split_once('\n').filter(|(key, _)| *key == configured)
    {
        known.set_learned_urls(endpoints::split_urls(nodes).map(str::to_owned).collect());
    }
    Ok(known.merge_with_configured(configured))
}

/// Asks the verified server on `channel` for the current nodes. A failure keeps the earlier list.
pub(crate) async fn refresh(settings: &ClientSettings, channel: &Channel) {
    if !settings.is_saved_cluster() {
        return;
    }
    let Ok(configured) = settings.control_plane_url() else {
        return;
    };
    let mut cluster = ClusterServiceClient::new(channel.clone());
    if let Ok(Ok(reply)) =
        tokio::time::timeout(REFRESH_TIMEOUT, cluster.show_ca(v1::Empty {})).await
    {
        let text = format!("{configured}\n{}", reply.into_inner().urls.join(","));
        if text != read_saved_urls() {
            let _ =
                path_beside_saved_login(NODES_FILE).and_then(|path| write_private(&path, &text));
        }
    }
}
