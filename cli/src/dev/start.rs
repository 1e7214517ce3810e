//! Starts the components of `writ dev` in order, writes `dev.env`, and prints a short guide.

use std::path::Path;
use std::process::{Child, Command};

use writ_node::peer::PeerRole;
use writ_proto::v1;

use super::bootstrap::{self, ENVIRONMENT};
use super::guide::getting_started_text;
use super::launch::{StartedPlanes, config_path};
use super::targets::{HOST, SampleTargets, ca_file, control_plane_url, pg_service_file_path};
use super::{demo, oidc, ready, sample_logins};
use crate::args::{DevStartArgs, Plane};
use crate::client::AdminClient;
use crate::dev_support::state_files::{DevSettings, RunFile, SECRETS_DIRECTORY, resolve_settings};
use crate::dev_support::{
    check_accepts_queries, env, poll_until, print_progress, process, server_user, state_files,
};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::planes::{self, ControlPlaneFile, EdgeFile, LakeFile};
use crate::{engines, logging};

/// The host names and addresses in each plane's certificate.
const HOST_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];
/// The names of the nodes.
const EDGE_NAME: &str = "edge-1";
const LAKE_NAME: &str = "lake-1";
/// Timeout for a detached start as a whole.
const DETACHED_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(180);

/// Runs `writ dev`, which starts a complete installation on this machine. Without `--detach`, it
/// stops the installation again on Ctrl-C.
pub(super) async fn run(args: &DevStartArgs) -> Result<CommandOutcome> {
    let dir = super::absolute_path(&args.dir.data_dir)?;
    let has_other_server_user = server_user::runs_as_other_user()?;
    state_files::prepare_directory(&dir, has_other_server_user)?;
    check_not_running(&dir)?;
    let settings = prepare_settings(&dir, args)?;

    // `dev.env` signals that everything is ready, so an earlier run's file must go.
    let _ = std::fs::remove_file(dir.join("dev.env"));

    // Unless the planes have their own processes, detaching needs another process to run them.
    if args.detach && !args.separate {
        run_in_background(&dir, args.demo).await
    } else {
        run_in_this_process(&dir, &settings, args).await
    }
}

/// Starts all services. Without `--detach`, then waits for Ctrl-C and stops them.
async fn run_in_this_process(
    dir: &Path,
    settings: &DevSettings,
    args: &DevStartArgs,
) -> Result<CommandOutcome> {
    // `process::is_writ_process_for_dir` recognizes this process by the open directory.
    let _held_open = std::fs::File::open(dir).map_err(|error| file_error(dir, error))?;
    eprintln!("Starting Writ in {}", dir.display());

    let mut planes = StartedPlanes::new(args.separate);
    let mut provider = if settings.oidc { Some(oidc::spawn(dir, settings)?) } else { None };
    let provider_pid = provider.as_ref().map(Child::id);

    // If the startup fails or is interrupted, stop whatever has started.
    let startup = tokio::select! {
        result = start_services(&mut planes, provider.as_mut(), dir, settings, args) => result,
        signal = planes::wait_for_stop_signal() => match signal {
            Ok(()) => Err(Failure::other("interrupted before everything was ready")),
            Err(failure) => Err(failure),
        },
    };
    if let Err(failure) = startup {
        let _ = stop_services(planes, provider_pid, dir, settings).await;
        return Err(failure);
    }

    print!("{}", getting_started_text(dir, settings));
    if args.detach {
        return Ok(CommandOutcome::Done);
    }

    println!("\nPress Ctrl-C to stop.");
    planes::wait_for_stop_signal().await?;

    eprintln!("\nStopping");
    stop_demo_clients(dir)?;
    stop_services(planes, provider_pid, dir, settings).await?;
    let _ = std::fs::remove_file(dir.join("dev.env"));
    let _ = std::fs::remove_file(dir.join("run.toml"));
    Ok(CommandOutcome::Done)
}

/// Stops the process that generates the demo's traffic, if there is one.
fn stop_demo_clients(dir: &Path) -> Result<()> {
    if let Some(run_file) = RunFile::load(dir)?
        && let Some(demo_pid) = run_file.demo
    {
        process::terminate(demo_pid, dir);
    }
    Ok(())
}

/// Stops the planes, then the identity provider, and the database servers last.
async fn stop_services(
    planes: StartedPlanes,
    provider_pid: Option<u32>,
    dir: &Path,
    settings: &DevSettings,
) -> Result<()> {
    planes.stop(dir).await;
    if let Some(pid) = provider_pid {
        process::terminate(pid, dir);
    }
    engines::dev::stop_sample_servers(dir, settings)
}

/// Fails if a process of an earlier `writ dev` is still running in `dir`.
fn check_not_running(dir: &Path) -> Result<()> {
    let run_file = RunFile::load(dir)?.unwrap_or_default();
    if let Some(pid) = run_file.pids().find(|pid| process::is_writ_process_for_dir(*pid, dir)) {
        let path = dir.display();
        return Err(Failure::other(format!(
            "writ dev is already running in {path} (process {pid}); stop it with `writ dev stop --data-dir {path}`"
        )));
    }
    Ok(())
}

/// Chooses and saves the settings of this run, and checks or installs what they need.
fn prepare_settings(dir: &Path, args: &DevStartArgs) -> Result<DevSettings> {
    // Refuse a bad URL before the directory is bound to it.
    if let Some(url) = &args.database_url {
        engines::dev::database_for_url(url).check_url(url)?;
    }

    // Once given, these options stay in effect for later runs in the same directory.
    let mut settings = resolve_settings(dir, args.port_base, args.database_url.as_deref())?;
    settings.oidc |= args.oidc;
    settings.mysql |= args.mysql;
    settings.in_container |= args.in_container;
    if let Some(url) = &args.sample_server {
        settings.sample_server = Some(url.clone());
    }

    let needs_sample_database = args.demo || args.mysql;
    let has_external_database = settings.database_url.is_some();
    if needs_sample_database && has_external_database {
        let option = if args.demo { "--demo" } else { "--mysql" };
        return Err(Failure::usage(format!(
            "{option} needs the sample database; use another --data-dir"
        )));
    }

    let databases = engines::dev::databases_in_use(&settings);
    let edge_addresses = databases.iter().map(|database| database.edge_port(&settings).address);
    settings.check_ports_free(edge_addresses)?;
    if settings.oidc {
        oidc::install(dir)?;
    }

    state_files::write_toml(&dir.join("dev.toml"), &settings)?;
    Ok(settings)
}

/// Runs `writ dev` again as a background process, and waits until it is ready.
async fn run_in_background(dir: &Path, demo: bool) -> Result<CommandOutcome> {
    const READY_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);
    let log = dir.join("log/dev.log");
    let program = std::env::current_exe().map_err(|error| file_error(Path::new("writ"), error))?;

    // The database URL, which may contain a password, and the ports are passed in `dev.toml`.
    let mut command = Command::new(program);
    command.arg("dev").arg("--data-dir").arg(dir);
    if demo {
        command.arg("--demo");
    }
    if std::env::var_os("WRIT_LOG").is_none() {
        // The output goes to a log file, so use the servers' log level.
        command.env("WRIT_LOG", logging::DEFAULT_SERVER_FILTER);
    }

    process::detach_from_terminal(&mut command, &log)?;
    let mut child = command.spawn().map_err(|error| file_error(Path::new("writ"), error))?;

    // The child writes `dev.env` when everything is ready.
    let deadline = std::time::Instant::now() + DETACHED_TIMEOUT;
    while !dir.join("dev.env").exists() {
        let is_running = matches!(child.try_wait(), Ok(None));
        if !is_running {
            return Err(process::early_exit_error("writ dev", &log));
        }
        if std::time::Instant::now() >= deadline {
            process::terminate(child.id(), dir);
            return Err(process::early_exit_error("writ dev timed out and", &log));
        }
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }

    let settings = state_files::load_settings(dir)?;
    print!("{}", getting_started_text(dir, &settings));
    Ok(CommandOutcome::Done)
}

/// Starts everything that `writ dev` runs, and waits until each part is ready: the sample databases
/// and the three servers, or "planes". These are the control plane, the lake (audit server) and the
/// edge (proxy). `provider` is the process of the sample identity provider, if there is one.
async fn start_services(
    planes: &mut StartedPlanes,
    mut provider: Option<&mut Child>,
    dir: &Path,
    settings: &DevSettings,
    args: &DevStartArgs,
) -> Result<()> {
    let uses_sample_databases = settings.database_url.is_none();
    if uses_sample_databases {
        for database in engines::dev::databases_in_use(settings) {
            database.start_sample_server(dir, settings).await?;
        }
    }

    // The control plane is the first plane, because the others enroll with it.
    let mut admin = start_control_plane(planes, dir, settings).await?;
    print_progress("control plane: adding users, environment and database");
    bootstrap::run(&mut admin, dir, settings).await?;
    let tokens = sample_logins::issue_all_tokens(dir).await?;
    if let Some(provider) = &mut provider {
        oidc::register(dir, settings, provider).await?;
    }

    // Start the lake, which enrolls with a single-use join token on its first run. Wait until it
    // has the newest epoch (configuration version).
    let join_token = join_token_for(&mut admin, dir, Plane::Lake).await?;
    let lake_file = lake_config(dir, settings, join_token);
    state_files::write_toml(&config_path(dir, Plane::Lake), &lake_file)?;
    planes.start(dir, Plane::Lake).await?;
    let check_lake_epoch = || ready::check_node_has_latest_epoch(admin.clone(), v1::NodeKind::Lake);
    poll_until("the lake", || planes.check_running(dir), check_lake_epoch).await?;

    // `targets` provides the connection settings of the sample users, such as the auditor.
    let targets = SampleTargets { dir, settings, tokens: &tokens };
    start_edge(planes, &mut admin, &targets).await?;

    // Wait until an auditor can query the lake.
    let auditor = targets.lake_target("AUDITOR")?;
    let check_lake_sql = || check_accepts_queries(&auditor, PeerRole::Lake);
    poll_until("the lake's SQL", || planes.check_running(dir), check_lake_sql).await?;

    // Record the process IDs, so that `writ dev stop` can find them.
    let demo = if args.demo { Some(demo::spawn(dir)?) } else { None };
    let identity_provider = provider.map(|process| process.id());
    let run_file = RunFile { identity_provider, demo, ..planes.pids_as_run_file(args.detach) };
    run_file.save(dir)?;

    // `dev.env` is written last, because its existence signals that everything is ready.
    let services = targets.pg_service_entries()?;
    env::write_pg_service_file(&pg_service_file_path(dir), &services)?;
    let env_file = targets.build_env_file(run_file)?;
    env_file.write(dir)
}

/// Starts the edge (Writ's proxy) for `writ dev`, and waits until it serves each database.
async fn start_edge(
    planes: &mut StartedPlanes,
    admin: &mut AdminClient,
    targets: &SampleTargets<'_>,
) -> Result<()> {
    let SampleTargets { dir, settings, .. } = *targets;
    let join_token = join_token_for(admin, dir, Plane::Edge).await?;
    let database_names = write_edge_config(dir, settings, join_token)?;

    // Each database engine has its own setup around the edge's start. `prepare_edge_start` does the
    // first part, and returns an object with the checks and steps that follow the start.
    let administrator = targets.edge_login("ADMIN")?;
    let mut startups = Vec::new();
    for database in engines::dev::databases_in_use(settings) {
        startups.push(database.prepare_edge_start(dir, settings, &administrator).await?);
    }
    planes.start(dir, Plane::Edge).await?;

    // The edge must first reach each database and classify its columns, that is, find the sensitive
    // ones. Every wait fails early if a server has exited.
    let mut check_alive = || planes.check_running(dir);
    wait_until_classified(admin, &startups, database_names.clone(), &mut check_alive).await?;

    // Once the edge has applied the newest configuration, finish each database's setup.
    let check_epoch = || ready::check_node_has_latest_epoch(admin.clone(), v1::NodeKind::Edge);
    poll_until("the edge", &mut check_alive, check_epoch).await?;
    let entries = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    for (startup, name) in startups.iter().zip(&database_names) {
        poll_until("the edge", &mut check_alive, || startup.check_serves_clients()).await?;

        // An administrator may have added the database again without roles.
        let has_roles =
            |it: &v1::Database| it.name == *name && it.environment == ENVIRONMENT && !it.no_roles;
        if entries.iter().any(has_roles) {
            startup.set_up_roles().await?;
        }
    }
    Ok(())
}

/// Writes the edge's configuration, to which each database adds its own options. Returns the names
/// of the databases.
fn write_edge_config(
    dir: &Path,
    settings: &DevSettings,
    join_token: Option<String>,
) -> Result<Vec<String>> {
    let mut config = edge_config(dir, settings, join_token);
    let mut names = Vec::new();
    for database in engines::dev::databases_in_use(settings) {
        let name = database.entry_name(settings)?;
        database.configure_edge(&mut config, settings, &name);
        names.push(name);
    }
    if settings.database_url.is_none() {
        // The edge never disconnects from the sample databases.
        config.always_watched.clone_from(&names);
    }

    state_files::write_toml(&config_path(dir, Plane::Edge), &config)?;
    Ok(names)
}

/// Waits until the edge has reached each database and classified its columns. `startups` and
/// `names` list the databases in the same order.
async fn wait_until_classified(
    admin: &AdminClient,
    startups: &[Box<dyn engines::dev::EdgeStartup>],
    names: Vec<String>,
    mut check_alive: impl FnMut() -> Result<()>,
) -> Result<()> {
    print_progress(&format!("edge: classifying the columns of {}", names.join(" and ")));

    let mut to_classify = Vec::new();
    for (startup, name) in startups.iter().zip(names) {
        let check_reached = || startup.check_reached(admin.clone());
        let needs_classifying = poll_until("the edge", &mut check_alive, check_reached).await?;
        if needs_classifying {
            to_classify.push(name);
        }
    }

    for name in to_classify {
        let check_classified = || ready::check_columns_classified(admin.clone(), name.clone());
        poll_until("the edge", &mut check_alive, check_classified).await?;
    }
    Ok(())
}

/// Starts a control plane with a single node. Returns an administrator's client once it answers.
async fn start_control_plane(
    planes: &mut StartedPlanes,
    dir: &Path,
    settings: &DevSettings,
) -> Result<AdminClient> {
    let config = control_plane_config(dir, settings);
    state_files::write_toml(&config_path(dir, Plane::ControlPlane), &config)?;
    planes.start(dir, Plane::ControlPlane).await?;

    let log_in = || sample_logins::admin_client(dir);
    poll_until("the control plane", || planes.check_running(dir), log_in).await
}

/// Returns the configuration file of the control plane that `writ dev` runs.
fn control_plane_config(dir: &Path, settings: &DevSettings) -> ControlPlaneFile {
    const HOUR_SECONDS: u64 = 3_600;
    let first_admin = sample_logins::ADMIN.strip_prefix("user:").map(str::to_owned);
    let lake_sql = format!("{HOST}:{}", settings.lake_sql_addr().port());

    // In a container, the console listens on all addresses, so its URL must be given.
    let console_url = settings.in_container.then(|| format!("http://{}", settings.console_addr()));

    ControlPlaneFile {
        node_id: 1,
        data_dir: dir.join("control-plane"),
        keys: crate::planes::KeyOptions::default(),
        listen: settings.client_listen_addr(settings.control_plane_addr()),
        host_names: certificate_host_names(),
        token_valid_seconds: 12 * HOUR_SECONDS,
        single_sign_on: crate::planes::SingleSignOnOptions::default(),
        bootstrap: crate::planes::BootstrapOptions { first_admin, ..Default::default() },
        http_listen: Some(settings.client_listen_addr(settings.http_addr())),
        http_cert_file: None,
        http_key_file: None,
        trusted_proxies: Vec::new(),
        http_plaintext: settings.in_container,
        console_listen: Some(settings.client_listen_addr(settings.console_addr())),
        console_url,
        metrics_listen: Some(settings.metrics_addr(Plane::ControlPlane)),
        shares_host: false,
        election_timeout_ms: None,
        kubernetes: None,
        lake: crate::planes::LakeOptions {
            lake_ingest: Some(settings.lake_ingest_addr().to_string()),
            lake_sql: Some(lake_sql),
            ..Default::default()
        },
    }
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
    bootstrap::join_token_if_needed(admin, dir, kind, name, has_certificate).await
}

fn certificate_host_names() -> Vec<String> {
    HOST_NAMES.iter().map(|name| (*name).to_owned()).collect()
}

fn lake_config(dir: &Path, choices: &DevSettings, join_token: Option<String>) -> LakeFile {
    LakeFile {
        name: LAKE_NAME.to_owned(),
        data_dir: dir.join("lake"),
        keys: crate::planes::KeyOptions::default(),
        ingest_listen: choices.lake_ingest_addr(),
        sql_listen: choices.client_listen_addr(choices.lake_sql_addr()),
        metrics_listen: Some(choices.metrics_addr(Plane::Lake)),
        workload_token_file: None,
        retention_days: None,
        legal_hold: None,
        legal_hold_lifted: None,
        bucket: None,
        witness_policy: None,
        witness_seconds: None,
        derive_seconds: None,
        query_nice: None,
        worker_share_bytes: None,
        host_names: certificate_host_names(),
        control_plane: control_plane_url(choices),
        ca_file: ca_file(dir),
        join_token,
    }
}

/// Returns the configuration file of the edge that `writ dev` runs. `join_token` is `None` if the
/// edge is already enrolled.
fn edge_config(dir: &Path, settings: &DevSettings, join_token: Option<String>) -> EdgeFile {
    // In a container, the MCP server listens on all addresses, so its URL must be given.
    let mcp_url = settings.in_container.then(|| format!("http://{}/mcp", settings.mcp_addr()));

    EdgeFile {
        name: EDGE_NAME.to_owned(),
        environment: ENVIRONMENT.to_owned(),
        data_dir: dir.join("edge"),
        keys: crate::planes::KeyOptions::default(),
        listen: settings.client_listen_addr(settings.edge_addr()),
        host_names: certificate_host_names(),
        control_plane: control_plane_url(settings),
        ca_file: ca_file(dir),
        join_token,
        lake_ingest: Some(format!("{HOST}:{}", settings.lake_ingest_addr().port())),
        spool_bytes_max: 1024 * 1024 * 1024,
        metrics_listen: Some(settings.metrics_addr(Plane::Edge)),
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
        always_watched: Vec::new(),
        mysql_listen: Vec::new(),
        trusted_proxies: Vec::new(),
        mask_key_file: None,
        otlp_endpoint: None,
        otlp_people: true,
        mcp_listen: Some(settings.client_listen_addr(settings.mcp_addr())),
        mcp_url,
        mcp_cert_file: None,
        mcp_key_file: None,
        mcp_plaintext: settings.in_container,
        console_url: Some(format!("http://{}", settings.console_addr())),
    }
}
