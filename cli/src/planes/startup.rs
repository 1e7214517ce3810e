//! Converts configuration files to the planes' own configuration types, and calls their composition
//! roots.

#[cfg(any(feature = "edge", feature = "lake"))]
use std::sync::Arc;

use writ_model::{PrincipalId, Timestamp};

use super::{ControlPlaneFile, EdgeFile};
use crate::failure::{Failure, Result};

/// A plane that runs in this process.
pub(crate) enum RunningPlane {
    #[cfg(feature = "control-plane")]
    ControlPlane(Box<writ_control_plane::app::RunningControlPlane>),
    #[cfg(feature = "edge")]
    Edge(Box<writ_edge_proxy::app::RunningEdge>),
    #[cfg(feature = "lake")]
    Lake(Box<writ_audit_lake::app::RunningLake>),
}

impl RunningPlane {
    /// Waits until another process has replaced this one and no work is left. Fails if the
    /// plane stopped for any other reason.
    pub(crate) async fn wait_until_replaced(&mut self) -> Result<()> {
        match self {
            #[cfg(feature = "control-plane")]
            Self::ControlPlane(running) => {
                running.wait().await;
                Err(Failure::other(
                    "the control plane has stopped; the last lines of its log say why",
                ))
            }
            #[cfg(feature = "edge")]
            Self::Edge(running) => {
                running.wait_for_takeover_and_drain().await;
                Ok(())
            }
            #[cfg(feature = "lake")]
            Self::Lake(running) => Err(Failure::other(running.wait_superseded().await.to_string())),
            #[allow(unreachable_patterns)]
            _ => std::future::pending().await,
        }
    }

    /// Shuts the plane down gracefully: it stops accepting work, finishes or persists the work in
    /// progress, and ends its tasks.
    pub(crate) async fn shutdown(self) {
        match self {
            #[cfg(feature = "control-plane")]
            Self::ControlPlane(running) => running.shutdown().await,
            #[cfg(feature = "edge")]
            Self::Edge(running) => running.shutdown().await,
            #[cfg(feature = "lake")]
            Self::Lake(running) => {
                if let Err(error) = running.shutdown().await {
                    tracing::error!(%error, "the lake did not shut down cleanly");
                }
            }
        }
    }
}

#[allow(dead_code)]
pub(super) fn missing_feature_error(plane: &str) -> Failure {
    Failure::other(format!("this build has no {plane}; build it with `--features {plane}`"))
}

#[cfg(any(feature = "edge", feature = "lake"))]
pub(super) fn clock() -> writ_node::Clock {
    Arc::new(now)
}

#[allow(dead_code)]
pub(super) fn now() -> Timestamp {
    let since =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// Validates the options of `control-plane.toml`, and starts a control-plane node with them.
#[cfg(feature = "control-plane")]
pub(super) async fn start_control_plane(file: ControlPlaneFile) -> Result<RunningPlane> {
    use writ_control_plane::app::{ControlPlaneConfig, ControlPlanePorts, LoginTiming, start};
    use writ_model::DurationMs;

    let (http, console) = super::http::scim_and_console_configs(&file)?;
    let ports = ControlPlanePorts {
        console: super::http::console_factory(&file)?,
        key_files: file.keys.open_for_service(&file.data_dir).await?,
        ..ControlPlanePorts::production()
    };
    let first_login = parse_first_login(file.bootstrap)?;

    // On Kubernetes, the pods of the listed service accounts may enroll as nodes.
    let mut enrollment = Vec::new();
    let mut kubernetes = None;
    if let Some(options) = &file.kubernetes {
        for rule in &options.enroll {
            enrollment.push(super::workload::enrollment_rule_from_options(rule)?);
        }
        kubernetes = Some(super::workload::kubernetes_api_from_env(options)?);
    }

    let election_timeout = parse_election_timeout(file.election_timeout_ms)?;
    let super::SingleSignOnOptions { sso_token_valid_seconds, sso_grace_seconds } =
        file.single_sign_on;
    let defaults = LoginTiming::default();
    let login_timing = LoginTiming {
        token_valid: sso_token_valid_seconds.map_or(defaults.token_valid, DurationMs::from_seconds),
        grace: sso_grace_seconds.map_or(defaults.grace, DurationMs::from_seconds),
    };

    let config = ControlPlaneConfig {
        http,
        console,
        node_id: file.node_id,
        data_dir: file.data_dir,
        listen: file.listen,
        host_names: file.host_names,
        lake_ingest: file.lake.lake_ingest,
        token_valid: DurationMs::from_seconds(file.token_valid_seconds),
        login_timing,
        first_login,
        lake_sql: file.lake.lake_sql,
        lake_public_address: file.lake.lake_public_address,
        run_detections: file.lake.run_detections.unwrap_or(true),
        metrics_listen: file.metrics_listen,
        shares_host: file.shares_host,
        enrollment,
        kubernetes,
        ca_config_map: file.kubernetes.and_then(|options| options.ca_config_map),
        timeouts: writ_control_plane::app::ConnectionTimeouts::default(),
        election_timeout,
    };

    match start(config, ports).await {
        Ok(running) => Ok(RunningPlane::ControlPlane(Box::new(running))),
        Err(error) => Err(Failure::other(format!("control plane: {error}"))),
    }
}

/// Returns the first administrator of a new cluster, and its identity provider if there is one.
#[cfg(feature = "control-plane")]
fn parse_first_login(
    options: super::BootstrapOptions,
) -> Result<Option<writ_control_plane::app::FirstLogin>> {
    use writ_control_plane::app::FirstLogin;

    match (options.oidc_issuer, options.oidc_client_id, options.first_admin) {
        (Some(issuer), Some(client_id), Some(admin)) => {
            Ok(Some(FirstLogin { provider: Some((issuer, client_id)), admin }))
        }
        (None, None, Some(admin)) => Ok(Some(FirstLogin { provider: None, admin })),
        (None, None, None) => Ok(None),
        _ => Err(Failure::usage("set oidc_issuer, oidc_client_id and first_admin together")),
    }
}

#[cfg(feature = "control-plane")]
fn parse_election_timeout(milliseconds: Option<u64>) -> Result<std::time::Duration> {
    match milliseconds {
        None => Ok(writ_control_plane::app::DEFAULT_ELECTION_TIMEOUT),
        Some(milliseconds @ 200..=2_000) => Ok(std::time::Duration::from_millis(milliseconds)),
        Some(other) => Err(Failure::usage(format!(
            "election_timeout_ms is {other}; set a value from 200 to 2000"
        ))),
    }
}

/// Creates a proof of access to the control plane's keys, for inviting `id`.
#[cfg(feature = "control-plane")]
pub(super) async fn machine_proof(config: &ControlPlaneFile, id: &PrincipalId) -> Result<String> {
    let key_files = config.keys.open(&config.data_dir).await?;
    writ_control_plane::sign_user_invitation_proof(&config.data_dir, id, now(), &key_files)
        .map_err(|e| Failure::other(format!("could not use the control plane's keys: {e}")))
}

/// Fails, because this build does not include the control plane.
#[cfg(not(feature = "control-plane"))]
pub(super) async fn machine_proof(_config: &ControlPlaneFile, _id: &PrincipalId) -> Result<String> {
    Err(missing_feature_error("control-plane"))
}

/// Fails, because this build does not include the control plane.
#[cfg(not(feature = "control-plane"))]
pub(super) async fn start_control_plane(_file: ControlPlaneFile) -> Result<RunningPlane> {
    Err(missing_feature_error("control-plane"))
}

/// Validates the options of `edge.toml`, and starts an edge with them.
#[cfg(feature = "edge")]
pub(super) async fn start_edge(file: EdgeFile) -> Result<RunningPlane> {
    use std::time::Duration;

    use writ_edge_proxy::app::{EdgePorts, EdgeProcessConfig, RestartConfig, start};
    use writ_edge_proxy::telemetry::TracingSettings;
    use writ_edge_proxy::upstream::{CredentialAllowList, CredentialsConfig};

    // The options that can be invalid are converted first.
    let mcp = mcp_config(&file)?;
    let vault = file.keys.vault_config()?;
    let transport = client_transport(&file)?;

    let read_variable = |name: &str| std::env::var(name).ok();
    let traces = TracingSettings::from_env(file.otlp_endpoint, file.otlp_people, read_variable)
        .map_err(|problem| Failure::usage(format!("traces: {problem}")))?;
    let allowed = CredentialAllowList::new(file.credential_sources, &file.credential_hosts)
        .map_err(|error| Failure::usage(error.to_string()))?;

    let invalid_name = |text: &str| Failure::usage(format!("invalid name `{text}`"));
    let name = file.name.parse().map_err(|_| invalid_name(&file.name))?;
    let environment = file.environment.parse().map_err(|_| invalid_name(&file.environment))?;

    let config = EdgeProcessConfig {
        traces,
        mcp,
        transport,
        name,
        environment,
        data_dir: file.data_dir,
        listen: file.listen,
        host_names: file.host_names,
        control_plane: file.control_plane,
        ca_file: file.ca_file,
        join_token: file.join_token,
        lake_ingest: file.lake_ingest,
        spool_bytes_max: file.spool_bytes_max,
        metrics_listen: file.metrics_listen,
        sessions_max: file.sessions_max,
        restart: RestartConfig {
            take_over: file.take_over,
            drain_timeout: Duration::from_secs(file.drain_seconds),
            keep_sessions: Duration::from_secs(file.keep_sessions_seconds),
            flush_timeout: Duration::from_secs(file.flush_seconds),
        },
        watch_settings: writ_edge_proxy::database::WatchSettings {
            census_every: Duration::from_secs(file.census_seconds),
            idle_after: file.database_idle_seconds.map(Duration::from_secs),
            always_watched: file.always_watched,
        },
        credentials: CredentialsConfig { dir: file.credentials_dir, vault, allowed },
        limits: writ_edge_proxy::limits::LimitsConfig {
            sessions_per_principal_max: file.sessions_per_principal_max,
            sessions_per_agent_max: file.sessions_per_agent_max,
            statements_per_second: file.statements_per_second,
            statements_per_second_of_agents: file.statements_per_second_of_agents,
            buffer_bytes_max: file.buffer_bytes_max,
            login_timeout: Duration::from_secs(file.login_timeout_seconds.max(1)),
        },
        mask_key_file: file.mask_key_file,
    };

    // The ports supply the edge with the real clock and with real randomness.
    let ports = EdgePorts {
        clock: clock(),
        new_session_id: Arc::new(new_session_id),
        random: Arc::new(writ_node::random::fill),
        key_files: file.keys.open_for_service(&config.data_dir).await?,
    };
    match start(config, ports).await {
        Ok(running) => Ok(RunningPlane::Edge(Box::new(running))),
        Err(error) => Err(Failure::other(format!("edge: {error}"))),
    }
}

#[cfg(feature = "edge")]
fn client_transport(file: &EdgeFile) -> Result<writ_edge_proxy::ClientTransport> {
    let proxies = writ_node::client_address::ProxyNetworks::parse(
        "proxy_protocol_networks",
        &file.proxy_protocol_networks,
    );
    let mysql_port = |text: &String| {
        let parsed = text
            .split_once('=')
            .and_then(|(name, address)| name.parse().ok().zip(address.parse().ok()));
        parsed.ok_or_else(|| {
            Failure::usage(format!(
                "invalid mysql_listen `{text}`; use NAME=ADDRESS, such as shop=0.0.0.0:3306"
            ))
        })
    };
    Ok(writ_edge_proxy::ClientTransport {
        plaintext: file.plaintext,
        proxies: proxies.map_err(|error| Failure::usage(error.to_string()))?,
        mysql_listen: file.mysql_listen.iter().map(mysql_port).collect::<Result<_>>()?,
    })
}

#[cfg(feature = "edge")]
fn mcp_config(file: &EdgeFile) -> Result<Option<writ_edge_proxy::mcp::McpConfig>> {
    use writ_edge_proxy::mcp::{McpConfig, ServerSettings};

    use super::http_options::{ListenerOptions, parse_origin, public_origin};
    let Some(listen) = file.mcp_listen else {
        return file
            .mcp_url
            .as_ref()
            .map_or(Ok(None), |_| Err(Failure::usage("mcp_url needs mcp_listen")));
    };
    let tls_files = (file.mcp_cert_file.clone(), file.mcp_key_file.clone());
    let http = ListenerOptions {
        prefix: "mcp",
        tls_files,
        is_plaintext: file.mcp_plaintext,
        trusted_proxies: file.trusted_proxies.clone(),
    }
    .listener_config("mcp_listen", listen)?;
    let given = file.mcp_url.as_deref().map(|url| url.strip_suffix("/mcp").unwrap_or(url));
    let url = format!("{}/mcp", public_origin("mcp_url", given, &http, &file.host_names)?);
    let console_url =
        file.console_url.as_deref().map(|url| parse_origin("console_url", url)).transpose()?;
    Ok(Some(McpConfig { http, settings: ServerSettings { url, console_url } }))
}

/// Generates a session ID from a ULID, which sorts by time and is unique without coordination.
#[cfg(feature = "edge")]
fn new_session_id() -> writ_model::SessionId {
    loop {
        let id = format!("s-{}", ulid::Ulid::generate().to_string().to_lowercase());
        if let Ok(id) = id.parse() {
            return id;
        }
    }
}

/// Fails, because this build does not include the edge.
#[cfg(not(feature = "edge"))]
pub(super) async fn start_edge(_file: EdgeFile) -> Result<RunningPlane> {
    Err(missing_feature_error("edge"))
}
