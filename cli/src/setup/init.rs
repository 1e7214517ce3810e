//! `writ init`: creates a cluster on this machine, or adds an edge or a lake to the current one.

use std::path::Path;

use serde_json::json;
use writ_proto::v1;

use super::configs::{LAKE_INGEST_PORT_OFFSET, LAKE_SQL_PORT_OFFSET, NewConfig, port_at_offset};
use super::join;
use super::machine::{self, PendingSetup};
use super::token::{ClusterToken, IssuedToken};
use crate::args::{InitArgs, JoinTokenArgs, MachineArgs, Plane};
use crate::client;
use crate::commands::environments::{default_environment, set_environment_command};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::login_key::{self, LoginKey};
use crate::output::{now_micros, print_note, print_result};
use crate::planes::{self, ControlPlaneFile};
use crate::settings::{ClientSettings, SavedLogin, path_beside_saved_login};

/// Runs `writ init`, which creates a cluster on this machine or adds a node to the current one.
pub(crate) async fn run(settings: &ClientSettings, args: &InitArgs) -> Result<CommandOutcome> {
    // An edge or a lake joins the current cluster.
    if let Some(plane @ (Plane::Edge | Plane::Lake)) = args.plane {
        let token = issue_join_token(settings, plane, &args.environment).await?;
        return join::set_up_node(settings, plane, &token, &args.machine).await;
    }
    if args.machine.name.is_some() {
        return Err(Failure::usage("--name is only for `writ init edge` and `writ init lake`"));
    }

    let login = create_cluster(args).await?;

    let url = login.control_plane.unwrap_or_default();
    let admin = login.principal.unwrap_or_default();
    let next_step = match args.plane {
        None => "add a database with `writ apply -f writ.yaml` or `writ databases add`",
        Some(_) => "add the other machines with `writ join-token`",
    };
    let text =
        format!("Created a cluster at {url}. You are logged in as {admin}.\nNext, {next_step}.");
    print_result(settings.format, &text, &json!({ "control_plane": url, "admin": admin }));
    Ok(CommandOutcome::Done)
}

/// Runs `writ init`, which sets up a new control plane on this machine. If `args` names no plane
/// (kind of server), it also sets up a lake (audit server) and an edge (proxy) here.
///
/// Saves and returns the login of the first administrator.
async fn create_cluster(args: &InitArgs) -> Result<SavedLogin> {
    let is_all_planes = args.plane.is_none();
    let other_planes: &[Plane] = if is_all_planes { &[Plane::Lake, Plane::Edge] } else { &[] };

    // Prepare and check all configuration files before anything is created.
    let host = machine::public_host_name(&args.machine)?;
    let credentials = machine::ask_for_credentials(&args.machine, is_all_planes)?;

    // An edge or a lake on this machine has the control plane's host name, and may enroll with it
    // only if `shares_host` is set. The text without that option is kept for the end of the setup.
    let (mut config, shares_host) = control_plane_config(&host, args)?;
    let text_without_sharing = config.text.clone();
    if shares_host {
        config.set("shares_host", true);
    }
    let other_configs: Vec<NewConfig> =
        other_planes.iter().map(|plane| NewConfig::new(*plane, &host, &args.machine)).collect();
    check_edge_port_is_unique(&config, &other_configs, &args.machine)?;

    // The service would wait for a key service that is down, so that is checked first.
    args.machine.keys.open(&super::layout::data_dir(Plane::ControlPlane.name())).await?;

    // If a later step fails, dropping `setup` removes what it has created.
    let mut setup = claim_data_dirs(&config, &other_configs)?;
    if is_all_planes {
        setup.store_credentials(&credentials)?;
    }

    // The control plane runs in this process until the other planes have enrolled.
    let path = setup.write_config(&config)?;
    let running = planes::start(Plane::ControlPlane, &path).await?;
    let enrollment = enroll_admin_and_planes(&mut setup, &path, other_configs, &host, args);
    let enrollment_result = machine::run_interruptible(enrollment).await;
    running.shutdown().await;
    let login = enrollment_result?;

    // This machine's edge and lake have enrolled, so `shares_host` is removed again. Otherwise a
    // later node could enroll with the control plane's host name (C6).
    if is_all_planes {
        std::fs::write(&path, text_without_sharing).map_err(|error| file_error(&path, error))?;
    }

    back_up_saved_login()?;
    login.save()?;
    setup.commit_and_start_services(&args.machine)?;
    Ok(login)
}

/// Starts a setup that has reserved the data directory of each plane.
fn claim_data_dirs(control_plane: &NewConfig, other_planes: &[NewConfig]) -> Result<PendingSetup> {
    let mut setup = PendingSetup::default();
    setup.claim_data_dir(control_plane)?;
    for config in other_planes {
        setup.claim_data_dir(config)?;
    }
    Ok(setup)
}

/// Fails if more than one listener of the new planes has the port that `--edge-port` gives.
fn check_edge_port_is_unique(
    control_plane: &NewConfig,
    other_configs: &[NewConfig],
    machine: &MachineArgs,
) -> Result<()> {
    let Some(edge_port) = machine.edge_port else { return Ok(()) };
    let configs = other_configs.iter().chain([control_plane]);
    let listeners = configs.flat_map(|config| &config.listeners);
    if listeners.filter(|address| address.port() == edge_port).count() > 1 {
        return Err(Failure::usage(
            "--edge-port is the port of another service; choose one outside the nine ports from --port-base",
        ));
    }
    Ok(())
}

/// Copies the saved login if it has a key, which may be the only way into another cluster.
fn back_up_saved_login() -> Result<()> {
    if SavedLogin::load()?.key.is_some() {
        let copy = path_beside_saved_login(&format!("login-{}.toml", now_micros() / 1_000_000))?;
        std::fs::copy(path_beside_saved_login("login.toml")?, &copy)
            .map_err(|error| file_error(&copy, error))?;
        print_note(&format!("Your earlier login is now in {}.", copy.display()));
    }
    Ok(())
}

/// Returns the configuration, and whether an edge or a lake will run on this machine.
fn control_plane_config(host: &str, args: &InitArgs) -> Result<(NewConfig, bool)> {
    let lake = args.lake.clone().unwrap_or_else(|| host.to_owned());
    let lake =
        machine::public_host_name(&MachineArgs { host: Some(lake), ..args.machine.clone() })?;
    let mut config = NewConfig::new(Plane::ControlPlane, host, &args.machine);
    config.set(
        "lake_ingest",
        format!("{lake}:{}", port_at_offset(&args.machine, LAKE_INGEST_PORT_OFFSET)),
    );
    config
        .set("lake_sql", format!("{lake}:{}", port_at_offset(&args.machine, LAKE_SQL_PORT_OFFSET)));
    config.set("first_admin", args.admin.strip_prefix("user:").unwrap_or(&args.admin));
    Ok((config, lake == host || args.plane.is_none()))
}

/// Gives the first administrator a login key, and enrolls the other planes. Returns the login.
async fn enroll_admin_and_planes(
    setup: &mut PendingSetup,
    config_file: &Path,
    other_configs: Vec<NewConfig>,
    host: &str,
    args: &InitArgs,
) -> Result<SavedLogin> {
    // A new control plane leaves a token for its first administrator in its data directory.
    let config: ControlPlaneFile = planes::load(config_file)?;
    let url = format!("https://{}", config.address());
    let ca = config.data_dir.join("ca.pem");
    let token_file = config.data_dir.join("admin.token");
    let admin_token =
        std::fs::read_to_string(&token_file).map_err(|error| file_error(&token_file, error))?;

    let settings = ClientSettings::from_parts(url.clone(), ca.clone(), admin_token);
    let mut admin = client::connect(&settings).await.map_err(|_| {
        Failure::other(format!(
            "this machine cannot reach itself at {url}; pass --host with a name that resolves to it"
        ))
    })?;

    // The administrator registers a login key by redeeming an invitation to the same account.
    let caller = admin.who_am_i(v1::Empty {}).await?.into_inner();
    let principal = caller.principal.unwrap_or_default().id;
    let request = v1::InviteRequest { principal: principal.clone(), ..Default::default() };
    let invitation = admin.invite(request).await?.into_inner().invitation;
    let key = LoginKey::generate()?;
    let login = login_key::redeem_invitation(&settings, &invitation, &key).await?;

    // The other planes enroll like any node, each with a join token of its own.
    for other_config in other_configs {
        let join_token = issue_join_token(&settings, other_config.plane, &args.environment).await?;
        join::write_config_and_enroll(setup, other_config, &join_token, host, None).await?;
    }

    // The login key replaces the administrator's first token.
    std::fs::remove_file(&token_file).map_err(|error| file_error(&token_file, error))?;
    Ok(SavedLogin {
        control_plane: Some(url),
        ca: Some(ca),
        token: Some(login.token),
        principal: Some(principal),
        key: Some(key.to_hex()),
        refresh_token: None,
    })
}

/// Issues a join token. For an edge, creates its environment first if needed.
async fn issue_join_token(
    settings: &ClientSettings,
    plane: Plane,
    environment: &str,
) -> Result<ClusterToken> {
    let mut admin = client::connect(settings).await?;
    let known = admin.list_environments(v1::Empty {}).await?.into_inner().environments;
    if plane == Plane::Edge && known.iter().all(|it| it.name != environment) {
        client::submit(&mut admin, set_environment_command(default_environment(environment)))
            .await?;
    }
    let args = JoinTokenArgs {
        config: None,
        kinds: vec![plane],
        environment: environment.to_owned(),
        valid: None,
        replace: String::new(),
    };
    ClusterToken::parse(&IssuedToken::for_node(settings, plane, &args).await?.text)
}
