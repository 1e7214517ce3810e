//! The API server of the Kubernetes cluster that this node runs in. It publishes the keys that sign
//! service account tokens, and it distributes Writ's CA certificate to the other pods.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use writ_node::error_chain;
use writ_node::http_client::{self, ProxyUse};

use crate::pki::keys::ControlPlaneKeys;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the CA certificate is checked for changes, and failures are retried.
const CA_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The address of the API server, and this pod's credentials for it.
#[derive(Debug, Clone)]
pub struct KubernetesApi {
    /// The URL, as `https://host:port`.
    pub url: String,
    /// The directory with the files `token`, `ca.crt` and `namespace`.
    pub credentials_dir: PathBuf,
}

impl KubernetesApi {
    /// Reads one of the credential files. The kubelet replaces the token regularly, so none is cached.
    pub(crate) fn read_credential(&self, name: &str) -> Result<String, String> {
        let path = self.credentials_dir.join(name);
        let text = std::fs::read_to_string(&path);
        text.map(|text| text.trim().to_owned())
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Creates or updates a ConfigMap in this pod's namespace, with server-side apply.
    async fn write_ca_config_map(&self, name: &str, ca_pem: &str) -> Result<(), String> {
        let failed = |error: reqwest::Error| error_chain(&error);
        let builder = http_client::builder(
            &self.url,
            Some(self.read_credential("ca.crt")?.as_bytes()),
            ProxyUse::Never,
        )
        .map_err(|error| error.to_string())?;
        let client = builder.timeout(REQUEST_TIMEOUT).build().map_err(failed)?;
        let api = &self.url;
        let namespace = self.read_credential("namespace")?;
        let url = format!(
            "{api}/api/v1/namespaces/{namespace}/configmaps/{name}?fieldManager=writ&force=true"
        );
        let body = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": { "ca.pem": ca_pem },
        });
        let request =
            client.patch(url).bearer_auth(self.read_credential("token")?).body(body.to_string());
        let request = request.header(reqwest::header::CONTENT_TYPE, "application/apply-patch+yaml");
        request.send().await.and_then(reqwest::Response::error_for_status).map(drop).map_err(failed)
    }

    /// Keeps the trusted CA certificates in the ConfigMap `name`.
    pub(crate) async fn keep_ca_config_map_updated(
        self,
        name: String,
        keys: Arc<ControlPlaneKeys>,
    ) {
        let mut published = String::new();
        loop {
            let current = keys.current_key_set().trusted_pem.clone();
            if current != published {
                match self.write_ca_config_map(&name, &current).await {
                    Ok(()) => published = current,
                    Err(error) => tracing::warn!(
                        error,
                        "could not store the CA certificate in the ConfigMap {name}; check this pod's role"
                    ),
                }
            }
            tokio::time::sleep(CA_CHECK_INTERVAL).await;
        }
    }
}
