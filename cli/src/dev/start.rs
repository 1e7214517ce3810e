//! Starts the components of `writ dev` in order, writes `dev.env`, and prints a short guide.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use writ_node::peer::PeerRole;
use writ_proto::v1;

use super::bootstrap::{self, ENVIRONMENT, SAMPLE_PRINCIPALS, SamplePrincipal};
use super::env::{self, EnvFile, pid_variable_name};
use super::guide::getting_started_text;
use super::launch::{self, StartedPlanes, config_path};
use super::postgres::{self, PrivatePostgres, RESTRICTED_ROLE, WRITER_ROLE};
use super::sample_logins::SampleTokens;
use super::state_files::{DevSettings, RunFile, SECRETS_DIRECTORY, resolve_settings};
use super::{demo, oidc, print_progress, process, ready, sample_logins, state_files};
use crate::args::{DevStartArgs, Plane};
use crate::client::AdminClient;
use crate::commands::harden::RoleState;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::pg_client::PgTarget;
use crate::planes::{self, ControlPlaneFile, EdgeFile, LakeFile};
use crate::{logging, pg_client};
use writ_model::config::LoginKind;

/// The host names and addresses in each plane's certificate.
const HOST_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];
/// The host name that clients use, as written to `dev.env`.
pub(super) const HOST: &str = "localhost";
/// The names of the nodes.
const EDGE_NAME: &str = "edge-1";
const LAKE_NAME: &str = "lake-1";
/// The name of the lake's only database.
const LAKE_DATABASE: &str = "lake";
/// Timeout for a detached start as a whole.
const DETACHED_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(180);

/// Runs `writ dev`.
pub(super) async fn run(args: &DevStartArgs) -> Result<CommandOutcome> {
    let dir = super::absolute_path(&args.dir.data_dir)?;
    state_files::create_private_directory(&dir, postgres::runs_as_other_user()?)?;
    let running = RunFile::load(&dir)?.unwrap_or_default();
    if let Some(pid) = running.pids().find(|pid| process::is_writ_process_for_dir(*pid, &dir)) {
        return Err(Failure::other(format!(
            "writ dev is already running in {} (process {pid}); stop it with `writ dev stop --data-dir {}`",
            dir.display(),
            dir.display()
        )));
    }
    let choices = prepare_settings(&dir, args)?;
    let _ = std::fs::remove_file(dir.join("dev.env"));
    if args.detach && !args.separate {
        return run_in_background(&dir, args.demo).await;
    }
    // `process::is_writ_process_for_dir` recognizes this process by the open directory.
    let _held_open = std::fs::File::open(&dir).map_err(|error| file_error(&dir, error))?;
    eprintln!("Starting Writ in {}", dir.display());
    let mut planes = StartedPlanes::new(args.separate);
    let mut provider = choices.oidc.then(|| oidc::spawn(&dir, &choices)).transpose()?;
    let provider_pid = provider.as_ref().map(Child::id);
    let stop_provider = || provider_pid.into_iter().for_each(|pid| process::terminate(pid, &dir));
    let up = tokio::select! {
        up = start_services(&mut planes, provider.as_mut(), &dir, &choices, args) => up,
        ended = planes::wait_for_stop_signal() => ended.and(Err(Failure::other("interrupted before everything was ready"))),
    };
    if let Err(failure) = up {
        planes.stop(&dir).await;
        stop_provider();
        let _ = PrivatePostgres::new(&dir, &choices).stop();
        return Err(failure);
    }
    print!("{}", getting_started_text(&dir, &choices));
    if args.detach {
        return Ok(CommandOutcome::Done);
    }
    println!("\nPress Ctrl-C to stop.");
    planes::wait_for_stop_signal().await?;
    eprintln!("\nStopping");
    RunFile::load(&dir)?
        .and_then(|run| run.demo)
        .into_iter()
        .for_each(|pid| process::terminate(pid, &dir));
    planes.stop(&dir).await;
    stop_provider();
    PrivatePostgres::new(&dir, &choices).stop()?;
    let _ = std::fs::remove_file(dir.join("dev.env"));
    let _ = std::fs::remove_file(dir.join("run.toml"));
    Ok(CommandOutcome::Done)
}

/// Chooses the settings of this run, and checks or installs what they need.
fn prepare_settings(dir: &Path, args: &DevStartArgs) -> Result<DevSettings> {
    // Refuse a bad URL before the directory is bound to it.
    args.database_url.as_deref().map(bootstrap::parse_external_url).transpose()?;
    let mut choices = resolve_settings(dir, args.port_base, args.database_url.as_deref())?;
    choices.oidc |= args.oidc;
    choices.in_container |= args.in_container;
    choices.sample_server = args.sample_server.clone().or(choices.sample_server);
    if args.demo && choices.database_url.is_some() {
        return Err(Failure::usage("--demo needs the sample database; use another --data-dir"));
    }
    choices.check_ports_free()?;
    if choices.oidc {
        oidc::install(dir)?;
    }
    state_files::write_toml(&dir.join("dev.toml"), &choices)?;
    Ok(choices)
}

/// Runs `writ dev` again as a background process, and waits until it is ready.
async fn run_in_background(dir: &Path, demo: bool) -> Result<CommandOutcome> {
    let log = dir.join("log/dev.log");
    let program = std::env::current_exe().map_err(|e| file_error(Path::new("writ"), e))?;
    let mut command = Command::new(program);
    command.arg("dev").arg("--data-dir").arg(dir).args(demo.then_some("--demo"));
    if std::env::var_os("WRIT_LOG").is_none() {
        // The output goes to a log file, so use the servers' log level.
        command.env("WRIT_LOG", logging::DEFAULT_SERVER_FILTER);
    }
    // The database URL, which may contain a password, and the ports are passed in `dev.toml`.
    launch::detach_from_terminal(&mut command, &log)?;
    let mut child = command.spawn().map_err(|error| file_error(Path::new("writ"), error))?;
    let deadline = std::time::Instant::now() + DETACHED_TIMEOUT;
    while !dir.join("dev.env").exists() {
        if !matches!(child.try_wait(), Ok(None)) {
            return Err(launch::early_exit_error("writ dev", &log));
        }
        if std::time::Instant::now() >= deadline {
            process::terminate(child.id(), dir);
            return Err(launch::early_exit_error("writ dev timed out and", &log));
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    print!("{}", getting_started_text(dir, &state_files::load_settings(dir)?));
    Ok(CommandOutcome::Done)
}

async fn start_services(
    planes: &mut StartedPlanes,
    mut provider: Option<&mut Child>,
    dir: &Path,
    settings: &DevSettings,
    args: &DevStartArgs,
) -> Result<()> {
    if settings.database_url.is_none() {
        PrivatePostgres::new(dir, settings).start().await?;
    }
    let mut admin = start_control_plane(planes, dir, settings).await?;
    print_progress("control plane: adding users, environment and database");
    let database = bootstrap::run(&mut admin, dir, settings).await?;
    let tokens = sample_logins::issue_all_tokens(dir).await?;
    if let Some(provider) = &mut provider {
        oidc::register(dir, settings, provider).await?;
    }

    let lake = lake_config(dir, settings, join_token_for(&mut admin, dir, Plane::Lake).await?);
    state_files::write_toml(&config_path(dir, Plane::Lake), &lake)?;
    planes.start(dir, Plane::Lake).await?;
    let node = |kind| (admin.clone(), kind);
    let lake_node = node(v1::NodeKind::Lake);
    ready::poll_until(
        "the lake",
        || planes.check_running(dir),
        || ready::check_node_has_latest_epoch(lake_node.0.clone(), lake_node.1),
    )
    .await?;

    let edge = edge_config(dir, settings, join_token_for(&mut admin, dir, Plane::Edge).await?);
    state_files::write_toml(&config_path(dir, Plane::Edge), &edge)?;
    planes.start(dir, Plane::Edge).await?;
    print_progress(&format!("edge: classifying the columns of {database}"));
    let targets = SampleTargets { dir, settings, database: &database, tokens: &tokens };
    // The roles of the other sample principals may not exist yet.
    let (administrator, auditor) = (targets.edge_target("ADMIN")?, targets.lake_target("AUDITOR")?);
    let has_tables = || ready::has_tables(&administrator);
    if settings.database_url.is_none()
        || ready::poll_until("the edge", || planes.check_running(dir), has_tables).await?
    {
        let classified = || ready::check_columns_classified(admin.clone(), database.clone());
        ready::poll_until("the edge", || planes.check_running(dir), classified).await?;
    }
    let current = || ready::check_node_has_latest_epoch(admin.clone(), v1::NodeKind::Edge);
    ready::poll_until("the edge", || planes.check_running(dir), current).await?;

    let edge = || ready::check_accepts_queries(&administrator, PeerRole::Edge);
    ready::poll_until("the edge", || planes.check_running(dir), edge).await?;
    if settings.database_url.is_none() {
        set_up_limited_roles(&PrivatePostgres::new(dir, settings), &administrator).await?;
    }
    let lake = || ready::check_accepts_queries(&auditor, PeerRole::Lake);
    ready::poll_until("the lake's SQL", || planes.check_running(dir), lake).await?;
    let demo = args.demo.then(|| demo::spawn(dir)).transpose()?;
    let identity_provider = provider.map(|it| it.id());
    let run = RunFile { identity_provider, demo, ..planes.pids_as_run_file(args.detach) };
    run.save(dir)?;
    env::write_pg_service_file(&pg_service_file_path(dir), &targets.pg_service_entries()?)?;
    targets.build_env_file(run)?.write(dir)
}

/// Sets up the restricted role and the writer role of the sample shop.
async fn set_up_limited_roles(
    postgres: &PrivatePostgres<'_>,
    administrator: &PgTarget,
) -> Result<()> {
    print_progress(
        "PostgreSQL: granting the unmasked columns to the restricted role and the writer role",
    );
    let session = pg_client::connect(administrator, PeerRole::Edge).await?;
    let restricted = RoleState::read(&session, LoginKind::Restricted, RESTRICTED_ROLE).await?;
    let writer = RoleState::read(&session, LoginKind::Writer, WRITER_ROLE).await?;
    postgres.apply_hardening_script(RoleState::setup_script(&[restricted, writer])).await
}

async fn start_control_plane(
    planes: &mut StartedPlanes,
    dir: &Path,
    choices: &DevSettings,
) -> Result<AdminClient> {
    let config = ControlPlaneFile {
        node_id: 1,
        data_dir: dir.join("control-plane"),
        listen: choices.client_listen_addr(choices.control_plane_addr()),
        host_names: certificate_host_names(),
        lake_ingest: Some(choices.lake_ingest_addr().to_string()),
        token_valid_seconds: 12 * 3_600,
        sso_token_valid_seconds: None,
        lake_public_address: None,
        bootstrap: crate::planes::BootstrapOptions {
            first_admin: sample_logins::ADMIN.strip_prefix("user:").map(str::to_owned),
            ..Default::default()
        },
        http_listen: Some(choices.client_listen_addr(choices.http_addr())),
        http_cert_file: None,
        http_key_file: None,
        trusted_proxies: Vec::new(),
        http_plaintext: choices.in_container,
        console_listen: Some(choices.client_listen_addr(choices.console_addr())),
        console_url: choices.in_container.then(|| format!("http://{}", choices.console_addr())),
        metrics_listen: Some(choices.metrics_addr(Plane::ControlPlane)),
        shares_host: false,
        kubernetes: None,
        lake_sql: Some(format!("{HOST}:{}", choices.lake_sql_addr().port())),
    };
    state_files::write_toml(&config_path(dir, Plane::ControlPlane), &config)?;
    planes.start(dir, Plane::ControlPlane).await?;
    ready::poll_until(
        "the control plane",
        || planes.check_running(dir),
        || sample_logins::admin_client(dir),
    )
    .await
}

/// Returns a join token if the node needs one.
async fn join_token_for(
    admin: &mut AdminClient,
    dir: &Path,
    plane: Plane,
) -> Result<Option<String>> {
    let (kind, name) = match plane {
        Plane::Edge => (v1::NodeKind::Edge, EDGE_NAME),
        _ => (v1::NodeKind::Lake, LAKE_NAME),
    };
    let has_certificate = writ_node::is_enrolled(&dir.join(plane.name()));
    bootstrap::join_token_if_needed((admin, dir), kind, name, has_certificate).await
}

fn certificate_host_names() -> Vec<String> {
    HOST_NAMES.iter().map(|name| (*name).to_owned()).collect()
}

fn control_plane_url(choices: &DevSettings) -> String {
    format!("https://{HOST}:{}", choices.control_plane_addr().port())
}

/// Returns the path of the connection service file that `psql service=NAME` reads.
fn pg_service_file_path(dir: &Path) -> PathBuf {
    dir.join("pg_service.conf")
}

fn ca_file(dir: &Path) -> PathBuf {
    dir.join("control-plane/ca.pem")
}

fn lake_config(dir: &Path, choices: &DevSettings, join_token: Option<String>) -> LakeFile {
    LakeFile {
        name: LAKE_NAME.to_owned(),
        data_dir: dir.join("lake"),
        ingest_listen: choices.lake_ingest_addr(),
        sql_listen: choices.client_listen_addr(choices.lake_sql_addr()),
        metrics_listen: Some(choices.metrics_addr(Plane::Lake)),
        workload_token_file: None,
        retention_days: None,
        legal_hold: None,
        legal_hold_lifted: None,
        bucket: None,
        workers: Vec::new(),
        worker_share_bytes: None,
        host_names: certificate_host_names(),
        control_plane: control_plane_url(choices),
        ca_file: ca_file(dir),
        join_token,
    }
}

fn edge_config(dir: &Path, choices: &DevSettings, join_token: Option<String>) -> EdgeFile {
    EdgeFile {
        name: EDGE_NAME.to_owned(),
        environment: ENVIRONMENT.to_owned(),
        data_dir: dir.join("edge"),
        listen: choices.client_listen_addr(choices.edge_addr()),
        host_names: certificate_host_names(),
        control_plane: control_plane_url(choices),
        ca_file: ca_file(dir),
        join_token,
        lake_ingest: Some(format!("{HOST}:{}", choices.lake_ingest_addr().port())),
        spool_bytes_max: 1024 * 1024 * 1024,
        metrics_listen: Some(choices.metrics_addr(Plane::Edge)),
        plaintext: false,
        proxy_protocol_networks: Vec::new(),
        sessions_max: 10_000,
        drain_seconds: 10,
        flush_seconds: 0,
        keep_sessions_seconds: 0,
        workload_token_file: None,
        census_seconds: 5,
        login_timeout_seconds: 10,
        take_over: false,
        sessions_per_principal_max: None,
        sessions_per_agent_max: crate::planes::sessions_per_agent_max(),
        statements_per_second: 0,
        statements_per_second_of_agents: 500,
        buffer_bytes_max: 1024 * 1024 * 1024,
        credentials_dir: dir.join(SECRETS_DIRECTORY),
        credential_sources: Vec::new(),
        credential_hosts: Vec::new(),
        database_idle_seconds: None,
        always_watched: choices
            .database_url
            .is_none()
            .then(|| super::postgres::SHOP_DATABASE.to_owned())
            .into_iter()
            .collect(),
        trusted_proxies: Vec::new(),
        vault_address: None,
        vault_token_file: None,
        vault_ca_file: None,
        vault_namespace: None,
        mask_key_file: None,
        otlp_endpoint: None,
        otlp_people: true,
        mcp_listen: Some(choices.client_listen_addr(choices.mcp_addr())),
        mcp_url: choices.in_container.then(|| format!("http://{}/mcp", choices.mcp_addr())),
        mcp_cert_file: None,
        mcp_key_file: None,
        mcp_plaintext: choices.in_container,
        console_url: Some(format!("http://{}", choices.console_addr())),
    }
}

/// Builds the connection targets of the sample principals.
struct SampleTargets<'a> {
    dir: &'a Path,
    settings: &'a DevSettings,
    database: &'a str,
    tokens: &'a [SampleTokens],
}

impl SampleTargets<'_> {
    fn principal_and_tokens_for_role(
        &self,
        role: &str,
    ) -> Result<(&SamplePrincipal, &SampleTokens)> {
        let found =
            SAMPLE_PRINCIPALS.iter().zip(self.tokens).find(|(sample, _)| sample.role == role);
        found.ok_or_else(|| Failure::other(format!("no sample principal {role}")))
    }

    fn connection_target(
        &self,
        sample: &SamplePrincipal,
        password: &str,
        port: u16,
        dbname: &str,
    ) -> PgTarget {
        PgTarget {
            host: HOST.to_owned(),
            port,
            user: sample.id.rsplit(':').next().unwrap_or(sample.id).to_owned(),
            password: password.to_owned(),
            dbname: dbname.to_owned(),
            ca: Some(ca_file(self.dir)),
        }
    }

    fn edge_target(&self, role: &str) -> Result<PgTarget> {
        let (sample, tokens) = self.principal_and_tokens_for_role(role)?;
        Ok(self.connection_target(
            sample,
            &tokens.edge,
            self.settings.edge_addr().port(),
            self.database,
        ))
    }

    fn lake_target(&self, role: &str) -> Result<PgTarget> {
        let (sample, tokens) = self.principal_and_tokens_for_role(role)?;
        let password = tokens.lake.as_deref();
        let password =
            password.ok_or_else(|| Failure::other(format!("{role} has no token for the lake")))?;
        Ok(self.connection_target(
            sample,
            password,
            self.settings.lake_sql_addr().port(),
            LAKE_DATABASE,
        ))
    }

    /// Returns the connection services: one per sample principal for the edge, named after its
    /// role, and one for the auditor at the lake.
    fn pg_service_entries(&self) -> Result<Vec<(String, PgTarget)>> {
        let edge = |sample: &SamplePrincipal| {
            Ok((sample.role.to_lowercase(), self.edge_target(sample.role)?))
        };
        let mut services = SAMPLE_PRINCIPALS.iter().map(edge).collect::<Result<Vec<_>>>()?;
        services.push(("lake".to_owned(), self.lake_target("AUDITOR")?));
        Ok(services)
    }

    fn build_env_file(&self, run: RunFile) -> Result<EnvFile> {
        let Self { dir, settings, .. } = self;
        let mut env = EnvFile::default();
        env.set("WRIT_CONTROL_PLANE", control_plane_url(settings));
        env.set("WRIT_CONSOLE", format!("http://{}", settings.console_addr()));
        env.set("WRIT_API_URL", format!("http://{}/api/v1", settings.http_addr()));
        env.set("WRIT_MCP_URL", format!("http://{}/mcp", settings.mcp_addr()));
        env.set("WRIT_EDGE", format!("{HOST}:{}", settings.edge_addr().port()));
        env.set("WRIT_LAKE", format!("{HOST}:{}", settings.lake_sql_addr().port()));
        env.set("WRIT_CA", ca_file(dir).display());
        let direct = match &settings.database_url {
            Some(url) => url.clone(),
            None => PrivatePostgres::new(dir, settings).app_role_target()?.url(),
        };
        env.set("WRIT_DIRECT_URL", direct);
        env.set("PGSERVICEFILE", pg_service_file_path(dir).display());
        for (sample, tokens) in SAMPLE_PRINCIPALS.iter().zip(self.tokens) {
            env.set(format!("WRIT_TOKEN_{}", sample.role), &tokens.control_plane);
            env.set(format!("WRIT_URL_{}", sample.role), self.edge_target(sample.role)?.url());
        }
        env.set("WRIT_LAKE_URL", self.lake_target("AUDITOR")?.url());
        env.set("WRIT_LAKE_DIR", dir.join("lake").display());
        env.set("WRIT_DATA_DIR", dir.display());
        env.set(
            "WRIT_METRICS",
            Plane::ALL.map(|plane| settings.metrics_addr(plane).to_string()).join(","),
        );
        if let Some(pid) = run.identity_provider {
            env.set("WRIT_OIDC_ISSUER", oidc::issuer_url(settings));
            env.set("WRIT_SCIM_URL", format!("http://{}/scim/v2", settings.http_addr()));
            env.set("WRIT_SCIM_TOKEN", oidc::scim_secret(dir)?);
            env.set("WRIT_PID_OIDC", pid);
        }
        let mut run = run;
        for plane in [Plane::ControlPlane, Plane::Edge, Plane::Lake] {
            if let Some(pid) = *run.pid_mut(plane) {
                env.set(pid_variable_name(plane), pid);
            }
        }
        Ok(env)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dev_env_contains_every_expected_variable() {
        let dir = tempfile::tempdir().expect("a directory");
        let choices = resolve_settings(dir.path(), Some(9000), None).expect("chosen");
        let tokens = |sample: &SamplePrincipal| SampleTokens {
            control_plane: format!("token-of-{}", sample.role),
            edge: format!("password-of-{}", sample.role),
            lake: Some(format!("lake-password-of-{}", sample.role)),
        };
        let tokens: Vec<SampleTokens> = SAMPLE_PRINCIPALS.iter().map(tokens).collect();
        let targets = SampleTargets {
            dir: dir.path(),
            settings: &choices,
            database: "shop",
            tokens: &tokens,
        };
        let run =
            RunFile { control_plane: Some(1), edge: Some(2), lake: Some(3), ..RunFile::default() };
        targets.build_env_file(run).expect("made").write(dir.path()).expect("written");
        let text = std::fs::read_to_string(dir.path().join("dev.env")).expect("read");
        let mut names = vec![
            "WRIT_CONTROL_PLANE",
            "WRIT_CONSOLE",
            "WRIT_MCP_URL",
            "WRIT_EDGE",
            "WRIT_LAKE",
            "WRIT_CA",
            "WRIT_DIRECT_URL",
            "WRIT_LAKE_URL",
            "PGSERVICEFILE",
            "WRIT_PID_CONTROL_PLANE",
            "WRIT_PID_EDGE",
            "WRIT_PID_LAKE",
        ]
        .into_iter()
        .map(str::to_owned)
        .collect::<Vec<_>>();
        for role in ["DEVELOPER", "ADMIN", "DBA1", "DBA2", "AUDITOR", "ANALYST", "AGENT"] {
            names.extend([format!("WRIT_TOKEN_{role}"), format!("WRIT_URL_{role}")]);
        }
        for name in names {
            assert!(
                text.lines().any(|line| line.starts_with(&format!("{name}='"))),
                "{name} in {text}"
            );
        }
        let agent = targets.edge_target("AGENT").expect("a target").url();
        assert!(
            agent.starts_with(
                "postgresql://copilot:password-of-AGENT@localhost:9001/shop?sslmode=verify-full"
            ),
            "{agent}"
        );
    }
    #[test]
    fn the_pg_service_file_has_the_logins_and_mode_0600() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("a directory");
        let path = pg_service_file_path(dir.path());
        let target = PgTarget {
            host: "localhost".into(),
            port: 7401,
            user: "dana".into(),
            password: "a.b-c".into(),
            dbname: "shop".into(),
            ca: Some("/some dir/ca.pem".into()),
        };
        env::write_pg_service_file(&path, &[("developer".into(), target)]).expect("written");
        let mode = std::fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = std::fs::read_to_string(&path).expect("read");
        let wanted = "[developer]\nhost=localhost\nport=7401\nuser=dana\npassword=a.b-c\ndbname=shop\n\
                      sslmode=verify-full\nsslrootcert=/some dir/ca.pem\n\n";
        assert_eq!(text, wanted);
    }
}
