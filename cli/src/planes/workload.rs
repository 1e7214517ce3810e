//! Enrolls a pod with its Kubernetes service account token, so that nobody copies a join token.

use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;
use writ_proto::v1;

use super::ControlPlaneFile;
use crate::client;
use crate::failure::{Failure, Result, file_error};
use crate::settings::ClientSettings;

/// The time after which a pod gives up. Kubernetes then restarts it and shows the error.
const ENROLL_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The wait between two attempts.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Repeats `attempt` until it succeeds, because the pods of a new installation start in any order.
async fn with_retries<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + ENROLL_TIMEOUT;
    let mut logged = None;
    let attempts = async {
        loop {
            match attempt().await {
                Err(failure) if Instant::now() < deadline => {
                    if logged.as_ref() != Some(&failure) {
                        tracing::warn!("could not enroll yet, and will try again: {failure}");
                    }
                    logged = Some(failure);
                }
                result => return result,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    };

    tokio::select! {
        result = attempts => result,
        ended = super::wait_for_stop_signal() => ended.and(Err(Failure::other("stopped before this node had enrolled"))),
    }
}

async fn exchange_for_join_token(cluster: &ClientSettings, token_file: &Path) -> Result<String> {
    let token =
        std::fs::read_to_string(token_file).map_err(|error| file_error(token_file, error))?;
    let reply = client::connect_cluster_anonymous(cluster)
        .await?
        .admit_workload(v1::AdmitWorkloadRequest { token })
        .await?;
    Ok(reply.into_inner().join_token)
}

/// Exchanges the service account token in `token_file` for a join token.
pub(super) async fn fetch_join_token(
    urls: &str,
    ca_file: &Path,
    token_file: &Path,
) -> Result<String> {
    let cluster = ClientSettings::from_parts(urls.to_owned(), ca_file.to_owned(), String::new());
    with_retries(async || exchange_for_join_token(&cluster, token_file).await).await
}

/// On Kubernetes, makes a control-plane pod that has no data yet join the existing cluster. Does
/// nothing outside Kubernetes, if the pod has data, or if it is the one that creates the cluster.
#[cfg(feature = "control-plane")]
pub(super) async fn join_cluster(config: &ControlPlaneFile) -> Result<()> {
    let Some(options) = &config.kubernetes else { return Ok(()) };
    let is_first_node = match &options.first_node {
        Some(first_node) => config.host_names.first() == Some(first_node),
        None => false,
    };

    // The configured first node creates the cluster, but it must not create a second one after
    // losing its disk (C3). The CA file exists only once a cluster does, so the node joins like any
    // other unless that file is certainly absent.
    let creates_cluster = is_first_node && options.ca_file.try_exists().is_ok_and(|exists| !exists);
    if creates_cluster || writ_control_plane::has_cluster_data(&config.data_dir) {
        return Ok(());
    }

    // The pod has no login. It exchanges its service account's token for a join token.
    let no_token = String::new();
    let cluster = ClientSettings::from_parts(
        options.control_plane.clone(),
        options.ca_file.clone(),
        no_token,
    );
    let try_join = async || {
        let token = exchange_for_join_token(&cluster, &options.workload_token_file).await?;
        super::members::join_as_voter(&cluster, config, &token).await
    };

    match with_retries(try_join).await {
        Ok(_) => Ok(()),
        Err(failure) if is_first_node => Err(Failure::other(format!(
            "{failure}. This node has no data, and {} shows that a cluster exists. If the whole cluster is lost, restore a backup, or delete the CA's ConfigMap to create an empty one",
            options.ca_file.display()
        ))),
        Err(failure) => Err(failure),
    }
}

/// Does nothing, because this build does not include the control plane.
#[cfg(not(feature = "control-plane"))]
pub(super) async fn join_cluster(_config: &ControlPlaneFile) -> Result<()> {
    Ok(())
}

/// Validates one `[[kubernetes.enroll]]` table, which lets the pods of a service account enroll as
/// nodes, and converts it to the control plane's rule.
#[cfg(feature = "control-plane")]
pub(super) fn enrollment_rule_from_options(
    options: &super::options::EnrollOptions,
) -> Result<writ_control_plane::app::EnrollmentRule> {
    use writ_control_plane::app::{EnrollmentRule, TokenIssuer, WorkloadRole};

    use crate::args::Plane;

    let service_account = options.service_account.clone();
    let invalid = |problem: &str| {
        Failure::usage(format!("the enrollment rule for {service_account} {problem}"))
    };

    let role = match (options.kind, &options.environment) {
        (Plane::ControlPlane, None) => {
            // The first pod is the one that created the cluster.
            let mut first_node = None;
            if let Some(pod) = &options.first_pod {
                let name = format!("{}{pod}", options.name_prefix);
                first_node = Some(name.parse().map_err(|_| invalid("has an invalid first_pod"))?);
            }
            WorkloadRole::ControlPlane { first: first_node }
        }
        (Plane::Lake, None) => WorkloadRole::Lake,
        (Plane::Edge, Some(name)) => {
            let environment = name.parse().map_err(|_| invalid("has an invalid environment"))?;
            WorkloadRole::Edge(environment)
        }
        _ => return Err(invalid("must have an environment if, and only if, its kind is edge")),
    };

    if service_account.split(':').count() != 2 {
        return Err(invalid("must name the service account as NAMESPACE:NAME"));
    }

    // An issuer is given only for the pods of another Kubernetes cluster.
    let mut ca_pem = None;
    if let Some(path) = &options.issuer_ca_file {
        ca_pem = Some(std::fs::read_to_string(path).map_err(|error| file_error(path, error))?);
    }
    let issuer = options.issuer.clone().map(|url| TokenIssuer { url, ca_pem });

    Ok(EnrollmentRule { issuer, service_account, role, name_prefix: options.name_prefix.clone() })
}

/// Returns the API server, from the variables that Kubernetes sets in every pod.
#[cfg(feature = "control-plane")]
pub(super) fn kubernetes_api_from_env(
    options: &super::options::KubernetesOptions,
) -> Result<writ_control_plane::app::KubernetesApi> {
    let variable = |name: &str| {
        std::env::var(name).map_err(|_| {
            Failure::usage(format!("{name} is not set; use [kubernetes] only in a pod"))
        })
    };
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;
    let url = if host.contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    };
    Ok(writ_control_plane::app::KubernetesApi {
        url,
        credentials_dir: options.credentials_dir.clone(),
    })
}
